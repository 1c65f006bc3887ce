//! Deliveries on credit are those that asking for each message would make, with the same events and records.

use std::num::{NonZeroU32, NonZeroU64};

use super::rig::{Rig, SECOND, Sent};
use crate::storage::consumer::{AckPolicy, Config, FoundMessage, PullRequest, Sharing, Target};

fn on_credit(rig: &mut Rig, to: Target) -> Vec<Sent> {
    let matching = rig.messages.range(rig.consumer.next_seq()..).filter(|(_, stored)| stored.matches);
    let covered = matching.take(rig.consumer.credit(rig.now, to) as usize);
    Vec::from_iter(covered.map_while(|(&seq, stored)| {
        let found = FoundMessage { seq, time: stored.time, bytes: stored.bytes };
        Some(Sent { seq, to, how: rig.consumer.deliver_on_credit(rig.now, to, &found)? })
    }))
}

/// All that a consumer has done, and how many of its deliveries were on credit.
fn history(seed: u64, uses_credit: bool) -> (String, usize) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut rig = Rig::new(Config {
        ack: [AckPolicy::None, AckPolicy::All, AckPolicy::Explicit][rng.usize(..3)],
        max_ack_pending: NonZeroU32::new(rng.u32(..4) * 30),
        sharing: Sharing::Group,
        ..Config::default()
    });
    let members = Vec::from_iter((0..rng.u8(..3)).map(|_| rig.join(rng.u32(1..100))));
    let (mut sent, mut credited) = (Vec::new(), 0);
    for _ in 0..60 {
        match rng.u8(..8) {
            0..3 => (0..rng.u8(..40)).for_each(|_| rig.store_one(rng.u32(1..200), rng.u8(..4) > 0)),
            3 | 4 if members.is_empty() => {
                let (max_bytes, min_pending) = (NonZeroU64::new(rng.u64(..3) * 900), (rng.u8(..9) == 0).then_some(9));
                let ask = PullRequest { max_bytes, min_pending, reply_bytes: 9, ..rig.ask(rng.u32(1..50)) };
                rig.consumer.request(rig.now, ask).unwrap();
            }
            5 => _ = rig.nak(rng.u64(..=rig.last), 0),
            6 => rig.now += 11 * SECOND,
            _ => (1..rng.u64(..=rig.last)).for_each(|seq| _ = rig.consumer.ack(rig.now, seq)),
        }
        while let Some(first) = rig.step() {
            let more = if uses_credit { on_credit(&mut rig, first.to) } else { Vec::new() };
            credited += more.len();
            sent.extend([first].into_iter().chain(more));
        }
        rig.flush();
    }
    (format!("{:?}", (sent, rig.events(), rig.consumer.info(), rig.written)), credited)
}

#[test]
fn credit_changes_nothing() {
    let mut credited = 0;
    for seed in 0..100 {
        let (short, long) = (history(seed, true), history(seed, false));
        assert!(short.0 == long.0, "seed {seed}");
        credited += short.1;
    }
    assert!(credited > 2000, "only {credited} deliveries on credit");
}
