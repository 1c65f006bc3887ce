//! Which streams and consumers there are, as far as one node's log of the meta group tells.
//!
//! Its operations are JSON, and a snapshot is a block of S2 with a list of all streams. The node may not have applied the
//! last of them, so its files may still be those of what the log has removed.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::raft_log::{Entry, Receipt, server_id};
use crate::base::clock::Time;
use crate::base::server_id::ServerId;
use crate::jetstream::api::time::WireTime;
use crate::jetstream::legacy::{Definition, FormerIdentity};
use crate::wire::s2;

const ASSIGN_STREAM: u8 = 0;
const ASSIGN_CONSUMER: u8 = 1;
const REMOVE_STREAM: u8 = 2;
const REMOVE_CONSUMER: u8 = 3;
const ASSIGN_PACKED_CONSUMER: u8 = 9;
const UPDATE_STREAM: u8 = 11;

const UNPACKED_BYTES_MAX: usize = 1 << 30;

/// By account and name.
#[derive(Debug, Default)]
pub(super) struct MetaGroup(pub(super) BTreeMap<(String, String), Named>);

/// The streams that have had one name, and their consumers.
#[derive(Debug, Default)]
pub(super) struct Named {
    pub(super) stream: Lives,
    pub(super) consumers: BTreeMap<String, Lives>,
}

/// The streams or consumers that have had one name since the snapshot, oldest first.
#[derive(Debug, Default)]
pub(super) struct Lives(Vec<Life>);

#[derive(Debug)]
struct Life {
    definition: Definition<Value>,
    /// Its files have the creation time of a backup.
    is_restored: bool,
    /// When the node has heard of its removal.
    ended: Option<Time>,
}

