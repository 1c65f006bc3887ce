//! Mapped subjects, and messages that leave their account: imported streams, requests to imported services and their
//! answers.
//!
//! All of it happens on the publisher's shard, which knows every account's interest on every shard, so a message takes
//! one hop here as everywhere. A message of an account that shares nothing with others never comes here.
//!
//! A request to an imported service gets a reply subject of this shard, `_R_.<server>.<shard><id>`.
//! Whoever answers publishes to it in the service's account; that goes to this shard, wherever it was published,
//! and from here to the reply subject that the asking client gave.
//!
//! Between servers a request crosses where it enters the cluster, and a stream where it is delivered: routes and
//! gateways carry both in the exporting account.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::{SmallVec, smallvec};

use super::account::Destinations;
use super::deliver::{Publisher, Spread, Status, Transit, pick};
use super::latency::is_measured;
use super::system_requests::{is_system_only, moves_own_stream};
use super::traced::headers::rewritten;
use crate::auth::accounts::crossings::{JETSTREAM_REQUESTS, SYSTEM_REQUESTS, ServiceCrossing};
use crate::auth::{AccessTable, AccountNo, UserInfo};
use crate::base::server_id::digit;
use crate::config::access::exports::ResponseType;
use crate::shard::io::Io;
use crate::shard::links::batch::{INLINE_BODY_MAX, MessageFlags};
use crate::shard::neighbours::delivery::Recipient;
use crate::shard::neighbours::descriptor::{Provenance, Side};
use crate::shard::neighbours::replies::without_prefix;
use crate::shard::rules::{Rule, broken};
use crate::shard::service::purpose::{ApiSubject, is_pull};
use crate::shard::service::{Purpose, ReturnPath, Source, UsedImport};
use crate::shard::{Config, Local, Router, Shard};
use crate::wire::cluster::ACKS;
use crate::wire::headers::header_value;
use crate::wire::message::{self, Message, Tail};

/// Answers that a shard waits for at once; the oldest requests are forgotten beyond that.
const AWAITED_MAX: usize = 1 << 20;
/// Entries for requests that have had their answer, at most as many as for others and so many more.
const EXPIRY_SLACK: usize = 1024;
/// Traces whose events a shard takes back from other accounts at once; the oldest are forgotten beyond that.
const TRACES_MAX: usize = 16 << 10;
/// Services that lead on to another service, at most.
const CHAIN_MAX: usize = 16;
/// How often services pass one request on, beside once to each account. Each service may lead to several, so the length of
/// a chain does not bound that.
const PASSES_MAX: usize = 256;
/// Imports under one subject that lead to an account to which an earlier one has led. Each copies the request.
const REPEATS_MAX: usize = 16;
/// Bytes that a mapping may add to a subject. Its destination can repeat a token thousands of times.
const GROWTH_MAX: usize = 64 << 10;
/// Is set in the ids under which other servers send the events of a trace.
const FOR_EVENTS: u64 = 2;
/// Begins the reply subjects of requests to imported services.
pub(crate) const ANSWER_PREFIX: &[u8] = b"_R_.";
/// Ends the reply subjects of the messages of a fast batch.
const FAST_BATCH_SUFFIX: &[u8] = b".$FI";
/// Begins the headers of a status that only says that the answer is still to come.
const HEARTBEAT: &[u8] = b"NATS/1.0 100";
/// Characters of a tag: four that name the server and a dot, then two that name the shard.
const SERVER_BYTES: usize = 5;
const TAG_BYTES: usize = SERVER_BYTES + 2;

/// The answers that a shard waits for.
#[derive(Debug, Default)]
pub(crate) struct Awaited {
    tag: [u8; TAG_BYTES],
    by_id: HashMap<u64, PendingRequest, foldhash::fast::RandomState>,
    /// Ids by the time they expire, as long as all wait equally long; others are forgotten when their turn comes.
    expiry: VecDeque<(u64, u64)>,
    /// The latest ids that stand for traces. No answer ends those, and they must not crowd out requests.
    traces: VecDeque<u64>,
    /// Those of another shard, while its batch is handled.
    pub(super) sibling_paths: HashMap<(AccountNo, Vec<u8>), ReturnPath>,
}

#[derive(Debug)]
struct PendingRequest {
    /// Account that is to answer.
    answering: AccountNo,
    /// Account that has asked, and where it wants the answer.
    asking: AccountNo,
    reply: Box<[u8]>,
    response: ResponseType,
    service: Asked,
    /// Nanoseconds of the shared clock.
    expires: u64,
    /// Each answer that is not the last renews `expires` by so much.
    timeout_ns: u64,
}

impl PendingRequest {
    #[inline]
    fn new(now: u64, asking: AccountNo, reply: &[u8], service: &ServiceCrossing) -> Self {
        let timeout_ns = u64::try_from(service.response_time.as_nanos()).unwrap_or(u64::MAX);
        let (answering, response, expires) = (service.to, service.response, now.saturating_add(timeout_ns));
        let service = Asked { exported: service.exported.clone(), share: service.share, sent: None };
        Self { answering, asking, reply: reply.into(), response, service, expires, timeout_ns }
    }
}

/// The service that a request was for.
#[derive(Clone, Debug, Default)]
struct Asked {
    /// The subject under which the answering account exports it; empty if it is no service.
    exported: Arc<str>,
    /// Each side may see who the other one is.
    share: bool,
    /// The subject as the client has sent it, if it was renamed for JetStream: a status 503 of that names the new one.
    sent: Option<Arc<[u8]>>,
}

