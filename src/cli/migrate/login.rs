//! From URLs and credentials to a socket that is logged in.

use std::path::PathBuf;
use std::time::Duration;

use rustls_pki_types::ServerName;
use serde::Deserialize;
use serde_json::json;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::error::{Error, Result};
use crate::base::version::VERSION;
use crate::config::links::ServerUrl;
use crate::topology::Signer;
use crate::wire::tls::{Certificate, ClientContext, TlsOptions};

const TIMEOUT: Duration = Duration::from_secs(10);
const LINE_BYTES_MAX: u64 = 1 << 20;
const DEFAULT_PORT: u16 = 4222;

pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Socket for T {}

pub(super) type Connection = BufReader<Box<dyn Socket>>;

/// The servers of one side, and how to log in there.
pub(super) struct Endpoint {
    /// What messages call this side.
    pub(super) side: &'static str,
    urls: Vec<ServerUrl>,
    signer: Option<Signer>,
    tls: TlsOptions,
    /// TLS is used even if the server does not require it.
    wants_tls: bool,
    is_tls_first: bool,
}

pub(super) struct Files {
    pub(super) creds: Option<PathBuf>,
    pub(super) ca: Option<PathBuf>,
    /// With its key.
    pub(super) certificate: Option<(PathBuf, PathBuf)>,
}

/// A server's INFO.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ServerInfo {
    pub(super) server_id: String,
    pub(super) version: String,
    /// The version of Leat; empty for other servers.
    pub(super) leat: String,
    pub(super) cluster: String,
    pub(super) max_payload: usize,
    tls_required: bool,
    tls_available: bool,
    nonce: String,
}

impl ServerInfo {
    pub(super) fn is_at_least(&self, version: [u32; 2]) -> bool {
        self.version.split('.').map_while(|number| number.parse::<u32>().ok()).ge(version)
    }
}

impl Endpoint {
    pub(super) fn new(side: &'static str, urls: &str, files: Files, is_tls_first: bool) -> Result<Self> {
        let about = |why: String| Error::from(why).about(side);
        let has_scheme = |scheme| urls.split(',').any(|url| url.trim().starts_with(scheme));
        if has_scheme("ws://") || has_scheme("wss://") {
            return Err(about("WebSocket is not supported: name the port for clients".to_owned()));
        }
        let wants_tls = has_scheme("tls://") || is_tls_first || files.ca.is_some() || files.certificate.is_some();
        let urls = urls.split(',').map(|url| ServerUrl::parse(url, DEFAULT_PORT)).collect::<Result<_, _>>();
        let signer = files.creds.as_deref().map(Signer::from_file).transpose().map_err(about)?;
        let certificates = files.certificate.map(|(cert_file, key_file)| Certificate { cert_file, key_file });
        let tls = TlsOptions { certificates: Vec::from_iter(certificates), ca_file: files.ca, ..TlsOptions::default() };
        Ok(Self { side, urls: urls.map_err(about)?, signer, tls, wants_tls, is_tls_first })
    }

    /// Logs in at the first server that lets it.
    pub(super) async fn connect(&self) -> Result<(Connection, ServerInfo)> {
        let mut failures = Vec::new();
        for url in &self.urls {
            match timeout(TIMEOUT, self.log_in(url)).await.unwrap_or_else(|_| Err("no answer".into())) {
                Ok(connected) => return Ok(connected),
                Err(error) => failures.push(error.about(&url.address()).text),
            }
        }
        Err(format!("cannot connect to {}: {}", self.side, failures.join("; ")).into())
    }

    async fn log_in(&self, url: &ServerUrl) -> Result<(Connection, ServerInfo)> {
        let socket = TcpStream::connect((url.host.as_str(), url.port)).await?;
        socket.set_nodelay(true)?;
        let mut connection: Connection = BufReader::new(Box::new(socket));
        if self.is_tls_first {
            connection = self.secure(connection, &url.host).await?;
        }
        let line = read_line(&mut connection).await?;
        let info = line.strip_prefix(b"INFO ").and_then(|json| serde_json::from_slice::<ServerInfo>(json).ok());
        let info = info.ok_or("this is no NATS server")?;
        if !self.is_tls_first && (self.wants_tls || info.tls_required) {
            if !info.tls_required && !info.tls_available {
                return Err("the server does not offer TLS".into());
            }
            connection = self.secure(connection, &url.host).await?;
        }
        connection.write_all(format!("CONNECT {}\r\nPING\r\n", self.options(url, &info.nonce)?).as_bytes()).await?;
        connection.flush().await?;
        loop {
            let line = read_line(&mut connection).await?;
            if line == b"PONG" {
                return Ok((connection, info));
            }
            if let Some(why) = line.strip_prefix(b"-ERR ") {
                return Err(String::from_utf8_lossy(why).trim_matches('\'').into());
            }
        }
    }

    async fn secure(&self, connection: Connection, host: &str) -> Result<Connection> {
        let context = ClientContext::load(&self.tls).map_err(|error| error.to_string())?;
        let name = ServerName::try_from(host.to_owned()).map_err(|error| error.to_string())?;
        let secured = TlsConnector::from(context.config).connect(name, connection.into_inner()).await;
        Ok(BufReader::new(Box::new(secured.map_err(|error| Error::from(error).about("TLS"))?)))
    }

    /// The document of CONNECT.
    fn options(&self, url: &ServerUrl, nonce: &str) -> Result<serde_json::Value> {
        let mut options = json!({
            "name": "leat migrate", "lang": "rust", "version": VERSION,
            "verbose": false, "headers": true, "no_responders": true,
        });
        // The login in one URL is that for all.
        match url.credentials.as_ref().or_else(|| self.urls.iter().find_map(|url| url.credentials.as_ref())) {
            Some(login) if login.password.expose().is_empty() => options["auth_token"] = json!(login.user),
            Some(login) => (options["user"], options["pass"]) = (json!(login.user), json!(login.password.expose())),
            None => {}
        }
        if let Some(signer) = &self.signer {
            options["sig"] = json!(signer.sign(nonce)?);
            match &signer.jwt {
                Some(jwt) => options["jwt"] = json!(jwt),
                None => options["nkey"] = json!(signer.public_key()),
            }
        }
        Ok(options)
    }
}

/// The next line of the protocol, without its end.
pub(super) async fn read_line(from: &mut (impl AsyncBufRead + Unpin)) -> Result<Vec<u8>> {
    let mut line = Vec::new();
    from.take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await?;
    let length = line.strip_suffix(b"\r\n").ok_or("the server has closed the connection")?.len();
    line.truncate(length);
    Ok(line)
}
