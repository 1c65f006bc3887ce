//! The service inside a shard: it is told what has come for it, and what it wants is done.
//!
//! Messages and relays wait in the intake while connections and rings are handled. At the end of the turn the service
//! gets them, in order, and then its own turn. What it puts into its outbox is carried out before the turn's output
//! leaves, so it follows the ordinary rules: rings before sockets, and nothing overtakes what it was caused by. For the
//! same reason the service is told what waits for it, without a turn of its own, whenever something is to leave in
//! mid-turn: a client must not be able to act upon what another one published while something that was published before
//! waits.

mod removal;

use std::collections::HashMap;

use bytes::Bytes;
use foldhash::fast::RandomState;

use self::removal::Holds;
use super::intake::Waiting;
use super::interest::{Listeners, Watches, imports_service};
use super::outbox::{Actions, RecordedMessage};
use super::signals::Signal;
use super::{
    Due, Outbox, Roster, Service, ServiceAction, ShardControl, Source, Subscription, Surroundings, TURN_BYTES,
    each_pattern,
};
use crate::auth::{AccountHold, AccountNo};
use crate::base::clock::{Clock, Tick};
use crate::base::work::WorkMeter;
use crate::shard::connection::blocks::BlockPool;
use crate::shard::connection::conn::Sub;
use crate::shard::io::Io;
use crate::shard::links::batch::INLINE_BODY_MAX;
use crate::shard::links::masks::SiblingMask;
use crate::shard::links::siblings::Siblings;
use crate::shard::neighbours::descriptor::Provenance;
use crate::shard::peers::Peers;
use crate::shard::routing::accounts::Accounts;
use crate::shard::routing::burst::BurstSender;
use crate::shard::routing::crossing::ANSWER_PREFIX;
use crate::shard::routing::deliver::{Publisher, Transit};
use crate::shard::slots::{ConnSlot, SubSlot};
use crate::shard::snapshot::{Opaque, ServiceSnapshot};
use crate::shard::{Local, Router, Shard};
use crate::storage::log::{Answer, LogId, Request, RequestId};
use crate::wire::burst::Shapes;
use crate::wire::message::{self, Message, Tail};

/// A service that always has something more to say to itself goes on in the next turn after so many rounds.
const ROUNDS_MAX: usize = 32;
/// Where a subscription of the service stands, and whether other shards know of it. Its account keeps its number.
type ListeningSlot = (SubSlot, bool, AccountHold);

/// The place of the service in a shard.
#[derive(Default)]
pub(crate) struct ServiceHost {
    /// Away while it is at work, so that what it sends cannot enter it again.
    hosted: Option<Box<Hosted>>,
    /// How many shards have removed theirs, until all have.
    removals: u16,
}

/// A service and what its shard knows of it.
struct Hosted {
    service: Box<dyn Service>,
    outbox: Outbox,
    /// Its subscriptions that come and go, by account, tag and pattern.
    subscriptions: HashMap<(AccountNo, u64, Box<[u8]>), ListeningSlot, RandomState>,
    watches: Watches,
    holds: Holds,
    /// It has been told the configuration that is in force.
    is_configured: bool,
    /// The messages that it is being given; empty otherwise.
    mail: Waiting,
    answers: Vec<Answer>,
    requests: Vec<(LogId, Request)>,
    /// Commits on their way to the disk, and files that are made ready, for which commits may wait.
    commits: Vec<(LogId, RequestId)>,
    /// As it was read at the beginning of this turn.
    clock: Clock,
    /// A turn is due: it has been given something since the last one, or asked for another.
    is_due: bool,
    deadline: Option<Tick>,
    /// In its last turn it could not deliver.
    wants_room: bool,
    /// It gets no subscriptions any more.
    is_withdrawn: bool,
    is_stopping: bool,
}

impl Hosted {
    fn read_clocks<I: Io>(&mut self, io: &mut I) {
        let now = Tick::from_nanos(io.now());
        self.clock.set(now, io.calendar());
    }

    fn turn(&mut self, may_deliver: bool, pace_bytes: usize, interest: &mut Listeners<'_>, peers: &mut Peers) {
        let turn_bytes = pace_bytes.clamp(TURN_BYTES / 64, TURN_BYTES);
        let around = &mut Surroundings { may_deliver, turn_bytes, interest, backlogs: peers.backlogs() };
        let Due { again, deadline } = self.service.turn(&self.clock, around, &mut self.outbox);
        (self.is_due, self.deadline, self.wants_room) = (again, deadline, !may_deliver);
    }
}

