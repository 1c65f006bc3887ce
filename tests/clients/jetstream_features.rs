//! What streams do by themselves or keep over a crash: markers, copies to subscribers, counters, batches and schedules;
//! and clients that share a consumer by rank. Rules and refusals are in `tests/jetstream/cases`.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use crate::support::js_api::{JsApi, error_of};
use crate::support::{Client, Msg, Server, TIMEOUT, shard_suite, wait_for, wait_until};

shard_suite!(one_shard = 1, two_shards = 2 => {
    the_last_message_of_a_subject_leaves_a_marker_when_it_expires,
    what_somebody_deletes_leaves_no_marker,
    who_hears_of_a_message_can_read_it,
    copies_are_published_again_too,
    counters_agree_after_a_kill,
    a_stream_counts_what_others_have_counted,
    a_batch_is_there_whole_or_not_at_all_after_a_kill,
    batches_have_bounds,
    a_fast_batch_tells_of_gaps_and_keeps_what_it_has_told,
    schedules_go_on_after_a_restart,
    a_schedule_takes_the_content_of_another_subject,
    messages_that_are_stored_later_can_be_read_soon,
    one_client_gets_all_until_it_is_let_go,
    a_silent_client_loses_its_place,
    others_help_out_when_there_is_much_to_do,
    who_has_the_lowest_number_is_served_first,
});

const SECOND: u64 = 1_000_000_000;

fn server(shards: usize) -> Server {
    Server::builder().shards(shards).args(&["-js", "-sd", "store"]).start()
}

fn api(server: &Server) -> JsApi {
    JsApi::new(server.requester())
}

/// A publish with headers, each as `Name: value`.
fn frame(subject: &str, reply: &str, headers: &[&str], payload: &str) -> String {
    let lines = headers.iter().map(|header| format!("{header}\r\n")).collect::<String>();
    let block = format!("NATS/1.0\r\n{lines}\r\n");
    format!("HPUB {subject} {reply} {} {}\r\n{block}{payload}\r\n", block.len(), block.len() + payload.len())
}

/// Publishes, and returns the acknowledgement; `null` for an empty one.
fn publish(api: &mut JsApi, subject: &str, headers: &[&str], payload: &str) -> Value {
    api.0.send(frame(subject, "_JS", headers, payload));
    let answer = api.0.next_msg();
    if answer.payload.is_empty() { Value::Null } else { json_of(&answer) }
}

fn json_of(message: &Msg) -> Value {
    serde_json::from_slice(&message.payload).expect("the answer should be JSON")
}

fn header(message: &Msg, name: &str) -> Option<String> {
    let block = String::from_utf8_lossy(message.headers.as_deref()?).into_owned();
    block.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ").map(str::to_owned))
}

fn state(api: &mut JsApi, stream: &str) -> Value {
    api.expect(&format!("STREAM.INFO.{stream}"), &json!({ "subjects_filter": ">" }))["state"].take()
}

/// The last message of a subject: what a request to its stream gives directly.
fn last(api: &mut JsApi, stream: &str, subject: &str) -> Option<Msg> {
    api.0.send(format!("PUB $JS.API.DIRECT.GET.{stream}.{subject} _JS 0\r\n\r\n"));
    Some(api.0.next_msg()).filter(|message| header(message, "Nats-Sequence").is_some())
}

