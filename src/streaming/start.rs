//! From the logs of a store to an instance for each shard.

use std::fmt;
use std::sync::Arc;

use super::home::{Home, SharedCounters};
use super::records::ClientRecord;
use super::service::Streaming;
use crate::base::clock::Clock;
use crate::config::streaming::{Options, StoreType};
use crate::storage::log::LogId;
use crate::storage::shared::{Places, SharedLog};

/// The store belongs to a service of another name.
#[derive(Debug)]
pub struct OtherCluster {
    pub(super) wanted: String,
    pub(super) found: String,
}

impl fmt::Display for OtherCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster ID {:?} does not match recovered value of {:?}", self.wanted, self.found)
    }
}

/// What all logs hold of the service.
pub(crate) struct Recovered {
    options: Arc<Options>,
    homes: Vec<Home>,
    clients: Vec<ClientRecord>,
}

/// Makes the instances, one after the other.
pub(crate) struct Instances<'a> {
    recovered: Recovered,
    now: &'a Clock,
    places: &'a Arc<Places>,
    shared: Arc<SharedCounters>,
}

impl Recovered {
    /// Looks into the logs.
    ///
    /// # Errors
    /// The store belongs to a service of another name.
    pub(crate) fn new(now: &Clock, options: &Options, logs: &mut [SharedLog]) -> Result<Self, OtherCluster> {
        let is_memory = options.store == StoreType::Memory;
        let homes = logs.iter_mut().map(|log| Home::open(now, log.id, &mut log.store, options, is_memory));
        let homes = homes.collect::<Result<Vec<_>, _>>()?;
        let clients = homes.first().zip(logs.first()).map(|(home, log)| home.clients(&log.store)).unwrap_or_default();
        match homes.iter().map(|home| home.channels().count()).sum::<usize>() {
            0 if clients.is_empty() => tracing::info!("STREAM: No recovered state"),
            channels => tracing::info!("STREAM: Recovered {channels} channel(s) and {} client(s)", clients.len()),
        }
        Ok(Self { options: Arc::new(options.clone()), homes, clients })
    }

    /// The channels, and the logs that have them.
    pub(crate) fn channels(&self) -> impl Iterator<Item = (&str, LogId)> {
        self.homes.iter().flat_map(|home| home.channels().map(|name| (name, home.log())))
    }

    pub(crate) fn instances<'a>(self, now: &'a Clock, places: &'a Arc<Places>) -> Instances<'a> {
        Instances { recovered: self, now, places, shared: Arc::default() }
    }
}

impl Instances<'_> {
    /// The instance of a shard, with its logs.
    pub(crate) fn next(&mut self, shard: u16, logs: &mut [SharedLog]) -> Streaming {
        let Recovered { options, homes, clients } = &mut self.recovered;
        let is_here = |home: &mut Home| logs.iter().any(|log| log.id == home.log());
        let of_shard = homes.extract_if(.., is_here).collect();
        let (options, shared, places) = (options.clone(), self.shared.clone(), self.places.clone());
        let mut instance = Streaming::new(options, shared, places, shard, of_shard);
        instance.resume(self.now, clients, logs);
        instance
    }
}
