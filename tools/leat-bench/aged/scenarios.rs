//! The stores and the work on them. Random choices have fixed seeds, so that every server gets the same requests.

use std::iter;
use std::time::{Duration, Instant};

use fastrand::Rng;
use serde_json::json;

use super::args::Scenario;
use super::client::{Client, Entry, Windows};
use super::trial::Trial;
use crate::failure::Outcome;
use crate::results::report::number;
use crate::results::table::Row;

/// For stores whose layout does not depend on the size of commits. nats-server drops publishes when too many wait.
const PIPELINED: Windows = Windows { messages: 1000, in_flight: 4 };

pub(super) async fn run(scenario: Scenario, trial: &mut Trial<'_>) -> Outcome<()> {
    match scenario {
        Scenario::Interleaved => interleaved(trial).await,
        Scenario::Entities => entities(trial).await,
        Scenario::Bucket => bucket(trial).await,
        Scenario::Churn => churn(trial).await,
        Scenario::Trickle => trickle(trial).await,
        Scenario::Compressed => compressed(trial).await,
        Scenario::Objects => objects(trial).await,
    }
}

/// Each commit has one message of each stream, so a stream's messages lie far apart in a shared log.
async fn interleaved(trial: &mut Trial<'_>) -> Outcome<()> {
    const STREAMS: usize = 100;
    const KEPT: usize = 7;
    let each = trial.stored(10_000);
    let streams: Vec<String> = (0..STREAMS).map(|stream| format!("S{stream}")).collect();
    let entry = |index: usize| Entry { subject: format!("S{}.x", index % STREAMS), index, payload_bytes: 512 };
    for stream in &streams {
        trial.client.create_stream(stream, json!({})).await?;
    }
    let windows = Windows { messages: STREAMS, in_flight: 1 };
    let name = format!("write {STREAMS} streams in turn, {} × 512 B each", grouped(each));
    let message = |index| entry(index).into_message(b"x");
    trial.change(&name, async |client| client.publish(0..each * STREAMS, windows, message).await).await?;
    for stream in &streams {
        trial.client.count(stream, each).await?;
    }

    let replay = async |client: &mut Client, _: usize| {
        client.consume(&streams[KEPT], json!({}), (KEPT..each * STREAMS).step_by(STREAMS).map(entry)).await
    };
    trial.measure("replay one stream", replay).await?;
    let delete = async |client: &mut Client| {
        for stream in streams.iter().filter(|stream| **stream != streams[KEPT]) {
            client.delete_stream(stream).await?;
        }
        Ok(())
    };
    trial.change("delete the other 99", delete).await?;
    replay(&mut trial.client, 0).await
}

/// Event sourcing: the events of an entity are spread over the whole stream. Entities belong to groups.
async fn entities(trial: &mut Trial<'_>) -> Outcome<()> {
    const GROUPS: usize = 100;
    const EVENTS: usize = 20;
    let entities = trial.stored(1000) * GROUPS;
    let total = entities * EVENTS;
    let subject = |entity: usize| format!("E.{}.{entity}", entity % GROUPS);
    let entry = |index: usize| Entry { subject: subject(index % entities), index, payload_bytes: 200 };
    trial.client.create_stream("E", json!({"allow_direct": true})).await?;
    let name = format!("write {} × 200 B on {} subjects", grouped(total), grouped(entities));
    let message = |index| entry(index).into_message(b"x");
    trial.change(&name, async |client| client.publish(0..total, PIPELINED, message).await).await?;

    let history = async |client: &mut Client, _: usize| {
        client.consume("E", json!({"filter_subject": subject(77)}), (77..total).step_by(entities).map(entry)).await
    };
    trial.measure("history of one subject", history).await?;
    let wildcard = async |client: &mut Client, _: usize| {
        client.consume("E", json!({"filter_subject": "E.5.*"}), (5..total).step_by(GROUPS).map(entry)).await
    };
    trial.measure("consumer with a wildcard for 1 %", wildcard).await?;
    let mut rng = Rng::with_seed(1);
    let last: Vec<Entry> = (0..trial.lookups(2000)).map(|_| entry(rng.usize(total - entities..total))).collect();
    let get_last = async |client: &mut Client, _: usize| {
        for entry in &last {
            client.get_last("E", entry).await?;
        }
        Ok(())
    };
    trial.measure(&format!("last message of {} subjects, one by one", grouped(last.len())), get_last).await?;

    let purge_one = async |client: &mut Client, round: usize| client.purge("E", &subject(10 + round), EVENTS).await;
    let mut purged = EVENTS * trial.measure("purge of one subject", purge_one).await?;
    let purge_group = async |client: &mut Client, round: usize| {
        client.purge("E", &format!("E.{}.*", 20 + round), total / GROUPS).await
    };
    purged += total / GROUPS * trial.measure("purge with a wildcard for 1 %", purge_group).await?;
    trial.client.count("E", total - purged).await
}

