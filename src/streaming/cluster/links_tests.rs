//! Two nodes over a network that drops messages.

use super::*;
use crate::base::clock::Clock;
use crate::shard::service::ServiceAction;
use crate::storage::log::{LogId, StoreId};
use crate::storage::shared::{Places, SharedLog};
use crate::storage::store::{self, Store};

/// A frame of replication with one message for log 0: its number, and so many more bytes.
fn frame(number: u64, bytes: usize) -> Vec<u8> {
    let head = [&[1][..], &[0; 11], &[1], &[0; 8], &(8 + bytes as u32).to_le_bytes()].concat();
    [head, number.to_le_bytes().into(), vec![number as u8; bytes]].concat()
}

/// A node with one shard.
struct Side {
    links: Links,
    shard: ShardLinks,
    log: SharedLog,
    out: Outbox,
    /// What is on its way to the other side.
    sent: VecDeque<Vec<u8>>,
    /// The frames that it has made; and the number of the last that it has got, unless its link is new since.
    made: u64,
    last: Option<u64>,
}

impl Side {
    fn new(boot: u64) -> Self {
        let store = Store::in_memory(LogId(0), StoreId([0; 16]), store::Options::default());
        let (links, shard, log) = (Links::new(boot), ShardLinks::new(0), SharedLog::new(LogId(0), store));
        let mut side = Self { links, shard, log, out: Outbox::default(), sent: VecDeque::new(), made: 0, last: None };
        let hello = Hello { boot: 3 - boot, ..Hello::new("other".into(), 0, Standing::Outside { may_found: false }) };
        side.act(|links, context| _ = links.hear(context, hello));
        side
    }

    /// Does something with the links, and what the shard would do for them.
    fn act(&mut self, work: impl FnOnce(&mut Links, &mut Context<'_>)) {
        let (now, options, places) = (&Clock::at(0), &Options::default(), &Places::new(1, 1, std::iter::empty()));
        work(&mut self.links, &mut Context { now, options, places, log: &mut self.log, out: &mut self.out });
        while !self.out.is_empty() {
            for action in std::mem::take(&mut self.out).actions() {
                match action {
                    ServiceAction::Publish(letter) => {
                        self.sent.push_back(letter.message.body()[..letter.message.size()].into())
                    }
                    ServiceAction::Relay { said, .. } => self.relayed(RelayMessage::decode(said).unwrap()),
                    _ => {}
                }
            }
        }
    }

    fn relayed(&mut self, relay: RelayMessage<'_>) {
        match relay {
            RelayMessage::FrameTo { peer, session, frame } => self.links.send(0, (peer, session), frame, &mut self.out),
            RelayMessage::FrameFrom { frame: got, .. } => {
                let number = u64::from_le_bytes(got[25..33].try_into().unwrap());
                assert_eq!(got, frame(number, got.len() - 33));
                assert!(self.last.replace(number).is_none_or(|last| number == last + 1), "a gap before {number}");
            }
            RelayMessage::Notice(notice) => match *notice {
                Notice::Link { peer, session } => (_, self.last) = (self.shard.set(peer, session), None),
                Notice::Received { peer, bytes } => self.shard.received(peer, bytes),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }

    fn send(&mut self, bytes: usize) {
        self.made += 1;
        self.shard.transport(&mut self.out).send(ServerId::of("other"), |out| out.extend(frame(self.made, bytes)));
        self.act(|_, _| ());
    }
}

#[test]
fn frames_are_lost_only_with_their_link() {
    for seed in 0..50 {
        let (mut random, mut sides) = (fastrand::Rng::with_seed(seed), [Side::new(1), Side::new(2)]);
        for _ in 0..400 {
            let from = random.usize(..2);
            match random.u8(..20) {
                0 => drop(sides[from].sent.pop_front()),
                1..6 => sides[from].send(random.usize(..3 * PART_BYTES)),
                _ => {
                    let message = sides[from].sent.pop_front().unwrap_or_default();
                    sides[1 - from].act(|links, context| links.receive(context, &message));
                }
            }
        }
        for from in [0, 1].repeat(20) {
            sides[from].send(100_000);
            for message in std::mem::take(&mut sides[from].sent) {
                sides[1 - from].act(|links, context| links.receive(context, &message));
            }
        }
        for from in [0, 1] {
            assert_eq!(sides[1 - from].last, Some(sides[from].made), "seed {seed}: the link works again");
            let backlog = sides[from].shard.links[&ServerId::of("other")].1;
            assert!(backlog < 2 * RECEIPT_BYTES, "seed {seed}: {backlog} bytes have no receipt");
        }
    }
}