/// By its time to live, or because the stream keeps nothing for longer. The marker goes in its turn, and leaves none.
fn the_last_message_of_a_subject_leaves_a_marker_when_it_expires(shards: usize) {
    let server = server(shards);
    let mut api = api(&server);
    let mut watcher = server.requester();
    watcher.subscribe("seen", "1");
    for (name, more, headers) in [
        ("TTL", json!({ "max_msgs_per_subject": 1 }), &["Nats-TTL: 1"][..]),
        ("AGE", json!({ "max_age": SECOND }), &[]),
    ] {
        let mut config = json!({ "subject_delete_marker_ttl": SECOND });
        config.as_object_mut().expect("an object").extend(more.as_object().expect("an object").clone());
        assert_eq!(error_of(&api.create_stream(name, &config)), 0, "{name}");
        let config = json!({ "ack_policy": "none", "deliver_subject": "seen" });
        api.expect(&format!("CONSUMER.CREATE.{name}"), &json!({ "stream_name": name, "config": config }));
        assert_eq!(publish(&mut api, name, headers, "x")["seq"], 1);
        assert_eq!(watcher.next_msg().payload, b"x");
        let marker = watcher.next_msg();
        assert_eq!((&*marker.subject, &*marker.payload), (name, &b""[..]));
        assert_eq!(header(&marker, "Nats-Marker-Reason").as_deref(), Some("MaxAge"));
        wait_until("the marker has gone", TIMEOUT, || state(&mut api, name)["messages"] == 0);
        assert_eq!(state(&mut api, name)["last_seq"], 2);
    }
}

/// Who deletes knows of it. Nor does a marker that a client has put there itself, as key-value stores do.
fn what_somebody_deletes_leaves_no_marker(shards: usize) {
    let server = server(shards);
    let mut api = api(&server);
    let config = json!({ "name": "K", "subjects": ["k.*"], "subject_delete_marker_ttl": SECOND });
    api.expect("STREAM.CREATE.K", &config);
    for subject in ["k.deleted", "k.purged", "k.key"] {
        api.store(subject, 1);
    }
    api.expect("STREAM.MSG.DELETE.K", &json!({ "seq": 1 }));
    api.expect("STREAM.PURGE.K", &json!({ "filter": "k.purged" }));
    let purge = ["KV-Operation: PURGE", "Nats-Rollup: sub", "Nats-TTL: 1"];
    assert_eq!(publish(&mut api, "k.key", &purge, "")["seq"], 4);
    assert_eq!(state(&mut api, "K")["subjects"], json!({ "k.key": 1 }));
    wait_until("all have gone", TIMEOUT, || state(&mut api, "K")["messages"] == 0);
    assert_eq!(state(&mut api, "K")["last_seq"], 4);
}

/// Subscribers hear of each message in turn, with what it was sent with, and not before it is stored.
fn who_hears_of_a_message_can_read_it(shards: usize) {
    const COUNT: u64 = 200;
    let server = server(shards);
    let mut api = api(&server);
    let republish = json!({ "src": "a.*", "dest": "seen.$1" });
    let config = json!({ "name": "A", "subjects": ["a.*"], "allow_direct": true, "republish": republish });
    api.expect("STREAM.CREATE.A", &config);
    let mut subscriber = server.requester();
    subscriber.subscribe("seen.*", "1");
    let mut reader = JsApi::new(server.requester());
    let frames = (1..=COUNT).map(|number| frame(&format!("a.{}", number % 2), "none", &["A: b"], &number.to_string()));
    api.0.send(frames.collect::<String>());
    for number in 1..=COUNT {
        let message = subscriber.next_msg();
        let said = |name: &str| header(&message, name).unwrap_or_default();
        assert_eq!((&*message.subject, message.text()), (&*format!("seen.{}", number % 2), &*number.to_string()));
        assert_eq!((&*said("A"), &*said("Nats-Stream")), ("b", "A"));
        assert_eq!(said("Nats-Subject"), format!("a.{}", number % 2));
        assert_eq!(said("Nats-Sequence"), number.to_string());
        assert_eq!(said("Nats-Last-Sequence"), number.saturating_sub(2).to_string());
        let stored = reader.expect("STREAM.MSG.GET.A", &json!({ "seq": number }))["message"].take();
        assert_eq!(stored["subject"], said("Nats-Subject"));
    }
}

