//! Resolvers that have only the accounts in use: the cache, which asks other servers, and the one with a URL.

use std::collections::{HashMap, HashSet};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use nkeys::KeyPair;
use rustls::{ServerConnection, StreamOwned};
use serde_json::json;

use super::{Realm, stored};
use crate::cluster::logins::read_through;
use crate::cluster::nodes::Kind::{Leat, Reference};
use crate::cluster::sites::{Site, cluster, in_each_role, talk};
use crate::support::cluster::{Caller, Cluster, ELECTION};
use crate::support::redirector::redirector;
use crate::support::tls::Authority;
use crate::support::{TIMEOUT, free_port, jwt, side_by_side, wait_until};

/// A web server that has JWTs in any folder below its root, for the user `u` with the password `p`.
struct AccountServer {
    address: SocketAddr,
    /// By key. It answers with 503 while there is none at all.
    jwts: Arc<Mutex<HashMap<String, String>>>,
    /// The keys that it has been asked for, and did not have.
    missed: Arc<Mutex<HashSet<String>>>,
}

impl AccountServer {
    fn start() -> Self {
        Self::start_inside(|socket| socket)
    }

    /// Speaks through what `wrap` makes of each socket.
    fn start_inside<S: Read + Write>(wrap: impl Fn(TcpStream) -> S + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let server =
            Self { address: listener.local_addr().expect("it is bound"), jwts: Arc::default(), missed: Arc::default() };
        let (jwts, missed) = (server.jwts.clone(), server.missed.clone());
        std::thread::spawn(move || {
            for mut socket in listener.incoming().map_while(Result::ok).map(wrap) {
                let Some(head) = read_through(&mut socket, "\r\n\r\n") else { continue };
                let (key, jwts) =
                    (head.split([' ', '/']).nth(3).unwrap_or_default(), jwts.lock().expect("nobody has panicked"));
                let (status, body) = match jwts.get(key) {
                    _ if !head.contains("Basic dTpw") => (401, ""),
                    _ if jwts.is_empty() => (503, ""),
                    Some(jwt) => (200, jwt.as_str()),
                    None => (if key.is_empty() { 200 } else { 404 }, ""),
                };
                missed.lock().expect("nobody has panicked").extend((status == 404).then(|| key.to_owned()));
                let head = format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}", body.len());
                let _ = write!(socket, "{head}\r\n\r\n{body}");
            }
        });
        server
    }

    fn put(&self, key: &KeyPair, jwt: &str) {
        self.jwts.lock().expect("nobody has panicked").insert(key.public_key(), jwt.to_owned());
    }

    fn text(&self, realm: &Realm, more: &str) -> String {
        realm.text_with(&format!("resolver: URL(\"http://u:p@{}/jwt\")\n{more}", self.address))
    }
}

#[test]
fn a_cache_looks_up_what_its_clients_need() {
    in_each_role(|of_full, of_cache| {
        let (realm, [importer, exporter, unused]) = (Realm::new(), std::array::from_fn(|_| KeyPair::new_account()));
        let full = Site::start(of_full, &realm.text("type: full", &cluster("", &[])));
        let admin = &mut realm.admin(&full.server);
        let import = json!({"subject": "news", "type": "stream", "account": exporter.public_key()});
        realm.push(admin, &realm.account(&exporter, &json!({"exports": [{"subject": "news", "type": "stream"}]})));
        realm.push(admin, &realm.account(&importer, &json!({"imports": [import]})));
        realm.push(admin, &realm.account(&unused, &json!({})));
        let cache = Site::start(of_cache, &realm.text("type: cache", &cluster("", &[full.route])));
        talk(&mut realm.admin(&full.server).client, &mut realm.admin(&cache.server).client);

        let mut client = realm.log_in(&cache.server, &importer);
        assert!(stored(&cache.server, &exporter, ".jwt").is_some(), "it has come before the client was let in");
        client.subscribe("news", "1");
        realm.log_in(&cache.server, &exporter).publish("news", "x");
        assert_eq!(client.next_msg().text(), "x");
        realm.expect_refused(&cache.server, &KeyPair::new_account());
        assert_eq!(stored(&cache.server, &unused, ".jwt"), None);
        realm.push(admin, &realm.revoking(&importer));
        client.expect_then_close("-ERR 'User Authentication Revoked'\r\n");
    });
}

