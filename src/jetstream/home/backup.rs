//! Snapshots: a stream is sent to a client, with its consumers and all messages that it has when it is asked for,
//! also those that are replaced or removed while it is under way.
//!
//! The client acknowledges each chunk but the last one. So much is under way that the window says, and no more is
//! packed before.

use std::collections::{BTreeMap, HashMap};

use foldhash::fast::RandomState;
use serde::Serialize;

use super::consumers::pull::status;
use super::messages::status_of;
use super::mqtt::archive as mqtt;
use super::positions::ArchivedPositions;
use super::requests::{Request, Served};
use super::{Context, Home, Requester, Task, Timer, Timers};
use crate::auth::AccountNo;
use crate::base::clock::{Tick, Time};
use crate::base::subject::is_valid_literal;
use crate::jetstream::advisories;
use crate::jetstream::api::answers::StreamState;
use crate::jetstream::api::archive::{ArchiveEntry, ArchiveWriter, CONSUMERS, STATE};
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::limits;
use crate::jetstream::api::requests::SnapshotRequest;
use crate::jetstream::api::time::WireTime;
use crate::shard::service::{Letter, Subscription, Surroundings};
use crate::storage::consumer::progress::Progress;
use crate::storage::log::{Message, Pending, StreamId};
use crate::storage::store::{FrozenValues, Got, Hold, StateQuery};

/// Begins the subjects of acknowledgements.
pub(super) const ACKS: &[u8] = b"$JS.SNAPSHOT.ACK.";
/// Snapshots of one log that may be under way.
const BACKUPS_MAX: usize = 16;
/// A stream in memory with at most one part in so many of the budget is backed up, whatever other tenants hold.
const SMALL_STREAM_PARTS: usize = 64;
const TOO_MANY: &str = "too many are under way";
/// Messages that are packed in one turn.
const SLICE: usize = 1024;
/// How long a client may take to listen, and how often that is looked at.
const LISTENER_NS: i64 = 2_000_000_000;
const LOOK_NS: i64 = 5_000_000;
/// How long a client may take to acknowledge something.
const TIMEOUT_NS: i64 = 5_000_000_000;

/// The streams of one log that are on their way to clients, each under a random number.
#[derive(Debug, Default)]
pub(super) struct Backups {
    by_number: HashMap<u32, Box<Backup>, RandomState>,
    /// Those that nobody listens for yet.
    unheard: Vec<u32>,
    /// Those that wait for a read, or have done enough for one turn.
    interrupted: Vec<u32>,
}

/// A stream on its way to a client.
#[derive(Debug)]
struct Backup {
    account: AccountNo,
    of: StreamId,
    /// The tag of its subscription.
    tag: u64,
    stream: String,
    to: Vec<u8>,
    /// What the subjects of its acknowledgements begin with.
    acks: String,
    chunk_bytes: usize,
    /// Chunks that may be under way.
    window: u64,
    /// What the answer to its request waits for. No chunk may come before that answer.
    confirmed: Pending,
    /// Of a store of MQTT: its records, until they are packed. They come before the messages.
    records: Option<FrozenValues>,
    is_session_store: bool,
    /// The messages that are still to be packed.
    messages: Hold,
    /// The stream's last number when it began.
    last_seq: u64,
    archive: ArchiveWriter,
    is_packed: bool,
    sent: u64,
    acknowledged: u64,
    heard_at: Tick,
    begun: Time,
}

/// A request that waits for the commit of what came before it.
#[derive(Debug)]
pub(super) struct BackupOptions {
    request: SnapshotRequest,
    query: StateQuery,
    /// Consumers run ahead of the committed messages. Taken later, they would have acknowledged jobs that are still among
    /// those, and that nothing removes after a restore.
    progress: BTreeMap<u32, Progress>,
    /// So do copiers.
    positions: ArchivedPositions,
    /// And the records of a store of MQTT.
    records: Option<FrozenValues>,
}

/// What is told before the data.
#[derive(Serialize)]
struct Begun<'a> {
    config: &'a StreamConfig,
    state: &'a StreamState,
}

