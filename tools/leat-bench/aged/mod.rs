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
use crate::process::{Installation, name_of, pin_load};
use crate::results::table::{Row, Table};

/// Runs the command and prints its table.
pub(crate) fn run(options: &Options, aged: &Aged) -> Outcome<()> {
    if options.embedded || options.compare.is_some() {
        return Err(Failure::new("aged takes --binary and --peer, not --embedded or --compare"));
    }
    let mut servers = vec![(aged.binary.as_path(), aged.binary_args.as_deref())];
    servers.extend(aged.peer.as_deref().map(|peer| (peer, None)));
    let names = servers.iter().map(|(binary, _)| name_of(binary)).collect::<Outcome<Vec<_>>>()?;
    let cpu = pin_load(options.pin.as_ref())?;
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
