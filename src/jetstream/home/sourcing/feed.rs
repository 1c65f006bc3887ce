//! A stream that `leat migrate` fills with the messages of a stream on another server.
//!
//! While its metadata has [`MARKER`], a stream runs no schedules and copies from no origins. It takes archives instead,
//! one after the other: as in a restore, messages keep their numbers, times, headers and ids, and consumers their
//! positions. Unlike a restore it can be read meanwhile, and what is answered outlasts a crash or a change of leader.
//!
//! An archive comes in chunks, as requests to [`subject`] and the chunk's offset. Taking one twice changes nothing.
//!
//! | Entry | Effect |
//! |---|---|
//! | a message | is stored, unless the stream has given its number |
//! | [`STATE`], a [`Bounds`] | uses up the numbers to the last one, and removes the messages before the first |
//! | [`REMOVAL`] | removes a message |
//! | [`CONSUMERS`] | creates or replaces a consumer |
//! | [`POSITIONS`] | says where sources go on, whose last copies may have left the stream |

use std::collections::BTreeMap;

use indexmap::IndexMap;
use serde::{Deserialize, Serialize};

pub(crate) use super::copier::Position;
use super::{Sourcing, keys_of};
use crate::auth::AccountNo;
use crate::base::clock::Time;
use crate::base::subject::is_blank;
use crate::config::jetstream::is_valid_name;
use crate::jetstream::api::archive::{ArchiveEntry, ArchiveReader, CONSUMERS, REMOVAL, STATE};
use crate::jetstream::api::config::origins::is_identity;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::config::stream_rules::NAME_BYTES_MAX;
use crate::jetstream::api::errors;
use crate::jetstream::api::headers::PublishHeaders;
use crate::jetstream::api::limits::SEQ_MAX;
use crate::jetstream::api::subjects::number;
use crate::jetstream::home::consumers::ConsumerHandler;
use crate::jetstream::home::publish::append::{Origin, Rejection};
use crate::jetstream::home::publish::{Writer, hash, refusal_of, rollup_of};
use crate::jetstream::home::table::Streams;
use crate::jetstream::home::{Context, Home, Task};
use crate::jetstream::records::KnownConsumer;
use crate::shard::service::{ServiceMessage, Subscription};
use crate::storage::log::{Pending, StreamId};
use crate::storage::store::Messages;
use crate::storage::stream::{Inbound, Numbering, Purge, RefusalReason, Refused, Rollup, SUBJECT_BYTES_MAX, Stamp};

/// The key in a stream's metadata. Its value tells this stream's feed from those of servers that are linked to this one.
pub(crate) const MARKER: &str = "leat.migrate.copy";
pub(super) const PREFIX: &str = "$JS.SNAPSHOT.MIGRATE.";
/// The entry with [`Positions`].
pub(crate) const POSITIONS: &[u8] = b"positions.json";

const TOKEN_BYTES_MAX: usize = 64;
/// Entries that one request stores, and their bytes: more would hold up the shard.
const SLICE: usize = 2048;
const SLICE_BYTES: usize = 4 << 20;
/// What a consumer counts at least.
const CONSUMER_BYTES_MIN: usize = 16 << 10;
/// By how much a stored message may exceed `max_payload`: servers add headers.
const ADDED_HEADER_BYTES: usize = 64 << 10;
/// Memory that an archive may hold beside its largest message.
const SPARE_BYTES: usize = 16 << 20;

/// The answer to a chunk.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reply {
    /// All that has come is stored. After the last chunk it is committed, too.
    Taken,
    /// More is to be stored: ask again with an empty chunk.
    Busy,
    /// The chunk does not follow the one before: send the archive again.
    Lost,
    /// The stream has lost its marker, and is an ordinary one from now on.
    Ended,
    Refused(String),
}

/// The numbers between which the origin has messages.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Bounds {
    pub(crate) first_seq: u64,
    pub(crate) last_seq: u64,
    pub(crate) last_time: Time,
}

/// By the index names of the sources.
pub(crate) type Positions = BTreeMap<String, Position>;

/// The subscription for archives, and the one that is coming.
#[derive(Debug)]
pub(super) struct Feed {
    account: AccountNo,
    subject: String,
    upload: Option<Upload>,
}

