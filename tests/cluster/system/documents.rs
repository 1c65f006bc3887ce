//! Answers, events and pages are those of the reference: the same scene is played with each server, and the documents
//! are compared member by member.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{HUB_BLOCK, KINDS, Site, ask, cluster_block, event, gateway_block, leaf_block, listener};
use crate::cluster::nodes::Kind;
use crate::support::{TIMEOUT, wait_until};

/// Ends of paths of which only the type is compared: times, ids, ports, load, and counts that include what the
/// reference subscribes to and sends by itself.
const VARYING: &str = "id server_id remote_id cid rid gwid seq time timestamp now start stop uptime idle rtt ts created \
    first_ts last_ts last_activity update_time config_load_time config_digest port http_port cluster_port urls connect_urls \
    mem cpu cores gomaxprocs go flags subscriptions num_subscriptions num_cache num_inserts num_removes num_matches \
    cache_hit_rate max_fanout avg_fanout active_accounts pending_bytes store_dir sync_interval";

/// Ends of paths that only one of the two has, with all that is below them.
const ONE_SIDED: &str =
    "leat shard git_commit feature_flags http_req_stats sync_always connections.version api.inflight";

/// Documents by what they are.
type Scene = Vec<(String, Value)>;

/// The values at each path; the items of a list share one.
fn flatten(path: &str, value: &Value, varying: &str, found: &mut BTreeMap<String, BTreeSet<String>>) {
    let is_among = |ends: &str| ends.split_whitespace().any(|end| path.ends_with(&format!(".{end}")));
    // The reference lists the imports that every account has, and subscribes to them.
    let subject = value.get("subject").unwrap_or(value).as_str();
    if is_among(ONE_SIDED) || subject.is_some_and(|subject| subject.starts_with(['$', '_']) && subject.contains('.')) {
        return;
    }
    let shown = match value {
        Value::Array(items) => return items.iter().for_each(|item| flatten(path, item, varying, found)),
        Value::Object(members) => {
            members.iter().for_each(|(name, member)| flatten(&format!("{path}.{name}"), member, varying, found));
            "an object".to_owned()
        }
        Value::Null => return,
        Value::Number(_) if is_among(varying) => "a number".to_owned(),
        Value::String(_) if is_among(varying) => "a text".to_owned(),
        value => value.to_string(),
    };
    found.entry(path.to_owned()).or_default().insert(shown);
}

fn compare(play: fn(Kind) -> Scene, also_varying: &str) {
    let [reference, leats @ ..] = KINDS.map(|kind| {
        let (mut found, varying) = (BTreeMap::new(), format!("{VARYING} {also_varying}"));
        play(kind).iter().for_each(|(name, document)| flatten(name, document, &varying, &mut found));
        found
    });
    for leat in leats {
        let paths: BTreeSet<_> = reference.keys().chain(leat.keys()).collect();
        let differing = paths.into_iter().filter(|path| reference.get(*path) != leat.get(*path));
        let lines: Vec<_> =
            differing.map(|path| format!("{path}: {:?}, not {:?}", leat.get(path), reference.get(path))).collect();
        assert!(lines.is_empty(), "{}", lines.join("\n"));
    }
}

/// The answers to requests below `$SYS.REQ`, each with its body behind a blank, and to pages.
fn answers(site: &Site, user: &str, requests: &str) -> Scene {
    let mut client = site.user(user);
    let answer = |line: &str| {
        let (subject, body) = line.split_once(' ').unwrap_or((line, ""));
        let answer = if line.starts_with('/') {
            let reply = site.server.get(line);
            if reply.status == 200 { reply.json() } else { json!([reply.status, reply.body]) }
        } else {
            ask(&mut client, &format!("$SYS.REQ.{}", subject.replace("<id>", &site.id)), body)
        };
        (format!("{user}: {line} "), answer)
    };
    requests.lines().map(str::trim).map(answer).collect()
}