impl Awaited {
    /// `server` is the same on all shards of a server.
    pub(crate) fn new(server: [u8; 4], shard: u16) -> Self {
        let mut tag = [b'.'; TAG_BYTES];
        tag[..4].copy_from_slice(&server);
        tag[SERVER_BYTES..].copy_from_slice(&[digit(u64::from(shard) / 62), digit(u64::from(shard) % 62)]);
        Self { tag, ..Self::default() }
    }

    /// One token that names this shard among those of all servers.
    pub(super) fn token(&self) -> Vec<u8> {
        self.tag.iter().copied().filter(|byte| *byte != b'.').collect()
    }

    /// Waits for an answer; gives the subject to send it to.
    fn add(&mut self, id: u64, now: u64, request: PendingRequest) -> Vec<u8> {
        while let Some(&(expires, oldest)) = self.expiry.front()
            && (expires <= now || self.by_id.len() >= AWAITED_MAX)
        {
            self.expiry.pop_front();
            match self.by_id.get(&oldest).filter(|request| request.expires > expires.max(now)) {
                Some(renewed) => self.expiry.push_back((renewed.expires, oldest)),
                None => _ = self.by_id.remove(&oldest),
            }
        }
        // Most have had their answer long before.
        if self.expiry.len() > 2 * self.by_id.len() + EXPIRY_SLACK {
            self.expiry.retain(|(_, id)| self.by_id.contains_key(id));
        }
        self.expiry.push_back((request.expires, id));
        self.by_id.insert(id, request);
        let mut subject = ANSWER_PREFIX.to_vec();
        subject.extend_from_slice(&self.tag);
        let mut rest = id;
        while rest > 0 {
            subject.push(digit(rest % 62));
            rest /= 62;
        }
        subject
    }

    /// Forgets the requests with streamed answers whose import a reload has removed. Each answer renews such a request, and
    /// a responder on another server cannot know that it should stop.
    pub(crate) fn forget_revoked(&mut self, before: &AccessTable, now: &AccessTable) {
        // Many requests share an import, and finding that takes a look at all of the account.
        let mut stays = HashMap::new();
        self.by_id.retain(|_, PendingRequest { asking, answering, response, service, .. }| {
            let has_import = |access: &AccessTable| access.has_service_import(*asking, *answering, &service.exported);
            // Built-in services are in neither table.
            *response == ResponseType::Single
                || *stays
                    .entry((*asking, *answering, service.exported.clone()))
                    .or_insert_with(|| has_import(now) || !has_import(before))
        });
    }

    /// Where answers on `reply` end; `None` unless this shard has issued that subject, or has just been told.
    pub(crate) fn return_path<'a>(&'a self, mut account: AccountNo, mut reply: &'a [u8]) -> Option<ReturnPath> {
        if !self.sibling_paths.is_empty()
            && let Some(path) = self.sibling_paths.get(&(account, reply.to_vec()))
        {
            return Some(path.clone());
        }
        let (mut imports, mut timeout_ns, mut is_single) = (Vec::new(), u64::MAX, false);
        while let Some((_, id)) = self.address(reply).filter(|_| imports.len() < CHAIN_MAX)
            && let Some(request) = self.by_id.get(&id).filter(|request| request.answering == account)
        {
            imports.push(UsedImport {
                importer: request.asking,
                exporter: account,
                exported: request.service.exported.to_string(),
            });
            timeout_ns = timeout_ns.min(request.timeout_ns);
            is_single |= request.response == ResponseType::Single;
            (account, reply) = (request.asking, &request.reply);
        }
        (!imports.is_empty()).then(|| ReturnPath { account, inbox: reply.into(), timeout_ns, is_single, imports })
    }

    /// Whether an answer on `subject` goes to a shard of this server.
    pub(crate) fn is_of_this_server(&self, subject: &[u8]) -> bool {
        self.address(subject).is_some()
    }

    /// The shard and the id that an answer on `subject` is for.
    pub(super) fn address(&self, subject: &[u8]) -> Option<(u16, u64)> {
        let rest = subject.strip_prefix(ANSWER_PREFIX)?;
        let (tag, rest) = rest.split_at_checked(TAG_BYTES)?;
        let rest = if is_measured(subject) { rest.split(|byte| *byte == b'.').next()? } else { rest };
        let id = Some(rest).filter(|id| !id.is_empty() && tag[..SERVER_BYTES] == self.tag[..SERVER_BYTES])?;
        let shard = value(tag[SERVER_BYTES])? * 62 + value(tag[SERVER_BYTES + 1])?;
        let number = |sum: u64, byte: &u8| sum.checked_mul(62)?.checked_add(value(*byte)?);
        Some((u16::try_from(shard).ok()?, id.iter().rev().try_fold(0, number)?))
    }
}

/// The inverse of [`digit`].
fn value(digit: u8) -> Option<u64> {
    Some(u64::from(match digit {
        b'0'..=b'9' => digit - b'0',
        b'A'..=b'Z' => digit - b'A' + 10,
        b'a'..=b'z' => digit - b'a' + 36,
        _ => return None,
    }))
}

/// Who asks, as a service sees it: the value of the header field `Nats-Request-Info`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct RequestInfo {
    #[serde(skip_serializing_if = "Option::is_none")]
    start: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    host: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<u64>,
    acc: String,
    /// The account whose service has passed the request on.
    #[serde(skip_serializing_if = "Option::is_none")]
    svc: Option<String>,
    #[serde(flatten)]
    user: UserInfo,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lang: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ver: Option<String>,
    /// Nanoseconds; 0 if it is not known.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) rtt: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    server: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<Cow<'static, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    client_type: Option<Cow<'static, str>>,
    /// The first reply subject of a message of a fast batch, which says its place there.
    #[serde(skip_serializing_if = "Option::is_none")]
    reply: Option<String>,
}

