//! TLS of the connections that this server makes to others.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::server::danger::ClientCertVerifier;
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::prelude::GeneralName;

use super::TlsOptions;
use super::certificate::{self, Chain};
use super::chain::{Purpose, Verifier, refusal};
use super::context::{LoadError, provider, versions};
use super::link::Link;
use super::ocsp::{OwnCertificate, PeerCheck, check_staple, client_staple};

/// Everything that a handshake as a client needs.
#[derive(Debug)]
pub(crate) struct ClientContext {
    pub(crate) config: Arc<ClientConfig>,
    /// As [`Context::pinned`](super::Context::pinned).
    pub(crate) pinned: Vec<String>,
    /// How long a handshake may take.
    pub(crate) timeout: Duration,
    /// What of the options has no effect, one line each.
    pub(crate) warnings: Vec<String>,
    /// What the server has to pass after the handshake.
    pub(crate) peer_checks: Vec<PeerCheck>,
    chain: Arc<Chain>,
    verifier: ServerVerifier,
}

impl ClientContext {
    /// Reads the files that `options` name. Without a `ca_file` the system's authorities are trusted.
    ///
    /// # Errors
    /// As [`Context::load`](super::Context::load); or the options ask for checks that the caller does not make.
    pub(crate) fn load(options: &TlsOptions) -> Result<Self, LoadError> {
        match options.store_key.or(options.ocsp_peer.as_ref().map(|_| "ocsp_peer")) {
            Some(key) => Err(LoadError(format!("this version cannot enforce {key} for this kind of connection"))),
            None => Self::load_with_peer_checks(options),
        }
    }

    /// As [`ClientContext::load`], for a caller that applies [`ClientContext::peer_checks`].
    ///
    /// # Errors
    /// As [`Context::load`](super::Context::load).
    pub(crate) fn load_with_peer_checks(options: &TlsOptions) -> Result<Self, LoadError> {
        let mut warnings = Vec::new();
        let provider = provider(options, &mut warnings)?;
        let paths = Arc::new(certificate::authorities(options.ca_file.as_deref(), &mut warnings)?);
        let peer_check = options.ocsp_peer.clone().map(|peer| PeerCheck::new(peer, paths.clone(), Purpose::Server));
        let verifier = ServerVerifier { paths, insecure: options.insecure, staple_of: None };
        let chain = Arc::new(Chain::load(&options.certificates)?);
        Ok(Self {
            config: client_config(options, provider, &verifier, &chain)?,
            pinned: options.pinned_certs.clone(),
            timeout: options.timeout(),
            warnings,
            peer_checks: Vec::from_iter(peer_check),
            chain,
            verifier,
        })
    }

    /// This server's certificates.
    pub(crate) fn certificates(&self) -> &[OwnCertificate] {
        &self.chain.keys
    }

    /// Sends the own staple, and takes only servers with one that says they are good. `kind` names them in errors.
    pub(crate) fn exchange_staples(&mut self, options: &TlsOptions, kind: &'static str) -> Result<(), LoadError> {
        self.verifier.staple_of = Some(kind);
        let mut provider = CryptoProvider::clone(self.config.crypto_provider());
        client_staple::enable(&mut provider);
        self.config = client_config(options, provider, &self.verifier, &self.chain)?;
        Ok(())
    }
}

fn client_config(
    options: &TlsOptions,
    provider: CryptoProvider,
    verifier: &ServerVerifier,
    chain: &Arc<Chain>,
) -> Result<Arc<ClientConfig>, LoadError> {
    let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(versions(options))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier.clone()))
        .with_client_cert_resolver(chain.clone());
    // A resumed session would outlive the certificate that was checked for the first one.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// Holds a server's certificate to the rules for clients, and to the name that was dialled.
#[derive(Clone, Debug)]
struct ServerVerifier {
    paths: Arc<Verifier>,
    /// Any certificate is good. The server still has to own its key, which pinning relies on.
    insecure: bool,
    /// The kind of server, if it has to send a staple. Nothing but a path to an authority makes that mean anything.
    staple_of: Option<&'static str>,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        staple: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.insecure || self.staple_of.is_some() {
            let path = self.paths.check(end_entity, intermediates, Purpose::Server, now)?;
            let host = name.to_str();
            if !self.insecure && !is_for(&Link::read(end_entity)?, &host) {
                return Err(refusal(&format!("certificate is not valid for {host}")).into());
            }
            if let Some(kind) = self.staple_of {
                check_staple(&path, staple, kind).map_err(|reason| refusal(&reason))?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.paths.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.paths.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.paths.supported_verify_schemes()
    }
}

/// Whether one of the subject alternative names is `host`. webpki would refuse `*.nats`, as Kubernetes needs it.
fn is_for(own: &Link<'_>, host: &str) -> bool {
    match host.parse() {
        Ok(IpAddr::V4(address)) => own.names().contains(&GeneralName::IPAddress(&address.octets())),
        Ok(IpAddr::V6(address)) => own.names().contains(&GeneralName::IPAddress(&address.octets())),
        Err(_) => certificate::covers(&certificate::dns_names(&own.certificate), host.trim_end_matches('.')),
    }
}
