//! The reference's words for what is refused. Clients pass them on to applications as they are.

pub(crate) const INVALID_CONNECT: &str = "stan: invalid connection request";
pub(crate) const INVALID_CLIENT_ID: &str =
    "stan: invalid clientID: only alphanumeric and `-` or `_` characters allowed";
pub(crate) const CLIENT_REGISTERED: &str = "stan: clientID already registered";
pub(crate) const INVALID_CLOSE: &str = "stan: invalid close request";
pub(crate) const UNKNOWN_CLIENT: &str = "stan: unknown clientID";
pub(crate) const CLIENT_REPLACED: &str = "client has been replaced or is no longer registered";
pub(crate) const INVALID_PUBLISH: &str = "stan: invalid publish request";
pub(crate) const TOO_MANY_CHANNELS: &str = "too many channels";
pub(crate) const INVALID_SUBSCRIBE: &str = "stan: invalid subscription request";
pub(crate) const CLIENT_MISSING: &str = "stan: clientID missing";
pub(crate) const INVALID_ACK_WAIT: &str = "stan: invalid ack wait time, should be >= 1s";
pub(crate) const INVALID_MAX_IN_FLIGHT: &str = "stan: invalid MaxInflight, should be >= 1";
pub(crate) const INVALID_START: &str = "stan: invalid start position";
pub(crate) const INVALID_SUBJECT: &str = "stan: invalid subject";
pub(crate) const INVALID_DURABLE_QUEUE: &str =
    "stan: durable name of a durable queue subscriber can't contain the character ':'";
pub(crate) const DUPLICATE_DURABLE: &str = "stan: duplicate durable registration";
pub(crate) const TOO_MANY_SUBSCRIPTIONS: &str = "too many subscriptions per channel";
pub(crate) const INVALID_UNSUBSCRIBE: &str = "stan: invalid unsubscribe request";
pub(crate) const UNKNOWN_CHANNEL: &str = "stan: unknown channel";
pub(crate) const INVALID_SUBSCRIPTION: &str = "stan: invalid subscription";
/// Not the reference's: its disk being full is an error of its file system.
pub(crate) const NO_SPACE: &str = "stan: no space left for messages";
/// Not the reference's either: it takes messages until the kernel ends it.
pub(crate) const NO_MEMORY: &str = "stan: no memory left for messages";
/// Nor this: each of its nodes goes by its own clock.
pub(crate) const CLOCKS_DISAGREE: &str = "stan: the clocks of the nodes disagree";
/// Nor this, as one group has all of its channels.
pub(crate) const NO_LEADER: &str = "stan: the channel has no leader at this time";

/// Another channel has this name in other letters. The misspelling is on the wire.
pub(crate) fn other_case(name: &str, existing: &str) -> String {
    format!("rejecting channel {name:?} because channel {existing:?} alreay exists (different cases not allowed)")
}
