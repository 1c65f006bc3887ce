//! Shards with a service that echoes, all on one thread.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::rc::Rc;
use std::sync::Arc;

use crate::auth::AccountNo;
use crate::base::clock::{Clock, Tick};
use crate::config::Options;
use crate::config::access::accounts::Account;
use crate::shard::fake::{self, EPOCH, Place, World};
use crate::shard::service::{Due, Outbox, Service, ServiceMessage, ShardControl, Source, Subscription, Surroundings};
use crate::shard::snapshot::{Fault, Opaque, ServiceSnapshot, Want};
use crate::shard::{Next, Shard};
use crate::storage::log::{Answer, LogId, Outcome, Request, RequestId, Slot};

/// What the service of one shard has seen and is to do.
#[derive(Default)]
struct State {
    /// Everything that it was told, and its turns.
    log: Vec<String>,
    deliveries: VecDeque<String>,
    requests: Vec<(LogId, Request)>,
    deadline: Option<Tick>,
    is_stopping: bool,
}

/// Messages of tag `ASK` are answered; those of tag `TELL` are relayed to the shard that the subject ends with.
struct Echo {
    shard: u16,
    state: Rc<RefCell<State>>,
}

const ASK: u64 = 1;
const TELL: u64 = 2;
/// Deliveries of one turn.
const SLICE: usize = 100;

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Service for Echo {
    fn subscriptions(&self) -> Vec<Subscription> {
        let account = AccountNo::DEFAULT;
        let own = |pattern: &str| Subscription { account, pattern: pattern.into(), tag: TELL, of_own_shard: true };
        let ask = Subscription { account, pattern: b"ask.>".to_vec(), tag: ASK, of_own_shard: false };
        if self.shard == 0 { vec![own("tell.*"), ask] } else { vec![own("tell.*")] }
    }

    fn message(&mut self, _: &Clock, mail: &ServiceMessage<'_>, out: &mut Outbox) {
        let mut state = self.state.borrow_mut();
        let (subject, payload) = (text(mail.subject), text(mail.payload));
        state.log.push(format!("{subject} {} {payload}", mail.source.shard));
        match (mail.tag, subject.rsplit_once('.')) {
            (TELL, Some((_, "all"))) => out.relay(None, mail.source, |bytes| bytes.extend_from_slice(mail.payload)),
            (TELL, Some((_, to))) => {
                out.relay(to.parse().ok(), mail.source, |bytes| bytes.extend_from_slice(mail.payload));
            }
            (ASK, Some((_, "many"))) => {
                out.send(mail.reply, b"", b"as you like");
                state.deliveries.extend((0..1000).map(|n| n.to_string()));
            }
            (ASK, Some((_, "slow"))) => out.control(ShardControl::Stall { source: mail.source, millis: 5 }),
            _ => out.send(mail.reply, b"", mail.payload),
        }
    }

    fn relayed(&mut self, _: &Clock, from: u16, source: Source, said: &[u8], out: &mut Outbox) {
        self.state.borrow_mut().log.push(format!("{} said by {from} for {}", text(said), source.shard));
        if said == b"again" {
            out.relay(Some(self.shard), source, |bytes| bytes.extend_from_slice(said));
        }
    }

    fn turn(&mut self, now: &Clock, around: &mut Surroundings<'_>, out: &mut Outbox) -> Due {
        let may_deliver = around.may_deliver;
        let mut state = self.state.borrow_mut();
        state.log.push(if may_deliver { "turn".into() } else { "turn without room".into() });
        let slice = if may_deliver { SLICE.min(state.deliveries.len()) } else { 0 };
        for payload in state.deliveries.drain(..slice) {
            out.send(b"deliver", b"", payload.as_bytes());
        }
        state.deadline = state.deadline.filter(|deadline| *deadline > now.tick());
        Due { again: may_deliver && !state.deliveries.is_empty(), deadline: state.deadline }
    }

    fn take_requests(&mut self, requests: &mut Vec<(LogId, Request)>) {
        requests.append(&mut self.state.borrow_mut().requests);
    }

    fn completed(&mut self, _: &Clock, log: LogId, id: RequestId, outcome: Outcome, free: Option<u64>) {
        self.state.borrow_mut().log.push(format!("{} of log {}: {outcome:?}, free {free:?}", id.0, log.0));
    }

    fn stop(&mut self, _: &Clock) {
        self.state.borrow_mut().is_stopping = true;
    }

    fn is_stopped(&self) -> bool {
        let state = self.state.borrow();
        state.is_stopping && state.log.last().is_some_and(|last| last == "turn")
    }

    fn snapshot(&mut self, _: &Clock, _: &Opaque) -> ServiceSnapshot {
        let faults = vec![Fault { text: "it is tired".into(), is_disk_failure: false }];
        ServiceSnapshot { faults, ..ServiceSnapshot::default() }
    }
}

