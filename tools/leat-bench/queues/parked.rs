//! The memory of messages that wait behind a stuck one of their key.

use std::time::Duration;

use tokio::time::sleep;

use super::stream::{self, Consumer, KeyPlace};
use crate::cluster::Cluster;
use crate::failure::Outcome;
use crate::results::table::Row;

/// Consumers that park the messages before memory is read. They fill the cache, and take the heap that publishing has freed.
const WARMING: u64 = 3;
/// Those that park the same messages afterwards.
const MEASURED: u64 = 10;

/// Time for the followers to catch up.
const SETTLE: Duration = Duration::from_millis(300);

pub(super) async fn measure(cluster: &Cluster, heading: &str, count: u64, payload_bytes: usize) -> Outcome<Vec<Row>> {
    stream::fill(cluster, "limits", KeyPlace::Subject, (0..=count).map(|_| 0), payload_bytes).await?;
    let mut connection = cluster.connect(0).await?;
    let inbox = connection.subscribe();
    let mut park = async |consumers: std::ops::Range<u64>| {
        for name in consumers.map(|number| format!("c{number}")) {
            stream::add_consumer(cluster, &name, Consumer::Ordered, KeyPlace::Subject).await?;
            // The first message is never acknowledged, and the search for a second one parks all others.
            stream::pull(&mut connection, &inbox, &name, 2);
            connection.flush().await?;
            stream::await_parked(cluster, &name, count).await?;
        }
        sleep(SETTLE).await;
        cluster.resident_bytes()
    };
    let (before, after) = (park(0..WARMING).await?, park(WARMING..WARMING + MEASURED).await?);
    let each = |(before, after): (&u64, &u64)| after.saturating_sub(*before) as f64 / (MEASURED * count) as f64;
    let growths = before.iter().zip(&after).map(each);
    Ok(vec![
        Row::new(heading, "memory per message, the server with the most", "B", growths.clone().fold(0.0, f64::max)),
        Row::new(heading, "memory per message, all servers", "B", growths.sum()),
    ])
}
