//! `/healthz`: whether clients can connect, what is stored can be stored, and there is a stream that somebody needs.
//!
//! In a JetStream cluster it also tells whether this server has caught up: with the meta group, and then with each of
//! its streams. A rolling update waits for that before it stops the next server.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;

use super::jsz::{self, Everything};
use crate::jetstream::cluster::ClusterSnapshot;
use crate::jetstream::report::{JetStreamSnapshot, JetStreamWant, LAGGING_MAX, Sought};
use crate::monitor::http::query::Query;
use crate::monitor::{Readiness, ServiceReport};
use crate::shard::snapshot::{Fault, ShardSnapshot, Want};

/// Parameters of `/healthz`. Those about JetStream change nothing while there is none, but bad ones are refused.
#[derive(Debug, Default)]
pub(crate) struct HealthzParams {
    details: bool,
    /// Accounts, streams and full disks do not matter: this is a readiness probe, and somebody has to get in to purge.
    only_server: bool,
    /// Nor do other servers and failing disks: this is a liveness probe, and a restart would not help.
    pub(crate) only_enabled: bool,
    /// Of a cluster, only the meta group matters.
    only_meta: bool,
    sought: Arc<Sought>,
}

/// An answer and its HTTP status, which the system account tells in one document.
#[derive(Debug, Serialize)]
pub(crate) struct Health {
    #[serde(rename = "status_code")]
    pub(crate) status: u16,
    #[serde(flatten)]
    pub(crate) body: HealthzBody,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct HealthzBody {
    status: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    errors: Vec<HealthzError>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
struct HealthzError {
    #[serde(rename = "type")]
    kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    account: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stream: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    consumer: Option<String>,
    error: String,
}

impl Health {
    /// What is wrong, or the first of it.
    pub(crate) fn reason(&self) -> Option<&str> {
        self.body.error.as_deref().or(self.body.errors.first().map(|first| &*first.error))
    }

    /// Adds what the operator should look at, which changes no status.
    pub(crate) fn with_warnings(mut self, warnings: Vec<String>) -> Self {
        self.body.warnings = warnings;
        self
    }

    /// Leaves the line in the log that a probe causes when it fails.
    pub(crate) fn logged(self) -> Self {
        if let Some(reason) = self.reason() {
            tracing::warn!("Healthcheck failed: {reason:?}");
        }
        self
    }
}

/// What is wrong.
pub(crate) struct Problem {
    http: u16,
    /// How bad it is, unless details are wanted.
    status: &'static str,
    error: HealthzError,
}

impl Problem {
    fn new((http, kind): (u16, &'static str), error: impl Into<String>) -> Self {
        let error = HealthzError { kind, account: None, stream: None, consumer: None, error: error.into() };
        Self { http, status: "error", error }
    }

    /// What passes without anybody's doing, or is another server's fault.
    fn unavailable(kind: (u16, &'static str), error: impl Into<String>) -> Self {
        Self { status: "unavailable", ..Self::new(kind, error) }
    }

    /// Why a server is not current with the meta group; `None` if it is.
    fn of_meta_group(cluster: &ClusterSnapshot, route_failures: &BTreeMap<String, String>) -> Option<Self> {
        let text = match cluster.meta.as_ref().filter(|status| status.has_quorum) {
            _ if cluster.is_current => return None,
            None => "JetStream has not established contact with a meta leader",
            Some(status) if status.is_in_doubt || status.is_catching_up => "JetStream is still recovering meta layer",
            Some(_) => "JetStream is not current with the meta leader",
        };
        let wait = cluster.meta.as_ref().and_then(|status| cluster.membership.describe_wait(status));
        let is_cut_off = cluster.meta.as_ref().is_none_or(|status| !status.has_quorum);
        let routes =
            route_failures.iter().filter(|_| is_cut_off).map(|(address, why)| format!("; route {address} {why}"));
        Some(Self::unavailable(JETSTREAM, with_wait(text, wait.as_ref()) + &String::from_iter(routes)))
    }

    fn of_stream((account, stream): &(String, String), why: &str) -> Self {
        let text = format!("JetStream stream '{account} > {stream}' is not current: {why}");
        let mut problem = Self::unavailable((503, "STREAM"), text);
        (problem.error.account, problem.error.stream) = (Some(account.clone()), Some(stream.clone()));
        problem
    }
}

/// The reference's text, and whom the replica waits for.
fn with_wait(text: &str, wait: Option<&String>) -> String {
    wait.map_or_else(|| text.to_owned(), |wait| format!("{text}: {wait}"))
}

/// HTTP status and type of what can be wrong.
const CONNECTION: (u16, &str) = (500, "CONNECTION");
const STORAGE: (u16, &str) = (503, "STORAGE");
const JETSTREAM: (u16, &str) = (503, "JETSTREAM");
const BAD_REQUEST: (u16, &str) = (400, "BAD_REQUEST");
/// The texts are the reference's, but for those about storage.
const NOT_READY: &str = "failed to be ready for connections after 1ms: server";
const NO_ACCOUNT: &str = "\"account\" must not be empty when checking stream health";
const NO_STREAM: &str = "\"stream\" must not be empty when checking consumer health";
pub(crate) const IMPORTING: &str = "the files of the former server are being imported";

impl HealthzParams {
    /// Decodes a query; the error is the text of the 400 answer.
    pub(crate) fn parse(query: &Query) -> Result<Self, String> {
        let text = |name| query.get(name).to_owned();
        let only_enabled = query.boolean("js-enabled-only")? | query.boolean("js-enabled")?;
        let only_server = query.boolean("js-server-only")? || only_enabled;
        let only_meta = query.boolean("js-meta-only")?;
        Ok(Self {
            details: query.boolean("details")?,
            only_server,
            only_enabled,
            only_meta,
            sought: Arc::new(Sought { account: text("account"), stream: text("stream"), consumer: text("consumer") }),
        })
    }

    /// What is wrong with JetStream, by what `ask` gets from all shards. A server without routes is asked only for
    /// what the request names.
    pub(crate) fn examine<E>(
        &self,
        is_routed: bool,
        route_failures: &BTreeMap<String, String>,
        ask: impl Fn(Want) -> Result<Vec<ShardSnapshot>, E>,
    ) -> Result<Vec<Problem>, E> {
        if self.only_server {
            return Ok(Vec::new());
        }
        // The meta group comes first: the streams that it does not call missing are then known to their shards.
        let cluster = if is_routed { Everything::without_streams(&ask(jsz::want())?).cluster } else { None };
        let problem = cluster.as_ref().and_then(|it| Problem::of_meta_group(it, route_failures));
        let is_named = !self.sought.account.is_empty();
        if problem.is_some() || if cluster.is_some() { self.only_meta } else { !is_named } {
            return Ok(Vec::from_iter(problem));
        }
        let shards = ask(JetStreamWant::Find(self.sought.clone()).into())?;
        let absent = cluster
            .iter()
            .flat_map(|cluster| &cluster.missing)
            .filter(|(account, stream)| self.sought.covers(account, stream));
        let parts = shards.iter().filter_map(|shard| ServiceReport::of(shard)?.jetstream.as_ref());
        let lagging = parts
            .flat_map(|part| &part.lagging)
            .map(|(name, wait)| (name, with_wait("group node unhealthy", wait.as_ref())));
        let streams: BTreeMap<_, _> =
            lagging.chain(absent.take(LAGGING_MAX).map(|name| (name, "stream not found".to_owned()))).collect();
        if streams.is_empty() && is_named {
            return Ok(Vec::from_iter(self.missing(&shards)));
        }
        Ok(streams.into_iter().map(|(name, why)| Problem::of_stream(name, &why)).collect())
    }

    fn fails_for(&self, fault: &Fault) -> bool {
        !self.only_server || fault.is_disk_failure && !self.only_enabled
    }

    /// What the request names and is not there.
    fn missing(&self, shards: &[ShardSnapshot]) -> Option<Problem> {
        let Sought { account, stream, consumer } = &*self.sought;
        let parts = || shards.iter().filter_map(|shard| ServiceReport::of(shard)?.jetstream.as_ref());
        let is_account = |part: &JetStreamSnapshot| {
            part.accounts.values().any(|account| *account.name == *self.sought.account && account.limits.is_some())
        };
        let missing = |kind, stream: Option<&String>, consumer: Option<&String>, error| {
            let [account, stream, consumer] = [Some(account), stream, consumer].map(|name| name.cloned());
            Problem { http: 404, status: "unavailable", error: HealthzError { kind, account, stream, consumer, error } }
        };
        if !parts().any(is_account) {
            Some(missing("ACCOUNT", None, None, format!("JetStream account {account:?} not found")))
        } else if !stream.is_empty() && !parts().any(|part| part.found.stream) {
            let text = format!("JetStream stream {stream:?} not found on account {account:?}");
            Some(missing("STREAM", Some(stream), None, text))
        } else if !consumer.is_empty() && !parts().any(|part| part.found.consumer) {
            let text =
                format!("JetStream consumer {consumer:?} not found for stream {stream:?} on account {account:?}");
            Some(missing("CONSUMER", Some(stream), Some(consumer), text))
        } else {
            None
        }
    }
}

/// Judges a request. `faults` are those of storage; `obstacle` is why the server is not part of its cluster;
/// `examined` is from [`HealthzParams::examine`].
pub(crate) fn healthz(
    params: &HealthzParams,
    readiness: Readiness,
    faults: &[Fault],
    obstacle: Option<&str>,
    examined: Vec<Problem>,
) -> Health {
    let Sought { account, stream, consumer } = &*params.sought;
    let problem = if !stream.is_empty() && account.is_empty() {
        Some(Problem::new(BAD_REQUEST, NO_ACCOUNT))
    } else if !consumer.is_empty() && stream.is_empty() {
        Some(Problem::new(BAD_REQUEST, NO_STREAM))
    } else if readiness == Readiness::Disconnected {
        Some(Problem::new(CONNECTION, "NATS Streaming is not connected to its NATS server"))
    } else if readiness != Readiness::Accepting {
        Some(Problem::new(CONNECTION, NOT_READY))
    } else if let Some(fault) = faults.iter().find(|fault| params.fails_for(fault)) {
        Some(Problem::new(STORAGE, &fault.text))
    } else {
        obstacle.filter(|_| !params.only_enabled).map(|obstacle| Problem::unavailable(JETSTREAM, obstacle))
    };
    answer(params, problem.map_or(examined, |problem| vec![problem]))
}

/// Judges a request that comes during the import of a first start.
pub(crate) fn while_importing(params: &HealthzParams) -> Health {
    let problem = (!params.only_enabled).then(|| Problem::unavailable(JETSTREAM, IMPORTING));
    answer(params, Vec::from_iter(problem)).logged()
}

fn answer(params: &HealthzParams, problems: Vec<Problem>) -> Health {
    let mut problems = problems.into_iter();
    let Some(Problem { http, status, error }) = problems.next() else {
        return Health { status: 200, body: HealthzBody { status: "ok", ..HealthzBody::default() } };
    };
    let body = if params.details {
        let errors = [error].into_iter().chain(problems.map(|it| it.error)).collect();
        HealthzBody { status: "error", errors, ..HealthzBody::default() }
    } else {
        HealthzBody { status, error: Some(error.error), ..HealthzBody::default() }
    };
    Health { status: http, body }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::http::go_json;

    /// Storage that is at fault makes health red, unless something worse does, or a restart would follow.
    #[test]
    fn faults_of_storage() {
        let faults = [("log 0: no \"space\"", false), ("log 1", true)]
            .map(|(text, is_disk_failure)| Fault { text: text.to_owned(), is_disk_failure });
        let cases = [
            ("", Readiness::Accepting, 503, r#"{"status":"error","error":"log 0: no \"space\""}"#),
            ("js-server-only=true", Readiness::Accepting, 503, r#"{"status":"error","error":"log 1"}"#),
            ("js-enabled-only=true", Readiness::Accepting, 200, r#"{"status":"ok"}"#),
            (
                "details=1",
                Readiness::Accepting,
                503,
                r#"{"status":"error","errors":[{"type":"STORAGE","error":"log 0: no \"space\""}]}"#,
            ),
            (
                "",
                Readiness::LameDuck,
                500,
                r#"{"status":"error","error":"failed to be ready for connections after 1ms: server"}"#,
            ),
        ];
        for (query, readiness, status, body) in cases {
            let health =
                healthz(&HealthzParams::parse(&Query::parse(query)).unwrap(), readiness, &faults, None, Vec::new());
            let text = String::from_utf8(go_json::compact(&health.body).unwrap()).unwrap();
            assert_eq!((health.status, text.as_str()), (status, body), "{query}");
        }
    }

    /// Status and body are the reference's for each state and each way to ask.
    #[test]
    fn answers() {
        use Readiness::{Accepting, LameDuck};
        let down = r#"{"status":"error","error":"failed to be ready for connections after 1ms: server"}"#;
        let no_account = r#"{"status":"error","error":"\"account\" must not be empty when checking stream health"}"#;
        let no_stream = r#"{"status":"error","error":"\"stream\" must not be empty when checking consumer health"}"#;
        let cases = [
            ("", Accepting, 200, r#"{"status":"ok"}"#),
            ("js-enabled-only=1&details=1&account=x", Accepting, 200, r#"{"status":"ok"}"#),
            ("account=x&stream=y&consumer=z", Accepting, 200, r#"{"status":"ok"}"#),
            ("", LameDuck, 500, down),
            ("js-server-only=true", LameDuck, 500, down),
            (
                "details=1",
                LameDuck,
                500,
                r#"{"status":"error","errors":[{"type":"CONNECTION","error":"failed to be ready for connections after 1ms: server"}]}"#,
            ),
            ("stream=x", Accepting, 400, no_account),
            ("consumer=x", Accepting, 400, no_stream),
            ("account=a&consumer=x", Accepting, 400, no_stream),
        ];
        for (query, readiness, status, body) in cases {
            let params = HealthzParams::parse(&Query::parse(query)).unwrap();
            let health = healthz(&params, readiness, &[], None, Vec::new());
            let text = String::from_utf8(go_json::compact(&health.body).unwrap()).unwrap();
            assert_eq!((health.status, text.as_str()), (status, body), "{query}");
        }
        let error = HealthzParams::parse(&Query::parse("js-server-only=zz")).unwrap_err();
        assert_eq!(
            error,
            "Error decoding boolean for 'js-server-only': strconv.ParseBool: parsing \"zz\": invalid syntax"
        );
    }
}
