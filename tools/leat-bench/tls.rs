//! TLS for servers that this program starts, and for its connections to them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use rustls::client::Resumption;
use rustls::crypto::ring;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use tokio_rustls::TlsConnector;

use crate::failure::{Failure, Outcome};

/// All three files, or none.
#[derive(Args, Clone, Debug)]
pub(crate) struct TlsFiles {
    /// Use TLS for clients and routes: the servers' certificate for 127.0.0.1, also fit for a client, PEM
    #[arg(long, value_name = "FILE", requires_all = ["binary", "tlskey", "tlscacert"])]
    tlscert: Option<PathBuf>,
    /// Its private key, PEM
    #[arg(long, value_name = "FILE", requires = "tlscert")]
    tlskey: Option<PathBuf>,
    /// The certificate of the authority that has signed it, PEM
    #[arg(long, value_name = "FILE", requires = "tlscert")]
    tlscacert: Option<PathBuf>,
}

/// Both ends of TLS.
pub(crate) struct Tls {
    /// The configuration file of a server in a cluster: routes have no flags for TLS.
    pub(crate) server_config: String,
    pub(crate) connector: TlsConnector,
}

impl TlsFiles {
    pub(crate) fn are_given(&self) -> bool {
        self.tlscert.is_some()
    }

    /// `None` without files.
    pub(crate) fn load(&self) -> Outcome<Option<Tls>> {
        let (Some(cert), Some(key), Some(authority)) = (&self.tlscert, &self.tlskey, &self.tlscacert) else {
            return Ok(None);
        };
        let own = format!("cert_file: {}, key_file: {}, timeout: 20", quoted(cert)?, quoted(key)?);
        // With the handshake before INFO, a connection is the same with and without TLS from its first line on.
        let server_config = format!(
            "tls {{ {own}, handshake_first: true }}\ncluster {{ tls {{ {own}, ca_file: {} }} }}\n",
            quoted(authority)?
        );
        Ok(Some(Tls { server_config, connector: Arc::new(client_config(authority)?).into() }))
    }
}

/// The path of a file that can be read, as a string of a configuration file.
fn quoted(file: &Path) -> Outcome<String> {
    std::fs::read(file).map_err(Failure::during(format_args!("cannot read {}", file.display())))?;
    Ok(format!("\"{}\"", file.to_string_lossy().replace('\\', "\\\\").replace('"', "\\\"")))
}

/// Full handshakes only, of whatever version the server prefers.
pub(crate) fn client_config(authorities: &Path) -> Outcome<ClientConfig> {
    let unreadable = |error: &dyn std::fmt::Display| Failure::new(format!("{}: {error}", authorities.display()));
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(authorities).map_err(|error| unreadable(&error))? {
        roots.add(certificate.map_err(|error| unreadable(&error))?).map_err(|error| unreadable(&error))?;
    }
    if roots.is_empty() {
        return Err(unreadable(&"no certificate in it"));
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| Failure::new(format!("error in TLS configuration: {error}")))?;
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(config)
}
