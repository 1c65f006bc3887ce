//! Clients on all servers: what they do, and whether they get what they can expect.

use std::collections::BTreeMap;

use super::layout::{ACCOUNTS, Layout, SERVICE};
use super::wires::{Network, Place};
use crate::sim::check::matches;

const SUBJECTS: [&str; 5] = ["s.a", "s.b", "s.a.b", "t.a", "u.a"];
const PATTERNS: [&str; 9] = ["s.a", "s.b", "s.*", "s.>", "t.a", "t.*", "t.>", "*.a", "u.a"];
const QUEUES: [Option<&str>; 4] = [None, None, Some("g"), Some("h")];

/// What may happen in a round beside messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Weather {
    Still,
    /// Subscriptions come and go.
    Changing,
    /// Connections do so too.
    Stormy,
}

#[derive(Debug)]
struct Client {
    place: Place,
    account: &'static str,
    /// Of its node.
    root: usize,
    is_on_leafnode: bool,
}

/// A subscription; its sid is its place in the list.
#[derive(Debug)]
struct Sub {
    client: usize,
    pattern: &'static str,
    queue: Option<&'static str>,
    is_live: bool,
    /// It has come or gone in this round.
    has_changed: bool,
}

/// A request of this round; its payload is its place in the list.
#[derive(Debug)]
struct Request {
    client: usize,
    subject: &'static str,
    takers: Vec<usize>,
    answers: usize,
    is_refused: bool,
}

pub(super) struct Clients {
    clients: Vec<Client>,
    subs: Vec<Sub>,
    requests: Vec<Request>,
    /// By publisher and reader.
    last_read: BTreeMap<(usize, usize), usize>,
    /// Inboxes of all rounds, by their clients. The last ones are those of `requests`.
    inboxes: Vec<usize>,
    pub(super) transcript: String,
    rng: fastrand::Rng,
}

impl Clients {
    /// Two on each node, and a few of the exporting account that answer the service.
    pub(super) fn new(layout: &Layout, network: &mut Network, rng: fastrand::Rng) -> Self {
        let (clients, subs, requests, last_read, inboxes, transcript) = Default::default();
        let mut all = Self { clients, subs, requests, last_read, inboxes, transcript, rng };
        for (number, node) in layout.nodes.iter().enumerate() {
            for account in ACCOUNTS {
                all.clients.push(Client {
                    place: network.connect_client(number),
                    account,
                    root: node.root,
                    is_on_leafnode: node.is_leafnode,
                });
                let options = r#""pass":"x","verbose":false,"pedantic":false,"headers":true,"no_responders":true"#;
                all.send(network, all.clients.len() - 1, &format!("CONNECT {{{options},\"user\":\"{account}\"}}\r\n"));
            }
        }
        let exporters = (0..all.clients.len()).filter(|client| all.clients[*client].account == ACCOUNTS[0]);
        let count = all.rng.usize(1..=2);
        for client in all.rng.choose_multiple(exporters, count) {
            all.subscribe(network, client, SERVICE, Some("workers"));
        }
        all
    }

    fn send(&self, network: &mut Network, client: usize, text: &str) {
        network.socket(self.clients[client].place).input.extend_from_slice(text.as_bytes());
    }

    fn subscribe(&mut self, network: &mut Network, client: usize, pattern: &'static str, queue: Option<&'static str>) {
        self.send(network, client, &format!("SUB {pattern} {} {}\r\n", queue.unwrap_or_default(), self.subs.len()));
        self.subs.push(Sub { client, pattern, queue, is_live: true, has_changed: true });
    }

    fn unsubscribe(&mut self, network: &mut Network, sid: usize) {
        self.send(network, self.subs[sid].client, &format!("UNSUB {sid}\r\n"));
        (self.subs[sid].is_live, self.subs[sid].has_changed) = (false, true);
    }

    pub(super) fn unsubscribe_all(&mut self, network: &mut Network) {
        (0..self.subs.len()).for_each(|sid| self.unsubscribe(network, sid));
        for (inbox, client) in self.inboxes.iter().enumerate() {
            self.send(network, *client, &format!("UNSUB inbox{inbox}\r\n"));
        }
    }

    /// Some client does something.
    pub(super) fn act(&mut self, network: &mut Network, weather: Weather) {
        let client = self.rng.usize(..self.clients.len());
        match self.rng.u8(..12) {
            0..3 if weather != Weather::Still => {
                let (pattern, queue) = (self.rng.usize(..PATTERNS.len()), self.rng.usize(..QUEUES.len()));
                self.subscribe(network, client, PATTERNS[pattern], QUEUES[queue]);
            }
            3..5 if weather != Weather::Still => {
                let live =
                    (0..self.subs.len()).filter(|sid| self.subs[*sid].is_live && self.subs[*sid].pattern != SERVICE);
                if let Some(sid) = self.rng.choice(live.collect::<Vec<_>>()) {
                    self.unsubscribe(network, sid);
                }
            }
            5..7 => self.request(network, client, SERVICE),
            _ => {
                for _ in 0..self.rng.usize(1..=3) {
                    let subject = SUBJECTS[self.rng.usize(..SUBJECTS.len())];
                    self.request(network, client, subject);
                }
            }
        }
    }