impl ServiceHost {
    /// Tells the service something at once, unless it is being stopped.
    pub(crate) fn call(&mut self, call: impl FnOnce(&mut dyn Service, &Clock, &mut Outbox)) {
        if let Some(hosted) = self.hosted.as_mut().filter(|hosted| !hosted.is_stopping) {
            call(&mut *hosted.service, &hosted.clock, &mut hosted.outbox);
            hosted.is_due = true;
        }
    }

    /// Begins the reads and writes of files that the service has asked for in this turn.
    pub(crate) fn submit_requests<I: Io>(&mut self, io: &mut I) {
        let Some(hosted) = &mut self.hosted else { return };
        for (log, request) in hosted.requests.drain(..) {
            if let Request::Commit { id, .. } | Request::Prepare { id, .. } = request {
                hosted.commits.push((log, id));
            }
            io.file(log, request);
        }
    }

    /// Another configuration is in force: the service is to be told.
    pub(crate) fn configure(&mut self) {
        if let Some(hosted) = &mut self.hosted {
            (hosted.is_configured, hosted.is_due) = (false, true);
        }
    }

    /// Whether there is a service inside.
    #[must_use]
    pub(crate) fn is_installed(&self) -> bool {
        self.hosted.is_some()
    }

    /// The service is to have a turn.
    pub(crate) fn wake(&mut self) {
        if let Some(hosted) = &mut self.hosted {
            hosted.is_due = true;
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.hosted.as_ref().is_some_and(|hosted| hosted.is_stopping)
    }

    /// Lets the service tell waiting clients that the server shuts down.
    pub(crate) fn announce_shutdown(&mut self) {
        if let Some(hosted) = &mut self.hosted {
            hosted.service.announce_shutdown();
            hosted.is_due = true;
        }
    }

    /// Begins to stop the service: from now on it gets turns and nothing else.
    pub(crate) fn stop<I: Io>(&mut self, io: &mut I) {
        if let Some(hosted) = &mut self.hosted {
            hosted.read_clocks(io);
            hosted.service.stop(&hosted.clock);
            (hosted.is_stopping, hosted.is_due) = (true, true);
        }
    }

    /// Whether the service has been stopped, or there is none.
    #[must_use]
    pub(crate) fn is_stopped(&self) -> bool {
        self.hosted.as_ref().is_none_or(|hosted| hosted.is_stopping && hosted.service.is_stopped())
    }

    /// See [`Service::take_stores`].
    #[cfg(test)]
    pub(crate) fn take_stores(&mut self) -> Vec<(LogId, crate::storage::store::Store)> {
        self.hosted.as_mut().map(|hosted| hosted.service.take_stores()).unwrap_or_default()
    }

    pub(crate) fn snapshot<I: Io>(&mut self, io: &mut I, want: &Opaque) -> Option<ServiceSnapshot> {
        let hosted = self.hosted.as_mut()?;
        hosted.read_clocks(io);
        Some(hosted.service.snapshot(&hosted.clock, want))
    }

    /// Those of the subjects whose interest the service follows.
    pub(crate) fn watched_topics(&self) -> u64 {
        self.hosted.as_ref().map_or(0, |hosted| hosted.watches.topics())
    }

    /// Whether the service needs another turn at once.
    pub(crate) fn goes_on(&self, local: &Local, accounts: &Accounts, siblings: &Siblings) -> bool {
        self.hosted.as_ref().is_some_and(|hosted| {
            let has_room = hosted.wants_room && !siblings.is_spilled();
            hosted.is_due || !local.intake.is_empty() || has_room || !accounts.changed().for_service.is_empty()
        })
    }

    /// When the service's next turn is due, on the clock of the shard. What is overdue only for want of room comes when
    /// there is some.
    pub(crate) fn due_at(&self, now: u64) -> Option<u64> {
        let hosted = self.hosted.as_ref()?;
        hosted.deadline.map(Tick::nanos).filter(|at| *at > now || !hosted.wants_room)
    }
}

impl Shard {
    /// Puts a service into the shard. It gets what other instances have relayed before.
    /// `clock` is the one that it has known until now.
    ///
    /// # Panics
    /// If there is a service already.
    pub(crate) fn install(&mut self, service: Box<dyn Service>, clock: Clock) {
        assert!(self.service.hosted.is_none(), "a shard has one service");
        let slots = service.subscriptions().iter().map(|it| self.router.listen(&mut self.local, it)).collect();
        if let Some(joined) = service.joined() {
            self.router.accounts[AccountNo::DEFAULT].join(joined, slots);
        }
        self.local.intake.has_service = true;
        self.router.neighbours.report_open_routes(&mut self.local);
        self.service.hosted = Some(Box::new(Hosted {
            service,
            outbox: Outbox::new(BlockPool::new(&self.config)),
            subscriptions: HashMap::default(),
            watches: Watches::default(),
            holds: Holds::default(),
            is_configured: false,
            mail: Waiting::default(),
            answers: Vec::new(),
            requests: Vec::new(),
            commits: Vec::new(),
            clock,
            is_due: true,
            deadline: None,
            wants_room: false,
            is_withdrawn: false,
            is_stopping: false,
        }));
    }

