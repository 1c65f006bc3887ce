//! Updates of a stream that cannot be undone wait in its [backlog](super::backlog): interest retention would remove the messages
//! of a consumer that is yet to be created, and a seal would refuse what was sent before it.

use super::{Asker, Context, Home, Task};
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::errors::{self, ApiError};
use crate::storage::log::Incarnation;

/// So many clients may wait for an update. Further ones are told to ask again, as after a timeout in a cluster.
const ASKERS_MAX: usize = 1024;

/// Later updates take its place.
#[derive(Debug)]
pub(super) struct WaitingUpdate {
    config: StreamConfig,
    revision: Option<u64>,
    askers: Vec<Asker>,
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
        if entry.intake.update.is_none() && !(is_final && (!entry.intake.backlog.is_empty() || self.has_creations(of)))
        {
            return self.reconfigure(context, account, of, config, revision);
        }
        // Other streams may have its former subjects from now on. The new ones were checked only with the rest of the update.
        if config.subjects != entry.config.subjects {
            let interim =
                StreamConfig { retention: entry.config.retention, sealed: entry.config.sealed, ..config.clone() };
            self.reconfigure(context, account, of, interim, entry.revision);
        }
        let waiting = &mut self.streams.get_mut(&of).expect("it was there a moment ago").intake.update;
        let askers = waiting.take().map(|earlier| earlier.askers).unwrap_or_default();
        *waiting = Some(Box::new(WaitingUpdate { config, revision, askers }));
        if is_final {
            self.queue_update(of);
        }
    }

    /// Whether a consumer of a stream waits for a scan or a read before it exists.
    pub(super) fn has_creations(&self, of: Incarnation) -> bool {
        let mut tasks = self.leader.tasks.iter().chain(self.leader.scans.tasks());
        tasks.any(|task| matches!(task, Task::CreateConsumer(creation) if creation.of == of))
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
