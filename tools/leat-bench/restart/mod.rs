//! `leat-bench restart`: what clients notice when the leader of their stream changes. `perf/restarts.md` describes the method.

pub(crate) mod args;
mod load;
mod stream;

use std::cell::Cell;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use self::args::{Change, Restart};
use self::load::{Load, SILENCE, Tally};
use crate::args::Options;
use crate::cluster::{Cluster, SERVERS};
use crate::failure::{Failure, Outcome};
use crate::pinger::Pinger;
use crate::process::{Installation, name_of};
use crate::sys;

/// How long the load runs before a change, and after a stalled worker would have shown.
const MARGIN: Duration = Duration::from_millis(100);

/// The names of the columns, with their values.
type Row = Vec<(&'static str, Value)>;

/// Runs the command and prints its table.
pub(crate) fn run(options: &Options, restart: &Restart) -> Outcome<()> {
    if options.embedded || options.compare.is_some() {
        return Err(Failure::new("restart takes --binary and --peer, not --embedded or --compare"));
    }
    let own = (&restart.binary, restart.binary_args.as_deref());
    let mut rows = Vec::new();
    let outcome =
        [own].into_iter().chain(restart.peer.iter().map(|peer| (peer, None))).try_for_each(|(binary, args)| {
            let (name, installation) = (name_of(binary)?, Installation::new(binary, args, "restart")?);
            Cluster::run(installation, None, |runtime, cluster| {
                runtime.block_on(stream::create(cluster, restart))?;
                for &change in &restart.changes {
                    if !options.quiet {
                        eprintln!("{} on {name}", change.name());
                    }
                    let mut tally = Tally::default();
                    for _ in 0..restart.times {
                        runtime.block_on(measure(cluster, change, &mut tally))?;
                    }
                    rows.push(row(&name, change, tally));
                }
                Ok(())
            })
        });
    print(rows, options.json);
    outcome
}

/// Makes one change under the load of a client of another server.
async fn measure(cluster: &mut Cluster, change: Change, tally: &mut Tally) -> Outcome<()> {
    if sys::stop_asked() {
        return Err(Failure::new("interrupted"));
    }
    let leader = stream::await_leader(cluster).await?;
    let load = Load::connect(cluster, (leader + fastrand::usize(1..SERVERS)) % SERVERS, tally).await?;
    let staying = (0..SERVERS).filter(|server| *server != leader || change.signal().is_none());
    let (pingers, is_over) =
        (Vec::from_iter(staying.map(|it| Pinger::start(cluster.url(it).clone()))), Cell::new(false));
    let operator = async {
        sleep(MARGIN.mul_f64(1.0 + fastrand::f64())).await;
        let (changed, ()) = tokio::join!(stream::change(cluster, leader, change), sleep(SILENCE));
        sleep(MARGIN).await;
        is_over.set(true);
        changed
    };
    tokio::try_join!(load.run(&is_over), operator)?;
    for pinger in pingers {
        tally.longest_ping = tally.longest_ping.max(pinger.finish()?);
    }
    Ok(())
}

fn row(server: &str, change: Change, mut tally: Tally) -> Row {
    tally.pauses.sort_unstable();
    let times = tally.pauses.len();
    vec![
        ("server", json!(server)),
        ("change", json!(change.name())),
        ("times", json!(times)),
        ("requests", json!(tally.requests)),
        ("failed_requests", json!(tally.failed_requests)),
        ("repeated_jobs", json!(tally.repeated_jobs)),
        ("delayed_jobs", json!(tally.delayed_jobs)),
        ("stalled_workers", json!(tally.stalled_workers)),
        ("reset_watchers", json!(tally.reset_watchers)),
        ("median_pause_ms", json!(tally.pauses[times / 2].as_millis())),
        ("longest_pause_ms", json!(tally.pauses[times - 1].as_millis())),
        ("longest_ping_ms", json!(tally.longest_ping.as_millis())),
    ]
}

fn print(rows: Vec<Row>, as_json: bool) {
    let Some(first) = rows.first() else { return };
    if as_json {
        return println!("{:#}", json!({"rows": Value::from_iter(rows.into_iter().map(Value::from_iter))}));
    }
    println!("| {} |", Vec::from_iter(first.iter().map(|(name, _)| name.replace('_', " "))).join(" | "));
    println!("|{}", "---|".repeat(first.len()));
    for row in &rows {
        let cells = row.iter().map(|(_, value)| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
        println!("| {} |", Vec::from_iter(cells).join(" | "));
    }
}
