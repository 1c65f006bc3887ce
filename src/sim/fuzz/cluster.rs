//! The protocol between servers after the handshake, on two real shards with one connection of each kind.
//!
//! A line is `CONNECTION BYTES`: these bytes and CR LF arrive there. Whatever arrives,
//!
//! - the server writes only what the other end can parse, so that one connection cannot break another;
//! - a connection that has sent nothing stays open, and a client is still served;
//! - that client gets the same messages whether the bytes arrive together or in pieces;
//! - no interest is left when the connections have ended.

use std::net::SocketAddr;

use tokio::sync::mpsc;

use super::notation::{bytes, words};
use crate::auth::AccountNo;
use crate::base::server_id::name_hash;
use crate::shard::Next;
use crate::shard::fake::{Rig, Socket, leaf_role};
use crate::shard::neighbours::handover::{Event, Role, RouteAccounts, RouteSettings};
use crate::shard::slots::ConnSlot;
use crate::sim::scenarios::access::options;
use crate::wire::cluster::{Command, Dialect, Step, parse};

const CONFIGURATION: &str = r#"accounts {
    A { users: [{user: A, password: x}], exports: [{stream: "s.>"}, {service: svc}], mappings { "m.*": "s.$1" } }
    B { imports: [{stream: {account: A, subject: "s.>"}, to: "t.>"}, {service: {account: A, subject: svc}}] }
}"#;
const CONNECT: &str = r#"CONNECT {"user":"A","pass":"x","verbose":false,"headers":true,"no_responders":true}<>"#;

/// The shard and slot of a connection.
type Place = (usize, ConnSlot);

struct Link {
    name: &'static str,
    place: Place,
    dialect: Dialect,
    events: mpsc::Receiver<Event>,
    has_sent: bool,
}

#[test]
fn cluster_protocol() {
    super::fuzz("cluster_protocol", Vec::new(), |script| {
        // `<here>` begins a reply subject that leads back to this server.
        let [cluster, server] = ["C", "N"].map(|name| name_hash::<6>(name).escape_ascii().to_string());
        let script = script.replace("<here>", &format!("_GR_.{cluster}.{server}"));
        assert!(play(&script, 1) == play(&script, 5), "input in pieces delivers other messages");
    });
}

/// Sends each line in so many pieces. Returns the bodies that a subscriber to `s.>` got.
fn play(script: &str, pieces: usize) -> Vec<Vec<u8>> {
    let mut server = Server::new();
    let (observer, client) = (server.connect(0), server.connect(1));
    server.send(observer, b"SUB s.> 1\r\n");
    let mut links = server.links();
    for [name, text] in script.lines().map(words) {
        let place = match links.iter_mut().find(|link| link.name == name) {
            Some(link) => {
                link.has_sent = true;
                link.place
            }
            None if name == "client" => client,
            None => continue,
        };
        let input = bytes(&format!("{text}<>"));
        input.chunks(input.len().div_ceil(pieces)).for_each(|piece| server.send(place, piece));
    }
    for Link { name, place, dialect, mut events, has_sent } in links {
        assert!(has_sent || events.try_recv().is_err(), "a silent connection is closed: {name}");
        let mut output = &server.socket(place).output[..];
        while !output.is_empty() {
            match parse(output, dialect) {
                Ok(Step::Done(Command::Oversized(_), _)) => panic!("a line is too long for the other end: {name}"),
                Ok(Step::Done(_, used)) => output = &output[used..],
                other => panic!("unreadable output: {other:?} at {name}: {:.200}", output.escape_ascii().to_string()),
            }
        }
        server.end(place);
    }
    server.end(client);
    let seen = bodies(&std::mem::take(&mut server.socket(observer).output));
    server.send(observer, b"PUB a s.reply 0\r\n\r\n");
    let answer = bodies(&server.socket(observer).output);
    assert!(matches!(&answer[..], [body] if body.starts_with(b"NATS/1.0 503")), "interest is left: {answer:?}");
    seen
}

