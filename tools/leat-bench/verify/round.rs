//! One round: new streams, a few seconds of racing clients and of faults, and then an audit of all that is stored.

use std::rc::Rc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use leat::verify::{Answer, Filter, Time};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::args::Workload;
use super::client::Client;
use super::mqtt::Fleet;
use super::setup::Segments;
use super::stream::{Storage, Stream};
use super::target::Target;
use super::{cluster, external, workloads};
use crate::failure::{Failure, Outcome};
use crate::sys;

/// Every so many rounds have no faults, so that they can use storage that need not survive them.
const CALM_EVERY: u32 = 4;

/// How long a server runs between two faults.
const UPTIME_MS: std::ops::Range<u64> = 300..1200;

/// Further time before the fault of another program, which is to find messages that it can harm.
const LOAD_BEFORE_COMMAND: Duration = Duration::from_secs(1);

pub(super) struct Round {
    pub(super) seed: u32,
    target: Rc<Target>,
    rng: Rng,
    has_faults: bool,
    pub(super) streams: Vec<Rc<Stream>>,
    /// The clients of the workload `mqtt`.
    pub(super) fleet: Option<Rc<Fleet>>,
}

impl Round {
    /// Chooses what the round will do. The names of its streams begin with `prefix`.
    pub(super) fn plan(target: &Rc<Target>, prefix: &str, seed: u32, workloads: &[Workload]) -> Round {
        let rng = Rng::with_seed(seed.into());
        let has_faults =
            target.fault_command.is_some() || target.folder().is_some() && !seed.is_multiple_of(CALM_EVERY);
        let storages: &[Storage] = match (has_faults, target.folder()) {
            (true, _) => &[Storage::File],
            // No server replicates streams with `persist_mode: async`.
            (false, _) if target.replicas > 1 => &[Storage::File, Storage::Memory],
            (false, Some(_)) => &[Storage::Async, Storage::Memory],
            (false, None) => &[Storage::File, Storage::File, Storage::Async, Storage::Memory],
        };
        let stream = |&workload: &Workload| {
            // A stream is the same whichever others run beside it.
            let mut rng = Rng::with_seed(u64::from(seed) << 8 | workload as u64);
            let storage = storages[rng.usize(..storages.len())];
            let name = format!("{prefix}_{seed}_{}", workload.name());
            let settings = workload.settings(storage, &mut rng);
            let jobs = (workload == Workload::Jobs).then(|| workloads::jobs::settings(&mut rng));
            Rc::new(Stream::new(target, name, workload, storage, seed, settings, jobs))
        };
        let streams = workloads.iter().filter(|workload| **workload != Workload::Mqtt).map(stream).collect();
        let fleet = || Rc::new(Fleet::new(target, format!("{prefix}_{seed}_mqtt"), seed));
        Round {
            seed,
            target: Rc::clone(target),
            rng,
            has_faults,
            streams,
            fleet: workloads.contains(&Workload::Mqtt).then(fleet),
        }
    }

    /// Creates the streams, lets their clients race for about so long, and drains the consumers. `all` has the
    /// streams of earlier rounds too.
    pub(super) async fn run(&mut self, all: &[Rc<Stream>], time: Duration) -> Outcome<()> {
        for stream in &self.streams {
            create(stream, &mut self.rng).await?;
            if let Some(name) = stream.dead_letters() {
                create_workers(stream).await?;
                let created = Client::new(stream, &mut self.rng).insist(Client::create_target).await;
                created.map_err(|failure| Failure::new(format!("cannot create the stream {name}: {failure}")))?;
            }
            if stream.workload == Workload::Copies {
                let created = Client::new(stream, &mut self.rng).insist(Client::create_copies).await;
                created
                    .map_err(|failure| Failure::new(format!("cannot copy the stream {}: {failure}", stream.name)))?;
            }
        }
        // A fault is over only when the replicas of the sessions are current too.
        let mut of_mqtt = Vec::new();
        if let Some(fleet) = &self.fleet {
            fleet.create().await?;
            if self.target.replicas > 1 {
                of_mqtt = cluster::mqtt_streams(&self.target).await?;
            }
            for stream in &of_mqtt {
                cluster::await_current(&self.target, stream).await?;
            }
        }
        let mut tasks = JoinSet::new();
        for stream in &self.streams {
            workloads::start(stream, &mut self.rng, &mut tasks);
        }
        if let Some(fleet) = &self.fleet {
            fleet.start(&mut self.rng, &mut tasks);
        }
        let names = |streams: &[Rc<Stream>]| {
            let own = streams.iter().map(|it| &it.name).chain(&of_mqtt).cloned();
            Vec::from_iter(own.chain(streams.iter().filter_map(|it| it.dead_letters())))
        };
        match &self.target.fault_command {
            Some(command) => {
                sleep(LOAD_BEFORE_COMMAND + Duration::from_millis(self.rng.u64(UPTIME_MS))).await;
                external::deal_fault(&self.target, self, &names(&self.streams), command).await?;
            }
            None => self.supervise(&names(all), Instant::now() + time).await?,
        }
        self.streams.iter().for_each(|stream| stream.is_busy.set(false));
        self.fleet.iter().for_each(|fleet| fleet.stop());
        tasks.join_all().await;

        let mut drains = JoinSet::new();
        for stream in &self.streams {
            for consumer in stream.consumers.take() {
                let mut client = Client::new(stream, &mut self.rng);
                drains.spawn_local(async move {
                    let drained = client.insist(async |client| client.drain(consumer).await).await;
                    let name = &client.stream.name;
                    drained.map_err(|failure| Failure::new(format!("consumer {consumer} of {name} fails: {failure}")))
                });
            }
        }
        drains.join_all().await.into_iter().collect()
    }

