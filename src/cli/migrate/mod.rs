//! `leat migrate`: moves the streams of a running nats-server into a running Leat, as a client of both.
//!
//! The origin is asked through its public API alone, and nothing is deleted there. Leat takes what is read as archives
//! ([`crate::jetstream::feed`]). The command keeps no state: how far a stream is shows in its configurations.
//!
//! | File | Job |
//! |---|---|
//! | here | the steps, over all streams |
//! | `plan.rs` | what would be done, and what is not kept |
//! | `copy.rs`, `upload.rs` | copying and comparing one stream |
//! | `switch.rs`, `consumers.rs` | handing it over |
//! | `starts.rs`, `sources.rs` | positions that the origin does not tell: of consumers, and of sources |
//! | `holders.rs` | what an interest stream keeps for copies that are switched later |
//! | `mqtt.rs` | the streams of MQTT, which are converted |
//! | `settings.rs` | its configurations on the way |
//! | `forward.rs` | publishers that are still at the origin |
//! | `probe.rs` | other migrations, and links between the sides |

mod arguments;
mod consumers;
mod copy;
mod forward;
mod holders;
mod mqtt;
mod plan;
mod probe;
mod settings;
mod sources;
mod starts;
mod switch;
mod upload;

use std::fmt;
use std::io::Write as _;
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

pub(crate) use self::arguments::Arguments;
use self::arguments::Step;
pub(super) use self::arguments::{WORD, parse};
use self::copy::Transfer;
use self::forward::Forwarder;
use self::mqtt::MqttPlan;
use self::plan::{Stage, StreamPlan};
use self::probe::Probe;
use self::settings::needs_fence;
use crate::cli::remote::client::Client;
use crate::cli::remote::error::Result;
use crate::cli::store_tool::describe::count;
use crate::wire::mqtt::link::STREAM;

/// The first version of nats-server whose streams have metadata, in which a fence is recorded.
const OLDEST_ORIGIN: [u32; 2] = [2, 10];
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
const WATCH_INTERVAL: Duration = Duration::from_secs(5);
const LINKED: &str = "The two sides are linked, so nothing is forwarded";

struct Migration<'a> {
    arguments: &'a Arguments,
    origin: Client,
    target: Client,
}

/// Carries out a step. The error is one line for standard error.
pub(super) fn run(arguments: &Arguments) -> Result<(), String> {
    super::remote::block_on(async { Migration::connect(arguments).await?.run().await })
}

impl<'a> Migration<'a> {
    async fn connect(arguments: &'a Arguments) -> Result<Self> {
        let (origin, target) = (arguments.origin()?, arguments.target()?);
        let origin = Client::connect(origin, &arguments.inbox_prefix).await?;
        let target = Client::connect(target, &arguments.inbox_prefix).await?;
        if target.info().leat.is_empty() {
            return Err("the server of --to is no Leat".into());
        }
        // The import of a cluster leaves the streams of MQTT as they were.
        if origin.info().server_id == target.info().server_id && arguments.streams != [STREAM] {
            return Err("--from and --to name the same server".into());
        }
        if !origin.info().is_at_least(OLDEST_ORIGIN) {
            return Err(format!("the origin has version {}, and needs 2.10 or later", origin.info().version).into());
        }
        origin.check_jetstream().await?;
        target.check_jetstream().await?;
        Ok(Self { arguments, origin, target })
    }

    async fn run(&self) -> Result<()> {
        let (step, (plans, mqtt)) = (self.arguments.step, self.plan().await?);
        let mqtt = mqtt.as_ref();
        let names = Vec::from_iter(plans.iter().map(|plan| plan.name.clone()).chain(mqtt.map(|_| STREAM.to_owned())));
        say(format_args!("Plan for {}:", count(names.len() as u64, "stream")));
        plans.iter().for_each(|plan| say(format_args!("{plan}")));
        mqtt.iter().for_each(|plan| say(format_args!("{plan}")));
        let blocked = plans.iter().filter(|plan| !plan.obstacles.is_empty()).map(|plan| &*plan.name);
        let blocked = Vec::from_iter(blocked.chain(mqtt.filter(|plan| !plan.obstacles.is_empty()).map(|_| STREAM)));
        if !blocked.is_empty() && step != Step::Cancel {
            return Err(format!("cannot move {}: see the plan, or use --except", blocked.join(", ")).into());
        }
        if step == Step::Plan {
            return Ok(());
        }
        let wants_forwarding = step == Step::Switch && !self.arguments.no_forward && !plans.is_empty();
        let probe = Probe::claim(&self.target, names, wants_forwarding.then_some(&self.origin)).await?;
        match step {
            Step::Plan | Step::Copy => self.copy(&plans).await,
            Step::Cancel => self.cancel(&plans, mqtt).await,
            Step::Switch if wants_forwarding && !probe.is_linked() => {
                self.switch_and_forward(&plans, mqtt, &probe).await
            }
            Step::Switch => {
                if probe.is_linked() {
                    say(format_args!("{LINKED}"));
                }
                self.switch(&plans, mqtt, None).await
            }
        }
    }

    async fn copy(&self, plans: &[StreamPlan]) -> Result<()> {
        let mut transfers = self.copy_all(plans.iter().filter(|plan| plan.stage != Stage::Switched)).await?;
        if !self.arguments.follow {
            return Ok(());
        }
        say(format_args!("Following the origin until interrupted"));
        loop {
            sleep(FOLLOW_INTERVAL).await;
            for transfer in &mut transfers {
                transfer.catch_up().await.map_err(|error| error.about(&transfer.plan.name))?;
            }
        }
    }

