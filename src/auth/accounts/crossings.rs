//! What leaves an account: its mappings, the streams that others import from it, the services that it imports.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use super::mapping::{Mappings, Transform};
use crate::auth::AccountNo;
use crate::auth::access_table::AccountFacts;
use crate::base::subject::{PatternMap, has_wildcard, intersection, is_subset, matches};
use crate::config::access::accounts::{Account, TraceSettings};
use crate::config::access::exporters::{self, Exporter};
use crate::config::access::exports::{ExportKind, Import, ImportKind, Latency, ResponseType, Service};

/// How long answers of an imported service are waited for, unless the export says otherwise.
const RESPONSE_TIME: Duration = Duration::from_secs(120);
/// Begins the subjects of the services that every account imports from the system account.
pub(crate) const SYSTEM_REQUESTS: &[u8] = b"$SYS.REQ.";
/// Begins requests to JetStream, which nats-servers take from other servers in the system account.
pub(crate) const JETSTREAM_REQUESTS: &[u8] = b"$JS.API.";

/// Where messages that clients of one account publish go beside the account itself.
#[derive(Debug, Default)]
pub(crate) struct Crossings {
    /// Applied first.
    pub(crate) mappings: Mappings,
    /// Streams that other accounts import, by subject.
    pub(crate) streams: PatternMap<StreamCrossing>,
    /// Services that this account imports, by the subject here.
    pub(crate) services: PatternMap<ServiceCrossing>,
    /// Streams that this account imports: interest here is interest there.
    pub(crate) stream_imports: Vec<StreamImport>,
    /// Where the traces of messages with `traceparent` go.
    pub(crate) trace: Option<TraceSettings>,
}

/// Messages that another account gets.
#[derive(Debug)]
pub(crate) struct StreamCrossing {
    /// Number of the other account.
    pub(crate) to: AccountNo,
    pub(crate) import: StreamImport,
    /// Traces of messages go on in that account.
    pub(crate) allows_trace: bool,
}

/// The same, as the other account sees them.
#[derive(Clone, Debug)]
pub(crate) struct StreamImport {
    /// Number of the exporting account.
    pub(crate) from: AccountNo,
    /// Their subjects in the importing one.
    pattern: Box<[u8]>,
    local: Option<Transform>,
    is_literal: bool,
}

/// Requests that another account answers.
#[derive(Debug)]
pub(crate) struct ServiceCrossing {
    /// Number of the answering account.
    pub(crate) to: AccountNo,
    /// The subject under which that account exports it.
    pub(crate) exported: Arc<str>,
    /// Their subjects here.
    pattern: Box<[u8]>,
    /// From the subject there to the one here.
    local: Option<Transform>,
    /// How many answers there are.
    pub(crate) response: ResponseType,
    /// How long they are waited for.
    pub(crate) response_time: Duration,
    /// The service may see who asks.
    pub(crate) share: bool,
    /// Traces of requests go on in its account.
    pub(crate) allows_trace: bool,
    /// How its latency is measured.
    pub(crate) latency: Option<Arc<Latency>>,
}

