//! What a report asks a server outside of its runs: what it is, and to delete the stream of a failed run.

use std::time::Duration;

use leat::wire::client::ServerInfo;
use serde::Serialize;

use super::text::{plain, shortened};
use crate::connection::{Connection, runtime};
use crate::failure::Outcome;
use crate::load::drive::Target;
use crate::modes::js::STREAM;
use crate::units::ServerUrl;

/// Most characters of a name, which the titles of charts have room for.
const NAME_CHARS: usize = 28;

/// How long Ctrl-C or the next row waits for a stream to be deleted.
const DELETION_PATIENCE: Duration = Duration::from_secs(5);

/// One of the two servers.
#[derive(Serialize)]
pub(super) struct Server {
    /// What the report calls it.
    pub(super) label: String,
    /// Its program and version.
    pub(super) product: String,
    /// Its configured name.
    pub(super) name: Option<String>,
    /// Its address, without credentials.
    pub(super) url: String,
    /// Whether the account of the load may use JetStream.
    pub(super) jetstream: bool,
    /// Where its CPU time is read from; `None` if its process is not known.
    pub(super) cpu_source: Option<&'static str>,
}

impl Server {
    /// Asks both servers, and sees to it that their labels differ.
    pub(super) fn both(targets: [&Target; 2], labels: [Option<&str>; 2]) -> Outcome<[Server; 2]> {
        let (mut a, mut b) = (Server::ask(targets[0], labels[0])?, Server::ask(targets[1], labels[1])?);
        if a.label == b.label {
            a.label.insert_str(0, "A: ");
            b.label.insert_str(0, "B: ");
        }
        Ok([a, b])
    }

    fn ask(target: &Target, label: Option<&str>) -> Outcome<Server> {
        runtime()?.block_on(async {
            let mut connection = Connection::open(&target.url).await?;
            let info = connection.info().clone();
            let jetstream = info.jetstream && {
                let account = connection.request("$JS.API.INFO", b"").await.and_then(|answer| answer.json());
                account.is_ok_and(|account| account["error"].is_null())
            };
            let (product, label) = (product(&info), label.map(name).filter(|label| !label.is_empty()));
            // A server without a configured name gives its id.
            let configured = Some(&*info.server_name).filter(|name| !name.is_empty() && info.server_id != *name);
            Ok(Server {
                label: label.unwrap_or_else(|| product.clone()),
                product,
                name: configured.map(name),
                url: target.url.to_string(),
                jetstream,
                cpu_source: target.probe.as_ref().map(|probe| probe.source_name()),
            })
        })
    }
}

/// Deletes the stream of a run that did not get to its end, if the server still answers.
pub(super) fn delete_stream(url: &ServerUrl) {
    let deletion =
        async { Connection::open(url).await?.request(&format!("$JS.API.STREAM.DELETE.{STREAM}"), b"").await };
    // The row has failed already, and the next one that makes the stream deletes it first.
    let _ =
        runtime().map(|runtime| runtime.block_on(async { tokio::time::timeout(DELETION_PATIENCE, deletion).await }));
}

/// Leat's `version` is that of the nats-server it is compatible with, and `leat` its own.
fn product(ServerInfo { version, leat, go, .. }: &ServerInfo) -> String {
    name(&match leat.as_str() {
        "" if go.starts_with("go") => format!("nats-server {version}"),
        "" => format!("server {version}"),
        own => format!("Leat {own}"),
    })
}

fn name(text: &str) -> String {
    shortened(&plain(text), NAME_CHARS)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn leat_is_not_taken_for_the_nats_server_whose_version_it_gives() {
        let product = |info| product(&serde_json::from_value(info).expect("a valid INFO"));
        assert_eq!(product(json!({ "version": "2.15.1", "go": "rust", "leat": "0.1.0" })), "Leat 0.1.0");
        assert_eq!(product(json!({ "version": "2.15.1", "go": "go1.25" })), "nats-server 2.15.1");
        assert_eq!(product(json!({ "version": "7" })), "server 7");
    }
}
