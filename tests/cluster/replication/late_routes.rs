//! A route that is far behind brings requests which an earlier leader has answered. The test plays such a route.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};

use serde_json::{Value, json};

use super::{contents, create, create_consumer, fetch, fill, info, texts};
use crate::cluster::network::{Flow, Network};
use crate::support::cluster::{Caller, Cluster, ELECTION, number_of, preferring};
use crate::support::config::Config;
use crate::support::js_api::error_of;
use crate::support::{Server, free_port, skip_on_peer, wait_until};

/// Of a server without JetStream. It answers no PING until it catches up.
struct LateRoute {
    socket: BufReader<TcpStream>,
    pings: usize,
    /// A client of the same server, which takes the answers.
    listener: Caller,
}

impl LateRoute {
    fn to(cluster: &mut Cluster, number: usize) -> Self {
        let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, cluster.settings(number).route_port)).expect("listens");
        socket.set_read_timeout(Some(ELECTION)).expect("a socket can do so");
        let mut route = Self { socket: BufReader::new(socket), pings: 0, listener: cluster.caller(number) };
        route.listener.client.subscribe(&format!("answers.{number}"), "answers");
        route.listener.client.fence();
        let connect = json!({"verbose": false, "headers": true, "name": "LATE", "cluster": "C"});
        let info = json!({"server_id": "LATE", "server_name": "late", "proto": 1, "headers": true, "cluster": "C"});
        route.send(&format!("CONNECT {connect}\r\nINFO {info}\r\n"));
        route
    }

    /// Returns when the server has read it.
    fn send(&mut self, text: &str) {
        self.socket.get_mut().write_all(format!("{text}PING\r\n").as_bytes()).expect("the route is open");
        let lines = (&mut self.socket).lines().map(|line| line.expect("the route is open"));
        self.pings += lines.take_while(|line| line != "PONG").filter(|line| line == "PING").count();
    }

    fn catch_up(&mut self) {
        self.send("");
        let pongs = "PONG\r\n".repeat(std::mem::take(&mut self.pings));
        self.send(&pongs);
    }

    /// The error with which server `number` answers, 0 for none.
    fn request(&mut self, number: usize, call: &str) -> u64 {
        self.send(&format!("RMSG A $JS.API.{call} answers.{number} 0\r\n\r\n"));
        let answer = self.listener.client.next_msg_within(ELECTION).expect("it is answered");
        error_of(&serde_json::from_slice::<Value>(&answer.payload).expect("a document"))
    }
}

fn start() -> (Cluster, Vec<LateRoute>) {
    skip_on_peer("it carries out whatever arrives");
    let mut cluster = Cluster::start_with(&[2, 2, 2], |_, settings| settings.jetstream = Some("domain: D".to_owned()));
    let routes = (0..3).map(|number| LateRoute::to(&mut cluster, number)).collect();
    (cluster, routes)
}

#[test]
fn a_new_leader_is_changed_by_nothing_that_was_sent_before() {
    let (cluster, mut routes) = start();
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({}));
    let next = (cluster.await_leader("S") + 1) % 3;
    let route = &mut routes[next];
    route.catch_up();
    fill(&mut caller, "S", 1..=3);
    cluster.make_leader("S", next);

    route.send("RMSG A S 3\r\nold\r\n");
    assert_eq!(route.request(next, "STREAM.PURGE.S"), 10008);
    assert_eq!(route.request(next, "STREAM.INFO.S"), 0, "reading does no harm");
    assert_eq!(contents(&mut caller, "S"), texts(1..=3));

    route.catch_up();
    assert_eq!(route.request(next, "STREAM.PURGE.S"), 0);
    route.send("RMSG A S 3\r\nnew\r\n");
    wait_until("the route's message is stored", ELECTION, || contents(&mut caller, "S") == ["new"]);
}

#[test]
fn a_new_stream_is_not_purged_by_a_request_from_before() {
    let (cluster, mut routes) = start();
    let mut caller = cluster.caller(0);
    for (stream, replicas) in [("ONE", 1), ("THREE", 3)] {
        let created = create(&mut caller, stream, &json!({"num_replicas": replicas}));
        let leader = number_of(&created["cluster"]["leader"]).expect("the leader answers");
        fill(&mut caller, stream, 1..=3);
        assert_eq!(routes[leader].request(leader, &format!("STREAM.PURGE.{stream}")), 10008);
        assert_eq!(contents(&mut caller, stream), texts(1..=3));
    }
}