#[test]
fn an_empty_cache_lets_the_system_user_in_only_if_it_has_nobody_to_ask() {
    let realm = Realm::new();
    let text =
        |more: &str| realm.text_with(&format!("resolver {{ type: cache, dir: jwt, timeout: \"100ms\" }}\n{more}"));
    let alone = Site::start(Leat(1), &text(""));
    realm.push(&mut realm.admin(&alone.server), &realm.system_jwt);
    realm.expect_refused(&Site::start(Leat(1), &text(&cluster("", &[]))).server, &realm.world.account);
}

#[test]
fn a_cache_serves_alone_and_learns_what_it_has_missed() {
    let (realm, accounts) = (Realm::new(), Vec::from_iter((0..3).map(|_| KeyPair::new_account())));
    let mut full = Site::start(Leat(1), &realm.text("type: full", &cluster("", &[])));
    accounts.iter().for_each(|it| realm.push(&mut realm.admin(&full.server), &realm.account(it, &json!({}))));
    let mut cache =
        Site::start(Leat(2), &realm.text("type: cache, limit: 2, timeout: \"10s\"", &cluster("", &[full.route])));
    accounts.iter().for_each(|account| drop(realm.log_in(&cache.server, account)));
    let has_file = |account: &KeyPair| cache.server.dir().join(format!("jwt/{}.jwt", account.public_key())).exists();
    assert_eq!(Vec::from_iter(accounts.iter().map(has_file)), [false, true, true]);
    assert!(has_file(&realm.world.account), "the system account stays");
    cache.server.kill();
    realm.push(&mut realm.admin(&full.server), &realm.revoking(&accounts[2]));
    full.server.kill();

    cache.server.restart_same_port();
    let mut client = realm.log_in(&cache.server, &accounts[2]);
    full.server.restart_same_port();
    client.expect_then_close("-ERR 'User Authentication Revoked'\r\n");
}

#[test]
fn a_cache_takes_no_answer_about_an_account_that_was_just_deleted() {
    let (realm, account) = (Realm::new(), KeyPair::new_account());
    let jwt = realm.account(&account, &json!({}));
    // It refuses the deletion, so its answers are like those that were on their way.
    let full = Site::start(Leat(1), &realm.text("type: full", &cluster("", &[])));
    realm.push(&mut realm.admin(&full.server), &jwt);
    let cache = Site::start(Leat(1), &realm.text("type: cache, timeout: \"10s\"", &cluster("", &[full.route])));
    let mut client = realm.log_in(&cache.server, &account);
    realm.admin(&cache.server).insist("$SYS.REQ.CLAIMS.DELETE", &[], &realm.deletion(&account));
    client.expect_then_close("-ERR 'Account Authentication Expired'\r\n");
    realm.expect_refused(&cache.server, &account);
    realm.push(&mut realm.admin(&cache.server), &jwt);
    wait_until("it is back", TIMEOUT, || realm.try_log_in(&cache.server, &account).is_ok());
}

#[test]
fn a_cache_takes_a_deleted_exporter_back_when_it_is_pushed() {
    let (realm, [importer, exporter]) = (Realm::new(), std::array::from_fn(|_| KeyPair::new_account()));
    let import = json!({"subject": "news", "type": "stream", "account": exporter.public_key()});
    let jwt = realm.account(&importer, &json!({"imports": [import]}));
    let preload = format!("resolver_preload {{ {}: \"{jwt}\", ", importer.public_key());
    let cache = Site::start(Leat(1), &realm.text("type: cache", "").replace("resolver_preload {", &preload));
    let admin = &mut realm.admin(&cache.server);
    for _ in 0..2 {
        realm.push(admin, &realm.account(&exporter, &json!({})));
        assert!(stored(&cache.server, &exporter, ".jwt").is_some());
        admin.insist("$SYS.REQ.CLAIMS.DELETE", &[], &realm.deletion(&exporter));
        assert_eq!(stored(&cache.server, &exporter, ".jwt"), None);
    }
}

