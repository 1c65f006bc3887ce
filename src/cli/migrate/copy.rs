//! Brings the copy of one stream up to date, and compares it with its origin.
//!
//! A copy gets every message that its origin has when it is read, and loses only those that the origin has lost. So up
//! to its last number it has all that the origin has, and if both count the same there, they are the same.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use super::plan::StreamPlan;
use super::settings::staged;
use super::upload::{self, Archive};
use super::{Migration, say};
use crate::cli::remote::api::{StoredMessage, StreamInfo, StreamState};
use crate::cli::remote::client::Client;
use crate::cli::remote::error::Result;
use crate::cli::remote::reader::Reader;
use crate::cli::store_tool::describe::count;
use crate::jetstream::api::archive::STATE;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::feed::{self, Bounds};
use crate::wire::headers::header_value;

/// Leat lists no more deleted messages than this.
const LISTED_MAX: u64 = 1_000_000;
/// About so many numbers are listed in the time that it takes to read one message.
const LISTED_PER_READ: u64 = 100;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// A stream on its way.
pub(super) struct Transfer<'a> {
    pub(super) origin: &'a Client,
    pub(super) target: &'a Client,
    pub(super) plan: &'a StreamPlan,
    /// What the subjects of its archives begin with.
    pub(super) feed: String,
    /// The messages up to this number have been compared.
    pub(super) compared_seq: u64,
    compared: u64,
    /// Messages that are later in the copy: there, no message is older than the one before it.
    postdated: u64,
    /// When progress was last shown.
    shown: Instant,
}

/// Both sides after a copy has been brought up to date.
pub(super) struct Round {
    pub(super) origin: StreamInfo,
    pub(super) copy: StreamState,
    /// The origin had given no further numbers.
    pub(super) is_quiet: bool,
}

impl<'a> Transfer<'a> {
    pub(super) fn new(migration: &'a Migration<'_>, plan: &'a StreamPlan) -> Self {
        let (Migration { origin, target, .. }, feed) = (migration, feed::subject(&plan.name, &plan.origin.token()));
        Self { origin, target, plan, feed, compared_seq: 0, compared: 0, postdated: 0, shown: Instant::now() }
    }

    /// Copies and compares what the origin has now, and says so.
    pub(super) async fn copy_all(&mut self) -> Result<()> {
        let StreamPlan { name, origin, config, .. } = self.plan;
        self.shown = Instant::now();
        upload::create(self.target, &staged(config, &origin.token()), origin.created).await?;
        self.catch_up().await?;
        say(format_args!("{name}: copied and compared {}", count(self.compared, "message")));
        if self.postdated > 0 {
            let messages = count(self.postdated, "message");
            say(format_args!("{name}: {messages} got the time of an earlier one, since the origin's clock went back"));
        }
        Ok(())
    }

    /// Copies and compares what is new, and removes what the origin has removed.
    pub(super) async fn catch_up(&mut self) -> Result<Round> {
        let name = &self.plan.name;
        let (mut origin, copy) = tokio::try_join!(self.origin.stream(name), self.target.stream(name))?;
        self.follow_settings(&origin, &copy).await?;
        let (mut copy, last_seq) = (copy.state, origin.state.last_seq);
        if copy.last_seq > last_seq {
            return Err(differs(format_args!("it ends at {}, and its origin at {last_seq}", copy.last_seq)));
        }
        let is_quiet = copy.last_seq == last_seq;
        if !is_quiet || copy.first_seq < origin.state.first_seq {
            self.copy_messages(copy.last_seq, &origin.state).await?;
            copy = self.target.stream(name).await?.state;
        }
        let (gaps, messages) = (origin.state.num_deleted, origin.state.messages);
        if copy.messages > messages {
            if gaps <= LISTED_MAX.min(messages.saturating_mul(LISTED_PER_READ)) {
                let later = self.remove_listed(last_seq).await?;
                if later.last_seq == last_seq {
                    origin.state = later;
                }
            } else {
                self.compare(1..=last_seq).await?;
            }
            copy = self.target.stream(name).await?.state;
        }
        self.compare(self.compared_seq + 1..=last_seq).await?;
        Ok(Round { origin, copy, is_quiet })
    }

    /// Checks that both streams are still those of the plan, and gives the copy what has been changed at the origin.
    async fn follow_settings(&self, origin: &StreamInfo, copy: &StreamInfo) -> Result<()> {
        let token = origin.token();
        if token != self.plan.origin.token() {
            return Err(differs(format_args!("its origin has been created again")));
        }
        if copy.copied_token() != Some(&token) {
            return Err("somebody else has changed the copy in Leat".into());
        }
        let wanted = staged(&origin.promoted(self.plan.config.num_replicas)?, &token);
        let present = StreamConfig::deserialize(&copy.config).map_err(|error| error.to_string())?;
        if wanted.clone().checked(None).is_ok_and(|wanted| wanted.says_the_same(&present)) {
            return Ok(());
        }
        self.target.update_stream(&self.plan.name, &json!(wanted)).await
    }

