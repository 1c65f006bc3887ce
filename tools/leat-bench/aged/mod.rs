//! `leat-bench aged`: JetStream on stores as they are after months of use. `perf/aged.md` describes the method.
//!
//! Each scenario runs on a new store, first with the binary and then with its peer, so only one server runs at a time.
//! Both get the same messages and requests, and therefore yield the same rows.

pub(crate) mod args;
mod client;
mod files;
mod scenarios;
mod trial;

use self::args::{Aged, Scenario};
use self::trial::Trial;
use crate::args::Options;
use crate::connection::{runtime, unless_interrupted};
use crate::failure::{Failure, Outcome};
use crate::process::{Installation, name_of};
use crate::results::table::{Row, Table};
use crate::sys;

/// Runs the command and prints its table.
pub(crate) fn run(options: &Options, aged: &Aged) -> Outcome<()> {
    if options.embedded || options.compare.is_some() {
        return Err(Failure::new("aged takes --binary and --peer, not --embedded or --compare"));
    }
    let mut servers = vec![(aged.binary.as_path(), aged.binary_args.as_deref())];
    servers.extend(aged.peer.as_deref().map(|peer| (peer, None)));
    let names = servers.iter().map(|(binary, _)| name_of(binary)).collect::<Outcome<Vec<_>>>()?;
    let cpu = pin_load(options)?;
    let runtime = runtime()?;
    let mut table = Table::new(names.clone());
    let outcome = aged.scenarios().try_for_each(|scenario| {
        let mut columns = Vec::new();
        for (&(binary, args), name) in servers.iter().zip(&names) {
            let label = format!("{} on {name}", scenario.name());
            if !options.quiet {
                eprintln!("{label}");
            }
            let mut installation = Installation::new(binary, args, "aged")?;
            installation.cpu = Some(cpu);
            let rows = runtime.block_on(unless_interrupted(measure(scenario, &installation, aged)));
            let removed = installation.remove();
            columns.push(rows.map_err(|failure| Failure::new(format!("{label}: {failure}")))?);
            removed?;
        }
        table.add(&scenario.name(), columns);
        Ok(())
    });
    // The scenarios before a failure have taken minutes, and their figures hold.
    table.print(options.json);
    outcome
}

/// Runs a scenario. Its server has ended when this returns.
async fn measure(scenario: Scenario, installation: &Installation, aged: &Aged) -> Outcome<Vec<Row>> {
    let mut trial = Trial::start(installation, aged).await?;
    let outcome = scenarios::run(scenario, &mut trial).await;
    trial.finish(outcome)
}

/// Pins this thread, and returns the CPU for the servers: another one, if there is any.
fn pin_load(options: &Options) -> Outcome<usize> {
    let allowed = sys::allowed_cpus();
    let &first = allowed.first().ok_or_else(|| Failure::new("cannot find out which CPUs may be used"))?;
    let load = options.pin.as_ref().map_or_else(|| vec![*allowed.get(1).unwrap_or(&first)], |cpus| cpus.0.clone());
    sys::pin(&load).map_err(Failure::during("cannot pin the load"))?;
    let free = allowed.into_iter().find(|cpu| !load.contains(cpu));
    if free.is_none() {
        eprintln!("leat-bench: the server shares its CPU with the load, which adds to all times");
    }
    Ok(free.unwrap_or(first))
}
