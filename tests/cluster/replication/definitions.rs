//! Durable consumers outlast a restart, also where their streams or their positions are in memory.

use std::time::Duration;

use futures_util::StreamExt as _;
use serde_json::{Value, json};

use super::relocation::{await_servers, update};
use super::{consume, contents, create, create_consumer, fetch, fill, info};
use crate::support::cluster::{Caller, Cluster, ELECTION};
use crate::support::js_api::{JsApi, error_of};
use crate::support::{skip_on_peer, wait_until};

fn define(caller: &mut Caller, stream: &str, name: &str, mut config: Value) -> Value {
    (config["durable_name"], config["ack_policy"]) = (name.into(), "explicit".into());
    caller.expect(&format!("CONSUMER.CREATE.{stream}.{name}"), &json!({"stream_name": stream, "config": config}))
}

fn restart_all(cluster: &mut Cluster) {
    (0..3).for_each(|server| cluster.kill(server));
    (0..3).for_each(|server| cluster.restart(server));
    cluster.await_healthy();
}

#[test]
fn a_stream_in_memory_comes_back_with_its_consumers_as_they_were_last() {
    let mut cluster = Cluster::start(&[2, 1, 1]);
    let (mut caller, streams) = (cluster.caller(0), [("ONE", 1), ("THREE", 3), ("GROWN", 1)]);
    for (stream, replicas) in streams {
        create(&mut caller, stream, &json!({"storage": "memory", "retention": "interest", "num_replicas": replicas}));
        for name in ["changed", "deleted", "paused"] {
            create_consumer(&mut caller, stream, name);
        }
        fill(&mut caller, stream, 1..=2);
    }
    update(&mut caller, "GROWN", &json!({"storage": "memory", "retention": "interest"}));
    await_servers(&mut caller, "GROWN", 3);
    for (stream, _) in streams {
        define(&mut caller, stream, "changed", json!({"description": "new"}));
        caller.expect(&format!("CONSUMER.PAUSE.{stream}.paused"), &json!({"pause_until": "2200-01-01T00:00:00Z"}));
        caller.expect(&format!("CONSUMER.DELETE.{stream}.deleted"), &Value::Null);
    }

    for _ in 0..2 {
        restart_all(&mut cluster);
        let mut caller = cluster.caller(1);
        for (stream, _) in streams {
            fill(&mut caller, stream, 1..=1);
            let list = caller.expect(&format!("CONSUMER.LIST.{stream}"), &Value::Null);
            let [changed, paused] = &list["consumers"].as_array().expect("a list")[..] else { panic!("{list}") };
            assert_eq!((&changed["config"]["description"], &paused["paused"]), (&json!("new"), &json!(true)));
            assert_eq!(consume(&mut caller, stream, "changed"), "1");
        }
    }
}

#[test]
fn definitions_come_back_page_by_page_and_end_with_their_stream() {
    let mut cluster = Cluster::start(&[1, 1, 1]);
    let mut caller = cluster.caller(0);
    for stream in ["MANY", "AGAIN"] {
        create(&mut caller, stream, &json!({"storage": "memory"}));
    }
    for number in 0..40 {
        define(&mut caller, "MANY", &format!("c{number}"), json!({"metadata": {"text": "x".repeat(20_000)}}));
    }
    create_consumer(&mut caller, "AGAIN", "former");
    caller.expect("STREAM.DELETE.AGAIN", &Value::Null);
    create(&mut caller, "AGAIN", &json!({"storage": "memory"}));
    restart_all(&mut cluster);
    let total = |stream| cluster.caller(2).expect(&format!("CONSUMER.NAMES.{stream}"), &Value::Null)["total"].take();
    assert_eq!([total("MANY"), total("AGAIN")], [40, 0]);
}