    /// Tells the service something that does not come through the intake, behind what waits there.
    pub(crate) fn call_service<I: Io>(&mut self, io: &mut I, call: impl FnOnce(&mut dyn Service, &Clock, &mut Outbox)) {
        self.attend_service(io);
        if let Some(hosted) = &mut self.service.hosted {
            hosted.read_clocks(io);
        }
        self.service.call(call);
        self.carry_out_calls(io);
    }

    /// Does what the service wants after [`ServiceHost::call`]. Nothing leaves before the end of the turn.
    pub(crate) fn carry_out_calls<I: Io>(&mut self, io: &mut I) {
        let Some(mut hosted) = self.service.hosted.take() else { return };
        let withheld = std::mem::replace(&mut self.router.withholds, true);
        self.carry_out(io, &mut hosted);
        self.router.withholds = withheld;
        self.service.hosted = Some(hosted);
    }

    pub(crate) fn set_roster<I: Io>(&mut self, io: &mut I, roster: &Roster) {
        self.call_service(io, |service, now, out| service.roster_changed(now, roster, out));
    }

    /// See [`Service::hand_over`].
    pub(crate) fn hand_over_service<I: Io>(&mut self, io: &mut I) {
        self.call_service(io, |service, now, out| service.hand_over(now, out));
    }

    /// See [`Service::is_handing_over`].
    pub(crate) fn is_service_handing_over(&self) -> bool {
        !self.local.client_pauses.is_empty()
            || self.service.hosted.as_ref().is_some_and(|hosted| hosted.service.is_handing_over())
    }

    /// Reads the clocks for this turn, and passes on what has become of requests for files, and another configuration:
    /// the service has to listen in a new account before its first client is read.
    pub(crate) fn begin_service_turn<I: Io>(&mut self, io: &mut I) {
        let Some(hosted) = &mut self.service.hosted else { return };
        hosted.read_clocks(io);
        io.file_answers(&mut hosted.answers);
        for Answer { log, id, outcome, free } in hosted.answers.drain(..) {
            hosted.commits.retain(|commit| *commit != (log, id));
            hosted.service.completed(&hosted.clock, log, id, outcome, free);
            hosted.is_due = true;
        }
        if !std::mem::replace(&mut hosted.is_configured, true) {
            hosted.watches.reload(&mut self.router.accounts, &self.config.access);
            hosted.service.configured(&hosted.clock, &self.config, &mut hosted.outbox);
            self.carry_out_calls(io);
        }
    }

