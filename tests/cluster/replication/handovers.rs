//! Planned changes of the leader: where the lead goes, and that clients notice nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use async_nats::jetstream::consumer::push;
use async_nats::jetstream::{self, Context};
use futures_util::StreamExt as _;
use serde_json::{Value, json};

use super::{config, contents, create, info, texts};
use crate::cluster::network::{Flow, Network};
use crate::cluster::nodes::{Kind, Node};
use crate::support::cluster::{Caller, Cluster, ELECTION};
use crate::support::config::Config;
use crate::support::node_scripts::node_script;
use crate::support::python_scripts::python_script;
use crate::support::scripts::run_case_with;
use crate::support::{Client, Server, free_port, skip_on_peer, wait_for, wait_until};

/// Returns the next leader of the stream `S`.
fn step_down(cluster: &Cluster, request: &Value) -> usize {
    let former = cluster.await_current("S");
    cluster.caller(0).expect("STREAM.LEADER.STEPDOWN.S", request);
    wait_for("another server leads", ELECTION, || Some(cluster.await_leader("S")).filter(|leader| *leader != former))
}

#[test]
fn the_lead_goes_round_or_to_a_server_with_the_tags() {
    skip_on_peer("it chooses by chance");
    let cluster = Cluster::start_with(&[1, 1, 1], |server, it| it.top += &format!("\nserver_tags: [rack{server}]"));
    create(&mut cluster.caller(0), "S", &json!({}));
    let leaders = [(); 3].map(|()| step_down(&cluster, &json!({})));
    assert_eq!(BTreeSet::from(leaders).len(), 3, "{leaders:?}");

    let by_tag = json!({"placement": {"tags": [format!("RACK{}", leaders[1])]}});
    assert_eq!(step_down(&cluster, &by_tag), leaders[1]);
    let refusal = cluster.caller(0).request("STREAM.LEADER.STEPDOWN.S", &by_tag);
    assert!(refusal["error"]["description"].to_string().contains("no replacement peer"), "{refusal}");
}

/// The first server has `more` in its configuration.
fn start(more: &str) -> Cluster {
    skip_on_peer("it has no responders meanwhile");
    let cluster = Cluster::start_with(&[2, 1, 2], |server, it| it.top += if server == 0 { more } else { "" });
    create(&mut cluster.caller(0), "S", &json!({"allow_direct": true}));
    cluster.await_current("S");
    cluster
}

/// In each planned way. The first server stays.
fn change_leaders(cluster: &mut Cluster) {
    for (server, signal) in [(1, libc::SIGTERM), (2, libc::SIGINT), (1, libc::SIGUSR2)] {
        step_down(cluster, &json!({}));
        cluster.make_leader("S", server);
        cluster.stop(server, signal);
        cluster.restart(server);
        cluster.await_healthy();
    }
}

/// Publishes, gets and does one job after the other, and repeats no request. Returns how many it has done.
async fn work(context: Context, is_over: Arc<AtomicBool>) -> Result<u64, async_nats::Error> {
    let stream = context.get_stream("S").await?;
    let config = push::Config {
        durable_name: Some("worker".into()),
        deliver_subject: "jobs".into(),
        max_ack_pending: 1,
        ack_wait: Duration::from_secs(3600),
        ..Default::default()
    };
    let (mut jobs, mut seq) = (stream.create_consumer(config).await?.messages().await?, 0);
    while !is_over.load(Ordering::Relaxed) {
        seq += 1;
        let payload = vec![0; if seq % 8 == 0 { 100_000 } else { 10 }];
        assert_eq!(context.publish("S", payload.into()).await?.await?.sequence, seq);
        assert_eq!(stream.direct_get_last_for_subject("S").await?.sequence, seq);
        let job = tokio::time::timeout(ELECTION, jobs.next()).await?.ok_or("the jobs have ended")??;
        assert_eq!((job.info()?.stream_sequence, job.info()?.consumer_sequence), (seq, seq));
        job.ack().await?;
    }
    Ok(seq)
}

