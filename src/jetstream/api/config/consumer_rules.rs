//! What a consumer's configuration has to fulfil, in the order in which the reference looks.

use std::time::Duration;

use super::consumer::{AckPolicy, ConsumerConfig, DeliverPolicy, PriorityPolicy};
use super::queues::SHOWN_PREFIX;
use super::stream::{REQUIRED_LEVEL, RetentionPolicy, StreamConfig};
use super::stream_rules::{DESCRIPTION_BYTES_MAX, METADATA_BYTES_MAX, NAME_BYTES_MAX};
use super::{invalid_if, refuse_if};
use crate::base::subject::{OverlapSet, has_wildcard, is_subset, is_valid_subscription, matches};
use crate::config::jetstream::is_valid_name;
use crate::config::values::duration;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::limits;
use crate::jetstream::api::time::WireTime;
use crate::storage::consumer::{Invalid, LIST_MAX};

const SECOND: i64 = 1_000_000_000;
const MILLISECOND: i64 = 1_000_000;
const ACK_WAIT: i64 = 30 * SECOND;
const MAX_ACK_PENDING: i64 = 1000;
const MAX_WAITING: i64 = 512;
const PINNED_TIMEOUT: i64 = 120 * SECOND;
const EPHEMERAL_LIFE: i64 = 5 * SECOND;
const LEAST_HEARTBEAT: i64 = 100 * MILLISECOND;
/// That of consumers whose acknowledgements are answers of flow control.
const FLOW_CONTROL_HEARTBEAT: i64 = SECOND;

/// What server and account allow; `None` for no limit.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConsumerCeilings {
    pub(crate) max_ack_pending: Option<i64>,
    pub(crate) max_request_batch: Option<i64>,
}

/// What the names of consumers begin with that the mirrors and sources of earlier versions of Leat ask for.
pub(crate) const COPIER: &str = "JS_COPY_";

/// The keys of the metadata that each answer fills in.
pub(crate) const SERVER_VERSION: &str = "_nats.ver";
pub(crate) const SERVER_LEVEL: &str = "_nats.level";

