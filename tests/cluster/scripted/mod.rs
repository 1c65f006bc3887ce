//! The bytes between servers. The scripts beside this file play the other server, and a client; each case runs against
//! the reference, which proves the script, and against Leat with one and two shards.
//!
//! | Line | Meaning |
//! |---|---|
//! | `=== name` | A case begins, with a new server. It has the account `A`, which is that of anybody without credentials. |
//! | `--- name`, `use name` | Lines that several cases share. |
//! | `conf text` | A line of the configuration file. |
//! | `x dials` | The connection `x` is made to the server's port `%link%`. The connection `client` is there already. |
//! | `x accepts` | The server makes it, to the port `%peer%`. |
//! | `x > text` | The line is sent. `\r\n` and `\xff` stand for those bytes, here and below. |
//! | `x < text` | The next line is this one. Of a JSON document only the members that are named count; `null` is absence. |
//! | `x >> bytes`, `x << bytes` | Bytes are sent as they are; everything is passed over until these have come. |
//! | `x frames text` | The line is sent as an uncompressed chunk of S2. |
//! | `x syncs` | A PING is sent, and the next line is its PONG. |
//! | `x ends` | The server closes the connection without another line. |
//! | `x is dropped`, `x leaves` | The server closes it, whatever it says before; the script closes it. |
//!
//! `%id%` is the id of the server, `%hash%` its hash in reply subjects. `%word%` at the end of an expected line takes what
//! stands there, and stands for that afterwards. Unless they are expected, pings, INFO, events of `$SYS` and the
//! interest of the server's own services are passed over.

mod peer;

use std::collections::HashMap;
use std::net::{Ipv4Addr, TcpListener, TcpStream};

use sha2::{Digest, Sha256};

use crate::cluster::nodes::{Kind, Node};
use crate::support::config::Config;
use crate::support::{TIMEOUT, free_port, side_by_side, wait_for};
use peer::Peer;

const COMMON: &str = "server_name: S1\naccounts { A { users: [{ user: a, password: a }] }, SYS {} }\nno_auth_user: a\n";
/// Cases that run at the same time.
const CASES_AT_ONCE: usize = 6;

#[test]
fn routes() {
    play_all(include_str!("routes.txt"));
}

#[test]
fn gateways() {
    play_all(include_str!("gateways.txt"));
}

#[test]
fn leafnodes() {
    play_all(include_str!("leafnodes.txt"));
}

/// A line of a script and its number.
type Step<'a> = (usize, &'a str);

fn play_all(script: &str) {
    let (mut parts, mut cases, mut current) = (HashMap::<&str, Vec<Step<'_>>>::new(), Vec::new(), "");
    for (number, line) in (1..).zip(script.lines()).filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
        let steps = match line.split_once(' ') {
            Some((mark @ ("===" | "---"), name)) => {
                cases.extend((mark == "===").then_some(name));
                current = name;
                continue;
            }
            Some(("use", name)) => parts[name].clone(),
            _ => vec![(number, line)],
        };
        parts.entry(current).or_default().extend(steps);
    }
    let kinds = [Kind::Reference, Kind::Leat(1), Kind::Leat(2)];
    let mut failures = Vec::new();
    for some in cases.chunks(CASES_AT_ONCE) {
        let outcomes = side_by_side(some.iter().flat_map(|case| kinds.map(|kind| (kind, *case))), |(kind, case)| {
            play(kind, &parts[case]).err().map(|failure| format!("{kind:?}, {case}: {failure}"))
        });
        failures.extend(outcomes.into_iter().flatten());
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn play(kind: Kind, steps: &[Step<'_>]) -> Result<(), String> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    listener.set_nonblocking(true).expect("a socket can do so");
    let (link, peer) = (free_port(), listener.local_addr().expect("it is bound").port());
    let values = HashMap::from([("%link%", link.to_string()), ("%peer%", peer.to_string())]);
    let mut stage = Stage { listener, link, values, peers: HashMap::new() };
    let settings: Vec<_> = steps.iter().filter_map(|(_, line)| line.strip_prefix("conf ")).collect();
    let config = Config::new(&stage.filled(&format!("{COMMON}{}\n", settings.join("\n"))));
    let server = Node::builder(kind).args(&["-c", config.path()]).start();
    let client = server.requester();
    let id = client.info()["server_id"].as_str().expect("a server has an id");
    stage.values.extend([("%id%", id.to_owned()), ("%hash%", hash(id))]);
    stage.peers.insert("client", Peer::new(client.writer()));
    let mut steps = steps.iter().filter(|(_, line)| !line.starts_with("conf "));
    steps.try_for_each(|(number, line)| stage.act(line).map_err(|what| format!("line {number}, {line}: {what}")))
}

/// The connections of a case.
struct Stage<'a> {
    listener: TcpListener,
    link: u16,
    values: HashMap<&'static str, String>,
    peers: HashMap<&'a str, Peer>,
}

impl<'a> Stage<'a> {
    fn filled(&self, text: &str) -> String {
        self.values.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value))
    }

    fn act(&mut self, line: &'a str) -> Result<(), String> {
        let (name, rest) = line.split_once(' ').ok_or("no verb")?;
        let (verb, text) = rest.split_once(' ').unwrap_or((rest, ""));
        let text = self.filled(text);
        if matches!(verb, "dials" | "accepts") {
            let socket = wait_for(line, TIMEOUT, || match verb {
                "dials" => TcpStream::connect((Ipv4Addr::LOCALHOST, self.link)).ok(),
                _ => self.listener.accept().ok().map(|(socket, _)| socket),
            });
            self.peers.insert(name, Peer::new(socket));
            return Ok(());
        }
        let peer = self.peers.get_mut(name).ok_or("no such connection")?;
        match (verb, text.as_str()) {
            (">", _) => peer.send(&bytes(&format!("{text}\r\n"))),
            (">>", _) => peer.send(&bytes(&text)),
            ("frames", _) => peer.send_chunk(&bytes(&format!("{text}\r\n"))),
            ("<", _) => {
                for expected in text.split("\\r\\n") {
                    self.values.extend(peer.expect(expected)?.map(|word| (peer::WORD, word)));
                }
            }
            ("<<", _) => peer.skip_through(&bytes(&text))?,
            ("syncs", "") => {
                peer.send(b"PING\r\n");
                peer.expect("PONG")?;
            }
            ("ends", "") => drop(peer.expect(peer::END)?),
            ("is", "dropped") => peer.skip_to_end()?,
            ("leaves", "") => drop(self.peers.remove(name)),
            _ => return Err("no such verb".to_owned()),
        }
        Ok(())
    }
}

/// Text without its escapes.
fn bytes(text: &str) -> Vec<u8> {
    let text = text.replace("\\r\\n", "\r\n");
    let mut pieces = text.split("\\x");
    let mut bytes = pieces.next().unwrap_or_default().as_bytes().to_vec();
    for (digits, rest) in pieces.map(|piece| piece.split_at(2)) {
        bytes.push(u8::from_str_radix(digits, 16).expect("two hexadecimal digits"));
        bytes.extend(rest.bytes());
    }
    bytes
}

/// What stands for a server in reply subjects that cross a gateway.
fn hash(id: &str) -> String {
    let digits: Vec<char> = ('0'..='9').chain('A'..='Z').chain('a'..='z').collect();
    Sha256::digest(id)[..6].iter().map(|byte| digits[usize::from(*byte) % digits.len()]).collect()
}
