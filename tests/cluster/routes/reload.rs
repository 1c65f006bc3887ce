//! A reload changes routes under clients that stay connected.

use crate::cluster::nodes::Kind;
use crate::cluster::nodes::Kind::{Leat, Reference};
use crate::cluster::sites::{ACCOUNTS, Site, cluster, in_each_role, passing, talk};
use crate::support::{Client, TIMEOUT, free_port, side_by_side, wait_until};

fn subscriber(site: &Site, subjects: &[&str]) -> Client {
    let mut client = site.server.client();
    subjects.iter().for_each(|subject| client.subscribe(subject, subject));
    client
}

#[test]
fn routes_are_added_and_removed() {
    side_by_side([(Reference, 2), (Leat(2), 1)], |(kind, shards)| {
        let [first, second] = [kind, Leat(shards)].map(|kind| Site::start(kind, &cluster("", &[])));
        let (mut here, mut there) = (first.server.client(), second.server.client());
        for _ in 0..2 {
            assert!(second.try_reload(&cluster("", &[first.route])).contains("Reloaded: cluster routes"));
            talk(&mut here, &mut there);
            second.reload(&cluster("", &[]));
            first.await_routes(0);
        }
    });
}

#[test]
fn what_cannot_be_applied_is_refused() {
    let site = Site::start(Leat(1), &cluster("", &[]));
    let port = free_port();
    let said = site.try_reload(&cluster(&format!("port: {port}"), &[]));
    assert!(said.contains(&format!("not supported for cluster port: old={}, new={port}", site.route)), "{said}");
    let said = site.try_reload(&cluster("host: localhost", &[]));
    assert!(said.contains("not supported for cluster host: old=127.0.0.1, new=localhost"), "{said}");
    let said = site.try_reload(&cluster("accounts: [NONE]", &[]));
    assert!(said.contains("unable to add account \"NONE\" to the list of dedicated routes"), "{said}");
}

#[test]
fn permissions_change_on_the_same_connections() {
    const BOTH: &[&str] = &["a", "b"];
    let rules = |import: &str, export: &str| {
        cluster(&format!("permissions {{ import: [{import}, \"probe.*\"], export: {{ deny: {export} }} }}"), &[])
    };
    in_each_role(|guarded, other| {
        let first = Site::start(guarded, &rules("a", "a"));
        let second = Site::start(other, &cluster("", &[first.route]));
        let ids = || second.await_routes(4).iter().filter_map(|route| route["rid"].as_u64()).max();
        let before = ids();
        let (mut inside, mut outside) = (subscriber(&first, BOTH), subscriber(&second, BOTH));
        let (mut exporting, mut importing) = (first.server.client(), second.server.client());
        let mut passed = || [passing(&mut importing, &mut inside, BOTH), passing(&mut exporting, &mut outside, BOTH)];
        assert_eq!(passed(), [["a"], ["b"]]);
        first.reload(&rules("b", "b"));
        wait_until("the new permissions hold", TIMEOUT, || passed() == [["b"], ["a"]]);
        assert_eq!(ids(), before);
    });
}

#[test]
fn compression_and_pool_size_change() {
    in_each_role(|accepting, dialling| {
        let first = Site::start(accepting, &cluster("", &[]));
        let second = Site::start(dialling, &cluster("", &[first.route]));
        let (mut here, mut there) = (first.server.client(), second.server.client());
        let mut expect = |count: usize, mode: &str| {
            wait_until(&format!("there are {count} routes with {mode}"), TIMEOUT, || {
                let fits = |site: &Site| site.routes().iter().map(|route| &route["compression"]).eq(vec![mode; count]);
                fits(&first) && fits(&second)
            });
            talk(&mut here, &mut there);
        };
        expect(4, "off");
        first.reload(&cluster("compression: s2_better", &[]));
        expect(4, "s2_better");
        second.reload(&cluster("pool_size: 5", &[first.route]));
        expect(6, "s2_better");
        first.reload(&cluster("pool_size: -1, compression: off", &[]));
        expect(1, "off");
    });
}

#[test]
fn both_servers_begin_to_pool() {
    let first = Site::start(Kind::Leat(1), &cluster("pool_size: -1", &[]));
    let second = Site::start(Kind::Leat(2), &cluster("pool_size: -1", &[first.route]));
    first.talks_to(&second);
    first.reload(&cluster("", &[]));
    second.reload(&cluster("", &[first.route]));
    first.await_routes(4);
}

/// Subscriptions move with it, so that nothing comes twice.
#[test]
fn an_account_gets_a_route_of_its_own_and_loses_it() {
    in_each_role(|accepting, dialling| {
        let text = |keys: &str, routes: &[u16]| cluster(keys, routes) + ACCOUNTS;
        let first = Site::start(accepting, &text("", &[]));
        let second = Site::start(dialling, &text("", &[first.route]));
        let (mut here, mut there) = (subscriber(&first, &["here"]), subscriber(&second, &["there"]));
        let mut expect = |count| {
            first.await_routes(count);
            second.await_routes(count);
            assert_eq!(passing(&mut here, &mut there, &["there"; 5]), ["there"; 5]);
            assert_eq!(passing(&mut there, &mut here, &["here"; 5]), ["here"; 5]);
        };
        expect(4);
        second.reload(&text("accounts: [A]", &[first.route]));
        expect(5);
        first.reload(&text("accounts: [A]", &[]));
        expect(5);
        second.reload(&text("", &[first.route]));
        first.reload(&text("", &[]));
        expect(4);
    });
}
