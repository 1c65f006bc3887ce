//! Service latency: how long the requests to an exported service take, published in the exporting account.
//!
//! The shard that passes a request through the import measures it, and ends its reply subject with `.<tag>.T`. If a
//! client of another server answers, that server has the other half of the measurement: it notes when a request with
//! such a reply subject arrives, and tells the time until the answer on `$SYS.LATENCY.M2.<tag>` in the system account.
//!
//! Requests that are not measured have no entry here. Documents wait for the next turn, so that none is published while
//! a message is routed.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use super::crossing::{ANSWER_PREFIX, RequestInfo};
use super::traced::headers::{fields, is_odd, is_sampled};
use crate::auth::AccountNo;
use crate::auth::accounts::crossings::ServiceCrossing;
use crate::base::clock::timestamp;
use crate::base::server_id::digit;
use crate::base::subject;
use crate::config::access::exports::Latency;
use crate::shard::connection::conn::Sub;
use crate::shard::io::Io;
use crate::shard::neighbours::replies::without_prefix;
use crate::shard::slots::{ConnSlot, SubSlot};
use crate::shard::{Local, Router, Shard};
use crate::wire::message::Message;

const HALVES: &[u8] = b"$SYS.LATENCY.M2.";
/// Ends the reply subject of a request that is measured.
const MARK: &[u8] = b".T";
/// Most requests that a shard measures at once; others pass unmeasured. Also the most arrivals that a server remembers.
const MEASURED_MAX: usize = 64 << 10;
/// Reply subjects that servers make are much shorter, and header fields of tracing systems too.
const REPLY_BYTES_MAX: usize = 128;
const HEADER_BYTES_MAX: usize = 2 << 10;
/// How long the other half is waited for behind the answer, nanoseconds. A leafnode sends none unless it shares the
/// system account.
const HALF_TIME: u64 = 1_000_000_000;
/// How often the requestor of an open measurement is looked for, nanoseconds.
const CHECK_TIME: u64 = 500_000_000;

/// Header fields by their names as Go's `net/http` spells them.
type Fields = BTreeMap<String, Vec<String>>;

/// The measurements of one shard.
#[derive(Debug, Default)]
pub(crate) struct Latencies {
    /// By the id of the request.
    open: HashMap<u64, Measurement, foldhash::fast::RandomState>,
    deadlines: BTreeSet<(u64, u64)>,
    /// To be published: account, subject, document.
    ready: Vec<(AccountNo, Vec<u8>, Vec<u8>)>,
    /// The subscription to the halves of other servers, and what has come for it.
    subscription: Option<SubSlot>,
    halves: Vec<Vec<u8>>,
}

/// A request that is measured.
#[derive(Debug)]
struct Measurement {
    exporter: AccountNo,
    settings: Arc<Latency>,
    /// What the service is told of who asks, and no more.
    requestor: RequestInfo,
    header: Fields,
    /// Where the requestor waits for the answer.
    inbox: (AccountNo, Box<[u8]>),
    /// When it came, by the calendar and in nanoseconds of the shared clock.
    start: SystemTime,
    started: u64,
    /// When it is looked at next, and when the service has timed out.
    deadline: u64,
    timeout: u64,
    /// The answer has come from another server: after how long, and over which link.
    relayed: Option<(u64, RequestInfo)>,
    half: Option<Box<Half>>,
}

/// What the responder's server has measured.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
struct Half {
    status: u16,
    responder: RequestInfo,
    /// Nanoseconds, without the responder's round trip.
    service: u64,
}

#[derive(Deserialize, Serialize)]
struct HalfDocument {
    account: String,
    req_id: String,
    m2: Box<Half>,
}

/// How a request has ended.
enum Ending {
    /// After so many nanoseconds.
    Answered(u64, Box<Half>),
    NoReplySubject,
    RequestorGone,
    NoResponder,
    TimedOut,
}

#[derive(Serialize)]
struct Document<'a> {
    r#type: &'static str,
    id: String,
    timestamp: String,
    status: u16,
    #[serde(skip_serializing_if = "str::is_empty")]
    description: &'static str,
    requestor: &'a RequestInfo,
    #[serde(skip_serializing_if = "Option::is_none")]
    responder: Option<&'a RequestInfo>,
    #[serde(skip_serializing_if = "Fields::is_empty")]
    header: &'a Fields,
    start: String,
    service: u64,
    system: u64,
    total: u64,
}

