//! Traces on one server: mappings, permissions, accounts and streams.

use std::io::Read;

use futures_util::StreamExt;
use serde_json::{Value, json};

use super::{ONLY, PARENT, TRACED, assert_same, client, document, field, records, send, trace};
use crate::cluster::nodes::Kind::{self, Leat, Reference};
use crate::cluster::sites::Site;
use crate::support::js_api::JsApi;
use crate::support::{Client, TIMEOUT, side_by_side};

const ACCOUNTS: &str = r#"
server_name: S
accounts {
  A {
    users: [
      {user: A, password: x}
      {user: few, password: x, permissions: {publish: [trace, plain], subscribe: {deny: "plain.secret"}}}
    ]
    jetstream: enabled
    msg_trace: sampled
    mappings: {old: plain}
    exports: [{stream: "news.>"}]
    imports: [
      {service: {account: B, subject: open}, to: ask.open}
      {service: {account: B, subject: closed}, to: ask.closed}
    ]
  }
  B {
    users: [{user: B, password: x}]
    jetstream: enabled
    mappings: {closed: internal}
    exports: [{service: open, allow_trace: true}, {service: closed}]
    imports: [
      {stream: {account: A, subject: news.open}, prefix: b, allow_trace: true}
      {stream: {account: A, subject: news.closed}, prefix: b}
    ]
  }
}
"#;

fn start(kind: Kind, more: &str) -> (Site, tempfile::TempDir) {
    let store = tempfile::tempdir().expect("a temporary folder");
    (Site::start(kind, &format!("{ACCOUNTS}jetstream {{ store_dir: {:?} }}\n{more}", store.path())), store)
}

fn compare(scenario: impl Fn(&Site) -> Vec<Value> + Sync) -> Vec<Value> {
    let outcomes = side_by_side([Leat(3), Reference], |kind| scenario(&start(kind, "").0));
    assert_same(&outcomes[0], &outcomes[1]);
    outcomes[0].clone()
}

fn subjects(client: &mut Client) -> Value {
    client.messages_to_fence().into_iter().map(|message| message.subject).collect()
}

#[test]
fn one_event_lists_the_receivers_on_all_shards() {
    let outcomes = compare(|Site { server, .. }| {
        let mut sender = client(server, 0, "A", "sender", &["trace", "sampled"]);
        let mut receivers = [
            client(server, 0, "A", "near", &["plain"]),
            client(server, 1, "A", "far", &["plain", "plain workers"]),
            client(server, 2, "few", "choosy", &["plain.*"]),
            client(server, 2, "B", "other", &["open", "b.news.open"]),
        ];
        let mut outcomes = Vec::new();
        for subject in ["plain", "old", "nobody", "plain.secret", "news.open", "ask.open inbox"] {
            for fields in [TRACED, ONLY, &[PARENT, "A: 1", "A: 2"]] {
                outcomes.extend(trace(&mut sender, subject, fields));
                outcomes.push(receivers.iter_mut().map(subjects).collect());
            }
        }
        outcomes
    });
    assert_eq!(records(&outcomes[0]).len(), 4, "{}", outcomes[0]);
    assert_eq!((&outcomes[1][1], &outcomes[3][1]), (&json!(["plain", "plain"]), &json!([])));
}

/// Senders on all shards mix traced and other messages, some of which are handed over by reference.
#[test]
fn traced_messages_keep_their_place_among_others() {
    const COUNT: usize = 300;
    let (site, _store) = start(Leat(3), "");
    JsApi::new(site.server.user("A")).create_stream("S", &json!({"subjects": ["busy.*"], "storage": "memory"}));
    let mut receivers = [0, 1, 2].map(|shard| client(&site.server, shard, "A", "receiver", &["busy.*"]));
    side_by_side(0..3, |shard| {
        let inbox = format!("trace.{shard}");
        let mut sender = client(&site.server, shard, "A", "sender", &[&inbox]);
        for n in 0..COUNT {
            let kinds = [String::new(), format!("Nats-Trace-Dest: {inbox}\r\n")];
            let block = format!("NATS/1.0\r\nN: {n}\r\n{}\r\n", kinds[n % 2]);
            let payload = "x".repeat(if n % 25 == 0 { 20_000 } else { 1 });
            sender.send(format!(
                "HPUB busy.{shard} {} {}\r\n{block}{payload}\r\n",
                block.len(),
                block.len() + payload.len()
            ));
        }
        for event in sender.next_msgs(COUNT / 2) {
            assert_eq!(records(&document(&event)).len(), 5, "{}", event.text());
        }
        sender.expect_nothing();
    });
    for receiver in &mut receivers {
        let got = receiver.messages_to_fence();
        for subject in ["busy.0", "busy.1", "busy.2"] {
            let numbers = got.iter().filter(|message| message.subject == subject).filter_map(|it| field(it, "N"));
            assert!(numbers.eq((0..COUNT).map(|n| n.to_string())), "{subject}");
        }
    }
}

