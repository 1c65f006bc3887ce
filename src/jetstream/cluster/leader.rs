//! The meta leader: it has a catalog, and records what that decides in the meta group.
//!
//! The catalog and the leader's directory are ahead of what is committed. So whatever follows from them waits for the
//! commit of all that was recorded before, or for a read barrier, which shows that this server still leads.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use super::directory::{Directory, Key, ServerRecord, StreamRecord, successor};
use super::messages::{Message, Offer};
use super::peers::Peers;
use super::pending_requests::{PendingRequest, Purpose, unreachable};
use super::placement::{self, Candidate, Site};
use super::reservations::{ReservedSubjects, may_reserve_more};
use super::{Assignment, MetaContext, Origin};
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::jetstream::Server;
use crate::jetstream::api::answers;
use crate::jetstream::api::config::stream::{StorageType, StreamConfig};
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::catalog::{Catalog, Command, Executive};
use crate::jetstream::home::{Requester, post};
use crate::shard::service::Outbox;
use crate::storage::log::{Pending, StreamId};
use crate::storage::replication::GroupId;
use crate::storage::shared::{Identity, MetaWriter};
use crate::storage::store::Store;

/// Bytes that may wait for commits. Further requests are refused.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// What each thing that waits counts as, beside its answer.
const WAITING_BYTES: usize = 512;
/// How long requests wait for the streams that one server has to offer. Its disk may have stalled.
const OFFERS_NS: i64 = 10_000_000_000;

/// What a server has while it leads the meta group.
#[derive(Debug)]
pub(super) struct Leader {
    pub(super) catalog: Catalog,
    pub(super) draft: Draft,
    /// Since when requests have waited for the offers of each server.
    offers_awaited: HashMap<ServerId, Tick>,
    /// Those that have come, and wait for a [succession](super::succession): its streams come first.
    pub(super) offers: Vec<(ServerId, Offer)>,
    /// When streams with [former subjects](super::reservations) are asked next.
    pub(super) confirmations_due: Option<Tick>,
}

/// The directory as it will be when all is committed, and what waits for that.
#[derive(Debug)]
pub(super) struct Draft {
    pub(super) meta: MetaWriter,
    pub(super) directory: Directory,
    /// Streams with higher numbers were created by this leader.
    inherited_upto: u64,
    /// Of the last change.
    last: Pending,
    waiting: VecDeque<(Pending, Waiting)>,
    waiting_bytes: usize,
    /// The servers that have confirmed a tombstone, by its number.
    confirmed: HashMap<u64, Vec<ServerId>>,
    /// Streams that this leader has created, and that have had no leader yet. No client has been told of their creation.
    pub(super) unborn: HashSet<u64>,
    /// What may begin now.
    pub(super) pending_requests: Vec<PendingRequest>,
    /// Who may write the [definitions](super::definitions) of each stream.
    pub(super) writers: HashMap<u64, u64>,
    /// By stream, of its last barrier, until an update takes it into the assignment.
    pub(super) barrier_tokens: HashMap<u64, u64>,
    pub(super) reserved_subjects: ReservedSubjects,
}

#[derive(Debug)]
enum Waiting {
    Answer(Requester, Vec<u8>),
    PendingRequest(PendingRequest),
    Reply(ServerId, Message),
}

impl Waiting {
    fn bytes(&self) -> usize {
        WAITING_BYTES
            + if let Self::Answer(requester, answer) = self { requester.reply.len() + answer.len() } else { 0 }
    }
}

impl Leader {
    /// After an election, from all that is committed.
    pub(super) fn new(of: StreamId, cluster: u32, committed: &Directory) -> Self {
        let catalog = Catalog::new(committed.assignments().map(|it| (it.account.clone(), it.config.clone())));
        let mut directory = committed.clone();
        directory.last_number = directory.last_number.max(GroupId::meta(cluster).number);
        let draft = Draft {
            meta: MetaWriter { of },
            inherited_upto: directory.last_number,
            directory,
            last: Pending::NONE,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            confirmed: HashMap::new(),
            unborn: HashSet::new(),
            pending_requests: Vec::new(),
            writers: HashMap::new(),
            barrier_tokens: HashMap::new(),
            reserved_subjects: ReservedSubjects::default(),
        };
        Self { catalog, draft, offers_awaited: HashMap::new(), offers: Vec::new(), confirmations_due: None }
    }