impl RequestInfo {
    /// What the other side is told without `share`.
    pub(super) fn unshared(self) -> Self {
        Self { acc: self.acc, rtt: self.rtt, ..Self::default() }
    }

    /// Whether it is a connection to another server.
    pub(super) fn is_link(&self) -> bool {
        self.kind.is_some() && self.client_type.is_none()
    }
}

/// The reply subject that its publisher has given a message of a fast batch, without the suffix; `None` for other messages.
#[inline]
pub(crate) fn fast_batch_reply<'a>(reply: &'a [u8], headers: &[u8]) -> Option<Cow<'a, [u8]>> {
    reply.strip_suffix(FAST_BATCH_SUFFIX).map(Cow::Borrowed).or_else(|| {
        let is_imported = !headers.is_empty() && without_prefix(reply).starts_with(ANSWER_PREFIX);
        let info = is_imported.then(|| header_value(headers, "Nats-Request-Info"))??;
        // Most imported publishes are in no batch, and need not be parsed.
        memchr::memmem::find(info, FAST_BATCH_SUFFIX)?;
        let requester: RequestInfo = serde_json::from_slice(info).ok()?;
        Some(requester.reply?.as_bytes().strip_suffix(FAST_BATCH_SUFFIX)?.to_vec().into())
    })
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// On whose behalf a service is asked.
#[derive(Clone, Copy)]
enum Caller<'a> {
    /// A client of the account that imports the service.
    Client,
    /// Somebody whose request another service has passed on.
    Passed(&'a RequestInfo),
    /// Whoever answers a request to `service` of account `of`: where the answer is wanted there is a service again.
    Answer { by: Answerer<'a>, of: AccountNo, service: &'a Asked },
}

/// The way that a request has come. The configuration refuses most circles, but not those through mappings.
#[derive(Clone, Copy)]
struct Chain<'a> {
    /// Account and subject of the last service, and the way there.
    last: Option<(AccountNo, &'a [u8], &'a Chain<'a>)>,
    passes: &'a RefCell<Passes>,
}

/// How often a request has been passed on, on any way.
#[derive(Default)]
struct Passes {
    count: usize,
    /// The accounts that it has reached beyond [`PASSES_MAX`].
    beyond: BTreeSet<AccountNo>,
}

impl<'a> Chain<'a> {
    fn new(passes: &'a RefCell<Passes>) -> Self {
        Self { last: None, passes }
    }

    fn services(&self) -> impl Iterator<Item = (AccountNo, &'a [u8])> {
        std::iter::successors(self.last, |(_, _, before)| before.last).map(|(account, subject, _)| (account, subject))
    }

    /// Counts one more service, of account `to`, unless that is too many.
    fn may_go_on(&self, to: AccountNo) -> bool {
        match self.services().count() {
            0 => true,
            CHAIN_MAX.. => false,
            _ => {
                let passes = &mut *self.passes.borrow_mut();
                passes.count += 1;
                passes.count <= PASSES_MAX || passes.beyond.insert(to)
            }
        }
    }
}

/// Who gives an answer.
#[derive(Clone, Copy)]
pub(super) enum Answerer<'a> {
    /// The publisher, of this account.
    Here(AccountNo),
    /// A client of another shard: an [`RequestInfo`] with all that there is to say, as JSON. Empty if it was not thought to
    /// matter.
    Elsewhere(&'a [u8]),
}

/// One account that a message goes to, and under which name.
struct Leg {
    account: AccountNo,
    subject: Vec<u8>,
    destinations: Rc<Destinations>,
    /// Of an account that imports the message: it lets traces in.
    allows_trace: bool,
}