    async fn copy_all<'p>(&'p self, plans: impl Iterator<Item = &'p StreamPlan>) -> Result<Vec<Transfer<'p>>> {
        let mut transfers = Vec::new();
        for plan in plans {
            let mut transfer = Transfer::new(self, plan);
            transfer.copy_all().await.map_err(|error| error.about(&plan.name))?;
            transfers.push(transfer);
        }
        Ok(transfers)
    }

    /// Streams whose publishers wait already come first.
    async fn switch(&self, plans: &[StreamPlan], mqtt: Option<&MqttPlan>, forwarder: Option<&Forwarder>) -> Result<()> {
        for plan in plans.iter().filter(|plan| plan.stage == Stage::Switched) {
            if let Some(forwarder) = forwarder.filter(|_| plan.origin.is_fenced()) {
                forwarder.forward(&plan.name, forwarder.hold(&plan.config).await);
            }
            upload::end(&self.target, &Transfer::new(self, plan).feed).await?;
            holders::release(&self.target, &plan.config).await.map_err(|error| error.about(&plan.name))?;
        }
        for plan in plans.iter().filter(|plan| plan.stage == Stage::Fenced) {
            let mut transfer = Transfer::new(self, plan);
            // It was compared before its fence was set.
            transfer.compared_seq = self.target.stream(&plan.name).await?.state.last_seq;
            transfer.switch(self.arguments, forwarder).await.map_err(|error| error.about(&plan.name))?;
        }
        let others = plans.iter().filter(|plan| matches!(plan.stage, Stage::New | Stage::Copying(_)));
        for mut transfer in self.copy_all(others).await? {
            transfer.switch(self.arguments, forwarder).await.map_err(|error| error.about(&transfer.plan.name))?;
        }
        if let Some(plan) = mqtt {
            self.switch_mqtt(plan).await.map_err(|error| error.about(STREAM))?;
        }
        say(format_args!("All streams are switched"));
        Ok(())
    }

    /// The streams that are switched are forwarded even if another one fails.
    async fn switch_and_forward(&self, plans: &[StreamPlan], mqtt: Option<&MqttPlan>, probe: &Probe) -> Result<()> {
        let forwarder = Forwarder::start(&self.origin, &self.target).await?;
        for plan in plans.iter().filter(|plan| needs_fence(&plan.config)) {
            forwarder.check(&plan.config).await.map_err(|error| error.about(&plan.name))?;
        }
        let outcome = self.switch(plans, mqtt, Some(&forwarder)).await;
        if forwarder.streams().is_empty() {
            return outcome;
        }
        if let Err(error) = &outcome {
            eprintln!("leat: {error}");
        }
        let mut signals = Signals::new([SIGINT, SIGTERM])?;
        let handle = signals.handle();
        let streams = count(forwarder.streams().len() as u64, "stream");
        say(format_args!("Forwarding publishes for {streams}. Interrupt this when all clients use Leat"));
        tokio::select! {
            _ = spawn_blocking(move || signals.forever().next()) => {}
            () = self.watch(&forwarder) => {}
            () = probe.await_link(&self.origin) => say(format_args!("{LINKED}")),
        }
        handle.close();
        outcome.map_err(|_| "not all streams are switched".into())
    }

    /// Says whether clients still use the origin, and what goes wrong with forwarding. Never ends.
    async fn watch(&self, forwarder: &Forwarder) {
        let mut was_used = true;
        loop {
            sleep(WATCH_INTERVAL).await;
            let forwarded = forwarder.take_count();
            if forwarded > 0 || was_used {
                say(format_args!("Forwarded {}", count(forwarded, "message")));
            }
            was_used = forwarded > 0;
            for side in [&self.origin, &self.target] {
                if let Err(error) = side.flush().await {
                    eprintln!("leat: {error}");
                }
            }
            for name in forwarder.streams() {
                if self.origin.stream(&name).await.is_ok_and(|stream| !stream.is_fenced()) {
                    eprintln!(
                        "leat: {name}: an update has removed its fence, so the origin stores its publishes again"
                    );
                    forwarder.stop(&name);
                }
            }
        }
    }

    async fn cancel(&self, plans: &[StreamPlan], mqtt: Option<&MqttPlan>) -> Result<()> {
        if let Some(plan) = mqtt {
            self.cancel_mqtt(plan).await.map_err(|error| error.about(STREAM))?;
        }
        let is_served_by_leat = |plan: &&StreamPlan| matches!(plan.stage, Stage::Switched | Stage::Conflict);
        for StreamPlan { name, stage, .. } in plans.iter().filter(|plan| !is_served_by_leat(plan)) {
            if *stage != Stage::New {
                consumers::withdraw(&self.target, name).await.map_err(|error| error.about(name))?;
            }
            if switch::release(&self.origin, name).await.map_err(|error| error.about(name))? {
                say(format_args!("{name}: given back to the origin"));
            }
        }
        Ok(())
    }
}

/// Prints a line. A migration goes on if nobody reads it.
fn say(line: fmt::Arguments<'_>) {
    let _ = writeln!(std::io::stdout(), "{line}");
}
