//! A cluster of three nats-servers is changed to Leat and back as `src/cli/manual/rolling.md` says, while clients of
//! four libraries publish and subscribe, and loses no message that one of them could expect.
//!
//! A message is *confirmed* if it has come back to its own publisher. A client *moves* if it is connected to the server
//! that is told to leave. The whole run is cut into periods, in each of which one server leaves or one joins. For each
//! period, publisher and subscriber:
//!
//! - *Expected* are all messages of the publisher; if that moves, all confirmed ones.
//! - The subscriber gets all that are expected. If it moves, it may miss one unbroken run of them for each connection
//!   that the publisher has.
//! - It gets those of each of the publisher's connections in order, and none twice. If it moves, it may get one unbroken
//!   run of each connection again: what was still on a route to its new server.

mod chatter;
mod hosts;

use std::collections::HashSet;

use serde_json::json;

use crate::support::{Client, TIMEOUT, wait_until};
use chatter::{Chatter, LIBRARIES};
use hosts::Host;

const TO_LEAT: &str = "Start Leat";
const TO_REFERENCE: &str = "The way back";

#[test]
fn a_cluster_changes_to_leat_and_back_under_load() {
    let mut hosts = Host::three();
    hosts.iter_mut().for_each(|host| host.start(TO_REFERENCE));
    hosts.iter_mut().for_each(|host| host.run("Wait for the routes"));
    let chatter = Chatter::start(&hosts.each_ref().map(|host| format!("nats://{}", host.clients)));
    let mut run = Run { chatter, probes: 0, periods: Vec::new() };
    run.end_period("the start".to_owned(), Vec::new(), hosts.iter());
    for start in [TO_LEAT, TO_REFERENCE] {
        for at in 0..hosts.len() {
            hosts[at].run("Check the file");
            let movers = hosts[at].client_names();
            hosts[at].run("Let the server leave");
            let others = hosts.iter().filter(|host| host.clients != hosts[at].clients);
            run.end_period(format!("{start}: server {at} leaves"), movers, others);
            hosts[at].start(start);
            hosts[at].run("Wait for the routes");
            run.end_period(format!("{start}: server {at} joins"), Vec::new(), hosts.iter());
        }
    }
    run.check();
}

struct Run {
    chatter: Chatter,
    probes: u64,
    periods: Vec<Period>,
}

struct Period {
    name: String,
    movers: Vec<String>,
    /// The number of the last message of each library.
    ends: [u64; 4],
}

impl Run {
    /// Waits until each of these servers reaches all clients, and then until all have heard from each other.
    fn end_period<'a>(&mut self, name: String, movers: Vec<String>, hosts: impl Iterator<Item = &'a Host>) {
        let chatter = &self.chatter;
        let have_all = |publisher, number| LIBRARIES.iter().all(|client| chatter.last(client, publisher) >= number);
        for host in hosts {
            self.probes += 1;
            let mut probe = Client::connect(host.clients).login(&json!({"verbose": false}));
            wait_until(&format!("all clients are reached ({name})"), TIMEOUT, || {
                probe.publish("chatter.probe", self.probes.to_string());
                probe.expect_nothing();
                have_all("probe", self.probes)
            });
        }
        let next = |publisher| LIBRARIES.iter().map(|client| chatter.last(client, publisher) + 1).fold(0, u64::max);
        let ends = LIBRARIES.map(next);
        wait_until(&format!("all hear from each other ({name})"), TIMEOUT, || {
            LIBRARIES.iter().zip(ends).all(|(publisher, end)| have_all(publisher, end))
        });
        self.periods.push(Period { name, movers, ends });
    }

    fn check(&self) {
        for (before, period) in self.periods.iter().zip(&self.periods[1..]) {
            let moves = |client| period.movers.iter().any(|mover| mover == client);
            for (at, publisher) in LIBRARIES.into_iter().enumerate() {
                let published = before.ends[at] + 1..=period.ends[at];
                let got = |client| -> Vec<u64> {
                    self.chatter.got(client, publisher).into_iter().filter(|got| published.contains(got)).collect()
                };
                let expected = if moves(publisher) { got(publisher) } else { published.clone().collect() };
                let connections = 1 + usize::from(moves(publisher));
                for subscriber in LIBRARIES {
                    let what = format!("{}, {:?} move: from {publisher} to {subscriber}", period.name, period.movers);
                    let allowed = if moves(subscriber) { connections } else { 0 };
                    let (got, again) = without_repetitions(got(subscriber));
                    assert!(again.len() <= allowed, "{what}: these have come twice: {again:?}");
                    assert!(is_in_order(&got, connections), "{what}: out of order in {got:?}");
                    let gaps = gaps(&expected, &got);
                    assert!(gaps.len() <= allowed, "{what}: of {published:?} these are lost: {gaps:?}");
                }
            }
        }
    }
}

/// The numbers as they have come first, and the unbroken runs of those that have come again.
fn without_repetitions(got: Vec<u64>) -> (Vec<u64>, Vec<Vec<u64>>) {
    let mut seen = HashSet::new();
    let (first, again): (Vec<u64>, Vec<u64>) = got.into_iter().partition(|number| seen.insert(*number));
    (first, again.chunk_by(|one, next| one + 1 == *next).map(<[u64]>::to_vec).collect())
}

/// The unbroken runs of expected numbers that have not come.
fn gaps<'a>(expected: &'a [u64], got: &[u64]) -> Vec<&'a [u64]> {
    let got: HashSet<_> = got.iter().collect();
    expected.split(|number| got.contains(number)).filter(|gap| !gap.is_empty()).collect()
}

/// Whether the numbers rise. Where there are two connections, those of the second may overtake those of the first.
fn is_in_order(got: &[u64], connections: usize) -> bool {
    let mut highest = 0;
    let overtaken = got.iter().copied().filter(|number| {
        highest = highest.max(*number);
        *number < highest
    });
    let end_of_first = overtaken.max().filter(|_| connections == 2).unwrap_or(0);
    let (first, second): (Vec<u64>, Vec<u64>) = got.iter().partition(|number| **number <= end_of_first);
    [first, second].iter().all(|numbers| numbers.is_sorted_by(|earlier, later| earlier < later))
}

#[test]
fn losses_repetitions_and_disorder_are_noticed() {
    assert_eq!(gaps(&[1, 2, 4, 5, 6], &[1, 3, 5]), [&[2, 4][..], &[6]]);
    assert_eq!(without_repetitions(vec![1, 2, 3, 2, 3, 4, 1]), (vec![1, 2, 3, 4], vec![vec![2, 3], vec![1]]));
    assert!(is_in_order(&[1, 4, 2, 5, 3], 2));
    for (got, connections) in [(&[1, 3, 2][..], 1), (&[1, 1], 1), (&[1, 2, 1], 2), (&[2, 1, 4, 3], 2)] {
        assert!(!is_in_order(got, connections), "{got:?}");
    }
}
