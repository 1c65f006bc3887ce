//! What neighbours are told of the interest here, and behind this server.
//!
//! Each shard knows all interest, and tells its own neighbours. Those that are told the same of an account are an
//! [`Audience`]: all routes, all gateways, each leafnode by itself. It is counted from the index when its first member
//! comes, and follows the account's journal from then on. A shard without neighbours keeps no journal.

use std::sync::Arc;

use super::Neighbours;
use super::descriptor::{Holder, NeighbourDescriptor, Side};
use super::filter::Filter;
use super::handover::{Role, RouteAccounts, pool_index};
use super::replies;
use super::{log_oversized, sort_if_simulated};
use crate::auth::AccountNo;
use crate::auth::accounts::crossings::StreamImport;
use crate::base::compact::First as _;
use crate::base::server_id::name_hash;
use crate::shard::connection::new_accounts::MENTION;
use crate::shard::routing::account::remote::{JournalEntry, Journalled};
use crate::shard::routing::accounts::Accounts;
use crate::shard::routing::crossing::ANSWER_PREFIX;
use crate::shard::routing::tally::{Key, Tally, join_key, split_key};
use crate::shard::slots::ConnSlot;
use crate::shard::{Config, Local};
use crate::wire::cluster::{Dialect, Interest, LINE_BYTES_MAX, ModeSwitch};

/// Begins the subject that a server wants from its leafnode connections in order to see whether that comes back.
pub(super) const LOOP_PREFIX: &[u8] = b"$LDS.";

/// Neighbours that are told the same of one account, but for their permissions.
#[derive(Debug)]
pub(super) struct Audience {
    view: View,
    members: Vec<ConnSlot>,
    /// Keys begin with the origin, which may be empty, and a blank.
    tally: Tally,
    /// Interest that has ended during a [pause](crate::shard::connection::client_pauses), and still counts: a leafnode would
    /// answer "no responders" by itself.
    deferred: Vec<(Box<[u8]>, i64)>,
}

/// Which interest an audience is told.
#[derive(Debug, PartialEq, Eq)]
enum View {
    Routes { has_origins: bool },
    Gateways,
    Leaf { id: u64, side: Side, cluster: Box<[u8]>, is_isolated: bool },
}

impl View {
    /// That of a neighbour; `None` if it is told nothing of the account.
    fn of(descriptor: &NeighbourDescriptor, account: AccountNo, name: &str) -> Option<Self> {
        match &descriptor.settings.role {
            Role::Route(route) if route.accounts.has(name) => {
                Some(Self::Routes { has_origins: route.has_origins && route.has_origins_in_unsub })
            }
            Role::InboundGateway { .. } => Some(Self::Gateways),
            Role::Leafnode(leaf) if leaf.account == account => Some(Self::Leaf {
                id: descriptor.address.id(),
                side: descriptor.side,
                cluster: descriptor.leaf_cluster().into(),
                is_isolated: leaf.is_isolated,
            }),
            _ => None,
        }
    }

    fn shows(&self, holder: &Holder, key: &[u8]) -> bool {
        let (from, origin) = (holder.descriptor.side, holder.origin());
        match self {
            Self::Routes { .. } => from.is_told_to(Side::Route),
            Self::Gateways => from.is_told_to(Side::Gateway),
            Self::Leaf { id, side, cluster, is_isolated } => {
                // A cluster that is both hub and leafnode of this server would get each message twice.
                if from.is_leaf() && from != *side && !is_isolated && key.starts_with(LOOP_PREFIX) {
                    return true;
                }
                let is_its_own = *id == holder.descriptor.address.id() || !origin.is_empty() && *origin == **cluster;
                let is_hidden = *is_isolated && (from.is_leaf() || !origin.is_empty());
                // A loop may lead from one hub to another one.
                let finds_loops = from == Side::Hub && key.starts_with(LOOP_PREFIX);
                !is_its_own && !is_hidden && (from.is_told_to(*side) || finds_loops)
            }
        }
    }
}

impl RouteAccounts {
    /// Whether an account is among them.
    pub(super) fn has(&self, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Pooled { index, size, dedicated } => {
                pool_index(name, *size) == *index && !dedicated.iter().any(|own| own == name)
            }
            Self::Dedicated(own) => own == name,
        }
    }
}

impl Audience {
    /// One without members, for which all present interest counts as told.
    fn new(view: View, local: &Local, accounts: &Accounts, account: AccountNo) -> Self {
        let mut audience = Self { view, members: Vec::new(), tally: Tally::default(), deferred: Vec::new() };
        audience.tally.is_being_filled = true;
        audience.count_all(local, accounts, account);
        audience.tally.is_being_filled = false;
        audience
    }

