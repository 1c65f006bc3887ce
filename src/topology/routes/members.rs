//! The servers that this one has routes to, and the link settings of each route.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;

use tokio::sync::mpsc;
use tokio::task::spawn_local;

use super::dialler::Dialler;
use super::handshake::Agreed;
use super::{InForce, Routes, Slot, url};
use crate::config::access::permissions::SubjectRules;
use crate::config::compression::{Agreement, Compression, Mode};
use crate::shard::neighbours::handover::{
    Event, Instruction, LinkSettings, Role, RouteAccounts, RoutePermissions, RouteSettings,
};
use crate::topology::documents::{Info, Replication, Rules};
use crate::topology::greeting::Greeting;
use crate::topology::links::{Candidate, Destination, Reach};
use crate::topology::login::Login;
use crate::topology::node::{Adopted, Node};
use crate::topology::overview::Urls;
use crate::topology::port::Port;
use crate::topology::services;
use crate::wire::errors::CloseReason;

/// Subjects of services that are remembered. Beyond it those of servers that have gone are forgotten.
const SERVED_MAX: usize = 1024;
/// Domains of JetStream clusters that are remembered. They have to fit into an INFO.
const DOMAINS_MAX: usize = 16;

/// Another server of the cluster, as long as there is a route to it.
pub(super) struct Member {
    /// What it has last said of itself.
    pub(super) info: Info,
    pub(super) routes: BTreeMap<Slot, Route>,
    /// Accounts that it has been asked to give a route of their own. They stay in the pool until it answers.
    pub(super) asked: BTreeSet<String>,
    /// The other clusters that it has been told of, with their URLs.
    pub(super) told_gateways: BTreeMap<String, Vec<String>>,
    pub(super) is_leaving: bool,
    ip: IpAddr,
    /// The shard of its first route. The others follow.
    first_shard: usize,
}

/// A connection in its slot. It keeps that until its shard has withdrawn its interest.
pub(super) struct Route {
    pub(super) connection: Adopted,
    pub(super) basis: Basis,
    /// What the shard works by, and what the other server was last told.
    link_settings: LinkSettings,
    told: Info,
    is_closing: bool,
}

/// What the link settings of a route are made of, beside the server's.
pub(super) struct Basis {
    /// What the other server has said on this connection.
    pub(super) theirs: Info,
    /// `None` if the other server has dialled.
    dialled: Option<Destination>,
    compression: Agreement,
    /// The settings that only a handshake can apply, as they were then.
    pool_size: Option<u32>,
    wanted_compression: Compression,
}

impl Routes {
    /// Whether a route to this server can take the slot.
    pub(super) fn is_free(&self, id: &str, slot: &Slot) -> bool {
        let excludes = |taken: &Slot| taken == slot || *taken == Slot::Single || *slot == Slot::Single;
        self.members.borrow().get(id).is_none_or(|member| !member.routes.keys().any(excludes))
    }

    /// The slots of a server that has said this for which there is neither a route nor a claim.
    pub(super) fn empty_slots(&self, in_force: &InForce, theirs: &Info) -> Vec<Slot> {
        let id = &theirs.server_id;
        let mut slots = match in_force.pool_with(theirs) {
            None => vec![Slot::Single],
            Some(size) => {
                let asked = self.members.borrow().get(id).map(|member| member.asked.clone()).unwrap_or_default();
                let accounts = &*self.dedicated.borrow() - &asked;
                (0..size).map(Slot::Pool).chain(accounts.into_iter().map(Slot::Account)).collect()
            }
        };
        slots.retain(|slot| self.is_free(id, slot) && !self.claims.borrow().contains(&(id.clone(), slot.clone())));
        slots
    }

    /// The empty slots of a member; `None` if the server is none.
    pub(super) fn lacking(&self, id: &str) -> Option<Vec<Slot>> {
        self.members.borrow().get(id).map(|member| self.empty_slots(&self.in_force(), &member.info))
    }

    pub(super) fn address_of(&self, id: &str) -> Option<IpAddr> {
        self.members.borrow().get(id).map(|member| member.ip)
    }

