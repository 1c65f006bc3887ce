//! Two servers with a link of any kind over a [`Network`], and clients that find out what each knows of the other.

use std::io::Write;
use std::time::{Duration, Instant};

use crate::cluster::network::Network;
use crate::cluster::nodes::{Kind, Node};
use crate::support::config::Config;
use crate::support::{Client, Msg, Server, TIMEOUT, free_port, wait_until};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Link {
    Route,
    Gateway,
    Leafnode,
}

impl Link {
    /// The block of server `number`, which listens on `port` and is reached at `public`. All dial server 0, at `first`.
    fn block(self, number: usize, port: u16, public: u16, first: u16) -> String {
        let listen = format!("listen: \"127.0.0.1:{port}\", advertise: \"127.0.0.1:{public}\"");
        let url = format!("\"nats://127.0.0.1:{first}\"");
        match (self, number) {
            (Self::Route, 0) => format!("cluster {{ name: C, {listen} }}"),
            (Self::Route, _) => format!("cluster {{ name: C, {listen}, routes: [{url}] }}"),
            (Self::Gateway, _) => format!(
                "gateway {{ name: C{number}, {listen}, connect_retries: 100, gateways: [{{ name: C0, url: {url} }}] }}"
            ),
            (Self::Leafnode, 0) => format!("leafnodes {{ {listen} }}"),
            (Self::Leafnode, _) => format!("leafnodes {{ remotes: [{{ url: {url} }}] }}"),
        }
    }
}

/// A server and a client of it.
pub(super) struct Side {
    pub(super) server: Server,
    pub(super) client: Client,
    _config: Config,
}

pub(super) struct Pair {
    /// The second one dials the first.
    pub(super) sides: [Side; 2],
    pub(super) network: Network,
    link: Link,
    first_port: u16,
    started: Instant,
}

impl Pair {
    /// Returns when messages pass both ways: each side has subscribed to `<side>.kept`.
    pub(super) fn start(link: Link, kinds: [Kind; 2], settings: &str) -> Self {
        let (network, started) = (Network::new(), Instant::now());
        let ports = [free_port(), free_port()];
        let public = [0, 1].map(|side| network.proxy(side, ports[side]));
        let sides = [0, 1].map(|at| {
            let block = link.block(at, ports[at], public[at], public[0]);
            let mut side = Side::start(kinds[at], &format!("server_name: S{at}\n{settings}\n{block}\n"));
            side.subscribe(&format!("{at}.kept"));
            side
        });
        let mut pair = Self { sides, network, link, first_port: ports[0], started };
        pair.await_flow("kept");
        pair
    }

    /// One more server, whose link to the first one is beside the network.
    pub(super) fn third(&self, kind: Kind) -> Side {
        let port = free_port();
        Side::start(kind, &self.link.block(2, port, port, self.first_port))
    }

    /// A side, and the other one.
    pub(super) fn seen_from(&mut self, side: usize) -> [&mut Side; 2] {
        self.sides.get_disjoint_mut([side, 1 - side]).expect("there are two sides")
    }

    /// Waits until each side gets `<side>.<name>` from the other one.
    pub(super) fn await_flow(&mut self, name: &str) {
        for at in [0, 1] {
            let [here, there] = self.seen_from(at);
            here.await_flow_from(there, &format!("{at}.{name}"));
        }
    }

    /// Each connection of the link has been tried about once a second at most.
    pub(super) fn assert_no_storm(&self) {
        let connections = match self.link {
            Link::Route => 4,
            Link::Gateway => 2,
            Link::Leafnode => 1,
        };
        let (attempts, time) = (self.network.attempts(), self.started.elapsed());
        assert!(attempts <= connections * (time.as_secs() + 4), "{attempts} connections in {time:?}");
    }
}

impl Side {
    fn start(kind: Kind, text: &str) -> Self {
        let config = Config::new(text);
        let server = Node::builder(kind).args(&["-c", config.path()]).start();
        Self { client: lasting_client(&server), server, _config: config }
    }

    pub(super) fn restart(&mut self) {
        self.server.restart_same_port();
        self.client = lasting_client(&self.server);
    }

    /// Subscribes to `subject`, and with two members of a queue group to `<subject>.queue`.
    pub(super) fn subscribe(&mut self, subject: &str) {
        let member = format!("SUB {subject}.queue workers {subject}");
        self.client.send(format!("SUB {subject} {subject}\r\n{member}1\r\n{member}2\r\n"));
        self.client.fence();
    }

    pub(super) fn unsubscribe(&mut self, subject: &str) {
        self.client.send(format!("UNSUB {subject}\r\nUNSUB {subject}1\r\nUNSUB {subject}2\r\n"));
        self.client.fence();
    }

    /// Waits until what `other` publishes for [`Side::subscribe`] arrives. These probes are empty.
    pub(super) fn await_flow_from(&mut self, other: &mut Self, subject: &str) {
        for subject in with_queue(subject) {
            // It tells them from earlier ones that are still on their way.
            let reply = format!("probe.{}", fastrand::u64(..));
            wait_until(&format!("{subject} arrives"), 2 * TIMEOUT, || {
                other.client.send(format!("PUB {subject} {reply} 0\r\n\r\n"));
                self.gets(|message| message.reply.as_ref() == Some(&reply))
            });
        }
    }

    /// Waits until the server knows nobody who wants the subjects of [`Side::subscribe`]: a request has no responders.
    pub(super) fn await_no_interest(&mut self, subject: &str) {
        for subject in with_queue(subject) {
            let reply = format!("answer.{}", fastrand::u64(..));
            self.client.send(format!("SUB {reply} {reply}\r\nUNSUB {reply} 1\r\n"));
            wait_until(&format!("nobody wants {subject}"), TIMEOUT, || {
                self.client.send(format!("PUB {subject} {reply} 0\r\n\r\n"));
                self.gets(|message| message.subject == reply)
            });
        }
    }

    fn gets(&mut self, is_wanted: impl Fn(&Msg) -> bool) -> bool {
        std::iter::from_fn(|| self.client.next_msg_within(Duration::from_millis(50))).any(|got| is_wanted(&got))
    }

    /// Publishes the numbers below `count`, padded to `bytes`, and has the server confirm them.
    pub(super) fn publish_numbers(&self, subject: &str, count: usize, bytes: usize) {
        let mut publisher = self.server.client();
        let padding: String = std::iter::repeat_with(fastrand::alphanumeric).take(bytes).collect();
        (0..count).for_each(|number| publisher.publish(subject, format!("{number} {padding}")));
        publisher.expect_nothing();
    }

    /// They come, once each and in order.
    pub(super) fn expect_numbers(&mut self, count: usize) {
        let messages = std::iter::repeat_with(|| self.client.next_msg()).filter(|got| !got.payload.is_empty());
        for (number, message) in (0..count).zip(messages) {
            assert_eq!(message.text().split(' ').next(), Some(number.to_string().as_str()), "{}", message.subject);
        }
    }
}

pub(super) fn with_queue(subject: &str) -> [String; 2] {
    [subject.to_owned(), format!("{subject}.queue")]
}

/// A client that does not go stale while the test attends to others, however short the time between pings is.
fn lasting_client(server: &Server) -> Client {
    let client = server.requester();
    let mut socket = client.writer();
    std::thread::spawn(move || {
        while socket.write_all(b"PONG\r\n").is_ok() {
            std::thread::sleep(Duration::from_millis(200));
        }
    });
    client
}