#[tokio::main(worker_threads = 1)]
async fn work_through_changes(cluster: &mut Cluster, url: &str) -> Result<(), async_nats::Error> {
    let (context, is_over) = (jetstream::new(async_nats::connect(url).await?), Arc::default());
    let worker = tokio::spawn(work(context, Arc::clone(&is_over)));
    change_leaders(cluster);
    is_over.store(true, Ordering::Relaxed);
    assert!(worker.await?? > 0);
    Ok(())
}

#[test]
fn a_client_notices_neither_step_downs_nor_stops() -> Result<(), async_nats::Error> {
    let mut cluster = start("");
    let url = cluster[0].url();
    work_through_changes(&mut cluster, &url)
}

#[test]
fn the_next_leader_knows_when_a_consumer_was_last_active() {
    let cluster = start("");
    let mut caller = cluster.caller(0);
    caller.store("S", "job");
    for name in ["busy", "idle"] {
        let request = json!({"stream_name": "S", "config": {"durable_name": name, "ack_policy": "explicit"}});
        caller.request(&format!("CONSUMER.CREATE.S.{name}"), &request);
    }
    caller.send("$JS.API.CONSUMER.MSG.NEXT.S.busy", &[], "1");
    let job = caller.client.next_msg();
    caller.send(job.reply.as_deref().expect("it wants an acknowledgement"), &[], "+ACK");
    caller.client.next_msg();
    step_down(&cluster, &json!({}));
    for (name, was_active) in [("busy", true), ("idle", false)] {
        let info = caller.request(&format!("CONSUMER.INFO.S.{name}"), &json!({}));
        assert_eq!(["delivered", "ack_floor"].map(|it| info[it]["last_active"].is_string()), [was_active; 2], "{info}");
    }
}

#[test]
fn a_pull_with_a_long_inbox_is_ended_and_others_are_handed_over() {
    let cluster = start("");
    let (mut caller, mut worker, long) = (cluster.caller(0), cluster[0].requester(), "x".repeat(300));
    ask_for_consumer(&mut caller, "c", "S", "all");
    caller.client.next_msg();
    for inbox in [&long, "short"] {
        worker.send(format!("SUB {inbox} {inbox}\r\nPUB $JS.API.CONSUMER.MSG.NEXT.S.c {inbox} 0\r\n\r\n"));
    }
    wait_until("both wait", ELECTION, || caller.expect("CONSUMER.INFO.S.c", &json!({}))["num_waiting"] == 2);
    step_down(&cluster, &json!({}));
    assert_eq!(worker.next_msg().subject, long);
    caller.store("S", "job");
    assert_eq!(worker.next_msg().text(), "job");
}

#[test]
fn lists_that_wait_for_their_turn_are_answered_in_a_step_down() {
    let cluster = start("");
    let mut caller = cluster.caller(0);
    (0..1000).for_each(|_| _ = caller.send("$JS.API.CONSUMER.NAMES.S", &[], ""));
    caller.send("$JS.API.STREAM.LEADER.STEPDOWN.S", &[], "");
    for answer in caller.client.next_msgs(1001) {
        assert!(answer.text().contains("_response") && !answer.text().contains("error"), "{}", answer.text());
    }
}

/// So many make a scan take several steps.
const KEYS: usize = 20_000;

/// Has the stream `S` with one replica and that many subjects. Also returns the update that gives it three replicas.
fn start_with_keys() -> (Cluster, String) {
    let (cluster, with) = (Cluster::start(&[1, 1, 1]), |count| json!({"num_replicas": count, "subjects": ["S.*"]}));
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &with(1));
    caller.client.send(String::from_iter((1..KEYS).map(|key| format!("PUB S.{key} 0\r\n\r\n"))));
    caller.client.publish("S.last", "");
    wait_until("all are stored", ELECTION, || info(&mut caller, "S")["state"]["messages"] == KEYS);
    (cluster, config("S", &with(3)).to_string())
}

