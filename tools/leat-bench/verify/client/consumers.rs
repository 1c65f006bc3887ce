//! Durable pull consumers: creating, changing and deleting them, fetching and acknowledging.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use leat::verify::{Answer, ConsumerId, Filter, Request, Seen, TERM};
use serde_json::{Value, json};

use super::{Client, unexpected};
use crate::connection::{Message, TIMEOUT};
use crate::failure::Outcome;
use crate::verify::args::Workload;

pub(in crate::verify) const ACK_WAIT: Duration = Duration::from_millis(500);
const FETCH_EXPIRES: Duration = Duration::from_millis(50);

/// Longest wait for what a consumer that has been deleted may never send.
const CONSUMER_TIMEOUT: Duration = Duration::from_secs(1);

/// A message from a consumer.
pub(in crate::verify) struct Delivery {
    pub(super) seen: Seen,
    /// The consumer's own number for this delivery.
    pub(super) consumer_seq: u64,
    /// Messages that the consumer has not delivered yet.
    pub(super) pending: u64,
    reply: String,
}

/// What a worker says to a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::verify) enum Reply {
    /// Acknowledges, and waits for the confirmation.
    AckSync,
    Ack,
    Term,
    Nak,
    Nothing,
}

impl Client {
    /// Creates a consumer, or changes its filter.
    pub(in crate::verify) async fn configure(&mut self, consumer: ConsumerId, filter: &Filter) -> Outcome<Answer> {
        let mut config = json!({
            "durable_name": consumer_name(consumer), "ack_policy": "explicit", "ack_wait": ACK_WAIT.as_nanos() as u64,
            "filter_subjects": self.stream.patterns(filter),
        });
        self.stream.history.borrow().add_job_settings(&mut config);
        let body = json!({"stream_name": self.stream.name, "config": config});
        self.change(Request::Configure(consumer, filter.clone()), &self.call("CREATE", consumer), &body).await
    }

    pub(in crate::verify) async fn delete_consumer(&mut self, consumer: ConsumerId) -> Outcome<()> {
        self.change(Request::DeleteConsumer(consumer), &self.call("DELETE", consumer), &Value::Null).await.map(drop)
    }

    /// Up to so many messages.
    pub(in crate::verify) async fn fetch(&mut self, consumer: ConsumerId, count: usize) -> Outcome<Vec<Delivery>> {
        let (op, subject) =
            (self.begin(Request::Fetch(consumer)), format!("$JS.API.{}", self.call("MSG.NEXT", consumer)));
        let body = json!({"batch": count, "expires": FETCH_EXPIRES.as_nanos() as u64});
        let inbox = self.connection().subscribe();
        self.connection().publish(&subject, Some(&inbox), "", body.to_string().as_bytes());
        let mut deliveries = Vec::new();
        let outcome = loop {
            match self.connection().receive(&inbox, CONSUMER_TIMEOUT).await {
                Ok(Some(message)) if message.status().is_none() => deliveries.push(self.delivery(message)?),
                end => break end,
            }
            if deliveries.len() == count {
                break Ok(None);
            }
        };
        self.connection().unsubscribe(&inbox);
        // What has come counts even if the connection has failed since.
        self.stream.finish(op, Answer::Messages(deliveries.iter().map(|delivery| delivery.seen.clone()).collect()));
        outcome.map(|_| deliveries)
    }

    /// Replies to messages, and waits for the confirmations that were asked for.
    pub(in crate::verify) async fn reply(
        &mut self,
        consumer: ConsumerId,
        deliveries: &[Delivery],
        choose: fn(&mut fastrand::Rng) -> Reply,
    ) -> Outcome<()> {
        let mut open = HashMap::new();
        for delivery in deliveries {
            let (reply, seq) = (choose(&mut self.rng), delivery.seen.seq);
            let (request, word) = match reply {
                Reply::AckSync | Reply::Ack => (Request::Ack(consumer, seq), "+ACK"),
                Reply::Term => (Request::Term(consumer, seq), TERM),
                Reply::Nak => (Request::Nak(consumer, seq), "-NAK"),
                Reply::Nothing => continue,
            };
            let op = self.begin(request);
            let inbox = (reply == Reply::AckSync).then(|| self.connection().reply_inbox());
            self.connection().publish(&delivery.reply, inbox.as_ref(), "", word.as_bytes());
            open.extend(inbox.map(|inbox| (inbox.number, op)));
        }
        self.connection().write().await?;
        while !open.is_empty() {
            let Some(message) = self.connection().receive_any(CONSUMER_TIMEOUT).await? else { break };
            if let Some(op) = open.remove(&message.inbox).filter(|_| message.status().is_none()) {
                self.stream.finish(op, Answer::Done);
            }
        }
        Ok(())
    }

    /// Acknowledges everything until the consumer says that nothing is left, or has delivered nothing for long.
    pub(in crate::verify) async fn drain(&mut self, consumer: ConsumerId) -> Outcome<()> {
        let op = self.begin(Request::Drain(consumer));
        let (mut acked, mut progress) = (HashSet::new(), Instant::now());
        while progress.elapsed() < TIMEOUT {
            let deliveries = self.fetch(consumer, 200).await?;
            self.reply(consumer, &deliveries, |_| Reply::AckSync).await?;
            let before = acked.len();
            acked.extend(deliveries.iter().map(|delivery| delivery.seen.seq));
            if acked.len() > before {
                progress = Instant::now();
                continue;
            }
            if self.stream.workload == Workload::Jobs && !self.let_jobs_leave().await? {
                continue;
            }
            let info = self.consumer_info(consumer).await?;
            if info["num_pending"] == 0 && info["num_ack_pending"] == 0 {
                break;
            }
        }
        self.stream.finish(op, Answer::Done);
        Ok(())
    }

    pub(super) async fn consumer_info(&mut self, consumer: ConsumerId) -> Outcome<Value> {
        let info = self.api(&self.call("INFO", consumer), &Value::Null).await?;
        if info["error"].is_null() { Ok(info) } else { Err(unexpected(&info)) }
    }

    /// Reads the numbers in the reply subject of a delivery, which has one of two forms.
    pub(super) fn delivery(&self, message: Message) -> Outcome<Delivery> {
        let numbers = match message.reply.split('.').collect::<Vec<_>>()[..] {
            ["$JS", "ACK", _, _, _, seq, own, _, pending] | ["$JS", "ACK", _, _, _, _, _, seq, own, _, pending, ..] => {
                seq.parse().ok().zip(own.parse().ok()).zip(pending.parse().ok())
            }
            _ => None,
        };
        let ((seq, consumer_seq), pending) = numbers.ok_or_else(|| message.unexpected())?;
        let seen = self.stream.history.borrow().recognise(seq, &message.subject, &message.headers, &message.payload);
        Ok(Delivery { seen, consumer_seq, pending, reply: message.reply })
    }

    fn call(&self, verb: &str, consumer: ConsumerId) -> String {
        format!("CONSUMER.{verb}.{}.{}", self.stream.name, consumer_name(consumer))
    }
}

pub(super) fn consumer_name(consumer: ConsumerId) -> String {
    format!("c{consumer}")
}
