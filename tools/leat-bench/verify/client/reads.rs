//! Every way to read a stream without a durable consumer: gets, direct gets, stream info and watchers.

use std::cell::Cell;
use std::time::Duration;

use data_encoding::BASE64;
use leat::verify::{Answer, Filter, OpId, Query, Request, Seen, Subject, Time, header};
use serde_json::{Value, json};

use super::consumers::Delivery;
use super::{Client, unexpected};
use crate::connection::{Connection, Inbox, Message, TIMEOUT};
use crate::failure::{Failure, Outcome};
use crate::verify::stream::Stream;

const NO_MESSAGE_FOUND: u64 = 10037;
const STATUS_END_OF_BATCH: u16 = 204;
const STATUS_NOT_FOUND: u16 = 404;

/// The most that one request of a scan asks for.
pub(super) const SCAN_MESSAGES: u64 = 500;
pub(super) const SCAN_BYTES: u64 = 4 << 20;

/// A consumer as key-value and object clients make it: ephemeral, pushed, without acknowledgements.
struct Watcher {
    name: String,
    inbox: Inbox,
    /// The server has said that there is nothing to deliver at first.
    is_empty: bool,
    /// How many messages have come.
    received: Cell<u64>,
}

impl Client {
    /// The last message of a subject, by one of the three requests for it.
    pub(in crate::verify) async fn last(&mut self, subject: Subject) -> Outcome<Option<Seen>> {
        let filter = Filter::one(subject);
        let name = self.stream.pattern(&filter);
        // Of a replicated stream, only the first kind has to show the latest value.
        let kind = if self.stream.target.replicas > 1 && self.rng.bool() { 0 } else { self.rng.u8(..4) };
        let op = self.begin_get(Query::Last(filter), kind > 0);
        let found = match kind {
            0 => self.get(&json!({"last_by_subj": name})).await?,
            1 => self.direct_get("", &json!({"last_by_subj": name}).to_string()).await?,
            _ => self.direct_get(&format!(".{name}"), "").await?,
        };
        Ok(self.record_found(op, found.into_iter().collect()).pop())
    }

    /// Reads the message with a number.
    pub(in crate::verify) async fn at(&mut self, seq: u64) -> Outcome<()> {
        let is_direct = !self.rng.bool();
        let (op, body) = (self.begin_get(Query::At(seq), is_direct), json!({"seq": seq}));
        let found = if is_direct { self.direct_get("", &body.to_string()).await? } else { self.get(&body).await? };
        self.record_found(op, found.into_iter().collect());
        Ok(())
    }

    /// Reads the last messages of several subjects at once.
    pub(in crate::verify) async fn multi_get(&mut self, filter: Filter) -> Outcome<()> {
        let body = json!({"multi_last": self.stream.patterns(&filter)});
        self.get_several(Query::Last(filter), &body).await.map(drop)
    }

    /// Up to so many messages of one subject or of all, from a number on.
    pub(in crate::verify) async fn next(&mut self, filter: Filter, from: u64, count: u64) -> Outcome<Vec<Seen>> {
        let pattern = self.stream.pattern(&filter);
        let body = json!({"seq": from, "batch": count, "max_bytes": SCAN_BYTES, "next_by_subj": pattern});
        self.get_several(Query::Next(filter, from), &body).await
    }

    /// Reads all messages of one subject or of all, as far as the stream goes now.
    pub(in crate::verify) async fn scan(&mut self, filter: Filter) -> Outcome<()> {
        let (mut from, last_seq) = (1, self.info().await?);
        loop {
            match self.next(filter.clone(), from, SCAN_MESSAGES).await?.last() {
                Some(seen) if (from..=last_seq).contains(&seen.seq) => from = seen.seq + 1,
                _ => return Ok(()),
            }
        }
    }

    /// Asks for the subjects of the stream and its last number, which is returned.
    pub(in crate::verify) async fn info(&mut self) -> Outcome<u64> {
        let op = self.begin(Request::Read(Query::Info));
        let answer = self.api(&format!("STREAM.INFO.{}", self.stream.name), &json!({"subjects_filter": ">"})).await?;
        let last_seq = answer["state"]["last_seq"].as_u64().ok_or_else(|| unexpected(&answer))?;
        let names = answer["state"]["subjects"].as_object().into_iter().flat_map(|subjects| subjects.keys());
        let subjects = names.filter_map(|name| name.rsplit('.').next()?.parse().ok()).collect();
        self.stream.finish(op, Answer::Info { last_seq, subjects });
        Ok(last_seq)
    }

