//! TLS of the connections that this server makes to others.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::server::danger::ClientCertVerifier;
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::prelude::GeneralName;

use super::TlsOptions;
use super::certificate::{self, Chain};
use super::chain::{Purpose, Verifier, refusal};
use super::context::{LoadError, provider, versions};
use super::link::Link;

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
}

impl ClientContext {
    /// Reads the files that `options` name. Without a `ca_file` the system's authorities are trusted.
    ///
    /// # Errors
    /// As [`Context::load`](super::Context::load).
    pub(crate) fn load(options: &TlsOptions) -> Result<Self, LoadError> {
        let mut warnings = Vec::new();
        let provider = provider(options, &mut warnings)?;
        let paths = certificate::authorities(options.ca_file.as_deref(), &mut warnings)?;
        let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(versions(options))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ServerVerifier { paths, insecure: options.insecure }))
            .with_client_cert_resolver(Arc::new(Chain::load(&options.certificates)?));
        // A resumed session would outlive the certificate that was checked for the first one.
        config.resumption = Resumption::disabled();
        Ok(Self {
            config: Arc::new(config),
            pinned: options.pinned_certs.clone(),
            timeout: options.timeout(),
            warnings,
        })
    }
}

/// Holds a server's certificate to the rules for clients, and to the name that was dialled.
#[derive(Debug)]
struct ServerVerifier {
    paths: Verifier,
    /// Any certificate is good. The server still has to own its key, which pinning relies on.
    insecure: bool,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.insecure {
            self.paths.check(end_entity, intermediates, Purpose::Server, now)?;
            let host = name.to_str();
            if !is_for(&Link::read(end_entity)?, &host) {
                return Err(refusal(&format!("certificate is not valid for {host}")).into());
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
