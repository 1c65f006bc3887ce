//! An application with a connection to each server. It begins operations on a schedule, and checks all that comes back.
//!
//! The *results* of an operation are what the application waits for: the deliveries of a message, a value, a whole list.
//! One that is wrong, missing or comes twice ends the run, so that a wrong server yields no figures.

use std::collections::HashMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use tokio::time::{Instant, sleep_until};

use super::args::Workload;
use super::assets::{self, BUCKET, DEVICES, KEYS, Request, SERVICES, VALUE_BYTES, WATCHED_KEYS, WATCHERS, WORKERS};
use crate::cluster::{Cluster, SERVERS};
use crate::connection::{Connection, Inbox, Message, TIMEOUT};
use crate::failure::{Failure, Outcome};
use crate::load::block::{payload, read_stamp, write_stamp};
use crate::load::roles::latency_histogram;
use crate::schedule::Schedule;
use crate::sys::now_ns;

const JOB_BYTES: usize = 1024;
const EVENT_BYTES: usize = 256;

/// A heartbeat, or a question of flow control.
const STATUS_CONTROL: u16 = 100;

/// A pull request has expired, or its consumer has another leader.
const STATUS_PULL_AGAIN: [u16; 2] = [408, 409];

pub(super) struct Application {
    workload: Workload,
    clients: [Client; SERVERS],
    /// By its fixed seed every server gets the same operations.
    rng: fastrand::Rng,
    tally: Tally,
}

struct Client {
    connection: Connection,
    /// What is done with the messages for each inbox.
    roles: HashMap<u64, Role>,
    /// Requests without an answer.
    unanswered: usize,
}

enum Role {
    /// Awaits the answer to a publish or a deletion.
    Confirmation,
    /// Awaits the answer to the request that makes the consumer of a listing, which has this inbox.
    Creation {
        listing: u64,
    },
    Get {
        operation: usize,
    },
    Worker(Inbox),
    Subscriber {
        subject: String,
    },
    Watcher {
        next_operation: usize,
    },
    Listing(Listing),
}

struct Listing {
    operation: usize,
    inbox: Inbox,
    is_created: bool,
    /// The subjects of the keys that have not come yet.
    missing: Vec<String>,
}

/// The operations that have begun, and their results.
struct Tally {
    operations: Vec<Operation>,
    /// Of all operations.
    missing_results: u64,
    latency: Histogram<u64>,
}

struct Operation {
    due_ns: u64,
    missing_results: u64,
}

impl Application {
    /// Connects, makes streams and consumers, and waits until all their replicas are current.
    pub(super) async fn start(cluster: &Cluster, workload: Workload) -> Outcome<Application> {
        assets::create_streams(cluster, workload).await?;
        let client = async |server| {
            Outcome::Ok(Client { connection: cluster.connect(server).await?, roles: HashMap::new(), unanswered: 0 })
        };
        let mut application = Application {
            workload,
            clients: [client(0).await?, client(1).await?, client(2).await?],
            rng: fastrand::Rng::with_seed(1),
            tally: Tally { operations: Vec::new(), missing_results: 0, latency: latency_histogram() },
        };
        let consumers = application.subscribe();
        for client in &mut application.clients {
            client.connection.flush().await?;
        }
        cluster.request_all(0, consumers.into_iter()).await?;
        cluster.await_health().await?;
        if workload == Workload::Jobs {
            (0..WORKERS).for_each(|worker| application.clients[worker % SERVERS].add_worker());
        }
        Ok(application)
    }

    pub(super) fn results_per_operation(&self) -> u64 {
        if self.workload == Workload::Watchers { WATCHERS as u64 } else { 1 }
    }

    /// Begins operations for so long, and waits for their results. Returns their number, and the latency of each result.
    pub(super) async fn operate(&mut self, time: Duration) -> Outcome<(u64, Histogram<u64>)> {
        let count = (time.as_secs_f64() * self.workload.rate() as f64).ceil() as u64;
        let mut schedule = Schedule::new(self.workload.rate())?;
        for _ in 0..count {
            let due_ns = loop {
                tokio::select! {
                    biased;
                    due_ns = schedule.next() => break due_ns?,
                    received = self.receive() => received?,
                }
            };
            self.begin(due_ns).await?;
        }
        let deadline = Instant::now() + TIMEOUT;
        while self.tally.missing_results > 0 || self.unanswered() > 0 {
            if !self.receive_before(deadline).await? {
                let (missing, expected) = (self.tally.missing_results, count * self.results_per_operation());
                let answers = self.unanswered();
                return Err(Failure::new(format!("{missing} of {expected} results and {answers} answers are missing")));
            }
        }
        Ok((count, std::mem::replace(&mut self.tally.latency, latency_histogram())))
    }

