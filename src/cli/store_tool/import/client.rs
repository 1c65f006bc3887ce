//! A client that waits for its answers.

use std::collections::VecDeque;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::json;

/// How long the server may keep silent.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Bytes that may be on their way without an answer. Beyond that the next one has to come first.
const UNANSWERED_BYTES_MAX: usize = 16 << 20;
/// The longest answer that is believed, and the longest line.
const ANSWER_BYTES_MAX: usize = 64 << 20;
const LINE_BYTES_MAX: u64 = 1 << 20;

/// Where answers come. An imported push consumer must not take this client for its own.
const INBOX: &str = "_INBOX.leat.import";

#[derive(Debug)]
pub(super) struct Client {
    from: BufReader<TcpStream>,
    to: TcpStream,
    /// The lengths of chunks without an answer.
    unanswered: VecDeque<usize>,
}

fn senseless(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.trim_end().to_owned())
}

impl Client {
    pub(super) fn connect(address: SocketAddr, user: &str, password: &str) -> io::Result<Self> {
        let to = TcpStream::connect(address)?;
        to.set_nodelay(true)?;
        to.set_read_timeout(Some(TIMEOUT))?;
        to.set_write_timeout(Some(TIMEOUT))?;
        let mut client = Self { from: BufReader::new(to.try_clone()?), to, unanswered: VecDeque::new() };
        let options = json!({ "user": user, "pass": password, "name": "leat store import", "verbose": false });
        client.to.write_all(format!("CONNECT {options}\r\nSUB {INBOX} 1\r\n").as_bytes())?;
        Ok(client)
    }

    fn publish(&mut self, subject: &str, payload: &[u8]) -> io::Result<()> {
        // A chunk goes past the buffer, and is not copied.
        let mut to = BufWriter::new(&self.to);
        write!(to, "PUB {subject} {INBOX} {}\r\n", payload.len())?;
        to.write_all(payload)?;
        to.write_all(b"\r\n")?;
        to.flush()
    }

    /// The next answer.
    fn answer(&mut self) -> io::Result<Vec<u8>> {
        loop {
            let mut line = String::new();
            (&mut self.from).take(LINE_BYTES_MAX).read_line(&mut line)?;
            if line.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            match line.split_once(' ').map_or(line.trim_end(), |(word, _)| word) {
                "MSG" => {
                    let length = line.split_whitespace().next_back().and_then(|length| length.parse().ok());
                    let length = length.filter(|length| *length <= ANSWER_BYTES_MAX).ok_or_else(|| senseless(&line))?;
                    let mut answer = vec![0; length + 2];
                    self.from.read_exact(&mut answer)?;
                    answer.truncate(length);
                    return Ok(answer);
                }
                "PING" => self.to.write_all(b"PONG\r\n")?,
                "INFO" | "PONG" | "+OK" => {}
                _ => return Err(senseless(&line)),
            }
        }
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
