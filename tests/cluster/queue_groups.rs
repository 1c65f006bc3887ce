//! Which servers of a cluster get the messages of a queue group.

use serde_json::json;

use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{Client, PATIENCE, free_port, skip_on_peer, wait_until};

const JOBS: usize = 800;

/// How many publishes, and how many deliveries of a push consumer, go to the one member of four that is on their server.
fn shares_at_home(more: &str, far_more: &str) -> [usize; 2] {
    let port = free_port();
    let near = Config::new(&format!(
        "server_name: near, jetstream {{ store_dir: data }}, cluster {{ name: c, listen: \"127.0.0.1:{port}\" }}, {more}"
    ));
    let far = Config::new(&format!(
        "cluster {{ name: c, listen: \"127.0.0.1:-1\", routes: [\"nats://127.0.0.1:{port}\"] }}, {far_more}"
    ));
    let (near, far) = (near.server().shards(2).start(), far.server().shards(2).start());
    let (mut api, mut workers) = (JsApi::new(near.requester()), [near.requester(), far.requester()]);
    workers[0].send("SUB work.a q 1\r\n");
    workers[0].fence();
    workers[1].send("SUB work.* q 1\r\nSUB work.* q 2\r\nSUB work.* q 3\r\nSUB known 4\r\n");
    wait_until("the members are known", PATIENCE, || {
        api.0.publish("known", "");
        !workers[1].messages_to_fence().is_empty()
    });
    let mut share = || {
        let jobs = |worker: &mut Client| worker.messages_to_fence().iter().filter(|it| it.text() == "job").count();
        let mut counts = [0, 0];
        wait_until("each job has come once", PATIENCE, || {
            counts.iter_mut().zip(&mut workers).for_each(|(count, worker)| *count += jobs(worker));
            counts[0] + counts[1] == JOBS
        });
        counts[0]
    };
    api.create_stream("S", &json!({}));
    for subject in ["work.a", "S"].repeat(JOBS) {
        api.0.publish(subject, "job");
    }
    let published = share();
    api.create_consumer("S", "C", &json!({"deliver_subject": "work.a", "deliver_group": "q"}));
    [published, share()]
}

#[test]
fn members_on_all_servers_get_their_share_unless_local_ones_are_preferred() {
    skip_on_peer("it has no such setting");
    let shares = shares_at_home("", "");
    assert!(shares.iter().all(|share| (JOBS / 8..JOBS * 3 / 8).contains(share)), "{shares:?}");
    assert_eq!(shares_at_home("leat { prefer_local_queue_members: true }", ""), [JOBS; 2]);
}

#[test]
fn what_the_members_of_another_server_may_not_have_comes_back() {
    let denied = r#"no_auth_user: u, authorization { users: [{user: u, permissions: {subscribe: {deny: "work.a"}}}] }"#;
    assert_eq!(shares_at_home("", denied), [JOBS; 2]);
}
