//! One connection of a script, read line by line.

use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::TcpStream;
use std::time::Instant;

use serde_json::{Map, Value};

use crate::support::{TIMEOUT, show};

/// Stands for the end of the connection among its lines.
pub(super) const END: &str = "(the end)";
/// Stands for the rest of an expected line.
pub(super) const WORD: &str = "%word%";

pub(super) struct Peer(BufReader<TcpStream>);

impl Peer {
    pub(super) fn new(socket: TcpStream) -> Self {
        socket.set_nodelay(true).expect("a socket can do so");
        Self(BufReader::new(socket))
    }

    pub(super) fn send(&mut self, bytes: &[u8]) {
        // If the server has closed the connection, the next read shows what it has said.
        let _ = self.0.get_mut().write_all(bytes);
    }

    /// Sends a stream of S2 with one uncompressed chunk.
    pub(super) fn send_chunk(&mut self, bytes: &[u8]) {
        let checksum = crc32c::crc32c(bytes).rotate_right(15).wrapping_add(0xa282_ead8);
        let length = (bytes.len() + 4).to_le_bytes();
        self.send(&[b"\xff\x06\0\0S2sTwO\x01", &length[..3], &checksum.to_le_bytes(), bytes].concat());
    }

    /// Reads this line. Returns what stands in the place of [`WORD`].
    pub(super) fn expect(&mut self, expected: &str) -> Result<Option<String>, String> {
        let (deadline, mut passed) = (Instant::now() + TIMEOUT, String::new());
        loop {
            let line = self.read_through(b'\n', deadline).map_err(|error| format!("{error}{passed}"))?;
            let line = String::from_utf8_lossy(&line);
            let line = if line.is_empty() { END } else { line.strip_suffix("\r\n").unwrap_or(&line) };
            let word = expected.strip_suffix(WORD).and_then(|start| line.strip_prefix(start));
            if word.is_some() || line == expected || has_members(line, expected) {
                return Ok(word.map(str::to_owned));
            }
            match line.split_once(' ').unwrap_or((line, "")) {
                ("PING", "") => self.send(b"PONG\r\n"),
                ("INFO", _) => passed = format!(" after {line}"),
                ("RS+" | "RS-" | "LS+" | "LS-", interest) if interest.contains('$') => {}
                // Events are JSON on one line, and an optimistic gateway gets them at any time.
                ("RMSG", event) if event.starts_with("$SYS $SYS.") => drop(self.read_through(b'\n', deadline)?),
                _ => return Err(format!("got {line:?}{passed}")),
            }
        }
    }

    pub(super) fn skip_through(&mut self, wanted: &[u8]) -> Result<(), String> {
        let (deadline, mut passed) = (Instant::now() + TIMEOUT, Vec::new());
        while !passed.ends_with(wanted) {
            let more = self.read_through(wanted[wanted.len() - 1], deadline).ok().filter(|more| !more.is_empty());
            passed.extend(more.ok_or_else(|| format!("got only {}", show(&passed)))?);
        }
        Ok(())
    }

    pub(super) fn skip_to_end(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + TIMEOUT;
        while !self.read_through(b'\n', deadline)?.is_empty() {}
        Ok(())
    }

    /// Empty at the end of the connection.
    fn read_through(&mut self, last: u8, deadline: Instant) -> Result<Vec<u8>, &'static str> {
        let mut bytes = Vec::new();
        let limited = self.0.get_ref().set_read_timeout(Some(deadline.saturating_duration_since(Instant::now())));
        match limited.and_then(|()| self.0.read_until(last, &mut bytes)) {
            Err(error) if error.kind() != ErrorKind::ConnectionReset => Err("waited in vain"),
            _ => Ok(bytes),
        }
    }
}

/// Whether both are the same verb with a document, and that of `line` has the members of the other one.
fn has_members(line: &str, expected: &str) -> bool {
    fn parts(line: &str) -> Option<(&str, Map<String, Value>)> {
        let (verb, document) = line.split_once(' ')?;
        Some((verb, serde_json::from_str(document).ok()?))
    }
    let Some(((verb, got), (wanted, members))) = parts(line).zip(parts(expected)) else { return false };
    verb == wanted && members.iter().all(|(name, value)| got.get(name).unwrap_or(&Value::Null) == value)
}