    /// Whether a server may still bring streams along. Until then no name is known to be free: an application that
    /// creates its streams when it connects would get empty ones in their place.
    pub(super) fn awaits_offers(&mut self, now: Tick, peers: &Peers) -> bool {
        let mut offering = peers.hellos().filter(|(id, hello)| hello.has_offers && !peers.is_foreign(*id));
        offering.any(|(id, _)| now < *self.offers_awaited.entry(id).or_insert(now) + OFFERS_NS)
    }

    /// The catalog, and what carries out its decisions.
    pub(super) fn split<'a, 'b>(
        &'a mut self,
        context: &'a mut MetaContext<'b>,
        peers: &'a Peers,
    ) -> (&'a mut Catalog, Session<'a, 'b>) {
        (&mut self.catalog, Session { draft: &mut self.draft, context, peers, client_cluster: None })
    }

    /// Leadership is lost. What has waited may still be committed, so its clients are told to ask again.
    pub(super) fn end(self, context: &mut MetaContext<'_>) {
        let requesters = self.draft.waiting.into_iter().filter_map(|(_, waiting)| match waiting {
            Waiting::Answer(requester, _) => Some(requester),
            Waiting::PendingRequest(request) => request.purpose.into_requester(),
            Waiting::Reply(..) => None,
        });
        requesters
            .chain(self.catalog.into_requesters())
            .for_each(|requester| context.refuse(&requester, &errors::UNAVAILABLE));
    }
}

impl Offer {
    pub(super) fn is_adopted_as(&self, assignment: &Assignment, server: ServerId) -> bool {
        assignment.origin == Origin::Adopted
            && assignment.servers.contains(&server)
            && assignment.created == self.created
    }
}

impl Draft {
    pub(super) fn awaits_commit(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether another request may be taken.
    pub(super) fn has_room(&self) -> bool {
        self.waiting_bytes < WAITING_BYTES_MAX
    }

    /// Whether [`Draft::release`] has something to do.
    pub(super) fn goes_on(&self, store: &Store) -> bool {
        self.waiting.front().is_some_and(|(pending, _)| store.is_committed(self.meta.of, *pending))
    }

    /// Sends the answers, and lets the pending requests begin, that need wait no longer.
    pub(super) fn release(&mut self, store: &Store, peers: &Peers, out: &mut Outbox) {
        while self.goes_on(store)
            && let Some((_, waiting)) = self.waiting.pop_front()
        {
            self.waiting_bytes -= waiting.bytes();
            match waiting {
                Waiting::Answer(requester, answer) => post(out, requester.account, &requester.reply, 0, &answer),
                Waiting::PendingRequest(request) => self.pending_requests.push(request),
                Waiting::Reply(to, message) => peers.send(to, &message, out),
            }
        }
    }

    /// The servers that have yet to confirm the deletion of a stream.
    pub(super) fn unconfirmed(&self, number: u64) -> impl Iterator<Item = ServerId> {
        let confirmed = self.confirmed.get(&number).map(Vec::as_slice).unwrap_or_default();
        let servers = self.directory.record(number).map(|record| record.servers()).unwrap_or_default();
        servers.iter().copied().filter(|server| !confirmed.contains(server))
    }
}

/// The meta leader at work.
pub(super) struct Session<'a, 'b> {
    pub(super) draft: &'a mut Draft,
    pub(super) context: &'a mut MetaContext<'b>,
    pub(super) peers: &'a Peers,
    /// Of the request at hand, if that has come from behind a gateway.
    pub(super) client_cluster: Option<&'a str>,
}

impl Session<'_, '_> {
    pub(super) fn put(&mut self, key: Key, value: Option<&impl serde::Serialize>) {
        self.draft.last = self.draft.meta.put(self.context.now, self.context.log, &key.encode(), value);
    }

    pub(super) fn put_bytes(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.draft.last = self.draft.meta.put_bytes(self.context.now, self.context.log, key, value);
    }

    pub(super) fn record(&mut self, number: u64, record: Option<StreamRecord>) {
        if let Some(assignment) = record.as_ref().and_then(StreamRecord::assignment) {
            assignment.assert_sound();
            assert!(
                assignment.number == number && number <= self.draft.directory.last_number,
                "{number} was not given"
            );
            let former = self.draft.directory.assignment(number);
            assert!(
                former.is_none_or(|former| former.revision <= assignment.revision),
                "the revision of {number} falls"
            );
        }
        self.put(Key::Stream(number), record.as_ref());
        self.draft.directory.set_stream(number, record.map(Arc::new));
    }

