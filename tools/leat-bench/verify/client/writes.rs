//! Requests that add or remove messages.

use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use leat::verify::{Answer, BatchPart, Filter, OpId, Publish, Request, Time};
use serde_json::json;

use super::{Client, outcome_of};
use crate::connection::{Inbox, TIMEOUT};
use crate::failure::{Failure, Outcome};

/// Longest wait for a write that the kernel may not count, as on a tmpfs.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// A publish that has been queued, and whose answer has not been read.
pub(in crate::verify) struct Sent {
    /// The operations that the answer is for: one, or the parts of a batch.
    ops: Vec<OpId>,
    /// The publish of the (last) message: an earlier operation if it is sent again.
    publish: OpId,
    time: Time,
    inbox: Inbox,
}

impl Sent {
    /// The operation of the (last) message.
    pub(in crate::verify) fn op(&self) -> OpId {
        self.ops[self.ops.len() - 1]
    }
}

impl Client {
    /// Publishes and waits for the answer.
    pub(in crate::verify) async fn publish(&mut self, publish: Publish) -> Outcome<Answer> {
        let sent = self.send(publish);
        self.answer(&sent).await
    }

    /// Queues a publish.
    pub(in crate::verify) fn send(&mut self, publish: Publish) -> Sent {
        let op = self.begin(Request::Publish(publish));
        self.send_message(op, vec![op])
    }

    /// Queues a message with an id once more.
    pub(in crate::verify) fn resend(&mut self, publish: OpId) -> Sent {
        let op = self.begin(Request::Resend(publish));
        self.send_message(publish, vec![op])
    }

    /// Sends an atomic batch, and queues its last message, which commits it, when the server has read the others.
    pub(in crate::verify) async fn send_batch(&mut self, parts: &[Publish]) -> Outcome<Sent> {
        let count = parts.len();
        let part = |(index, part): (usize, &Publish)| Publish { batch: Some(BatchPart { index, count }), ..*part };
        let ops: Vec<OpId> = parts.iter().enumerate().map(|one| self.begin(Request::Publish(part(one)))).collect();
        let (&commit, others) = ops.split_last().expect("a batch has messages");
        for op in others {
            self.queue(*op, None);
        }
        self.connection().flush().await?;
        Ok(self.send_message(commit, ops))
    }

    /// Sends what is queued, and fires an ambush when the server has written a part of so many bytes to its files.
    pub(in crate::verify) async fn kill_while_writing(&mut self, bytes: usize) -> Outcome<()> {
        let target = Rc::clone(&self.stream.target);
        let enough = target.written_bytes() + self.rng.u64(1..=bytes as u64 * 2 / 3 + 1);
        self.connection().write().await?;
        let begin = Instant::now();
        // Timers count whole milliseconds, which is about as long as a write may take.
        while target.written_bytes() < enough && begin.elapsed() < WRITE_TIMEOUT {
            tokio::task::yield_now().await;
        }
        target.kill();
        Ok(())
    }

    /// Waits for the answer to one publish.
    pub(in crate::verify) async fn answer(&mut self, sent: &Sent) -> Outcome<Answer> {
        let message = self.connection().receive(&sent.inbox, TIMEOUT).await?.ok_or_else(no_answer)?;
        let answer = outcome_of(&message.json()?)?;
        self.record(sent, &answer);
        Ok(answer)
    }

    /// Waits for the answers to several publishes, in whatever order they come.
    pub(in crate::verify) async fn answers(&mut self, sent: &[Sent]) -> Outcome<()> {
        let mut open: HashMap<u64, &Sent> = sent.iter().map(|sent| (sent.inbox.number, sent)).collect();
        while !open.is_empty() {
            let message = self.connection().receive_any(TIMEOUT).await?.ok_or_else(no_answer)?;
            if let Some(sent) = open.remove(&message.inbox) {
                self.record(sent, &outcome_of(&message.json()?)?);
            }
        }
        Ok(())
    }

    /// Purges one subject or all, below a number or entirely.
    pub(in crate::verify) async fn purge(&mut self, filter: Filter, below: Option<u64>) -> Outcome<()> {
        let mut body = json!({});
        if filter != Filter::All {
            body["filter"] = self.stream.pattern(&filter).into();
        }
        if let Some(seq) = below {
            assert!(seq > 1, "the API takes a purge below {seq} for one of everything");
            body["seq"] = seq.into();
        }
        let request = Request::Remove { filter, seqs: 0..below.unwrap_or(u64::MAX) };
        self.change(request, &format!("STREAM.PURGE.{}", self.stream.name), &body).await.map(drop)
    }

    /// Deletes one message.
    pub(in crate::verify) async fn delete(&mut self, seq: u64) -> Outcome<()> {
        let request = Request::Remove { filter: Filter::All, seqs: seq..seq + 1 };
        let body = json!({"seq": seq, "no_erase": self.rng.u8(..8) > 0});
        self.change(request, &format!("STREAM.MSG.DELETE.{}", self.stream.name), &body).await.map(drop)
    }

    /// Changes `max_msgs`.
    pub(in crate::verify) async fn set_limit(&mut self, max_msgs: u64) -> Outcome<()> {
        let mut config = self.stream.config();
        config["max_msgs"] = max_msgs.into();
        self.change(Request::Limit(max_msgs), &format!("STREAM.UPDATE.{}", self.stream.name), &config).await.map(drop)
    }

    fn send_message(&mut self, publish: OpId, ops: Vec<OpId>) -> Sent {
        let inbox = self.connection().reply_inbox();
        self.queue(publish, Some(&inbox));
        Sent { ops, publish, time: self.stream.target.now(), inbox }
    }

    fn queue(&mut self, publish: OpId, reply: Option<&Inbox>) {
        let (subject, headers, payload) = self.stream.history.borrow().message(publish);
        self.connection().publish(&subject, reply, &headers, &payload);
    }

    /// The answer to a batch has the number of its last message. A conflict does not say which message caused it.
    fn record(&self, sent: &Sent, answer: &Answer) {
        for (behind, op) in (0..).zip(sent.ops.iter().rev()) {
            let answer = match answer {
                Answer::Stored(last) => Answer::Stored(last.saturating_sub(behind)),
                Answer::Conflict if sent.ops.len() > 1 => Answer::Refused("a condition of the batch fails".to_owned()),
                other => other.clone(),
            };
            if let Answer::Stored(seq) = answer {
                self.stream.note_stored(if behind == 0 { sent.publish } else { *op }, seq, sent.time);
            }
            self.stream.finish(*op, answer);
        }
    }
}

fn no_answer() -> Failure {
    Failure::new("no answer to a publish")
}
