//! Encoding the subjects for a snapshot in steps, as they were at one moment, while they go on changing.
//!
//! A cursor walks through the subjects in the order of their texts. One that is about to change before the cursor has
//! reached it is encoded at once, and passed over later; so are new ones, without being encoded. These early encodings
//! follow behind the walk, which thus stays in order for [`Restoring`](super::Restoring). A capture holds a bit per
//! subject and the early encodings, so never more than the snapshot's own size.
//!
//! The size of the whole encoding is known at any time ([`Subjects::encoded_bytes`]), as a snapshot begins with it.

use super::{Older, Slot, SubjectId, Subjects, VAGUE};
use crate::storage::log::format::varint::{encoded_bytes, put, put_bytes};

/// What coming by a subject costs beside its bytes, in bytes of a step's budget.
const VISIT_BYTES: usize = 16;

pub(super) enum Capture {
    Running(Progress),
    /// All subjects have gone since it began. It goes on in the set as it was then.
    Cleared(Subjects),
}

#[derive(Default)]
pub(super) struct Progress {
    /// A bit for each slot: it is encoded already, or has got its subject after the capture began.
    done: Vec<u64>,
    /// Subjects that are not encoded yet.
    left: u64,
    /// The text that the walk has come to.
    cursor: Option<Vec<u8>>,
    /// New subjects since the last step. Passing over as many is free, or the walk might never catch up.
    added: usize,
    /// The early encodings, and how many of their bytes were handed out.
    early: Vec<u8>,
    handed: usize,
    /// What [`Subjects::forget_older`] has taken away since the capture began.
    forgotten: Option<Older>,
}

impl Progress {
    /// Marks a slot as done. Returns whether it was not.
    fn claim(&mut self, id: SubjectId) -> bool {
        let bit = 1 << (id % 64);
        self.done.get_mut(id as usize / 64).is_some_and(|word| std::mem::replace(word, *word | bit) & bit == 0)
    }
}

impl Slot {
    /// Bytes that [`Subjects::encode`] writes for its numbers.
    #[inline]
    pub(super) fn encoded_bytes(&self) -> usize {
        let last = self.last & !VAGUE;
        let sequences = encoded_bytes(last) + encoded_bytes(last.saturating_sub(self.first));
        encoded_bytes(self.count) + sequences + encoded_bytes(self.size.into())
    }
}

/// Bytes of a subject's encoding that never change: the text, whether it is exact, and one for older messages.
pub(super) fn fixed_bytes(text: &[u8]) -> usize {
    encoded_bytes(text.len() as u64) + text.len() + 2
}

impl Subjects {
    /// Bytes that a capture would yield if it began now.
    pub(crate) fn encoded_bytes(&self) -> usize {
        self.encoded_bytes + self.older.encoded_bytes()
    }

    /// Fixes the state that [`Subjects::encode_captured`] yields.
    pub(crate) fn begin_capture(&mut self) {
        assert!(self.capture.is_none(), "one capture at a time");
        let progress = Progress { done: vec![0; self.slots.len().div_ceil(64)], left: self.len, ..Progress::default() };
        self.capture = Some(Box::new(Capture::Running(progress)));
    }

    pub(crate) fn abandon_capture(&mut self) {
        self.capture = None;
    }

    /// Appends more of the capture to `out`, until `budget` is used up. Returns whether that was the rest.
    pub(crate) fn encode_captured(&mut self, out: &mut Vec<u8>, budget: &mut usize) -> bool {
        let mut capture = self.capture.take().expect("a capture has begun");
        let is_complete = match &mut *capture {
            Capture::Running(progress) => self.step(progress, out, budget),
            Capture::Cleared(before) => before.encode_captured(out, budget),
        };
        self.capture = (!is_complete).then_some(capture);
        is_complete
    }

    fn step(&self, progress: &mut Progress, out: &mut Vec<u8>, budget: &mut usize) -> bool {
        if progress.left > 0 {
            let (cursor, mut free) = (progress.cursor.take(), std::mem::take(&mut progress.added));
            let each = |id| {
                let before = out.len();
                if progress.claim(id) {
                    self.encode(id, progress.forgotten.as_ref(), out);
                    progress.left -= 1;
                } else if free > 0 {
                    free -= 1;
                    return true;
                }
                *budget = budget.saturating_sub(VISIT_BYTES + out.len() - before);
                if *budget == 0 {
                    progress.cursor = Some(self.text(id).to_vec());
                }
                *budget > 0 && progress.left > 0
            };
            self.order.visit_after(cursor.as_deref(), |id| self.text(id), each);
            if progress.left > 0 {
                assert!(progress.cursor.is_some(), "the walk has missed {} subjects", progress.left);
                return false;
            }
        }
        let rest = &progress.early[progress.handed..];
        let share = rest.len().min(*budget);
        out.extend_from_slice(&rest[..share]);
        *budget -= share;
        progress.handed += share;
        share == rest.len()
    }

    /// Comes before each change of a subject.
    #[inline]
    pub(super) fn preserve(&mut self, id: SubjectId) {
        if self.capture.is_some() {
            self.encode_early(id);
        }
    }

    #[cold]
    fn encode_early(&mut self, id: SubjectId) {
        let mut capture = self.capture.take();
        if let Some(Capture::Running(progress)) = capture.as_deref_mut()
            && progress.claim(id)
        {
            self.encode(id, progress.forgotten.as_ref(), &mut progress.early);
            progress.left -= 1;
        }
        self.capture = capture;
    }

    /// Keeps a new subject out of the capture.
    pub(super) fn exclude(&mut self, id: SubjectId) {
        if let Some(Capture::Running(progress)) = self.capture.as_deref_mut() {
            progress.claim(id);
            progress.added += 1;
        }
    }

