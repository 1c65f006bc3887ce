//! The exchange with clients that send archives: chunks, their answers, timeouts, and the bounds of all restores.

use std::collections::HashMap;

use foldhash::fast::RandomState;
use serde::Serialize;

use super::unpacker::{Apply, Contents, Halt, Unpacker};
use crate::auth::AccountNo;
use crate::base::clock::{Tick, Time};
use crate::jetstream::advisories;
use crate::jetstream::api::answers;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::errors::{self, ApiError, CANCELLED};
use crate::jetstream::catalog::{self, Creation};
use crate::jetstream::cluster::HomeReport;
use crate::jetstream::home::answers::Answers;
use crate::jetstream::home::{Context, Requester, Timer, Timers, post};
use crate::shard::service::{ServiceMessage, Subscription};
use crate::storage::log::{Pending, StreamId};

/// Entries that are looked at in one turn, and their bytes.
const SLICE: usize = 1024;
const SLICE_BYTES: usize = 4 << 20;
/// Restores of one log that may be under way: each has buffers of its own.
const RESTORES_MAX: usize = 64;
/// Memory that they may hold together. A few packed bytes can stand for an entry of any allowed size.
const HELD_BYTES_MAX: usize = 1 << 30;
/// Chunks that may wait for their answer.
const CHUNKS_MAX: usize = 64 << 10;
/// How long the next chunk may take.
const TIMEOUT_NS: i64 = 5_000_000_000;
/// How long the disk may refuse messages, while cleaning may make room, and how often they are tried meanwhile.
const FULL_TIMEOUT_NS: i64 = 2_000_000_000;
/// The same for a stream whose old messages move to an archive, which makes room.
const TIERED_FULL_TIMEOUT_NS: i64 = 100_000_000_000;
const FULL_RETRY_NS: i64 = 5_000_000;

/// The end of the data is answered as the creation of a stream is.
const END_ANSWER_TYPE: &str = "stream_create_response";

/// The streams of one log that come in.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct Restores(HashMap<StreamId, Box<Restore>, RandomState>);

/// A stream that comes in.
#[derive(Debug)]
pub(super) struct Restore {
    requester: Requester,
    of: StreamId,
    stream: String,
    owner: Owner,
    /// Where the data comes, and the tag of that subscription.
    inbox: String,
    tag: u64,
    /// What has come, or why nothing comes of it. A failure frees the data at once, but is told at the end, where
    /// clients expect it.
    data: Result<Unpacker, String>,
    /// Who waits to hear that a chunk was taken.
    waiting: Vec<Box<[u8]>>,
    /// Who has said that this is all.
    end: Option<Box<[u8]>>,
    /// The catalog has been asked to delete the stream.
    is_abandoned: bool,
    bytes: u64,
    heard_at: Tick,
    /// Since when the disk refuses the next message.
    full_since: Option<Tick>,
    begun: Time,
}

/// Who has allowed a restore, and deletes its stream if nothing comes of it.
#[derive(Clone, Copy, Debug)]
pub(in crate::jetstream::home) enum Owner {
    Catalog(Creation),
    Cluster { number: u64 },
}

/// How far a restore has come with the chunks that it has.
pub(super) enum Progress {
    /// All of them are stored.
    Stored,
    /// It goes on in a later turn.
    Interrupted,
    /// The disk has no room: it tries again at that time.
    Full(Tick),
    Failed,
}

/// Where the data is to be sent.
#[derive(Serialize)]
struct Begun<'a> {
    deliver_subject: &'a str,
}

impl Restores {
    pub(in crate::jetstream::home) fn has(&self, of: StreamId) -> bool {
        self.0.contains_key(&of)
    }

    /// The stream of that name, if it is being restored.
    pub(in crate::jetstream::home) fn find(&self, account: AccountNo, name: &str) -> Option<StreamId> {
        self.0
            .values()
            .find(|restore| restore.requester.account == account && restore.stream == name)
            .map(|restore| restore.of)
    }

    /// Listens for the data, and tells the client where to send it when `pending` has committed the empty stream.
    pub(super) fn begin(
        &mut self,
        context: &mut Context<'_>,
        answers: &mut Answers,
        timers: &mut Timers,
        mut restore: Box<Restore>,
        pending: Pending,
    ) {
        let Restore { ref requester, of, ref stream, ref inbox, tag, .. } = *restore;
        let (account, pattern) = (requester.account, inbox.clone().into_bytes());
        context.out.subscribe(&Subscription { account, pattern, tag, of_own_shard: false });
        answers.announce(context, of, pending, &advisories::restore_begun(context, account, stream));
        answers.answer(context, of, pending, requester, &Begun { deliver_subject: inbox });
        if self.0.len() >= RESTORES_MAX {
            restore.fail("too many are under way");
        }
        timers.insert((restore.heard_at + TIMEOUT_NS, Timer::Restore(of)));
        self.0.insert(of, restore);
    }