/// A key-value bucket in which overwrites have left gaps.
async fn bucket(trial: &mut Trial<'_>) -> Outcome<()> {
    const PREFIXES: usize = 1000;
    let keys = trial.stored(1000) * PREFIXES;
    let mut rng = Rng::with_seed(2);
    let key_of: Vec<usize> = (0..keys).chain(iter::repeat_with(|| rng.usize(..keys)).take(keys / 5)).collect();
    let mut last_index_of = vec![0; keys];
    for (index, &key) in key_of.iter().enumerate() {
        last_index_of[key] = index;
    }
    let subject = |key: usize| format!("K.{}.{key}", key % PREFIXES);
    let entry = |index: usize| Entry { subject: subject(key_of[index]), index, payload_bytes: 200 };
    let values_below = |prefix: usize| {
        let mut indexes: Vec<usize> = last_index_of[prefix..].iter().step_by(PREFIXES).copied().collect();
        indexes.sort_unstable();
        indexes.into_iter().map(entry)
    };
    let config = json!({"max_msgs_per_subject": 1, "allow_direct": true, "discard": "new"});
    trial.client.create_stream("K", config).await?;
    let name = format!("put {} keys of 200 B, overwrite {} at random", grouped(keys), grouped(keys / 5));
    let message = |index| entry(index).into_message(b"x");
    trial.change(&name, async |client| client.publish(0..key_of.len(), PIPELINED, message).await).await?;
    trial.client.count("K", keys).await?;

    let values: Vec<Entry> = (0..trial.lookups(10_000)).map(|_| entry(last_index_of[rng.usize(..keys)])).collect();
    let name = format!("{} random gets", grouped(values.len()));
    trial.measure(&name, async |client, _| client.get_directly("K", &values).await).await?;
    let watcher = |filter: String| json!({"filter_subject": filter, "deliver_policy": "last_per_subject"});
    let watch_keys = async |client: &mut Client, _: usize| {
        for (key, &index) in last_index_of.iter().enumerate().take(20) {
            client.consume("K", watcher(subject(key)), iter::once(entry(index))).await?;
        }
        Ok(())
    };
    trial.measure("20 watchers of a key", watch_keys).await?;
    let watch_prefixes = async |client: &mut Client, _: usize| {
        for prefix in 0..5 {
            client.consume("K", watcher(format!("K.{prefix}.>")), values_below(prefix)).await?;
        }
        Ok(())
    };
    trial.measure("5 watchers of a prefix for 0.1 %", watch_prefixes).await?;
    let listed: Vec<Entry> = values_below(3).collect();
    trial
        .measure("list the keys of a prefix", async |client, _| client.list_subjects("K", "K.3.*", &listed).await)
        .await?;
    Ok(())
}

