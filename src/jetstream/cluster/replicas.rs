//! This server's share of the directory: what its homes are told, and what the other servers are told of them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::assignment_checks::AssignmentChecks;
use super::confirmation::Confirmation;
use super::directory::{Directory, StreamName, StreamRecord};
use super::messages::{Message, Offer, Question};
use super::peers::Peers;
use super::reservations::absent_since;
use super::{Assignment, Fence, MetaContext, Origin, Overdue};
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::jetstream::api::subjects::{Call, PeerAction};
use crate::jetstream::catalog::{CATALOG, Command, Departure, ReplicaCommand};
use crate::jetstream::home::Requester;
use crate::jetstream::reply_address;
use crate::jetstream::uncommitted::Change;
use crate::jetstream::update_barriers::BarrierId;
use crate::shard::service::{Interest, Outbox};
use crate::storage::replication::Birth;

/// The numbers under which homes answer the questions of other servers have this bit. Audits and the lists of a
/// standalone catalog count from 0.
const QUESTION: u64 = 1 << 63;
/// Questions that are remembered. A home drops those that come when it has ceased to lead.
const QUESTIONS_MAX: usize = 200_000;
/// How long the answer to a change waits for a route.
const FENCE_NS: i64 = 500_000_000;

/// A question of the meta leader.
#[derive(Clone, Debug)]
pub(super) struct Asked {
    /// Who has asked, and under which ticket.
    pub(super) by: (ServerId, u64),
    pub(super) assignment: Box<Assignment>,
    pub(super) question: Question,
}

/// Whether the number of an audited request, or of a list, is that of another server's question.
pub(in crate::jetstream) fn is_question(number: u64) -> bool {
    number & QUESTION != 0
}

/// How far the directory is believed since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Trust {
    /// Its log was damaged, so it may be far behind the streams of the store.
    None,
    /// Not yet: see [`super::confirmation`]. It may also be behind a group that has shrunk to this server.
    #[default]
    Awaited,
    /// For all streams that the store has. A server that was wiped reads all that was ever assigned to it.
    Found,
    /// It has been current.
    Full,
}

/// What the meta leader is to record of a stream here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    /// The restore has ended. This holds until it is recorded, or the stream is led elsewhere.
    Restore,
    /// Likewise a relocation.
    Arrival,
    /// The group is ahead of its assignment. This holds until that changes.
    Overtaking,
    /// Likewise the configuration.
    LostUpdate,
}

#[derive(Debug, Default)]
pub(super) struct Replicas {
    /// The streams that homes answer for, and those for which that has changed since it was told.
    led: BTreeSet<u64>,
    untold: BTreeSet<u64>,
    /// Assigned, and not yet flushed by their homes.
    pub(super) missing: BTreeSet<u64>,
    /// The streams with a number that the store had at the start, until they were compared with the directory.
    pub(super) found: BTreeMap<u64, StreamName>,
    /// Streams that no home is told of before the directory is current: they may have moved away since.
    deferred: BTreeSet<u64>,
    trust: Trust,
    pub(super) confirmation: Confirmation,
    pub(super) checks: AssignmentChecks,
    pub(super) suspicion_end: Option<Tick>,
    /// Streams with greater numbers were assigned after all that this store may have had, and lost.
    pub(super) unseen_after: Option<u64>,
    /// What is repeated to each new meta leader, with the numbers of the streams.
    unrecorded: BTreeMap<(Topic, u64), Message>,
    /// Tombstones whose streams are gone here, and those of them that the meta leader has not been told of.
    withdrawn: BTreeSet<u64>,
    unconfirmed: Vec<u64>,
    /// Streams from before the cluster that the meta leader has neither taken nor declined.
    offers: BTreeMap<StreamName, Offer>,
    /// Shards that have yet to tell which such streams they have. They do when the server has entered the cluster.
    pub(super) shards_to_offer: u16,
    /// Questions that no home has yet, in order. Each waits for the routes to pass a fence, until a deadline at most.
    asked: VecDeque<(Fence, Tick, Asked)>,
    /// The last fence that was waited for in vain. Routes are not waited for again until they have passed it.
    overdue: Overdue,
    /// Who has asked those that homes have, and whether the home answers the client.
    questions: BTreeMap<u64, ((ServerId, u64), bool)>,
    last_question: u64,
}

