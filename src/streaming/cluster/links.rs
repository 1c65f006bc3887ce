//! Links between nodes, made of NATS messages.
//!
//! Each node tells all others its [`Hello`] four times a second, and has a subject for each start, so that a process gets
//! nothing that was meant for another one.
//!
//! ```text
//! _STAN.raft.<cluster id>.nodes         MARK | hello as JSON
//! _STAN.raft.<cluster id>.link.<boot>   MARK | kind | sender's boot | epoch | number | content
//! ```
//!
//! Replication needs frames that are lost only together with their link, and NATS may drop any message. So messages are
//! numbered within an *epoch*. Whoever misses one begins the next epoch, which to both sides is a new link. *Receipts*
//! bound what is on its way, as the buffer of a socket would.
//!
//! All links are on one shard. The others send through it ([`ShardLinks`]).

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::founding::{Founding, Standing};
use super::{Context, NODE_SHARD, Notice, subject, to_json};
use crate::auth::AccountNo;
use crate::base::clock::Tick;
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::config::streaming::Options;
use crate::shard::service::{FRAME_BYTES_MAX, Interest, Letter, Outbox, Source};
use crate::storage::replication::calendar::Reading;
use crate::storage::replication::{self, Transport};
use crate::streaming::clients::FROM_SERVICE;
use crate::streaming::relay::RelayMessage;

/// No answer or delivery of the service begins so, and clients can have those sent to any subject.
const MARK: u8 = 0xff;
/// A part of a frame, its last part, and how many messages the sender has received.
const PART: u8 = 0;
const END: u8 = 1;
const RECEIPT: u8 = 2;
const HEAD_BYTES: usize = 26;
/// So a `max_payload` of 16 KiB is enough on the way.
const PART_BYTES: usize = (16 << 10) - HEAD_BYTES;
/// Well below the backlog at which replication ceases to send.
const RECEIPT_BYTES: usize = 256 << 10;

/// A process that has said no hello for so long is forgotten. Groups notice its silence much sooner.
const SILENCE_NS: i64 = 5_000_000_000;
/// After so long another process may have its name.
const NAME_HELD_NS: i64 = 750_000_000;
const LINKS_MAX: usize = 64;

/// What a node says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) name: String,
    /// Random, and new at each start.
    pub(super) boot: u64,
    pub(super) uptime_ns: i64,
    /// The latest that it knows.
    #[serde(default)]
    pub(super) version: ClusterVersion,
    /// See [`Identity::era`](super::Identity::era).
    pub(super) era: u64,
    pub(super) standing: Standing,
    /// Of its cluster.
    pub(super) members: usize,
    pub(super) has_leader: bool,
    pub(super) calendar: Option<Reading>,
    /// Boot id and uptime in the last hello of each other node, which thus knows how old this one can be.
    #[serde(default)]
    pub(super) heard: Vec<(u64, i64)>,
}

impl Hello {
    pub(super) fn new(name: String, era: u64, standing: Standing) -> Self {
        Self {
            name,
            boot: fastrand::u64(1..),
            uptime_ns: 0,
            version: ClusterVersion::own(),
            era,
            standing,
            members: 0,
            has_leader: false,
            calendar: None,
            heard: Vec::new(),
        }
    }

    /// Of two clusters the larger one counts, else the earlier: a node that has founded one by mistake is alone in it.
    pub(super) fn rank(&self) -> Option<(usize, Reverse<&Founding>)> {
        Some((self.members, Reverse(self.standing.founding()?)))
    }

    pub(super) fn decode(payload: &[u8]) -> Option<Self> {
        serde_json::from_slice(payload.strip_prefix(&[MARK])?).ok()
    }

    pub(super) fn send(&self, options: &Options, out: &mut Outbox) {
        post(&hello_subject(options), [&[MARK], &to_json(self)], out);
    }
}

pub(super) fn hello_subject(options: &Options) -> Vec<u8> {
    subject(options, "nodes")
}

pub(super) fn link_subject(options: &Options, boot: u64) -> Vec<u8> {
    subject(options, &format!("link.{boot:x}"))
}

fn post(subject: &[u8], parts: [&[u8]; 2], out: &mut Outbox) {
    let payload_bytes = parts[0].len() + parts[1].len();
    let letter = Letter { payload_bytes, ..Letter::request(AccountNo::DEFAULT, subject) };
    out.post(&letter, |bytes| parts.into_iter().for_each(|part| bytes.extend_from_slice(part)));
}

/// The links of this node.
#[derive(Debug)]
pub(in crate::streaming) struct Links {
    boot: u64,
    links: BTreeMap<ServerId, Link>,
    /// Counts the epochs of all links, so that no frame of a shard leaves in a later one than it was made for.
    sessions: u64,
}

