//! `LEAT_TEST_REPLICAS=3` puts a cluster in the place of each server with JetStream, unknown to the test.
//!
//! The server that the test sees gets companions with the same settings. Signals, kills and restarts go to all of them.
//! Clients reach that server through a proxy, which asks for replicas in each request that makes or changes a stream,
//! and takes all that tells of a cluster out of the answers. Any of the servers may lead a stream.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use memchr::memmem;
use serde_json::{Value, json};

use super::cluster::{Caller, ELECTION, await_health, preferring};
use super::{Client, Server, ServerBuilder, free_port, wait_until};

/// The variable by which a configuration names its port for leafnodes. Companions get other ports.
pub(crate) const LEAF_PORT: &str = "LEAF_PORT";

/// What the proxy reads at once.
const CHUNK_BYTES: usize = 256 << 10;

/// The number of replicas that streams get, if the switch is on.
pub(crate) fn replicas() -> Option<usize> {
    let count = std::env::var("LEAT_TEST_REPLICAS").ok()?;
    Some(count.parse().ok().filter(|count| (1..=5).contains(count)).expect("LEAT_TEST_REPLICAS should be 1 to 5"))
}

/// How often a stored byte counts against its account.
pub(crate) fn copies() -> u64 {
    replicas().unwrap_or(1) as u64
}

/// Asserts what one server shows at once, and a cluster when its servers have told each other.
#[track_caller]
pub(crate) fn assert_settles(what: &str, mut holds: impl FnMut() -> bool) {
    match replicas() {
        Some(_) => wait_until(what, ELECTION, holds),
        None => assert!(holds(), "{what}"),
    }
}

/// Makes the server that the test sees the leader of a stream, for what a leader does only for its own clients or shows
/// only in its own figures. `client` is of the stream's account.
pub(crate) fn lead_here(client: Client, stream: &str) {
    if replicas().is_none() {
        return;
    }
    let mut caller = Caller::new(client);
    let mut ask = |call: &str, body: &str| {
        caller.attempt(&format!("$JS.API.STREAM.{call}.{stream}"), &[], body, Duration::from_secs(1))
    };
    wait_until(&format!("the first server leads {stream}"), ELECTION, || {
        let leads = ask("INFO", "").is_some_and(|info| info["cluster"]["leader"] == "n0");
        if !leads {
            ask("LEADER.STEPDOWN", &preferring(0).to_string());
        }
        leads
    });
}

/// Parts of the requests and scenarios in a file of `tests/jetstream/cases` whose answers differ in a cluster; none
/// unless the switch is on.
pub(crate) fn cases_left_out(file: &str) -> Vec<String> {
    let list = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/one-server-only.txt"));
    let (list, prefix) = (list.expect("the list should be readable"), format!("> {file}: "));
    let parts = list.lines().filter_map(|line| line.strip_prefix(&prefix));
    parts.filter(|_| replicas().is_some()).map(str::to_owned).collect()
}

/// The settings of each server of the cluster that stands for one with these.
pub(super) fn members(settings: &ServerBuilder, replicas: usize) -> Vec<ServerBuilder> {
    let urls: Vec<_> = (0..replicas.max(3)).map(|_| format!("nats://127.0.0.1:{}", free_port())).collect();
    let member = |(number, url): (usize, &String)| {
        let (name, routes) = (format!("n{number}"), urls.join(","));
        // Clients that heard of the other servers would reconnect around the proxy.
        let args = ["-n", &name, "--cluster_name", "C", "--cluster", url, "--routes", &routes, "--no_advertise"];
        let member = settings.clone().monitor().args(&args);
        if number == 0 { member } else { member.env(LEAF_PORT, &free_port().to_string()) }
    };
    urls.iter().enumerate().map(member).collect()
}

/// Waits until each server is healthy and knows a leader of each of its streams.
pub(super) fn await_leaders<'a>(servers: impl Iterator<Item = &'a Server>) {
    let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
    for server in servers {
        await_health(server);
        wait_until("each stream has a leader", ELECTION, || {
            let accounts = items(&server.get_json("/jsz?accounts=true&streams=true")["account_details"]);
            let mut streams = accounts.iter().flat_map(|account| items(&account["stream_detail"]));
            streams.all(|stream| stream["cluster"]["leader"].is_string())
        });
    }
}

/// Stands between clients and a server until it is dropped.
pub(super) struct Proxy {
    pub(super) addr: SocketAddr,
    is_open: Arc<AtomicBool>,
    listener: TcpListener,
}

impl Proxy {
    pub(super) fn start(server: SocketAddr, replicas: usize) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port should be free");
        let proxy = Self {
            addr: listener.local_addr().expect("it is bound"),
            is_open: Arc::default(),
            listener: listener.try_clone().expect("a descriptor should be free"),
        };
        let is_open = proxy.is_open.clone();
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok).filter(|_| is_open.load(SeqCst)) {
                let Ok(server) = TcpStream::connect(server) else { continue };
                let [from_client, to_server] = [&client, &server].map(|socket| {
                    socket.set_nodelay(true).expect("TCP_NODELAY should be settable");
                    // Buffers that grow would hide a client that does not read.
                    let options = socket2::SockRef::from(socket);
                    options.set_recv_buffer_size(CHUNK_BYTES).expect("SO_RCVBUF should be settable");
                    options.set_send_buffer_size(CHUNK_BYTES).expect("SO_SNDBUF should be settable");
                    socket.try_clone().expect("a descriptor should be free")
                });
                thread::spawn(move || pump(from_client, to_server, |subject, body| request(subject, body, replicas)));
                thread::spawn(move || pump(server, client, |_, body| answer(body, replicas)));
            }
        });
        proxy
    }

    /// A closed proxy turns new clients away, as one server does until it has its streams.
    pub(super) fn set_open(&self, is_open: bool) {
        self.is_open.store(is_open, SeqCst);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // This makes `accept` fail, which ends the thread.
        let _ = socket2::SockRef::from(&self.listener).shutdown(Shutdown::Both);
    }
}

