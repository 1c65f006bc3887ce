//! Requests that no home of this server answers.
//!
//! Each reaches all servers, and one of them is to answer:
//!
//! | Request | Answered by |
//! |---|---|
//! | about a stream that has a leader, or is handed to one | that leader, so nobody here |
//! | any other, while the meta group has a leader | the meta leader |
//! | any other | the server with the lowest id among those that reach each other, with error 10008 |
//!
//! A change that is [older than its leader](super::fences) is refused by that leader's server, with 10008 too.
//!
//! While a server is bringing streams along, the meta leader puts off what is for its catalog, and calls no stream absent.
//! Before a [succession](super::succession) is settled, which may take any time, it refuses that with 10008.

use std::collections::BTreeMap;

use super::founding::Standing;
use super::leader::Leader;
use super::pending_requests::unreachable;
use super::{Assignment, Cluster, Fingerprint, MetaContext, Mode};
use crate::auth::AccountNo;
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::jetstream::accounts::Account;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::subjects::Call;
use crate::jetstream::catalog::{CATALOG, Executive as _, barred};
use crate::jetstream::home::Requester;
use crate::jetstream::relay::{Passed, RelayMessage};
use crate::shard::service::Source;

/// How long a refusal for want of a leader waits. The news of a leader may still be on its way, and then that one's
/// answer is to come first.
const DELAY_NS: i64 = 250_000_000;
/// The same while a server has a route and no link yet: it gets requests, and may be the meta leader.
const UNSURE_DELAY_NS: i64 = 1_000_000_000;
/// For so long after an account was loaded here, its streams are not placed while other servers are yet to say that they have it.
const LOADING_NS: i64 = 2_000_000_000;
/// Bytes of requests whose refusals wait. Further ones are refused at once.
const DELAYED_BYTES_MAX: usize = 16 << 20;

/// Refusals that wait.
#[derive(Debug, Default)]
pub(super) struct Delayed {
    /// By when they are due, and their order.
    refusals: BTreeMap<(Tick, u64), Refusal>,
    /// When the requests of an account that are put off are due: together, so that they keep their order.
    put_off: BTreeMap<AccountNo, Tick>,
    /// What those wait for may have come.
    pub(super) may_go_on: bool,
    count: u64,
    bytes: usize,
}

#[derive(Debug)]
struct Refusal {
    requester: Requester,
    error: ApiError,
    /// The request as a relay.
    request: Vec<u8>,
    source: Source,
    /// The servers that had a route and no link when it came.
    unheard: Vec<ServerId>,
    /// It is not refused when it is due, but tried again.
    is_put_off: bool,
}

impl Refusal {
    fn new(requester: Requester, source: Source, passed: Passed<'_>) -> Self {
        let mut request = Vec::new();
        RelayMessage::Unled(passed).encode(&mut request);
        Self { requester, error: errors::UNAVAILABLE, request, source, unheard: Vec::new(), is_put_off: false }
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + self.request.len()
    }
}

impl Delayed {
    fn push(&mut self, context: &mut MetaContext<'_>, refusal: Refusal) {
        if self.bytes > DELAYED_BYTES_MAX {
            return context.count_and_refuse(&refusal.requester, &refusal.error);
        }
        let due = context.now.tick() + if refusal.unheard.is_empty() { DELAY_NS } else { UNSURE_DELAY_NS };
        let due = if refusal.is_put_off { *self.put_off.entry(refusal.requester.account).or_insert(due) } else { due };
        self.count += 1;
        self.bytes += refusal.bytes();
        self.refusals.insert((due, self.count), refusal);
    }

    /// The first word of a server is that it leads the meta group: it has answered what came before its link.
    pub(super) fn leave_to(&mut self, leader: ServerId) {
        self.refusals.retain(|_, refusal| !refusal.unheard.contains(&leader));
        self.bytes = self.refusals.values().map(Refusal::bytes).sum();
    }

