//! An archive for tiering that delays, fails and loses answers, and each server's way to it.
//!
//! Leaders archive streams of all kinds here, since an update can give any limits to one that has objects.

use std::collections::BTreeMap;
use std::task::Poll;

use super::history::serial_of;
use super::world::Shared;
use super::{MS, SECOND};
use crate::base::clock::{Clock, Time};
use crate::config::queues::Keep;
use crate::storage::log::{Message, StreamId};
use crate::storage::store::{ArchiveFault, ArchiveRead, ArchivedRun, Got, Hold, ObjectBounds, Plan, Store};
use crate::storage::stream::{Tier, TierFolder};

/// Garbage stays for so long.
const RETENTION_NS: i64 = 2 * SECOND;
const RUN_MESSAGES: usize = 3;
const BOUNDS: ObjectBounds = ObjectBounds { bytes: 300 << 10, pause_ns: 0 };

pub(super) struct Archive {
    keep: Keep,
    latency_max: i64,
    pub(super) away_until: Time,
    /// Each with the time since when it is garbage.
    objects: BTreeMap<Name, (Vec<Kept>, Option<Time>)>,
    pub(super) commits: u64,
}

/// Folder, revision and random number.
type Name = (String, u64, u64);

/// Number and time; subject, headers and payload.
type Kept = (u64, Time, [Vec<u8>; 3]);

/// That of one process.
#[derive(Default)]
pub(super) struct Mover {
    /// Each with the time of its next step.
    uploads: BTreeMap<StreamId, (Time, Upload)>,
    reads: Vec<(Time, ArchiveRead)>,
}

enum Upload {
    Planning(u64),
    Reading(Box<(Plan, Hold)>, Vec<Kept>),
    Sending(Box<Plan>, Vec<Kept>),
    Pausing,
}

impl Archive {
    pub(super) fn new(rng: &mut fastrand::Rng) -> Self {
        let age_ns = (rng.u8(..3) == 0).then(|| rng.i64(0..800) * MS);
        let bytes = (age_ns.is_none() || rng.bool()).then(|| [0, 2_000, 200_000][rng.usize(..3)]);
        let latency_max = [MS, 30 * MS, 300 * MS][rng.usize(..3)];
        Self { keep: Keep { age_ns, bytes }, latency_max, away_until: 0, objects: BTreeMap::new(), commits: 0 }
    }

    /// The serial numbers of the messages in the objects of a stream.
    pub(super) fn serials<'a>(&'a self, tier: &'a Tier) -> impl Iterator<Item = u64> + 'a {
        let objects =
            tier.objects.iter().map(|it| &self.objects[&(tier.folder.path.clone(), it.revision, it.random)].0);
        objects.flatten().filter_map(|(.., [.., payload])| serial_of(payload))
    }

    fn read(&self, ArchiveRead { folder, object, seqs, .. }: &ArchiveRead) -> Result<Vec<ArchivedRun>, ArchiveFault> {
        let name = (folder.path.clone(), object.revision, object.random);
        let (messages, _) = self.objects.get(&name).ok_or(ArchiveFault::Gone(object.last_seq))?;
        let runs = messages
            .chunks(RUN_MESSAGES)
            .filter(|run| run[0].0 <= *seqs.end() && run[run.len() - 1].0 >= *seqs.start());
        fn message((seq, time, [subject, headers, payload]): &Kept) -> Message<'_> {
            Message { seq: *seq, time: *time, subject, headers, payload, ..Message::default() }
        }
        Ok(runs.map(|run| ArchivedRun::new(&Vec::from_iter(run.iter().map(message)))).collect())
    }

    /// Copies the objects of a stream to a new folder, and has the stream take that.
    fn relocate(&mut self, clock: &Clock, store: &mut Store, of: StreamId, path: String) {
        let Some(tier) = store.stream(of).and_then(|stream| stream.tier()) else { return };
        for object in &tier.objects {
            let name = |path: &String| (path.clone(), object.revision, object.random);
            // A former leader may list one that is gone.
            let Some((messages, _)) = self.objects.get(&name(&tier.folder.path)) else { return };
            self.objects.insert(name(&path), (messages.clone(), None));
        }
        let (folder, revision) = (TierFolder { path, ..TierFolder::default() }, tier.revision);
        let _ = store.tiering().relocate(clock, of, folder, revision);
    }

    /// As whoever takes itself for the leader does.
    fn collect(&mut self, now: Time, tier: &Tier) {
        self.objects.retain(|(path, revision, random), (_, since)| {
            let is_listed = tier.objects.iter().any(|it| (it.revision, it.random) == (*revision, *random));
            let is_garbage = *path == tier.folder.path && *revision <= tier.revision && !is_listed;
            !is_garbage || now < *since.get_or_insert(now) + RETENTION_NS
        });
    }
}

