//! Reads the messages of a stream in order, by getting each one.
//!
//! A consumer would be faster. But it takes messages off a work queue or an interest stream, counts against limits, and
//! has to be cleaned up, while a get changes nothing.
//!
//! A get answers with the first message from a number on. Many are under way at once, each in its own *lane* of numbers,
//! and lanes grow with the gaps between messages. So a bucket takes time for its keys, and none for its revisions.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::api::StoredMessage;
use super::client::Client;
use super::error::{Error, Result, retry};

/// Gets under way. nats-server drops requests when 10,000 wait.
const LANES_MAX: u64 = 512;
/// What their answers should not exceed, by the largest recent message.
const WINDOW_BYTES: usize = 4 << 20;
/// No failure lowers [`Reader::lanes_max`] below this. So many messages of 1 MiB fit into a server's buffer for a client.
const LANES_SAFE: u64 = 32;
/// Gets in one lane before the lanes are laid out again. Few lanes have so many messages by chance.
const WAVES: usize = 12;
/// Fewer are under way if their answers take so much longer than a PING on the idle link.
const SLOW: Duration = Duration::from_millis(500);

pub(crate) struct Reader<'a> {
    client: &'a Client,
    stream: &'a str,
    /// All messages before this number have been read.
    next_seq: u64,
    last_seq: u64,
    lanes: u64,
    /// Large messages after small ones may be more than a server buffers, which then closes the connection.
    lanes_max: u64,
    /// Numbers in a lane.
    width: u64,
    ready: VecDeque<StoredMessage>,
}

/// The numbers from `start` to before `next` have been read.
struct Lane {
    start: u64,
    next: u64,
    end: u64,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(client: &'a Client, stream: &'a str, seqs: RangeInclusive<u64>) -> Self {
        let (next_seq, last_seq) = (1.max(*seqs.start()), (u64::MAX - 1).min(*seqs.end()));
        Self {
            client,
            stream,
            next_seq,
            last_seq,
            lanes: LANES_SAFE,
            lanes_max: LANES_MAX,
            width: 1,
            ready: VecDeque::new(),
        }
    }

    /// The next message, the same until it is taken.
    pub(crate) async fn peek(&mut self) -> Result<Option<&StoredMessage>> {
        while self.ready.is_empty() && self.next_seq <= self.last_seq {
            retry(async |limit| self.read_more(limit).await.inspect_err(|_| self.slow_down())).await?;
        }
        Ok(self.ready.front())
    }

    pub(crate) async fn take(&mut self) -> Result<Option<StoredMessage>> {
        self.peek().await?;
        Ok(self.ready.pop_front())
    }

    fn slow_down(&mut self) {
        if self.lanes > LANES_SAFE {
            self.lanes_max = LANES_SAFE.max(self.lanes / 4);
        }
        self.lanes = 1;
    }

    /// nats-server also answers that there is no message when it cannot read, as while it shuts down.
    async fn confirm_end(&self, seq: u64, limit: Duration) -> Result<()> {
        self.client.stream(self.stream).await?;
        match self.client.message_from(self.stream, seq, limit).await?.filter(|found| found.seq <= self.last_seq) {
            Some(found) => {
                Err(Error::unavailable(format!("{}: message {} is not always there", self.client.side(), found.seq)))
            }
            None => Ok(()),
        }
    }

    async fn read_more(&mut self, limit: Duration) -> Result<()> {
        let starts = (0..self.lanes).map(|nth| self.next_seq.saturating_add(nth.saturating_mul(self.width)));
        let lane =
            |start: u64| Lane { start, next: start, end: self.last_seq.min(start.saturating_add(self.width - 1)) };
        let mut lanes: Vec<Lane> = starts.take_while(|start| *start <= self.last_seq).map(lane).collect();
        let (mut found, mut bytes, mut slowest, mut end) = (BTreeMap::new(), 0, Duration::ZERO, None);
        for _ in 0..WAVES {
            let (begun, open) = (Instant::now(), lanes.iter_mut().filter(|lane| lane.next <= lane.end));
            let gets = open.map(async |lane| (self.client.message_from(self.stream, lane.next, limit).await, lane));
            for (got, lane) in join_all(gets).await {
                let got = got?;
                if got.is_none() {
                    end = Some(lane.next.min(end.unwrap_or(u64::MAX)));
                }
                let message = got.filter(|message| message.seq <= self.last_seq);
                bytes += message.as_ref().map_or(0, body_bytes);
                if message.as_ref().is_some_and(|message| message.seq < lane.next) {
                    return Err(format!("{}: a get has answered with an earlier message", self.client.side()).into());
                }
                lane.next = message.as_ref().map_or(self.last_seq, |message| message.seq) + 1;
                found.extend(message.map(|message| (message.seq, message)));
            }
            slowest = slowest.max(begun.elapsed());
            if bytes > WAVES * WINDOW_BYTES {
                break;
            }
        }
        if let Some(seq) = end {
            self.confirm_end(seq, limit).await?;
        }
        // What lies beyond a lane that is not finished is read again.
        let reach = |next: u64, lane: &Lane| if lane.start <= next { next.max(lane.next) } else { next };
        let next_seq = lanes.iter().fold(self.next_seq, reach);
        self.ready.extend(found.into_values().take_while(|message| message.seq < next_seq));

        let spacing = (next_seq - self.next_seq) / self.ready.len().max(1) as u64;
        self.width = if spacing > 1 { spacing.saturating_mul(2) } else { 1 };
        let largest = self.ready.iter().map(body_bytes).max();
        let is_slow = slowest > self.client.shortest_round_trip() + SLOW;
        let lanes = if is_slow { self.lanes / 2 } else { self.lanes * 4 };
        self.lanes = lanes.min((WINDOW_BYTES / largest.unwrap_or(0).max(1)) as u64).clamp(1, self.lanes_max);
        self.next_seq = next_seq;
        Ok(())
    }
}

fn body_bytes(message: &StoredMessage) -> usize {
    message.headers.len() + message.payload.len()
}
