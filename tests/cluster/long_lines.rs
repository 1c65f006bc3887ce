//! No subject, reply subject or queue name that `max_control_line` allows breaks a connection between servers.

use std::collections::BTreeSet;

use crate::cluster::gateways::gateway;
use crate::cluster::nodes::Kind::{self, Leat, Reference};
use crate::cluster::sites::{Site, cluster, sync, talk};
use crate::support::{free_port, side_by_side};

/// Runs a test from one server to another over each kind of link, which has to last.
fn over_each_link(kinds: [Kind; 2], more: &str, test: impl Fn(&Site, &Site) + Sync) {
    side_by_side(["route", "gateway", "leafnode"], |link| {
        let address = format!("127.0.0.1:{}", free_port());
        let block = match link {
            "route" => cluster("", &[]),
            "gateway" => gateway("E", "", &[]),
            _ => format!("leafnodes {{ listen: {address:?} }}\n"),
        };
        let first = Site::start(kinds[0], &(block + more));
        let block = match link {
            "route" => cluster("", &[first.route]),
            "gateway" => gateway("W", "", &[("E", &first)]),
            _ => format!("leafnodes {{ remotes: [{{ url: \"nats://{address}\" }}] }}\n"),
        };
        let second = Site::start(kinds[1], &(block + more));
        test(&first, &second);
        for log in [&first, &second].map(|site| site.server.stderr().to_lowercase()) {
            assert!(!log.contains("control line exceeded"));
        }
    });
}

#[test]
fn what_is_too_long_stays_on_its_server() {
    let (fits, long, huge) = ("f".repeat(60_000), "l".repeat(65_000), "h".repeat(300_000));
    for kinds in [[Leat(2), Leat(1)], [Reference, Leat(2)]] {
        over_each_link(kinds, "max_control_line: 1MB", |here, there| {
            let (mut near, mut far) = (here.server.client(), there.server.client());
            near.send(format!("SUB a.{long} 1\r\nSUB {huge} 2\r\nSUB q {long} 3\r\n"));
            far.send("SUB a.* 1\r\n");
            talk(&mut near, &mut far);
            for arguments in [format!("a.{long}"), format!("a.{huge}"), format!("a.b {long}"), format!("a.{fits}")] {
                near.publish(&arguments, "PING\r\n");
            }
            let lengths: Vec<_> = sync(&mut near, &mut far).iter().map(|message| message.subject.len()).collect();
            assert_eq!(lengths, [2 + fits.len()]);
            assert_eq!(near.next_msg().subject.len(), 2 + long.len());
            if here.server.is_leat() { here } else { there }.server.await_stderr("64512 bytes between servers");
        });
    }
}

/// The reference begins a route with its subscriptions, which the handshake must not choke on.
#[test]
fn a_long_subscription_does_not_prevent_a_route() {
    let here = Site::start(Reference, &(cluster("", &[]) + "max_control_line: 1MB"));
    let mut near = here.server.client();
    near.send(format!("SUB {} 1\r\n", "h".repeat(300_000)));
    near.fence();
    let there = Site::start(Leat(1), &cluster("", &[here.route]));
    there.server.await_stderr("64512 bytes between servers");
    talk(&mut near, &mut there.server.client());
    assert!(!there.server.stderr().contains("control line exceeded"));
}

#[test]
fn queue_groups_that_fill_several_lines_all_get_the_message() {
    for kinds in [[Leat(2), Leat(2)], [Leat(1), Reference]] {
        over_each_link(kinds, "", |here, there| {
            let (mut near, mut far) = (here.server.client(), there.server.client());
            (0..40).for_each(|sid| far.send(format!("SUB jobs {sid:q>4000} {sid}\r\n")));
            // The reference gives subscribers outside of groups a copy for each line.
            let plain = there.server.is_leat().then(|| far.send("SUB jobs plain\r\n")).iter().count();
            talk(&mut near, &mut far);
            near.publish("jobs reply", "work");
            let sids: Vec<_> = sync(&mut near, &mut far).into_iter().map(|message| message.sid).collect();
            assert_eq!([sids.len(), BTreeSet::from_iter(sids).len()], [40 + plain; 2]);
        });
    }
}
