//! Instances of the service that stores messages, with an imitation of the shards around them, and disks that crash.
//!
//! What clients of NATS Streaming and of JetStream do with them is beside their scenarios.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::auth::{AccessTable, AccountNo};
use crate::base::clock::{Clock, Tick, Time};
use crate::base::subject::matches;
use crate::base::work::{self, WorkMeter};
use crate::config::jetstream;
use crate::config::streaming::{Options, StoreType};
use crate::monitor::{ServiceReport, ServiceWant};
use crate::server::persistence::start::{CannotStart, Protocols, assemble};
use crate::shard;
use crate::shard::memory::Budget;
use crate::shard::service::{
    Interest, Outbox, Service, ServiceAction, ServiceMessage, ShardControl, Source, Subscription, Surroundings,
    TURN_BYTES,
};
use crate::shard::slots::ConnSlot;
use crate::sim::storage::disk::Disk;
use crate::storage::log::{LogId, StoreId};
use crate::storage::store::{self, Opened, Store};
use crate::wire::info::{ServerInfo, TlsNotice};

const STORE: StoreId = StoreId([7; 16]);
pub(in crate::sim) const SECOND: i64 = 1_000_000_000;
pub(in crate::sim) const HOUR: i64 = 3600 * SECOND;
/// What the calendar says at first.
const BEGIN: Time = 1_700_000_000 * SECOND;

/// What an instance has to take, in order.
enum Input {
    Message { tag: u64, source: Source, subject: Vec<u8>, reply: Vec<u8>, headers: Vec<u8>, payload: Vec<u8> },
    Relay { from: u16, source: Source, said: Vec<u8> },
}

struct Instance {
    service: Box<dyn Service + Send>,
    subscriptions: Vec<Subscription>,
    intake: VecDeque<Input>,
    logs: Vec<LogId>,
}

impl Instance {
    /// Its subscriptions that take a subject.
    fn takers(&self, subject: &str) -> impl Iterator<Item = &Subscription> {
        let apart = self.service.joined().and_then(|joined| joined.split(subject.as_bytes()));
        let subjects = [Some(subject.as_bytes().to_vec()), apart];
        let is_on = move |pattern: &[u8]| subjects.iter().flatten().any(|subject| matches(pattern, subject));
        self.subscriptions.iter().filter(move |one| crate::shard::service::each_pattern(&one.pattern).any(&is_on))
    }
}

/// Somebody listens to everything but these subjects.
struct AllBut<'a>(&'a BTreeSet<String>);

impl Interest for AllBut<'_> {
    fn is_wanted(&mut self, _: AccountNo, subject: &[u8]) -> bool {
        !std::str::from_utf8(subject).is_ok_and(|subject| self.0.contains(subject))
    }
}

/// The protocols that are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sim) enum Served {
    Streaming,
    JetStream,
    Both,
}

/// A message that a client got.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::sim) struct Got {
    /// Who it came to.
    pub(in crate::sim) inbox: String,
    /// What that sees.
    pub(in crate::sim) subject: String,
    pub(in crate::sim) reply: String,
    pub(in crate::sim) headers: Vec<u8>,
    pub(in crate::sim) payload: Vec<u8>,
}

pub(in crate::sim) struct World {
    served: Served,
    /// Of NATS Streaming.
    pub(in crate::sim) options: Options,
    /// Of JetStream, from the next start on.
    pub(in crate::sim) jetstream: jetstream::Options,
    clock: Clock,
    /// What the calendar is ahead of the monotonic clock.
    ahead: i64,
    instances: Vec<Instance>,
    pub(in crate::sim) disks: BTreeMap<LogId, Disk>,
    /// Subjects on which nobody listens: whatever is asked there goes nowhere.
    pub(in crate::sim) deaf: BTreeSet<String>,
    /// Subjects on which a client answers heartbeats.
    pub(in crate::sim) alive: BTreeSet<String>,
    /// What clients have got, in order.
    pub(in crate::sim) got: Vec<Got>,
    next_reply: u64,
    pub(in crate::sim) may_deliver: bool,
    /// Id of the connection that clients publish on.
    pub(in crate::sim) cid: u64,
    /// Ids of the connections that are to be suspended, once for each reason. They can publish all the same, as other
    /// servers do.
    pub(in crate::sim) suspended: Vec<u64>,
    /// Without a limit, unless a scenario says that it is used up.
    pub(in crate::sim) budget: Arc<Budget>,
    /// Turns for which the disks still do nothing, so that nothing is committed.
    pub(in crate::sim) delay: u32,
}