/// The queue groups that get a message on one leg.
#[derive(Default)]
struct Groups<'a> {
    here: SmallVec<[&'a [u8]; 2]>,
    remote: SmallVec<[Recipient<'a>; 2]>,
    /// Those without members on this server, or where the message may go from here.
    deserted: Vec<&'a [u8]>,
}

type Legs = SmallVec<[Leg; 2]>;

impl Shard {
    /// Sends a message to everybody who wants it, in whichever account.
    pub(crate) fn publish_across<I: Io>(&mut self, io: &mut I, transit: Transit<'_>, status: Status) -> Spread {
        let Transit { account, message, provenance, .. } = transit;
        let block;
        let mut message = *message;
        if let Tail::Joined(_) = message.tail
            && message.size() > INLINE_BODY_MAX
        {
            block = Bytes::copy_from_slice(message.body());
            message.tail = Tail::Shared { arguments: message.arguments(), body: &block };
        }
        let access = Arc::clone(&self.config.access);
        let mut legs: Legs = smallvec![self.router.leg(account, message.destination().to_vec())];
        if let Some(crossings) = &access.account(account).crossings {
            let streams = if broken(Rule::WideImport) {
                crossings.streams.values().collect()
            } else {
                crossings.streams.matching(message.destination())
            };
            for stream in streams {
                let subject = stream.carry(message.destination());
                let is_denied = is_system_only(&subject) && access.account(stream.to).is_system;
                if !is_denied && (stream.allows_trace || !self.local.tracer.is_only()) {
                    let leg = self.router.leg(stream.to, subject);
                    legs.push(Leg { allows_trace: stream.allows_trace, ..leg });
                }
            }
        }
        for leg in legs.iter_mut().filter(|_| provenance.is_for_groups_only) {
            leg.destinations = Rc::new(leg.destinations.groups_only());
        }
        let publisher = self.router.identify(&self.local, transit);
        let transit = Transit { publisher: &publisher, message: &message, ..transit };
        let mut spread = self.router.publish_on(&mut self.local, transit, &legs, status);
        if !matches!(provenance.from, Side::Route | Side::Gateway) && !provenance.is_for_groups_only {
            // A hub gives each server of the cluster its own copy, which goes neither to the others nor up again.
            let provenance = match *provenance {
                Provenance { from: from @ Side::Hub, origin, .. } => {
                    Provenance { from, origin, skips_hubs: self.local.cluster.name.is_some(), ..Provenance::OWN }
                }
                _ => Provenance::OWN,
            };
            // The server before this one may lack the import.
            let publisher = &Publisher { request: publisher.request.map(|id| id.relayed(false)), ..publisher };
            let (request, passes) = (Transit { publisher, provenance: &provenance, ..transit }, RefCell::default());
            spread += self.router.ask_services(&mut self.local, request, status, Caller::Client, Chain::new(&passes));
        }
        if message.destination().starts_with(ANSWER_PREFIX) {
            spread.taken += self.router.answer(&mut self.local, Answerer::Here(account), transit, 0);
        }
        // Not earlier: whoever gets the message must not be able to speak of it before it is on its way to all others.
        self.commit_large(io, self.router.siblings.all());
        spread
    }
}

impl Router {
    /// What a subject becomes in `account` before anything else is done with it; `None` if it stays.
    pub(crate) fn map(&mut self, local: &Local, account: AccountNo, subject: &[u8]) -> Option<Vec<u8>> {
        self.mapped(account, subject).inspect(|mapped| local.tracer.note_mapping(mapped))
    }

    /// The same, without a record in a trace.
    fn mapped(&mut self, account: AccountNo, subject: &[u8]) -> Option<Vec<u8>> {
        let mappings = self.config.access.account(account).mappings()?;
        let rng = &mut self.rng;
        let mapped = mappings.map(subject, &mut |below| rng.u32(..below))?;
        Some(if mapped.len() > subject.len() + GROWTH_MAX { Vec::new() } else { mapped })
    }

    /// Publishes in one account what has come from another one. Its streams do not carry that on.
    fn publish_in(&mut self, local: &mut Local, transit: Transit<'_>, status: Status) -> Spread {
        let leg = self.leg(transit.account, transit.message.destination().to_vec());
        self.publish_on(local, transit, &[leg], status)
    }

    fn leg(&mut self, account: AccountNo, subject: Vec<u8>) -> Leg {
        let destinations = self.accounts[account].destinations(&subject);
        Leg { account, subject, destinations, allows_trace: false }
    }

    /// The first leg is the account of the message; streams have brought it to the others.
    fn publish_on(&mut self, local: &mut Local, transit: Transit<'_>, legs: &[Leg], status: Status) -> Spread {
        let groups = self.assign_groups(local, transit, legs);
        let mut spread = Spread::default();
        for (n, (leg, groups)) in legs.iter().zip(&groups).enumerate() {
            let (account, message) = (leg.account, transit.message.redirected(&leg.subject));
            let provenance = &Provenance { is_imported: n > 0, ..*transit.provenance };
            let transit = Transit { account, message: &message, provenance, ..transit };
            if let Some(remote) = &leg.destinations.remote
                && self.send_back(local, transit, remote)
            {
                return Spread { taken: 1, sent: 0 };
            }
            let route = |router: &mut Self, local: &mut Local, message: &Message<'_>| {
                router.publish_on_leg(local, Transit { message, ..transit }, &leg.destinations, groups, status)
            };
            spread += if n > 0 && local.tracer.is_on() {
                self.trace_export(local, (leg.account, leg.allows_trace), &message, route)
            } else {
                route(self, local, &message)
            };
        }
        spread
    }

    #[inline]
    fn publish_on_leg(
        &mut self,
        local: &mut Local,
        transit: Transit<'_>,
        destinations: &Destinations,
        groups: &Groups<'_>,
        status: Status,
    ) -> Spread {
        let Transit { publisher, message, .. } = transit;
        let mut taken = 0;
        if let Some(remote) = &destinations.remote {
            taken += usize::from(self.publish_remote(local, transit, remote, &groups.remote));
            for name in &groups.deserted {
                self.pass_on(local, transit, destinations, name);
            }
        }
        taken += local.deliver_to_all(&destinations.plain, message, publisher);
        let (mut spread, _) =
            self.publish_to_groups_and_siblings(local, transit, destinations, Some(&groups.here), status);
        spread.taken += taken;
        spread
    }

    /// Members of a queue group in several accounts that share a stream are one group: one of them gets the message.
    fn assign_groups<'a>(
        &mut self,
        local: &mut Local,
        transit: Transit<'_>,
        legs: &'a [Leg],
    ) -> SmallVec<[Groups<'a>; 2]> {
        let Transit { publisher, message, provenance, .. } = transit;
        let mut assigned: SmallVec<[Groups<'a>; 2]> = legs.iter().map(|_| Groups::default()).collect();
        let here = legs.iter().flat_map(|leg| &leg.destinations.queues).map(|queue| &*queue.name);
        let remote = legs.iter().flat_map(|leg| &leg.destinations.remote).flat_map(|remote| &remote.groups);
        let mut names: SmallVec<[&[u8]; 4]> = here.chain(remote.map(|group| &*group.name)).collect();
        names.sort_unstable();
        names.dedup();
        for name in names.into_iter().filter(|name| provenance.is_for(name)) {
            let members = legs.iter().enumerate().filter_map(|(n, leg)| {
                let message = message.redirected(&leg.subject);
                let queue = leg.destinations.queue(name).filter(|queue| local.may_take(queue, &message, publisher))?;
                Some((n, queue.local.len() as u32 + queue.sibling_weight))
            });
            let members: SmallVec<[(usize, u32); 2]> = members.collect();
            let rivals = legs[0].destinations.remote.as_ref().and_then(|remote| remote.group(name));
            let rivals = rivals.map_or(0, |group| self.rivals(group, transit));
            let all = rivals + members.iter().map(|(_, weight)| u64::from(*weight)).sum::<u64>();
            if let Some(n) = pick(members, self.rng.u64(..all.max(1))) {
                assigned[n].here.push(name);
                continue;
            }
            let remote = legs.iter().enumerate().find_map(|(n, leg)| {
                let provenance = Provenance { is_imported: n > 0, ..*provenance };
                Some((n, leg.destinations.remote.as_ref()?.group(name)?.choose(&provenance, &mut self.rng)?))
            });
            if let Some((n, recipient)) = remote {
                assigned[n].remote.push(recipient);
            } else if provenance.queues.is_some()
                && legs.iter().all(|leg| {
                    leg.destinations.queue(name).is_none() && !self.accounts[leg.account].withholds(&leg.subject, name)
                })
            {
                assigned[0].deserted.push(name);
            } else {
                self.pass_on_refused(local, transit, &legs[0].destinations, name);
            }
        }
        assigned
    }

    /// Hands a request to the services that its account imports under its subject.
    fn ask_services(
        &mut self,
        local: &mut Local,
        transit: Transit<'_>,
        status: Status,
        caller: Caller<'_>,
        chain: Chain<'_>,
    ) -> Spread {
        let Transit { account, publisher, message, .. } = transit;
        let access = Arc::clone(&self.config.access);
        let facts = access.account(account);
        let mut spread = Spread::default();
        let imported = facts.crossings.as_ref().map(|crossings| crossings.services.matching(message.destination()));
        let mut imported = imported.unwrap_or_default();
        if imported.len() > REPEATS_MAX {
            let (mut reached, mut repeats) = (HashSet::new(), 0..REPEATS_MAX);
            imported.retain(|service| reached.insert(service.to) || repeats.next().is_some());
        }
        let built_in = if imported.is_empty() { self.built_in_service(local, transit, caller) } else { None };
        for service in imported.iter().copied().chain(&built_in).filter(|service| chain.may_go_on(service.to)) {
            let requester = match caller {
                // It would ask itself.
                Caller::Answer { of, service: answered, .. }
                    if (of, &answered.exported) == (service.to, &service.exported) =>
                {
                    continue;
                }
                Caller::Answer { by: Answerer::Here(from), service: answered, .. } => {
                    local.requester(publisher, access.account(from).name.to_string(), answered.share)
                }
                Caller::Answer { by: Answerer::Elsewhere(said), of, service: answered } => {
                    match serde_json::from_slice::<RequestInfo>(said) {
                        Ok(requester) if answered.share => requester,
                        Ok(requester) => requester.unshared(),
                        Err(_) => RequestInfo { acc: access.account(of).name.to_string(), ..RequestInfo::default() },
                    }
                }
                Caller::Passed(first) => {
                    // Where only a later service may see who asks, it is told the server.
                    let server = service.share.then(|| self.config.info.server_name.clone());
                    let server = server.or_else(|| first.server.clone());
                    let cluster = local.cluster.name.clone().filter(|_| server.is_some());
                    RequestInfo { svc: Some(facts.name.to_string()), server, cluster, ..first.clone() }
                }
                Caller::Client => {
                    let reply =
                        str::from_utf8(message.reply()).ok().filter(|it| it.as_bytes().ends_with(FAST_BATCH_SUFFIX));
                    RequestInfo {
                        reply: reply.map(str::to_owned),
                        ..local.requester(publisher, facts.name.to_string(), service.share)
                    }
                }
            };
            let subject = service.carry(message.destination());
            let subject = self.mapped(service.to, &subject).unwrap_or(subject);
            // Only a server without JetStream has the built-in service.
            let is_denied = is_system_only(&subject)
                && access.account(service.to).is_system
                && !(built_in.is_some() && moves_own_stream(&subject, &facts.name));
            if is_denied || chain.services().any(|passed| passed == (service.to, &subject[..])) {
                continue;
            }
            let (id, mut reply) = self.await_answer(local.now, transit, service);
            if subject.starts_with(b"$JS.")
                && subject != message.destination()
                && let Some(request) = self.awaited.by_id.get_mut(&id)
            {
                request.service.sent = Some(message.destination().into());
            }
            // The server's own documents are not measured: one could cause the next, without end.
            let is_measured = service.latency.is_some()
                && !local.tracer.is_only()
                && (reply.is_some() || publisher.origin.purpose().is_none())
                && self.measure(local, (id, reply.as_mut()), (account, &requester), service, message);
            let request = Owned::request(message, reply.as_deref().unwrap_or_default(), &requester);
            let request = request.message(message.subject, message.to).redirected(&subject);
            let route = |router: &mut Self, local: &mut Local, request: &Message<'_>| {
                router.send_return_path(service.to, request);
                let transit = Transit { account: service.to, message: request, ..transit };
                let mut asked = router.publish_in(local, transit, status);
                let chain = Chain { last: Some((service.to, &subject, &chain)), ..chain };
                asked += router.ask_services(local, transit, status, Caller::Passed(&requester), chain);
                asked
            };
            let asked = if local.tracer.is_on() {
                self.trace_import(local, (account, message.destination()), service, &request, route)
            } else {
                route(self, local, &request)
            };
            if asked.is_nowhere() || local.tracer.is_only() {
                self.awaited.by_id.remove(&id);
                if is_measured {
                    self.measure_refusal(local, id);
                }
            }
            spread += asked;
        }
        spread
    }

    /// In a cluster, a pull request goes straight to the shard that leads its stream, which has to see when its client goes.
    fn send_return_path(&mut self, account: AccountNo, request: &Message<'_>) {
        if !is_pull(request.destination()) {
            return;
        }
        for pos in self.accounts[account].destinations(request.destination()).siblings.iter() {
            let path = self.awaited.return_path(account, request.reply());
            self.siblings.open(pos).return_paths.extend(path.map(|path| ((account, request.reply().to_vec()), path)));
        }
    }

    fn built_in_service(&mut self, local: &Local, request: Transit<'_>, caller: Caller<'_>) -> Option<ServiceCrossing> {
        let (account, subject) = (request.account, request.message.destination());
        let service =
            self.config.may_be_built_in(subject).then(|| self.config.access.system_service(account, subject))??;
        let is_served = if subject.starts_with(JETSTREAM_REQUESTS) {
            self.accounts[service.to].destinations(subject).remote.is_some()
        } else {
            // The other end of a leafnode connection has a system account of its own.
            let conn = request.publisher.here.and_then(|slot| local.conns.get(slot));
            matches!(caller, Caller::Client) && conn.is_some_and(|conn| conn.neighbour.is_none())
        };
        is_served.then_some(service)
    }

    /// The reply subject for a request that is passed on, if it has one. That of a consumer's message stays, here and
    /// in answers: clients read it, and use it more than once.
    fn await_answer(&mut self, now: u64, request: Transit<'_>, service: &ServiceCrossing) -> (u64, Option<Vec<u8>>) {
        let (asking, reply) = (request.account, request.message.reply());
        let id = self.request_id(asking, reply);
        if reply.is_empty() {
            return (id, None);
        }
        if reply.starts_with(ACKS) {
            return (id, Some(reply.to_vec()));
        }
        (id, Some(self.awaited.add(id, now, PendingRequest::new(now, asking, reply, service))))
    }

    /// The subject in the account of a service from which events of other servers get back to the `destination` of a
    /// trace.
    pub(super) fn await_events(
        &mut self,
        now: u64,
        asking: AccountNo,
        service: &ServiceCrossing,
        destination: &[u8],
    ) -> Vec<u8> {
        let id = self.request_id(asking, destination) | FOR_EVENTS;
        let Awaited { traces, by_id, .. } = &mut self.awaited;
        if traces.len() >= TRACES_MAX {
            traces.pop_front().and_then(|oldest| by_id.remove(&oldest));
        }
        traces.push_back(id);
        let request = PendingRequest::new(now, asking, destination, service);
        self.awaited.add(id, now, PendingRequest { response: ResponseType::Stream, ..request })
    }

    /// A number for a request of account `asking`. It is odd if the answer leads on to a service, which is told who has
    /// given it.
    fn request_id(&mut self, asking: AccountNo, reply: &[u8]) -> u64 {
        let leads_on = match self.awaited.address(reply) {
            Some((_, id)) => leads_on(id),
            None => {
                let crossings = self.config.access.account(asking).crossings.as_ref();
                crossings.is_some_and(|crossings| !crossings.services.matching(reply).is_empty())
            }
        };
        self.rng.u64(1..1 << 62) << 2 | u64::from(leads_on)
    }

    /// A message published to a reply subject of some shard: passes it on to who waits for it.
    pub(super) fn answer(&mut self, local: &mut Local, by: Answerer<'_>, transit: Transit<'_>, depth: usize) -> usize {
        let Transit { account, publisher, message, .. } = transit;
        // A leafnode may name one pending request as the reply subject of the next, and so build a chain of any length.
        if depth >= CHAIN_MAX {
            return 0;
        }
        let Some((shard, id)) = self.awaited.address(message.destination()) else { return 0 };
        // The service sees where events go, but may not publish in the account that asks.
        let is_link = |slot| local.conns.get(slot).is_some_and(|conn| conn.neighbour.is_some());
        if id & FOR_EVENTS != 0 && matches!(by, Answerer::Here(_)) && !publisher.here.is_some_and(is_link) {
            return 0;
        }
        if local.tracer.is_on() {
            // The account that asks has not shared its inbox, nor who listens there.
            return self.leave_trace(local, message, |router, local, message| {
                router.answer(local, by, Transit { message, ..transit }, depth)
            });
        }
        let is_measured = is_measured(message.destination());
        if shard != self.siblings.shard() {
            let Some(pos) = self.siblings.find(shard) else { return 0 };
            let flags = MessageFlags { answer: true, ..MessageFlags::default() };
            let said = match by {
                Answerer::Here(from) if leads_on(id) || is_measured => {
                    let name = self.config.access.account(from).name.to_string();
                    let requester = local.requester(publisher, name, true);
                    serde_json::to_vec(&requester).expect("plain strings and numbers always serialise")
                }
                Answerer::Here(_) => Vec::new(),
                Answerer::Elsewhere(said) => said.to_vec(),
            };
            let said = Some(&*said).filter(|said| !said.is_empty() && said.len() <= usize::from(u16::MAX));
            self.feed(local, publisher, pos.into());
            self.siblings.open(pos).push_message(account, publisher.origin, flags, said.into_iter(), message);
            return 1;
        }
        let now = local.now;
        let known = self.awaited.by_id.get_mut(&id);
        let Some(request) = known.filter(|request| request.answering == account && request.expires > now) else {
            return 0;
        };
        let (asking, reply, service) = (request.asking, request.reply.clone(), request.service.clone());
        let is_last = match request.response {
            ResponseType::Single => !message.body()[..message.header_bytes].starts_with(HEARTBEAT),
            // A consumer may deliver an empty message, which is no end mark.
            ResponseType::Stream | ResponseType::Chunked => message.size() == 0 && !message.reply().starts_with(ACKS),
        };
        if id & FOR_EVENTS == 0 {
            request.expires = now.saturating_add(request.timeout_ns);
        }
        if is_last {
            self.awaited.by_id.remove(&id);
            if is_measured {
                let responder = local.responder(by, account, publisher);
                self.measure_answer(local, id, responder);
            }
        }
        // An answer may ask back; that answer comes the other way.
        let back = (!message.reply().is_empty()).then(|| {
            if message.reply().starts_with(ACKS) {
                return message.reply().to_vec();
            }
            let expires = now.saturating_add(BACK_TIME);
            let (answering, reply) = (asking, message.reply().into());
            let (response, service) = (ResponseType::Single, Asked::default());
            let request =
                PendingRequest { answering, asking: account, reply, response, service, expires, timeout_ns: BACK_TIME };
            let id = self.request_id(account, message.reply());
            self.awaited.add(id, now, request)
        });
        let is_status = || {
            back.is_none()
                && message.header_bytes == message.size()
                && message.body().starts_with(message::NO_RESPONDERS)
        };
        let answer = match service.sent.as_deref().filter(|_| is_status()) {
            Some(sent) => Owned::no_responders(sent),
            None => Owned::renamed(message, back.as_deref().unwrap_or_default()),
        };
        let answer = answer.message(message.subject, message.to).redirected(&reply);
        // The requester chose the reply subject, and the responder has no rights in that account.
        let purpose = publisher.origin.purpose_in_cluster().filter(|purpose| *purpose == Purpose::Reply);
        let conn = purpose.unwrap_or(Purpose::Publication).slot();
        let unauthorised = &Publisher { origin: Source { shard: self.siblings.shard(), conn, cid: 0 }, ..*publisher };
        let publisher = if ApiSubject::of(&reply) == Some(ApiSubject::Request) { unauthorised } else { publisher };
        let onward = Transit::own(asking, publisher, &answer);
        let mut spread = self.publish_in(local, onward, Status::Unwanted);
        if answer.destination().starts_with(ANSWER_PREFIX) {
            // A service may have named the subject for events as the reply subject of a request of its own.
            if self.awaited.address(&reply).is_none_or(|(_, next)| next & FOR_EVENTS <= id & FOR_EVENTS) {
                spread.taken += self.answer(local, by, onward, depth + 1);
            }
        } else {
            let caller = Caller::Answer { by, of: account, service: &service };
            let request = Transit { publisher: unauthorised, ..onward };
            spread += self.ask_services(local, request, Status::Unwanted, caller, Chain::new(&RefCell::default()));
        }
        self.after_deliveries(local);
        spread.taken + spread.sent
    }
}