/// Under the subject that they have in the copy.
fn copies_are_published_again_too(shards: usize) {
    let server = server(shards);
    let mut api = api(&server);
    api.expect("STREAM.CREATE.O", &json!({ "name": "O" }));
    let (transform, republish) = (json!({ "src": "O", "dest": "of.o" }), json!({ "src": ">", "dest": "seen.>" }));
    let config = json!({
        "name": "S", "sources": [{ "name": "O" }], "subject_transform": transform, "republish": republish,
    });
    let mut subscriber = server.requester();
    subscriber.subscribe("seen.>", "1");
    api.expect("STREAM.CREATE.S", &config);
    api.store("O", 2);
    for number in ["1", "2"] {
        let message = subscriber.next_msg();
        assert_eq!(message.subject, "seen.of.o");
        assert_eq!(header(&message, "Nats-Sequence").as_deref(), Some(number));
    }
}

/// The last value is the sum of all that was stored, and nothing is missing that was acknowledged.
fn counters_agree_after_a_kill(shards: usize) {
    let mut server = server(shards);
    let mut counting = api(&server);
    let config = json!({ "name": "C", "subjects": ["c.*"], "allow_direct": true, "allow_msg_counter": true });
    counting.expect("STREAM.CREATE.C", &config);
    for round in 1..=3 {
        let mut counting = api(&server);
        let frames = (0..1000).map(|number| frame(&format!("c.{}", number % 3), "_JS", &["Nats-Incr: 7"], ""));
        counting.0.send(frames.collect::<String>());
        let acknowledged = counting.0.next_msgs(100 * round).iter().map(json_of).collect::<Vec<_>>();
        server.kill();
        server.restart_same_port();
        let mut reader = api(&server);
        let state = state(&mut reader, "C");
        let last_seq = acknowledged.last().and_then(|answer| answer["seq"].as_u64());
        assert!(state["last_seq"].as_u64() >= last_seq, "{last_seq:?} was acknowledged: {state}");
        for subject in ["c.0", "c.1", "c.2"] {
            let sum = state["subjects"][subject].as_u64().expect("a number of messages") * 7;
            let value = last(&mut reader, "C", subject).as_ref().map(json_of);
            assert_eq!(value, Some(json!({ "val": sum.to_string() })));
            let next = publish(&mut reader, subject, &["Nats-Incr: 7"], "");
            assert_eq!(next["val"], (sum + 7).to_string());
        }
    }
}

/// Once, also where the server was killed; its own counts come on top.
fn a_stream_counts_what_others_have_counted(shards: usize) {
    let mut server = server(shards);
    let mut counting = api(&server);
    for name in ["EAST", "WEST"] {
        let config = json!({ "name": name, "subjects": [format!("{name}.a")], "allow_msg_counter": true });
        counting.expect(&format!("STREAM.CREATE.{name}"), &config);
    }
    let source =
        |name: &str| json!({ "name": name, "subject_transforms": [{ "src": format!("{name}.*"), "dest": "all.$1" }] });
    let config = json!({
        "name": "ALL", "subjects": ["all.*"], "sources": [source("EAST"), source("WEST")],
        "allow_direct": true, "allow_msg_counter": true,
    });
    counting.expect("STREAM.CREATE.ALL", &config);
    let mut sum = 0;
    for round in 0..2 {
        let mut counting = api(&server);
        for (subject, step) in [("EAST.a", 5), ("WEST.a", -2), ("all.a", 100)].into_iter().cycle().take(60) {
            let answer = publish(&mut counting, subject, &[&format!("Nats-Incr: {step}")], "");
            assert_eq!(error_of(&answer), 0, "{answer}");
            sum += step;
        }
        let expected = json!({ "val": sum.to_string() });
        wait_until("all is counted", TIMEOUT, || {
            last(&mut counting, "ALL", "all.a").is_some_and(|message| json_of(&message) == expected)
        });
        if round == 0 {
            server.kill();
            server.restart_same_port();
        }
    }
}

