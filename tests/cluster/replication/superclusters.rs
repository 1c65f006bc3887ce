//! Clusters that gateways connect have one JetStream. A stream lies in one of them, and is used from all.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};

use serde_json::{Value, json};

use super::{
    MOMENT, assert_each_replica_has, config, consume, contents, create, create_consumer, fill, info, servers_of, texts,
};
use crate::cluster::network::{Flow, Network};
use crate::cluster::sites::tls;
use crate::support::cluster::{Caller, Cluster, ELECTION, preferring};
use crate::support::js_api::error_of;
use crate::support::tls::Authority;
use crate::support::{free_port, skip_on_peer, wait_for, wait_until};

/// Servers that are yet to be started, numbered through all clusters.
pub(super) struct Layout {
    pub(super) cluster: Cluster,
    /// Of each server: the name of its cluster, and its port for gateways.
    seats: Vec<(&'static str, u16)>,
}

impl Layout {
    /// Clusters with these names, and a server for each count of shards. A cluster of one has no routes.
    pub(super) fn new(clusters: &[(&'static str, &[usize])]) -> Self {
        let seats = clusters.iter().flat_map(|(name, shards)| shards.iter().map(|_| (*name, free_port())));
        let shards = Vec::from_iter(clusters.iter().flat_map(|(_, shards)| shards.iter().copied()));
        let (mut cluster, seats) = (Cluster::stopped(&shards), Vec::from_iter(seats));
        for (number, (name, _)) in seats.iter().enumerate() {
            let (settings, mut all) = (cluster.settings(number), seats.iter());
            settings.routes.retain(|_| all.next().is_some_and(|(other, _)| other == name));
            settings.cluster = settings.cluster.take().filter(|_| settings.routes.len() > 1);
            settings.cluster_name = name;
        }
        let mut layout = Self { cluster, seats };
        layout.connect("", |_, port| port);
        layout
    }

    /// Gives each server its block for gateways, with more keys. `reached_at` tells the port that others dial.
    pub(super) fn connect(&mut self, keys: &str, reached_at: impl Fn(usize, u16) -> u16) {
        let ports = Vec::from_iter(self.seats.iter().enumerate().map(|(number, (_, port))| reached_at(number, *port)));
        let mut names = Vec::from_iter(self.seats.iter().map(|(name, _)| *name));
        names.dedup();
        let remotes = Value::from_iter(names.into_iter().map(|name| {
            let servers = self.seats.iter().zip(&ports).filter(|((of, _), _)| *of == name);
            json!({"name": name, "urls": Vec::from_iter(servers.map(|(_, port)| format!("nats://127.0.0.1:{port}")))})
        }));
        for (number, (name, port)) in self.seats.iter().enumerate() {
            let addresses = format!("listen: \"127.0.0.1:{port}\", advertise: \"127.0.0.1:{}\"", ports[number]);
            self.cluster.settings(number).gateway =
                Some(format!("name: {name}, {addresses}\ngateways: {remotes}\n{keys}"));
        }
    }

    pub(super) fn start(mut self) -> Cluster {
        self.start_all();
        self.cluster
    }

    fn start_all(&mut self) {
        (0..self.seats.len()).for_each(|number| self.cluster.restart(number));
        await_members(&self.cluster);
    }
}

/// Waits until all servers with JetStream that are up are current in one meta group, and each reaches its leader.
fn await_members(cluster: &Cluster) {
    cluster.await_healthy();
    for number in cluster.up() {
        cluster.caller(number).expect("INFO", &Value::Null);
    }
}

fn in_cluster(name: &str) -> Value {
    json!({"placement": {"cluster": name}})
}

fn make_meta_leader(cluster: &Cluster, number: usize) {
    wait_until(&format!("n{number} is the meta leader"), ELECTION, || {
        let leads = cluster.await_meta_leader() == number;
        if !leads {
            cluster.system_caller(number).request("META.LEADER.STEPDOWN", &preferring(number));
        }
        leads
    });
}

/// Waits until a stream has these servers and no others, and returns the name of its cluster.
fn await_servers(caller: &mut Caller, stream: &str, servers: &[usize]) -> Value {
    wait_for(&format!("{stream} is on {servers:?}"), ELECTION, || {
        let mut info = info(caller, stream);
        (info["cluster"]["desired"].is_null() && servers_of(&info) == servers).then(|| info["cluster"]["name"].take())
    })
}

#[test]
fn a_stream_lies_in_the_cluster_of_its_client_or_where_it_fits() {
    let mut layout = Layout::new(&[("E", &[1, 2, 1]), ("W", &[2, 1]), ("N", &[1])]);
    layout.cluster.settings(4).top += "\nserver_tags: [ssd]";
    layout.cluster.settings(5).jetstream = None;
    let cluster = layout.start();
    let one = json!({"num_replicas": 1});
    for meta_leader in [0, 3] {
        make_meta_leader(&cluster, meta_leader);
        for (server, name) in [(0, "E"), (1, "E"), (2, "E"), (3, "W"), (4, "W")] {
            // Whoever listens to all answers is not taken for the client.
            cluster.caller(meta_leader).client.subscribe(">", "all");
            let created = create(&mut cluster.caller(server), &format!("S{meta_leader}{server}"), &one);
            assert_eq!(created["cluster"]["name"], name, "for a client of n{server}");
        }
    }
    let (mut west, mut without) = (cluster.caller(3), cluster.caller(5));
    assert_eq!(servers_of(&create(&mut west, "THREE", &json!({}))), [0, 1, 2]);
    let tagged = json!({"num_replicas": 1, "placement": {"tags": ["ssd"]}});
    assert_eq!(servers_of(&create(&mut cluster.caller(0), "TAGGED", &tagged)), [4]);
    let named = json!({"num_replicas": 2, "placement": {"cluster": "W"}});
    assert_eq!(servers_of(&create(&mut without, "NAMED", &named)), [3, 4]);
    fill(&mut without, "NAMED", 1..=3);
    for more in [in_cluster("W"), in_cluster("N"), json!({"num_replicas": 4})] {
        assert_eq!(error_of(&west.request("STREAM.CREATE.X", &config("X", &more))), 10005, "{more}");
    }
    let mirror = json!({"subjects": null, "mirror": {"name": "THREE"}, "num_replicas": 1});
    create(&mut west, "MIRROR", &mirror);
    fill(&mut west, "THREE", 1..=3);
    wait_until("the mirror has copied", ELECTION, || contents(&mut without, "MIRROR") == texts(1..=3));
    let alternates = info(&mut west, "THREE")["alternates"].take();
    let place_of = |name| alternates.as_array()?.iter().find(|it| it["name"] == name)?["cluster"].as_str();
    assert_eq!([place_of("THREE"), place_of("MIRROR")], [Some("E"), Some("W")]);
    assert_eq!(alternates[0]["name"], "MIRROR");
}

#[test]
fn a_stream_moves_to_another_cluster_with_its_consumers_under_load() {
    let mut cluster = Layout::new(&[("E", &[1, 1, 2]), ("W", &[2, 1, 1])]).start();
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &in_cluster("E"));
    create_consumer(&mut caller, "S", "c");
    fill(&mut caller, "S", 1..=20);
    assert_eq!(consume(&mut cluster.caller(4), "S", "c"), "1");
    std::thread::scope(|scope| {
        let mut publisher = cluster.caller(1);
        scope.spawn(move || fill(&mut publisher, "S", 21..=120));
        caller.expect("STREAM.UPDATE.S", &config("S", &in_cluster("W")));
        assert_eq!(await_servers(&mut caller, "S", &[3, 4, 5]), "W");
    });
    assert_eq!(consume(&mut caller, "S", "c"), "2");
    for server in 0..3 {
        wait_until("the old replica is deleted", ELECTION, || cluster[server].get_json("/jsz")["messages"] == 0);
    }
    let leader = cluster.await_current("S");
    cluster.kill(leader);
    fill(&mut caller, "S", 121..=125);
    cluster.restart(leader);
    assert_each_replica_has(&cluster, "S", &texts(1..=125));
}

#[test]
fn replicas_that_are_replaced_or_added_stay_in_their_cluster() {
    let cluster = Layout::new(&[("E", &[1, 1]), ("W", &[1, 1, 1])]).start();
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({"num_replicas": 1}));
    caller.expect("STREAM.UPDATE.S", &config("S", &json!({"num_replicas": 2})));
    await_servers(&mut caller, "S", &[0, 1]);
    assert_eq!(error_of(&caller.request("STREAM.UPDATE.S", &config("S", &json!({})))), 10005);
    assert_eq!(error_of(&caller.request("STREAM.PEER.REMOVE.S", &json!({"peer": "n1"}))), 10075);
    make_meta_leader(&cluster, 0);
    cluster.system_caller(0).expect("META.LEADER.STEPDOWN", &in_cluster("W"));
    wait_until("the other cluster leads", ELECTION, || cluster.await_meta_leader() >= 2);
}

#[test]
fn each_side_of_a_partition_serves_its_streams() {
    let (mut layout, network) = (Layout::new(&[("E", &[1, 1]), ("W", &[1, 1])]), Network::new());
    layout.connect("", |number, port| network.proxy(number / 2, port));
    let cluster = layout.start();
    let (mut east, mut west, two) = (cluster.caller(0), cluster.caller(3), json!({"num_replicas": 2}));
    create(&mut east, "E", &two);
    create(&mut west, "W", &two);
    for (flow, seqs) in [(Flow::Cut, 1..=3), (Flow::Down, 4..=6)] {
        network.set([flow; 2]);
        fill(&mut east, "E", seqs.clone());
        fill(&mut west, "W", seqs.clone());
        if flow == Flow::Down {
            let body = config("NEW", &two).to_string();
            wait_until("no stream can be created", ELECTION, || {
                let answer = east.attempt("$JS.API.STREAM.CREATE.NEW", &[], &body, 10 * MOMENT);
                answer.is_some_and(|answer| error_of(&answer) == 10008)
            });
        }
        network.set([Flow::Free; 2]);
        await_members(&cluster);
        assert_eq!([contents(&mut west, "E"), contents(&mut east, "W")], [(); 2].map(|()| texts(1..=*seqs.end())));
    }
}

#[test]
fn links_pass_the_tls_and_the_login_of_gateways() {
    let (authority, mut layout) = (Authority::new(), Layout::new(&[("E", &[2]), ("W", &[1])]));
    let keys = tls(&authority, "server", "") + "authorization { user: gate, password: secret, timeout: 10 }";
    layout.connect(&keys, |_, port| port);
    let cluster = layout.start();
    create(&mut cluster.caller(0), "S", &json!({"num_replicas": 1, "placement": {"cluster": "W"}}));
    fill(&mut cluster.caller(0), "S", 1..=3);
}

#[test]
fn a_cluster_waits_for_the_others_before_it_is_founded_and_not_later() {
    let mut cluster = Layout::new(&[("E", &[1, 1]), ("W", &[1])]).cluster;
    (0..2).for_each(|number| cluster.restart(number));
    cluster[0].await_stderr("Replication link to \"n1\" opened");
    let answer = cluster.caller(0).attempt("$JS.API.INFO", &[], "", ELECTION).expect("it is answered");
    assert_eq!(error_of(&answer), 10008);
    cluster.restart(2);
    await_members(&cluster);
    create(&mut cluster.caller(0), "S", &json!({"num_replicas": 2}));
    wait_until("all three vote", ELECTION, || cluster[0].get_json("/jsz")["meta_cluster"]["cluster_size"] == 3);
    (0..3).for_each(|number| cluster.kill(number));
    (0..2).for_each(|number| cluster.restart(number));
    fill(&mut cluster.caller(0), "S", 1..=3);
}

/// Only a server without JetStream is left of the cluster that has the streams.
#[test]
fn a_new_cluster_waits_for_the_missing_servers_of_another() {
    let mut cluster = Layout::new(&[("E", &[1, 1, 1]), ("W", &[1])]).cluster;
    cluster.settings(0).jetstream = None;
    let gateways = Vec::from_iter((0..3).map(|number| cluster.settings(number).gateway.take()));
    (0..3).for_each(|number| cluster.restart(number));
    create(&mut cluster.caller(1), "S", &json!({"num_replicas": 2}));
    fill(&mut cluster.caller(1), "S", 1..=3);
    (0..3).for_each(|number| cluster.kill(number));
    gateways.into_iter().enumerate().for_each(|(number, gateway)| cluster.settings(number).gateway = gateway);
    [0, 3].into_iter().for_each(|number| cluster.restart(number));
    cluster[3].await_stderr("Outbound gateway connection to \"E\"");
    for _ in 0..2 {
        let answer = cluster.caller(3).attempt("$JS.API.INFO", &[], "", ELECTION).expect("it is answered");
        assert_eq!(error_of(&answer), 10008);
    }
    assert_eq!(cluster[3].get("/healthz").status, 503);
    (1..3).for_each(|number| cluster.restart(number));
    await_members(&cluster);
    assert_eq!(contents(&mut cluster.caller(3), "S"), texts(1..=3));
}

#[test]
fn a_server_without_jetstream_is_served_from_afar_while_that_of_its_cluster_is_down() {
    let mut layout = Layout::new(&[("E", &[1, 1]), ("W", &[1, 1])]);
    layout.cluster.settings(3).jetstream = None;
    let mut cluster = layout.start();
    create(&mut cluster.caller(0), "S", &json!({"num_replicas": 2}));
    wait_until("all three vote", ELECTION, || cluster[0].get_json("/jsz")["meta_cluster"]["cluster_size"] == 3);
    cluster.kill(2);
    wait_until("its route has gone", ELECTION, || cluster[3].get_json("/routez")["num_routes"] == 0);
    assert_eq!(info(&mut cluster.caller(3), "S")["cluster"]["name"], "E");
}

#[test]
fn a_new_cluster_joins_and_one_that_was_founded_apart_is_refused() {
    skip_on_peer("one of two clusters loses its streams");
    let mut cluster = Layout::new(&[("E", &[1, 1]), ("W", &[1, 1])]).cluster;
    let gateways = Vec::from_iter((0..4).map(|number| cluster.settings(number).gateway.take()));
    (0..4).for_each(|number| cluster.restart(number));
    for (server, count) in [(0, 2), (2, 3)] {
        create(&mut cluster.caller(server), "S", &json!({"num_replicas": 2}));
        fill(&mut cluster.caller(server), "S", 1..=count);
    }
    for (number, gateway) in gateways.into_iter().enumerate() {
        cluster.settings(number).gateway = gateway;
        cluster.restart(number);
    }
    cluster[0].await_stderr("both have JetStream, and their clusters were founded apart, and never merge");
    cluster.caller(2).expect("STREAM.DELETE.S", &Value::Null);
    assert_eq!(contents(&mut cluster.caller(0), "S"), texts(1..=2));

    (2..4).for_each(|number| cluster.wipe(number));
    (2..4).for_each(|number| cluster.restart(number));
    await_members(&cluster);
    assert_eq!(contents(&mut cluster.caller(3), "S"), texts(1..=2));
}

#[test]
fn an_answer_from_another_cluster_is_not_stored() {
    skip_on_peer("it stores whatever comes");
    let cluster = Layout::new(&[("E", &[1]), ("W", &[1])]).start();
    let (mut east, one) = (cluster.caller(0), json!({"num_replicas": 1}));
    create(&mut east, "E", &one);
    create(&mut cluster.caller(1), "W", &one);
    fill(&mut east, "W", 1..=1);
    east.client.send("PUB $JS.API.STREAM.INFO.E W 0\r\n\r\n");
    info(&mut east, "E");
    fill(&mut east, "W", 2..=2);
}

/// Plays a server of a further cluster: sends these lines on a gateway, and returns when they have been read.
fn send_from_afar(port: u16, lines: &str) {
    let mut socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).expect("it listens");
    socket.set_read_timeout(Some(ELECTION)).expect("a socket can do so");
    let (connect, info) = (json!({"gateway": "FAR"}), json!({"server_id": "FAR", "gateway": "FAR", "headers": true}));
    write!(socket, "CONNECT {connect}\r\nINFO {info}\r\n").expect("the gateway is open");
    let mut heard = BufReader::new(socket.try_clone().expect("a descriptor")).lines().map(|line| line.expect("a line"));
    for text in ["", lines] {
        write!(socket, "{text}PING\r\n").expect("the gateway is open");
        assert!(heard.any(|line| line == "PONG"));
    }
}

#[test]
fn a_copy_that_a_gateway_has_held_up_is_not_carried_out() {
    skip_on_peer("it carries out whatever arrives");
    let mut layout = Layout::new(&[("E", &[1, 2]), ("W", &[1, 2])]);
    layout.start_all();
    let (cluster, one) = (layout.cluster, json!({"num_replicas": 1}));
    let mut caller = cluster.caller(0);
    let delete = |stream: &str| format!("RMSG A $JS.API.STREAM.DELETE.{stream} answer 0\r\n\r\n");
    let mut await_streams = |count: u64| {
        wait_until("a stream has gone", ELECTION, || caller.expect("STREAM.NAMES", &Value::Null)["total"] == count);
    };
    make_meta_leader(&cluster, 3);
    create(&mut cluster.caller(0), "S", &one);
    send_from_afar(layout.seats[2].1, &delete("S"));
    await_streams(0);

    make_meta_leader(&cluster, 1);
    for stream in ["S", "LAST"] {
        create(&mut cluster.caller(0), stream, &one);
    }
    send_from_afar(layout.seats[0].1, &(delete("S") + &delete("LAST")));
    await_streams(1);
    assert_eq!(caller.expect("STREAM.NAMES", &Value::Null)["streams"], json!(["S"]));
}
