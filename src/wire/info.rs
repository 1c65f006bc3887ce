//! The INFO document.

use std::net::IpAddr;

use serde::Serialize;

use crate::base::version::{COMPATIBLE_WITH, VERSION};

/// What INFO says of the server, the same for all connections.
#[derive(Clone, Debug)]
pub struct ServerInfo {
    /// 56-character public server key.
    pub server_id: String,
    /// Configured name, else the id.
    pub server_name: String,
    /// Bound or advertised host.
    pub host: String,
    /// Bound or advertised port.
    pub port: u16,
    /// What clients are told of TLS.
    pub tls: TlsNotice,
    /// Messages may have headers.
    pub headers: bool,
    /// Streams are stored.
    pub jetstream: bool,
    /// Name by which others reach the streams.
    pub domain: Option<String>,
}

/// What INFO says of TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TlsNotice {
    /// The client must begin a handshake.
    pub(crate) required: bool,
    /// The client must present a certificate.
    pub(crate) verify: bool,
    /// The client may begin a handshake.
    pub(crate) available: bool,
}

/// What INFO says beside that.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientFacts<'a> {
    /// Connection id.
    pub(crate) client_id: u64,
    /// Peer address as the server sees it; `None` while a load balancer has yet to tell it.
    pub(crate) client_ip: Option<IpAddr>,
    /// Lame duck mode has begun.
    pub(crate) lame_duck: bool,
    /// Whether CONNECT must carry credentials.
    pub(crate) auth_required: bool,
    /// Text to sign by who logs in with an nkey.
    pub(crate) nonce: Option<&'a str>,
    /// Largest payload, headers included.
    pub(crate) max_payload: usize,
    /// The TLS handshake came before INFO.
    pub(crate) tls_first: bool,
    /// `Some(account)` in the INFO that answers CONNECT.
    pub(crate) account: Option<&'a str>,
    /// That account is the system account.
    pub(crate) account_is_system: bool,
    /// Name of the cluster, if the server is in one.
    pub(crate) cluster: Option<&'a str>,
    /// Where clients find the other servers of the cluster.
    pub(crate) connect_urls: &'a [String],
}

#[derive(Serialize)]
struct Document<'a> {
    server_id: &'a str,
    server_name: &'a str,
    version: &'static str,
    leat: &'static str,
    proto: u8,
    go: &'static str,
    host: &'a str,
    port: u16,
    headers: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    auth_required: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    tls_required: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    tls_verify: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    tls_available: bool,
    max_payload: usize,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    jetstream: bool,
    client_id: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    client_ip: Option<IpAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    nonce: Option<&'a str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    ldm: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    domain: Option<&'a str>,
    api_lvl: u8,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    connect_info: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    remote_account: Option<&'a str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    acc_is_sys: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<&'a str>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    connect_urls: &'a [String],
}

/// `INFO {…} \r\n`
#[must_use]
pub(crate) fn line(server: &ServerInfo, client: &ClientFacts<'_>) -> Vec<u8> {
    let document = Document {
        server_id: &server.server_id,
        server_name: &server.server_name,
        version: COMPATIBLE_WITH,
        leat: VERSION,
        proto: 1,
        go: "rust",
        host: &server.host,
        port: server.port,
        headers: server.headers,
        auth_required: client.auth_required,
        tls_required: server.tls.required || client.tls_first,
        tls_verify: server.tls.verify,
        tls_available: server.tls.available,
        max_payload: client.max_payload,
        jetstream: server.jetstream,
        client_id: client.client_id,
        client_ip: client.client_ip.map(|ip| ip.to_canonical()),
        nonce: client.nonce,
        ldm: client.lame_duck,
        domain: server.domain.as_deref(),
        api_lvl: 5,
        connect_info: client.account.is_some(),
        remote_account: client.account,
        acc_is_sys: client.account_is_system,
        cluster: client.cluster,
        connect_urls: client.connect_urls,
    };
    let mut line = b"INFO ".to_vec();
    serde_json::to_writer(&mut line, &document).expect("plain strings and numbers always serialise");
    line.extend_from_slice(b" \r\n");
    line
}
