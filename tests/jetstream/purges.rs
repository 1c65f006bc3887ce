//! A purge ends at the last message that the stream had when it was asked for.

use serde_json::json;

use crate::worker::{Worker, request};

/// The messages of the filter have to be searched for, and another one is stored meanwhile.
#[test]
fn a_filtered_purge_beyond_the_end_spares_what_comes_after_it() {
    let Worker { api, .. } = &mut Worker::start(1, "limits");
    api.store("s.a", 3);
    api.store("s.b", 1);
    let purge = json!({"filter": "s.a", "seq": 1000}).to_string();
    api.0.send(request("$JS.API.STREAM.PURGE.S", &purge) + "PUB s.a 0\r\n\r\n");
    let answer = api.0.next_msg();
    assert!(answer.text().contains(r#""purged":3"#), "{}", answer.text());
    assert_eq!(api.expect("STREAM.MSG.GET.S", &json!({"next_by_subj": "s.a"}))["message"]["seq"], 5);
}
