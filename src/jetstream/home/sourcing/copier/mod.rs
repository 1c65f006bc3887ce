//! The client of one origin, as a state machine without I/O: time, mail and outcomes go in, [`Action`]s come out.
//!
//! It *joins* the origin, which makes or resets a push consumer behind the last committed copy, and then has a
//! *session*, in which it takes deliveries. Anything unexpected ends the session, and it joins again.
//!
//! - **Once and in order.** Each session has its own subject, and is subscribed to only after the origin has answered.
//!   Its deliveries are numbered from one, and heartbeats repeat the last number, so each loss shows.
//! - **Nothing is given up early.** Acknowledgements wait for the commit of their copies. So does joining, since a
//!   consumer that begins behind a message lets go of it too.
//! - **Silence decides nothing.** Whoever waits too long sends a probe, a request that every server refuses. A link keeps
//!   its order: if that refusal comes first, then what was awaited is lost. So a slow link is never taken for a dead
//!   consumer, and the next probe finds a link that has come back.
//!
//! | File | Job |
//! |---|---|
//! | here | inputs, actions, probes and retries |
//! | `join.rs` | the steps from nothing to a session, for each generation of servers |
//! | `session.rs` | deliveries, heartbeats and acknowledgements |
//! | `replaced.rs` | the list of its consumers, and the deletion of those that it needs no more |
//! | `requests.rs`, `answer.rs` | subjects and JSON |

mod answer;
mod join;
mod replaced;
mod requests;
mod session;

use self::answer::Answer;
use self::join::{Asking, Dialect};
use self::replaced::{Deletion, Inquiry};
pub(crate) use self::requests::{Owner, Request, Requests};
use self::session::Session;
use crate::base::clock::Tick;
use crate::jetstream::api::config::origins::{StreamSource, StreamSourceInfo};
use crate::jetstream::api::config::stream::RetentionPolicy;
use crate::jetstream::api::errors::ApiError;
pub(crate) use crate::jetstream::home::positions::Position;
use crate::storage::log::Pending;

/// Time between two probes, and before the first one behind a request.
const PROBE_NS: i64 = 500_000_000;
/// Probes have gone unanswered for so long when the origin is reported as unreachable.
const UNREACHABLE_NS: i64 = 2_000_000_000;
/// Time before the second try; it doubles with each further failure.
const RETRY_NS: i64 = 250_000_000;
const RETRY_NS_MAX: i64 = 8_000_000_000;
/// The shortest wait for a commit or for room in the log.
const POLL_NS: i64 = 1_000_000;

/// What the copier wants to be done, in this order.
#[derive(Debug)]
pub(crate) enum Action {
    Subscribe(String),
    Unsubscribe(String),
    /// Send a request; its answer goes to `reply`.
    Ask {
        request: Request,
        reply: String,
    },
    /// Send a message without payload when `after` is committed.
    Tell {
        subject: Vec<u8>,
        headers: String,
        after: Pending,
    },
    /// Store [`Copier::position`], ahead of all later copies.
    SavePosition,
    /// Store [`Copier::consumers`].
    SaveConsumers,
    /// The mirror uses up the numbers up to this one: the origin has no messages for them.
    SkipTo(u64),
    /// It has its first session, so a consumer holds its messages.
    Joined,
    /// It begins to join. Retired copiers whose consumers may be in its way are to [`Copier::ask_retention`].
    Joining,
}

/// A message on a subject that the copier has subscribed to, other than a delivery.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mail<'a> {
    pub(crate) subject: &'a [u8],
    pub(crate) reply: &'a [u8],
    pub(crate) headers: &'a [u8],
    pub(crate) payload: &'a [u8],
}

/// How the log of the copy is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogState {
    /// [`Copier::after`] is committed.
    pub(crate) is_committed: bool,
    pub(crate) has_room: bool,
    pub(crate) last_seq: u64,
}

/// What is stored of a copier.
#[derive(Clone, Debug, Default)]
pub(crate) struct Saved {
    pub(crate) position: Position,
    /// The consumers at the origin that may hold messages for this copy.
    pub(crate) consumers: Vec<String>,
    /// It was read from the store, so a crash may have taken the latest consumers off the list.
    pub(crate) is_recovered: bool,
}