    /// Records a change of an assignment that exists.
    pub(super) fn amend(&mut self, number: u64, change: impl FnOnce(&mut Assignment)) {
        let mut record = StreamRecord::clone(self.draft.directory.record(number).expect("the caller has found it"));
        let StreamRecord::Assigned { assignment, .. } = &mut record else { unreachable!("it is assigned") };
        change(assignment);
        self.record(number, Some(record));
    }

    fn wait(&mut self, waiting: Waiting) {
        let pending = self.context.log.store.confirmation(self.context.now, self.draft.meta.of, self.draft.last);
        self.draft.waiting_bytes += waiting.bytes();
        self.draft.waiting.push_back((pending, waiting));
    }

    fn request(&self, number: u64, purpose: Purpose) -> PendingRequest {
        let record = self.draft.directory.record(number).expect("the caller has found or made the record");
        PendingRequest { number, record: record.clone(), purpose }
    }

    /// Has the servers of a stream asked, when what was recorded so far is committed.
    pub(super) fn ask(&mut self, number: u64, purpose: Purpose) {
        self.wait(Waiting::PendingRequest(self.request(number, purpose)));
    }

    /// Sends a server a message, when what was recorded so far is committed.
    pub(super) fn reply(&mut self, to: ServerId, message: Message) {
        self.wait(Waiting::Reply(to, message));
    }

    /// Records a new stream, and returns the number that it gets.
    pub(super) fn assign(&mut self, mut assignment: Assignment) -> u64 {
        let first = self.peers.cluster.map_or(0, |cluster| GroupId::meta(cluster).number);
        let floor = first.saturating_add(self.context.now.time().unsigned_abs() / 1_000_000);
        let number = successor(self.draft.directory.last_number, floor);
        self.draft.directory.last_number = number;
        self.draft.directory.has_had_streams = true;
        self.put(Key::LastNumber, Some(&number));
        assignment.number = number;
        let boots = assignment.servers.iter().filter_map(|id| Some(self.peers.hello(*id)?.boot)).collect();
        self.record(number, Some(StreamRecord::Assigned { assignment: Box::new(assignment), boots }));
        number
    }

    fn delete(&mut self, number: u64) {
        let (account, name) = self.draft.directory.record(number).expect("the caller has found the stream").name();
        self.draft.meta.record_deletion(self.context.now, self.context.log, &Identity { account, name, id: number });
        self.remove(number);
    }

    /// As [`Session::delete`], but what the archives have of the stream stays.
    fn remove(&mut self, number: u64) {
        let record = self.draft.directory.record(number).expect("the caller has found the stream");
        let ((account, name), servers) = (record.name(), record.servers().to_vec());
        let now = self.context.now.time();
        self.draft.reserved_subjects.add_deleted(now, record.assignment().expect("it is deleted once"));
        self.draft.unborn.remove(&number);
        self.draft.barrier_tokens.remove(&number);
        let peers = self.peers;
        let is_awaited = |draft: &Draft, number| draft.unconfirmed(number).any(|server| peers.is_online(server));
        while let Some(spare) = self.draft.directory.spare_tombstone(|number| is_awaited(self.draft, number)) {
            self.draft.confirmed.remove(&spare);
            self.record(spare, None);
        }
        self.delete_definitions(number);
        let absent = servers.iter().copied().filter(|id| !peers.is_online(*id)).collect();
        self.record(number, Some(StreamRecord::Tombstone { account, name, servers, absent, deleted_at: Some(now) }));
    }

    /// Deletes streams of an account that the catalog has forgotten.
    pub(super) fn purge(&mut self, account: &str, names: &[String]) {
        for name in names {
            if let Some(assignment) = self.draft.directory.find(account, name) {
                self.delete(assignment.number);
            }
        }
    }

    /// Takes a stream into the cluster that a server has from before.
    pub(super) fn adopt(&mut self, catalog: &mut Catalog, from: ServerId, offer: Offer) -> Result<(), ApiError> {
        let known = self.draft.directory.find(&offer.account, &offer.config.name);
        if known.is_some_and(|known| offer.is_adopted_as(known, from)) {
            return Ok(());
        }
        let Offer { account, config, created } = offer;
        catalog.adopt(&account, config.clone())?;
        let (servers, origin) = (vec![from], Origin::Adopted);
        self.assign(Assignment { account, config, created, servers, origin, ..Assignment::default() });
        Ok(())
    }