#[test]
fn without_a_meta_leader_a_change_is_not_confirmed_and_messages_go_on() {
    skip_on_peer("it refuses the change");
    let mut cluster = Cluster::start(&[1, 1, 1]);
    create(&mut cluster.caller(0), "S", &json!({"storage": "memory", "num_replicas": 1}));
    create_consumer(&mut cluster.caller(0), "S", "OLD");
    let holder = await_servers(&mut cluster.caller(0), "S", 1)[0];
    let (mut caller, others) = (cluster.caller(holder), cluster.others(holder));
    others.iter().for_each(|server| cluster.kill(*server));
    let body = json!({"stream_name": "S", "config": {"durable_name": "C", "ack_policy": "explicit"}}).to_string();
    // Nor does a repetition or a look confirm it.
    let mut client = cluster[holder].requester();
    client.subscribe("_JS", "js");
    let asked = [("CREATE.S.C", &*body), ("INFO.S.C", ""), ("DELETE.S.OLD", ""), ("DELETE.S.OLD", "")];
    for (subject, body) in asked {
        client.send(format!("PUB $JS.API.CONSUMER.{subject} _JS {}\r\n{body}\r\n", body.len()));
    }
    let answers = asked.map(|_| error_of(&serde_json::from_slice(&client.next_msg().payload).expect("JSON")));
    assert_eq!(answers, [10008; 4]);
    fill(&mut caller, "S", 1..=1);

    others.iter().for_each(|server| cluster.restart(*server));
    wait_until("the creation is confirmed", ELECTION, || {
        caller.attempt("$JS.API.CONSUMER.CREATE.S.C", &[], &body, ELECTION).is_some_and(|it| it["error"].is_null())
    });
    cluster.restart(holder);
    cluster.await_healthy();
    cluster.caller(holder).expect("CONSUMER.INFO.S.C", &Value::Null);
}

#[test]
fn consumers_from_a_backup_outlast_a_restart() {
    let mut cluster = Cluster::start(&[1, 1, 1]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({"storage": "memory"}));
    fill(&mut caller, "S", 1..=2);
    define(&mut caller, "S", "C", json!({"deliver_policy": "by_start_sequence", "opt_start_seq": 2}));
    let mut api = JsApi::new(cluster[0].requester());
    let (request, chunks) = api.backup("S");
    api.expect("STREAM.DELETE.S", &Value::Null);
    api.restore("S", &request, &chunks);
    restart_all(&mut cluster);
    let mut caller = cluster.caller(0);
    fill(&mut caller, "S", 1..=2);
    assert_eq!(consume(&mut caller, "S", "C"), "2");
}

#[test]
fn an_interest_stream_keeps_messages_for_a_source_that_is_away_during_its_restart() {
    skip_on_peer("it takes the new messages for those that it has");
    let mut cluster = Cluster::start_with(&[1, 1, 1], |number, it| it.top += &format!("\nserver_tags: [t{number}]"));
    let (mut caller, on) = (cluster.caller(2), |tag: &str| json!({"tags": [tag]}));
    let origin = json!({"storage": "memory", "retention": "interest", "num_replicas": 1, "placement": on("t0")});
    create(&mut caller, "ORIGIN", &origin);
    create(&mut caller, "COPY", &json!({"sources": [{"name": "ORIGIN"}], "num_replicas": 1, "placement": on("t1")}));
    wait_until("the source has a consumer", ELECTION, || info(&mut caller, "ORIGIN")["state"]["consumer_count"] == 1);
    let name = caller.expect("CONSUMER.NAMES.ORIGIN", &Value::Null)["consumers"][0].take();
    fill(&mut caller, "ORIGIN", 1..=2);
    wait_until("they are copied", ELECTION, || info(&mut caller, "COPY")["state"]["messages"] == 2);
    // Definitions are written in order.
    create_consumer(&mut caller, "ORIGIN", "later");
    caller.expect("CONSUMER.DELETE.ORIGIN.later", &Value::Null);

    cluster.kill(1);
    cluster.restart(0);
    wait_until("it is back", ELECTION, || error_of(&caller.request("STREAM.INFO.ORIGIN", &Value::Null)) == 0);
    assert_eq!(caller.expect("CONSUMER.NAMES.ORIGIN", &Value::Null)["consumers"], json!([name]));
    ["a", "b", "c"].into_iter().for_each(|text| _ = caller.store("ORIGIN", text));
    cluster.restart(1);
    wait_until("all are copied", ELECTION, || {
        caller.request("STREAM.INFO.COPY", &Value::Null)["state"]["messages"] == 5
    });
}

