//! Permissions to publish and to subscribe, as clients meet them.

use serde_json::json;

use super::users::log_in;
use crate::support::config::Config;
use crate::support::{Client, matches, shard_suite, skip_on_peer};

shard_suite!(one_shard = 1, three_shards = 3 => {
    permissions_to_publish,
    permissions_to_subscribe,
    wider_subscriptions_than_allowed_are_refused,
    denied_subjects_do_not_pass_wildcards,
    no_entry_weakens_a_denial,
    queue_groups_find_the_member_that_may_receive,
    requests_that_nobody_may_receive_are_refused,
    requests_may_be_answered,
    the_right_to_answer_opens_no_api,
});

pub(crate) const RULES: &str = "authorization { users: [
    { user: pub, password: x, permissions: { publish: { allow: [\"p.*\"], deny: [\"p.d\"] } } }
    { user: sub, password: x, permissions: { subscribe: { allow: [\"foo\", \"s.*\", \"bar v1.*\"] } } }
    { user: deny, password: x, permissions: { subscribe: { allow: [\">\"], deny: [\"d.x q\", \"e.*\"] } } }
    { user: all, password: x }
] }";

fn permissions_to_publish(shards: usize) {
    let server = Config::new(RULES).server().shards(shards).start();
    let mut all = log_in(&server, "all", "x");
    all.send("SUB > 1\r\nPING\r\n");
    all.expect("PONG\r\n");
    let mut publisher = log_in(&server, "pub", "x");
    publisher.send("PUB p.a 1\r\n1\r\nPUB p.d 1\r\n2\r\nPUB p.a.b 1\r\n3\r\npub  q r  01\r\n4\r\nHPUB p.d 12 13\r\nNATS/1.0\r\n\r\n5\r\nPUB p.e 1\r\n6\r\nPING\r\n");
    publisher.expect(
        "-ERR 'Permissions Violation for Publish to \"p.d\"'\r\n-ERR 'Permissions Violation for Publish to \"p.a.b\"'\r\n\
         -ERR 'Permissions Violation for Publish to \"q\"'\r\n-ERR 'Permissions Violation for Publish to \"p.d\"'\r\nPONG\r\n",
    );
    all.expect("MSG p.a 1 1\r\n1\r\nMSG p.e 1 1\r\n6\r\n");
    // Where neither subject nor reply will do, the client hears of the subject.
    publisher.send("PUB p.d _R_.x 1\r\n1\r\nPUB p.a _R_.x 1\r\n2\r\nPING\r\n");
    publisher.expect(
        "-ERR 'Permissions Violation for Publish to \"p.d\"'\r\n\
         -ERR 'Permissions Violation for Publish with Reply of \"_R_.x\"'\r\nPONG\r\n",
    );
    all.expect_nothing();
}

fn permissions_to_subscribe(shards: usize) {
    let server = Config::new(RULES).server().shards(shards).start();
    let mut client = log_in(&server, "sub", "x");
    client.send("SUB foo 1\r\nSUB foo q 2\r\nSUB bar 3\r\nSUB bar v1.a 4\r\nSUB bar v2 5\r\nSUB s.a 6\r\nSUB > 7\r\nSUB s.* 8\r\nSUB s. 9\r\nSUB s. 1\r\nPING\r\n");
    client.expect(
        "-ERR 'Permissions Violation for Subscription to \"bar\"'\r\n\
         -ERR 'Permissions Violation for Subscription to \"bar\" using queue \"v2\"'\r\n\
         -ERR 'Permissions Violation for Subscription to \">\"'\r\n\
         -ERR 'Permissions Violation for Subscription to \"s.\"'\r\n\
         -ERR 'Permissions Violation for Subscription to \"s.\"'\r\nPONG\r\n",
    );
    let mut all = log_in(&server, "all", "x");
    all.send("PUB bar 1\r\nb\r\nPUB x 1\r\nx\r\nPUB s.b 1\r\ns\r\n");
    client.expect("MSG bar 4 1\r\nb\r\nMSG s.b 8 1\r\ns\r\n");
    client.expect_nothing();
}

/// Also if what is allowed matches their text, token by token.
fn wider_subscriptions_than_allowed_are_refused(shards: usize) {
    skip_on_peer("nats-server accepts them");
    let allowing = |pattern: &str| {
        format!(
            "authorization {{ users: [ {{ user: u, password: x, permissions: {{ subscribe: \"{pattern}\" }} }} ] }}"
        )
    };
    for (allowed, wider) in [("*", ">"), ("*.*", "b.>")] {
        let config = Config::new(&allowing(">"));
        let server = config.server().shards(shards).start();
        let mut client = log_in(&server, "u", "x");
        client.send(format!("SUB {wider} 1\r\nSUB {allowed} 2\r\nPING\r\n"));
        client.expect("PONG\r\n");
        config.reload(&server, &allowing(allowed));
        client.expect(format!("-ERR 'Permissions Violation for Subscription to \"{wider}\" (sid \"1\")'\r\n"));
        client.send(format!("SUB {wider} 3\r\nPING\r\n"));
        client.expect(format!("-ERR 'Permissions Violation for Subscription to \"{wider}\"'\r\nPONG\r\n"));
    }
}

fn denied_subjects_do_not_pass_wildcards(shards: usize) {
    let server = Config::new(RULES).server().shards(shards).start();
    let mut plain = log_in(&server, "deny", "x");
    plain.send("SUB * 1\r\nSUB d.x q 2\r\nSUB d.* 3\r\nSUB e.> 4\r\nSUB e.f 5\r\nPING\r\n");
    plain.expect(
        "-ERR 'Permissions Violation for Subscription to \"d.x\" using queue \"q\"'\r\n\
         -ERR 'Permissions Violation for Subscription to \"e.>\"'\r\n\
         -ERR 'Permissions Violation for Subscription to \"e.f\"'\r\nPONG\r\n",
    );
    let mut member = log_in(&server, "deny", "x");
    member.send("SUB > q 1\r\nPING\r\n");
    member.expect("PONG\r\n");
    let mut all = log_in(&server, "all", "x");
    all.send("PUB d.x 1\r\n1\r\nPUB e.f 1\r\n2\r\nPUB e.f.g 1\r\n3\r\nPING\r\n");
    all.expect("PONG\r\n");
    plain.expect("MSG d.x 3 1\r\n1\r\n");
    plain.expect_nothing();
    member.expect("MSG e.f.g 1 1\r\n3\r\n");
    member.expect_nothing();
}

/// Each entry of a list denies what it says, whatever stands beside it: at subscribing, at delivery and after a reload.
fn no_entry_weakens_a_denial(shards: usize) {
    const LISTS: [&[&str]; 8] = [
        &["s.a", "s.a r"],
        &["s.a q.*", "s.b"],
        &["s.*", "s.a q.1", "s.b >"],
        &["s.a q.1", "s.* r"],
        &["s.> >"],
        &["s.>", "s.> r"],
        &["*.b r", "s.a r", "s.a"],
        &["x"],
    ];
    const QUEUES: [Option<&str>; 4] = [None, Some("q.1"), Some("q.2"), Some("r")];
    let subs: Vec<(&str, Option<&str>)> =
        ["s.a", "s.b", "s.*", "s.>", ">"].iter().flat_map(|subject| QUEUES.map(|queue| (*subject, queue))).collect();
    let denies = |list: &[&str], subject: &str, queue: Option<&str>| {
        list.iter().any(|entry| match entry.split_once(' ') {
            Some((denied, named)) => matches(denied, subject) && queue.is_some_and(|queue| matches(named, queue)),
            None => matches(entry, subject),
        })
    };
    let text = |list: &[&str]| {
        format!(
            "authorization {{ users: [ {{ user: all, password: x }}
               {{ user: bound, password: x, permissions: {{ subscribe: {{ deny: {list:?} }} }} }} ] }}"
        )
    };
    let config = Config::new(&text(&["x"]));
    let server = config.server().shards(shards).start();
    let (mut all, mut bound) = (log_in(&server, "all", "x"), log_in(&server, "bound", "x"));
    let lines = |heard: Vec<u8>| -> Vec<String> {
        String::from_utf8(heard).expect("text").lines().map(str::to_owned).collect()
    };
    let violation = |(subject, queue): (&str, Option<&str>), sid: Option<usize>| {
        let queue = queue.map(|queue| format!(" using queue \"{queue}\"")).unwrap_or_default();
        let sid = sid.map(|sid| format!(" (sid \"{sid}\")")).unwrap_or_default();
        format!("-ERR 'Permissions Violation for Subscription to \"{subject}\"{queue}{sid}'")
    };
    let subscribe: String = subs
        .iter()
        .enumerate()
        .map(|(sid, (subject, queue))| format!("SUB {subject} {} {sid}\r\n", queue.unwrap_or_default()))
        .collect();
    bound.send(&subscribe);
    bound.expect_nothing();
    let mut before: &[&str] = &["x"];
    for list in LISTS {
        let is_refused = |sid: usize| denies(list, subs[sid].0, subs[sid].1);
        config.reload(&server, &text(list));
        let mut revoked = lines(bound.fence());
        revoked.sort();
        let lost = (0..subs.len()).filter(|sid| is_refused(*sid) && !denies(before, subs[*sid].0, subs[*sid].1));
        let mut expected: Vec<String> = lost.map(|sid| violation(subs[sid], Some(sid))).collect();
        expected.sort();
        assert_eq!(revoked, expected, "{before:?} to {list:?}");
        bound.send(&subscribe);
        let refused: Vec<String> =
            (0..subs.len()).filter(|sid| is_refused(*sid)).map(|sid| violation(subs[sid], None)).collect();
        assert_eq!(lines(bound.fence()), refused, "{list:?}");
        for subject in ["s.a", "s.b", "s.a.b"] {
            all.publish(subject, "x");
            all.fence();
            let mut sids: Vec<usize> =
                bound.messages_to_fence().iter().map(|msg| msg.sid.parse().expect("a number")).collect();
            sids.sort_unstable();
            let takes = |sid: &usize| {
                let (pattern, queue) = subs[*sid];
                !is_refused(*sid) && matches(pattern, subject) && !denies(list, subject, queue)
            };
            let alone: Vec<usize> = sids.iter().copied().filter(|sid| subs[*sid].1.is_none()).collect();
            let expected: Vec<usize> = (0..subs.len()).filter(|sid| subs[*sid].1.is_none()).filter(takes).collect();
            assert_eq!(alone, expected, "{subject} with {list:?}");
            for queue in QUEUES.into_iter().filter(Option::is_some) {
                let of_group = |sid: &usize| subs[*sid].1 == queue;
                let served: Vec<usize> = sids.iter().copied().filter(of_group).collect();
                let may = (0..subs.len()).filter(of_group).any(|sid| takes(&sid));
                assert_eq!(served.len(), usize::from(may), "{subject} to {queue:?} with {list:?}");
                assert!(served.iter().all(takes), "{subject} to {queue:?} with {list:?}");
            }
        }
        before = list;
    }
}

/// However many members may not receive a message, and on whichever shards they are.
fn queue_groups_find_the_member_that_may_receive(shards: usize) {
    const MESSAGES: usize = 200;
    let config = Config::new(
        "authorization { users: [ { user: all, password: x }
            { user: denied, password: x, permissions: { subscribe: { deny: n.y } } } ] }",
    );
    let server = config.server().shards(shards).start();
    let mut publisher = log_in(&server, "all", "x");
    let mut denied: Vec<Client> = (0..5).map(|_| log_in(&server, "denied", "x")).collect();
    let mut allowed = log_in(&server, "all", "x");
    for member in denied.iter_mut().chain([&mut allowed]) {
        member.send("SUB n.* q 1\r\nPING\r\n");
        member.expect("PONG\r\n");
    }
    publisher.send("PUB n.y 1\r\ny\r\n".repeat(MESSAGES));
    for _ in 0..MESSAGES {
        allowed.expect("MSG n.y 1 1\r\ny\r\n");
    }
    allowed.expect_nothing();
    for member in &mut denied {
        member.expect_nothing();
    }
}

/// Plain subscriptions and groups, on whichever shards: whoever asks hears that there is nobody.
fn requests_that_nobody_may_receive_are_refused(shards: usize) {
    const REQUESTS: usize = 20;
    let config = Config::new(
        "authorization { users: [ { user: all, password: x }
            { user: denied, password: x, permissions: { subscribe: { deny: \"*.y\" } } } ] }",
    );
    let server = config.server().shards(shards).start();
    let mut asking = server.connect().login(&json!({
        "user": "all", "pass": "x", "verbose": false, "headers": true, "no_responders": true
    }));
    asking.send("SUB r.* 1\r\nPING\r\n");
    asking.expect("PONG\r\n");
    let mut denied: Vec<Client> = (0..8).map(|_| log_in(&server, "denied", "x")).collect();
    let subs = ["SUB n.> 1\r\n", "SUB n.* q 1\r\n", "SUB n.> 1\r\nSUB n.* q 2\r\nSUB > p 3\r\n"];
    for subs in subs {
        for client in &mut denied {
            client.send(format!("UNSUB 1\r\nUNSUB 2\r\nUNSUB 3\r\n{subs}PING\r\n"));
            client.expect("PONG\r\n");
        }
        for n in 0..REQUESTS {
            asking.send(format!("PUB n.y r.{n} 1\r\nx\r\n"));
            asking.expect(format!("HMSG r.{n} 1 35 35\r\nNATS/1.0 503\r\nNats-Subject: n.y\r\n\r\n\r\n"));
        }
        asking.send("PUB n.z r.z 1\r\nx\r\n");
        asking.expect_nothing();
        let received: usize = denied.iter_mut().map(|client| client.messages_to_fence().len()).sum();
        assert!(received > 0, "what they may receive arrives");
    }
    for client in &mut denied {
        client.expect_nothing();
    }
}

fn requests_may_be_answered(shards: usize) {
    let config = Config::new(
        "authorization { users: [
            { user: service, password: x, permissions: {
                subscribe: \"req.>\", allow_responses: { max: 2, expires: \"1m\" } } }
            { user: all, password: x }
        ] }",
    );
    let server = config.server().shards(shards).start();
    let mut service = log_in(&server, "service", "x");
    service.send("SUB req.a 1\r\nPUB _INBOX.1 1\r\nx\r\nPING\r\n");
    service.expect("-ERR 'Permissions Violation for Publish to \"_INBOX.1\"'\r\nPONG\r\n");
    let mut all = log_in(&server, "all", "x");
    all.send("SUB _INBOX.* 9\r\nPUB req.a _INBOX.1 1\r\nr\r\nPING\r\n");
    all.expect("PONG\r\n");
    service.expect("MSG req.a 1 _INBOX.1 1\r\nr\r\n");
    service
        .send("PUB _INBOX.1 1\r\n1\r\nPUB _INBOX.1 1\r\n2\r\nPUB _INBOX.1 1\r\n3\r\nPUB _INBOX.2 1\r\n4\r\nPING\r\n");
    service.expect(
        "-ERR 'Permissions Violation for Publish to \"_INBOX.1\"'\r\n\
         -ERR 'Permissions Violation for Publish to \"_INBOX.2\"'\r\nPONG\r\n",
    );
    all.expect("MSG _INBOX.1 9 1\r\n1\r\nMSG _INBOX.1 9 1\r\n2\r\n");
    all.expect_nothing();
}

fn the_right_to_answer_opens_no_api(shards: usize) {
    skip_on_peer("nats-server allows any reply subject");
    let config = Config::new(
        "authorization { users: [{ user: service, password: x, permissions: { publish: me, allow_responses: true } }] }",
    );
    let server = config.server().shards(shards).start();
    let mut service = log_in(&server, "service", "x");
    service.send("SUB me 1\r\n");
    for (reply, is_allowed) in [
        ("$JS.API.STREAM.DELETE.S", false),
        ("$JS.hub.API.STREAM.DELETE.S", false),
        ("$SYS.REQ.SERVER.PING", false),
        ("$JS.FC.S.c.x", true),
    ] {
        service.send(format!("PUB me {reply} 0\r\n\r\n"));
        assert_eq!(service.next_msg().reply.as_deref(), Some(reply));
        service.send(format!("PUB {reply} 0\r\n\r\nPING\r\n"));
        if !is_allowed {
            service.expect(format!("-ERR 'Permissions Violation for Publish to \"{reply}\"'\r\n"));
        }
        service.expect("PONG\r\n");
    }
}

#[test]
fn a_queue_group_keeps_the_order_beside_members_that_are_denied_a_subject() {
    let text = |denied: &str| {
        let few = format!("{{user: few, password: x, permissions: {{subscribe: {{deny: {denied}}}}}}}");
        format!("authorization {{ users: [{{user: all, password: x}}, {few}] }}")
    };
    let config = Config::new(&text("s.a"));
    let server = config.server().shards(3).monitor().start();
    let client = |(shard, user)| server.connect_on(shard).login(&json!({"verbose": false, "user": user, "pass": "x"}));
    let (mut publisher, mut members) = (client((0, "all")), [(0, "all"), (1, "few"), (2, "few")].map(client));
    members.iter_mut().for_each(|member| member.subscribe("s.* workers", "1"));
    let numbers = Vec::from_iter((1000..2000).map(|number: u32| number.to_string()));
    for [denied, allowed] in [["s.a", "s.b"], ["s.b", "s.a"]] {
        let mut spread = |subject: &str| {
            publisher.send(String::from_iter(numbers.iter().map(|it| format!("PUB {subject} 4\r\n{it}\r\n"))));
            publisher.fence();
            members.each_mut().map(|it| Vec::from_iter(it.messages_to_fence().iter().map(|it| it.text().to_owned())))
        };
        assert_eq!(spread(denied), [numbers.clone(), Vec::new(), Vec::new()]);
        assert!(spread(allowed).iter().all(|texts| !texts.is_empty()));
        config.reload(&server, &text(allowed));
    }
}
