//! Stored messages that are published again under another subject, when they are flushed.

use crate::auth::accounts::mapping::Mappings;
use crate::base::clock::{Tick, Time};
use crate::base::subject::is_valid_subscription;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::headers;
use crate::jetstream::home::{Context, Home};
use crate::shard::service::Letter;
use crate::storage::log::{Incarnation, Pending};
use crate::storage::stream::{Marked, SUBJECT_BYTES_MAX};

/// Each republishing appends a line that begins like this.
const MARK: &str = "Nats-Last-Sequence: ";
/// A message that has been republished so often may be in a circle.
const FREE_HOPS: usize = 3;
/// Such messages get 16 MiB per second, and two seconds of that at once.
const BYTE_NS: i64 = 60;
const BURST_NS: i64 = 2_000_000_000;
/// What the smallest counts for: the rate has to be below what a core can store, or the circle never ends.
const BYTES_MIN: usize = 2048;
const WARNING_GAP_NS: i64 = 60_000_000_000;

/// Bounds the rate of messages that are republished again and again. Where imports open several ways round a circle of
/// streams, the copies multiply with each lap, and there is no publisher who could be made to wait.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct CircleGuard {
    /// When what has been let through would be over at that rate.
    busy_until: Tick,
    next_warning: Tick,
}

impl CircleGuard {
    fn admits(&mut self, now: Tick, headers: &[u8], payload: &[u8]) -> bool {
        if headers.is_empty() || memchr::memmem::find_iter(headers, MARK).nth(FREE_HOPS - 1).is_none() {
            return true;
        }
        let has_room = self.busy_until <= now + BURST_NS;
        if has_room {
            self.busy_until =
                self.busy_until.max(now) + (headers.len() + payload.len()).max(BYTES_MIN) as i64 * BYTE_NS;
        }
        has_room
    }
}

/// How a stream does it.
#[derive(Debug)]
pub(in crate::jetstream::home) struct Republisher {
    mappings: Mappings,
    headers_only: bool,
}

/// A message that was stored.
#[derive(Clone, Copy, Debug)]
pub(in crate::jetstream::home) struct Stored<'a> {
    pub(in crate::jetstream::home) subject: &'a [u8],
    pub(in crate::jetstream::home) headers: &'a [u8],
    pub(in crate::jetstream::home) payload: &'a [u8],
    pub(in crate::jetstream::home) seq: u64,
    pub(in crate::jetstream::home) time: Time,
    /// The message of its subject before it; 0 if there was none.
    pub(in crate::jetstream::home) before: u64,
}

impl Republisher {
    pub(in crate::jetstream::home) fn new(config: &StreamConfig) -> Option<Box<Self>> {
        let headers_only = config.republish.as_ref()?.headers_only;
        let mappings = config.republish_mappings();
        (!mappings.is_empty()).then(|| Box::new(Self { mappings, headers_only }))
    }
}

impl Home {
    /// The same for a marker, which the engine has made.
    pub(in crate::jetstream::home) fn republish_marker(
        &mut self,
        context: &mut Context<'_>,
        of: Incarnation,
        marked: &Marked,
    ) {
        let Some(stream) = context.store.draft(of) else { return };
        let after = context.store.pending_of(of, marked.seq);
        let headers = stream.config().marker.as_ref().map(|marker| marker.headers.clone()).unwrap_or_default();
        let Marked { ref subject, seq, before, time } = *marked;
        let stored = Stored { subject, headers: headers.as_bytes(), payload: b"", seq, time, before };
        self.republish(context, of, after, &stored);
    }

    /// Publishes a stored message again when `after` is flushed, if the stream does so.
    pub(in crate::jetstream::home) fn republish(
        &mut self,
        context: &mut Context<'_>,
        of: Incarnation,
        after: Pending,
        stored: &Stored<'_>,
    ) {
        let Some(entry) = self.streams.get(&of) else { return };
        let Some((republisher, account)) = entry.republisher.as_ref().zip(entry.account) else { return };
        let Stored { subject, headers, payload, seq, time, before } = *stored;
        let to = republisher.mappings.map(subject, &mut |below| context.random.u32(..below));
        // What has become no subject is not published; it is stored all the same.
        let Some(to) = to.filter(|to| to.len() <= SUBJECT_BYTES_MAX && is_valid_subscription(to)) else { return };
        let mut more = format!("{MARK}{before}\r\n");
        let mut payload = payload;
        if republisher.headers_only {
            more.push_str(&format!("Nats-Msg-Size: {}\r\n", payload.len()));
            payload = b"";
        }
        let (guard, now) = (&mut self.leader.circles, context.now.tick());
        if !guard.admits(now, headers, payload) {
            if guard.next_warning <= now {
                guard.next_warning = now + WARNING_GAP_NS;
                let (account, name) = (&entry.account_name, &entry.config.name);
                tracing::warn!(
                    "Stream '{account} > {name}' does not republish some messages: they seem to go in a circle"
                );
            }
            return;
        }
        let headers = headers::located(headers, &entry.config.name, subject, seq, time, &more);
        self.leader.answers.push_message(context, of, after, &Letter::publication(account, &to), &headers, payload);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_messages_with_many_hops_have_a_rate() {
        let (mut guard, payload) = (CircleGuard::default(), vec![0; 1 << 20]);
        let mut admitted = |hops: usize, second: i64| {
            let (headers, now) = (format!("{MARK}0\r\n").repeat(hops), Tick::new(second * 1_000_000_000));
            (0..100).filter(|_| guard.admits(now, headers.as_bytes(), &payload)).count()
        };
        assert_eq!([admitted(3, 0), admitted(2, 0), admitted(9, 1), admitted(3, 100)], [32, 100, 16, 32]);
    }
}
