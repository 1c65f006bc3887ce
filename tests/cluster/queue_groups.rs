//! Which servers of a cluster get the messages of a queue group.

use std::collections::BTreeSet;

use serde_json::json;

use crate::cluster::nodes::Kind::{Leat, Reference};
use crate::cluster::sites::{Site, cluster, sync};
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{Client, TIMEOUT, free_port, side_by_side, skip_on_peer, wait_until};

const JOBS: usize = 800;

/// How many publishes, and how many deliveries of a push consumer, go to the one member of four that is on their server.
fn shares_at_home(more: &str, far_more: &str) -> [usize; 2] {
    let port = free_port();
    let near = Config::new(&format!(
        "server_name: near, jetstream {{ store_dir: data }}, cluster {{ name: c, listen: \"127.0.0.1:{port}\" }}, {more}"
    ));
    let far = Config::new(&format!(
        "cluster {{ name: c, listen: \"127.0.0.1:-1\", routes: [\"nats://127.0.0.1:{port}\"] }}, {far_more}"
    ));
    let (near, far) = (near.server().shards(2).start(), far.server().shards(2).start());
    let (mut api, mut workers) = (JsApi::new(near.requester()), [near.requester(), far.requester()]);
    workers[0].send("SUB work.a q 1\r\n");
    workers[0].fence();
    workers[1].send("SUB work.* q 1\r\nSUB work.* q 2\r\nSUB work.* q 3\r\nSUB known 4\r\n");
    wait_until("the members are known", TIMEOUT, || {
        api.0.publish("known", "");
        !workers[1].messages_to_fence().is_empty()
    });
    let mut share = || {
        let jobs = |worker: &mut Client| worker.messages_to_fence().iter().filter(|it| it.text() == "job").count();
        let mut counts = [0, 0];
        wait_until("each job has come once", TIMEOUT, || {
            counts.iter_mut().zip(&mut workers).for_each(|(count, worker)| *count += jobs(worker));
            counts[0] + counts[1] == JOBS
        });
        counts[0]
    };
    api.create_stream("S", &json!({}));
    for subject in ["work.a", "S"].repeat(JOBS) {
        api.0.publish(subject, "job");
    }
    let published = share();
    api.create_consumer("S", "C", &json!({"deliver_subject": "work.a", "deliver_group": "q"}));
    [published, share()]
}

#[test]
fn members_on_all_servers_get_their_share_unless_local_ones_are_preferred() {
    skip_on_peer("it has no such setting");
    let shares = shares_at_home("", "");
    assert!(shares.iter().all(|share| (JOBS / 8..JOBS * 3 / 8).contains(share)), "{shares:?}");
    assert_eq!(shares_at_home("leat { prefer_local_queue_members: true }", ""), [JOBS; 2]);
}

#[test]
fn what_the_members_of_another_server_may_not_have_comes_back() {
    let denied = r#"no_auth_user: u, authorization { users: [{user: u, permissions: {subscribe: {deny: "work.a"}}}] }"#;
    assert_eq!(shares_at_home("", denied), [JOBS; 2]);
}

#[test]
fn a_message_passes_the_servers_whose_members_are_denied_its_subject() {
    let few = "{user: few, password: x, permissions: {subscribe: {deny: work.a}}}";
    let users = format!("authorization {{ users: [{{user: all, password: x}}, {few}] }}\n");
    let first = Site::start(Leat(2), &(cluster("", &[]) + &users));
    let [second, third] = [(); 2].map(|()| Site::start(Leat(2), &(cluster("", &[first.route]) + &users)));
    let client = |(site, shard, user): (&Site, usize, &str)| {
        site.server.connect_on(shard).login(&json!({"verbose": false, "user": user, "pass": "x"}))
    };
    let mut publisher = client((&first, 0, "all"));
    let mut members = [(&first, 1, "few"), (&second, 0, "few"), (&second, 1, "few"), (&third, 0, "all")].map(client);
    for member in &mut members {
        member.subscribe("work.* q", "77");
        sync(&mut publisher, member);
    }
    let [_, denied, _, allowed] = &mut members;
    sync(denied, allowed);
    (0..JOBS).for_each(|job| publisher.publish("work.a", job.to_string()));
    let jobs = std::iter::repeat_with(|| allowed.next_msg()).filter(|it| it.subject == "work.a").take(JOBS);
    assert_eq!(BTreeSet::from_iter(jobs.map(|it| it.payload)).len(), JOBS, "none comes twice");
}

