//! What a shard and a service inside it have to do with each other.
//!
//! A service is a part of the broker that takes messages as a client would and publishes as a client would, without a
//! socket, in all accounts. Each shard has its own instance; instances of one service talk to each other through the
//! rings, behind the messages that caused what they say (*relays*).
//!
//! In each turn the shard first hands over what has arrived, in the order of arrival: messages on the service's
//! subjects, relays, and requests to send less. Then comes [`Service::turn`]. What these calls put into the [`Outbox`] is
//! carried out in its order before the turn ends, so that responses, and the deliveries behind them, reach a connection
//! in the order in which the service gave them, on whichever shard the connection is.
//!
//! Where output has to leave in mid-turn, what has arrived until then is handed over before that, and may be so several
//! times in a turn. [`Service::turn`] comes only if something was handed over, a request for a file has ended, it is
//! due, or there is room for deliveries again; and again in the same turn if it has said something to itself.
//!
//! The subjects that a service publishes to are not mapped, and what it publishes is nobody's: it is not counted as
//! received, and but for what it [asks](Outbox::ask) nobody is told if nobody takes it.
//!
//! # In the shard
//!
//! A service subscribes in the indexes of accounts, beside the clients, so that a publish finds it by the same
//! look-up. Its connection has the slot `ConnSlot::SERVICE`; a delivery that meets it appends the message to the
//! shard's *intake* (`shard/service/intake.rs`). Shards without a service pay nothing for that. An instance may take a
//! subject from the connections of its own shard only; other shards do not hear of it then. A service may also take
//! subjects in which two tokens are written as one ([`crate::shard::service::Joined`]): where destinations are looked
//! up, such a subject is looked up a second time with the two apart.
//!
//! At the end of a turn (`shard/service/hosted.rs`) the instance gets the intake in order, then a turn of its own, and
//! leaves an outbox: messages to publish, *relays* to the instances of other shards, connections to be suspended
//! (`shard/service/backpressure.rs`). Relays are items in the ordinary batches. So they come behind whatever the connection that caused them has
//! sent to that shard, on whatever subjects, and that connection is held if they have to wait for room. The outbox is
//! carried out before anything leaves, so the two rules of order apply to it too; where large output leaves in
//! mid-turn, the intake is handed over first. While this shard waits for room in a ring the service is told not to
//! deliver: responses are bounded by what was read, deliveries are not.
//!
//! Services on different servers exchange *frames*, over [links](crate::shard::peers) of their own. Frames are handed over
//! as they are read, behind whatever waits in the intake.
//!
//! A service gets a [`crate::base::clock::Clock`] with each call. Whatever waits counts on the monotonic clock; the
//! calendar labels messages, and may be set at any time.
//!
//! What the stores ask of their files goes to the shard's own poller ([`crate::shard::io::Io::file`]), behind the
//! turn's work and before its writes to sockets. Outcomes come in at the beginning of a turn, so acknowledgements leave
//! at its end: one flush of the disk, one turn, one write for each connection. A shard that is told to leave stops its
//! service first, for at most ten seconds.

mod backpressure;
pub(crate) mod hosted;
pub(crate) mod intake;
pub(crate) mod interest;
mod outbox;
pub(crate) mod purpose;
pub(crate) mod request_path;
mod return_path;
mod roster;
pub(crate) mod signals;

pub(crate) use backpressure::{Backpressure, Offer};
pub use outbox::Outbox;
pub(crate) use outbox::deliveries::{Deliveries, DeliveryRun};
pub(crate) use outbox::{Letter, OutboxPosition, ServiceAction, ShardControl, TURN_BYTES};
pub(crate) use purpose::Purpose;
pub use request_path::RequestPath;
pub(crate) use return_path::{ReturnPath, UsedImport};
pub(crate) use roster::Admission;
pub use roster::{Peer, Roster};

pub(crate) use crate::shard::connection::client_pauses::PausedSubjects;
pub(crate) use crate::shard::neighbours::forwarded_pulls::{LeaderChange, PullRemainder};
pub use crate::wire::frames::FRAME_BYTES_MAX;

use crate::auth::AccountNo;
use crate::base::clock::{Clock, Tick};
use crate::base::server_id::ServerId;
use crate::shard::Config;
use crate::shard::memory::Figures;
use crate::shard::neighbours::replies::Replies;
use crate::shard::routing::crossing::Awaited;
use crate::shard::slots::ConnSlot;
use crate::shard::snapshot::{Opaque, ServiceSnapshot};
use crate::storage::log::{LogId, Outcome, Request, RequestId};
use crate::storage::shared::SharedLog;