    /// Reads the initial values of a watcher, as `keys()` does.
    pub(in crate::verify) async fn list(&mut self, filter: Filter) -> Outcome<()> {
        let op = self.begin(Request::Read(Query::List(filter.clone())));
        let watcher = self.watch(&filter, "last_per_subject").await?;
        let found = self.initial_messages(&watcher).await?;
        self.record_found(op, found);
        self.unwatch(&watcher).await
    }

    /// Reads all messages of a subject through a consumer, as the get of an object does.
    pub(in crate::verify) async fn download(&mut self, subject: Subject) -> Outcome<()> {
        let filter = Filter::one(subject);
        let (begin, op) = (self.stream.target.now(), self.begin(Request::Read(Query::Next(filter.clone(), 1))));
        let watcher = self.watch(&filter, "all").await?;
        let found = self.initial_messages(&watcher).await?;
        if let Some(last) = self.record_found(op, found).last() {
            self.record_since(begin, Query::Next(filter, last.seq.saturating_add(1)), Vec::new());
        }
        self.unwatch(&watcher).await
    }

    /// Follows the whole stream until it has come to the number that `write` returns, which is called once the watcher
    /// is there and must store a message that stays.
    pub(in crate::verify) async fn follow(
        &mut self,
        write: impl AsyncFnOnce(&mut Client) -> Outcome<u64>,
    ) -> Outcome<()> {
        let begin = self.stream.target.now();
        let watcher = self.watch(&Filter::All, "all").await?;
        let (mut from, mut awaited, mut write) = (1, u64::MAX, Some(write));
        let mut written = begin;
        let until = begin + self.rng.u64(..300_000_000);
        while from <= awaited {
            if let Some(write) = write.take_if(|_| self.stream.target.now() > until) {
                awaited = write(self).await?;
                written = self.stream.target.now();
            }
            let limit = if write.is_some() { Duration::from_millis(20) } else { TIMEOUT };
            match self.connection().receive(&watcher.inbox, limit).await? {
                Some(message) => {
                    let seen = self.watched(&watcher, message)?.seen;
                    let query = Query::Next(Filter::All, std::mem::replace(&mut from, seen.seq.saturating_add(1)));
                    self.record_since(begin, query, vec![seen]);
                }
                None if write.is_some() => {}
                None => {
                    // A server that answers, and has been silent for so long, has nothing more for this watcher.
                    let info = self.api(&self.about(&watcher, "INFO"), &Value::Null).await?;
                    self.ensure_received(&watcher, info["delivered"]["consumer_seq"].as_u64())?;
                    self.record_since(written, Query::Next(Filter::All, from), Vec::new());
                    break;
                }
            }
        }
        self.unwatch(&watcher).await
    }

    fn begin_get(&self, query: Query, is_direct: bool) -> OpId {
        if is_direct { self.stream.begin_direct(self.number(), query) } else { self.begin(Request::Read(query)) }
    }

    async fn get(&mut self, body: &Value) -> Outcome<Option<Seen>> {
        let answer = self.api(&format!("STREAM.MSG.GET.{}", self.stream.name), body).await?;
        message_in(&self.stream, &answer)
    }

    async fn direct_get(&mut self, suffix: &str, body: &str) -> Outcome<Option<Seen>> {
        let subject = format!("$JS.API.DIRECT.GET.{}{suffix}", self.stream.name);
        let message = self.connection().request(&subject, body.as_bytes()).await?;
        if message.status() == Some(STATUS_NOT_FOUND) { Ok(None) } else { self.direct(&message).map(Some) }
    }

    async fn get_several(&mut self, query: Query, body: &Value) -> Outcome<Vec<Seen>> {
        let (op, name) = (self.begin_get(query, true), self.stream.name.clone());
        let batch = get_batch(self.connection(), &name, body).await?;
        let found = batch.iter().map(|message| self.direct(message)).collect::<Outcome<_>>()?;
        Ok(self.record_found(op, found))
    }

    /// The message in the answer to a direct get.
    pub(super) fn direct(&self, message: &Message) -> Outcome<Seen> {
        let seq = header(&message.headers, "Nats-Sequence").and_then(|seq| seq.parse().ok());
        let (seq, subject) = seq.zip(header(&message.headers, "Nats-Subject")).ok_or_else(|| message.unexpected())?;
        Ok(self.stream.history.borrow().recognise(seq, subject, &message.headers, &message.payload))
    }