/// Shards with a service each.
struct Rig {
    rig: fake::Rig,
    states: Vec<Rc<RefCell<State>>>,
}

impl Deref for Rig {
    type Target = fake::Rig;

    fn deref(&self) -> &fake::Rig {
        &self.rig
    }
}

impl DerefMut for Rig {
    fn deref_mut(&mut self) -> &mut fake::Rig {
        &mut self.rig
    }
}

impl Rig {
    fn new(shards: usize, ring_slots: usize) -> Self {
        let mut rig = fake::Rig::new(&Options::default(), shards, ring_slots);
        let install = |(n, (shard, world)): (usize, &mut (Shard, World))| {
            let state = Rc::new(RefCell::new(State::default()));
            shard.install(Box::new(Echo { shard: n as u16, state: state.clone() }), Clock::new(Tick::default(), EPOCH));
            let log = state.clone();
            world.on_ring = Box::new(move |shard| log.borrow_mut().log.push(format!("ring {shard}")));
            state
        };
        let states = rig.shards.iter_mut().enumerate().map(install).collect();
        rig.settle();
        Self { rig, states }
    }

    fn connect(&mut self, shard: usize) -> Place {
        let hello = "CONNECT {\"verbose\":false,\"headers\":true,\"no_responders\":true}\r\n";
        self.rig.connect(shard, hello)
    }

    /// What the service of a shard has been told since the last look, without its turns.
    fn told(&self, shard: usize) -> Vec<String> {
        let log = std::mem::take(&mut self.states[shard].borrow_mut().log);
        log.into_iter().filter(|line| !line.starts_with("turn")).collect()
    }
}

/// A request from any shard is answered by the one shard that listens, and nobody says that there are no responders.
#[test]
fn a_request_from_another_shard_is_answered() {
    let mut rig = Rig::new(3, 16);
    for shard in 0..3 {
        let client = rig.connect(shard);
        rig.send(client, "SUB in 1\r\nPUB ask.me in 5\r\nhello\r\n");
        assert_eq!(rig.heard(client), "MSG in 1 5\r\nhello\r\n");
        assert_eq!(rig.told(0), [format!("ask.me {shard} hello")]);
        rig.send(client, "PUB nobody in 0\r\n\r\n");
        assert!(rig.heard(client).contains(" 503\r\n"), "elsewhere they are told");
    }
}

/// What is for each shard's own service is taken by that of the publisher's shard only, whoever else listens.
#[test]
fn own_subjects_are_taken_by_the_own_shard() {
    let mut rig = Rig::new(2, 16);
    let listeners = [rig.connect(0), rig.connect(1)];
    for listener in listeners {
        rig.send(listener, "SUB tell.> 1\r\nSUB in 2\r\n");
    }
    for shard in 0..2 {
        rig.send(listeners[shard], "PUB tell.5 in 1\r\nx\r\n");
        for listener in listeners {
            assert_eq!(rig.heard(listener), "MSG tell.5 1 in 1\r\nx\r\n");
        }
        assert_eq!(rig.told(shard), [format!("tell.5 {shard} x")]);
        assert_eq!(rig.told(1 - shard), [""; 0]);
    }
    let mut alone = Rig::new(2, 16);
    let client = alone.connect(1);
    alone.send(client, "SUB in 1\r\nPUB tell.5 in 1\r\nx\r\n");
    assert_eq!(alone.heard(client), "", "it is taken, so nobody says that there are no responders");
}