#[test]
fn a_sender_needs_permission_for_the_destination() {
    compare(|Site { server, .. }| {
        let mut listener = client(server, 1, "A", "listener", &["trace", "forbidden", "plain"]);
        let mut sender = client(server, 0, "few", "sender", &[]);
        send(&mut sender, "plain", &["Nats-Trace-Dest: forbidden"]);
        send(&mut sender, "forbidden", TRACED);
        sender.expect("-ERR 'Permissions Violation for Publish to \"forbidden\"'\r\n".repeat(2));
        let event = super::outline(&document(&listener.next_msg()));
        assert!(records(&event)[0]["error"].is_string());
        vec![event, subjects(&mut listener)]
    });
}

#[test]
fn a_message_above_max_payload_has_an_event() {
    compare(|Site { server, .. }| {
        let mut listener = client(server, 1, "A", "listener", &["trace", "forbidden", "plain"]);
        for destination in ["forbidden", "trace"] {
            let mut sender = client(server, 0, "few", "sender", &[]);
            let block = format!("NATS/1.0\r\nNats-Trace-Dest: {destination}\r\n\r\n");
            sender.send(format!("HPUB plain inbox {} 2000000\r\n{block}begin", block.len()));
            assert!(sender.read_to_end().ends_with(b"-ERR 'Maximum Payload Violation'\r\n"));
        }
        let message = listener.next_msg();
        let mut event = super::outline(&document(&message));
        assert_eq!(
            (&*message.subject, event["events"][0]["error"].take()),
            ("trace", json!("maximum payload exceeded"))
        );
        vec![event, subjects(&mut listener)]
    });
}

