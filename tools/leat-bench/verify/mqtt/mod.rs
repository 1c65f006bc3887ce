//! The workload `mqtt`: publishers and subscribers with persistent sessions, which reconnect and send again as MQTT
//! 3.1.1 says, and a reader of retained messages.
//!
//! It has no stream of its own, and no sequence numbers. So [`leat::verify`] does not apply, and its [`ledger`] judges
//! each packet as it comes. Like the streams, a fleet stays for some rounds, and is audited after each.

pub(super) mod ledger;
mod roles;
mod visits;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use leat::verify::Time;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::ledger::{Ledger, Message, PUBLISHERS, Party, SUBSCRIBERS};
use self::roles::{Publisher, Role, Subscriber};
use super::target::{Outage, Target};
use crate::connection::TIMEOUT;
use crate::failure::{Failure, Outcome};
use crate::mqtt::device::Device;
use crate::mqtt::packet::{Ack, Packet, Publish, Session};

/// The pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// How long an audit waits for a retained message: less than [`TIMEOUT`], after which the connection counts as failed.
const RETAINED_TIMEOUT: Duration = Duration::from_secs(15);

/// The clients of one round.
pub(super) struct Fleet {
    /// What its client ids and topics begin with.
    pub(super) name: String,
    /// The seed of its round.
    pub(super) seed: u32,
    target: Rc<Target>,
    pub(super) ledger: RefCell<Ledger>,
    roles: Vec<Rc<RefCell<dyn Role>>>,
    /// Its publishers are to go on.
    is_busy: Cell<bool>,
}

impl Fleet {
    pub(super) fn new(target: &Rc<Target>, name: String, seed: u32) -> Fleet {
        let mut roles: Vec<Rc<RefCell<dyn Role>>> = Vec::new();
        (0..PUBLISHERS.len()).for_each(|index| roles.push(Rc::new(RefCell::new(Publisher::new(index)))));
        (0..SUBSCRIBERS.len()).for_each(|index| roles.push(Rc::new(RefCell::new(Subscriber::new(index)))));
        Fleet { name, seed, target: Rc::clone(target), ledger: RefCell::default(), roles, is_busy: Cell::new(true) }
    }

    /// Makes the sessions and their subscriptions.
    pub(super) async fn create(&self) -> Outcome<()> {
        for party in self.parties() {
            let create = async || {
                let mut device = self.connect(party, Session::Persistent).await?;
                if let Party::Subscriber(index) = party {
                    device.subscribe(&[self.topic('+')], SUBSCRIBERS[index]).await?;
                }
                device.leave().await
            };
            self.insist("make a session", create).await?;
        }
        Ok(())
    }

    /// Starts the clients. After [`Fleet::stop`] they end when all messages have arrived, or none has for too long.
    pub(super) fn start(self: &Rc<Self>, rng: &mut Rng, tasks: &mut JoinSet<()>) {
        for role in &self.roles {
            let (fleet, role, rng) = (Rc::clone(self), Rc::clone(role), rng.fork());
            tasks.spawn_local(async move { visits::attend(&fleet, &role, rng).await });
        }
        let (fleet, rng) = (Rc::clone(self), rng.fork());
        tasks.spawn_local(async move { visits::sample_retained(&fleet, rng).await });
    }

    /// Lets the publishers finish what they have begun.
    pub(super) fn stop(&self) {
        self.is_busy.set(false);
        // The time of a fault does not count against the server.
        self.ledger.borrow_mut().last_progress = self.target.now();
    }

    /// Checks that nothing is missing and that the retained messages are right. One more message of each publisher
    /// shows that the sessions still work, and brings out whatever the server would send again before it.
    pub(super) async fn audit(self: &Rc<Self>) -> Outcome<()> {
        self.close()?;
        self.roles.iter().for_each(|role| role.borrow_mut().probe(self));
        let mut tasks = JoinSet::new();
        self.start(&mut Rng::new(), &mut tasks);
        tasks.join_all().await;
        self.close()?;
        for publisher in 0..PUBLISHERS.len() {
            let Some(oldest) = self.ledger.borrow().retained(publisher) else { continue };
            let read = async || visits::read_retained(self, publisher, RETAINED_TIMEOUT).await;
            let found = self.insist("read a retained message", read).await?;
            self.ledger.borrow_mut().read(oldest, found);
        }
        Ok(())
    }

