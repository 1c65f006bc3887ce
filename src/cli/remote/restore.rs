//! Sends the data of a snapshot to Leat.

use std::collections::VecDeque;
use std::time::Duration;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::client::{Asked, Client};
use super::error::{Cause, Error, Result};
use crate::jetstream::api::errors::{CANCELLED, STREAM_NAME_IN_USE};
use crate::wire::client::OwnedMessage;
use crate::wire::s2;

/// The first chunks of four restores pass a link of 32 kbit/s well before Leat gives the last one up.
const FIRST_WINDOW_BYTES: usize = 2 << 10;
const CHUNK_BYTES_MAX: usize = 256 << 10;
/// What is sent ahead of the answers, so that a distant server need not wait for the next chunk.
const WINDOW_BYTES_MAX: usize = 2 << 20;
/// A window has at least so many chunks, so that some are under way while the answer to one is.
const WINDOW_CHUNKS: usize = 4;
/// What a shorter chunk counts as. The server takes only so many of them.
const COUNTED_BYTES_MIN: usize = 1 << 10;
/// The window shrinks if an answer takes so much longer than the quickest. Restores share a connection, and Leat gives up one that is
/// silent for five seconds.
const DELAY_MAX: Duration = Duration::from_millis(500);
/// What the way behind the server of the login may add to a PING on the idle link. A quickest answer that takes longer has waited behind
/// the chunks of others.
const DETOUR_MAX: Duration = Duration::from_millis(1500);
/// A server of a cluster can end without a word to the client. While an answer is overdue, a probe finds that out so often.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The error code of a restore whose name is taken.
const RESTORING: u16 = 10130;

/// A restore that Leat has begun.
pub(crate) struct Restore<'a> {
    target: &'a Client,
    call: String,
    subject: String,
    /// The oldest first.
    unanswered: VecDeque<Chunk<'a>>,
    unanswered_bytes: usize,
    window_bytes: usize,
    answered_at: Instant,
    quickest_answer: Duration,
}

struct Chunk<'a> {
    asked: Asked<'a>,
    /// What it takes of the window. A probe takes nothing, or on a slow link one would always be in the way.
    bytes: usize,
    sent_at: Instant,
}

#[derive(Deserialize)]
struct Begun {
    deliver_subject: String,
}

impl<'a> Restore<'a> {
    pub(crate) async fn begin(
        target: &'a Client,
        name: &str,
        config: &impl Serialize,
        limit: Duration,
    ) -> Result<Self> {
        let call = format!("STREAM.RESTORE.{name}");
        match target.call_once::<Begun>(&call, &json!({ "config": config, "state": {} }), limit).await {
            // A restore that was interrupted keeps the name for some seconds.
            Err(error) if [STREAM_NAME_IN_USE.err_code, RESTORING].map(Cause::Refused).contains(&error.cause) => {
                Err(Error::unavailable(error.text))
            }
            outcome => {
                let (subject, unanswered, answered_at) = (outcome?.deliver_subject, VecDeque::new(), Instant::now());
                let (window_bytes, quickest_answer) = (FIRST_WINDOW_BYTES, target.shortest_round_trip() + DETOUR_MAX);
                Ok(Self {
                    target,
                    call,
                    subject,
                    unanswered,
                    unanswered_bytes: 0,
                    window_bytes,
                    answered_at,
                    quickest_answer,
                })
            }
        }
    }

    /// A failure may be that of earlier bytes.
    pub(crate) async fn send(&mut self, mut rest: &[u8], limit: Duration) -> Result<()> {
        while !rest.is_empty() {
            let share = (self.window_bytes / WINDOW_CHUNKS).max(COUNTED_BYTES_MIN);
            let length_max = chunk_bytes(self.target).min(share).min(rest.len());
            let left_bytes_max = self.window_bytes.saturating_sub(length_max.max(COUNTED_BYTES_MIN));
            let (length, bytes) = if self.await_answers(left_bytes_max, limit).await? {
                // The answers have changed the window.
                let room = self.window_bytes.saturating_sub(self.unanswered_bytes).max(COUNTED_BYTES_MIN);
                (room.min(length_max), room.min(length_max).max(COUNTED_BYTES_MIN))
            } else {
                // Within a frame, the only probe that does no harm is the next byte.
                (1, 0)
            };
            self.send_chunk(&rest[..length], bytes, limit).await?;
            rest = &rest[length..];
        }
        Ok(())
    }