/// When the requests that other servers measure have come, by account and reply subject. All shards share it, since the
/// responder may be on any.
#[derive(Debug, Default)]
pub(crate) struct Arrivals(Mutex<(HashMap<Inbox, u64>, VecDeque<Inbox>)>);

type Inbox = (AccountNo, Arc<[u8]>);

impl Arrivals {
    /// Notes a request of another server, if that measures it.
    #[inline]
    pub(crate) fn note(&self, account: AccountNo, reply: &[u8], now: u64) {
        if !is_measured(reply) || reply.len() > REPLY_BYTES_MAX || !subject::is_valid_literal(reply) {
            return;
        }
        let (times, order) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        while order.len() >= MEASURED_MAX || order.front().is_some_and(|oldest| !times.contains_key(oldest)) {
            order.pop_front().and_then(|oldest| times.remove(&oldest));
        }
        let inbox = (account, Arc::from(reply));
        order.push_back(inbox.clone());
        times.insert(inbox, now);
    }

    fn take(&self, account: AccountNo, reply: &[u8]) -> Option<u64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).0.remove(&(account, Arc::from(reply)))
    }
}

/// Whether a subject is that for the answer to a measured request.
#[inline]
pub(crate) fn is_measured(reply: &[u8]) -> bool {
    reply.starts_with(ANSWER_PREFIX) && reply.ends_with(MARK)
}

impl Latencies {
    /// Takes a message for the subscription in `slot`, if that is the one to the halves of other servers.
    pub(super) fn take_half(&mut self, slot: SubSlot, message: &Message<'_>) -> bool {
        let is_half = self.subscription == Some(slot);
        if is_half {
            self.halves.push(message.body()[message.header_bytes..message.size()].to_vec());
        }
        is_half
    }

    /// When [`Shard::report_latencies`] has something to do.
    #[inline]
    pub(crate) fn due_at(&self, now: u64) -> Option<u64> {
        if self.ready.is_empty() && self.halves.is_empty() {
            self.deadlines.first().map(|(at, _)| *at)
        } else {
            Some(now)
        }
    }

    fn keep(&mut self, id: u64, measurement: Measurement) {
        self.deadlines.insert((measurement.deadline, id));
        self.open.insert(id, measurement);
    }

    fn take(&mut self, id: u64) -> Option<Measurement> {
        let measurement = self.open.remove(&id)?;
        self.deadlines.remove(&(measurement.deadline, id));
        Some(measurement)
    }
}

impl Shard {
    /// Joins halves, ends the measurements whose time is up, and publishes what is complete.
    #[cold]
    pub(crate) fn report_latencies<I: Io>(&mut self, io: &mut I) {
        for document in std::mem::take(&mut self.local.latencies.halves) {
            if let Ok(document) = serde_json::from_slice(&document) {
                self.router.join_half(&mut self.local, document);
            }
        }
        while let Some(&(_, id)) = self.local.latencies.deadlines.first().filter(|(at, _)| *at <= self.local.now) {
            let mut measurement = self.local.latencies.take(id).expect("each deadline has its measurement");
            let ending = match measurement.relayed.take() {
                Some((elapsed, link)) => Ending::Answered(elapsed, Half::new(link, elapsed)),
                None if self.router.is_requestor_gone(&measurement) => Ending::RequestorGone,
                None if measurement.timeout <= self.local.now => Ending::TimedOut,
                None => {
                    measurement.deadline = measurement.timeout.min(self.local.now + CHECK_TIME);
                    self.local.latencies.keep(id, measurement);
                    continue;
                }
            };
            self.router.conclude(&mut self.local, &measurement, &ending);
        }
        for (account, subject, document) in std::mem::take(&mut self.local.latencies.ready) {
            self.publish_event(io, (account, &subject), b"", &document);
        }
    }
}

impl Router {
    /// Subscribes to the halves of other servers, for good, once an account imports a measured service. At the first
    /// request it would be too late: the interest takes another route than the request.
    pub(crate) fn listen_for_latencies(&mut self, local: &mut Local) {
        let access = &self.config.access;
        let is_new = self.config.has_other_servers && local.latencies.subscription.is_none();
        let Some(system) = access.system_account().filter(|_| is_new) else { return };
        let crossings = access.accounts().values().filter_map(|account| account.crossings.as_ref());
        if crossings.flat_map(|crossings| crossings.services.values()).any(|service| service.latency.is_some()) {
            let subject = [HALVES, &self.awaited.token()].concat();
            let slot = local.subs.insert(Sub::of_server(ConnSlot::SYSTEM, &subject));
            self.accounts[system].subscribe(&subject, None, slot);
            local.latencies.subscription = Some(slot);
        }
    }

