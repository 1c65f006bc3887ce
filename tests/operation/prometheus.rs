//! A real Prometheus scrapes a cluster: every query of the dashboard has an answer, and the alert rules are quiet until
//! a server fails. Dashboard, rules and manual name only metrics that exist.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::metrics::{Metrics, promtool};
use crate::support::cluster::{Cluster, ELECTION};
use crate::support::scripts::KillOnDrop;
use crate::support::{TIMEOUT, free_port, http_get, require, skip_on_peer, wait_until};

const RULES_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tools/monitoring/alerts.yml");
const RULES: &str = include_str!("../../tools/monitoring/alerts.yml");
const DASHBOARD: &str = include_str!("../../tools/monitoring/dashboard.json");
const MANUAL: &str = include_str!("../../src/cli/manual/monitoring.md");

/// What the dashboards that come with prometheus-nats-exporter ask for.
const OF_THE_EXPORTER: &str = "gnatsd_varz_connections gnatsd_varz_cpu gnatsd_varz_mem gnatsd_varz_subscriptions \
    gnatsd_varz_in_bytes gnatsd_varz_in_msgs gnatsd_varz_out_bytes gnatsd_varz_out_msgs gnatsd_varz_slow_consumers \
    gnatsd_varz_jetstream_config_max_memory gnatsd_varz_jetstream_config_max_storage \
    gnatsd_varz_jetstream_stats_memory gnatsd_varz_jetstream_stats_storage \
    jetstream_server_total_streams jetstream_server_total_consumers \
    jetstream_stream_total_bytes jetstream_stream_total_messages jetstream_stream_last_seq \
    jetstream_consumer_delivered_consumer_seq jetstream_consumer_num_ack_pending jetstream_consumer_num_pending";

struct Prometheus {
    addr: SocketAddr,
    _process: KillOnDrop,
    _dir: tempfile::TempDir,
}

impl Prometheus {
    fn start(targets: &[SocketAddr]) -> Self {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let addr = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "500ms"},
            "rule_files": [RULES_PATH],
            "scrape_configs": [{"job_name": "leat", "static_configs": [{"targets": targets}]}],
        });
        std::fs::write(dir.path().join("config.yml"), config.to_string()).expect("the folder should be writable");
        let mut command = require::program("prometheus");
        command.args(["--config.file=config.yml", "--storage.tsdb.path=data", "--log.level=error"]);
        command.arg(format!("--web.listen-address={addr}")).current_dir(&dir).stdin(Stdio::null());
        let process = KillOnDrop(command.spawn().expect("prometheus should start"));
        wait_until("Prometheus is ready", TIMEOUT, || {
            TcpStream::connect(addr).is_ok() && http_get(addr, "/-/ready").status == 200
        });
        Self { addr, _process: process, _dir: dir }
    }

    /// The values of the series that an expression has now.
    fn query(&self, expression: &str) -> Vec<String> {
        let path = format!("/api/v1/query?query={}", utf8_percent_encode(expression, NON_ALPHANUMERIC));
        let answer = http_get(self.addr, &path).json();
        let series = answer["data"]["result"].as_array().unwrap_or_else(|| panic!("{expression}: {answer}"));
        series.iter().map(|one| one["value"][1].as_str().expect("values are texts").to_owned()).collect()
    }

    fn await_value(&self, expression: &str, value: &str) {
        wait_until(&format!("{expression} is {value}"), ELECTION, || self.query(expression) == [value]);
    }
}

/// The words of a text that are names of Leat's own metrics, without the endings of a histogram's series.
fn named_in(text: &str) -> BTreeSet<&str> {
    let words = text.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    let names = words.filter(|word| word.starts_with("leat_") || word.starts_with("process_"));
    names.map(|name| name.trim_end_matches("_bucket").trim_end_matches("_count")).collect()
}

#[test]
fn prometheus_watches_a_cluster() {
    skip_on_peer("/metrics");
    let archive = tempfile::tempdir().unwrap();
    let backup = format!("\nleat {{ backup {{ url: {0:?} }}, tiering {{ url: {0:?} }} }}", archive.path());
    let mut cluster = Cluster::start_with(&[1, 1, 1], |_, settings| settings.top += &backup);
    let prometheus = Prometheus::start(&[0, 1, 2].map(|number| cluster[number].monitor_addr()));
    promtool(&["check", "rules", "--lint-fatal", RULES_PATH], "");
    let mut caller = cluster.caller(0);
    caller.expect("STREAM.CREATE.S", &json!({"name": "S", "num_replicas": 3}));
    caller.expect("CONSUMER.CREATE.S.C", &json!({"stream_name": "S", "config": {"durable_name": "C"}}));
    (0..5).for_each(|number| _ = caller.store("S", &number.to_string()));
    let leader = cluster.await_current("S");

    let metrics = Metrics::when(&cluster[leader], "the stream is there", |it| it.sum("leat_consumers", "") == 1);
    metrics.assert_accepted();
    let names = Vec::from_iter(metrics.names()).join(" ");
    let own = named_in(&names);
    assert_eq!(named_in(MANUAL), own, "the manual should describe each metric");
    for named in [named_in(RULES), named_in(DASHBOARD)] {
        assert!(named.len() > 15 && named.is_subset(&own), "there are no {:?}", named.difference(&own));
    }

    // A rate needs two samples.
    prometheus.await_value("count(rate(leat_jetstream_requests_total[1m]))", "3");
    prometheus.await_value("sum(leat_stream_messages)", "15");
    prometheus.await_value("sum(jetstream_consumer_num_pending{stream_name='S', consumer_name='C'})", "5");
    for name in OF_THE_EXPORTER.split(' ') {
        assert!(!prometheus.query(&format!("{name}{{server_id='n{leader}'}}")).is_empty(), "{name}");
    }
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter().filter(|panel| panel["type"] != "row");
    for target in panels.flat_map(|panel| panel["targets"].as_array().unwrap()) {
        let expression = target["expr"].as_str().unwrap().replace("$instance", ".+").replace("$__rate_interval", "1m");
        assert!(!prometheus.query(&expression).is_empty(), "{expression} has no series");
    }
    prometheus.await_value("absent(ALERTS{severity='critical'} or ALERTS{alertname='LeatStreamsDegraded'})", "1");

    let elections = format!("sum(leat_elections_won_total{{instance!='{}'}})", cluster[leader].monitor_addr());
    let won: u64 = prometheus.query(&elections)[0].parse().unwrap();
    cluster.kill(leader);
    prometheus.await_value("count(ALERTS{alertname='LeatDown'})", "1");
    prometheus.await_value("count(ALERTS{alertname='LeatStreamsDegraded'})", "2");
    prometheus.await_value(&format!("leat_replica_current{{peer='n{leader}'}}"), "0");
    prometheus.await_value(&format!("{elections} > bool {won}"), "1");
    prometheus.await_value("count(leat_leaders_lost_total > 0)", "2");
    let rules = http_get(prometheus.addr, "/api/v1/rules").json();
    for rule in rules["data"]["groups"][0]["rules"].as_array().unwrap() {
        assert!(rule["health"] == "ok" && !rule.to_string().contains("error expanding template"), "{rule}");
    }
}