    fn request(&mut self, network: &mut Network, client: usize, subject: &'static str) {
        let (number, inbox) = (self.requests.len(), self.inboxes.len());
        let bytes = [4, 40, 400, 1500][self.rng.usize(..4)];
        let text =
            format!("SUB inbox{inbox} inbox{inbox}\r\nPUB {subject} inbox{inbox} {bytes}\r\n{number:0bytes$}\r\n");
        self.send(network, client, &text);
        self.inboxes.push(client);
        self.requests.push(Request { client, subject, takers: Vec::new(), answers: 0, is_refused: false });
    }

    /// All clients read what they were sent, and answer requests to the service. `false` if there was nothing.
    pub(super) fn read(&mut self, network: &mut Network) -> bool {
        let mut has_read = false;
        for client in 0..self.clients.len() {
            let output = std::mem::take(&mut network.socket(self.clients[client].place).output);
            has_read |= !output.is_empty();
            let mut rest = std::str::from_utf8(&output).expect("text");
            while let Some((line, behind)) = rest.split_once("\r\n") {
                rest = behind;
                match line.split(' ').collect::<Vec<_>>()[..] {
                    ["INFO" | "PING", ..] => {}
                    ["MSG" | "HMSG", subject, sid, ref others @ .., size] => {
                        let (body, behind) = rest.split_at(size.parse().expect("a size"));
                        rest = &behind[2..];
                        let payload = body.rsplit('\n').next().unwrap_or_default();
                        self.take(client, subject, sid, payload);
                        if subject == SERVICE {
                            self.send(network, client, &format!("PUB {} 2\r\nok\r\n", others[0]));
                        }
                    }
                    _ => panic!("client {client} was sent {line:?}"),
                }
            }
        }
        has_read
    }

    fn take(&mut self, client: usize, subject: &str, sid: &str, payload: &str) {
        self.transcript += &format!("{sid} {}\n", payload.trim_start_matches('0'));
        if let Some(inbox) = sid.strip_prefix("inbox") {
            let number = inbox.parse::<usize>().expect("a number") + self.requests.len() - self.inboxes.len();
            self.requests[number].is_refused |= payload.is_empty();
            self.requests[number].answers += usize::from(!payload.is_empty());
            return;
        }
        let (number, sid): (usize, usize) = (payload.parse().expect("a number"), sid.parse().expect("a sid"));
        let (request, sub) = (&self.requests[number], &self.subs[sid]);
        assert_eq!(self.subject_for(request, sub).as_deref(), Some(subject), "{request:?} came to {sub:?}");
        let is_same = |taker: &usize| *taker == sid || sub.queue.is_some() && self.subs[*taker].queue == sub.queue;
        assert!(!request.takers.iter().any(is_same), "{request:?} came once more to {sub:?}");
        // A member of a group may get what another one has left behind.
        if sub.queue.is_none() {
            let last = self.last_read.insert((request.client, client), number);
            assert!(last <= Some(number), "{request:?} came to {sub:?} behind a later one");
        }
        self.requests[number].takers.push(sid);
    }

    /// The subject under which a subscription gets a request; `None` if it does not.
    fn subject_for(&self, request: &Request, sub: &Sub) -> Option<String> {
        let accounts = [request.client, sub.client].map(|client| self.clients[client].account);
        let subject = match request.subject {
            subject if accounts[0] == accounts[1] || subject == SERVICE => subject.to_owned(),
            subject => format!("t.{}", subject.strip_prefix("s.").filter(|_| accounts == ACCOUNTS)?),
        };
        matches(sub.pattern, &subject).then_some(subject)
    }

    /// Everything has come to rest.
    pub(super) fn check_round(&mut self, weather: Weather) {
        for request in self.requests.iter().filter(|_| weather != Weather::Stormy) {
            let from = &self.clients[request.client];
            let listening = self.subs.iter().enumerate().filter(|(_, sub)| self.subject_for(request, sub).is_some());
            for (sid, sub) in listening.clone().filter(|(_, sub)| sub.is_live && !sub.has_changed) {
                let is_mate = |other: &Sub| sub.queue.is_some() && other.queue == sub.queue;
                let is_served = request.takers.iter().any(|taker| *taker == sid || is_mate(&self.subs[*taker]));
                let to = &self.clients[sub.client];
                // What was on its way to a member that has left goes to another one on the same side of the gateways.
                let is_near = |other: &Client| (other.root, other.account) == (to.root, to.account);
                let mut left =
                    listening.clone().filter(|(_, other)| is_mate(other) && other.has_changed && !other.is_live);
                // It does not return to leafnodes that have sent it up.
                let may_have_passed = to.is_on_leafnode && (from.is_on_leafnode || left.clone().count() > 1);
                let has_lost_member = left.any(|(_, other)| may_have_passed || !is_near(&self.clients[other.client]));
                assert!(is_served || has_lost_member, "{request:?} of {from:?} is missing at {sub:?} of {to:?}");
            }
            assert_eq!(request.answers, usize::from(request.subject == SERVICE), "answers to {request:?} of {from:?}");
            if weather == Weather::Still {
                assert_eq!(request.is_refused, request.takers.is_empty(), "{request:?} of {from:?}");
            }
        }
        self.requests.clear();
        self.last_read.clear();
        self.subs.iter_mut().for_each(|sub| sub.has_changed = false);
    }
}