/// Copies one direction of a connection. `change` gets subject and payload of each message, and may give another payload.
fn pump(mut from: TcpStream, mut to: TcpStream, change: impl Fn(&str, &[u8]) -> Option<Vec<u8>>) {
    let (mut chunk, mut input, mut output) = (vec![0; CHUNK_BYTES], Vec::new(), Vec::new());
    while let Ok(count @ 1..) = from.read(&mut chunk) {
        input.extend_from_slice(&chunk[..count]);
        let mut taken = 0;
        while let Some(len) = copy_frame(&input[taken..], &mut output, &change) {
            taken += len;
        }
        input.drain(..taken);
        if to.write_all(&output).is_err() {
            break;
        }
        output.clear();
    }
    let _ = to.shutdown(Shutdown::Write);
}

/// Copies the first frame, if all of it is there, and returns its length.
fn copy_frame(input: &[u8], output: &mut Vec<u8>, change: impl Fn(&str, &[u8]) -> Option<Vec<u8>>) -> Option<usize> {
    let line_len = memchr::memchr(b'\n', input)? + 1;
    let line = String::from_utf8_lossy(&input[..line_len]);
    let words: Vec<&str> = line.split_ascii_whitespace().collect();
    let sizes = match words[..] {
        ["PUB" | "MSG", _, .., size] => Some(0).zip(size.parse::<usize>().ok()),
        ["HPUB" | "HMSG", _, .., headers, size] => headers.parse().ok().zip(size.parse().ok()),
        _ => None,
    };
    let Some((headers_len, size)) = sizes.filter(|(headers_len, size)| headers_len <= size) else {
        output.extend_from_slice(&input[..line_len]);
        return Some(line_len);
    };
    let frame = input.get(..line_len + size + 2)?;
    let (headers, payload) = frame[line_len..line_len + size].split_at(headers_len);
    if let Some(payload) = change(words[1], payload) {
        let size_at = input[..line_len].trim_ascii_end().len() - words[words.len() - 1].len();
        let size = format!("{}\r\n", headers_len + payload.len());
        output.extend([&input[..size_at], size.as_bytes(), headers, &payload, b"\r\n"].concat());
    } else {
        output.extend_from_slice(frame);
    }
    Some(frame.len())
}

/// A request that asks for replicas where this one asks for one or says nothing. The rest of its text stays, since tests
/// send odd documents on purpose.
fn request(subject: &str, body: &[u8], replicas: usize) -> Option<Vec<u8>> {
    const KEY: &str = "\"num_replicas\"";
    let before_config = match ["CREATE", "UPDATE", "RESTORE"].map(|call| subject.contains(&format!(".STREAM.{call}.")))
    {
        [true, ..] | [_, true, _] => "",
        [.., true] => "\"config\"",
        _ => return None,
    };
    let find = |from: usize, text: &str| Some(from + memmem::find(&body[from..], text.as_bytes())? + text.len());
    // No server replicates a stream with `persist_mode: async`.
    if find(0, "\"async\"").is_some() {
        return None;
    }
    let config_at = find(find(0, before_config)?, "{")?;
    let Some(key_end) = find(config_at, KEY) else {
        let comma = if body[config_at..].trim_ascii_start().starts_with(b"}") { "" } else { "," };
        return Some([&body[..config_at], format!("{KEY}:{replicas}{comma}").as_bytes(), &body[config_at..]].concat());
    };
    match body[find(key_end, ":")?..].trim_ascii_start() {
        [b'0' | b'1', rest @ ..] if matches!(rest.first(), Some(b',' | b'}' | b' ')) => {
            Some([&body[..key_end], format!(":{replicas}").as_bytes(), rest].concat())
        }
        _ => None,
    }
}

/// An answer of the API as the proxy would pass it on, for one that is quoted in another message.
pub(crate) fn as_proxied(text: &str) -> Vec<u8> {
    replicas().and_then(|replicas| answer(text.as_bytes(), replicas)).unwrap_or_else(|| text.into())
}

/// An answer of the API as one server would give it.
fn answer(body: &[u8], replicas: usize) -> Option<Vec<u8>> {
    fn as_of_one(info: &mut Value, replicas: usize) {
        let Some(info) = info.as_object_mut() else { return };
        info.retain(|key, _| key != "cluster" && key != "alternates");
        let stream_config = info.get_mut("config").filter(|config| config.get("retention").is_some());
        if let Some(count) = stream_config.and_then(|config| config.get_mut("num_replicas"))
            && *count == replicas
        {
            *count = 1.into();
        }
        let lists = info.iter_mut().filter(|(key, _)| *key == "streams" || *key == "consumers");
        lists.filter_map(|(_, list)| list.as_array_mut()).flatten().for_each(|item| as_of_one(item, replicas));
    }
    memmem::find(body.strip_prefix(b"{")?, b"\"io.nats.jetstream.api.v1.")?;
    let mut document: Value = serde_json::from_slice(body).ok()?;
    let leader = document["cluster"]["leader"].clone();
    as_of_one(&mut document, replicas);
    if leader.is_string() && document["type"] == "io.nats.jetstream.api.v1.stream_info_response" {
        document["cluster"] = json!({ "leader": leader });
    }
    serde_json::to_vec(&document).ok()
}