#[derive(Debug)]
struct Upload {
    archive: ArchiveReader,
    /// Of the next chunk.
    offset: u64,
    /// Commits what is stored of it.
    after: Pending,
}

enum Halt {
    /// Something has to be read or written first.
    Later,
    Failed(String),
}

impl From<&str> for Halt {
    fn from(why: &str) -> Self {
        Self::Failed(why.to_owned())
    }
}

/// What the subjects of the chunks for a stream begin with.
pub(crate) fn subject(stream: &str, token: &str) -> String {
    format!("{PREFIX}{stream}.{token}.")
}

/// The same for a stream with this configuration; `None` if it takes no archives.
fn subject_of(config: &StreamConfig) -> Option<String> {
    let is_token = |token: &&String| token.len() <= TOKEN_BYTES_MAX && is_valid_name(token);
    // Archives remove messages, and anybody who may update a stream can give it the marker.
    let is_protected = config.sealed || config.deny_delete || config.deny_purge;
    let token = config.metadata.get(MARKER).filter(is_token).filter(|_| !is_protected)?;
    Some(subject(&config.name, token))
}

impl Streams {
    fn feed(&mut self, of: StreamId) -> &mut Option<Box<Feed>> {
        &mut self[of].intake.sourcers.feed
    }
}

impl Sourcing<'_> {
    /// Lets a stream that is served take archives if it has the marker, and tells whether it does.
    pub(super) fn open_feed(&mut self, context: &mut Context<'_>, of: StreamId) -> bool {
        let entry = &self.streams[of];
        let Some((account, subject)) = entry.account.zip(subject_of(&entry.config)) else { return false };
        self.suspend(context, of);
        let (pattern, tag) = (format!("{subject}*").into_bytes(), self.streams.copies_tag(of));
        context.out.subscribe(&Subscription { account, pattern, tag, of_own_shard: false });
        *self.streams.feed(of) = Some(Box::new(Feed { account, subject, upload: None }));
        self.hold_schedules(of);
        true
    }

    /// Ends the feed of a stream, and tells whether there was one.
    pub(super) fn close_feed(&mut self, context: &mut Context<'_>, of: StreamId) -> bool {
        let feed = self.streams.get_mut(of).and_then(|entry| entry.intake.sourcers.feed.take());
        let Some(Feed { account, subject, .. }) = feed.as_deref() else { return false };
        context.out.unsubscribe(*account, self.streams.copies_tag(of), format!("{subject}*").as_bytes());
        true
    }

    /// What a schedule publishes would take the number of the origin's next message.
    fn hold_schedules(&mut self, of: StreamId) {
        let entry = &mut self.streams[of];
        entry.schedules.set_timer(&mut self.agenda.timers, of, None);
    }
}