#[test]
fn answers_of_one_server() {
    const REQUESTS: &str = r#"SERVER.PING
        SERVER.PING.IDZ
        SERVER.<id>.STATSZ
        SERVER.<id>.VARZ {}
        SERVER.PING.CONNZ {"acc":"B","auth":true,"subscriptions_detail":true,"subscriptions":true}
        SERVER.PING.CONNZ {"acc":"B","Subscriptions":true,"state":2,"limit":5,"user":null,"new":1}
        SERVER.PING.CONNZ {"sort":"zz"}
        SERVER.PING.SUBSZ {"account":"B","subscriptions":true,"test":"foo"}
        SERVER.PING.ROUTEZ
        SERVER.PING.GATEWAYZ
        SERVER.PING.LEAFZ null
        SERVER.PING.ACCOUNTZ
        SERVER.PING.ACCOUNTZ {"account":"FEW"}
        SERVER.PING.JSZ {"streams":true}
        SERVER.PING.HEALTHZ
        SERVER.PING.HEALTHZ {"account":"A","stream":"NONE","details":true}
        SERVER.PING.RAFTZ
        SERVER.PING.IPQUEUESZ {"filter":"none"}
        SERVER.<id>.KICK {"cid":999}
        SERVER.<id>.LDM {"cid":999}
        ACCOUNT.B.INFO
        ACCOUNT.NONE.INFO
        ACCOUNT.B.CONNZ {"acc":"A"}
        ACCOUNT.B.SUBSZ {"test":"foo"}
        ACCOUNT.B.LEAFZ
        ACCOUNT.A.JSZ {"streams":true}
        ACCOUNT.B.JSZ
        ACCOUNT.NONE.JSZ
        ACCOUNT.B.STATZ
        ACCOUNT.B.CONNS
        ACCOUNT.PING.STATZ {"accounts":["B","FEW"],"include_unused":true}
        ACCOUNT.NSUBS {"acc":"B","subject":"foo"}
        ACCOUNT.NSUBS {"acc":"B","subject":">","queue":"cQ=="}
        USER.INFO
        /accountz
        /accountz?acc=B
        /accountz?acc=NONE
        /accstatz
        /accstatz?unused=1
        /accstatz?unused=zz
        /ipqueuesz?all=1&queues=none
        /ipqueuesz?all=zz
        /routez?subs=zz
        /gatewayz?accs=zz
        /leafz?subs=detail"#;
    let play = |kind| {
        let site = Site::start(kind, "one", "jetstream {store_dir: \"STORE\", max_mem: 1M, max_file: 1G}");
        let (mut a, mut b) = (site.user("a"), site.user("b"));
        ask(&mut a, "$JS.API.STREAM.CREATE.S", r#"{"name":"S"}"#);
        b.send("SUB foo 1\r\nSUB * q 2\r\nPUB foo 2\r\nhi\r\n");
        b.next_msgs(2);
        let scene = answers(&site, "sys", REQUESTS);
        // The reference may answer a request before it has counted it.
        if kind != Kind::Reference {
            let (_, varz) = scene.iter().find(|(name, _)| name.contains(".VARZ")).expect("it was asked for");
            assert_eq!([&varz["data"]["in_client_msgs"], &varz["data"]["in_client_bytes"]], [6, 16]);
        }
        scene
    };
    let counts = "msgs bytes data.in_msgs data.in_bytes data.out_msgs data.out_bytes out_client_bytes";
    compare(play, &format!("{counts} data.in_client_msgs data.in_client_bytes"));
}

#[test]
fn answers_in_other_accounts() {
    const REQUESTS: &str = r#"USER.INFO
        ACCOUNT.PING.CONNZ {"acc":"B","auth":true}
        SERVER.PING.CONNZ
        ACCOUNT.PING.STATZ {"accounts":["B"]}"#;
    let play = |kind| {
        let site = Site::start(kind, "one", "");
        let _other = site.user("b");
        let plain = Site::with(kind, "server_name: plain");
        [answers(&site, "bound", REQUESTS), answers(&plain, "anybody", "USER.INFO")].concat()
    };
    compare(play, "msgs bytes in_msgs in_bytes out_bytes");
}

#[test]
fn events() {
    let play = |kind| {
        let site = Site::start(kind, "one", "");
        let subjects = [
            "ACCOUNT.B.CONNECT",
            "ACCOUNT.B.DISCONNECT",
            "ACCOUNT.B.SERVER.CONNS",
            "SERVER.ACCOUNT.B.CONNS",
            "ACCOUNT.$G.DISCONNECT",
            "SERVER.*.CLIENT.AUTH.ERR",
        ];
        let listeners = subjects.map(|subject| listener(&site, &format!("$SYS.{subject}")));
        let mut b = site.user("b");
        b.send("SUB foo 1\r\nPUB bar 3\r\nxyz\r\nPUB foo 2\r\nhi\r\n");
        b.next_msg();
        b.finish_sending();
        let mut wrong = site.server.connect();
        wrong.send("CONNECT {\"user\":\"b\",\"pass\":\"wrong\"}\r\n");
        let last = |(subject, mut client): (&str, _)| (subject.to_owned(), event(&mut client, |it| it["conns"] != 1));
        subjects.into_iter().zip(listeners).map(last).collect()
    };
    compare(play, "");
}

/// The server has a route, a gateway, a hub and a leafnode, all of which are the reference.
#[test]
fn links_to_other_servers() {
    const REQUESTS: &str = r#"SERVER.<id>.STATSZ
        SERVER.<id>.ROUTEZ {"subscriptions":true}
        SERVER.<id>.GATEWAYZ {"name":"FAR","account_name":"B","subscriptions":true}
        SERVER.<id>.LEAFZ {"account":"B","subscriptions":true}
        /varz
        /routez
        /gatewayz
        /leafz
        /connz?acc=B&auth=1&subs=1
        /accountz?acc=B
        /healthz"#;
    let play = |kind| {
        let other = |name, more: &str| Site::start(Kind::Reference, name, more);
        let (far, hub) = (other("far", &gateway_block("FAR", None)), other("hub", HUB_BLOCK));
        let near = other("near", &(cluster_block(None) + &gateway_block("C", Some(&far))));
        // Only one server of the cluster gets the connection from the other one.
        wait_until("the gateway is there", TIMEOUT, || {
            near.server.get_json("/gatewayz")["inbound_gateways"]["FAR"].is_array()
        });
        let leafnodes = leaf_block(&hub, &["a"]).replacen('{', "{listen: \"127.0.0.1:-1\", ", 1);
        let site =
            Site::start(kind, "it", &(cluster_block(Some(&near)) + &gateway_block("C", Some(&far)) + &leafnodes));
        let leaf = other("leaf", &leaf_block(&site, &["b"]));
        let _clients = [(&near, "routez"), (&far, "gatewayz"), (&leaf, "leafz")].map(|(there, page)| {
            let (mut client, subject) = (there.user("b"), format!("behind.{page}"));
            client.subscribe(&subject, "1");
            let is_known = || site.server.get(&format!("/{page}?subs=1&accs=1")).body.contains(&subject);
            wait_until("the subscription is known", TIMEOUT, is_known);
            client
        });
        site.await_active(3);
        wait_until("all links are there, and no client", TIMEOUT, || {
            let varz = site.server.get_json("/varz");
            varz["routes"] == 4 && varz["leafnodes"] == 2 && varz["connections"] == 0
        });
        let ports: Value = serde_json::from_str(&site.server.file(&site.server.ports_file())).expect("JSON");
        assert_eq!(ports["cluster"], json!([format!("nats://{}", site.address("route"))]));
        answers(&site, "sys", REQUESTS)
    };
    let traffic = "msgs bytes in_msgs in_bytes out_msgs out_bytes in_client_msgs out_client_msgs out_client_bytes";
    compare(play, &format!("{traffic} pending pending_size connection.name leafs.compression"));
}

#[test]
fn permissions_of_routes() {
    for kind in KINDS {
        let permissions = "{permissions {import: in, export {deny: out}}, ";
        let near = Site::start(Kind::Reference, "near", &cluster_block(None).replacen('{', permissions, 1));
        let site = Site::start(kind, "it", &cluster_block(Some(&near)));
        wait_until("the route has those of the other server", TIMEOUT, || {
            let route = &site.server.get_json("/routez")["routes"][0];
            route["import"] == json!({"allow": ["in"]}) && route["export"] == json!({"deny": ["out"]})
        });
    }
}

#[test]
fn traffic_of_an_account_by_kind_of_link() {
    for (kind, link) in KINDS.into_iter().flat_map(|kind| [(kind, "routes"), (kind, "gateways")]) {
        let block =
            |name, to: Option<&Site>| if link == "routes" { cluster_block(to) } else { gateway_block(name, to) };
        let far = Site::start(kind, "far", &block("FAR", None));
        let site = Site::start(kind, "it", &block("C", Some(&far)));
        let (mut publisher, mut subscriber) = (site.user("b"), far.user("b"));
        subscriber.subscribe("counted", "1");
        let page = if link == "routes" { "/routez?subs=1" } else { "/gatewayz?subs=1&accs=1" };
        wait_until("the subscription is known", TIMEOUT, || site.server.get(page).body.contains("counted"));
        (0..3).for_each(|_| publisher.publish("counted", "hello"));
        publisher.fence();
        subscriber.next_msgs(3);
        let none = json!({"msgs": 0, "bytes": 0});
        let mut expected = json!({"msgs": 3, "bytes": 15, "routes": none, "gateways": none, "leafs": none});
        expected[link] = json!({"msgs": 3, "bytes": 15});
        for (site, direction) in [(&site, "sent"), (&far, "received")] {
            assert_eq!(
                site.server.get_json("/accstatz")["account_statz"][0][direction],
                expected,
                "{kind:?}, {direction}"
            );
        }
    }
}
