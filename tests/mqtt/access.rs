//! Logins, permissions and accounts.

use serde_json::json;

use super::device::{Hello, PUBACK, QOS1, RETAIN};
use super::{start_with, text_of};
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::jwt::World;

const ACCOUNTS: &str = r#"accounts {
  A { jetstream: enabled, users: [
    {user: all, password: x}
    {user: nats, password: x, allowed_connection_types: [STANDARD]}
    {user: listed, password: x, permissions: {publish: ["$MQTT.>", "*.*.x"], subscribe: ["$MQTT.>", "*.*.x"]}}
    {user: few, password: x, permissions: {publish: {deny: "secret.>"}, subscribe: {deny: "secret.>"}}}
  ] }
  B { jetstream: enabled, users: [{user: other, password: x}] }
  SYS { users: [{user: sys, password: x}] }
}
system_account: SYS"#;

#[test]
fn a_password_may_be_a_token_or_a_jwt_and_wrong_ones_are_refused() {
    let (_config, server) = start_with("", ACCOUNTS);
    let code = |server, login| Hello { login, ..Hello::clean("d") }.attempt(server).connack[1];
    let logins = [Some(("all", "x")), Some(("all", "y")), Some(("nats", "x")), Some(("sys", "x")), None];
    assert_eq!(logins.map(|login| code(&server, login)), [0, 5, 5, 5, 5]);
    let (_config, server) = start_with("authorization { token: own }", "authorization { token: general }");
    assert_eq!(["own", "general"].map(|token| code(&server, Some(("anybody", token)))), [0, 5]);
    let operator = World::new();
    let accounts = [(&operator.account, operator.account(&json!({})))];
    let config = Config::new(&operator.text(&accounts, "mqtt { listen: \"127.0.0.1:-1\" }"));
    let (server, jwts) =
        (config.server().start(), [true, false].map(|it| operator.user_jwt(&json!({"bearer_token": it}))));
    assert_eq!(jwts.each_ref().map(|jwt| code(&server, Some(("anybody", jwt)))), [0, 5]);
}

#[test]
fn permissions_hold_for_publishes_queues_retained_messages_and_wills() {
    let (_config, server) = start_with("", ACCOUNTS);
    let (mut owner, mut publisher) =
        (Hello::persistent("s").of("all").connect(&server), Hello::clean("p").of("all").connect(&server));
    owner.subscribe("#", 1);
    owner.disconnect();
    ["secret/a", "open"].into_iter().for_each(|topic| publisher.publish(QOS1 | RETAIN, topic, "x"));
    assert!(!Hello::persistent("s").of("other").connect(&server).is_resumed());
    let mut few = Hello::persistent("s").of("few").v5(&[0x11, 0, 0, 1, 0]).connect(&server);
    assert_eq!(few.receive(), "2 open x");
    assert_eq!(few.subscribe_with("secret/a", 0, b""), 0x87);
    assert_eq!(few.subscribe_with("$share/g/#", 1, b""), 0x87);
    few.subscribe("#", 1);
    assert_eq!(few.receive(), "3 open x");
    for topic in ["secret/b", "$JS/API/STREAM/DELETE/$MQTT", "$MQTT/pub/secret/b", "$SYS/REQ/USER/INFO"] {
        few.send_publish(QOS1, topic, 1, b"", "");
        assert_eq!(few.expect(PUBACK), [0, 1, 0x87], "{topic}");
    }
    let will = Some((&b""[..], "secret/will", "gone"));
    assert_eq!(Hello { will, ..Hello::clean("w").of("few") }.attempt(&server).connack, [0, 5]);
    let mut nats = server.user("few");
    nats.subscribe("$MQTT.*.>", "1");
    nats.fence();
    let mut api = JsApi::new(server.user("all"));
    ["$MQTT.pub.secret.c", "$MQTT.pub.open"].into_iter().for_each(|subject| _ = api.ask(subject, "x"));
    assert_eq!([nats.next_msg().subject, nats.next_msg().subject], ["$MQTT.pub.open", "$MQTT.msgs.open"]);
    nats.publish("$MQTT.pub.secret.b", "x");
    nats.expect("-ERR 'Permissions Violation for Publish to \"$MQTT.pub.secret.b\"'\r\n");
}

#[test]
fn a_copy_needs_the_permission_for_its_original_in_both_directions() {
    let (_config, server) = start_with("", ACCOUNTS);
    let secrets = ["$MQTT.msgs.secret.a", "$MQTT.msgs.$sparkplug.certificates.secret.a"];
    for user in ["few", "listed"] {
        let (mut client, mut other) = (server.user(user), server.user("all"));
        client.subscribe("$MQTT.msgs.>", "1");
        for subject in secrets {
            client.publish(subject, "");
            client.expect(format!("-ERR 'Permissions Violation for Publish to \"{subject}\"'\r\n"));
            other.publish(subject, "");
        }
        other.publish("$MQTT.msgs.open.a.x", "");
        assert_eq!(client.next_msg().subject, "$MQTT.msgs.open.a.x");
        // A leading wildcard of MQTT matches no copy.
        if user == "listed" {
            Hello::persistent("s").of(user).connect(&server).subscribe("$share/g/+/+/x", 1);
        }
    }
}