    /// The name of a stream or fleet that has stored none of the messages that were sent since this time.
    pub(super) fn idle_since(&self, time: Time) -> Option<&str> {
        let streams = self.streams.iter().map(|stream| (&*stream.name, stream.last_stored_sent.get()));
        let mut all = streams.chain(self.fleet.iter().map(|fleet| (&*fleet.name, fleet.last_stored_sent())));
        all.find(|(_, sent)| *sent < time).map(|(name, _)| name)
    }

    async fn supervise(&mut self, all: &[String], until: Instant) -> Outcome<()> {
        let ambushes: Vec<_> = self.streams.iter().filter_map(|stream| stream.workload.ambush()).collect();
        loop {
            let uptime = Duration::from_millis(self.rng.u64(UPTIME_MS));
            sleep(uptime.min(until.saturating_duration_since(Instant::now()))).await;
            self.target.ensure_running()?;
            if Instant::now() >= until || sys::stop_asked() {
                return Ok(());
            }
            if self.has_faults && self.target.replicas > 1 {
                cluster::deal_fault(&self.target, all, &mut self.rng, &ambushes, Segments::of_round(self.seed)).await?;
            } else if self.has_faults {
                let copier = self.target.copier.as_deref().filter(|_| self.rng.bool());
                let (target, ambushes) = copier.map_or((&*self.target, &ambushes[..]), |copier| (copier, &[]));
                target.deal_fault(&mut self.rng, ambushes, Segments::of_round(self.seed)).await?;
            }
        }
    }
}

pub(super) async fn create(stream: &Rc<Stream>, rng: &mut Rng) -> Outcome<()> {
    match Client::new(stream, rng).insist(Client::create_stream).await? {
        Answer::Done => Ok(()),
        answer => Err(Failure::new(format!("cannot create the stream {}: {answer}", stream.config()))),
    }
}

/// Creates the consumer of the workload `jobs`, and returns whether the server heeds its settings.
pub(super) async fn create_workers(stream: &Rc<Stream>) -> Outcome<bool> {
    let created = Client::new(stream, &mut Rng::new()).insist(Client::create_workers).await;
    created.map_err(|failure| Failure::new(format!("cannot create the consumer of {}: {failure}", stream.name)))
}

/// Reads all of a stream or of its copies, and its dead letters, so that the history shows whatever is missing, changed
/// or back.
pub(super) async fn audit(stream: &Rc<Stream>) -> Outcome<()> {
    let read_all = async |client: &mut Client| match stream.workload {
        Workload::Copies => client.read_copies().await,
        _ => client.scan(Filter::All).await,
    };
    read_replicas(stream, &stream.name, read_all).await?;
    let Some(name) = stream.dead_letters() else { return Ok(()) };
    read_replicas(stream, &name, async |client| client.read_dead_letters(&name).await).await
}

/// Audits a fleet with each replica of its sessions as the leader. On servers of others, that would disturb their clients.
pub(super) async fn audit_fleet(target: &Target, fleet: &Rc<Fleet>) -> Outcome<()> {
    if target.server_count() <= 1 {
        return fleet.audit().await;
    }
    for stream in cluster::mqtt_streams(target).await? {
        for server in cluster::await_current(target, &stream).await? {
            cluster::make_leader(target, &stream, &server).await?;
            fleet.audit().await?;
        }
    }
    Ok(())
}

/// Has a client of `stream` read each replica of the stream with this name, while that leads.
async fn read_replicas(
    stream: &Rc<Stream>,
    name: &str,
    read_all: impl AsyncFn(&mut Client) -> Outcome<()>,
) -> Outcome<()> {
    let read = async || {
        let outcome = Client::new(stream, &mut Rng::new()).insist(&read_all).await;
        outcome.map_err(|failure| Failure::new(format!("cannot read the stream {name}: {failure}")))
    };
    if stream.target.replicas == 1 {
        return read().await;
    }
    for server in cluster::await_current(&stream.target, name).await? {
        cluster::make_leader(&stream.target, name, &server).await?;
        stream.is_at_rest.set(true);
        read().await?;
    }
    Ok(())
}

/// Deletes a stream, and its copies.
pub(super) async fn delete(stream: &Rc<Stream>) -> Outcome<()> {
    let delete_all = async |client: &mut Client| {
        if stream.workload == Workload::Copies {
            client.delete_copies().await?;
        }
        client.delete_stream().await
    };
    let outcome = Client::new(stream, &mut Rng::new()).insist(delete_all).await;
    outcome.map_err(|failure| Failure::new(format!("cannot delete the stream {}: {failure}", stream.name)))
}
