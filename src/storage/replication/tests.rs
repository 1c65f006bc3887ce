//! Whatever a peer sends, nothing panics. How groups behave together is tested in `sim`.

use bytes::Bytes;
use fastrand::Rng;

use super::frame::{self, Fitness, Item, Sender};
use super::lineage::Lineage;
use super::message::{Address, Body, Campaign, Claim, Message, Repair, Report, Step};
use super::state::{Members, ORIGIN, State};
use super::{Birth, GroupId, Groups, Limits, Transport, split};
use crate::base::clock::Clock;
use crate::base::server_id::ServerId;
use crate::storage::consumer::{self, Delivery, Target};
use crate::storage::log::format::record::{self, Before};
use crate::storage::log::{self, AlignedBuf, Durable, LogId, Outcome, StoreId};
use crate::storage::store::{ConsumerKey, EntryId, Notice, Options, Outlet, RECORDS, RaftEntry, Store, Supply};
use crate::storage::stream::{self, Inbound};

const GROUP: GroupId = GroupId { place: 5, number: 9 };
const ADDRESS: Address = Address { group: GROUP, epoch: 0 };
const SENDER: Sender = Sender { log: LogId(0), boot: 1, fitness: Fitness::Fit };

/// Takes all, and does nothing.
struct Nowhere;

impl Transport for Nowhere {
    fn send(&mut self, _: ServerId, write: impl FnOnce(&mut Vec<u8>)) {
        write(&mut Vec::new());
    }

    fn backlog(&self, _: ServerId) -> usize {
        0
    }
}

