//! The staples of this server's certificates: the first one, and those that follow.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{io, thread};

use crossbeam_channel::{Receiver, Sender, bounded};
use data_encoding::HEXLOWER;
use futures_util::future::join_all;
use sha2::{Digest, Sha256};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::{responder, save};
use crate::config::values::duration;
use crate::host::predecessor;
use crate::shard::snapshot::ConnKind;
use crate::wire::tls::TlsOptions;
use crate::wire::tls::ocsp::{
    OwnCertificate, PeerOptions, Query, Response, Staple, StaplingMode, StaplingOptions, Status,
};

/// How long a responder may take.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Bounds of the time between two requests.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);
/// Longest pause after a failure: while the staple holds, and when handshakes fail for want of one.
const RETRY_MAX: Duration = Duration::from_secs(120);
const RETRY_EXPIRED: Duration = Duration::from_secs(5);
/// How soon a start that waits for a responder sees that the server is to end.
const SIGNAL_POLL: Duration = Duration::from_millis(50);

/// The staple of one certificate, and how to get the next.
#[derive(Debug)]
pub(super) struct Renewal {
    pub(super) certificate: Vec<u8>,
    pub(super) staple: Arc<Staple>,
    query: Query,
    /// The certificate, as log lines call it.
    name: String,
    /// Where the staple is kept.
    file: Option<PathBuf>,
    /// The server stops if the certificate is not good.
    is_vital: bool,
    /// The first staple is one that had been kept, and may be old.
    is_due: bool,
}

impl Renewal {
    /// Begins with the response that has been `kept` if that is still good, and else waits for the responder.
    pub(super) fn first(
        certificate: &OwnCertificate,
        tls: &TlsOptions,
        kind: ConnKind,
        options: &StaplingOptions,
        file: Option<PathBuf>,
        kept: Option<Vec<u8>>,
    ) -> Result<Self, String> {
        let at = certificate.file.display();
        let bad = |reason: String| format!("bad OCSP status update for certificate at '{at}': {reason}");
        let query = certificate.query(tls, &options.urls).map_err(bad)?;
        let last = kept.as_deref().and_then(|der| query.read_stored(der));
        let kept = kept.and_then(|der| read(&query, der).ok()).filter(|(_, response)| response.status == Status::Good);
        let is_due = kept.is_some();
        let first = kept.map_or_else(|| wait_for(fetch(&query, file.clone(), last)), Ok).map_err(bad)?;
        let (status, is_vital) = (first.1.status, options.mode != StaplingMode::Auto);
        if is_vital && status != Status::Good {
            return Err(format!("found existing OCSP status for certificate at '{at}': {status}"));
        }
        let name = format!("{} certificate at '{at}'", kind.name());
        let staple = Arc::new(Staple::new(first));
        Ok(Self { certificate: certificate.der().to_vec(), staple, query, name, file, is_vital, is_due })
    }

    /// Keeps the staple fresh, until the server has to stop.
    async fn run(&self, revocations: &Sender<String>) {
        let first = self.staple.get().1;
        let mut pause = if self.is_due { Duration::ZERO } else { half_life(&first) };
        self.log("Found", &first, pause);
        loop {
            sleep(pause).await;
            match fetch(&self.query, self.file.clone(), Some(self.staple.get().1)).await {
                Ok((der, response)) => {
                    self.staple.replace((der, response));
                    if self.is_vital && response.status != Status::Good {
                        // One reason is enough.
                        let _ = revocations
                            .try_send(format!("Received OCSP status for {}: {}", self.name, response.status));
                        return;
                    }
                    pause = half_life(&response);
                    self.log("Received", &response, pause);
                }
                Err(reason) => {
                    let last = self.staple.get().1;
                    let has_expired = last.next_update.is_some_and(|next_update| next_update < SystemTime::now());
                    pause = if has_expired { RETRY_EXPIRED } else { half_life(&last).min(RETRY_MAX) };
                    let meanwhile = if has_expired { "; the staple has expired, and handshakes fail" } else { "" };
                    let (name, pause) = (&self.name, duration::format(pause));
                    tracing::error!("Bad OCSP status update for {name}: {reason}, trying again in {pause}{meanwhile}");
                }
            }
        }
    }