#[test]
fn streams_say_what_they_store_and_keep_no_destination() {
    let outcomes = compare(|Site { server, .. }| {
        let mut api = JsApi::new(server.user("A"));
        let transform = json!({"src": "kept.*", "dest": "as.{{wildcard(1)}}"});
        api.create_stream("KEPT", &json!({"subjects": ["kept.*"], "subject_transform": transform}));
        api.create_stream("IDLE", &json!({"subjects": ["idle"], "retention": "interest"}));
        let mut outcomes = Vec::new();
        for shard in 0..2 {
            let mut sender = client(server, shard, "A", "sender", &["trace"]);
            for (subject, fields) in [("kept.a", ONLY), ("kept.b", TRACED), ("idle", ONLY), ("idle", TRACED)] {
                outcomes.extend(trace(&mut sender, subject, fields));
            }
        }
        let mut sender = client(server, 0, "A", "sender", &["trace"]);
        for fields in [ONLY, TRACED] {
            let refused = trace(&mut sender, "kept.c", &[fields, &["Nats-Expected-Last-Sequence: 9"]].concat());
            assert!(records(&refused[0])[1]["error"].is_string(), "{refused:?}");
        }
        for _ in 0..2 {
            outcomes.extend(trace(&mut sender, "kept.d", &[TRACED[0], "Nats-Msg-Id: twice"]));
        }
        assert_eq!(api.ask("kept.e", "")["seq"], 4);
        let stored = api.ask("$JS.API.STREAM.MSG.GET.KEPT", r#"{"seq":1}"#)["message"]["hdrs"].take();
        let stored = data_encoding::BASE64.decode(stored.as_str().unwrap_or_default().as_bytes());
        assert_eq!(stored.as_deref(), Ok(&b"NATS/1.0\r\nNats-Trace-Dest: trace disabled\r\n\r\n"[..]));
        outcomes
    });
    assert_eq!(records(&outcomes[0])[1], json!({"type": "js", "stream": "KEPT", "subject": "as.a"}));
}

/// The reference names the importer of a stream, and what an exporter maps a subject to.
#[test]
fn nothing_is_shown_of_an_account_that_allows_no_traces() {
    let (site, _store) = start(Leat(2), "");
    let mut sender = client(&site.server, 0, "A", "sender", &["trace"]);
    for shard in 0..2 {
        let mut other = client(&site.server, shard, "B", "other", &["internal", "b.news.closed"]);
        for fields in [ONLY, TRACED] {
            assert_eq!(records(&trace(&mut sender, "news.closed", fields)[0]).len(), 1);
            let asked = trace(&mut sender, "ask.closed inbox", fields);
            assert_eq!(
                records(&asked[0])[1..],
                [json!({"type": "si", "acc": "B", "from": "ask.closed", "to": "closed"})]
            );
        }
        let got = other.messages_to_fence();
        let destinations: Vec<_> = got.iter().filter_map(|message| field(message, "Nats-Trace-Dest")).collect();
        assert_eq!(destinations, ["trace disabled"; 2]);

        other.subscribe("trace", "t");
        let mut inbox = client(&site.server, 0, "A", "inbox", &["inbox"]);
        let answered = trace(&mut other, got[1].reply.as_deref().expect("a request"), TRACED);
        assert_eq!(records(&answered[0]).len(), 1);
        assert_eq!(field(&inbox.next_msg(), "Nats-Trace-Dest").as_deref(), Some("trace disabled"));
    }
}

#[test]
fn an_event_is_no_request_and_no_larger_than_a_message() {
    let (site, _store) = start(Leat(2), "max_payload: 4096");
    let mut api = JsApi::new(site.server.user("A"));
    api.create_stream("S", &json!({}));
    let mut sender = client(&site.server, 0, "A", "sender", &["trace", "$JS.API.STREAM.DELETE.S"]);
    trace(&mut sender, "plain", &["Nats-Trace-Dest: $JS.API.STREAM.DELETE.S"]);
    assert_eq!(api.ask("$JS.API.STREAM.INFO.S", "")["config"]["name"], "S");

    let mut many = client(&site.server, 1, "A", "many", &["plain"; 100]);
    send(&mut sender, "plain", &[TRACED[0], &format!("Long: {}", "x".repeat(3000))]);
    let event = sender.next_msg();
    assert!(event.payload.len() <= 4096 && event.text().contains("more records are left out"), "{event:?}");
    assert_eq!(many.messages_to_fence().len(), 100);
}

#[test]
fn traceparent_follows_the_settings_in_force() {
    let (site, store) = start(Leat(2), "");
    let mut listener = client(&site.server, 0, "A", "listener", &["sampled", "other"]);
    let mut receiver = client(&site.server, 0, "A", "receiver", &["plain"]);
    let mut events_of = |user: &str, subject: &str| {
        let mut sender = client(&site.server, 0, user, "sender", &[]);
        (0..200).for_each(|_| send(&mut sender, "plain", &[PARENT]));
        sender.expect_nothing();
        assert_eq!(receiver.messages_to_fence().len(), 200);
        listener.messages_to_fence().iter().filter(|event| event.subject == subject).count()
    };
    assert_eq!((events_of("A", "sampled"), events_of("few", "sampled")), (200, 0));
    let changed = ACCOUNTS.replace("msg_trace: sampled", "msg_trace {dest: other, sampling: 50}");
    site.reload(&format!("{changed}jetstream {{ store_dir: {:?} }}\n", store.path()));
    assert!((40..160).contains(&events_of("A", "other")));
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_client_library_gets_a_compressed_event() {
    let (site, _store) = start(Leat(2), "");
    let options = async_nats::ConnectOptions::with_user_and_password("A".into(), "x".into());
    let client = options.connect(site.server.url()).await.expect("a connection");
    let mut events = client.subscribe("trace").await.expect("a subscription");
    let mut headers = async_nats::HeaderMap::new();
    headers.insert("Nats-Trace-Dest", "trace");
    headers.insert("Accept-Encoding", "gzip");
    client.publish_with_headers("old", headers, "hi".into()).await.expect("a publish");
    let event = tokio::time::timeout(TIMEOUT, events.next()).await.ok().flatten().expect("an event");
    let encoding = event.headers.as_ref().and_then(|headers| headers.get("Content-Encoding"));
    assert_eq!(encoding.map(async_nats::HeaderValue::as_str), Some("gzip"));
    let mut text = String::new();
    flate2::read::GzDecoder::new(&event.payload[..]).read_to_string(&mut text).expect("gzip");
    assert_eq!(records(&serde_json::from_str(&text).expect("JSON"))[1]["to"], "plain");
}

#[test]
fn a_message_that_is_only_traced_shows_duplicates_and_wrong_expectations() {
    let outcomes = compare(|Site { server, .. }| {
        let mut api = JsApi::new(server.user("A"));
        api.create_stream("S", &json!({"subjects": ["kept"]}));
        let mut sender = client(server, 0, "A", "sender", &["trace"]);
        send(&mut sender, "kept trace", &["Nats-Msg-Id: 1"]);
        sender.next_msg();
        let names = ["Msg-Id", "Expected-Last-Msg-Id", "Expected-Last-Subject-Sequence"];
        let fields = names.iter().flat_map(|name| [1, 2].map(|value| format!("Nats-{name}: {value}")));
        let events = Vec::from_iter(fields.flat_map(|field| trace(&mut sender, "kept", &[ONLY[0], ONLY[1], &field])));
        assert_eq!(api.messages("S"), 1);
        events.iter().map(|event| records(event)[1]["error"].is_string().into()).collect()
    });
    assert_eq!(outcomes, [true, false, false, true, false, true]);
}

#[test]
fn an_event_describes_its_server() {
    side_by_side([Leat(1), Reference], |kind| {
        let (site, _store) = start(kind, "server_metadata { rack: r7 }");
        let mut sender = client(&site.server, 0, "A", "sender", &["trace"]);
        send(&mut sender, "plain", ONLY);
        let server = &document(&sender.next_msg())["server"];
        assert!(server["metadata"]["rack"] == "r7" && server["flags"].as_u64().unwrap() & 1 == 1, "{server}");
    });
}
