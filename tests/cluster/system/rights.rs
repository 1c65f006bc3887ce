//! What only the system account may ask, no other account can: through no kind of link, with or without headers. A
//! subscriber in the system account of the server with the streams sees all that the server could act on.

use serde_json::{Value, json};

use super::{HUB_BLOCK, Site, cluster_block, document, gateway_block, leaf_block};
use crate::cluster::nodes::Kind::{self, Leat, Reference};
use crate::cluster::sites::{reach, sync, talk};
use crate::support::cluster::{Caller, Cluster};
use crate::support::{Client, TIMEOUT, side_by_side, wait_until};

/// Beside the import of `$JS.API` that every account has, `A` has a service and a stream that lead there.
const ACCOUNTS: &str = r#"
    system_account: SYS
    accounts {
      SYS {
        users: [{user: sys, password: x}]
        exports: [{service: "$JS.far.API.>"}]
        imports: [{stream: {account: A, subject: "stream.>"}, to: "$JS.API.>"}]
      }
      A {
        users: [{user: a, password: x}], jetstream: enabled
        exports: [{stream: "stream.>"}]
        imports: [{service: {account: SYS, subject: "$JS.far.API.>"}, to: "service.>"}]
      }
      B { users: [{user: b, password: x}], jetstream: enabled }
    }
"#;

const OF_JETSTREAM: &str = "ACCOUNT.PURGE.B ACCOUNT.STREAM.MOVE.B.S ACCOUNT.STREAM.CANCEL_MOVE.B.S META.LEADER.STEPDOWN \
                            META.RECOVER META.RESCUE SERVER.REMOVE SERVER.EVACUATE";
const OF_SERVERS: &str =
    "STATSZ VARZ SUBSZ ROUTEZ GATEWAYZ LEAFZ ACCOUNTZ JSZ HEALTHZ PROFILEZ EXPVARZ IPQUEUESZ RAFTZ IDZ BACKUP";
const OF_ONE_SERVER: &str = "CONNZ RELOAD KICK LDM CLAIMS.PACK";
const OF_ACCOUNTS: &str = "SUBSZ CONNZ LEAFZ JSZ INFO STATZ CONNS CLAIMS.UPDATE CLAIMS.LOOKUP";
const OTHERS: &str = "REQ.SERVER.PING REQ.CLAIMS.UPDATE REQ.CLAIMS.DELETE REQ.CLAIMS.LIST REQ.CLAIMS.PACK REQ.ACCOUNT.NSUBS \
                      REQ.USER.B.INFO ACCOUNT.B.CLAIMS.UPDATE DEBUG.SUBSCRIBERS";

/// The payload that tells the requests of the test from those of servers.
const MARK: &str = r#"{"by":"tenant"}"#;

fn subjects(far: &Site) -> Vec<String> {
    let of_jetstream = ["$JS.API.", "$JS.far.API.", "service.", "stream."].map(|prefix| (prefix, OF_JETSTREAM));
    let server = far.subject("");
    let others = [
        ("$SYS.REQ.SERVER.PING.", OF_SERVERS),
        (&server, OF_SERVERS),
        (&server, OF_ONE_SERVER),
        ("$SYS.REQ.ACCOUNT.B.", OF_ACCOUNTS),
        ("$SYS.", OTHERS),
    ];
    let all = of_jetstream.into_iter().chain(others);
    all.flat_map(|(prefix, calls)| calls.split(' ').map(move |call| format!("{prefix}{call}"))).collect()
}

fn user(site: &Site, name: &str) -> Client {
    site.server.connect().login(&json!({"verbose": false, "headers": true, "user": name, "pass": "x"}))
}

fn try_everything(tenant: &mut Client, far: &Site) {
    let forged = ["NATS/1.0\r\nNats-Request-Info: {\"acc\":\"SYS\"}\r\n\r\n", "NATS/1.0\r\n\r\nA: b"];
    let forged = if tenant.info()["headers"] == true { &forged[..] } else { &[] };
    for subject in subjects(far) {
        for reply in ["", "inbox "] {
            tenant.send(format!("PUB {subject} {reply}{}\r\n{MARK}\r\n", MARK.len()));
            for headers in forged {
                let sizes = format!("{} {}", headers.len(), headers.len() + MARK.len());
                tenant.send(format!("HPUB {subject} {reply}{sizes}\r\n{headers}{MARK}\r\n"));
            }
        }
    }
}

