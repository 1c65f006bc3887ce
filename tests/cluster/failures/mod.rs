//! Routes, gateways and leafnode connections heal by themselves, without storms, and interest is exact afterwards. A
//! link that is slow harms nobody else, and a server that leaves in order takes no confirmed message with it.
//!
//! Each test runs with every kind of link, between two servers of this program and with the reference at either end.

mod pair;

use crate::cluster::network::Flow;
use crate::cluster::nodes::Kind;
use crate::support::{TIMEOUT, side_by_side};
use pair::{Link, Pair, with_queue};

/// A silent link is given up within two seconds.
const IMPATIENT: &str = "ping_interval: \"500ms\", ping_max: 3";
const LEAT: [Kind; 2] = [Kind::Leat(2), Kind::Leat(1)];
/// The programs, and the side that is struck. Leat has to cope in either role.
const STRUCK: [([Kind; 2], usize); 3] =
    [(LEAT, 0), ([Kind::Reference, Kind::Leat(2)], 0), ([Kind::Leat(1), Kind::Reference], 1)];

fn with_each_link(cases: &[([Kind; 2], usize)], settings: &str, test: impl Fn(&mut Pair, usize) + Sync) {
    let links = [Link::Route, Link::Gateway, Link::Leafnode];
    side_by_side(cases.iter().flat_map(|case| links.map(|link| (link, *case))), |(link, (kinds, side))| {
        let mut pair = Pair::start(link, kinds, settings);
        test(&mut pair, side);
        pair.assert_no_storm();
    });
}

/// Strikes one side until the other one has forgotten its interest. Subscriptions come and go while the link is down.
fn heals(strike: impl Fn(&mut Pair, usize) + Sync, mend: impl Fn(&mut Pair, usize) + Sync) {
    with_each_link(&STRUCK, IMPATIENT, |pair, struck| {
        let change_interest = |pair: &mut Pair, at: usize| {
            pair.sides[at].unsubscribe(&format!("{at}.gone"));
            pair.sides[at].subscribe(&format!("{at}.new"));
        };
        (0..2).for_each(|at| pair.sides[at].subscribe(&format!("{at}.gone")));
        pair.await_flow("gone");
        strike(pair, struck);
        pair.sides[1 - struck].await_no_interest(&format!("{struck}.kept"));
        change_interest(pair, 1 - struck);
        mend(pair, struck);
        change_interest(pair, struck);
        pair.await_flow("new");
        pair.await_flow("kept");
        for at in [0, 1] {
            let [here, there] = pair.seen_from(at);
            there.await_no_interest(&format!("{at}.gone"));
            let kept = format!("{at}.kept");
            for subject in with_queue(&kept) {
                there.publish_numbers(&subject, 20, 0);
                here.expect_numbers(20);
            }
            // Interest that was counted twice would stay.
            here.unsubscribe(&kept);
            there.await_no_interest(&kept);
        }
    });
}

#[test]
fn links_heal_after_a_kill() {
    let restart = |pair: &mut Pair, at: usize| {
        pair.sides[at].restart();
        pair.sides[at].subscribe(&format!("{at}.kept"));
    };
    heals(|pair, at| pair.sides[at].server.kill(), restart);
}

#[test]
fn links_heal_after_a_server_was_stopped_until_they_were_stale() {
    let signal = |signal| move |pair: &mut Pair, at: usize| pair.sides[at].server.signal(signal);
    heals(signal(libc::SIGSTOP), signal(libc::SIGCONT));
}

#[test]
fn links_heal_after_a_partition() {
    heals(|pair, _| pair.network.set([Flow::Cut; 2]), |pair, _| pair.network.set([Flow::Free; 2]));
}

/// The side that is struck hears the other one, and is not heard.
#[test]
fn links_heal_after_a_partition_of_one_direction() {
    let flows = |struck| [0, 1].map(|to| if to == struck { Flow::Free } else { Flow::Cut });
    heals(|pair, struck| pair.network.set(flows(struck)), |pair, _| pair.network.set([Flow::Free; 2]));
}

#[test]
fn a_slow_link_carries_everything_in_order() {
    with_each_link(&STRUCK, "", |pair, _| {
        pair.network.set([Flow::Slow; 2]);
        (0..2).for_each(|at| pair.sides[1 - at].publish_numbers(&format!("{at}.kept"), 500, 100));
        pair.sides.iter_mut().for_each(|side| side.expect_numbers(500));
    });
}

/// Far more than `max_pending` is published for a link that takes nothing. Meanwhile another client of that server talks
/// to one of a third server, which would take until the write deadline if it had to wait for the link.
#[test]
fn a_link_that_takes_nothing_harms_nobody_else() {
    with_each_link(&[(LEAT, 0)], "max_pending: 2MB, write_deadline: \"10m\"", |pair, _| {
        let mut third = pair.third(Kind::Leat(1));
        third.subscribe("2.kept");
        let [first, second] = &mut pair.sides;
        second.subscribe("flood");
        second.await_flow_from(first, "flood");
        third.await_flow_from(first, "2.kept");
        first.await_flow_from(&mut third, "0.kept");
        pair.network.set([Flow::Free, Flow::Cut]);
        let mut flooder = first.server.client();
        let flood = std::thread::spawn(move || {
            let payload: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(256 << 10).collect();
            (0..48).for_each(|_| flooder.publish("flood", &payload));
            flooder.expect_nothing();
        });
        let mut is_over = false;
        while !std::mem::replace(&mut is_over, flood.is_finished()) {
            first.publish_numbers("2.kept", 10, 0);
            third.expect_numbers(10);
            third.publish_numbers("0.kept", 10, 0);
            first.expect_numbers(10);
        }
        flood.join().expect("the publisher is slowed down, and stays connected");
        second.unsubscribe("flood");
        pair.network.set([Flow::Free; 2]);
        pair.await_flow("kept");
    });
}

/// When the signal comes, more confirmed messages wait for the link than its sockets hold.
fn leaves_without_loss(signal: i32) {
    const COUNT: usize = 200;
    let cases = [([Kind::Leat(2), Kind::Reference], 0), (LEAT, 1)];
    with_each_link(&cases, "lame_duck_grace_period: \"1ms\"", |pair, leaving| {
        pair.network.set([Flow::Cut; 2]);
        let side = &mut pair.sides[leaving];
        side.publish_numbers(&format!("{}.kept", 1 - leaving), COUNT, 32 << 10);
        side.server.signal(signal);
        side.server.await_stderr("Trapped");
        pair.network.set([Flow::Free; 2]);
        pair.sides[1 - leaving].expect_numbers(COUNT);
        assert!(pair.sides[leaving].server.wait_exit(TIMEOUT).is_some_and(|status| status.success()));
    });
}

#[test]
fn a_drain_loses_no_confirmed_message() {
    leaves_without_loss(libc::SIGTERM);
}

#[test]
fn lame_duck_mode_loses_no_confirmed_message() {
    leaves_without_loss(libc::SIGUSR2);
}
