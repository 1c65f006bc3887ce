//! A cluster takes over from one of nats-server, whose nodes have been imported each by itself.
//!
//! 1. A server with a [`Legacy`] never serves alone. It sends that to each meta leader.
//! 2. The leader refuses all requests until it has heard every former node. One that an operator removes has nothing. So has
//!    one with an empty directory, unless a stream may lose messages by that: its volume may only not be mounted.
//! 3. It chooses ([`choice`]), and records each stream with an [`Inheritance`] for the server of its best copy, and with a
//!    relocation to the servers that it had. Then it records that the succession is *settled*. A leader that follows one
//!    who has not come so far chooses again, for the streams that are not recorded.
//! 4. Each heir gives its candidate the consumers and the number. When that is flushed, the inheritance is taken out of
//!    the directory.
//! 5. Once it is settled, a server drops its legacy, and the candidates that no inheritance names. So does one that is
//!    imported later, or into a cluster that has had streams of its own: what is in its files may have been deleted since.
//!
//! Steps 2 to 5 are repeated at intervals for as long as there is something to do, so no crash or election needs more.

mod choice;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use self::choice::Choice;
use super::directory::{Directory, Key, StreamName};
use super::leader::Session;
use super::messages::Message;
use super::peers::Peers;
use super::{Assignment, Cluster, MetaContext, Origin};
use crate::base::clock::{Tick, Time};
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::jetstream::api::archive::ConsumerState;
use crate::jetstream::api::config::consumer::ConsumerConfig;
use crate::jetstream::api::config::stream::StorageType;
use crate::jetstream::catalog::{Catalog, Command, ReplicaCommand};
use crate::jetstream::legacy::{Definition, LEGACY, Legacy};
use crate::jetstream::records::{ConsumerRecord, KnownStream};
use crate::shard::service::Outbox;
use crate::storage::replication::Birth;
use crate::storage::store::Store;

const INTERVAL_NS: i64 = 200_000_000;
/// Up to which number the names of absent servers are looked for.
const ORDINALS: u32 = 100;

const WAITS: &str = "JetStream serves nothing until all nodes of the former cluster have been compared";

type Legacies<'a> = BTreeMap<ServerId, &'a Legacy>;

/// How far the meta leaders have come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    #[default]
    NotBegun,
    Choosing,
    Settled,
}

/// What a stream begins with.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::jetstream) struct Inheritance {
    pub(in crate::jetstream) heir: ServerId,
    /// Of the candidate. Another import of the same files has another one.
    pub(in crate::jetstream) salt: u64,
    /// No server has a copy, so the heir makes an empty candidate.
    pub(in crate::jetstream) is_empty: bool,
    pub(in crate::jetstream) consumers: Vec<InheritedConsumer>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::jetstream) struct InheritedConsumer {
    pub(in crate::jetstream) created: Time,
    pub(in crate::jetstream) config: ConsumerConfig,
    /// `None` if it begins where its configuration says.
    pub(in crate::jetstream) state: Option<ConsumerState>,
}

/// This server's part.
#[derive(Debug, Default)]
pub(super) struct Succession {
    legacy: Option<Box<Legacy>>,
    /// Their salts.
    candidates: BTreeMap<StreamName, u64>,
    /// What it was sent as the meta leader, with the boot ids of the senders.
    heard: BTreeMap<ServerId, (u64, Box<Legacy>)>,
    /// The streams of the directory that it is the heir of.
    inherited: BTreeSet<u64>,
    /// As the meta leader: a node with an empty directory, and a stream that needs its files.
    missed: Option<(ServerId, StreamName)>,
    /// What it waits for, as the log was last told.
    obstacle: Option<String>,
    due: Tick,
}