/// What shards are told when nothing is configured.
fn config_of_shards(shards: usize) -> shard::Config {
    let options = crate::config::Options::default();
    let info = ServerInfo {
        server_id: "N".into(),
        server_name: "N".into(),
        host: "127.0.0.1".into(),
        port: 4222,
        tls: TlsNotice::default(),
        headers: true,
        jetstream: true,
        domain: None,
    };
    shard::Config::new(&options, shards, Arc::new(AccessTable::new(&options)), Arc::new(info))
}

fn assert_sound(opened: &Opened) {
    let is_damaged = opened.report.repairs.iter().any(crate::storage::log::recovery::Repair::is_damage);
    assert!(!is_damaged && opened.report.senseless == 0, "{:?}", opened.report);
}

fn options_of_store() -> store::Options {
    let sizes = crate::storage::log::segments::Sizes { min: 1 << 20, max: 2 << 20 };
    let log = crate::storage::log::Options { sizes, ..Default::default() };
    // Snapshots take many turns, as those of large streams do.
    store::Options { log, snapshot_step_bytes: 60, ..Default::default() }
}

impl World {
    /// With a log for each of so many shards, in files.
    pub(in crate::sim) fn new(shards: u16) -> Self {
        Self::with(shards, Options { store: StoreType::File, ..Options::default() })
    }

    pub(in crate::sim) fn with(shards: u16, options: Options) -> Self {
        Self::serving(Served::Streaming, shards, options)
    }

    pub(in crate::sim) fn serving(served: Served, shards: u16, options: Options) -> Self {
        let disks = (0..shards).map(|log| (LogId(log), Disk::new(log.into()))).collect();
        let mut world = Self {
            served,
            options,
            jetstream: jetstream::Options::default(),
            clock: Clock::new(Tick::default(), BEGIN),
            ahead: BEGIN,
            instances: Vec::new(),
            disks,
            deaf: BTreeSet::new(),
            alive: BTreeSet::new(),
            got: Vec::new(),
            next_reply: 0,
            may_deliver: true,
            cid: 1,
            suspended: Vec::new(),
            budget: Arc::default(),
            delay: 0,
        };
        let create = match world.options.store {
            StoreType::Memory => Store::in_memory,
            StoreType::File => Store::create,
        };
        let stores = (0..shards).map(|log| (LogId(log), create(LogId(log), STORE, options_of_store()))).collect();
        world.start(stores, shards).unwrap();
        world
    }

    fn start(&mut self, stores: Vec<(LogId, Store)>, shards: u16) -> Result<(), CannotStart> {
        let latest = stores.iter().filter_map(|(_, store)| store.latest_time()).max();
        self.clock = Clock::new(self.clock.tick(), self.calendar()).go_on_from(latest);
        let protocols = Protocols {
            streaming: Some(&self.options).filter(|_| self.served != Served::JetStream),
            jetstream: Some(&self.jetstream).filter(|_| self.served != Served::Streaming),
        };
        let assembled = assemble(&self.clock, protocols, stores, Vec::new(), 0, shards)?;
        let instance = |(service, logs): (Box<dyn Service + Send>, Vec<LogId>)| Instance {
            subscriptions: service.subscriptions(),
            service,
            intake: VecDeque::new(),
            logs,
        };
        self.instances = assembled.into_iter().map(instance).collect();
        let config = shard::Config { budget: self.budget.clone(), ..config_of_shards(usize::from(shards)) };
        self.suspended.clear();
        for index in 0..self.instances.len() {
            let mut out = Outbox::default();
            self.instances[index].service.configured(&self.clock, &config, &mut out);
            self.carry_out(index, &mut out);
        }
        Ok(())
    }

    /// The process is killed and started anew, with another number of shards perhaps.
    pub(in crate::sim) fn kill(&mut self, shards: u16) {
        self.try_kill(shards).unwrap();
    }

    pub(in crate::sim) fn try_kill(&mut self, shards: u16) -> Result<(), CannotStart> {
        self.kill_with(shards, |opened, _| assert_sound(opened))
    }

