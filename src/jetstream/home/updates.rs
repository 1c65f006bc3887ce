//! Updates of a stream that cannot be undone wait in its [backlog](super::backlog): interest retention would remove the messages
//! of a consumer that is yet to be created, and a seal would refuse what was sent before it.

use std::collections::{BTreeMap, BTreeSet};

use super::forwarding::FenceWait;
use super::{Asker, Context, Home};
use crate::base::clock::Tick;
use crate::base::subject;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::cluster::Overdue;
use crate::storage::log::Incarnation;

/// So many clients may wait for an update. Further ones are told to ask again, as after a timeout in a cluster.
const ASKERS_MAX: usize = 1024;
/// Of the subjects that a waiting update drops, each with those that it adds.
const COMPARED_BYTES_MAX: usize = 256 << 10;

/// Later updates take its place.
#[derive(Debug)]
pub(super) struct WaitingUpdate {
    config: StreamConfig,
    revision: Option<u64>,
    askers: Vec<Asker>,
}

/// Updates that have come by way of the meta group. What was sent before them may still be on a route, or between two leaders.
#[derive(Debug, Default)]
pub(super) struct HeldUpdates {
    /// `None` once the routes have passed the fence.
    waits: BTreeMap<Incarnation, Option<FenceWait>>,
    overdue: Overdue,
}

impl HeldUpdates {
    pub(super) fn has(&self, of: Incarnation) -> bool {
        self.waits.contains_key(&of)
    }

    pub(super) fn deadline(&self) -> Option<Tick> {
        self.waits.values().flatten().map(|wait| wait.deadline).min()
    }
}

impl Home {
    /// Gives a stream that is served another configuration, now or in its turn.
    pub(super) fn update(
        &mut self,
        context: &mut Context<'_>,
        of: Incarnation,
        config: StreamConfig,
        revision: Option<u64>,
    ) {
        let entry = &self.streams[&of];
        let account = entry.account.expect("it is served");
        let latest = entry.intake.update.as_ref().map_or(&*entry.config, |earlier| &earlier.config);
        let is_final = config.gets_interest_after(latest) || config.sealed && !latest.sealed;
        let is_behind = || revision.is_some() || !entry.intake.backlog.is_empty() || self.has_creations(of);
        if entry.intake.update.is_none() && !(is_final && is_behind()) {
            return self.reconfigure(context, account, of, config, revision);
        }
        // Other streams may have its former subjects from now on. All else was checked only as a whole, and waits as one.
        if let Some(subjects) = narrowed(&entry.config.subjects, &config.subjects) {
            let interim = StreamConfig { subjects, ..StreamConfig::clone(&entry.config) };
            self.reconfigure(context, account, of, interim, entry.revision);
        }
        let intake = &mut self.streams.get_mut(&of).expect("it was there a moment ago").intake;
        let askers = intake.update.take().map(|earlier| earlier.askers).unwrap_or_default();
        intake.update = Some(Box::new(WaitingUpdate { config, revision, askers }));
        if is_final && revision.is_some() {
            intake.backlog.put_consumers_first();
            self.leader.held_updates.waits.insert(of, Some(FenceWait::raise(context)));
        } else if is_final {
            self.queue_update(of);
        }
    }

    /// Queues the held updates that nothing earlier can follow any more.
    pub(super) fn release_updates(&mut self, context: &Context<'_>) {
        let (HeldUpdates { waits, overdue }, mut released) = (&mut self.leader.held_updates, Vec::new());
        waits.retain(|of, wait| {
            let entry = self.streams.get(of).filter(|entry| entry.intake.update.is_some());
            let Some(account) = entry.and_then(|entry| entry.account) else { return false };
            wait.take_if(|wait| wait.is_over(context, account, overdue));
            let is_held = wait.is_some() || self.forwarding.has(*of);
            released.extend((!is_held).then_some(*of));
            is_held
        });
        released.into_iter().for_each(|of| self.queue_update(of));
    }

    /// Whether a consumer of a stream waits for a scan or a read before it exists.
    pub(super) fn has_creations(&self, of: Incarnation) -> bool {
        self.leader.tasks.iter().chain(self.leader.scans.tasks()).any(|task| task.creates_consumer_of(of))
    }

    /// Answers a request to create or update a stream, once that is as it was asked for.
    pub(super) fn show(&mut self, context: &mut Context<'_>, asker: Asker, of: Incarnation) {
        let Some(update) = self.streams.get_mut(&of).and_then(|entry| entry.intake.update.as_mut()) else {
            return self.show_as_it_is(context, asker, of);
        };
        if update.askers.len() >= ASKERS_MAX {
            return self.leader.answers.refuse(context, &asker, &errors::UNAVAILABLE);
        }
        update.askers.push(asker);
    }

    fn take_update(&mut self, of: Incarnation) -> Option<WaitingUpdate> {
        self.streams.get_mut(&of)?.intake.update.take().map(|update| *update)
    }

    /// Applies the update that waits, if any.
    pub(super) fn apply_update(&mut self, context: &mut Context<'_>, of: Incarnation) {
        let Some(WaitingUpdate { config, revision, askers }) = self.take_update(of) else { return };
        let account = self.streams[&of].account.expect("no update waits on a stream that is not served");
        self.reconfigure(context, account, of, config, revision);
        askers.into_iter().for_each(|asker| self.show_as_it_is(context, asker, of));
    }

    /// Drops it instead. In a cluster it is recorded, so the stream's next leader applies it and answers.
    pub(super) fn drop_update(&mut self, context: &mut Context<'_>, of: Incarnation, error: &ApiError) {
        let update = self.take_update(of).filter(|update| update.revision.is_none());
        update.iter().flat_map(|it| &it.askers).for_each(|asker| self.leader.answers.refuse(context, asker, error));
    }
}

/// What both lists of subjects match; `None` if the `old` one can stay, or comparing them would hold the core.
fn narrowed(old: &[String], new: &[String]) -> Option<Vec<String>> {
    let [old, new] = [old, new].map(BTreeSet::from_iter);
    let (dropped, added) = (Vec::from_iter(old.difference(&new)), Vec::from_iter(new.difference(&old)));
    let pairs = dropped.iter().flat_map(|one| added.iter().map(move |other| (one.as_bytes(), other.as_bytes())));
    let cost =
        pairs.clone().try_fold(COMPARED_BYTES_MAX, |left, (one, other)| left.checked_sub(one.len() + other.len()));
    let common = pairs.filter_map(|(one, other)| String::from_utf8(subject::intersection(one, other)?).ok());
    (cost.is_some() && !dropped.is_empty()).then(|| old.intersection(&new).copied().cloned().chain(common).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_keeps_only_what_it_has_before_and_after() {
        let list = |text: &str| Vec::from_iter(text.split(' ').map(str::to_owned));
        assert_eq!(narrowed(&list("a"), &list("b a")), None);
        assert_eq!(narrowed(&list("a b c.* d.e.>"), &list("a x *.y d.e.f")), Some(list("a c.y d.e.f")));
    }
}
