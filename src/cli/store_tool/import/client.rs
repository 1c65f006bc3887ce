//! A client that waits for its answers.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::json;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};

use crate::topology::client::NatsClient;
use crate::wire::client::connect_line;

/// How long the server may keep silent.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Bytes that may be on their way without an answer. Beyond that the next one has to come first.
const UNANSWERED_BYTES_MAX: usize = 16 << 20;

/// Where answers come. An imported push consumer must not take this client for its own.
const INBOX: &str = "_INBOX.leat.import";

pub(super) struct Client {
    client: NatsClient<TcpStream>,
    runtime: Runtime,
    /// The lengths of chunks without an answer.
    unanswered: VecDeque<usize>,
}

impl Client {
    pub(super) fn connect(address: SocketAddr, user: &str, password: &str) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let socket = runtime.block_on(TcpStream::connect(address))?;
        socket.set_nodelay(true)?;
        let mut client = runtime.block_on(NatsClient::open(socket, TIMEOUT))?;
        client.output = connect_line(json!({ "name": "leat store import" }), Some((user, Some(password))));
        runtime.block_on(client.send(format!("SUB {INBOX} 1\r\n").as_bytes()))?;
        Ok(Self { client, runtime, unanswered: VecDeque::new() })
    }

    fn publish(&mut self, subject: &str, payload: &[u8]) -> io::Result<()> {
        // A chunk goes past the buffer, and is not copied.
        let line = format!("PUB {subject} {INBOX} {}\r\n", payload.len());
        [line.as_bytes(), payload, b"\r\n"].iter().try_for_each(|it| Ok(self.runtime.block_on(self.client.send(it))?))
    }

    fn answer(&mut self) -> io::Result<Vec<u8>> {
        Ok(self.runtime.block_on(self.client.message())?.payload)
    }

    pub(super) fn ask(&mut self, subject: &str, request: &[u8]) -> io::Result<Vec<u8>> {
        self.publish(subject, request)?;
        self.answer()
    }

    /// Sends a chunk. Returns an answer that is a refusal, to this or an earlier one.
    pub(super) fn send(&mut self, to: &str, chunk: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.publish(to, chunk)?;
        self.unanswered.push_back(chunk.len());
        self.await_answers(UNANSWERED_BYTES_MAX)
    }

    /// Says that this was all. Returns the answer to that, or an earlier refusal.
    pub(super) fn finish(&mut self, to: &str) -> io::Result<Vec<u8>> {
        match self.await_answers(0)? {
            Some(refusal) => Ok(refusal),
            None => self.ask(to, b""),
        }
    }

    /// Waits until no more than so many bytes are without an answer, or one is a refusal.
    fn await_answers(&mut self, bytes_max: usize) -> io::Result<Option<Vec<u8>>> {
        while self.unanswered.iter().sum::<usize>() > bytes_max {
            let answer = self.answer()?;
            self.unanswered.pop_front();
            if !answer.is_empty() {
                return Ok(Some(answer));
            }
        }
        Ok(None)
    }
}
