//! What a stream's configuration has to fulfil, in the order in which the reference looks.

use super::stream::{
    DiscardPolicy, OWN_METADATA, PersistMode, REQUIRED_LEVEL, RetentionPolicy, StorageType, StreamConfig,
};
use super::{invalid_if, refuse_if};
use crate::base::subject::{OverlapSet, is_subset, is_valid_subscription, overlaps};
use crate::config::jetstream::{REPLICAS_MAX, is_valid_name};
use crate::config::values::duration;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::limits;

/// Longest name of a stream or a consumer.
pub(crate) const NAME_BYTES_MAX: usize = 255;
/// Longest description.
pub(crate) const DESCRIPTION_BYTES_MAX: usize = 4096;
/// Most bytes of all keys and values of metadata.
pub(crate) const METADATA_BYTES_MAX: usize = 128 << 10;
const LEAST_TIME: i64 = 100_000_000;
const DUPLICATE_WINDOW: i64 = 120_000_000_000;

impl StreamConfig {
    /// The configuration with all defaults filled in. `window_max` is the longest window for duplicates that the server
    /// allows.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub(crate) fn checked(mut self, window_max: Option<i64>) -> Result<Self, ApiError> {
        invalid_if(!is_valid_name(&self.name), "stream name is required and can not contain '.', '*', '>', '\\', '/'")?;
        invalid_if(self.name.len() > NAME_BYTES_MAX, "stream name is too long, maximum allowed is 255")?;
        let is_too_long = self.description.len() > DESCRIPTION_BYTES_MAX;
        invalid_if(is_too_long, "stream description is too long, maximum allowed is 4096")?;
        let is_too_large =
            self.metadata.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>() > METADATA_BYTES_MAX;
        invalid_if(is_too_large, "stream metadata exceeds maximum size of 131072 bytes")?;
        invalid_if(self.num_replicas > REPLICAS_MAX as i64, "maximum replicas is 5")?;
        refuse_if(self.num_replicas < 0, errors::NEGATIVE_REPLICAS)?;
        self.num_replicas = self.num_replicas.max(1);
        self.fill_limits()?;
        invalid_if(self.max_age < 0, "max age can not be negative")?;
        invalid_if((1..LEAST_TIME).contains(&self.max_age), "max age needs to be >= 100ms")?;
        self.check_window(window_max)?;
        invalid_if(self.deny_purge && self.allow_rollup_hdrs, "roll-ups require the purge permission")?;
        self.check_counter()?;
        if self.discard_new_per_subject {
            let discards_old = self.discard != DiscardPolicy::New;
            invalid_if(discards_old, "discard new per subject requires discard new policy to be set")?;
            invalid_if(self.max_msgs_per_subject <= 0, "discard new per subject requires max msgs per subject > 0")?;
        }
        self.check_markers()?;
        self.check_schedules()?;
        self.check_persist_mode()?;
        self.check_lengths().map_err(ApiError::stream_config)?;
        self.check_origins()?;
        self.check_subjects()?;
        self.check_transforms()?;
        self.check_session_store()?;
        let prefers_server = self.placement.as_ref().is_some_and(|placement| !placement.preferred.is_empty());
        invalid_if(prefers_server, "preferred server not permitted in placement")?;
        self.placement.take_if(|placement| placement.cluster.is_empty() && placement.tags.is_empty());
        self.engine(None).validate().map_err(|error| ApiError::stream_config(error.to_string()))?;
        self.note_level();
        self.pedantic = false;
        Ok(self)
    }

    fn check_lengths(&self) -> Result<(), String> {
        if self.sources.len() > limits::SOURCES_MAX {
            return Err(format!("too many sources, maximum allowed is {}", limits::SOURCES_MAX));
        }
        limits::check_subjects(self.subjects.iter().map(|subject| ("stream subject", subject)))?;
        if let Some(republish) = &self.republish {
            limits::check_subjects([("republish source", &republish.src), ("republish destination", &republish.dest)])?;
            limits::check_destination("republish destination", &republish.dest)?;
        }
        for transform in self.origins().flat_map(|origin| &origin.subject_transforms).chain(&self.subject_transform) {
            limits::check_subjects([("transform source", &transform.src), ("transform destination", &transform.dest)])?;
            limits::check_destination("transform destination", &transform.dest)?;
        }
        for origin in self.origins() {
            limits::check_subjects([("source name", &origin.name), ("filter subject", &origin.filter_subject)])?;
            if let Some(external) = &origin.external {
                limits::check_subjects([("api prefix", &external.api), ("delivery prefix", &external.deliver)])?;
            }
            if let Some(consumer) = &origin.consumer {
                limits::check_subjects([
                    ("consumer name", &consumer.name),
                    ("deliver subject", &consumer.deliver_subject),
                ])?;
            }
        }
        Ok(())
    }

    fn fill_limits(&mut self) -> Result<(), ApiError> {
        let limits = [
            ("max_msgs", &mut self.max_msgs),
            ("max_msgs_per_subject", &mut self.max_msgs_per_subject),
            ("max_bytes", &mut self.max_bytes),
            ("max_msg_size", &mut self.max_msg_size),
            ("max_consumers", &mut self.max_consumers),
        ];
        for (name, limit) in limits {
            if *limit < -1 && self.pedantic {
                return Err(ApiError::pedantic(&format!("{name} must be set to -1")));
            }
            if *limit <= 0 {
                *limit = -1;
            }
        }
        Ok(())
    }

    fn check_window(&mut self, window_max: Option<i64>) -> Result<(), ApiError> {
        if self.duplicate_window == 0 && self.mirror.is_none() && self.sources.is_empty() {
            if self.pedantic && (1..DUPLICATE_WINDOW).contains(&self.max_age) {
                return Err(ApiError::pedantic("duplicate window cannot be bigger than max age"));
            }
            let age = Some(self.max_age).filter(|age| *age > 0).unwrap_or(i64::MAX);
            self.duplicate_window = DUPLICATE_WINDOW.min(age).min(window_max.unwrap_or(i64::MAX));
        }
        invalid_if(self.duplicate_window < 0, "duplicates window can not be negative")?;
        let exceeds_age = self.max_age > 0 && self.duplicate_window > self.max_age;
        invalid_if(exceeds_age, "duplicates window can not be larger then max age")?;
        invalid_if((1..LEAST_TIME).contains(&self.duplicate_window), "duplicates window needs to be >= 100ms")?;
        match window_max.filter(|max| self.duplicate_window > *max) {
            Some(max) => {
                let limit = duration::format(std::time::Duration::from_nanos(max.unsigned_abs()));
                Err(ApiError::stream_config(format!(
                    "duplicates window can not be larger then server limit of {limit}"
                )))
            }
            None => Ok(()),
        }
    }

    fn check_subjects(&mut self) -> Result<(), ApiError> {
        if self.subjects.is_empty() && self.origins().next().is_none() {
            self.subjects.push(self.name.clone());
        }
        let (mut later, mut steps) = (OverlapSet::default(), limits::COMPARISONS_MAX);
        self.subjects.iter().for_each(|subject| later.insert(subject.as_bytes()));
        for (index, subject) in self.subjects.iter().enumerate() {
            let bytes = subject.as_bytes();
            later.remove(bytes);
            invalid_if(!is_valid_subscription(bytes), "invalid subject")?;
            if !self.no_ack {
                let within = |wide: &str| is_subset(bytes, wide.as_bytes());
                invalid_if(subject == ">", "capturing all subjects requires no-ack to be true")?;
                let of_api = ["$JS.>", "$JSC.>", "$NRG.>"].iter().any(|api| overlaps(bytes, api.as_bytes()));
                let takes_api = of_api && !within("$JS.EVENT.>");
                invalid_if(takes_api, "subjects that overlap with jetstream api require no-ack to be true")?;
                let takes_system = overlaps(bytes, b"$SYS.>") && !within("$SYS.ACCOUNT.>");
                invalid_if(takes_system, "subjects that overlap with system api require no-ack to be true")?;
            }
            if later.overlaps_within(bytes, &mut steps).ok_or(limits::TOO_MANY_COMPARISONS)?
                && let Some(other) = self.subjects[index + 1..].iter().find(|other| overlaps(other.as_bytes(), bytes))
            {
                return Err(ApiError::stream_config(format!("subject {subject:?} overlaps with {other:?}")));
            }
        }
        Ok(())
    }

    /// Notes which level of the API the stream needs; what clients say of it does not count.
    fn note_level(&mut self) {
        self.metadata.retain(|key, _| !key.starts_with(OWN_METADATA));
        let is_of_second = self.allow_msg_counter
            || self.allow_atomic
            || self.allow_msg_schedules
            || self.persist_mode == PersistMode::Async;
        let level = match self {
            _ if self.allow_batched => "4",
            _ if is_of_second => "2",
            _ if self.allow_msg_ttl => "1",
            _ => "0",
        };
        self.metadata.insert(REQUIRED_LEVEL.to_owned(), level.to_owned());
    }

    /// This configuration, which has been [checked](Self::checked), in the place of another one.
    ///
    /// # Errors
    /// What may not change.
    pub(crate) fn replacing(mut self, old: &Self) -> Result<Self, ApiError> {
        invalid_if(self.storage != old.storage, "stream configuration update can not change storage type")?;
        let is_queue = |config: &Self| config.retention == RetentionPolicy::WorkQueue;
        let changes_queue = is_queue(&self) != is_queue(old);
        invalid_if(changes_queue, "stream configuration update can not change retention policy to/from workqueue")?;
        invalid_if(old.sealed && !self.sealed, "stream configuration update can not unseal a sealed stream")?;
        let allows_deletes = old.deny_delete && !self.deny_delete;
        invalid_if(allows_deletes, "stream configuration update can not cancel deny message deletes")?;
        invalid_if(old.deny_purge && !self.deny_purge, "stream configuration update can not cancel deny purge")?;
        refuse_if(self.mirror.is_some() && self.mirror != old.mirror, errors::MIRROR_CHANGED)?;
        invalid_if(old.allow_msg_ttl && !self.allow_msg_ttl, "message TTL status can not be disabled")?;
        let changes_counter = old.allow_msg_counter != self.allow_msg_counter;
        invalid_if(changes_counter, "stream configuration update can not change message counter setting")?;
        invalid_if(old.allow_msg_schedules && !self.allow_msg_schedules, "message schedules can not be disabled")?;
        invalid_if(old.persist_mode != self.persist_mode, "stream configuration update can not change persist mode")?;
        let changes_purpose = old.is_session_store() != self.is_session_store();
        invalid_if(changes_purpose, "stream configuration update can not change the metadata 'mqtt'")?;
        // The numbers that there are stay as they are.
        self.first_seq = old.first_seq;
        if self.sealed {
            self.max_age = 0;
            self.discard = DiscardPolicy::New;
            (self.deny_delete, self.deny_purge, self.allow_rollup_hdrs) = (true, true, false);
        }
        Ok(self)
    }

    /// Bytes that it may take and that are kept free for it, and whether in memory.
    pub(crate) fn reservation(&self) -> (i64, bool) {
        (self.max_bytes.max(0), self.storage == StorageType::Memory)
    }

    /// How many servers hold the stream.
    pub(crate) fn replicas(&self) -> usize {
        usize::try_from(self.num_replicas).unwrap_or(1).clamp(1, REPLICAS_MAX)
    }

    /// Whether it mirrors a stream of another account or domain, with which one of the same name here has nothing to do.
    pub(crate) fn is_external_mirror(&self) -> bool {
        self.mirror.as_ref().is_some_and(|mirror| mirror.external.is_some())
    }

    /// The stream for which this one, a mirror, may answer direct gets.
    pub(crate) fn direct_origin(&self) -> Option<&str> {
        self.mirror.as_ref().filter(|_| self.mirror_direct).map(|mirror| &*mirror.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(text: &str) -> StreamConfig {
        serde_json::from_str(text).unwrap()
    }

    fn error(text: &str) -> String {
        config(text).checked(None).unwrap_err().description.into_owned()
    }

    #[test]
    fn defaults_are_filled_in() {
        let checked = config(r#"{"name":"A"}"#).checked(None).unwrap();
        assert_eq!(checked.subjects, ["A"]);
        assert_eq!((checked.max_msgs, checked.max_bytes, checked.num_replicas), (-1, -1, 1));
        assert_eq!(checked.duplicate_window, DUPLICATE_WINDOW);
        let short = config(r#"{"name":"A","max_age":1000000000}"#).checked(None).unwrap();
        assert_eq!(short.duplicate_window, 1_000_000_000);
    }

    #[test]
    fn what_is_wrong_is_named() {
        let cases = [
            (r#"{"name":"a.b"}"#, "stream name is required and can not contain '.', '*', '>', '\\', '/'"),
            (r#"{"name":"A","max_age":5}"#, "max age needs to be >= 100ms"),
            (r#"{"name":"A","subjects":["a","a"]}"#, r#"subject "a" overlaps with "a""#),
            (r#"{"name":"A","subjects":["a..b"]}"#, "invalid subject"),
            (r#"{"name":"A","subjects":[">"]}"#, "capturing all subjects requires no-ack to be true"),
            (
                r#"{"name":"A","subjects":["$JS.API.>"]}"#,
                "subjects that overlap with jetstream api require no-ack to be true",
            ),
            (r#"{"name":"A","deny_purge":true,"allow_rollup_hdrs":true}"#, "roll-ups require the purge permission"),
            (r#"{"name":"A","num_replicas":6}"#, "maximum replicas is 5"),
        ];
        for (text, expected) in cases {
            assert_eq!(error(text), expected, "{text}");
        }
        assert!(config(r#"{"name":"A","subjects":["$JS.EVENT.ADVISORY.>"]}"#).checked(None).is_ok());
    }

    #[test]
    fn the_search_for_overlaps_is_bounded() {
        let subjects = (0..1500).flat_map(|nth| [format!("*.a{nth}"), format!("b{nth}.c")]).collect();
        let config = StreamConfig { name: "A".to_owned(), subjects, no_ack: true, ..StreamConfig::default() };
        assert_eq!(config.checked(None), Err(limits::TOO_MANY_COMPARISONS));
    }

    #[test]
    fn what_may_change() {
        let old = config(r#"{"name":"A","first_seq":7,"deny_delete":true}"#).checked(None).unwrap();
        let change = |text| config(text).checked(None).unwrap().replacing(&old);
        assert_eq!(change(r#"{"name":"A","deny_delete":true,"max_msgs":3}"#).unwrap().first_seq, 7);
        assert!(change(r#"{"name":"A"}"#).is_err(), "deletes stay denied");
        let sealed = change(r#"{"name":"A","deny_delete":true,"sealed":true,"max_age":1000000000}"#).unwrap();
        assert!(sealed.deny_purge && sealed.max_age == 0);
    }
}
