//! Sends dead letters back, one at a time: a message that is refused could not be put in front of one that has followed it.

use std::collections::BTreeMap;
use std::io::Write as _;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

use super::letter::Letter;
use super::{Letters, complain};
use crate::base::clock::Time;
use crate::base::subject::matches;
use crate::cli::remote::api::{ConsumerInfo, StreamInfo};
use crate::cli::remote::client::Client;
use crate::cli::remote::error::{Cause, Error, Result, retry};
use crate::cli::store_tool::describe::count;
use crate::jetstream::api::config::consumer::ConsumerConfig;
use crate::wire::client::OwnedMessage;
use crate::wire::moves::MovedTo;

struct Sender<'a> {
    client: &'a Client,
    /// The stream of the dead letters.
    stream: &'a str,
    /// Only streams that exist, so that forged names take no memory.
    origins: BTreeMap<String, Origin>,
    sent: u64,
    /// Those of them that their origins had from an earlier run.
    duplicates: u64,
    unsent: u64,
}

enum Origin {
    Open(Box<OpenOrigin>),
    /// It has not taken a letter, which so many later ones would have overtaken.
    Closed {
        behind_seq: u64,
        held: u64,
    },
}

struct OpenOrigin {
    info: StreamInfo,
    /// `None` unless it has interest retention. Then it also acknowledges what none of them wants, and drops that.
    consumers: Option<Vec<ConsumerInfo>>,
}

#[derive(Deserialize)]
struct PubAck {
    stream: String,
    seq: u64,
    #[serde(default)]
    duplicate: bool,
}

/// Fails unless all were sent.
pub(super) async fn send(mut letters: Letters<'_>, keeps: bool) -> Result<()> {
    let (client, stream, config) = (letters.client, letters.stream, &letters.info.config);
    if !keeps && (config["deny_delete"] == true || config["sealed"] == true) {
        return Err(format!("{stream} does not allow to delete messages: use --keep").into());
    }
    let mut sender = Sender { client, stream, origins: BTreeMap::new(), sent: 0, duplicates: 0, unsent: 0 };
    let outcome = sender.send_all(&mut letters, keeps).await;
    sender.report();
    outcome?;
    match sender.unsent {
        0 => Ok(()),
        unsent => Err(format!("{} not sent, and left in {stream}", count(unsent, "dead letter")).into()),
    }
}