    /// The service's part of the end of a turn. `true` if it had something to do.
    pub(crate) fn run_service<I: Io>(&mut self, io: &mut I) -> bool {
        let Some(mut hosted) = self.service.hosted.take() else { return false };
        while let Some(changed) = self.router.accounts.changed().for_service.pop() {
            hosted.watches.take_changes(&mut self.router.accounts, changed, |account, subject| {
                hosted.service.interest_changed(account, subject);
                hosted.is_due = true;
            });
        }
        let has_room = hosted.wants_room && !self.router.siblings.is_spilled();
        hosted.is_due |= has_room || hosted.deadline.is_some_and(|deadline| deadline <= hosted.clock.tick());
        let mut rounds = 0;
        let (mut had_turn, mut is_spent) = (false, false);
        // It gets its turn when it knows everything, and another one if that has brought something more to know.
        // Each turn has a new budget of work, so sockets come first once that was needed.
        while rounds < ROUNDS_MAX && (!self.local.intake.is_empty() || hosted.is_due && !had_turn && !is_spent) {
            rounds += 1;
            had_turn = self.local.intake.is_empty();
            if had_turn {
                let Router { accounts, awaited, siblings, .. } = &mut self.router;
                let interest = &mut Listeners { accounts, access: &self.config.access, awaited };
                let (meter, may_deliver) = (WorkMeter::start(), !siblings.is_spilled());
                hosted.turn(may_deliver, self.local.thresholds.pace_bytes, interest, &mut self.peers);
                is_spent = meter.is_step_done();
                self.carry_out(io, &mut hosted);
            } else {
                self.tell(io, &mut hosted);
            }
            self.service.send_signals(&mut self.local, &mut self.router.siblings);
        }
        self.flush_if_large(io);
        if rounds > 0 {
            self.local.meter.service = hosted.service.memory();
            hosted.service.take_requests(&mut hosted.requests);
        }
        self.service.hosted = Some(hosted);
        rounds > 0
    }

    /// Tells the service what has come for it, because something is about to leave that may have been published after
    /// it.
    pub(crate) fn attend_service<I: Io>(&mut self, io: &mut I) {
        if self.local.intake.is_empty() {
            return;
        }
        let Some(mut hosted) = self.service.hosted.take() else { return };
        self.router.withholds = true;
        let mut rounds = 0;
        while rounds < ROUNDS_MAX && !self.local.intake.is_empty() {
            rounds += 1;
            self.tell(io, &mut hosted);
        }
        self.router.withholds = false;
        self.service.hosted = Some(hosted);
    }

    /// Tells the service what waits. Nothing leaves before all that follows from it is in the open batches.
    fn tell<I: Io>(&mut self, io: &mut I, hosted: &mut Hosted) {
        self.local.intake.swap(&mut hosted.mail);
        if !hosted.is_stopping {
            hosted.mail.tell(&mut *hosted.service, &hosted.clock, &self.router, &mut hosted.outbox);
        }
        hosted.mail.clear();
        hosted.is_due = true;
        let withheld = std::mem::replace(&mut self.router.withholds, true);
        self.carry_out(io, hosted);
        self.router.withholds = withheld;
    }

    /// Whether the service has answered what it was told, as far as answers wait for the disk.
    pub(crate) fn has_service_answered(&self) -> bool {
        let is_told = self.local.intake.is_empty();
        self.service.hosted.as_ref().is_none_or(|hosted| is_told && !hosted.is_due && hosted.commits.is_empty())
    }

    /// Frees the buffers of a shard that rests, or is short of memory.
    pub(crate) fn trim_service(&mut self) {
        if let Some(hosted) = &mut self.service.hosted {
            self.local.intake.trim();
            self.router.neighbours.pulls.trim(self.local.now);
            hosted.outbox = Outbox::new(BlockPool::new(&self.config));
            hosted.mail = Waiting::default();
            hosted.service.rest();
            self.local.meter.service = hosted.service.memory();
        }
    }

    /// Does what the service wants, in order, and tells it what was asked in vain.
    fn carry_out<I: Io>(&mut self, io: &mut I, hosted: &mut Hosted) {
        while !hosted.outbox.is_empty() {
            let mut outbox = std::mem::take(&mut hosted.outbox);
            let unheard = self.carry_out_once(io, hosted, &outbox);
            outbox.clear();
            if hosted.outbox.is_empty() {
                hosted.outbox = outbox;
            } else {
                hosted.outbox.take_pool_of(outbox);
            }
            for number in unheard {
                hosted.service.unheard(&hosted.clock, number, &mut hosted.outbox);
                hosted.is_due = true;
            }
        }
    }