impl Succession {
    /// From log 0, and the streams of all logs.
    pub(super) fn open<'a>(store: &Store, streams: impl Iterator<Item = &'a KnownStream>) -> Self {
        let named = |it: &KnownStream| Some(((it.account.clone(), it.config.name.clone()), it.salt?));
        let candidates: BTreeMap<_, _> = streams.filter(|stream| stream.is_candidate).filter_map(named).collect();
        let mut legacy = Legacy::load(store).map(Box::new);
        if let Some(legacy) = &mut legacy {
            legacy.copies.retain_mut(|copy| {
                copy.salt = candidates.get(&(copy.account.clone(), copy.name.clone())).copied();
                copy.salt.is_some()
            });
        }
        let obstacle = legacy.is_some().then(|| WAITS.to_owned());
        Self { legacy, candidates, obstacle, ..Self::default() }
    }

    pub(super) fn has_legacy(&self) -> bool {
        self.legacy.is_some()
    }

    /// Whether the store has something that only a cluster can decide on.
    pub(super) fn needs_cluster(&self) -> bool {
        self.has_legacy() || !self.candidates.is_empty()
    }

    pub(super) fn obstacle(&self) -> Option<&str> {
        self.obstacle.as_deref()
    }

    /// Whether a meta leader with this directory has yet to learn which streams there are.
    pub(super) fn is_open(&self, directory: &Directory, peers: &Peers) -> bool {
        !directory.is_succession_settled() && (!self.heard.is_empty() || bringing(peers, directory).next().is_some())
    }

    pub(super) fn brief(&self, peers: &Peers, leader: ServerId, out: &mut Outbox) {
        self.legacy.iter().for_each(|legacy| peers.send(leader, &Message::Legacy(legacy.clone()), out));
    }

    pub(super) fn hear(&mut self, peers: &Peers, from: ServerId, legacy: Box<Legacy>) {
        self.heard.extend(peers.hello(from).map(|hello| (from, (hello.boot, legacy))));
    }

    /// The committed record of a stream has changed.
    pub(super) fn follow(&mut self, me: ServerId, number: u64, assignment: Option<&Assignment>) {
        if assignment.and_then(|it| it.inheritance.as_ref()).is_some_and(|it| it.heir == me) {
            self.inherited.insert(number);
        } else {
            self.inherited.remove(&number);
        }
    }

    /// The former nodes, as the latest legacy that is known here has them, but for those that were removed since.
    fn nodes(&self, directory: &Directory) -> BTreeSet<ServerId> {
        let known = self.legacy.iter().chain(self.heard.values().map(|(_, legacy)| legacy));
        let latest = choice::latest(known.map(Box::as_ref)).into_iter().flat_map(|legacy| &legacy.servers);
        latest.chain(self.heard.keys()).copied().filter(|id| !directory.is_removed(*id)).collect()
    }

    /// Those of all nodes that have one, if none is missing.
    fn all_legacies(&self, directory: &Directory, peers: &Peers) -> Option<Legacies<'_>> {
        let mut legacies = Legacies::new();
        for id in self.nodes(directory).into_iter().chain(bringing(peers, directory)) {
            let hello = peers.hello(id).filter(|_| peers.is_online(id) && directory.servers.contains_key(&id))?;
            if hello.has_legacy {
                legacies.insert(id, &self.heard.get(&id)?.1);
            }
        }
        Some(legacies).filter(|legacies| !legacies.is_empty())
    }
}

impl Directory {
    fn is_succession_settled(&self) -> bool {
        self.succession == Phase::Settled || self.succession == Phase::NotBegun && self.has_had_streams
    }
}

/// The servers that say that they have a legacy.
fn bringing(peers: &Peers, directory: &Directory) -> impl Iterator<Item = ServerId> {
    let all = peers.hellos().filter(|(_, hello)| hello.has_legacy).map(|(id, _)| id);
    all.filter(|id| !peers.is_foreign(*id) && !directory.is_removed(*id))
}

impl Cluster {
    /// Takes the next steps, and returns when there are more.
    pub(super) fn succeed(&mut self, context: &mut MetaContext<'_>) -> Option<Tick> {
        let Succession { heard, inherited, obstacle, due, .. } = &self.succession;
        if !self.succession.needs_cluster() && heard.is_empty() && inherited.is_empty() && obstacle.is_none() {
            return None;
        }
        if context.now.tick() < *due {
            return Some(*due);
        }
        self.choose(context);
        if self.is_current(context.now, context.log) {
            self.take_inheritances(context);
            if self.directory.is_succession_settled() {
                self.drop_the_rest(context);
            }
        }
        let obstacle = self.obstacle_to_succession(context);
        if obstacle != self.succession.obstacle {
            obstacle.iter().for_each(|obstacle| tracing::warn!("{obstacle}"));
            self.succession.obstacle = obstacle;
        }
        self.succession.due = context.now.tick() + INTERVAL_NS;
        Some(self.succession.due)
    }