impl Replicas {
    pub(super) fn new(offers: Vec<Offer>, found: BTreeMap<u64, StreamName>, trust: Trust) -> Self {
        let offers = offers.into_iter().map(|offer| ((offer.account.clone(), offer.config.name.clone()), offer));
        Self { offers: offers.collect(), found, trust, ..Self::default() }
    }

    /// The committed record of a stream has changed.
    pub(super) fn follow(
        &mut self,
        context: &mut MetaContext<'_>,
        &Peers { me, boot, .. }: &Peers,
        number: u64,
        old: Option<&StreamRecord>,
        new: Option<&StreamRecord>,
    ) {
        let is_named = |record: &&StreamRecord| record.servers().contains(&me);
        let was_deferred = self.deferred.remove(&number);
        self.unrecorded.remove(&(Topic::Overtaking, number));
        self.unrecorded.remove(&(Topic::LostUpdate, number));
        let (old, is_found) = (old.filter(is_named), self.found.contains_key(&number));
        if new.and_then(StreamRecord::assignment).is_none_or(|assignment| assignment.relocation.is_none()) {
            self.unrecorded.remove(&(Topic::Arrival, number));
        }
        if let Some(record) = new.filter(|new| !is_named(new) && (old.is_some() || is_found || was_deferred)) {
            self.missing.remove(&number);
            // A deletion counts whatever the members are.
            let members_version = record.assignment().map_or(u64::MAX, |assignment| assignment.members_version);
            let (history, is_current) =
                (record.assignment().and_then(|it| it.history.clone()), self.has_been_current());
            self.deferred.extend((!is_current).then_some(number));
            let absent_since = absent_since(context, me, record);
            let departure = Departure { members_version, history, is_current, absent_since };
            return context.tell_home(record.name(), ReplicaCommand::Release { number, departure });
        }
        match (old, new.filter(is_named)) {
            (_, Some(record @ StreamRecord::Assigned { assignment, boots })) => {
                let name = record.name();
                if self.offers.get(&name).is_some_and(|offer| offer.is_adopted_as(assignment, me)) {
                    self.offers.remove(&name);
                }
                if assignment.origin == Origin::Restored {
                    self.unrecorded.remove(&(Topic::Restore, number));
                }
                let is_new = old.is_none() || was_deferred;
                let is_unseen = self.unseen_after.is_some_and(|last| number > last)
                    && assignment.members_version == 0
                    && assignment.relocation.is_none();
                // Under a directory that was replaced, this process may have had a replica and released it.
                let birth = match boots.contains(&boot) && self.trust != Trust::None && !was_deferred {
                    true => Birth::Fresh,
                    false if is_new && is_unseen => Birth::Delayed,
                    false => Birth::Late,
                };
                self.missing.extend(is_new.then_some(number));
                let is_believed = match self.trust {
                    Trust::None | Trust::Awaited => false,
                    Trust::Found => is_found,
                    Trust::Full => true,
                };
                if is_new && birth != Birth::Fresh && !is_believed {
                    self.deferred.insert(number);
                } else {
                    let change = is_new.then_some(Change::Assignment(number));
                    context.command(change, Command::Assign { assignment: assignment.clone(), birth, requester: None });
                }
            }
            // A server that was wiped meets its old streams again in the log, and may skip their tombstones.
            (_, Some(record)) | (Some(record @ StreamRecord::Assigned { .. }), None) => {
                self.missing.remove(&number);
                self.set_leading(number, false);
                let (account, name) = record.name();
                let command = ReplicaCommand::Withdraw { number, absent_since: absent_since(context, me, record) };
                context.command(Some(Change::Withdrawal(number)), Command::Replica { account, name, command });
            }
            (_, None) => drop(self.withdrawn.remove(&number)),
        }
    }

    pub(super) fn has_been_current(&self) -> bool {
        self.trust == Trust::Full
    }

    /// The directory is current for the first time since the start.
    pub(super) fn trust_fully(&mut self, context: &mut MetaContext<'_>, peers: &Peers, directory: &Directory) {
        tracing::info!("JetStream cluster metadata has caught up; /healthz tells when the streams have");
        self.unseen_after.get_or_insert(directory.last_number);
        self.raise_trust(Trust::Full, context, peers, directory);
        context.log.set_unconfirmed(context.now, false);
    }

    /// It is not going to be soon.
    pub(super) fn cease_to_wait(&mut self, context: &mut MetaContext<'_>, peers: &Peers, directory: &Directory) {
        if !self.numbered(peers.me, directory).is_empty() {
            context.log.set_unconfirmed(context.now, true);
        }
        if self.trust == Trust::Awaited {
            self.raise_trust(Trust::Found, context, peers, directory);
        }
    }

