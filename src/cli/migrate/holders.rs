//! Keeps the messages of an interest stream for its mirrors and sources, which are switched after it.
//!
//! Until those have their consumers in Leat, the stream would drop what no other consumer waits for. So it is switched with
//! a *holder* for each: a consumer that nobody reads.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::consumers::nanoseconds;
use super::plan::StreamPlan;
use super::say;
use super::settings::local_origins;
use super::upload::Archive;
use crate::cli::remote::api::ConsumerInfo;
use crate::cli::remote::client::Client;
use crate::cli::remote::error::Result;
use crate::jetstream::api::archive::ArchivedConsumer;
use crate::jetstream::api::config::consumer::{AckPolicy, ConsumerConfig};
use crate::jetstream::api::config::origins::reference_hash;
use crate::jetstream::api::config::stream::{RetentionPolicy, StreamConfig};

const PREFIX: &str = "LEAT_MIGRATE_";
const POLL: Duration = Duration::from_millis(10);
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

impl ConsumerInfo {
    pub(super) fn is_holder(&self) -> bool {
        self.name.starts_with(PREFIX) && self.config["sourcing"] == true
    }
}

/// Adds the holders that a stream needs. If a copy never comes, its holder ends after `keep`.
pub(super) fn add(archive: &mut Archive, plan: &StreamPlan, keep: Duration) {
    for copy in plan.later_copies.iter().filter(|_| plan.config.retention == RetentionPolicy::Interest) {
        let config = ConsumerConfig {
            description: format!("Holds messages until leat migrate has switched {copy}"),
            ack_policy: AckPolicy::Explicit,
            // It does not count against `max_consumers`.
            sourcing: true,
            ..ConsumerConfig::default()
        };
        let (state, created) = Default::default();
        archive.add_consumer(&name_for(copy), &ArchivedConsumer { config, state, created, keep_ns: nanoseconds(keep) });
    }
}

/// Deletes the holders for a stream that is switched, once it has reached the streams that it copies.
pub(super) async fn release(target: &Client, copy: &StreamConfig) -> Result<()> {
    let (holder, deadline) = (name_for(&copy.name), Instant::now() + RETRY_TIMEOUT);
    for origin in local_origins(copy) {
        if !target.has_consumer(origin, &holder).await? {
            continue;
        }
        while !has_reached(target, &copy.name, origin).await? {
            if Instant::now() >= deadline {
                say(format_args!(
                    "{}: it does not copy yet, so {holder} of {origin} stays until the next run",
                    copy.name
                ));
                return Ok(());
            }
            sleep(POLL).await;
        }
        target.delete_consumer(origin, &holder).await?;
    }
    Ok(())
}

async fn has_reached(target: &Client, copy: &str, origin: &str) -> Result<bool> {
    let copy = target.stream(copy).await?;
    let infos: Vec<_> = copy.mirror.iter().chain(copy.sources.iter().flatten()).collect();
    let mut of_origin = infos.iter().filter(|info| info.origin.name == origin && info.origin.external.is_none());
    // A stream that has yet to begin shows none.
    Ok(!infos.is_empty() && of_origin.all(|info| info.active >= 0))
}

fn name_for(copy: &str) -> String {
    format!("{PREFIX}{}", reference_hash(copy))
}
