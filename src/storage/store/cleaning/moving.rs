//! Moving messages: the runs of a segment are gathered until the window is full, and then appended stream by stream.

use std::borrow::Cow;
use std::task::Poll;

use super::source::Source;
use super::window::{Gathered, RUN_MEMORY_BYTES, WINDOW_BYTES, Window};
use super::{Cleaning, Phase, Work};
use crate::base::clock::Clock;
use crate::storage::log::format::codec;
use crate::storage::log::log::Moved;
use crate::storage::log::{self, Batch, Kind, Message, RUN_BYTES, Run, SegmentNo, SpaceClass, StreamId, records};
use crate::storage::store::Wake;
use crate::storage::store::reads::{Fetched, Pattern};
use crate::storage::stream::Stream;

/// What one step gathers, and what one appends, in bytes of the window: about a millisecond of work each.
const GATHER_BYTES: usize = 1 << 20;
const APPEND_BYTES: usize = 256 << 10;
/// Bytes of a sample.
const SAMPLE_BYTES: usize = 256 << 10;
/// Nothing is appended while so many bytes are not flushed, as a publish would wait behind them. Cleaning that has to
/// keep up with a busy log goes on.
const UNFLUSHED_BYTES_MAX: usize = 2 << 20;

impl Cleaning<'_> {
    /// Gathers runs with messages that are needed, for one step. Returns the bytes that it has been through.
    pub(super) fn gather_runs(&mut self, work: &mut Work) -> usize {
        debug_assert!(!self.replicas.pins(work.segment), "{:?} has messages that no stream knows of", work.segment);
        let is_sample = work.phase == Phase::Sample;
        let full = (work.window.bytes() + GATHER_BYTES).min(if is_sample { SAMPLE_BYTES } else { WINDOW_BYTES });
        let (before, mut passed) = (work.window.bytes(), 0);
        // Before the read is asked for, which may wake the cleaner at once.
        self.reader.agenda.is_cleaner_awake = false;
        'step: while passed < GATHER_BYTES {
            let (summary, bytes) = match work.source.next_batch(&mut self.reader) {
                Poll::Ready(Some(batch)) => batch,
                Poll::Ready(None) => break,
                Poll::Pending => return passed,
            };
            let batch = Batch::of(summary, &bytes);
            for place in work.source.run..batch.places() {
                if work.window.bytes() >= full {
                    work.source.run = place;
                    break 'step;
                }
                let Some(run) = batch.run(place) else { continue };
                // Damaged runs stay, and so does their segment. A message in parts is read again as a whole.
                if let Some(of) = self.owner(&run, is_sample)
                    && let Ok(stored) = if run.entry.fragment && !is_sample { Ok(&[][..]) } else { run.stored() }
                {
                    work.window.insert(of, run.entry, batch.head().position, stored);
                }
            }
            passed += batch.bytes() as usize;
            work.source.advance(batch.bytes());
        }
        self.reader.agenda.is_cleaner_awake = true;
        let bytes = passed.max(work.window.bytes() - before);
        if is_sample && (work.source.has_ended() || work.window.bytes() >= SAMPLE_BYTES) {
            work.phase = if work.window.is_compressible(&mut work.compressor) { Phase::Gather } else { Phase::Done };
            (work.source, work.window) = (Source::new(work.segment, work.source.passes_damage), Window::default());
        } else if work.source.has_ended() || work.window.bytes() >= WINDOW_BYTES {
            work.phase = Phase::Append;
        }
        bytes
    }

    /// The stream of a run, if that may hold messages that are needed. A sample takes what is yet to be compressed.
    fn owner(&self, run: &Run<'_>, is_sample: bool) -> Option<StreamId> {
        let of = run.entry.stream.filter(|_| run.entry.kind == Kind::Messages)?;
        let is_plain = run.entry.codec == codec::PLAIN;
        let slot = self.reader.streams.slot(of).filter(|slot| !is_sample || slot.compresses && is_plain)?;
        slot.stream.next_logged(run.entry.first_seq).is_some_and(|seq| seq <= run.entry.last_seq).then_some(of)
    }

    /// Appends what is needed of the window, for one step. Returns the bytes that it has been through.
    pub(super) fn append_runs(&mut self, now: &Clock, work: &mut Work) -> usize {
        let mut passed = 0;
        while passed < APPEND_BYTES {
            let Some(((of, ..), first)) = work.window.runs().next() else {
                work.phase = if work.source.has_ended() { Phase::Retire } else { Phase::Gather };
                break;
            };
            let (entry, position) = (first.entry, first.position);
            let Some(slot) = self.reader.streams.slot(of) else {
                work.window.advance(1, 0);
                passed += RUN_MEMORY_BYTES;
                continue;
            };
            let (is_compressed, compresses) = (entry.codec != codec::PLAIN, slot.compresses);
            let is_kept_whole = is_compressed
                && !entry.fragment
                && entry.plain_bytes as usize >= RUN_BYTES / 2
                && !self.reader.log.is_to_be_erased(work.segment)
                && slot.stream.needs_all(entry.first_seq..=entry.last_seq, entry.count, position)
                && first.from == entry.first_seq;
            // Whatever is waited for wakes it.
            self.reader.agenda.is_cleaner_awake = false;
            if (work.is_optional || !self.reader.log.is_busy()) && self.reader.log.unflushed() > UNFLUSHED_BYTES_MAX {
                return passed;
            }
            let Poll::Ready(compresses) = (match (is_compressed, compresses) {
                (false, true) => self.may_compress(now, work.is_optional),
                (is_compressed, _) => Poll::Ready(is_compressed),
            }) else {
                return passed;
            };
            let bytes = if is_kept_whole {
                Poll::Ready(self.move_whole(now, work))
            } else if entry.fragment {
                self.move_parts(now, work, of, entry.first_seq, compresses)
            } else {
                self.move_messages(now, work, of, compresses)
            };
            let Poll::Ready(bytes) = bytes else { return passed };
            self.reader.agenda.is_cleaner_awake = true;
            passed += RUN_MEMORY_BYTES + bytes;
        }
        passed
    }

    /// Whether compressed runs may be written. Cleaning that has to be goes on without, if the format cannot be raised.
    fn may_compress(&mut self, now: &Clock, is_optional: bool) -> Poll<bool> {
        let request = || self.reader.log.raise_format(log::Format::Compressed, &mut self.reader.agenda.requests);
        if self.cleaner.format.require(now.tick(), request) {
            return Poll::Ready(true);
        }
        match self.cleaner.format.retry_at(now.tick()) {
            Some(retry_at) if is_optional => self.put_off(retry_at),
            Some(_) => return Poll::Ready(false),
            None => {}
        }
        Poll::Pending
    }

    /// Moves the first run of the window as it is: a long compressed one would only come out the same.
    fn move_whole(&mut self, now: &Clock, work: &mut Work) -> usize {
        let ((of, ..), Gathered { entry, position, stored, .. }) = work.window.runs().next().expect("has a run");
        let first_live = self.reader.streams.slot(of).map_or(0, |slot| slot.stream.first_seq()).min(entry.first_seq);
        work.moved =
            self.reader.log.moved_whole(now, Moved { stream: of, births: &[*position], first_live }, entry, stored);
        self.cleaner.note_copy(work.moved, of, entry.first_seq..=entry.last_seq);
        let bytes = stored.len();
        work.window.advance(1, 0);
        bytes
    }

    /// Makes one run of the first messages in the window. Returns the bytes that it has looked at.
    fn move_messages(&mut self, now: &Clock, work: &mut Work, of: StreamId, compresses: bool) -> Poll<usize> {
        let (mut sources, mut bytes) = (Vec::new(), 0);
        let stream = &self.reader.streams.existing(of).stream;
        let (mut needed, mut next) = (0, None);
        for ((other, ..), run) in work.window.runs() {
            // A run that is compressed is not joined to one that stays plain.
            let is_alike = other == of && !run.entry.fragment && (compresses || run.entry.codec == codec::PLAIN);
            let follows = next.is_none_or(|next| next >= run.entry.first_seq);
            if !is_alike || !follows || needed >= RUN_BYTES as u64 || bytes >= APPEND_BYTES {
                break;
            }
            let content = codec::decompress(&run.entry, &run.stored).unwrap_or_default();
            bytes += RUN_MEMORY_BYTES + content.len();
            needed +=
                content.len() as u64 * stream.logged_in(run.from..=run.entry.last_seq) / u64::from(run.entry.count);
            next = stream.next_logged(run.entry.last_seq + 1);
            sources.push((run, content));
        }
        let (messages, origins, stop) = next_run(stream, &sources);
        let first_live = stream.first_seq();
        if self.may_hold_erased(work.segment, of, &messages) {
            return Poll::Pending;
        }
        let mut rest = stop;
        if let Some((first, last)) = messages.first().zip(origins.last()) {
            let births = &[sources[*last].0.position];
            let moved = Moved { stream: of, births, first_live: first_live.min(first.seq) };
            let (pending, taken) =
                self.reader.log.moved(now, moved, &messages, compresses.then_some(&mut work.compressor));
            work.moved = pending;
            self.cleaner.note_copy(pending, of, first.seq..=messages[taken - 1].seq);
            rest = messages.get(taken).map_or(stop, |next| (origins[taken], next.seq));
        }
        drop(messages);
        drop(sources);
        work.window.advance(rest.0, rest.1);
        Poll::Ready(bytes)
    }

    /// Moves the message that the first run of the window is a part of. Returns its bytes.
    fn move_parts(&mut self, now: &Clock, work: &mut Work, of: StreamId, seq: u64, compresses: bool) -> Poll<usize> {
        let stream = &self.reader.streams.existing(of).stream;
        let is_here = !work.in_parts.contains(&(of, seq)) && stream.segments_of(seq).any(|at| at == work.segment);
        let (place, first_live) = (stream.place_of(seq).filter(|_| is_here), stream.first_seq().min(seq));
        // The cache may have it from before an earlier move, if its first part was in a segment that has stayed.
        let cached = self.reader.cache.run(of, seq).map(|run| run.position.segment());
        if let Some(former) = cached.filter(|cached| place.is_some_and(|place| place.segment() != *cached)) {
            self.reader.cache.forget(former);
        }
        let run = match place.map(|place| self.reader.fetch_here(Pattern::InOrder, of, seq, place, None, Wake::Cleaner))
        {
            Some(Fetched::Wait(_)) => return Poll::Pending,
            Some(Fetched::Run(run)) => Some(run),
            Some(Fetched::Lost(_)) | None => None,
        };
        let mut bytes = 0;
        if let Some(run) = run.filter(|run| self.reader.streams.existing(of).stream.is_valid_at(seq, run.position))
            && let Some((message, record_bytes)) = run.find(seq)
        {
            if self.may_hold_erased(work.segment, of, &[message]) {
                return Poll::Pending;
            }
            if !self.reader.log.admit_move(work.segment, record_bytes) {
                (work.phase, self.reader.agenda.is_cleaner_awake) = (Phase::Done, true);
                return Poll::Pending;
            }
            let births = run.births().unwrap_or(std::slice::from_ref(&run.position));
            let moved = Moved { stream: of, births, first_live };
            let pending = self.reader.log.moved(now, moved, &[message], compresses.then_some(&mut work.compressor)).0;
            self.cleaner.note_copy(pending, of, seq..=seq);
            work.in_parts.insert((of, seq));
            (work.moved, bytes) = (pending, record_bytes as usize);
        }
        work.window.advance(1, 0);
        Poll::Ready(bytes)
    }

    /// Whether any of these messages is being erased, and is needed until its removal is committed and accounted for. A
    /// copy of that would not be overwritten. A disk without room for accounts cannot wait: cleaning has to free that.
    fn may_hold_erased(&mut self, segment: SegmentNo, of: StreamId, messages: &[Message<'_>]) -> bool {
        let is_erased =
            self.reader.log.is_to_be_erased(segment) && self.reader.log.has_space_for(SpaceClass::RemovalStep);
        let Some(slot) = self.reader.streams.slot_mut(of).filter(|_| is_erased) else { return false };
        if slot.is_follower() {
            return messages.iter().any(|message| !slot.stream.is_live(message.seq));
        }
        let decider = slot.draft.on(&slot.stream);
        messages.iter().any(|message| !decider.is_live(message.seq))
    }
}