    /// Sends those that are due, and returns when the next one is. A server that has found itself alone meanwhile
    /// carries the requests out instead.
    pub(super) fn release(&mut self, context: &mut MetaContext<'_>) -> Option<Tick> {
        let is_alone = context.server.membership.mode == Mode::Standalone;
        let (now, may_go_on) = (context.now.tick(), std::mem::take(&mut self.may_go_on));
        self.put_off.retain(|_, due| now < *due && !may_go_on);
        let reached = self.refusals.iter().take_while(|((due, _), _)| is_alone || may_go_on || *due <= now);
        let due = reached.filter(|((due, _), it)| is_alone || it.is_put_off || *due <= now);
        for key in Vec::from_iter(due.map(|(key, _)| *key)) {
            let refusal = self.refusals.remove(&key).expect("it was just found");
            self.bytes -= refusal.bytes();
            if is_alone || refusal.is_put_off {
                context.out.relay(Some(CATALOG), refusal.source, |bytes| bytes.extend_from_slice(&refusal.request));
            } else {
                context.count_and_refuse(&refusal.requester, &refusal.error);
            }
        }
        self.refusals.keys().next().map(|(due, _)| *due)
    }
}

fn is_loading(context: &MetaContext<'_>, account: &Account) -> bool {
    account.loaded_at.is_some_and(|at| context.now.tick() < at + LOADING_NS)
}

impl Cluster {
    /// [Bridges](super::bridge) a request if that is for this server to do. `false` if it is refused or put off instead.
    pub(in crate::jetstream) fn send_to_other_parts(
        &mut self,
        context: &mut MetaContext<'_>,
        source: Source,
        passed: Passed<'_>,
    ) -> bool {
        let Some((account, call)) = context.server.accounts.get(passed.account).zip(Call::parse(passed.subject)) else {
            return true;
        };
        let Some(targets) = self.bridge_targets(context, source, &call, passed) else { return true };
        let requester = Requester::of(passed.account, passed.reply, &call);
        let answerer = targets.answerer.and_then(|id| self.peers.hello(id));
        let is_behind = self.requests.delayed.put_off.contains_key(&passed.account);
        if answerer.is_some_and(|it| is_behind || is_loading(context, account) && !it.accounts.contains(&*account.name))
        {
            let refusal = Refusal { is_put_off: true, ..Refusal::new(requester, source, passed) };
            self.requests.delayed.push(context, refusal);
            return false;
        }
        let Err(error) = self.bridge(context, targets, &requester, passed) else { return true };
        context.count_and_refuse(&requester, &error);
        false
    }

    /// Refuses a request or leaves it to another server, unless it is for this meta leader to [decide](Self::decide). Returns whether it is.
    pub(in crate::jetstream) fn unled(
        &mut self,
        context: &mut MetaContext<'_>,
        source: Source,
        call: Call<'_>,
        passed: Passed<'_>,
    ) -> bool {
        let Some(account) = context.server.accounts.get(passed.account) else { return false };
        let requester = Requester::of(passed.account, passed.reply, &call);
        if !self.send_to_other_parts(context, source, passed) {
            return false;
        }
        let directory = self.leader.as_ref().map_or(&self.directory, |leader| &leader.draft.directory);
        let stream = call.at_home_of().and_then(|name| directory.find(&account.name, name));
        // The home has passed it on before it began to lead, or is restoring the stream.
        let is_led_here = stream.is_some_and(|stream| self.replicas.leads(stream.number));
        let is_led_elsewhere = stream.is_some_and(|stream| self.peers.leaders(stream).any(|id| id != self.peers.me));
        if let Some(stream) = stream.filter(|_| !is_led_elsewhere) {
            self.requests.held_deletions.hold(stream.number, &call, passed.headers);
        } else if let Call::RestoreStream(_) = call {
            self.requests.held_deletions.restore_begun(directory, &account.name);
        }
        // The only server of a stream keeps its requests while it makes it a replica, also in a cluster too old for pauses.
        let is_converted = |stream: &Assignment| {
            stream.relocation.is_some() && matches!(stream.voters(), [only] if self.peers.serves(*only, stream))
        };
        let is_forwarded =
            stream.is_some_and(|stream| self.handovers.is_planned(stream.number) || is_converted(stream));
        // A server of an edge may be the only one that has lost the hub, so it speaks for its own clients alone.
        let answers = if self.profile.is_observer && self.meta.id().is_some() && self.peers.voters().next().is_none() {
            !context.server.fences.is_route(source)
        } else {
            self.answers_for_all(context)
        };
        if !is_led_here && (is_led_elsewhere || is_forwarded || !answers) {
            return false;
        }
        Fingerprint::of(context.server, source, &call, passed)
            .into_iter()
            .for_each(|request| request.claim(context.out));
        if let Some(error) = barred(context.server, &requester, passed.headers) {
            context.count_and_refuse(&requester, &error);
            return false;
        }
        let error = stream.and_then(|stream| unreachable(&self.peers, stream));
        // Who looks for a stream while another client creates it is to go on and create it too, and not to give up.
        // A change may yet be carried out by the stream's first leader.
        let number = stream.map(|stream| stream.number);
        let is_absent =
            |leader: &Leader| number.is_none_or(|number| leader.draft.unborn.contains(&number) && !call.is_change());
        let awaits_offers = self.leader.as_mut().is_some_and(|it| it.awaits_offers(context.now.tick(), &self.peers));
        let awaits_account = matches!(call, Call::CreateStream(_) | Call::RestoreStream(_))
            && self.leader.is_some()
            && is_loading(context, account)
            && self.peers.voters().any(|(_, it)| !it.accounts.contains(&*account.name));
        let is_behind = self.leader.is_some()
            && call.at_home_of().is_none()
            && self.requests.delayed.put_off.contains_key(&passed.account);
        let is_early = awaits_offers || awaits_account || is_behind;
        let is_late = call.at_home_of().is_none() && call.is_change() && self.is_late(context, source);
        let is_ready = |leader: &Leader| !is_early && !self.succession.is_open(&leader.draft.directory, &self.peers);
        let is_taken = self.leader.as_ref().is_some_and(|leader| is_absent(leader) && is_ready(leader) && !is_late);
        if !is_taken {
            let error = error.unwrap_or(errors::UNAVAILABLE);
            // The server that will lead a stream has dropped the requests about it.
            let is_put_off = is_early && call.at_home_of().is_none() && !is_late;
            let is_unheard = |id: &ServerId| self.leader.is_none() && self.peers.hello(*id).is_none();
            let unheard = self.founding.others().iter().copied().filter(is_unheard).collect();
            let refusal = Refusal { error, unheard, is_put_off, ..Refusal::new(requester, source, passed) };
            self.requests.delayed.push(context, refusal);
        }
        is_taken
    }