/// The state as its entry has it: with the time that tells whether a stream was made anew, and with the positions of its
/// copiers. nats-server ignores members that it does not know, but refuses entries.
#[derive(Serialize)]
struct ArchivedState<'a> {
    #[serde(flatten)]
    state: &'a StreamState,
    created: WireTime,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    positions: ArchivedPositions,
}

impl Backup {
    /// Sends what may be sent now. Returns whether there is a full chunk that has to wait.
    fn send(&mut self, context: &mut Context<'_>) -> bool {
        while self.archive.ready() >= self.chunk_bytes {
            if self.sent - self.acknowledged >= self.window {
                return true;
            }
            self.sent += 1;
            let reply = format!("{}.{}.{}", self.acks, self.chunk_bytes, self.sent);
            self.post(context, reply.as_bytes());
        }
        false
    }

    fn post(&mut self, context: &mut Context<'_>, reply: &[u8]) {
        let chunk = self.archive.take(self.chunk_bytes);
        let letter = Letter { reply, payload_bytes: chunk.len(), ..Letter::to(self.account, &self.to) };
        context.out.post(&letter, |bytes| bytes.extend_from_slice(&chunk));
    }
}

impl Home {
    /// A request for a copy of a stream.
    pub(super) fn asked_for_snapshot(&mut self, context: &mut Context<'_>, raw: Request<'_>) -> Served {
        let request: SnapshotRequest = raw.read(context.server)?;
        if !raw.has_body() {
            return Err(errors::BAD_REQUEST);
        }
        let of = raw.stream(&self.streams)?;
        if !is_valid_literal(request.deliver_subject.as_bytes()) {
            return Err(errors::SNAPSHOT_SUBJECT);
        }
        limits::check_subjects([("deliver subject", &request.deliver_subject)])
            .map_err(|text| ApiError::snapshot(&text))?;
        if self.agenda.tasks.iter().filter(|task| matches!(task, Task::Snapshot(..))).count() >= BACKUPS_MAX {
            return Err(ApiError::snapshot(TOO_MANY));
        }
        let progress = context.store.progress_of_consumers(context.now, of);
        let positions = self.streams[of].intake.sourcers.positions(context.draft(of).last_seq());
        let records = self.streams[of].config.is_session_store().then(|| self.mqtt.notes.freeze(&context.store, of));
        let options = BackupOptions { request, query: StateQuery::default(), progress, positions, records };
        self.begin_backup(context, raw.requester(), of, Box::new(options));
        Ok(())
    }

