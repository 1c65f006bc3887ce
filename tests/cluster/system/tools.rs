//! The requests of the `nats` command line tool, with the subjects, bodies and headers that its source has, sent by the
//! official client for Rust to a cluster of both programs.

use std::io::Read;

use async_nats::{ConnectOptions, HeaderMap, Message, Subscriber};
use futures_util::StreamExt;
use serde_json::Value;

use super::mesh;
use crate::cluster::nodes::Kind::{Leat, Reference};
use crate::support::TIMEOUT;

const BY_NAME: &str = r#"{"server_name":"n0","exact_match":true}"#;
const TOP: &str = r#"{"sort":"cid","auth":false,"subscriptions":false,"subscriptions_detail":false,"offset":0,"limit":1024,
    "cid":0,"mqtt_client":"","state":0,"user":"","acc":"","filter_subject":"","server_name":"n0","exact_match":true}"#;
const CONNECTIONS: &str = r#"{"sort":"","auth":true,"subscriptions":true,"subscriptions_detail":false,"offset":0,
    "limit":1024,"cid":0,"mqtt_client":"","state":0,"user":"","acc":"","filter_subject":""}"#;
const ROUTES: &str = r#"{"subscriptions":false,"subscriptions_detail":false}"#;
const GATEWAYS: &str =
    r#"{"name":"","accounts":true,"account_name":"","subscriptions":false,"subscriptions_detail":false}"#;

/// Command, subject behind `$SYS.REQ.SERVER.PING`, body, encoding, and something that has to be in each answer.
const COMMANDS: &[[&str; 5]] = &[
    ["server ping", "", "", "", "/statsz/active_servers"],
    ["server list", "", "{}", "", "/statsz/routes/0/name"],
    ["server info, check server", ".VARZ", BY_NAME, "", "/data/cluster/cluster_port"],
    ["top", ".CONNZ", TOP, "", "/data/connections/0/in_msgs"],
    ["server report connections, accounts", ".CONNZ", CONNECTIONS, "snappy", "/data/connections/0/account"],
    ["server report cpu, mem", ".VARZ", "{}", "snappy", "/data/mem"],
    ["server report routes", ".ROUTEZ", ROUTES, "snappy", "/data/routes/0/remote_name"],
    ["server report gateways", ".GATEWAYZ", GATEWAYS, "snappy", "/data/outbound_gateways"],
    ["server report leafnodes", ".LEAFZ", r#"{"subscriptions":false,"account":""}"#, "snappy", "/data/leafs"],
    ["server report health", ".HEALTHZ", r#"{"details":true}"#, "snappy", "/data/status_code"],
    ["server report jetstream", ".JSZ", "{}", "snappy", "/data/disabled"],
    ["server request accounts", ".ACCOUNTZ", r#"{"account":""}"#, "snappy", "/data/accounts/0"],
    [
        "server request subscriptions",
        ".SUBSZ",
        r#"{"offset":0,"limit":2048,"subscriptions":true}"#,
        "snappy",
        "/data/total",
    ],
    ["server request profile", ".PROFILEZ", r#"{"name":"none","debug":0}"#, "snappy", "/data/error"],
    ["none: another encoding", ".EXPVARZ", "", "gzip", "/data/memstats/Sys"],
    ["none: no encoding", ".VARZ", "", "identity", "/data/mem"],
];

async fn next(subscriber: &mut Subscriber) -> Message {
    tokio::time::timeout(TIMEOUT, subscriber.next()).await.ok().flatten().expect("a message")
}

fn decoded(message: &Message, encoding: &str) -> Value {
    let stated = message.headers.as_ref().and_then(|headers| headers.get("Content-Encoding"));
    assert_eq!(stated.map_or("", |stated| stated.as_str()), encoding);
    let reader: Box<dyn Read> = match encoding {
        "snappy" => Box::new(minlz::s2::Reader::new(&*message.payload)),
        "gzip" => Box::new(flate2::read::GzDecoder::new(&*message.payload)),
        _ => Box::new(&*message.payload),
    };
    serde_json::from_reader(reader).expect("JSON")
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn commands_get_their_answers() {
    let sites = mesh([Leat(2), Reference], "");
    // So many that the answer has several frames.
    let mut clients = sites.each_ref().map(|site| site.user("b"));
    clients[0].send((0..2000).map(|sid| format!("SUB some.subject.{sid} {sid}\r\n")).collect::<String>());
    clients[0].fence();
    for site in &sites {
        let options = ConnectOptions::with_user_and_password("sys".into(), "x".into());
        let client = options.connect(site.server.url()).await.unwrap();
        // `traffic` and `server watch` only listen. Nobody answers twice because of that.
        let mut traffic = client.subscribe(">").await.unwrap();
        for [command, service, body, encoding, member] in COMMANDS {
            let (inbox, mut headers) = (client.new_inbox(), HeaderMap::new());
            if !encoding.is_empty() {
                headers.insert("Accept-Encoding", *encoding);
            }
            let mut answers = client.subscribe(inbox.clone()).await.unwrap();
            let subject = format!("$SYS.REQ.SERVER.PING{service}");
            client.publish_with_reply_and_headers(subject, inbox, headers, (*body).into()).await.unwrap();
            let mut missing = if body.contains("n0") { vec!["n0"] } else { vec!["n0", "n1"] };
            for _ in 0..missing.len() {
                let answer = decoded(&next(&mut answers).await, encoding);
                assert!(answer.pointer(member).is_some(), "{command}: {answer}");
                missing.retain(|name| answer["server"]["name"] != *name);
            }
            assert!(missing.is_empty(), "{command}: {missing:?}");
        }
        client.publish("$SYS.REQ.SERVER.PING", "".into()).await.unwrap();
        let statistics = format!("$SYS.SERVER.{}.STATSZ", sites[0].id);
        let heard = async { while *next(&mut traffic).await.subject != *statistics {} };
        tokio::time::timeout(TIMEOUT, heard).await.expect("the event");
    }
}
