//! A schedule is stored, fired and ended together with its note, and costs the same however many others wait.

use serde_json::{Value, json};

use crate::jetstream::worker::Worker;
use crate::support::js_api::error_of;
use crate::support::{TIMEOUT, shard_suite, wait_until};

shard_suite!(one_shard = 1, two_shards = 2 => {
    a_refusal_or_duplicate_moves_no_schedule, a_message_ends_a_schedule_only_if_it_is_stored
});

const PAST: &str = "Nats-Schedule: @at 2001-01-01T00:00:00Z";
const FAR: &str = "Nats-Schedule: @at 2200-01-01T00:00:00Z";

fn start(shards: usize) -> Worker {
    let mut worker = Worker::start(shards, "limits");
    worker
        .api
        .create_stream("A", &json!({"subjects": ["a.>"], "allow_msg_schedules": true, "allow_rollup_hdrs": true}));
    worker
}

fn subjects(worker: &mut Worker) -> Value {
    worker.api.expect("STREAM.INFO.A", &json!({"subjects_filter": ">"}))["state"]["subjects"].take()
}

fn a_refusal_or_duplicate_moves_no_schedule(shards: usize) {
    let mut worker = start(shards);
    let (target, id) = ("Nats-Schedule-Target: a.never", "Nats-Msg-Id: 1");
    worker.api.ask_with("a.late", &[FAR, target, id], "");
    assert_eq!(worker.api.ask_with("a.late", &[PAST, target, id], "")["duplicate"], true);
    let guard = "Nats-Expected-Last-Subject-Sequence: 0";
    assert_eq!(error_of(&worker.api.ask_with("a.late", &[PAST, target, guard], "")), 10071);

    let (target, id) = ("Nats-Schedule-Target: a.fired", "Nats-Msg-Id: 2");
    worker.api.ask_with("a.soon", &["Nats-Schedule: @every 1s", target, id, "Nats-Schedule-Rollup: sub"], "");
    assert_eq!(worker.api.ask_with("a.soon", &[FAR, target, id], "")["duplicate"], true);
    worker.across_restarts(|worker| {
        let before = worker.api.stream_state("A")["last_seq"].take();
        wait_until("a schedule fires", TIMEOUT, || worker.api.stream_state("A")["last_seq"] != before);
        assert_eq!(subjects(worker), json!({"a.late": 1, "a.soon": 1, "a.fired": 1}));
    });
}

fn a_message_ends_a_schedule_only_if_it_is_stored(shards: usize) {
    let mut worker = start(shards);
    worker.api.ask_with("a.plan", &[FAR, "Nats-Schedule-Target: a.fired"], "");
    let ends = ["Nats-Scheduler: a.plan", "Nats-Schedule-Next: purge"];
    let refused = worker.api.ask_with("a.end", &[ends[0], ends[1], "Nats-Expected-Last-Sequence: 7"], "");
    assert_eq!(error_of(&refused), 10071);
    assert_eq!(subjects(&mut worker), json!({"a.plan": 1}));
    worker.api.ask_with("a.end", &ends, "");
    worker.restart(libc::SIGKILL);
    assert_eq!(subjects(&mut worker), json!({"a.end": 1}));
}

#[test]
fn schedules_that_are_due_together_fire_once_each() {
    let mut worker = start(1);
    for number in 0..3000 {
        worker.api.send_with(&format!("a.{number}"), "", &[PAST, "Nats-Schedule-Target: a.fired"], "");
    }
    wait_until("half have fired", TIMEOUT, || worker.api.stream_state("A")["last_seq"].as_u64() > Some(4500));
    worker.api.store("a.fence", 1);
    worker.restart(libc::SIGKILL);
    wait_until("all have fired", TIMEOUT, || worker.api.stream_state("A")["last_seq"] == 6001);
    assert_eq!(subjects(&mut worker), json!({"a.fired": 3000, "a.fence": 1}));
}

#[test]
fn a_schedule_costs_no_more_when_many_wait() {
    let mut worker = start(1);
    let costs = [0, 1, 2, 3, 4, 5, 6].map(|part| {
        let before = worker.cpu_ticks();
        for number in 0..5000 {
            worker.api.send_with(&format!("a.{part}.{number}"), "", &[FAR, "Nats-Schedule-Target: a.fired"], "");
        }
        worker.api.store("a.fence", 1);
        worker.cpu_ticks() - before
    });
    assert!(costs[6] < 3 * costs[0] + 10, "{costs:?}");
}

#[test]
fn a_schedule_outlasts_what_another_one_publishes_on_its_subject() {
    let mut worker = start(1);
    worker.api.ask_with("a.plan", &["Nats-Schedule: @every 1s", "Nats-Schedule-Target: a.fired"], "");
    worker.api.ask_with("a.other", &[PAST, "Nats-Schedule-Target: a.plan"], "");
    wait_until("the other one fires", TIMEOUT, || subjects(&mut worker)["a.plan"] == 2);
    worker.across_restarts(|worker| {
        let before = subjects(worker)["a.fired"].take();
        wait_until("the schedule fires", TIMEOUT, || subjects(worker)["a.fired"] != before);
    });
}
