//! What one protocol must know of the other where clients of both use a channel of NATS Streaming.

use crate::base::clock::Time;
use crate::storage::log::StreamId;

/// That a channel has come, or gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChannelChange {
    /// The stream that it is.
    Made(StreamId, Time),
    Deleted(StreamId),
}

/// Whether the consumer that is stored with `meta` belongs to JetStream, which stores a JSON object. NATS Streaming
/// stores protobuf, where `{` would open a group, and its records have none.
pub(crate) fn is_jetstream_consumer(meta: &[u8]) -> bool {
    meta.starts_with(b"{")
}