    /// Lets time pass without new operations.
    pub(super) async fn idle(&mut self, time: Duration) -> Outcome<()> {
        let deadline = Instant::now() + time;
        while self.receive_before(deadline).await? {}
        Ok(())
    }

    /// Subscribes through each server in turn. Returns the requests that make the consumers.
    fn subscribe(&mut self) -> Vec<Request> {
        // Durable consumers have a stream and a subject of their own; watchers all have the bucket.
        let sources: Vec<_> = match self.workload {
            Workload::Jobs => return vec![assets::pull_consumer()],
            Workload::Gets | Workload::Listings => return Vec::new(),
            Workload::Services => (0..SERVICES).map(assets::service).map(Some).collect(),
            Workload::Devices => (0..DEVICES).map(assets::device).map(Some).collect(),
            Workload::Watchers => vec![None; WATCHERS],
        };
        let subscribe = |(number, source): (usize, Option<(String, String)>)| {
            let client = &mut self.clients[number % SERVERS];
            let (name, inbox) = (format!("consumer-{number}"), client.connection.subscribe());
            let (request, role) = match source {
                Some((stream, subject)) => {
                    (assets::push_consumer(&stream, &name, &subject, &inbox.subject), Role::Subscriber { subject })
                }
                None => (assets::ordered_consumer(&name, &inbox.subject, false), Role::Watcher { next_operation: 0 }),
            };
            client.roles.insert(inbox.number, role);
            request
        };
        sources.into_iter().enumerate().map(subscribe).collect()
    }

    async fn begin(&mut self, due_ns: u64) -> Outcome<()> {
        let (operation, missing_results) = (self.tally.operations.len(), self.results_per_operation());
        self.tally.operations.push(Operation { due_ns, missing_results });
        self.tally.missing_results += missing_results;
        // Watchers check the order of puts, which only one connection keeps.
        let client = &mut self.clients[if self.workload == Workload::Watchers { 0 } else { operation % SERVERS }];
        let mut publish = |subject: &str, headers: &str, bytes| {
            let mut payload = payload(bytes);
            write_stamp(&mut payload, due_ns, operation as u64);
            client.request(subject, headers, &payload, Role::Confirmation);
        };
        match self.workload {
            Workload::Jobs => {
                publish(
                    &format!("jobs.{operation}"),
                    &format!("NATS/1.0\r\nNats-Msg-Id: {operation}\r\n\r\n"),
                    JOB_BYTES,
                );
            }
            Workload::Services => publish(&assets::service(self.rng.usize(..SERVICES)).1, "", EVENT_BYTES),
            Workload::Devices => publish(&assets::device(self.rng.usize(..DEVICES)).1, "", EVENT_BYTES),
            Workload::Watchers => publish(&assets::key(operation % WATCHED_KEYS), "", VALUE_BYTES),
            Workload::Gets => {
                let subject = format!("$JS.API.DIRECT.GET.{BUCKET}.{}", assets::key(operation % KEYS));
                client.request(&subject, "", b"", Role::Get { operation });
            }
            Workload::Listings => client.begin_listing(operation),
        }
        client.connection.write().await
    }

    fn unanswered(&self) -> usize {
        self.clients.iter().map(|client| client.unanswered).sum()
    }

    /// Returns whether it was in time.
    async fn receive_before(&mut self, deadline: Instant) -> Outcome<bool> {
        tokio::select! {
            received = self.receive() => received.map(|()| true),
            () = sleep_until(deadline) => Ok(false),
        }
    }

    /// Writes what is queued, and handles the next message if one comes. Nothing is lost if the future is dropped.
    async fn receive(&mut self) -> Outcome<()> {
        let [a, b, c] = self.clients.each_mut().map(|client| client.connection.receive_any(TIMEOUT));
        let (server, message) = tokio::select! {
            message = a => (0, message?),
            message = b => (1, message?),
            message = c => (2, message?),
        };
        message.map_or(Ok(()), |message| self.clients[server].take(&message, &mut self.tally))
    }
}

impl Client {
    fn request(&mut self, subject: &str, headers: &str, payload: &[u8], role: Role) {
        let inbox = self.connection.reply_inbox();
        self.connection.publish(subject, Some(&inbox), headers, payload);
        self.roles.insert(inbox.number, role);
        self.unanswered += 1;
    }

    fn add_worker(&mut self) {
        let inbox = self.connection.subscribe();
        pull(&mut self.connection, &inbox);
        self.roles.insert(inbox.number, Role::Worker(inbox));
    }

    fn begin_listing(&mut self, operation: usize) {
        let inbox = self.connection.subscribe();
        let (subject, body) = assets::ordered_consumer(&listing_name(operation), &inbox.subject, true);
        self.request(&subject, "", body.as_bytes(), Role::Creation { listing: inbox.number });
        let missing = (0..KEYS).map(assets::key).collect();
        self.roles.insert(inbox.number, Role::Listing(Listing { operation, inbox, is_created: false, missing }));
    }

