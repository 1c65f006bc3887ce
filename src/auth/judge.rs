//! Judges a CONNECT.

use std::net::IpAddr;
use std::sync::Arc;

use super::access_table::{AccessTable, SharedSecret, User};
use super::accounts::trust::Trust;
use super::grant::{Grant, Reason, Unasked};
use super::user_token::Presented;
use super::verify::{Check, Proof, Task, equal};
use crate::config::Secret;
use crate::config::access::authorization::ConnectionType;
use crate::wire::connect::Connect;
use crate::wire::tls::{PeerNames, TlsFacts};

/// The outcome of a CONNECT.
#[derive(Debug)]
pub enum LoginVerdict {
    /// The client may go on.
    Granted(Grant),
    /// The credentials do not fit.
    Denied,
    /// The credentials take a computation that is too long for a shard.
    Undecided(Check),
}

/// What is known of a client beside its CONNECT.
#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    /// Id of its connection.
    pub(crate) id: u64,
    /// How it is connected.
    pub(crate) kind: ConnectionType,
    /// The text that INFO gave it to sign; empty if none.
    pub(crate) nonce: &'a str,
    /// The outcome of its handshake.
    pub(crate) tls: Option<&'a TlsFacts>,
    /// Where the connection comes from.
    pub(crate) ip: IpAddr,
}

impl Client<'_> {
    /// Names in the certificate that it has presented.
    pub(super) fn certificate(&self) -> Option<&PeerNames> {
        self.tls?.peer_names.as_ref()
    }
}

impl AccessTable {
    /// Judges the credentials of a CONNECT. Says nothing of which part was wrong.
    #[must_use]
    pub fn check(&self, connect: &Connect, client: &Client<'_>) -> LoginVerdict {
        self.check_proxy(self.check_credentials(connect, client), connect, client)
    }

    pub(super) fn check_credentials(&self, connect: &Connect, client: &Client<'_>) -> LoginVerdict {
        match &self.trust {
            Some(trust) => self.check_token(trust, connect, client),
            None => self.delegate(self.check_configured(connect, client), connect, client),
        }
    }

    /// A token is judged elsewhere, with all that has to fit it.
    fn check_token(&self, trust: &Arc<Trust>, connect: &Connect, client: &Client<'_>) -> LoginVerdict {
        if connect.jwt.is_none() && trust.sentinel.is_none() {
            return LoginVerdict::Denied;
        }
        let check = Check::new(Task::Token(Box::new(Presented {
            trust: trust.clone(),
            jwt: connect.jwt.clone().unwrap_or_default(),
            nonce: client.nonce.to_owned(),
            signature: connect.sig.clone().unwrap_or_default(),
            kind: client.kind,
            ip: client.ip,
        })));
        LoginVerdict::Undecided(check.or_ask(self.callout(connect, client)))
    }

    /// Judges by the users, or the one secret, of the configuration.
    fn check_configured(&self, connect: &Connect, client: &Client<'_>) -> LoginVerdict {
        let given = |field: &Option<String>| field.clone().unwrap_or_default();
        if self.knows_users(client.kind) {
            let nkey = connect.nkey.as_deref().filter(|nkey| !nkey.is_empty() && !self.nkeys.is_empty());
            return match nkey {
                Some(nkey) => self.check_nkey(nkey, connect, client),
                // The certificate has been verified; a user with a password has to give that too.
                None if self.maps_certificates(client.kind) => match self.user_of_certificate(client) {
                    Some(user) => judge(Grant::by_certificate(user), &user.secret(), given(&connect.pass)),
                    None => LoginVerdict::Denied,
                },
                None => self.check_user(connect, client),
            };
        }
        let Some(shared) = &self.login_policy(client.kind).shared else {
            return LoginVerdict::Granted(Grant::open(Reason::Open(Unasked::of(connect))));
        };
        let grant = Grant::open(Reason::Shared(shared.clone()));
        match &**shared {
            SharedSecret::Token(token) => judge(grant, token, given(&connect.auth_token)),
            SharedSecret::User(user, password) if equal(user, &given(&connect.user)) => {
                judge(grant, password, given(&connect.pass))
            }
            SharedSecret::User(..) => LoginVerdict::Denied,
        }
    }

    /// The first name of a certificate that is a user's says who the client is: e-mail addresses, DNS names, URIs, and
    /// then the subject, best in the order in which the user is written.
    pub(super) fn user_of_certificate(&self, client: &Client<'_>) -> Option<&Arc<User>> {
        let (by_subject, names) = (self.login_policy(client.kind).by_subject.as_ref()?, client.certificate()?);
        let alternative = names.emails.iter().chain(&names.dns).chain(&names.uris);
        let same_parts = names.subject.key().and_then(|key| by_subject.get(&key)).into_iter().flatten();
        let (exact, reordered): (Vec<_>, Vec<_>) = same_parts.partition(|(subject, _)| *subject == names.subject);
        let summaries = names.subject.summaries();
        let names = alternative.chain(exact.iter().chain(&reordered).map(|(_, name)| name)).chain(&summaries);
        names.filter_map(|name| self.users.get(name)).find(|user| user.may_use(client.kind))
    }

    /// Whether certificates say who the clients of a listener are.
    pub(super) fn maps_certificates(&self, kind: ConnectionType) -> bool {
        self.login_policy(kind).by_subject.is_some() && self.knows_users(kind)
    }

    fn check_nkey(&self, nkey: &str, connect: &Connect, client: &Client<'_>) -> LoginVerdict {
        let Some(user) = self.nkeys.get(nkey).filter(|user| user.may_use(client.kind)) else {
            return LoginVerdict::Denied;
        };
        let signature = connect.sig.clone().unwrap_or_default();
        let proof = Proof::Signature { nkey: nkey.to_owned(), nonce: client.nonce.to_owned(), signature };
        LoginVerdict::Undecided(Check::new(Task::Proof(Grant::to_user(user), proof)))
    }

    fn check_user(&self, connect: &Connect, client: &Client<'_>) -> LoginVerdict {
        let name = connect.user.as_deref().unwrap_or_default();
        // An nkey says nothing where there are none.
        if name.is_empty()
            && connect.pass.is_none()
            && connect.auth_token.is_none()
            && let Some(user) = &self.login_policy(client.kind).no_auth_user
        {
            let is_allowed = user.may_use(client.kind);
            return if is_allowed {
                LoginVerdict::Granted(Grant::without_credentials(user))
            } else {
                LoginVerdict::Denied
            };
        }
        let user = self.users.get(name).filter(|user| user.may_use(client.kind));
        let Some(user) = user.filter(|user| self.accepts_by_name(user, client.kind)) else {
            return LoginVerdict::Denied;
        };
        judge(Grant::to_user(user), &user.secret(), connect.pass.clone().unwrap_or_default())
    }
}

fn judge(grant: Grant, secret: &Secret, given: String) -> LoginVerdict {
    if secret.is_bcrypt() {
        let proof = Proof::Password { hash: secret.expose().to_owned(), given: Secret::new(given) };
        return LoginVerdict::Undecided(Check::new(Task::Proof(grant, proof)));
    }
    if equal(secret.expose(), &given) { LoginVerdict::Granted(grant) } else { LoginVerdict::Denied }
}
