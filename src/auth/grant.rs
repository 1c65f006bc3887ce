//! What a client may be, and why.

use std::sync::Arc;

use super::access_table::{AccountNo, SharedSecret, User};
use super::proxies::Proxy;
use super::rights::permissions::Permissions;
use super::user_token::{TokenUser, UserLimits};
use crate::config::Secret;
use crate::config::access::authorization::Identity;
use crate::wire::connect::{Claim, Connect};

/// Account, permissions and name that a login gives to a client.
#[derive(Clone, Debug)]
pub struct Grant {
    /// Number of its account.
    pub(crate) account: AccountNo,
    /// Its permissions; it may do everything if there are none.
    pub(crate) permissions: Option<Arc<Permissions>>,
    /// Its user name, where that is not the one in its CONNECT.
    pub(crate) user: Option<String>,
    /// Its user has to come through a trusted proxy.
    pub(crate) proxy_required: bool,
    /// The evidence for this.
    pub(crate) basis: Basis,
}

/// The evidence on which a login was accepted. A reload checks it again.
#[derive(Clone, Debug)]
pub struct Basis {
    pub(super) reason: Reason,
    pub(crate) proxy: Option<Arc<Proxy>>,
}

/// The credentials that a login rests on.
#[derive(Clone, Debug)]
pub(super) enum Reason {
    /// None is asked for. The credentials that the client gave all the same.
    Open(Option<Arc<Unasked>>),
    /// The credentials that all clients share.
    Shared(Arc<SharedSecret>),
    /// The credentials of this user.
    User(Arc<User>),
    /// A certificate that names this user, and the user's password if it has one.
    Certificate(Arc<User>),
    /// None, where clients may come without credentials.
    NoCredentials,
    /// A token.
    Token(Arc<TokenUser>),
}

/// Credentials that nobody has asked for. They count when a reload asks for some.
#[derive(Debug)]
pub(super) struct Unasked {
    pub(super) user: Option<String>,
    pub(super) pass: Secret,
    pub(super) nkey: Option<String>,
    pub(super) token: Option<Secret>,
}

impl Unasked {
    /// Of a CONNECT, if it has any.
    pub(super) fn of(connect: &Connect) -> Option<Arc<Self>> {
        let text = |field: &Option<String>| field.as_deref().map(Secret::new);
        connect.has_credentials().then(|| {
            Arc::new(Self {
                user: connect.user.clone(),
                pass: text(&connect.pass).unwrap_or_else(|| Secret::new("")),
                nkey: connect.nkey.clone(),
                token: text(&connect.auth_token),
            })
        })
    }
}

impl Default for Basis {
    fn default() -> Self {
        Self::new(Reason::Open(None))
    }
}

impl Basis {
    fn new(reason: Reason) -> Self {
        Self { reason, proxy: None }
    }

    /// Whom the client has proved to be.
    #[must_use]
    pub(crate) fn claim(&self) -> Option<Claim<'_>> {
        match &self.reason {
            Reason::Open(_) | Reason::NoCredentials => None,
            Reason::Token(user) => Some(Claim::Jwt(&user.subject)),
            Reason::Shared(shared) => Some(match &**shared {
                SharedSecret::User(user, _) => Claim::User(user),
                SharedSecret::Token(_) => Claim::Token,
            }),
            Reason::User(user) | Reason::Certificate(user) => Some(match &user.identity {
                Identity::Password { user, .. } => Claim::User(user),
                Identity::Nkey(key) => Claim::Nkey(key),
            }),
        }
    }

    /// The user that a token has proved.
    #[must_use]
    pub(crate) fn token_user(&self) -> Option<&Arc<TokenUser>> {
        match &self.reason {
            Reason::Token(user) => Some(user),
            _ => None,
        }
    }

    /// Limits of the connection beside those of its account.
    #[must_use]
    pub(crate) fn limits(&self) -> UserLimits {
        self.token_user().map(|user| user.limits).unwrap_or_default()
    }
}

impl Grant {
    /// What a user with a token may be in an account that gives these permissions to those without any.
    pub(super) fn to_token_user(user: Arc<TokenUser>, account: AccountNo, default: Option<&Arc<Permissions>>) -> Self {
        // The key of a user that a service has let in is made for one login, and tells nothing.
        let name = if user.admitted_by.is_some() { &user.name } else { &user.subject };
        Self {
            account,
            permissions: user.permissions.as_ref().or(default).cloned(),
            user: Some(name.clone()).filter(|name| !name.is_empty()).or_else(|| user.announced.clone()),
            proxy_required: user.proxy_required,
            basis: Basis::new(Reason::Token(user)),
        }
    }

    /// Name or key of the user that the login has proved, whatever else its CONNECT says.
    pub(crate) fn proven_user(&self) -> Option<&str> {
        self.user.as_deref().or_else(|| self.configured_user())
    }

    /// Name or nkey of the user of the configuration that it is for, if it is for one.
    pub(super) fn configured_user(&self) -> Option<&str> {
        match self.basis.claim() {
            Some(Claim::User(name) | Claim::Nkey(name)) => Some(name),
            None => self.user.as_deref(),
            Some(Claim::Token | Claim::Jwt(_)) => None,
        }
    }

    /// What a user of the configuration may be.
    pub(super) fn to_user(user: &Arc<User>) -> Self {
        let basis = Basis::new(Reason::User(user.clone()));
        Self {
            account: user.account,
            permissions: user.permissions.clone(),
            user: None,
            proxy_required: user.proxy_required,
            basis,
        }
    }

    /// What a user may be that a certificate names.
    pub(super) fn by_certificate(user: &Arc<User>) -> Self {
        Self {
            user: Some(user.name().to_owned()),
            basis: Basis::new(Reason::Certificate(user.clone())),
            ..Self::to_user(user)
        }
    }

    /// What the user for clients without credentials may be.
    pub(super) fn without_credentials(user: &Arc<User>) -> Self {
        Self { user: Some(user.name().to_owned()), basis: Basis::new(Reason::NoCredentials), ..Self::to_user(user) }
    }

    /// A client of the default account that may do everything.
    pub(super) fn open(reason: Reason) -> Self {
        Self {
            account: AccountNo::DEFAULT,
            permissions: None,
            user: None,
            proxy_required: false,
            basis: Basis::new(reason),
        }
    }
}