impl Local {
    /// What an advisory says of a connection of this shard, as JSON: all but its JWT, or little if it has gone.
    pub(crate) fn described(&self, account: AccountNo, source: Source) -> Vec<u8> {
        let here = self.conns.get(source.conn).filter(|conn| conn.cid == source.cid).map(|_| source.conn);
        let acc = self.config.access.account(account).name.to_string();
        let mut requester = self.requester(&Publisher::new(source, here), acc, true);
        requester.user.jwt = None;
        // The client chooses these, and they go to other servers with each of its requests.
        for text in [&mut requester.name, &mut requester.lang, &mut requester.ver].into_iter().flatten() {
            const CHARS_MAX: usize = 256;
            text.truncate(text.char_indices().nth(CHARS_MAX).map_or(text.len(), |(end, _)| end));
        }
        serde_json::to_vec(&requester).expect("plain strings and numbers always serialise")
    }

    pub(super) fn requester(&self, publisher: &Publisher, acc: String, share: bool) -> RequestInfo {
        let mut requester = RequestInfo { acc, ..RequestInfo::default() };
        let Some(conn) = publisher.here.and_then(|slot| self.conns.get(slot)) else { return requester };
        requester.rtt = conn.pings.rtt;
        if share {
            let identity = conn.login.identity.as_deref().cloned().unwrap_or_default();
            let given = |text: String| Some(text).filter(|text| !text.is_empty());
            requester.start = Some(crate::base::clock::timestamp(conn.socket.start.label));
            requester.host = Some(conn.socket.peer.ip().to_canonical().to_string());
            requester.id = Some(conn.cid);
            requester.user = conn.user_info();
            requester.name = given(identity.name);
            requester.lang = given(identity.lang);
            requester.ver = given(identity.version);
            requester.server = Some(self.config.info.server_name.clone());
            requester.cluster.clone_from(&self.cluster.name);
            requester.kind = Some(conn.role().name().into());
            requester.client_type = conn.neighbour.is_none().then(|| conn.socket.kind().protocol().into());
        }
        requester
    }