    /// The request may have waited, and the lead may be lost since.
    pub(in crate::jetstream) fn decide(&mut self, context: &mut MetaContext<'_>, call: Call<'_>, passed: Passed<'_>) {
        let Some(account) = context.server.accounts.get(passed.account) else { return };
        let requester = Requester::of(passed.account, passed.reply, &call);
        let Some(leader) = self.leader.as_mut().filter(|it| !self.succession.is_open(&it.draft.directory, &self.peers))
        else {
            return context.refuse(&requester, &errors::UNAVAILABLE);
        };
        if !leader.draft.has_room() || !self.pending_requests.has_room() {
            return context.refuse(&requester, &errors::TOO_MANY_REQUESTS);
        }
        let (catalog, mut session) = leader.split(context, &self.peers);
        session.client_cluster = str::from_utf8(passed.cluster).ok().filter(|name| !name.is_empty());
        match call {
            _ if call.at_home_of().is_some() => session.refuse(&requester, &errors::STREAM_NOT_FOUND),
            Call::Peers { action, stream } => {
                if let Err(error) =
                    session.change_peers(catalog, action, (&account.name, stream), &requester, passed.payload)
                {
                    session.refuse(&requester, &error);
                }
            }
            _ => catalog.request(&mut session, call, requester, passed.payload),
        }
    }

    /// Whether a request may have been sent before this server was elected in the meta group.
    pub(super) fn is_late(&self, context: &MetaContext<'_>, source: Source) -> bool {
        context.server.fences.may_predate(source, || self.requests.fence)
    }

    /// Whether this server answers what no stream's leader does.
    pub(super) fn answers_for_all(&self, context: &MetaContext<'_>) -> bool {
        let me = self.peers.me;
        if self.leader.is_some() || context.server.membership.mode == Mode::Standalone {
            return true;
        }
        let may_serve = |standing: &Standing| matches!(standing, Standing::Outside { may_serve_alone: true, .. });
        let serving = self.peers.hellos().filter(|(_, hello)| may_serve(&hello.standing)).map(|(id, _)| id);
        // Where two might serve alone, neither does.
        let is_served = self.peers.cluster.is_none() && matches!(serving.collect::<Vec<_>>()[..], [id] if id != me);
        // An observer gets only the requests of the accounts that it shares.
        let rank = |id| (self.peers.is_observer(id), id);
        !is_served && self.peers.hellos().all(|(id, hello)| id == me || rank(id) > rank(me) && !hello.is_meta_leader)
    }
}
