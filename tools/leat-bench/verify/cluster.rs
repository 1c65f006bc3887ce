//! What is done to replicated streams beside the work of their clients: faults of a cluster, waiting until it has
//! recovered, and moving leaders, by which each replica comes to be read.

use std::cell::Cell;
use std::ops::Range;
use std::time::{Duration, Instant};

use fastrand::Rng;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::setup::{Segments, server_name};
use super::stream::Stream;
use super::target::{Ambush, Fault, Target};
use crate::connection::Connection;
use crate::failure::{Failure, Outcome};

/// How long one server stays away: sometimes too short for an election, and sometimes long enough to fall far behind.
const DOWNTIME_MS: Range<u64> = 0..3000;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Deals a fault that `rng` chooses, and waits until all replicas of these streams are current again. So no two faults
/// overlap, and nothing that was acknowledged may be lost.
pub(super) async fn deal_fault(
    target: &Target,
    streams: &[String],
    rng: &mut Rng,
    ambushes: &[Ambush],
    segments: Segments,
) -> Outcome<()> {
    let (choice, victim) = (rng.u8(..8), rng.usize(..target.server_count()));
    let (hits_all, wipes, downtime) = (choice == 0, choice == 1, Duration::from_millis(rng.u64(DOWNTIME_MS)));
    target.aim(if hits_all { 0..target.server_count() } else { victim..victim + 1 });
    match choice {
        0..=4 => {
            target.end_victims(rng, ambushes).await?;
            target.await_ends().await?;
            if wipes {
                target.wipe()?;
            }
            if !hits_all {
                sleep(downtime).await;
            }
            target.start(rng.u8(1..=2), segments).await?;
        }
        5 | 6 => target.freeze(downtime).await,
        _ => {
            target.begin(Fault::StepDown);
            for stream in streams {
                ask(target, &format!("STREAM.LEADER.STEPDOWN.{stream}"), &json!({})).await;
            }
        }
    }
    await_jetstream(target).await?;
    for stream in streams {
        // The leader may take a replica for current by what it knew before the wipe.
        if await_current(target, stream).await?.contains(&server_name(victim)) && wipes {
            make_leader(target, stream, &server_name(victim)).await?;
        }
    }
    target.finish();
    Ok(())
}

/// Waits until the meta leader answers as often in a row as there are servers, which are asked in turn.
pub(super) async fn await_jetstream(target: &Target) -> Outcome<()> {
    let answers = Cell::new(0);
    let all_answer = |info: &Value| {
        answers.set(if info["error"].is_null() && info["api"].is_object() { answers.get() + 1 } else { 0 });
        (answers.get() >= target.server_count()).then_some(())
    };
    poll(target, "INFO", "the cluster has no meta leader", all_answer).await
}

/// Waits until a stream has a leader and all its replicas are current. Returns their servers, the leader first.
pub(super) async fn await_current(target: &Target, stream: &str) -> Outcome<Vec<String>> {
    let servers = |info: &Value| {
        let replicas = info["cluster"]["replicas"].as_array()?.iter().filter(|replica| replica["current"] == true);
        let names = [&info["cluster"]["leader"]].into_iter().chain(replicas.map(|replica| &replica["name"]));
        let names: Vec<_> = names.filter_map(Value::as_str).map(str::to_owned).collect();
        (names.len() == usize::from(target.replicas)).then_some(names)
    };
    let what = format!("the replicas of {stream} do not become current");
    poll(target, &format!("STREAM.INFO.{stream}"), &what, servers).await
}

/// Waits until a stream has a leader, and returns its server.
pub(super) async fn await_leader(stream: &Stream) -> Outcome<String> {
    let leader = |info: &Value| info["cluster"]["leader"].as_str().map(str::to_owned);
    let what = format!("{} has no leader", stream.name);
    poll(&stream.target, &format!("STREAM.INFO.{}", stream.name), &what, leader).await
}

/// The info of a stream; `null` if none comes.
pub(super) async fn info(stream: &Stream) -> Value {
    ask(&stream.target, &format!("STREAM.INFO.{}", stream.name), &Value::Null).await
}

/// Has leaders of a stream step down until this server leads.
pub(super) async fn make_leader(target: &Target, stream: &str, server: &str) -> Outcome<()> {
    let (call, begin) = (format!("STREAM.LEADER.STEPDOWN.{stream}"), Instant::now());
    while await_current(target, stream).await?[0] != server {
        if begin.elapsed() > target.patience {
            return Err(Failure::new(format!("{server} does not become the leader of {stream}")));
        }
        ask(target, &call, &json!({"placement": {"preferred": server}})).await;
        sleep(POLL_INTERVAL).await;
    }
    target.note_upset();
    Ok(())
}

/// The streams in which the servers keep what belongs to MQTT: Leat has one, and nats-server five.
pub(super) async fn mqtt_streams(target: &Target) -> Outcome<Vec<String>> {
    let of_mqtt = |answer: &Value| {
        let names = answer["streams"].as_array()?.iter().filter_map(Value::as_str);
        Some(Vec::from_iter(names.filter(|name| name.starts_with("$MQTT")).map(str::to_owned)))
            .filter(|it| !it.is_empty())
    };
    poll(target, "STREAM.NAMES", "no stream has the sessions of MQTT", of_mqtt).await
}

/// Repeats a request until `read` finds what it wants in the answer.
async fn poll<T>(target: &Target, call: &str, what: &str, read: impl Fn(&Value) -> Option<T>) -> Outcome<T> {
    let (begin, mut last) = (Instant::now(), Value::Null);
    loop {
        let answer = ask(target, call, &Value::Null).await;
        if let Some(found) = read(&answer) {
            return Ok(found);
        }
        if !answer.is_null() {
            last = answer;
        }
        target.ensure_running()?;
        if begin.elapsed() > target.patience {
            return Err(Failure::new(format!("{what}; the last answer was {last}")));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The answer of the API through any server that is up; `null` if none comes.
async fn ask(target: &Target, call: &str, body: &Value) -> Value {
    let exchange = async {
        let mut connection = Connection::open(&target.next_client()?.1).await.ok()?;
        let body = if body.is_null() { String::new() } else { body.to_string() };
        connection.request(&format!("$JS.API.{call}"), body.as_bytes()).await.ok()?.json().ok()
    };
    timeout(REQUEST_TIMEOUT, exchange).await.ok().flatten().unwrap_or_default()
}