    /// Counts interest, of a neighbour or of this server, if the audience is told of it.
    fn count(&mut self, holder: Option<&Holder>, key: &[u8], by: i64) {
        if holder.is_some_and(|holder| !self.view.shows(holder, key)) {
            return;
        }
        let origin = holder.filter(|_| self.view == View::Routes { has_origins: true }).map(Holder::origin);
        let is_weighed = self.view != View::Gateways && split_key(key).1.is_some();
        self.tally.add(&join_key(origin.unwrap_or_default(), Some(key)), is_weighed, by);
    }

    /// Counts all that is wanted in an account: by subscribers, by accounts that import from it, by the server itself.
    fn count_all(&mut self, local: &Local, accounts: &Accounts, account: AccountNo) {
        accounts[account].each_interest(|holder, key, weight| self.count(holder, key, weight));
        let facts = local.config.access.account(account);
        for stream in facts.crossings.iter().flat_map(|crossings| crossings.streams.values()) {
            accounts[stream.to].each_interest(|holder, key, weight| {
                if let Some((holder, key)) = upstream(&stream.import, holder, key) {
                    self.count(holder, &key, weight);
                }
            });
        }
        if facts.awaits_answers() {
            self.count(None, &[ANSWER_PREFIX, &local.shared.answer_tag, b".>"].concat(), 1);
        }
        if let View::Leaf { .. } = self.view {
            self.count(None, &local.config.loop_subject(&accounts[account].name), 1);
            if local.config.gateway.is_some() {
                self.count(None, &[replies::PREFIX, b">"].concat(), 1);
            }
            for pattern in facts.crossings.iter().flat_map(|crossings| crossings.entrances()) {
                self.count(None, pattern, 1);
            }
        }
    }
}

/// Whether a subscription serves the connection itself, so that no permission is about it.
pub(super) fn is_between_servers(pattern: &[u8]) -> bool {
    pattern.starts_with(LOOP_PREFIX) || pattern.starts_with(replies::PREFIX)
}

/// What interest in an account means in one from which it imports a stream. Other servers of the cluster and of other
/// clusters know the import themselves; leafnodes and hubs have other accounts.
/// That of a spoke becomes this server's own, since the same leafnodes may publish in the other account.
fn upstream<'a>(import: &StreamImport, holder: Option<&'a Holder>, key: &[u8]) -> Option<(Option<&'a Holder>, Key)> {
    let (pattern, queue) = split_key(key);
    if holder.is_some_and(|holder| !holder.descriptor.side.is_leaf()) || is_between_servers(pattern) {
        return None;
    }
    Some((holder.filter(|holder| holder.descriptor.side == Side::Hub), join_key(&import.upstream(pattern)?, queue)))
}

/// The line that tells a key of an audience's tally.
fn line_of<'a>(account: &'a str, key: &'a [u8], weight: u32) -> Interest<'a> {
    let (origin, key) = split_key(key);
    let (subject, queue) = split_key(key.unwrap_or_default());
    Interest { origin, account: account.as_bytes(), subject, queue, weight }
}

fn write_if_it_fits(line: &Interest<'_>, text: &mut Vec<u8>, dialect: Dialect) {
    if line.line_bytes_max() <= LINE_BYTES_MAX {
        line.write(text, dialect);
    } else if line.weight > 0 {
        log_oversized("A subscription", line.subject);
    }
}

fn may_tell(imports: &Filter, side: Side, line: &Interest<'_>) -> bool {
    let lets = |queue| imports.lets_interest(line.subject, queue, side.is_leaf());
    // The reference, as a hub, hangs up on a subject that is allowed for some groups only.
    lets(line.queue) && (side != Side::Hub || lets(None))
        || side.is_leaf() && (is_between_servers(line.subject) || line.subject.starts_with(ANSWER_PREFIX))
}

impl Local {
    fn say_lines(&mut self, slot: ConnSlot, text: &mut Vec<u8>) {
        if !text.is_empty() {
            self.say(slot, text);
            text.clear();
        }
    }
}

impl Neighbours {
    /// Lets the accounts keep the journals that the neighbours of this shard need.
    pub(super) fn choose_journals(&mut self, local: &Local, accounts: &mut Accounts) {
        let mut neighbours = self.slots.values().filter_map(|slot| local.conns[*slot].neighbour.as_ref());
        let journalled = if self.is_empty() {
            Journalled::Nobody
        } else if neighbours.all(|neighbour| neighbour.descriptor.side == Side::Route) {
            Journalled::Near
        } else {
            Journalled::All
        };
        for account in local.config.access.accounts().keys() {
            self.audiences.get_or_insert_with(account, Vec::new);
            accounts[account].journal.of = journalled;
        }
    }