    /// All streams with a number that the store may have.
    pub(super) fn numbered(&self, me: ServerId, directory: &Directory) -> BTreeMap<u64, StreamName> {
        let own =
            directory.records().filter(|(number, it)| it.servers().contains(&me) || self.deferred.contains(number));
        own.map(|(number, record)| (number, record.name())).chain(self.found.clone()).collect()
    }

    /// The directory was of another history. Its streams wait for the one that takes its place, as after damage.
    pub(super) fn distrust(&mut self, context: &mut MetaContext<'_>, me: ServerId, directory: &Directory) {
        (self.found, self.trust, self.unseen_after) = (self.numbered(me, directory), Trust::None, None);
        (self.missing, self.deferred, self.withdrawn, self.unconfirmed) = Default::default();
        self.unrecorded.retain(|(topic, _), _| *topic != Topic::LostUpdate);
        for (number, stream) in self.found.clone() {
            context.tell_home(stream, ReplicaCommand::Unlist { number });
        }
    }

    fn raise_trust(&mut self, trust: Trust, context: &mut MetaContext<'_>, peers: &Peers, directory: &Directory) {
        self.trust = trust;
        for number in self.deferred.clone() {
            let record = directory.record(number).map(Arc::as_ref);
            self.follow(context, peers, number, record, record);
        }
    }

    /// Tells the meta leader, and the next ones.
    pub(super) fn report(&mut self, peers: &Peers, topic: Topic, number: u64, message: Message, out: &mut Outbox) {
        peers.tell_meta_leader(&message, out);
        self.unrecorded.insert((topic, number), message);
    }

    pub(super) fn has_overtakings(&self) -> bool {
        self.unrecorded.range((Topic::Overtaking, 0)..=(Topic::Overtaking, u64::MAX)).next().is_some()
    }

    /// A home has flushed the deletion of a stream.
    pub(super) fn withdrawn(&mut self, directory: &Directory, number: u64) {
        if directory.record(number).is_some() && self.withdrawn.insert(number) {
            self.unconfirmed.push(number);
        }
    }

    pub(super) fn set_leading(&mut self, number: u64, is_leading: bool) {
        if !is_leading {
            self.unrecorded.remove(&(Topic::Restore, number));
            self.unrecorded.remove(&(Topic::Arrival, number));
        }
        let has_changed = if is_leading { self.led.insert(number) } else { self.led.remove(&number) };
        if has_changed {
            self.untold.insert(number);
        }
    }

    pub(super) fn leads(&self, number: u64) -> bool {
        self.led.contains(&number)
    }

    pub(super) fn led(&self) -> impl Iterator<Item = u64> {
        self.led.iter().copied()
    }

    pub(super) fn all_leads(&self) -> Message {
        Message::Leads { is_complete: true, gained: self.led().collect(), lost: Vec::new() }
    }

    /// Tells what has changed in this turn.
    pub(super) fn tell(&mut self, peers: &Peers, out: &mut Outbox) {
        if !self.untold.is_empty() {
            let (gained, lost) = std::mem::take(&mut self.untold).into_iter().partition(|it| self.led.contains(it));
            peers.broadcast(&Message::Leads { is_complete: false, gained, lost }, out);
        }
        if !self.unconfirmed.is_empty() {
            peers.tell_meta_leader(&Message::Withdrawn(std::mem::take(&mut self.unconfirmed)), out);
        }
    }

    /// Repeats to a new meta leader what the last one may not have recorded.
    pub(super) fn brief(&self, peers: &Peers, leader: ServerId, out: &mut Outbox) {
        if !self.withdrawn.is_empty() {
            peers.send(leader, &Message::Withdrawn(self.withdrawn.iter().copied().collect()), out);
        }
        self.unrecorded.values().for_each(|message| peers.send(leader, message, out));
        self.offers.values().for_each(|offer| peers.send(leader, &Message::Offer(Box::new(offer.clone())), out));
    }

    /// A home has a stream from before the cluster.
    pub(super) fn offer(&mut self, peers: &Peers, directory: &Directory, offer: Offer, out: &mut Outbox) {
        let known = directory.find(&offer.account, &offer.config.name);
        if !known.is_some_and(|known| offer.is_adopted_as(known, peers.me)) {
            peers.tell_meta_leader(&Message::Offer(Box::new(offer.clone())), out);
            self.offers.insert((offer.account.clone(), offer.config.name.clone()), offer);
        }
    }