    /// Who has answered a request to a service of `account`, as far as that account may know.
    fn responder(&self, by: Answerer<'_>, account: AccountNo, publisher: &Publisher) -> RequestInfo {
        let name = |account| self.config.access.account(account).name.to_string();
        let responder = match by {
            Answerer::Here(from) => Some(self.requester(publisher, name(from), true)),
            Answerer::Elsewhere(said) => serde_json::from_slice::<RequestInfo>(said).ok(),
        };
        // In a chain of services it is a client of another account.
        let acc = name(account);
        responder.filter(|responder| responder.acc == acc).unwrap_or(RequestInfo { acc, ..RequestInfo::default() })
    }
}

impl Config {
    /// Whether a subject may be that of a service which accounts have without importing it.
    #[inline]
    pub(crate) fn may_be_built_in(&self, subject: &[u8]) -> bool {
        subject.starts_with(SYSTEM_REQUESTS) || !self.info.jetstream && subject.starts_with(JETSTREAM_REQUESTS)
    }
}

/// Whether the answer to the request of this number leads on to a service.
fn leads_on(id: u64) -> bool {
    id & 1 == 1
}

/// How long an answer to an answer is waited for, nanoseconds.
const BACK_TIME: u64 = 120_000_000_000;

/// A message whose arguments, and perhaps headers, are new.
pub(crate) struct Owned {
    /// ` [reply] sizes\r\n`, and the body unless that is in a block of its own.
    bytes: Vec<u8>,
    argument_bytes: usize,
    reply_bytes: usize,
    header_bytes: usize,
    block: Option<Bytes>,
}