/// Only the member's own shard finds out that it is denied the stored subject.
#[test]
fn a_push_delivery_passes_the_members_that_are_denied_its_stored_subject() {
    let few = "{user: few, password: x, permissions: {subscribe: {deny: work.stored}}}";
    let users = format!("no_auth_user: all, authorization {{ users: [{{user: all, password: x}}, {few}] }}\n");
    side_by_side([Leat(2), Reference], |kind| {
        let first =
            Site::start(Leat(2), &(cluster("", &[]) + &users + "server_name: a, jetstream { store_dir: data }"));
        let [second, third] = [Leat(2), kind].map(|kind| Site::start(kind, &(cluster("", &[first.route]) + &users)));
        let (mut api, mut allowed) = (JsApi::new(first.server.requester()), third.server.client());
        allowed.subscribe("work.a q", "77");
        let _denied = [(&first, 0), (&first, 1), (&second, 0), (&second, 1)].map(|(site, shard)| {
            let mut member =
                site.server.connect_on(shard).login(&json!({"verbose": false, "user": "few", "pass": "x"}));
            member.subscribe("work.* q", "77");
            sync(&mut api.0, &mut member);
            sync(&mut member, &mut allowed);
            member
        });
        api.create_stream("S", &json!({"subject_transform": {"src": "S", "dest": "work.stored"}}));
        (0..JOBS).for_each(|job| api.0.publish("S", job.to_string()));
        let consumer = json!({"deliver_subject": "work.a", "deliver_group": "q", "ack_policy": "none"});
        api.create_consumer("S", "C", &consumer);
        let jobs = std::iter::repeat_with(|| allowed.next_msg()).filter(|it| it.subject == "work.stored").take(JOBS);
        assert_eq!(BTreeSet::from_iter(jobs.map(|it| it.payload)).len(), JOBS, "none comes twice");
    });
}

#[test]
fn a_denied_message_returns_to_nats_server_and_does_not_circle() {
    skip_on_peer("it circles");
    let few = "{user: few, password: x, permissions: {subscribe: {deny: work.a}}}";
    let users = format!(
        "max_payload: 200, no_auth_user: all, authorization {{ users: [{{user: all, password: x}}, {few}] }}\n"
    );
    let first = Site::start(Reference, &(cluster("", &[]) + &users));
    let second = Site::start(Leat(2), &(cluster("", &[first.route]) + &users));
    let [mut publisher, mut allowed, mut watcher] = [(); 3].map(|()| first.server.client());
    allowed.subscribe("work.* q", "77");
    let [_denied_there, _denied_here, mut denied] =
        [first.server.connect(), second.server.connect_on(0), second.server.connect_on(1)].map(|client| {
            let mut member = client.login(&json!({"verbose": false, "user": "few", "pass": "x"}));
            member.subscribe("work.* q", "77");
            sync(&mut publisher, &mut member);
            sync(&mut member, &mut allowed);
            member
        });
    // The second has no room for a header.
    for job in [&b"equal"[..], &[b'x'; 200]] {
        (0..JOBS).for_each(|_| publisher.publish("work.a", job));
        (0..JOBS).for_each(|_| assert_eq!(allowed.next_msg().payload, job));
    }
    allowed.send("UNSUB 77\r\n");
    assert_eq!(sync(&mut denied, &mut allowed).len(), 0, "none comes twice");

    watcher.subscribe("work.a", "1");
    sync(&mut denied, &mut watcher);
    publisher.publish("work.a", "for nobody");
    // The publish, and 17 returns.
    (0..18).for_each(|_| assert_eq!(watcher.next_msg().payload, b"for nobody"));
    sync(&mut publisher, &mut denied);
    assert_eq!(sync(&mut denied, &mut watcher).len(), 0);
}
