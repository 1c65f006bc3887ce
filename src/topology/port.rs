//! The TLS and the login of the two ports on which servers meet as equals.

use std::sync::Arc;

use super::documents::Connect;
use super::greeting::Greeting;
use super::login::Login;
use super::node::Node;
use super::settings::Settings;
use crate::config::links::{LinkOptions, ServerUrl};
use crate::wire::errors::CloseReason;
use crate::wire::tls::{ClientContext, TlsFacts};

/// Where another server is met.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Port {
    Routes,
    /// The server is of the cluster with this name.
    Gateway(String),
}

impl Port {
    /// For connections that this server dials.
    pub(super) fn tls<'a>(&self, settings: &'a Settings) -> Option<&'a ClientContext> {
        let certificates = &settings.certificates;
        match self {
            Self::Routes => certificates.routes.dialling.as_ref(),
            Self::Gateway(name) => certificates.remote_gateways.get(name).or(certificates.gateways.dialling.as_ref()),
        }
    }

    /// The URLs that the configuration has for the other server's cluster.
    pub(super) fn configured(&self, Settings { options, .. }: &Settings) -> Vec<ServerUrl> {
        let urls = match self {
            Self::Routes => options.cluster.as_ref().map(|cluster| cluster.routes.clone()),
            Self::Gateway(name) => options.gateway.as_ref().map(|gateway| gateway.urls_of(name)),
        };
        urls.unwrap_or_default()
    }

    fn options(&self, Settings { options, .. }: &Settings) -> LinkOptions {
        let link = match self {
            Self::Routes => options.cluster.as_ref().map(|cluster| &cluster.link),
            Self::Gateway(_) => options.gateway.as_ref().map(|gateway| &gateway.link),
        };
        link.cloned().unwrap_or_default()
    }

    /// What this server says first to the one at `url`. If that has no credentials, it gets those of the configured URLs
    /// that lead to the same cluster, or else those that this server asks for itself.
    pub(super) fn connect(&self, node: &Node, settings: &Settings, greeting: &Greeting, url: &ServerUrl) -> Connect {
        let own = self.options(settings).credentials.filter(|own| !own.password.is_bcrypt());
        let configured = self.configured(settings).into_iter().find_map(|url| url.credentials);
        let credentials = url.credentials.clone().or(configured).or(own);
        let (user, pass) = credentials.map(|it| (it.user, it.password.expose().to_owned())).unwrap_or_default();
        let (name, tls_required) = (settings.info.server_id.clone(), greeting.connection.tls().is_some());
        let connect = Connect { user, pass, name, headers: settings.info.headers, tls_required, ..Connect::default() };
        let overview = node.overview();
        let (cluster, cluster_dynamic) = (overview.cluster_name.unwrap_or_default(), overview.is_name_dynamic);
        match self {
            Self::Routes => Connect { echo: true, cluster, cluster_dynamic, lnoc: true, lnocu: true, ..connect },
            Self::Gateway(_) => Connect { gateway: cluster, ..connect },
        }
    }

    /// Why a login that held `before` a reload cannot stay, if it cannot.
    pub(super) async fn review(
        &self,
        node: &Node,
        login: &Login,
        before: &Settings,
        now: &Settings,
    ) -> Option<CloseReason> {
        let link = self.options(now);
        let (pinned, known) = match self {
            Self::Routes if before.options.cluster != now.options.cluster => {
                (link.tls.as_ref().map(|tls| &tls.pinned_certs[..]), self.configured(now))
            }
            Self::Gateway(_) if before.options.gateway != now.options.gateway => {
                let tls =
                    if login.is_of_dialled() { self.tls(now) } else { now.certificates.gateways.dialling.as_ref() };
                (tls.map(|tls| &tls.pinned[..]), now.options.gateway.iter().flat_map(|it| it.all_urls()).collect())
            }
            Self::Routes | Self::Gateway(_) => return None,
        };
        if !TlsFacts::satisfy_pins(login.tls.as_deref(), pinned.unwrap_or_default()) {
            return Some(CloseReason::TlsHandshakeFailure);
        }
        (!login.holds(node, &link, &known).await).then_some(CloseReason::AuthorizationViolation)
    }

    /// Waits for a reload after which a login, accepted under `judged_by`, no longer holds.
    pub(super) async fn until_revoked(&self, node: &Node, login: &Login, mut judged_by: Arc<Settings>) -> CloseReason {
        let mut reloads = node.reloads();
        loop {
            let before = std::mem::replace(&mut judged_by, node.settings());
            if let Some(reason) = self.review(node, login, &before, &judged_by).await {
                return reason;
            }
            if reloads.changed().await.is_err() {
                return CloseReason::ServerShutdown;
            }
        }
    }
}