    /// Deletes a stream whose restore has failed, unless a client has done that first.
    pub(super) fn abandon(&mut self, catalog: &mut Catalog, from: ServerId, number: u64) {
        let assignment = self.draft.directory.assignment(number);
        // A leader that was frozen does not know that its successor has completed the restore.
        let assignment = assignment.filter(|it| self.peers.leaders(it).all(|leader| leader == from));
        if let Some(assignment) = assignment.filter(|assignment| assignment.origin == Origin::Restoring) {
            catalog.forget(&assignment.account, &assignment.config.name);
            // The volumes may have gone back to the middle of a restore that was completed later.
            if number > self.draft.inherited_upto { self.delete(number) } else { self.remove(number) }
        }
    }

    /// Records that a stream has all of its backup, unless it was deleted first.
    pub(super) fn complete_restore(&mut self, number: u64) {
        if self.draft.directory.assignment(number).is_some_and(|it| it.origin == Origin::Restoring) {
            self.amend(number, |assignment| assignment.origin = Origin::Restored);
        }
    }

    /// A server has flushed the deletion of a stream. The tombstone goes with the last of them.
    pub(super) fn confirm(&mut self, from: ServerId, number: u64) {
        let is_awaited = self.draft.unconfirmed(number).any(|server| server == from);
        if !is_awaited || self.draft.directory.assignment(number).is_some() {
            return;
        }
        self.draft.confirmed.entry(number).or_default().push(from);
        if self.draft.unconfirmed(number).next().is_none() {
            self.draft.confirmed.remove(&number);
            self.record(number, None);
        }
    }

    /// The directory may be ahead of the membership.
    pub(super) fn cluster_of(&self, server: ServerId) -> &str {
        let recorded = self.draft.directory.servers.get(&server).map(|record| &*record.cluster);
        recorded.filter(|name| !name.is_empty()).unwrap_or(&self.context.server.membership.cluster_name)
    }

    pub(super) fn candidates(&self) -> Vec<Candidate<'_>> {
        let candidate = |(id, record): (&ServerId, _)| {
            let (id, peer) = (*id, self.peers.member(*id));
            let record: &ServerRecord = record;
            let hello = peer.and_then(|peer| peer.hello.as_ref());
            let is_online = hello.is_some_and(|hello| !hello.is_leaving);
            let is_full = hello.is_some_and(|hello| hello.is_full);
            let held = peer.map(|peer| peer.held).unwrap_or_default();
            let cluster = self.cluster_of(id);
            Candidate { id, record, cluster, load: self.draft.directory.load(id), held, is_online, is_full }
        };
        self.draft.directory.members().map(candidate).collect()
    }

    /// Whether a server has told that its logs cannot grow by so many bytes.
    fn lacks_room(&self, server: ServerId, room: u64) -> bool {
        // A configuration is recorded by the meta group, and by its stream.
        let hello = self.peers.member(server).and_then(|peer| peer.hello.as_ref());
        hello.is_some_and(|hello| hello.room_to_grow < 2 * room)
    }

    /// Whether some of these servers lack such room, and the others that are online are no majority.
    fn lack_majority(&self, servers: &[ServerId], room: u64) -> bool {
        let able = servers.iter().filter(|server| self.peers.is_online(**server) && !self.lacks_room(**server, room));
        servers.iter().any(|server| self.lacks_room(*server, room)) && 2 * able.count() <= servers.len()
    }

    fn account_name(&self, requester: &Requester) -> String {
        self.context.server.accounts.get(requester.account).map(|account| account.name.to_string()).unwrap_or_default()
    }

    fn number_of(&self, account: &str, name: &str) -> u64 {
        self.draft.directory.find(account, name).expect("the directory has the streams of the catalog").number
    }