    /// Takes the next chunk; an empty one says that this was all.
    pub(super) fn take_chunk(&mut self, now: Tick, of: StreamId, mail: &ServiceMessage<'_>) {
        let restore = self.under_way(of);
        restore.heard_at = now;
        restore.bytes += mail.payload.len() as u64;
        if mail.payload.is_empty() {
            restore.end = Some(mail.reply.into());
            return;
        }
        restore.waiting.push(mail.reply.into());
        if restore.waiting.len() > CHUNKS_MAX {
            restore.fail("too many chunks came without waiting for an answer");
        }
        if let Ok(unpacker) = &mut restore.data
            && let Err(damage) = unpacker.push(mail.payload)
        {
            restore.fail(damage);
        }
    }

    /// Ends a restore whose client has sent a chunk without a reply subject.
    pub(super) fn cancel(&mut self, context: &mut Context<'_>, answers: &mut Answers, of: StreamId) {
        self.under_way(of).heard_at = context.now.tick();
        self.give_up(context, answers, of, CANCELLED);
    }

    /// Stores what has come, as far as there is room.
    pub(super) fn store(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        is_tiered: bool,
        apply: &mut Apply<'_>,
    ) -> Progress {
        if context.store.is_archive_behind(context.now, of) {
            // The stream may be larger than the disk.
            self.under_way(of).heard_at = context.now.tick();
            return Progress::Full(context.now.tick() + FULL_RETRY_NS);
        }
        let taken = self.under_way(of).take_entries(context, apply);
        let held: usize = self.0.values().flat_map(|restore| &restore.data).map(Unpacker::held_bytes).sum();
        let (restore, now) = (self.under_way(of), context.now.tick());
        let timeout = if is_tiered { TIERED_FULL_TIMEOUT_NS } else { FULL_TIMEOUT_NS };
        match taken {
            Err(Halt::Failed(why)) => restore.fail(&why),
            _ if held > HELD_BYTES_MAX => restore.fail("the restores under way need too much memory"),
            Ok(()) => return Progress::Stored,
            Err(Halt::Later) => return Progress::Interrupted,
            Err(Halt::Full) if now - *restore.full_since.get_or_insert(now) < timeout => {
                restore.heard_at = now;
                return Progress::Full(now + FULL_RETRY_NS);
            }
            Err(Halt::Full) => restore.fail(&errors::INSUFFICIENT_RESOURCES.description),
        }
        Progress::Failed
    }

    /// Answers the chunks that have come. If that was all, it gives the rest of the archive, or gives up.
    pub(super) fn answer(
        &mut self,
        context: &mut Context<'_>,
        answers: &mut Answers,
        of: StreamId,
    ) -> Option<Contents> {
        let restore = self.under_way(of);
        for reply in restore.waiting.drain(..) {
            answers.push(context, of, Pending::NONE, restore.requester.account, &reply, b"");
        }
        restore.end.as_ref()?;
        let contents = restore.data.as_mut().ok().and_then(Unpacker::take_contents);
        if contents.is_none() {
            self.give_up(context, answers, of, "the data ends early");
        }
        contents
    }

    /// Ends a restore that `pending` commits. Returns who waits to hear of the stream.
    pub(super) fn finish(
        &mut self,
        context: &mut Context<'_>,
        answers: &mut Answers,
        of: StreamId,
        pending: Pending,
    ) -> Requester {
        let Restore { requester, stream, end, bytes, begun, .. } = *self.remove(context, of).expect(UNDER_WAY);
        let advisory = advisories::restore_ended(context, requester.account, &stream, begun, bytes);
        answers.announce(context, of, pending, &advisory);
        Requester {
            reply: end.expect("the client has said that this is all"),
            answer_type: END_ANSWER_TYPE.into(),
            ..requester
        }
    }