#[derive(Debug)]
struct Link {
    hello: Hello,
    subject: Vec<u8>,
    heard: Tick,
    /// Somebody has been seen to listen to `subject`. When that ends, so has the process or the way to it.
    was_wanted: bool,
    epoch: Epoch,
}

#[derive(Debug, Default)]
struct Epoch {
    number: u64,
    session: u64,
    /// Counts of messages.
    sent: u64,
    received: u64,
    /// The parts so far of a frame.
    frame: Vec<u8>,
    /// Received since the last receipt.
    unconfirmed_bytes: usize,
    /// Frames without a receipt: the count of messages up to their ends, their shards and their bytes.
    in_flight: VecDeque<(u64, u16, usize)>,
}

impl Link {
    fn send(&mut self, boot: u64, kind: u8, content: &[u8], out: &mut Outbox) {
        let mut head = [0; HEAD_BYTES];
        head[..2].copy_from_slice(&[MARK, kind]);
        head[2..].copy_from_slice([boot, self.epoch.number, self.epoch.sent].map(u64::to_le_bytes).as_flattened());
        post(&self.subject, [&head, content], out);
        self.epoch.sent += 1;
    }

    fn take_receipt(&mut self, peer: ServerId, count: u64, out: &mut Outbox) {
        let in_flight = &mut self.epoch.in_flight;
        let mut of_shards = BTreeMap::new();
        for (_, shard, bytes) in in_flight.drain(..in_flight.partition_point(|(end, ..)| *end <= count)) {
            *of_shards.entry(shard).or_default() += bytes;
        }
        of_shards.into_iter().for_each(|(shard, bytes)| Notice::Received { peer, bytes }.send(Some(shard), out));
    }
}

impl Links {
    pub(super) fn new(boot: u64) -> Self {
        Self { boot, links: BTreeMap::new(), sessions: 0 }
    }

    /// The last hello of each other node.
    pub(super) fn hellos(&self) -> impl Iterator<Item = (ServerId, &Hello)> + Clone {
        self.links.iter().map(|(peer, link)| (*peer, &link.hello))
    }

    /// Takes the hello of another node. Returns whether that is new, or stands somewhere else now.
    pub(super) fn hear(&mut self, context: &mut Context<'_>, hello: Hello) -> bool {
        let (peer, heard) = (ServerId::of(&hello.name), context.now.tick());
        let is_full = self.links.len() >= LINKS_MAX;
        match self.links.get_mut(&peer) {
            Some(link) if link.hello.boot == hello.boot => {
                link.heard = heard;
                let former = std::mem::replace(&mut link.hello, hello);
                return former.standing != link.hello.standing || former.has_leader != link.hello.has_leader;
            }
            // Two processes of one name would vote as one replica.
            Some(link) if heard - link.heard < NAME_HELD_NS => return false,
            Some(_) => self.close_if(context.out, |other, _| other == peer),
            None if is_full => return false,
            None => {}
        }
        let subject = link_subject(context.options, hello.boot);
        context.out.watch(AccountNo::DEFAULT, &subject);
        self.links.insert(peer, Link { hello, subject, heard, was_wanted: false, epoch: Epoch::default() });
        self.begin_epoch(peer, 0, context.out);
        true
    }

    fn begin_epoch(&mut self, peer: ServerId, number: u64, out: &mut Outbox) -> &mut Link {
        self.sessions += 1;
        let link = self.links.get_mut(&peer).expect("an epoch is of a link");
        link.epoch = Epoch { number, session: self.sessions, ..Epoch::default() };
        Notice::Link { peer, session: Some(self.sessions) }.send(None, out);
        link
    }

    /// Closes the links to processes that have gone.
    pub(super) fn review(&mut self, now: Tick, interest: &mut dyn Interest, out: &mut Outbox) {
        self.close_if(out, |_, link| {
            let is_wanted = interest.is_wanted(AccountNo::DEFAULT, &link.subject);
            std::mem::replace(&mut link.was_wanted, is_wanted) && !is_wanted || now - link.heard >= SILENCE_NS
        });
    }

    pub(super) fn close_all(&mut self, out: &mut Outbox) {
        self.close_if(out, |_, _| true);
    }

    fn close_if(&mut self, out: &mut Outbox, mut is_over: impl FnMut(ServerId, &mut Link) -> bool) {
        self.links.retain(|peer, link| {
            let is_over = is_over(*peer, link);
            if is_over {
                out.unwatch(AccountNo::DEFAULT, &link.subject);
                Notice::Link { peer: *peer, session: None }.send(None, out);
            }
            !is_over
        });
    }