    fn log(&self, how: &str, response: &Response, pause: Duration) {
        let (name, status, pause) = (&self.name, response.status, duration::format(pause));
        match status {
            Status::Good => tracing::info!("{how} OCSP status for {name}: good, checking again in {pause}"),
            _ => tracing::error!("{how} OCSP status for {name}: {status}, checking again in {pause}"),
        }
    }
}

/// The thread that renews staples. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct Renewals {
    _alive: oneshot::Sender<()>,
}

impl Renewals {
    /// Gives also where it tells why the server has to stop.
    pub(super) fn start(all: Vec<Arc<Renewal>>) -> io::Result<(Self, Receiver<String>)> {
        let ((alive, dropped), (tell, revocations)) = (oneshot::channel(), bounded(1));
        let runtime = runtime()?;
        thread::Builder::new().name("leat-ocsp".to_owned()).spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    _ = dropped => {}
                    _ = join_all(all.iter().map(|renewal| renewal.run(&tell))) => {}
                }
            });
        })?;
        Ok((Self { _alive: alive }, revocations))
    }
}

/// The name of the file with a certificate's staple, as the reference has it.
pub(super) fn file_name(certificate: &OwnCertificate) -> String {
    HEXLOWER.encode(&Sha256::digest(certificate.der()))
}

/// Gets a current response, and keeps it in `file`. If the `last` was a revocation, only a later "good" undoes that: a cache on
/// the way may have an older one.
async fn fetch(query: &Query, file: Option<PathBuf>, last: Option<Response>) -> Result<(Vec<u8>, Response), String> {
    let (der, response) = read(query, responder::ask(query, TIMEOUT).await?)?;
    let is_stale = |revocation: Response| match response.status {
        Status::Good => response.this_update <= revocation.this_update,
        status => status == Status::Unknown,
    };
    if last.filter(|last| last.status == Status::Revoked).is_some_and(is_stale) {
        return Err(
            "the certificate was revoked, and the OCSP response is no later than that or does not know it".to_owned()
        );
    }
    if let Some(file) = file {
        save(file, der.clone()).await;
    }
    Ok((der, response))
}

fn read(query: &Query, der: Vec<u8>) -> Result<(Vec<u8>, Response), String> {
    let now = SystemTime::now();
    let response = query.read(&der, now)?;
    let options = PeerOptions { default_lifetime: Duration::MAX, ..PeerOptions::default() };
    if !response.is_current(now, &options) || response.next_update.is_some_and(|next_update| next_update < now) {
        return Err("the OCSP response has expired or is not yet valid".to_owned());
    }
    Ok((der, response))
}

/// Half of the time for which other servers still take a response, in whole seconds.
fn half_life(response: &Response) -> Duration {
    let left = match response.next_update {
        Some(next_update) => next_update.duration_since(SystemTime::now()).unwrap_or_default(),
        None => PeerOptions::default().default_lifetime,
    };
    Duration::from_secs(left.as_secs() / 2).clamp(PAUSE_MIN, PAUSE_MAX)
}

/// Does `work` on the calling thread, unless a signal ends the server meanwhile.
fn wait_for<T>(work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let runtime = runtime().map_err(|error| error.to_string())?;
    let ended = async {
        while !predecessor::is_cancelled() {
            sleep(SIGNAL_POLL).await;
        }
    };
    let outcome = runtime.block_on(async {
        tokio::select! {
            outcome = work => outcome,
            () = ended => Err("the server is ending".to_owned()),
        }
    });
    // The look-up of a name may still hang.
    runtime.shutdown_background();
    outcome
}

fn runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}