/// Whenever the kill comes, and whatever was acknowledged is there.
fn a_batch_is_there_whole_or_not_at_all_after_a_kill(shards: usize) {
    const SIZE: usize = 40;
    const BATCHES: usize = 50;
    let mut server = server(shards);
    let config = json!({ "name": "B", "subjects": ["b.*.*"], "allow_atomic": true });
    api(&server).expect("STREAM.CREATE.B", &config);
    for round in 0..4 {
        let mut publisher = server.requester();
        publisher.subscribe("done", "1");
        let mut frames = String::new();
        for batch in 0..BATCHES {
            let (subject, id) = (format!("b.{round}.{batch}"), format!("Nats-Batch-Id: {batch}"));
            for number in 1..SIZE {
                frames += &frame(&subject, "none", &[&id, &format!("Nats-Batch-Sequence: {number}")], "x");
            }
            let last = [&*id, &format!("Nats-Batch-Sequence: {SIZE}"), "Nats-Batch-Commit: 1"];
            frames += &frame(&subject, "done", &last, "x");
        }
        publisher.send(frames);
        let acknowledged = publisher.next_msgs(1 + 7 * round).iter().map(json_of).collect::<Vec<_>>();
        server.kill();
        server.restart_same_port();
        let mut reader = api(&server);
        let subjects = state(&mut reader, "B")["subjects"].take();
        for (subject, count) in subjects.as_object().expect("subjects") {
            assert_eq!(count, SIZE, "{subject}");
        }
        for answer in acknowledged {
            let batch = answer["batch"].as_str().expect("a batch");
            assert_eq!(subjects[format!("b.{round}.{batch}")], SIZE, "{answer}");
        }
    }
}

/// In messages of one, and in those that are open at a time.
fn batches_have_bounds(shards: usize) {
    let server = server(shards);
    let mut api = api(&server);
    assert_eq!(error_of(&api.create_stream("B", &json!({ "allow_atomic": true }))), 0);
    let part = |id: &str, number: usize, more: &[&str]| {
        let (id, number) = (format!("Nats-Batch-Id: {id}"), format!("Nats-Batch-Sequence: {number}"));
        frame("B", "_JS", &[&[&*id, &*number], more].concat(), "")
    };
    for (size, expected) in [(1000, json!(1000)), (1001, Value::Null)] {
        api.0.send((1..size).map(|number| part("long", number, &[])).collect::<String>());
        assert!(api.0.next_msgs(size - 1).iter().all(|message| message.payload.is_empty()));
        api.0.send(part("long", size, &["Nats-Batch-Commit: 1"]));
        let answer = json_of(&api.0.next_msg());
        assert_eq!(answer["count"], expected, "{answer}");
        assert_eq!(error_of(&answer), if expected.is_null() { 10199 } else { 0 });
    }
    assert_eq!(state(&mut api, "B")["messages"], 1000);
    api.0.send((0..51).map(|id| part(&id.to_string(), 1, &[])).collect::<String>());
    let answers = api.0.next_msgs(51);
    assert!(answers[..50].iter().all(|message| message.payload.is_empty()));
    assert_eq!(error_of(&json_of(&answers[50])), 10210);
}

/// What is missing in between is named at once; what the publisher was told to be there is there after a kill.
fn a_fast_batch_tells_of_gaps_and_keeps_what_it_has_told(shards: usize) {
    const COUNT: u64 = 3000;
    const MISSING: u64 = 1234;
    let mut server = server(shards);
    let mut api = api(&server);
    assert_eq!(error_of(&api.create_stream("F", &json!({ "allow_batched": true }))), 0);
    let part = |id: &str, gap: &str, number: u64| {
        let operation = [1, 0, 2][usize::from(number == 1) + 2 * usize::from(number == COUNT)];
        format!("PUB F to.{id}.100.{gap}.{number}.{operation}.$FI 1\r\nx\r\n")
    };
    for gap in ["ok", "fail"] {
        let mut publisher = server.client();
        publisher.subscribe("to.>", "1");
        let numbers = (1..=COUNT).filter(|number| *number != MISSING);
        publisher.send(numbers.map(|number| part(gap, gap, number)).collect::<String>());
        let (mut told, mut gaps) = (0, Vec::new());
        let end = wait_for("the batch has ended", TIMEOUT, || {
            let answer = json_of(&publisher.next_msg());
            match answer["type"].as_str() {
                Some("ack") => {
                    let seq = answer["seq"].as_u64().expect("a number");
                    assert!(seq >= told, "{seq} after {told}");
                    told = seq;
                }
                Some("gap") => gaps.push((answer["last_seq"].clone(), answer["seq"].clone())),
                _ => return Some(answer),
            }
            None
        });
        assert_eq!(gaps, [(json!(MISSING), json!(MISSING + 1))]);
        assert_eq!(end["count"], if gap == "ok" { COUNT } else { MISSING - 1 }, "{end}");
        assert!(told >= MISSING / 100 * 100, "the publisher hears of each hundred, not only of {told}");
    }
    let before = state(&mut api, "F")["messages"].as_u64().expect("a number");
    assert_eq!(before, COUNT - 1 + MISSING - 1);

    let mut publisher = server.client();
    publisher.subscribe("to.>", "1");
    publisher.send((1..COUNT).map(|number| part("killed", "ok", number)).collect::<String>());
    let told = publisher.next_msgs(5).iter().filter_map(|message| json_of(message)["seq"].as_u64()).max();
    server.kill();
    server.restart_same_port();
    let after = state(&mut JsApi::new(server.requester()), "F")["messages"].as_u64();
    assert!(after >= told.map(|told| before + told), "{after:?} after {before} and {told:?}");
}

