//! Looking for one message: by its subject, or by its time.
//!
//! What the indexes do not know is read. Then the answer is [`Search::Later`], and whoever asks does so again in a later
//! turn: the read brings one.

use super::indexed::{Indexed, known};
use super::{Fetched, Pattern, Reader};
use crate::base::clock::Time;
use crate::base::subject::matches;
use crate::base::work::{self, WorkMeter};
use crate::storage::log::StreamId;
use crate::storage::store::{Got, ReadError, StreamSlot, Wake};
use crate::storage::stream::{Block, Lookup};

/// Blocks that one look reads, so that it does not last.
const BLOCKS: usize = 64;

/// The outcome of a look for a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Search {
    /// Its number.
    Found(u64),
    /// There is none.
    Nothing,
    /// Something has to be read first: ask again after the next turn.
    Later,
    /// A message that may be the one cannot be read.
    Failed(ReadError),
}

/// How far a look for the newest message of a subject has come.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Backwards {
    /// The first number that was not committed when the look began.
    from: u64,
    /// Nothing matched after this number; `None` before the look has begun.
    upto: Option<u64>,
}

/// What a look for a time has read. The cache may not keep those messages until the next call.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Bisection {
    older_upto: u64,
    not_older_from: Option<u64>,
}

impl Bisection {
    fn is_older(&self, seq: u64) -> Option<bool> {
        (seq <= self.older_upto).then_some(true).or(self.not_older_from.filter(|from| *from <= seq).map(|_| false))
    }

    fn note(&mut self, seq: u64, is_older: bool) {
        if is_older {
            self.older_upto = seq;
        } else {
            self.not_older_from = Some(seq);
        }
    }
}

