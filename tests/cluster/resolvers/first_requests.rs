//! A cluster loads an account when it is used, and answers the first request without a retry wherever the client is.

use std::cell::RefCell;

use nkeys::KeyPair;
use serde_json::{Value, json};

use super::Realm;
use crate::cluster::nodes::Kind::{self, Leat, Reference};
use crate::cluster::sites::{Site, talk};
use crate::support::cluster::{Caller, Cluster, ELECTION};
use crate::support::{Client, Server, TIMEOUT, free_port, jwt, wait_until};

/// Accounts that all servers have from the start.
struct Tenants {
    realm: Realm,
    jwts: Vec<(String, String)>,
    /// With JetStream.
    unused: RefCell<Vec<KeyPair>>,
}

impl Tenants {
    fn new(count: usize) -> Self {
        let (realm, keys) = (Realm::new(), Vec::from_iter((0..count).map(|_| KeyPair::new_account())));
        let jwts = keys.iter().map(|key| (key.public_key(), realm.storing(key))).collect();
        Self { realm, jwts, unused: keys.into() }
    }

    fn add(&mut self, claims: &Value) -> KeyPair {
        let key = KeyPair::new_account();
        self.jwts.push((key.public_key(), self.realm.account(&key, claims)));
        key
    }

    fn text(&self, more: &str) -> String {
        let preload = Vec::from_iter(self.jwts.iter().map(|(key, jwt)| format!("{key}: {jwt:?}, "))).concat();
        self.realm.text("type: full", more).replace("resolver_preload {", &format!("resolver_preload {{ {preload}"))
    }

    fn cluster(&self) -> Cluster {
        let cluster = Cluster::start_with(&[2, 1, 1], |number, it| {
            it.top = self.text(&format!("server_tags: t{number}"));
            it.jetstream = Some("domain: hub".to_owned());
        });
        (0..3).for_each(|number| self.await_routes(&cluster, &cluster[number]));
        cluster
    }

    /// A routed server without JetStream.
    fn join(&self, cluster: &mut Cluster, kind: Kind, more: &str) -> Site {
        let (name, port) = (cluster.settings(0).cluster_name, cluster.settings(0).route_port);
        let block = format!("cluster {{ name: {name}, listen: %route%, routes: [\"nats://127.0.0.1:{port}\"] }}");
        let site = Site::start(kind, &self.text(&format!("{block}\n{more}")));
        self.await_routes(cluster, &site.server);
        site
    }

    /// The keys of a leafnode's remote that logs in to an account. Its credentials are written to `dir`.
    fn remote(&self, account: &KeyPair, port: u16, dir: &std::path::Path) -> String {
        let (user, file) = (&self.realm.world.user, dir.join(account.public_key()));
        let seed = user.seed().expect("it was made here");
        let parts = [("NATS USER JWT", jwt::user_jwt(account, user, &json!({}))), ("USER NKEY SEED", seed)];
        let parts = parts.map(|(name, text)| format!("-----BEGIN {name}-----\n{text}\n------END {name}------\n"));
        std::fs::write(&file, parts.join("\n")).expect("the folder is there");
        format!("url: \"nats://127.0.0.1:{port}\", credentials: {file:?}")
    }

    fn await_routes(&self, cluster: &Cluster, server: &Server) {
        (0..3).for_each(|it| talk(&mut self.realm.admin(server).client, &mut self.realm.admin(&cluster[it]).client));
    }

    fn take_unused(&self) -> KeyPair {
        self.unused.borrow_mut().pop().expect("the test has made enough")
    }
}

/// Creates a stream that only one server can take, and gives the code of the error.
fn first_request(client: Client) -> Value {
    first_request_to("$JS.API", client)
}

fn first_request_to(api: &str, client: Client) -> Value {
    let config = json!({"name": "S", "placement": {"tags": ["t0"]}}).to_string();
    let answer = Caller::new(client).attempt(&format!("{api}.STREAM.CREATE.S"), &[], &config, TIMEOUT);
    answer.expect("it is answered")["error"]["err_code"].take()
}

#[test]
fn on_each_server_also_after_the_meta_leader_has_restarted() {
    let tenants = Tenants::new(9);
    let mut cluster = tenants.cluster();
    let plain = tenants.join(&mut cluster, Leat(2), "");
    let ask_everywhere = |cluster: &Cluster, loaded: u64| {
        for server in [&plain.server, &cluster[0], &cluster[1], &cluster[2]] {
            assert_eq!(first_request(tenants.realm.log_in(server, &tenants.take_unused())), Value::Null);
        }
        (0..3).for_each(|number| assert_eq!(cluster[number].get_json("/jsz")["accounts"], loaded));
    };
    ask_everywhere(&cluster, 4);
    let leader = cluster.await_meta_leader();
    cluster.kill(leader);
    cluster.await_meta_leader();
    cluster.restart(leader);
    cluster.await_healthy();
    tenants.await_routes(&cluster, &cluster[leader]);
    tenants.await_routes(&cluster, &plain.server);
    ask_everywhere(&cluster, 8);
}