    /// What is not committed is dropped, and the protocols begin again: see [`Store::drop_uncommitted`]. For disks
    /// without faults.
    pub(in crate::sim) fn elect(&mut self, shards: u16) {
        let now = Clock::new(self.clock.tick(), self.calendar());
        let stores = self.instances.drain(..).flat_map(|mut instance| instance.service.take_stores());
        let mut stores = stores.collect::<Vec<_>>();
        stores.sort_by_key(|(log, _)| *log);
        let stores = stores.into_iter().map(|(log, store)| {
            let disk = self.disks.get_mut(&log).expect("each log has its disk");
            disk.drop_requests();
            let opened = store.drop_uncommitted(disk, &now, STORE, options_of_store());
            assert_sound(&opened);
            (log, opened.store)
        });
        let stores = stores.collect();
        self.start(stores, shards).unwrap();
    }

    /// As [`World::kill`]; as time passes from then on, all segments are cleaned.
    pub(in crate::sim) fn kill_and_clean(&mut self, shards: u16) {
        let clean = |opened: &mut Opened, now: &Clock| {
            assert_sound(opened);
            opened.store.clean_all(now);
        };
        self.kill_with(shards, clean).unwrap();
    }

    /// As [`World::try_kill`]; `each` sees every store before it is served.
    pub(in crate::sim) fn kill_with(
        &mut self,
        shards: u16,
        each: impl Fn(&mut Opened, &Clock),
    ) -> Result<(), CannotStart> {
        self.instances.clear();
        let mut stores = Vec::new();
        let now = Clock::new(self.clock.tick(), self.calendar());
        for (log, disk) in &mut self.disks {
            disk.crash();
            let mut opened = Store::open(disk, &now, *log, STORE, options_of_store()).expect("opens");
            each(&mut opened, &now);
            let mut store = opened.store;
            if disk.capacity < u64::MAX {
                store.set_free_space(disk.free());
            }
            stores.push((*log, store));
        }
        if self.options.store == StoreType::Memory {
            let create = |log| (LogId(log), Store::in_memory(LogId(log), STORE, options_of_store()));
            stores = (0..shards).map(create).collect();
        }
        self.start(stores, shards)
    }

    /// A client on that shard publishes.
    pub(in crate::sim) fn publish(&mut self, shard: u16, subject: &str, reply: &str, payload: &[u8]) {
        self.publish_with(shard, subject, reply, b"", payload);
    }

    /// The same, with headers.
    pub(in crate::sim) fn publish_with(
        &mut self,
        shard: u16,
        subject: &str,
        reply: &str,
        headers: &[u8],
        payload: &[u8],
    ) {
        let source = Source { shard, conn: ConnSlot(1), cid: self.cid };
        for index in 0..self.instances.len() {
            let of_own = |subscription: &Subscription| !subscription.of_own_shard || index == usize::from(shard);
            let instance = &mut self.instances[index];
            let tags = instance.takers(subject).filter(|one| of_own(one)).map(|one| one.tag).collect::<Vec<_>>();
            for tag in tags {
                instance.intake.push_back(Input::Message {
                    tag,
                    source,
                    subject: subject.into(),
                    reply: reply.into(),
                    headers: headers.to_vec(),
                    payload: payload.to_vec(),
                });
            }
        }
    }

    /// Somebody begins or ceases to listen.
    pub(in crate::sim) fn listen(&mut self, subject: &str, listens: bool) {
        let changes = if listens { self.deaf.remove(subject) } else { self.deaf.insert(subject.to_owned()) };
        for instance in self.instances.iter_mut().filter(|_| changes) {
            instance.service.interest_changed(AccountNo::DEFAULT, subject.as_bytes());
        }
    }

    /// Writes go on meanwhile.
    pub(in crate::sim) fn stall_reads(&mut self, stalls: bool) {
        self.disks.values_mut().for_each(|disk| disk.stalls_reads = stalls);
    }

    /// Whether some instance listens to a subject of that shard's clients.
    pub(in crate::sim) fn has_takers(&self, shard: u16, subject: &str) -> bool {
        self.instances[usize::from(shard)].takers(subject).next().is_some()
    }