    fn choose(&mut self, context: &mut MetaContext<'_>) {
        self.succession.missed = None;
        let is_current = |id: &ServerId, boot: u64| self.peers.hello(*id).is_none_or(|hello| hello.boot == boot);
        self.succession.heard.retain(|id, (boot, _)| is_current(id, *boot) && !self.directory.is_removed(*id));
        let Some(leader) = self.leader.as_mut().filter(|it| !it.draft.directory.is_succession_settled()) else {
            return;
        };
        let Some(legacies) = self.succession.all_legacies(&leader.draft.directory, &self.peers) else { return };
        if leader.draft.directory.version < ClusterVersion::HISTORIES {
            return;
        }
        // A node that was imported as a single server offers its streams, and may have the only copy of one.
        let has_offered = |id| leader.offers.iter().any(|(from, _)| *from == id);
        if self.peers.hellos().any(|(id, hello)| hello.has_offers && self.peers.is_online(id) && !has_offered(id)) {
            return;
        }
        let offered =
            BTreeSet::from_iter(leader.offers.iter().map(|(_, it)| (it.account.clone(), it.config.name.clone())));
        let is_offered = |Choice { stream, .. }: &Choice<'_>| {
            offered.contains(&(stream.account.clone(), stream.definition.config.name.clone()))
        };
        let mut choices = choice::choose(&legacies);
        choices.retain(|choice| choice.copy.is_some() || !is_offered(choice));
        let nodes = self.succession.nodes(&leader.draft.directory);
        let missed = choices.iter().find_map(|choice| {
            let name = (choice.stream.account.clone(), choice.stream.definition.config.name.clone());
            Some((choice.needed_of(&nodes, &legacies)?, name))
        });
        if missed.is_some() {
            self.succession.missed = missed;
            return;
        }
        let (catalog, mut session) = leader.split(context, &self.peers);
        session.enter(Phase::Choosing);
        choices.into_iter().for_each(|choice| session.bequeath(catalog, choice, &legacies));
        session.enter(Phase::Settled);
    }

    /// A home may need several attempts, and says when it is done.
    fn take_inheritances(&mut self, context: &mut MetaContext<'_>) {
        // The directory may have been replaced by that of another history.
        self.succession.inherited.retain(|number| self.directory.assignment(*number).is_some());
        for assignment in self.succession.inherited.iter().filter_map(|number| self.directory.assignment(*number)) {
            let assignment = Box::new(assignment.clone());
            context.command(None, Command::Assign { assignment, birth: Birth::Late, requester: None });
        }
    }

    fn drop_the_rest(&mut self, context: &mut MetaContext<'_>) {
        self.succession.heard.clear();
        if self.succession.legacy.take().is_some() {
            LEGACY.remove(context.now, &mut context.log.store);
            self.needs_review = true;
        }
        self.succession.candidates.retain(|(account, name), &mut salt| {
            let listed = self.directory.find(account, name);
            let is_named = listed.and_then(|it| it.inheritance.as_ref()).is_some_and(|it| it.salt == salt);
            if !is_named {
                let stream = (account.clone(), name.clone());
                context.tell_home(stream, ReplicaCommand::Disown { salt, is_listed: listed.is_some() });
            }
            is_named
        });
    }

    fn obstacle_to_succession(&self, context: &MetaContext<'_>) -> Option<String> {
        let Succession { legacy, heard, inherited, .. } = &self.succession;
        if legacy.is_none() && heard.is_empty() {
            return (!inherited.is_empty())
                .then(|| "JetStream is taking streams of the former cluster over".to_owned());
        }
        if !context.server.options.is_clustered {
            return Some(format!("{WAITS}, and the configuration has no cluster block; add that again"));
        }
        if let Some((id, (account, stream))) = &self.succession.missed {
            return Some(format!(
                "{WAITS}, and {} has come without its files, which '{account} > {stream}' needs; start it with its \
                 volume. If that is lost, send its peer_id to $JS.API.SERVER.REMOVE, and restart it when the others are \
                 healthy. What only that server had is lost then",
                self.describe_node(*id, &context.server.name)
            ));
        }
        let absent = self.succession.nodes(&self.directory).into_iter();
        let absent = absent.filter(|id| *id != self.peers.me && self.peers.hello(*id).is_none());
        let absent = Vec::from_iter(absent.map(|id| self.describe_node(id, &context.server.name)));
        Some(match self.meta.id() {
            _ if !absent.is_empty() => format!(
                "{WAITS}, and waits for {}; start Leat there. If a server's files are lost, start it with an empty \
                 directory; if it is gone for good, take it out of the routes and send its peer_id to \
                 $JS.API.SERVER.REMOVE. What only that server has is lost then",
                absent.join(" and ")
            ),
            None => format!("{WAITS}; they are there, and found a cluster when all routes and gateways have answered"),
            Some(_) if self.peers.hellos().any(|(_, hello)| hello.version < ClusterVersion::HISTORIES) => {
                format!("{WAITS}, which needs this version of Leat on all servers")
            }
            Some(_) => format!("{WAITS}; the meta leader does that, and names those that it waits for"),
        })
    }

    /// The files of nats-server have only the hashes of names. Most differ from this server's in a number.
    fn describe_node(&self, id: ServerId, own_name: &str) -> String {
        let numbered = own_name.match_indices(|it: char| it.is_ascii_digit()).flat_map(|(at, _)| {
            let after = own_name[at..].trim_start_matches(|it: char| it.is_ascii_digit());
            (0..ORDINALS).map(move |number| format!("{}{number}{after}", &own_name[..at]))
        });
        let mut names = self.membership.name_of(id).map(str::to_owned).into_iter().chain(numbered);
        match names.find(|name| ServerId::of(name) == id) {
            Some(name) => format!("server {name:?} (peer_id {id})"),
            None => format!("the server with the peer_id {id}"),
        }
    }

    /// Gives up a former node that has never come, if a request to remove a server names one. Returns whether it does.
    pub(super) fn give_up_node(&mut self, context: &mut MetaContext<'_>, body: &[u8]) -> bool {
        let Some(leader) = self.leader.as_mut().filter(|it| !it.draft.directory.is_succession_settled()) else {
            return false;
        };
        let (_, mut session) = leader.split(context, &self.peers);
        let (Ok(request), directory) = (session.read_peer(body), &session.draft.directory) else { return false };
        let mut unknown = self.succession.nodes(directory).into_iter().filter(|id| !directory.servers.contains_key(id));
        let named = unknown.find(|id| id.to_string() == request.peer_id || *id == ServerId::of(&request.peer));
        named.inspect(|id| session.record_removal(*id)).is_some()
    }
}

