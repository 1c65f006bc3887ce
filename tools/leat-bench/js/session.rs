//! One client of JetStream: its connection, and the requests that it repeats.

use std::io::Write;

use leat::wire::client;

use crate::failure::{Failure, Outcome};
use crate::fleet::{self, Tally};
use crate::load::block::{STAMP_BYTES, payload, write_stamp};
use crate::load::client::{LoadConnection, whole_message};
use crate::load::frames::{Want, reply_of, sid_of, subject_of};
use crate::units::ServerUrl;

/// Subscription ids.
const ANSWER_SID: u64 = 1;
const OUTCOME_SID: u64 = 2;
const BATCH_SID: u64 = 3;
const FEED_SID: u64 = 4;

/// Hexadecimal digits of a number in a subject or an id.
const DIGITS: usize = 16;

/// A connected client.
pub(crate) struct Session {
    link: LoadConnection,
    token: String,
    /// What it repeats, in turn.
    frames: Vec<Frame>,
    /// Messages with the same id.
    per_id: u64,
    started: u64,
    finished: u64,
    batch: Batch,
    /// The last sequence number that was delivered.
    last: u64,
    /// Messages that were not the successor of the one before.
    pub(crate) gaps: u64,
    /// The reply subject of the latest single request. A cluster may answer twice while a stream changes its leader.
    asked: String,
    /// Answers to it that have not been taken.
    answers: Vec<Vec<u8>>,
}

/// What is left of the batches that were asked for.
#[derive(Clone, Copy, Default)]
struct Batch {
    messages: u64,
    left: u64,
}

/// What the headers of publishes say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extra {
    Nothing,
    /// An id, by which the server recognises duplicates.
    Id,
    /// One more for a counter.
    Increment,
    /// Which atomic batch of so many messages it is part of.
    Batch(u64),
}

/// The bytes of a request on the wire, to be patched.
struct Frame {
    bytes: Vec<u8>,
    due_at: usize,
    id_at: Option<usize>,
    stamp_at: Option<usize>,
}

impl Session {
    /// Connects to the server.
    pub(crate) fn open(url: &ServerUrl) -> Outcome<Session> {
        let token = format!("{:016x}", fastrand::u64(..));
        let subscriptions = format!(
            "SUB _INBOX.{token}.a.* {ANSWER_SID}\r\nSUB _INBOX.{token}.o.* {OUTCOME_SID}\r\n\
             SUB _INBOX.{token}.b {BATCH_SID}\r\nSUB _INBOX.{token}.f {FEED_SID}\r\n"
        );
        let link = LoadConnection::open(url, subscriptions.as_bytes(), Want::Whole)?;
        let (frames, answers) = (Vec::new(), Vec::new());
        Ok(Session {
            link,
            token,
            frames,
            per_id: 1,
            started: 0,
            finished: 0,
            batch: Batch::default(),
            last: 0,
            gaps: 0,
            asked: String::new(),
            answers,
        })
    }

    /// Where a consumer is to deliver that sends by itself.
    pub(crate) fn feed_subject(&self) -> String {
        format!("_INBOX.{}.f", self.token)
    }

    /// Prepares to publish to these subjects in turn, with a payload of this size.
    pub(crate) fn publishes(&mut self, subjects: &[String], size: usize, extra: Extra) {
        let data = payload(size);
        let id = format!("{}.{:016x}\r\n\r\n", self.token, 0);
        let frame = |place: u64| {
            let subject = &subjects[place as usize % subjects.len()];
            let headers = match extra {
                Extra::Nothing => String::new(),
                Extra::Id => format!("NATS/1.0\r\nNats-Msg-Id: {id}"),
                Extra::Increment => "NATS/1.0\r\nNats-Incr: 1\r\n\r\n".to_owned(),
                Extra::Batch(messages) => {
                    let commit = if place + 1 == messages { "Nats-Batch-Commit: 1\r\n" } else { "" };
                    format!("NATS/1.0\r\n{commit}Nats-Batch-Sequence: {}\r\nNats-Batch-Id: {id}", place + 1)
                }
            };
            let inbox = format!("_INBOX.{}.o.", self.token);
            let (verb, sizes) = match headers.len() {
                0 => ("PUB", size.to_string()),
                bytes => ("HPUB", format!("{bytes} {}", bytes + size)),
            };
            let mut bytes = format!("{verb} {subject} {inbox}{:016x} {sizes}\r\n{headers}", 0).into_bytes();
            let due_at = verb.len() + 1 + subject.len() + 1 + inbox.len();
            let has_id = matches!(extra, Extra::Id | Extra::Batch(_));
            let id_at = has_id.then(|| bytes.len() - "\r\n\r\n".len() - DIGITS);
            let stamp_at = (size >= STAMP_BYTES).then_some(bytes.len());
            bytes.extend_from_slice(&data);
            bytes.extend_from_slice(b"\r\n");
            Frame { bytes, due_at, id_at, stamp_at }
        };
        let (frames, per_id) = match extra {
            Extra::Batch(messages) => (messages, messages),
            _ => (subjects.len() as u64, 1),
        };
        self.frames = (0..frames).map(frame).collect();
        self.per_id = per_id;
    }

