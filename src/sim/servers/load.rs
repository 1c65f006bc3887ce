//! Applications that publish, read and work off consumers through any server, whatever happens to the cluster.

use serde_json::{Value, json};

use super::client::{APP, Client, Reply};
use super::network::{Event, Network, Owner};
use super::server::Server;
use super::streams::{CONSUMER, KEYS, Kind, SUBJECTS, Stream};
use super::{MS, SECOND};
use crate::verify::{Answer, Filter, OpId, Publish, Query, Request};

const TIMEOUT: u64 = SECOND;
/// A message is sent again for so long after its first sending.
pub(super) const RESEND_TIME: u64 = 20 * SECOND;

/// A client with one request in flight.
#[derive(Default)]
pub(super) struct Worker {
    client: Option<Client>,
    pending: Option<Pending>,
    /// What it does before anything else.
    follow_up: Option<(usize, FollowUp)>,
    /// When its request times out, or its pause ends.
    due: u64,
}

struct Pending {
    stream: usize,
    op: OpId,
    /// On the connection.
    number: u64,
    awaited: Awaited,
}

#[derive(Clone, Copy)]
enum Awaited {
    PubAck(Sent),
    Message,
    Delivery,
    Confirmation,
}

/// The first sending of a message.
#[derive(Clone, Copy)]
struct Sent {
    op: OpId,
    at: u64,
    publish: Publish,
}

enum FollowUp {
    Resend(Sent),
    Ack { seq: u64, subject: String },
}

/// What a worker works with.
pub(super) struct Scene<'a> {
    pub(super) network: &'a mut Network,
    pub(super) servers: &'a mut [Server],
    pub(super) streams: &'a mut [Stream],
    /// It begins no further request.
    pub(super) is_paused: bool,
}

