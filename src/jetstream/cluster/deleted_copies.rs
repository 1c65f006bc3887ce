//! Keeps a mirror or source that was deleted from taking messages off a work queue or an interest stream.
//!
//! A server that was away, or whose volume was restored, may reach the origin before it hears of the deletion. It would acknowledge
//! copies, and then delete them. So a copy names its number in what it sends, and every shard knows the numbers in the directory.
//! A directory that is wrong about one only delays that copy: nothing is deleted on these grounds.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};

use crate::jetstream::Server;
use crate::jetstream::api::headers::with_field;
use crate::jetstream::api::subjects::number;
use crate::wire::headers::header_value;

/// Its value is `cluster.domain.number`. The domain tells apart clusters that were cloned from the same volumes.
const HEADER: &str = "Leat-Copy";

/// What all shards hear of the numbers in the directory.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(in crate::jetstream) enum NumberChange {
    Last { cluster: Option<u32>, number: u64 },
    Stream { number: u64, is_assigned: bool },
    DirectoryReplaced,
}

/// The numbers of the streams of a cluster.
#[derive(Debug, Default)]
pub(in crate::jetstream) struct StreamNumbers {
    cluster: Option<u32>,
    last: u64,
    assigned: HashSet<u64>,
}

impl StreamNumbers {
    pub(in crate::jetstream) fn apply(&mut self, change: NumberChange) {
        match change {
            NumberChange::Last { cluster, number } => (self.cluster, self.last) = (cluster, number),
            NumberChange::Stream { number, is_assigned: true } => _ = self.assigned.insert(number),
            NumberChange::Stream { number, is_assigned: false } => _ = self.assigned.remove(&number),
            NumberChange::DirectoryReplaced => *self = Self { cluster: self.cluster, ..Self::default() },
        }
    }
}

impl Server {
    fn copy_prefix(&self) -> Option<String> {
        Some(format!("{}.{}.", self.stream_numbers.cluster?, self.options.domain.as_deref().unwrap_or_default()))
    }

    /// The headers of a message that the stream with this number sends to its origin. A message without any stays so: it is for an
    /// older origin, or neither makes a consumer nor acknowledges.
    pub(in crate::jetstream) fn headers_of_copy(&self, number: Option<u64>, headers: String) -> Vec<u8> {
        match number.filter(|_| !headers.is_empty()).zip(self.copy_prefix()) {
            Some((number, prefix)) => with_field(headers.as_bytes(), HEADER, &format!("{prefix}{number}")),
            None => headers.into_bytes(),
        }
    }

    pub(in crate::jetstream) fn is_from_deleted_copy(&self, headers: &[u8]) -> bool {
        let named =
            header_value(headers, HEADER).and_then(|it| number(it.strip_prefix(self.copy_prefix()?.as_bytes())?));
        named.is_some_and(|it| it <= self.stream_numbers.last && !self.stream_numbers.assigned.contains(&it))
    }
}