    /// Removes the sessions and the retained messages.
    pub(super) async fn delete(&self) -> Outcome<()> {
        for party in self.parties() {
            let delete = async || {
                let mut device = self.connect(party, Session::Clean).await?;
                if let Party::Publisher(index) = party {
                    let topic = self.topic(index);
                    let removal =
                        Publish { topic: topic.as_bytes(), qos: 1, id: 1, retain: true, ..Publish::default() };
                    device.output.publish(removal);
                    match device.receive().await? {
                        Packet::Ack(Ack::Puback, 1) => {}
                        other => return Err(other.unexpected()),
                    }
                }
                device.leave().await
            };
            self.insist("remove a session", delete).await?;
        }
        Ok(())
    }

    pub(super) fn record_outage(&self, Outage { fault, begin, end, .. }: Outage) {
        let mut ledger = self.ledger.borrow_mut();
        ledger.note(begin, Party::Server, format!("{fault:?} begins"), None);
        ledger.note(end, Party::Server, format!("{fault:?} is over"), None);
    }

    /// When the latest of the messages that were acknowledged was first sent.
    pub(super) fn last_stored_sent(&self) -> Time {
        self.ledger.borrow().last_stored_sent
    }

    /// Subscribers come first, so that they get none of the removals of [`Fleet::delete`].
    fn parties(&self) -> Vec<Party> {
        self.roles.iter().rev().map(|role| role.borrow().party()).collect()
    }

    fn close(&self) -> Outcome<()> {
        match self.ledger.borrow_mut().close() {
            Some(message) => Err(Failure::new(format!("the server does not acknowledge {message} of {}", self.name))),
            None => Ok(()),
        }
    }

    fn is_over(&self) -> bool {
        let ledger = self.ledger.borrow();
        let has_stalled = Duration::from_nanos(self.target.now() - ledger.last_progress) > self.patience();
        !self.is_busy.get() && (ledger.is_settled() || has_stalled)
    }

    /// Longest wait for a server without a fault.
    fn patience(&self) -> Duration {
        if self.target.replicas > 1 { self.target.patience } else { TIMEOUT }
    }

    /// Repeats a step until it succeeds, or has failed for too long.
    async fn insist<T>(&self, what: &str, step: impl AsyncFn() -> Outcome<T>) -> Outcome<T> {
        let begin = Instant::now();
        loop {
            match step().await {
                Err(_) if begin.elapsed() < self.patience() => sleep(RETRY_INTERVAL).await,
                outcome => return outcome.map_err(|it| Failure::new(format!("cannot {what} of {}: {it}", self.name))),
            }
            self.target.ensure_running()?;
        }
    }

    /// Connects to any server that is up.
    async fn connect(&self, party: Party, session: Session) -> Outcome<Device> {
        let url = self.target.any_mqtt_url().ok_or_else(|| Failure::new("the server is down"))?;
        let id = format!("{}_{party}", self.name);
        let device = tokio::select! {
            device = Device::open(&url, &id, session) => device?,
            () = self.target.presume_lost() => return Err(Failure::new("no CONNACK during a failover")),
        };
        self.note(party, format!("connects to {}", url.place()), None);
        Ok(device)
    }

    fn topic(&self, publisher: impl std::fmt::Display) -> String {
        format!("{}/{publisher}", self.name)
    }

    fn identify(&self, party: Party, publish: Publish<'_>) -> Option<Message> {
        let publisher = (0..PUBLISHERS.len()).find(|index| self.topic(index).as_bytes() == publish.topic);
        self.ledger.borrow_mut().identify(party, publisher, publish.payload)
    }

    fn note(&self, party: Party, text: impl Into<String>, message: Option<Message>) {
        self.ledger.borrow_mut().note(self.target.now(), party, text, message);
    }
}
