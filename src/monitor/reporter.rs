//! Makes the documents of monitoring, for HTTP and for the system account alike. Its calls wait for the shards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use super::go_json::Layout;
use super::live::peer_lists::PeerLists;
use super::pages::accountz::{self, AccountDetail, accountz};
use super::pages::accstatz::{self, accstatz};
use super::pages::connz::connz;
use super::pages::connz_params::{ConnzParams, Subs, subs};
use super::pages::gatewayz::{GatewayzParams, gatewayz};
use super::pages::healthz::{Health, HealthzParams, healthz};
use super::pages::ipqueuesz::ipqueuesz;
use super::pages::jsz::{self, Everything, JszParams, account_streams, jsz};
use super::pages::leafz::{LeafzParams, leafz};
use super::pages::raftz::{RaftzParams, raftz};
use super::pages::routez::routez;
use super::pages::statsz::{Statsz, statsz};
use super::pages::subsz::{SubszParams, subsz};
use super::pages::varz::{self, Surroundings, varz};
use super::process::ProcessUsage;
use super::{Facts, Query, ServiceReport, ServiceWant, Source};
use crate::base::clock::Moment;
use crate::shard::snapshot::{ShardSnapshot, Want};
use crate::shard::system::Mailbox;

/// The source of the numbers, and what is remembered from one document to the next.
pub(crate) struct Reporter {
    pub(crate) source: Arc<dyn Source>,
    /// HTTP requests by path.
    requests: Mutex<BTreeMap<&'static str, u64>>,
    usage: ProcessUsage,
    /// That of the system account, once its thread runs.
    pub(super) mailbox: OnceLock<Arc<Mailbox>>,
    pub(super) peer_lists: PeerLists,
}

/// A document that is asked for.
pub(crate) enum Page {
    Varz,
    Connz(ConnzParams),
    Subsz(SubszParams),
    Routez(Subs),
    Gatewayz(GatewayzParams),
    Leafz(LeafzParams),
    /// The account of this name, or without one the names of all.
    Accountz(String),
    /// Only the part of that which describes the account.
    AccountDetail(String),
    Accstatz {
        with_unused: bool,
    },
    Jsz(JszParams),
    /// Only the part of that which describes one account.
    AccountStreams(JszParams),
    Raftz(RaftzParams),
    Ipqueuesz {
        with_empty: bool,
        filter: String,
    },
}

/// Why there is no document.
pub(crate) enum Unmade {
    /// What was asked for does not exist; with the text of the answer.
    NotFound(String),
    /// A parameter does not fit this server; likewise.
    Refused(String),
    /// Only the meta leader is asked, and that is another server.
    NotLeader,
    /// The server cannot make it now.
    Failed,
}

impl Page {
    pub(crate) fn routez(query: &Query) -> Result<Self, String> {
        subs(query).map(Self::Routez)
    }

    pub(crate) fn ipqueuesz(query: &Query) -> Result<Self, String> {
        Ok(Self::Ipqueuesz { with_empty: query.boolean("all")?, filter: query.get("queues").to_owned() })
    }
}

impl Reporter {
    pub(crate) fn new(source: Arc<dyn Source>) -> Self {
        Self {
            source,
            requests: Mutex::default(),
            usage: ProcessUsage::start(),
            mailbox: OnceLock::new(),
            peer_lists: PeerLists::new(),
        }
    }

    /// A document as JSON.
    pub(crate) fn page(&self, page: &Page, layout: Layout) -> Result<Vec<u8>, Unmade> {
        let facts = &self.source.facts();
        let ask = |want| self.source.shards(want);
        let links =
            |neighbour_subscriptions| ask(Want { neighbours: true, neighbour_subscriptions, ..Want::default() });
        let stored = |params| Everything::gather(facts, params, ask).ok_or(Unmade::Failed);
        let detail = |name: &str| AccountDetail::new(facts, name, &ask(accountz::want(name))).map_err(Unmade::Refused);
        let text = match page {
            Page::Varz => layout.write(&varz(facts, &ask(varz::want()), self.surroundings())),
            Page::Connz(params) => layout.write(&connz(facts, &ask(params.want()), params, Moment::now())),
            Page::Subsz(params) => layout.write(&subsz(facts, params, ask).ok_or(Unmade::Failed)?),
            Page::Routez(subs) => layout.write(&routez(facts, &links(*subs != Subs::None), *subs, Moment::now())),
            Page::Gatewayz(params) => {
                layout.write(&gatewayz(facts, &links(params.with_accounts), params, Moment::now()))
            }
            Page::Leafz(params) => layout.write(&leafz(facts, &links(params.subs != Subs::None), params)),
            Page::Accountz(name) if name.is_empty() => layout.write(&accountz(facts, None)),
            Page::Accountz(name) => layout.write(&accountz(facts, Some(detail(name)?))),
            Page::AccountDetail(name) => layout.write(&detail(name)?),
            Page::Accstatz { with_unused } => layout.write(&accstatz(facts, &ask(accstatz::want()), &[], *with_unused)),
            Page::Jsz(params) => match stored(params)? {
                all if all.is_filtered(params) => return Err(Unmade::NotLeader),
                all => layout.write(&jsz(facts, params, &all)),
            },
            Page::Raftz(params) => {
                let all = match params.listing() {
                    Some(listing) => Everything::gather(facts, &listing, ask).ok_or(Unmade::Failed)?,
                    None => Everything::without_streams(&self.all_shards(jsz::want())?),
                };
                let none = || Unmade::NotFound("No Raft nodes registered".to_owned());
                layout.write(&raftz(facts, params, &all).ok_or_else(none)?)
            }
            Page::Ipqueuesz { with_empty, filter } => {
                layout.write(&self.mailbox.get().map(|it| ipqueuesz(it, *with_empty, filter)).unwrap_or_default())
            }
            Page::AccountStreams(params) => {
                layout.write(&account_streams(facts, params, &stored(params)?).map_err(Unmade::Refused)?)
            }
        };
        text.map_err(|_| Unmade::Failed)
    }

