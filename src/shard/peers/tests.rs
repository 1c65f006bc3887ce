//! Links of a shard whose sockets are buffers.

use std::sync::{Arc, Mutex};

use super::*;
use crate::base::clock::{Clock, Tick};
use crate::config::Options;
use crate::shard::fake::{EPOCH, Rig, Socket};
use crate::shard::service::{
    Due, FRAME_BYTES_MAX, Outbox, Roster, Service, ServiceMessage, Source, Subscription, Surroundings,
};
use crate::shard::snapshot::{Opaque, ServiceSnapshot};
use crate::storage::log::{LogId, Outcome, Request, RequestId};
use crate::wire::frames::prefix;

/// What the service of one shard has been told.
#[derive(Debug, Default)]
pub(crate) struct Told {
    pub(crate) rosters: Vec<Roster>,
    pub(crate) links: Vec<(ServerId, bool)>,
    pub(crate) frames: Vec<(ServerId, Vec<u8>)>,
    pub(crate) is_leaving: bool,
    backlogs: Vec<usize>,
}

/// Notes what it is told, and sends `greetings` over each link that comes up.
pub(crate) struct Recorder {
    pub(crate) told: Arc<Mutex<Told>>,
    pub(crate) greetings: Vec<Vec<u8>>,
}

impl Service for Recorder {
    fn subscriptions(&self) -> Vec<Subscription> {
        Vec::new()
    }

