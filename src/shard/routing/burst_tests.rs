//! Nobody can tell a burst from its messages arriving one by one.

use fastrand::Rng;

use crate::auth::rights::permissions::Permissions;
use crate::auth::{AccountNo, Permits};
use crate::config::Options;
use crate::config::access::permissions::{self, SubjectRule, SubjectRules};
use crate::shard::fake::{Place, Rig, leaf_role};
use crate::shard::neighbours::handover::{Role, RouteAccounts, RouteSettings};
use crate::shard::snapshot::Counters;

const SHARDS: usize = 3;
const HEADERS: &str = "NATS/1.0\r\nNats-Msg-Id: 1\r\n\r\n";

fn route() -> Role {
    Role::Route(RouteSettings {
        accounts: RouteAccounts::All,
        has_origins: true,
        has_origins_in_unsub: true,
        has_purposes: true,
        has_streams: false,
        announced: Default::default(),
    })
}

fn subscriber(rig: &mut Rig, rng: &mut Rng, is_usual: bool) -> Place {
    let (echo, headers, sid) = (rng.u8(..4) > 0, is_usual || rng.bool(), rng.u32(..6) * 99);
    let mut hello =
        format!("CONNECT {{\"verbose\":false,\"pedantic\":false,\"echo\":{echo},\"headers\":{headers}}}\r\n");
    hello += &format!("SUB {} {sid}\r\n", ["a.b", "a.>", "a.*", "a.c"][rng.usize(..4)]);
    match rng.u8(..12) {
        _ if is_usual => {}
        0 => hello += "SUB > all\r\n",
        1 => hello += "SUB a.b group member\r\n",
        2 => hello += &format!("UNSUB {sid} {}\r\n", rng.u32(1..40)),
        _ => {}
    }
    rig.connect(rng.usize(..SHARDS), &hello)
}

/// `verbs` are those without and with headers.
fn commands(rng: &mut Rng, verbs: [&str; 2], has_headers: bool) -> Vec<String> {
    let is_uniform = rng.bool();
    let command = |number: usize| {
        let payload = number.to_string().repeat(rng.usize(..40));
        if is_uniform && rng.u8(..6) > 0 {
            return format!("{} a.b {}\r\n{payload}\r\n", verbs[0], payload.len());
        }
        let own = format!("a.{number}");
        let subject = ["a.b", "a.c", "a.", "a.b.c", "z", &own][rng.usize(..24).min(5)];
        let line = format!("{subject}{}", ["", " reply", " 7"][rng.usize(..3)]);
        if has_headers && rng.bool() {
            format!("{} {line} {} {}\r\n{HEADERS}{payload}\r\n", verbs[1], HEADERS.len(), HEADERS.len() + payload.len())
        } else {
            format!("{} {line} {}\r\n{payload}\r\n", verbs[0], payload.len())
        }
    };
    (0..60).map(command).collect()
}

/// What each connection has heard, the counters of each shard, and how many bursts were tried.
fn outcome(seed: u64, is_together: bool) -> (Vec<String>, Vec<Counters>, u32) {
    let rng = &mut Rng::with_seed(seed);
    let mut rig = Rig::new(&Options::default(), SHARDS, 4);
    let is_usual = rng.bool();
    let mut conns = Vec::from_iter((0..rng.usize(1..6).pow(2)).map(|_| subscriber(&mut rig, rng, is_usual)));
    let (mut sender, mut verbs, mut events) = (conns[0], ["PUB", "HPUB"], Vec::new());
    // Other servers would hear of the end of a subscription at another time.
    if is_usual {
        let leaf = leaf_role(AccountNo::DEFAULT, "L", false);
        for (name, role, interest) in [("L", leaf, "LS+ a.b\r\n"), ("R", route(), "RS+ $G a.*\r\n")] {
            let (place, receiver) = rig.adopt(rng.usize(..SHARDS), name, role);
            rig.send(place, interest);
            conns.push(place);
            events.push(receiver);
        }
        if rng.bool() {
            (sender, verbs) = (conns[conns.len() - 1], ["RMSG $G", "HMSG $G"]);
        }
    }
    conns.iter().for_each(|conn| drop(rig.heard(*conn)));
    let commands = commands(rng, verbs, rig.shards[sender.0].0.local.conns[sender.1].options.headers);
    let parts = if is_together { vec![commands.concat()] } else { commands };
    parts.iter().for_each(|part| rig.send(sender, part));
    let heard = conns.iter().map(|conn| rig.heard(*conn)).collect();
    let counters = rig.shards.iter().map(|(shard, _)| shard.local.counters).collect();
    (heard, counters, rig.shards.iter().map(|(shard, _)| shard.local.buffers.bursts).sum())
}

#[test]
fn a_burst_has_the_outcome_of_its_messages() {
    let mut bursts = 0;
    for seed in 0..300 {
        let (together, apart) = (outcome(seed, true), outcome(seed, false));
        assert_eq!((&together.0, &together.1), (&apart.0, &apart.1), "seed {seed}");
        assert_eq!(apart.2, 0);
        bursts += together.2;
    }
    assert!(bursts > 1000, "only {bursts} bursts");
}

const HELLO: &str = "CONNECT {\"verbose\":false,\"pedantic\":false,\"headers\":true,\"no_responders\":true}\r\n";

fn requests() -> String {
    (0..20).map(|number| format!("PUB a.{number} in 0\r\n\r\n")).collect()
}

#[test]
fn each_request_that_nobody_takes_gets_its_status() {
    for shards in [&[][..], &[0], &[1], &[1, 2]] {
        let mut rig = Rig::new(&Options::default(), SHARDS, 4);
        shards.iter().for_each(|shard| _ = rig.connect(*shard, &format!("{HELLO}SUB a.* 1\r\nUNSUB 1 5\r\n")));
        let client = rig.connect(0, &format!("{HELLO}SUB in 1\r\n"));
        rig.send(client, &requests());
        assert_eq!(
            rig.heard(client).matches(" 503\r\n").count(),
            if shards.is_empty() { 20 } else { 15 },
            "{shards:?}"
        );
    }
}

#[test]
fn rules_tell_subjects_apart_that_go_the_same_way() {
    let mut rig = Rig::new(&Options::default(), 1, 4);
    let (client, subscriber) = (rig.connect(0, HELLO), rig.connect(0, &format!("{HELLO}SUB a.* 1\r\n")));
    let publish = SubjectRules { allow: None, deny: vec![SubjectRule { subject: "a.13".into(), queue: None }] };
    let rules = Permissions::new(&permissions::Permissions { publish, ..Default::default() });
    rig.shards[0].0.local.conns[client.1].permits = Some(Box::new(Permits::new(rules.into())));
    // In later rounds the verdicts are memoised.
    for _ in 0..4 {
        rig.send(client, &requests());
        let heard = rig.heard(subscriber);
        assert!(heard.matches("MSG ").count() == 19 && !heard.contains("a.13"), "{heard}");
        assert_eq!(rig.heard(client).matches("-ERR").count(), 1);
    }
}
