//! The live page in a real browser: it shows what clients are told, keeps their names as text, and stays usable.
//! The cases are in `tests/node/live_page.mjs`. Beside tests that keep the disk busy, a browser takes minutes to start.

use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use crate::operation::metrics::{Metrics, create_many, slow_client};
use crate::support::cluster::Cluster;
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::node_scripts::node_script;
use crate::support::scripts::run_case_within;
use crate::support::{Server, TIMEOUT, require, skip_on_peer, wait_for};

/// Names that would do something if they were taken for markup.
const CLIENT_NAME: &str = "<img src=x onerror=\"document.title='run'\"></td><script>alert(1)</script>";
const STREAM_NAME: &str = "<h1&amp;\"'";
/// The first start of a browser reads its files, which is slow. Each wait of a case has a limit of its own.
const CASE_LIMIT: Duration = Duration::from_secs(300);

fn browse(case: &str, url: &str, expected: &Value, obey: impl FnMut(&str)) {
    if std::env::var_os("CHROMIUM").is_none() {
        require::program("chromium");
    }
    run_case_within(CASE_LIMIT, node_script("live_page.mjs", case, url).arg(expected.to_string()), obey);
}

#[test]
fn page_metrics_and_clients_agree_on_a_cluster() {
    skip_on_peer("the live page");
    let mut cluster = Cluster::start(&[2, 2, 2]);
    let mut caller = cluster.caller(0);
    caller.expect("STREAM.CREATE.ORDERS", &json!({"name": "ORDERS", "num_replicas": 3, "max_msgs": 250}));
    let config = json!({"durable_name": "billing", "ack_policy": "explicit", "ack_wait": 600e9 as u64});
    caller.expect("CONSUMER.CREATE.ORDERS.billing", &json!({"stream_name": "ORDERS", "config": config}));
    thread::scope(|scope| {
        for number in 0..3 {
            let (mut publisher, server) = (cluster.caller(number), &cluster[number]);
            scope.spawn(move || {
                for nth in 0..100 {
                    publisher.store("ORDERS", &format!("{number}-{nth}"));
                    if nth % 25 == 0 {
                        assert!(
                            Metrics::of(server, "").values("leat_stream_messages", "").iter().all(|it| *it <= 250.0)
                        );
                    }
                }
            });
        }
    });
    let mut worker = cluster[1].client();
    worker.subscribe("work", "1");
    worker.send("PUB $JS.API.CONSUMER.MSG.NEXT.ORDERS.billing work 2\r\n40\r\n");
    worker.next_msgs(40).iter().take(30).for_each(|msg| worker.publish(msg.reply.as_deref().unwrap(), ""));
    let consumer = wait_for("the acknowledgements count", TIMEOUT, || {
        Some(caller.expect("CONSUMER.INFO.ORDERS.billing", &Value::Null)).filter(|it| it["num_ack_pending"] == 10)
    });
    let state = caller.expect("STREAM.INFO.ORDERS", &Value::Null)["state"].clone();
    assert_eq!((&state["messages"], &consumer["num_pending"]), (&json!(250), &json!(210)));
    let leader = cluster.await_current("ORDERS");

    let mut system = cluster.system_caller(0);
    let mut clients = 0;
    for number in [(leader + 1) % 3, (leader + 2) % 3, leader] {
        let (server, id) = (&cluster[number], cluster[number].get_json("/varz")["server_id"].clone());
        let mut ask =
            |page| system.insist(&format!("$SYS.REQ.SERVER.{}.{page}", id.as_str().unwrap()), &[], "")["data"].take();
        let before = Metrics::when(server, "the replica is listed whole", |it| {
            it.values("jetstream_stream_last_seq", "") == [300.0]
                && it.values("leat_consumer_ack_floor_sequence", "").iter().all(|floor| *floor == 80.0)
        });
        let (varz, jsz, after) = (ask("VARZ"), ask("JSZ"), Metrics::of(server, ""));
        // The servers go on talking to each other.
        let received = |metrics: &Metrics| metrics.sum("leat_core_received_messages_total", "");
        assert!((received(&before).max(100)..=received(&after)).contains(&varz["in_msgs"].as_u64().unwrap()), "{varz}");
        clients = after.sum("leat_core_clients", "");
        for (name, told) in [
            ("leat_stream_messages", &state["messages"]),
            ("leat_stream_bytes", &state["bytes"]),
            ("jetstream_stream_first_seq", &state["first_seq"]),
            ("jetstream_server_total_messages", &jsz["messages"]),
            ("leat_jetstream_stored_bytes", &jsz["storage"]),
            ("leat_core_clients", &varz["connections"]),
            ("leat_core_subscriptions", &varz["subscriptions"]),
            ("gnatsd_varz_routes", &varz["routes"]),
            ("leat_stream_is_leader", &json!(u64::from(number == leader))),
            ("leat_meta_is_leader", &json!(u64::from(jsz["meta_cluster"]["leader"] == varz["server_name"]))),
        ] {
            assert_eq!(after.sum(name, ""), *told, "{name} of n{number}");
        }
    }
    let metrics = Metrics::of(&cluster[leader], "");
    assert_eq!(metrics.sum("leat_consumer_pending_messages", ""), consumer["num_pending"]);
    assert_eq!(metrics.sum("leat_consumer_unacknowledged_messages", ""), consumer["num_ack_pending"]);
    assert_eq!(metrics.sum("jetstream_consumer_delivered_stream_seq", ""), consumer["delivered"]["stream_seq"]);

    let expected = json!({"leader": format!("n{leader}"), "clients": clients, "state": state, "consumer": consumer});
    let url = format!("{}/live", cluster[leader].monitor_url());
    let logged = |server: &Server| server.stderr().matches("Healthcheck failed").count();
    let of_probes = logged(&cluster[leader]);
    browse("cluster", &url, &expected, |_| cluster.kill(cluster.others(leader)[0]));
    assert_eq!(logged(&cluster[leader]), of_probes, "the page does not fill the log");
}