/// The copy of one stream.
#[derive(Debug)]
pub(crate) struct Copier {
    requests: Requests,
    position: Position,
    consumers: Vec<String>,
    /// See [`Saved::is_recovered`].
    is_recovered: bool,
    /// The ephemeral consumer of the last session. It stays until the next is there: should its stream get the retention
    /// `interest` meanwhile, it holds what is not copied.
    ephemeral: Option<String>,
    /// It has had a session.
    has_joined: bool,
    /// See [`Copier::allow_deletions`].
    may_delete: bool,
    deletion: Deletion,
    inquiry: Inquiry,
    is_barred: bool,
    /// What commits the last copy.
    after: Pending,
    stage: Stage,
    probe: Option<Probe>,
    /// When [`Copier::tick`] has something to do.
    due: Tick,
    profile: OriginProfile,
    /// The origin of this mirror has been created again, and it is open whether the mirror can follow.
    is_estranged: bool,
    /// Sessions and joins that have failed since the last progress.
    failures: u32,
    /// Requests that were lost since the last session. Each doubles the time that the origin gets for the next.
    losses: u32,
    health: Health,
    random: fastrand::Rng,
}

/// What a copier has found out about its origin. It decides which consumer is asked for.
#[derive(Debug)]
struct OriginProfile {
    dialect: Dialect,
    /// As an origin of an older dialect has told it.
    retention: Option<RetentionPolicy>,
    /// Requests for that which were lost in a row.
    lost_descriptions: u32,
}

/// What infos show of a copier. No decision depends on it.
#[derive(Debug, Default)]
struct Health {
    lag: u64,
    heard: Option<Tick>,
    /// Why there is no session.
    error: Option<ApiError>,
    /// Why the next message is not stored yet. It outlasts sessions, and ends when no message waits for that any more.
    obstacle: Option<ApiError>,
    /// Why messages were passed over. It ends with the next copy.
    complaint: Option<ApiError>,
}

#[derive(Debug)]
enum Stage {
    /// Joins when it is due and the last copy is committed.
    Resting {
        since: Tick,
    },
    Asking(Box<Asking>),
    Copying(Box<Session>),
    /// Its source is gone from the configuration. It only deletes its consumers.
    Retired {
        since: Tick,
    },
}

/// The probes that were sent since the origin was last heard.
#[derive(Debug)]
struct Probe {
    inbox: String,
    since: Tick,
    next: Tick,
}

impl Copier {
    /// A copier that goes on from what is `saved`, once `after` is committed.
    pub(crate) fn new(now: Tick, mut requests: Requests, mut saved: Saved, after: Pending, seed: u64) -> Self {
        requests.name_consumers(&mut saved.position);
        Self {
            requests,
            position: saved.position,
            consumers: saved.consumers,
            is_recovered: saved.is_recovered,
            ephemeral: None,
            has_joined: false,
            may_delete: false,
            deletion: Deletion::new(now),
            inquiry: Inquiry::Open,
            is_barred: false,
            after,
            stage: Stage::Resting { since: now },
            probe: None,
            due: now,
            profile: OriginProfile { dialect: Dialect::Identity, retention: None, lost_descriptions: 0 },
            is_estranged: false,
            failures: 0,
            losses: 0,
            health: Health::default(),
            random: fastrand::Rng::with_seed(seed),
        }
    }

    pub(crate) fn origin(&self) -> &StreamSource {
        self.requests.origin()
    }

    pub(crate) fn position(&self) -> &Position {
        &self.position
    }

    /// Replaces the position before the first [`Copier::tick`].
    pub(crate) fn resume_at(&mut self, position: Position) {
        assert!(matches!(self.stage, Stage::Resting { .. }), "a session depends on the position");
        self.position = position;
    }

    /// Copies nothing and says why. Comes before the first [`Copier::tick`].
    pub(crate) fn bar(&mut self, why: &str) {
        assert!(matches!(self.stage, Stage::Resting { .. }), "a session would go on");
        (self.is_barred, self.health.error, self.due) = (true, Some(self.requests.failure(why)), Tick::MAX);
    }

    pub(crate) fn is_barred(&self) -> bool {
        self.is_barred
    }

    pub(crate) fn has_joined(&self) -> bool {
        self.has_joined
    }

    /// Whether it has joined, or has a position from an earlier join. That is no proof of a consumer.
    pub(crate) fn knows_origin(&self) -> bool {
        self.has_joined || self.position.last > 0 || !self.position.identity.is_empty()
    }

    pub(crate) fn consumers(&self) -> &[String] {
        &self.consumers
    }

    pub(crate) fn after(&self) -> Pending {
        self.after
    }

    /// When [`Copier::tick`] is to be called. Any input may change it.
    pub(crate) fn due(&self) -> Tick {
        self.due
    }

