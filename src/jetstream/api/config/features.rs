//! What a stream can do beside keeping messages: counters, markers, subjects that are changed, messages that are
//! published again. Not all of it goes together.

use std::time::Duration;

use super::invalid_if;
use super::origins::{SubjectTransform, mappings};
use super::stream::{DiscardPolicy, PersistMode, Republish, RetentionPolicy, StorageType, StreamConfig};
use crate::auth::accounts::mapping::Mappings;
use crate::base::subject::{is_valid_subscription, overlaps};
use crate::config::access::mappings::{TransformPurpose, transform};
use crate::config::values::duration;
use crate::jetstream::api::errors::ApiError;
use crate::storage::stream::Marker;

const SECOND: i64 = 1_000_000_000;

impl StreamConfig {
    pub(super) fn check_counter(&self) -> Result<(), ApiError> {
        let contradictions = [
            (self.discard == DiscardPolicy::New, "cannot use discard new"),
            (self.allow_msg_ttl, "cannot use message TTLs"),
            (self.allow_msg_schedules, "cannot use message schedules"),
            (self.retention != RetentionPolicy::Limits, "can only use limits retention"),
        ];
        match contradictions.iter().find(|(is_set, _)| self.allow_msg_counter && *is_set) {
            Some((_, what)) => Err(ApiError::stream_config(format!("counter stream {what}"))),
            None => Ok(()),
        }
    }

    /// Markers need times to live and messages that replace others.
    pub(super) fn check_markers(&mut self) -> Result<(), ApiError> {
        let wrong = |text: &'static str| Err(ApiError::stream_config(text));
        match self.subject_delete_marker_ttl {
            0 => return Ok(()),
            ..0 => return wrong("subject delete marker TTL must not be negative"),
            1..SECOND => return wrong("subject delete marker TTL must be at least 1 second"),
            _ if self.mirror.is_some() => return Ok(()),
            _ if self.pedantic && !self.allow_msg_ttl => {
                return wrong("subject delete marker cannot be set if message TTLs are disabled");
            }
            _ if self.pedantic && !self.allow_rollup_hdrs => {
                return wrong("subject delete marker cannot be set if roll-ups are disabled");
            }
            _ => {}
        }
        (self.allow_msg_ttl, self.allow_rollup_hdrs, self.deny_purge) = (true, true, false);
        Ok(())
    }

    /// Schedules are messages that replace others.
    pub(super) fn check_schedules(&mut self) -> Result<(), ApiError> {
        if !self.allow_msg_schedules || self.mirror.is_some() {
            return Ok(());
        }
        invalid_if(self.discard == DiscardPolicy::New, "message scheduling cannot use discard new")?;
        if self.pedantic && !self.allow_rollup_hdrs {
            return Err(ApiError::stream_config("message scheduling cannot be set if roll-ups are disabled"));
        }
        (self.allow_rollup_hdrs, self.deny_purge) = (true, false);
        Ok(())
    }

    pub(super) fn check_persist_mode(&self) -> Result<(), ApiError> {
        let contradictions = [
            (self.storage == StorageType::Memory, "only supported on file storage"),
            (self.num_replicas > 1, "not supported on replicated streams"),
            (self.allow_atomic, "not supported with atomic batch publish"),
        ];
        let is_async = self.persist_mode == PersistMode::Async;
        match contradictions.iter().find(|(is_set, _)| is_async && *is_set) {
            Some((_, what)) => Err(ApiError::stream_config(format!("async persist mode is {what}"))),
            None => Ok(()),
        }
    }