    /// Sends the frame of a shard.
    pub(in crate::streaming) fn send(&mut self, shard: u16, to: (ServerId, u64), frame: &[u8], out: &mut Outbox) {
        let (peer, session) = to;
        let Some(link) = self.links.get_mut(&peer).filter(|link| link.epoch.session == session) else { return };
        let mut parts = frame.chunks(PART_BYTES).peekable();
        while let Some(part) = parts.next() {
            link.send(self.boot, if parts.peek().is_some() { PART } else { END }, part, out);
        }
        link.epoch.in_flight.push_back((link.epoch.sent, shard, frame.len()));
    }

    /// Takes a message to this node's subject, which may hold anything.
    pub(super) fn receive(&mut self, context: &mut Context<'_>, message: &[u8]) {
        let Some(([MARK, kind, numbers @ ..], content)) = message.split_first_chunk::<HEAD_BYTES>() else { return };
        let [boot, epoch, number] = std::array::from_fn(|at| u64::from_le_bytes(numbers.as_chunks().0[at]));
        let (own_boot, out) = (self.boot, &mut *context.out);
        let Some((&peer, mut link)) = self.links.iter_mut().find(|(_, link)| link.hello.boot == boot) else { return };
        if epoch < link.epoch.number {
            return;
        }
        if epoch > link.epoch.number && number == 0 {
            link = self.begin_epoch(peer, epoch, out);
        }
        let is_next = (epoch, number) == (link.epoch.number, link.epoch.received);
        if !is_next || link.epoch.frame.len() + content.len() > FRAME_BYTES_MAX {
            let link = self.begin_epoch(peer, epoch.wrapping_add(1), out);
            return link.send(own_boot, RECEIPT, &0_u64.to_le_bytes(), out);
        }
        link.epoch.received += 1;
        match (*kind, content.try_into()) {
            (RECEIPT, Ok(count)) => link.take_receipt(peer, u64::from_le_bytes(count), out),
            (PART, _) => link.epoch.frame.extend_from_slice(content),
            (END, _) => {
                let mut frame = std::mem::take(&mut link.epoch.frame);
                frame.extend_from_slice(content);
                let places = context.places;
                replication::split(
                    &frame,
                    |place| places.of_hash(place).1,
                    |log, frame| {
                        let relay = RelayMessage::FrameFrom { peer, log, frame };
                        out.relay(Some(places.shard_of(log)), FROM_SERVICE, |bytes| relay.encode(bytes));
                    },
                );
                link.epoch.unconfirmed_bytes += frame.len();
                if link.epoch.unconfirmed_bytes >= RECEIPT_BYTES {
                    link.epoch.unconfirmed_bytes = 0;
                    link.send(own_boot, RECEIPT, &link.epoch.received.to_le_bytes(), out);
                }
            }
            _ => {}
        }
    }
}

/// The links as one shard sees them.
#[derive(Debug)]
pub(in crate::streaming) struct ShardLinks {
    shard: u16,
    /// The session of each, and the bytes of this shard that have no receipt.
    links: BTreeMap<ServerId, (u64, usize)>,
}

impl ShardLinks {
    pub(in crate::streaming) fn new(shard: u16) -> Self {
        Self { shard, links: BTreeMap::new() }
    }

    /// Returns whether there was a link before.
    pub(in crate::streaming) fn set(&mut self, peer: ServerId, session: Option<u64>) -> bool {
        let was_up = self.links.remove(&peer).is_some();
        self.links.extend(session.map(|session| (peer, (session, 0))));
        was_up
    }

    pub(in crate::streaming) fn received(&mut self, peer: ServerId, bytes: usize) {
        self.links.entry(peer).and_modify(|(_, backlog)| *backlog -= bytes);
    }

    pub(in crate::streaming) fn transport<'a>(&'a mut self, out: &'a mut Outbox) -> impl Transport + 'a {
        ThroughNode { links: self, out }
    }
}

struct ThroughNode<'a> {
    links: &'a mut ShardLinks,
    out: &'a mut Outbox,
}

impl Transport for ThroughNode<'_> {
    fn send(&mut self, peer: ServerId, write: impl FnOnce(&mut Vec<u8>)) {
        let Some((session, backlog)) = self.links.links.get_mut(&peer) else { return };
        self.out.relay(Some(NODE_SHARD), Source::of_service(self.links.shard), |bytes| {
            RelayMessage::FrameTo { peer, session: *session, frame: b"" }.encode(bytes);
            let start = bytes.len();
            write(bytes);
            *backlog += bytes.len() - start;
        });
    }

    fn backlog(&self, peer: ServerId) -> usize {
        self.links.links.get(&peer).map_or(0, |(_, backlog)| *backlog)
    }
}

#[cfg(test)]
#[path = "links_tests.rs"]
mod tests;