impl Session<'_, '_> {
    fn enter(&mut self, phase: Phase) {
        self.put(Key::Succession, Some(&phase));
        self.draft.directory.succession = phase;
    }

    /// Records a stream of the former cluster, unless an earlier leader has.
    fn bequeath(&mut self, catalog: &mut Catalog, choice: Choice<'_>, legacies: &Legacies<'_>) {
        let Choice { stream, copy, consumers } = choice;
        let (account, Definition { identity, servers, config }) = (&stream.account, &stream.definition);
        let (name, directory) = (&config.name, &self.draft.directory);
        if directory.find(account, name).is_some_and(|known| known.created == identity.created) {
            return;
        }
        if let Err(error) = catalog.adopt(account, config.clone()) {
            let why = error.description;
            return tracing::error!("JetStream stream '{account} > {name}' of the former cluster is left out: {why}");
        }
        let is_member = |id: &ServerId| self.peers.is_online(*id) && directory.members().any(|(other, _)| other == id);
        let mut servers = Vec::from_iter(servers.iter().rev().take(config.replicas()).copied().filter(is_member));
        let heir = copy.map(|(server, _)| server).or(servers.first().copied()).unwrap_or(self.peers.me);
        servers.sort_by_key(|id| *id != heir);
        let is_any_unheard = stream.definition.servers.iter().any(|id| !legacies.contains_key(id));
        match copy {
            None if config.storage == StorageType::Memory => {}
            None => tracing::error!(
                "JetStream stream '{account} > {name}' begins empty: no server has its files; \
                 restore it from a backup"
            ),
            Some(_) if is_any_unheard => tracing::warn!(
                "JetStream stream '{account} > {name}' goes on without the files of one of its servers, and lacks what \
                 only those had; check its last messages"
            ),
            Some(_) => {}
        }
        let salt = copy.and_then(|(_, copy)| copy.salt).unwrap_or_else(|| fastrand::u64(..));
        let durables = consumers.iter().filter(|it| config.storage == StorageType::Memory && it.config.is_durable());
        let definitions = Vec::from_iter(durables.map(|InheritedConsumer { created, config, .. }| {
            (config.name.clone(), String::from_utf8(ConsumerRecord::new(&config.name, *created, config).encode()).ok())
        }));
        let number = self.assign(Assignment {
            account: account.clone(),
            config: config.clone(),
            created: identity.created,
            servers: vec![heir],
            origin: Origin::Adopted,
            inheritance: Some(Box::new(Inheritance { heir, salt, is_empty: copy.is_none(), consumers })),
            ..Assignment::default()
        });
        // In memory no flush of the heir keeps them.
        if !definitions.is_empty() {
            self.write_definitions(account.clone(), number, definitions);
        }
        // Servers that are lacking are replaced when the stream has a leader.
        if servers.iter().any(|id| *id != heir) {
            self.revise(number, None, servers);
        }
    }

    /// The heir of a stream has flushed all that it has inherited.
    pub(super) fn inherited(&mut self, number: u64) {
        if self.draft.directory.assignment(number).is_some_and(|it| it.inheritance.is_some()) {
            self.amend(number, |assignment| assignment.inheritance = None);
        }
    }
}
