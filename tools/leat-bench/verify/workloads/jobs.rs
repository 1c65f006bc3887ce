//! A work queue with order per key and dead letters. Its workers fail in every way, and its target refuses at times.

use std::time::Duration;

use fastrand::Rng;
use leat::verify::{Jobs, OrderBy, Publish};
use tokio::time::sleep;

use super::{Crew, message};
use crate::failure::Outcome;
use crate::verify::client::{ACK_WAIT, Client, Reply, WORKERS};

/// Enough of them stay free while others wait for a timeout or the target.
const KEYS: u32 = 40;

pub(in crate::verify) fn settings(rng: &mut Rng) -> Jobs {
    let order = [OrderBy::Subject, OrderBy::Token, OrderBy::Header][rng.usize(..3)];
    Jobs { order, max_deliver: rng.u64(1..=4), ack_wait: ACK_WAIT.as_nanos() as u64 }
}

pub(super) fn start(crew: &mut Crew<'_>) {
    crew.add(2, 25, publish);
    crew.add(6, 5, work);
    crew.add(1, 3000, async |client| {
        if client.rng.bool() {
            client.close_target().await?;
            sleep(Duration::from_millis(client.rng.u64(..300))).await;
        }
        client.open_target().await
    });
}

async fn publish(client: &mut Client) -> Outcome<()> {
    let mut sent = Vec::new();
    for _ in 0..client.rng.u8(1..6) {
        let rng = &mut client.rng;
        let (subject, key) = (rng.u32(..KEYS), rng.u32(..KEYS).checked_sub(1));
        let job = Publish { subject, key, has_id: rng.bool(), ..message(rng) };
        sent.push(client.send(job));
    }
    client.answers(&sent).await
}

async fn work(client: &mut Client) -> Outcome<()> {
    let count = client.rng.usize(1..8);
    let deliveries = client.fetch(WORKERS, count).await?;
    if client.rng.u8(..50) == 0 {
        sleep(ACK_WAIT.mul_f64(1.5 * client.rng.f64())).await;
    }
    client.reply(WORKERS, &deliveries, any_reply).await
}

fn any_reply(rng: &mut Rng) -> Reply {
    match rng.u8(..40) {
        0 => Reply::Nothing,
        1..=3 => Reply::Term,
        4..=11 => Reply::Nak,
        12..=25 => Reply::Ack,
        _ => Reply::AckSync,
    }
}