    async fn copy_messages(&mut self, after_seq: u64, origin: &StreamState) -> Result<()> {
        let StreamState { first_seq, last_seq, last_ts, .. } = *origin;
        let mut reader = Reader::new(self.origin, &self.plan.name, first_seq.max(after_seq + 1)..=last_seq);
        let (mut ready, mut is_done) = (Archive::new(), false);
        while !is_done {
            let (mut next, mut seq) = (Archive::new(), after_seq);
            let read = async {
                while !next.is_full() {
                    let Some(message) = reader.take().await? else { return Ok(true) };
                    next.add_message(&message);
                    seq = message.seq;
                }
                Ok(false)
            };
            (is_done, ()) = tokio::try_join!(read, ready.send(self.target, &self.feed))?;
            ready = next;
            self.show_progress("copying", seq, first_seq..=last_seq);
        }
        ready.add_document(STATE, &Bounds { first_seq, last_seq, last_time: last_ts.0.unwrap_or(0).max(0) });
        ready.send(self.target, &self.feed).await
    }

    /// Removes the messages up to `last_seq` that the origin lists as deleted, and returns its state at that moment.
    async fn remove_listed(&self, last_seq: u64) -> Result<StreamState> {
        let name = &self.plan.name;
        let (origin, copy) = tokio::try_join!(self.origin.detailed_state(name), self.target.detailed_state(name))?;
        let mut archive = Archive::new();
        archive.add_document(STATE, &Bounds { first_seq: origin.first_seq, last_seq, last_time: 0 });
        let is_in_copy = |seq: &&u64| **seq <= last_seq && copy.deleted.binary_search(seq).is_err();
        for seq in origin.deleted.iter().filter(is_in_copy) {
            archive.add_removal(*seq);
            if archive.is_full() {
                archive.send(self.target, &self.feed).await?;
            }
        }
        archive.send(self.target, &self.feed).await?;
        Ok(origin)
    }

    /// Reads both sides. Removes from the copy what the origin has no more, and fails at any other difference.
    async fn compare(&mut self, seqs: RangeInclusive<u64>) -> Result<()> {
        let [mut origin, mut copy] =
            [self.origin, self.target].map(|side| Reader::new(side, &self.plan.name, seqs.clone()));
        let mut removals = Archive::new();
        loop {
            let (expected, found) = tokio::try_join!(origin.peek(), copy.peek())?;
            let Some(seq) = expected.iter().chain(&found).map(|message| message.seq).min() else { break };
            let (expected, found) = (expected.filter(|it| it.seq == seq), found.filter(|it| it.seq == seq));
            match (expected, found) {
                (Some(expected), Some(found)) => self.check(expected, found)?,
                (None, _) => removals.add_removal(seq),
                // Each side lets it expire by its own clock.
                (Some(expected), None) if header_value(&expected.headers, "Nats-TTL").is_some() => {}
                (Some(_), None) => return Err(differs(format_args!("it lacks message {seq}"))),
            }
            for (was_there, reader) in [(expected.is_some(), &mut origin), (found.is_some(), &mut copy)] {
                if was_there {
                    reader.take().await?;
                }
            }
            if removals.is_full() {
                removals.send(self.target, &self.feed).await?;
            }
            self.show_progress("comparing", seq, seqs.clone());
        }
        self.compared_seq = self.compared_seq.max(*seqs.end());
        removals.send(self.target, &self.feed).await
    }

    fn check(&mut self, expected: &StoredMessage, found: &StoredMessage) -> Result<()> {
        let parts = [
            ("subject", expected.subject == found.subject),
            ("headers", expected.headers == found.headers),
            ("payload", expected.payload == found.payload),
            ("time", expected.time.0 <= found.time.0),
        ];
        if let Some((part, _)) = parts.into_iter().find(|(_, is_same)| !is_same) {
            return Err(differs(format_args!("in the {part} of message {}", found.seq)));
        }
        if found.seq > self.compared_seq {
            self.compared += 1;
            self.postdated += u64::from(expected.time != found.time);
        }
        Ok(())
    }

    fn show_progress(&mut self, work: &str, seq: u64, seqs: RangeInclusive<u64>) {
        if self.shown.elapsed() >= PROGRESS_INTERVAL {
            self.shown = Instant::now();
            let (first, last) = seqs.into_inner();
            let percent = 100 * u128::from(seq.saturating_sub(first)) / u128::from(last.saturating_sub(first).max(1));
            say(format_args!("{}: {work} number {seq} of {last} ({percent} %)", self.plan.name));
        }
    }
}

pub(super) fn differs(how: std::fmt::Arguments<'_>) -> crate::cli::remote::error::Error {
    format!("the copy differs: {how}. Delete the stream in Leat, and copy it again").into()
}
