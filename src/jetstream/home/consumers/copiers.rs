//! Consumers of mirrors and sources, on the side of the stream that is copied.
//!
//! A copier need not know what its origin is like. It asks for a `direct`, `sourcing` consumer without acknowledgements,
//! always under the same name, and the retention of the stream decides what it gets:
//!
//! | Retention | Consumer | If the copier asks again |
//! |---|---|---|
//! | limits | ephemeral, in memory and not listed; its name gets a random suffix | it gets another one |
//! | interest, work queue | durable and listed; answers of flow control acknowledge | that one goes back to its ack floor |
//!
//! The answer names the *identity* of the stream, which differs for a stream that is created again, or in memory
//! has begun anew. A request that expects another identity is refused, since its start sequence belongs to other messages.
//!
//! Older copiers get what they ask for. nats-server before 2.14 asks for a `direct` consumer without acknowledgements on
//! every stream. Earlier versions of Leat choose the kind themselves, and begin its name with `JS_COPY_`.

use super::push::Push;
use super::{ConsumerHandler, Consumers, ceilings, random_name};
use crate::base::clock::Time;
use crate::jetstream::api::config::consumer::{AckPolicy, ConsumerConfig, DeliverPolicy};
use crate::jetstream::api::config::origins::{COPIED_METADATA, IDENTITY_HEADER, reference_hash};
use crate::jetstream::api::config::stream::RetentionPolicy;
use crate::jetstream::api::errors::ApiError;
use crate::jetstream::api::time::WireTime;
use crate::jetstream::home::{Context, StreamEntry};
use crate::storage::consumer::Origin;
use crate::storage::log::{Pending, StreamId};
use crate::storage::store::ConsumerKey;
use crate::wire::headers::header_value;

/// Of the subject and the position that a copier may change on a full disk.
const MOVING_BYTES_MAX: usize = 256;

/// The same as in nats-server, so that copiers go on when a stream moves between the two.
fn identity(created: Time) -> String {
    reference_hash(&WireTime(Some(created)).text())
}

/// The headers of an answer that names the identity of a stream.
pub(super) fn identity_headers(stream: &StreamEntry) -> Vec<u8> {
    format!("NATS/1.0\r\n{IDENTITY_HEADER}: {}\r\n\r\n", identity(stream.shown_created())).into_bytes()
}

/// Turns what a copier asks for into the consumer that suits `stream`. `headers` are those of the request.
///
/// # Errors
/// The copier expects another stream of that name.
pub(super) fn adapt(
    config: &mut ConsumerConfig,
    stream: &StreamEntry,
    headers: &[u8],
    random: &mut fastrand::Rng,
) -> Result<(), ApiError> {
    if let Some(expected) = header_value(headers, IDENTITY_HEADER).filter(|expected| !expected.is_empty()) {
        let identity = identity(stream.shown_created());
        if expected != identity.as_bytes() {
            return Err(ApiError::stream_identity(&identity));
        }
    }
    if config.is_ephemeral_copier() && !config.name.is_empty() {
        match stream.config.retention {
            RetentionPolicy::Limits => config.name = format!("{}-{}", config.name, random_name(random)),
            RetentionPolicy::Interest | RetentionPolicy::WorkQueue => make_durable(config),
        }
    }
    Ok(())
}

fn make_durable(config: &mut ConsumerConfig) {
    config.durable_name.clone_from(&config.name);
    (config.direct, config.ack_policy) = (false, AckPolicy::FlowControl);
    (config.ack_wait, config.max_deliver, config.inactive_threshold) = (0, 0, 0);
}

/// A durable consumer keeps its start, wherever its copier would have a new one begin.
pub(super) fn keep_start(config: &mut ConsumerConfig, known: &ConsumerConfig) {
    if config.sourcing && config.is_durable() {
        config.deliver_policy = known.deliver_policy;
        (config.opt_start_seq, config.opt_start_time) = (known.opt_start_seq, known.opt_start_time);
    }
}

/// Whether an update is that of a copier that asks again, and changes no more than its short subject and its position.
/// A full disk takes those, since the copies of a work queue may be what makes room.
pub(super) fn only_moves(config: &ConsumerConfig, known: &ConsumerConfig) -> bool {
    let rest = |config: &ConsumerConfig| {
        let mut rest = ConsumerConfig { deliver_subject: String::new(), ..config.clone() };
        rest.metadata.remove(COPIED_METADATA);
        rest
    };
    let moving_bytes = config.deliver_subject.len() + config.metadata.get(COPIED_METADATA).map_or(0, String::len);
    config.sourcing && moving_bytes <= MOVING_BYTES_MAX && rest(config) == rest(known)
}