impl ConsumerConfig {
    /// The configuration with all defaults filled in, for a consumer of `stream`, in the place of `known` if there is
    /// one.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub(crate) fn checked(
        mut self,
        stream: &StreamConfig,
        known: Option<&Self>,
        ceilings: &ConsumerCeilings,
        is_pedantic: bool,
    ) -> Result<Self, ApiError> {
        self.fill_in(stream, known, ceilings, is_pedantic)?;
        for (name, what) in [(&self.durable_name, "durable name"), (&self.name, "name")] {
            if !name.is_empty() && !is_valid_name(name) {
                let text = format!("consumer {what} can not contain '.', '*', '>', '\\', '/'");
                return Err(ApiError::stream_config(text));
            }
        }
        if self.name.len().max(self.durable_name.len()) > NAME_BYTES_MAX {
            return Err(ApiError::name_too_long(NAME_BYTES_MAX));
        }
        if self.is_durable() && !self.name.is_empty() && self.name != self.durable_name {
            return Err(errors::DURABLE_NAME_DIFFERS);
        }
        let delivery = [("deliver subject", &self.deliver_subject), ("deliver group", &self.deliver_group)];
        let filters = self.filters().map(|filter| ("filter subject", filter));
        limits::check_subjects(filters.chain(delivery)).map_err(ApiError::consumer)?;
        self.check_replicas(stream)?;
        refuse_if(self.backoff.iter().any(|wait| *wait < 0), errors::NEGATIVE_BACKOFF)?;
        refuse_if(self.ack_wait < 0, errors::NEGATIVE_ACK_WAIT)?;
        if self.ack_policy == AckPolicy::FlowControl {
            self.check_flow_control_ack()?;
        }
        refuse_if(self.max_deliver != -1 && self.backoff.len() as i64 > self.max_deliver, errors::BACKOFF_TOO_LONG)?;
        if self.description.len() > DESCRIPTION_BYTES_MAX {
            return Err(ApiError::description_too_long(DESCRIPTION_BYTES_MAX));
        }
        if self.is_push() {
            self.check_push(stream)?
        } else {
            self.check_pull(stream)?
        }
        self.check_ceilings(stream, ceilings)?;
        refuse_if(self.direct && !self.is_push(), errors::DIRECT_REQUIRES_PUSH)?;
        if self.direct && self.is_durable() && !self.durable_name.starts_with(COPIER) {
            return Err(errors::DIRECT_REQUIRES_EPHEMERAL);
        }
        self.check_filters()?;
        self.check_start()?;
        if !self.sample_freq.is_empty() {
            let digits = self.sample_freq.strip_suffix('%').unwrap_or(&self.sample_freq);
            match digits.parse::<i64>() {
                Ok(0..) => {}
                // What the reference says, where parsing has not failed.
                Ok(_) => return Err(ApiError::sampling("<nil>")),
                Err(_) => {
                    let text = format!("strconv.Atoi: parsing {digits:?}: invalid syntax");
                    return Err(ApiError::sampling(&text));
                }
            }
        }
        refuse_if(self.flow_control && self.idle_heartbeat == 0, errors::FLOW_CONTROL_WITHOUT_HEARTBEAT)?;
        if self.metadata.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>() > METADATA_BYTES_MAX {
            return Err(errors::CONSUMER_METADATA);
        }
        self.check_priorities()?;
        self.metadata.retain(|key, _| key != SERVER_VERSION && key != SERVER_LEVEL && !key.starts_with(SHOWN_PREFIX));
        self.set_pause(self.pause_until);
        Ok(self)
    }

    /// Whether a mirror or source of an earlier version of Leat has asked for it.
    pub(crate) fn is_of_earlier_copier(&self) -> bool {
        self.direct && self.name.starts_with(COPIER)
    }

    fn check_flow_control_ack(&self) -> Result<(), ApiError> {
        refuse_if(!self.is_push(), errors::FLOW_CONTROL_ACK_REQUIRES_PUSH)?;
        refuse_if(!self.flow_control, errors::FLOW_CONTROL_ACK_REQUIRES_FLOW_CONTROL)?;
        invalid_if(self.idle_heartbeat != FLOW_CONTROL_HEARTBEAT, "flow control ack policy heartbeat needs to be 1s")?;
        refuse_if(self.max_ack_pending <= 0, errors::FLOW_CONTROL_ACK_REQUIRES_MAX_PENDING)?;
        refuse_if(self.ack_wait != 0 || !self.backoff.is_empty(), errors::FLOW_CONTROL_ACK_WITH_WAIT)?;
        refuse_if(self.max_deliver > 0, errors::FLOW_CONTROL_ACK_WITH_MAX_DELIVER)
    }

    fn check_priorities(&self) -> Result<(), ApiError> {
        const GROUP_BYTES_MAX: usize = 16;
        if self.priority_policy == PriorityPolicy::None {
            return match (self.priority_groups.is_empty(), self.priority_timeout) {
                (false, _) => Err(errors::GROUPS_WITHOUT_POLICY),
                (true, 0) => Ok(()),
                (true, _) => Err(errors::PINNED_WITHOUT_POLICY),
            };
        }
        refuse_if(self.is_push(), errors::PUSH_WITH_GROUPS)?;
        refuse_if(self.priority_groups.is_empty(), errors::POLICY_WITHOUT_GROUP)?;
        if self.priority_groups.len() > LIST_MAX {
            return Err(ApiError::consumer(Invalid::TooLong("priority groups").to_string()));
        }
        refuse_if(self.priority_groups.iter().any(String::is_empty), errors::EMPTY_GROUP)?;
        let is_good = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'/' | b'_' | b'=' | b'-');
        if self.priority_groups.iter().any(|group| group.len() > GROUP_BYTES_MAX || !group.bytes().all(is_good)) {
            return Err(errors::BAD_GROUP);
        }
        Ok(())
    }

    /// Sets until when nothing is delivered, and the level of the API that this takes.
    pub(crate) fn set_pause(&mut self, until: WireTime) {
        self.pause_until = until;
        let is_plain = until.is_none() && self.priority_policy == PriorityPolicy::None;
        let level = match self.ack_policy {
            AckPolicy::FlowControl => "4",
            _ if is_plain => "0",
            _ => "1",
        };
        self.metadata.insert(REQUIRED_LEVEL.to_owned(), level.to_owned());
    }

    fn fill_in(
        &mut self,
        stream: &StreamConfig,
        known: Option<&Self>,
        ceilings: &ConsumerCeilings,
        is_pedantic: bool,
    ) -> Result<(), ApiError> {
        let corrected = |is_wrong: bool, text: &str| {
            if is_pedantic && is_wrong { Err(ApiError::pedantic(text)) } else { Ok(()) }
        };
        if self.deliver_policy != DeliverPolicy::ByStartTime && self.opt_start_time == WireTime::YEAR_ONE {
            self.opt_start_time = WireTime(None);
        }
        corrected(self.max_deliver < -1, "max_deliver must be set to -1")?;
        if self.max_deliver <= 0 {
            self.max_deliver = -1;
        }
        if let Some(first) = self.backoff.first().copied().filter(|first| *first != self.ack_wait) {
            corrected(self.ack_wait != 0, "first backoff value has to equal batch AckWait")?;
            self.ack_wait = first;
        }
        if self.ack_wait == 0 && matches!(self.ack_policy, AckPolicy::Explicit | AckPolicy::All) {
            self.ack_wait = ACK_WAIT;
        }
        corrected(self.max_waiting < 0, "max_waiting must not be negative")?;
        if !self.is_push() && self.max_waiting <= 0 {
            self.max_waiting = MAX_WAITING;
        }
        corrected(self.max_ack_pending < -1, "max_ack_pending must be set to -1")?;
        if self.max_ack_pending < -1 {
            self.max_ack_pending = -1;
        }
        if self.max_ack_pending == 0 {
            let of_stream = Some(stream.consumer_limits.max_ack_pending).filter(|max| *max > 0);
            corrected(of_stream.is_some(), "max_ack_pending must be set if it's configured in stream limits")?;
            let ceiling = ceilings.max_ack_pending.filter(|max| *max > 0).unwrap_or(i64::MAX);
            self.max_ack_pending = match self.ack_policy {
                // A push consumer would be refused for the limit, and one that exists without it would differ from itself.
                AckPolicy::None if self.is_push() || known.is_some_and(|known| known.max_ack_pending == 0) => 0,
                AckPolicy::None => of_stream.unwrap_or(0),
                _ => of_stream.unwrap_or_else(|| MAX_ACK_PENDING.min(ceiling)),
            };
        }
        for (name, value) in [
            ("max_batch", &mut self.max_batch),
            ("max_expires", &mut self.max_expires),
            ("max_bytes", &mut self.max_bytes),
            ("idle_heartbeat", &mut self.idle_heartbeat),
            ("inactive_threshold", &mut self.inactive_threshold),
            ("priority_timeout", &mut self.priority_timeout),
        ] {
            corrected(*value < 0, &format!("{name} must not be negative"))?;
            *value = (*value).max(0);
        }
        if self.priority_policy == PriorityPolicy::PinnedClient && self.priority_timeout == 0 {
            self.priority_timeout = PINNED_TIMEOUT;
        }
        if !self.is_push() && self.max_batch == 0 {
            self.max_batch = ceilings.max_request_batch.unwrap_or(0).max(0);
            corrected(self.max_batch > 0, "max_request_batch must be set if it's JetStream limits are set")?;
        }
        if self.inactive_threshold == 0 {
            let of_stream = stream.consumer_limits.inactive_threshold;
            corrected(of_stream > 0, "inactive_threshold must be set if it's configured in stream limits")?;
            // A consumer that was made to stay does so, although a later request may not call it durable.
            let is_short_lived =
                known.map_or(!self.is_durable(), |known| !known.is_durable() && known.inactive_threshold > 0);
            self.inactive_threshold = match of_stream {
                0 if is_short_lived => EPHEMERAL_LIFE,
                of_stream => of_stream,
            };
        }
        if self.ack_policy == AckPolicy::FlowControl && !is_pedantic {
            (self.flow_control, self.idle_heartbeat) = (true, FLOW_CONTROL_HEARTBEAT);
        }
        Ok(())
    }

    fn check_replicas(&self, stream: &StreamConfig) -> Result<(), ApiError> {
        refuse_if(self.num_replicas < 0, errors::NEGATIVE_REPLICAS)?;
        let is_interest = stream.retention != RetentionPolicy::Limits;
        if is_interest && self.num_replicas != 0 && self.num_replicas != stream.num_replicas {
            return Err(errors::REPLICAS_OF_INTEREST);
        }
        Ok(())
    }

    fn check_push(&self, stream: &StreamConfig) -> Result<(), ApiError> {
        let subject = self.deliver_subject.as_bytes();
        refuse_if(has_wildcard(subject), errors::DELIVER_TO_WILDCARDS)?;
        refuse_if(!is_valid_subscription(subject), errors::BAD_DELIVER_SUBJECT)?;
        refuse_if(stream.subjects.iter().any(|own| matches(own.as_bytes(), subject)), errors::DELIVER_CYCLE)?;
        refuse_if(self.max_waiting != 0, errors::PUSH_MAX_WAITING)?;
        refuse_if(self.max_ack_pending > 0 && self.ack_policy == AckPolicy::None, errors::MAX_ACK_PENDING_WITHOUT_ACK)?;
        refuse_if((1..LEAST_HEARTBEAT).contains(&self.idle_heartbeat), errors::SMALL_HEARTBEAT)
    }

    fn check_pull(&self, stream: &StreamConfig) -> Result<(), ApiError> {
        if self.ack_policy == AckPolicy::None && stream.retention == RetentionPolicy::WorkQueue {
            return Err(errors::PULL_REQUIRES_ACK);
        }
        refuse_if(self.rate_limit_bps > 0, errors::PULL_WITH_RATE_LIMIT)?;
        refuse_if(self.idle_heartbeat > 0, errors::HEARTBEAT_REQUIRES_PUSH)?;
        refuse_if(self.flow_control, errors::FLOW_CONTROL_REQUIRES_PUSH)?;
        refuse_if((1..MILLISECOND).contains(&self.max_expires), errors::SMALL_MAX_EXPIRES)
    }

    fn check_ceilings(&self, stream: &StreamConfig, ceilings: &ConsumerCeilings) -> Result<(), ApiError> {
        if let Some(max) = ceilings.max_request_batch.filter(|max| *max > 0 && self.max_batch > *max) {
            return Err(ApiError::max_request_batch(max));
        }
        let of_stream = Some(stream.consumer_limits.max_ack_pending).filter(|max| *max > 0);
        // Whoever wants no limit at all gets past them.
        let mut all = ceilings.max_ack_pending.filter(|max| *max > 0).into_iter().chain(of_stream);
        if let Some(max) = all.find(|max| self.max_ack_pending > *max).filter(|_| self.ack_policy != AckPolicy::None) {
            return Err(ApiError::max_ack_pending(max));
        }
        let longest = stream.consumer_limits.inactive_threshold;
        if longest > 0 && self.inactive_threshold > longest {
            let text = duration::format(Duration::from_nanos(longest.unsigned_abs()));
            return Err(ApiError::inactive_threshold(&text));
        }
        Ok(())
    }

    fn check_filters(&self) -> Result<(), ApiError> {
        refuse_if(!self.filter_subject.is_empty() && !self.filter_subjects.is_empty(), errors::BOTH_FILTERS)?;
        refuse_if(self.filter_subjects.iter().any(String::is_empty), errors::EMPTY_FILTER)?;
        if self.filter_subjects.len() > LIST_MAX {
            return Err(ApiError::consumer(Invalid::TooLong("filters").to_string()));
        }
        invalid_if(self.filters().any(|filter| !is_valid_subscription(filter.as_bytes())), "invalid subject")?;
        let within = |one: &str, other: &str| is_subset(one.as_bytes(), other.as_bytes());
        let (mut before, mut steps) = (OverlapSet::default(), limits::COMPARISONS_MAX);
        for (index, filter) in self.filter_subjects.iter().enumerate() {
            let meets = before.overlaps_within(filter.as_bytes(), &mut steps).ok_or(limits::TOO_MANY_COMPARISONS)?;
            before.insert(filter.as_bytes());
            if !meets {
                continue;
            }
            for other in &self.filter_subjects[..index] {
                limits::spend_comparison(&mut steps, filter.len().max(other.len()))?;
                refuse_if(within(filter, other) || within(other, filter), errors::FILTERS_OVERLAP)?;
            }
        }
        Ok(())
    }

    fn check_start(&self) -> Result<(), ApiError> {
        let policy = self.deliver_policy;
        let has_filter = self.filters().next().is_some();
        let (has_seq, has_time) = (self.opt_start_seq > 0, !self.opt_start_time.is_none());
        let wrong = |what, is_set| Err(ApiError::start(policy.text(), what, is_set));
        match policy {
            DeliverPolicy::ByStartSequence if !has_seq => wrong("start sequence", false),
            DeliverPolicy::ByStartSequence if has_time => wrong("start time", true),
            DeliverPolicy::ByStartSequence => Ok(()),
            DeliverPolicy::ByStartTime if !has_time => wrong("start time", false),
            DeliverPolicy::ByStartTime if has_seq => wrong("start start sequence", true),
            DeliverPolicy::ByStartTime => Ok(()),
            _ if has_seq => wrong("start sequence", true),
            _ if has_time => wrong("start time", true),
            DeliverPolicy::LastPerSubject if !has_filter => wrong("filter subject", false),
            _ => Ok(()),
        }
    }

    /// Rules of work queues, against the consumers that there are.
    ///
    /// # Errors
    /// The first one that is broken.
    pub(crate) fn check_work_queue<'a>(&self, others: impl Iterator<Item = &'a Self>) -> Result<(), ApiError> {
        // Copiers of earlier versions learn from the refusal that they have to acknowledge.
        if self.copies() && !self.is_of_earlier_copier() {
            return Ok(());
        }
        if !matches!(self.ack_policy, AckPolicy::Explicit | AckPolicy::FlowControl) {
            return Err(errors::WORKQUEUE_REQUIRES_ACK);
        }
        refuse_if(self.deliver_policy != DeliverPolicy::All, errors::WORKQUEUE_NOT_ALL)?;
        let (mut own, mut steps) = (OverlapSet::default(), limits::COMPARISONS_MAX);
        self.filters().for_each(|filter| own.insert(filter.as_bytes()));
        for other in others.filter(|other| !self.copies() && !other.copies()) {
            refuse_if(self.filters().next().is_none(), errors::WORKQUEUE_NOT_FILTERED)?;
            refuse_if(other.filters().next().is_none(), errors::WORKQUEUE_NOT_UNIQUE)?;
            for filter in other.filters() {
                // One pass over each filter is free, so that the bound does not limit the number of consumers.
                steps += filter.len();
                if own.overlaps_within(filter.as_bytes(), &mut steps).ok_or(limits::TOO_MANY_COMPARISONS)? {
                    return Err(errors::WORKQUEUE_NOT_UNIQUE);
                }
            }
        }
        Ok(())
    }

    /// Whether the consumer can become `next`.
    ///
    /// # Errors
    /// What may not change.
    pub(crate) fn check_update(&self, next: &Self) -> Result<(), ApiError> {
        let fixed = [
            (self.deliver_policy != next.deliver_policy, "deliver policy can not be updated"),
            (self.mem_storage != next.mem_storage, "storage type can not be updated"),
            (self.direct != next.direct, "direct can not be updated"),
            (self.sourcing != next.sourcing, "sourcing can not be updated"),
            (self.opt_start_seq != next.opt_start_seq, "start sequence can not be updated"),
            (self.opt_start_time != next.opt_start_time, "start time can not be updated"),
            (self.ack_policy != next.ack_policy, "ack policy can not be updated"),
            (self.replay_policy != next.replay_policy, "replay policy can not be updated"),
            (self.idle_heartbeat != next.idle_heartbeat, "heart beats can not be updated"),
            (self.flow_control != next.flow_control, "flow control can not be updated"),
            (!self.is_push() && next.is_push(), "can not update pull consumer to push based"),
            (self.is_push() && !next.is_push(), "can not update push consumer to pull based"),
            (self.max_waiting != next.max_waiting, "max waiting can not be updated"),
        ];
        match fixed.iter().find(|(differs, _)| *differs) {
            Some((_, text)) => Err(ApiError::consumer(*text)),
            None => Ok(()),
        }
    }
}
