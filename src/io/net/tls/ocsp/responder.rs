//! Requests to OCSP responders over HTTP: RFC 6960, appendix A.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use data_encoding::BASE64;
use hyper::header::{ACCEPT, CONTENT_TYPE};
use hyper::{Request, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::timeout;

use crate::io::net::http_client;
use crate::wire::tls::ocsp::Query;

/// Longest response. A longer one would not fit into a handshake.
const RESPONSE_BYTES_MAX: usize = 32 << 10;

/// What the first of the query's responders sends that answers at all. Each request has `request_timeout`.
///
/// # Errors
/// What has become of each.
pub(super) async fn ask(query: &Query, request_timeout: Duration) -> Result<Vec<u8>, String> {
    let mut failures = Vec::new();
    for url in &query.responders {
        match ask_one(url, &query.request, request_timeout).await {
            Ok(response) => return Ok(response.into()),
            // Without a password that it may have.
            Err(error) => failures.push(format!("{}: {error}", url.rsplit('@').next().unwrap_or(url).escape_debug())),
        }
    }
    match failures.is_empty() {
        true => Err("no available ocsp servers".to_owned()),
        false => Err(format!("exhausted ocsp servers: {}", failures.join("; "))),
    }
}

/// Some responders know only POST, and some only GET. Only GET survives a redirect with 301, 302 or 303.
async fn ask_one(url: &str, request: &[u8], request_timeout: Duration) -> io::Result<Bytes> {
    let post = Request::post(url).header(CONTENT_TYPE, "application/ocsp-request");
    let post = post.header(ACCEPT, "application/ocsp-response").body(Bytes::copy_from_slice(request));
    if let Ok(response) = timeout(request_timeout, send(post)).await? {
        return Ok(response);
    }
    let in_path = utf8_percent_encode(&BASE64.encode(request), NON_ALPHANUMERIC).to_string();
    let get = Request::get(format!("{}/{in_path}", url.trim_end_matches('/'))).body(Bytes::new());
    timeout(request_timeout, send(get)).await?
}

async fn send(request: hyper::http::Result<Request<Bytes>>) -> io::Result<Bytes> {
    let request = request.map_err(io::Error::other)?;
    let response = http_client::send(request, None, RESPONSE_BYTES_MAX).await?;
    match response.status() {
        StatusCode::OK => Ok(response.into_body()),
        status => Err(io::Error::other(format!("HTTP status {status}"))),
    }
}
