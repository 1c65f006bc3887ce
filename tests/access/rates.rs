//! Rate limits slow a client down, and drop nothing.

use crate::support::config::Config;
use crate::support::{TIMEOUT, skip_on_peer, wait_until};

fn text(rates: &str) -> String {
    let users = "authorization { users: [{user: slow, password: x}, {user: other, password: x}] }";
    format!("{users}, leat {{ rates: [{rates}] }}")
}

#[tokio::main(worker_threads = 1)]
async fn publish(url: String, count: usize) -> Result<(), async_nats::Error> {
    let client = async_nats::ConnectOptions::with_user_and_password("slow".into(), "x".into()).connect(url).await?;
    for number in 0..count {
        client.publish("numbers", number.to_string().into()).await?;
    }
    Ok(client.flush().await?)
}

#[test]
fn a_limited_client_waits_until_a_reload_lets_all_through() -> Result<(), async_nats::Error> {
    skip_on_peer("it has no rate limits");
    let config = Config::new(&text("{user: slow, messages: 1}, {user: nobody, bytes: 1KB}"));
    let server = config.server().shards(2).monitor().start();
    server.await_stderr("The rate for user \"nobody\" of account \"*\" has no effect");
    let mut reader = server.user("other");
    reader.subscribe("numbers", "1");
    reader.fence();
    publish(server.url(), 1000)?;
    let waits = || server.get("/metrics").body.contains("leat_account_rate_wait_seconds_total{account=\"$G\"}");
    wait_until("the metrics show it", TIMEOUT, waits);
    let mut got = reader.messages_to_fence();
    assert!(got.len() < 500);

    assert!(config.reload(&server, &text("")).contains("Reloaded: rates"));
    got.extend(reader.next_msgs(1000 - got.len()));
    assert!(got.iter().map(|message| message.text().parse()).eq((0..1000).map(Ok)));
    Ok(())
}

#[test]
fn wrong_rates_are_refused_with_the_cause() {
    skip_on_peer("it has no rate limits");
    let cases = [
        ("{messages: 0}", "at least 1"),
        ("{msgs: 1}", "unknown field"),
        ("{}, {}", "two entries"),
        ("1", "array of maps"),
    ];
    for (rates, cause) in cases {
        let said = Config::new(&text(rates)).test().stderr;
        assert!(said.contains(cause), "{said}");
    }
}

#[test]
fn denied_messages_use_up_no_bytes_of_the_account() {
    skip_on_peer("it has no rate limits");
    [r#"publish: {deny: ">"}"#, "allow_responses: true"].into_iter().for_each(publish_beside_a_denied_user);
}

fn publish_beside_a_denied_user(permissions: &str) {
    let denied = format!("user: slow, permissions: {{{permissions}}},");
    let config = Config::new(&text("{bytes: 1KB}").replace("user: slow,", &denied));
    let server = config.server().shards(1).start();
    let mut denied = server.user("slow");
    denied.send(format!("PUB $NRG.a 500000\r\n{}\r\nPUB a 500000\r\n", "x".repeat(500_000)));
    server.await_stderr("Publish Violation");
    let mut other = server.user("other");
    other.subscribe("a", "1");
    other.publish("a", "mine");
    assert_eq!(other.next_msg().text(), "mine");
}