    /// Answers, and begins to send, when all that came before the request is committed.
    pub(super) fn begin_backup(
        &mut self,
        context: &mut Context<'_>,
        requester: Requester,
        of: StreamId,
        mut options: Box<BackupOptions>,
    ) {
        let Some(entry) = self.streams.get(of) else {
            return self.agenda.answers.refuse(context, &requester, &errors::STREAM_NOT_FOUND);
        };
        let Ok(Some(state)) = context.store.reported_state(context.now, of, false, &mut options.query) else {
            return self.agenda.tasks.push(Task::Snapshot(requester, of, options));
        };
        let BackupOptions { request, progress, positions, records, .. } = *options;
        let (last_seq, is_memory) = (state.last_seq, context.draft(of).config().is_memory());
        let others = self.backups.by_number.values();
        // A backup keeps what a stream in memory removes, and no quota counts that: so only one state of it is kept.
        let has_other_state = others.clone().any(|other| other.of == of && other.last_seq != last_seq);
        let budget = &context.server.budget;
        let has_room = state.bytes <= (budget.limit() / SMALL_STREAM_PARTS) as u64 || budget.has_room_for_holds();
        if others.len() >= BACKUPS_MAX || is_memory && (has_other_state || !has_room) {
            return self.agenda.answers.refuse(context, &requester, &ApiError::snapshot(TOO_MANY));
        }
        let (state, messages) = (entry.state(state), context.store.hold_after(of, 0).expect("the stream has a state"));
        let (stream, config, created) =
            (entry.config.name.clone(), self.archived_config(context, of), entry.shown_created());
        self.agenda.answers.answer(context, of, Pending::NONE, &requester, &Begun { config: &config, state: &state });
        advisories::snapshot_begun(context, requester.account, &stream, &state);
        let mut archive = ArchiveWriter::new();
        let archived = ArchivedState { state: &state, created: WireTime(Some(created)), positions };
        let json = serde_json::to_vec(&archived).expect("plain strings and numbers always serialise");
        let time = context.now.time();
        archive.add(&ArchiveEntry { name: STATE, time, payload: &json, ..ArchiveEntry::default() });
        if !request.no_consumers {
            for (name, json) in self.consumers.archive(context, of, progress) {
                let name = [CONSUMERS, name.as_bytes()].concat();
                archive.add(&ArchiveEntry { name: &name, time, payload: &json, ..ArchiveEntry::default() });
            }
        }
        let number = context.random.u32(..);
        let acks = format!("$JS.SNAPSHOT.ACK.{stream}.{number}");
        let pattern = format!("{acks}.*.*").into_bytes();
        let tag = self.streams.copies_tag(of);
        context.out.subscribe(&Subscription { account: requester.account, pattern, tag, of_own_shard: false });
        let chunk_bytes = request.chunk_bytes();
        let backup = Backup {
            account: requester.account,
            of,
            tag,
            stream,
            to: request.deliver_subject.into_bytes(),
            acks,
            chunk_bytes,
            window: (request.window_size.clamp(0, 32 << 20) as u64 / chunk_bytes as u64).max(1),
            confirmed: context.store.confirmation(context.now, of, Pending::NONE),
            is_session_store: records.is_some(),
            records,
            messages,
            last_seq,
            archive,
            is_packed: false,
            sent: 0,
            acknowledged: 0,
            heard_at: context.now.tick(),
            begun: time,
        };
        self.backups.begin(&mut self.agenda.timers, number, backup);
    }
}

impl Backups {
    fn begin(&mut self, timers: &mut Timers, number: u32, backup: Backup) {
        timers.insert((backup.heard_at + TIMEOUT_NS, Timer::Backup(number)));
        timers.insert((backup.heard_at, Timer::Listener(number)));
        self.by_number.insert(number, Box::new(backup));
        self.unheard.push(number);
    }

    /// Goes on with those that can.
    pub(super) fn turn(&mut self, context: &mut Context<'_>, timers: &mut Timers, around: &mut Surroundings<'_>) {
        let mut interrupted = std::mem::take(&mut self.interrupted);
        interrupted.sort_unstable();
        interrupted.dedup();
        interrupted.into_iter().for_each(|number| self.go_on(context, number));
        self.send_to_listeners(context, timers, around);
    }

    /// Ends those of a stream with a status.
    pub(super) fn end_all(&mut self, context: &mut Context<'_>, of: StreamId, line: &str) {
        let numbers = self.by_number.iter().filter(|(_, backup)| backup.of == of).map(|(number, _)| *number);
        numbers.collect::<Vec<_>>().into_iter().for_each(|number| self.end(context, number, line));
    }

    /// Whether one is yet to send its first chunk.
    pub(super) fn is_unheard(&self) -> bool {
        !self.unheard.is_empty()
    }

    /// Whether one waits for the store.
    pub(super) fn is_interrupted(&self) -> bool {
        !self.interrupted.is_empty()
    }

    /// Begins to send to clients that listen by now: they may subscribe when they have the answer. The subject may match
    /// the pattern by which they get all answers. So only who has subscribed to it alone is served at once.
    fn send_to_listeners(&mut self, context: &mut Context<'_>, timers: &mut Timers, around: &mut Surroundings<'_>) {
        let now = context.now.tick();
        for number in std::mem::take(&mut self.unheard) {
            let Some(backup) = self.by_number.get_mut(&number) else { continue };
            let is_answered = context.is_committed(backup.of, backup.confirmed);
            let is_late = is_answered && backup.heard_at + LISTENER_NS <= now;
            let interest = &mut around.interest;
            if is_answered && interest.is_named(backup.account, &backup.to, b"")
                || is_late && interest.is_wanted(backup.account, &backup.to)
            {
                backup.heard_at = now;
                self.go_on(context, number);
            } else if is_late {
                self.end(context, number, "408 No Interest");
            } else {
                self.unheard.push(number);
                timers.insert((now + LOOK_NS, Timer::Listener(number)));
            }
        }
    }

