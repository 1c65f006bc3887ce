//! Shards take another configuration one after the other. Here two of them run on one thread, so that one can have it
//! while the other has not.

use std::sync::Arc;

use crate::config::access::accounts::Account;
use crate::config::access::authorization::{Identity, User};
use crate::config::{Options, Secret};
use crate::shard::fake::{Place, Rig};

fn user(name: &str, password: &str) -> User {
    User {
        identity: Identity::Password { user: name.into(), password: Some(Secret::new(password)) },
        permissions: None,
        connection_types: Vec::new(),
        proxy_required: false,
    }
}

/// Accounts with a user each, of the same name, whose password is `x` or given.
fn options(accounts: &[(&str, &str)]) -> Options {
    let mut options = Options::default();
    let account = |(name, password): &(&str, &str)| Account {
        name: (*name).into(),
        users: vec![user(name, password)],
        ..Account::default()
    };
    options.access.accounts = accounts.iter().map(account).collect();
    options
}

struct Pair(Rig);

impl Pair {
    fn new(accounts: &[(&str, &str)]) -> Self {
        Self(Rig::new(&options(accounts), 2, 16))
    }

    fn connect(&mut self, shard: usize, user: &str, password: &str) -> Place {
        let hello = format!("CONNECT {{\"user\":\"{user}\",\"pass\":\"{password}\",\"verbose\":false}}\r\n");
        self.0.connect(shard, &hello)
    }

    fn send(&mut self, client: Place, text: &str) {
        self.0.send(client, text);
    }

    fn heard(&mut self, client: Place) -> String {
        self.0.heard(client)
    }

    fn is_closed(&mut self, (shard, slot): Place) -> bool {
        self.0.shards[shard].1.socket(slot).is_closed
    }

    /// The access table that follows, for whichever shards.
    fn next(&mut self, accounts: &[(&str, &str)]) {
        self.0.config.access = Arc::new(self.0.config.access.successor(&options(accounts)));
    }

    fn reload(&mut self, shard: usize) -> usize {
        let (core, world) = &mut self.0.shards[shard];
        core.reload(world, &self.0.config)
    }
}

/// A shard may be told of an account that it does not know yet; when it does, nothing has been missed.
#[test]
fn a_shard_hears_of_an_account_before_it_knows_it() {
    let mut pair = Pair::new(&[("A", "x")]);
    let old = pair.connect(1, "A", "x");
    pair.send(old, "SUB > 1\r\n");
    pair.next(&[("C", "x"), ("A", "x"), ("D", "x")]);
    assert_eq!(pair.reload(0), 0);
    let early = pair.connect(0, "D", "x");
    pair.send(early, "SUB foo 1\r\nSUB foo q 2\r\nPUB foo 1\r\n1\r\n");
    assert_eq!(pair.heard(early), "MSG foo 1 1\r\n1\r\nMSG foo 2 1\r\n1\r\n");
    let refused = pair.connect(1, "D", "x");
    assert_eq!(pair.heard(refused), "-ERR 'Authorization Violation'\r\n");
    assert_eq!(pair.reload(1), 1);
    let late = pair.connect(1, "D", "x");
    pair.send(late, "PUB foo 1\r\n2\r\n");
    assert_eq!(pair.heard(early), "MSG foo 1 1\r\n2\r\nMSG foo 2 1\r\n2\r\n");
    assert_eq!(pair.heard(old), "", "other accounts hear nothing");
}

/// The other shard may have a route that wants them.
#[test]
fn publishes_of_a_new_account_wait_for_all_shards() {
    let mut pair = Pair::new(&[("A", "x")]);
    pair.next(&[("A", "x"), ("B", "x")]);
    let (core, world) = &mut pair.0.shards[0];
    core.begin_reload(world, &pair.0.config);
    let clients = ["A", "B"].map(|user| pair.connect(0, user, "x"));
    clients.iter().for_each(|client| pair.send(*client, "SUB foo 1\r\nPUB foo 0\r\n\r\n"));
    assert_eq!(clients.map(|client| pair.heard(client)), ["MSG foo 1 0\r\n\r\n", ""]);
    pair.reload(1);
    let (core, world) = &mut pair.0.shards[0];
    core.finish_reload(world, 0);
    pair.0.settle();
    assert_eq!(pair.heard(clients[1]), "MSG foo 1 0\r\n\r\n");
}

/// While one shard has the new configuration and the other has not, those who stay miss nothing.
#[test]
fn between_two_reloads_messages_go_on() {
    let mut pair = Pair::new(&[("A", "x"), ("B", "x")]);
    let (publisher, subscriber) = (pair.connect(0, "A", "x"), pair.connect(1, "A", "x"));
    let (gone, other) = (pair.connect(0, "B", "x"), pair.connect(1, "B", "x"));
    pair.send(gone, "SUB foo 1\r\n");
    pair.send(subscriber, "SUB foo 1\r\n");
    pair.next(&[("A", "x")]);
    for (shard, text) in [(0, "1"), (1, "2")] {
        pair.reload(shard);
        pair.send(publisher, &format!("PUB foo 1\r\n{text}\r\n"));
        assert_eq!(pair.heard(subscriber), format!("MSG foo 1 1\r\n{text}\r\n"));
        if shard == 0 {
            assert!(pair.is_closed(gone));
            pair.send(other, "PUB foo 1\r\nx\r\n");
        }
    }
    assert!(pair.is_closed(other));
    assert_eq!([pair.heard(gone), pair.heard(other)], ["", ""]);
}

/// A verdict by an access table that is not in force any more does not count, whatever it is.
#[test]
fn a_verdict_of_the_old_access_table_does_not_count() {
    let [first, second] = ["first", "second"].map(|password| bcrypt::hash(password, 4).expect("a hash"));
    for (password, is_let_in) in [("first", false), ("second", true)] {
        let mut pair = Pair::new(&[("A", &first)]);
        let client = pair.connect(0, "A", password);
        pair.send(client, "PING\r\n");
        pair.next(&[("A", &second)]);
        pair.reload(0);
        for judged in 0..2 {
            assert_eq!(pair.heard(client), "", "{judged} verdicts are not enough");
            let (core, io) = &mut pair.0.shards[0];
            let (slot, cid, check) = io.undecided.pop().expect("something to be decided");
            assert!(io.undecided.is_empty());
            core.login_decided(slot, cid, check.decide_now());
            pair.0.settle();
        }
        let expected = if is_let_in { "PONG\r\n" } else { "-ERR 'Authorization Violation'\r\n" };
        assert_eq!(pair.heard(client), expected);
    }
}
