//! Consumers of nats-server, as they stand in archives.
//!
//! Where one is, `o.dat` tells:
//!
//! ```text
//! 0   2    22, and the version, 2
//! 2        acknowledged without gaps: number of the delivery, number of the message; delivered: the same two
//!          count of messages that are not acknowledged, and if there are any, a time
//!            each: its number, and that of its delivery, both behind what is acknowledged; seconds before that time
//!          count of messages that were delivered again
//!            each: its number behind what is acknowledged; how often
//! ```
//!
//! Numbers are LEB128, times zigzag.

use std::path::Path;

use serde_json::{Map, Value, json};

use super::found::folders;
use super::stream::{Damages, meta};
use crate::io::disk::regular_file;
use crate::jetstream::api::config::consumer::ConsumerConfig;
use crate::jetstream::api::config::consumer_rules::ConsumerCeilings;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::storage::log::format::varint::{ReadError, Reader};

const FOLDER: &str = "obs";
const STATE: &str = "o.dat";
const STATE_BYTES_MAX: usize = 256 << 20;
const MAGIC_AND_VERSION: [u8; 2] = [22, 2];
const SECOND: i64 = 1_000_000_000;

/// A consumer of nats-server.
#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) name: String,
    pub(super) config: ConsumerConfig,
    /// Where it is; `None` if it has yet to find where to begin.
    pub(super) state: Option<State>,
}

/// Where a consumer is: numbers of deliveries and of messages.
#[derive(Debug)]
pub(super) struct State {
    delivered: (u64, u64),
    ack_floor: (u64, u64),
    /// By the numbers of messages, as archives have them.
    pending: Map<String, Value>,
    redelivered: Map<String, Value>,
}

impl State {
    /// In the words of archives. Messages behind the last one of the stream are lost, and their numbers will be given
    /// again: so the consumer has not seen them.
    pub(super) fn archived(&self, last_seq: u64) -> Value {
        let place = |(delivery, seq): (u64, u64)| json!({ "consumer_seq": delivery, "stream_seq": seq.min(last_seq) });
        json!({
            "delivered": place(self.delivered),
            "ack_floor": place(self.ack_floor),
            "pending": self.pending,
            "redelivered": self.redelivered,
        })
    }
}

/// The consumers of a stream.
pub(super) fn read(stream: &StreamConfig, path: &Path, damages: &mut Damages) -> Vec<Consumer> {
    let path = path.join(FOLDER);
    if !path.exists() {
        return Vec::new();
    }
    let folders = folders(&path).unwrap_or_else(|error| {
        damages.add(&path, format_args!("{error}; the consumers are left out"));
        Vec::new()
    });
    let mut consumers = Vec::new();
    for (name, path) in folders {
        match consumer(stream, name, &path, damages) {
            Ok(consumer) => consumers.extend(consumer),
            Err(why) => damages.add(&path, format_args!("{why}; the consumer is left out")),
        }
    }
    consumers
}

/// `None` if it is that of a copy of the stream, which will have another one.
fn consumer(
    stream: &StreamConfig,
    name: String,
    path: &Path,
    damages: &mut Damages,
) -> Result<Option<Consumer>, String> {
    let mut config = meta(path, &format!("{}/{name}", stream.name), damages)?;
    config.remove("Created");
    if config.get("direct") == Some(&Value::Bool(true)) {
        return Ok(None);
    }
    config.insert("name".to_owned(), name.as_str().into());
    let mut config: ConsumerConfig =
        serde_json::from_value(Value::Object(config)).map_err(|error| error.to_string())?;
    config.num_replicas = config.num_replicas.min(1);
    let checked = config.clone().checked(stream, None, &ConsumerCeilings::default(), false);
    checked.map_err(|error| error.description.into_owned())?;
    let file = path.join(STATE);
    // Versions before 2.11 write it when something has been delivered.
    let state = match regular_file::read(&file, STATE_BYTES_MAX) {
        Ok(state) => state.map(|state| decode(&state).map_err(|_| "it makes no sense".to_owned())).transpose(),
        Err(error) => Err(error.to_string()),
    };
    let state = state.unwrap_or_else(|why| {
        damages.add(&file, format_args!("{why}; the consumer begins anew"));
        None
    });
    Ok(Some(Consumer { name, config, state }))
}

fn decode(state: &[u8]) -> Result<State, ReadError> {
    let mut reader = Reader::new(state);
    if reader.array()? != MAGIC_AND_VERSION {
        return Err(ReadError::TooLarge);
    }
    let (floor_delivery, floor) = (reader.number()?, reader.number()?);
    let delivered = (reader.number()?, reader.number()?);
    let mut pending = Map::new();
    let count = reader.count()?;
    let time = if count > 0 { reader.signed()? } else { 0 };
    for _ in 0..count {
        let seq = reader.number()?.saturating_add(floor);
        let delivery = reader.number()?.saturating_add(floor_delivery);
        let time = time.saturating_sub(reader.signed()?).saturating_mul(SECOND);
        pending.insert(seq.to_string(), json!({ "Sequence": delivery, "Timestamp": time }));
    }
    let mut redelivered = Map::new();
    for _ in 0..reader.count()? {
        let seq = reader.number()?.saturating_add(floor);
        redelivered.insert(seq.to_string(), reader.number()?.into());
    }
    Ok(State { delivered, ack_floor: (floor_delivery, floor), pending, redelivered })
}
