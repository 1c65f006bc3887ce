//! Connections come, go and come back, and wrong ones are refused with the reason.

use std::io::Write as _;

use super::*;

const LOOP: &str = "Delaying attempt to reconnect for 30s";

fn last_words(mut peer: Client) -> String {
    String::from_utf8_lossy(&peer.read_to_end()).into_owned()
}

#[test]
fn a_leafnode_tries_each_url_and_those_that_it_learns() {
    in_each_role(|hub, leaf| {
        const LOGIN: &str = "authorization { user: l, password: l }";
        let [first_block, second_block] = cluster_of_two("hubs");
        let first = Site::hub(hub, LOGIN, &first_block);
        let urls = [format!("nats://127.0.0.1:{}", free_port()), first.url("l:l@")];
        let leaf = Site::start(leaf, 0, &format!("remotes: [{{urls: {urls:?}, no_randomize: true}}]"), "");
        let mut client = leaf.client();
        client.subscribe("kept", "kept");
        first.await_links(1);
        leaf.server.await_stderr("Error trying to connect as leafnode to remote server");
        let second = Site::hub(hub, LOGIN, &second_block);
        wait_until("the hub names both", TIMEOUT, || first.dial().info()["leafnode_urls"][1].is_string());
        sync(&mut second.client(), &mut client);
        drop(first);
        second.await_links(1);
        let mut publisher = second.client();
        sync(&mut publisher, &mut client);
        publisher.publish("kept", "again");
        assert_eq!(client.next_msg().text(), "again");
    });
}

#[test]
fn a_reload_adds_disables_and_removes_remotes() {
    let hubs = [Leat(1), Reference].map(|kind| Site::hub(kind, "", ""));
    let leaf = Site::start(Leat(2), 0, "", "");
    let mut client = leaf.client();
    let (first, second) = (hubs[0].url(""), hubs[1].url(""));
    leaf.reload(&remote(&first, ""), "");
    sync(&mut client, &mut hubs[0].client());
    let port = hubs[0].links()[0]["port"].as_u64().expect("a port");
    for is_disabled in [false, true, false] {
        leaf.reload(&format!("remotes: [{{url: {second:?}, disabled: {is_disabled}}}, {{url: {first:?}}}]"), "");
        hubs[1].await_links(usize::from(!is_disabled));
    }
    assert_eq!(hubs[0].links()[0]["port"], port, "the remote that has not changed keeps its connection");
    leaf.reload(&remote(&second, ""), "");
    hubs[0].await_links(0);
    talk(client, hubs[1].client());
    let said = leaf.config.reload(&leaf.server, &text(free_port(), "", ""));
    assert!(said.contains("config reload not supported for LeafNode"), "{said}");
}

#[test]
fn a_loop_is_found() {
    in_each_role(|one, other| {
        let port = free_port();
        let one = Site::hub(one, &remote(&format!("nats://127.0.0.1:{port}"), ""), "");
        let other = Site::start(other, port, &remote(&one.url(""), ""), "");
        [&one, &other].iter().for_each(|site| site.server.await_stderr(LOOP));
        wait_until("the loop is open", TIMEOUT, || one.links().len() < 2);
    });
}

