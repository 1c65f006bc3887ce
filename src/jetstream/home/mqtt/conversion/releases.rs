//! Subscribers that wait for a PUBREL.
//!
//! Some hand a message to their application only then. Others would take the next message with its packet id for a duplicate. In
//! a queue the packet id follows from the place, so the queue begins with places for those ids, which have no messages.

use std::collections::BTreeSet;

use super::super::queue::State;
use super::super::records::Progress;
use crate::wire::mqtt::link::QUEUE_IDS;

/// A queue sends nothing that is further behind its first message.
const PLACES_MAX: u16 = QUEUE_IDS / 2;

/// The beginning of a queue that releases these packet ids, and how many of them it does: a queue has only the lower half.
pub(super) fn progress(ids: &BTreeSet<u16>) -> (Progress, usize) {
    let ids = Vec::from_iter(ids.range(..=QUEUE_IDS).copied());
    let distance = |from: u16, to: u16| to.wrapping_sub(from) % QUEUE_IDS;
    // The ids go round, so the first is that behind the widest gap.
    let gaps = ids.iter().zip(ids.iter().cycle().skip(1));
    let Some((_, &first)) = gaps.max_by_key(|(before, id)| distance(**before, **id)) else {
        return (Progress::default(), 0);
    };
    let places = Vec::from_iter(ids.iter().map(|id| distance(first, *id)).filter(|place| *place < PLACES_MAX));
    let mut states = vec![State::Completed as u8; places.iter().max().map_or(0, |last| usize::from(*last) + 1)];
    places.iter().for_each(|place| states[usize::from(*place)] = State::Received as u8);
    (Progress { floor: u64::from(first) - 1, seen: states.len() as u32, states, ..Progress::default() }, places.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_go_round_with_the_ids_and_leave_out_those_that_no_queue_has() {
        let of = |ids: &[u16]| {
            let (progress, released) = progress(&ids.iter().copied().collect());
            (progress.floor, progress.states, released)
        };
        assert_eq!(of(&[9]), (8, vec![1], 1));
        assert_eq!(of(&[2, QUEUE_IDS - 1, QUEUE_IDS + 1]), (u64::from(QUEUE_IDS) - 2, vec![1, 2, 2, 1], 2));
        assert_eq!(of(&[u16::MAX]), (0, vec![], 0));
        assert_eq!(of(&[1, 10_000, 20_000]).2, 2);
    }
}