/// Overwrites at random leave some living values in every segment, which cleaning has to move. Larger scales only go on for
/// longer.
async fn churn(trial: &mut Trial<'_>) -> Outcome<()> {
    let (keys, tenth) = (trial.lookups(500_000), trial.stored(500_000));
    let key_of = |index: usize| if index < keys { index } else { Rng::with_seed(index as u64).usize(..keys) };
    let entry = |index: usize| Entry { subject: format!("K.{}", key_of(index)), index, payload_bytes: 200 };
    trial.client.create_stream("K", json!({"max_msgs_per_subject": 1, "allow_direct": true})).await?;
    let name = format!("{} puts of 200 B to {} keys", grouped(10 * tenth), grouped(keys));
    let mut slowest = Duration::ZERO;
    let put = async |client: &mut Client| {
        for first in (0..10).map(|part| part * tenth) {
            let begin = Instant::now();
            client.publish(first..first + tenth, PIPELINED, |index| entry(index).into_message(b"x")).await?;
            slowest = slowest.max(begin.elapsed());
        }
        Ok(())
    };
    trial.change(&name, put).await?;
    trial.rows.push(Row::time(&name, "slowest tenth", slowest));
    trial.restart_cold().await?;
    let mut last_index_of = vec![0; keys];
    (0..10 * tenth).for_each(|index| last_index_of[key_of(index)] = index);
    last_index_of.sort_unstable();
    trial.client.consume("K", json!({}), last_index_of.into_iter().map(entry)).await
}

/// Each commit has one small message.
async fn trickle(trial: &mut Trial<'_>) -> Outcome<()> {
    let count = trial.stored(60_000);
    let entry = |index: usize| Entry { subject: "T.x".to_owned(), index, payload_bytes: 100 };
    trial.client.create_stream("T", json!({})).await?;
    let windows = Windows { messages: 1, in_flight: 1 };
    let name = format!("write {} × 100 B, one by one", grouped(count));
    let message = |index| entry(index).into_message(b"x");
    trial.change(&name, async |client| client.publish(0..count, windows, message).await).await?;
    trial.measure("replay", async |client, _| client.consume("T", json!({}), (0..count).map(entry)).await).await?;
    Ok(())
}

/// Messages like log lines, which compress well.
async fn compressed(trial: &mut Trial<'_>) -> Outcome<()> {
    let count = trial.stored(500_000);
    let message = |order: usize| {
        let line = format!(
            r#"{{"level":"info","service":"checkout","message":"order accepted for delivery","order":{order},"region":"north"}},"#
        );
        ("C.x".to_owned(), line.repeat(8).into_bytes())
    };
    trial.client.create_stream("C", json!({"compression": "s2"})).await?;
    let name = format!("write {} × 8 log lines with `compression: s2`", grouped(count));
    trial.change(&name, async |client| client.publish(0..count, PIPELINED, message).await).await?;
    trial.restart_cold().await?;
    trial.client.count("C", count).await
}

/// Chunks as an object store writes them, which do not compress.
async fn objects(trial: &mut Trial<'_>) -> Outcome<()> {
    let count = trial.stored(4096);
    let mut chunk = vec![0; 128 << 10];
    Rng::with_seed(3).fill(&mut chunk);
    let entry = |index: usize| Entry { subject: "O.c".to_owned(), index, payload_bytes: chunk.len() };
    trial.client.create_stream("O", json!({})).await?;
    let windows = Windows { messages: 32, in_flight: 2 };
    let name = format!("write {} × 128 KiB", grouped(count));
    let message = |index| entry(index).into_message(&chunk);
    trial.change(&name, async |client| client.publish(0..count, windows, message).await).await?;
    trial.measure("replay", async |client, _| client.consume("O", json!({}), (0..count).map(entry)).await).await?;
    Ok(())
}

/// A count with its thousands separated.
fn grouped(count: usize) -> String {
    if count < 1000 { count.to_string() } else { number(count as f64) }
}
