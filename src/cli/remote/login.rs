//! From URLs and credentials to a socket that is logged in.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde_json::json;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::error::{Error, Result};
use crate::base::version::VERSION;
use crate::config::links::ServerUrl;
use crate::config::options::DEFAULT_PORT;
use crate::topology::Signer;
use crate::topology::client::{ClientTls, NatsClient};
use crate::wire::client::connect_line;
use crate::wire::tls::{Certificate, TlsOptions};

const TIMEOUT: Duration = Duration::from_secs(10);

/// The servers of one side, and how to log in there.
pub(crate) struct Endpoint {
    /// What the server calls this client.
    program: &'static str,
    /// What messages call this side.
    pub(crate) side: &'static str,
    urls: Vec<ServerUrl>,
    signer: Option<Signer>,
    tls: ClientTls,
}

pub(crate) struct Files {
    pub(crate) creds: Option<PathBuf>,
    pub(crate) ca: Option<PathBuf>,
    /// With its key.
    pub(crate) certificate: Option<(PathBuf, PathBuf)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Args)]
#[command(next_help_heading = "Server")]
pub(crate) struct Login {
    /// Such as user:password@host:4222, token@host or tls://host, several with commas; by default NATS_URL, or 127.0.0.1
    #[arg(short, long, value_name = "URLS")]
    server: Option<String>,
    /// File with a user's JWT and seed, or with the seed of an nkey
    #[arg(long, value_name = "FILE")]
    creds: Option<PathBuf>,
    /// Authorities to trust instead of the system's
    #[arg(long, value_name = "FILE")]
    tlsca: Option<PathBuf>,
    /// Certificate to present
    #[arg(long, value_name = "FILE", requires = "tlskey")]
    tlscert: Option<PathBuf>,
    /// Its private key
    #[arg(long, value_name = "FILE", requires = "tlscert")]
    tlskey: Option<PathBuf>,
    /// Begin with the TLS handshake
    #[arg(long)]
    tlsfirst: bool,
    /// What the subjects for answers begin with
    #[arg(long, value_name = "PREFIX", default_value = "_INBOX", value_parser = literal_subject)]
    pub(crate) inbox_prefix: String,
}

impl Login {
    pub(crate) fn endpoint(&self, program: &'static str) -> Result<Endpoint> {
        // Unlike arguments, the environment does not show a password to other users.
        let urls = self.server.clone().or_else(|| std::env::var("NATS_URL").ok().filter(|urls| !urls.is_empty()));
        let urls = urls.unwrap_or_else(|| format!("127.0.0.1:{DEFAULT_PORT}"));
        let certificate = self.tlscert.clone().zip(self.tlskey.clone());
        let files = Files { creds: self.creds.clone(), ca: self.tlsca.clone(), certificate };
        Endpoint::new(program, "the server", &urls, files, self.tlsfirst)
    }
}

impl Endpoint {
    pub(crate) fn new(
        program: &'static str,
        side: &'static str,
        urls: &str,
        files: Files,
        is_tls_first: bool,
    ) -> Result<Self> {
        let about = |why: String| Error::from(why).about(side);
        let has_scheme = |scheme| urls.split(',').any(|url| url.trim().starts_with(scheme));
        if has_scheme("ws://") || has_scheme("wss://") {
            return Err(about("WebSocket is not supported: name the port for clients".to_owned()));
        }
        let is_required = has_scheme("tls://") || is_tls_first || files.ca.is_some() || files.certificate.is_some();
        let urls = urls.split(',').map(|url| ServerUrl::parse(url, DEFAULT_PORT)).collect::<Result<_, _>>();
        let signer = files.creds.as_deref().map(Signer::from_file).transpose().map_err(about)?;
        let certificates = files.certificate.map(|(cert_file, key_file)| Certificate { cert_file, key_file });
        let options =
            TlsOptions { certificates: Vec::from_iter(certificates), ca_file: files.ca, ..TlsOptions::default() };
        let tls = ClientTls { options, is_required, is_first: is_tls_first, warn: |_| {} };
        Ok(Self { program, side, urls: urls.map_err(about)?, signer, tls })
    }

    /// Logs in at the first server that lets it.
    pub(crate) async fn connect(&self) -> Result<NatsClient> {
        let mut failures = Vec::new();
        for url in &self.urls {
            match timeout(TIMEOUT, self.log_in(url)).await.unwrap_or_else(|_| Err("no answer".into())) {
                Ok(connected) => return Ok(connected),
                Err(error) => failures.push(error.about(&url.address()).text),
            }
        }
        Err(format!("cannot connect to {}: {}", self.side, failures.join("; ")).into())
    }

    async fn log_in(&self, url: &ServerUrl) -> Result<NatsClient> {
        let socket = TcpStream::connect((url.host.as_str(), url.port)).await?;
        let mut client = self.tls.open(socket, &url.host).await?;
        let mut options = json!({
            "name": self.program, "lang": "rust", "version": VERSION, "headers": true, "no_responders": true,
            "protocol": 1,
        });
        if let Some(signer) = &self.signer {
            signer.sign_options(&mut options, &client.info.nonce)?;
        }
        // The login in one URL is that for all.
        let login = url.login().or_else(|| self.urls.iter().find_map(ServerUrl::login));
        client.execute(&connect_line(options, login)).await?;
        // The INFO with the account's max_payload follows the first PONG.
        client.execute(b"").await?;
        Ok(client)
    }
}

/// Reads the value of `--inbox-prefix`.
pub(crate) fn literal_subject(text: &str) -> Result<String, &'static str> {
    let is_literal = crate::base::subject::is_valid_literal(text.as_bytes());
    if is_literal { Ok(text.to_owned()) } else { Err("expected a subject without wildcards") }
}