#[test]
fn a_reload_takes_rights_and_users_away_and_keeps_the_others_connected() {
    let (config, server) = start_with("", ACCOUNTS);
    let [mut all, mut few, mut other] =
        ["all", "few", "other"].map(|user| Hello::persistent(user).of(user).v5(b"").connect(&server));
    few.subscribe("#", 1);
    let changed = ACCOUNTS.replace("user: other", "user: another").replace("secret.>", "closed.>");
    config.reload(&server, &text_of("max_ack_pending: 5", &changed));
    assert_eq!(other.farewell(), Some(0x87));
    ["closed/a", "secret/a"].into_iter().for_each(|topic| all.publish(QOS1, topic, "x"));
    assert_eq!(few.receive(), "2 secret/a x");
    assert_eq!(server.get_json("/varz")["mqtt"]["max_ack_pending"], 5);
}

#[test]
fn a_member_leaves_its_group_when_a_reload_or_its_next_login_denies_it_a_part() {
    let (config, server) = start_with("", ACCOUNTS);
    let [mut all, mut few, mut changed] = [("a", "all"), ("b", "few"), ("c", "all")].map(|(id, user)| {
        let mut member = Hello::persistent(id).of(user).connect(&server);
        member.subscribe("$share/g/jobs/#", 1);
        member
    });
    config.reload(&server, &text_of("", &ACCOUNTS.replace("secret.>", "jobs.x")));
    changed.disconnect();
    changed = Hello::persistent("c").of("few").connect(&server);
    // The store answers these behind the removals.
    [&mut few, &mut changed].into_iter().for_each(|member| member.subscribe("other", 1));
    let mut publisher = Hello::clean("p").of("all").connect(&server);
    (0..6).for_each(|_| publisher.publish(QOS1, "jobs/x", "x"));
    (0..6).for_each(|_| assert_eq!(all.receive(), "2 jobs/x x"));
}

#[test]
fn a_member_that_comes_back_under_a_lower_limit_is_closed_and_stays_in_its_groups() {
    let (config, server) = start_with("", ACCOUNTS);
    let mut member = Hello::persistent("m").of("all").connect(&server);
    ["$share/g/a", "$share/g/b"].into_iter().for_each(|filter| member.subscribe(filter, 1));
    member.disconnect();
    config.reload(&server, &text_of("", &ACCOUNTS.replace("A { ", "A { limits: {max_subs: 1}, ")));
    assert_eq!(Hello::persistent("m").of("all").connect(&server).farewell(), None);
    config.reload(&server, &text_of("", ACCOUNTS));
    Hello::clean("").of("all").connect(&server).publish(QOS1, "b", "x");
    assert_eq!(Hello::persistent("m").of("all").connect(&server).receive(), "2 b x");
}

#[test]
fn clean_sessions_go_on_when_a_reload_takes_jetstream_from_their_account() {
    // With one shard, the publish finds out for both.
    let config = Config::new(&text_of("", ACCOUNTS));
    let server = config.server().shards(1).start();
    let mut persistent = Hello::persistent("p").of("other").connect(&server);
    let mut clean = Hello::clean("c").of("other").connect(&server);
    clean.publish(QOS1, "a", "x");
    config.reload(&server, &text_of("", &ACCOUNTS.replace("B { jetstream: enabled,", "B {")));
    clean.publish(QOS1, "a", "x");
    assert_eq!(persistent.farewell(), None);
}

#[test]
fn publishes_and_wills_wait_for_the_rate_of_their_account() {
    let (_config, server) =
        start_with("", &format!("{ACCOUNTS}\nleat {{ rates: [{{account: \"*\", messages: 10}}] }}"));
    let (mut publisher, will) = (Hello::clean("p").of("all").connect(&server), Some((&b""[..], "will", "gone")));
    (0..16).for_each(|_| publisher.send_publish(QOS1, "a", 1, b"", "x"));
    (0..16).for_each(|_| publisher.expect_ack(PUBACK, 1));
    std::thread::scope(|scope| {
        (0..16).for_each(|_| {
            _ = scope.spawn(|| Hello { will, ..Hello::clean("").of("other") }.connect(&server).disconnect())
        });
    });
    let metrics = server.get("/metrics").body;
    for account in ["A", "B"] {
        assert!(
            metrics.contains(&format!("leat_account_rate_wait_seconds_total{{account=\"{account}\"}}")),
            "{metrics}"
        );
    }
}