    /// Gives up if nothing has come for too long. An import may read for any time without finding a message to send.
    pub(in crate::jetstream::home) fn check(
        &mut self,
        context: &mut Context<'_>,
        answers: &mut Answers,
        timers: &mut Timers,
        of: StreamId,
    ) {
        let Some(restore) = self.0.get(&of).filter(|_| !context.server.options.is_importing) else { return };
        let due = restore.heard_at + TIMEOUT_NS;
        if due > context.now.tick() || !restore.waiting.is_empty() {
            let next = due.max(context.now.tick() + TIMEOUT_NS / 5);
            timers.insert((next, Timer::Restore(of)));
        } else {
            self.give_up(context, answers, of, CANCELLED);
        }
    }

    /// Tells whoever waits why nothing comes of a restore, and has the catalog delete the stream. An earlier failure
    /// goes before `why`.
    pub(super) fn give_up(&mut self, context: &mut Context<'_>, answers: &mut Answers, of: StreamId, why: &str) {
        let restore = self.under_way(of);
        let account = restore.requester.account;
        let why = restore.data.as_ref().err().map_or(why, String::as_str).to_owned();
        let error = answers::failure(END_ANSWER_TYPE, &ApiError::restore(&why));
        restore.data = Err(why);
        for reply in restore.waiting.drain(..).chain(restore.end.take()) {
            if context.is_replica(of) {
                // The deletion of the stream, or an election, would drop an answer that waits for the group.
                post(context.out, account, &reply, 0, &error);
            } else {
                answers.push(context, of, Pending::NONE, account, &reply, &error);
            }
        }
        if std::mem::replace(&mut restore.is_abandoned, true) {
            return;
        }
        match restore.owner {
            Owner::Catalog(creation) => catalog::abandon(context.out, &restore.requester, &restore.stream, creation),
            Owner::Cluster { number } => context.report(HomeReport::RestoreEnded { number, is_complete: false }),
        }
    }

    /// Ends the restore of a stream that is deleted or led no longer, and tells whoever waits. Returns its account, if
    /// there was one.
    pub(super) fn end(&mut self, context: &mut Context<'_>, of: StreamId) -> Option<AccountNo> {
        let Restore { requester, waiting, end, .. } = *self.remove(context, of)?;
        let error = answers::failure(END_ANSWER_TYPE, &ApiError::restore(CANCELLED));
        waiting.into_iter().chain(end).for_each(|reply| post(context.out, requester.account, &reply, 0, &error));
        Some(requester.account)
    }

    fn remove(&mut self, context: &mut Context<'_>, of: StreamId) -> Option<Box<Restore>> {
        let restore = self.0.remove(&of)?;
        context.out.unsubscribe(restore.requester.account, restore.tag, restore.inbox.as_bytes());
        Some(restore)
    }

    fn under_way(&mut self, of: StreamId) -> &mut Restore {
        self.0.get_mut(&of).expect(UNDER_WAY)
    }
}

impl Restore {
    /// A restore into the empty stream `of`, whose data comes to a subscription with this tag.
    pub(super) fn new(
        context: &mut Context<'_>,
        requester: Requester,
        of: StreamId,
        config: &StreamConfig,
        owner: Owner,
        tag: u64,
    ) -> Box<Self> {
        let begun = context.now.time();
        Box::new(Self {
            data: Ok(Unpacker::new(requester.account, config, begun)),
            requester,
            of,
            stream: config.name.clone(),
            owner,
            inbox: format!("$JS.SNAPSHOT.RESTORE.{}.{:016x}", config.name, context.random.u64(..)),
            tag,
            waiting: Vec::new(),
            end: None,
            is_abandoned: false,
            bytes: 0,
            heard_at: context.now.tick(),
            full_since: None,
            begun,
        })
    }

    /// Takes as many entries as are due in one turn.
    fn take_entries(&mut self, context: &mut Context<'_>, apply: &mut Apply<'_>) -> Result<(), Halt> {
        let unpacker = self.data.as_mut().map_err(|why| Halt::Failed(why.clone()))?;
        let mut bytes = 0;
        for _ in 0..SLICE {
            if !context.has_room_in(self.of) || bytes > SLICE_BYTES {
                return Err(Halt::Later);
            }
            let Some(entry_bytes) = unpacker.take_entry(context, self.of, apply)? else { return Ok(()) };
            bytes += entry_bytes;
            self.full_since = None;
            // A client that waits for its data to be stored is not silent.
            self.heard_at = context.now.tick();
        }
        Err(Halt::Later)
    }

    fn fail(&mut self, why: &str) {
        self.data = Err(why.to_owned());
    }
}

const UNDER_WAY: &str = "the caller has found the restore";
