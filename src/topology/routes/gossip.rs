//! The INFOs that follow a handshake: of other servers, of other clusters, of accounts that get a route of their own,
//! and of the sender itself.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::dialler::Dialler;
use super::members::Member;
use super::{Routes, Slot};
use crate::config::cluster::route_url;
use crate::shard::neighbours::handover::{Instruction, pool_index};
use crate::topology::documents::Info;
use crate::topology::node::Adopted;
use crate::topology::overview::Overview;
use crate::wire::errors::CloseReason;

/// Values of `gossip_mode`, which a server that dials because of gossip repeats to the one that it dials. By default
/// only the latter spreads word of the new route.
pub(super) const DEFAULT: u8 = 0;
/// Neither does.
const DISABLED: u8 = 1;
/// Both do.
const OVERRIDE: u8 = 2;

impl Routes {
    /// Tells the other members of a route that is about to be admitted. nats-server wants to hear once of a pool, and of
    /// each account's route.
    pub(super) fn spread_word(&self, theirs: &Info, slot: &Slot, dialler: Option<&Dialler>) {
        let members = self.members.borrow();
        let first_slot = members.get(&theirs.server_id).and_then(|member| member.routes.keys().next());
        let route_account = match (slot, first_slot) {
            (Slot::Account(name), _) => name.clone(),
            (_, Some(Slot::Pool(_))) => return,
            _ => String::new(),
        };
        let is_hearsay = dialler.is_some_and(|it| !it.is_explicit.get() && it.gossip_mode.get() != OVERRIDE);
        if is_hearsay || theirs.gossip_mode == DISABLED || theirs.port == 0 {
            return;
        }
        // The name of the cluster is for the handshake to check: here a stale one would close this server's route.
        let mut word = Info { route_account, nonce: String::new(), cluster: String::new(), ..theirs.clone() };
        for (id, member) in members.iter().filter(|(id, _)| **id != theirs.server_id) {
            word.gossip_mode = match dialler {
                Some(dialler) if dialler.is_explicit.get() => OVERRIDE,
                Some(_) => DEFAULT,
                None if self.is_configured(id) => OVERRIDE,
                None => DISABLED,
            };
            if word.route_account.is_empty() || !member.routes.contains_key(&Slot::Single) {
                member.say(&self.node, &word);
            }
        }
    }

    /// Tells a member of the clusters that this server is connected to, as far as that is news.
    pub(super) fn tell_of_gateways(&self, member: &mut Member, overview: &Overview) {
        let connected = overview.gateways.iter().filter(|(_, remote)| remote.is_connected);
        let now = connected.map(|(name, remote)| (name.clone(), remote.urls.clone())).collect();
        let before = std::mem::replace(&mut member.told_gateways, now);
        for (name, urls) in member.told_gateways.iter().filter(|(name, urls)| before.get(*name) != Some(urls)) {
            let sender = format!("GW{}", self.node.settings().info.server_id);
            member.say(&self.node, &Info::of_gateway(sender, name, urls.clone()));
        }
    }

    /// These accounts have routes of their own from now on. Members are asked to follow for those that are new.
    pub(super) fn dedicate(&self, accounts: BTreeSet<String>) {
        let added = &accounts - &self.dedicated.borrow();
        let route_pool_size = self.in_force().cluster.pool_size.map_or(0, i64::from);
        for member in self.members.borrow_mut().values_mut() {
            member.asked.retain(|name| accounts.contains(name));
            let size = u32::try_from(member.info.route_pool_size).unwrap_or(0);
            for name in &added {
                // The answer comes behind the last interest that the member tells in the pool.
                let Some(route) = member.routes.get(&Slot::Pool(pool_index(name, size))) else { continue };
                let (route_account, route_acc_add_reqid) = (name.clone(), name.clone());
                let request = Info { route_pool_size, route_account, route_acc_add_reqid, ..Info::default() };
                self.node.instruct(route.connection, Instruction::Say(request.line()));
                member.asked.insert(name.clone());
            }
        }
        self.dedicated.replace(accounts);
    }

    /// Acts on an INFO that the member `id` has sent on the route in `slot`.
    pub(super) fn hear(self: &Rc<Self>, id: &str, slot: &Slot, connection: Adopted, info: Info) {
        if !info.route_acc_add_reqid.is_empty() {
            self.hear_of_account(id, connection, info);
        } else if !info.gateway.is_empty() {
            match &self.gateways {
                Some(gateways) => gateways.hear_of(&info),
                None => tracing::error!(
                    "Received information about gateway {:?} from {id}, but gateway is not configured",
                    info.gateway
                ),
            }
        } else if info.server_id == id {
            self.hear_of_sender(slot, info);
        } else {
            self.hear_of_server(&info);
        }
    }

    fn hear_of_account(&self, id: &str, connection: Adopted, mut info: Info) {
        let (name, access) = (std::mem::take(&mut info.route_account), self.node.settings().access.clone());
        if name.is_empty() {
            if let Some(member) = self.members.borrow_mut().get_mut(id) {
                member.asked.remove(&info.route_acc_add_reqid);
            }
            self.reconcile();
        } else if access.account_named(name.as_bytes()).is_some() || access.resolver_for(&name).is_some() {
            self.dedicated.borrow_mut().insert(name);
            self.reconcile();
            self.node.instruct(connection, Instruction::Say(info.line()));
        } else {
            tracing::error!("Error looking up account {name:?}: account missing");
        }
    }

    fn hear_of_sender(&self, slot: &Slot, info: Info) {
        // Two configured names are those of a cluster that reloads are renaming.
        let is_configured = self.node.settings().options.cluster_name().is_some();
        if !info.cluster.is_empty() && !self.settle_name(&info.cluster, info.cluster_dynamic) && !is_configured {
            return self.close_all(&info.server_id, CloseReason::RouteRemoved);
        }
        self.hear_of_switch(&info);
        if let Some(member) = self.members.borrow_mut().get_mut(&info.server_id) {
            if let Some(route) = member.routes.get_mut(slot) {
                (route.basis.theirs.import, route.basis.theirs.export) = (info.import, info.export);
            }
            member.is_leaving |= info.ldm;
            (member.info.connect_urls, member.info.ws_connect_urls) = (info.connect_urls, info.ws_connect_urls);
            member.info.leafnode_urls = info.leafnode_urls;
            member.info.clustered_domains = info.clustered_domains;
            let of_routes = member.routes.values_mut().map(|route| &mut route.basis.theirs);
            for known in of_routes.chain([&mut member.info]).filter_map(|known| known.replication.as_mut()) {
                info.replication.into_iter().for_each(|told| known.update(told));
            }
        }
        self.reconcile();
    }

    fn hear_of_server(self: &Rc<Self>, info: &Info) {
        let id = &info.server_id;
        // A nats-server that has heard of one account's route dials that alone, and may be a member without a pool.
        let slot =
            if info.route_account.is_empty() { Slot::Pool(0) } else { Slot::Account(info.route_account.clone()) };
        let is_wanted = self.lacking(id).is_none_or(|slots| slots.contains(&slot));
        if !is_wanted || *id == self.node.settings().info.server_id {
            return;
        }
        let in_force = self.in_force();
        let mut configured = in_force.cluster.routes.iter();
        let configured = configured.find(|url| url.port == info.port && url.host.eq_ignore_ascii_case(&info.host));
        match configured.cloned().map_or_else(|| route_url(&info.ip), Ok) {
            Ok(url) => self.dial_learnt(id, &url, info.gossip_mode),
            Err(error) => tracing::error!("Error parsing URL from INFO: {error}"),
        }
    }
}