/// The sender of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Source {
    /// The shard of its connection.
    pub(crate) shard: u16,
    /// Slot of the connection there; for a service, [that of its purpose](Purpose::slot).
    pub(crate) conn: ConnSlot,
    /// Id of the connection, since slots are reused; for a service the [flow](Letter::flow) that the message is of.
    pub(crate) cid: u64,
}

impl Source {
    /// The service of a shard.
    #[must_use]
    pub(crate) const fn of_service(shard: u16) -> Self {
        Self { shard, conn: ConnSlot::SERVICE, cid: 0 }
    }
}

/// A message for a service.
#[derive(Clone, Copy, Debug)]
pub struct ServiceMessage<'a> {
    /// The account that it was published in, or has come to.
    pub(crate) account: AccountNo,
    /// Which of the service's subscriptions it came through.
    pub(crate) tag: u64,
    /// Its sender.
    pub(crate) source: Source,
    /// The subject that it was routed by, and that permissions were checked for.
    pub subject: &'a [u8],
    /// For a consumer's delivery, the subject of the stored message.
    pub(crate) shown: Option<ShownSubject<'a>>,
    /// Its reply subject; empty if there is none.
    pub reply: &'a [u8],
    /// Its block of headers, verbatim; empty if there is none.
    pub(crate) headers: &'a [u8],
    /// Its payload, without headers.
    pub payload: &'a [u8],
    /// What the copies of a request have in common.
    pub(crate) request: Option<super::routing::request_ids::RequestId>,
    /// The requests that this shard has passed through imports.
    pub(crate) awaited: Option<&'a Awaited>,
    /// The ways back to other clusters that this shard has noted.
    pub(crate) replies: Option<&'a Replies>,
}

impl ServiceMessage<'_> {
    /// Of its subject, its headers and its payload.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.subject.len() + self.headers.len() + self.payload.len()
    }

    /// Where replies end, if the message has come from a connection of this shard through service imports.
    pub(crate) fn return_path(&self) -> Option<ReturnPath> {
        self.awaited?.return_path(self.account, self.reply)
    }

    /// Of a request that [depends on it](purpose::depends_on_cluster), and that a connection of this shard has brought: the
    /// cluster of its client, if that is another one.
    pub(crate) fn client_cluster(&self) -> Option<&str> {
        self.replies.filter(|_| purpose::depends_on_cluster(self.subject))?.cluster_of(self.account, self.reply)
    }

    /// The same for a request that has come from a leafnode of this cluster.
    pub(crate) fn leaf_cluster(&self) -> Option<&str> {
        self.replies.filter(|_| purpose::depends_on_cluster(self.subject))?.origin_of(self.account, self.reply)
    }
}

/// The subject that subscribers see in place of a message's destination. The sender chooses it freely and no permission
/// covers it, so it is content: it never decides what a service does.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShownSubject<'a>(pub(crate) &'a [u8]);

/// What a stream makes of a traced message, as the trace has it.
#[derive(Debug, serde::Serialize)]
pub struct StreamOutcome {
    /// The stream's name.
    pub(crate) stream: String,
    /// The subject under which it stores the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) subject: Option<String>,
    /// It keeps only what consumers want, and none wants this.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) nointerest: bool,
    /// Why it does not store the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
}

/// A subject that a service listens to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscription {
    /// Where.
    pub account: AccountNo,
    /// The subject, perhaps with wildcards. If `of_own_shard`, there may be several with blanks between them, which saves memory.
    pub pattern: Vec<u8>,
    /// Comes back with each message.
    pub tag: u64,
    /// Whether each shard's instance takes what comes from the connections and the instance of its own shard, and no
    /// other shard hears of the subscription. Otherwise messages come from all shards.
    pub of_own_shard: bool,
}

/// The parts of [`Subscription::pattern`].
pub(crate) fn each_pattern(patterns: &[u8]) -> impl Iterator<Item = &[u8]> {
    patterns.split(|byte| *byte == b' ')
}

/// Subjects whose last two tokens may be written as one: `a.bc` for `a.b.c`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Joined {
    /// What stands before the two.
    pub(crate) prefix: &'static [u8],
    /// Bytes of the first of them.
    pub(crate) first_bytes: usize,
}