impl Writer<'_> {
    /// Takes as many entries as are due in one turn. Consumers are only collected.
    fn take_entries(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        upload: &mut Upload,
        consumers: &mut IndexMap<String, Vec<u8>>,
    ) -> Result<(), Halt> {
        let mut bytes = 0;
        for _ in 0..SLICE {
            let Some(entry) = upload.archive.peek()? else { return Ok(()) };
            if !context.has_room_in(of) || bytes > SLICE_BYTES {
                break;
            }
            bytes += entry.name.len() + entry.headers.len() + entry.payload.len();
            let after = if entry.seq > 0 {
                self.take_message(context, of, &entry)?
            } else if entry.name == STATE {
                let bounds = serde_json::from_slice(entry.payload).map_err(|_| "its state is damaged")?;
                self.take_bounds(context, of, &bounds)?
            } else if entry.name == POSITIONS {
                let positions = serde_json::from_slice(entry.payload).map_err(|_| "its positions are damaged")?;
                self.take_positions(context, of, positions)?;
                // The update that ends the feed commits them, and until then they have no effect.
                Pending::NONE
            } else if let (REMOVAL, Ok(seq)) = (entry.name, entry.payload.try_into()) {
                self.note_removal(of, context.store.remove(context.now, of, u64::from_le_bytes(seq)).map(Some))?
            } else if let Some(name) = entry.name.strip_prefix(CONSUMERS) {
                let name = str::from_utf8(name).ok().filter(|name| is_valid_name(name) && name.len() <= NAME_BYTES_MAX);
                consumers.insert(name.ok_or("a consumer has no valid name")?.to_owned(), entry.payload.to_vec());
                bytes += CONSUMER_BYTES_MIN;
                Pending::NONE
            } else {
                return Err("it has an entry of an unknown kind".into());
            };
            upload.after = upload.after.max(after);
            upload.archive.pass();
        }
        Err(Halt::Later)
    }

    fn take_message(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        entry: &ArchiveEntry<'_>,
    ) -> Result<Pending, Halt> {
        let ArchiveEntry { name: subject, time, seq, headers, payload } = *entry;
        let failed = |why: &str| Halt::Failed(format!("message {seq}: {why}"));
        if seq <= context.draft(of).last_seq() {
            return Ok(Pending::NONE);
        }
        if seq > SEQ_MAX || time < 0 {
            return Err(failed("its number or time is out of range"));
        }
        if subject.len() > SUBJECT_BYTES_MAX || subject.iter().copied().any(is_blank) {
            return Err(failed("its subject is not valid"));
        }
        if headers.len() + payload.len() > context.server.max_payload + ADDED_HEADER_BYTES {
            return Err(failed("it exceeds max_payload"));
        }
        let (config, said) = (&self.streams[of].config, PublishHeaders::parse(headers));
        let message = Inbound {
            subject,
            headers,
            payload,
            expires: said.expiry_of_copy(time, config.allow_msg_ttl),
            rollup: if config.allow_rollup_hdrs { rollup_of(&said) } else { Rollup::Nothing },
            id: said.id.map(hash),
            numbering: Numbering::Restored(Stamp { seq, time }),
            ..Inbound::default()
        };
        match self.append(context, of, Messages::One(&message), Origin::Archive) {
            Ok(admitted) => Ok(admitted.after),
            Err(Rejection::Later | Rejection::Refused { why: RefusalReason::Unsettled, .. }) => Err(Halt::Later),
            Err(Rejection::Quota(error)) => Err(failed(&error.description)),
            Err(Rejection::Refused { why, .. }) => Err(failed(&refusal_of(why).description)),
        }
    }

    fn take_bounds(&mut self, context: &mut Context<'_>, of: StreamId, bounds: &Bounds) -> Result<Pending, Halt> {
        if bounds.last_seq > SEQ_MAX || bounds.last_time < 0 {
            return Err("its last number or time is out of range".into());
        }
        self.skip_to(context, of, Stamp { seq: bounds.last_seq, time: bounds.last_time });
        let below = bounds.first_seq.min(bounds.last_seq + 1);
        if below <= context.draft(of).first_seq() {
            return Ok(Pending::NONE);
        }
        let purged = context.store.purge(context.now, of, &Purge { below: Some(below), ..Purge::default() });
        self.note_removal(of, purged.map(|done| done.map(|purged| purged.after)))
    }

    fn take_positions(&mut self, context: &mut Context<'_>, of: StreamId, mut by_name: Positions) -> Result<(), Halt> {
        let is_valid =
            |at: &Position| at.last.max(at.floor.unwrap_or(0)) <= SEQ_MAX && is_identity(at.identity.as_bytes());
        if !by_name.values().all(is_valid) {
            return Err("the position of a source is out of range".into());
        }
        let config = &self.streams[of].config;
        let sources = keys_of(config).into_iter().zip(&config.sources);
        let by_key = sources.filter_map(|(key, source)| Some((key, by_name.remove(&source.index_name())?))).collect();
        self.adopt_positions(context, of, &by_key);
        Ok(())
    }

    fn note_removal(&mut self, of: StreamId, removed: Result<Option<Pending>, Refused>) -> Result<Pending, Halt> {
        self.streams.note_growth(of);
        match removed {
            Ok(Some(after)) | Err(Refused { why: RefusalReason::NotFound, after }) => Ok(after),
            Ok(None) => Err(Halt::Later),
            Err(_) => Err((&*errors::INSUFFICIENT_RESOURCES.description).into()),
        }
    }
}

