//! Several messages by one request, as they are: from a number or a time on, or the last ones of some subjects.
//!
//! First it is found out which they are, as each message says how many follow. They are held, so that later writes
//! change nothing, and sent at the pace of the client (`pacing.rs`). A status ends the batch.
//!
//! A leader first has a majority confirm it. After a failover a request reaches the former leader too, and while a client
//! takes only the first answer to a single get, it would take two batches for one.

use super::consumers::pull::status;
use super::leadership::LEADERSHIP_CHANGE;
use super::messages::{send, status_of};
use super::multi_last::MultiLast;
use super::scans::Lane;
use super::table::Streams;
use super::{Context, Home, Requester, StoreView, Task};
use crate::base::clock::Time;
use crate::base::work::WorkMeter;
use crate::jetstream::api::requests::GetRequest;
use crate::storage::log::{Message, Pending, StreamId};
use crate::storage::store::{Barrier, Bisection, Got, Hold, ReadError, Search};
use crate::storage::stream::{Lookup, Scanned};

/// Bytes after which a batch ends, also if more are asked for.
const BYTES_MAX: u64 = 16 << 20;
/// Messages that are looked for, or sent, in one turn.
const SLICE: usize = 1024;

/// A request for several messages.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) client: u64,
    requester: Requester,
    pub(super) of: StreamId,
    sought: Sought,
    /// Payloads come alone.
    without_headers: bool,
    /// Most messages, and the bytes after which no more are sent.
    most: usize,
    max_bytes: u64,
    /// What commits the confirmation, once that was asked for.
    confirmation: Option<Pending>,
    barrier: Barrier,
    found: Found,
    /// Messages that would follow.
    more: u64,
    /// The number of the one that was sent last.
    last: u64,
    /// Up to which number last messages were looked for.
    upto: Option<u64>,
    /// Last messages were found that lie before the first number asked for.
    has_skipped: bool,
    /// What has ended the search early. The client is told behind the messages that were found.
    error: Option<ReadError>,
    /// This server has ceased to lead its stream.
    pub(super) is_cut_off: bool,
}

/// The messages of a batch.
#[derive(Debug, Default)]
struct Found {
    /// Their numbers, while they are looked for.
    seqs: Vec<u64>,
    /// Those that are still to be sent, and how many they are. They may be replaced meanwhile.
    held: Option<(Hold, u64)>,
}

/// What is still to be found out.
#[derive(Debug)]
enum Sought {
    /// The number of the first message that is not older, then those of a subject, or all if that is empty.
    Since(Time, Vec<u8>, Bisection),
    From(u64, Vec<u8>),
    /// The subjects that some filters match.
    Subjects {
        search: Box<MultiLast>,
        from: u64,
        upto: Option<u64>,
        until: Option<(Time, Bisection)>,
    },
    /// The last message of each subject from a number on, and up to another.
    Last {
        subjects: Vec<(Vec<u8>, u64)>,
        from: u64,
        /// How far back the search for the last of `subjects` has come.
        cursor: u64,
    },
    Nothing,
    /// Nothing either: the search has ended with this status.
    Failed(String),
}

impl Home {
    /// Looks for the messages of a batch, as far as nothing has to be read for that. Once they are held, it is sent or
    /// waits for its client.
    pub(super) fn batch(&mut self, context: &mut Context<'_>, mut batch: Box<Batch>) {
        if self.streams.contains(batch.of) {
            match batch.search(context) {
                None => return self.agenda.tasks.push(Task::Batch(batch)),
                Some(Ok(())) => batch.found.hold(&mut context.store, batch.of, 1, batch.max_bytes),
                Some(Err(line)) => batch.sought = Sought::Failed(line),
            }
            batch.found.seqs = Vec::new();
        }
        self.pacing.pace_batch(context, &self.streams, &mut self.agenda.tasks, batch);
    }
}

impl Batch {
    /// What a request asks for; `None` if that is one message, or contradicts itself.
    pub(super) fn of(client: u64, requester: &Requester, of: StreamId, request: &GetRequest) -> Option<Self> {
        let GetRequest { seq, start_time, next_by_subj, last_by_subj, multi_last, up_to_seq, up_to_time, .. } = request;
        let is_single = multi_last.is_empty() && request.batch <= 0;
        let contradicts = *seq > 0 && !start_time.is_none()
            || !last_by_subj.is_empty()
            || !multi_last.is_empty() && (!next_by_subj.is_empty() || *up_to_seq > 0 && !up_to_time.is_none());
        if is_single || contradicts {
            return None;
        }
        let sought = match start_time.0 {
            _ if !multi_last.is_empty() => {
                let upto = Some(*up_to_seq).filter(|upto| *upto > 0);
                MultiLast::new(multi_last).map_or_else(Sought::Failed, |search| Sought::Subjects {
                    search: Box::new(search),
                    from: *seq,
                    upto,
                    until: up_to_time.0.map(|time| (time, Bisection::default())),
                })
            }
            Some(time) => Sought::Since(time, next_by_subj.clone().into_bytes(), Bisection::default()),
            None => Sought::From(*seq, next_by_subj.clone().into_bytes()),
        };
        Some(Self {
            client,
            requester: requester.clone(),
            of,
            sought,
            without_headers: request.no_hdr && multi_last.is_empty(),
            most: usize::try_from(request.batch).ok().filter(|most| *most > 0).unwrap_or(usize::MAX),
            max_bytes: u64::try_from(request.max_bytes).ok().filter(|max| *max > 0).unwrap_or(u64::MAX).min(BYTES_MAX),
            confirmation: None,
            barrier: Barrier::default(),
            found: Found::default(),
            more: 0,
            last: 0,
            upto: None,
            has_skipped: false,
            error: None,
            is_cut_off: false,
        })
    }

