//! Channels of NATS Streaming as streams of JetStream.
//!
//! A channel is a stream of the same store, so nothing is copied: clients of both protocols publish to it and consume
//! it, and each has consumers of its own there. The name of such a stream tells the channel, so that every shard knows
//! where it is at home. Its only subject is the channel's name; where another stream takes that already, it has none.
//! Its limits are those of the channel.

use crate::storage::stream;

use super::api::config::stream::{StorageType, StreamConfig};

/// What the names of these streams begin with.
const PREFIX: &str = "STAN:";
/// The member of the metadata that names the channel.
const CHANNEL: &str = "channel";

/// The stream of a channel. Names of streams have no dots: they are colons there. What else they may not have is
/// written as `%` and two digits.
pub(super) fn stream_of(channel: &str) -> String {
    let mut name = PREFIX.to_owned();
    for letter in channel.chars() {
        match letter {
            '.' => name.push(':'),
            ':' | '%' | '/' | '\\' | '*' | '>' | '\0'..=' ' | '\u{7f}' => {
                name.push_str(&format!("%{:02X}", u32::from(letter)));
            }
            _ => name.push(letter),
        }
    }
    name
}

/// The channel that a stream is by its name; `None` if it is none.
pub(super) fn channel_of(stream: &str) -> Option<String> {
    let mut rest = stream.strip_prefix(PREFIX)?.chars();
    let mut channel = String::new();
    while let Some(letter) = rest.next() {
        match letter {
            ':' => channel.push('.'),
            '%' => {
                let digits: String = rest.by_ref().take(2).collect();
                channel.push(char::from(u8::from_str_radix(&digits, 16).ok()?));
            }
            _ => channel.push(letter),
        }
    }
    // There is one name for each.
    (stream_of(&channel) == stream).then_some(channel)
}

/// What clients see of a channel as a stream.
pub(super) fn config_of(channel: &str, engine: &stream::Config) -> StreamConfig {
    let limit = |limit: Option<u64>| limit.map_or(-1, |limit| i64::try_from(limit).unwrap_or(i64::MAX));
    StreamConfig {
        name: stream_of(channel),
        subjects: vec![crate::streaming::stored_subject(channel)],
        max_consumers: -1,
        max_msgs: limit(engine.max_messages),
        max_bytes: limit(engine.max_bytes),
        max_age: engine.max_age.unwrap_or(0),
        max_msgs_per_subject: -1,
        max_msg_size: -1,
        storage: if engine.is_memory() { StorageType::Memory } else { StorageType::File },
        num_replicas: 1,
        duplicate_window: engine.duplicate_window,
        allow_direct: true,
        metadata: [(CHANNEL.to_owned(), channel.to_owned())].into(),
        ..StreamConfig::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_channel_has_one_name() {
        for (channel, stream) in [
            ("orders", "STAN:orders"),
            ("Orders.new", "STAN:Orders:new"),
            ("a:b%c/d e\\", "STAN:a%3Ab%25c%2Fd%20e%5C"),
            ("é", "STAN:é"),
        ] {
            assert_eq!((stream_of(channel), channel_of(stream)), (stream.to_owned(), Some(channel.to_owned())));
        }
        for other in ["ORDERS", "STAN", "STAN:a%2Eb", "STAN:%", "STAN:%zz", "STAN:a%3ab"] {
            assert_eq!(channel_of(other), None, "{other}");
        }
    }
}
