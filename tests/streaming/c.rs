//! Promises kept towards the streaming client for C, the `stan` part of `nats.c`. The cases are in
//! `tests/c/streaming.c`.

use crate::streaming::stan::{streaming, streaming_on_files};
use crate::support::c_programs::c_script;
use crate::support::scripts::run_case;
use crate::support::{ServerBuilder, shard_suite};

shard_suite!(three_shards = 3 => {
    a_client_connects_and_its_id_is_its_own,
    asynchronous_publishes_are_acknowledged,
    messages_are_acknowledged_by_hand,
    a_durable_resumes_after_its_client_has_closed,
    a_durable_group_shares_and_resumes,
    a_client_survives_a_kill_of_the_server,
    a_forgotten_client_learns_it,
});

/// A second client under the id, a wrong id and a wrong cluster id are refused; after a close the id is free.
fn a_client_connects_and_its_id_is_its_own(shards: usize) {
    run("connect", streaming(shards));
}

/// Ten thousand on each of six channels.
fn asynchronous_publishes_are_acknowledged(shards: usize) {
    run("publish_async", streaming_on_files(shards));
}

/// Three under way, one more for an acknowledgement, and the rest comes again.
fn messages_are_acknowledged_by_hand(shards: usize) {
    run("manual_acks", streaming(shards));
}

/// It begins with what is not acknowledged, and anew after unsubscribing; it is online once.
fn a_durable_resumes_after_its_client_has_closed(shards: usize) {
    run("durable", streaming(shards));
}

/// Two members share, the first takes over what the second leaves, and a third goes on where the first has closed.
fn a_durable_group_shares_and_resumes(shards: usize) {
    run("queue", streaming_on_files(shards));
}

/// The client reconnects to a server that was killed and started, and notices nothing else.
fn a_client_survives_a_kill_of_the_server(shards: usize) {
    run("restart", streaming_on_files(shards));
}

/// Without files, it is told that it is not registered any more.
fn a_forgotten_client_learns_it(shards: usize) {
    run("forgotten", streaming(shards));
}

fn run(case: &str, settings: ServerBuilder) {
    let mut server = settings.start();
    run_case(&mut c_script("streaming", case, &server.url()), &mut server);
}
