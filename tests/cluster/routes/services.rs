//! A request to JetStream or NATS Streaming reaches one service, over routes and over gateways.

use serde_json::json;

use crate::cluster::gateways::gateway;
use crate::cluster::nodes::Kind::Leat;
use crate::cluster::sites::{Site, cluster, reach};
use crate::support::js_api::JsApi;
use crate::support::side_by_side;

/// Runs a test with two servers that have these settings: in one cluster, and in two.
fn over_each_link(here: &str, there: &str, test: impl Fn(&Site, &Site) + Sync) {
    side_by_side(["route", "gateway"], |link| {
        let is_route = link == "route";
        let first = Site::start(Leat(2), &(if is_route { cluster("", &[]) } else { gateway("E", "", &[]) } + here));
        let block = if is_route { cluster("", &[first.route]) } else { gateway("W", "", &[("E", &first)]) };
        test(&first, &Site::start(Leat(1), &(block + there)));
    });
}

#[test]
fn two_of_one_name_are_refused_with_the_remedy() {
    for (service, remedy) in [
        ("jetstream {}", "switch it off on one, or give each its own domain"),
        ("streaming { id: same, store: memory }", "switch it off on one, or give each its own cluster id"),
    ] {
        over_each_link(service, service, |first, second| {
            for site in [first, second] {
                site.server.await_stderr("serves the clients of all servers");
                site.server.await_stderr(remedy);
                assert!(site.routes().is_empty() && !site.server.stderr().contains("registered"));
            }
        });
    }
}

#[test]
fn each_domain_answers_its_own_clients_and_those_that_name_it() {
    over_each_link("jetstream { domain: east }", "jetstream { domain: west }", |first, second| {
        let mut api = JsApi::new(first.server.client());
        first.talks_to(second);
        assert_eq!(api.create_stream("S", &json!({}))["error"], json!(null));
        for (subject, domain, streams) in [("$JS.west.API.INFO", "west", 0), ("$JS.API.INFO", "east", 1)] {
            let answer = api.ask(subject, "");
            assert_eq!((&answer["domain"], &answer["streams"]), (&json!(domain), &json!(streams)));
        }
        assert_eq!(reach(&mut second.server.client(), &mut api.0), [""; 0]);
    });
}

#[test]
fn a_server_without_jetstream_is_served_by_the_other() {
    over_each_link("jetstream {}", "", |first, second| {
        let mut api = JsApi::new(second.server.client());
        first.talks_to(second);
        assert_eq!(api.create_stream("S", &json!({}))["error"], json!(null));
        first.talks_to(second);
        api.store("S", 2);
    });
}
