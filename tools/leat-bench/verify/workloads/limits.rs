//! A stream whose `max_msgs` changes all the time, with purges, deletions, and messages that are too large.

use fastrand::Rng;
use leat::verify::{Filter, Publish};
use serde_json::{Value, json};

use super::{Crew, SUBJECTS, consumers, message, one_or_all, publish_several, read};
use crate::failure::Outcome;
use crate::verify::client::Client;

const MAX_MSG_SIZE: usize = 32 << 10;

pub(super) fn settings(rng: &mut Rng) -> Value {
    let mut settings = json!({"max_msg_size": MAX_MSG_SIZE});
    if rng.u8(..3) == 0 {
        settings["max_msgs_per_subject"] = rng.u8(1..100).into();
    }
    settings
}

pub(super) fn start(crew: &mut Crew<'_>) {
    crew.add(2, 15, publish_several);
    crew.add(1, 100, publish_too_much);
    crew.add(1, 300, change_limit);
    // Only without gaps can the checks tell which messages the limit must have removed.
    if crew.rng.bool() {
        crew.add(1, 60, remove);
    }
    crew.add(2, 10, read);
    consumers::add_consumer(crew);
}

async fn publish_too_much(client: &mut Client) -> Outcome<()> {
    let publish = Publish { padding_bytes: MAX_MSG_SIZE, ..message(&mut client.rng) };
    client.publish(publish).await.map(drop)
}

async fn change_limit(client: &mut Client) -> Outcome<()> {
    let max_msgs = client.rng.u64(5..400);
    client.set_limit(max_msgs).await
}

async fn remove(client: &mut Client) -> Outcome<()> {
    let last = client.info().await?;
    let rng = &mut client.rng;
    let (seq, filter, subject) = (last.saturating_sub(rng.u64(..40)).max(2), one_or_all(rng), rng.u32(..SUBJECTS));
    match rng.u8(..16) {
        0 | 1 => client.purge(filter, Some(seq)).await,
        2 => client.purge(Filter::one(subject), None).await,
        _ => client.delete(seq).await,
    }
}