impl Reader<'_> {
    /// The last message whose subject `filter` matches. If that is replaced while older blocks are read, its successor
    /// is found.
    pub(crate) fn newest_match(&mut self, of: StreamId, filter: &[u8], search: &mut Backwards) -> Search {
        let last = self.streams.stream(of).map_or(0, |stream| stream.last_seq());
        if let Some(upto) = &mut search.upto {
            let found = self.last_match(of, filter, upto);
            if found == Search::Later || search.from > last {
                return found;
            }
            // An older message would be the wrong answer too, since it never was the last one.
            match self.first_match(of, filter, &mut search.from) {
                Search::Nothing => return found,
                Search::Later => return Search::Later,
                Search::Found(_) | Search::Failed(_) => {}
            }
        }
        search.from = last + 1;
        self.last_match(of, filter, search.upto.insert(last))
    }

    /// As [`Reader::search_since`], for those who wait until the device works again.
    pub(crate) fn first_since(&mut self, of: StreamId, time: Time, known: &mut Bisection) -> Option<u64> {
        self.search_since(of, time, known)?.ok()
    }

    /// The first message that is not older than `time` (or is damaged, and may not be), or the number that the next one
    /// will get. `None` if something has to be read first: ask again after the next turn.
    pub(crate) fn search_since(
        &mut self,
        of: StreamId,
        time: Time,
        known: &mut Bisection,
    ) -> Option<Result<u64, ReadError>> {
        let Some(StreamSlot { stream, draft, .. }) = self.streams.slot(of) else { return Some(Ok(1)) };
        let (mut low, mut high) = match stream.locate_time(time) {
            Lookup::Found { seq, .. } => return Some(Ok(seq)),
            // What is not committed yet is later than all else.
            Lookup::None if draft.last_time().is_some_and(|last| last >= time) => {
                return Some(Ok(stream.last_seq() + 1));
            }
            Lookup::None => return Some(Ok(draft.last_seq() + 1)),
            Lookup::Read(block) => (block.from, block.upto + 1),
        };
        let mut first = high;
        while low < high {
            let middle = low + (high - low) / 2;
            // A number without a message tells nothing: the next message does.
            let (mut from, mut candidate, mut is_older) = (middle, None, None);
            while is_older.is_none()
                && let Some(Lookup::Found { seq, .. }) = self.streams.stream(of).map(|stream| stream.next(from))
                && seq < high
            {
                candidate.get_or_insert(seq);
                if known.is_older(seq).is_none() {
                    match self.get(of, seq, |message| known.note(seq, message.time < time)) {
                        Ok(Got::Later) => return None,
                        Ok(Got::Unreadable(error @ ReadError::Device(_))) => return Some(Err(error)),
                        _ => {}
                    }
                }
                (from, is_older) = (seq + 1, known.is_older(seq));
            }
            if is_older == Some(true) {
                low = from;
            } else {
                (first, high) = (candidate.unwrap_or(first), middle);
            }
        }
        // The number behind a block may have no message.
        match self.streams.stream(of).map(|stream| stream.next(first)) {
            Some(Lookup::Found { seq, .. }) => Some(Ok(seq)),
            _ => Some(Ok(first)),
        }
    }

    /// The first message from `from` on whose subject `filter` matches. `from` moves on with what has been excluded: a
    /// later call is to have it.
    pub(crate) fn first_match(&mut self, of: StreamId, filter: &[u8], from: &mut u64) -> Search {
        self.find_match(of, filter, from, Direction::Forward)
    }

    /// The last message up to `upto` whose subject `filter` matches. `upto` moves back with what has been excluded.
    pub(crate) fn last_match(&mut self, of: StreamId, filter: &[u8], upto: &mut u64) -> Search {
        self.find_match(of, filter, upto, Direction::Backward)
    }

    fn find_match(&mut self, of: StreamId, filter: &[u8], cursor: &mut u64, direction: Direction) -> Search {
        let (meter, mut has_read) = (WorkMeter::start(), false);
        for _ in (0..BLOCKS).take_while(|_| !meter.is_step_done()) {
            let Some(stream) = self.streams.stream(of) else { return Search::Nothing };
            let lookup = match direction {
                Direction::Forward => stream.next_match(filter, *cursor),
                Direction::Backward => stream.prev_match(filter, *cursor),
            };
            let found = match lookup {
                Lookup::None => Some(Search::Nothing),
                Lookup::Found { seq, .. } => Some(Search::Found(seq)),
                Lookup::Read(block) => match self.match_by_index(of, &block, filter, cursor, direction) {
                    Indexed::Known(found) => found.map(Search::Found),
                    Indexed::Wait => Some(Search::Later),
                    Indexed::Unknown => self.match_in(of, &block, filter, cursor, direction, &mut has_read),
                },
            };
            if let Some(found) = found {
                return found;
            }
        }
        self.agenda.has_found = true;
        Search::Later
    }

    /// Looks from a block on, as far as one answer of an index goes. If nothing matches there, `cursor` moves past it.
    fn match_by_index(
        &mut self,
        of: StreamId,
        block: &Block,
        filter: &[u8],
        cursor: &mut u64,
        direction: Direction,
    ) -> Indexed<Option<u64>> {
        let is_forward = direction == Direction::Forward;
        let Some(stream) = self.streams.stream(of) else { return Indexed::Unknown };
        let nearest = if is_forward { stream.next(block.from) } else { stream.prev(block.upto) };
        let Lookup::Found { seq, .. } = nearest else { return Indexed::Unknown };
        if !(block.from..=block.upto).contains(&seq) || !self.by_index().may_select(block) {
            return Indexed::Unknown;
        }
        *cursor = seq;
        let selected = known!(self.by_index().select(of, [filter.into()].into(), seq, Wake::Stream(of)));
        let stream = self.streams.stream(of).expect("no read ends a stream");
        let found = match is_forward {
            true => selected.live(stream, seq..=u64::MAX).next(),
            false => selected.live(stream, 0..=seq).next_back(),
        };
        if found.is_none() {
            *cursor = if is_forward { selected.span.end() + 1 } else { selected.span.start() - 1 };
        }
        Indexed::Known(found)
    }

    /// `None` if nothing in the block matches. `cursor` moves with each run, since the cache may not keep a whole block
    /// until the next call. `has_read` tells whether this call of the search has had a run.
    fn match_in(
        &mut self,
        of: StreamId,
        block: &Block,
        filter: &[u8],
        cursor: &mut u64,
        direction: Direction,
        has_read: &mut bool,
    ) -> Option<Search> {
        let (is_forward, mut near) = (direction == Direction::Forward, None);
        let (mut from, mut upto) = (block.from, block.upto);
        while let Some(stream) = self.streams.stream(of)
            && let Lookup::Found { seq, .. } = if is_forward { stream.next(from) } else { stream.prev(upto) }
            && (from..=upto).contains(&seq)
        {
            *cursor = seq;
            // Most searches end in their first run, and the archive is slow to bring more.
            let goes_on = block.position.is_some() || is_forward && (*has_read || self.cache.run(of, seq).is_some());
            let pattern = if goes_on { Pattern::InOrder } else { Pattern::Point };
            let run = match self.fetch_as(pattern, of, seq, block.position, near.as_ref(), Wake::Stream(of)) {
                Fetched::Run(run) => run,
                Fetched::Wait(failure) => return Some(failure.map_or(Search::Later, Search::Failed)),
                Fetched::Lost(_) => return Some(Search::Failed(ReadError::Damaged(seq))),
            };
            *has_read = true;
            let stream = self.streams.stream(of)?;
            let messages = (run.index_of(from)..run.index_of(upto + 1))
                .filter_map(|index| run.get(index))
                .inspect(|(message, _)| work::count_subject(message.subject));
            let mut found =
                messages.filter(|(message, _)| stream.is_live(message.seq) && matches(filter, message.subject));
            if let Some((message, _)) = if is_forward { found.next() } else { found.next_back() } {
                return Some(Search::Found(message.seq));
            }
            if is_forward {
                from = run.last_seq.max(seq) + 1;
                near = Some(run);
            } else {
                upto = run.first_seq.min(seq) - 1;
            }
        }
        *cursor = if is_forward { block.upto + 1 } else { block.from - 1 };
        None
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    Forward,
    Backward,
}
