//! What connections to other servers are made by, from one reload to the next.

use std::collections::HashMap;
use std::sync::Arc;

use crate::auth::AccessTable;
use crate::config::Options;
use crate::config::links::LinkOptions;
use crate::io::net::tls::ocsp::Ocsp;
use crate::shard::snapshot::ConnKind;
use crate::wire::info::ServerInfo;
use crate::wire::tls::{ClientContext, Context, LoadError, TlsOptions};

/// The options in force, and what has been made of them.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) options: Options,
    pub(crate) access: Arc<AccessTable>,
    /// What clients are told of this server.
    pub(crate) info: Arc<ServerInfo>,
    /// The port that the listener for WebSocket has got.
    pub(crate) websocket_port: Option<u16>,
    pub(crate) certificates: Arc<Certificates>,
    /// Another member of its fault-tolerance group serves NATS Streaming.
    pub(crate) is_standby: bool,
}

/// The certificates of connections to other servers.
#[derive(Debug, Default)]
pub(crate) struct Certificates {
    pub(super) routes: Contexts,
    pub(super) gateways: Contexts,
    /// Of the clusters that have a `tls` block of their own.
    pub(super) remote_gateways: HashMap<String, ClientContext>,
    /// Of the listener for leafnodes.
    pub(super) leafnodes: Option<Context>,
    /// Of the remotes of leafnodes, in their order.
    pub(super) remotes: Vec<Option<ClientContext>>,
}

/// TLS of one kind of connection, if it has any.
#[derive(Debug, Default)]
pub(super) struct Contexts {
    pub(super) accepting: Option<Context>,
    pub(super) dialling: Option<ClientContext>,
}

impl Certificates {
    /// Reads the files that the options name, and logs what is unwise about them.
    ///
    /// # Errors
    /// When one cannot be used.
    pub(crate) fn load(options: &Options, ocsp: &mut Ocsp) -> Result<Self, LoadError> {
        let mut certificates = Self::default();
        if let Some(cluster) = options.routing() {
            certificates.routes = Contexts::load(&cluster.link, ConnKind::Route, ocsp)?;
        }
        if let Some(gateway) = &options.gateway {
            certificates.gateways = Contexts::load(&gateway.link, ConnKind::Gateway, ocsp)?;
            for remote in &gateway.remotes {
                let Some(mut tls) = remote.tls.clone() else { continue };
                if let Some(common) = &gateway.link.tls {
                    tls.timeout = tls.timeout.or(common.timeout);
                    if tls.pinned_certs.is_empty() {
                        tls.pinned_certs.clone_from(&common.pinned_certs);
                    }
                }
                certificates.remote_gateways.insert(remote.name.clone(), dialling(&tls, ConnKind::Gateway, ocsp)?);
            }
        }
        let leafnodes = &options.leafnodes;
        certificates.leafnodes = accepting(&leafnodes.link, ConnKind::Leafnode, ocsp)?;
        certificates.leafnodes.iter().flat_map(Context::warnings).for_each(|warning| tracing::warn!("{warning}"));
        for remote in &leafnodes.remotes {
            let context = remote.tls.as_ref().map(|_| dialling(&leafnodes.tls_of(remote), ConnKind::Leafnode, ocsp));
            certificates.remotes.push(context.transpose()?);
        }
        Ok(certificates)
    }
}

impl Contexts {
    fn load(link: &LinkOptions, kind: ConnKind, ocsp: &mut Ocsp) -> Result<Self, LoadError> {
        let Some(tls) = &link.tls else { return Ok(Self::default()) };
        Ok(Self { accepting: accepting(link, kind, ocsp)?, dialling: Some(dialling(tls, kind, ocsp)?) })
    }
}

/// TLS of the listener, if there is one and it has any.
fn accepting(link: &LinkOptions, kind: ConnKind, ocsp: &mut Ocsp) -> Result<Option<Context>, LoadError> {
    let Some(tls) = link.port.and(link.tls.as_ref()) else { return Ok(None) };
    if tls.connection_rate_limit.is_some() {
        tracing::warn!("connection_rate_limit has no effect on {}: it is for clients only", plural(kind));
    }
    ocsp.accepting(tls, kind).map(Some)
}

fn plural(kind: ConnKind) -> &'static str {
    match kind {
        ConnKind::Client => "clients",
        ConnKind::Route => "routes",
        ConnKind::Gateway => "gateways",
        ConnKind::Leafnode => "leafnodes",
    }
}

fn dialling(tls: &TlsOptions, kind: ConnKind, ocsp: &mut Ocsp) -> Result<ClientContext, LoadError> {
    let context = ocsp.dialling(tls, kind)?;
    for warning in &context.warnings {
        tracing::warn!("{warning}");
    }
    if tls.insecure {
        let kind = plural(kind);
        tracing::warn!(
            "TLS certificate chain and hostname of solicited {kind} will not be verified. DO NOT USE IN PRODUCTION!"
        );
    }
    Ok(context)
}
