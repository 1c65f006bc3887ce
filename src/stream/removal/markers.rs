//! Markers: what is left of a subject whose last message has become too old.
//!
//! A marker is appended before the message goes. After a crash between the two both are there, and the message goes
//! again, without another marker, as it is no longer the only one.

use super::removing::Cause;
use crate::stream::*;

impl Stream {
    /// Takes away a message whose time is over. If it leaves a marker and its subject is not known, that is looked up
    /// first.
    pub(crate) fn retire(&mut self, now: &Clock, seq: u64, sink: &mut impl Sink) {
        if self.config.marker.is_none() || self.unmarked.contains(seq) {
            return self.evict(seq, None, Cause::Other, sink);
        }
        match self.head.after(seq - 1).copied().filter(|known| known.seq == seq) {
            Some(known) => self.leave_marker(now, known, sink),
            None => drop(self.overdue.insert(seq)),
        }
    }

    /// Takes away the messages whose subjects have been looked up.
    pub(crate) fn leave_markers(&mut self, now: &Clock, sink: &mut impl Sink) {
        for known in std::mem::take(&mut self.expired) {
            if self.is_live(known.seq) {
                self.leave_marker(now, known, sink);
            }
        }
    }

    fn leave_marker(&mut self, now: &Clock, known: Known, sink: &mut impl Sink) {
        let subject = self.subjects.text(known.subject).to_vec();
        let config = Arc::clone(&self.config);
        if let Some(marker) = config.marker.as_deref().filter(|_| self.count_on(&subject, None) == 1) {
            let time = self.time(now);
            let (headers, expires) = (marker.headers.as_bytes(), Some(time.saturating_add(marker.lifetime)));
            let message = Inbound { subject: &subject, headers, expires, ..Inbound::default() };
            // Where there is no room for one there is none.
            if let Ok(stored) = self.apply(&Entry { seq: self.last + 1, time, message: &message }, sink) {
                sink.marked(&Marked { subject, seq: stored.seq, before: known.seq, time });
            }
        }
        if self.is_live(known.seq) {
            self.evict(known.seq, Some(known), Cause::Other, sink);
        }
    }
}
