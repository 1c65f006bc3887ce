//! The log names each security setting that another one overrides.

use nkeys::KeyPair;

use crate::support::config::Config;
use crate::support::jwt::World;
use crate::support::skip_on_peer;
use crate::support::tls::Authority;

#[test]
fn settings_without_effect_are_named() {
    skip_on_peer("it says nothing");
    let authority = Authority::new();
    let hub = |leafnodes: &str, websocket: &str| {
        let listen = "listen: \"127.0.0.1:-1\"";
        format!("leafnodes {{ {listen}\n{leafnodes} }}\nwebsocket {{ {listen}, no_tls: true\n{websocket} }}")
    };
    let [cert, key, ca] = ["server.pem", "server-key.pem", "ca.pem"].map(|name| authority.file(name));
    let tls = format!("tls {{ cert_file: {cert:?}, key_file: {key:?}, ca_file: {ca:?}, verify: true }}");
    let [account, nkey] = [KeyPair::new_account(), KeyPair::new_user()].map(|key| key.public_key());
    for (text, expected) in [
        (
            "authorization { user: a, password: x, permissions { publish: a } }".to_owned(),
            Some("permissions in authorization"),
        ),
        (World::new().text(&[], "authorization { token: x }"), Some("users and tokens")),
        (tls.replace("verify", "verify_and_map"), Some("verify_and_map has no effect")),
        (format!("resolver_pinned_accounts: [{account}]"), Some("without an operator")),
        (
            World::new().text(&[], &hub(&format!("authorization {{ user: a, password: x, account: {account} }}"), "")),
            Some("have no effect on leafnodes: they log in"),
        ),
        (
            hub("authorization { account: A, users: [{user: a, password: x}] }", "") + "\naccounts { A {} }",
            Some("account in the authorization of leafnodes"),
        ),
        (
            hub(&format!("authorization {{ user: a, password: x, nkey: {nkey} }}"), ""),
            Some("nkey in the authorization"),
        ),
        (hub("authorization { users: [] }", ""), Some("credentials are empty")),
        (
            "cluster { listen: \"127.0.0.1:-1\", authorization { user: \"\" } }".to_owned(),
            Some("credentials are empty"),
        ),
        (hub(&tls, ""), Some("verify and pinned_certs of leafnodes")),
        (hub("", "authorization { token: x }"), Some("authorization of websocket")),
        (hub("authorization { user: a, password: x }", "authorization { token: x }"), None),
    ] {
        let server = Config::new(&text).server().start();
        server.await_stderr("Server is ready");
        let log = server.stderr();
        assert!(expected.map_or(!log.contains("no effect"), |words| log.contains(words)), "{text}: {log}");
    }
}

#[test]
fn settings_that_promise_nothing_are_taken() {
    let link = |block: &str, keys: &str| format!("{block} {{ name: C, {keys} }}");
    let listen = "listen: \"127.0.0.1:-1\"";
    for text in [
        link("cluster", &format!("{listen}, authorization {{ password: \"\" }}")),
        link("cluster", "authorization { password: x }"),
        link(
            "gateway",
            &format!("{listen}, authorization {{ user: a, password: x, permissions {{ import: \">\" }} }}"),
        ),
    ] {
        Config::new(&text).server().start().await_stderr("Server is ready");
    }
}
