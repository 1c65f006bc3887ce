//! Commits as other shards see them, with full rings.

use super::*;
use crate::shard::io::{Recv, Sent};
use crate::shard::links::batch::Origin;
use crate::shard::slots::ConnSlot;

/// A clock, and the doorbells that were rung.
#[derive(Default)]
struct Bells {
    now: u64,
    rung: Vec<u16>,
}

impl Io for Bells {
    fn now(&mut self) -> u64 {
        self.now += 1;
        self.now
    }

    fn recv(&mut self, _: ConnSlot, _: &mut [u8]) -> Recv {
        Recv::Nothing
    }

    fn send(&mut self, _: ConnSlot, _: &[std::io::IoSlice<'_>]) -> Sent {
        Sent::Failed
    }

    fn close(&mut self, _: ConnSlot) {}

    fn decide(&mut self, _: ConnSlot, _: u64, _: crate::auth::Check) {}

    fn ring(&mut self, shard: u16) {
        self.rung.push(shard);
    }

    fn calendar(&mut self) -> crate::storage::log::Time {
        panic!("no shard has a service");
    }

    fn file(&mut self, _log: crate::storage::log::LogId, _request: crate::storage::log::Request) {
        panic!("no shard has a service");
    }

    fn file_answers(&mut self, _answers: &mut Vec<crate::storage::log::Answer>) {
        panic!("no shard has a service");
    }
}

fn three_shards(io: &mut Bells) -> [Siblings; 3] {
    let mut all = mesh(3, 2, 1 << 20).into_iter().map(Siblings::new);
    io.now = 100;
    [(); 3].map(|()| all.next().expect("three shards"))
}

fn commit(sender: &mut Siblings, io: &mut Bells, to: &[u8]) {
    for pos in to {
        sender.open(SiblingPos(*pos)).push_stall(Origin { shard: 0, conn: ConnSlot(0), cid: 0 }, 1);
    }
    sender.commit_messages(io.now());
    sender.settle(|_, _, _| {});
}

fn handle_all(receiver: &mut Siblings, io: &mut Bells) -> usize {
    let mut handled = 0;
    if receiver.note(io) {
        receiver.take_interest(|_, _| {});
        while let Some((pos, batch)) = receiver.next_batch() {
            receiver.finish_batch(pos, batch);
            handled += 1;
        }
    }
    handled
}

/// A message to two shards must not be acted upon by one of them while it waits for room on its way to the other.
#[test]
fn a_commit_appears_to_all_siblings_at_once() {
    let mut io = Bells::default();
    let [mut zero, mut one, mut two] = three_shards(&mut io);
    commit(&mut zero, &mut io, &[0]);
    commit(&mut zero, &mut io, &[0]);
    commit(&mut zero, &mut io, &[0, 1]);
    assert!(zero.is_spilled() && zero.spill_bytes() > 0);
    assert!(!two.has_input(), "the first shard has not got it yet");
    assert_eq!(handle_all(&mut one, &mut io), 2);
    two.sleeper().prepare_to_sleep();
    zero.ring(&mut io);
    assert!(io.rung.is_empty(), "nothing to wake up for");
    commit(&mut zero, &mut io, &[]);
    assert!(!zero.is_spilled());
    zero.ring(&mut io);
    assert_eq!(io.rung, [2]);
    assert_eq!((handle_all(&mut one, &mut io), handle_all(&mut two, &mut io)), (1, 1));
}

/// Who gets a message may tell a third shard of it, which then has to know what its sender had subscribed to.
#[test]
fn a_commit_does_not_appear_before_interest_that_waits() {
    let mut io = Bells::default();
    let [mut zero, mut one, mut two] = three_shards(&mut io);
    for _ in 0..3 {
        zero.push_interest(AccountNo::DEFAULT, None, 0, 1, b"x");
        zero.commit_interest();
        one.take_interest(|_, _| {});
    }
    commit(&mut zero, &mut io, &[0]);
    assert_eq!(handle_all(&mut one, &mut io), 0, "shard 2 does not know all interest yet");
    assert_eq!(handle_all(&mut two, &mut io), 0);
    commit(&mut zero, &mut io, &[]);
    assert_eq!(handle_all(&mut one, &mut io), 1);
}

/// A steady flow goes through few buffers, which stay in the caches, however many slots the ring has.
#[test]
fn handled_batches_serve_again_until_the_shard_rests() {
    let mut io = Bells::default();
    let mut all = mesh(2, 256, 1 << 20).into_iter().map(Siblings::new);
    let (mut zero, mut one) = (all.next().expect("two shards"), all.next().expect("two shards"));
    let mut fresh = 0;
    for _ in 0..100 {
        fresh += usize::from(zero.open(SiblingPos(0)).capacity() == 0);
        commit(&mut zero, &mut io, &[0]);
        assert_eq!(handle_all(&mut one, &mut io), 1);
    }
    assert_eq!(fresh, 2);
    zero.trim();
    for _ in 0..2 {
        assert_eq!(zero.open(SiblingPos(0)).capacity(), 0);
        commit(&mut zero, &mut io, &[0]);
    }
}

/// Interest wakes a shard that acts on it, and the others only before their rings are full.
#[test]
fn interest_wakes_only_who_needs_it() {
    let mut io = Bells::default();
    let mut all = mesh(3, 8, 1 << 20).into_iter().map(Siblings::new);
    let [mut zero, one, mut two] = [(); 3].map(|()| all.next().expect("three shards"));
    one.sleeper().set_topics(topics_of(b"x"));
    two.sleeper().set_topics(!topics_of(b"x"));
    for sibling in [&one, &two] {
        sibling.sleeper().prepare_to_sleep();
    }
    let mut subscribe = |key: &[u8]| {
        zero.push_interest(AccountNo::DEFAULT, None, 0, 1, key);
        zero.commit_interest();
        zero.ring(&mut io);
        std::mem::take(&mut io.rung)
    };
    assert_eq!([(); 4].map(|()| subscribe(b"x")), [vec![1], vec![], vec![], vec![2]]);
    let mut changes = 0;
    two.take_interest(|_, _| changes += 1);
    assert_eq!(changes, 4);
    two.sleeper().prepare_to_sleep();
    assert_eq!(subscribe(b"*"), [2]);
    two.sleeper().set_topics(0);
    two.sleeper().prepare_to_sleep();
    assert_eq!(subscribe(&[b'x'; WAITING_INTEREST_BYTES]), [2]);
}
