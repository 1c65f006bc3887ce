//! The mirror and the source of a stream, on the server that copies.

use std::time::{Duration, Instant};

use leat::verify::{Answer, CopyKind, Request, Seen, header};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::reads::{SCAN_BYTES, SCAN_MESSAGES, get_batch};
use super::{Client, RETRY_INTERVAL, unexpected};
use crate::connection::{Connection, Message, TIMEOUT};
use crate::failure::{Failure, Outcome};
use crate::sys;
use crate::verify::setup::ORIGIN_API;

/// How long a copy may stand still. After a restart nats-server waits 30 seconds for an answer, and then backs off.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);

const KINDS: [CopyKind; 2] = [CopyKind::Mirror, CopyKind::Source];

impl Client {
    /// Creates the copies, and waits until they have their consumers: only then all retentions keep messages for them.
    pub(in crate::verify) async fn create_copies(&mut self) -> Outcome<()> {
        let mut copier = self.connect_to_copier().await?;
        // It fails until the servers are linked.
        copier.request(&format!("{ORIGIN_API}.INFO"), b"").await?.json()?;
        let origin = json!({"name": self.stream.name, "external": {"api": ORIGIN_API}});
        for kind in KINDS {
            let name = self.copy_name(kind);
            let mut config = json!({"name": name, "allow_direct": true});
            match kind {
                CopyKind::Mirror => config["mirror"] = origin.clone(),
                CopyKind::Source => config["sources"] = json!([origin]),
            }
            ask(&mut copier, &format!("STREAM.CREATE.{name}"), &config.to_string()).await?;
            let begin = Instant::now();
            loop {
                let info = ask(&mut copier, &format!("STREAM.INFO.{name}"), "").await?;
                let state = if kind == CopyKind::Mirror { &info["mirror"] } else { &info["sources"][0] };
                if state["active"].as_i64() >= Some(0) && state["error"].is_null() {
                    break;
                }
                if begin.elapsed() > TIMEOUT {
                    return Err(Failure::new(format!("the {kind} does not begin: {state}")));
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Reads each copy up to the last message of the stream, or until it stands still.
    pub(in crate::verify) async fn read_copies(&mut self) -> Outcome<()> {
        let mut copier = self.connect_to_copier().await?;
        for kind in KINDS {
            let op = self.begin(Request::ReadCopy(kind));
            let info = self.api(&format!("STREAM.INFO.{}", self.stream.name), &Value::Null).await?;
            let last_seq = info["state"]["last_seq"].as_u64().ok_or_else(|| unexpected(&info))?;
            let Some(seen) = self.read_copy(&mut copier, kind, last_seq).await? else { return Ok(()) };
            self.stream.finish(op, Answer::Messages(seen));
        }
        Ok(())
    }

    /// Deletes the copies, if they exist.
    pub(in crate::verify) async fn delete_copies(&mut self) -> Outcome<()> {
        let mut copier = self.connect_to_copier().await?;
        for kind in KINDS {
            copier.request(&format!("$JS.API.STREAM.DELETE.{}", self.copy_name(kind)), b"").await?.json()?;
        }
        Ok(())
    }

    /// `None` if the user ends the run before the copy has caught up.
    async fn read_copy(&self, copier: &mut Connection, kind: CopyKind, last_seq: u64) -> Outcome<Option<Vec<Seen>>> {
        let (mut seen, mut from, mut moved) = (Vec::<Seen>::new(), 1, Instant::now());
        loop {
            let body = json!({"seq": from, "batch": SCAN_MESSAGES, "max_bytes": SCAN_BYTES, "next_by_subj": ">"});
            let batch = get_batch(copier, &self.copy_name(kind), &body).await?;
            for message in &batch {
                let mut copy = self.direct(message)?;
                (from, moved) = (copy.seq.saturating_add(1), Instant::now());
                if kind == CopyKind::Source {
                    copy.seq = seq_at_origin(message).ok_or_else(|| message.unexpected())?;
                }
                seen.push(copy);
            }
            if batch.is_empty() {
                if seen.last().map_or(0, |copy| copy.seq) >= last_seq || moved.elapsed() > STALL_TIMEOUT {
                    return Ok(Some(seen));
                }
                if sys::stop_asked() {
                    return Ok(None);
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    fn copy_name(&self, kind: CopyKind) -> String {
        format!("{}_{kind}", self.stream.name)
    }

    async fn connect_to_copier(&self) -> Outcome<Connection> {
        let copier = self.stream.target.copier.as_ref().expect("the workload has its second server");
        let (_, url) = copier.next_client().ok_or_else(|| Failure::new("the server that copies is down"))?;
        Connection::open(&url).await
    }
}

/// A request to the API that must succeed.
async fn ask(connection: &mut Connection, call: &str, body: &str) -> Outcome<Value> {
    let answer = connection.request(&format!("$JS.API.{call}"), body.as_bytes()).await?.json()?;
    if answer["error"].is_null() { Ok(answer) } else { Err(unexpected(&answer)) }
}

/// The number that a source has noted in its copy of a message.
fn seq_at_origin(message: &Message) -> Option<u64> {
    header(&message.headers, "Nats-Stream-Source")?.split(' ').nth(1)?.parse().ok()
}