    fn take_in(&mut self, index: usize) {
        let mut out = Outbox::default();
        loop {
            let instance = &mut self.instances[index];
            let Some(input) = instance.intake.pop_front() else { break };
            match input {
                Input::Message { tag, source, subject, reply, headers, payload } => {
                    let account = AccountNo::DEFAULT;
                    let (subject, reply, headers, payload) = (&subject[..], &reply[..], &headers[..], &payload[..]);
                    let mail = ServiceMessage {
                        account,
                        tag,
                        source,
                        subject,
                        shown: None,
                        reply,
                        headers,
                        payload,
                        request: None,
                        awaited: None,
                        replies: None,
                    };
                    instance.service.message(&self.clock, &mail, &mut out);
                }
                Input::Relay { from, source, said } => {
                    instance.service.relayed(&self.clock, from, source, &said, &mut out);
                }
            }
            self.carry_out(index, &mut out);
        }
    }

    fn carry_out(&mut self, index: usize, out: &mut Outbox) {
        let mut unheard = Vec::new();
        let singly = |action| match action {
            ServiceAction::Deliver(deliveries) => deliveries.letters().map(ServiceAction::Publish).collect(),
            action => vec![action],
        };
        for action in out.actions().flat_map(singly) {
            match action {
                ServiceAction::Publish(letter) => {
                    let text = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
                    let (subject, reply) = (text(letter.message.subject), text(letter.message.reply()));
                    let inbox = text(letter.message.destination());
                    let body = letter.message.body().strip_suffix(b"\r\n").expect("it ends so");
                    let (headers, payload) = body.split_at(letter.message.header_bytes);
                    let (headers, payload) = (headers.to_vec(), payload.to_vec());
                    if let Some(number) = letter.number {
                        if self.deaf.contains(&subject) {
                            unheard.push(number);
                        } else if self.alive.contains(&subject) {
                            for instance in &mut self.instances {
                                let tag = instance.takers(&reply).next().map(|one| one.tag);
                                let source = Source { shard: 0, conn: ConnSlot(2), cid: 2 };
                                instance.intake.extend(tag.map(|tag| Input::Message {
                                    tag,
                                    source,
                                    subject: reply.clone().into_bytes(),
                                    reply: Vec::new(),
                                    headers: Vec::new(),
                                    payload: Vec::new(),
                                }));
                            }
                        }
                    }
                    self.got.push(Got { inbox, subject, reply, headers, payload });
                }
                ServiceAction::Relay { to, source, said } => {
                    let all = 0..self.instances.len() as u16;
                    let shards = to.map_or(all, |to| to..to + 1);
                    for shard in shards {
                        let relay = Input::Relay { from: index as u16, source, said: said.to_vec() };
                        self.instances[usize::from(shard)].intake.push_back(relay);
                    }
                }
                ServiceAction::Subscribe(subscription) => self.instances[index].subscriptions.push(subscription),
                ServiceAction::Unsubscribe { tag, pattern, .. } => {
                    let is_meant = |one: &Subscription| one.tag == tag && one.pattern == pattern;
                    self.instances[index].subscriptions.retain(|one| !is_meant(one));
                }
                ServiceAction::Control(ShardControl::SetSuspended { source, is_on: true }) => {
                    self.suspended.push(source.cid)
                }
                ServiceAction::Control(ShardControl::SetSuspended { source, is_on: false }) => {
                    let place = self.suspended.iter().position(|cid| *cid == source.cid);
                    self.suspended.remove(place.expect("only who is suspended is resumed"));
                }
                _ => {}
            }
        }
        out.clear();
        for number in unheard {
            self.instances[index].service.unheard(&self.clock, number, out);
        }
        if !out.is_empty() {
            self.carry_out(index, out);
        }
    }

