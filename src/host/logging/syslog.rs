//! Lines to a syslog daemon, with the header that nats-server gives them.
//!
//! Only the logger thread resolves, connects and sends. While the daemon cannot be reached, lines go to standard error.

use std::io::{self, ErrorKind, Write as _};
use std::net::ToSocketAddrs as _;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use jiff::Timestamp;
use socket2::{SockAddr, Socket, Type};

use super::format::{Level, Style, without_prefix};
use crate::base::sys;
use crate::config::Options;

/// For connecting to one address, and for one write.
const TIMEOUT: Duration = Duration::from_secs(1);
/// From a failure to the next attempt.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Longer lines are cut, so that each fits into a datagram.
const MESSAGE_BYTES_MAX: usize = 60_000;

const FACILITY_KERN: u8 = 0;
const FACILITY_DAEMON: u8 = 3;

/// Where lines are sent, and under which facility.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Destination {
    url: String,
    facility: u8,
}

impl Destination {
    /// The facilities are those of nats-server, since the rules of daemons select by them.
    pub(super) fn of(options: &Options) -> Option<Self> {
        match options.remote_syslog.clone() {
            Some(url) => Some(Self { url, facility: FACILITY_KERN }),
            None => options.syslog.then(|| Self { url: "unix:///dev/log".to_owned(), facility: FACILITY_DAEMON }),
        }
    }

    /// The scheme in lower case, and the address or path.
    fn parts(&self) -> (String, &str) {
        let (scheme, rest) = self.url.split_once(':').unwrap_or_default();
        (scheme.to_ascii_lowercase(), rest.strip_prefix("//").unwrap_or(rest))
    }

    fn connect(&self) -> io::Result<Socket> {
        let (scheme, address) = self.parts();
        let kind = match scheme.as_str() {
            "udp" => Type::DGRAM,
            "tcp" => Type::STREAM,
            "unix" => {
                let path = SockAddr::unix(address)?;
                return connect(&path, Type::DGRAM).or_else(|_| connect(&path, Type::STREAM));
            }
            _ => return Err(io::Error::other("expected udp://host:port, tcp://host:port or unix:///path")),
        };
        let mut addresses: Vec<_> = address.trim_end_matches('/').to_socket_addrs()?.collect();
        // UDP does not tell where somebody listens, and nats-server prefers IPv4.
        addresses.sort_by_key(|address| address.is_ipv6());
        let mut outcome = Err(io::Error::other("the host has no address"));
        for address in addresses {
            outcome = outcome.or_else(|_| connect(&address.into(), kind));
        }
        outcome
    }
}

fn connect(address: &SockAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(address.domain(), kind, None)?;
    socket.set_write_timeout(Some(TIMEOUT))?;
    socket.connect_timeout(address, TIMEOUT)?;
    Ok(socket)
}

/// The connection to a daemon, which is made for the first line.
#[derive(Debug)]
pub(super) struct Syslog {
    destination: Destination,
    /// This machine's name; `None` over a Unix socket, where the daemon adds it.
    host: Option<String>,
    /// The name by which the program was started.
    tag: String,
    socket: Option<Socket>,
    /// Of the last attempt, if that has failed.
    failed_at: Option<Instant>,
}

impl Syslog {
    pub(super) fn new(destination: Destination) -> Self {
        let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
        Self {
            host: (destination.parts().0 != "unix").then(|| sys::host_name().unwrap_or_else(|_| "localhost".into())),
            tag: program.file_name().and_then(|name| name.to_str()).unwrap_or("leat").to_owned(),
            destination,
            socket: None,
            failed_at: None,
        }
    }

    /// Sends one line. `false` if it has to go to standard error, which is told the reason once for each outage.
    pub(super) fn send(&mut self, style: &Style, level: Level, line: &str) -> bool {
        if self.failed_at.is_some_and(|at| at.elapsed() < RETRY_PAUSE) {
            return false;
        }
        let outcome = self.write(self.record(style, level, line).as_bytes());
        if let (Err(error), None) = (&outcome, self.failed_at) {
            let text = format!("Unable to log to syslog at {}: {error}; logging here meanwhile", self.destination.url);
            // There is no other place to say it.
            let _ = io::stderr().write_all(style.line(SystemTime::now(), Level::Warn, text).as_bytes());
        }
        self.failed_at = outcome.is_err().then(Instant::now);
        outcome.is_ok()
    }

    fn write(&mut self, record: &[u8]) -> io::Result<()> {
        // A socket that has failed is dropped: it may have taken a part of the record.
        let write = |mut socket: Socket| socket.write_all(record).map(|()| socket);
        self.socket = Some(match self.socket.take().map(write) {
            Some(Ok(socket)) => socket,
            Some(Err(error)) if error.kind() == ErrorKind::WouldBlock => return Err(ErrorKind::TimedOut.into()),
            // The daemon may have been restarted.
            Some(Err(_)) | None => write(self.destination.connect()?)?,
        });
        Ok(())
    }

    fn record(&self, style: &Style, level: Level, line: &str) -> String {
        let severity = match level {
            Level::Fatal => 2,
            Level::Error => 3,
            Level::Warn => 4,
            Level::Info | Level::Trace => 5,
            Level::Debug => 7,
        };
        let now = Timestamp::try_from(SystemTime::now()).unwrap_or(Timestamp::MAX);
        let now = now.to_zoned_datetime(style.zone.clone());
        let origin = match &self.host {
            Some(host) => format!("{} {host}", now.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string().replace("+00:00", "Z")),
            None => now.strftime("%b %e %H:%M:%S").to_string(),
        };
        let message = without_prefix(line).trim_end_matches('\n');
        let end = (0..=message.len().min(MESSAGE_BYTES_MAX)).rfind(|end| message.is_char_boundary(*end)).unwrap_or(0);
        let priority = self.destination.facility * 8 + severity;
        format!("<{priority}>{origin} {}[{}]: {}\n", self.tag, style.pid, &message[..end])
    }
}
