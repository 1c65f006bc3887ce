//! Who may connect as a route or a gateway.

use std::sync::Arc;

use tokio::time::timeout_at;

use super::documents::{Connect, Info};
use super::greeting::{Failure, Greeting};
use super::node::Node;
use super::settings::Settings;
use crate::auth::verify::equal;
use crate::config::Secret;
use crate::config::links::{Credentials, LinkOptions, ServerUrl};
use crate::wire::tls::TlsFacts;

/// What another server has shown of itself. It is kept to be judged again after a reload.
#[derive(Debug)]
pub(super) struct Login {
    pub(super) tls: Option<Arc<TlsFacts>>,
    /// `None` where this server has dialled.
    given: Option<Credentials>,
}

impl Login {
    /// Of a server that was dialled.
    pub(super) fn of_dialled(greeting: &Greeting) -> Self {
        Self { tls: greeting.connection.tls().cloned(), given: None }
    }

    pub(super) fn is_of_dialled(&self) -> bool {
        self.given.is_none()
    }

    /// Reads and judges the CONNECT of a server that has dialled. `known` are the configured URLs.
    pub(super) async fn read(
        node: &Node,
        greeting: &mut Greeting,
        link: &LinkOptions,
        known: &[ServerUrl],
    ) -> Result<(Self, Connect), Failure> {
        let connect = greeting.read_connect(link).await?;
        let given = Some(Credentials { user: connect.user.clone(), password: Secret::new(&connect.pass) });
        let login = Self { given, ..Self::of_dialled(greeting) };
        match timeout_at(greeting.deadline, login.holds(node, link, known)).await {
            Ok(true) => Ok((login, connect)),
            Ok(false) => Err(Failure::unauthorized()),
            Err(_) => Err(Failure::late()),
        }
    }

    pub(super) async fn holds(&self, node: &Node, link: &LinkOptions, known: &[ServerUrl]) -> bool {
        let Some(given) = &self.given else { return true };
        // Where certificates say who a server is, no password is asked for.
        if let Some(tls) = link.tls.as_ref().filter(|tls| tls.verify_and_map || tls.verify_known_urls) {
            let Some(facts) = &self.tls else { return false };
            return tls.verify_known_urls && known.iter().any(|url| facts.names_host(&url.host))
                || tls.verify_and_map && link.credentials.as_ref().is_some_and(|own| names(facts, &own.user));
        }
        let Some(own) = &link.credentials else { return true };
        let is_user = equal(&own.user, &given.user);
        if !own.password.is_bcrypt() {
            // Both are looked at, so that the time tells nothing.
            return is_user & equal(own.password.expose(), given.password.expose());
        }
        let (hash, password) = (own.password.clone(), given.password.clone());
        let verify = move || bcrypt::verify(password.expose(), hash.expose()).unwrap_or(false);
        is_user && node.compute(verify).await == Some(true)
    }
}

/// Whether the certificate has this user among its names.
fn names(facts: &TlsFacts, user: &str) -> bool {
    let Some(names) = &facts.peer_names else { return false };
    let subjects = names.subject.summaries();
    [&names.emails, &names.dns, &names.uris, &subjects].into_iter().flatten().any(|name| name == user)
}

/// What INFO says of a listener with these options, beside what it says of the server.
pub(super) fn info(settings: &Settings, link: &LinkOptions) -> Info {
    let has_tls = link.tls.is_some();
    Info { auth_required: link.credentials.is_some(), tls_required: has_tls, tls_verify: has_tls, ..Info::of(settings) }
}