    /// Does what the service wants, in order. Gives the numbers of what was asked and nobody listens to.
    fn carry_out_once<I: Io>(&mut self, io: &mut I, hosted: &mut Hosted, outbox: &Outbox) -> Vec<u64> {
        let (mut unheard, mut actions) = (Vec::new(), outbox.actions());
        while let Some(action) = actions.next() {
            match action {
                ServiceAction::Publish(letter) => {
                    let is_heard = self.post(io, &letter);
                    unheard.extend(letter.number.filter(|_| !is_heard));
                    if actions.may_have_burst(&letter) && !self.router.accounts[letter.account].crosses {
                        self.post_burst(io, &letter, &mut actions);
                    }
                }
                ServiceAction::Relay { to, source, said } => self.relay(io, to, source, said),
                ServiceAction::Frame { to, frame } => self.peers.send(to, frame),
                ServiceAction::Deliver(deliveries) => deliveries.post(self, io),
                ServiceAction::Control(control) => self.obey_service(hosted, control),
                ServiceAction::Subscribe(_) if hosted.is_withdrawn => {}
                ServiceAction::Subscribe(subscription) => {
                    let slot = self.router.listen(&mut self.local, &subscription);
                    let Subscription { account, tag, pattern, of_own_shard } = subscription;
                    let hold = self.config.access.hold(account);
                    hosted.subscriptions.insert((account, tag, pattern.into()), (slot, !of_own_shard, hold));
                }
                ServiceAction::Unsubscribe { account, tag, pattern } => {
                    if let Some(slot) = hosted.subscriptions.remove(&(account, tag, pattern.into())) {
                        self.router.ignore(&mut self.local, account, pattern, slot);
                    }
                }
                ServiceAction::Watch { account, subject, is_on: true } => {
                    hosted.watches.add(&mut self.router.accounts, &self.config.access, (account, subject.into()));
                }
                ServiceAction::Watch { account, subject, is_on: false } => {
                    hosted.watches.remove(&mut self.router.accounts, &(account, subject.into()));
                }
                ServiceAction::RelayAbout { to, account, source, said } => {
                    let said = [said, &self.local.described(account, source)].concat();
                    hosted
                        .outbox
                        .relay(Some(to), Source::of_service(self.id()), |bytes| bytes.extend_from_slice(&said));
                }
                ServiceAction::Refuse { account, source, subject, reply } => {
                    self.refuse_for_service(io, account, source, subject, reply);
                }
            }
        }
        unheard
    }

    fn obey_service(&mut self, hosted: &mut Hosted, control: &ShardControl) {
        let Self { local, router, .. } = self;
        match *control {
            ShardControl::PingRoutes(number) => router.neighbours.ping_routes(local, number),
            ShardControl::AnnounceMetaGroup(id, version) => {
                _ = local.shared.meta_group.send_replace(Some((id, version)))
            }
            ShardControl::SetAdmission(ref it) => _ = local.shared.admission.send_replace(Some((**it).clone())),
            ShardControl::SteerClock(steering) => hosted.clock.steer(steering),
            ShardControl::Stall { source, millis } => router.stall(local, source, millis),
            ShardControl::SetSuspended { source, is_on } => {
                hosted.holds.set_suspended(source, is_on);
                let signal = (if is_on { Signal::Suspend } else { Signal::Resume })(source.conn, source.cid);
                self.service.send_signal(local, &mut router.siblings, source.shard, signal);
            }
            ShardControl::PauseClients(number, ref subjects) => {
                hosted.holds.pauses.insert(number);
                local.client_pauses.begin(number, (**subjects).clone());
            }
            ShardControl::ResumeClients(number) => {
                hosted.holds.pauses.remove(&number);
                router.resume_clients(local, number);
            }
            ShardControl::ResumePulls(ref changes) => {
                let Router { accounts, config, awaited, neighbours, .. } = router;
                let interest = &mut Listeners { accounts, access: &config.access, awaited };
                neighbours.resume_pulls(local.now, changes, interest, &mut hosted.outbox);
            }
        }
    }

    /// Answers a request with 503. Where somebody waits for the answer in another account or on another server, it
    /// comes as a message.
    fn refuse_for_service<I: Io>(
        &mut self,
        io: &mut I,
        account: AccountNo,
        source: Source,
        subject: &[u8],
        reply: &[u8],
    ) {
        // Another account or another server may have what this service has not.
        let is_imported = imports_service(&self.config.access, account, subject);
        if reply.is_empty() || is_imported || self.router.accounts[account].destinations(subject).remote.is_some() {
        } else if reply.starts_with(ANSWER_PREFIX) || self.router.accounts[account].destinations(reply).is_only_remote()
        {
            let mut tail = Vec::new();
            let (header_bytes, argument_bytes) = message::push_no_responders(&mut tail, subject);
            let tail = Tail::Joined(&tail);
            let status = Message { subject: reply, to: b"", reply_bytes: 0, header_bytes, argument_bytes, tail };
            let publisher = Publisher::new(Source::of_service(self.id()), None);
            self.publish_for(io, Transit::own(account, &publisher, &status));
        } else {
            self.router.no_responders(&mut self.local, account, source, subject, reply);
        }
    }