#[test]
fn while_a_server_hangs_which_then_loads_all_that_it_has_missed() {
    const COUNT: usize = 80;
    let tenants = Tenants::new(COUNT);
    let mut cluster = tenants.cluster();
    let leader = cluster.await_meta_leader();
    let [follower, hanging] = [1, 2].map(|step| (leader + step) % 3);
    cluster.pause(hanging);
    let log_in = |_| Caller::new(tenants.realm.log_in(&cluster[follower], &tenants.take_unused()));
    let ask = |mut caller: Caller| {
        caller.send("$JS.API.STREAM.NAMES", &[], "");
        caller
    };
    for mut caller in Vec::from_iter((0..COUNT).map(log_in).map(ask)) {
        let answer = caller.client.next_msg();
        assert!(answer.text().contains("total") && !answer.text().contains("error"), "{}", answer.text());
    }
    cluster.resume(hanging);
    wait_until("it has them", TIMEOUT, || cluster[hanging].get_json("/jsz")["accounts"] == COUNT);
}

#[test]
fn keep_their_order() {
    const COUNT: usize = 20;
    let tenants = Tenants::new(COUNT);
    let cluster = tenants.cluster();
    let leader = &cluster[cluster.await_meta_leader()];
    for _ in 0..COUNT {
        let mut caller = Caller::new(tenants.realm.log_in(leader, &tenants.take_unused()));
        caller.send("$JS.API.STREAM.CREATE.S", &[], r#"{"name": "S"}"#);
        let inbox = caller.send("$JS.API.STREAM.DELETE.S", &[], "");
        let answer = std::iter::repeat_with(|| caller.client.next_msg()).find(|answer| answer.subject == inbox);
        assert!(answer.as_ref().is_some_and(|it| it.text().contains(r#""success":true"#)), "{answer:?}");
    }
}

#[test]
fn of_accounts_that_import_jetstream_or_have_none() {
    let mut tenants = Tenants::new(0);
    let mut api = json!({"subject": "$JS.API.>", "type": "service"});
    let exporter = tenants.add(&json!({"limits": jwt::limits(&json!({"disk_storage": -1})), "exports": [api]}));
    api["account"] = json!(exporter.public_key());
    let [importer, without] = [json!({"imports": [api]}), json!({})].map(|claims| tenants.add(&claims));
    let cluster = tenants.cluster();
    let follower = &cluster[(cluster.await_meta_leader() + 1) % 3];
    assert_eq!(first_request(tenants.realm.log_in(follower, &importer)), Value::Null);
    assert_eq!(first_request(tenants.realm.log_in(follower, &without)), 10039);
}

#[test]
fn behind_a_leafnode() {
    let (tenants, port, dir) = (Tenants::new(2), free_port(), tempfile::tempdir().unwrap());
    let mut cluster = tenants.cluster();
    let _hub = tenants.join(&mut cluster, Leat(2), &format!("leafnodes {{ listen: \"127.0.0.1:{port}\" }}"));
    for kind in [Reference, Leat(1)] {
        let remote = format!("{{ {} }}", tenants.remote(&tenants.take_unused(), port, dir.path()));
        let leaf = Site::start(kind, &format!("leafnodes {{ remotes: [{remote}] }}"));
        wait_until("the hub has told its interest", TIMEOUT, || {
            leaf.server.get_json("/leafz?subs=1").to_string().contains("$JS.hub.API.STREAM.>")
        });
        assert_eq!(first_request_to("$JS.hub.API", leaf.server.requester()), Value::Null);
    }
}

#[test]
fn at_an_edge_that_extends_its_hub() {
    let (tenants, port, dir) = (Tenants::new(1), free_port(), tempfile::tempdir().unwrap());
    let listener = format!("leafnodes {{ listen: \"127.0.0.1:{port}\" }}");
    let _hub =
        Cluster::start_with(&[2, 1, 1], |number, it| it.top = tenants.text(if number == 0 { &listener } else { "" }));
    let account = tenants.take_unused();
    let remotes = [&tenants.realm.world.account, &account]
        .map(|it| format!("{{ {}, account: {} }}", tenants.remote(it, port, dir.path()), it.public_key()));
    let more = "server_name: edge, jetstream { store_dir: store, extension_hint: will_extend }";
    let edge =
        Site::start(Leat(1), &tenants.text(&format!("{more}\nleafnodes {{ remotes: [{}] }}", remotes.join(", "))));
    wait_until("it has joined", ELECTION, || edge.server.get("/healthz").status == 200);
    let mut caller = Caller::new(tenants.realm.log_in(&edge.server, &account));
    let created = caller.expect("STREAM.CREATE.S", &json!({"name": "S", "placement": {"cluster": "edge"}}));
    assert_eq!(created["cluster"]["leader"], "edge");
}

#[test]
fn a_route_to_nats_server_has_all_accounts_loaded() {
    let tenants = Tenants::new(3);
    let mut cluster = tenants.cluster();
    assert_eq!(cluster[0].get_json("/jsz")["accounts"], 0);
    let reference = tenants.join(&mut cluster, Reference, "");
    wait_until("it knows who listens in the accounts", ELECTION, || {
        let routes = reference.server.get_json("/routez?subs=1").to_string();
        routes.matches("\"$JS.API.STREAM.>\"").count() >= 3 * 4
    });
    assert_eq!(first_request(tenants.realm.log_in(&reference.server, &tenants.take_unused())), Value::Null);
}

#[test]
fn a_server_with_gateways_loads_all_accounts() {
    let more = "server_name: n, jetstream { store_dir: store }, gateway { name: G, listen: %gateway% }";
    let site = Site::start(Leat(1), &Tenants::new(3).text(more));
    wait_until("they are loaded", TIMEOUT, || site.server.get_json("/jsz")["accounts"] == 3);
}
