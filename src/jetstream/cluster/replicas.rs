//! This server's share of the directory: what its homes are told, and what the other servers are told of them.

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};

use super::directory::{Directory, StreamName, StreamRecord};
use super::messages::{Message, Offer, Question};
use super::peers::Peers;
use super::{Assignment, Desk, Fence, Origin};
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::jetstream::api::subjects::Call;
use crate::jetstream::audit;
use crate::jetstream::catalog::{CATALOG, Command};
use crate::jetstream::home::Asker;
use crate::jetstream::uncommitted::Change;
use crate::shard::service::{Interest, Outbox};

/// The numbers under which homes answer the questions of other servers have this bit. Audits and the lists of a
/// standalone catalog count from 0.
const QUESTION: u64 = 1 << 63;
/// Questions that are remembered. A home drops those that come when it has ceased to lead.
const QUESTIONS_MAX: usize = 200_000;
/// How long the answer to a change waits for a route.
const FENCE_NS: i64 = 500_000_000;

/// A question of the meta leader.
#[derive(Debug)]
struct Asked {
    /// Who has asked, and under which ticket.
    by: (ServerId, u64),
    assignment: Box<Assignment>,
    question: Question,
    /// It waits for the routes to pass this, until then at most.
    fence: Fence,
    due: Tick,
}

/// Whether the number of an audited request, or of a list, is that of another server's question.
pub(in crate::jetstream) fn is_question(number: u64) -> bool {
    number & QUESTION != 0
}

#[derive(Debug, Default)]
pub(super) struct Replicas {
    /// The streams that homes answer for, and those for which that has changed since it was told.
    led: HashSet<u64>,
    untold: BTreeSet<u64>,
    /// Assigned, and not yet flushed by their homes.
    pub(super) missing: BTreeSet<u64>,
    /// Tombstones whose streams are gone here, and those of them that the meta leader has not been told of.
    withdrawn: BTreeSet<u64>,
    unconfirmed: Vec<u64>,
    /// Streams whose restore has ended here, and whether it is complete; until that is recorded, or they are led elsewhere.
    ended_restores: BTreeMap<u64, bool>,
    /// Streams from before the cluster that the meta leader has neither taken nor declined.
    offers: BTreeMap<StreamName, Offer>,
    /// Shards that have yet to tell which such streams they have. They do when the server has entered the cluster.
    pub(super) shards_to_offer: u16,
    /// Questions that no home has yet, in order.
    asked: VecDeque<Asked>,
    /// The last fence that was waited for in vain. Routes are not waited for again until they have passed it.
    overdue: Fence,
    /// Who has asked those that homes have, and whether the home answers the client.
    questions: BTreeMap<u64, ((ServerId, u64), bool)>,
    last_question: u64,
}

impl Replicas {
    pub(super) fn new(offers: Vec<Offer>) -> Self {
        let offers = offers.into_iter().map(|offer| ((offer.account.clone(), offer.config.name.clone()), offer));
        Self { offers: offers.collect(), ..Self::default() }
    }

    /// The committed record of a stream has changed.
    pub(super) fn follow(
        &mut self,
        desk: &mut Desk<'_>,
        (me, boot): (ServerId, u64),
        number: u64,
        old: Option<&StreamRecord>,
        new: Option<&StreamRecord>,
    ) {
        let [old, new] = [old, new].map(|record| record.filter(|record| record.servers().contains(&me)));
        match (old, new) {
            (_, Some(record @ StreamRecord::Assigned { assignment, boots })) => {
                let name = record.name();
                if self.offers.get(&name).is_some_and(|offer| offer.is_adopted_as(assignment, me)) {
                    self.offers.remove(&name);
                }
                if assignment.origin == Origin::Restored {
                    self.ended_restores.remove(&number);
                }
                let change = (old.is_none() && self.missing.insert(number)).then_some(Change::Assignment(number));
                let (assignment, is_fresh) = (assignment.clone(), boots.contains(&boot));
                desk.command(change, Command::Assign { assignment, is_fresh, asker: None });
            }
            // A server that was wiped meets its old streams again in the log, and may skip their tombstones.
            (_, Some(record)) | (Some(record @ StreamRecord::Assigned { .. }), None) => {
                self.missing.remove(&number);
                self.set_leading(number, false);
                let (account, name) = record.name();
                desk.command(Some(Change::Withdrawal(number)), Command::Withdraw { account, name, number });
            }
            (_, None) => drop(self.withdrawn.remove(&number)),
        }
    }