    /// The change of subjects, and where messages are published again.
    pub(super) fn check_transforms(&mut self) -> Result<(), ApiError> {
        if let Some(SubjectTransform { src, dest }) = &self.subject_transform {
            if !src.is_empty() && !is_valid_subscription(src.as_bytes()) {
                return Err(ApiError::with(10155, 400, format!("stream transform source: invalid subject {src}")));
            }
            let source = if src.is_empty() { ">" } else { src };
            if !dest.is_empty() {
                let made = transform(source, dest, TransformPurpose::Mapping);
                made.map_err(|error| ApiError::with(10156, 400, format!("stream transform: {error}")))?;
            }
        }
        let Some(Republish { src, dest, .. }) = &mut self.republish else { return Ok(()) };
        if src.is_empty() {
            if self.pedantic {
                return Err(ApiError::pedantic("republish source can not be empty"));
            }
            ">".clone_into(src);
        }
        let changed = self.subject_transform.as_ref().filter(|change| self.subjects == [change.src.as_str()]);
        if let Some(change) = changed.filter(|_| src == ">" && dest == ">") {
            // What arrives under one subject is stored under another, and published under that.
            change.dest.clone_into(src);
            change.dest.clone_into(dest);
        }
        if self.subjects.iter().any(|subject| overlaps(subject.as_bytes(), dest.as_bytes())) {
            return Err(ApiError::stream_config("stream configuration for republish destination forms a cycle"));
        }
        let is_valid = is_valid_subscription(src.as_bytes()) && transform(src, dest, TransformPurpose::Mapping).is_ok();
        if !dest.is_empty() && !is_valid {
            let what = format!("with transform from '{src}' to '{dest}' not valid");
            return Err(ApiError::stream_config(format!("stream configuration for republish {what}")));
        }
        Ok(())
    }

    /// What becomes of the subjects of messages.
    pub(crate) fn subject_mappings(&self) -> Mappings {
        mappings(self.subject_transform.iter())
    }

    /// Under which subjects messages are published again.
    pub(crate) fn republish_mappings(&self) -> Mappings {
        let transform =
            |republish: &Republish| SubjectTransform { src: republish.src.clone(), dest: republish.dest.clone() };
        mappings(self.republish.as_ref().map(transform).iter())
    }

    /// What takes the place of a subject's last message when that has become too old.
    pub(super) fn marker(&self) -> Option<Marker> {
        let lifetime = Some(self.subject_delete_marker_ttl).filter(|ttl| *ttl > 0)?;
        let ttl = duration::format(Duration::from_nanos(lifetime.unsigned_abs()));
        const REASON: &str = "Nats-Marker-Reason: MaxAge";
        Some(Marker {
            headers: format!("NATS/1.0\r\n{REASON}\r\nNats-TTL: {ttl}\r\nNats-Rollup: sub\r\n\r\n"),
            lifetime: lifetime - lifetime % SECOND,
            not_after: vec![REASON.to_owned(), "KV-Operation: PURGE".to_owned()],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(text: &str) -> Result<StreamConfig, String> {
        let config: StreamConfig = serde_json::from_str(text).unwrap();
        config.checked(None).map_err(|error| error.description.into_owned())
    }

    #[test]
    fn what_does_not_go_together_is_named() {
        let cases = [
            (r#"{"name":"X","allow_msg_counter":true,"discard":"new"}"#, "counter stream cannot use discard new"),
            (r#"{"name":"X","subject_delete_marker_ttl":5}"#, "subject delete marker TTL must be at least 1 second"),
            (
                r#"{"name":"X","persist_mode":"async","allow_atomic":true}"#,
                "async persist mode is not supported with atomic batch publish",
            ),
            (
                r#"{"name":"X","republish":{"dest":"X"}}"#,
                "stream configuration for republish destination forms a cycle",
            ),
            (
                r#"{"name":"X","republish":{"src":">","dest":"q"}}"#,
                "stream configuration for republish with transform from '>' to 'q' not valid",
            ),
            (r#"{"name":"X","subject_transform":{"src":"a..b"}}"#, "stream transform source: invalid subject a..b"),
        ];
        for (text, expected) in cases {
            assert_eq!(checked(text).unwrap_err(), expected, "{text}");
        }
    }

    #[test]
    fn one_thing_brings_another() {
        let marked = checked(r#"{"name":"X","subject_delete_marker_ttl":2000000000,"deny_purge":true}"#).unwrap();
        assert!(marked.allow_msg_ttl && marked.allow_rollup_hdrs && !marked.deny_purge);
        let text = r#"{"name":"X","subject_transform":{"src":"X","dest":"w"},"republish":{"src":">","dest":">"}}"#;
        let republish = checked(text).unwrap().republish.unwrap();
        assert_eq!((&*republish.src, &*republish.dest), ("w", "w"));
    }
}