    /// How far it is.
    pub(crate) fn info(&self, now: Tick) -> StreamSourceInfo {
        let is_unreachable = self.probe.as_ref().is_some_and(|probe| now - probe.since >= UNREACHABLE_NS);
        let error = match &self.stage {
            _ if is_unreachable => Some(self.requests.failure("the origin does not answer")),
            Stage::Copying(session) => session.error(),
            Stage::Resting { .. } | Stage::Asking(_) | Stage::Retired { .. } => self.health.error.clone(),
        };
        let origin = self.origin();
        StreamSourceInfo {
            name: origin.name.clone(),
            external: origin.external.clone(),
            lag: self.health.lag,
            seq: (!self.requests.is_mirror() && self.position.last > 0).then_some(self.position.last),
            active: self.health.heard.map_or(-1, |heard| now - heard),
            error: error.or_else(|| self.health.obstacle.as_ref().or(self.health.complaint.as_ref()).cloned()),
            filter_subject: origin.filter_subject.clone(),
            subject_transforms: origin.subject_transforms.clone(),
        }
    }

    /// Does what is due.
    pub(crate) fn tick(&mut self, now: Tick, log: LogState, out: &mut Vec<Action>) {
        match self.stage {
            _ if now < self.due => {}
            Stage::Resting { .. } if log.is_committed => self.join(now, out),
            Stage::Retired { .. } if log.is_committed => self.due = self.delete_replaced(now, out),
            Stage::Resting { since } | Stage::Retired { since } => {
                self.due = now + (now - since).clamp(POLL_NS, RETRY_NS)
            }
            Stage::Asking(_) => {
                self.repeat_description(out);
                self.due = self.send_probe(now, out);
            }
            Stage::Copying(_) => self.tend_session(now, log, out),
        }
    }

    /// Takes an answer, a heartbeat or a request of flow control.
    pub(crate) fn hear(&mut self, now: Tick, mail: &Mail<'_>, out: &mut Vec<Action>) {
        if matches!(&self.stage, Stage::Copying(session) if session.delivers_to(mail.subject)) {
            return self.take_status(now, mail, out);
        }
        let Some(answer) = Answer::parse(mail) else { return };
        if matches!(&self.inquiry, Inquiry::Asked { inbox, .. } if inbox.as_bytes() == mail.subject) {
            return self.take_retention(now, &answer, out);
        }
        let is_probed = self.probe.as_ref().is_some_and(|probe| probe.inbox.as_bytes() == mail.subject);
        match &self.stage {
            Stage::Asking(_) if is_probed => self.request_lost(now, &answer, out),
            Stage::Asking(asking) if asking.inbox.as_bytes() == mail.subject => self.take_answer(now, answer, out),
            Stage::Copying(_) if is_probed => {
                let error = self.requests.failure("the origin answers, but nothing comes from its consumer");
                self.fail(now, Some(error), out);
            }
            Stage::Copying(session)
                if session.end_inbox.as_ref().is_some_and(|inbox| inbox.as_bytes() == mail.subject) =>
            {
                self.take_end(now, &answer, out);
            }
            Stage::Copying(_) | Stage::Retired { .. } => self.take_deletion(now, mail.subject, &answer, out),
            Stage::Asking(_) | Stage::Resting { .. } => {}
        }
    }

    /// Ends all subscriptions. Consumers that hold messages stay, for a copier that goes on from what is returned.
    pub(crate) fn suspend(&mut self, out: &mut Vec<Action>) -> Saved {
        self.leave(Tick::MAX, out);
        self.due = Tick::MAX;
        self.end_inquiry(Inquiry::Open, out);
        self.delete_ephemeral(out);
        self.guess_consumers();
        Saved { position: self.position.clone(), consumers: self.consumers.clone(), is_recovered: false }
    }

    /// Subscribes to a new subject for answers.
    fn new_inbox(&mut self, out: &mut Vec<Action>) -> String {
        let inbox = requests::inbox(&mut self.random);
        out.push(Action::Subscribe(inbox.clone()));
        inbox
    }

    /// Sends a probe unless one has just been sent. Returns when the next is due.
    fn send_probe(&mut self, now: Tick, out: &mut Vec<Action>) -> Tick {
        let probe = self.probe.take().unwrap_or_else(|| Probe { inbox: self.new_inbox(out), since: now, next: now });
        let probe = self.probe.insert(probe);
        if probe.next <= now {
            probe.next = now + PROBE_NS;
            out.push(Action::Ask { request: self.requests.probe(), reply: probe.inbox.clone() });
        }
        probe.next
    }

    /// What was awaited has come, so answers to the probes would prove nothing.
    #[inline]
    fn end_probes(&mut self, out: &mut Vec<Action>) {
        if let Some(probe) = self.probe.take() {
            out.push(Action::Unsubscribe(probe.inbox));
        }
    }