/// The first messages of these runs that the stream's index points to and that may share a run, and which of the runs
/// each is from. Then where the rest begins: a run, and a number in it.
fn next_run<'a>(
    stream: &Stream,
    sources: &'a [(&Gathered, Cow<'_, [u8]>)],
) -> (Vec<Message<'a>>, Vec<usize>, (usize, u64)) {
    let (mut messages, mut origins, mut bytes) = (Vec::<Message<'a>>::new(), Vec::new(), 0);
    for (index, (run, content)) in sources.iter().enumerate() {
        for record in records(content, &run.entry).map_while(Result::ok) {
            let seq = record.message.seq;
            if seq < run.from || !stream.is_valid_at(seq, run.position) {
                continue;
            }
            // Between the messages of a moved run there must be none that is needed and lies elsewhere.
            let follows = |last: &Message<'_>| last.seq + 1 == seq || stream.next_needed(last.seq + 1) == Some(seq);
            if bytes >= RUN_BYTES || !messages.last().is_none_or(follows) {
                return (messages, origins, (index, seq));
            }
            bytes += record.bytes as usize;
            // Ids are known from snapshots by now, or from the originals.
            messages.push(Message { id: None, ..record.message });
            origins.push(index);
        }
    }
    (messages, origins, (sources.len(), 0))
}
