//! Nobody can tell a burst from its messages arriving one by one.

use crate::config::Options;
use crate::shard::fake::Rig;
use crate::shard::snapshot::Counters;

const SHARDS: usize = 3;

/// What each client has heard, the counters of each shard, and how many bursts were tried.
fn outcome(seed: u64, is_together: bool) -> (Vec<String>, Vec<Counters>, u32) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut rig = Rig::new(&Options::default(), SHARDS, 4);
    let is_usual = rng.bool();
    let mut clients = Vec::new();
    for _ in 0..rng.usize(1..25) {
        let mut hello = format!("CONNECT {{\"verbose\":false,\"pedantic\":false,\"echo\":{}}}\r\n", rng.u8(..4) > 0);
        let sid = rng.u32(..6) * 99;
        hello += &format!("SUB {} {sid}\r\n", ["a.b", "a.b", "a.*", "a.c"][rng.usize(..4)]);
        match rng.u8(..12) {
            _ if is_usual => {}
            0 => hello += "SUB > all\r\n",
            1 => hello += "SUB a.b group member\r\n",
            2 => hello += &format!("UNSUB {sid} {}\r\n", rng.u32(1..40)),
            _ => {}
        }
        clients.push(rig.connect(rng.usize(..SHARDS), &hello));
    }
    let command = |number: usize| {
        let line = ["a.c", "a.b reply", "a.b"][rng.usize(..12).min(2)];
        let payload = number.to_string().repeat(rng.usize(..40));
        format!("PUB {line} {}\r\n{payload}\r\n", payload.len())
    };
    let commands = Vec::from_iter((0..60).map(command));
    let parts = if is_together { vec![commands.concat()] } else { commands };
    parts.iter().for_each(|part| rig.send(clients[0], part));
    let heard = clients.iter().map(|client| rig.heard(*client)).collect();
    let counters = rig.shards.iter().map(|(shard, _)| shard.local.counters).collect();
    (heard, counters, rig.shards.iter().map(|(shard, _)| shard.local.bursts).sum())
}

#[test]
fn a_burst_has_the_outcome_of_its_messages() {
    let mut bursts = 0;
    for seed in 0..200 {
        let (together, apart) = (outcome(seed, true), outcome(seed, false));
        assert_eq!((&together.0, &together.1), (&apart.0, &apart.1), "seed {seed}");
        assert_eq!(apart.2, 0);
        bursts += together.2;
    }
    assert!(bursts > 1000, "only {bursts} bursts");
}