    /// Does not wait where nothing is stored.
    pub(crate) fn health(&self, params: &HealthzParams) -> Result<Health, Unmade> {
        health(&*self.source, params).map(Health::logged)
    }

    /// What a server tells the others of itself, of which it knows so many, itself included.
    pub(crate) fn statsz(&self, active_servers: usize) -> Statsz {
        statsz(&self.source.facts(), &self.source.shards(varz::want()), &self.surroundings(), active_servers)
    }

    /// The answers of the shards, unless one is missing.
    pub(crate) fn all_shards(&self, want: Want) -> Result<Vec<ShardSnapshot>, Unmade> {
        all_shards(&*self.source, want)
    }

    /// Resident bytes of the process.
    pub(crate) fn memory(&self) -> u64 {
        self.usage.memory()
    }

    pub(super) fn count(&self, path: &'static str) {
        *self.requests.lock().unwrap_or_else(PoisonError::into_inner).entry(path).or_default() += 1;
    }

    fn surroundings(&self) -> Surroundings {
        Surroundings {
            now: Moment::now(),
            memory: self.memory(),
            processor_percent: self.usage.processor_percent(),
            requests: self.requests.lock().unwrap_or_else(PoisonError::into_inner).clone(),
        }
    }
}

fn mqtt_warnings(facts: &Facts) -> BTreeSet<String> {
    let accounts = facts.access.present().map(|(_, account)| account);
    let unserved = accounts.filter(|account| account.load.mqtt.unserved_shards.load(Relaxed) > 0);
    unserved.map(|account| format!("MQTT: account '{}' is not served by its stream $MQTT", account.name)).collect()
}

/// As [`Reporter::health`], without a line in the log.
pub(super) fn health(source: &dyn Source, params: &HealthzParams) -> Result<Health, Unmade> {
    let facts = source.facts();
    let (mut faults, mut warnings) = (Vec::new(), mqtt_warnings(&facts));
    for service in if facts.stores { source.services() } else { Vec::new() } {
        faults.extend(service.faults);
        warnings.extend(service.warnings);
    }
    for (name, report) in [("backup", facts.backup_report()), ("tiering", facts.tiering_report())] {
        let Some(report) = report else { continue };
        warnings.extend(report.failure.map(|it| format!("{name} fails: {it}")));
        let count = Some(report.left_out_streams).filter(|count| *count > 0);
        warnings
            .extend(count.map(|count| format!("{name}: streams that are lost or not served: {count}; see the log")));
        let count = Some(report.streams_with_losses).filter(|count| *count > 0);
        warnings.extend(count.map(|count| format!("{name}: streams that have lost changes: {count}; see the log")));
    }
    // What a shard that is too busy to answer has is not missing.
    let examined = if facts.stores && facts.options.jetstream.is_some() {
        params.examine(facts.has_routed_jetstream(), &facts.overview.route_failures, |want| all_shards(source, want))?
    } else {
        Vec::new()
    };
    let is_node = facts.options.streaming.as_ref().is_some_and(|streaming| streaming.clustering.is_some());
    let want = Want { service: ServiceWant { node_fault: true, ..ServiceWant::default() }.into(), ..Want::default() };
    let shards = if is_node { source.shards(want) } else { Vec::new() };
    let of_node = shards.iter().find_map(|shard| ServiceReport::of(shard)?.node_fault.as_ref());
    let obstacle = facts.overview.conflicts.values().next().or(of_node).map(String::as_str);
    Ok(healthz(params, facts.readiness, &faults, obstacle, examined).with_warnings(Vec::from_iter(warnings)))
}

pub(super) fn all_shards(source: &dyn Source, want: Want) -> Result<Vec<ShardSnapshot>, Unmade> {
    let shards = source.shards(want);
    if shards.len() < source.facts().options.cores.len() { Err(Unmade::Failed) } else { Ok(shards) }
}
