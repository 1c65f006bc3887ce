//! Servers with a configuration file and ports that are known before they start, and what tests ask of them.

use serde_json::{Value, json};

use crate::cluster::nodes::{Kind, Node};
use crate::support::config::Config;
use crate::support::tls::Authority;
use crate::support::{Client, Msg, Server, TIMEOUT, free_port, side_by_side, wait_for, wait_until};

/// Accounts whose names hash to different members of a pool of three. Clients without credentials are in `A`.
pub(crate) const ACCOUNTS: &str =
    "accounts { A { users: [{user: A, password: x}] }, ACC { users: [{user: ACC, password: x}] } }, no_auth_user: A";

/// A server whose file may say `%route%` and `%gateway%` for its own addresses.
pub(crate) struct Site {
    pub(crate) server: Server,
    pub(crate) route: u16,
    pub(crate) gateway: u16,
    config: Config,
}

/// Runs a test for a server that accepts and one that dials: Leat on either side of the reference, and on both.
pub(crate) fn in_each_role(test: impl Fn(Kind, Kind) + Sync) {
    let pairs = [(Kind::Leat(2), Kind::Reference), (Kind::Reference, Kind::Leat(2)), (Kind::Leat(1), Kind::Leat(1))];
    side_by_side(pairs, |(accepting, dialling)| test(accepting, dialling));
}

/// The block of the cluster `C`, with more keys and with routes to these ports.
pub(crate) fn cluster(keys: &str, routes: &[u16]) -> String {
    let urls: Vec<_> = routes.iter().map(|port| format!("nats://127.0.0.1:{port}")).collect();
    format!("cluster {{ name: C, listen: %route%, routes: {urls:?}\n{keys}\n}}\n")
}

/// A `tls` block with the certificate of this name.
pub(crate) fn tls(authority: &Authority, name: &str, keys: &str) -> String {
    let [cert, key, ca] = [&format!("{name}.pem"), &format!("{name}-key.pem"), "ca.pem"].map(|it| authority.file(it));
    format!("tls {{ cert_file: {cert:?}, key_file: {key:?}, ca_file: {ca:?}, timeout: 10\n{keys}\n}}\n")
}

fn filled(text: &str, route: u16, gateway: u16) -> String {
    text.replace("%route%", &format!("\"127.0.0.1:{route}\"")).replace("%gateway%", &format!("\"127.0.0.1:{gateway}\""))
}

impl Site {
    pub(crate) fn start(kind: Kind, text: &str) -> Self {
        Self::start_at(kind, free_port(), text)
    }

    pub(crate) fn start_at(kind: Kind, route: u16, text: &str) -> Self {
        let gateway = free_port();
        let config = Config::new(&filled(text, route, gateway));
        let server = Node::builder(kind).args(&["-c", config.path()]).start();
        server.await_stderr("Server is ready");
        Self { server, route, gateway, config }
    }

    /// What the server says of a reload with this text.
    pub(crate) fn try_reload(&self, text: &str) -> String {
        self.config.reload(&self.server, &filled(text, self.route, self.gateway))
    }

    pub(crate) fn reload(&self, text: &str) {
        let said = self.try_reload(text);
        assert!(said.contains("Reloaded server configuration"), "{said}");
    }

    pub(crate) fn routes(&self) -> Vec<Value> {
        self.server.get_json("/routez")["routes"].as_array().cloned().unwrap_or_default()
    }

    pub(crate) fn await_routes(&self, count: usize) -> Vec<Value> {
        wait_for(&format!("there are {count} routes"), TIMEOUT, || Some(self.routes()).filter(|all| all.len() == count))
    }

    /// A client in one of [`ACCOUNTS`].
    pub(crate) fn client_of(&self, account: &str) -> Client {
        self.server.connect().login(&json!({"verbose": false, "user": account, "pass": "x"}))
    }

    /// Waits until messages pass both ways.
    pub(crate) fn talks_to(&self, other: &Self) {
        talk(&mut self.server.client(), &mut other.server.client());
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.server.stderr();
            let lines: Vec<_> = log.lines().take(60).collect();
            eprintln!("The server with the ports {} and {}:\n{}", self.route, self.gateway, lines.join("\n"));
        }
    }
}

/// Waits until messages pass both ways. Then each side knows what the other has subscribed to before.
pub(crate) fn talk(one: &mut Client, other: &mut Client) {
    reach(one, other);
    reach(other, one);
}

/// Waits until a message of `from` has come to `to` on a new subject, and gives the subjects of other messages that have.
pub(crate) fn reach(from: &mut Client, to: &mut Client) -> Vec<String> {
    sync(from, to).into_iter().map(|message| message.subject).collect()
}

/// The same, and gives those messages.
pub(crate) fn sync(from: &mut Client, to: &mut Client) -> Vec<Msg> {
    let probe = format!("probe.{}", fastrand::u64(..));
    to.send(format!("SUB {probe} {probe}\r\nUNSUB {probe} 1\r\n"));
    let mut got = Vec::new();
    wait_until("a message arrives", TIMEOUT, || {
        from.publish(&probe, "");
        got.extend(to.messages_to_fence());
        got.iter().any(|message| message.subject == probe)
    });
    got.retain(|message| message.subject != probe);
    got
}

/// Publishes on each subject, and gives those that arrive, as often as they do.
pub(crate) fn passing(from: &mut Client, to: &mut Client, subjects: &[&str]) -> Vec<String> {
    reach(from, to);
    subjects.iter().for_each(|subject| from.publish(subject, ""));
    reach(from, to)
}
