//! A client's connection, with requests and their answers.

use serde_json::Value;

use super::network::{Network, Owner, Socket};
use super::server::Server;
use crate::shard::io::Recv;

/// The users of the two accounts.
pub(super) const APP: &str = "app";
pub(super) const ADMIN: &str = "admin";

pub(super) struct Client {
    socket: Socket,
    input: Vec<u8>,
    /// Of the last request.
    number: u64,
    /// Tells the connection from all others.
    pub(super) id: u32,
    pub(super) is_lost: bool,
}

/// A message that has come for a request.
#[derive(Debug)]
pub(super) struct Reply {
    /// The number that [`Client::request`] gave, unless it is a consumer's message.
    pub(super) request: Option<u64>,
    /// Of the subscription that it came by.
    pub(super) sid: usize,
    pub(super) subject: String,
    pub(super) reply: String,
    pub(super) headers: Vec<u8>,
    pub(super) payload: Vec<u8>,
}

impl Reply {
    /// `Null` for a status, such as "no responders".
    pub(super) fn json(&self) -> Value {
        serde_json::from_slice(&self.payload).unwrap_or_default()
    }

    /// The number of a consumer's message.
    pub(super) fn stream_seq(&self) -> Option<u64> {
        self.reply.split('.').nth(5)?.parse().ok()
    }
}

impl Client {
    pub(super) fn connect(network: &mut Network, server: &mut Server, user: &str, owner: Owner) -> Self {
        let (id, socket) = (network.next_connection(), network.connect([None, None]));
        network.set_owner(socket, owner);
        server.accept(network, socket.other());
        let options = format!(r#"{{"verbose":false,"headers":true,"no_responders":true,"user":"{user}","pass":"x"}}"#);
        network.send(socket, format!("CONNECT {options}\r\nSUB _INBOX.{id}.* 1\r\n").into_bytes());
        Self { socket, input: Vec::new(), number: 0, id, is_lost: false }
    }

    /// Beside its inbox, whose `sid` is 1.
    pub(super) fn subscribe(&self, network: &mut Network, subject: &str, sid: usize) {
        network.send(self.socket, format!("SUB {subject} {sid}\r\n").into_bytes());
    }

    pub(super) fn close(self, network: &mut Network) {
        network.close(self.socket, 0);
    }

    pub(super) fn request(&mut self, network: &mut Network, subject: &str, headers: &str, payload: &[u8]) -> u64 {
        self.number += 1;
        self.publish(network, subject, &format!("_INBOX.{}.{}", self.id, self.number), headers, payload);
        self.number
    }

    pub(super) fn publish(&self, network: &mut Network, subject: &str, inbox: &str, headers: &str, payload: &[u8]) {
        let total = headers.len() + payload.len();
        let line = match headers.len() {
            0 => format!("PUB {subject} {inbox} {total}\r\n"),
            bytes => format!("HPUB {subject} {inbox} {bytes} {total}\r\n{headers}"),
        };
        network.send(self.socket, [line.as_bytes(), payload, b"\r\n"].concat());
    }

    pub(super) fn last_request(&self) -> u64 {
        self.number
    }

    /// The next message that has arrived whole.
    pub(super) fn receive(&mut self, network: &mut Network) -> Option<Reply> {
        let mut buf = [0; 1024];
        loop {
            match network.recv(self.socket, &mut buf) {
                Recv::Data { bytes, .. } => self.input.extend_from_slice(&buf[..bytes]),
                Recv::Nothing => break,
                Recv::End | Recv::Failed => break self.is_lost = true,
            }
        }
        loop {
            let begin = memchr::memmem::find(&self.input, b"\r\n")? + 2;
            let line = String::from_utf8_lossy(&self.input[..begin]).into_owned();
            let number = |text: &str| text.parse::<usize>().expect("a number");
            let (subject, sid, reply, header_bytes, total) = match &Vec::from_iter(line.split_whitespace())[..] {
                ["MSG", subject, sid, reply @ .., total] => (*subject, number(sid), reply.concat(), 0, number(total)),
                ["HMSG", subject, sid, reply @ .., headers, total] => {
                    (*subject, number(sid), reply.concat(), number(headers), number(total))
                }
                other => {
                    assert!(matches!(other.first(), Some(&("INFO" | "PING"))), "a client is sent {line:?}");
                    if other == ["PING"] {
                        network.send(self.socket, b"PONG\r\n".to_vec());
                    }
                    self.input.drain(..begin);
                    continue;
                }
            };
            let (headers, payload) = self.input.get(begin..begin + total + 2)?[..total].split_at(header_bytes);
            let (headers, payload) = (headers.to_vec(), payload.to_vec());
            self.input.drain(..begin + total + 2);
            let request = subject.strip_prefix("_INBOX.").and_then(|rest| rest.split_once('.')?.1.parse().ok());
            return Some(Reply { request, sid, subject: subject.to_owned(), reply, headers, payload });
        }
    }
}
