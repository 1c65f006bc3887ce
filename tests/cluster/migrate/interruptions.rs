//! The command is killed just before each of its requests that change something, and is run again or cancelled.

use std::io::{Read as _, Write as _, copy};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread::{self, JoinHandle};

use serde_json::{Value, json};

use super::{PATIENT, Run, Sides, consume, consumer_info, create, create_consumer, fill, info, messages};
use crate::support::cluster::ELECTION;
use crate::support::wait_until;

/// Passes one connection on to a server until the client sends `text`. The thread ends then.
fn cut_before(server: SocketAddr, text: &'static str) -> (String, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = listener.local_addr().expect("an address").to_string();
    let thread = thread::spawn(move || {
        let (client, server) = (listener.accept().expect("a client").0, TcpStream::connect(server).expect("a server"));
        thread::scope(|scope| {
            scope.spawn(|| copy(&mut &server, &mut &client));
            let (mut sent, mut buffer) = (Vec::new(), [0; 4096]);
            while let Ok(bytes @ 1..) = (&client).read(&mut buffer) {
                sent.extend(&buffer[..bytes]);
                if memchr::memmem::find(&sent, text.as_bytes()).is_some() {
                    break;
                }
                (&server).write_all(&buffer[..bytes]).expect("the server reads");
            }
            server.shutdown(Shutdown::Both).expect("a connection");
        });
    });
    (url, thread)
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Before {
    Origin(&'static str),
    Target(&'static str),
}

const BARRIER: Before = Before::Origin("Nats-Expected-Last-Sequence");
pub(super) const PROMOTION: Before = Before::Target("STREAM.UPDATE");

pub(super) fn kill_switch(sides: &Sides, before: Before) {
    let (mut from, mut to) = (sides.origin.url(), sides.target.url());
    let cut;
    match before {
        Before::Origin(text) => (from, cut) = cut_before(sides.origin.addr(), text),
        Before::Target(text) => (to, cut) = cut_before(sides.target.addr(), text),
    }
    let mut run = Run::spawn(&from, &to, &["switch", "--no-forward", PATIENT]);
    run.await_output("is lost");
    wait_until("the connection is cut", ELECTION, || cut.is_finished());
}

/// Two servers, and a stream with a consumer that has had the first of three messages.
fn prepared() -> Sides {
    let sides = Sides::start();
    let [mut old, _] = sides.callers();
    create(&mut old, "S", &json!({"allow_direct": true}));
    create_consumer(&mut old, "S", "c", &json!({}));
    fill(&mut old, "S.a", 1..=3);
    consume(&mut old, "S", "c");
    sides
}

#[test]
fn a_switch_goes_on_after_kills_of_the_command_and_of_leat() {
    let mut sides = prepared();
    kill_switch(&sides, Before::Target("PUB $JS.SNAPSHOT.RESTORE"));
    sides.target.restart_same_port();
    for (number, before) in (4..).zip([Before::Target("PUB $JS.SNAPSHOT.MIGRATE"), Before::Origin("STREAM.UPDATE")]) {
        kill_switch(&sides, before);
        fill(&mut sides.callers()[0], "S.a", [number]);
    }
    kill_switch(&sides, BARRIER);
    kill_switch(&sides, PROMOTION);
    sides.target.restart_same_port();
    let output = sides.switch();
    assert!(output.contains("its switch was interrupted"), "{output}");

    let [mut old, mut new] = sides.callers();
    assert_eq!(messages(&mut new, "S"), messages(&mut old, "S"));
    assert_eq!(consume(&mut new, "S", "c"), 2);
    sides.spawn(&["cancel"]).ends_with(0);
    let mut run = sides.spawn(&["switch"]);
    run.await_output("Forwarding publishes");
    assert_eq!(old.store("S.a", "forwarded"), 6);
    assert_eq!([&mut old, &mut new].map(|side| info(side, "S")["state"]["last_seq"].take()), [5, 6]);

    old.expect("STREAM.UPDATE.S", &json!({"name": "S", "subjects": ["S.>"]}));
    run.await_output("S: an update has removed its fence");
    assert!(sides.spawn(&["plan"]).ends_with(1).contains("no unfinished copy"));
}

#[test]
fn a_switch_that_is_cancelled_or_too_slow_leaves_the_origin_as_it_was() {
    let sides = prepared();
    let [mut old, mut new] = sides.callers();
    let mut settings = || -> [Value; 2] {
        let mut both = [info(&mut old, "S"), consumer_info(&mut old, "S", "c")].map(|mut info| info["config"].take());
        // nats-server notes there which features have been used.
        let metadata =
            both.iter_mut().filter_map(|config| config.as_object_mut()?.get_mut("metadata")?.as_object_mut());
        metadata.for_each(|metadata| metadata.retain(|key, _| !key.starts_with("_nats.")));
        both
    };
    let before = settings();
    kill_switch(&sides, PROMOTION);
    assert_ne!(settings(), before);
    assert!(sides.spawn(&["cancel"]).ends_with(0).contains("S: given back to the origin"));
    assert_eq!(settings(), before);
    let output = sides.spawn(&["switch", "--max-pause=1ns"]).ends_with(1);
    assert!(output.contains("--max-pause. It stays with the origin"), "{output}");
    assert_eq!(settings(), before);

    assert_eq!((old.store("S.a", "more"), consume(&mut old, "S", "c")), (4, 2));
    sides.switch();
    assert_eq!((new.store("S.a", "most"), consume(&mut new, "S", "c")), (5, 3));
}

#[test]
fn a_copy_follows_its_origin_through_restarts_and_admits_no_second_one() {
    let mut sides = prepared();
    let mut run = sides.spawn(&["copy", "--follow"]);
    run.await_output("Following");
    let output = sides.spawn(&["switch"]).ends_with(1);
    assert!(output.contains("another leat migrate is at work on S"), "{output}");
    sides.origin.restart_same_port();
    sides.target.restart_same_port();
    let [mut old, mut new] = sides.callers();
    fill(&mut old, "S.a", 4..=5);
    let expected = messages(&mut old, "S");
    wait_until("the copy has caught up", ELECTION, || messages(&mut new, "S") == expected);
}