    /// Takes back all that was told of accounts that are retired now, while they still have their names.
    pub(crate) fn dissolve_audiences(&mut self, local: &mut Local, accounts: &mut Accounts, retired: &[AccountNo]) {
        for &account in retired {
            accounts[account].journal.of = Journalled::Nobody;
            let audiences = self.audiences.get_or_insert_with(account, Vec::new);
            audiences.iter_mut().for_each(|audience| audience.tally.reset());
            self.tell_changes(local, accounts, account);
        }
        self.audiences.retain(|account, _| !local.config.access.is_retired(account));
    }

    /// Tells the neighbours what has changed.
    pub(crate) fn tell(&mut self, local: &mut Local, accounts: &mut Accounts) {
        while let Some(account) = accounts.changed().for_neighbours.pop() {
            self.tell_news(local, accounts, account);
        }
    }

    /// The same for one account.
    #[inline]
    pub(super) fn tell_news(&mut self, local: &mut Local, accounts: &mut Accounts, account: AccountNo) {
        if !accounts[account].journal.entries.is_empty() {
            self.read_journal(local, accounts, account);
        }
    }

    fn read_journal(&mut self, local: &mut Local, accounts: &mut Accounts, account: AccountNo) {
        let journal = std::mem::take(&mut accounts[account].journal.entries);
        let access = Arc::clone(&local.config.access);
        let imports = access.account(account).crossings.iter().flat_map(|crossings| &crossings.stream_imports);
        for JournalEntry { holder, key, by } in &journal {
            let holder = holder.as_deref();
            self.count_for_all(local, account, holder, key, *by);
            for import in imports.clone() {
                if let Some((holder, key)) = upstream(import, holder, key) {
                    self.count_for_all(local, import.from, holder, &key, *by);
                }
            }
        }
        for account in imports.map(|import| import.from).chain([account]) {
            self.tell_changes(local, accounts, account);
        }
    }

    fn count_for_all(&mut self, local: &Local, account: AccountNo, holder: Option<&Holder>, key: &[u8], by: i64) {
        let is_paused = by < 0 && local.client_pauses.has_pattern(account, key);
        for audience in &mut self.audiences[account] {
            if !is_paused || !matches!(audience.view, View::Leaf { side: Side::Spoke, .. }) {
                audience.count(holder, key, by);
            } else if holder.is_none_or(|holder| audience.view.shows(holder, key)) {
                audience.deferred.push((key.into(), by));
            }
        }
        if by > 0 && local.config.gateway.is_some() && holder.is_none_or(|holder| View::Gateways.shows(holder, key)) {
            self.replies.note_subscription(account, split_key(key).0, local.now);
        }
    }

    /// A pause in this account has ended.
    pub(crate) fn tell_deferred(&mut self, local: &mut Local, accounts: &mut Accounts, account: AccountNo) {
        if self.audiences.get(account).is_none_or(Vec::is_empty) {
            return;
        }
        // The interest that takes its place comes first.
        self.tell_news(local, accounts, account);
        for audience in &mut self.audiences[account] {
            let deferred = std::mem::take(&mut audience.deferred).into_iter();
            let (paused, ended) = deferred.partition(|(key, _)| local.client_pauses.has_pattern(account, key));
            audience.deferred = paused;
            ended.into_iter().for_each(|(key, by)| audience.count(None, &key, by));
        }
        self.tell_changes(local, accounts, account);
    }

    fn tell_changes(&mut self, local: &mut Local, accounts: &Accounts, account: AccountNo) {
        let name = accounts[account].name.clone();
        let (mut changes, mut text) = (Vec::new(), Vec::new());
        for audience in self.audiences[account].iter_mut().filter(|audience| audience.tally.has_changes()) {
            changes.clear();
            audience.tally.take_changes(|change| changes.push(change));
            // Who replaces a subscription by a wider one misses nothing between the two.
            changes.sort_by_key(|change| change.new == 0);
            for slot in &audience.members {
                let neighbour = local.neighbour(*slot);
                let lines = changes.iter().map(|change| line_of(&name, &change.key, change.new));
                for line in lines.filter(|line| may_tell(&neighbour.imports, neighbour.descriptor.side, line)) {
                    write_if_it_fits(&line, &mut text, neighbour.dialect);
                }
                local.say_lines(*slot, &mut text);
            }
        }
    }

