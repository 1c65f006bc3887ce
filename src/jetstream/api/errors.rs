//! The errors of the API. Clients know them by `err_code`, and some by their texts.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

/// Why a [restore](ApiError::restore) fails whose data is not at fault: its client was silent, or its server leads no longer.
pub(crate) const CANCELLED: &str = "it was cancelled";

/// An error as an answer carries it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ApiError {
    /// As in HTTP.
    pub(crate) code: u16,
    pub(crate) err_code: u16,
    pub(crate) description: Cow<'static, str>,
}

pub(super) const fn fixed(err_code: u16, code: u16, description: &'static str) -> ApiError {
    ApiError { code, err_code, description: Cow::Borrowed(description) }
}

impl ApiError {
    pub(super) fn with(err_code: u16, code: u16, description: impl Into<Cow<'static, str>>) -> Self {
        Self { code, err_code, description: description.into() }
    }

    /// A body that is no JSON, or not of the kind that is expected.
    pub(crate) fn json(what: impl std::fmt::Display) -> Self {
        Self::with(10025, 400, format!("invalid JSON: {what}"))
    }

    /// A consumer cannot be made or changed like that.
    pub(crate) fn consumer(what: impl Into<Cow<'static, str>>) -> Self {
        Self::with(10012, 500, what)
    }

    /// A consumer cannot begin again there.
    pub(crate) fn reset(what: &str) -> Self {
        Self::with(10204, 400, format!("invalid reset: {what}"))
    }

    /// A copier expects another stream than the one with this identity.
    pub(crate) fn stream_identity(identity: &str) -> Self {
        Self::with(10225, 400, format!("consumer's stream identity does not match: {identity}"))
    }

    /// A leader cannot hand over as it is asked to.
    pub(crate) fn no_successor(why: &str) -> Self {
        Self::placement(format!("no suitable peers for placement, {why}"))
    }

    /// A message could not be removed.
    pub(crate) fn delete(what: impl Into<Cow<'static, str>>) -> Self {
        Self::with(10057, 500, what)
    }

    /// There is no such message to be removed.
    pub(crate) fn sequence_not_found(seq: u64) -> Self {
        Self::with(10043, 400, format!("sequence {seq} not found"))
    }

    /// The configuration of a stream makes no sense.
    pub(crate) fn stream_config(what: impl Into<Cow<'static, str>>) -> Self {
        Self::with(10052, 500, what)
    }

    /// No server is as a request wants it.
    pub(crate) fn placement(why: impl Into<Cow<'static, str>>) -> Self {
        Self::with(10005, 400, why)
    }

    /// A cluster is not forced to go on.
    pub(crate) fn recovery(why: String) -> Self {
        Self::with(10224, 400, why)
    }

    /// A stream cannot be sent.
    pub(crate) fn snapshot(what: &str) -> Self {
        Self::with(10064, 500, format!("snapshot failed: {what}"))
    }

    /// A stream cannot be made from what was sent.
    pub(crate) fn restore(what: &str) -> Self {
        Self::with(10062, 500, format!("restore failed: {what}"))
    }

    pub(crate) fn wrong_last_id(id: &str) -> Self {
        Self::with(10070, 400, format!("wrong last msg ID: {id}"))
    }

    pub(crate) fn wrong_last_sequence(last: u64) -> Self {
        Self::with(10071, 400, format!("wrong last sequence: {last}"))
    }

    /// The stream has no room for a message.
    pub(crate) fn store(what: &'static str) -> Self {
        fixed(10077, 503, what)
    }

    /// Where a consumer is to begin contradicts its policy.
    pub(crate) fn start(policy: &str, what: &str, is_set: bool) -> Self {
        let set = if is_set { "also set" } else { "not set" };
        Self::with(10094, 400, format!("consumer delivery policy is deliver {policy}, but optional {what} is {set}"))
    }

    pub(crate) fn sampling(what: &str) -> Self {
        Self::with(10095, 400, format!("failed to parse consumer sampling configuration: {what}"))
    }

    pub(crate) fn name_too_long(max: usize) -> Self {
        Self::with(10102, 400, format!("consumer name is too long, maximum allowed is {max}"))
    }

    pub(crate) fn description_too_long(max: usize) -> Self {
        Self::with(10107, 400, format!("consumer description is too long, maximum allowed is {max}"))
    }

    /// A batch has more messages than are allowed.
    pub(crate) fn batch_too_large(max: usize) -> Self {
        Self::with(10199, 400, format!("atomic publish batch is too large: {max}"))
    }