/// What a service says to that of another shard comes behind everything that the connection has sent there before.
#[test]
fn relays_keep_their_place() {
    let mut rig = Rig::new(2, 16);
    let client = rig.connect(1);
    let mut commands = String::new();
    let mut expected = Vec::new();
    for n in 0..200 {
        commands.push_str(&format!("PUB ask.n 3\r\n{n:03}\r\n"));
        expected.push(format!("ask.n 1 {n:03}"));
    }
    commands.push_str("PUB tell.0 5\r\nclose\r\nPUB tell.all 3\r\nall\r\n");
    expected.push("close said by 1 for 1".into());
    expected.push("all said by 1 for 1".into());
    rig.send(client, &commands);
    assert_eq!(rig.told(0), expected);
    assert_eq!(rig.told(1), ["tell.0 1 close", "tell.all 1 all", "all said by 1 for 1"]);
}

/// Large things that are said arrive as they were, from buffers that are shared.
#[test]
fn large_relays_arrive_whole() {
    let mut rig = Rig::new(3, 16);
    let client = rig.connect(0);
    let said = "x".repeat(100_000);
    rig.send(client, &format!("PUB tell.all {}\r\n{said}\r\n", said.len()));
    for shard in 0..3 {
        assert_eq!(rig.told(shard).pop(), Some(format!("{said} said by 0 for 0")));
    }
}

/// What a service says to itself it hears in the same turn, before its own turn.
#[test]
fn a_relay_to_the_own_shard_is_heard_at_once() {
    let mut rig = Rig::new(2, 16);
    let client = rig.connect(1);
    rig.told(1);
    rig.give(client, "PUB tell.1 1\r\nx\r\n");
    assert_eq!(*rig.states[1].borrow().log, ["tell.1 1 x", "x said by 1 for 1", "turn"]);
}

/// A service that never stops talking to itself holds nobody up.
#[test]
fn a_turn_ends() {
    let mut rig = Rig::new(1, 16);
    let client = rig.connect(0);
    assert_eq!(rig.give(client, "SUB in 1\r\nPUB tell.0 5\r\nagain\r\nPUB in 1\r\nx\r\n"), Next::Again);
    assert_eq!(rig.heard(client), "MSG in 1 1\r\nx\r\n");
    rig.told(0);
    assert_eq!(rig.turn(0), Next::Again);
    assert!(rig.told(0).len() > 10);
}

/// Before anything leaves in mid-turn, the service has been told what came before it.
#[test]
fn the_service_hears_before_others_do() {
    let mut rig = Rig::new(2, 16);
    let (publisher, subscriber) = (rig.connect(0), rig.connect(1));
    rig.send(subscriber, "SUB news 1\r\n");
    rig.told(0);
    rig.shards[1].0.sleeper().prepare_to_sleep();
    // More than what is committed before the turn ends.
    let news = "PUB news 200\r\n".to_owned() + &"n".repeat(200) + "\r\n";
    rig.give(publisher, &("PUB tell.0 5\r\nfirst\r\n".to_owned() + &news.repeat(20) + "PUB tell.0 4\r\nlast\r\n"));
    rig.shards[1].0.sleeper().cancel();
    let expected = ["tell.0 0 first", "first said by 0 for 0", "ring 1", "tell.0 0 last", "last said by 0 for 0"];
    assert_eq!(rig.told(0), expected);
}