/// One that was due meanwhile comes late, and once; one that repeats goes on.
fn schedules_go_on_after_a_restart(shards: usize) {
    let mut server = server(shards);
    let config = json!({ "name": "S", "subjects": ["s.*", "t.*"], "allow_direct": true, "allow_msg_schedules": true });
    let mut planner = api(&server);
    planner.expect("STREAM.CREATE.S", &config);
    let due = SystemTime::now() + Duration::from_secs(1);
    let at = jiff::Timestamp::try_from(due).expect("the clock should be right");
    for (subject, when) in [("once", format!("@at {at}")), ("often", "@every 1s".to_owned())] {
        let target = format!("Nats-Schedule-Target: t.{subject}");
        let headers = [&*format!("Nats-Schedule: {when}"), &target, "A: b"];
        assert_eq!(error_of(&publish(&mut planner, &format!("s.{subject}"), &headers, "wake up")), 0);
    }
    server.kill();
    wait_until("the time has come", TIMEOUT, || SystemTime::now() > due);
    server.restart_same_port();
    let mut reader = api(&server);
    let message = wait_for("the message has come", TIMEOUT, || last(&mut reader, "S", "t.once"));
    assert_eq!((message.text(), header(&message, "A").as_deref()), ("wake up", Some("b")));
    assert_eq!(header(&message, "Nats-Scheduler").as_deref(), Some("s.once"));
    assert_eq!(header(&message, "Nats-Schedule-Next").as_deref(), Some("purge"));
    let count = |reader: &mut JsApi| state(reader, "S")["subjects"]["t.often"].as_u64();
    let before = count(&mut reader);
    wait_until("the other one goes on", TIMEOUT, || count(&mut reader) > before.max(Some(1)));
    let subjects = state(&mut reader, "S")["subjects"].take();
    assert_eq!((&subjects["s.once"], &subjects["t.once"]), (&Value::Null, &json!(1)));
    reader.expect("STREAM.PURGE.S", &json!({ "filter": "s.often" }));
    assert_eq!(state(&mut reader, "S")["subjects"]["s.often"], Value::Null);
}

/// As it is when the time has come.
fn a_schedule_takes_the_content_of_another_subject(shards: usize) {
    let server = server(shards);
    let mut api = api(&server);
    let config = json!({ "name": "S", "subjects": ["s.*"], "allow_direct": true, "allow_msg_schedules": true });
    api.expect("STREAM.CREATE.S", &config);
    let headers = ["Nats-Schedule: @every 1s", "Nats-Schedule-Target: s.to", "Nats-Schedule-Source: s.from"];
    publish(&mut api, "s.own", &headers, "nothing");
    for text in ["cold", "warm"] {
        publish(&mut api, "s.from", &[], text);
        wait_until(text, TIMEOUT, || last(&mut api, "S", "s.to").is_some_and(|message| message.text() == text));
    }
}