    /// Gives a connection its slot, which must be free, and hands it to a shard. `made_by` are the settings of its
    /// handshake.
    pub(super) fn admit(
        self: &Rc<Self>,
        greeting: Greeting,
        agreed: Agreed,
        made_by: Rc<InForce>,
        dialler: Option<&Dialler>,
    ) {
        let Agreed { slot, own, mut theirs, compression, login } = agreed;
        let (id, ip) = (theirs.server_id.clone(), greeting.connection.peer().ip());
        if theirs.ip.is_empty() {
            theirs.ip = url(&ip.to_string(), theirs.port);
        }
        self.spread_word(&theirs, &slot, dialler);
        let mut members = self.members.borrow_mut();
        if !members.contains_key(&id) {
            services::announce_member(&own, &theirs, members.values().map(|member| &member.info));
            self.prepare_jetstream(&own, &theirs);
        }
        let member = members.entry(id.clone()).or_insert_with(|| Member {
            info: Info::default(),
            routes: BTreeMap::new(),
            asked: BTreeSet::new(),
            told_gateways: BTreeMap::new(),
            is_leaving: false,
            ip,
            first_shard: self.node.next_shard(),
        });
        member.info = theirs.clone();
        let place = match &slot {
            Slot::Single => 0,
            Slot::Pool(index) => *index as usize,
            Slot::Account(name) => {
                member.asked.remove(name);
                let before = self.dedicated.borrow().iter().take_while(|other| *other < name).count();
                made_by.pool_with(&theirs).unwrap_or(0) as usize + before
            }
        };
        let (pool_size, wanted_compression) = (made_by.cluster.pool_size, made_by.cluster.compression.clone());
        let dialled = dialler.map(|it| Destination { url: it.url.borrow().clone(), address: Some(greeting.address) });
        let basis = Basis { theirs, dialled, compression, pool_size, wanted_compression };
        let link_settings = self.link_settings(&slot, &basis, &member.asked);
        let shard = member.first_shard + place;
        let (connection, events) = self.node.adopt(greeting, link_settings.clone(), shard);
        member.routes.insert(slot.clone(), Route { connection, basis, link_settings, told: own, is_closing: false });
        let in_force = self.in_force();
        if in_force.settings.info.jetstream != made_by.settings.info.jetstream {
            self.renegotiate(&self.info(&in_force), member);
        }
        drop(members);
        spawn_local(self.clone().attend((id, slot), connection, events, login, made_by));
        self.reconcile();
    }

    /// What the JetStream of this server needs when it meets a member.
    fn prepare_jetstream(&self, own: &Info, theirs: &Info) {
        if own.has_streams {
            self.hurry_unanswered();
            // A server of another domain does not see who listens here, so it cannot wait for that.
            if !theirs.awaits_accounts || theirs.has_streams && theirs.domain != own.domain {
                self.node.settings().access.wanted().add_all_with_jetstream();
            }
        }
    }

    /// A reload has switched JetStream on or off here.
    pub(super) fn follow_switch(&self, in_force: &InForce) {
        let own = self.info(in_force);
        if own.has_streams {
            // As at a start: a server that is away by now may have a JetStream to join.
            self.answered.take();
        }
        self.members.borrow_mut().values_mut().for_each(|member| self.renegotiate(&own, member));
    }

    /// Takes it over if an INFO of a member says that a reload has done so there.
    pub(super) fn hear_of_switch(&self, info: &Info) {
        let mut members = self.members.borrow_mut();
        let is_outdated = |route: &Route| route.basis.theirs.has_streams != info.has_streams;
        let member =
            members.get_mut(&info.server_id).filter(|it| info.follows_switches && it.routes.values().any(is_outdated));
        let Some(member) = member else { return };
        for known in member.routes.values_mut().map(|route| &mut route.basis.theirs).chain([&mut member.info]) {
            (known.has_streams, known.replication, known.domain) =
                (info.has_streams, info.replication, info.domain.clone());
        }
        let own = self.info(&self.in_force());
        self.renegotiate(&own, member);
        let others = members.values().map(|it| &it.info).filter(|it| it.server_id != info.server_id);
        services::announce_member(&own, info, others);
    }

    /// Routes outlast a switch, unless only a handshake can tell the member of it, or would refuse it now.
    fn renegotiate(&self, own: &Info, member: &mut Member) {
        // nats-server never knows of a Leat's JetStream.
        if (member.info.follows_switches || !member.info.has_purposes) && services::check(own, &member.info).is_ok() {
            self.prepare_jetstream(own, &member.info);
        } else {
            member.routes.values_mut().for_each(|route| route.close(&self.node, CloseReason::RouteRemoved));
        }
    }

