//! Single messages: read, as JSON or as they are, and removed.

use std::collections::HashSet;

use foldhash::fast::RandomState;

use super::answers::Answers;
use super::batches::Batch;
use super::consumers::pull::status;
use super::consumers::ties::Witness;
use super::pacing::Pacing;
use super::requests::{Request, Served};
use super::scans::Lane;
use super::table::Streams;
use super::{Agenda, Context, Home, Requester, Task};
use crate::auth::AccountNo;
use crate::auth::accounts::load::MemoryCharge;
use crate::base::subject::has_wildcard;
use crate::jetstream::api::answers::{Done, MessageAnswer, StoredMessage};
use crate::jetstream::api::config::stream::StorageType;
use crate::jetstream::api::document;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::headers;
use crate::jetstream::api::requests::{DeleteMessageRequest, GetRequest};
use crate::jetstream::api::time::WireTime;
use crate::shard::service::{Letter, Outbox, Source};
use crate::storage::log::{Message, Pending, StreamId};
use crate::storage::store::{Backwards, Barrier, Bisection, Got, ReadError, Search};
use crate::storage::stream::Refused;
use crate::wire::moves::MovedTo;

/// A client is not read while its gets wait behind so many.
const WAITING_GETS_MAX: usize = 1024;
/// Another server cannot be suspended. While memory is short, its gets are refused while so many wait, if it has sent
/// as many itself since it was to be suspended.
const ALLOWANCE_GETS: usize = 1 << 16;

/// A request for a message.
#[derive(Debug)]
pub(super) struct Get {
    /// Id of the connection that it has come from.
    client: u64,
    requester: Requester,
    pub(super) of: StreamId,
    which: Which,
    form: Form,
    barrier: Barrier,
    /// If it waits behind many.
    _memory: MemoryCharge,
}

/// Which message is wanted, and how far it has been looked for.
#[derive(Debug)]
enum Which {
    Seq(u64),
    /// The last one of a subject.
    Last(Vec<u8>, Backwards),
    /// The first one of a subject, from a number on.
    Next(Vec<u8>, u64),
    /// The first one that is not older, of a subject if that is not empty.
    Since(crate::base::clock::Time, Vec<u8>, Bisection),
}

/// How it is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Json {
        without_headers: bool,
    },
    /// The message itself, with headers that say where it is from.
    Direct {
        without_headers: bool,
    },
}

impl Get {
    pub(super) fn lane(&self) -> Option<Lane> {
        has_wildcard(self.which.filter()).then_some(Lane::Searches(self.requester.account))
    }