impl Outlet for Nowhere {
    fn deliver(&mut self, _: ConsumerKey, _: Target, _: &log::Message<'_>, _: &Delivery) {}
    fn event(&mut self, _: ConsumerKey, _: consumer::Event) {}
    fn flushed(&mut self, _: &Durable) {}
    fn notice(&mut self, _: &Notice) {}
}

fn server(number: u64) -> ServerId {
    ServerId::new(number).expect("is not zero")
}

fn any_members(random: &mut Rng) -> Members {
    let (voters, learners): (Vec<_>, Vec<_>) =
        (2..5).filter(|_| random.bool()).map(server).partition(|id| id.get() < 4);
    let voters = [&voters[..], &[server(random.u64(1..3))]].concat();
    Members { goal: random.u64(..3), ..Members::new(random.u64(..6), &voters, &learners) }
}

/// A well-formed message near a term and an index, where most of them have an effect.
fn any_message(random: &mut Rng, near: EntryId) -> Message {
    let term = (near.term + [0, 0, 0, 0, 0, 1, 1, 2][random.usize(..8)]).saturating_sub(random.u64(..8) / 7).max(1);
    let index = |random: &mut Rng| (near.index + random.u64(..3) / 2).saturating_sub([0, 0, 1, 3][random.usize(..4)]);
    let id = |random: &mut Rng| match index(random) {
        0 => ORIGIN,
        index => EntryId { term: term.saturating_sub(random.u64(..3)).max(1), index },
    };
    let lineage = |random: &mut Rng| {
        let mut lineage = Lineage::default();
        lineage.extend((0..random.u8(..4)).map(|_| id(random)));
        lineage
    };
    let body = match random.u8(..24) {
        0..4 => {
            let previous = id(random);
            let entries = (1..random.u64(1..4)).map(|after| {
                let data = any_members(random).entry();
                let data = if random.u8(..8) == 0 { data } else { Bytes::new() };
                RaftEntry { id: EntryId { term, index: previous.index + after }, data }
            });
            Body::Append { previous, entries: entries.collect(), commit: index(random), shared: index(random) }
        }
        4..7 => Body::Appended { index: index(random) },
        7 => Body::Rejected { index: index(random), hint: id(random) },
        8 => Body::Heartbeat {
            commit: id(random),
            committed: index(random),
            shared: index(random),
            read: random.u64(..3),
            sleep: random.u64(..2),
        },
        9 => Body::HeartbeatResponse { read: random.u64(..3), sleep: random.u64(..2), needs_transfer: random.bool() },
        10 => {
            let campaign = [Campaign::PreVote, Campaign::Election, Campaign::Handover][random.usize(..3)];
            Body::RequestVote { campaign, last: id(random), members_version: random.u64(..6), lineage: lineage(random) }
        }
        11..17 => Body::Vote { is_pre_vote: random.bool(), is_granted: random.u8(..8) > 0 },
        17 | 18 => Body::Resign { successor: ServerId::new(random.u64(..3)) },
        19 => match random.u8(..8) {
            0 => Body::Hello,
            1 => Body::Forced(Box::new(any_members(random))),
            2 | 3 => Body::Inquiry { round: 0, seeks_after: random.bool().then(|| id(random)) },
            4 => {
                let previous = id(random);
                let entry = RaftEntry { id: EntryId { term, index: previous.index + 1 }, data: Bytes::new() };
                Body::Stranded { previous, entries: vec![entry] }
            }
            5 => Body::Repair(1, Repair::Fetch(random.u64(..3)..=[2, u64::MAX][random.usize(..2)])),
            _ => {
                let data = (0..random.usize(..20)).map(|_| random.u8(..3)).collect();
                let supplies = [Supply::Behind, Supply::Lacking(random.u64(..)), Supply::Messages(data)];
                Body::Repair(1, Repair::Supply(supplies[random.usize(..3)].clone()))
            }
        },
        20 => {
            let lineage = lineage(random);
            let claim = Claim { is_sure: random.bool(), last_time: random.u64(..), commit: index(random) };
            Body::Report(Report {
                boot: 0,
                round: random.u64(..3),
                last: id(random),
                committed: id(random),
                is_leader: random.bool(),
                matched: index(random),
                members: Box::new([any_members(random), any_members(random)]),
                claim: if lineage.is_empty() { Claim::default() } else { claim },
                lineage,
            })
        }
        _ => Body::Transfer(
            1,
            match random.u8(..7) {
                0 | 1 => Step::Offer,
                2 => Step::Accept { start: random.u64(..), commit: id(random) },
                3 => Step::Begin { at: id(random), members: Box::new(any_members(random)), lineage: lineage(random) },
                4 => Step::Chunk { number: 0, data: (0..random.usize(..20)).map(|_| random.u8(..3)).collect() },
                5 => Step::Taken { count: random.u64(..3) },
                _ => Step::Abort,
            },
        ),
    };
    Message { term, body }
}

fn encoded(message: Message) -> Vec<u8> {
    let mut bytes = Vec::new();
    let data = message.encode(ADDRESS, &mut bytes);
    [bytes, data.concat()].concat()
}

fn frame_of(sender: Sender, messages: &[(u64, &[u8])]) -> Vec<u8> {
    let mut frame = Vec::new();
    frame::put_head(&mut frame, sender);
    messages.iter().for_each(|(place, bytes)| frame::put_message(&mut frame, *place, |out| out.extend(*bytes)));
    frame
}

#[test]
fn messages_come_back_as_they_were_and_not_when_cut() {
    let random = &mut Rng::with_seed(1);
    for _ in 0..2000 {
        let near = EntryId { term: random.u64(1..300), index: random.u64(..1 << 40) };
        let message = any_message(random, near);
        let bytes = encoded(message.clone());
        assert_eq!(Message::decode(GROUP.place, &bytes, Bytes::copy_from_slice), Some((ADDRESS, message.clone())));
        // Cut before its lineage, a message is that of the first version.
        if !message.has_lineage()
            && !matches!(
                message.body,
                Body::Transfer(_, Step::Chunk { .. }) | Body::Repair(_, Repair::Supply(Supply::Messages(_)))
            )
        {
            assert_eq!(
                Message::decode(GROUP.place, &bytes[..random.usize(..bytes.len())], Bytes::copy_from_slice),
                None
            );
        }
    }
}

#[test]
fn an_epoch_comes_before_the_kind() {
    let (address, message, mut bytes) =
        (Address { epoch: 3, ..ADDRESS }, Message { term: 7, body: Body::Hello }, Vec::new());
    message.clone().encode(address, &mut bytes);
    assert_eq!(bytes, [9, 7, 23, 3, 9]);
    assert_eq!(Message::decode(GROUP.place, &bytes, Bytes::copy_from_slice), Some((address, message)));
}

#[test]
fn appends_that_would_break_the_log_are_refused() {
    let at = |term, index| EntryId { term, index };
    let cases = [(at(0, 7), 2), (at(2, 0), 2), (at(2, 7), 1), (at(2, 7), 4), (at(4, 7), 4), (at(1, u64::MAX), 2)];
    for (previous, term) in cases {
        let entries = vec![RaftEntry { id: at(term, 8), data: Bytes::new() }];
        let message = Message { term: 3, body: Body::Append { previous, commit: 0, shared: 0, entries } };
        assert_eq!(
            Message::decode(GROUP.place, &encoded(message), Bytes::copy_from_slice),
            None,
            "{previous:?}, term {term}"
        );
    }
}

#[test]
fn the_state_comes_back_as_it_was() {
    let (members, committed) = (any_members(&mut Rng::with_seed(2)), EntryId { term: 3, index: 400 });
    let state = State {
        id: GROUP,
        me: server(1),
        term: 7,
        vote: Some(server(2)),
        is_in_doubt: true,
        committed,
        members,
        lineage: Lineage::default(),
    };
    let mut later = state.clone();
    later.lineage.leap_to(committed);
    assert_eq!(State::decode(&later.encode(true)).as_ref(), Some(&later));
    let bytes = later.encode(false);
    assert_eq!(State::decode(&bytes), Some(state));
    assert!((0..bytes.len()).all(|end| State::decode(&bytes[..end]).is_none()));
}

#[test]
fn a_frame_is_split_by_logs() {
    let mut frame = frame_of(SENDER, &[(2, b"a"), (3, b"b"), (4, b"c")]);
    frame::put_pulse(&mut frame, LogId(1));
    let mut parts = Vec::new();
    split(&frame, |place| LogId(place as u16 % 2), |log, part| parts.push((log, part.to_vec())));
    let items = |part| frame::parse(part).map(|(sender, items)| (sender, Vec::from_iter(items.map(|(item, _)| item))));
    let message = |place, bytes| Item::Message { place, bytes };
    assert_eq!(Vec::from_iter(parts.iter().map(|(log, _)| log.0)), [0, 1]);
    assert_eq!(items(&parts[0].1), Some((SENDER, vec![message(2, b"a"), message(4, b"c")])));
    assert_eq!(items(&parts[1].1), Some((SENDER, vec![message(3, b"b"), Item::Pulse(LogId(1))])));
}

#[test]
fn a_follower_applies_large_entries_while_it_writes_the_next() {
    for (size, applied_at_once) in [(100, 1), (50_000, 0)] {
        let (now, store) = (&Clock::at(1), &mut Store::create(LogId(0), StoreId([1; 16]), Options::default()));
        let groups = &mut Groups::open(LogId(0), store, Limits::default(), Rng::with_seed(1));
        groups.start(now, store, server(1));
        let of = groups.create(now, store, GROUP, &[2, 1, 3].map(server), Birth::Fresh, stream::Config::default(), b"");
        groups.link_changed(now, store, server(2), true);
        let append = |previous: EntryId| {
            let (seq, payload, mut data) = (previous.index + 1, &vec![0; size][..], AlignedBuf::new());
            data.extend_from_slice(&[RECORDS, 1, seq as u8, seq as u8, 0]);
            let message = log::Message { seq, subject: b"s", payload, ..log::Message::default() };
            record::encode(&mut data, Before { seq, time: 0, same_subject: false }, &message, None);
            let entries = vec![RaftEntry { id: EntryId { term: 2, index: seq }, data: Bytes::from_owner(data) }];
            let body = Body::Append { previous, commit: previous.index, shared: 0, entries };
            frame_of(SENDER, &[(GROUP.place, &encoded(Message { term: 2, body }))])
        };
        let turn = |groups: &mut Groups, store: &mut Store| {
            groups.begin_turn(now, store);
            let (again, mut requests) = (groups.end_turn(now, store, &mut Nowhere).again, Vec::new());
            store.turn(now, &mut Nowhere, &mut requests);
            while groups.take_event().is_some() {}
            (again, requests)
        };
        groups.receive(now, store, server(2), &append(ORIGIN));
        for _ in 0..20 {
            for request in turn(groups, store).1 {
                store.completed(now, request.id(), Outcome::Done, &mut Nowhere);
            }
        }
        groups.receive(now, store, server(2), &append(EntryId { term: 2, index: 1 }));
        let (again, _) = turn(groups, store);
        assert!(store.log().is_writing());
        assert_eq!((store.stream(of).unwrap().last_seq(), again), (applied_at_once, applied_at_once == 0));
        turn(groups, store);
        assert_eq!(store.stream(of).unwrap().last_seq(), 1);
    }
}

/// Messages that no correct peer would send in this order, and some with changed bytes.
#[test]
fn no_frame_makes_a_replica_panic() {
    let (mut turns_as_leader, mut applied) = (0, 0);
    for seed in 0..200 {
        let (random, mut now) = (&mut Rng::with_seed(seed), Clock::at(1));
        let store = &mut Store::create(LogId(0), StoreId([1; 16]), Options::default());
        let mut groups = Groups::open(LogId(0), store, Limits { cache_bytes: 100, ..Limits::default() }, random.fork());
        groups.start(&now, store, server(1));
        let members = [1, 2, 3].map(server);
        let of = groups.create(&now, store, GROUP, &members, Birth::Fresh, stream::Config::default(), b"");
        (2..6).for_each(|peer| groups.link_changed(&now, store, server(peer), true));
        let mut requests = Vec::new();
        for _ in 0..200 {
            now = Clock::at(now.time() + random.i64(0..60_000_000));
            let status = groups.status(&now, store, of).expect("is there");
            let bytes = encoded(any_message(random, EntryId { term: status.term, index: status.last }));
            let mut frame = frame_of(Sender { boot: random.u64(..40) / 39, ..SENDER }, &[(GROUP.place, &bytes)]);
            if random.u8(..8) == 0 {
                let at = random.usize(..frame.len());
                frame[at] = [0, 1, 2, 0x7f, 0xff, random.u8(..)][random.usize(..6)];
            }
            let from = server([2, 2, 2, 3, 3, 3, 1, 4, 5][random.usize(..9)]);
            split(&frame, |_| LogId(0), |_, part| groups.receive(&now, store, from, part));
            if random.u8(..4) == 0 {
                continue;
            }
            groups.begin_turn(&now, store);
            if groups.leads(of) {
                turns_as_leader += 1;
                store.publish(&now, of, &Inbound { subject: b"s", ..Inbound::default() }).expect("is taken");
                groups.set_goal(of, random.u64(..3), &any_members(random).voters);
            }
            groups.end_turn(&now, store, &mut Nowhere);
            store.turn(&now, &mut Nowhere, &mut requests);
            for request in std::mem::take(&mut requests) {
                store.completed(&now, request.id(), Outcome::Done, &mut Nowhere);
            }
        }
        applied += groups.status(&now, store, of).expect("is there").applied;
    }
    assert!(turns_as_leader > 20 && applied > 200, "{turns_as_leader} turns as leader, {applied} entries");
}