    async fn watch(&mut self, filter: &Filter, deliver_policy: &str) -> Outcome<Watcher> {
        let inbox = self.connection().subscribe();
        let config = json!({
            "deliver_subject": inbox.subject, "deliver_policy": deliver_policy, "ack_policy": "none",
            "filter_subject": self.stream.pattern(filter), "mem_storage": true,
        });
        let body = json!({"stream_name": self.stream.name, "config": config});
        let answer = self.api(&format!("CONSUMER.CREATE.{}", self.stream.name), &body).await?;
        let name = answer["name"].as_str().ok_or_else(|| unexpected(&answer))?.to_owned();
        let is_empty = answer["num_pending"] == 0 && answer["delivered"]["consumer_seq"] == 0;
        Ok(Watcher { name, inbox, is_empty, received: Cell::new(0) })
    }

    /// A message for a watcher. A cluster can lose those on their way, which clients notice by the consumer's numbers.
    fn watched(&self, watcher: &Watcher, message: Message) -> Outcome<Delivery> {
        let delivery = self.delivery(message)?;
        watcher.received.set(watcher.received.get() + 1);
        self.ensure_received(watcher, Some(delivery.consumer_seq))?;
        Ok(delivery)
    }

    fn ensure_received(&self, watcher: &Watcher, delivered: Option<u64>) -> Outcome<()> {
        let has_gap = self.stream.target.replicas > 1 && delivered != Some(watcher.received.get());
        if has_gap { Err(Failure::new("a watcher has missed deliveries")) } else { Ok(()) }
    }

    /// The messages up to the first one that has no others behind it.
    async fn initial_messages(&mut self, watcher: &Watcher) -> Outcome<Vec<Seen>> {
        let (mut found, mut is_complete) = (Vec::new(), watcher.is_empty);
        while !is_complete {
            // What was announced may have been removed since, and then nothing comes.
            let message = self.connection().receive(&watcher.inbox, Duration::from_secs(1)).await?;
            let delivery = self.watched(watcher, message.ok_or_else(|| Failure::new("a watcher gets nothing"))?)?;
            is_complete = delivery.pending == 0;
            found.push(delivery.seen);
        }
        Ok(found)
    }

    async fn unwatch(&mut self, watcher: &Watcher) -> Outcome<()> {
        self.connection().unsubscribe(&watcher.inbox);
        self.api(&self.about(watcher, "DELETE"), &Value::Null).await.map(drop)
    }

    fn about(&self, watcher: &Watcher, verb: &str) -> String {
        format!("CONSUMER.{verb}.{}.{}", self.stream.name, watcher.name)
    }

    fn record_found(&self, op: OpId, found: Vec<Seen>) -> Vec<Seen> {
        self.stream.finish(op, Answer::Messages(found.clone()));
        found
    }

    /// Records what a watcher has got now as a read that began earlier.
    fn record_since(&mut self, begin: Time, query: Query, found: Vec<Seen>) {
        let op = self.stream.history.borrow_mut().begin(self.number(), begin, Request::Read(query));
        self.record_found(op, found);
    }
}

/// The message in the answer to `STREAM.MSG.GET`, unless the server says that there is none.
pub(in crate::verify) fn message_in(stream: &Stream, answer: &Value) -> Outcome<Option<Seen>> {
    if answer["error"]["err_code"] == NO_MESSAGE_FOUND {
        return Ok(None);
    }
    let message = &answer["message"];
    let bytes = |field: &str| BASE64.decode(message[field].as_str().unwrap_or_default().as_bytes()).ok();
    match (message["seq"].as_u64(), message["subject"].as_str(), bytes("hdrs"), bytes("data")) {
        (Some(seq), Some(subject), Some(headers), Some(payload)) => {
            Ok(Some(stream.history.borrow().recognise(seq, subject, &headers, &payload)))
        }
        _ => Err(unexpected(answer)),
    }
}

/// The answers to a direct get of several messages. A status that ends no batch is a failure.
pub(super) async fn get_batch(connection: &mut Connection, stream: &str, body: &Value) -> Outcome<Vec<Message>> {
    let inbox = connection.reply_inbox();
    connection.publish(&format!("$JS.API.DIRECT.GET.{stream}"), Some(&inbox), "", body.to_string().as_bytes());
    let mut batch = Vec::new();
    loop {
        let message = connection.receive(&inbox, TIMEOUT).await?;
        let message = message.ok_or_else(|| Failure::new("a batch of messages does not end"))?;
        match message.status() {
            Some(STATUS_END_OF_BATCH | STATUS_NOT_FOUND) => return Ok(batch),
            Some(_) => return Err(message.unexpected()),
            None => batch.push(message),
        }
    }
}
