//! The scenarios: their sizes, and the order of their works.

use tokio::time::sleep;

use super::args::{Mqtt, Scenario};
use super::flood::Flood;
use super::queue::Queue;
use super::site::Site;
use super::trial::Trial;
use super::{retained, sessions};
use crate::args::Options;
use crate::failure::Outcome;

/// Messages per second of `latency`, unless told otherwise.
const RATE: u64 = 2000;

/// Sessions of `large` that come back after the restart.
const SAMPLE: u64 = 5000;

/// How much a scenario makes.
#[derive(Clone, Copy)]
struct Size {
    messages: u64,
    sessions: u64,
    retained: u64,
}

pub(super) async fn run(scenario: Scenario, trial: &mut Trial<'_>, options: &Options, mqtt: &Mqtt) -> Outcome<()> {
    let (site, size) = (trial.site, Size::of(scenario, mqtt));
    warm_up(site).await?;
    sleep(mqtt.settle).await;
    match scenario {
        Scenario::Pair => flood(trial, options, size, 1, 1).await,
        Scenario::FanIn => flood(trial, options, size, mqtt.clients, 1).await,
        Scenario::FanOut => flood(trial, options, size, 1, mqtt.clients).await,
        Scenario::Persistent => {
            sessions::make(site, size.sessions).await?;
            trial.measure("messages", Queue::connect(site).await?.run(size.messages, None)).await
        }
        Scenario::Latency => latency(trial, options, size).await,
        Scenario::Sessions => {
            trial.measure("sessions made", sessions::make(site, size.sessions)).await?;
            resume(trial, size.sessions).await
        }
        Scenario::Retained => {
            set_retained(trial, size).await?;
            trial.measure("retained read", retained::read(site, size.retained)).await
        }
        Scenario::Memory => memory(trial, size).await,
        Scenario::Large => large(trial, size).await,
    }
}

/// Removes what a scenario may have left on a server that goes on running.
pub(super) async fn clean_up(scenario: Scenario, site: &Site, mqtt: &Mqtt) -> Outcome<()> {
    let size = Size::of(scenario, mqtt);
    sessions::remove(site, size.sessions).await?;
    retained::remove(site, size.retained).await.map(drop)
}

impl Size {
    fn of(scenario: Scenario, mqtt: &Mqtt) -> Size {
        let nothing = Size { messages: 0, sessions: 0, retained: 0 };
        match scenario {
            Scenario::Pair | Scenario::FanIn | Scenario::FanOut => Size { messages: mqtt.scaled(1_000_000), ..nothing },
            Scenario::Persistent => Size { messages: mqtt.scaled(200_000), sessions: 1, ..nothing },
            Scenario::Latency => Size { sessions: 1, ..nothing },
            Scenario::Sessions => Size { sessions: mqtt.scaled(5000), ..nothing },
            Scenario::Retained => Size { retained: mqtt.scaled(50_000), ..nothing },
            Scenario::Memory => Size { sessions: mqtt.scaled(10_000), ..nothing },
            Scenario::Large => Size { sessions: mqtt.scaled(1_000_000), retained: mqtt.scaled(1_000_000), ..nothing },
        }
    }
}

/// Servers make their stores when the first client needs them, which is no cost of any work.
async fn warm_up(site: &Site) -> Outcome<()> {
    sessions::make(site, 1).await?;
    sessions::remove(site, 1).await.map(drop)
}

async fn flood(trial: &mut Trial<'_>, options: &Options, size: Size, publishers: u64, subscribers: u64) -> Outcome<()> {
    let mut flood = Flood::connect(trial.site, options, publishers, subscribers).await?;
    trial.measure("deliveries", flood.run(size.messages.div_ceil(publishers * subscribers))).await
}

async fn latency(trial: &mut Trial<'_>, options: &Options, size: Size) -> Outcome<()> {
    let rate = options.rate.unwrap_or(RATE);
    let count = (rate as f64 * options.window_time().as_secs_f64()).ceil() as u64;
    sessions::make(trial.site, size.sessions).await?;
    let mut queue = Queue::connect(trial.site).await?;
    trial.measure(&format!("messages at {rate}/s"), queue.run(count, Some(rate))).await?;
    for (figures, latency) in [
        (["PUBACK p50", "PUBACK p99", "PUBACK p99.9", "PUBACK max"], &queue.puback_latency),
        (["delivery p50", "delivery p99", "delivery p99.9", "delivery max"], &queue.delivery_latency),
    ] {
        for (figure, percentile) in figures.into_iter().zip([50.0, 99.0, 99.9, 100.0]) {
            trial.add(figure, "µs", latency.value_at_percentile(percentile) as f64 / 1e3);
        }
    }
    Ok(())
}

async fn resume(trial: &mut Trial<'_>, count: u64) -> Outcome<()> {
    trial.measure("messages queued", sessions::feed(trial.site, count)).await?;
    trial.measure("sessions resumed", sessions::drain(trial.site, count)).await
}

async fn set_retained(trial: &mut Trial<'_>, size: Size) -> Outcome<()> {
    let before = trial.resident_bytes();
    trial.measure("retained set", retained::set(trial.site, size.retained)).await?;
    trial.add_growth(before, size.retained);
    Ok(())
}

async fn leave_absent(trial: &mut Trial<'_>, size: Size) -> Outcome<()> {
    let before = trial.resident_bytes();
    trial.measure("sessions absent", sessions::make(trial.site, size.sessions)).await?;
    trial.add_growth(before, size.sessions);
    Ok(())
}

async fn memory(trial: &mut Trial<'_>, size: Size) -> Outcome<()> {
    let (site, before, mut devices) = (trial.site, trial.resident_bytes(), Vec::new());
    leave_absent(trial, size).await?;
    let connect = async {
        devices = sessions::resume_all(site, size.sessions).await?;
        Ok(devices.len() as u64)
    };
    trial.measure("sessions connected", connect).await?;
    trial.add_growth(before, size.sessions);
    Ok(())
}

async fn large(trial: &mut Trial<'_>, size: Size) -> Outcome<()> {
    trial.has_bystander = true;
    leave_absent(trial, size).await?;
    set_retained(trial, size).await?;
    trial.restart().await?;
    resume(trial, size.sessions.min(SAMPLE)).await?;
    trial.measure("retained read", retained::read(trial.site, size.retained)).await
}