#[test]
fn late_acknowledgements_and_values_change_no_new_stream() {
    let (cluster, mut routes) = start();
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({"subjects": ["S", "$KV.b.>"], "retention": "workqueue"}));
    create_consumer(&mut caller, "S", "c");
    fill(&mut caller, "S", 1..=1);
    let ack = fetch(&mut caller, "S", "c").reply.expect("a delivery has a reply subject");
    let leader = cluster.await_leader("S");
    let route = &mut routes[leader];

    route.send(&format!("RMSG A {ack} 0\r\n\r\nRMSG A $JS.D.API.$KV.b.key 3\r\nold\r\n"));
    assert_eq!(route.request(leader, "STREAM.INFO.S"), 0);
    assert_eq!(contents(&mut caller, "S"), ["1"]);

    route.catch_up();
    route.send(&format!("RMSG A {ack} 0\r\n\r\nRMSG A $JS.D.API.$KV.b.key 3\r\nnew\r\n"));
    wait_until("both have had their effect", ELECTION, || contents(&mut caller, "S") == ["new"]);
}

#[test]
fn a_new_subject_takes_nothing_from_before_and_an_old_one_goes_on() {
    let (cluster, mut routes) = start();
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({"subjects": ["a"]}));
    let leader = cluster.await_leader("S");
    routes[leader].catch_up();
    caller.expect("STREAM.UPDATE.S", &json!({"name": "S", "subjects": ["a", "b"], "num_replicas": 3}));

    routes[leader].send("RMSG A b 1\r\nb\r\nRMSG A a 1\r\na\r\n");
    wait_until("a message is stored", ELECTION, || info(&mut caller, "S")["state"]["last_seq"] != 0);
    assert_eq!(contents(&mut caller, "S"), ["a"]);
}

#[test]
fn a_new_meta_leader_deletes_nothing_by_a_request_from_before() {
    let (cluster, mut routes) = start();
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({}));
    fill(&mut caller, "S", 1..=3);
    let next = (cluster.await_meta_leader() + 1) % 3;
    routes[next].catch_up();
    cluster.system_caller(0).expect("META.LEADER.STEPDOWN", &preferring(next));
    wait_until("the meta leader has changed", ELECTION, || cluster.await_meta_leader() == next);
    caller.expect("STREAM.NAMES", &Value::Null);

    assert_eq!(routes[next].request(next, "STREAM.DELETE.S"), 10008);
    assert_eq!(contents(&mut caller, "S"), texts(1..=3));
    routes[next].catch_up();
    assert_eq!(routes[next].request(next, "STREAM.DELETE.S"), 0);
}

/// A hub that takes leafnodes on this port.
fn start_hub(port: u16, more: &str) -> Server {
    let config = Config::new(&format!("leafnodes {{ listen: \"127.0.0.1:{port}\", no_advertise: true }}\n{more}"));
    Server::builder().args(&["-c", config.path()]).start()
}

/// The servers of a cluster dial these ports, and `network` carries what a client of `hub` sends to the last of them.
/// That one may be killed while its copy is on the way.
fn assert_purged_once(hub: &Server, ports: [u16; 3], network: &Network, restarts: bool) {
    let mut cluster = Cluster::start_with(&[2, 2, 2], |number, settings| {
        settings.jetstream = Some("domain: D".to_owned());
        let remote = format!("{{ url: \"nats://127.0.0.1:{}\", account: A }}", ports[number]);
        settings.top += &format!("\nleafnodes {{ remotes: [{remote}] }}");
    });
    let (mut caller, mut at_hub) = (cluster.caller(0), Caller::new(hub.requester()));
    create(&mut caller, "S", &json!({}));
    for leader in [2, 1] {
        cluster.make_leader("S", leader);
        at_hub.insist("$JS.D.API.STREAM.INFO.S", &[], "");
    }

    network.set([Flow::Cut; 2]);
    assert_eq!(error_of(&at_hub.insist("$JS.D.API.STREAM.PURGE.S", &[], "")), 0);
    // Nothing tells these apart.
    at_hub.client.send("PUB $JS.D.API.STREAM.PURGE.S 0\r\n\r\n".repeat(2));
    at_hub.insist("$JS.D.API.STREAM.INFO.S", &[], "");
    fill(&mut caller, "S", 1..=3);
    if restarts {
        cluster.restart(2);
        wait_until("the hub is connected", ELECTION, || cluster[2].get_json("/leafz")["leafnodes"] == 1);
    }
    cluster.make_leader("S", 2);
    network.set([Flow::Free; 2]);
    assert_eq!(at_hub.insist("$JS.D.API.STREAM.INFO.S", &[], "")["state"]["messages"], 3);
}

