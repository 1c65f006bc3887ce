//! From a publish to everybody who wants it, on this shard and through the links on others.
//!
//! # Interest and destinations
//!
//! A shard has one [`crate::base::subject::Index`] per account. Its own subscriptions and the other shards' interest
//! stand in it side by side, so that one look-up tells everything: these subscriptions here, those shards, these queue
//! groups with so many members here and there. Other shards are told transitions only: a pattern is wanted or no longer
//! wanted, a queue group has so many members now. Ten thousand subscribers to one subject on one shard are one entry
//! elsewhere.
//!
//! A look-up finds the *destinations* of a subject. They are memoised per literal subject, in a bounded memo that lets
//! a subject in when it is seen for the second time: the inbox of a single request never enters. A SUB or UNSUB of a
//! literal subject touches only the destinations of that subject. One with wildcards raises the account's generation,
//! which voids all of them; they are computed anew when they are needed. Where a client's permissions have allowed a
//! publish, their id is noted with the destinations, so that the next message finds destinations and verdict in one
//! look-up; another configuration brings other ids. Subjects that differ only in tokens at which no subscription looks, as the
//! inboxes of one client do, share their destinations (`shard/routing/account/stem.rs`).
//!
//! # Queue groups and requests without responders
//!
//! The publisher's shard chooses among all members of a group on all shards with equal chances. If the choice falls on
//! a member of its own, it delivers. If it falls on another shard, the message goes there with the name of the group,
//! and that shard picks one of its members. If its last one left while the message was on its way, or none of them may
//! have the message, it is passed on to another shard that has members, and so on until one takes it. Shards whose
//! members do not take it are noted in the message (`shard/links/batch.rs`) and not asked twice.
//!
//! A request that nobody takes is answered with status 503, if the client has asked for that. The publisher's shard
//! knows it from the destinations. If only one other shard can have takers, the message carries a mark, and that shard
//! sends word back if it finds none. If several shards or other accounts can, each message carries a share of the
//! request, and shares come back in the same way; when all are back, nobody has taken it
//! (`shard/routing/inquiries.rs`).
//!
//! # Mappings and imports
//!
//! An account may map subjects. That comes first: what becomes of the subject is what permissions are asked about, and
//! what is looked up. Where accounts share streams or services, the publisher's shard does all of it
//! (`shard/routing/crossing.rs`): it looks the message up in each account that it reaches and sends it on from there,
//! one hop as ever. Mappings and imports are found by subject ([`crate::base::subject::PatternMap`]), so that a publish
//! costs the same however many there are. A request to an imported service carries a reply subject that names this
//! shard, which remembers where the answer belongs.
//!
//! [`traced`] follows a message on all these ways, and [`latency`] measures the requests to imported services.
//!
//! # One publish, from byte to byte
//!
//! `PUB orders.new 5\r\nhello\r\n` arrives at shard 0. One subscriber is there too, one is on shard 1.
//!
//! 1. The socket becomes readable, and the poller names its connection (`io/poller/mod.rs`, `io/net/sockets.rs`). The
//!    driver calls [`crate::shard::Shard::turn`].
//! 2. `serve` and `read` (`shard/connection/input.rs`) receive into the shard's one read buffer, after what was left
//!    over from the last time ([`crate::shard::io::Io::recv`]), then `look` at the rings, then call `run`.
//! 3. `run` goes through the buffer. [`crate::wire::parser::parse_canonical_pub`] recognises this commonest form and
//!    borrows subject and tail (` 5\r\nhello\r\n`) from the buffer; all else goes through
//!    [`crate::wire::parser::parse`] and `execute` (`shard/connection/commands.rs`). An incomplete command at the end
//!    stays for the next read, and is then parsed from its first byte; a large one is collected in a block of its own,
//!    which subscribers will share.
//! 4. `publish` (`shard/routing/deliver.rs`) takes the [`crate::wire::message::Message`], asks `Account::destinations`
//!    (`shard/routing/account.rs`) where `orders.new` goes, and calls `deliver` for the subscription here. That
//!    appends to the connection's outbound buffer: `MSG orders.new 1` (verb, subject, sid), and after it the tail as
//!    it came.
//! 5. For shard 1 `publish_to_groups_and_siblings` appends one item to the open batch (`shard/links/batch.rs`), and
//!    notes that this connection feeds shard 1.
//! 6. The turn ends (`finish`): `settle` publishes interest, then the batch
//!    ([`crate::base::ring::Producer::push_with_bytes`]); shard 1 is rung if it sleeps; `flush_dirty` writes the
//!    subscriber's buffer to its socket ([`crate::shard::io::Io::send`]). What the socket does not take waits until it
//!    is writable again.
//! 7. Shard 1 takes a turn, or is in the middle of one and looks before it parses. `look` finds the batch, and
//!    `receive_message` (`shard/routing/receive.rs`) does what step 4 did, with its own destinations and its own
//!    subscribers. Its turn ends with the write to the second subscriber.
//!
//! Publishes that directly follow this one take these steps together, as a burst, as far as they have the same destinations
//! (`shard/routing/burst.rs`). So do the messages of another server, and those of the service.
//!
//! The deliveries of a consumer are routed in runs too (`shard/routing/delivery_run.rs`).
//!
//! Buffers, chunks and batches are reused, so that a steady flow of small messages allocates nothing per message.

pub(crate) mod account;
pub(crate) mod accounts;
pub(crate) mod burst;
pub(crate) mod changed;
pub(crate) mod crossing;
pub(crate) mod deliver;
mod delivery_run;
pub(crate) mod inquiries;
pub(crate) mod latency;
pub(crate) mod receive;
pub(crate) mod request_ids;
pub(crate) mod system_requests;
pub(crate) mod tally;
pub(crate) mod traced;

use std::rc::Rc;

use self::accounts::Accounts;
use self::crossing::Awaited;
use self::inquiries::Inquiries;
use super::ledger::Ledger;
use super::links::siblings::{MeshEnds, Siblings};
use super::neighbours::Neighbours;
use super::{Config, Local};

/// Who wants what, and the ways to other shards and servers. Routing only appends, to batches and to the buffers of [`Local`].
pub(crate) struct Router {
    pub(super) config: Rc<Config>,
    pub(super) accounts: Accounts,
    pub(super) siblings: Siblings,
    /// Connections to other servers.
    pub(super) neighbours: Neighbours,
    pub(super) ledger: Ledger,
    /// Answers that requests to other accounts wait for.
    pub(super) awaited: Awaited,
    /// Requests that may still turn out to have no responders.
    inquiries: Inquiries,
    /// Nothing may leave, because the service has not been told everything that led to it, or a message is being traced.
    pub(super) withholds: bool,
    pub(super) rng: fastrand::Rng,
}

impl Router {
    pub(super) fn new(local: &mut Local, links: MeshEnds, seed: u64) -> Self {
        let siblings = Siblings::new(links);
        let mut router = Self {
            config: local.config.clone(),
            accounts: Accounts::new(&local.config.access, !siblings.is_empty()),
            awaited: Awaited::new(local.shared.answer_tag, siblings.shard()),
            siblings,
            neighbours: Neighbours::default(),
            ledger: Ledger::default(),
            inquiries: Inquiries::default(),
            withholds: false,
            rng: fastrand::Rng::with_seed(seed),
        };
        router.listen_for_latencies(local);
        router
    }

    /// Frees what a shard that rests does not need.
    pub(super) fn trim(&mut self) {
        self.siblings.trim();
        self.inquiries.clear();
    }
}