    /// Waits until Leat has taken all that was sent, which has to end with a frame.
    pub(crate) async fn flush(&mut self, limit: Duration) -> Result<()> {
        while !self.await_answers(0, limit).await? {
            self.send_chunk(s2::IDENTIFIER, 0, limit).await?;
        }
        Ok(())
    }

    pub(crate) async fn end(mut self, limit: Duration) -> Result<()> {
        self.flush(limit).await?;
        let answer = self.target.request(&self.subject, "", b"", limit).await;
        self.check(&answer.map_err(|error| self.explain(error))?.payload)
    }

    /// Frees the name at once. If this does not arrive, Leat does so by itself.
    pub(crate) async fn cancel(self) {
        self.target.publish(&OwnedMessage { subject: self.subject.into(), ..OwnedMessage::default() }).await;
        let _ = self.target.flush().await;
    }

    async fn send_chunk(&mut self, chunk: &[u8], bytes: usize, limit: Duration) -> Result<()> {
        let sent_at = Instant::now();
        let asked = self.target.ask(self.subject.as_bytes(), b"", chunk, sent_at + limit).await?;
        self.unanswered.push_back(Chunk { asked, bytes, sent_at });
        self.unanswered_bytes += bytes;
        Ok(())
    }

    /// Returns `false` if a probe is due first.
    async fn await_answers(&mut self, left_bytes_max: usize, limit: Duration) -> Result<bool> {
        while self.unanswered_bytes > left_bytes_max {
            let oldest = self.unanswered.front_mut().expect("its bytes are counted");
            let (bytes, sent_at) = (oldest.bytes, oldest.sent_at);
            let deadline = sent_at.max(self.answered_at) + limit;
            let Ok(answer) = timeout(PROBE_INTERVAL, oldest.asked.answer(deadline)).await else {
                // Answers come in order.
                if self.unanswered.iter().any(|chunk| chunk.asked.is_answered()) {
                    return Err(Error::unavailable(format!("{} has lost a part of the data", self.target.side())));
                }
                return Ok(false);
            };
            self.unanswered.pop_front();
            (self.unanswered_bytes, self.answered_at) = (self.unanswered_bytes - bytes, Instant::now());
            let answer = answer.map_err(|error| self.explain(error))?.payload;
            let taken = self.answered_at - sent_at;
            self.quickest_answer = self.quickest_answer.min(taken);
            let is_quick = taken < self.quickest_answer + DELAY_MAX;
            // A window of answers doubles it, or halves it.
            self.window_bytes = if is_quick {
                WINDOW_BYTES_MAX.min(self.window_bytes + bytes)
            } else {
                self.window_bytes.saturating_sub(bytes / 2)
            };
            if !answer.is_empty() {
                self.check(&answer)?;
            }
        }
        Ok(true)
    }

    fn explain(&self, error: Error) -> Error {
        if error.cause != Cause::NoResponders {
            return error;
        }
        let why = "it has restarted, or has got no data for five seconds";
        Error { text: format!("{} has given the restore up: {why}", self.target.side()), ..error }
    }

    fn check(&self, answer: &[u8]) -> Result<()> {
        match self.target.read_answer::<IgnoredAny>(&self.call, answer) {
            // All failures of a restore have one code.
            Err(error) if error.text.ends_with(CANCELLED) => Err(Error { cause: Cause::Cancelled, ..error }),
            outcome => outcome.map(drop),
        }
    }
}

pub(crate) fn chunk_bytes(target: &Client) -> usize {
    target.info().max_payload.clamp(1, CHUNK_BYTES_MAX)
}