    fn message(&mut self, _: &Clock, _: &ServiceMessage<'_>, _: &mut Outbox) {}

    fn relayed(&mut self, _: &Clock, _: u16, _: Source, _: &[u8], _: &mut Outbox) {}

    fn roster_changed(&mut self, _: &Clock, roster: &Roster, _: &mut Outbox) {
        self.told.lock().unwrap().rosters.push(roster.clone());
    }

    fn link_changed(&mut self, _: &Clock, peer: ServerId, is_up: bool, out: &mut Outbox) {
        self.told.lock().unwrap().links.push((peer, is_up));
        // Those for a link that is down must go nowhere.
        self.greetings.iter().for_each(|frame| out.send_frame(peer, |bytes| bytes.extend_from_slice(frame)));
    }

    fn frame(&mut self, _: &Clock, from: ServerId, frame: &[u8], out: &mut Outbox) {
        self.told.lock().unwrap().frames.push((from, frame.to_vec()));
        if frame == b"more" {
            out.send_frame(from, |bytes| bytes.extend_from_slice(&vec![0; FRAME_BYTES_MAX]));
        }
    }

    fn hand_over(&mut self, _: &Clock, _: &mut Outbox) {
        self.told.lock().unwrap().is_leaving = true;
    }

    fn turn(&mut self, _: &Clock, around: &mut Surroundings<'_>, _: &mut Outbox) -> Due {
        self.told.lock().unwrap().backlogs.push(around.link_backlog(peer()));
        Due { again: false, deadline: None }
    }

    fn take_requests(&mut self, _: &mut Vec<(LogId, Request)>) {}

    fn completed(&mut self, _: &Clock, _: LogId, _: RequestId, _: Outcome, _: Option<u64>) {}

    fn stop(&mut self, _: &Clock) {}

    fn is_stopped(&self) -> bool {
        true
    }

    fn snapshot(&mut self, _: &Clock, _: &Opaque) -> ServiceSnapshot {
        ServiceSnapshot::default()
    }
}

fn peer() -> ServerId {
    ServerId::of("peer")
}

fn framed(frame: &[u8]) -> Vec<u8> {
    [&prefix(frame), frame].concat()
}

/// One shard with a [`Recorder`].
struct Linked {
    rig: Rig,
    told: Arc<Mutex<Told>>,
}

/// The slots of a link, and where it says why it has ended.
type Adopted = (Vec<ConnSlot>, mpsc::Receiver<&'static str>);

impl Linked {
    fn new() -> Self {
        let (mut rig, told) = (Rig::new(&Options::default(), 1, 8), Arc::<Mutex<Told>>::default());
        let service = Recorder { told: told.clone(), greetings: vec![b"hello".to_vec()] };
        rig.shards[0].0.install(Box::new(service), Clock::new(Tick::default(), EPOCH));
        Self { rig, told }
    }

    fn adopt(&mut self, id: u64, unread: &[&[u8]]) -> Adopted {
        let (shard, world) = &mut self.rig.shards[0];
        let slots: Vec<_> = shard.next_link_slots().take(unread.len()).collect();
        slots.iter().for_each(|slot| world.open(*slot));
        let (ended, reasons) = mpsc::channel(1);
        let unread = unread.iter().map(|bytes| bytes.to_vec()).collect();
        shard.adopt_link(world, EstablishedLink { id, peer: peer(), unread, ended });
        self.rig.settle();
        (slots, reasons)
    }

    fn socket(&mut self, slot: ConnSlot) -> &mut Socket {
        self.rig.shards[0].1.socket(slot)
    }

    fn give(&mut self, slot: ConnSlot, bytes: &[u8]) {
        self.socket(slot).input.extend_from_slice(bytes);
        let (shard, world) = &mut self.rig.shards[0];
        shard.turn(world, &mut vec![slot]);
        self.rig.settle();
    }

    fn pass(&mut self, nanos: u64) {
        self.rig.shards[0].1.time += nanos;
        self.rig.settle();
    }

    fn states(&self) -> Vec<bool> {
        self.told.lock().unwrap().links.iter().map(|(_, is_up)| *is_up).collect()
    }

    fn frames(&self) -> Vec<Vec<u8>> {
        self.told.lock().unwrap().frames.iter().map(|(_, frame)| frame.clone()).collect()
    }
}

#[test]
fn frames_come_by_all_connections_and_leave_by_the_first() {
    let mut linked = Linked::new();
    let early = [framed(b"one"), framed(b"two")].concat();
    let (slots, _reasons) = linked.adopt(1, &[b"", &early[..9]]);
    assert_eq!(linked.frames(), [b"one"]);
    linked.give(slots[1], &early[9..]);
    linked.give(slots[0], &[framed(b""), framed(b"six")].concat());
    assert_eq!(linked.frames(), [b"one", b"two", b"six"]);
    assert_eq!(linked.socket(slots[0]).output, framed(b"hello"));
    assert!(linked.socket(slots[1]).output.is_empty());
}

#[test]
fn a_replaced_link_goes_down_first_and_is_not_read_again() {
    let mut linked = Linked::new();
    let (old, mut reasons) = linked.adopt(1, &[b""]);
    linked.socket(old[0]).input = framed(b"late");
    let (new, _reasons) = linked.adopt(2, &[b""]);
    let (shard, world) = &mut linked.rig.shards[0];
    shard.close_link(world, 1);
    linked.give(old[0], b"");
    assert_eq!((linked.states(), reasons.try_recv()), (vec![true, false, true], Ok("Replaced")));
    assert!(linked.frames().is_empty() && linked.socket(old[0]).is_closed);
    assert_eq!(linked.socket(new[0]).output, framed(b"hello"));
}

#[test]
fn one_failed_connection_ends_the_link() {
    let too_long = (FRAME_BYTES_MAX as u32 + 1).to_le_bytes();
    for (input, reason) in [(&[][..], "Closed by Peer"), (&too_long, "Protocol Violation")] {
        let mut linked = Linked::new();
        let (slots, mut reasons) = linked.adopt(1, &[b"", b""]);
        linked.socket(slots[1]).has_ended = input.is_empty();
        linked.give(slots[1], input);
        assert_eq!((linked.states(), reasons.try_recv()), (vec![true, false], Ok(reason)));
        assert!(slots.iter().all(|slot| linked.socket(*slot).is_closed));
    }
}

#[test]
fn silence_ends_a_link_but_a_pause_of_this_server_does_not() {
    let mut linked = Linked::new();
    let (slots, mut reasons) = linked.adopt(1, &[b""]);
    linked.pass(60 * TICK);
    linked.socket(slots[0]).output.clear();
    for _ in 0..10 {
        linked.give(slots[0], &framed(b""));
        linked.pass(TICK);
    }
    assert_eq!((linked.states(), &linked.socket(slots[0]).output), (vec![true], &framed(b"").repeat(10)));
    (0..SILENT_TICKS_MAX).for_each(|_| linked.pass(TICK));
    assert_eq!((linked.states(), reasons.try_recv()), (vec![true, false], Ok("Stale Connection")));
}

#[test]
fn the_service_sees_a_backlog_grow_and_drain_and_a_limit_ends_it() {
    let mut linked = Linked::new();
    let (slots, mut reasons) = linked.adopt(1, &[b""]);
    let backlog = |linked: &Linked| linked.told.lock().unwrap().backlogs.last().copied();
    linked.socket(slots[0]).room = Some(4);
    linked.give(slots[0], &framed(b"more"));
    assert_eq!(backlog(&linked), Some(FRAME_BYTES_MAX));
    linked.socket(slots[0]).room = None;
    linked.give(slots[0], b"");
    assert_eq!(backlog(&linked), Some(0));
    assert!(linked.socket(slots[0]).output == [framed(b"hello"), framed(&vec![0; FRAME_BYTES_MAX])].concat());

    linked.socket(slots[0]).room = Some(0);
    (0..BACKLOG_BYTES_MAX / FRAME_BYTES_MAX).for_each(|_| linked.give(slots[0], &framed(b"more")));
    assert_eq!((linked.states(), reasons.try_recv()), (vec![true, false], Ok("Slow Consumer (Pending Bytes)")));
}