impl Sender<'_> {
    async fn send_all(&mut self, letters: &mut Letters<'_>, keeps: bool) -> Result<()> {
        while let Some(letter) = letters.next().await? {
            let seq = letter.seq();
            let ack = self.send_one(&letter).await.unwrap_or_else(|error| {
                complain(&format!("dead letter {seq}: {error}"));
                None
            });
            let Some(PubAck { stream, seq: copy, duplicate }) = ack else {
                self.unsent += 1;
                continue;
            };
            self.sent += 1;
            self.duplicates += u64::from(duplicate);
            if !keeps {
                let about = |error: Error| error.about(&format!("dead letter {seq} was sent, but not deleted"));
                let Some(Origin::Open(origin)) = self.origins.get(&stream) else { unreachable!("it has taken one") };
                let moved = MovedTo { stream: &stream, seq: copy, created: origin.info.created.0 };
                self.delete(seq, moved).await.map_err(about)?;
            }
        }
        Ok(())
    }

    /// `None` if it is held back.
    async fn send_one(&mut self, letter: &Letter) -> Result<Option<PubAck>> {
        let name = letter.checked_origin()?;
        let closed = Origin::Closed { behind_seq: letter.seq(), held: 0 };
        let origin = match self.origins.get_mut(name) {
            Some(origin) => origin,
            None => match OpenOrigin::find(self.client, name).await {
                Ok(Some(open)) => self.origins.entry(name.to_owned()).or_insert(Origin::Open(Box::new(open))),
                Ok(None) => return Err(format!("there is no stream {name}").into()),
                Err(error) => {
                    if matches!(error.cause, Cause::Unavailable | Cause::NoResponders) {
                        self.origins.insert(name.to_owned(), closed);
                    }
                    return Err(error);
                }
            },
        };
        let open = match origin {
            Origin::Open(open) => open,
            Origin::Closed { held, .. } => {
                *held += 1;
                return Ok(None);
            }
        };
        check_listens(&open.info, letter.subject()).map_err(|why| format!("{name} {why}"))?;
        let max_msg_size =
            open.info.config["max_msg_size"].as_u64().filter(|max| *max > 0).map_or(usize::MAX, |max| max as usize);
        let bytes_max = self.client.info().max_payload.min(max_msg_size);
        let ack = async {
            let taker = open.taker(letter.subject());
            if open.consumers.is_some() && taker.is_none() {
                let subject = String::from_utf8_lossy(letter.subject());
                return Err(format!("{name} has no consumer for {subject}, and would drop it").into());
            }
            // Such a stream also remembers the id of what it has dropped, so no later run may use that again.
            let salt = taker.map_or(0, |_| fastrand::i64(1..));
            let OwnedMessage { subject, headers, payload, .. } = letter.original(self.stream, salt, bytes_max);
            let ack = retry(async |limit| {
                let answer = self.client.exchange(&subject, &headers, &payload, limit).await?;
                match self.client.read_answer::<PubAck>(name, &answer.payload) {
                    Ok(ack) if ack.stream == name => Ok(ack),
                    Err(error) if error.cause != Cause::Other => Err(error),
                    _ => Err(format!("a subscriber has answered in place of {name}, which may have stored it").into()),
                }
            });
            let ack = ack.await?;
            if taker.is_some() {
                open.consumers = Some(self.client.consumers(name).await?);
            }
            let has_lost_taker = || format!("a consumer of {name} has gone meanwhile, so it may be dropped").into();
            (open.taker(letter.subject()) == taker).then_some(ack).ok_or_else(has_lost_taker)
        };
        ack.await.map(Some).inspect_err(|_| *origin = closed)
    }

    async fn delete(&self, seq: u64, moved: MovedTo<'_>) -> Result<()> {
        let (call, body) = (format!("STREAM.MSG.DELETE.{}", self.stream), json!({ "seq": seq, "no_erase": true }));
        let (subject, headers) = (format!("$JS.API.{call}"), format!("NATS/1.0\r\n{}\r\n", moved.line()));
        let deleted = retry(async |limit| {
            let answer = self.client.request(&subject, &headers, body.to_string().as_bytes(), limit).await?;
            self.client.read_answer::<IgnoredAny>(&call, &answer.payload)
        });
        match deleted.await {
            // It may be gone already, for which servers have no error code of its own.
            Err(error @ Error { cause: Cause::Refused(_), .. }) => {
                let next = retry(async |limit| self.client.message_from(self.stream, seq, limit).await).await?;
                if next.is_some_and(|next| next.seq == seq) { Err(error) } else { Ok(()) }
            }
            outcome => outcome.map(drop),
        }
    }

    fn report(&self) {
        for (name, origin) in &self.origins {
            if let Origin::Closed { behind_seq, held: held @ 1.. } = origin {
                let held = count(*held, "dead letter");
                complain(&format!("{held} for {name} held back behind number {behind_seq}, to keep the order"));
            }
        }
        let known = match self.duplicates {
            0 => String::new(),
            duplicates => format!("; {duplicates} dropped there as sent before"),
        };
        // The work is done, whether or not anybody reads this.
        let _ = writeln!(std::io::stdout(), "Sent {} back{known}", count(self.sent, "dead letter"));
    }
}

impl OpenOrigin {
    async fn find(client: &Client, name: &str) -> Result<Option<Self>> {
        let Some(info) = client.find_stream(name).await? else { return Ok(None) };
        let consumers = if info.config["retention"] == "interest" { Some(client.consumers(name).await?) } else { None };
        Ok(Some(Self { info, consumers }))
    }

    /// When the oldest consumer that wants a subject was created.
    fn taker(&self, subject: &[u8]) -> Option<Time> {
        let wants = |config: ConsumerConfig| {
            config.filters().next().is_none() || config.filters().any(|filter| matches(filter.as_bytes(), subject))
        };
        let takers =
            self.consumers.iter().flatten().filter(|it| ConsumerConfig::deserialize(&it.config).is_ok_and(wants));
        takers.map(|consumer| consumer.created.0.unwrap_or(0)).min()
    }
}

/// The error says what keeps the stream from acknowledging a message under this very subject.
fn check_listens(stream: &StreamInfo, subject: &[u8]) -> Result<(), String> {
    let (config, shown) = (&stream.config, String::from_utf8_lossy(subject));
    let mut patterns = config["subjects"].as_array().into_iter().flatten().filter_map(|pattern| pattern.as_str());
    if !patterns.any(|pattern| matches(pattern.as_bytes(), subject)) {
        return Err(format!("does not listen to {shown}"));
    }
    if config["no_ack"] == true {
        return Err("acknowledges nothing (no_ack)".to_owned());
    }
    let part = |name: &str| config["subject_transform"][name].as_str().filter(|pattern| !pattern.is_empty());
    if part("dest").is_some() && matches(part("src").unwrap_or(">").as_bytes(), subject) {
        return Err(format!("would transform the subject {shown} once more"));
    }
    Ok(())
}