    /// Chooses the servers of a stream among those that are `eligible`. New ones need `room` in their logs.
    pub(super) fn place(
        &self,
        config: &StreamConfig,
        site: Site<'_>,
        kept: &[ServerId],
        room: u64,
        eligible: impl Fn(&Candidate<'_>) -> bool,
    ) -> Result<Vec<ServerId>, ApiError> {
        let mut candidates = self.candidates();
        candidates.iter_mut().for_each(|it| it.is_full |= self.lacks_room(it.id, room));
        candidates.retain(eligible);
        fastrand::shuffle(&mut candidates);
        placement::place(config, &candidates, site, kept, self.context.server.options.unique_tag.as_deref())
    }

    fn create(
        &mut self,
        requester: Requester,
        config: StreamConfig,
        origin: Origin,
        room: u64,
    ) -> Result<(), ApiError> {
        // Servers do not tell what they charge each account, so this one stands for all.
        if !self.context.server.has_room_to_grow(requester.account) {
            return Err(errors::INSUFFICIENT_RESOURCES);
        }
        let site = Site::Preferred(self.client_cluster.unwrap_or(&self.context.server.membership.cluster_name));
        let (account, created) = (self.account_name(&requester), self.context.now.time());
        // A single replica has nobody to hand over to. But the news that a server has the account may be on its way.
        let has_account = |id| self.peers.hello(id).is_none_or(|hello| hello.accounts.contains(&account));
        let servers = self.place(&config, site, &[], room, |it| config.replicas() > 1 || has_account(it.id));
        let servers = servers.or_else(|_| self.place(&config, site, &[], room, |_| true))?;
        let number = self.assign(Assignment { account, config, created, servers, origin, ..Assignment::default() });
        self.draft.unborn.insert(number);
        let purpose =
            if origin == Origin::Restoring { Purpose::Restore(requester) } else { Purpose::Create(requester) };
        self.ask(number, purpose);
        Ok(())
    }

    fn update(&mut self, requester: Requester, config: StreamConfig, room: u64) -> Result<(), ApiError> {
        let number = self.number_of(&self.account_name(&requester), &config.name);
        let assignment = self.draft.directory.assignment(number).expect("it has a number");
        if let Some(error) = unreachable(self.peers, assignment) {
            return Err(error);
        }
        let servers = self.servers_after_update(assignment, &config, room)?;
        let (wanted, replaced) = (config.reservation(), assignment.config.reservation().0);
        if self.candidates().iter().any(|it| servers.contains(&it.id) && !it.has_room(wanted, replaced)) {
            return Err(errors::no_room(wanted.1));
        }
        // The consumers of its mirrors and sources become durable, or else it would drop what they have yet to copy.
        let adds_definitions = config.storage == StorageType::Memory && config.gets_interest_after(&assignment.config);
        let is_share_full = self.context.server.membership.shares.room_of(&assignment.account) == 0;
        if self.lack_majority(&servers, room) || adds_definitions && is_share_full {
            return Err(errors::INSUFFICIENT_RESOURCES);
        }
        if !may_reserve_more(assignment) && assignment.removed_subjects(&config).next().is_some() {
            return Err(errors::TOO_MANY_REQUESTS);
        }
        self.revise(number, Some(config), servers);
        self.ask(number, Purpose::Update(requester));
        Ok(())
    }
}

impl<'b> Executive<'b> for Session<'_, 'b> {
    fn server(&self) -> &'b Server {
        self.context.server
    }

    fn out(&mut self) -> &mut Outbox {
        self.context.out
    }

    fn now(&self) -> Tick {
        self.context.now.tick()
    }

    fn admit(&mut self, command: Command, room: u64) -> Result<(), ApiError> {
        // Every server records every configuration, and streams are deleted through a majority of them.
        if self.lack_majority(&self.draft.directory.voters(), room) {
            return Err(errors::INSUFFICIENT_RESOURCES);
        }
        match command {
            Command::Create { requester, config, .. } => self.create(requester, config, Origin::Created, room),
            Command::Restore { requester, config, .. } => self.create(requester, config, Origin::Restoring, room),
            Command::Update { requester, config } => self.update(requester, config, room),
            other => unreachable!("{other:?} cannot be refused"),
        }
    }

    fn command(&mut self, command: Command) {
        match command {
            Command::Delete { requester, name } => {
                let number = self.number_of(&self.account_name(&requester), &name);
                self.delete(number);
                self.ask(number, Purpose::Delete(requester));
            }
            Command::Show { requester, name } => {
                let number = self.number_of(&self.account_name(&requester), &name);
                self.ask(number, Purpose::Create(requester));
            }
            Command::Describe { account, gather, index, name } => {
                let account =
                    self.context.server.accounts.get(account).map(|account| &*account.name).unwrap_or_default();
                let request = self.request(self.number_of(account, &name), Purpose::Describe { gather, index });
                self.draft.pending_requests.push(request);
            }
            // Only imported streams share deliver subjects. They copy again after the next start of their server.
            Command::Unshare { .. } => {}
            other => unreachable!("the catalog of a cluster does not decide {other:?}"),
        }
    }

    fn post(&mut self, requester: &Requester, payload: &[u8]) {
        if self.draft.has_room() {
            self.wait(Waiting::Answer(requester.clone(), payload.to_vec()));
        } else {
            let refusal = answers::failure(&requester.answer_type, &errors::TOO_MANY_REQUESTS);
            self.context.post(requester, &refusal);
        }
    }
}