#[test]
fn an_account_has_a_share_of_the_smallest_memory_for_definitions() {
    skip_on_peer("it has no such limit");
    let cluster = Cluster::start_with(&[1, 1, 1], |number, it| {
        it.top += if number == 1 { "\nleat { memory_limit: 128MB }" } else { "" };
    });
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({"storage": "memory", "num_replicas": 1}));
    create(&mut caller, "AGAIN", &json!({"storage": "memory", "num_replicas": 1}));
    define(&mut caller, "AGAIN", "c", json!({"metadata": {"text": "x".repeat(100_000)}}));
    let mut api = JsApi::new(cluster[0].requester());
    let (request, chunks) = api.backup("AGAIN");
    api.expect("STREAM.DELETE.AGAIN", &Value::Null);
    let mut attempt = |number: usize| {
        let config = json!({"durable_name": format!("c{number}"), "metadata": {"text": "x".repeat(100_000)}});
        error_of(
            &caller.request(&format!("CONSUMER.CREATE.S.c{number}"), &json!({"stream_name": "S", "config": config})),
        )
    };
    let refused = (0..60).find(|number| attempt(*number) == 10023).expect("4 MiB do not take all");
    assert!(refused >= 40, "{refused}");
    let answer = api.try_restore("AGAIN", &request, &chunks);
    assert!(answer["error"]["description"].as_str().is_some_and(|why| why.contains("its consumers")), "{answer}");
    let interest = json!({"name": "S", "storage": "memory", "num_replicas": 1, "retention": "interest"});
    assert_eq!(error_of(&cluster.caller(0).request("STREAM.UPDATE.S", &interest)), 10023, "copies would need room");
    (0..10).for_each(|number| _ = cluster.caller(0).expect(&format!("CONSUMER.DELETE.S.c{number}"), &Value::Null));
    wait_until("there is room again", ELECTION, || attempt(refused) == 0);
}

#[test]
fn the_streams_of_an_account_have_one_share_while_nothing_can_be_written() {
    skip_on_peer("it has no such limit");
    let mut cluster = Cluster::start_with(&[2, 1, 1], |number, it| {
        it.top += &format!("\nserver_tags: [t{number}]\nleat {{ memory_limit: 128MB }}");
    });
    let config = json!({"storage": "memory", "num_replicas": 1, "placement": {"tags": ["t0"]}});
    (0..4).for_each(|stream| _ = create(&mut cluster.caller(0), &format!("S{stream}"), &config));
    [1, 2].into_iter().for_each(|server| cluster.kill(server));
    let mut client = cluster[0].requester();
    client.subscribe("_JS", "js");
    for number in 0..60 {
        let config = json!({"durable_name": format!("c{number}"), "metadata": {"text": "x".repeat(100_000)}});
        let body = json!({"stream_name": format!("S{}", number % 4), "config": config}).to_string();
        client.send(format!("PUB $JS.API.CONSUMER.CREATE.S{}.c{number} _JS {}\r\n{body}\r\n", number % 4, body.len()));
    }
    let answers = (0..60).map(|_| error_of(&serde_json::from_slice(&client.next_msg().payload).expect("JSON")));
    let refused = answers.filter(|error| *error == 10023).count();
    assert!((15..=20).contains(&refused), "4 MiB take 41 of 60, and {refused} are refused");
}

#[test]
fn a_consumer_may_become_durable_and_cease_to_be() {
    skip_on_peer("it keeps the kind of a consumer");
    let mut cluster = Cluster::start(&[1, 1, 1]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({"storage": "memory", "num_replicas": 1}));
    for (name, durable_names) in [("rises", ["", "rises"]), ("falls", ["falls", ""])] {
        for durable_name in durable_names {
            let config = json!({"name": name, "durable_name": durable_name, "mem_storage": true,
                "inactive_threshold": 3_600_000_000_000_u64});
            caller.expect(&format!("CONSUMER.CREATE.S.{name}"), &json!({"stream_name": "S", "config": config}));
        }
    }
    restart_all(&mut cluster);
    assert_eq!(cluster.caller(0).expect("CONSUMER.NAMES.S", &Value::Null)["consumers"], json!(["rises"]));
}

#[test]
#[tokio::main(worker_threads = 1)]
async fn workers_that_were_set_up_once_go_on() {
    let mut cluster = Cluster::start(&[1, 1, 1]);
    let mut caller = cluster.caller(0);
    for (stream, storage) in [("FILE", "file"), ("MEMORY", "memory")] {
        create(&mut caller, stream, &json!({"storage": storage, "retention": "interest", "num_replicas": 1}));
        define(&mut caller, stream, "worker", json!({"mem_storage": true}));
    }
    restart_all(&mut cluster);

    let client = async_nats::connect(cluster[0].url()).await.expect("it connects");
    let context = async_nats::jetstream::new(client);
    for stream in ["FILE", "MEMORY"] {
        fill(&mut cluster.caller(0), stream, 1..=1);
        let worker: async_nats::jetstream::consumer::PullConsumer =
            context.get_consumer_from_stream("worker", stream).await.expect("it is there");
        let batch = worker.batch().max_messages(1).expires(Duration::from_secs(30)).messages().await;
        let job = batch.expect("it is asked").next().await.expect("a job").expect("no error");
        assert_eq!(job.payload, "1");
    }
}