    /// Even one without wildcards counts the messages that follow it.
    pub(super) fn lane(&self) -> Lane {
        Lane::Batches(self.requester.account)
    }

    /// The memory that it takes once its messages are held, about, without those.
    pub(super) fn bytes(&self) -> usize {
        let held = self.found.held.as_ref().map_or(0, |(_, left)| *left as usize * size_of::<u64>());
        2 * size_of::<Self>() + self.requester.reply.len() + held
    }

    /// What its messages take if they are in memory. The store counts them once their stream lets go of them.
    pub(super) fn message_bytes(&self) -> usize {
        self.found.held.as_ref().map_or(0, |(hold, _)| hold.memory_bytes())
    }

    pub(super) fn refuse(&self, context: &mut Context<'_>, line: &str) {
        status(context.out, self.requester.account, &self.requester.reply, line, "");
    }

    /// Sends messages, as far as nothing has to be read for that, and until the outbox has `out_max` bytes. Returns whether
    /// the batch has ended with its status.
    pub(super) fn resume(&mut self, context: &mut Context<'_>, streams: &Streams, out_max: usize) -> bool {
        let Some(entry) = streams.get(self.of).filter(|_| !self.is_cut_off) else {
            self.refuse(context, if self.is_cut_off { LEADERSHIP_CHANGE } else { "404 Message Not Found" });
            return true;
        };
        let sent = match &mut self.sought {
            Sought::Failed(line) => Some(Err(std::mem::take(line))),
            _ => self.send(context, &entry.config.name, out_max),
        };
        match sent {
            Some(Ok(pending)) => {
                let upto = self.upto.map(|upto| format!("Nats-UpTo-Sequence: {upto}\r\n")).unwrap_or_default();
                let more = format!("Nats-Num-Pending: {pending}\r\nNats-Last-Sequence: {}\r\n{upto}", self.last);
                status(context.out, self.requester.account, &self.requester.reply, "204 EOB", &more);
            }
            Some(Err(line)) => self.refuse(context, &line),
            None => return false,
        }
        true
    }