    /// Follows a route until it has ended.
    async fn attend(
        self: Rc<Self>,
        (id, slot): (String, Slot),
        connection: Adopted,
        mut events: mpsc::Receiver<Event>,
        login: Login,
        made_by: Rc<InForce>,
    ) {
        let revoked = Port::Routes.until_revoked(&self.node, &login, made_by.settings.clone());
        let (mut revoked, mut is_revoked) = (std::pin::pin!(revoked), false);
        loop {
            tokio::select! {
                event = events.recv() => match event {
                    Some(Event::Info(document)) => match Info::reported(&document, &id) {
                        Some(info) => self.hear(&id, &slot, connection, info),
                        None => self.node.instruct(connection, Instruction::Close(CloseReason::ParseError)),
                    },
                    Some(Event::Error(_) | Event::Closed(_)) => {}
                    None => break,
                },
                reason = &mut revoked, if !is_revoked => {
                    is_revoked = true;
                    self.node.instruct(connection, Instruction::Close(reason));
                }
            }
        }
        self.members.borrow_mut().retain(|other, member| {
            if *other == id {
                member.routes.remove(&slot);
                if matches!(slot, Slot::Pool(_)) {
                    // The answer may have been lost with it.
                    member.asked.clear();
                }
            }
            !member.routes.is_empty()
        });
        self.reconcile();
    }

    pub(super) fn close_all(&self, id: &str, reason: CloseReason) {
        if let Some(member) = self.members.borrow_mut().get_mut(id) {
            member.routes.values_mut().for_each(|route| route.close(&self.node, reason));
        }
    }

    /// Brings shards, other servers, the overview and diallers up to date.
    pub(super) fn reconcile(&self) {
        let (in_force, overview) = (self.in_force(), self.node.overview());
        let own = self.info(&in_force);
        let mut members = self.members.borrow_mut();
        for member in members.values_mut() {
            // After a takeover, a member that is active has died unnoticed, or is refused by the next handshake.
            let is_rival = services::streaming_conflict(&own, &member.info).is_some();
            for (place, (slot, route)) in member.routes.iter_mut().enumerate() {
                if is_rival || self.is_outdated(slot, &route.basis) {
                    route.close(&self.node, CloseReason::RouteRemoved);
                }
                if !route.is_closing {
                    let link_settings = self.link_settings(slot, &route.basis, &member.asked);
                    self.node.renew(route.connection, &mut route.link_settings, link_settings);
                    let info = Info { ldm: overview.is_lame_duck && place == 0, ..own.clone() };
                    route.tell(&self.node, info, &in_force);
                }
            }
            self.tell_of_gateways(member, &overview);
        }
        self.node.update(|overview| {
            let urls = |member: &Member| member.urls(in_force.cluster.no_advertise);
            overview.members = members.iter().map(|(id, member)| (id.clone(), urls(member))).collect();
            overview.has_had_members |= !members.is_empty();
            overview.has_met_streams |= members.values().any(|member| member.info.has_streams);
            for Member { info, .. } in members.values() {
                let own = services::meta_group(info).map(|_| &info.domain);
                let room = DOMAINS_MAX.saturating_sub(overview.clustered_domains.len());
                let new = own
                    .into_iter()
                    .chain(&info.clustered_domains)
                    .filter(|it| !overview.clustered_domains.contains(*it));
                overview.clustered_domains.extend(Vec::from_iter(new.take(room).cloned()));
            }
            overview.member_names = members.values().map(|member| member.info.server_name.clone()).collect();
            if overview.served.len() > SERVED_MAX {
                overview.served.clear();
            }
            overview.served.extend(members.values().flat_map(|member| services::subjects(&member.info)));
            let infos = members.values().map(|member| &member.info);
            overview.jetstream_members = infos.filter(|info| services::stores(info)).map(Info::summary).collect();
            if let Some(member) = overview.jetstream_members.iter().max_by_key(|info| services::meta_group(info)) {
                overview.last_jetstream_member = Some(member.clone());
            } else if let Some(last) =
                overview.last_jetstream_member.take_if(|last| overview.member_names.contains(&last.server_name))
            {
                // It is back without JetStream.
                services::subjects(&last).iter().for_each(|subject| _ = overview.served.remove(subject));
            }
        });
        let have_all_answered = self.have_all_answered(&in_force, &members);
        let expects_peers = self.node.overview().clustered_domains.contains(&own.domain);
        self.node.update(|overview| overview.awaits_routes = !have_all_answered);
        let candidate = |member: &Member| Candidate::of(&own, &member.info, Port::Routes, member.destination());
        let candidates = members.values().filter_map(candidate).collect();
        let may_be_seed = in_force.cluster.names_only_itself() && !self.node.overview().has_had_members;
        self.links.follow_routes(Reach {
            candidates,
            have_all_answered: have_all_answered && own.has_streams,
            expects_peers,
            may_be_seed,
            ..Reach::default()
        });
        self.changed.notify_waiters();
    }

