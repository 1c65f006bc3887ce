//! Why a request or a command has failed.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::wire::client::ClientError;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// How long a server may be unavailable. An election of nats-server takes up to 20 seconds.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the first attempt waits for an answer. Each further one waits twice as long, for a slow link.
const TIMEOUT: Duration = Duration::from_secs(2);
const TIMEOUT_MAX: Duration = Duration::from_secs(20);
const RETRY_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct Error {
    pub(crate) cause: Cause,
    pub(crate) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Nobody subscribes to the subject of a request.
    NoResponders,
    /// The request may or may not have been carried out, and may succeed later.
    Unavailable,
    /// JetStream has refused with this error code.
    Refused(u16),
    /// The server has given a restore up, through no fault of its data.
    Cancelled,
    Other,
}

impl Error {
    pub(crate) fn unavailable(text: impl Into<String>) -> Self {
        Self { cause: Cause::Unavailable, text: text.into() }
    }

    /// Whether another attempt may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.cause, Cause::NoResponders | Cause::Unavailable | Cause::Cancelled)
    }

    /// The same with what it is about in front.
    pub(crate) fn about(self, what: &str) -> Self {
        Self { text: format!("{what}: {}", self.text), ..self }
    }
}

impl From<String> for Error {
    fn from(text: String) -> Self {
        Self { cause: Cause::Other, text }
    }
}

impl From<&str> for Error {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        error.to_string().into()
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Io(error) => error.into(),
            ClientError::Handshake(error) => Self::from(error).about("TLS"),
            ClientError::NoTls => "the server does not offer TLS".into(),
            ClientError::Closed => "the server has closed the connection".into(),
            ClientError::ReadTimeout | ClientError::WriteTimeout => "no answer".into(),
            ClientError::BadInfo(_) | ClientError::Unexpected(_) => "this is no NATS server".into(),
            ClientError::Refused(why) => String::from_utf8_lossy(&why).trim_matches('\'').into(),
            ClientError::Malformed(_) => "the server has broken the protocol".into(),
        }
    }
}

/// Repeats what does no harm when it is done twice, while a server is unavailable. Each attempt is told its timeout.
pub(crate) async fn retry<T>(mut attempt: impl AsyncFnMut(Duration) -> Result<T>) -> Result<T> {
    let (begun, mut timeout, mut pause) = (Instant::now(), TIMEOUT, Duration::from_millis(5));
    loop {
        let attempted = Instant::now();
        match attempt(timeout).await {
            Err(error) if error.is_transient() && begun.elapsed() < RETRY_TIMEOUT => {}
            outcome => return outcome,
        }
        if attempted.elapsed() >= timeout {
            timeout = TIMEOUT_MAX.min(2 * timeout);
        }
        sleep(pause).await;
        pause = RETRY_MAX.min(2 * pause);
    }
}

/// `None` for a refusal with this error code.
pub(crate) fn unless<T>(err_code: u16, outcome: Result<T>) -> Result<Option<T>> {
    match outcome {
        Err(error) if error.cause == Cause::Refused(err_code) => Ok(None),
        outcome => outcome.map(Some),
    }
}