    /// Gives up the request or the session.
    fn leave(&mut self, now: Tick, out: &mut Vec<Action>) {
        self.end_probes(out);
        self.end_deletion(now, out);
        match std::mem::replace(&mut self.stage, Stage::Resting { since: now }) {
            Stage::Resting { .. } | Stage::Retired { .. } => {}
            Stage::Asking(asking) => out.push(Action::Unsubscribe(asking.inbox)),
            Stage::Copying(session) => self.end_session(*session, out),
        }
        self.due = now;
    }

    /// Joins again: at once after progress, and otherwise after a pause that grows.
    fn fail(&mut self, now: Tick, error: Option<ApiError>, out: &mut Vec<Action>) {
        self.leave(now, out);
        if let Some(doublings) = self.failures.checked_sub(1) {
            self.due = now + doubled(RETRY_NS, doublings, RETRY_NS_MAX);
        }
        self.failures = self.failures.saturating_add(1);
        self.health.error = error;
    }
}

/// A time that has been doubled so often, up to `max`.
fn doubled(nanos: i64, times: u32, max: i64) -> i64 {
    nanos.saturating_mul(1 << times.min(32)).min(max)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::jetstream::api::config::origins::reference_hash;

    const CREATED: &str = "2026-01-01T00:00:00Z";

    /// Lets the copier do what is due, and takes its latest request: the body, and where the answer goes.
    fn request(copier: &mut Copier, out: &mut Vec<Action>) -> Option<(String, String)> {
        copier.tick(Tick::new(0), LogState { is_committed: true, has_room: true, last_seq: 0 }, out);
        out.drain(..).rev().find_map(|action| match action {
            Action::Ask { request, reply } => Some((request.body, reply)),
            _ => None,
        })
    }

    /// The next request of a source at message 7, after an origin with nothing to deliver has told its last number.
    fn request_after(last_seq: u64) -> Option<Value> {
        let config = serde_json::from_str(r#"{"name":"S","sources":[{"name":"O"}]}"#).unwrap();
        let owner = Owner { config: &config, account: "$G", domain: None, created: 1, shown_created: 1, salt: 0 };
        let position = Position { last: 7, time: 999, identity: reference_hash(CREATED), ..Position::default() };
        let (requests, saved) = (Requests::new(&owner, &config.sources[0], 0), Saved { position, ..Saved::default() });
        let (mut copier, mut out) = (Copier::new(Tick::new(0), requests, saved, Pending::NONE, 0), Vec::new());
        let consumer = json!({ "name": "C", "config": { "sourcing": true }, "delivered": { "stream_seq": 7 } });
        for answer in [consumer, json!({ "created": CREATED, "state": { "last_seq": last_seq } })] {
            let (inbox, payload) = (request(&mut copier, &mut out).unwrap().1, answer.to_string());
            let mail = Mail { subject: inbox.as_bytes(), reply: b"", headers: b"", payload: payload.as_bytes() };
            copier.hear(Tick::new(0), &mail, &mut out);
        }
        request(&mut copier, &mut out).map(|(body, _)| serde_json::from_str(&body).unwrap())
    }

    #[test]
    fn an_ephemeral_consumer_stays_until_the_next_is_there() {
        let config = serde_json::from_str(r#"{"name":"S","sources":[{"name":"O"}]}"#).unwrap();
        let owner = Owner { config: &config, account: "$G", domain: None, created: 1, shown_created: 1, salt: 0 };
        let requests = Requests::new(&owner, &config.sources[0], 0);
        let mut copier = Copier::new(Tick::new(0), requests, Saved::default(), Pending::NONE, 0);
        let deleted = ["first", "second"].map(|name| {
            let mut out = Vec::new();
            let inbox = request(&mut copier, &mut out).unwrap().1;
            let payload = json!({ "name": name, "config": { "sourcing": true } }).to_string();
            let mail = Mail { subject: inbox.as_bytes(), reply: b"", headers: b"", payload: payload.as_bytes() };
            copier.hear(Tick::new(0), &mail, &mut out);
            copier.fail(Tick::new(0), None, &mut out);
            let told = out.into_iter().filter_map(|action| match action {
                Action::Tell { subject, .. } => String::from_utf8(subject).ok(),
                _ => None,
            });
            told.collect::<Vec<_>>()
        });
        assert_eq!(deleted, [vec![], vec!["$JS.API.CONSUMER.DELETE.O.first"]]);
    }

    #[test]
    fn a_source_goes_on_by_time_if_its_origin_has_lost_its_end() {
        assert_eq!(request_after(7), None);
        assert_eq!(request_after(4).unwrap()["config"]["opt_start_time"], "1970-01-01T00:00:00.000001Z");
    }
}
