//! Several servers on a simulated network: clusters, gateways between them, and trees of leafnode clusters below.
//!
//! The shards are the real ones, each server has one to three. One seed decides the `layout`, who takes a turn, and how
//! many bytes a connection carries when (`wires`); turns are not interrupted, which is the business of the simulator of
//! one server. Connections are lost with what is in them, noticed late by either end, taken by one end only as when two
//! servers dial each other, and replaced by duplicates. Handshakes are not simulated.
//!
//! Clients (`clients`) act in rounds, after each of which the network heals and comes to rest. What is checked:
//!
//! - always: a message comes only where it matches, once, to one member of a group, in the order of its publisher;
//! - while connections hold: each subscription and group that was there throughout gets each message, also through an
//!   import, and each request has its answer although its inbox is as new as itself;
//! - after healing, interest is exact: a request gets "no responders" if and only if nobody anywhere listens, and in the
//!   end no server wants anything that no client does.

mod clients;
mod layout;
mod wires;

use std::panic::catch_unwind;

use self::clients::{Clients, Weather};
use self::layout::Layout;
use self::wires::Network;
use super::seeds::seeds;
use crate::shard::rules::{Rule, break_rule};

const ROUNDS: usize = 8;
const ACTIONS_PER_ROUND: usize = 30;

/// Gives all that clients were sent, which is equal for equal runs.
fn simulate(seed: u64) -> String {
    let mut rng = fastrand::Rng::with_seed(seed);
    let layout = Layout::random(&mut rng);
    let mut network = Network::new(&layout, rng.fork());
    let mut clients = Clients::new(&layout, &mut network, rng.fork());
    for round in 0..ROUNDS {
        let weather = [Weather::Stormy, Weather::Still, Weather::Changing, Weather::Still][round % 4];
        for _ in 0..ACTIONS_PER_ROUND {
            clients.act(&mut network, weather);
            if weather == Weather::Stormy && rng.u8(..4) == 0 {
                network.strike();
            }
            for _ in 0..rng.usize(..40) {
                network.step();
            }
            clients.read(&mut network);
        }
        network.come_to_rest(|network| clients.read(network));
        clients.check_round(weather);
    }
    clients.unsubscribe_all(&mut network);
    network.come_to_rest(|network| clients.read(network));
    let is_of_servers =
        |subject: &str| ["$", "_R_.", "_GR_.", layout::SERVICE].iter().any(|own| subject.starts_with(own));
    let left: Vec<String> = network.interest().into_iter().filter(|subject| !is_of_servers(subject)).collect();
    assert!(left.is_empty(), "nobody wants {left:?} any more");
    clients.transcript
}

#[test]
fn servers_keep_the_promises_of_one() {
    for seed in seeds(25) {
        simulate(seed);
    }
}

#[test]
fn the_same_seed_does_the_same() {
    for seed in 0..4 {
        assert!(simulate(seed) == simulate(seed), "seed {seed}");
    }
}

#[test]
fn broken_rules_are_found() {
    for rule in [Rule::OriginIgnored, Rule::NoReplyPrefix, Rule::RequestBeforeInterest, Rule::InterestOutlivesLink] {
        break_rule(Some(rule));
        let is_found = (0..100).any(|seed| catch_unwind(|| simulate(seed)).is_err());
        break_rule(None);
        assert!(is_found, "{rule:?}");
    }
}
