//! A fault that another program deals, and how long streams take to store messages again after it.

use std::process::Command;
use std::time::{Duration, Instant};

use leat::verify::Level;
use tokio::time::sleep;

use super::cluster;
use super::round::Round;
use super::target::{Fault, Target};
use crate::failure::{Failure, Outcome};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Runs a shell command that deals a fault and heals it. Then waits until each workload of the round has stored a
/// message that was sent afterwards, and all replicas of these streams are current.
pub(super) async fn deal_fault(target: &Target, round: &Round, streams: &[String], command: &str) -> Outcome<()> {
    let no_changes = if target.level == Level::Standard { Some(target.settings.write().await) } else { None };
    target.begin(Fault::External);
    let outcome = async {
        run(command).await?;
        drop(no_changes);
        await_writes(target, round).await?;
        for stream in streams {
            cluster::await_current(target, stream).await?;
        }
        Ok(())
    };
    let outcome = outcome.await;
    target.finish();
    outcome
}

async fn run(command: &str) -> Outcome<()> {
    let mut child = Command::new("sh").args(["-c", command]).spawn().map_err(Failure::during("cannot start sh"))?;
    loop {
        match child.try_wait()? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(Failure::new(format!("the command of --fault has failed ({status})"))),
            None => sleep(POLL_INTERVAL).await,
        }
    }
}

async fn await_writes(target: &Target, round: &Round) -> Outcome<()> {
    let (healed, begin) = (target.now(), Instant::now());
    while let Some(name) = round.idle_since(healed) {
        if begin.elapsed() > target.patience {
            return Err(Failure::new(format!("{name} stores no message after the fault")));
        }
        sleep(POLL_INTERVAL).await;
    }
    target.longest_recovery.set(target.longest_recovery.get().max(Some(begin.elapsed())));
    Ok(())
}
