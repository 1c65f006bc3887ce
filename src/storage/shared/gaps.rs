//! Where a mirror has begun to pass over numbers: the first gap of each of its leaders, the oldest first.
//!
//! A mirror that has lost messages gets their numbers and times again, as far as its origin still has them. Afterwards nothing else
//! tells the rest from messages that it has removed.

use crate::base::clock::Time;

const GAPS_MAX: usize = 16;

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Gaps {
    #[prost(message, repeated, tag = 1)]
    all: Vec<Gap>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Gap {
    /// Only tells it from the others, so no clock has to be right.
    #[prost(sfixed64, tag = 1)]
    id: Time,
    #[prost(uint64, tag = 2)]
    first_seq: u64,
}

impl Gaps {
    pub(crate) fn push(&mut self, id: Time, first_seq: u64) {
        self.all.push(Gap { id, first_seq });
        if self.all.len() > GAPS_MAX {
            // The two oldest become one, so that `first_after` errs only towards lower numbers.
            self.all[0].id = self.all.remove(1).id;
        }
    }

    pub(crate) fn last_id(&self) -> Option<Time> {
        self.all.last().map(|gap| gap.id)
    }

    /// The first number that was passed over since [`Gaps::last_id`] was `id`. A mirror that does not know that has all its gaps since.
    pub(crate) fn first_after(&self, id: Option<Time>) -> Option<u64> {
        self.all.iter().rev().take_while(|gap| Some(gap.id) != id).last().map(|gap| gap.first_seq)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_number_of_leaders_hides_a_gap() {
        let mut gaps = Gaps::default();
        (1..=100).for_each(|nth| gaps.push(nth, nth as u64 * 10));
        assert_eq!((gaps.all.len(), gaps.first_after(gaps.last_id())), (GAPS_MAX, None));
        assert_eq!([None, Some(84), Some(85), Some(99)].map(|id| gaps.first_after(id)), [10, 10, 860, 1000].map(Some));
    }
}