    /// Looks for a message, and answers if nothing has to be read for that.
    pub(super) fn attempt(
        mut self,
        context: &mut Context<'_>,
        streams: &Streams,
        pacing: &Pacing,
        agenda: &mut Agenda,
    ) {
        if pacing.refuses_get(self.client, context.out.bytes(), &context.server.budget) {
            return self.refuse_as_too_many(context, &mut agenda.answers);
        }
        let store = &mut context.store;
        // The group of a deleted replica commits nothing more.
        if streams.contains(self.of) && !store.is_current(self.of, &mut self.barrier) {
            return agenda.tasks.push(Task::Get(self));
        }
        let found = match &mut self.which {
            Which::Seq(seq) => Search::Found(*seq),
            Which::Last(subject, search) => store.newest_match(self.of, subject, search),
            Which::Next(subject, from) => store.first_match(self.of, subject, from),
            Which::Since(time, subject, known) => match store.search_since(self.of, *time, known) {
                None => Search::Later,
                Some(Err(error)) => Search::Failed(error),
                Some(Ok(seq)) if subject.is_empty() => Search::Found(seq),
                Some(Ok(seq)) => {
                    self.which = Which::Next(std::mem::take(subject), seq);
                    return self.attempt(context, streams, pacing, agenda);
                }
            },
        };
        let seq = match found {
            Search::Found(seq) => seq,
            Search::Nothing => return self.got_nothing(context, &mut agenda.answers),
            Search::Failed(error) => return self.read_failed(context, &mut agenda.answers, error),
            Search::Later => return agenda.tasks.push(Task::Get(self)),
        };
        let (requester, form, stream) = (&self.requester, self.form, streams.get(self.of));
        let name = stream.map_or(&*requester.stream, |entry| &entry.config.name);
        let mut json = None;
        let out = &mut *context.out;
        let take = |message: &Message<'_>| match form {
            Form::Json { without_headers } => json = Some(as_json(message, without_headers)),
            Form::Direct { without_headers } => {
                send(out, requester.account, &requester.reply, name, message, (!without_headers).then_some(""));
            }
        };
        match context.store.get(self.of, seq, take) {
            Ok(Got::Message) => {
                if let Some(message) = json {
                    agenda.answers.answer(context, self.of, Pending::NONE, &self.requester, &MessageAnswer { message });
                }
            }
            Ok(Got::Later) => agenda.tasks.push(Task::Get(self)),
            Ok(Got::Unreadable(error)) => self.read_failed(context, &mut agenda.answers, error),
            Ok(Got::Nothing) | Err(_) => self.got_nothing(context, &mut agenda.answers),
        }
    }

    fn read_failed(&self, context: &mut Context<'_>, answers: &mut Answers, error: ReadError) {
        self.refuse(context, answers, &error.into(), &status_of(error));
    }

    fn got_nothing(&self, context: &mut Context<'_>, answers: &mut Answers) {
        self.refuse(context, answers, &errors::NO_MESSAGE, "404 Message Not Found");
    }

    pub(super) fn refuse_as_too_many(&self, context: &mut Context<'_>, answers: &mut Answers) {
        self.refuse(context, answers, &errors::TOO_MANY_REQUESTS, "429 Too Many Requests");
    }

    /// Answers with `error`, or a direct get with the status `line`.
    pub(super) fn refuse(&self, context: &mut Context<'_>, answers: &mut Answers, error: &ApiError, line: &str) {
        match self.form {
            Form::Json { .. } => answers.refuse(context, &self.requester, error),
            Form::Direct { .. } => status(context.out, self.requester.account, &self.requester.reply, line, ""),
        }
    }
}

impl Which {
    fn filter(&self) -> &[u8] {
        match self {
            Self::Seq(_) => b"",
            Self::Last(filter, _) | Self::Next(filter, _) | Self::Since(_, filter, _) => filter,
        }
    }

    /// What a request says; `None` if it contradicts itself or says nothing.
    fn of(request: &GetRequest) -> Option<Self> {
        let GetRequest { seq, last_by_subj, next_by_subj, start_time, .. } = request;
        let (has_seq, has_time) = (*seq > 0, !start_time.is_none());
        let (last, next) = (last_by_subj.as_bytes(), next_by_subj.as_bytes());
        let contradicts = has_seq && (!last.is_empty() || has_time)
            || has_time && !last.is_empty()
            || !last.is_empty() && !next.is_empty();
        if contradicts {
            return None;
        }
        match start_time.0 {
            Some(time) => Some(Self::Since(time, next.to_vec(), Bisection::default())),
            None if !last.is_empty() => Some(Self::Last(last.to_vec(), Backwards::default())),
            None if !next.is_empty() => Some(Self::Next(next.to_vec(), *seq)),
            None if has_seq => Some(Self::Seq(*seq)),
            None => None,
        }
    }
}

impl Home {
    /// A request for a message as JSON.
    pub(super) fn asked_for_message(&mut self, context: &mut Context<'_>, raw: Request<'_>) -> Served {
        let request: GetRequest = raw.read(context.server)?;
        if !raw.has_body() {
            return Err(errors::BAD_REQUEST);
        }
        let of = raw.stream(&self.streams)?;
        let is_single = request.batch == 0 && request.max_bytes == 0 && request.multi_last.is_empty();
        let which = Which::of(&request).filter(|_| is_single).ok_or(errors::BAD_REQUEST)?;
        self.begin_get(context, raw.source, raw.requester(), of, which, Form::Json { without_headers: request.no_hdr });
        Ok(())
    }

