//! Whether each `tls` block loads, and whether its certificates are in date. No OCSP responder is asked.

use std::collections::BTreeSet;
use std::path::Path;

use jiff::Timestamp;

use crate::config::Options;
use crate::config::access::resolver::Resolver;
use crate::host::{Finding, Problem, Verdict};
use crate::wire::tls::{Certificate, ClientContext, Context, LoadError, TlsOptions, load_authorities};

/// A certificate that expires sooner gets a warning.
const RENEWAL_SECONDS: i64 = 30 * 24 * 3600;

/// What a server does with a block, which decides how it is loaded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Listener,
    /// Routes and gateways, which are both accepted and dialled.
    Peer,
    Remote,
    /// Of a resolver, or of the NATS server under NATS Streaming.
    Client,
}

/// A failure for each block that does not load, and the findings about each file of the others.
pub(super) fn examine(options: &Options) -> Vec<Finding> {
    let (mut verdicts, mut seen) = (Vec::new(), BTreeSet::new());
    for (name, role, tls) in blocks(options) {
        if let Err(error) = load(&tls, role) {
            verdicts.push(Verdict::Failure(Problem::new(
                format!("{name}: {error}"),
                "correct this block: it needs PEM files that the server's user can read, and each certificate's own key",
            )));
            continue;
        }
        let authorities = tls.ca_file.filter(|_| tls.verify || role != Role::Listener);
        let files = tls.certificates.into_iter().map(|own| own.cert_file).chain(authorities);
        for file in files.filter(|file| seen.insert(file.clone())) {
            verdicts.extend(judge_dates(&file, Timestamp::now().as_second()));
        }
    }
    verdicts.into_iter().map(|verdict| Finding::new("Certificate", verdict)).collect()
}

/// The blocks that a server would use, by their place in the configuration.
fn blocks(options: &Options) -> Vec<(String, Role, TlsOptions)> {
    let mut blocks = Vec::new();
    let mut add =
        |name: &str, role, tls: Option<&TlsOptions>| blocks.extend(tls.map(|tls| (name.to_owned(), role, tls.clone())));
    add("tls", Role::Listener, options.tls.as_ref());
    let websocket = options.websocket.as_ref().filter(|websocket| websocket.is_on());
    add("websocket.tls", Role::Listener, websocket.and_then(|websocket| websocket.tls.as_ref()));
    add("mqtt.tls", Role::Listener, options.mqtt_tls());
    let cluster = options.routing().map(|cluster| ("cluster.tls", &cluster.link));
    for (name, link) in cluster.into_iter().chain(options.gateway.iter().map(|it| ("gateway.tls", &it.link))) {
        add(name, if link.port.is_some() { Role::Peer } else { Role::Remote }, link.tls.as_ref());
    }
    for remote in options.gateway.iter().flat_map(|gateway| &gateway.remotes) {
        add(&format!("tls of gateway {:?}", remote.name), Role::Remote, remote.tls.as_ref());
    }
    let leafnodes = &options.leafnodes;
    add("leafnodes.tls", Role::Listener, leafnodes.link.port.and(leafnodes.link.tls.as_ref()));
    for (number, remote) in (1..).zip(&leafnodes.remotes).filter(|(_, remote)| remote.tls.is_some()) {
        add(&format!("tls of leafnode remote {number}"), Role::Remote, Some(&leafnodes.tls_of(remote)));
    }
    let operators = &options.access.operators;
    if matches!(&operators.resolver, Some(Resolver::Url(url)) if url.expose().starts_with("https")) {
        add("resolver_tls", Role::Client, operators.resolver_tls.as_ref());
    }
    let outer = options.streaming.as_ref().map(|streaming| streaming.outer.clone());
    if let Some(outer) = outer.filter(|outer| !outer.urls.is_empty() && outer.requires_tls()) {
        let own = outer.cert_file.zip(outer.key_file).map(|(cert_file, key_file)| Certificate { cert_file, key_file });
        let tls = TlsOptions { certificates: Vec::from_iter(own), ca_file: outer.ca_file, ..TlsOptions::default() };
        add("streaming.tls", Role::Client, Some(&tls));
    }
    blocks
}

fn load(tls: &TlsOptions, role: Role) -> Result<(), LoadError> {
    match role {
        Role::Listener => Context::load(tls).map(drop),
        Role::Peer => load(tls, Role::Listener).and_then(|()| load(tls, Role::Remote)),
        Role::Remote => ClientContext::load_with_peer_checks(tls).map(drop),
        Role::Client => ClientContext::load(tls).map(drop),
    }
}

/// A warning for each certificate of a file that is unreadable or out of date, or soon will be; else the first expiry.
/// None is a failure, as a server starts with them.
fn judge_dates(file: &Path, now: i64) -> Vec<Verdict> {
    const RENEW: &str = "replace the certificate, then run: leat --signal reload";
    let mut unreadable = Vec::new();
    let certificates = load_authorities(file, &mut unreadable).map_err(|error| unreadable.push(error));
    let mut verdicts = Vec::from_iter(unreadable.into_iter().map(|what| Verdict::Warning(Problem::new(what, RENEW))));
    let (file, mut first_expiry) = (file.display(), i64::MAX);
    for der in certificates.unwrap_or_default() {
        let Ok((_, certificate)) = x509_parser::parse_x509_certificate(&der) else { continue };
        let validity = certificate.validity();
        let (from, until) = (validity.not_before.timestamp(), validity.not_after.timestamp());
        first_expiry = first_expiry.min(until);
        let (what, remedy) = if until < now {
            (format!("expired on {}: handshakes that verify it fail", date(until)), RENEW)
        } else if now < from {
            let what = format!("is not valid before {}: handshakes that verify it fail until then", date(from));
            (what, "check this host's clock, or use a certificate that is valid now")
        } else if until - now <= RENEWAL_SECONDS {
            (format!("expires on {}: handshakes that verify it will fail", date(until)), RENEW)
        } else {
            continue;
        };
        let subject = certificate.subject().to_string();
        verdicts.push(Verdict::Warning(Problem::new(format!("{file}: {subject:?} {what}"), remedy)));
    }
    if verdicts.is_empty() {
        verdicts.push(Verdict::Fine(format!("{file}: valid until {}", date(first_expiry))));
    }
    verdicts
}

fn date(seconds: i64) -> String {
    // X.509 writes "never" as the end of 9999, which is a day beyond the last timestamp.
    Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX).strftime("%Y-%m-%d %H:%M UTC").to_string()
}
