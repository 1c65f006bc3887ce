//! The configurations that a stream has in the course of a migration, on both sides.
//!
//! They are all the state that there is, so any run can go on where another has ended.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cli::remote::api::StreamInfo;
use crate::cli::remote::error::Result;
use crate::jetstream::api::config::stream::{OWN_METADATA, RetentionPolicy, StreamConfig};
use crate::jetstream::feed::MARKER;

/// What the subjects begin with that a migration uses on both sides.
pub(super) const PREFIX: &str = "_LEAT.MIGRATE";

/// The key in the metadata of a fenced stream. Its value is a [`BeforeFence`].
const FENCE: &str = "leat.migrate.fence";

/// The settings that a fence changes.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct BeforeFence {
    subjects: Vec<String>,
    allow_direct: bool,
    no_ack: bool,
}

impl StreamInfo {
    /// Tells a stream from an earlier one of the same name.
    pub(super) fn token(&self) -> String {
        format!("{:016x}", self.created.0.unwrap_or(0))
    }

    /// Of a stream in Leat: the token of the stream that it is an unfinished copy of.
    pub(super) fn copied_token(&self) -> Option<&str> {
        self.config["metadata"][MARKER].as_str()
    }

    /// Of a stream at the origin: it takes no publishes any more.
    pub(super) fn is_fenced(&self) -> bool {
        self.config["metadata"][FENCE].is_string()
    }

    /// The only subject of a fenced stream.
    pub(super) fn fence_subject(&self) -> String {
        format!("{PREFIX}.FENCED.{}.{}", self.config["name"].as_str().unwrap_or_default(), self.token())
    }

    /// Its configuration with a fence. Without direct gets, clients of a bucket get no stale values.
    pub(super) fn fenced(&self) -> Result<Value> {
        let mut config = self.unfenced()?;
        let before = BeforeFence::deserialize(&config).map_err(|error| error.to_string())?;
        config["metadata"][FENCE] = json!(json!(before).to_string());
        Ok(with(config, &BeforeFence { subjects: vec![self.fence_subject()], ..BeforeFence::default() }))
    }

    /// Its configuration as its owner has made it.
    pub(super) fn unfenced(&self) -> Result<Value> {
        let mut config = self.config.clone();
        let Some(metadata) = config.as_object_mut().ok_or("its configuration is damaged")?.get_mut("metadata") else {
            return Ok(config);
        };
        let Some(Value::String(before)) = metadata.as_object_mut().and_then(|metadata| metadata.remove(FENCE)) else {
            return Ok(config);
        };
        let before = serde_json::from_str(&before).map_err(|error| format!("its metadata {FENCE}: {error}"))?;
        Ok(with(config, &before))
    }

    /// Its configuration in Leat after the switch.
    pub(super) fn promoted(&self, num_replicas: i64) -> Result<StreamConfig> {
        let config = StreamConfig::deserialize(self.unfenced()?);
        let mut config = config.map_err(|error| format!("Leat cannot read its configuration: {error}"))?;
        config.metadata.retain(|key, _| !key.starts_with(OWN_METADATA));
        Ok(StreamConfig { num_replicas, placement: None, ..config })
    }
}

/// Whether a stream has publishers to keep out.
pub(super) fn needs_fence(config: &StreamConfig) -> bool {
    !config.subjects.is_empty() && !config.sealed
}

/// The streams of the same server that a stream copies.
pub(super) fn local_origins(config: &StreamConfig) -> impl Iterator<Item = &str> {
    config.origins().filter(|origin| origin.external.is_none()).map(|origin| &*origin.name)
}

/// The configuration of the copy before the switch.
///
/// A copy has messages for a while that its origin has removed, so a limit would reach others than there. It has none, and is
/// told what to remove. Only what removes the same in any case stays, which saves most of that work for buckets.
pub(super) fn staged(promoted: &StreamConfig, token: &str) -> StreamConfig {
    let has_origins = promoted.origins().next().is_some();
    let is_interest = promoted.retention == RetentionPolicy::Interest;
    let loses_oldest_first =
        promoted.retention == RetentionPolicy::Limits && promoted.deny_delete && !promoted.allow_msg_ttl;
    let per_subject = Some(promoted.max_msgs_per_subject).filter(|max| *max == 1 || loses_oldest_first);
    let mut metadata = promoted.metadata.clone();
    metadata.insert(MARKER.to_owned(), token.to_owned());
    StreamConfig {
        // Without subjects and origins, a stream listens to its name.
        subjects: Vec::from_iter((!has_origins).then(|| format!("{PREFIX}.COPY.{}.{token}", promoted.name))),
        retention: if is_interest { RetentionPolicy::Limits } else { promoted.retention },
        max_msgs: -1,
        max_bytes: -1,
        max_age: 0,
        max_msgs_per_subject: per_subject.unwrap_or(-1),
        discard_new_per_subject: false,
        // A copy may have stored rollups that it has not carried out.
        allow_rollup_hdrs: promoted.allow_rollup_hdrs && !has_origins,
        subject_delete_marker_ttl: 0,
        republish: None,
        sealed: false,
        deny_delete: false,
        deny_purge: false,
        metadata,
        ..promoted.clone()
    }
}

/// The fields of a configuration that are set, and that are lost when Leat has `read` it.
pub(super) fn unknown_fields<'a>(given: &'a Value, read: &impl Serialize) -> Vec<&'a str> {
    let unset = [json!(null), json!(false), json!(0), json!(""), json!("none"), json!("default"), json!([]), json!({})];
    let (read, fields) = (json!(read), given.as_object().into_iter().flatten());
    fields.filter(|(name, value)| read.get(name).is_none() && !unset.contains(value)).map(|(name, _)| &**name).collect()
}

fn with(mut config: Value, settings: &BeforeFence) -> Value {
    config["subjects"] = json!(settings.subjects);
    (config["allow_direct"], config["no_ack"]) = (json!(settings.allow_direct), json!(settings.no_ack));
    config
}