    /// A request for a message as it is.
    pub(in crate::jetstream) fn asked_directly(
        &mut self,
        context: &mut Context<'_>,
        source: Source,
        requester: Requester,
        of: StreamId,
        subject: &[u8],
        body: &[u8],
    ) {
        if requester.reply.is_empty() {
            return;
        }
        let say = |out: &mut Outbox, line| status(out, requester.account, &requester.reply, line, "");
        let Ok(request) = document::read::<GetRequest>(body, false) else {
            return say(context.out, "408 Malformed Request");
        };
        let which = if subject.is_empty() {
            if !request.selects() {
                return say(context.out, "408 Empty Request");
            }
            if let Some(batch) = Batch::of(source.cid, &requester, of, &request) {
                if !self.streams.contains(of) {
                    // It waits for a majority.
                    return say(context.out, "503 No Leader");
                }
                return self.begin_task(context, source, body.len(), Task::Batch(Box::new(batch)));
            }
            Which::of(&request).filter(|_| request.batch <= 0 && request.multi_last.is_empty())
        } else {
            let says_more = request.selects() || request.batch != 0;
            (!says_more).then(|| Which::Last(subject.to_vec(), Backwards::default()))
        };
        let Some(which) = which else { return say(context.out, "408 Bad Request") };
        let form = Form::Direct { without_headers: request.no_hdr };
        self.begin_get(context, source, requester, of, which, form);
    }

    /// Takes a new get. Its client is suspended if it has to wait behind many, since each turn tries all of them.
    fn begin_get(
        &mut self,
        context: &mut Context<'_>,
        source: Source,
        requester: Requester,
        of: StreamId,
        which: Which,
        form: Form,
    ) {
        let (waiting, bytes) = (self.agenda.tasks.len(), which.filter().len());
        let (account, mut memory) = (requester.account, MemoryCharge::default());
        if waiting >= WAITING_GETS_MAX {
            memory.set(2 * size_of::<Task>() + requester.reply.len() + bytes, || context.server.accounts.load(account));
        }
        let get = Get { client: source.cid, _memory: memory, barrier: Barrier::default(), requester, of, which, form };
        self.begin_task(context, source, bytes, Task::Get(get));
        if self.agenda.tasks.len() > waiting.max(WAITING_GETS_MAX)
            && self.get_pressure.suspend(source, 1, context.out) > ALLOWANCE_GETS
            && self.agenda.tasks.len() > ALLOWANCE_GETS
            && !context.server.has_room_to_grow(account)
            && let Some(Task::Get(get)) = self.agenda.tasks.pop()
        {
            get.refuse_as_too_many(context, &mut self.agenda.answers);
        }
    }

    /// Resumes those clients once few gets wait, or none of their own: another server can keep many waiting for ever.
    /// Nobody is left waiting for a disk that fails.
    pub(super) fn resume_getters(&mut self, context: &mut Context<'_>) {
        let (tasks, get_pressure) = (&self.agenda.tasks, &mut self.get_pressure);
        if get_pressure.is_empty() {
            return;
        }
        let waiting =
            || tasks.iter().filter_map(|task| if let Task::Get(get) = task { Some(get.client) } else { None });
        if waiting().count() <= WAITING_GETS_MAX / 2 || context.store.log().fault().is_some() {
            get_pressure.resume(context.out);
        } else {
            let clients: HashSet<u64, RandomState> = waiting().collect();
            get_pressure.resume_if(context.out, |source| !clients.contains(&source.cid));
        }
    }