#[test]
fn an_acknowledgement_from_before_a_restart_finishes_no_later_job() {
    skip_on_peer("it goes by the number alone");
    let mut cluster = Cluster::start(&[1, 1, 1]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({"storage": "memory", "retention": "workqueue"}));
    create_consumer(&mut caller, "S", "C");
    let take_two = |caller: &mut Caller| {
        fill(caller, "S", 1..=2);
        [(); 2].map(|()| fetch(caller, "S", "C").reply.expect("a delivery has a reply subject"))
    };
    let former = take_two(&mut caller);
    restart_all(&mut cluster);
    let mut caller = cluster.caller(cluster.await_leader("S"));
    let [_, second] = take_two(&mut caller);
    // The later ones of these take a shorter way.
    [&former[0], &former[0], &second].iter().for_each(|ack| caller.client.send(format!("PUB {ack} 0\r\n\r\n")));
    caller.reply_to(&second, &[], "+ACK", ELECTION).expect("it is confirmed");
    assert_eq!(caller.expect("CONSUMER.INFO.S.C", &Value::Null)["num_ack_pending"], 1);
    assert_eq!(info(&mut caller, "S")["state"]["first_seq"], 1);
}

#[test]
fn a_queue_in_memory_that_gets_replicas_copies_no_job_again() {
    let cluster = Cluster::start(&[1, 1, 1]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "ORIGIN", &json!({}));
    let config = |replicas: u64| {
        json!({"storage": "memory", "retention": "workqueue", "sources": [{"name": "ORIGIN"}],
        "num_replicas": replicas})
    };
    create(&mut caller, "Q", &config(1));
    create_consumer(&mut caller, "Q", "C");
    caller.insist("ORIGIN", &[], "done");
    assert_eq!(consume(&mut caller, "Q", "C"), "done");
    update(&mut caller, "Q", &config(3));
    await_servers(&mut caller, "Q", 3);
    caller.insist("ORIGIN", &[], "next");
    assert_eq!(consume(&mut caller, "Q", "C"), "next");
}

#[test]
fn mirrors_of_and_in_memory_neither_lose_nor_repeat_after_a_restart() {
    skip_on_peer("its mirror passes over the new messages");
    let mut cluster = Cluster::start(&[1, 1, 1]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "FILE", &json!({}));
    create(&mut caller, "CACHE", &json!({"storage": "memory", "subjects": null, "mirror": {"name": "FILE"}}));
    create(&mut caller, "END", &json!({"sources": [{"name": "CACHE"}]}));
    create(&mut caller, "MEMORY", &json!({"storage": "memory"}));
    create(&mut caller, "LINK", &json!({"storage": "memory", "subjects": null, "mirror": {"name": "MEMORY"}}));
    create(&mut caller, "KEPT", &json!({"sources": [{"name": "LINK"}]}));
    create(&mut caller, "HELD", &json!({"storage": "memory", "retention": "interest"}));
    define(&mut caller, "HELD", "earlier", json!({}));
    ["HELD", "FILE", "MEMORY"].into_iter().for_each(|origin| _ = caller.insist(origin, &[], "old"));
    create(&mut caller, "MIRROR", &json!({"subjects": null, "mirror": {"name": "HELD"}}));
    for copy in ["END", "KEPT", "MIRROR"] {
        wait_until("it is copied", ELECTION, || contents(&mut caller, copy) == ["old"]);
    }
    caller.expect("CONSUMER.DELETE.HELD.earlier", &Value::Null);
    // The meta group gets the origin of the mirror before this consumer.
    define(&mut caller, "LINK", "later", json!({}));

    restart_all(&mut cluster);
    let mut caller = cluster.caller(0);
    wait_until("the mirror says why it stops", ELECTION, || {
        info(&mut caller, "MIRROR")["mirror"]["error"].to_string().contains("has begun again")
    });
    ["HELD", "FILE", "MEMORY"].into_iter().for_each(|origin| _ = caller.store(origin, "new"));
    for copy in ["END", "KEPT"] {
        wait_until("each is copied once", ELECTION, || contents(&mut caller, copy) == ["old", "new"]);
    }
    assert_eq!(contents(&mut caller, "HELD"), ["new"]);
}
