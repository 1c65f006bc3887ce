//! `leat backup now`: asks all servers, in the system account, and follows each until it has written what it had.

use std::io::{self, Write as _};
use std::time::Duration;

use indicatif::{HumanBytes, ProgressBar};
use serde::Deserialize;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::arguments::BACKUP;
use crate::backup::Report;
use crate::cli::remote::client::Client;
use crate::cli::remote::error::{Error, Result, retry};
use crate::cli::remote::login::Login;
use crate::cli::remote::printable;
use crate::cli::store_tool::describe::count;
use crate::wire::client::OwnedMessage;

/// For the first server to answer, and for each further one.
const FIRST_TIMEOUT: Duration = Duration::from_secs(5);
const NEXT_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
struct Answer {
    server: Server,
    data: Option<Report>,
    error: Option<Refusal>,
}

#[derive(Clone, Deserialize)]
struct Server {
    name: String,
    id: String,
}

#[derive(Deserialize)]
struct Refusal {
    description: String,
}

/// Of one server.
struct Done {
    /// Those that it has uploaded meanwhile.
    bytes: u64,
    left_out_streams: usize,
}

pub(super) async fn run(login: &Login, is_full: bool) -> Result<()> {
    let client = Client::connect(login.endpoint(BACKUP)?, &login.inbox_prefix).await?;
    let (mut failures, mut written) = (Vec::new(), Vec::new());
    for answer in ask_all(&client, is_full).await? {
        let server = answer.server.clone();
        written.push((server, follow(&client, answer, is_full).await));
    }
    // A message that moves between two streams can elude both points of one round. By the next its target has it.
    for (server, first) in written {
        let second = async || follow(&client, ask(&client, &server, br#"{"now":true}"#).await?, false).await;
        let both = match first {
            Ok(Done { bytes, .. }) => second().await.map(|done| Done { bytes: bytes + done.bytes, ..done }),
            failed => failed,
        };
        let name = printable(&server.name);
        match both {
            Ok(Done { bytes, left_out_streams }) => {
                let but = match left_out_streams {
                    0 => String::new(),
                    streams => format!(" but for {} that it keeps and does not serve", count(streams as u64, "stream")),
                };
                let _ = writeln!(io::stdout(), "{name}: complete{but}, {} written", HumanBytes(bytes));
            }
            Err(error) => failures.push(error.about(&name).text),
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("; ").into()) }
}

async fn ask(client: &Client, server: &Server, body: &[u8]) -> Result<Answer> {
    let subject = format!("$SYS.REQ.SERVER.{}.BACKUP", server.id);
    let answer = retry(async |limit| client.request(&subject, "", body, limit).await).await?;
    serde_json::from_slice(&answer.payload).map_err(|error| error.to_string().into())
}

async fn ask_all(client: &Client, is_full: bool) -> Result<Vec<Answer>> {
    let (inbox, mut all) = (client.new_inbox(), Vec::new());
    let mut answers = client.subscribe(std::slice::from_ref(&inbox)).await;
    let (subject, payload) =
        ("$SYS.REQ.SERVER.PING.BACKUP".into(), json!({"now": true, "full": is_full}).to_string().into());
    client.publish(&OwnedMessage { subject, reply: inbox.into(), headers: Vec::new(), payload }).await;
    client.flush().await?;
    while let Ok(Some(answer)) =
        timeout(if all.is_empty() { FIRST_TIMEOUT } else { NEXT_TIMEOUT }, answers.next()).await
        && let Ok(answer) = serde_json::from_slice(&answer.payload)
    {
        all.push(answer);
    }
    let nobody = || "no server with a store answers; the login has to be of the system account".into();
    Some(all).filter(|all| !all.is_empty()).ok_or_else(nobody)
}

async fn follow(client: &Client, answer: Answer, is_full: bool) -> Result<Done> {
    let server = answer.server.clone();
    let (asked, spinner) = (answer.report()?, ProgressBar::new_spinner());
    loop {
        let report = ask(client, &server, b"").await?.report()?;
        let bytes = report.uploaded_bytes.saturating_sub(asked.uploaded_bytes);
        match report.failure {
            _ if report.now < asked.now => return Err("its backup was switched off meanwhile".into()),
            Some(failure) if report.failed_at >= asked.now => return Err(failure.into()),
            // What has made the failure good has written only changes.
            _ if is_full && report.failures > asked.failures => {
                return Err("it has failed meanwhile: see its log".into());
            }
            _ if report.covered >= asked.now => return Ok(Done { bytes, left_out_streams: report.left_out_streams }),
            _ => spinner.set_message(format!(
                "{} written, {} to go",
                HumanBytes(bytes),
                count(report.pending_streams as u64, "stream")
            )),
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl Answer {
    fn report(self) -> Result<Report> {
        self.data.ok_or_else(|| Error::from(self.error.map(|error| error.description).unwrap_or_default()))
    }
}
