//! A get of the last messages of many subjects returns each once, however many filters match it.

use serde_json::json;

use crate::jetstream::worker::{request, status};
use crate::support::Server;
use crate::support::js_api::JsApi;

#[test]
fn overlapping_and_countless_filters_find_each_subject_once() {
    let server = Server::builder().args(&["-js", "-sd", "store"]).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("S", &json!({"subjects": ["s.>"], "storage": "memory", "allow_direct": true}));
    for (prefix, count) in [("a", 600), ("b", 100), ("other", 10_000)] {
        api.0.send((0..count).map(|key| format!("PUB s.{prefix}.{key} 0\r\n\r\n")).collect::<Vec<_>>().concat());
    }
    api.store("s.last", 1);
    for unmatched in [0, 50_000] {
        let mut filters = ["s.a.*", "s.a.>", "s.b.*", "s.last"].map(str::to_owned).to_vec();
        filters.extend((0..unmatched).map(|number| format!("*.*.x{number}")));
        let body = json!({"multi_last": filters}).to_string();
        api.0.send(format!("PUB $JS.API.DIRECT.GET.S _JS {}\r\n{body}\r\n", body.len()));
        let headers = std::iter::repeat_with(|| api.0.next_msg().headers.expect("direct answers have headers"));
        assert_eq!(headers.take_while(|headers| headers.starts_with(b"NATS/1.0\r\n")).count(), 701);
    }
}

/// Before `up_to_seq` the stored subject `s.*` is searched for like a filter, and finds the message of `s.a`.
#[test]
fn a_stored_wildcard_brings_no_message_twice() {
    let server = Server::builder().args(&["-js", "-sd", "store"]).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("S", &json!({"subjects": ["s.>"], "allow_direct": true}));
    api.store("s.a", 1);
    api.store("s.*", 1);
    api.0.send(request("$JS.API.DIRECT.GET.S", r#"{"multi_last":["s.>"],"up_to_seq":1}"#));
    assert_eq!(api.0.next_msgs(2).iter().map(status).collect::<Vec<_>>(), ["", "204 EOB"]);
}