    /// A message of a batch expects what only single ones can.
    pub(crate) fn unsupported_in_batch(header: &str) -> Self {
        Self::with(10177, 400, format!("atomic publish unsupported header used: {header}"))
    }

    /// A message may not replace others.
    pub(crate) fn rollup(what: impl Into<Cow<'static, str>>) -> Self {
        Self::with(10111, 500, what)
    }

    pub(crate) fn max_ack_pending(max: i64) -> Self {
        Self::with(10121, 400, format!("consumer max ack pending exceeds system limit of {max}"))
    }

    pub(crate) fn max_request_batch(max: i64) -> Self {
        Self::with(10125, 400, format!("consumer max request batch exceeds server limit of {max}"))
    }

    pub(crate) fn inactive_threshold(max: &str) -> Self {
        Self::with(10153, 400, format!("consumer inactive threshold exceeds system limit of {max}"))
    }

    /// A strict request would be carried out otherwise than it says.
    pub(crate) fn pedantic(what: &str) -> Self {
        Self::with(10157, 400, format!("pedantic mode: {what}"))
    }
}

/// A stream would reserve more than there is.
pub(crate) fn no_room(is_memory: bool) -> ApiError {
    if is_memory { NO_MEMORY } else { NO_STORAGE }
}

macro_rules! errors {
    ($($name:ident = $err_code:literal, $code:literal, $text:literal;)*) => {
        $(pub(crate) const $name: ApiError = fixed($err_code, $code, $text);)*
    };
}

