//! `/metrics` is what `promtool` accepts, counts what has happened, and has a bounded number of series.

use std::io::Write as _;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::jwt::{self, World};
use crate::support::{Client, Server, TIMEOUT, require, skip_on_peer, wait_for, wait_until};

/// One answer.
pub(crate) struct Metrics(pub(crate) String);

impl Metrics {
    pub(crate) fn of(server: &Server, query: &str) -> Self {
        let reply = server.get(&format!("/metrics{query}"));
        assert_eq!((reply.status, reply.header("content-type")), (200, "text/plain; version=0.0.4; charset=utf-8"));
        Self(reply.body)
    }

    /// The first answer of which something holds. The numbers of streams and connections are a little older than a scrape.
    pub(crate) fn when(server: &Server, what: &str, holds: impl Fn(&Self) -> bool) -> Self {
        wait_for(what, TIMEOUT, || Some(Self::of(server, "")).filter(&holds))
    }

    /// The values of a metric's series whose labels contain this text.
    pub(crate) fn values(&self, name: &str, labels: &str) -> Vec<f64> {
        let series = self.0.lines().filter_map(|line| line.strip_prefix(name)?.rsplit_once(' '));
        let chosen = series.filter(|(rest, _)| (rest.is_empty() || rest.starts_with('{')) && rest.contains(labels));
        chosen.map(|(_, value)| value.parse().expect("a value is a number")).collect()
    }

    /// Their sum, of which there must be one.
    pub(crate) fn sum(&self, name: &str, labels: &str) -> u64 {
        let values = self.values(name, labels);
        assert!(!values.is_empty(), "no {name} with {labels} in\n{}", self.0);
        values.iter().sum::<f64>() as u64
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next())
    }

    pub(crate) fn assert_accepted(&self) {
        // These endings are the exporter's, and against promtool's rules for names.
        let endings = ["_stream_subject_count", "_stream_consumer_count", "_active_duration_ns"];
        let text = endings.iter().fold(self.0.clone(), |text, ending| text.replace(ending, &format!("{ending}x")));
        promtool(&["check", "metrics"], &text);
    }
}

pub(crate) fn promtool(args: &[&str], input: &str) {
    let mut command = require::program("promtool");
    let child = command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = child.expect("promtool should start");
    child.stdin.take().expect("it is piped").write_all(input.as_bytes()).expect("promtool should read its input");
    let output = child.wait_with_output().expect("promtool should end");
    assert!(
        output.status.success(),
        "promtool {args:?}: {}",
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    );
}

/// Makes streams `S0`, `S1`, … in memory, each with consumers `C0`, `C1`, ….
pub(crate) fn create_many(client: Client, streams: usize, consumers_each: usize) -> JsApi {
    let mut api = JsApi::new(client);
    let mut ask_all = |requests: Vec<(String, Value)>| {
        for some in requests.chunks(200) {
            for (subject, body) in some {
                let body = body.to_string();
                api.0.send(format!("PUB $JS.API.{subject} _JS {}\r\n{body}\r\n", body.len()));
            }
            for answer in api.0.next_msgs(some.len()) {
                assert!(!answer.text().contains("\"error\""), "{}", answer.text());
            }
        }
    };
    let names = || (0..streams).map(|number| format!("S{number}"));
    ask_all(names().map(|it| (format!("STREAM.CREATE.{it}"), json!({"name": it, "storage": "memory"}))).collect());
    let consumer = |stream: &str, name: String| {
        (format!("CONSUMER.CREATE.{stream}.{name}"), json!({"stream_name": stream, "config": {"durable_name": name}}))
    };
    ask_all(names().flat_map(|it| (0..consumers_each).map(move |nth| consumer(&it, format!("C{nth}")))).collect());
    api
}

/// A subscriber that reads nothing, and to which messages are sent until the server has some MiB queued for it.
pub(crate) fn slow_client(server: &Server, base_path: &str, name: &str) -> Client {
    let mut slow = server.connect().login(&json!({"verbose": false, "name": name}));
    slow.subscribe("flood", "1");
    let (mut publisher, page) = (server.client(), format!("{base_path}/connz?cid={}", slow.cid()));
    wait_until("the subscriber is behind", TIMEOUT, || {
        publisher.publish("flood", vec![b'x'; 1 << 20]);
        publisher.fence();
        server.get_json(&page)["connections"][0]["pending_bytes"].as_u64() > Some(2 << 20)
    });
    slow
}

