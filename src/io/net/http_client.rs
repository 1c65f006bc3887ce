//! Requests to web servers, each on a connection of its own. Redirects are followed, and no proxy is asked.
//!
//! The caller bounds the time.

use std::io;

use bytes::Bytes;
use data_encoding::BASE64;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::header::{AUTHORIZATION, HOST, HeaderValue};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;
use tokio_rustls::TlsConnector;
use tower::{ServiceExt as _, service_fn};
use tower_http::follow_redirect::FollowRedirect;
use tower_http::follow_redirect::policy::{Action, Attempt, Policy};

use super::tls::handshakes::{describe, not_pinned};
use crate::wire::tls::{ClientContext, TlsFacts, TlsOptions};

/// Redirects that one request may follow.
const REDIRECTS_MAX: usize = 10;

/// Sends a request whose URI is a whole URL. Without `tls`, HTTPS trusts the system's authorities.
///
/// # Errors
/// No answer has come, its body is longer than `body_bytes_max`, or a redirect is not allowed.
pub(crate) async fn send(
    request: Request<Bytes>,
    tls: Option<&ClientContext>,
    body_bytes_max: usize,
) -> io::Result<Response<Bytes>> {
    let client = service_fn(|request| send_once(request, tls, body_bytes_max));
    // The compiler cannot prove that this future is `Send` while its type shows the closure.
    let response: BoxFuture<'_, _> =
        Box::pin(FollowRedirect::with_policy(client, Redirects::default()).oneshot(request.map(Full::new)));
    response.await
}

/// Decides about the redirects of one request.
#[derive(Clone, Default)]
struct Redirects {
    count: usize,
}

impl Policy<Full<Bytes>, io::Error> for Redirects {
    fn redirect(&mut self, attempt: &Attempt<'_>) -> io::Result<Action> {
        self.count += 1;
        let [was_secure, is_secure] =
            [attempt.previous(), attempt.location()].map(|url| url.scheme_str() == Some("https"));
        if self.count > REDIRECTS_MAX {
            Err(io::Error::other(format!("stopped after {REDIRECTS_MAX} redirects")))
        } else if was_secure && !is_secure {
            Err(io::Error::other("a redirect from HTTPS to HTTP is not followed"))
        } else if attempt.method() != attempt.previous_method() {
            Err(io::Error::other("a redirect that drops the body of the request is not followed"))
        } else {
            Ok(Action::Follow)
        }
    }

    fn clone_body(&self, body: &Full<Bytes>) -> Option<Full<Bytes>> {
        Some(body.clone())
    }
}

/// The `Authorization` header is made of this URL's own user and password, so no redirect takes it to another server.
async fn send_once(
    mut request: Request<Full<Bytes>>,
    tls: Option<&ClientContext>,
    body_bytes_max: usize,
) -> io::Result<Response<Bytes>> {
    let url = request.uri().clone();
    let authority = url.authority().ok_or_else(|| io::Error::other("the URL names no host"))?;
    let (tls, default_port) = match (url.scheme_str(), tls) {
        (Some("http"), _) => (None, 80),
        (Some("https"), Some(tls)) => (Some(tls), 443),
        (Some("https"), None) => (Some(system_authorities().await?), 443),
        _ => return Err(io::Error::other("the scheme of the URL is not supported")),
    };
    let (credentials, address) = authority.as_str().rsplit_once('@').unwrap_or(("", authority.as_str()));
    let header = |text: &str| HeaderValue::from_str(text).map_err(io::Error::other);
    request.headers_mut().insert(HOST, header(address)?);
    if !credentials.is_empty() {
        let mut pair: Vec<u8> = percent_decode_str(credentials).collect();
        pair.extend((!credentials.contains(':')).then_some(b':'));
        request.headers_mut().insert(AUTHORIZATION, header(&format!("Basic {}", BASE64.encode(&pair)))?);
    }
    let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
    *request.uri_mut() = format!("{}{query}", url.path()).parse().map_err(io::Error::other)?;

    let host = authority.host().trim_start_matches('[').trim_end_matches(']');
    let socket = TcpStream::connect((host, authority.port_u16().unwrap_or(default_port))).await?;
    let Some(tls) = tls else { return exchange(socket, request, body_bytes_max).await };
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let session = TlsConnector::from(tls.config.clone()).connect(name, socket).await;
    let session = session.map_err(|error| io::Error::other(describe(&error).text))?;
    match not_pinned(&TlsFacts::of(session.get_ref().1, false), &tls.pinned) {
        Some(failure) => Err(io::Error::other(failure.text)),
        None => exchange(session, request, body_bytes_max).await,
    }
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<Full<Bytes>>,
    body_bytes_max: usize,
) -> io::Result<Response<Bytes>> {
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
    let response = async {
        let (head, body) = sender.send_request(request).await.map_err(io::Error::other)?.into_parts();
        // A redirect counts however long or broken its body is.
        if head.status.is_redirection() {
            return Ok(Response::from_parts(head, Bytes::new()));
        }
        let body = Limited::new(body, body_bytes_max).collect().await.map_err(io::Error::other)?;
        Ok(Response::from_parts(head, body.to_bytes()))
    };
    // The response reports the errors of the connection, which may end before the body has been taken.
    let drive = async {
        let _ = connection.await;
        std::future::pending().await
    };
    tokio::select! {
        outcome = response => outcome,
        never = drive => never,
    }
}

/// The files are read once, and not on a thread for handshakes.
async fn system_authorities() -> io::Result<&'static ClientContext> {
    static CONTEXT: OnceCell<ClientContext> = OnceCell::const_new();
    let load =
        || async { spawn_blocking(|| ClientContext::load(&TlsOptions::default())).await?.map_err(io::Error::other) };
    CONTEXT.get_or_try_init(load).await
}