/// A stream or consumer in an operation or a snapshot.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Assigned {
    client: Option<Client>,
    created: WireTime,
    /// The configuration of a stream, or the name of a consumer's.
    stream: Value,
    name: String,
    consumer: Value,
    group: Option<Group>,
    sync: String,
    restore_state: Value,
    state: Value,
    #[serde(rename = "Consumers")]
    consumers: Option<Vec<Assigned>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Client {
    acc: String,
    /// The account whose service the client has used.
    svc: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Group {
    name: String,
    peers: Option<Vec<String>>,
    /// Where it is moving to.
    desired: Option<Box<Group>>,
}

impl MetaGroup {
    /// # Errors
    /// The entry makes no sense.
    pub(super) fn apply(&mut self, entry: Entry<'_>, receipt: Receipt) -> Result<(), String> {
        let (operation, json) = match entry {
            Entry::Snapshot(packed) => return self.restore(packed),
            Entry::Operation(ASSIGN_PACKED_CONSUMER, packed) => (ASSIGN_CONSUMER, &unpack_frames(packed)?[..]),
            Entry::Operation(operation, json) => (operation, json),
            Entry::Other => return Ok(()),
        };
        let assigned: Assigned = serde_json::from_slice(json).map_err(|error| error.to_string())?;
        let named = self.0.entry(assigned.stream_name()).or_default();
        let has_stream = named.stream.current().is_some();
        match operation {
            UPDATE_STREAM | ASSIGN_CONSUMER if !has_stream => {}
            ASSIGN_STREAM | UPDATE_STREAM => named.stream.assign(assigned),
            ASSIGN_CONSUMER => named.consumers.entry(assigned.name.clone()).or_default().assign(assigned),
            REMOVE_STREAM => {
                named.consumers.values_mut().chain([&mut named.stream]).for_each(|lives| lives.end(receipt.time));
            }
            REMOVE_CONSUMER => {
                // The removal of an idle consumer may come when another one has its name.
                let group = assigned.group.unwrap_or_default().name;
                let is_meant = |lives: &&mut Lives| lives.current().is_some_and(|it| it.identity.group == group);
                named
                    .consumers
                    .get_mut(&assigned.name)
                    .filter(is_meant)
                    .into_iter()
                    .for_each(|it| it.end(receipt.time));
            }
            other => return Err(format!("operation {other} is not known")),
        }
        Ok(())
    }

    fn restore(&mut self, packed: &[u8]) -> Result<(), String> {
        self.0.clear();
        if packed.is_empty() {
            return Ok(());
        }
        let json = s2::unpack_block(packed, UNPACKED_BYTES_MAX).map_err(|_| "it cannot be unpacked")?;
        let streams: Option<Vec<Assigned>> = serde_json::from_slice(&json).map_err(|error| error.to_string())?;
        for mut stream in streams.into_iter().flatten() {
            let named = self.0.entry(stream.stream_name()).or_default();
            for consumer in stream.consumers.take().into_iter().flatten() {
                named.consumers.entry(consumer.name.clone()).or_default().assign(consumer);
            }
            named.stream.assign(stream);
        }
        Ok(())
    }
}

impl Lives {
    pub(super) fn current(&self) -> Option<&Definition<Value>> {
        self.0.last().filter(|life| life.ended.is_none()).map(|life| &life.definition)
    }

    /// What files belong to that say they were `made` at that time. Since 2.12 a stream has the time of its definition
    /// there. Otherwise it is by the node's clock, as are the times of its log.
    pub(super) fn owner_of_files(&self, made: Time) -> Option<&Definition<Value>> {
        let lives = &self.0[self.0.iter().rposition(|life| life.is_restored).unwrap_or(0)..];
        let exact = lives.iter().rfind(|life| life.definition.identity.created == made);
        let first_to_outlast = || lives.iter().find(|life| life.ended.is_none_or(|ended| made < ended));
        exact.or_else(first_to_outlast).map(|life| &life.definition)
    }

    fn assign(&mut self, assigned: Assigned) {
        let Assigned { created, stream, consumer, group, sync, restore_state, state, .. } = assigned;
        let group = group.unwrap_or_default();
        let servers = group.servers();
        let identity = FormerIdentity { created: created.0.unwrap_or(0), group: group.name, sync };
        let definition = Definition { identity, servers, config: if consumer.is_null() { stream } else { consumer } };
        let updated = self.0.pop_if(|life| life.ended.is_none());
        let is_restored = !restore_state.is_null() || !state.is_null() || updated.is_some_and(|life| life.is_restored);
        self.0.push(Life { definition, is_restored, ended: None });
    }

    fn end(&mut self, time: Time) {
        self.0.last_mut().into_iter().for_each(|life| _ = life.ended.get_or_insert(time));
    }
}

impl Assigned {
    fn stream_name(&self) -> (String, String) {
        let account = self.client.as_ref().map(|client| if client.svc.is_empty() { &client.acc } else { &client.svc });
        let name = self.stream.as_str().or_else(|| self.stream["name"].as_str());
        (account.cloned().unwrap_or_default(), name.unwrap_or_default().to_owned())
    }
}

impl Group {
    fn servers(&self) -> Vec<ServerId> {
        let desired = self.desired.as_ref().map(|desired| desired.servers()).unwrap_or_default();
        let present = self.peers.iter().flatten().filter_map(|id| server_id(id.as_bytes()));
        present.filter(|id| !desired.contains(id)).chain(desired.iter().copied()).collect()
    }
}

fn unpack_frames(mut frames: &[u8]) -> Result<Vec<u8>, String> {
    let mut data = Vec::new();
    while !frames.is_empty() && data.len() < UNPACKED_BYTES_MAX {
        let frame = s2::frame_bytes(frames).and_then(|bytes| frames.split_off(..bytes));
        frame.and_then(|frame| s2::unpack(frame, &mut data).ok()).ok_or("it cannot be unpacked")?;
    }
    Ok(data)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The stream `S` after these operations, each with the second at which it was made and heard of.
    fn lives(operations: &[(u8, i64, Value)]) -> Lives {
        let mut meta = MetaGroup::default();
        for (operation, second, restore_state) in operations {
            let time = second * 1_000_000_000;
            let assigned = json!({
                "client": { "acc": "A" }, "created": WireTime(Some(time)), "stream": { "name": "S" },
                "sync": second.to_string(), "restore_state": restore_state,
            });
            let receipt = Receipt { time, ..Receipt::default() };
            meta.apply(Entry::Operation(*operation, assigned.to_string().as_bytes()), receipt).unwrap();
        }
        meta.0.remove(&("A".to_owned(), "S".to_owned())).unwrap().stream
    }

    fn owner(lives: &Lives, second: i64) -> Option<&str> {
        lives.owner_of_files(second * 1_000_000_000).map(|definition| &*definition.identity.sync)
    }

    #[test]
    fn files_from_before_a_removal_are_not_those_of_the_next_stream() {
        let (made, removed) = ((ASSIGN_STREAM, 10, Value::Null), (REMOVE_STREAM, 20, Value::Null));
        let again = lives(&[made.clone(), removed.clone(), (ASSIGN_STREAM, 30, Value::Null)]);
        assert_eq!([9, 10, 19, 21, 31].map(|made| owner(&again, made).unwrap()), ["10", "10", "10", "30", "30"]);
        let gone = lives(&[made.clone(), removed.clone()]);
        assert_eq!((gone.current().is_some(), owner(&gone, 11), owner(&gone, 21)), (false, Some("10"), None));
        let restored = lives(&[made, removed, (ASSIGN_STREAM, 30, json!({}))]);
        assert_eq!(owner(&restored, 10), Some("30"));
    }
}
