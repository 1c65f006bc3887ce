//! The streams and consumers of all shards.

use std::collections::HashSet;
use std::hash::Hash;

use super::keep_highest;
use crate::jetstream::api::answers::PeerInfo;
use crate::jetstream::cluster::Membership;
use crate::jetstream::report::{ConsumerSummary, JetStreamWant, LeaderlessStream, StreamSummary};
use crate::monitor::reporter::all_shards;
use crate::monitor::{ServiceReport, Source};

/// The streams with a replica here, and the consumers of those that are led here.
#[derive(Debug, Default)]
pub(in crate::monitor) struct Streams {
    /// Those in trouble first, then the largest.
    pub(in crate::monitor) streams: Vec<StreamRow>,
    /// Durable ones first, since only those get series; then the longest backlogs.
    pub(in crate::monitor) consumers: Vec<ConsumerSummary>,
    /// Of the whole cluster.
    pub(in crate::monitor) leaderless: Vec<LeaderlessStream>,
    /// The names of its servers; none outside of one.
    pub(in crate::monitor) servers: Vec<String>,
    /// This server extends the JetStream of a hub.
    pub(in crate::monitor) is_edge: bool,
    /// The counts and sums include those for which the lists have no room. This one is by [`State`].
    pub(in crate::monitor) stream_counts: [usize; State::ALL.len()],
    /// Streams that this server leads.
    pub(in crate::monitor) led_count: usize,
    pub(in crate::monitor) consumer_count: usize,
    pub(in crate::monitor) durable_count: usize,
    pub(in crate::monitor) messages: u64,
    pub(in crate::monitor) bytes: u64,
    /// Messages that consumers have yet to deliver.
    pub(in crate::monitor) pending: u64,
}

/// A stream, with the names of its servers.
#[derive(Debug)]
pub(in crate::monitor) struct StreamRow {
    pub(in crate::monitor) summary: StreamSummary,
    pub(in crate::monitor) state: State,
    /// Empty while there is none.
    pub(in crate::monitor) leader: String,
    /// The replicas on other servers. Only the leader knows how far they are.
    pub(in crate::monitor) peers: Vec<PeerInfo>,
}

/// How a stream is doing, as this server sees it. Worse ones are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::monitor) enum State {
    Ok,
    /// A replica on another server is offline or behind.
    Degraded,
    /// The replica here is behind.
    CatchingUp,
    /// It has no leader that reaches a majority.
    Leaderless,
}

impl State {
    pub(in crate::monitor) const ALL: [Self; 4] = [Self::Ok, Self::Degraded, Self::CatchingUp, Self::Leaderless];

    pub(in crate::monitor) fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Degraded => "degraded",
            Self::CatchingUp => "catching_up",
            Self::Leaderless => "leaderless",
        }
    }
}

impl Streams {
    /// `None` if a shard does not answer.
    pub(super) fn gather(source: &dyn Source) -> Option<Self> {
        let (mut all, mut membership, mut streams) = (Self::default(), Membership::default(), Vec::new());
        let mut resumed = None;
        while resumed.as_ref().is_none_or(|logs: &Vec<_>| !logs.is_empty()) {
            let mut shards = all_shards(source, JetStreamWant::Summaries(resumed).into()).ok()?;
            let mut more = Vec::new();
            for part in shards.iter_mut().filter_map(|shard| ServiceReport::take(shard)?.jetstream) {
                membership = part.cluster.map_or(membership, |cluster| cluster.membership);
                streams.extend(part.summaries.streams);
                all.consumers.extend(part.summaries.consumers);
                all.leaderless.extend(part.summaries.leaderless);
                more.extend(part.summaries.more);
            }
            resumed = Some(more);
        }
        keep_last(&mut streams, |it| (it.account.clone(), it.name.clone()));
        keep_last(&mut all.consumers, |it| (it.account.clone(), it.stream.name.clone(), it.name.clone()));
        let here = source.facts().server_name;
        for row in streams.into_iter().map(|summary| StreamRow::new(summary, &membership, &here)) {
            all.stream_counts[row.state as usize] += 1;
            all.led_count += usize::from(row.is_led_here());
            all.messages += row.summary.messages;
            all.bytes += row.summary.bytes;
            all.streams.push(row);
        }
        all.is_edge = source.facts().options.extending_remotes().next().is_some() && !membership.edges.is_empty();
        all.servers = membership.names.into_iter().map(|(_, name)| name).collect();
        all.consumer_count = all.consumers.len();
        all.durable_count = all.consumers.iter().filter(|consumer| consumer.config.is_durable()).count();
        all.pending = all.consumers.iter().map(|consumer| consumer.num_pending).sum();
        keep_highest(&mut all.streams, |row| (row.state, row.summary.bytes));
        keep_highest(&mut all.consumers, |it| {
            let is_in_trouble = it.queue.as_ref().is_some_and(|queue| queue.dead_letter_error.is_some());
            (it.config.is_durable(), is_in_trouble, it.num_pending + it.num_ack_pending)
        });
        Some(all)
    }

    pub(in crate::monitor) fn stream_count(&self) -> usize {
        self.stream_counts.iter().sum()
    }
}

/// Leaves one row of each name: what is deleted and made again between two pages is on both.
fn keep_last<T, N: Hash + Eq>(rows: &mut Vec<T>, name: impl Fn(&T) -> N) {
    let mut seen = HashSet::with_capacity(rows.len());
    rows.reverse();
    rows.retain(|row| seen.insert(name(row)));
    rows.reverse();
}

impl StreamRow {
    fn new(mut summary: StreamSummary, membership: &Membership, here: &str) -> Self {
        let Some(status) = summary.status.take() else {
            return Self { summary, state: State::Ok, leader: here.to_owned(), peers: Vec::new() };
        };
        let info = membership.cluster_info(&status, None);
        let is_led_here = summary.consumers.is_some();
        let state = if !status.has_quorum {
            State::Leaderless
        } else if !summary.is_current {
            State::CatchingUp
        } else if info.replicas.iter().any(|peer| peer.offline || is_led_here && !peer.current) {
            State::Degraded
        } else {
            State::Ok
        };
        Self { summary, state, leader: info.leader.to_owned(), peers: info.replicas }
    }

    pub(in crate::monitor) fn is_led_here(&self) -> bool {
        self.summary.consumers.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_later_of_two_namesakes_stays() {
        let mut rows = vec![("a", 1), ("b", 2), ("a", 3), ("c", 4)];
        keep_last(&mut rows, |row| row.0);
        assert_eq!(rows, [("b", 2), ("a", 3), ("c", 4)]);
    }
}