    /// Whether a handshake by the settings in force would give another kind of route, or none.
    fn is_outdated(&self, slot: &Slot, basis: &Basis) -> bool {
        let in_force = self.in_force();
        let cluster = &in_force.cluster;
        let has_lost_slot = match slot {
            Slot::Single => cluster.pool_size.is_some() && basis.pool_size.is_none(),
            Slot::Pool(_) => cluster.pool_size != basis.pool_size,
            Slot::Account(name) => cluster.pool_size.is_none() || !self.dedicated.borrow().contains(name),
        };
        let stays_plain = !basis.compression.compresses()
            && (cluster.compression.mode == Mode::Off || basis.theirs.compression.is_empty());
        has_lost_slot || cluster.compression != basis.wanted_compression && !stays_plain
    }

    fn link_settings(&self, slot: &Slot, basis: &Basis, asked: &BTreeSet<String>) -> LinkSettings {
        let InForce { settings, cluster } = &*self.in_force();
        let (options, theirs) = (&settings.options, &basis.theirs);
        let accounts = match slot {
            Slot::Single => RouteAccounts::All,
            Slot::Pool(index) => {
                let dedicated = self.dedicated.borrow().difference(asked).cloned().collect();
                RouteAccounts::Pooled { index: *index, size: basis.pool_size.unwrap_or(1), dedicated }
            }
            Slot::Account(name) => RouteAccounts::Dedicated(name.clone()),
        };
        let replication = Replication::of(settings, self.node.overview().meta_group);
        let apart = services::kept_apart(&Info { replication, ..Info::with_services(settings) }, theirs);
        let rules = |own: &SubjectRules, announced: &Option<Rules>| {
            let all = [Some(own.clone()), announced.as_ref().map(Rules::parsed), apart.clone()];
            all.into_iter().flatten().filter(|rules| *rules != SubjectRules::default()).collect()
        };
        LinkSettings {
            server_id: theirs.server_id.clone(),
            server_name: theirs.server_name.clone(),
            role: Role::Route(RouteSettings {
                accounts,
                has_origins: theirs.lnoc,
                has_origins_in_unsub: theirs.lnocu,
                has_streams: theirs.has_streams,
                has_purposes: theirs.has_purposes,
                announced: RoutePermissions {
                    import: theirs.import.as_ref().map(Rules::parsed).unwrap_or_default(),
                    export: theirs.export.as_ref().map(Rules::parsed).unwrap_or_default(),
                },
            }),
            has_dialled: basis.dialled.is_some(),
            is_configured: self.is_configured(&theirs.server_id),
            headers: theirs.headers && settings.info.headers,
            traces: theirs.headers && theirs.proto >= crate::topology::documents::PROTOCOL,
            takes_request_ids: theirs.has_purposes,
            imports: rules(&cluster.permissions.publish, &theirs.export),
            exports: rules(&cluster.permissions.subscribe, &theirs.import),
            compression: basis.compression.name(),
            ping_interval: cluster.ping_interval(options),
            ping_max: cluster.ping_max(options),
            write_deadline: cluster.link.write_deadline.unwrap_or(options.write_deadline),
            retries_writes: cluster.link.retries_writes.unwrap_or(true),
        }
    }
}

impl Member {
    pub(super) fn is_connected(&self) -> bool {
        self.routes.values().any(|route| !route.is_closing)
    }

    /// Says something that concerns the server and no account.
    pub(super) fn say(&self, node: &Node, info: &Info) {
        if let Some(route) = self.routes.values().find(|route| !route.is_closing) {
            node.instruct(route.connection, Instruction::Say(info.line()));
        }
    }

    /// Where this server has dialled the first route, if it is the one that has. Both servers see the same first route.
    fn destination(&self) -> Option<Destination> {
        let first = self.routes.get(&Slot::Single).or_else(|| self.routes.get(&Slot::Pool(0)))?;
        first.basis.dialled.clone()
    }

    fn urls(&self, no_advertise: bool) -> Urls {
        let for_clients = |urls: &[String]| if no_advertise || self.is_leaving { Vec::new() } else { urls.to_vec() };
        Urls {
            clients: for_clients(&self.info.connect_urls),
            websocket: for_clients(&self.info.ws_connect_urls),
            gateway: Some(self.info.gateway_url.clone()).filter(|url| !url.is_empty()),
            leafnode: self.info.leafnode_urls.first().cloned(),
        }
    }
}

impl Route {
    fn close(&mut self, node: &Node, reason: CloseReason) {
        if !std::mem::replace(&mut self.is_closing, true) {
            node.instruct(self.connection, Instruction::Close(reason));
        }
    }

    fn tell(&mut self, node: &Node, mut info: Info, in_force: &InForce) {
        if info == self.told {
            return;
        }
        self.told = info.clone();
        // Reloads rename a cluster one server after the other. Those that still have the old name must not hang up.
        if in_force.settings.options.cluster_name().is_some() {
            info.cluster.clear();
        }
        node.instruct(self.connection, Instruction::Say(info.line()));
    }
}