/// With `persist_mode: async`, whose acknowledgements do not wait for the disk.
fn messages_that_are_stored_later_can_be_read_soon(shards: usize) {
    let mut server = server(shards);
    let mut writer = api(&server);
    assert_eq!(error_of(&writer.create_stream("A", &json!({ "persist_mode": "async" }))), 0);
    writer.store("A", 100);
    // The reference answers such a request at once, and loses the messages when it is killed.
    let get = json!({ "seq": 100 });
    wait_until("the last one can be read", TIMEOUT, || error_of(&writer.request("STREAM.MSG.GET.A", &get)) == 0);
    server.kill();
    server.restart_same_port();
    if server.is_leat() {
        assert_eq!(state(&mut api(&server), "A")["messages"], 100, "what could be read is there after a kill");
    }
}

/// A client that asks for messages of the consumer `C` of stream `P`.
struct Puller(Client);

impl Puller {
    fn new(server: &Server, inbox: &str) -> Self {
        let mut client = server.requester();
        client.subscribe(inbox, "1");
        Self(client)
    }

    fn ask(&mut self, inbox: &str, request: &Value) {
        let request = request.to_string();
        self.0.send(format!("PUB $JS.API.CONSUMER.MSG.NEXT.P.C {inbox} {}\r\n{request}\r\n", request.len()));
    }

    /// The next message, and the id of the client that gets all of them.
    fn next(&mut self) -> (String, Option<String>) {
        let message = self.0.next_msg();
        assert!(message.reply.is_some(), "no message, but {:?}", message.headers.map(String::from_utf8));
        (message.text().to_owned(), header(&message, "Nats-Pin-Id"))
    }

    /// The number of the status that comes instead of a message.
    fn status(&mut self) -> String {
        let headers = self.0.next_msg().headers.expect("a status");
        String::from_utf8_lossy(&headers["NATS/1.0 ".len()..][..3]).into_owned()
    }
}

/// A stream, and a consumer with the priority group `G`.
fn with_group(server: &Server, policy: &str, more: &Value) -> JsApi {
    let mut api = api(server);
    api.expect("STREAM.CREATE.P", &json!({ "name": "P" }));
    let mut config = json!({ "priority_policy": policy, "priority_groups": ["G"] });
    config.as_object_mut().expect("an object").extend(more.as_object().expect("an object").clone());
    assert_eq!(error_of(&api.create_consumer("P", "C", &config)), 0);
    api
}

fn await_requests(api: &mut JsApi, count: u64) {
    wait_until("the requests wait", TIMEOUT, || api.expect("CONSUMER.INFO.P.C", &Value::Null)["num_waiting"] == count);
}

/// The other one waits, and takes its place when an operator says so.
fn one_client_gets_all_until_it_is_let_go(shards: usize) {
    let server = server(shards);
    let mut api = with_group(&server, "pinned_client", &json!({}));
    let mut told = server.client();
    told.subscribe("$JS.EVENT.ADVISORY.CONSUMER.*.P.C", "1");
    let (mut first, mut second) = (Puller::new(&server, "first"), Puller::new(&server, "second"));
    let mut ask = json!({ "group": "G", "batch": 3, "expires": 60 * SECOND });
    first.ask("first", &ask);
    await_requests(&mut api, 1);
    second.ask("second", &ask);
    await_requests(&mut api, 2);
    for text in ["1", "2", "3"] {
        publish(&mut api, "P", &[], text);
    }
    let (text, id) = first.next();
    assert!(text == "1" && id.is_some(), "{id:?}");
    assert_eq!([first.next(), first.next()], ["2", "3"].map(|text| (text.to_owned(), id.clone())));
    second.0.expect_nothing();
    ask["id"] = json!(id);
    first.ask("first", &ask);
    await_requests(&mut api, 2);
    let group = api.expect("CONSUMER.INFO.P.C", &Value::Null)["priority_groups"][0].take();
    assert_eq!(group["pinned_client_id"].as_str(), id.as_deref());

    api.expect("CONSUMER.UNPIN.P.C", &json!({ "group": "G" }));
    if server.is_leat() {
        // The reference says so when it comes to this request again.
        assert_eq!(first.status(), "423", "its request ends");
    }
    publish(&mut api, "P", &[], "4");
    let (text, other) = second.next();
    assert!(text == "4" && other.is_some() && other != id, "{other:?} after {id:?}");
    first.ask("first", &ask);
    assert_eq!(first.status(), "423", "its id is worth nothing any more");
    let kinds = ["PINNED", "UNPINNED", "PINNED"].map(|kind| format!("$JS.EVENT.ADVISORY.CONSUMER.{kind}.P.C"));
    let advisories = told.next_msgs(3);
    assert_eq!(advisories.iter().map(|message| message.subject.clone()).collect::<Vec<_>>(), kinds);
    assert_eq!(json_of(&advisories[0])["pinned_id"].as_str(), id.as_deref());
    assert_eq!(json_of(&advisories[1])["reason"], "admin");
}

