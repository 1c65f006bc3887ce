//! Two servers behave as one, whichever way they are connected and whichever of them is the reference: imports and
//! exports, queue groups, echo, limits of subscriptions, and interest that is exact.

use serde_json::json;

use crate::cluster::nodes::{Kind, Node, cluster};
use crate::cluster::sites::{self, Site};
use crate::support::config::Config;
use crate::support::{Client, Server, TIMEOUT, free_port, side_by_side, wait_until};

const APART: &str = "accounts { A { users: [{user: a, password: x}] }, B { users: [{user: b, password: x}] } }";
const SHARING: &str = r#"accounts {
    A {
        users: [{user: a, password: x}]
        exports: [{stream: "news.>"}, {service: "ask.*"}, {service: list, response_type: stream}]
        mappings { old: new }
    }
    B {
        users: [{user: b, password: x}]
        imports: [
            {stream: {account: A, subject: "news.*.*"}, to: "a.$2.$1"}
            {service: {account: A, subject: "ask.*"}, to: "a.ask.for.*"}
            {service: {account: A, subject: list}}
        ]
    }
}"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
    Route,
    Gateway,
    /// The second server is the spoke in both accounts, and leaves their sharing to the hub.
    Leafnode,
}

struct Pair {
    link: Link,
    ports: [u16; 2],
    servers: Vec<(Server, Config)>,
}

impl Pair {
    fn start(link: Link, kinds: [Kind; 2], accounts: &str) -> Self {
        let mut pair = Self { link, ports: [free_port(), free_port()], servers: Vec::new() };
        for (place, kind) in kinds.into_iter().enumerate() {
            let config = Config::new(&pair.text(place, accounts));
            pair.servers.push((Node::builder(kind).args(&["-c", config.path()]).start(), config));
        }
        for (user, here) in [("a", 0), ("a", 1), ("b", 0), ("b", 1)] {
            let (mut listener, subject) = (pair.client(here, user), format!("ready.{here}"));
            listener.subscribe(&subject, "1");
            await_interest(&mut pair.client(1 - here, user), &subject, true);
        }
        pair
    }

    fn text(&self, place: usize, accounts: &str) -> String {
        let (own, other) = (format!("127.0.0.1:{}", self.ports[place]), format!("127.0.0.1:{}", self.ports[0]));
        match (self.link, place) {
            (Link::Route, _) => {
                format!("{accounts}\ncluster {{ name: C, listen: {own}, routes: [\"nats://{other}\"] }}")
            }
            (Link::Gateway, _) => format!(
                "{accounts}\ngateway {{ name: C{place}, listen: {own}, gateways: [{{name: C0, url: \"nats://{other}\"}}] }}"
            ),
            (Link::Leafnode, 0) => format!("{accounts}\nleafnodes {{ listen: {own} }}"),
            (Link::Leafnode, _) => {
                let remote = |user, account| format!("{{url: \"nats://{user}:x@{other}\", account: {account}}}");
                format!("{APART}\nleafnodes {{ remotes: [{}, {}] }}", remote("a", "A"), remote("b", "B"))
            }
        }
    }

    fn reload(&self, place: usize, accounts: &str) {
        let (server, config) = &self.servers[place];
        let said = config.reload(server, &self.text(place, accounts));
        assert!(said.contains("Reloaded"), "{said}");
    }

    /// It does not get its own messages.
    fn client(&self, place: usize, user: &str) -> Client {
        let options = json!({
            "verbose": false, "pedantic": false, "headers": true, "no_responders": true, "echo": false,
            "user": user, "pass": "x",
        });
        self.servers[place].0.connect().login(&options)
    }
}

/// Asks with empty requests until the client's server knows of somebody who listens, or of nobody.
fn await_interest(client: &mut Client, subject: &str, is_wanted: bool) {
    client.subscribe("probe", "probe");
    wait_until(&format!("interest in {subject} is {is_wanted}"), TIMEOUT, || {
        client.send(format!("PUB {subject} probe 0\r\n\r\n"));
        client.messages_to_fence().is_empty() == is_wanted
    });
}

/// Subject, payload and reply subject of the next message that is no probe.
fn next(client: &mut Client) -> (String, String) {
    let message = std::iter::repeat_with(|| client.next_msg()).find(|message| !message.payload.is_empty());
    let message = message.expect("reading goes on until there is one");
    (format!("{} {}", message.subject, message.text()), message.reply.unwrap_or_default())
}

fn streams_cross(pair: &Pair, here: usize, there: usize) {
    let (mut publisher, mut reader) = (pair.client(here, "a"), pair.client(there, "b"));
    reader.send(format!("SUB a.*.plain{here}{there} 1\r\nSUB a.x.queued{here}{there} workers 2\r\n"));
    for topic in ["plain", "queued"].map(|topic| format!("{topic}{here}{there}")) {
        await_interest(&mut publisher, &format!("news.{topic}.x"), true);
        for text in ["one", "two"] {
            publisher.publish(&format!("news.{topic}.x"), text);
            assert_eq!(next(&mut reader).0, format!("a.x.{topic} {text}"));
        }
    }
    drop(reader);
    await_interest(&mut publisher, &format!("news.plain{here}{there}.x"), false);
}

fn services_cross(pair: &Pair, here: usize, there: usize) {
    let (mut requester, mut service) = (pair.client(here, "b"), pair.client(there, "a"));
    service.send("SUB list 2\r\nSUB ask.* workers 1\r\n");
    await_interest(&mut pair.client(here, "a"), "ask.probe", true);
    requester.send("SUB in.* 1\r\nPUB a.ask.for.time in.1 3\r\nnow\r\nPUB list in.2 3\r\nall\r\n");
    for (request, inbox, answers) in [("ask.time now", "in.1", &["noon"][..]), ("list all", "in.2", &["this", "that"])]
    {
        let (asked, reply) = next(&mut service);
        assert_eq!(asked, request);
        for answer in answers {
            service.publish(&reply, answer);
            assert_eq!(next(&mut requester).0, format!("{inbox} {answer}"));
        }
    }
    drop(service);
    await_interest(&mut pair.client(here, "a"), "ask.probe", false);
}