    /// Begins to measure the request of this `id`, if it is among the samples, and marks the `reply` subject that the
    /// service gets. `true` if it is measured until it is answered.
    #[inline(never)]
    pub(super) fn measure(
        &mut self,
        local: &mut Local,
        (id, reply): (u64, Option<&mut Vec<u8>>),
        (asking, requestor): (AccountNo, &RequestInfo),
        service: &ServiceCrossing,
        message: &Message<'_>,
    ) -> bool {
        let has_room = local.latencies.open.len() < MEASURED_MAX;
        let Some(settings) = service.latency.as_ref().filter(|_| has_room) else { return false };
        let is_drawn = settings.sampling.is_some_and(|percent| self.rng.u8(..100) < percent);
        let header = if is_drawn { Some(Fields::new()) } else { sampled_by(&message.body()[..message.header_bytes]) };
        let Some(header) = header else { return false };
        let timeout = local.now.saturating_add(crate::shard::nanos(service.response_time));
        let measurement = Measurement {
            exporter: service.to,
            settings: settings.clone(),
            requestor: requestor.clone(),
            header,
            inbox: (asking, message.reply().into()),
            start: SystemTime::now(),
            started: local.now,
            deadline: timeout.min(local.now + CHECK_TIME),
            timeout,
            relayed: None,
            half: None,
        };
        match reply {
            Some(reply) if reply.starts_with(ANSWER_PREFIX) => {
                reply.extend([b".", &*self.awaited.token(), MARK].concat());
                local.latencies.keep(id, measurement);
                return true;
            }
            // A consumer's delivery, which keeps its reply subject.
            Some(_) => {}
            None => self.conclude(local, &measurement, &Ending::NoReplySubject),
        }
        false
    }

    /// Nobody has taken the measured request of this id.
    pub(super) fn measure_refusal(&mut self, local: &mut Local, id: u64) {
        if let Some(measurement) = local.latencies.take(id) {
            self.conclude(local, &measurement, &Ending::NoResponder);
        }
    }

    /// The request of this id has been answered by a client, or through a link to another server.
    pub(super) fn measure_answer(&mut self, local: &mut Local, id: u64, responder: RequestInfo) {
        let Some(mut measurement) = local.latencies.take(id) else { return };
        let elapsed = local.now.saturating_sub(measurement.started);
        let ending = if self.is_requestor_gone(&measurement) {
            Ending::RequestorGone
        } else if !responder.is_link() {
            Ending::Answered(elapsed, Half::new(responder, elapsed))
        } else if let Some(half) = measurement.half.take() {
            Ending::Answered(elapsed, half)
        } else {
            (measurement.relayed, measurement.deadline) =
                (Some((elapsed, responder.unshared())), local.now + HALF_TIME);
            return local.latencies.keep(id, measurement);
        };
        self.conclude(local, &measurement, &ending);
    }

    /// A client publishes to the reply subject of a measured request: if another server measures, it gets this half.
    #[cold]
    pub(crate) fn measure_for_other(&mut self, local: &mut Local, slot: ConnSlot, reply: &[u8]) {
        let account = local.conns[slot].account;
        let Some(arrived) = local.shared.arrivals.take(account, reply) else { return };
        let Some(system) = self.config.access.system_account() else { return };
        let tag = reply.rsplit(|byte| *byte == b'.').nth(1).unwrap_or_default();
        let name = self.config.access.account(account).name.to_string();
        let responder = local.requester(&self.publisher(local, slot), name.clone(), true);
        let m2 = Half::new(responder, local.now.saturating_sub(arrived));
        let document = HalfDocument { account: name, req_id: String::from_utf8_lossy(reply).into_owned(), m2 };
        let document = serde_json::to_vec(&document).expect("plain strings and numbers always serialise");
        local.latencies.ready.push((system, [HALVES, tag].concat(), document));
    }

    fn join_half(&mut self, local: &mut Local, HalfDocument { account, req_id, m2 }: HalfDocument) {
        let Some((_, id)) = self.awaited.address(without_prefix(req_id.as_bytes())) else { return };
        let Some(mut measurement) = local.latencies.take(id) else { return };
        if *self.config.access.account(measurement.exporter).name == account {
            if let Some((elapsed, _)) = measurement.relayed {
                return self.conclude(local, &measurement, &Ending::Answered(elapsed, m2));
            }
            measurement.half = Some(m2);
        }
        local.latencies.keep(id, measurement);
    }