/// A response and the deliveries behind it come in order, each once, to a connection of another shard that is slow to
/// make room.
#[test]
fn deliveries_follow_the_response() {
    let mut rig = Rig::new(2, 2);
    let client = rig.connect(1);
    rig.send(client, "SUB in 1\r\nSUB deliver 2\r\n");
    rig.give(client, "PUB ask.many in 0\r\n\r\n");
    rig.told(0);
    while rig.turn(0) == Next::Again {}
    let log = std::mem::take(&mut rig.states[0].borrow_mut().log);
    assert!(rig.shards[0].0.router.siblings.is_spilled(), "nobody has made room");
    assert_eq!(log.last().map(String::as_str), Some("turn without room"));
    let left = rig.states[0].borrow().deliveries.len();
    assert!(left > 0, "what cannot be delivered stays where it is");
    assert!(matches!(rig.turn(0), Next::Sleep { worked: false, .. }), "it waits for room");
    assert_eq!(rig.states[0].borrow().deliveries.len(), left);
    rig.settle();
    let mut expected = "MSG in 1 11\r\nas you like\r\n".to_owned();
    for n in 0..1000 {
        let payload = n.to_string();
        expected.push_str(&format!("MSG deliver 2 {}\r\n{payload}\r\n", payload.len()));
    }
    assert_eq!(rig.heard(client), expected);
}

/// Who feeds a spill list by what the service says in its name is not read until it is empty.
#[test]
fn a_source_is_held() {
    let mut rig = Rig::new(2, 2);
    let client = rig.connect(1);
    let command = "PUB tell.0 900\r\n".to_owned() + &"x".repeat(900) + "\r\n";
    let mut given = 0;
    while rig.shards[1].0.audit().held == 0 {
        assert!(given < 5, "there are two slots");
        rig.give(client, &command);
        given += 1;
    }
    rig.told(1);
    rig.give(client, "PUB tell.1 1\r\ny\r\n");
    assert_eq!(rig.told(1), [""; 0], "it is not read");
    rig.settle();
    assert_eq!(rig.told(1), ["tell.1 1 y", "y said by 1 for 1"]);
    assert_eq!(rig.told(0).len(), given);
}

/// A connection of whichever shard is read more slowly if the service asks for that.
#[test]
fn a_source_is_slowed_down() {
    for shard in 0..2 {
        let mut rig = Rig::new(2, 16);
        let client = rig.connect(shard);
        rig.send(client, "PUB ask.slow 0\r\n\r\n");
        let counters = rig.shards[shard].0.local.counters;
        assert_eq!(counters.stalled_clients, 1, "shard {shard}");
    }
}

/// Another configuration takes nothing from the service, and headers are no part of the payload.
#[test]
fn a_reload_leaves_the_service_alone() {
    let mut rig = Rig::new(2, 16);
    let client = rig.connect(1);
    let account = Account { name: "A".into(), ..Account::default() };
    let mut options = Options::default();
    options.access.accounts = vec![account];
    rig.config.access = Arc::new(rig.config.access.successor(&options));
    let fake::Rig { shards, config, .. } = &mut *rig;
    for (shard, world) in shards {
        shard.reload(world, config);
    }
    rig.send(client, "SUB in 1\r\nHPUB ask.me in 12 15\r\nNATS/1.0\r\n\r\nabc\r\nPUB tell.0 1\r\nx\r\n");
    assert_eq!(rig.heard(client), "MSG in 1 3\r\nabc\r\n");
    assert_eq!(rig.told(0), ["ask.me 1 abc", "x said by 1 for 1"]);
}

/// The service gets its turn when it is due, and the shard sleeps until then, whatever becomes of the calendar.
#[test]
fn a_deadline_wakes_the_shard() {
    let mut rig = Rig::new(1, 16);
    let client = rig.connect(0);
    let at = rig.shards[0].1.time + 5_000_000;
    rig.states[0].borrow_mut().deadline = Some(Tick::from_nanos(at));
    rig.give(client, "PUB tell.0 1\r\nx\r\n");
    assert!(matches!(rig.turn(0), Next::Sleep { deadline: Some(until), .. } if until == at));
    rig.states[0].borrow_mut().log.clear();
    rig.shards[0].1.ahead = EPOCH + 3_600_000_000_000;
    rig.turn(0);
    assert_eq!(rig.states[0].borrow().log.len(), 0, "it is not due");
    rig.shards[0].1.ahead = EPOCH - 3_600_000_000_000;
    rig.shards[0].1.time = at;
    assert!(matches!(rig.turn(0), Next::Sleep { worked: true, .. }));
    assert_eq!(*rig.states[0].borrow().log, ["turn"]);
}