#[test]
fn traffic_and_slow_clients_are_counted() {
    skip_on_peer("/metrics");
    let server = Server::builder().shards(2).monitor().option("max_pending", "8MB").start();
    let (mut publisher, mut subscriber) = (server.client_on(0), server.client_on(1));
    subscriber.subscribe("news", "1");
    (0..7).for_each(|_| publisher.publish("news", "abc"));
    subscriber.next_msgs(7);
    let metrics = Metrics::of(&server, "");
    metrics.assert_accepted();
    assert_eq!(metrics.values("leat_core_received_messages_total", ""), [7.0, 0.0]);
    assert_eq!(metrics.values("leat_core_sent_bytes_total", ""), [0.0, 21.0]);
    assert_eq!((metrics.sum("leat_healthy", ""), metrics.sum("gnatsd_varz_in_msgs", "server_id=")), (1, 7));
    assert_eq!(metrics.sum("jetstream_server_jetstream_disabled", ""), 1);
    assert_eq!(metrics.names().filter(|name| name.contains("stream")).count(), 1, "there is no JetStream");

    let _slow = slow_client(&server, "", "slow");
    let metrics = Metrics::when(&server, "a client is slow", |it| it.sum("leat_slow_connections", "") == 1);
    assert!(metrics.sum("leat_queued_bytes", "") > 1 << 20);
    assert_eq!(metrics.sum("leat_slow_consumers_total", ""), 0);
    wait_until("it is cut off", TIMEOUT, || {
        publisher.publish("flood", vec![b'x'; 1 << 20]);
        Metrics::of(&server, "").sum("leat_slow_consumers_total", "kind=\"client\"") == 1
    });
    wait_until("the page still shows it", TIMEOUT, || {
        let slow = server.get_json("/live/connections.json")["data"]["slow"]["rows"].to_string();
        slow.contains("\"slow\"") && slow.contains("Slow Consumer")
    });
}

#[test]
fn flushes_and_cleaning_are_counted() {
    skip_on_peer("/metrics");
    let server = Server::builder().shards(1).monitor().args(&["-js", "-sd", "store", "--segment_size", "1MiB"]).start();
    let mut api = JsApi::new(server.client());
    api.create_stream("S", &json!({"max_msgs": 1}));
    let payload = "x".repeat(200_000);
    (0..30).for_each(|_| assert!(api.ask("S", &payload)["seq"].is_u64()));
    let metrics = Metrics::when(&server, "segments are cleaned", |it| it.sum("leat_cleaning_segments_total", "") > 1);
    metrics.assert_accepted();
    assert!(metrics.sum("leat_cleaning_reclaimed_bytes_total", "") > 1_000_000);
    assert!(metrics.sum("leat_log_published_bytes_total", "") >= 6_000_000);
    let flushes = metrics.sum("leat_flush_duration_seconds_count", "");
    assert!(flushes >= 30 && metrics.sum("leat_flush_duration_seconds_bucket", "le=\"+Inf\"") == flushes);
    // The mean lies within what the buckets allow.
    let counts = metrics.values("leat_flush_duration_seconds_bucket", "");
    let bounds = leat::storage::log::COMMIT_BOUNDS_US.map(|us| us as f64 / 1e6);
    let least: f64 = bounds.iter().zip(counts.windows(2)).map(|(bound, pair)| bound * (pair[1] - pair[0])).sum();
    let seconds = metrics.values("leat_flush_duration_seconds_sum", "")[0];
    assert!(least <= seconds && seconds <= 2.5 * least + bounds[0] * counts[0], "{seconds} s in {counts:?}");
}

/// There are more of each than a core copies out at once.
#[test]
fn series_are_bounded_and_totals_are_whole() {
    skip_on_peer("/metrics");
    let server = Server::builder().shards(2).monitor().args(&["-js", "-sd", "store"]).start();
    let mut api = create_many(server.client(), 600, 2);
    api.store("S599", 3);
    api.expect("CONSUMER.CREATE.S599", &json!({"stream_name": "S599", "config": {"inactive_threshold": 600e9 as u64}}));
    require::open_files(4096);
    let _clients: Vec<_> = (0..1100).map(|_| server.client()).collect();

    let metrics = Metrics::of(&server, "");
    let totals = ["leat_streams", "leat_consumers", "leat_pending_messages", "leat_connections"];
    assert_eq!(totals.map(|name| metrics.sum(name, "")), [600, 1201, 9, 1101]);
    assert_eq!(metrics.values("leat_omitted", ""), [100.0, 700.0]);
    let series = |metrics: &Metrics| metrics.0.lines().filter(|line| !line.starts_with('#')).count();
    let fixed = series(&Metrics::of(&server, "?limit=0"));
    assert!(fixed < 250, "{fixed} series");
    assert_eq!(series(&metrics), fixed + 500 * (12 + 12) + 5, "of streams, consumers and the account");

    let few = Metrics::of(&server, "?limit=2&prefix=nats");
    assert_eq!(few.values("leat_stream_messages", ""), [3.0, 0.0], "the largest come first");
    assert_eq!(few.values("nats_consumer_num_pending", "stream_name=\"S599\""), [3.0, 3.0]);
    assert_eq!(few.sum("nats_varz_connections", ""), 1101);
    assert!(few.names().all(|name| !name.starts_with("gnatsd_") && !name.starts_with("jetstream_")));
    few.assert_accepted();
    for (query, named) in
        [("limit=-1", "limit"), ("limit=20001", "limit"), ("prefix=a%0Ab", "prefix"), ("prefix=1", "prefix")]
    {
        let reply = server.get(&format!("/metrics?{query}"));
        assert!(reply.status == 400 && reply.body.contains(named), "{query}: {}", reply.body);
    }
}

