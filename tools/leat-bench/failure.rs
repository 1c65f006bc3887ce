//! The program's error: one line for a human, nothing to match on, because every failure ends the run.

use std::fmt;
use std::io;

use leat::wire::client::ClientError;

/// Why the run ended early, in one line.
#[derive(Debug, Clone)]
pub(crate) struct Failure(String);

/// Result of everything that can end the run.
pub(crate) type Outcome<T> = Result<T, Failure>;

impl Failure {
    /// A failure from its line.
    pub(crate) fn new(text: impl Into<String>) -> Failure {
        Failure(text.into())
    }

    /// For `map_err`: puts what was attempted in front of the system's words.
    pub(crate) fn during(what: impl fmt::Display) -> impl FnOnce(io::Error) -> Failure {
        move |error| Failure(format!("{what}: {error}"))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure(error.to_string())
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Failure(match error {
            ClientError::Io(error) | ClientError::Handshake(error) => error.to_string(),
            ClientError::NoTls => "the server requires TLS, which this program does not speak".into(),
            ClientError::Closed => "the server closed the connection".into(),
            ClientError::ReadTimeout => "the server does not answer".into(),
            ClientError::WriteTimeout => "the server does not read".into(),
            ClientError::BadInfo(error) => format!("bad INFO: {error}"),
            ClientError::Refused(why) => format!("the server says: -ERR {}", text(&why)),
            ClientError::Unexpected(line) if line.starts_with(b"-ERR") => format!("the server says: {}", text(&line)),
            ClientError::Unexpected(line) => {
                format!("unexpected line from the server: {:?}", text(&line[..line.len().min(80)]))
            }
            ClientError::Malformed(line) => format!("malformed message: {}", text(&line)),
        })
    }
}
