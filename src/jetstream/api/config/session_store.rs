//! The rules for the stream that keeps the sessions of MQTT. Other settings would lose or alter what it has acknowledged.

use super::stream::{DiscardPolicy, PersistMode, RetentionPolicy, StorageType, StreamConfig};
use crate::jetstream::api::errors::ApiError;
use crate::wire::mqtt::link::{PUBLISH_PREFIX, STREAM, STREAM_MARK};

impl StreamConfig {
    #[inline]
    pub(crate) fn is_session_store(&self) -> bool {
        self.name == STREAM && self.metadata.get(STREAM_MARK.0).is_some_and(|value| value == STREAM_MARK.1)
    }

    pub(super) fn check_session_store(&self) -> Result<(), ApiError> {
        if !self.is_session_store() {
            return Ok(());
        }
        let rules = [
            ("storage", self.storage == StorageType::File),
            ("persist_mode", self.persist_mode == PersistMode::default()),
            ("subjects", self.subjects == [format!("{PUBLISH_PREFIX}>")]),
            ("retention", self.retention == RetentionPolicy::Limits),
            ("discard", self.discard == DiscardPolicy::New),
            ("max_msgs_per_subject", self.max_msgs_per_subject <= 0),
            ("mirror or sources", self.mirror.is_none() && self.sources.is_empty()),
            ("subject_transform or republish", self.subject_transform.is_none() && self.republish.is_none()),
            ("sealed", !self.sealed),
            ("deny_delete or deny_purge", self.deny_delete && self.deny_purge),
            ("allow_msg_ttl", self.allow_msg_ttl),
            ("subject_delete_marker_ttl", self.subject_delete_marker_ttl == 0),
            ("allow_msg_counter or allow_msg_schedules", !self.allow_msg_counter && !self.allow_msg_schedules),
        ];
        match rules.into_iter().find(|(_, holds)| !holds) {
            Some((name, _)) => Err(ApiError::stream_config(format!("the stream of MQTT can not change {name}"))),
            None => Ok(()),
        }
    }
}
