//! A shard's part of tiering: it carries out the [tasks](TierTask) of that thread, and passes the reads of its stores on to it.

use std::task::Poll;

use super::exports::Services;
use crate::backup::Error;
use crate::backup::export::{Answer, Place};
use crate::backup::names::Protocol;
use crate::backup::tiering::{Led, Objects, ReadSender, Surveyed, TierTask};
use crate::base::clock::Clock;
use crate::config::queues::{Keep, Policies};
use crate::storage::shared::SharedLog;
use crate::storage::store::{ArchiveFault, Hold, ObjectBounds, Plan};

#[derive(Debug, Default)]
pub(super) struct Tiers {
    /// `None` until the thread, or the lack of one, is known.
    sender: Option<Option<ReadSender>>,
    /// They wait for a commit.
    plannings: Vec<Planning>,
    commits: Vec<(Place, Answer<bool>)>,
    /// The log says that a read has failed because no archive is open.
    has_complained: bool,
}

#[derive(Debug)]
struct Planning {
    place: Place,
    keep: Keep,
    bounds: ObjectBounds,
    random: u64,
    prefers_successor: bool,
    answer: Answer<Option<(Plan, Hold)>>,
}

impl Tiers {
    /// Whoever has asked may have given up, so no answer is sure to arrive.
    pub(super) fn take(&mut self, services: &mut Services<'_>, task: TierTask) {
        let (now, instance) = (services.now, services.instance);
        match task {
            TierTask::Attach(sender) => {
                (self.has_complained, self.sender) = (self.has_complained && sender.is_none(), Some(sender))
            }
            TierTask::Survey { after, policies, bounds, answer } => {
                let (places, next) = services.page(after);
                let _ = answer.send(Ok((
                    places.into_iter().filter_map(|place| survey(services, &policies, bounds, place)).collect(),
                    next,
                )));
            }
            // The stores of that task are closed.
            TierTask::Plan { place, .. }
            | TierTask::Commit(place, ..)
            | TierTask::Objects(place, _)
            | TierTask::Relocate(place, ..)
            | TierTask::ReadEnded(place, ..)
                if place.instance != instance => {}
            TierTask::Plan { place, keep, bounds, random, prefers_successor, answer } => {
                self.plannings.push(Planning { place, keep, bounds, random, prefers_successor, answer });
            }
            TierTask::Commit(place, folder, plan, answer) => {
                match services.logs[place.log].store.tiering().commit(now, place.of, folder, &plan) {
                    Ok(true) => self.commits.push((place, answer)),
                    outcome => _ = answer.send(outcome.map_err(|why| Error::Failed(why.to_owned()))),
                }
            }
            TierTask::Objects(place, answer) if !services.logs[place.log].store.tiering().decides(place.of) => {
                let _ = answer.send(Err(Error::Gone));
            }
            TierTask::Objects(place, answer) => {
                let SharedLog { store, groups, .. } = &services.logs[place.log];
                if let Some((first, last)) = store.stream(place.of).and_then(|it| Some(it.gap_in_tier()?.into_inner()))
                {
                    let why = format!(
                        "the store has lost the name of the object with messages {first} to {last}, so none is deleted"
                    );
                    return drop(answer.send(Err(Error::Failed(why))));
                }
                let tier = store.stream(place.of).and_then(|stream| stream.tier());
                let _ = answer.send(tier.ok_or(Error::Gone).map(|tier| Objects {
                    folder: tier.folder.clone(),
                    revision: tier.revision,
                    term: groups.term(place.of),
                    names: tier.objects.iter().map(|object| (object.revision, object.random)).collect(),
                }));
            }
            TierTask::Relocate(place, folder, revision, answer) => {
                let outcome = services.logs[place.log].store.tiering().relocate(now, place.of, folder, revision);
                let _ = answer.send(outcome.map_err(|why| Error::Failed(why.to_owned())));
            }
            TierTask::ReadEnded(place, id, outcome) => {
                services.logs[place.log].store.reader().archive_read_ended(now.tick(), id, outcome)
            }
        }
    }