errors! {
    RESOURCES_EXCEEDED = 10002, 400, "resource limits exceeded for account";
    BAD_REQUEST = 10003, 400, "bad request";
    UNAVAILABLE = 10008, 503, "JetStream system temporarily unavailable";
    CLUSTER_REQUIRED = 10010, 503, "JetStream clustering support required";
    CONSUMER_NAME_IN_USE = 10013, 400, "consumer name already in use";
    CONSUMER_NOT_FOUND = 10014, 404, "consumer not found";
    SNAPSHOT_SUBJECT = 10015, 400, "deliver subject not valid";
    DURABLE_NAME_DIFFERS = 10017, 400, "consumer name in subject does not match durable name in request";
    DURABLE_NAME_NOT_SET = 10018, 400, "consumer expected to be durable but a durable name was not set";
    EPHEMERAL_WITH_NAME = 10020, 400, "consumer expected to be ephemeral but a durable name was set in request";
    INSUFFICIENT_RESOURCES = 10023, 503, "insufficient resources";
    NO_MEMORY_FOR_INDEXES = 10023, 503, "insufficient resources: memory_limit leaves no room for further message ids, subjects or TTLs";
    IDS_TOO_FAR_APART = 10023, 503, "insufficient resources: the message ids of a duplicate window may span 2147483647 sequence numbers";
    MAX_CONSUMERS = 10026, 400, "maximum consumers limit reached";
    MAX_STREAMS = 10027, 400, "maximum number of streams reached";
    NO_MEMORY = 10028, 500, "insufficient memory resources available";
    NO_MESSAGE = 10037, 404, "no message found";
    NOT_EMPTY = 10038, 400, "expected an empty request payload";
    NOT_ENABLED_FOR_ACCOUNT = 10039, 503, "JetStream not enabled for account";
    PEER_NOT_MEMBER = 10040, 400, "peer not a member";
    PEERS_OF_CONSUMER = 10041, 500, "a consumer has the peers of its stream";
    MAJORITY_NEEDED = 10041, 500, "the remaining servers that are online would be no majority";
    SERVER_NOT_MEMBER = 10044, 400, "server is not a member of the cluster";
    PEER_REMAP = 10075, 503, "peer remap failed";
    MOVE_AND_SCALE = 10123, 400, "can not move and scale a stream in a single update";
    NO_RELOCATION = 10129, 400, "stream reconfiguration not in progress";
    MEMBER_CHANGE = 10202, 400, "cluster member change is in progress";
    NO_STORAGE = 10047, 500, "insufficient storage resources available";
    MESSAGE_TOO_LARGE = 10054, 400, "message size exceeds maximum allowed";
    STREAM_MISMATCH = 10056, 400, "stream name in subject does not match request";
    STREAM_NAME_IN_USE = 10058, 400, "stream name already in use with a different configuration";
    STREAM_NOT_FOUND = 10059, 404, "stream not found";
    WRONG_STREAM = 10060, 400, "expected stream does not match";
    SUBJECTS_OVERLAP = 10065, 400, "subjects overlap with an existing stream";
    REPLICAS_NOT_SUPPORTED = 10074, 500, "replicas > 1 not supported in non-clustered mode";
    DELIVER_TO_WILDCARDS = 10079, 400, "consumer deliver subject has wildcards";
    PUSH_MAX_WAITING = 10080, 400, "consumer in push mode can not set max waiting";
    DELIVER_CYCLE = 10081, 400, "consumer deliver subject forms a cycle";
    MAX_ACK_PENDING_WITHOUT_ACK = 10082, 400, "consumer requires ack policy for max ack pending";
    SMALL_HEARTBEAT = 10083, 400, "consumer idle heartbeat needs to be >= 100ms";
    PULL_REQUIRES_ACK = 10084, 400, "consumer in pull mode requires explicit ack policy on workqueue stream";
    PULL_WITH_RATE_LIMIT = 10086, 400, "consumer in pull mode can not have rate limit set";
    HEARTBEAT_REQUIRES_PUSH = 10088, 400, "consumer idle heartbeat requires a push based consumer";
    FLOW_CONTROL_REQUIRES_PUSH = 10089, 400, "consumer flow control requires a push based consumer";
    DIRECT_REQUIRES_PUSH = 10090, 400, "consumer direct requires a push based consumer";
    DIRECT_REQUIRES_EPHEMERAL = 10091, 400, "consumer direct requires an ephemeral consumer";
    HEADERS_TOO_LARGE = 10097, 400, "header size exceeds maximum allowed of 64k";
    WORKQUEUE_REQUIRES_ACK = 10098, 400, "workqueue stream requires explicit ack";
    WORKQUEUE_NOT_FILTERED = 10099, 400, "multiple non-filtered consumers not allowed on workqueue stream";
    WORKQUEUE_NOT_UNIQUE = 10100, 400, "filtered consumer not unique on workqueue stream";
    WORKQUEUE_NOT_ALL = 10101, 400, "consumer must be deliver all on workqueue stream";
    FLOW_CONTROL_WITHOUT_HEARTBEAT = 10108, 400, "consumer with flow control also needs heartbeats";
    SEALED = 10109, 400, "invalid operation on sealed stream";
    PURGE_DENIED = 10110, 500, "stream purge not permitted";
    BAD_DELIVER_SUBJECT = 10112, 400, "invalid push consumer deliver subject";
    MIRROR_CHANGED = 10055, 400, "stream mirror configuration can not be updated";
    MAX_BYTES_REQUIRED = 10113, 400, "account requires a stream config to have max bytes set";
    SMALL_MAX_EXPIRES = 10115, 400, "consumer max request expires needs to be >= 1ms";
    BACKOFF_TOO_LONG = 10116, 400, "max deliver is required to be > length of backoff values";
    STREAM_OFFLINE = 10118, 500, "stream is offline";
    NO_TIER = 10120, 400, "no JetStream default or applicable tiered limit present";
    MAX_STREAM_BYTES = 10122, 400, "stream max bytes exceeds account limit max stream bytes";
    CONSUMER_PATH = 10127, 400, "Consumer name can not contain path separators";
    STREAM_PATH = 10128, 400, "Stream name can not contain path separators";
    NAME_IN_USE_FOR_RESTORE = 10130, 400, "stream name already in use, cannot restore";
    FILTER_DIFFERS = 10131, 400, "Consumer create request did not match filtered subject from create subject";
    REPLICAS_EXCEED_STREAM = 10126, 400, "consumer config replica count exceeds parent stream";
    NEGATIVE_REPLICAS = 10133, 400, "replicas count cannot be negative";
    REPLICAS_OF_INTEREST = 10134, 400, "consumer config replicas must match interest retention stream's replicas";
    CONSUMER_METADATA = 10135, 400, "consumer metadata exceeds maximum size of 128KB";
    BOTH_FILTERS = 10136, 400, "consumer cannot have both FilterSubject and FilterSubjects specified";
    FILTERS_BY_SUBJECT = 10137, 400, "consumer with multiple subject filters cannot use subject based API";
    FILTERS_OVERLAP = 10138, 400, "consumer subject filters cannot overlap";
    EMPTY_FILTER = 10139, 400, "consumer filter in FilterSubjects cannot be empty";
    CONSUMER_EXISTS = 10148, 400, "consumer already exists";
    CONSUMER_MISSING = 10149, 400, "consumer does not exist";
    POLICY_WITHOUT_GROUP = 10159, 400, "Setting PriorityPolicy requires at least one PriorityGroup to be set";
    NO_PRIORITY_GROUP = 10160, 400, "Provided priority group does not exist for this consumer";
    EMPTY_GROUP = 10161, 400, "Group name cannot be an empty string";
    BAD_GROUP = 10162, 400, "Valid priority group name must match A-Z, a-z, 0-9, -_/=)+ and may not exceed 16 characters";
    WRONG_LAST_SEQUENCE = 10164, 400, "wrong last sequence";
    BAD_TTL = 10165, 400, "invalid per-message TTL";
    TTL_DISABLED = 10166, 400, "per-message TTL is disabled";
    TOO_MANY_REQUESTS = 10167, 429, "too many requests";
    COUNTERS_DISABLED = 10168, 400, "message counters is disabled";
    COUNTER_MISSING = 10169, 400, "message counter increment is missing";
    COUNTER_PAYLOAD = 10170, 400, "message counter has payload";
    BAD_INCREMENT = 10171, 400, "message counter increment is invalid";
    COUNTER_BROKEN = 10172, 400, "message counter is broken";
    BATCHES_DISABLED = 10174, 400, "atomic publish is disabled";
    BATCH_WITHOUT_SEQUENCE = 10175, 400, "atomic publish sequence is missing";
    BATCH_INCOMPLETE = 10176, 400, "atomic publish batch is incomplete";
    PUSH_WITH_GROUPS = 10178, 400, "priority groups can not be used with push consumers";
    BAD_BATCH_ID = 10179, 400, "atomic publish batch ID is invalid";
    NEGATIVE_ACK_WAIT = 10183, 400, "consumer ack wait needs to be positive";
    NEGATIVE_BACKOFF = 10184, 400, "consumer backoff needs to be positive";
    API_LEVEL = 10185, 412, "JetStream minimum api level required";
    SCHEDULES_DISABLED = 10188, 400, "message schedules is disabled";
    BAD_SCHEDULE = 10189, 400, "message schedules pattern is invalid";
    BAD_SCHEDULE_TARGET = 10190, 400, "message schedules target is invalid";
    BAD_SCHEDULE_TTL = 10191, 400, "message schedules invalid per-message TTL";
    BAD_SCHEDULE_ROLLUP = 10192, 400, "message schedules invalid rollup";
    SEQUENCE_MISSING = 10193, 400, "missing sequence for expected last sequence per subject";
    GROUPS_WITHOUT_POLICY = 10196, 400, "consumer can not have priority groups when policy is none";
    PINNED_WITHOUT_POLICY = 10197, 400, "PinnedTTL cannot be set when PriorityPolicy is none";
    BAD_BATCH_COMMIT = 10200, 400, "atomic publish batch commit is invalid";
    DUPLICATE_IN_BATCH = 10201, 400, "atomic publish batch contains duplicate message id";
    BAD_SCHEDULE_SOURCE = 10203, 400, "message schedules source is invalid";
    FAST_BATCHES_DISABLED = 10205, 400, "batch publish is disabled";
    BAD_FAST_BATCH = 10206, 400, "batch publish pattern is invalid";
    BAD_FAST_BATCH_ID = 10207, 400, "batch publish ID is invalid";
    UNKNOWN_FAST_BATCH = 10208, 400, "batch publish ID unknown";
    TOO_MANY_BATCHES = 10210, 429, "atomic publish too many inflight";
    TOO_MANY_FAST_BATCHES = 10211, 429, "batch publish too many inflight";
    BAD_SCHEDULER = 10212, 400, "message schedules invalid scheduler";
    MIRROR_NEEDS_FLOW_CONTROL = 10214, 400, "stream mirror consumer requires flow control ack policy";
    SOURCE_NEEDS_FLOW_CONTROL = 10217, 400, "stream source consumer requires flow control ack policy";
    FLOW_CONTROL_ACK_REQUIRES_PUSH = 10218, 400, "flow control ack policy requires a push based consumer";
    FLOW_CONTROL_ACK_REQUIRES_FLOW_CONTROL = 10219, 400, "flow control ack policy requires flow control";
    FLOW_CONTROL_ACK_REQUIRES_MAX_PENDING = 10220, 400, "flow control ack policy requires max ack pending";
    FLOW_CONTROL_ACK_WITH_WAIT = 10221, 400, "flow control ack policy requires unset ack wait";
    FLOW_CONTROL_ACK_WITH_MAX_DELIVER = 10222, 400, "flow control ack policy requires unset max deliver";
    BAD_TIME_ZONE = 10223, 400, "message schedules time zone is invalid";
    SOURCE_HEADER = 10227, 400, "message stream source header is not allowed";
    STALLED = 10228, 500, "stream source consumer stalled on flow control";
}