impl Consumers {
    /// Lets a consumer begin again at `seq`. Where answers of flow control acknowledge, earlier questions lapse, and
    /// nothing is delivered before the answer to the request is made: a copier takes `delivered` in it for what it has.
    pub(super) fn reset(&mut self, context: &mut Context<'_>, key: ConsumerKey, seq: u64) -> Pending {
        if self.entries[&key].config.ack_policy == AckPolicy::FlowControl {
            self.unbind(context, key);
            let entry = self.entries.get_mut(&key).expect("it was there a moment ago");
            entry.push = Some(Box::new(Push::new(&entry.config)));
            self.bind(context, key);
        }
        context.reset_consumer(key, seq)
    }

    /// A copier that asks for its consumer again gets all that it has not acknowledged once more, and in order. One
    /// that was restored from an older backup than this stream has less than it has acknowledged, and says so.
    pub(super) fn rewind_if_sourcing(&mut self, context: &mut Context<'_>, key: ConsumerKey) -> Pending {
        let config = &self.entries[&key].config;
        if !config.sourcing {
            return Pending::NONE;
        }
        let copied = config.metadata.get(COPIED_METADATA).and_then(|seq| seq.parse().ok()).unwrap_or(u64::MAX);
        let floor = context.store.consumer(key).map_or(0, |consumer| consumer.info().ack_floor.stream_seq);
        self.reset(context, key, floor.min(copied) + 1)
    }
}

impl ConsumerHandler<'_> {
    /// A stream that is served has got another identity. Its copiers hear nothing more, so they ask again and learn of it.
    pub(in crate::jetstream::home) fn make_copiers_ask_again(&mut self, context: &mut Context<'_>, of: StreamId) {
        for key in self.streams.consumers_of(of) {
            let entry = self.consumers.entries.get_mut(&key).expect("the stream has named it");
            if entry.config.ack_policy == AckPolicy::FlowControl {
                entry.push.iter_mut().for_each(|push| push.awaits_reset = true);
                self.consumers.unbind(context, key);
                self.consumers.bind(context, key);
            } else if entry.config.is_ephemeral_copier() {
                self.remove_consumer(context, key);
            }
        }
    }

    /// A stream is about to get the retention `interest`. An ephemeral consumer would then remove each message by sending
    /// it, so the durable one that its copier will ask for takes its place. That holds also if nobody listens at present:
    /// the copy may be full, or its link down.
    pub(in crate::jetstream::home) fn make_copiers_durable(&mut self, context: &mut Context<'_>, of: StreamId) {
        let keys = context.store.consumers(of);
        let keys =
            keys.filter(|key| self.consumers.entries.get(key).is_some_and(|entry| entry.config.is_ephemeral_copier()));
        for key in keys.collect::<Vec<_>>() {
            let name = self.consumers.entries[&key].name.rsplit_once('-').map(|(name, _)| name.to_owned());
            if let Some(name) = name.filter(|name| self.streams.find_consumer(of, name.as_bytes()).is_none()) {
                // It stays as it is if the limits of the stream allow no other.
                if self.add_successor(context, key, name).is_none() {
                    let StreamEntry { account_name, config, .. } = &self.streams[of];
                    tracing::warn!(
                        "JetStream stream '{account_name} > {}' has no room for the durable consumer of a mirror or \
                         source, which may miss messages: raise its limits, or set its retention back to limits",
                        config.name
                    );
                    continue;
                }
            }
            self.remove_consumer(context, key);
        }
    }

    /// Adds a durable consumer that begins where an ephemeral one has begun, since what was sent need not be stored. Its
    /// copier meets deliveries that it has not asked for, and asks again.
    fn add_successor(&mut self, context: &mut Context<'_>, key: ConsumerKey, name: String) -> Option<()> {
        let entry = &self.consumers.entries[&key];
        let next = entry.first_seq.max(context.draft(key.stream).first_seq()).max(1);
        let mut config = ConsumerConfig {
            name: name.clone(),
            deliver_policy: DeliverPolicy::ByStartSequence,
            opt_start_seq: next,
            opt_start_time: WireTime(None),
            ..ConsumerConfig::clone(&entry.config)
        };
        make_durable(&mut config);
        let ceilings = ceilings(context.server, entry.account, &self.streams[key.stream].config);
        let config = config.checked(&self.streams[key.stream].config, None, &ceilings, false).ok()?;
        let bytes = context.store.consumer_meta(key)?.len();
        self.streams[key.stream].has_room_for_definitions(context, bytes).then_some(())?;
        let (successor, _) = self.create_consumer(context, key.stream, &name, config, Origin::at(next)).ok()?;
        self.consumers.let_deliver(successor);
        Some(())
    }
}