impl Worker {
    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_none()
    }

    /// Takes what has arrived, and does what is due.
    pub(super) fn act(&mut self, index: usize, scene: &mut Scene<'_>) {
        while let Some(reply) = self.client.as_mut().and_then(|client| client.receive(scene.network)) {
            // During an election, two leaders may answer one fetch.
            let is_awaited = |pending: &mut Pending| match reply.request {
                Some(number) => number == pending.number,
                None => {
                    let is_of_stream = reply.reply.split('.').nth(2) == Some(&scene.streams[pending.stream].name);
                    matches!(pending.awaited, Awaited::Delivery) && is_of_stream
                }
            };
            if let Some(pending) = self.pending.take_if(is_awaited) {
                self.answered(scene, &pending, &reply);
                self.pause(index, scene.network);
            }
        }
        let is_due = scene.network.now() >= self.due;
        // A late delivery must not pass for the answer to the next request.
        if let Some(client) = self.client.take_if(|client| client.is_lost || is_due && self.pending.is_some()) {
            client.close(scene.network);
            if let Some(Pending { stream, awaited: Awaited::PubAck(sent), .. }) = self.pending.take() {
                self.follow_up = Some((stream, FollowUp::Resend(sent)));
            }
        }
        if is_due {
            self.pending = self.begin(index, scene);
            self.wait(index, scene.network, if self.pending.is_some() { TIMEOUT } else { 100 * MS });
        }
    }

    fn pause(&mut self, index: usize, network: &mut Network) {
        let time_max = if network.rng.bool() { MS } else { 400 * MS };
        let time = network.rng.u64(1..time_max);
        self.wait(index, network, time);
    }

    fn wait(&mut self, index: usize, network: &mut Network, time: u64) {
        self.due = network.now() + time;
        network.plan(self.due, Event::Worker(index));
    }

    fn begin(
        &mut self,
        index: usize,
        Scene { network, servers, streams, is_paused }: &mut Scene<'_>,
    ) -> Option<Pending> {
        if let Some(client) = self.client.take_if(|_| network.rng.u8(..20) == 0) {
            client.close(network);
        }
        if self.client.is_none() {
            let listening = Vec::from_iter(servers.iter_mut().filter(|it| it.is_listening(network.now())));
            let server = network.rng.choice(listening)?;
            self.client = Some(Client::connect(network, server, APP, Owner::Worker(index)));
        }
        let client = self.client.as_mut().filter(|_| !*is_paused)?;
        let follow_up = self.follow_up.take().filter(|(_, follow_up)| match follow_up {
            FollowUp::Resend(sent) => sent.publish.has_id && network.now() < sent.at + RESEND_TIME,
            FollowUp::Ack { .. } => true,
        });
        let live = Vec::from_iter((0..streams.len()).filter(|it| !streams[*it].is_deleted));
        let place = follow_up.as_ref().map(|(place, _)| *place).or_else(|| network.rng.choice(live))?;
        let (stream, now) = (&mut streams[place], network.stamp());
        let request = match &follow_up {
            Some((_, FollowUp::Resend(sent))) => Request::Resend(sent.op),
            Some((_, FollowUp::Ack { seq, .. })) => Request::Ack(0, *seq),
            None => random_request(stream, &mut network.rng),
        };
        let op = stream.history.begin(client.id, now, request.clone());
        let message = |sent: Sent| (stream.history.message(sent.op), Awaited::PubAck(sent));
        let plain = |subject, body: Value| (subject, String::new(), body.to_string().into_bytes());
        let get = |body| (plain(format!("$JS.API.STREAM.MSG.GET.{}", stream.name), body), Awaited::Message);
        let ((subject, headers, payload), awaited) = match (follow_up, request) {
            (Some((_, FollowUp::Resend(sent))), _) => message(sent),
            (Some((_, FollowUp::Ack { subject, .. })), _) => {
                ((subject, String::new(), Vec::new()), Awaited::Confirmation)
            }
            (_, Request::Publish(publish)) => message(Sent { op, at: now, publish }),
            (_, Request::Read(Query::At(seq))) => get(json!({ "seq": seq })),
            (_, Request::Read(Query::Last(Filter::Only(of)))) => {
                get(json!({ "last_by_subj": stream.history.subject(of[0]) }))
            }
            (_, Request::Fetch(_)) => {
                let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{}.{CONSUMER}", stream.name);
                (plain(subject, json!({ "batch": 1, "no_wait": true })), Awaited::Delivery)
            }
            (_, other) => unreachable!("no worker asks for {other:?}"),
        };
        tracing::debug!("{op:?} of {}: client {} asks {subject}", stream.name, client.id);
        Some(Pending { stream: place, op, number: client.request(network, &subject, &headers, &payload), awaited })
    }

    fn answered(&mut self, scene: &mut Scene<'_>, pending: &Pending, reply: &Reply) {
        let (stream, json) = (&mut scene.streams[pending.stream], reply.json());
        tracing::debug!("{:?} of {} is answered: {} {json}", pending.op, stream.name, reply.reply);
        let answer = match pending.awaited {
            Awaited::PubAck(sent) => {
                let answer = Answer::of_json(&json).filter(|_| !json.is_null());
                match answer {
                    Some(Answer::Stored(seq)) => {
                        stream.note_stored(sent.op, sent.at, seq);
                        stream.last_seqs[sent.publish.subject as usize] = seq;
                    }
                    None => self.follow_up = Some((pending.stream, FollowUp::Resend(sent))),
                    Some(_) => {}
                }
                answer
            }
            Awaited::Message => stream.found(&json),
            Awaited::Delivery if reply.request.is_none() => {
                let seq = reply.stream_seq().expect("an ack subject has it");
                self.follow_up = Some((pending.stream, FollowUp::Ack { seq, subject: reply.reply.clone() }));
                Some(Answer::Messages(vec![stream.history.recognise(
                    seq,
                    &reply.subject,
                    &reply.headers,
                    &reply.payload,
                )]))
            }
            Awaited::Delivery => None,
            Awaited::Confirmation => reply.headers.is_empty().then_some(Answer::Done),
        };
        answer.into_iter().for_each(|answer| stream.history.finish(pending.op, scene.network.stamp(), answer));
    }
}

fn random_request(stream: &Stream, rng: &mut fastrand::Rng) -> Request {
    let has_jobs = matches!(stream.kind, Kind::Jobs { .. });
    let subject = rng.u32(..if has_jobs { KEYS } else { SUBJECTS });
    let last = stream.last_seqs[subject as usize];
    let publish = Publish { subject, padding_bytes: rng.usize(..200), has_id: rng.bool(), ..Publish::default() };
    match rng.u8(..8) {
        0 => Request::Read(Query::At(rng.u64(1..=last + 1))),
        1 => Request::Read(Query::Last(Filter::one(subject))),
        _ if has_jobs => Request::Publish(Publish { key: rng.u32(..KEYS).checked_sub(1), ..publish }),
        2 | 3 if stream.kind == Kind::Bucket => {
            Request::Publish(Publish { expected: Some(last), has_id: false, ..publish })
        }
        2 | 3 => Request::Fetch(0),
        _ => Request::Publish(publish),
    }
}
