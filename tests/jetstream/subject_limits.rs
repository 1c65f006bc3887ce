//! A limit per subject holds at each acknowledgement, however high it is: the message that was replaced cannot be read any more.

use serde_json::json;

use crate::jetstream::worker::Worker;
use crate::support::js_api::error_of;

#[test]
fn a_high_limit_holds_at_each_acknowledgement() {
    const SUBJECTS: u64 = 30;
    const LIMIT: u64 = 100;
    let mut worker = Worker::start(1, "limits");
    worker.api.create_stream("K", &json!({"subjects": ["k.*"], "max_msgs_per_subject": LIMIT}));
    worker.api.store("k.old", 1);
    worker.across_restarts(|worker| {
        let mut client = worker.server.requester();
        client.send(String::from_iter(
            (0..3 * LIMIT * SUBJECTS).map(|nth| format!("PUB k.{} 0\r\n\r\n", nth % SUBJECTS)),
        ));
        client.fence();
        for subject in 0..SUBJECTS {
            let replaced = worker.api.ask(&format!("k.{subject}"), "")["seq"].as_u64().unwrap() - LIMIT * SUBJECTS;
            let get = |seq| error_of(&worker.api.request("STREAM.MSG.GET.K", &json!({"seq": seq})));
            assert_eq!([replaced, replaced + 1].map(get), [10037, 0]);
        }
        assert_eq!(worker.api.messages("K"), LIMIT * SUBJECTS + 1);
    });
}
