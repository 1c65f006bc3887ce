//! `leat-bench` with its two ends at different servers.

use std::process::Command;

use serde_json::Value;

use crate::cluster::nodes::{Kind, cluster};
use crate::support::{Server, shard_suite};

shard_suite!(one_shard = 1, two_shards = 2 => { publishers_here_and_subscribers_there });

/// Everything arrives once, and the report has the CPU time of both servers.
fn publishers_here_and_subscribers_there(shards: usize) {
    let nodes = cluster(&[Kind::Leat(shards), Kind::Leat(shards)]);
    let [here, there] = [&nodes[0].server, &nodes[1].server];
    let run = |work: &[&str], there: &Server| {
        Command::new(env!("CARGO_BIN_EXE_leat-bench"))
            .args(work)
            .args(["--count", "2000", "--json", "--quiet", "--url", &here.url(), "--sub-url", &there.url()])
            .args(["--pid", &format!("{},{}", here.pid(), there.pid())])
            .output()
            .expect("leat-bench should start")
    };
    for (work, deliveries) in [
        (&["pubsub"][..], 2000),
        (&["fanout", "--subs", "3"], 6000),
        (&["queue", "--members", "2"], 2000),
        (&["request", "--parallel", "4"], 2000),
    ] {
        let output = run(work, there);
        assert!(output.status.success(), "{work:?}: {}", String::from_utf8_lossy(&output.stderr));
        let report: Value = serde_json::from_slice(&output.stdout).expect("the report is JSON");
        let run = &report["results"][0]["runs_a"][0];
        assert_eq!(run["verified"]["received"], deliveries, "{report:#}");
        assert!(run["figures"]["server_cpu_s_per_million"].as_f64().is_some_and(|cpu| cpu > 0.0), "{report:#}");
    }
    let refused = run(&["pub"], there);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--sub-url works with pubsub"));
}
