//! Whether the certificates of a peer are revoked.
//!
//! A peer waits only for the responders of its own certificates. There is one request at a time about a certificate,
//! so there are never more than handshakes.

use std::time::{Instant, SystemTime};
use std::{fs, io};

use rustls_pki_types::CertificateDer;
use tokio::task::spawn_blocking;

use super::{responder, save};
use crate::wire::tls::ocsp::{Entry, Failure, PeerCheck, Query, Response, Status};

/// Applies the checks of a context to the certificates that a peer has presented.
///
/// # Errors
/// The peer is refused; the log has a warning that says why.
pub(crate) async fn check_peer(checks: &[PeerCheck], presented: Option<&[CertificateDer<'_>]>) -> io::Result<()> {
    for check in checks {
        let refused = || Err(io::Error::other(format!("{} not OCSP valid", check.peer())));
        let queries = match check.queries(presented.unwrap_or_default()) {
            Ok(queries) => queries,
            Err(reason) => {
                tracing::warn!("Unable to check the certificate of a {} by OCSP: {reason}", check.peer());
                if check.options.warn_only {
                    continue;
                }
                return refused();
            }
        };
        for query in &queries {
            let Err(reason) = judge(check, query).await else { continue };
            tracing::warn!("{reason}");
            if !check.options.warn_only {
                return refused();
            }
            tracing::warn!("OCSP verify fail for [{}] but WarnOnly is true so allowing", query.subject);
        }
    }
    Ok(())
}

/// Whether one certificate is good; the error is a log line.
async fn judge(check: &PeerCheck, query: &Query) -> Result<(), String> {
    let (options, subject) = (&check.options, &query.subject);
    let (began, entry) = (Instant::now(), check.cache.entry(query));
    let mut entry = entry.lock().await;
    if let Some(file) = check.cache.file(query).filter(|_| entry.response.is_none()) {
        // A revocation from before the start has to be compared with what a responder says now.
        let stored = spawn_blocking(move || Some((fs::metadata(&file).ok()?.modified().ok()?, fs::read(file))));
        entry.response = stored.await.ok().flatten().map(|(written, der)| {
            let read = der.ok().and_then(|der| query.read(&der, written).ok());
            read.unwrap_or(Response { status: Status::Revoked, this_update: written, next_update: None })
        });
    }
    let is_current = |response: &Response| response.is_current(SystemTime::now(), options);
    let was_answered = matches!(entry.attempt, Some((_, Ok(_))));
    let kept = entry.response.filter(|response| check.cache.options.is_on && was_answered && is_current(response));
    // Whoever has waited for another one's request shares its outcome, or each would wait for all before it.
    let shared = entry.attempt.clone().filter(|(ended, _)| *ended > began).map(|(_, outcome)| outcome);
    let outcome = match kept.map(Ok).or(shared) {
        Some(outcome) => outcome,
        None => ask(check, query, &mut entry).await,
    };
    match outcome {
        Ok(response) if !is_current(&response) => {
            Err(format!("New OCSP CA response obtained for [{subject}] but not current"))
        }
        Ok(Response { status: Status::Good, .. }) => Ok(()),
        Ok(Response { status: Status::Unknown, .. }) if options.unknown_is_good && !entry.is_revoked() => Ok(()),
        Ok(Response { status, .. }) => Err(format!("OCSP verify fail for [{subject}] with CA status [{status}]")),
        Err(Failure::Invalid(reason)) => Err(format!("Could not parse OCSP CA response for [{subject}]: {reason}")),
        Err(Failure::Unreachable(reason)) => {
            let failed = format!("Attempt to obtain OCSP response from CA responder for [{subject}] failed: {reason}");
            if !options.allow_when_unreachable {
                return Err(failed);
            }
            if check.cache.options.is_on && entry.is_revoked() {
                return Err(format!("{failed}; cached revocation exists so rejecting"));
            }
            tracing::warn!("{failed}; AllowWhenCAUnreachable set so allowing");
            Ok(())
        }
    }
}

/// Asks the responders, and remembers what they say.
async fn ask(check: &PeerCheck, query: &Query, entry: &mut Entry) -> Result<Response, Failure> {
    let answer = responder::ask(query, check.options.timeout).await.map_err(Failure::Unreachable);
    let read = answer.and_then(|der| Ok((query.read(&der, SystemTime::now()).map_err(Failure::Invalid)?, der)));
    let outcome = match (read, entry.response) {
        (Err(failure), _) => Err(failure),
        // Responses are not made for a request: an older one, from a cache on the way, must not undo a revocation.
        (Ok((new, _)), Some(old)) if entry.is_revoked() && new.this_update < old.this_update => Ok(old),
        (Ok((new, der)), _) => {
            // Neither must one that is not believed, or that knows nothing.
            let is_good = new.status == Status::Good && new.is_current(SystemTime::now(), &check.options);
            if is_good || new.status == Status::Revoked || !entry.is_revoked() {
                entry.response = Some(new);
            }
            match check.cache.file(query) {
                Some(file) if new.status == Status::Revoked => save(file, der).await,
                // Mostly there is none.
                Some(file) if is_good => drop(spawn_blocking(move || fs::remove_file(file)).await),
                _ => {}
            }
            Ok(new)
        }
    };
    entry.attempt = Some((Instant::now(), outcome.clone()));
    outcome
}