impl Owned {
    /// The message with another reply.
    fn renamed(message: &Message<'_>, reply: &[u8]) -> Self {
        let block = match message.tail {
            Tail::Shared { body, .. } => Some(body.clone()),
            Tail::Joined(_) => None,
        };
        Self::new(message.header_bytes, message.body(), block, reply)
    }

    fn no_responders(subject: &[u8]) -> Self {
        let mut tail = Vec::new();
        let (header_bytes, argument_bytes) = message::push_no_responders(&mut tail, subject);
        Self::with_body(tail.split_off(argument_bytes), header_bytes, b"")
    }

    /// The message with another reply, and with a header field that says who asks.
    fn request(message: &Message<'_>, reply: &[u8], requester: &RequestInfo) -> Self {
        let write = |out: &mut Vec<u8>| {
            serde_json::to_writer(out, requester).expect("plain strings and numbers always serialise");
        };
        // A request that was passed on before has such a field already.
        let (body, header_bytes) = rewritten(message.body(), message.header_bytes, "Nats-Request-Info", Some(write));
        Self::with_body(body, header_bytes, reply)
    }

    /// `body` has headers, payload and CR LF; `reply` may be empty.
    pub(crate) fn with_body(body: Vec<u8>, header_bytes: usize, reply: &[u8]) -> Self {
        if body.len() > INLINE_BODY_MAX {
            let block = Bytes::from(body);
            return Self::new(header_bytes, &block.clone(), Some(block), reply);
        }
        Self::new(header_bytes, &body, None, reply)
    }