    /// Forgets what is known of single messages before the last ones.
    pub(crate) fn forget_older(&mut self) {
        let older = std::mem::replace(&mut self.older, Older::new());
        if let Some(Capture::Running(progress)) = self.capture.as_deref_mut() {
            progress.forgotten.get_or_insert(older);
        }
    }

    /// Removes all subjects.
    pub(crate) fn clear(&mut self) {
        self.replace(Self::new());
    }

    pub(crate) fn replace(&mut self, others: Self) {
        let before = std::mem::replace(self, others);
        self.journals.swap(&before.journals);
        self.capture = match before.capture.as_deref() {
            Some(Capture::Running(_)) => Some(Box::new(Capture::Cleared(before))),
            _ => before.capture,
        };
    }

    /// Appends their number and all of them at once, whether or not a capture is under way.
    pub(crate) fn encode_all(&self, out: &mut Vec<u8>) {
        put(out, self.len);
        let each = |id| {
            self.encode(id, None, out);
            true
        };
        self.order.visit_after(None, |id| self.text(id), each);
    }

    fn encode(&self, id: SubjectId, forgotten: Option<&Older>, out: &mut Vec<u8>) {
        let subject = self.get(id);
        put_bytes(out, self.text(id));
        put(out, subject.count);
        put(out, subject.last);
        put(out, subject.last.saturating_sub(subject.first));
        put(out, subject.is_exact.into());
        put(out, subject.size.into());
        Older::encode(if subject.count > 1 { forgotten.unwrap_or(&self.older).get(id) } else { None }, out);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::Kept;
    use super::*;
    use crate::storage::log::format::varint::Reader;

    /// The encodings of single subjects, sorted.
    fn split(bytes: &[u8]) -> Vec<&[u8]> {
        let (mut reader, mut all) = (Reader::new(bytes), Vec::new());
        while let rest @ [_, ..] = reader.rest() {
            reader.bytes().unwrap();
            let older = (0..6).map(|_| reader.number().unwrap()).fold(0, |_, last| last);
            assert!((0..3 * older).all(|_| reader.number().is_ok()));
            all.push(&rest[..rest.len() - reader.rest().len()]);
        }
        all.sort_unstable();
        all
    }

    fn at_once(subjects: &mut Subjects) -> Vec<u8> {
        let (mut bytes, mut budget) = (Vec::new(), usize::MAX);
        subjects.begin_capture();
        assert!(subjects.encode_captured(&mut bytes, &mut budget));
        assert_eq!(bytes.len(), subjects.encoded_bytes());
        bytes
    }

    struct Rig {
        random: fastrand::Rng,
        subjects: Subjects,
        /// The subject of each message.
        messages: BTreeMap<u64, Vec<u8>>,
        last: u64,
        texts: u32,
    }

    impl Rig {
        fn change(&mut self) {
            let Self { random, subjects, messages, last, texts } = self;
            let chosen = messages.range(random.u64(..=*last)..).next();
            let chosen = chosen.map(|(seq, text)| (*seq, subjects.find(text).unwrap()));
            match (random.u16(..1000), chosen) {
                (0, _) => {
                    subjects.clear();
                    messages.clear();
                }
                (1..5, _) => subjects.forget_older(),
                (5..400, Some((seq, id))) => {
                    subjects.removed(id, seq);
                    messages.remove(&seq);
                }
                (400..450, Some((_, id))) => {
                    let text = subjects.text(id);
                    let own = || messages.iter().filter(|(_, of)| *of == text).map(|(seq, _)| *seq);
                    let (first, last) = (own().next().unwrap(), own().next_back().unwrap());
                    match (subjects.get(id).is_exact, random.bool()) {
                        (true, _) => subjects.raise_first(id, first),
                        (false, true) => subjects.set_last(id, last, random.u32(..300)),
                        (false, false) => subjects.lower_last(id, last + 1),
                    }
                }
                _ => {
                    *last += random.u64(1..200);
                    let (text, size) = (random.u32(..*texts).to_string().into_bytes(), random.u32(..300));
                    subjects.push(&text, Kept { seq: *last, size, record: size }, true);
                    messages.insert(*last, text);
                }
            }
        }
    }

    #[test]
    fn a_capture_in_steps_yields_what_was_there_when_it_began() {
        for seed in 0..60 {
            let random = fastrand::Rng::with_seed(seed);
            let texts = [1, 3, 30, 500][seed as usize % 4];
            let mut rig = Rig { random, subjects: Subjects::new(), messages: BTreeMap::new(), last: 0, texts };
            for _ in 0..10 {
                (0..rig.random.usize(..200)).for_each(|_| rig.change());
                let (expected, mut bytes) = (at_once(&mut rig.subjects), Vec::new());
                rig.subjects.begin_capture();
                loop {
                    (0..rig.random.usize(..8)).for_each(|_| rig.change());
                    if rig.subjects.encode_captured(&mut bytes, &mut rig.random.usize(1..60)) {
                        break;
                    }
                }
                assert_eq!(split(&bytes), split(&expected), "seed {seed}");
            }
        }
    }

    #[test]
    fn the_walk_overtakes_new_subjects() {
        let mut subjects = Subjects::new();
        let mut seqs = 1..;
        let mut push = |subjects: &mut Subjects, prefix: &str| {
            let seq = seqs.next().unwrap();
            subjects.push(format!("{prefix}.{seq:06}").as_bytes(), Kept { seq, size: 1, record: 1 }, false);
        };
        push(&mut subjects, "b");
        subjects.begin_capture();
        (0..100).for_each(|_| push(&mut subjects, "a"));
        assert!(subjects.encode_captured(&mut Vec::new(), &mut 1));
    }
}
