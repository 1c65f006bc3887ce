//! Streams that are on this server, and that no server is known to serve. They may have changes, and cannot be captured.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::export::Listed;
use super::first_and_more;
use super::names::Folder;
use super::thread::Shared;
use super::writer::describe;

/// Enough for a start or an election. What lasts longer is up to the operator, such as an account that has lost JetStream.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Unserved {
    streams: HashMap<Folder, Standing>,
    /// Names one that has had no leader for a while.
    pub(super) failure: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// The archive has all of it from before `covered`.
    Awaited {
        covered: Instant,
        until: Instant,
    },
    LeftOut,
}

impl Unserved {
    /// Takes all streams of a listing. The archive has what they had before `covered`.
    pub(super) fn review<'a>(
        &mut self,
        shared: &Shared,
        all: impl Iterator<Item = (&'a Folder, &'a Listed)>,
        covered: Instant,
    ) {
        let (former, now) = (std::mem::take(&mut self.streams), Instant::now());
        let (mut leaderless, mut left_out) = (None, Vec::new());
        for (folder, listed) in all.filter(|(_, listed)| listed.is_unserved) {
            let standing = match former.get(folder) {
                _ if listed.has_lost_quorum => {
                    leaderless = Some(&listed.identity);
                    continue;
                }
                Some(Standing::Awaited { until, .. }) if *until <= now => {
                    left_out.push(&listed.identity);
                    Standing::LeftOut
                }
                Some(standing) => *standing,
                None => Standing::Awaited { covered, until: now + TIMEOUT },
            };
            self.streams.insert(folder.clone(), standing);
        }
        self.failure = leaderless.map(|stream| shared.note_failure(format!("{} has no leader", describe(stream))));
        if let Some(streams) = first_and_more(left_out.into_iter().map(describe)) {
            tracing::warn!("Backup: what is kept here and not served gets no further points: {streams}");
        }
    }

    pub(super) fn has(&self, folder: &Folder) -> bool {
        self.streams.contains_key(folder)
    }

    /// The earliest time of those that are awaited.
    pub(super) fn covered(&self) -> Option<Instant> {
        let covered = |standing: &Standing| match standing {
            Standing::Awaited { covered, .. } => Some(*covered),
            Standing::LeftOut => None,
        };
        self.streams.values().filter_map(covered).min()
    }

    pub(super) fn count_left_out(&self) -> usize {
        self.streams.values().filter(|standing| **standing == Standing::LeftOut).count()
    }
}