    /// Packs and sends, as far as the client has acknowledged and nothing has to be read first.
    fn go_on(&mut self, context: &mut Context<'_>, number: u32) {
        let Some(backup) = self.by_number.get_mut(&number) else { return };
        let of = backup.of;
        for _ in 0..SLICE {
            if backup.send(context) {
                return;
            }
            if backup.is_packed {
                if backup.archive.ready() > 0 {
                    backup.post(context, b"");
                }
                let line = if backup.sent > 0 { "204" } else { "" };
                return self.end(context, number, line);
            }
            if let Some(records) = &mut backup.records {
                match records.pop() {
                    Some((key, value)) => mqtt::add_note(&mut backup.archive, key, value),
                    None => backup.records = None,
                }
                continue;
            }
            let take = |message: &Message<'_>| {
                let Message { subject: name, time, seq, reply, headers, payload, .. } = *message;
                if backup.is_session_store {
                    mqtt::add_reply(&mut backup.archive, reply);
                }
                backup.archive.add(&ArchiveEntry { name, time, seq, headers, payload });
            };
            match context.store.next_held(&mut backup.messages, take) {
                Ok(Got::Message) => {}
                Ok(Got::Later) => return self.interrupted.push(number),
                Ok(Got::Nothing) => {
                    backup.archive.finish();
                    backup.is_packed = true;
                }
                Ok(Got::Unreadable(error)) => return self.end(context, number, &status_of(error)),
                Err(_) => return self.end(context, number, "500 stream deleted"),
            }
        }
        context.store.wake_stream(of);
        self.interrupted.push(number);
    }

    /// A client has taken a chunk.
    pub(super) fn chunk_taken(&mut self, context: &mut Context<'_>, subject: &[u8]) {
        let text = std::str::from_utf8(subject).unwrap_or_default();
        let mut tokens = text.rsplit('.');
        let (index, _, number) = (tokens.next(), tokens.next(), tokens.next());
        let numbers = index.and_then(|index| index.parse().ok()).zip(number.and_then(|number| number.parse().ok()));
        let Some((index, number)) = numbers else { return };
        let Some(backup) = self.by_number.get_mut(&number) else { return };
        if (backup.acknowledged + 1..=backup.sent).contains(&index) {
            backup.heard_at = context.now.tick();
            backup.acknowledged = index;
            self.go_on(context, number);
        }
    }

    /// Gives up if the client has not been heard of for too long.
    pub(super) fn check(&mut self, context: &mut Context<'_>, timers: &mut Timers, number: u32) {
        let Some(backup) = self.by_number.get(&number) else { return };
        let due = backup.heard_at + TIMEOUT_NS;
        if due > context.now.tick() || backup.sent == backup.acknowledged {
            let next = due.max(context.now.tick() + TIMEOUT_NS / 5);
            timers.insert((next, Timer::Backup(number)));
        } else {
            self.end(context, number, "408 No Flow Response");
        }
    }

    /// Ends the data: with a status, or with an empty message if there is none.
    fn end(&mut self, context: &mut Context<'_>, number: u32, line: &str) {
        let backup = self.by_number.remove(&number).expect("the caller has found it");
        let (account, tag) = (backup.account, backup.tag);
        context.out.unsubscribe(account, tag, format!("{}.*.*", backup.acks).as_bytes());
        if line.is_empty() {
            context.out.post(&Letter::to(account, &backup.to), |_| ());
        } else {
            status(context.out, account, &backup.to, line, "");
        }
        advisories::snapshot_ended(context, account, &backup.stream, backup.begun);
    }
}