    /// Sends a message of the service. `false` if nobody wants it.
    pub(crate) fn post<I: Io>(&mut self, io: &mut I, letter: &RecordedMessage<'_>) -> bool {
        let RecordedMessage { account, group, ref message, flow, purpose, .. } = *letter;
        let origin = Source { shard: self.id(), conn: purpose.slot(), cid: flow };
        let publisher = Publisher::new(origin, None);
        let transit = Transit::own(account, &publisher, message);
        if group.is_empty() {
            return self.publish_for(io, transit);
        }
        let of_account = &mut self.router.accounts[account];
        let destinations = of_account.destinations(message.destination());
        let is_only_here =
            !of_account.crosses && destinations.remote.as_ref().is_none_or(|remote| remote.group(group).is_none());
        let Some(queue) = destinations.queue(group).filter(|_| is_only_here) else {
            let provenance = Provenance { queues: Some(&[group]), is_for_groups_only: true, ..Provenance::OWN };
            return self.publish_for(io, Transit { provenance: &provenance, ..transit });
        };
        let is_taken = self.publish_to_group(io, transit, queue);
        self.router.after_deliveries(&mut self.local);
        self.flush_if_large(io);
        is_taken
    }

    /// Sends the next messages of the service, as far as they are like `model`.
    #[inline(never)]
    fn post_burst<I: Io>(&mut self, io: &mut I, model: &RecordedMessage<'_>, actions: &mut Actions<'_>) {
        let origin = Source { shard: self.id(), conn: model.purpose.slot(), cid: model.flow };
        let publisher = Publisher::new(origin, None);
        while let Some(burst) = actions.take_burst(model, &mut Shapes::new()) {
            BurstSender::server(model.account, publisher, &Provenance::OWN).route(self, io, &burst);
        }
    }

    pub(crate) fn publish_for<I: Io>(&mut self, io: &mut I, transit: Transit<'_>) -> bool {
        let spread = self.publish_from(io, transit);
        self.router.after_deliveries(&mut self.local);
        self.flush_if_large(io);
        !spread.is_nowhere()
    }

    /// Says something to the service of one shard, or to those of all.
    fn relay<I: Io>(&mut self, io: &mut I, to: Option<u16>, source: Source, said: &[u8]) {
        let own = self.id();
        let mask = match to {
            None => self.router.siblings.all(),
            Some(shard) => self.router.siblings.find(shard).map_or(SiblingMask::NONE, SiblingMask::from),
        };
        if !mask.is_empty() {
            let here = (source.shard == own && self.local.has(source.conn, source.cid)).then_some(source.conn);
            self.router.feed(&mut self.local, &Publisher::new(source, here), mask);
            let block = (said.len() > INLINE_BODY_MAX).then(|| Bytes::copy_from_slice(said));
            for pos in mask.iter() {
                self.router.siblings.open(pos).push_relay(source, said, block.as_ref());
            }
            self.commit_large(io, mask);
        }
        if to.is_none_or(|shard| shard == own) {
            self.local.intake.push_relay(own, source, said);
        }
    }
}

impl Router {
    /// Subscribes the service.
    fn listen(&mut self, local: &mut Local, subscription: &Subscription) -> SubSlot {
        let Subscription { account, pattern, of_own_shard, .. } = subscription;
        let slot = local.subs.insert(Sub::of_server(ConnSlot::SERVICE, b""));
        local.intake.listen(self.siblings.shard(), slot, subscription);
        let account = &mut self.accounts[*account];
        if *of_own_shard {
            for pattern in each_pattern(pattern) {
                account.share_pattern(pattern);
                account.subscribe_here(pattern, None, slot);
            }
        } else {
            account.subscribe(pattern, None, slot);
        }
        slot
    }

    /// Unsubscribes it.
    fn ignore(&mut self, local: &mut Local, account: AccountNo, pattern: &[u8], (slot, is_told, _): ListeningSlot) {
        let index = &mut self.accounts[account];
        if is_told {
            index.unsubscribe(pattern, None, slot);
        } else {
            each_pattern(pattern).for_each(|pattern| index.unsubscribe_here(pattern, None, slot));
        }
        local.intake.ignore(slot);
        local.subs.remove(slot);
    }
}

#[cfg(test)]
#[path = "hosted_tests.rs"]
mod tests;