impl Joined {
    /// The subject with the two apart, if they are written as one.
    #[must_use]
    pub(crate) fn split(&self, subject: &[u8]) -> Option<Vec<u8>> {
        let token = subject.strip_prefix(self.prefix)?;
        let (first, second) = token.split_at_checked(self.first_bytes)?;
        let is_one = !second.is_empty() && memchr::memchr(b'.', token).is_none();
        is_one.then(|| [self.prefix, first, b".", second].concat())
    }
}

/// What a shard's service lends to JetStream or NATS Streaming for one call.
pub(crate) struct ShardEnv<'a> {
    pub(crate) now: &'a Clock,
    /// In the order of the homes.
    pub(crate) logs: &'a mut [SharedLog],
    pub(crate) out: &'a mut Outbox,
}

/// When a service's next turn is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Due {
    /// At once: a slice of work was used up. Not for want of room: that there is room again is told by itself.
    pub again: bool,
    /// If nothing happens before.
    pub deadline: Option<Tick>,
}

/// Who listens to what, as the service's shard knows it.
pub trait Interest {
    /// Whether anybody takes messages to a subject.
    fn is_wanted(&mut self, account: AccountNo, subject: &[u8]) -> bool;

    /// Whether anybody has subscribed to this very subject, and not to a pattern that it matches: a member of the queue
    /// group of this name, or anybody if that is empty.
    fn is_named(&mut self, account: AccountNo, subject: &[u8], group: &[u8]) -> bool {
        let _ = group;
        self.is_wanted(account, subject)
    }
}

/// How a connection keeps up with the replies of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LagState {
    /// What it has asked for should wait.
    Behind,
    /// It is behind, and gets the messages of this [flow](Letter::flow): they should wait too.
    Receives(u64),
    /// What has waited may go on.
    CaughtUp,
    /// It was behind at some time, and will read nothing more.
    Closed,
}

/// What happens to a route, an inbound gateway, or the connection to a hub.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteEvent {
    /// Comes before its first message.
    Opened {
        /// Its account, if it leads to a hub.
        hub_of: Option<AccountNo>,
    },
    /// It has answered the [PING](ShardControl::PingRoutes) with this number: what it brings from now on was sent after that.
    Answered(u64),
    /// Comes behind its last message.
    Closed,
}

/// What a service finds around it in its turn.
pub struct Surroundings<'a> {
    /// Whether there is room for deliveries in rings. If not, what has to be sent now is sent, and everything else
    /// waits.
    pub may_deliver: bool,
    /// Deliveries end after so many bytes, and so do batch gets: only the next turn knows which connections have fallen
    /// behind.
    pub turn_bytes: usize,
    /// Who listens.
    pub interest: &'a mut dyn Interest,
    /// The peers to which this shard has bytes that the socket has not taken yet, and how many.
    pub backlogs: &'a [(ServerId, usize)],
}

impl Surroundings<'_> {
    /// Bytes of frames to a peer that were not written when this turn of the service began. The service gets a turn when
    /// a backlog of 64 KiB or more has shrunk.
    #[must_use]
    pub fn link_backlog(&self, peer: ServerId) -> usize {
        self.backlogs.iter().find(|(to, _)| *to == peer).map_or(0, |(_, bytes)| *bytes)
    }
}

/// A part of the broker that lives in a shard; see the module.
pub trait Service {
    /// Its subscriptions from the start to the end. Others come and go by its [`Outbox`].
    fn subscriptions(&self) -> Vec<Subscription>;

    /// What its subscriptions of the default account also take, on all shards the same: subjects that match them when
    /// they are split.
    fn joined(&self) -> Option<Joined> {
        None
    }

    /// Learns the configuration, and with it the accounts: at the start, and after each reload.
    fn configured(&mut self, _now: &Clock, _config: &Config, _out: &mut Outbox) {}

