//! A copier at work in a home: its timer, its notes, the search for its position, and its messages to the origin.

use std::collections::HashMap;

use foldhash::fast::RandomState;

use super::copier::{Action, Copier, LogState};
use super::copy::SourceHeader;
use super::search::{Searched, search};
use crate::auth::AccountNo;
use crate::auth::accounts::mapping::Mappings;
use crate::base::clock::Tick;
use crate::jetstream::home::answers::Answers;
use crate::jetstream::home::positions::Positions;
use crate::jetstream::home::{Context, Timer, Timers};
use crate::shard::service::{Letter, Subscription};
use crate::storage::log::{Pending, StreamId};

/// Time before the search looks again at what is not committed, or could not be read.
const SEARCH_RETRY_NS: i64 = 50_000_000;

/// The copy of one origin.
#[derive(Debug)]
pub(super) struct Sourcer {
    /// Tells the origin from the others of the stream, also after a restart.
    pub(super) key: u64,
    pub(super) copier: Copier,
    pub(super) mappings: Mappings,
    /// `None` in a mirror.
    pub(super) header: Option<SourceHeader>,
    /// The number at which the search for the last copy goes on. The copier waits for its end.
    search: Option<u64>,
    /// When its timer is due.
    armed: Option<Tick>,
}

/// The [`Action`]s of the same names, which concern the stream and its other sourcers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Outcome {
    pub(super) skip_to: Option<u64>,
    pub(super) has_joined: bool,
    pub(super) is_joining: bool,
}

/// The key of the sourcer that has subscribed to each subject.
pub(super) type Routes = HashMap<Box<[u8]>, u64, RandomState>;

/// What the sourcers of a stream need of their home.
pub(super) struct Surroundings<'a> {
    pub(super) of: StreamId,
    /// That of the stream in its cluster.
    pub(super) number: Option<u64>,
    pub(super) account: AccountNo,
    /// That of the subscriptions.
    pub(super) tag: u64,
    pub(super) answers: &'a mut Answers,
    pub(super) timers: &'a mut Timers,
    pub(super) positions: &'a mut Positions,
}

impl Sourcer {
    /// `last` is the last number of the stream that copies.
    pub(super) fn new(key: u64, copier: Copier, header: Option<SourceHeader>, last: u64) -> Self {
        let mappings = copier.origin().mappings();
        let search = copier.position().searched.map(|_| last);
        Self { key, copier, mappings, header, search, armed: None }
    }

    /// Its timer is due. A search looks at `count` messages.
    pub(super) fn tick(
        &mut self,
        context: &mut Context<'_>,
        home: &mut Surroundings<'_>,
        count: usize,
        out: &mut Vec<Action>,
    ) {
        let now = context.now.tick();
        let log = LogState {
            is_committed: context.is_committed(home.of, self.copier.after()),
            has_room: context.has_room_in(home.of),
            last_seq: context.draft(home.of).last_seq(),
        };
        self.armed = None;
        if let Some((upto, header)) = self.search.zip(self.header.as_ref()) {
            if !log.is_committed {
                return self.arm(home, Some(now + SEARCH_RETRY_NS));
            }
            let (seq, wait) = match search(context, home.of, header, self.copier.position(), upto, count) {
                Searched::Interrupted(seq) => (Some(seq), 1),
                Searched::Unreadable(seq) => (Some(seq), SEARCH_RETRY_NS),
                Searched::Found(position) => {
                    self.copier.resume_at(position);
                    out.push(Action::SavePosition);
                    (None, 1)
                }
            };
            self.search = seq;
            return self.arm(home, Some(now + wait));
        }
        self.copier.tick(now, log, out);
    }

    /// See [`Copier::retire`].
    pub(super) fn retire(&mut self, now: Tick, after: Pending, out: &mut Vec<Action>) {
        self.search = None;
        self.copier.retire(now, after, out);
    }

    /// Carries out what the copier wants, as far as that concerns no other.
    pub(super) fn carry_out(
        &mut self,
        context: &mut Context<'_>,
        home: &mut Surroundings<'_>,
        routes: &mut Routes,
        actions: &mut Vec<Action>,
    ) -> Outcome {
        let Surroundings { of, account, tag, .. } = *home;
        let mut outcome = Outcome::default();
        for action in actions.drain(..) {
            match action {
                Action::Subscribe(subject) => {
                    routes.insert(subject.as_bytes().into(), self.key);
                    context.out.subscribe(&Subscription { account, pattern: subject.into(), tag, of_own_shard: false });
                }
                Action::Unsubscribe(subject) => {
                    routes.remove(subject.as_bytes());
                    context.out.unsubscribe(account, tag, subject.as_bytes());
                }
                Action::Ask { request, reply } => {
                    // Acknowledgements and deletions that the last commit has set free were decided first.
                    home.answers.release(context);
                    let headers = context.server.headers_of_copy(home.number, request.headers);
                    let parts = [&headers, request.body.as_bytes()];
                    let [header_bytes, payload_bytes] = parts.map(<[u8]>::len);
                    let letter = Letter::request(account, request.subject.as_bytes());
                    let letter = Letter { reply: reply.as_bytes(), header_bytes, payload_bytes, ..letter };
                    context.out.post(&letter, |bytes| bytes.extend(parts.concat()));
                }
                Action::Tell { subject, headers, after } => {
                    let letter = Letter::request(account, &subject);
                    let headers = context.server.headers_of_copy(home.number, headers);
                    home.answers.push_message(context, of, after, &letter, &headers, b"");
                }
                Action::SavePosition => home.positions.set(context, of, self.key, self.copier.position()),
                Action::SaveConsumers => home.positions.set_consumers(context, of, self.key, self.copier.consumers()),
                Action::SkipTo(seq) => outcome.skip_to = Some(seq),
                Action::Joined => outcome.has_joined = true,
                Action::Joining => outcome.is_joining = true,
            }
        }
        if self.search.is_none() || self.armed.is_none() {
            self.arm(home, Some(self.copier.due()).filter(|due| *due < Tick::MAX));
        }
        outcome
    }

    /// Sets its timer, or removes it.
    pub(super) fn arm(&mut self, home: &mut Surroundings<'_>, at: Option<Tick>) {
        let timer = Timer::Sourcer(home.of, self.key);
        if let Some(armed) = std::mem::replace(&mut self.armed, at) {
            home.timers.remove(&(armed, timer));
        }
        home.timers.extend(at.map(|at| (at, timer)));
    }
}