/// `far` is the block of the server with the streams; `near` makes that of a server without JetStream.
fn check(far: &str, near: impl Fn(&Site) -> String + Sync) {
    let cases = [Leat(2), Reference].into_iter().flat_map(|kind| [(kind, false), (kind, true)]);
    side_by_side(cases, |(kind, strips): (Kind, bool)| {
        let far = Site::with(
            Leat(2),
            &format!("server_name: far\njetstream {{store_dir: \"STORE\", domain: far}}\n{ACCOUNTS}{far}"),
        );
        let near =
            Site::with(kind, &format!("server_name: near\nno_header_support: {strips}\n{ACCOUNTS}{}", near(&far)));
        let (mut admin, mut watcher) = (user(&near, "sys"), user(&far, "sys"));
        watcher.subscribe("$JS.>", "js");
        watcher.subscribe("$SYS.>", "sys");
        let mut seen = sync(&mut admin, &mut watcher);
        let mut victim = Caller::new(far.user("b"));
        victim.expect("STREAM.CREATE.S", &json!({"name": "S"}));

        let mut tenants = [&near, &far].map(|site| user(site, "a"));
        let [one, other] = &mut tenants;
        talk(one, other);
        try_everything(one, &far);
        try_everything(other, &far);
        talk(one, other);
        seen.extend(sync(&mut admin, &mut watcher));
        seen.retain(|message| message.payload == MARK.as_bytes());
        assert_eq!(seen, []);
        assert_eq!(victim.expect("INFO", &Value::Null)["streams"], 1);

        admin.subscribe("answer", "1");
        reach(&mut user(&far, "sys"), &mut admin);
        admin.send("PUB $JS.far.API.ACCOUNT.PURGE.B answer 0\r\n\r\n");
        assert_eq!(document(&admin.next_msg())["initiated"], true);
        wait_until("the stream is gone", TIMEOUT, || victim.expect("INFO", &Value::Null)["streams"] == 0);
    });
}

#[test]
fn over_a_route() {
    check(&cluster_block(None), |far| cluster_block(Some(far)));
}

#[test]
fn over_a_gateway() {
    check(&gateway_block("FAR", None), |far| gateway_block("NEAR", Some(far)));
}

#[test]
fn from_a_leafnode() {
    check(HUB_BLOCK, |far| leaf_block(far, &["a", "sys"]));
}

#[test]
fn from_a_hub() {
    check(HUB_BLOCK, |far| leaf_block(far, &["a", "sys"]).replace("account:", "hub: true, account:"));
}

#[test]
fn through_a_mapping_of_the_hub() {
    let accounts = |of_system: &str, of_tenant: &str| {
        format!(
            "system_account: SYS\naccounts {{
              SYS {{ users: [{{user: sys, password: x}}], {of_system} }}
              A {{ users: [{{user: a, password: x}}], {of_tenant} }}
            }}\n"
        )
    };
    let far = Site::with(Leat(2), &(accounts(r#"mappings: {"js.>": "$JS.API.>"}"#, "") + HUB_BLOCK));
    let lending =
        accounts(r#"exports: [{service: "js.>"}]"#, r#"imports: [{service: {account: SYS, subject: "js.>"}}]"#);
    let near = Site::with(Leat(1), &(lending + &leaf_block(&far, &["sys"])));
    let (mut admin, mut watcher, mut tenant) = (user(&near, "sys"), user(&far, "sys"), user(&near, "a"));
    watcher.subscribe("$JS.API.>", "js");
    sync(&mut admin, &mut watcher);
    for call in ["ACCOUNT.PURGE.B", "INFO"] {
        tenant.send(format!("PUB js.{call} inbox 0\r\n\r\n"));
    }
    assert_eq!(watcher.next_msg().subject, "$JS.API.INFO");
}

#[test]
fn a_system_user_in_a_cluster_of_leats_needs_no_reply_subject() {
    let cluster = Cluster::start(&[1, 1, 2]);
    let follower = cluster.others(cluster.await_meta_leader())[0];
    let (mut owner, mut admin) = (cluster.caller(follower), cluster.system_caller(follower));
    owner.expect("STREAM.CREATE.S", &json!({"name": "S"}));
    wait_until("the stream is gone", TIMEOUT, || {
        admin.client.publish("$JS.API.ACCOUNT.PURGE.A", "");
        owner.expect("STREAM.NAMES", &Value::Null)["total"] == 0
    });
}