    /// Takes a message.
    fn message(&mut self, now: &Clock, mail: &ServiceMessage<'_>, out: &mut Outbox);

    /// Takes messages that have come in a row, with one account and tag.
    fn messages(&mut self, now: &Clock, mails: &[ServiceMessage<'_>], out: &mut Outbox) {
        mails.iter().for_each(|mail| self.message(now, mail, out));
    }

    /// Takes a traced message, or leaves everything as it is if the message `is_only` traced. `None` unless it is for a
    /// stream.
    fn traced(
        &mut self,
        now: &Clock,
        mail: &ServiceMessage<'_>,
        is_only: bool,
        out: &mut Outbox,
    ) -> Option<StreamOutcome> {
        if !is_only {
            self.message(now, mail, out);
        }
        None
    }

    /// Takes what another shard's instance has said, or this one's to itself.
    fn relayed(&mut self, now: &Clock, from: u16, source: Source, said: &[u8], out: &mut Outbox);

    /// What was [asked](Outbox::ask) under this number has gone nowhere: nobody listens to its subject.
    fn unheard(&mut self, _now: &Clock, _number: u64, _out: &mut Outbox) {}

    /// Whoever gets the messages of this [flow](Letter::flow) has much waiting: for some milliseconds less is welcome.
    fn stalled(&mut self, _now: &Clock, _flow: u64) {}

    /// The connection with this id has fallen behind with its replies, so that what it has asked for should wait; or it
    /// has caught up, or gone.
    fn set_lag(&mut self, _cid: u64, _lag: LagState) {}

    /// Something has happened to the route with this id, which is a connection of this shard.
    fn route_changed(&mut self, _cid: u64, _event: RouteEvent, _out: &mut Outbox) {}

    /// Somebody has begun or ceased to listen to a subject that is [watched](Outbox::watch).
    fn interest_changed(&mut self, _account: AccountNo, _subject: &[u8]) {}

    /// The servers with which this one can replicate have changed. Told on every shard, and once at the start if the
    /// server has a cluster block.
    fn roster_changed(&mut self, _now: &Clock, _roster: &Roster, _out: &mut Outbox) {}

    /// This shard can now, or can no longer, [send frames](Outbox::send_frame) to a peer. A link that is replaced goes
    /// down, then up; no frame of the old one comes after it has gone down.
    fn link_changed(&mut self, _now: &Clock, _peer: ServerId, _is_up: bool, _out: &mut Outbox) {}

    /// Takes a frame of a peer, which is never empty and may hold anything. Those of one sending shard come in order:
    /// on the shard of the same number if both servers have equally many, else on any.
    fn frame(&mut self, _now: &Clock, _from: ServerId, _frame: &[u8], _out: &mut Outbox) {}

    /// The server is going to stop. Clients have not been closed yet, and links stay until the service is stopped.
    fn hand_over(&mut self, _now: &Clock, _out: &mut Outbox) {}

    /// Takes a task of the backup, whose type the shard does not know.
    fn export(&mut self, _now: &Clock, _task: Box<dyn std::any::Any + Send>) {}

    /// Whether it is still handing work over to peers. A stop waits for that, for a short time.
    fn is_handing_over(&self) -> bool {
        false
    }

    /// Does what is left to do in this turn.
    fn turn(&mut self, now: &Clock, around: &mut Surroundings<'_>, out: &mut Outbox) -> Due;

    /// Gives out the requests for files that the turn has left. Asked after [`Service::turn`] and whatever came of it.
    fn take_requests(&mut self, requests: &mut Vec<(LogId, Request)>);

    /// A request for a file has ended. `free` is the space left on the file system, if that has changed, in bytes.
    fn completed(&mut self, now: &Clock, log: LogId, id: RequestId, outcome: Outcome, free: Option<u64>);

    /// What it takes of the memory budget. Asked after each of its turns.
    fn memory(&self) -> Figures {
        Figures::default()
    }

    /// Nothing has happened for a while: gives back memory that only work needs.
    fn rest(&mut self) {}

    /// Connections are about to be closed; what the next turn sends still reaches them. May be called repeatedly.
    fn announce_shutdown(&mut self) {}

    /// Begins a clean stop: nothing more will be asked of it but turns, until [`Service::is_stopped`]. Connections have
    /// been closed, and after ten seconds the shard leaves in any case.
    fn stop(&mut self, now: &Clock);

    /// Whether the stop is complete.
    fn is_stopped(&self) -> bool;

    /// Gives up its stores, for a simulated election.
    #[cfg(test)]
    fn take_stores(&mut self) -> Vec<(LogId, crate::storage::store::Store)> {
        Vec::new()
    }

    /// Figures for monitoring.
    fn snapshot(&mut self, now: &Clock, want: &Opaque) -> ServiceSnapshot;
}
