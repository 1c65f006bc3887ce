//! A key-value bucket, used as client libraries do: a key is a subject, a revision a sequence number, and a deletion a
//! message with a marker.

use fastrand::Rng;
use leat::verify::{Answer, Publish, Rollup};
use serde_json::{Value, json};

use super::{Crew, SUBJECTS, message, one_or_all, read, some_of};
use crate::failure::{Failure, Outcome};
use crate::verify::client::Client;

pub(super) fn settings(rng: &mut Rng) -> Value {
    let history = [1, 1, 2, 5][rng.usize(..4)];
    json!({"max_msgs_per_subject": history, "discard": "new", "allow_rollup_hdrs": true, "deny_delete": true})
}

pub(super) fn start(crew: &mut Crew<'_>) {
    crew.add(3, 2, write);
    crew.add(2, 2, get);
    crew.add(1, 20, read);
    crew.add(1, 20, list);
    crew.add(1, 20, watch);
}

async fn write(client: &mut Client) -> Outcome<()> {
    let put = message(&mut client.rng);
    let marker = |marker| Publish { marker: Some(marker), padding_bytes: 0, ..put };
    let publish = match client.rng.u8(..12) {
        0 => marker("DEL"),
        1 => Publish { rollup: Some(Rollup::Subject), ..marker("PURGE") },
        // A create, and a purge that nearly always loses its race and must then remove nothing.
        2 => Publish { expected: Some(0), ..put },
        3 => Publish { expected: Some(0), rollup: Some(Rollup::Subject), ..marker("PURGE") },
        4..=7 => Publish { expected: Some(client.last(put.subject).await?.map_or(0, |seen| seen.seq)), ..put },
        _ => put,
    };
    client.publish(publish).await?;
    // Whoever has written reads at least that.
    if client.rng.u8(..4) == 0 {
        client.last(put.subject).await?;
    }
    Ok(())
}

async fn get(client: &mut Client) -> Outcome<()> {
    if client.rng.u8(..4) == 0 {
        let keys = some_of(0..SUBJECTS, &mut client.rng);
        return client.multi_get(keys).await;
    }
    let key = client.rng.u32(..SUBJECTS);
    client.last(key).await.map(drop)
}

async fn list(client: &mut Client) -> Outcome<()> {
    let keys = one_or_all(&mut client.rng);
    client.list(keys).await
}

/// Watches all keys for a while, and then until it sees a put to a key that nobody else writes.
async fn watch(client: &mut Client) -> Outcome<()> {
    let put =
        async |client: &mut Client| match client.publish(Publish { subject: SUBJECTS, ..Publish::default() }).await? {
            Answer::Stored(seq) => Ok(seq),
            other => Err(Failure::new(format!("a put is {other}"))),
        };
    client.follow(put).await
}