    fn is_requestor_gone(&mut self, Measurement { inbox: (account, reply), .. }: &Measurement) -> bool {
        !reply.starts_with(ANSWER_PREFIX)
            && self.accounts[*account].destinations(reply).is_empty()
            && !crate::shard::service::interest::imports_service(&self.config.access, *account, reply)
    }

    fn conclude(&mut self, local: &mut Local, measurement: &Measurement, ending: &Ending) {
        let Measurement { exporter, settings, requestor, header, start, .. } = measurement;
        let (status, description) = match ending {
            Ending::Answered(..) => (200, ""),
            Ending::NoReplySubject => (400, "Bad Request"),
            Ending::RequestorGone => (408, "Request Timeout"),
            Ending::NoResponder => (503, "Service Unavailable"),
            Ending::TimedOut => (504, "Service Timeout"),
        };
        let mut document = Document {
            r#type: "io.nats.server.metric.v1.service_latency",
            id: (0..22).map(|_| char::from(digit(self.rng.u64(..)))).collect(),
            timestamp: timestamp(SystemTime::now()),
            status,
            description,
            requestor,
            responder: None,
            header,
            start: timestamp(start.checked_sub(Duration::from_nanos(requestor.rtt)).unwrap_or(*start)),
            service: 0,
            system: 0,
            total: 0,
        };
        if let Ending::Answered(elapsed, half) = ending {
            let Half { responder, service, .. } = &**half;
            (document.responder, document.service) = (Some(responder), *service);
            document.system = elapsed.saturating_sub(service.saturating_add(responder.rtt));
            document.total = elapsed.saturating_add(requestor.rtt);
        }
        // A leafnode closes its connection for a message above the limit, and escapes make headers longer.
        let max_payload = self.config.max_payload_of(*exporter);
        let no_header = Fields::new();
        let fitting = [header, &no_header].into_iter().find_map(|header| {
            document.header = header;
            let text = serde_json::to_vec(&document).expect("plain strings and numbers always serialise");
            (text.len() <= max_payload).then_some(text)
        });
        let subject = || settings.subject.as_bytes().to_vec();
        local.latencies.ready.extend(fitting.map(|document| (*exporter, subject(), document)));
    }
}

impl Half {
    /// Of a responder whose answer has come so many nanoseconds after the request.
    fn new(responder: RequestInfo, elapsed: u64) -> Box<Self> {
        Box::new(Self { status: 200, service: elapsed.saturating_sub(responder.rtt), responder })
    }
}

/// The fields by which Jaeger, Zipkin or W3C Trace Context mark a request as sampled, if one does.
fn sampled_by(headers: &[u8]) -> Option<Fields> {
    let value = |wanted: &str| fields(headers).find(|(name, _)| name.eq_ignore_ascii_case(wanted.as_bytes()));
    let value = |wanted| value(wanted).map(|(_, value)| value);
    let (is_sampled, prefixes): (bool, &[&str]) = if let Some(id) = value("Uber-Trace-Id") {
        (id.split(|byte| *byte == b':').nth(3).is_some_and(is_odd), &["Uber-Trace-Id", "Uberctx-"])
    } else if let Some(decision) = value("X-B3-Sampled").filter(|decision| matches!(decision, [b'0' | b'1'])) {
        (decision == b"1", &["X-B3-"])
    } else if value("X-B3-TraceId").is_some() {
        (true, &["X-B3-"])
    } else if let Some(b3) = value("B3") {
        (b3 != b"0" && b3.split(|byte| *byte == b'-').nth(2) != Some(b"0"), &["B3"])
    } else {
        (is_sampled(value("Traceparent")?), &["Traceparent", "Tracestate"])
    };
    let (mut copied, mut bytes) = (Fields::new(), 0);
    for (name, value) in fields(headers).filter(|_| is_sampled) {
        let name = canonical(name);
        if prefixes.iter().any(|prefix| name == *prefix || prefix.ends_with('-') && name.starts_with(prefix)) {
            bytes += name.len() + value.len();
            if bytes <= HEADER_BYTES_MAX {
                copied.entry(name).or_default().push(String::from_utf8_lossy(value).into_owned());
            }
        }
    }
    is_sampled.then_some(copied)
}

/// Capitals at the beginning and behind hyphens, and nowhere else.
fn canonical(name: &[u8]) -> String {
    let mut name = name.to_ascii_lowercase();
    for word in name.split_mut(|byte| *byte == b'-') {
        word.iter_mut().take(1).for_each(u8::make_ascii_uppercase);
    }
    String::from_utf8_lossy(&name).into_owned()
}