/// The only member here is the publisher, which wants no echo. The subject is a mapped one.
fn a_member_elsewhere_steps_in_until_its_limit(pair: &Pair, here: usize, there: usize) {
    let (mut publisher, mut member) = (pair.client(here, "a"), pair.client(there, "a"));
    let job = format!("job.{here}");
    member.send(format!("SUB {job} workers 1\r\nUNSUB 1 20\r\nSUB new 2\r\n"));
    await_interest(&mut publisher, "new", true);
    publisher.send(format!("SUB {job} workers 1\r\n"));
    (0..20).for_each(|number| publisher.publish(&job, number.to_string()));
    publisher.publish("old", "end");
    (0..20).for_each(|number| assert_eq!(next(&mut member).0, format!("{job} {number}")));
    assert_eq!(next(&mut member).0, "new end");
    publisher.send("UNSUB 1\r\n");
    await_interest(&mut publisher, &job, false);
    drop(member);
    await_interest(&mut publisher, "new", false);
}

fn behave_as_one(link: Link) {
    let mixes = [[Kind::Leat(1), Kind::Leat(2)], [Kind::Leat(2), Kind::Reference], [Kind::Reference, Kind::Leat(2)]];
    side_by_side(mixes, |kinds| {
        let pair = Pair::start(link, kinds, SHARING);
        if link == Link::Leafnode {
            streams_cross(&pair, 1, 1);
        }
        for (here, there) in [(0, 1), (1, 0)] {
            streams_cross(&pair, here, there);
            services_cross(&pair, here, there);
            a_member_elsewhere_steps_in_until_its_limit(&pair, here, there);
        }
    });
}

#[test]
fn over_a_route() {
    behave_as_one(Link::Route);
}

#[test]
fn over_a_gateway() {
    behave_as_one(Link::Gateway);
}

#[test]
fn over_a_leafnode_connection() {
    behave_as_one(Link::Leafnode);
}

/// What is on its way to a member that leaves goes to one on a third server, and to nobody else a second time.
#[test]
fn a_member_that_leaves_loses_no_message_of_its_group() {
    side_by_side([1, 2], |shards| {
        let nodes = cluster(&[Kind::Reference, Kind::Leat(shards), Kind::Leat(shards)]);
        let [mut publisher, mut leaving, mut staying] = [0, 1, 2].map(|place| nodes[place].server.requester());
        leaving.send("SUB job workers 1\r\nUNSUB 1 1\r\nSUB leaving 2\r\n");
        staying.send("SUB job workers 1\r\nSUB job 2\r\nSUB staying 3\r\n");
        await_interest(&mut publisher, "leaving", true);
        await_interest(&mut publisher, "staying", true);
        await_interest(&mut nodes[1].server.requester(), "staying", true);
        publisher.send((0..200).map(|number| format!("PUB job 3\r\n{number:03}\r\n")).collect::<String>());
        let mut got: Vec<String> = (1..400).map(|_| next(&mut staying).0).chain([next(&mut leaving).0]).collect();
        got.sort_unstable();
        assert_eq!(got, (0..400).map(|twice| format!("job {:03}", twice / 2)).collect::<Vec<_>>());
    });
}

/// The server that has the gateway does not keep the work of another cluster to its own members.
#[test]
fn all_servers_of_a_cluster_share_what_comes_over_a_gateway() {
    let text = |routes: &[u16]| sites::cluster("", routes) + "gateway { name: C, listen: %gateway% }";
    let first = Site::start(Kind::Leat(1), &text(&[]));
    let second = Site::start(Kind::Leat(2), &text(&[first.route]));
    let known = format!("{{name: C, url: \"nats://127.0.0.1:{}\"}}", first.gateway);
    let far = Site::start(Kind::Reference, &format!("gateway {{ name: D, listen: %gateway%, gateways: [{known}] }}"));
    let [mut publisher, mut members @ ..] = [&far, &first, &second].map(|site| site.server.client());
    members.iter_mut().for_each(|member| member.subscribe("job workers", "1"));
    for member in &mut members {
        wait_until("this member gets some", TIMEOUT, || {
            publisher.publish("job", "");
            !member.messages_to_fence().is_empty()
        });
    }
}

/// Servers are reloaded one after the other: what clients of the first one subscribe to meanwhile is not lost.
#[test]
fn reloads_bring_accounts_and_imports_and_take_them_away() {
    side_by_side([Link::Route, Link::Gateway], |link| {
        let pair = Pair::start(link, [Kind::Leat(2), Kind::Leat(2)], APART);
        let (mut reader, mut publisher) = (pair.client(0, "b"), pair.client(1, "a"));
        reader.subscribe("a.>", "1");
        let more = SHARING.replace("accounts {", "accounts { NEW { users: [{user: new, password: x}] }");
        pair.reload(0, &more);
        let mut early = pair.client(0, "new");
        early.subscribe("early", "1");
        await_interest(&mut publisher, "news.x.y", true);
        pair.reload(1, &more);
        await_interest(&mut pair.client(1, "new"), "early", true);
        assert_eq!((&*early.next_msg().subject, &*reader.next_msg().subject), ("early", "a.y.x"));
        pair.reload(0, APART);
        await_interest(&mut publisher, "news.x.y", false);
    });
}
