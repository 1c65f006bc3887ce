//! Finds the retained messages for new subscriptions.

use prost::Message;

use super::Work;
use super::operations::Later;
use crate::base::subject::{has_wildcard, matches};
use crate::storage::log::Pending;
use crate::storage::store::{ReadError, Search};
use crate::wire::mqtt::link::{FRAME_BYTES, Fetch, Publication, Retained};

/// Before the subject of a retained message.
pub(super) const RETAINED_PREFIX: &[u8] = b"$MQTT.rmsgs.";
/// Most messages and empty searches for one link in a turn.
const LOOKS_MAX: usize = 4096;
/// The fetches of a link wait for so many reads at once.
const READS_MAX: usize = 32;
/// A match is often followed by others, and reading so many messages costs less than one search among many subjects.
const GUESSES: u8 = 16;

/// A fetch that is under way.
#[derive(Debug)]
pub(super) struct Fetching {
    cid: u64,
    operation: u64,
    fetch: Fetch,
    /// It has to see what was decided before it.
    after: Pending,
    found: Vec<Publication>,
    found_bytes: usize,
    /// So many more messages are read before it searches again.
    guesses: u8,
}

impl Fetching {
    /// Messages behind `last_seq` reach the subscription by themselves.
    pub(super) fn new(cid: u64, operation: u64, fetch: &Fetch, last_seq: u64, after: Pending) -> Self {
        let fetch = Fetch {
            upto: if fetch.from == 0 { last_seq } else { fetch.upto },
            from: fetch.from.max(1),
            ..fetch.clone()
        };
        Self { cid, operation, fetch, after, found: Vec::new(), found_bytes: 0, guesses: 0 }
    }
}

impl Work<'_, '_> {
    /// Adds to the frames of a link what its fetches find.
    pub(super) fn fetch_retained(&mut self, link: u64) {
        let (mut left, mut waiting) = (LOOKS_MAX, Vec::new());
        while left > 0
            && waiting.len() < READS_MAX
            && let Some(mut fetching) =
                self.store.links.round(link).filter(|it| it.has_room()).and_then(|it| it.fetches.pop_front())
        {
            let Ok(is_complete) = self.search(&mut fetching, &mut left) else {
                waiting.push(fetching);
                continue;
            };
            let Fetching { cid, operation, fetch, found: messages, found_bytes, .. } = fetching;
            let round = self.store.links.round(link).expect("it had the fetch");
            round.frame.retained.push(Retained { cid, operation, messages, rest: (!is_complete).then_some(fetch) });
            round.frame_bytes += size_of::<Retained>() + found_bytes;
            if round.is_frame_full() {
                self.send_frame(link);
            }
        }
        self.store.goes_on |= left == 0;
        self.store.awaits_read |= !waiting.is_empty();
        if (left == 0 || !waiting.is_empty())
            && let Some(round) = self.store.links.activate(link)
        {
            waiting.into_iter().rev().for_each(|fetching| round.fetches.push_front(fetching));
        }
    }

    /// Goes on until a fetch has enough for a frame. Returns whether it has all.
    fn search(&mut self, fetching: &mut Fetching, left: &mut usize) -> Result<bool, Later> {
        if !fetching.after.is_none() && !self.context.is_committed(self.of, fetching.after) {
            return Err(Later);
        }
        let (filter, fetch) = ([RETAINED_PREFIX, &fetching.fetch.pattern].concat(), &mut fetching.fetch);
        while *left > 0 && fetching.found_bytes < FRAME_BYTES {
            *left -= 1;
            let next =
                self.context.store.stream(self.of).filter(|_| fetching.guesses > 0).map(|it| it.next_live(fetch.from));
            let found =
                next.map_or_else(|| self.context.store.first_match(self.of, &filter, &mut fetch.from), Search::Found);
            let seq = match found {
                Search::Found(seq) | Search::Failed(ReadError::Damaged(seq)) if seq <= fetch.upto => seq,
                Search::Later | Search::Failed(ReadError::Device(_)) => return Err(Later),
                _ => return Ok(true),
            };
            let message = self.get(seq, RETAINED_PREFIX)?.filter(|message| matches(&fetch.pattern, &message.subject));
            fetching.guesses = fetching.guesses.saturating_sub(1);
            if let Some(message) = message {
                fetching.found_bytes += message.encoded_len();
                fetching.found.push(message);
                if !has_wildcard(&fetch.pattern) {
                    return Ok(true);
                }
                fetching.guesses = GUESSES;
            }
            fetch.from = seq + 1;
        }
        Ok(false)
    }
}