impl Mover {
    /// Comes before the groups end their turn. `led` are the streams with the numbers of their groups.
    pub(super) fn go_on(&mut self, clock: &Clock, store: &mut Store, shared: &mut Shared, led: &[(usize, StreamId)]) {
        let Shared { archive: Some(archive), rng, now, is_calm, .. } = shared else { return };
        let (now, is_away) = (*now, *now < archive.away_until && !*is_calm);
        for (_, read) in self.reads.extract_if(.., |(due, _)| *due <= now) {
            let fails = is_away || !*is_calm && rng.u8(..30) == 0;
            let outcome = if fails { Err(ArchiveFault::Unavailable) } else { archive.read(&read) };
            store.reader().archive_read_ended(clock.tick(), read.id, outcome);
        }
        for (_, of) in led.iter().filter(|(_, of)| store.tiering().is_due(clock, *of, archive.keep, BOUNDS)) {
            self.uploads.entry(*of).or_insert_with(|| (now, Upload::Planning(rng.u64(..))));
        }
        for (of, (due, upload)) in std::mem::take(&mut self.uploads) {
            if due <= now && !is_away && !*is_calm && rng.u8(..) == 0 {
                archive.relocate(clock, store, of, rng.u64(..).to_string());
            }
            let next = match upload {
                // A small cache keeps what was read only until the next turn.
                Upload::Planning(_) | Upload::Sending(..) | Upload::Pausing if now < due => (due, upload),
                Upload::Planning(random) => {
                    let _ = store.tiering().repeat(clock, of);
                    match store.tiering().plan(clock, of, archive.keep, BOUNDS, random, rng.bool()) {
                        Poll::Pending => (now + 5 * MS, upload),
                        Poll::Ready(Some(planned)) => {
                            (now + rng.i64(0..10 * MS), Upload::Reading(planned.into(), Vec::new()))
                        }
                        Poll::Ready(None) => (now + 200 * MS, Upload::Pausing),
                    }
                }
                Upload::Reading(mut planned, mut messages) => match take(store, &mut planned, &mut messages) {
                    Got::Later => (now + 5 * MS, Upload::Reading(planned, messages)),
                    Got::Nothing if !planned.0.is_void() => {
                        (now + rng.i64(0..archive.latency_max), Upload::Sending(planned.0.into(), messages))
                    }
                    _ => (now + 200 * MS, Upload::Pausing),
                },
                Upload::Sending(mut plan, messages) => {
                    // One that does not lead any more has a folder that no stream gets.
                    let path = || format!("{:?}", led.iter().find(|it| it.1 == of).map(|it| it.0));
                    let folder =
                        plan.folder.take().unwrap_or_else(|| TierFolder { path: path(), ..TierFolder::default() });
                    if !is_away {
                        archive
                            .objects
                            .insert((folder.path.clone(), plan.object.revision, plan.object.random), (messages, None));
                    }
                    let is_answered = !is_away && (*is_calm || rng.u8(..10) > 0);
                    archive.commits +=
                        u64::from(is_answered && store.tiering().commit(clock, of, folder, &plan) == Ok(true));
                    store
                        .stream(of)
                        .and_then(|stream| stream.tier())
                        .into_iter()
                        .for_each(|tier| archive.collect(now, tier));
                    (now + rng.i64(0..if is_answered { 20 * MS } else { 300 * MS }), Upload::Pausing)
                }
                Upload::Pausing if store.tiering().is_due(clock, of, archive.keep, BOUNDS) => {
                    (now, Upload::Planning(rng.u64(..)))
                }
                Upload::Pausing => continue,
            };
            self.uploads.insert(of, next);
        }
    }

    /// Comes after the turn of the store. Returns when there is more to do.
    pub(super) fn take_reads(&mut self, clock: &Clock, store: &mut Store, shared: &mut Shared) -> Option<Time> {
        let latency_max = if shared.is_calm { MS } else { shared.archive.as_ref()?.latency_max };
        let reads = store.tiering().take_reads(clock).into_iter();
        self.reads.extend(reads.map(|read| (shared.now + shared.rng.i64(0..latency_max), read)));
        self.uploads.values().map(|(due, _)| *due).chain(self.reads.iter().map(|(due, _)| *due)).min()
    }

    /// Answers all reads at once.
    pub(super) fn answer_reads(&mut self, clock: &Clock, store: &mut Store, archive: &Archive) {
        for read in self.reads.drain(..).map(|(_, read)| read).chain(store.tiering().take_reads(clock)) {
            store.reader().archive_read_ended(clock.tick(), read.id, archive.read(&read));
        }
    }
}

/// [`Got::Nothing`] when the object has all its messages.
fn take(store: &mut Store, (plan, hold): &mut (Plan, Hold), messages: &mut Vec<Kept>) -> Got {
    loop {
        let mut is_full = false;
        let got = store.reader().next_held(hold, |message| {
            is_full = !plan.take(message);
            let parts = [message.subject, message.headers, message.payload].map(<[u8]>::to_vec);
            messages.extend((!is_full).then_some((message.seq, message.time, parts)));
        });
        match got {
            Ok(Got::Message) if !is_full => {}
            Ok(Got::Message) | Err(_) => return Got::Nothing,
            Ok(other) => return other,
        }
    }
}