#[test]
fn any_server_shows_the_streams_of_the_others_and_why_consumers_stand_still() {
    skip_on_peer("the live page");
    let mut cluster =
        Cluster::start_with(&[1, 1, 2], |number, settings| settings.top += &format!("\nserver_tags: [t{number}]"));
    let mut caller = cluster.caller(2);
    caller.expect("STREAM.CREATE.FAR", &json!({"name": "FAR", "placement": {"tags": ["t2"]}}));
    ["1", "2"].iter().for_each(|text| _ = caller.store("FAR", text));
    let mut expected = json!({});
    for (name, state, mut config) in [
        ("c1", "max_ack_pending reached", json!({"max_ack_pending": 1})),
        ("c2", "nobody pulls", json!({})),
        ("c3", "nobody subscribed", json!({"deliver_subject": "push"})),
        ("c4", "paused", json!({"pause_until": "2200-01-01T00:00:00Z"})),
        ("c5", "a key is stuck", json!({"metadata": {"leat.order_by": "subject"}})),
        (
            "c0",
            "dead letters wait",
            json!({"max_deliver": 1, "backoff": [1], "metadata": {"leat.dead_letter": "GONE"}}),
        ),
    ] {
        (config["durable_name"], config["ack_policy"], config["ack_wait"]) =
            (json!(name), json!("explicit"), json!(600e9 as u64));
        caller.expect(&format!("CONSUMER.CREATE.FAR.{name}"), &json!({"stream_name": "FAR", "config": config}));
        expected[name] = json!(state);
    }
    for name in ["c1", "c5", "c0"] {
        caller.send(&format!("$JS.API.CONSUMER.MSG.NEXT.FAR.{name}"), &[], "2");
    }
    browse("elsewhere", &format!("{}/live", cluster[0].monitor_url()), &expected, |_| cluster.kill(2));
}

#[test]
fn cut_missing_and_outdated_lists_count_each_stream_once() {
    skip_on_peer("the live page");
    let server = Server::builder().shards(1).monitor().args(&["-js", "-sd", "store"]).start();
    browse("merging", &format!("{}/live", server.monitor_url()), &Value::Null, |request| panic!("{request}?"));
}

#[test]
fn names_stay_text_below_a_base_path_and_over_a_restart() {
    skip_on_peer("the live page");
    let config = Config::new("jetstream { store_dir: store }\nhttp_base_path: /a/b\nwrite_deadline: \"10m\"");
    let mut server = config.server().shards(2).monitor().start();
    let policy = server.get("/a/b/live").header("content-security-policy").to_owned();
    assert!(policy.starts_with("default-src 'none';") && !policy.contains("unsafe"), "{policy}");
    assert_eq!(["/a/b/metrics", "/metrics", "/live"].map(|path| server.get(path).status), [200, 404, 404]);
    let mut api = JsApi::new(server.client());
    api.create_stream(STREAM_NAME, &Value::Null);
    api.create_consumer(STREAM_NAME, STREAM_NAME, &Value::Null);
    let _slow = slow_client(&server, "/a/b", CLIENT_NAME);
    let url = format!("{}/a/b", server.monitor_url());
    browse("names", &url, &json!({"client": CLIENT_NAME, "stream": STREAM_NAME}), |request| match request {
        "store" => api.store(STREAM_NAME, 20),
        "kill" => server.kill(),
        _ => server.restart_same_port(),
    });
}

#[test]
fn ten_thousand_rows_are_usable_on_a_phone() {
    skip_on_peer("the live page");
    let server = Server::builder().shards(2).monitor().args(&["-js", "-sd", "store"]).start();
    create_many(server.client(), 20, 500).store("S7", 1);
    browse("many", &format!("{}/live", server.monitor_url()), &Value::Null, |request| panic!("{request}?"));
}