    /// Comes before the stores have their turn. Returns whether a task still waits.
    #[inline]
    pub(super) fn go_on(&mut self, now: &Clock, logs: &mut [SharedLog]) -> bool {
        for (place, answer) in std::mem::take(&mut self.commits) {
            match logs[place.log].store.tiering().repeat(now, place.of) {
                Poll::Ready(()) => _ = answer.send(Ok(true)),
                Poll::Pending => self.commits.extend((!answer.is_closed()).then_some((place, answer))),
            }
        }
        for planning @ Planning { place, keep, bounds, random, prefers_successor, .. } in
            std::mem::take(&mut self.plannings)
        {
            let mut tiering = logs[place.log].store.tiering();
            match tiering.plan(now, place.of, keep, bounds, random, prefers_successor) {
                Poll::Ready(plan) => _ = planning.answer.send(Ok(plan)),
                Poll::Pending if tiering.lacks_format(now) => {
                    _ = planning.answer.send(Err(Error::Failed("the format of the store cannot be raised".to_owned())));
                }
                Poll::Pending => self.plannings.extend((!planning.answer.is_closed()).then_some(planning)),
            }
        }
        !self.plannings.is_empty() || !self.commits.is_empty()
    }

    /// Comes after the turn of a store. Returns whether that needs another one.
    #[inline]
    pub(super) fn pass_reads(
        &mut self,
        now: &Clock,
        instance: u64,
        log: usize,
        SharedLog { store, .. }: &mut SharedLog,
    ) -> bool {
        let Some(sender) = &self.sender else { return false };
        let reads = store.tiering().take_reads(now);
        let has_any = !reads.is_empty();
        for read in reads {
            if let Some(sender) = sender {
                sender.send(Place { instance, log, of: read.of }, read);
                continue;
            }
            if !std::mem::replace(&mut self.has_complained, true) {
                tracing::error!("{NO_ARCHIVE}");
            }
            store.reader().archive_read_ended(now.tick(), read.id, Err(ArchiveFault::Unavailable));
        }
        has_any
    }

    /// Does not wait for a read to fail, since a follower makes none until it has to lead.
    pub(super) fn warning(&self, logs: &[SharedLog]) -> Option<String> {
        let is_closed = matches!(self.sender, Some(None));
        (is_closed && logs.iter().any(|log| log.store.streams.has_archived())).then(|| NO_ARCHIVE.to_owned())
    }
}

const NO_ARCHIVE: &str =
    "Streams have messages in an archive, and none is open: it cannot be reached, or the block `tiering` is missing";

/// `None` for a stream that has neither a policy nor objects.
fn survey(
    services: &mut Services<'_>,
    policies: &Policies,
    bounds: ObjectBounds,
    place @ Place { log, of, .. }: Place,
) -> Option<Surveyed> {
    let identity = services.identify(place).map(|(protocol, identity, _)| (protocol, identity));
    let (named, suits) = match &identity {
        Some((Protocol::Streaming, identity)) => (policies.keep_of_channel(&identity.name), true),
        Some((Protocol::JetStream, identity)) => {
            let suits = services.jetstream().is_some_and(|jetstream| jetstream.suits_tiering(log, of));
            (policies.keep_of_stream(&identity.account, &identity.name), suits)
        }
        None => (Keep::default(), false),
    };
    let awaits_adoption = matches!(identity, Some((Protocol::JetStream, _)))
        && services.jetstream().is_some_and(|jetstream| jetstream.awaits_adoption(log, of));
    let store = &mut services.logs[log].store;
    let stream = store.stream(of).filter(|stream| !named.is_all() || stream.tier().is_some())?;
    let keep = if suits && stream.config().suits_tiering() { named } else { Keep::default() };
    let (folder, archived_bytes) = stream.tier().map(|tier| (tier.folder.path.clone(), tier.bytes)).unzip();
    let tiering = store.tiering();
    let led = tiering.decides(of).then(|| Led {
        keep,
        is_left_out: keep != named,
        is_due: tiering.is_due(services.now, of, keep, bounds),
        archived_bytes: archived_bytes.unwrap_or(0),
    });
    Some(Surveyed { place, identity, awaits_adoption, folder, led })
}