    /// Goes on looking. `None` if something has to be read first, or there is much to look at: ask again in a later
    /// turn. An error is a status for the client.
    fn search(&mut self, context: &mut Context<'_>) -> Option<Result<(), String>> {
        let (store, meter) = (&mut context.store, WorkMeter::start());
        let confirmation =
            *self.confirmation.get_or_insert_with(|| store.confirmation(context.now, self.of, Pending::NONE));
        if !store.is_current(self.of, &mut self.barrier) || !store.is_committed(self.of, confirmation) {
            return None;
        }
        loop {
            let next = match &mut self.sought {
                Sought::Nothing | Sought::Failed(_) => return Some(Ok(())),
                Sought::Since(time, subject, known) => match store.search_since(self.of, *time, known)? {
                    Ok(first) => Sought::From(first, std::mem::take(subject)),
                    Err(error) => return Some(Err(status_of(error))),
                },
                Sought::From(from, subject) => {
                    for _ in (0..SLICE).take_while(|_| !meter.is_step_done()) {
                        if self.found.seqs.len() == self.most {
                            // Finding and counting may take turns. If all that was found went meanwhile, the client
                            // would be told that the stream has no more.
                            self.found.hold(store, self.of, self.most, self.max_bytes);
                        }
                        if subject.is_empty() && self.found.seqs.len() == self.most {
                            self.more = store.stream(self.of)?.readable_from(*from);
                            *from = u64::MAX;
                        }
                        let found = match store.stream(self.of)?.next(*from) {
                            _ if !subject.is_empty() => store.first_match(self.of, subject, from),
                            Lookup::Found { seq, .. } => Search::Found(seq),
                            Lookup::None | Lookup::Read(_) => Search::Nothing,
                        };
                        match found {
                            Search::Later => return None,
                            // Behind the batch it only counts as pending.
                            Search::Failed(ReadError::Damaged(seq)) if self.found.seqs.len() == self.most => {
                                (self.more, *from) = (self.more + 1, seq + 1);
                            }
                            Search::Failed(error) => {
                                // The last message must not say that none follows.
                                (self.more, self.error, *from) = (self.more + 1, Some(error), u64::MAX);
                            }
                            Search::Nothing => {
                                self.sought = Sought::Nothing;
                                return Some(Ok(()));
                            }
                            Search::Found(seq) if self.found.seqs.len() < self.most => self.found.seqs.push(seq),
                            Search::Found(_) => self.more += 1,
                        }
                        if let Search::Found(seq) = found {
                            *from = seq + 1;
                        }
                    }
                    store.wake_stream(self.of);
                    return None;
                }
                Sought::Subjects { search, from, upto, until } => {
                    if let Some((until, known)) = until {
                        match store.search_since(self.of, *until, known)? {
                            Ok(first) => *upto = Some(first - 1),
                            Err(error) => return Some(Err(status_of(error))),
                        }
                    }
                    let stream = store.stream(self.of)?;
                    let upto = upto.unwrap_or(stream.last_seq());
                    let scanned = search.step(stream);
                    if scanned == Scanned::Paused {
                        return None;
                    }
                    let Some(subjects) = search.last_messages(stream) else {
                        store.wake_stream(self.of);
                        return None;
                    };
                    if scanned == Scanned::Stopped {
                        return Some(Err("413 Too Many Results".into()));
                    }
                    self.upto = Some(upto);
                    Sought::Last { subjects, from: *from, cursor: upto }
                }
                Sought::Last { subjects, from, cursor } => {
                    let upto = self.upto.unwrap_or(u64::MAX);
                    while let Some((subject, last)) = subjects.last_mut() {
                        if *last > upto {
                            if meter.is_step_done() {
                                return None;
                            }
                            match store.last_match(self.of, subject, cursor) {
                                Search::Later => return None,
                                Search::Found(seq) => *last = seq,
                                Search::Nothing => *last = 0,
                                Search::Failed(error) => return Some(Err(status_of(error))),
                            }
                        }
                        if *last >= (*from).max(1) {
                            self.found.seqs.push(*last);
                        }
                        self.has_skipped |= (1..*from).contains(last);
                        subjects.pop();
                        *cursor = upto;
                    }
                    self.found.seqs.sort_unstable();
                    // A stored subject with a wildcard in it may have found the message of another.
                    self.found.seqs.dedup();
                    self.more = self.found.seqs.len().saturating_sub(self.most) as u64;
                    self.found.seqs.truncate(self.most);
                    Sought::Nothing
                }
            };
            self.sought = next;
        }
    }

    /// Goes on sending what was found, and gives the number of messages that follow those. `None` and errors are as
    /// for [`Batch::search`].
    fn send(&mut self, context: &mut Context<'_>, stream: &str, out_max: usize) -> Option<Result<u64, String>> {
        let Some((hold, left)) = &mut self.found.held else {
            if self.has_skipped && self.error.is_none() {
                return Some(Ok(self.more));
            }
            let nothing = if self.upto.is_some() { "404 No Results" } else { "404 Message Not Found" };
            return Some(Err(self.error.map_or_else(|| nothing.to_owned(), status_of)));
        };
        for _ in 0..SLICE {
            if *left == 0 || self.max_bytes == 0 {
                break;
            }
            if context.out.bytes() >= out_max {
                return None;
            }
            let place = format!("Nats-Num-Pending: {}\r\nNats-Last-Sequence: {}\r\n", self.more + *left - 1, self.last);
            let place = (!self.without_headers).then_some(&*place);
            let take = |message: &Message<'_>| {
                let bytes = message.subject.len() + message.headers.len() + message.payload.len();
                (self.last, self.max_bytes) = (message.seq, self.max_bytes.saturating_sub(bytes as u64));
                send(context.out, self.requester.account, &self.requester.reply, stream, message, place);
            };
            match context.store.next_held(hold, take) {
                Ok(Got::Message) => *left -= 1,
                Ok(Got::Later) => return None,
                Ok(Got::Unreadable(error)) => return Some(Err(status_of(error))),
                Ok(Got::Nothing) | Err(_) => unreachable!("the stream is there, and {left} messages are held"),
            }
        }
        if *left > 0 && self.max_bytes > 0 {
            context.store.wake_stream(self.of);
            return None;
        }
        Some(match self.error {
            Some(error) if *left == 0 => Err(status_of(error)),
            _ => Ok(self.more + *left),
        })
    }
}

impl Found {
    /// Drops the messages that have gone since they were found, and holds the others if they are at least `least`.
    /// Changes nothing once they are held.
    fn hold(&mut self, store: &mut StoreView<'_>, of: StreamId, least: usize, bytes_max: u64) {
        if self.held.is_some() {
            return;
        }
        let stream = store.stream(of);
        self.seqs.retain(|seq| stream.is_some_and(|stream| stream.is_live(*seq)));
        if self.seqs.len() >= least {
            self.held = store.hold(of, &self.seqs, bytes_max).zip(Some(self.seqs.len() as u64));
        }
    }
}