#[test]
fn a_reload_brings_no_deleted_account_back_to_a_cache() {
    let (realm, account) = (Realm::new(), KeyPair::new_account());
    let preload =
        format!("resolver_preload {{ {}: \"{}\", ", account.public_key(), realm.account(&account, &json!({})));
    let text = realm.text("type: cache", "").replace("resolver_preload {", &preload);
    let cache = Site::start(Leat(1), &text);
    let mut client = realm.log_in(&cache.server, &account);
    realm.admin(&cache.server).insist("$SYS.REQ.CLAIMS.DELETE", &[], &realm.deletion(&account));
    client.expect_then_close("-ERR 'Account Authentication Expired'\r\n");
    cache.reload(&text);
    cache.server.await_stderr("of resolver_preload: the account was deleted here");
    realm.expect_refused(&cache.server, &account);
}

#[test]
fn accounts_are_fetched_from_a_url_and_updated_by_request() {
    side_by_side([Leat(2), Reference], |kind| {
        let (realm, web, account) = (Realm::new(), AccountServer::start(), KeyPair::new_account());
        web.put(&realm.world.account, &realm.system_jwt);
        let site = Site::start(kind, &web.text(&realm, ""));
        realm.expect_refused(&site.server, &account);
        web.put(&account, &realm.account(&account, &json!({})));
        let mut client = realm.log_in(&site.server, &account);
        let subject = format!("$SYS.REQ.ACCOUNT.{}.CLAIMS.UPDATE", account.public_key());
        let answer = realm.admin(&site.server).insist(&subject, &[], &realm.revoking(&account));
        assert_eq!(answer["data"]["message"], "jwt updated");
        client.expect_then_close("-ERR 'User Authentication Revoked'\r\n");
    });
}

#[test]
fn accounts_come_only_from_a_web_server_that_resolver_tls_trusts() {
    let (realm, authority, account) = (Realm::new(), Authority::new(), KeyPair::new_account());
    let text = |name: &str, trusted: &Authority| {
        let config = authority.server_config(name);
        let web = AccountServer::start_inside(move |socket| {
            StreamOwned::new(ServerConnection::new(config.clone()).unwrap(), socket)
        });
        web.put(&account, &realm.account(&account, &json!({})));
        let tls = format!("resolver_tls {{ ca_file: {:?} }}", trusted.file("ca.pem"));
        web.text(&realm, &tls).replace("http://", "https://")
    };
    for (text, reason) in [
        (text("server", &Authority::new()), "x509: certificate signed by unknown authority"),
        (text("client", &authority), "x509: certificate is not valid for 127.0.0.1"),
        (text("server", &authority).replace("ca_file", &(authority.pins(&["client"]) + ", ca_file")), "not pinned"),
    ] {
        let site = Site::start(Leat(1), &text);
        site.server.await_stderr(reason);
        realm.expect_refused(&site.server, &account);
    }
    realm.log_in(&Site::start(Leat(1), &text("server", &authority)).server, &account);
}

#[test]
fn a_replicated_stream_waits_for_its_account() {
    let (realm, web, account) = (Realm::new(), AccountServer::start(), KeyPair::new_account());
    web.put(&realm.world.account, &realm.system_jwt);
    web.put(&account, &realm.storing(&account));
    let mut cluster = Cluster::start_with(&[2, 1, 1], |_, settings| settings.top = web.text(&realm, ""));
    // Only this server has a client of the account.
    let mut caller = Caller::new(realm.log_in(&cluster[0], &account));
    caller.expect("STREAM.CREATE.S", &json!({"name": "S", "num_replicas": 3}));
    assert_eq!(caller.store("S", "one"), 1);

    let jwts = std::mem::take(&mut *web.jwts.lock().unwrap());
    (0..3).for_each(|number| cluster.kill(number));
    (0..3).for_each(|number| cluster.restart(number));
    cluster[0].await_stderr("503 Service Unavailable");
    assert!(!cluster[0].stderr().contains("u:p"));
    realm.expect_refused(&cluster[0], &account);
    *web.jwts.lock().unwrap() = jwts;
    wait_until("all serve the stream, though no client asks", ELECTION, || {
        (0..3).all(|number| cluster[number].get_json("/jsz")["messages"] == 1)
    });
    assert_eq!(Caller::new(realm.log_in(&cluster[1], &account)).store("S", "two"), 2);
}