/// Another remote, which fails for a lesser reason, shows how many attempts there would have been.
#[test]
fn after_some_errors_the_next_attempt_waits() {
    let errors = ["Loop detected for leafnode account", "remote leafnode has same cluster name", "Something else"];
    let hubs = errors.map(|_| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let remotes = hubs
        .each_ref()
        .map(|hub| format!("{{url: \"nats://{}\", first_info_timeout: \"1m\"}}", hub.local_addr().unwrap()));
    let _leaf = Site::start(Leat(1), 0, &format!("remotes: [{}]", remotes.join(",")), "");
    let mut attempts = [0; 3];
    wait_until("the last remote has been dialled often", TIMEOUT, || {
        for (at, hub) in hubs.iter().enumerate() {
            hub.set_nonblocking(true).unwrap();
            let Ok((mut stream, _)) = hub.accept() else { continue };
            attempts[at] += 1;
            // The first error comes when the handshake is over.
            let info = json!({"server_id": "H", "client_id": 1, "leafnode_urls": [hub.local_addr().unwrap()], "info_on_connect": at > 0});
            stream.write_all(format!("INFO {info}\r\n-ERR '{}'\r\n", errors[at]).as_bytes()).unwrap();
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            std::io::copy(&mut stream, &mut std::io::sink()).expect("the leafnode closes the connection");
        }
        attempts[2] == 5
    });
    assert_eq!(attempts, [1, 1, 5]);
}

#[test]
fn a_hub_refuses_its_own_cluster_and_old_versions() {
    const CLUSTER: &str = "cluster { name: same, listen: \"127.0.0.1:-1\" }";
    in_each_role(|hub, leaf| {
        let hub = Site::hub(hub, "min_version: \"2.100.0\"", CLUSTER);
        let [same, old] = [CLUSTER, ""].map(|more| Site::leaf(leaf, &hub.url(""), "", more));
        same.server.await_stderr("same cluster name error. Delaying attempt to reconnect for 30s");
        old.server.await_stderr("minimum version requirement. Delaying attempt to reconnect for 5s");
        assert_eq!(hub.links().len(), 0);
    });
}

#[test]
fn a_second_connection_of_a_leafnode_replaces_the_first() {
    side_by_side([Leat(2), Reference], |hub| {
        let hub = Site::hub(hub, "", "");
        let join = |account: &str| {
            let mut peer = hub.dial();
            peer.send(format!("CONNECT {}\r\n", json!({"name": "L", "cluster": "L", "remote_account": account})));
            assert_eq!(peer.next_info()["remote_account"], "$G");
            peer
        };
        let [first, _other, _second] = ["A", "B", "A"].map(join);
        assert!(last_words(first).contains("-ERR 'Duplicate Remote LeafNode Connection'"));
        hub.await_links(2);
    });
}

#[test]
fn strangers_are_told_what_is_wrong() {
    let hub = Site::hub(Leat(1), "", "");
    let silent = hub.dial();
    for (said, answer) in [
        ("CONNECT {\"lang\":\"go\"}", "attempted to connect to leaf node port"),
        ("CONNECT {\"gateway\":\"G\"}", "Rejecting connection from gateway \"G\" on the leafnode port"),
        ("CONNECT {\"cluster\":\"a\\r\\nb\"}", "cluster name cannot contain spaces"),
        ("LS+ everything", "Authorization Violation"),
        ("INFO {\"compression\":\"zip\"}", "unsupported compression mode \"zip\""),
    ] {
        let mut peer = hub.dial();
        peer.send(format!("{said}\r\n"));
        assert_eq!(last_words(peer), format!("-ERR '{answer}'\r\n"));
    }
    hub.dial().send("INFO {\"compression\":\"s2_fast\"}\r\n\x01\x05\0\0wrong");
    Site::leaf(Leat(1), &hub.server.url(), "", "").server.await_stderr("attempted to connect to wrong port");
    talk(Site::leaf(Leat(1), &hub.url(""), "", "").client(), hub.client());
    assert_eq!(last_words(silent), "-ERR 'Authentication Timeout'\r\n");
}

#[test]
fn settings_that_cannot_work_stop_the_start() {
    let url = format!("nats://l:s3cret@127.0.0.1:{}", free_port());
    for (keys, error) in [
        (remote(&url, "account: X"), "cannot find local account \"X\" specified in leafnode remote"),
        ("authorization { user: l, account: X }".to_owned(), "cannot find local account \"X\""),
        ("authorization { password: s3cret }".to_owned(), "would let everybody in"),
        (format!("remotes: [{{url: {url:?}}}, {{url: {url:?}}}]"), "duplicate remote"),
        (
            format!("remotes: [{{urls: [{url:?}, {:?}]}}]", url.replace("nats", "ws")),
            "a mix of websocket and non-websocket",
        ),
        ("remotes: [{hub: true}]".to_owned(), "has no url"),
    ] {
        let said = Config::new(&text(0, &keys, "")).server().start_in_vain().stderr;
        assert!(said.contains(error) && !said.contains("s3cret"), "{said}");
    }
}

#[test]
fn a_hub_that_advertises_nothing_is_joined() {
    in_each_role(|hub, leaf| {
        let hub = Site::hub(hub, "no_advertise: true", "websocket { listen: \"127.0.0.1:-1\", no_tls: true }");
        for url in [hub.url(""), format!("ws://{}", hub.server.websocket_addr())] {
            let leaf = Site::leaf(leaf, &url, "", "");
            sites::talk(&mut hub.client(), &mut leaf.client());
        }
    });
}

#[test]
fn a_leafnode_may_ignore_the_servers_that_it_is_told_of() {
    let [first, second] = cluster_of_two("hubs").map(|block| Site::hub(Leat(1), "", &block));
    wait_until("the hub names both", TIMEOUT, || first.dial().info()["leafnode_urls"][1].is_string());
    let leaf = Site::leaf(Leat(1), &first.url(""), "ignore_discovered_servers: true", "");
    leaf.await_links(1);
    drop(first);
    leaf.server.await_stderr("(attempt 3)");
    assert_eq!(second.links().len(), 0);
}
