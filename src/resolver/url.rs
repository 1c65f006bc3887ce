//! The thread that asks a web server for the JWTs of accounts.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender, unbounded};
use hyper::{Request, StatusCode};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout_at;

use crate::config::Secret;
use crate::io::net::http_client;
use crate::wire::jwt::TOKEN_BYTES_MAX;
use crate::wire::tls::{ClientContext, LoadError, TlsOptions};

/// Requests under way at a time. Others wait, until their deadline at most.
const REQUESTS_MAX: usize = 64;

/// What the server has said of an account: its JWT, or that it has none.
pub(super) type Fetched = (String, io::Result<Option<Bytes>>);

struct Job {
    key: String,
    url: String,
    tls: Option<Arc<ClientContext>>,
    deadline: Instant,
}

/// The way to the thread, which ends when this is dropped. There is at most one job for each lookup.
pub(super) struct Fetcher {
    base: Secret,
    tls: Option<Arc<ClientContext>>,
    jobs: mpsc::UnboundedSender<Job>,
    pub(super) fetched: Receiver<Fetched>,
}

impl Fetcher {
    /// Starts the thread. `base` is followed by the key of an account.
    ///
    /// # Errors
    /// The system allows no further thread.
    pub(super) fn start(base: Secret) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let ((jobs, queue), (results, fetched)) = (mpsc::unbounded_channel(), unbounded());
        let thread = std::thread::Builder::new().name("leat-resolver".to_owned());
        thread.spawn(move || runtime.block_on(serve(queue, results)))?;
        Ok(Self { base, tls: None, jobs, fetched })
    }

    /// Takes the URL and reads certificates for the requests from now on. A URL without TLS needs them only after a redirect.
    ///
    /// # Errors
    /// They cannot be used; the ones before stay.
    pub(super) fn configure(&mut self, base: Secret, options: Option<&TlsOptions>) -> Result<(), LoadError> {
        let is_secure = base.expose().starts_with("https");
        let context = match options.or(is_secure.then(TlsOptions::default).as_ref()).map(ClientContext::load) {
            Some(Err(error)) if !is_secure => {
                tracing::warn!("resolver_tls cannot be used, so no redirect to HTTPS is followed: {error}");
                // No certificate has this key.
                Some(ClientContext::load(&TlsOptions { pinned_certs: vec![String::new()], ..TlsOptions::default() }))
            }
            context => context,
        };
        (self.tls, self.base) = (context.transpose()?.map(Arc::new), base);
        self.tls.iter().flat_map(|tls| &tls.warnings).for_each(|warning| tracing::warn!("{warning}"));
        Ok(())
    }

    /// The URL for the log, without user and password.
    pub(super) fn shown(&self) -> String {
        let (scheme, rest) = self.base.expose().split_once("://").unwrap_or_default();
        format!("{scheme}://{}", rest.rsplit_once('@').map_or(rest, |(_, rest)| rest))
    }

    pub(super) fn fetch(&self, key: &str, deadline: Instant) {
        let url = format!("{}{key}", self.base.expose());
        // The thread lives as long as this does.
        let _ = self.jobs.send(Job { key: key.to_owned(), url, tls: self.tls.clone(), deadline });
    }
}

async fn serve(mut jobs: mpsc::UnboundedReceiver<Job>, results: Sender<Fetched>) {
    let turns = Arc::new(Semaphore::new(REQUESTS_MAX));
    while let Some(job) = jobs.recv().await {
        let (turns, results) = (turns.clone(), results.clone());
        tokio::spawn(async move {
            let in_turn = async {
                let _turn = turns.acquire().await;
                get(&job).await
            };
            let outcome = timeout_at(job.deadline.into(), in_turn).await;
            let _ = results.send((job.key, outcome.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))));
        });
    }
}

async fn get(job: &Job) -> io::Result<Option<Bytes>> {
    let request = Request::get(&job.url).body(Bytes::new()).map_err(io::Error::other)?;
    let response = http_client::send(request, job.tls.as_deref(), TOKEN_BYTES_MAX).await?;
    match response.status() {
        StatusCode::OK => Ok(Some(response.into_body())),
        StatusCode::NOT_FOUND => Ok(None),
        status => Err(io::Error::other(status.to_string())),
    }
}