#[test]
fn the_first_request_of_a_new_account_reaches_the_leader() {
    let (realm, web) = (Realm::new(), AccountServer::start());
    web.put(&realm.world.account, &realm.system_jwt);
    let cluster = Cluster::start_with(&[2, 1, 1], |_, settings| settings.top = web.text(&realm, ""));
    for number in 0..3 {
        let account = KeyPair::new_account();
        web.put(&account, &realm.storing(&account));
        let mut caller = Caller::new(realm.log_in(&cluster[number], &account));
        let answer = caller.attempt("$JS.API.STREAM.CREATE.S", &[], r#"{"name": "S", "num_replicas": 3}"#, TIMEOUT);
        assert_eq!(answer.expect("it is answered")["error"], json!(null));
    }
}

#[test]
fn an_account_that_expires_is_fetched_until_it_is_renewed() {
    let (realm, web, account) = (Realm::new(), AccountServer::start(), KeyPair::new_account());
    let now = jwt::now();
    web.put(&account, &realm.world.account_of(&account, &json!({}), &json!({"iat": 1, "exp": now + 2})));
    web.put(&realm.world.account, &realm.system_jwt);
    let site = Site::start(Leat(1), &web.text(&realm, ""));
    drop(realm.try_log_in(&site.server, &account));
    web.jwts.lock().unwrap().remove(&account.public_key());
    wait_until("it is asked for in vain", TIMEOUT, || {
        // On a slow machine the first login may have given up before the answer.
        drop(realm.try_log_in(&site.server, &account));
        web.missed.lock().unwrap().contains(&account.public_key())
    });
    web.put(&account, &realm.account(&account, &json!({})));
    wait_until("it is in force beyond that time", TIMEOUT, || {
        jwt::now() > now + 2 && realm.try_log_in(&site.server, &account).is_ok()
    });
}

#[test]
fn a_reload_fetches_the_accounts_again() {
    let (realm, web, account) = (Realm::new(), AccountServer::start(), KeyPair::new_account());
    web.put(&account, &realm.account(&account, &json!({})));
    let site = Site::start(Leat(1), &web.text(&realm, ""));
    let mut client = realm.log_in(&site.server, &account);
    web.put(&account, &realm.revoking(&account));
    site.reload(&web.text(&realm, ""));
    client.expect_then_close("-ERR 'User Authentication Revoked'\r\n");
    wait_until("the system account is still looked for", TIMEOUT, || {
        web.put(&realm.world.account, &realm.system_jwt);
        site.server.get_json(&format!("/accountz?acc={}", realm.world.account.public_key()))["account_detail"]["jwt"]
            .is_string()
    });
}

#[test]
fn redirects_are_followed_but_leak_no_password_and_do_not_leave_tls() {
    let (realm, authority, account) = (Realm::new(), Authority::new(), KeyPair::new_account());
    let config = authority.server_config("server");
    let (tls, plain) = (Some(config.clone()), AccountServer::start());
    let secure = AccountServer::start_inside(move |socket| {
        StreamOwned::new(ServerConnection::new(config.clone()).unwrap(), socket)
    });
    [&plain, &secure].iter().for_each(|web| web.put(&account, &realm.account(&account, &json!({}))));
    let (plain, secure) = (format!("http://u:p@{}", plain.address), format!("https://u:p@{}", secure.address));
    let behind = |hops| (0..hops).fold(plain.clone(), |target, _| redirector(None, 302, &target));
    for (url, refusal) in [
        (behind(10), None),
        (redirector(None, 301, &secure), None),
        (redirector(tls.clone(), 308, &secure), None),
        (behind(11), Some("stopped after 10 redirects")),
        (redirector(None, 307, ""), Some("stopped after 10 redirects")),
        (redirector(tls, 307, &plain), Some("from HTTPS to HTTP")),
        (redirector(None, 307, &plain.replace("u:p@", "")).replace("//", "//u:p@"), Some("401 Unauthorized")),
    ] {
        let keys = format!("resolver: URL(\"{url}/jwt\")\nresolver_tls {{ ca_file: {:?} }}", authority.file("ca.pem"));
        let site = Site::start(Leat(1), &realm.text_with(&keys));
        assert_eq!(realm.try_log_in(&site.server, &account).is_ok(), refusal.is_none(), "{url}");
        refusal.inspect(|reason| site.server.await_stderr(reason));
    }
}

#[test]
fn the_operator_names_the_account_server() {
    let (mut realm, web, account) = (Realm::new(), AccountServer::start(), KeyPair::new_account());
    let claims = json!({"type": "operator", "account_server_url": format!("http://u:p@{}", web.address)});
    realm.world.operator_jwt =
        jwt::token(&realm.world.operator, &realm.world.operator.public_key(), &claims, &json!({}));
    web.put(&account, &realm.account(&account, &json!({})));
    realm.log_in(&Site::start(Leat(1), &realm.text_with("")).server, &account);
}

#[test]
fn a_url_without_tls_is_asked_although_resolver_tls_cannot_be_used() {
    let (realm, web, account) = (Realm::new(), AccountServer::start(), KeyPair::new_account());
    web.put(&account, &realm.account(&account, &json!({})));
    let keys = format!("resolver: URL(\"http://u:p@{}/jwt\")\nresolver_tls {{ ocsp_peer: true }}", web.address);
    let site = Site::start(Leat(1), &realm.text_with(&keys));
    site.server.await_stderr("no redirect to HTTPS is followed");
    realm.log_in(&site.server, &account);
}

#[test]
fn the_account_of_a_leafnode_with_a_password_is_looked_up() {
    let (realm, web, account, port) = (Realm::new(), AccountServer::start(), KeyPair::new_account(), free_port());
    web.put(&account, &realm.account(&account, &json!({})));
    let keys = format!(
        "resolver: URL(\"http://u:p@{}/jwt\")
         leafnodes {{ listen: \"127.0.0.1:{port}\", authorization {{ user: l, password: l, account: {} }} }}",
        web.address,
        account.public_key()
    );
    let hub = Site::start(Leat(1), &realm.text_with(&keys));
    let _leaf = Site::start(Leat(1), &format!("leafnodes {{ remotes: [{{ url: \"nats://l:l@127.0.0.1:{port}\" }}] }}"));
    wait_until("the leafnode is in", TIMEOUT, || hub.server.get_json("/leafz")["leafnodes"] == 1);
}

#[test]
fn the_file_decides_about_an_account_that_is_neither_in_use_nor_pushed() {
    let (realm, [added, revoked, removed, pushed]) = (Realm::new(), [(); 4].map(|()| KeyPair::new_account()));
    let site = Site::start(Leat(1), &realm.text("type: full, timeout: \"100ms\"", ""));
    let mut admin = realm.admin(&site.server);
    let file = |account: &KeyPair| site.server.dir().join(format!("jwt/{}.jwt", account.public_key()));
    for account in [&added, &revoked, &removed, &pushed] {
        std::fs::write(file(account), realm.account(account, &json!({}))).unwrap();
    }
    realm.log_in(&site.server, &added);
    let former = std::fs::read(file(&pushed)).unwrap();
    realm.push(&mut admin, &realm.revoking(&pushed));
    crate::support::config::reload(&site.server);
    std::fs::write(file(&pushed), former).unwrap();
    std::fs::write(file(&revoked), realm.revoking(&revoked)).unwrap();
    std::fs::remove_file(file(&removed)).unwrap();
    [&revoked, &removed, &pushed].into_iter().for_each(|account| realm.expect_refused(&site.server, account));
    assert!(!admin.insist("$SYS.REQ.CLAIMS.LIST", &[], "").to_string().contains(&removed.public_key()));
}