    /// See [`Hello::has_offers`](super::messages::Hello::has_offers).
    pub(super) fn has_offers(&self) -> bool {
        self.shards_to_offer > 0 || !self.offers.is_empty()
    }

    /// The stream is offered again after the next start.
    pub(super) fn declined(&mut self, name: &StreamName, reason: &str) {
        if self.offers.remove(name).is_some() {
            let (account, stream) = name;
            tracing::error!(
                "JetStream stream '{account} > {stream}' is kept and not served: {}",
                reason.escape_debug()
            );
        }
    }

    /// A client is answered when all routes have passed a new fence. Its subscription to the answer is known here by
    /// then, and its next request is not taken for one that is older than the stream.
    pub(super) fn asked(&mut self, context: &mut MetaContext<'_>, asked: Asked) {
        let has_no_client = matches!(asked.question, Question::Describe | Question::Barrier { .. });
        let fence = if has_no_client { Fence::default() } else { context.server.fences.raise(context.out) };
        self.asked.push_back((fence, context.now.tick() + FENCE_NS, asked));
    }

    /// Passes the questions of the meta leader to the homes that lead their streams. The others are for other servers.
    /// Returns when the next one is due.
    pub(super) fn pass_questions(
        &mut self,
        context: &mut MetaContext<'_>,
        directory: &Directory,
        interest: &mut dyn Interest,
    ) -> Option<Tick> {
        while let Some(&(fence, due, _)) = self.asked.front() {
            if !self.overdue.is_wait_over(context.server, None, context.now.tick(), fence, due) {
                return Some(due);
            }
            let (.., asked) = self.asked.pop_front()?;
            let Assignment { account, config, number, .. } = &*asked.assignment;
            let is_held =
                |it: &Assignment| it.number == *number && it.servers.contains(&ServerId::of(&context.server.name));
            if directory.find(account, &config.name).is_some_and(is_held) {
                self.pass_question(context, interest, asked);
            }
        }
        None
    }

    fn pass_question(&mut self, context: &mut MetaContext<'_>, interest: &mut dyn Interest, asked: Asked) {
        let Asked { by, assignment, question } = asked;
        let account = context.server.accounts.number_of(&assignment.account);
        let Some(account) = account.filter(|_| self.leads(assignment.number)) else { return };
        if self.questions.len() >= QUESTIONS_MAX {
            self.questions.pop_first();
        }
        self.last_question += 1;
        let (number, name) = (QUESTION | self.last_question, &*assignment.config.name);
        let (call, reply) = match question {
            Question::Create(reply) => (Call::CreateStream(name), reply),
            Question::Update(reply) => (Call::UpdateStream(name), reply),
            Question::Restore(reply) => (Call::RestoreStream(name), reply),
            Question::CancelMove => (Call::Peers { action: PeerAction::CancelMove, stream: name }, Vec::new()),
            Question::Barrier { token, is_older, .. } => {
                self.questions.insert(number, (by, false));
                let (id, name) = (BarrierId { account, number }, name.to_owned());
                return context.command(None, Command::Barrier { id, name, token: Some(token), is_older });
            }
            Question::Describe => {
                self.questions.insert(number, (by, false));
                return context
                    .command(None, Command::Describe { account, gather: number, index: 0, name: name.to_owned() });
            }
        };
        // These bytes would end the subject in the line that a client or another server is sent.
        let is_sent =
            !reply.is_empty() && !reply.iter().any(u8::is_ascii_whitespace) && interest.is_wanted(account, &reply);
        self.questions.insert(number, (by, is_sent));
        let reply = if is_sent { &reply[..] } else { &[] };
        let requester = Some(Requester::of(account, &reply_address::copied_to(CATALOG, number, reply), &call));
        context.command(None, Command::Assign { assignment, birth: Birth::Late, requester });
    }

    /// A home has answered a question.
    pub(super) fn answered(&mut self, peers: &Peers, number: u64, answer: &[u8], out: &mut Outbox) {
        let Some(((to, ticket), is_sent)) = self.questions.remove(&number) else { return };
        // An empty answer is judged by whether this server still leads.
        self.tell(peers, out);
        let answer = String::from_utf8_lossy(answer).into_owned();
        peers.send(to, &Message::Answered { ticket, answer, is_sent }, out);
    }
}