/// One that has not asked for anything for as long as the consumer says.
fn a_silent_client_loses_its_place(shards: usize) {
    let server = server(shards);
    let mut api = with_group(&server, "pinned_client", &json!({ "priority_timeout": SECOND }));
    let mut told = server.client();
    told.subscribe("$JS.EVENT.ADVISORY.CONSUMER.UNPINNED.P.C", "1");
    let (mut first, mut second) = (Puller::new(&server, "first"), Puller::new(&server, "second"));
    api.store("P", 2);
    first.ask("first", &json!({ "group": "G", "expires": 60 * SECOND }));
    let (_, id) = first.next();
    second.ask("second", &json!({ "group": "G", "expires": 60 * SECOND }));
    let (_, other) = second.next();
    assert!(other.is_some() && other != id, "{other:?} after {id:?}");
    assert_eq!(json_of(&told.next_msg())["reason"], "timeout");
}

/// Who asks for the overflow gets nothing while there is less.
fn others_help_out_when_there_is_much_to_do(shards: usize) {
    let server = server(shards);
    let mut api = with_group(&server, "overflow", &json!({}));
    for text in ["1", "2", "3", "4"] {
        publish(&mut api, "P", &[], text);
    }
    let (mut worker, mut helper) = (Puller::new(&server, "worker"), Puller::new(&server, "helper"));
    helper.ask("helper", &json!({ "group": "G", "batch": 9, "min_pending": 3, "expires": 60 * SECOND }));
    assert_eq!([helper.next().0, helper.next().0], ["1", "2"]);
    helper.0.expect_nothing();
    worker.ask("worker", &json!({ "group": "G", "batch": 2, "expires": 60 * SECOND }));
    assert_eq!([worker.next().0, worker.next().0], ["3", "4"]);
    helper.0.expect_nothing();
    let mut other = Puller::new(&server, "other");
    publish(&mut api, "P", &[], "5");
    other.ask("other", &json!({ "group": "G", "min_ack_pending": 4, "expires": 60 * SECOND }));
    assert_eq!(other.next().0, "5");
}

/// Whoever has asked first.
fn who_has_the_lowest_number_is_served_first(shards: usize) {
    let server = server(shards);
    let mut api = with_group(&server, "prioritized", &json!({}));
    let mut pullers = Vec::new();
    for (inbox, priority) in [("last", 9), ("second", 2), ("third", 2), ("first", 0)] {
        let mut puller = Puller::new(&server, inbox);
        puller.ask(inbox, &json!({ "group": "G", "priority": priority, "expires": 60 * SECOND }));
        pullers.push(puller);
        await_requests(&mut api, pullers.len() as u64);
    }
    for text in ["1", "2", "3", "4"] {
        publish(&mut api, "P", &[], text);
    }
    let texts = pullers.iter_mut().map(|puller| puller.next().0).collect::<Vec<_>>();
    assert_eq!(texts, ["4", "2", "3", "1"]);
}