    fn new(header_bytes: usize, body: &[u8], block: Option<Bytes>, reply: &[u8]) -> Self {
        let (mut header_digits, mut size_digits) = (itoa::Buffer::new(), itoa::Buffer::new());
        let header_text = if header_bytes == 0 { "" } else { header_digits.format(header_bytes) };
        let size_text = size_digits.format(body.len() - 2);
        let mut bytes = Vec::with_capacity(64 + body.len());
        message::push_arguments(&mut bytes, reply, header_text.as_bytes(), size_text.as_bytes());
        let argument_bytes = bytes.len();
        if block.is_none() {
            bytes.extend_from_slice(body);
        }
        Self { bytes, argument_bytes, reply_bytes: reply.len(), header_bytes, block }
    }

    pub(crate) fn message<'a>(&'a self, subject: &'a [u8], to: &'a [u8]) -> Message<'a> {
        let Self { reply_bytes, header_bytes, argument_bytes, .. } = *self;
        let tail = match &self.block {
            None => Tail::Joined(&self.bytes),
            Some(body) => Tail::Shared { arguments: &self.bytes, body },
        };
        Message { subject, to, reply_bytes, header_bytes, argument_bytes, tail }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_find_their_request() {
        let mut awaited = Awaited::new(*b"aB3z", 63);
        for (n, id) in [1, 61, 62, u64::MAX].into_iter().enumerate() {
            let request = PendingRequest {
                answering: AccountNo(1),
                asking: AccountNo(2),
                reply: b"r".as_slice().into(),
                response: ResponseType::Single,
                service: Asked::default(),
                expires: 10,
                timeout_ns: 10,
            };
            let subject = awaited.add(id, 0, request);
            assert!(subject.starts_with(b"_R_.aB3z.11"), "{subject:?}");
            assert_eq!(awaited.address(&subject), Some((63, id)));
            assert_eq!(awaited.by_id.len(), n + 1);
        }
        for subject in ["_R_.aB3z.11", "_R_.xxxx.111", "_R_.aB3z", "_R_.aB3z.11!", "foo", "_R_.aB3z.11zzzzzzzzzzzzzzz"]
        {
            assert_eq!(awaited.address(subject.as_bytes()), None, "{subject}");
        }
        let late = PendingRequest {
            answering: AccountNo(1),
            asking: AccountNo(2),
            reply: b"r".as_slice().into(),
            response: ResponseType::Single,
            service: Asked::default(),
            expires: 30,
            timeout_ns: 10,
        };
        awaited.add(7, 20, late);
        assert_eq!(awaited.by_id.len(), 1, "who has waited too long is forgotten");
    }
}