#[test]
fn series_follow_a_restart_and_a_reload() {
    skip_on_peer("/metrics");
    let text = |keys: &str| {
        let account = format!(r#"'a"\{{b' {{ {keys} users: [{{user: A, password: x}}] }}"#);
        format!("jetstream {{ store_dir: store }}\naccounts {{ {account} }}")
    };
    let config = Config::new(&text("jetstream: enabled,"));
    let mut server = config.server().shards(2).monitor().start();
    let mut api = JsApi::new(server.user("A"));
    api.create_stream("\"}é", &Value::Null);
    api.create_consumer("\"}é", "x=\"1\",", &Value::Null);
    api.store("\"}é", 4);
    server.restart_same_port();
    let labels = r#"{account="a\"\\{b",stream="\"}é",consumer="x=\"1\","}"#;
    Metrics::when(&server, "the consumer is back", |it| it.values("leat_consumer_pending_messages", labels) == [4.0])
        .assert_accepted();
    config.reload(&server, &text(""));
    Metrics::when(&server, "it is not served", |it| it.sum("leat_streams", "") + it.sum("leat_consumers", "") == 0);
}

#[test]
fn mirrors_and_sources_are_reported() {
    skip_on_peer("/metrics");
    let server = Server::builder().shards(2).monitor().args(&["-js", "-sd", "store"]).start();
    let mut api = JsApi::new(server.client());
    api.create_stream("S", &json!({"subjects": ["a", "b"]}));
    let part = |subject| json!({"name": "S", "filter_subject": subject});
    let away = json!({"name": "AWAY", "external": {"api": "far.API", "deliver": "near"}});
    api.expect("STREAM.CREATE.ALL", &json!({"name": "ALL", "sources": [part("a"), part("b"), away]}));
    api.expect("STREAM.CREATE.M", &json!({"name": "M", "mirror": {"name": "S"}}));
    api.store("a", 3);
    wait_until("all is copied", TIMEOUT, || api.messages("M") + api.messages("ALL") == 6);
    let jsz = server.get_json("/jsz?streams=1");
    let streams = jsz["account_details"][0]["stream_detail"].as_array().expect("a list");
    assert!(streams.iter().any(|it| it["mirror"]["name"] == "S" && it["mirror"]["lag"] == 0), "{jsz}");
    assert!(streams.iter().any(|it| it["sources"][2]["active"].is_i64()), "{jsz}");

    let metrics = Metrics::of(&server, "");
    metrics.assert_accepted();
    assert_eq!(metrics.values("jetstream_stream_mirror_lag", "mirror_name=\"S\""), [0.0]);
    assert!(metrics.sum("jetstream_stream_mirror_active_duration_ns", "stream_name=\"M\"") > 0);
    assert_eq!(metrics.values("jetstream_stream_source_lag", "source_name=\"S\""), [0.0], "one for both filters");
    let away = r#"source_name="AWAY",source_api="far.API",source_deliver="near""#;
    assert_eq!(metrics.values("jetstream_stream_source_active_duration_ns", away), [-1.0]);
    assert_eq!(Metrics::of(&server, "?limit=1").values("jetstream_stream_source_lag", "").len(), 1);
}

#[test]
fn accounts_have_names_and_quotas() {
    skip_on_peer("/metrics");
    let (world, system) = (World::new(), nkeys::KeyPair::new_account());
    let quotas = json!({"mem_storage": 5000, "disk_storage": -1, "streams": -1, "consumer": -1});
    let shop = world.account_of(&world.account, &json!({"limits": jwt::limits(&quotas)}), &json!({"name": "shop"}));
    let accounts = [(&world.account, shop), (&system, world.account_of(&system, &json!({}), &json!({})))];
    let more = format!("system_account: {}\njetstream {{ store_dir: store }}", system.public_key());
    let config = Config::new(&world.text(&accounts, &more));
    let server = config.server().monitor().start();
    let client = server.connect();
    let login = world.connect(&client, &world.user_jwt(&json!({})));
    let mut api = JsApi::new(client.login(&login));
    api.create_stream("S", &Value::Null);
    api.create_consumer("S", "C", &json!({"ack_policy": "explicit"}));
    api.store("S", 2);
    api.0.send("PUB $JS.API.CONSUMER.MSG.NEXT.S.C _JS 0\r\n\r\n");
    api.0.next_msg();

    let metrics = Metrics::of(&server, "");
    let labels = format!("account={0:?},account_name=\"shop\",account_id={0:?}", world.account.public_key());
    let values = |name: &str| metrics.values(&format!("jetstream_{name}"), &labels);
    let names = ["account_max_memory", "account_max_storage", "stream_subject_count", "stream_consumer_count"];
    assert_eq!(names.map(values), [[5000.0], [u64::MAX as f64], [1.0], [1.0]]);
    assert_eq!(values("account_storage_used"), values("stream_total_bytes"));
    assert!((0.0..TIMEOUT.as_secs_f64()).contains(&values("consumer_last_delivery_seconds")[0]));
    assert!(values("consumer_last_ack_seconds").is_empty());
    assert_eq!(
        metrics.names().filter(|name| name.starts_with("jetstream_")).count(),
        33,
        "as many as the exporter has"
    );
}