    fn take(&mut self, message: &Message, tally: &mut Tally) -> Outcome<()> {
        if message.status() == Some(STATUS_CONTROL) {
            if !message.reply.is_empty() {
                self.connection.publish(&message.reply, None, "", b"");
            }
            return Ok(());
        }
        let wrong = |what: &str| Failure::new(format!("{what}: {}", message.subject));
        let stamped =
            || read_stamp(&message.payload).map(|(_, number)| number as usize).ok_or_else(|| wrong("no stamp"));
        match (self.roles.get_mut(&message.inbox).ok_or_else(|| wrong("a message too many"))?, message.status()) {
            (Role::Worker(inbox), Some(status)) if STATUS_PULL_AGAIN.contains(&status) => {
                pull(&mut self.connection, inbox)
            }
            (_, Some(_)) => return Err(message.unexpected()),
            (Role::Worker(inbox), None) => {
                tally.note_result(stamped()?)?;
                self.connection.publish(&message.reply, None, "", b"+ACK");
                pull(&mut self.connection, inbox);
            }
            (Role::Subscriber { subject }, None) => {
                ensure(message.subject == *subject, || wrong("a message for another consumer"))?;
                tally.note_result(stamped()?)?;
                self.connection.publish(&message.reply, None, "", b"+ACK");
            }
            (Role::Watcher { next_operation }, None) => {
                ensure(stamped()? == *next_operation, || wrong("a watcher gets a put out of turn"))?;
                tally.note_result(*next_operation)?;
                *next_operation += 1;
            }
            (Role::Listing(listing), None) => {
                let place = listing.missing.iter().position(|key| *key == message.subject);
                listing.missing.swap_remove(place.ok_or_else(|| wrong("a key too many in a list"))?);
                self.advance_listing(message.inbox, tally)?;
            }
            (&mut Role::Get { operation }, None) => {
                ensure(message.payload == assets::value(operation % KEYS).as_bytes(), || message.unexpected())?;
                tally.note_result(operation)?;
                self.close_request(message);
            }
            (&mut Role::Creation { listing }, None) => {
                self.take_confirmation(message)?;
                if let Some(Role::Listing(listing)) = self.roles.get_mut(&listing) {
                    listing.is_created = true;
                }
                self.advance_listing(listing, tally)?;
            }
            (Role::Confirmation, None) => self.take_confirmation(message)?,
        }
        Ok(())
    }

    fn take_confirmation(&mut self, message: &Message) -> Outcome<()> {
        self.close_request(message);
        ensure(message.json()?["error"].is_null(), || message.unexpected())
    }

    fn close_request(&mut self, answer: &Message) {
        self.roles.remove(&answer.inbox);
        self.unanswered -= 1;
    }

    /// Ends a listing that has its keys and the answer about its consumer, which come in either order.
    fn advance_listing(&mut self, inbox: u64, tally: &mut Tally) -> Outcome<()> {
        if let Some(Role::Listing(listing)) = self.roles.get(&inbox)
            && listing.is_created
            && listing.missing.is_empty()
        {
            tally.note_result(listing.operation)?;
            self.connection.unsubscribe(&listing.inbox);
            let deletion = format!("$JS.API.CONSUMER.DELETE.{BUCKET}.{}", listing_name(listing.operation));
            self.roles.remove(&inbox);
            self.request(&deletion, "", b"", Role::Confirmation);
        }
        Ok(())
    }
}

impl Tally {
    fn note_result(&mut self, number: usize) -> Outcome<()> {
        let operation = self.operations.get_mut(number).filter(|operation| operation.missing_results > 0);
        let operation = operation.ok_or_else(|| Failure::new(format!("operation {number} has a result too many")))?;
        operation.missing_results -= 1;
        self.missing_results -= 1;
        self.latency.saturating_record(now_ns() - operation.due_ns);
        Ok(())
    }
}

fn pull(connection: &mut Connection, inbox: &Inbox) {
    let (subject, body) = assets::pull();
    connection.publish(&subject, Some(inbox), "", body.as_bytes());
}

fn listing_name(operation: usize) -> String {
    format!("listing-{operation}")
}

fn ensure(holds: bool, failure: impl FnOnce() -> Failure) -> Outcome<()> {
    if holds { Ok(()) } else { Err(failure()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_that_comes_twice_or_of_no_operation_is_refused() {
        let operations = (0..2).map(|_| Operation { due_ns: now_ns(), missing_results: 1 }).collect();
        let mut tally = Tally { operations, missing_results: 2, latency: latency_histogram() };
        assert_eq!([1, 1, 2].map(|operation| tally.note_result(operation).is_ok()), [true, false, false]);
        assert_eq!((tally.missing_results, tally.latency.len()), (1, 1));
    }
}