#[test]
fn scans_under_way_are_answered_when_a_stream_gets_replicas() {
    const UNDER_WAY: usize = 4;
    skip_on_peer("it drops some");
    let (cluster, update) = start_with_keys();
    let [mut caller, mut requester] = [0, 1].map(|server| cluster.caller(server));
    let ask =
        |requester: &mut Caller| _ = requester.send("$JS.API.STREAM.INFO.S", &[], r#"{"subjects_filter": "*.last"}"#);
    let replicas = |requester: &mut Caller| {
        let info: Value = serde_json::from_str(requester.client.next_msg().text()).expect("a document");
        assert_eq!(info["state"]["subjects"], json!({"S.last": 1}), "{info}");
        info["config"]["num_replicas"].clone()
    };
    (0..UNDER_WAY).for_each(|_| ask(&mut requester));
    caller.send("$JS.API.STREAM.UPDATE.S", &[], &update);
    let has_grown = (0..10_000).any(|_| {
        ask(&mut requester);
        replicas(&mut requester) == 3
    });
    assert!(has_grown);
    (0..UNDER_WAY).for_each(|_| _ = replicas(&mut requester));
}

#[test]
fn publishes_and_gets_that_wait_for_scans_are_answered_in_handovers() {
    const SCANS: usize = 200;
    skip_on_peer("it drops some");
    let (cluster, update) = start_with_keys();
    let [mut caller, mut publisher, mut getter] = [0, 0, 0].map(|server| cluster.caller(server));
    let mut seqs = KEYS + 1..;
    for (change, body) in [("UPDATE", update), ("LEADER.STEPDOWN", String::new())] {
        let publish = |scan| {
            getter.send("$JS.API.STREAM.MSG.GET.S", &[], r#"{"last_by_subj": "*.10000"}"#);
            let subject = format!("Nats-Expected-Last-Subject-Sequence-Subject: *.none{scan}");
            publisher.send("S.last", &["Nats-Expected-Last-Subject-Sequence: 0", &subject], "")
        };
        let inboxes = Vec::from_iter((0..SCANS).map(publish));
        caller.send(&format!("$JS.API.STREAM.{change}.S"), &[], &body);
        let acks = publisher.client.next_msgs(SCANS);
        for (inbox, seq) in inboxes.iter().zip(&mut seqs) {
            let ack = acks.iter().find(|ack| ack.subject == *inbox).expect("each has an answer");
            assert_eq!(serde_json::from_str::<Value>(ack.text()).expect("a document")["seq"], seq, "{}", ack.text());
        }
        for answer in getter.client.next_msgs(SCANS) {
            assert!(["S.10000", ":10008"].iter().any(|it| answer.text().contains(it)), "{}", answer.text());
        }
        wait_until("it has all replicas", ELECTION, || info(&mut caller, "S")["cluster"]["desired"].is_null());
    }
}

/// Asks for a durable consumer of the stream `S`, and returns the inbox of the answer.
fn ask_for_consumer(caller: &mut Caller, name: &str, filter: &str, policy: &str) -> String {
    let config =
        json!({"durable_name": name, "ack_policy": "explicit", "filter_subject": filter, "deliver_policy": policy});
    caller.send(
        &format!("$JS.API.CONSUMER.CREATE.S.{name}"),
        &[],
        &json!({"stream_name": "S", "config": config}).to_string(),
    )
}

fn send_scans(caller: &mut Caller, count: usize) {
    for scan in 0..count {
        let subject = format!("Nats-Expected-Last-Subject-Sequence-Subject: *.none{scan}");
        caller.send("S.last", &["Nats-Expected-Last-Subject-Sequence: 0", &subject], "");
    }
}

fn update_to(retention: &str) -> Value {
    config(
        "S",
        &json!({"num_replicas": 3, "subjects": ["S.*", "T.*"], "retention": retention, "max_consumers": 100_000}),
    )
}

fn start_with_replicated_keys() -> (Cluster, Caller) {
    let (cluster, _) = start_with_keys();
    let mut caller = cluster.caller(0);
    caller.request("STREAM.UPDATE.S", &update_to("limits"));
    wait_until("it has all replicas", ELECTION, || info(&mut caller, "S")["cluster"]["desired"].is_null());
    (cluster, caller)
}

/// Steps down behind more and more work, until the next leader creates a consumer of it. `send` returns the number of answers,
/// and how many messages of `T.*` have a consumer then.
fn hand_creations_over(mut send: impl FnMut(&mut Caller, usize) -> (usize, usize)) {
    let (cluster, mut caller) = start_with_replicated_keys();
    ask_for_consumer(&mut caller, "keys", "S.*", "all");
    caller.client.next_msg();
    let was_forwarded = (0..10).map(|round| 50 << round).any(|work| {
        let former = info(&mut caller, "S")["cluster"]["leader"].clone();
        // The leader would cease to read a client of its own.
        let mut caller = cluster.caller(usize::from(former == "n0"));
        let (count, wanted) = send(&mut caller, work);
        caller.send("$JS.API.STREAM.LEADER.STEPDOWN.S", &[], "");
        let read = |_| serde_json::from_str::<Value>(caller.client.next_msg().text()).expect("a document");
        let answers = Vec::from_iter((0..=count).map(read));
        assert_eq!(answers.iter().find(|it| !it["error"].is_null()), None);
        let state = caller.request("STREAM.INFO.S", &json!({"subjects_filter": "T.*"}))["state"].clone();
        assert_eq!(state["subjects"].as_object().map(|it| it.len()), Some(wanted));
        answers.iter().any(|it| it["stream_name"] == "S" && it["cluster"]["leader"] != former)
    });
    assert!(was_forwarded);
}

#[test]
fn a_publish_stays_behind_the_creation_of_its_consumer_in_a_handover() {
    skip_on_peer("it keeps no such order");
    let mut rounds = 0;
    hand_creations_over(|caller, work| {
        caller.request("STREAM.UPDATE.S", &update_to("interest"));
        send_scans(caller, work);
        ask_for_consumer(caller, &format!("c{work}"), &format!("T.{work}"), "all");
        caller.send(&format!("T.{work}"), &[], "");
        rounds += 1;
        (work + 2, rounds)
    });
}

#[test]
fn interest_retention_stays_behind_the_creations_of_consumers_in_a_handover() {
    skip_on_peer("it keeps no such order");
    let mut keys = 0..0;
    hand_creations_over(|caller, work| {
        caller.request("STREAM.UPDATE.S", &update_to("limits"));
        keys = keys.end..keys.end + work / 2;
        keys.clone().for_each(|key| _ = caller.send(&format!("T.k{key}"), &[], ""));
        caller.client.next_msgs(keys.len());
        for key in keys.clone() {
            ask_for_consumer(caller, &format!("c{key}"), &format!("*.k{key}"), "last_per_subject");
        }
        caller.send("$JS.API.STREAM.UPDATE.S", &[], &update_to("interest").to_string());
        (keys.len() + 1, keys.end)
    });
}

/// Leaves the creation of a consumer, and behind it the update to interest retention, waiting for a leader until `fault` hits that.
fn interrupt_creation(fault: impl FnOnce(&mut Cluster, usize)) {
    skip_on_peer("its meta group records consumers");
    let (mut cluster, _) = start_with_replicated_keys();
    let meta_leader = cluster.await_meta_leader();
    let leader = cluster.others(meta_leader)[0];
    cluster.make_leader("S", leader);
    let mut caller = cluster.caller(meta_leader);
    (0..3000).for_each(|it| {
        _ = ask_for_consumer(&mut caller, &format!("c{it}"), &format!("*.none{it}"), "last_per_subject")
    });
    ask_for_consumer(&mut caller, "keys", "S.*", "last_per_subject");
    let inbox = caller.send("$JS.API.STREAM.UPDATE.S", &[], &update_to("interest").to_string());
    // Its answer shows that the meta leader has read the update.
    let probe = caller.send("$JS.API.STREAM.INFO.absent", &[], "");
    while caller.client.next_msg().subject != probe {}
    fault(&mut cluster, leader);
    let answer = std::iter::repeat_with(|| caller.client.next_msg()).find(|it| it.subject == inbox).expect("it comes");
    assert!(answer.text().contains(":10008"), "{}", answer.text());
    let shown = info(&mut cluster.caller(meta_leader), "S");
    assert!(shown["config"]["retention"] == "limits" && shown["state"]["num_subjects"] == KEYS, "{shown}");
}

#[test]
fn interest_retention_is_refused_if_a_crash_takes_the_consumer_before_it() {
    interrupt_creation(Cluster::kill);
}

#[test]
fn interest_retention_is_refused_if_a_reload_takes_the_consumer_before_it() {
    interrupt_creation(|cluster, leader| {
        let enabled = cluster.settings(leader).top.clone();
        for top in [enabled.replace("jetstream: enabled", "jetstream: disabled"), enabled] {
            cluster.settings(leader).top = top;
            cluster.reload(leader);
        }
    });
}

#[test]
fn interest_retention_waits_for_no_publishes_and_later_updates_wait_for_it() {
    const SCANS: usize = 5000;
    skip_on_peer("it keeps no such order");
    let (cluster, mut caller) = start_with_replicated_keys();
    send_scans(&mut caller, SCANS);
    ask_for_consumer(&mut caller, "keys", "S.*", "all");
    let retentions = ["interest", "limits", "interest", "limits"];
    let [.., last] = retentions.map(|it| caller.send("$JS.API.STREAM.UPDATE.S", &[], &update_to(it).to_string()));
    let mut answers = (0..SCANS - 100).map(|_| caller.client.next_msg());
    assert!(answers.any(|it| it.subject == last));
    let shown = info(&mut cluster.caller(0), "S");
    assert!(shown["config"]["retention"] == "limits" && shown["state"]["num_subjects"] == KEYS, "{shown}");
}

#[test]
fn interest_retention_does_not_pass_a_consumer_that_is_refused_in_a_restart() {
    skip_on_peer("it may empty the stream");
    let (mut cluster, _) = start_with_keys();
    let holder = cluster.await_leader("S");
    let mut caller = cluster.caller(cluster.others(holder)[0]);
    let update = config("S", &json!({"num_replicas": 1, "subjects": ["S.*"], "retention": "interest"})).to_string();
    cluster.stop(holder, libc::SIGTERM);
    cluster.restart(holder);
    wait_until("the update is taken", ELECTION, || {
        ask_for_consumer(&mut caller, "keys", "S.*", "all");
        caller.attempt("$JS.API.STREAM.UPDATE.S", &[], &update, ELECTION).is_some_and(|it| it["error"].is_null())
    });
    assert_eq!(info(&mut caller, "S")["state"]["messages"], KEYS);
}

#[test]
fn a_seal_may_change_subjects_and_limits_too() {
    let cluster = start("");
    let more = json!({"subjects": ["T"], "sealed": true, "discard": "new", "discard_new_per_subject": true, "max_msgs_per_subject": 1});
    assert_eq!(cluster.caller(0).expect("STREAM.UPDATE.S", &config("S", &more))["config"]["sealed"], true);
    cluster.await_current("S");
}

#[test]
fn what_overflows_a_backlog_is_counted_and_logged() {
    skip_on_peer("it has other bounds");
    let (cluster, _) = start_with_keys();
    let leader = cluster.await_leader("S");
    let mut caller = cluster.caller(cluster.others(leader)[0]);
    send_scans(&mut caller, 40_000);
    caller.client.send("PUB S.last 0\r\n\r\n".repeat(100_000));
    cluster[leader].await_stderr("Stream 'A > S' drops messages");
    assert!(cluster[leader].get("/metrics").body.contains("leat_account_dropped_messages_total{account=\"A\"}"));
}

#[test]
fn a_server_that_is_stopped_while_its_stream_gets_replicas_answers_paused_clients() {
    skip_on_peer("it stops at once");
    let (mut cluster, update) = start_with_keys();
    let shown = info(&mut cluster.caller(0), "S");
    let leader = (0..3).find(|it| shown["cluster"]["leader"] == format!("n{it}")).expect("one has the stream");
    let [mut caller, mut requester] = [1, 2].map(|step| cluster.caller((leader + step) % 3));
    let mut watcher = cluster[leader].requester();
    watcher.subscribe("$JS.EVENT.ADVISORY.STREAM.UPDATED.S", "updates");
    watcher.expect_nothing();
    (0..200).for_each(|_| _ = requester.send("$JS.API.STREAM.INFO.S", &[], r#"{"subjects_filter": "*.last"}"#));
    requester.send("$JS.API.STREAM.UPDATE.S", &[], &update);
    watcher.next_msg();
    (0..1000).for_each(|_| _ = caller.send("S.last", &[], ""));
    cluster.stop(leader, libc::SIGTERM);
    caller.client.next_msgs(1000).iter().for_each(|ack| assert!(ack.text().starts_with(r#"{"stream""#), "{ack:?}"));
}

#[test]
fn a_client_of_a_leafnode_notices_neither() -> Result<(), async_nats::Error> {
    let port = free_port();
    let mut cluster =
        start(&format!("\nleafnodes {{ listen: \"127.0.0.1:{port}\" }}\ndefault_js_domain {{ A: \"\" }}"));
    let remotes = format!("leafnodes {{ remotes: [{{ url: \"nats://A:x@127.0.0.1:{port}\" }}] }}");
    let config = Config::new(&format!("{remotes}\ndefault_js_domain {{ \"$G\": \"\" }}"));
    let edge = Server::builder().args(&["-c", config.path()]).start();
    info(&mut Caller::new(edge.requester()), "S");
    work_through_changes(&mut cluster, &edge.url())
}

#[test]
fn a_client_of_a_routed_nats_server_notices_neither() -> Result<(), async_nats::Error> {
    skip_on_peer("it has no responders meanwhile");
    let mut cluster = Cluster::start_with(&[2, 1, 2, 1], |server, it| {
        if server == 3 {
            (it.builder, it.jetstream) = (Node::builder(Kind::Reference), None);
        }
    });
    create(&mut cluster.caller(0), "S", &json!({"allow_direct": true}));
    info(&mut cluster.caller(3), "S");
    let url = cluster[3].url();
    work_through_changes(&mut cluster, &url)
}

/// A nats-server, and a cluster of its leafnodes that has the stream `S` with `more`.
fn start_below_hub(network: &Network, more: &Value) -> (Server, Cluster) {
    skip_on_peer("it has no responders meanwhile");
    let port = free_port();
    let config =
        Config::new(&format!("leafnodes {{ listen: \"127.0.0.1:{port}\" }}\ndefault_js_domain {{ \"$G\": \"\" }}"));
    let hub = Node::builder(Kind::Reference).args(&["-c", config.path()]).start();
    let port = network.proxy(0, port);
    let cluster = Cluster::start_with(&[2, 1, 2], |server, it| {
        it.top += &format!("\nserver_tags: [rack{server}]");
        it.top += &format!("\nleafnodes {{ remotes: [{{ url: \"nats://127.0.0.1:{port}\", account: A }}] }}");
        it.top += "\ndefault_js_domain { A: \"\" }";
    });
    create(&mut cluster.caller(0), "S", more);
    info(&mut Caller::new(hub.requester()), "S");
    (hub, cluster)
}

#[test]
fn a_client_of_a_hub_notices_neither() -> Result<(), async_nats::Error> {
    let network = Network::new();
    let (hub, mut cluster) = start_below_hub(&network, &json!({"allow_direct": true}));
    work_through_changes(&mut cluster, &hub.url())
}

/// Sends the numbers from 1 on while `change` runs. Returns the last.
fn send_numbers_during(mut send: impl FnMut(&str) + Send + 'static, change: impl FnOnce()) -> u64 {
    let (running, is_running) = std::sync::mpsc::channel::<()>();
    let sender = std::thread::spawn(move || {
        let goes_on = |_: &u64| is_running.recv_timeout(Duration::from_millis(2)) == Err(RecvTimeoutError::Timeout);
        (1..).take_while(goes_on).inspect(|number| send(&number.to_string())).last().expect("it has had the time")
    });
    change();
    drop(running);
    sender.join().expect("all were sent")
}

/// The stream `S` has to get each of those once, in order.
fn assert_all_arrive(
    cluster: &mut Cluster,
    send: impl FnMut(&str) + Send + 'static,
    change: impl FnOnce(&mut Cluster),
) {
    let (count, mut caller) = (send_numbers_during(send, || change(cluster)), cluster.caller(0));
    wait_until("all have come", ELECTION, || info(&mut caller, "S")["state"]["messages"].as_u64() >= Some(count));
    assert_eq!(contents(&mut caller, "S"), texts(1..=count));
}

fn publishing(mut client: Client) -> impl FnMut(&str) + Send {
    move |text| {
        client.publish("S", text);
        client.expect_nothing();
    }
}

#[test]
fn what_is_republished_into_a_stream_arrives() {
    let mut cluster = start("\nserver_tags: [stays]");
    let mut caller = cluster.caller(0);
    let origin = json!({"num_replicas": 1, "placement": {"tags": ["stays"]}, "republish": {"src": "O", "dest": "S"}});
    create(&mut caller, "O", &origin);
    assert_all_arrive(&mut cluster, move |text| _ = caller.store("O", text), change_leaders);
}

#[test]
fn what_a_distant_hub_sends_arrives_while_a_single_replica_changes_its_subjects_and_moves() {
    let on = |rack: &str| json!({"num_replicas": 1, "subjects": ["S", rack], "placement": {"tags": [rack]}});
    let network = Network::new();
    let (hub, mut cluster) = start_below_hub(&network, &on("rack1"));
    network.set([Flow::Distant; 2]);
    assert_all_arrive(&mut cluster, publishing(hub.requester()), |cluster| {
        let mut wider = on("rack1");
        wider["subjects"] = json!(["*"]);
        // The second comes before the hub has heard of the first.
        let mut caller = cluster.caller(0);
        caller.send("$JS.API.STREAM.UPDATE.S", &[], &config("S", &wider).to_string());
        caller.expect("STREAM.UPDATE.S", &config("S", &on("rack2")));
        wait_until("it has moved", ELECTION, || cluster.await_leader("S") == 2);
    });
}

/// Returns when the third server has been elected, and the second still forwards to it.
fn begin_takeover(cluster: &Cluster) {
    let elections = || cluster[2].stderr().matches("new stream leader for 'A > S'").count();
    let before = elections();
    cluster.caller(0).expect("STREAM.LEADER.STEPDOWN.S", &json!({"placement": {"tags": ["rack2"]}}));
    wait_until("it is elected", ELECTION, || elections() > before);
}

#[test]
fn what_a_distant_hub_sends_arrives_when_the_next_leader_is_stopped_at_once() {
    let network = Network::new();
    let (hub, mut cluster) = start_below_hub(&network, &json!({}));
    cluster.make_leader("S", 1);
    network.set([Flow::Late, Flow::Free]);
    assert_all_arrive(&mut cluster, publishing(hub.requester()), |cluster| {
        begin_takeover(cluster);
        cluster.stop(2, libc::SIGTERM);
    });
}

#[test]
fn a_subject_that_goes_to_another_stream_in_a_handover_is_stored_in_one() {
    let network = Network::new();
    let (hub, cluster) = start_below_hub(&network, &json!({}));
    let (mut caller, mut remote) = (cluster.caller(0), Caller::new(hub.requester()));
    create(&mut caller, "T", &json!({}));
    cluster.make_leader("S", 1);
    network.set([Flow::Distant; 2]);
    send_numbers_during(publishing(hub.requester()), || {
        begin_takeover(&cluster);
        // A client of the cluster would be paused.
        for (stream, subject) in [("S", "other"), ("T", "S")] {
            let config = config(stream, &json!({"subjects": [subject]}));
            remote.send(&format!("$JS.API.STREAM.UPDATE.{stream}"), &[], &config.to_string());
        }
        wait_until("the other stream takes them", ELECTION, || info(&mut caller, "T")["state"]["messages"] != 0);
    });
    let [former, next] = ["S", "T"].map(|stream| BTreeSet::from_iter(contents(&mut caller, stream)));
    assert!(!former.is_empty() && former.is_disjoint(&next), "{former:?} {next:?}");
}

#[test]
fn requests_of_a_distant_hub_are_audited_once_in_a_handover() {
    let network = Network::new();
    let (hub, cluster) = start_below_hub(&network, &json!({}));
    let mut auditor = cluster.caller(cluster.await_current("S"));
    auditor.client.subscribe("$JS.EVENT.ADVISORY.API", "1");
    auditor.client.fence();
    network.set([Flow::Distant; 2]);
    let mut requester = hub.requester();
    let send = move |text: &str| {
        requester.send(format!("PUB $JS.API.CONSUMER.INFO.S.{text} answer.{text} 0\r\n\r\n"));
        requester.expect_nothing();
    };
    let count = send_numbers_during(send, || _ = step_down(&cluster, &json!({})));
    let mut missing = BTreeSet::from_iter(texts(1..=count));
    while !missing.is_empty() {
        let audit: Value = serde_json::from_str(auditor.client.next_msg().text()).expect("a document");
        let number = audit["subject"].as_str().and_then(|it| it.strip_prefix("$JS.API.CONSUMER.INFO.S."));
        assert!(number.is_none_or(|number| missing.remove(number)), "{audit}");
    }
}

#[test]
fn what_is_imported_arrives_while_a_stream_gets_replicas_and_other_leaders() {
    skip_on_peer("it drops some");
    let mut cluster = Cluster::start_with(&[2, 1, 2], |_, it| {
        let sharing = "B { users: [{user: B, password: x}], exports: [{stream: S}] }
            A { imports: [{stream: {account: B, subject: S}}],";
        it.top = it.top.replace("A {", sharing);
    });
    create(&mut cluster.caller(0), "S", &json!({"num_replicas": 1}));
    let exporter = cluster[0].user("B");
    assert_all_arrive(&mut cluster, publishing(exporter), |cluster| {
        let mut caller = cluster.caller(0);
        caller.expect("STREAM.UPDATE.S", &config("S", &json!({})));
        wait_until("it has them", ELECTION, || info(&mut caller, "S")["cluster"]["desired"].is_null());
        change_leaders(cluster);
    });
}

#[test]
fn a_python_client_notices_neither() {
    let mut cluster = start("");
    run_case_with(&mut python_script("jetstream.py", "handovers", &cluster[0].url()), |_| change_leaders(&mut cluster));
}

#[test]
fn a_node_client_notices_neither() {
    let mut cluster = start("");
    run_case_with(&mut node_script("jetstream.mjs", "handovers", &cluster[0].url()), |_| change_leaders(&mut cluster));
}
