//! Where a new consumer begins.

use roaring::RoaringTreemap;

use crate::base::work::WorkMeter;
use crate::jetstream::api::config::consumer::{ConsumerConfig, DeliverPolicy};
use crate::jetstream::home::StoreView;
use crate::storage::consumer::Origin;
use crate::storage::log::StreamId;
use crate::storage::store::{Backwards, Barrier, Bisection, ReadError, Search};
use crate::storage::stream::{Scanned, SubjectScan};

/// How far that has been found out.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct StartSearch {
    barrier: Barrier,
    /// The first number that was not committed at the first step. From there on, messages come as new ones.
    next: Option<u64>,
    /// Filters whose last message is known, and the search for that of the next.
    filters_done: usize,
    backwards: Backwards,
    bisection: Bisection,
    scan: SubjectScan,
    found: RoaringTreemap,
}

impl StartSearch {
    /// `None` if something has to be read first, or there is more to look at: ask again after the next turn.
    pub(in crate::jetstream::home) fn attempt(
        &mut self,
        store: &mut StoreView<'_>,
        of: StreamId,
        config: &ConsumerConfig,
    ) -> Option<Origin> {
        if !store.is_current(of, &mut self.barrier) {
            return None;
        }
        let stream = store.stream(of)?;
        let (first, next) = (stream.first_seq(), self.next.unwrap_or(stream.last_seq() + 1));
        Some(match config.deliver_policy {
            DeliverPolicy::All => Origin::at(first),
            DeliverPolicy::New => Origin::at(store.draft(of)?.last_seq() + 1),
            DeliverPolicy::ByStartSequence => Origin::at(config.opt_start_seq.max(first)),
            DeliverPolicy::ByStartTime => {
                Origin::at(store.first_since(of, config.opt_start_time.0.unwrap_or(0), &mut self.bisection)?)
            }
            // What is new comes, too, if the last message has been removed.
            DeliverPolicy::Last if config.filters().next().is_none() => Origin::at(stream.last_seq().max(first)),
            DeliverPolicy::Last => {
                self.next = Some(next);
                self.find_last(store, of, config)?;
                Origin::at(self.found.max().unwrap_or(next))
            }
            DeliverPolicy::LastPerSubject => {
                let note = |last| _ = last < next && self.found.insert(last);
                match stream.scan_last_messages(&mut self.scan, &Vec::from_iter(config.filters()), note) {
                    Scanned::All => {
                        // Some may have been replaced since their step.
                        let each = stream.live_among(&self.found);
                        return Some(Origin { each, from: next });
                    }
                    Scanned::Paused => self.next = Some(next),
                    // What fits into one step is taken at one moment.
                    Scanned::Stopped if self.next.is_none() => (self.scan, self.found) = Default::default(),
                    Scanned::Stopped => {}
                }
                store.wake_stream(of);
                return None;
            }
        })
    }

    fn find_last(&mut self, store: &mut StoreView<'_>, of: StreamId, config: &ConsumerConfig) -> Option<()> {
        let meter = WorkMeter::start();
        for filter in config.filters().skip(self.filters_done) {
            if meter.is_step_done() {
                store.wake_stream(of);
                return None;
            }
            match store.newest_match(of, filter.as_bytes(), &mut self.backwards) {
                // An older message must not pass for the last one.
                Search::Found(seq) | Search::Failed(ReadError::Damaged(seq)) => _ = self.found.insert(seq),
                Search::Nothing => {}
                Search::Later | Search::Failed(_) => return None,
            }
            (self.filters_done, self.backwards) = (self.filters_done + 1, Backwards::default());
        }
        Some(())
    }
}