impl Crossings {
    /// Of all accounts, by number. `cluster` is the one that the server is in.
    #[must_use]
    pub(crate) fn of_all(
        accounts: &[(AccountNo, Cow<'_, Account>)],
        cluster: Option<&str>,
    ) -> HashMap<AccountNo, Self> {
        let by_name = exporters::by_name(accounts.iter().map(|(_, account)| &**account));
        let numbers: HashMap<_, _> = accounts.iter().map(|(number, account)| (&*account.name, *number)).collect();
        let mut all: HashMap<AccountNo, Self> = HashMap::new();
        for &(here, ref account) in accounts {
            if !account.mappings.is_empty() {
                all.entry(here).or_default().mappings = Mappings::new(&account.mappings, cluster);
            }
            if account.trace.is_some() {
                all.entry(here).or_default().trace.clone_from(&account.trace);
            }
            for import in &account.imports {
                // The configuration names only accounts that there are, and exports that fit.
                let (Some(from), Some(exporter)) = (numbers.get(&*import.account), by_name.get(&*import.account))
                else {
                    continue;
                };
                let local = import.local.as_ref().map(|local| Transform::new(&import.subject, local));
                let pattern = import.local_pattern().as_bytes().into();
                match import.kind {
                    ImportKind::Stream { allow_trace } => {
                        let is_literal = !has_wildcard(import.subject.as_bytes());
                        let stream = StreamImport { from: *from, pattern, local, is_literal };
                        let stream = StreamCrossing { to: here, import: stream, allows_trace: allow_trace };
                        all.entry(here).or_default().stream_imports.push(stream.import.clone());
                        all.entry(*from).or_default().streams.push(import.subject.as_bytes(), stream);
                    }
                    ImportKind::Service { share } => {
                        let (exported, service) = service(exporter, import);
                        let service = ServiceCrossing {
                            to: *from,
                            exported,
                            pattern,
                            local,
                            response: service.response,
                            response_time: service.threshold.unwrap_or(RESPONSE_TIME),
                            share,
                            allows_trace: service.allow_trace,
                            latency: service.latency.map(Arc::new),
                        };
                        all.entry(here).or_default().services.push(import.local_pattern().as_bytes(), service);
                    }
                }
            }
        }
        all
    }

    /// The patterns of messages that become others here, whether or not anybody has subscribed to them.
    pub(crate) fn entrances(&self) -> impl Iterator<Item = &[u8]> {
        self.services.values().map(|service| &*service.pattern).chain(self.mappings.sources())
    }
}

/// The exported service that is imported, and its subject. Of several exports that cover the import the narrowest
/// decides, wherever it stands; of several for the same subject, the last one.
fn service(exporter: &Exporter<'_>, import: &Import) -> (Arc<str>, Service) {
    let is_within = |inner: &str, outer: &str| is_subset(inner.as_bytes(), outer.as_bytes());
    let services = exporter.exports.covering(&import.subject, false).filter_map(|(_, export)| match &export.kind {
        ExportKind::Service(service) => Some((export.subject.as_str(), service)),
        ExportKind::Stream => None,
    });
    let narrowest = services.reduce(|best, next| if is_within(next.0, best.0) { next } else { best });
    let (subject, service) = narrowest.map(|(subject, service)| (subject, service.clone())).unwrap_or_default();
    (subject.into(), service)
}

impl StreamCrossing {
    /// The subject in the other account of a message that crosses.
    #[must_use]
    pub(crate) fn carry(&self, subject: &[u8]) -> Vec<u8> {
        match &self.import.local {
            Some(local) => local.apply(subject, &mut |_| 0),
            None => subject.to_vec(),
        }
    }
}

impl StreamImport {
    /// Whether it is the import of a single subject.
    pub(crate) fn is_literal(&self) -> bool {
        self.is_literal
    }

    /// Whether it brings messages under this subject.
    pub(crate) fn brings(&self, subject: &[u8]) -> bool {
        matches(&self.pattern, subject)
    }

    /// The pattern in the exporting account of what a subscription to `pattern` gets of the stream, if it gets anything.
    #[must_use]
    pub(crate) fn upstream(&self, pattern: &[u8]) -> Option<Vec<u8>> {
        // In the name of a single subject, a wildcard is a token like any other.
        if self.is_literal && !matches(pattern, &self.pattern) {
            return None;
        }
        let part = intersection(pattern, &self.pattern)?;
        Some(self.local.as_ref().map(|local| local.invert(&part)).unwrap_or(part))
    }
}

impl ServiceCrossing {
    /// The service of the `system` account that the clients of an `account` reach under this subject.
    #[must_use]
    pub(crate) fn of_system(system: AccountNo, account: &AccountFacts, subject: &[u8]) -> Option<Self> {
        let name = &account.name;
        let (there, response) = match std::str::from_utf8(subject).ok()? {
            "$SYS.REQ.USER.INFO" => (format!("$SYS.REQ.USER.{name}.INFO"), ResponseType::Single),
            "$SYS.REQ.ACCOUNT.PING.CONNZ" | "$SYS.REQ.SERVER.PING.CONNZ" => {
                (format!("$SYS.REQ.ACCOUNT.{name}.CONNZ"), ResponseType::Stream)
            }
            "$SYS.REQ.ACCOUNT.PING.STATZ" => (format!("$SYS.REQ.ACCOUNT.{name}.STATZ"), ResponseType::Stream),
            // Streams and consumers listen to these in their own account.
            call if call.starts_with("$JS.API.DIRECT.GET.") || call.starts_with("$JS.API.CONSUMER.MSG.NEXT.") => {
                return None;
            }
            call if subject.starts_with(JETSTREAM_REQUESTS) && account.storage.is_some() => {
                (call.to_owned(), ResponseType::Single)
            }
            _ => return None,
        };
        let (pattern, local) = (subject.into(), (there.as_bytes() != subject).then(|| Transform::from_literal(&there)));
        Some(Self {
            to: system,
            exported: there.into(),
            pattern,
            local,
            response,
            response_time: RESPONSE_TIME,
            share: true,
            allows_trace: false,
            latency: None,
        })
    }

    /// The subject in the other account of a request that crosses.
    #[must_use]
    pub(crate) fn carry(&self, subject: &[u8]) -> Vec<u8> {
        match &self.local {
            Some(local) => local.invert(subject),
            None => subject.to_vec(),
        }
    }
}
