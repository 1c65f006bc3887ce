//! `leat backup now`: asks all servers, in the system account, and follows each until it has written what it had.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::time::Duration;

use indicatif::{HumanBytes, ProgressBar};
use serde::Deserialize;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::arguments::BACKUP;
use crate::backup::{Report, Status};
use crate::cli::remote::client::Client;
use crate::cli::remote::error::{Error, Result, retry};
use crate::cli::remote::login::Login;
use crate::cli::remote::printable;
use crate::cli::store_tool::describe::count;
use crate::wire::client::OwnedMessage;

/// For the first server to answer or a member of its cluster, and for any further one.
const FIRST_TIMEOUT: Duration = Duration::from_secs(5);
const NEXT_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A message that moves between two streams can elude both points of one round. By the next its target has it.
const ROUNDS_MIN: usize = 2;
/// Further ones wait for a round without a change of leader, so long after each other.
const ROUNDS_MAX: usize = 10;
const ROUND_PAUSE: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
struct Answer {
    server: Server,
    data: Option<Status>,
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

/// How far one server has come.
struct Backup {
    server: Server,
    /// Its first answer in this round, or why it takes no further part.
    asked: Result<Report>,
    /// Of all rounds.
    uploaded_bytes: u64,
    /// Its last answer in the last round that it has ended.
    ended: Option<Report>,
}

pub(super) async fn run(login: &Login, is_full: bool) -> Result<()> {
    let client = Client::connect(login.endpoint(BACKUP)?, &login.inbox_prefix).await?;
    let (mut all, inactive) = ask_all(&client, is_full).await?;
    let mut failures = Vec::new();
    for round in 1..=ROUNDS_MAX {
        let obstacle = end_round(&client, &mut all, is_full && round == 1).await;
        if let Some(obstacle) = obstacle.filter(|_| is_full && round == 1 || round == ROUNDS_MAX) {
            failures.push(format!("{obstacle}, so something may be missing: run it again"));
        }
        let has_failed = !failures.is_empty() || all.iter().any(|it| it.asked.is_err()) || !silent(&all).is_empty();
        if round >= ROUNDS_MIN && (obstacle.is_none() || has_failed) {
            break;
        }
        if obstacle.is_some() {
            sleep(ROUND_PAUSE).await;
        }
        for backup in all.iter_mut().filter(|backup| backup.asked.is_ok()) {
            backup.asked = ask(&client, &backup.server, br#"{"now":true}"#).await.and_then(Answer::report);
        }
    }
    failures.extend(silent(&all).into_iter().map(|name| format!("{}: it has not answered", printable(name))));
    let no_active = |group: &String| format!("no active member of the group {} has answered", printable(group));
    failures.extend(inactive.iter().map(no_active));
    for Backup { server, asked, uploaded_bytes, ended } in all {
        let name = printable(&server.name);
        let (left_out, with_losses) = ended.map_or((0, 0), |it| (it.left_out_streams, it.streams_with_losses));
        let but = match left_out {
            0 => String::new(),
            streams => format!(" but for {} that it does not serve or has lost", count(streams as u64, "stream")),
        };
        let losses = match with_losses {
            0 => String::new(),
            streams => format!("; changes of {} are lost: see leat backup list", count(streams as u64, "stream")),
        };
        match asked {
            Ok(_) => {
                _ = writeln!(io::stdout(), "{name}: complete{but}, {} written{losses}", HumanBytes(uploaded_bytes))
            }
            Err(error) => failures.push(error.about(&name).text),
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("; ").into()) }
}

/// Waits for all servers. Returns why a stream or a deletion may have eluded them.
async fn end_round(client: &Client, all: &mut [Backup], is_full: bool) -> Option<&'static str> {
    for backup in all.iter_mut() {
        let Ok(asked) = &backup.asked else { continue };
        if let Err(error) = follow(client, &backup.server, asked, is_full).await {
            backup.asked = Err(error);
        }
    }
    let mut obstacle = None;
    for backup in all {
        let Ok(asked) = &backup.asked else { continue };
        match ask(client, &backup.server, b"").await.and_then(Answer::report) {
            Ok(report) => {
                if report.leader_losses != asked.leader_losses {
                    obstacle = Some("leaders have changed meanwhile");
                } else if report.clusters.iter().any(|cluster| !cluster.has_meta_leader) {
                    obstacle = Some("there is no meta leader");
                }
                backup.uploaded_bytes += report.uploaded_bytes.saturating_sub(asked.uploaded_bytes);
                backup.ended = Some(report);
            }
            Err(error) => backup.asked = Err(error),
        }
    }
    obstacle
}

/// The servers that others know of, and that have not answered.
fn silent(all: &[Backup]) -> BTreeSet<&String> {
    let clusters =
        || all.iter().flat_map(|it| it.ended.as_ref().or(it.asked.as_ref().ok())).flat_map(|it| &it.clusters);
    let heard = BTreeSet::from_iter(clusters().map(|cluster| (&cluster.id, &cluster.me)));
    let has_refused = |name: &String| all.iter().any(|it| it.asked.is_err() && it.server.name == *name);
    let members = clusters().flat_map(|cluster| cluster.members.iter().map(|name| (&cluster.id, name)));
    members.filter(|member| !heard.contains(member) && !has_refused(member.1)).map(|(_, name)| name).collect()
}

async fn ask(client: &Client, server: &Server, body: &[u8]) -> Result<Answer> {
    let subject = format!("$SYS.REQ.SERVER.{}.BACKUP", server.id);
    let answer = retry(async |limit| client.request(&subject, "", body, limit).await).await?;
    serde_json::from_slice(&answer.payload).map_err(|error| error.to_string().into())
}

/// Also returns the fault-tolerance groups of which only standbys have answered.
async fn ask_all(client: &Client, is_full: bool) -> Result<(Vec<Backup>, Vec<String>)> {
    let (inbox, mut all) = (client.new_inbox(), Vec::new());
    let mut answers = client.subscribe(std::slice::from_ref(&inbox)).await;
    let (subject, payload) =
        ("$SYS.REQ.SERVER.PING.BACKUP".into(), json!({"now": true, "full": is_full}).to_string().into());
    client.publish(&OwnedMessage { subject, reply: inbox.into(), headers: Vec::new(), payload }).await;
    client.flush().await?;
    // Whether each has an active member.
    let mut groups = BTreeMap::<String, bool>::new();
    loop {
        let misses_one = all.is_empty() || !silent(&all).is_empty() || groups.values().any(|is_active| !is_active);
        let next = timeout(if misses_one { FIRST_TIMEOUT } else { NEXT_TIMEOUT }, answers.next()).await;
        // An empty answer says that nobody listens.
        let Some(answer) = next.ok().flatten().filter(|answer| !answer.payload.is_empty()) else { break };
        let answer: Answer =
            serde_json::from_slice(&answer.payload).map_err(|error| format!("an answer makes no sense: {error}"))?;
        if let Some(Status { report, ft_group: Some(group) }) = &answer.data {
            *groups.entry(group.clone()).or_default() |= report.is_some();
            if report.is_none() {
                continue;
            }
        }
        all.push(Backup::new(answer));
    }
    if all.is_empty() && groups.is_empty() {
        return Err("no server with a store answers; the login has to be of the system account".into());
    }
    Ok((all, groups.into_iter().filter(|(_, is_active)| !is_active).map(|(group, _)| group).collect()))
}

async fn follow(client: &Client, server: &Server, asked: &Report, is_full: bool) -> Result<()> {
    let spinner = ProgressBar::new_spinner();
    loop {
        let report = ask(client, server, b"").await?.report()?;
        let bytes = report.uploaded_bytes.saturating_sub(asked.uploaded_bytes);
        match report.failure {
            _ if report.now < asked.now => return Err("its backup was switched off meanwhile".into()),
            Some(failure) if report.failed_at >= asked.now => return Err(failure.into()),
            // What has made the failure good has written only changes.
            _ if is_full && report.failures > asked.failures => {
                return Err("it has failed meanwhile: see its log".into());
            }
            _ if report.covered >= asked.now => return Ok(()),
            _ => spinner.set_message(format!(
                "{} written, {} to go",
                HumanBytes(bytes),
                count(report.pending_streams as u64, "stream")
            )),
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl Backup {
    fn new(answer: Answer) -> Self {
        Self { server: answer.server.clone(), asked: answer.report(), uploaded_bytes: 0, ended: None }
    }
}

impl Answer {
    fn report(self) -> Result<Report> {
        self.data
            .and_then(|status| status.report)
            .ok_or_else(|| Error::from(self.error.map(|error| error.description).unwrap_or_default()))
    }
}