    /// One turn of each instance. Returns whether there was anything to do, and when there is.
    pub(in crate::sim) fn turn(&mut self) -> (bool, Option<Tick>) {
        let is_delayed = self.delay > 0;
        self.delay -= u32::from(is_delayed);
        let (mut busy, mut deadline) = (is_delayed, None);
        for index in 0..self.instances.len() {
            let (mut out, meter) = (Outbox::default(), WorkMeter::start());
            self.take_in(index);
            let may_deliver = self.may_deliver;
            let around = &mut Surroundings {
                may_deliver,
                turn_bytes: TURN_BYTES,
                interest: &mut AllBut(&self.deaf),
                backlogs: &[],
            };
            let due = self.instances[index].service.turn(&self.clock, around, &mut out);
            assert!(meter.spent() <= work::TURN_MAX, "a turn takes {} looks", meter.spent());
            let mut requests = Vec::new();
            self.instances[index].service.take_requests(&mut requests);
            busy |= due.again || !out.is_empty() || !requests.is_empty();
            deadline = [deadline, due.deadline].into_iter().flatten().min();
            self.carry_out(index, &mut out);
            assert!(self.options.store == StoreType::File || requests.is_empty(), "a store in memory has no files");
            for (log, request) in requests {
                self.disks.get_mut(&log).expect("its own").submit(&mut vec![request]);
            }
            for log in self.instances[index].logs.clone().into_iter().filter(|_| !is_delayed) {
                let disk = self.disks.get_mut(&log).expect("its own");
                if let Some((id, outcome)) = disk.step() {
                    busy = true;
                    let free = (disk.capacity < u64::MAX).then(|| disk.free());
                    self.instances[index].service.completed(&self.clock, log, id, outcome, free);
                }
            }
            busy |= self.instances.iter().any(|instance| !instance.intake.is_empty());
        }
        (busy, deadline)
    }

    /// Goes on until there is nothing to do at this moment.
    pub(in crate::sim) fn settle(&mut self) {
        for _ in 0..100_000 {
            if !self.turn().0 {
                return;
            }
        }
        panic!("does not come to rest");
    }

    /// Time passes, and what becomes due in it is done at its time.
    pub(in crate::sim) fn pass(&mut self, nanos: i64) {
        let end = self.clock.tick() + nanos;
        self.settle();
        loop {
            let due = self.turn().1.filter(|due| *due <= end);
            self.skip(due.unwrap_or(end) - self.clock.tick());
            self.settle();
            if due.is_none() {
                return;
            }
        }
    }

    /// Time passes, and nobody looks at what becomes due.
    pub(in crate::sim) fn skip(&mut self, nanos: i64) {
        let now = self.clock.tick() + nanos.max(0);
        self.clock.set(now, self.ahead + (now - Tick::default()));
    }

    /// Somebody sets the calendar.
    pub(in crate::sim) fn set_calendar(&mut self, by: i64) {
        self.ahead += by;
        self.skip(0);
    }

    /// What the calendar says.
    pub(in crate::sim) fn calendar(&self) -> Time {
        self.ahead + (self.clock.tick() - Tick::default())
    }

    /// A clean stop, and a new start.
    pub(in crate::sim) fn restart(&mut self, shards: u16) {
        self.instances.iter_mut().for_each(|instance| instance.service.stop(&self.clock));
        for _ in 0..100_000 {
            if self.instances.iter().all(|instance| instance.service.is_stopped()) {
                return self.kill(shards);
            }
            // A checkpoint that is under way waits for company.
            if let (false, Some(due)) = self.turn() {
                self.skip((due - self.clock.tick()).min(SECOND / 1000));
            }
        }
        panic!("does not stop");
    }
    // ---- what clients do

    /// A subject for answers.
    pub(in crate::sim) fn reply(&mut self) -> String {
        self.next_reply += 1;
        format!("_INBOX.reply.{}", self.next_reply)
    }

    /// What has come to a subject since it was asked for the last time.
    pub(in crate::sim) fn take(&mut self, subject: &str) -> Vec<Got> {
        let (taken, left) = std::mem::take(&mut self.got).into_iter().partition(|got| got.inbox == subject);
        self.got = left;
        taken
    }

    /// Asks, and gives the answer when there is nothing to do any more.
    pub(in crate::sim) fn request(&mut self, shard: u16, subject: &str, payload: &[u8]) -> Option<Vec<u8>> {
        let reply = self.reply();
        self.publish(shard, subject, &reply, payload);
        self.settle();
        let mut answers = self.take(&reply);
        assert!(answers.len() <= 1, "{answers:?}");
        answers.pop().map(|got| got.payload)
    }

    /// What the instances tell for monitoring.
    pub(in crate::sim) fn snapshots(&mut self) -> Vec<ServiceReport> {
        let want = ServiceWant { streaming: self.served != Served::JetStream, ..ServiceWant::default() }.into();
        let snapshots = self.instances.iter_mut().map(|instance| instance.service.snapshot(&self.clock, &want));
        snapshots.map(|snapshot| snapshot.details.into_inner().expect("was wanted")).collect()
    }
}