    /// Prepares to fetch batches of a consumer.
    pub(crate) fn fetches(&mut self, stream: &str, consumer: &str, messages: u64) {
        let body = format!("{{\"batch\":{messages},\"expires\":20000000000}}");
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}");
        let bytes = format!("PUB {subject} _INBOX.{}.b {}\r\n{body}\r\n", self.token, body.len()).into_bytes();
        self.frames = vec![Frame { bytes, due_at: 0, id_at: None, stamp_at: None }];
        self.batch.messages = messages;
    }

    fn take_outcome(&mut self, head: &[u8], body: &[u8], tally: &mut Tally) -> Outcome<()> {
        let due = subject_of(head).last_chunk::<DIGITS>().and_then(|digits| std::str::from_utf8(digits).ok());
        let due = due.and_then(|digits| u64::from_str_radix(digits, 16).ok());
        refuse_errors(body)?;
        self.finished += 1;
        tally.acknowledged(due.ok_or_else(|| Failure::new("an answer to something else"))?);
        Ok(())
    }

    /// A message of a consumer; `acknowledges` says whether it expects an answer.
    fn take_message(&mut self, head: &[u8], body: &[u8], acknowledges: bool, tally: &mut Tally) -> Outcome<()> {
        let Some(reply) = reply_of(head).filter(|reply| reply.starts_with(b"$JS.ACK.")) else {
            // A status: a heartbeat, or a question whether all has come.
            if let Some(reply) = reply_of(head) {
                answer(&mut self.link.out, reply, b"");
            }
            return if body.starts_with(b"NATS/1.0 100") { Ok(()) } else { refuse_errors(body) };
        };
        let sequence = reply.split(|byte| *byte == b'.').nth(5).and_then(|token| std::str::from_utf8(token).ok());
        let sequence: u64 = sequence.and_then(|token| token.parse().ok()).unwrap_or(0);
        self.gaps += u64::from(sequence != self.last + 1);
        self.last = sequence;
        if acknowledges {
            answer(&mut self.link.out, reply, b"+ACK");
            self.batch.left -= 1;
            self.finished += u64::from(self.batch.left.is_multiple_of(self.batch.messages));
        }
        tally.delivered(None);
        Ok(())
    }
}

fn answer(out: &mut Vec<u8>, subject: &[u8], payload: &[u8]) {
    out.extend_from_slice(b"PUB ");
    out.extend_from_slice(subject);
    // Writing to a Vec cannot fail.
    let _ = write!(out, " {}\r\n", payload.len());
    out.extend_from_slice(payload);
    out.extend_from_slice(b"\r\n");
}

/// An answer that says that something was refused.
fn refuse_errors(body: &[u8]) -> Outcome<()> {
    let is_error = body.starts_with(b"{\"error\"") || body.starts_with(b"NATS/1.0 ");
    if is_error {
        let text = String::from_utf8_lossy(&body[..body.len().min(200)]);
        return Err(Failure::new(format!("JetStream refuses: {}", text.trim().replace("\r\n", " "))));
    }
    Ok(())
}

impl fleet::Session for Session {
    fn link(&mut self) -> &mut LoadConnection {
        &mut self.link
    }

    fn publish(&mut self, due_ns: u64) {
        let frame = &self.frames[(self.started % self.frames.len() as u64) as usize];
        let start = self.link.out.len();
        self.link.out.extend_from_slice(&frame.bytes);
        let bytes = &mut self.link.out[start..];
        if frame.due_at > 0 {
            write_digits(&mut bytes[frame.due_at..], due_ns);
        }
        if let Some(at) = frame.id_at {
            write_digits(&mut bytes[at..], self.started / self.per_id);
        }
        if let Some(at) = frame.stamp_at {
            write_stamp(&mut bytes[at..], due_ns, self.started);
        }
        self.batch.left += self.batch.messages;
        self.started += 1;
    }

    fn published(&self) -> u64 {
        self.started
    }

    fn outstanding(&self) -> u64 {
        self.started - self.finished
    }

    fn ask(&mut self, subject: &str, payload: &[u8]) {
        self.asked = format!("_INBOX.{}.a.{:016x}", self.token, fastrand::u64(..));
        self.answers.clear();
        client::publish(&mut self.link.out, subject.as_bytes(), self.asked.as_bytes(), b"", payload);
    }

    fn take_answers(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.answers)
    }

    fn feed(&mut self, bytes: &[u8], tally: &mut Tally) -> Outcome<()> {
        let mut reader = std::mem::replace(&mut self.link.reader, crate::load::frames::FrameReader::new(Want::Whole));
        let outcome = reader.feed(bytes, &mut |found| {
            let Some((head, body)) = whole_message(found, &mut self.link.out)? else { return Ok(()) };
            match sid_of(head) {
                Some(OUTCOME_SID) => self.take_outcome(head, body, tally),
                Some(BATCH_SID) => self.take_message(head, body, true, tally),
                Some(FEED_SID) => self.take_message(head, body, false, tally),
                Some(ANSWER_SID) => {
                    self.answers.extend((subject_of(head) == self.asked.as_bytes()).then(|| body.to_vec()));
                    Ok(())
                }
                _ => Err(Failure::new("a message without a subscription")),
            }
        });
        self.link.reader = reader;
        outcome
    }
}

fn write_digits(into: &mut [u8], number: u64) {
    for (place, digit) in into[..DIGITS].iter_mut().enumerate() {
        *digit = b"0123456789abcdef"[(number >> (4 * (DIGITS - 1 - place)) & 15) as usize];
    }
}