    /// A home has flushed the deletion of a stream.
    pub(super) fn withdrawn(&mut self, directory: &Directory, number: u64) {
        if directory.record(number).is_some() && self.withdrawn.insert(number) {
            self.unconfirmed.push(number);
        }
    }

    pub(super) fn set_leading(&mut self, number: u64, is_leading: bool) {
        if !is_leading {
            self.ended_restores.remove(&number);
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
        for (&number, &is_complete) in &self.ended_restores {
            peers.send(leader, &Message::RestoreEnded { number, is_complete }, out);
        }
        self.offers.values().for_each(|offer| peers.send(leader, &Message::Offer(Box::new(offer.clone())), out));
    }

    /// A home has completed the restore of a stream, or has given it up.
    pub(super) fn restore_ended(
        &mut self,
        peers: &Peers,
        directory: &Directory,
        number: u64,
        is_complete: bool,
        out: &mut Outbox,
    ) {
        if directory.assignment(number).is_some_and(|assignment| assignment.origin == Origin::Restoring) {
            self.ended_restores.insert(number, is_complete);
            peers.tell_meta_leader(&Message::RestoreEnded { number, is_complete }, out);
        }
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
    pub(super) fn asked(
        &mut self,
        desk: &mut Desk<'_>,
        by: (ServerId, u64),
        assignment: Box<Assignment>,
        question: Question,
    ) {
        let is_of_list = matches!(question, Question::Describe);
        let fence = if is_of_list { Fence::default() } else { desk.server.fences.raise(desk.out) };
        self.asked.push_back(Asked { by, assignment, question, fence, due: desk.now.tick() + FENCE_NS });
    }

    /// Passes the questions of the meta leader to the homes that lead their streams. The others are for other servers.
    /// Returns when the next one is due.
    pub(super) fn pass_questions(
        &mut self,
        desk: &mut Desk<'_>,
        directory: &Directory,
        interest: &mut dyn Interest,
    ) -> Option<Tick> {
        while let Some(&Asked { fence, due, .. }) = self.asked.front() {
            if !desk.server.fences.is_passed(fence, self.overdue) {
                if desk.now.tick() < due {
                    return Some(due);
                }
                self.overdue = fence;
            }
            let asked = self.asked.pop_front()?;
            let Assignment { account, config, number, servers, .. } = &*asked.assignment;
            if directory.find(account, &config.name).is_some_and(|it| it.number == *number && it.servers == *servers) {
                self.pass_question(desk, interest, asked);
            }
        }
        None
    }

    fn pass_question(&mut self, desk: &mut Desk<'_>, interest: &mut dyn Interest, asked: Asked) {
        let Asked { by, assignment, question, .. } = asked;
        let account = desk.server.accounts.number_of(&assignment.account);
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
            Question::Describe => {
                self.questions.insert(number, (by, false));
                return desk
                    .command(None, Command::Describe { account, gather: number, index: 0, name: name.to_owned() });
            }
        };
        // These bytes would end the subject in the line that a client or another server is sent.
        let is_sent =
            !reply.is_empty() && !reply.iter().any(u8::is_ascii_whitespace) && interest.is_wanted(account, &reply);
        self.questions.insert(number, (by, is_sent));
        let reply = if is_sent { &reply[..] } else { &[] };
        let asker = Some(Asker::of(account, &audit::addressed(CATALOG, number, reply), &call));
        desk.command(None, Command::Assign { assignment, is_fresh: false, asker });
    }

    /// A home has answered a question.
    pub(super) fn answered(&mut self, peers: &Peers, number: u64, answer: &[u8], out: &mut Outbox) {
        let Some(((to, ticket), is_sent)) = self.questions.remove(&number) else { return };
        // An empty answer is judged by whether this server still leads.
        self.tell(peers, out);
        peers.send(
            to,
            &Message::Answered { ticket, answer: String::from_utf8_lossy(answer).into_owned(), is_sent },
            out,
        );
    }
}
