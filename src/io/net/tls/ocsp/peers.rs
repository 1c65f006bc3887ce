//! Whether the certificates of a peer are revoked.
//!
//! A peer waits only for the responders of its own certificates. There is one request at a time about a certificate,
//! so there are never more than handshakes.

use std::time::{Instant, SystemTime};
use std::{fs, io};

use rustls_pki_types::CertificateDer;
use tokio::task::spawn_blocking;

use super::{responder, save};
use crate::wire::tls::ocsp::{CertificateInfo, Entry, Failure, PeerCheck, PeerRefusal, Query, Response, Status};

/// Applies the checks of a context to the certificates that a peer has presented.
///
/// # Errors
/// The peer is refused; the log has a warning that says why.
pub(crate) async fn check_peer(checks: &[PeerCheck], presented: Option<&[CertificateDer<'_>]>) -> io::Result<()> {
    for check in checks {
        let refused = |link| {
            let reason = format!("{} not OCSP valid", check.peer());
            if let Some(peer) = presented.and_then(|chain| CertificateInfo::of(chain.first()?)) {
                check.cache.refusals.push(PeerRefusal { kind: check.kind, peer, reason: reason.clone(), link });
            }
            Err(io::Error::other(reason))
        };
        let queries = match check.queries(presented.unwrap_or_default()) {
            Ok(queries) => queries,
            Err(reason) => {
                tracing::warn!("Unable to check the certificate of a {} by OCSP: {reason}", check.peer());
                if check.options.warn_only {
                    continue;
                }
                return refused(None);
            }
        };
        for query in &queries {
            let Err(reason) = judge(check, query).await else { continue };
            tracing::warn!("{reason}");
            if !check.options.warn_only {
                return refused(CertificateInfo::of(&query.certificate).map(|link| (link, reason)));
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
    let is_current = |response: &Response| response.is_current(SystemTime::now(), options);
    // A revocation from a file has not been confirmed by a responder yet.
    let was_answered = matches!(entry.attempt, Some((_, Ok(_))));
    let kept = entry.response.filter(|response| check.cache.options.is_on && was_answered && is_current(response));
    check.cache.count_lookup(kept.is_some());
    // Whoever has waited for another one's request shares its outcome, or each would wait for all before it.
    let shared = entry.attempt.clone().filter(|(ended, _)| *ended > began).map(|(_, outcome)| outcome);
    let outcome = match kept.map(Ok).or(shared) {
        Some(outcome) => outcome,
        None => ask(check, query, &mut entry).await,
    };
    match outcome {
        Ok(response) if !is_current(&response) && response.status != Status::Revoked => {
            Err(format!("New OCSP CA response obtained for [{subject}] but not current"))
        }
        Ok(Response { status: Status::Good, .. }) => Ok(()),
        Ok(Response { status: Status::Unknown, .. }) if options.unknown_is_good => Ok(()),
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
    if let Some(stored) = stored_revocation(check, query).await
        && entry.response.is_none_or(|known| !entry.is_revoked() || known.this_update < stored.this_update)
    {
        entry.response = Some(stored);
    }
    // That file outlasts a revocation that is taken back, so it counts only until something is known.
    if entry.response.is_none()
        && let Some((written, der)) = check.cache.inherited.as_ref().and_then(|file| file.revocation(query))
    {
        entry.response = Some(read_revocation(check, query, written, der));
    }
    let (now, revocation) = (SystemTime::now(), entry.response.filter(|_| entry.is_revoked()));
    let outcome = match read {
        Err(failure) => Err(failure),
        Ok((new, der)) if new.status == Status::Revoked => {
            let made = believed(new.this_update, now, check);
            let this_update = revocation.map_or(made, |old| old.this_update.max(made));
            entry.response = Some(Response { this_update, ..new });
            if let Some(file) = check.cache.file(query).filter(|_| made == this_update) {
                save(file, der).await;
            }
            Ok(new)
        }
        Ok((new, _)) => match revocation {
            // Responses are not made for a request: an older one, from a cache on the way, must not undo a revocation.
            // Neither must one that is not believed, or that knows nothing.
            Some(old)
                if new.status != Status::Good
                    || new.this_update <= old.this_update
                    || !new.is_current(now, &check.options) =>
            {
                Ok(old)
            }
            _ => {
                entry.response = Some(new);
                if let Some(file) = check.cache.file(query).filter(|_| revocation.is_some()) {
                    drop(spawn_blocking(move || fs::remove_file(file)).await);
                }
                Ok(new)
            }
        },
    };
    entry.attempt = Some((Instant::now(), outcome.clone()));
    outcome
}

/// The revocation in the cache's directory: from before the start, or from a server that shares it. A damaged one counts too.
async fn stored_revocation(check: &PeerCheck, query: &Query) -> Option<Response> {
    let file = check.cache.file(query)?;
    let stored = spawn_blocking(move || Some((fs::metadata(&file).ok()?.modified().ok()?, fs::read(file))));
    let (written, der) = stored.await.ok()??;
    Some(read_revocation(check, query, written, der.ok()))
}

fn read_revocation(check: &PeerCheck, query: &Query, written: SystemTime, der: Option<Vec<u8>>) -> Response {
    let said = der.and_then(|der| query.read_stored(&der)).map(|response| response.this_update);
    Response {
        status: Status::Revoked,
        this_update: said.map_or(written, |said| believed(said, written, check)),
        next_update: None,
    }
}

/// The time of a revocation. One in the future would make all later responses seem older.
fn believed(said: SystemTime, received: SystemTime, check: &PeerCheck) -> SystemTime {
    if said.duration_since(received).is_ok_and(|ahead| ahead > check.options.clock_skew) { received } else { said }
}