#[test]
fn the_copy_that_a_hub_sends_each_server_is_carried_out_once() {
    skip_on_peer("it carries out whatever arrives");
    let (network, port) = (Network::new(), free_port());
    assert_purged_once(&start_hub(port, ""), [port, port, network.proxy(0, port)], &network, false);
}

#[test]
fn a_copy_that_is_held_up_between_hubs_is_not_carried_out() {
    skip_on_peer("it carries out whatever arrives");
    let (network, [near, far, route, other]) = (Network::new(), [(); 4].map(|()| free_port()));
    let cluster =
        |port, routes| format!("cluster {{ name: H, listen: \"127.0.0.1:{port}\", no_advertise: true, {routes} }}");
    let hub = start_hub(near, &cluster(route, String::new()));
    let _far = start_hub(far, &cluster(other, format!("routes: [\"nats://127.0.0.1:{}\"]", network.proxy(0, route))));
    for restarts in [false, true] {
        assert_purged_once(&hub, [near, near, far], &network, restarts);
    }
}

#[test]
fn what_a_hub_sends_through_a_service_import_is_stored_once_and_does_not_return() {
    let port = free_port();
    let accounts = "accounts { A { users: [{user: A, password: x}] }, B { users: [{user: B, password: x}] } }";
    let hub = start_hub(port, &format!("{accounts}\nno_auth_user: B"));
    let cluster = Cluster::start_with(&[2, 2, 2], |_, settings| {
        settings.jetstream = Some("domain: D".to_owned());
        let [a, b] =
            ["A", "B"].map(|name| format!(r#"{{ url: "nats://{name}:x@127.0.0.1:{port}", account: {name} }}"#));
        settings.top = format!(
            r#"accounts {{
              A {{ jetstream: enabled, users: [{{user: A, password: x}}], exports: [{{service: ">"}}] }}
              B {{ imports: [{{service: {{account: A, subject: ">"}}, to: "of_a.>"}}] }}
              SYS {{ users: [{{user: SYS, password: x}}] }}
            }}
            system_account: SYS
            no_auth_user: A
            leafnodes {{ remotes: [{a}, {b}] }}"#
        );
    });
    let mut importer = Caller::new(hub.requester());
    let mut exporter = Caller::new(hub.connect().login(&json!({"verbose": false, "user": "A", "pass": "x"})));
    let mut onlooker = hub.connect().login(&json!({"verbose": false, "user": "A", "pass": "x"}));
    onlooker.subscribe("S", "1");
    create(&mut cluster.caller(0), "S", &json!({}));
    for leader in 0..3 {
        cluster.make_leader("S", leader);
        // These answers come by the leader's two connections to the hub.
        exporter.insist("$JS.D.API.STREAM.INFO.S", &[], "");
        importer.insist("of_a.$JS.API.STREAM.INFO.S", &[], "");
        importer.insist("of_a.S", &[], &(leader + 1).to_string());
    }
    assert_eq!(contents(&mut cluster.caller(0), "S"), texts(1..=3));
    assert_eq!(onlooker.messages_to_fence().len(), 0);
}

#[test]
fn interest_retention_waits_for_the_consumer_on_a_route_however_late_that_is() {
    let (cluster, mut routes) = start();
    let (mut caller, meta_leader) = (cluster.caller(0), cluster.await_meta_leader());
    let leader = cluster.others(meta_leader)[0];
    // An earlier attempt, which reaches all servers.
    caller.request("STREAM.UPDATE.S", &super::config("S", &json!({"retention": "interest"})));
    create(&mut caller, "S", &json!({}));
    cluster.make_leader("S", leader);
    fill(&mut caller, "S", 1..=3);
    routes.iter_mut().for_each(LateRoute::catch_up);
    let line =
        |call: &str, body: Value| format!("RMSG A $JS.API.{call} answers.0 {}\r\n{body}\r\n", body.to_string().len());
    let consumer = json!({"stream_name": "S", "config": {"durable_name": "c", "ack_policy": "explicit"}});
    let both = line("CONSUMER.CREATE.S.c", consumer)
        + &line("STREAM.UPDATE.S", super::config("S", &json!({"retention": "interest"})));
    routes[meta_leader].send(&both);
    let refusal = routes[0].listener.client.next_msg_within(ELECTION).expect("it is answered");
    assert!(refusal.text().contains(":10008"), "{}", refusal.text());
    [meta_leader, leader].into_iter().for_each(|server| routes[server].send(&both));
    wait_until("it is updated", ELECTION, || info(&mut caller, "S")["config"]["retention"] == "interest");
    assert_eq!(contents(&mut caller, "S"), texts(1..=3));
}
