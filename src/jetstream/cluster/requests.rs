//! Requests that no home of this server answers.
//!
//! Each reaches all servers, and one of them is to answer:
//!
//! | Request | Answered by |
//! |---|---|
//! | about a stream that has a leader | that leader, so nobody here |
//! | any other, while the meta group has a leader | the meta leader |
//! | any other | the server with the lowest id among those that reach each other, with error 10008 |

use std::collections::VecDeque;

use super::errands::unreachable;
use super::founding::Standing;
use super::{Cluster, Desk, Mode};
use crate::base::clock::Tick;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::subjects::Call;
use crate::jetstream::catalog::{CATALOG, Executive as _, barred};
use crate::jetstream::home::Asker;
use crate::jetstream::relay::{Passed, RelayMessage};
use crate::shard::service::Source;

/// How long a refusal for want of a leader waits. The news of a leader may still be on its way, and then that one's
/// answer is to come first.
const DELAY_NS: i64 = 250_000_000;
/// Bytes of requests whose refusals wait. Further ones are refused at once.
const DELAYED_BYTES_MAX: usize = 16 << 20;

/// Refusals that wait, oldest first.
#[derive(Debug, Default)]
pub(super) struct Delayed {
    refusals: VecDeque<Refusal>,
    bytes: usize,
}

#[derive(Debug)]
struct Refusal {
    due: Tick,
    asker: Asker,
    error: ApiError,
    /// The request as a relay.
    request: Vec<u8>,
    source: Source,
}

impl Delayed {
    fn push(&mut self, desk: &mut Desk<'_>, source: Source, passed: Passed<'_>, asker: Asker, error: ApiError) {
        if self.bytes > DELAYED_BYTES_MAX {
            desk.count(&asker);
            return desk.refuse(&asker, &error);
        }
        let mut request = Vec::new();
        RelayMessage::Request(passed).encode(&mut request);
        self.bytes += size_of::<Refusal>() + request.len();
        self.refusals.push_back(Refusal { due: desk.now.tick() + DELAY_NS, asker, error, request, source });
    }

    /// Sends those that are due, and returns when the next one is. A server that has found itself alone meanwhile
    /// carries the requests out instead.
    pub(super) fn release(&mut self, desk: &mut Desk<'_>) -> Option<Tick> {
        let is_alone = desk.server.membership.mode == Mode::Standalone;
        while let Some(refusal) = self.refusals.pop_front_if(|refusal| is_alone || refusal.due <= desk.now.tick()) {
            self.bytes -= size_of::<Refusal>() + refusal.request.len();
            if is_alone {
                desk.out.relay(Some(CATALOG), refusal.source, |bytes| bytes.extend_from_slice(&refusal.request));
            } else {
                desk.count(&refusal.asker);
                desk.refuse(&refusal.asker, &refusal.error);
            }
        }
        self.refusals.front().map(|refusal| refusal.due)
    }
}

impl Cluster {
    /// Answers a request, or leaves it to another server.
    pub(in crate::jetstream) fn unled(&mut self, desk: &mut Desk<'_>, source: Source, passed: Passed<'_>) {
        let Some(call) = Call::parse(passed.subject) else { return };
        let Some(account) = desk.server.accounts.get(passed.account) else { return };
        let asker = Asker::of(passed.account, passed.reply, &call);
        let directory = self.leader.as_ref().map_or(&self.directory, |leader| &leader.draft.directory);
        let stream = call.at_home_of().and_then(|name| directory.find(&account.name, name));
        // The home has passed it on before it began to lead, or is restoring the stream.
        let is_led_here = stream.is_some_and(|stream| self.replicas.leads(stream.number));
        let is_led_elsewhere = stream.is_some_and(|stream| self.peers.leaders(stream).any(|id| id != self.peers.me));
        if !is_led_here && (is_led_elsewhere || !self.answers_for_all(desk)) {
            return;
        }
        if let Some(error) = barred(desk.server, &asker, passed.headers) {
            desk.count(&asker);
            return desk.refuse(&asker, &error);
        }
        let error = stream.and_then(|stream| unreachable(&self.peers, &stream.servers));
        let is_known = stream.is_some();
        let Some(leader) = self.leader.as_mut().filter(|_| !is_known) else {
            return self.delayed.push(desk, source, passed, asker, error.unwrap_or(errors::UNAVAILABLE));
        };
        desk.count(&asker);
        if !leader.draft.has_room() || !self.errands.has_room() {
            return desk.refuse(&asker, &errors::TOO_MANY_REQUESTS);
        }
        let (catalog, mut session) = leader.split(desk, &self.peers);
        match call.at_home_of() {
            Some(_) => session.refuse(&asker, &errors::STREAM_NOT_FOUND),
            None => catalog.request(&mut session, call, asker, passed.payload),
        }
    }

    /// Whether this server answers what no stream's leader does.
    pub(super) fn answers_for_all(&self, desk: &Desk<'_>) -> bool {
        let me = self.peers.me;
        if self.leader.is_some() || desk.server.membership.mode == Mode::Standalone {
            return true;
        }
        let may_serve = |standing: &Standing| matches!(standing, Standing::Outside { may_serve_alone: true, .. });
        let serving = self.peers.hellos().filter(|(_, hello)| may_serve(&hello.standing)).map(|(id, _)| id);
        // Where two might serve alone, neither does.
        let is_served = self.peers.cluster.is_none() && matches!(serving.collect::<Vec<_>>()[..], [id] if id != me);
        !is_served && self.peers.hellos().all(|(id, hello)| id == me || id > me && !hello.is_meta_leader)
    }
}
