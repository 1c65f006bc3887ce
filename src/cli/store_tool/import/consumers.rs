//! Consumers of nats-server, as they stand in archives.

use std::path::Path;

use serde_json::Value;

use super::cipher::opened;
use super::found::{META, folders, has_content};
use super::stream::{Damages, META_KEY, Stored, meta};
use crate::base::subject::PatternMap;
use crate::io::disk::regular_file;
use crate::jetstream::api::archive::ConsumerState;
use crate::jetstream::api::config::consumer::ConsumerConfig;
use crate::jetstream::api::config::consumer_rules::ConsumerCeilings;
use crate::jetstream::api::time::WireTime;
use crate::jetstream::api::{errors, filestore};

const FOLDER: &str = "obs";
const STATE: &str = "o.dat";
const STATE_BYTES_MAX: usize = 256 << 20;

/// A consumer of nats-server.
#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) name: String,
    pub(super) config: ConsumerConfig,
    /// Where it is; `None` if it has yet to find where to begin.
    pub(super) state: Option<ConsumerState>,
    pub(super) created: WireTime,
}

/// The consumers of an interest stream, by their filters.
#[derive(Debug)]
pub(super) struct Interest<'a> {
    by_filter: PatternMap<&'a Consumer>,
    /// The last message that any of them has got.
    delivered: u64,
}

impl Consumer {
    fn is_done_with(&self, seq: u64) -> bool {
        self.state.as_ref().is_some_and(|state| state.is_done_with(seq))
    }
}

impl<'a> Interest<'a> {
    pub(super) fn of(consumers: &'a [Consumer]) -> Self {
        let mut by_filter = PatternMap::default();
        for consumer in consumers {
            let all = consumer.config.filters().next().is_none().then_some(">");
            for filter in consumer.config.filters().map(String::as_str).chain(all) {
                by_filter.push(filter.as_bytes(), consumer);
            }
        }
        let states = consumers.iter().flat_map(|consumer| &consumer.state);
        Self { by_filter, delivered: states.map(|state| state.delivered.stream_seq).max().unwrap_or(0) }
    }

    /// Whether a message has consumers, and all are done with it. Its removal was lost then, and nats-server would
    /// repeat that at its start.
    pub(super) fn is_over(&self, seq: u64, subject: &[u8]) -> bool {
        if seq > self.delivered {
            return false;
        }
        let concerned = self.by_filter.matching(subject);
        !concerned.is_empty() && concerned.iter().all(|consumer| consumer.is_done_with(seq))
    }
}

/// The consumers of a stream.
pub(super) fn read(stream: &Stored, last_seq: u64, damages: &mut Damages) -> Vec<Consumer> {
    let path = stream.path.join(FOLDER);
    if !path.exists() {
        return Vec::new();
    }
    let folders = folders(&path).unwrap_or_else(|error| {
        damages.omit(&path, format_args!("{error}; the consumers are left out"));
        Vec::new()
    });
    let mut consumers = Vec::new();
    for (name, path) in folders {
        match consumer(stream, name, &path, last_seq, damages) {
            Ok(consumer) => consumers.extend(consumer),
            // A kill may leave such a folder, and nats-server passes over it too.
            Err(why) if !has_content(&path.join(META)) => {
                damages.add(&path, format_args!("{why}; the consumer is left out"))
            }
            Err(why) => damages.omit(&path, format_args!("{why}; the consumer is left out")),
        }
    }
    consumers
}

/// `None` if it is that of a copy of the stream, which will have another one, or if nats-server would drop it.
fn consumer(
    Stored { config: stream, keyring, .. }: &Stored,
    name: String,
    path: &Path,
    last_seq: u64,
    damages: &mut Damages,
) -> Result<Option<Consumer>, String> {
    let key = keyring.unlock(&path.join(META_KEY), &format!("{}.{name}", stream.name))?;
    let mut config = meta(path, &format!("{}/{name}", stream.name), key.as_ref(), damages)?;
    let created = config.remove("Created").and_then(|time| serde_json::from_value(time).ok()).unwrap_or_default();
    if config.get("direct") == Some(&Value::Bool(true)) {
        return Ok(None);
    }
    config.insert("name".to_owned(), name.as_str().into());
    let mut config: ConsumerConfig =
        serde_json::from_value(Value::Object(config)).map_err(|error| error.to_string())?;
    config.num_replicas = config.num_replicas.min(1);
    let checked = config.clone().checked(stream, None, &ConsumerCeilings::default(), false);
    // The stream has taken that subject since, and nats-server drops the consumer at its start too.
    if checked.as_ref().is_err_and(|error| *error == errors::DELIVER_CYCLE) {
        damages.add(path, "it delivers into its own stream; the consumer is left out");
        return Ok(None);
    }
    checked.map_err(|error| error.description.into_owned())?;
    let file = path.join(STATE);
    // Versions before 2.11 write it when something has been delivered.
    let content = regular_file::read(&file, STATE_BYTES_MAX).unwrap_or_else(|error| {
        damages.omit(&file, format_args!("{error}; the consumer begins anew"));
        None
    });
    let state = content.and_then(|content| {
        let state =
            opened(key.as_ref(), content).and_then(|content| filestore::consumer::read(&content, last_seq).ok());
        if state.is_none() {
            damages.add(&file, "it makes no sense; the consumer begins anew");
        }
        state
    });
    Ok(Some(Consumer { name, config, state, created }))
}