    /// Makes a neighbour a member of the audiences that its settings name, and of no other, and tells it the
    /// difference. `imports_before` are the permissions by which it has been told so far, if it has others now.
    /// That concerns all accounts, or `only` some.
    pub(super) fn join_audiences(
        &mut self,
        local: &mut Local,
        accounts: &mut Accounts,
        only: Option<&[AccountNo]>,
        slot: ConnSlot,
        imports_before: Option<&Filter>,
    ) {
        self.tell(local, accounts);
        let descriptor = local.neighbour(slot).descriptor.clone();
        // A server loads the accounts that it hears of. Without JetStream there is no interest to tell before the first
        // client is in, so this one takes back some that it never had.
        let has_to_mention =
            !local.config.info.jetstream && matches!(&descriptor.settings.role, Role::Route(it) if it.has_streams);
        let mut text = Vec::new();
        for account in only.map_or_else(|| self.audiences.keys().collect(), <[_]>::to_vec) {
            let (name, audiences) = (accounts[account].name.clone(), &mut self.audiences[account]);
            let old = audiences.iter().position(|audience| audience.members.contains(&slot));
            let new = View::of(&descriptor, account, &name).map(|view| {
                audiences.iter().position(|audience| audience.view == view).unwrap_or_else(|| {
                    audiences.reserve_first();
                    audiences.push(Audience::new(view, local, accounts, account));
                    audiences.len() - 1
                })
            });
            if old != new || imports_before.is_some() {
                let switch = local.config.gateway.clone().filter(|_| descriptor.side == Side::Gateway && old != new);
                let write_switch = |text: &mut Vec<u8>, is_complete| {
                    if let Some(gateway) = &switch {
                        ModeSwitch { account: name.as_bytes().to_vec(), is_complete }.write(text, gateway);
                    }
                };
                let neighbour = &*local.neighbour(slot);
                let told = |place: Option<usize>, imports: &Filter| {
                    let all = place.into_iter().flat_map(|place| audiences[place].tally.told());
                    all.filter(|(key, _)| may_tell(imports, descriptor.side, &line_of(&name, key, 1)))
                        .collect::<Vec<_>>()
                };
                let (before, after) =
                    (told(old, imports_before.unwrap_or(&neighbour.imports)), told(new, &neighbour.imports));
                write_switch(&mut text, false);
                for (key, weight) in difference(before, after) {
                    write_if_it_fits(&line_of(&name, key, weight), &mut text, neighbour.dialect);
                }
                write_switch(&mut text, true);
            }
            if has_to_mention && new.is_some() && local.config.access.token(&name).is_some() {
                let key = join_key(b"", Some(MENTION));
                line_of(&name, &key, 0).write(&mut text, local.neighbour(slot).dialect);
            }
            if old != new {
                old.inspect(|old| audiences[*old].members.retain(|member| *member != slot));
                new.inspect(|new| audiences[*new].members.push(slot));
                audiences.retain(|audience| !audience.members.is_empty());
            }
        }
        local.say_lines(slot, &mut text);
    }

    pub(super) fn leave_audiences(&mut self, slot: ConnSlot) {
        for audiences in self.audiences.values_mut() {
            audiences.retain_mut(|audience| {
                audience.members.retain(|member| *member != slot);
                !audience.members.is_empty()
            });
        }
    }

    /// Counts anew by another configuration, and tells the difference. The journals have been read by the one before.
    pub(super) fn recount_audiences(&mut self, local: &mut Local, accounts: &Accounts, numbers: &[AccountNo]) {
        for &account in numbers {
            for audience in &mut self.audiences[account] {
                audience.tally.reset();
                audience.deferred.clone().iter().for_each(|(key, by)| audience.count(None, key, -by));
                audience.count_all(local, accounts, account);
            }
            self.tell_changes(local, accounts, account);
        }
    }
}

impl Config {
    /// The subject by which this server finds a loop of leafnode connections in an account.
    pub(super) fn loop_subject(&self, account: &str) -> Vec<u8> {
        let name = format!("{} {account}", self.info.server_id);
        [LOOP_PREFIX, &name_hash::<22>(&name)].concat()
    }
}

/// What has to be told to who knows the weights of `before`: new weights, then 0 for keys that have gone.
fn difference<'a>(before: Vec<(&'a [u8], u32)>, mut after: Vec<(&'a [u8], u32)>) -> Vec<(&'a [u8], u32)> {
    let mut before: std::collections::BTreeMap<_, _> = before.into_iter().collect();
    sort_if_simulated(&mut after, |(key, _)| key);
    after.retain(|(key, weight)| before.remove(key) != Some(*weight));
    after.extend(before.into_keys().map(|key| (key, 0)));
    after
}
