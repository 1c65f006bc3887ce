//! Whatever the shape of the tree, each subscriber gets a message once, and so does each queue group.

use super::*;

/// A client on each site publishes to all of them, and to a queue group that has members on the sites `workers`.
fn everything_arrives_once(sites: &[&Site], workers: &[usize]) {
    const MESSAGES: usize = 40;
    let (all, work) = (unique("all."), unique("work."));
    let [mut publishers, mut subscribers] =
        [(); 2].map(|()| sites.iter().map(|site| site.client()).collect::<Vec<_>>());
    subscribers.iter_mut().for_each(|client| client.subscribe(&all, "all"));
    workers.iter().for_each(|at| subscribers[*at].send(format!("SUB {work} group work\r\n")));
    let sent: Vec<usize> = (0..MESSAGES).collect();
    for (from, publisher) in publishers.iter_mut().enumerate() {
        subscribers.iter_mut().for_each(|subscriber| assert_eq!(sync(publisher, subscriber).len(), 0));
        for number in &sent {
            [&all, &work].into_iter().for_each(|subject| publisher.publish(subject, number.to_string()));
        }
        let mut done = Vec::new();
        for (to, subscriber) in subscribers.iter_mut().enumerate() {
            let got = sync(publisher, subscriber);
            let numbers = |sid: &str| -> Vec<usize> {
                got.iter().filter(|got| got.sid == sid).map(|got| got.text().parse().expect("a number")).collect()
            };
            assert_eq!(numbers("all"), sent, "from {from} to {to}");
            done.extend(numbers("work"));
        }
        done.sort_unstable();
        assert_eq!(done, sent, "the work of {from} for {workers:?}");
    }
}

#[test]
fn hub_and_leafnode() {
    in_each_role(|hub, leaf| {
        let hub = Site::hub(hub, "", "");
        let leaves = ["", "hub: true"].map(|keys| Site::leaf(leaf, &hub.url(""), keys, ""));
        for (leaf, is_spoke) in leaves.iter().zip([true, false]) {
            talk(hub.client(), leaf.client());
            assert_eq!(leaf.links()[0]["is_spoke"], is_spoke);
            for workers in [&[0][..], &[1], &[0, 1]] {
                everything_arrives_once(&[&hub, leaf], workers);
            }
        }
    });
}

#[test]
fn a_chain_with_a_branch() {
    in_each_role(|outer, inner| {
        let top = Site::hub(outer, "", "");
        let middle = Site::hub(inner, &remote(&top.url(""), ""), "");
        let [left, right] = [(); 2].map(|()| Site::leaf(outer, &middle.url(""), "", ""));
        talk(top.client(), left.client());
        for workers in [&[0][..], &[2, 3], &[0, 3]] {
            everything_arrives_once(&[&top, &middle, &left, &right], workers);
        }
    });
}

#[test]
fn a_cluster_of_leafnodes_at_a_cluster_of_hubs() {
    in_each_role(|one, other| {
        // The second leafnode is at the same hub as the first, and then at the other one.
        for (second_hub, kinds) in [(0, [one, one, other, other]), (1, [one, other, other, one])] {
            let (hub_blocks, leaf_blocks) = (cluster_of_two("hubs"), cluster_of_two("leaves"));
            let hubs = [0, 1].map(|at| Site::hub(kinds[at], "", &hub_blocks[at]));
            let leaves =
                [0, 1].map(|at| Site::leaf(kinds[2 + at], &hubs[at * second_hub].url(""), "", &leaf_blocks[at]));
            leaves.iter().for_each(|leaf| leaf.await_links(1));
            for workers in [&[1][..], &[3], &[2, 3], &[0, 1, 2, 3]] {
                everything_arrives_once(&[&hubs[0], &hubs[1], &leaves[0], &leaves[1]], workers);
            }
        }
    });
}

#[test]
fn leafnodes_on_both_sides_of_a_gateway() {
    in_each_role(|one, other| {
        let ports = [free_port(), free_port()];
        let hubs = [(one, ports[0], ports[1]), (other, ports[1], ports[0])].map(|(kind, own, far)| {
            let remote = format!("{{name: G{far}, url: \"nats://127.0.0.1:{far}\"}}");
            let gateway = format!("gateway {{ name: G{own}, listen: \"127.0.0.1:{own}\", gateways: [{remote}] }}");
            Site::hub(kind, "", &format!("{gateway}\naccounts {{ SYS {{}} }}, system_account: SYS"))
        });
        let leaves = [(other, &hubs[0]), (one, &hubs[1])].map(|(kind, hub)| Site::leaf(kind, &hub.url(""), "", ""));
        for workers in [&[1][..], &[3], &[2, 3]] {
            everything_arrives_once(&[&hubs[0], &hubs[1], &leaves[0], &leaves[1]], workers);
        }
        talk(leaves[0].client(), leaves[1].client());
    });
}

#[test]
fn isolated_leafnodes_know_nothing_of_each_other() {
    in_each_role(|hub, leaf| {
        for (hub_keys, leaf_keys) in [("isolate: true", ""), ("", "request_isolation: true")] {
            let hub = Site::hub(hub, hub_keys, "");
            let leaves = [(); 2].map(|()| Site::leaf(leaf, &hub.url(""), leaf_keys, ""));
            let [mut middle, mut left, mut right] = [&hub, &leaves[0], &leaves[1]].map(Site::client);
            right.subscribe("news", "news");
            sync(&mut middle, &mut right);
            sync(&mut left, &mut middle);
            left.publish("news", "of the other leafnode");
            sync(&mut left, &mut middle);
            middle.publish("news", "of the hub");
            assert_eq!(right.next_msg().text(), "of the hub");
        }
    });
}

#[test]
fn mappings_and_imports_of_the_hub_serve_a_leafnode() {
    const ACCOUNTS: &str = "accounts {
        A { users: [{user: a, password: a}], mappings { old: new }
            imports: [{service: {account: B, subject: help}}, {stream: {account: B, subject: news}}] }
        B { users: [{user: b, password: b}], exports: [{service: help}, {stream: news}] } }";
    in_each_role(|hub, leaf| {
        let hub = Site::hub(hub, "", ACCOUNTS);
        let leaf = Site::leaf(leaf, &hub.url("a:a@"), "", "");
        let (mut a, mut b, mut far) = (hub.user("a"), hub.user("b"), leaf.client());
        a.subscribe("new", "1");
        b.subscribe("help", "1");
        far.subscribe("news", "1");
        sync(&mut far, &mut a);
        far.send("SUB answer 2\r\nPUB old 0\r\n\r\nPUB help answer 0\r\n\r\n");
        assert_eq!(a.next_msg().subject, "new");
        let reply = b.next_msg().reply.expect("a request");
        for (published, received) in [(&*reply, "answer"), ("news", "news")] {
            b.publish(published, "");
            assert_eq!(far.next_msg().subject, received);
        }
    });
}