/// Requests for files go out at the end of a turn, and their outcomes come in before the next.
#[test]
fn files_are_asked_for() {
    let mut rig = Rig::new(1, 16);
    let client = rig.connect(0);
    let (log, id) = (LogId(3), RequestId(7));
    let commit = Request::Commit { id, slot: Slot(1), offset: 0, data: Vec::new() };
    rig.states[0].borrow_mut().requests.push((log, commit));
    assert!(rig.shards[0].0.has_drained_input());
    rig.give(client, "PUB tell.0 1\r\nx\r\n");
    assert_eq!(rig.shards[0].1.requests, [(log, id)]);
    assert!(!rig.shards[0].0.has_drained_input(), "what was read is not answered before it is flushed");
    rig.states[0].borrow_mut().log.clear();
    rig.shards[0].1.answers.push(Answer { log, id, outcome: Outcome::Done, free: Some(9) });
    rig.turn(0);
    assert_eq!(*rig.states[0].borrow().log, ["7 of log 3: Done, free Some(9)", "turn"]);
    assert!(rig.shards[0].0.has_drained_input());
}

/// A service that is being stopped gets turns and nothing else.
#[test]
fn a_stop_is_waited_for() {
    let mut rig = Rig::new(1, 16);
    let client = rig.connect(0);
    rig.told(0);
    let (shard, world) = &mut rig.shards[0];
    assert!(!shard.service.is_stopped());
    shard.service.stop(world);
    assert!(!shard.service.is_stopped());
    rig.give(client, "PUB ask.me 1\r\nx\r\n");
    assert_eq!(*rig.states[0].borrow().log, ["turn"]);
    assert!(rig.shards[0].0.service.is_stopped());
}

/// Its subscriptions are nobody's, and what it says of itself is passed on.
#[test]
fn monitoring_sees_the_service() {
    let mut rig = Rig::new(1, 16);
    rig.connect(0);
    let (shard, world) = &mut rig.shards[0];
    let snapshot = shard.snapshot(world, &Want { open: true, subscriptions: true, ..Want::default() });
    assert_eq!((snapshot.counters.subscriptions, snapshot.connections.len()), (0, 1));
    let fault = Fault { text: "it is tired".into(), is_disk_failure: false };
    assert_eq!(snapshot.service.map(|service| service.faults), Some(vec![fault]));
}

#[test]
fn bursts_of_requests_and_of_answers_keep_content_and_order() {
    for shard in 0..2 {
        let mut rig = Rig::new(2, 16);
        let hello = "CONNECT {\"verbose\":false,\"pedantic\":false,\"headers\":true}\r\nSUB in.* 1\r\nSUB in.7.* 2\r\n";
        let client = rig.rig.connect(shard, hello);
        let (mut requests, mut answers) = (String::new(), String::new());
        for number in 0..100 {
            let (inbox, sid) = if number % 17 == 0 { ("in.7", 2) } else { ("in", 1) };
            let payload = number.to_string().repeat(if number == 50 { 400 } else { number % 9 });
            let (line, size) = (format!("ask.{number} {inbox}.{number}"), payload.len());
            requests += &match number % 3 {
                0 => format!("HPUB {line} 12 {}\r\nNATS/1.0\r\n\r\n{payload}\r\n", size + 12),
                _ => format!("PUB {line} {size}\r\n{payload}\r\n"),
            };
            answers += &format!("MSG {inbox}.{number} {sid} {size}\r\n{payload}\r\n");
        }
        rig.send(client, &requests);
        assert_eq!(rig.heard(client), answers);
        assert!(rig.shards.iter().take(shard + 1).all(|(shard, _)| shard.local.buffers.bursts > 10));
    }
}