    /// A request to remove a message.
    pub(super) fn asked_to_delete(&mut self, context: &mut Context<'_>, raw: Request<'_>) -> Served {
        if !raw.has_body() {
            return Err(errors::BAD_REQUEST);
        }
        let request: DeleteMessageRequest = raw.read(context.server)?;
        let of = raw.stream(&self.streams)?;
        let config = &self.streams[of].config;
        if let Some(moved) = MovedTo::read(raw.passed.headers).filter(|_| !config.sealed && !config.deny_delete) {
            self.consumers.ties.note(context, of, Witness::Redrive, moved);
        }
        self.remove_message(context, &raw.requester(), of, request.seq, !request.no_erase);
        Ok(())
    }

    pub(super) fn remove_message(
        &mut self,
        context: &mut Context<'_>,
        requester: &Requester,
        of: StreamId,
        seq: u64,
        erases: bool,
    ) {
        let (Some(entry), Some(draft)) = (self.streams.get(of), context.store.draft(of)) else {
            return self.agenda.answers.refuse(context, requester, &errors::STREAM_NOT_FOUND);
        };
        if entry.config.sealed || entry.config.deny_delete {
            let error =
                if entry.config.sealed { errors::SEALED } else { ApiError::delete("message delete not permitted") };
            return self.agenda.answers.refuse(context, requester, &error);
        }
        let kept = draft.first_seq()..=draft.last_seq();
        let (store, now) = (&mut context.store, context.now);
        let removed = if erases { store.erase(now, of, seq) } else { store.remove(now, of, seq).map(Some) };
        match removed {
            Ok(Some(after)) => {
                self.streams.note_growth(of);
                self.agenda.answers.answer(context, of, after, requester, &Done { success: true });
            }
            Ok(None) => self.agenda.tasks.push(Task::Erase(requester.clone(), of, seq)),
            Err(Refused { after, .. }) => {
                // The reference's files tell more than its memory.
                let error = match seq {
                    _ if entry.config.storage == StorageType::Memory || kept.contains(&seq) => {
                        ApiError::sequence_not_found(seq)
                    }
                    _ if seq > *kept.end() => ApiError::delete("stream store EOF"),
                    _ => ApiError::delete("no message found"),
                };
                self.agenda.answers.refuse_after(context, of, after, requester, &error);
            }
        }
    }
}

impl From<ReadError> for ApiError {
    /// The API has no code for a failed read: this is its general error of a stream.
    fn from(error: ReadError) -> Self {
        Self { code: 500, err_code: 10051, description: error.to_string().into() }
    }
}

/// The status line that ends a direct get whose read has failed.
pub(super) fn status_of(error: ReadError) -> String {
    format!("500 {error}")
}

fn as_json(message: &Message<'_>, without_headers: bool) -> StoredMessage {
    let encode = |bytes: &[u8]| data_encoding::BASE64.encode(bytes);
    StoredMessage {
        subject: String::from_utf8_lossy(message.subject).into_owned(),
        seq: message.seq,
        hdrs: if without_headers { String::new() } else { encode(message.headers) },
        data: encode(message.payload),
        time: WireTime(Some(message.time)),
    }
}

/// Sends a message with headers that say where it is from, and perhaps `more` of them; without any if that is `None`.
pub(super) fn send(
    out: &mut Outbox,
    account: AccountNo,
    reply: &[u8],
    stream: &str,
    message: &Message<'_>,
    more: Option<&str>,
) {
    let Message { headers, subject, seq, time, .. } = *message;
    let headers = more.map_or_else(Vec::new, |more| headers::located(headers, stream, subject, seq, time, more));
    let (header_bytes, payload_bytes) = (headers.len(), message.payload.len());
    let letter = Letter { header_bytes, payload_bytes, ..Letter::to(account, reply) };
    out.post(&letter, |bytes| {
        bytes.extend_from_slice(&headers);
        bytes.extend_from_slice(message.payload);
    });
}