/// The bodies of the messages in a client's output, which must have nothing else.
fn bodies(mut output: &[u8]) -> Vec<Vec<u8>> {
    let mut bodies = Vec::new();
    while !output.is_empty() {
        let end = memchr::memchr(b'\n', output).expect("a whole line");
        let line = String::from_utf8_lossy(&output[..end]);
        let size = match line.split([' ', '\t', '\r']).filter(|word| !word.is_empty()).collect::<Vec<_>>()[..] {
            ["MSG", _, "1", size] | ["MSG" | "HMSG", _, "1", _, size] | ["HMSG", _, "1", _, _, size] => size,
            _ => panic!("a client is sent {line:.200}"),
        };
        let (body, rest) = output[end + 1..].split_at(size.parse().expect("a size"));
        output = rest.strip_prefix(b"\r\n").expect("a body has the size that its line names");
        bodies.push(body.to_vec());
    }
    bodies
}

struct Server(Rig);

impl Server {
    fn new() -> Self {
        let mut rig = Rig::named("N", &options(CONFIGURATION), 2, 2);
        rig.config.gateway = Some("C".into());
        for (shard, world) in &mut rig.shards {
            shard.reload(world, &rig.config);
        }
        Self(rig)
    }

    fn connect(&mut self, index: usize) -> Place {
        let (shard, world) = &mut self.0.shards[index];
        world.open(shard.next_slot());
        let place = (index, shard.accept(world, SocketAddr::from(([127, 0, 0, 1], 1))));
        self.send(place, &bytes(CONNECT));
        self.socket(place).output.clear();
        place
    }

    fn links(&mut self) -> Vec<Link> {
        let route = |accounts| {
            Role::Route(RouteSettings {
                accounts,
                has_origins: true,
                has_origins_in_unsub: true,
                has_streams: false,
                has_purposes: true,
                announced: Default::default(),
            })
        };
        let of_route = Dialect { has_origins: true, has_origins_in_unsub: true, ..Dialect::GATEWAY };
        let of_dedicated = Dialect { names_accounts: false, ..of_route };
        let outbound = Role::OutboundGateway { cluster: "G".into(), is_interest_only: false, has_purposes: false };
        vec![
            self.adopt(0, "route", route(RouteAccounts::All), of_route),
            self.adopt(1, "dedicated", route(RouteAccounts::Dedicated("A".into())), of_dedicated),
            self.adopt(0, "outbound", outbound, Dialect::GATEWAY),
            self.adopt(1, "inbound", Role::InboundGateway { cluster: "G".into() }, Dialect::GATEWAY),
            self.adopt(0, "hub", leaf_role(AccountNo(1), "H", true), Dialect::LEAF),
            self.adopt(1, "leaf", leaf_role(AccountNo(1), "L", false), Dialect::LEAF),
        ]
    }

    fn adopt(&mut self, index: usize, name: &'static str, role: Role, dialect: Dialect) -> Link {
        let (place, events) = self.0.adopt(index, name, role);
        self.settle();
        Link { name, place, dialect, events, has_sent: false }
    }

    fn socket(&mut self, (index, slot): Place) -> &mut Socket {
        self.0.shards[index].1.socket(slot)
    }

    fn send(&mut self, place: Place, input: &[u8]) {
        self.socket(place).input.extend_from_slice(input);
        self.settle();
    }

    fn end(&mut self, place: Place) {
        self.socket(place).has_ended = true;
        self.settle();
    }

    fn settle(&mut self) {
        let mut idle_turns = 0;
        for turn in 0..100_000 {
            let clock = self.0.shards[1 - turn % 2].1.time;
            let (shard, world) = &mut self.0.shards[turn % 2];
            world.time = world.time.max(clock);
            let mut readable = world.readable();
            let is_idle = matches!(shard.turn(world, &mut readable), Next::Sleep { worked: false, .. });
            idle_turns = if is_idle { idle_turns + 1 } else { 0 };
            // What waits for room in a ring leaves in a turn that counts as idle.
            if idle_turns == 4 {
                return;
            }
        }
        panic!("the shards never come to rest");
    }
}
