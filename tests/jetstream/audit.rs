//! API audit: who listens to `$JS.EVENT.ADVISORY.API` sees each request with its answer, as nats-server tells it.

use serde_json::{Value, json};

use crate::support::js_api::JsApi;
use crate::support::replicated::as_proxied;
use crate::support::{Server, shard_suite};

shard_suite!(one_shard = 1, two_shards = 2 => { requests_are_told_with_their_answers });

/// The next audit, without what is another one each time, which must be there.
fn next(listener: &mut crate::support::Client) -> (String, Value) {
    let message = listener.next_msg();
    assert_eq!(message.subject, "$JS.EVENT.ADVISORY.API");
    let mut audit: Value = serde_json::from_str(message.text()).expect("JSON");
    assert_eq!(audit["type"], "io.nats.jetstream.advisory.v1.api_audit");
    let client = audit["client"].as_object_mut().expect("a client");
    for member in ["start", "rtt", "id", "cluster"] {
        client.remove(member);
    }
    assert_eq!(client.remove("server"), Some(audit["server"].clone()));
    let client = audit["client"].take();
    let expected = json!({
        "host": "127.0.0.1", "acc": "$G", "name": "asker", "lang": "rust", "ver": "1", "kind": "Client",
        "client_type": "nats",
    });
    // Another server of a cluster names the route.
    assert!(client == expected || audit["server"] != "n0", "{client}");
    assert!(audit["id"].is_string() && audit["timestamp"].is_string());
    let text = |member: &str| audit[member].as_str().unwrap_or_default().to_owned();
    let answer = serde_json::from_slice(&as_proxied(&text("response"))).expect("an answer");
    (format!("{} {}", text("subject"), text("request")), answer)
}

fn requests_are_told_with_their_answers(shards: usize) {
    let server = Server::builder().shards(shards).args(&["-js", "-sd", "store", "-n", "n0"]).start();
    let mut client = server.client();
    client.send("CONNECT {\"verbose\":false,\"name\":\"asker\",\"lang\":\"rust\",\"version\":\"1\"}\r\n");
    let mut api = JsApi::new(client);
    for name in ["A", "B", "C", "D"] {
        api.create_stream(name, &json!({}));
    }
    let mut listener = server.client();
    listener.subscribe("$JS.EVENT.ADVISORY.API", "1");
    // Whoever comes later knows of it.
    listener.fence();
    for name in ["A", "B", "C", "D"] {
        api.store(name, 1);
        let info = api.request(&format!("STREAM.INFO.{name}"), &Value::Null);
        assert_eq!(next(&mut listener), (format!("$JS.API.STREAM.INFO.{name} "), info));
        // Messages that are found are not told of, others are.
        api.expect(&format!("STREAM.MSG.GET.{name}"), &json!({ "seq": 1 }));
        let answer = api.request(&format!("STREAM.MSG.GET.{name}"), &json!({ "seq": 9 }));
        assert_eq!(next(&mut listener), (format!("$JS.API.STREAM.MSG.GET.{name} {{\"seq\":9}}"), answer));
        let answer = api.ask(&format!("$JS.API.STREAM.PURGE.{name}"), "");
        assert_eq!(next(&mut listener), (format!("$JS.API.STREAM.PURGE.{name} "), answer));
    }
    let answer = api.ask("$JS.API.STREAM.CREATE.A", "bad");
    assert_eq!(next(&mut listener), ("$JS.API.STREAM.CREATE.A bad".to_owned(), answer));
    // One that wants no answer has one here.
    api.0.send("PUB $JS.API.STREAM.NAMES 0\r\n\r\n");
    assert_eq!(next(&mut listener).1["streams"], json!(["A", "B", "C", "D"]));
    listener.send("UNSUB 1\r\n");
    listener.fence();
    api.request("STREAM.NAMES", &Value::Null);
    listener.expect_nothing();
}