impl ConsumerHandler<'_> {
    /// Creates and serves consumers from their entries, in the place of those with the same names.
    fn resume_consumers(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        account: AccountNo,
        entries: IndexMap<String, Vec<u8>>,
    ) -> Result<Pending, String> {
        if entries.is_empty() {
            return Ok(Pending::NONE);
        }
        let stream = self.streams[of].config.name.clone();
        if !context.server.has_room_for_consumers(account) {
            return Err(errors::INSUFFICIENT_RESOURCES.description.into_owned());
        }
        // Some may have been made even if this fails.
        let restored = self.replace_consumers(context, of, account, entries);
        let made: Vec<_> = context.store.consumers(of).filter(|key| !self.consumers.contains(*key)).collect();
        for key in made {
            let Some(known) = context.store.consumer_meta(key).and_then(KnownConsumer::decode) else { continue };
            self.add_consumer(context, key, &known.name, known.config, known.created);
            self.note_definition(context, key, true);
            let after = self.agenda.answers.consumer_changed(account, &stream, of, context.store.consumer_made(key));
            let confirmed = context.store.confirmation(context.now, of, after);
            self.agenda.tasks.push(Task::LetDeliver(key, confirmed));
        }
        restored
    }
}

impl Home {
    /// Takes a chunk and answers it.
    pub(super) fn take_chunk(&mut self, context: &mut Context<'_>, of: StreamId, mail: &ServiceMessage<'_>) {
        // What a server sends can be directed to any subject.
        if mail.source.purpose_in_cluster().is_some() {
            return;
        }
        let wanted = subject_of(&self.streams[of].config);
        let Some(feed) = self.streams.feed(of) else { return };
        let Some(offset) = mail.subject.strip_prefix(feed.subject.as_bytes()).and_then(number) else { return };
        let (account, upload) = (feed.account, feed.upload.take());
        let (reply, after) = if wanted.as_ref() == Some(&feed.subject) {
            let begun = || Upload { archive: ArchiveReader::default(), offset, after: Pending::NONE };
            match (offset == 0).then(begun).or(upload).filter(|upload| upload.offset == offset) {
                Some(upload) => self.go_on_with(context, of, account, upload, mail.payload),
                None => (Reply::Lost, Pending::NONE),
            }
        } else {
            let after = self.agenda.answers.stream_pending(account, &self.streams[of].config.name);
            self.sourcing().configure(context, of, super::Occasion::Configured(after));
            (Reply::Ended, after)
        };
        let reply = serde_json::to_vec(&reply).expect("a string always serialises");
        self.agenda.answers.push(context, of, after, account, mail.reply, &reply);
    }

    /// Returns the answer to a chunk, and what that waits for.
    fn go_on_with(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        account: AccountNo,
        mut upload: Upload,
        chunk: &[u8],
    ) -> (Reply, Pending) {
        upload.offset += chunk.len() as u64;
        let mut consumers = IndexMap::new();
        let mut outcome = upload.archive.push(chunk).map_err(Halt::from);
        outcome = outcome.and_then(|()| self.writer().take_entries(context, of, &mut upload, &mut consumers));
        self.sourcing().hold_schedules(of);
        match self.consumer_handler().resume_consumers(context, of, account, consumers) {
            Ok(after) => upload.after = upload.after.max(after),
            Err(why) => outcome = Err(Halt::Failed(why)),
        }
        let held_bytes_max = if context.server.budget.is_exhausted() { 0 } else { SPARE_BYTES };
        let reply = match outcome {
            Ok(()) if upload.archive.is_complete() && !self.streams[of].has_written_definitions() => Reply::Busy,
            Ok(()) if upload.archive.is_complete() => {
                // Messages that came twice may not be committed yet either.
                let last = context.store.pending_of(of, context.draft(of).last_seq());
                return (Reply::Taken, context.store.confirmation(context.now, of, upload.after.max(last)));
            }
            Err(Halt::Failed(why)) => return (Reply::Refused(why), Pending::NONE),
            _ if upload.archive.held_bytes() > held_bytes_max + 4 * context.server.max_payload => {
                return (Reply::Refused("the archive needs too much memory".to_owned()), Pending::NONE);
            }
            Ok(()) => Reply::Taken,
            Err(Halt::Later) => {
                context.store.wake_stream(of);
                Reply::Busy
            }
        };
        self.streams.feed(of).as_mut().expect("no entry ends its feed").upload = Some(upload);
        (reply, Pending::NONE)
    }
}
