//! Auth callout: a service decides about logins. Which logins those are, and who may stay when the table changes.
//!
//! The service runs in a *callout account*: the one that `auth_callout` of the configuration names, or with an operator
//! each whose JWT has `auth_users`. The server signs a [`request`] that names a key made for this one login, and only
//! an [`answer`] about that key counts, so none can be used twice. The thread that sends and waits is
//! [`crate::server::control`]'s.

pub(crate) mod answer;
pub(crate) mod request;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender, unbounded};

use super::access_table::{AccessTable, AccountNo};
use super::grant::{Grant, Reason};
use super::judge::{Client, LoginVerdict};
use super::rights::permissions::Permissions;
use super::user_info::UserInfo;
use super::user_token::TokenUser;
use super::verify::{Check, Conclude, Presence, Refusal, Task};
use crate::config::DEFAULT_ACCOUNT;
use crate::config::access::accounts::Access;
use crate::config::access::authorization::{AuthCallout, ConnectionType};
use crate::wire::connect::{Claim, Connect};
use crate::wire::tls::TlsFacts;

/// Where the service listens.
pub(crate) const SUBJECT: &str = "$SYS.REQ.USER.AUTH";

/// A login as the service is told of it.
#[derive(Debug)]
pub(crate) struct Callout {
    /// The callout account.
    pub(crate) account: AccountNo,
    /// Version of the access table that has called for it. No earlier one may judge the answer.
    pub(crate) table_version: u64,
    queue: Sender<PendingLogin>,
    /// With what the server has filled in: the user of a certificate, the `no_auth_user`, the sentinel.
    connect: Connect,
    identity: UserInfo,
    id: u64,
    kind: ConnectionType,
    ip: IpAddr,
    nonce: String,
    tls: Option<TlsFacts>,
    /// Whatever the service answers.
    proxy_required: bool,
    /// With an operator: the user whose JWT the client has presented.
    user: Option<Arc<TokenUser>>,
}

/// A login that waits for the service. Each connection has at most one.
pub(crate) struct PendingLogin {
    pub(crate) callout: Box<Callout>,
    pub(crate) presence: Presence,
    pub(crate) conclude: Conclude,
}

/// What an [`AccessTable`] knows of callouts beside the settings of each callout account.
#[derive(Debug)]
pub(super) struct Callouts {
    /// The same for all tables of a server.
    queue: (Sender<PendingLogin>, Receiver<PendingLogin>),
    /// The callout accounts.
    services: HashMap<AccountNo, AuthCallout>,
    /// The one of the configuration file.
    configured: Option<AccountNo>,
    /// What accounts of the file give to users whose JWT has no permissions.
    default_permissions: HashMap<AccountNo, Arc<Permissions>>,
}

impl Default for Callouts {
    fn default() -> Self {
        Self { queue: unbounded(), services: HashMap::new(), configured: None, default_permissions: HashMap::new() }
    }
}

impl Callouts {
    /// None yet, for the next table.
    pub(super) fn successor(&self) -> Self {
        Self { queue: self.queue.clone(), ..Self::default() }
    }

    /// Whether the configuration file has a service decide.
    pub(super) fn is_configured(&self) -> bool {
        self.configured.is_some()
    }
}

impl Callout {
    /// Hands the login to the thread that asks the service.
    pub(super) fn ask(self: Box<Self>, presence: Presence, conclude: Conclude) {
        // Tables have the other end. If none is left, nor is the connection.
        let _ = self.queue.clone().send(PendingLogin { callout: self, presence, conclude });
    }

    /// The end of a login that the service has not let in.
    pub(crate) fn refusal(&self, reason: String) -> Refusal {
        Refusal::ByCallout { account: self.account, reason, user: self.announced() }
    }

    /// The user that the service is told. It is empty where a claim was withheld from the service, and so from others.
    fn announced(&self) -> Option<String> {
        self.identity.user.clone().or_else(|| self.connect.claim().map(|_| String::new()))
    }

    /// The login of a user whose account leaves the decision to its service.
    pub(super) fn behind(mut self: Box<Self>, grant: &Grant) -> Box<Self> {
        (self.account, self.user) = (grant.account, grant.basis.token_user().cloned());
        self.proxy_required = grant.proxy_required;
        self.connect.jwt = self.user.as_ref().map(|user| user.jwt.clone());
        // Many clients share that JWT, so services expect the name that a client gives beside it.
        let named = self.connect.claim().filter(|claim| *claim != Claim::Token).map(Claim::shown);
        self.identity = UserInfo::new(named.or(grant.proven_user()), self.user.as_deref());
        self
    }
}

impl AccessTable {
    /// For a table that has its accounts.
    pub(super) fn add_callouts(&mut self, access: &Access) {
        if let Some(trust) = &self.trust {
            let services = trust.accounts().filter_map(|account| Some((account.number, account.callout.clone()?)));
            return self.callouts.services = services.collect();
        }
        let Some(service) = &access.callout else { return };
        let name = service.account.as_deref().unwrap_or(DEFAULT_ACCOUNT);
        // Options that name no account of theirs are refused before. Nobody gets in by the service then.
        let number = self.account_named(name.as_bytes());
        self.callouts.configured = Some(number.unwrap_or(AccountNo::DEFAULT));
        self.callouts.services.extend(number.map(|number| (number, service.clone())));
        let defaults = access.accounts.iter().filter_map(|account| {
            let permissions = Arc::new(Permissions::new(account.default_permissions.as_ref()?));
            Some((self.account_named(account.name.as_bytes())?, permissions))
        });
        self.callouts.default_permissions = defaults.collect();
    }

    /// The logins that wait for a service, by this table and all that follow it.
    pub(crate) fn pending_logins(&self) -> &Receiver<PendingLogin> {
        &self.callouts.queue.1
    }

    /// The accounts in which services are asked.
    pub(crate) fn callout_accounts(&self) -> impl Iterator<Item = AccountNo> {
        self.callouts.services.keys().copied()
    }

    /// What a service would be told of a login; `None` if there is no service.
    pub(super) fn callout(&self, connect: &Connect, client: &Client<'_>) -> Option<Box<Callout>> {
        (self.callouts.is_configured() || !self.callouts.services.is_empty()).then(|| {
            Box::new(Callout {
                account: self.callouts.configured.unwrap_or(AccountNo::DEFAULT),
                table_version: self.version(),
                queue: self.callouts.queue.0.clone(),
                connect: connect.clone(),
                identity: UserInfo::default(),
                id: client.id,
                kind: client.kind,
                ip: client.ip,
                nonce: client.nonce.to_owned(),
                tls: client.tls.cloned(),
                proxy_required: false,
                user: None,
            })
        })
    }

    /// What becomes of the verdict of the file's own users where the file also names a service.
    pub(super) fn delegate(&self, own: LoginVerdict, connect: &Connect, client: &Client<'_>) -> LoginVerdict {
        let Some(mut callout) = self.callout(connect, client) else { return own };
        let grant = match &own {
            LoginVerdict::Granted(grant) => Some(grant),
            LoginVerdict::Undecided(check) => check.grant(),
            LoginVerdict::Denied => None,
        };
        self.identify(&mut callout, grant, client);
        callout.proxy_required = self.requires_proxy_of(&callout.connect);
        // The service is never asked about its own users, whatever their password is.
        let name = grant.map_or_else(|| callout.connect.claim().map(Claim::shown), Grant::configured_user);
        if name.is_some_and(|name| self.is_user_of_service(callout.account, name)) {
            return own;
        }
        let is_exempt = grant.is_some_and(|grant| !self.needs_callout(grant, client.kind));
        match own {
            LoginVerdict::Undecided(check) if is_exempt => LoginVerdict::Undecided(check.or_ask(Some(callout))),
            own if is_exempt => own,
            _ => LoginVerdict::Undecided(Check::new(Task::Callout).or_ask(Some(callout))),
        }
    }

    /// Fills in the user that the server has found. Where certificates name users, no claim takes its place.
    fn identify(&self, Callout { connect, identity, .. }: &mut Callout, grant: Option<&Grant>, client: &Client<'_>) {
        let name = if self.maps_certificates(client.kind) {
            let name = self.user_of_certificate(client).map(|user| user.name());
            name.inspect(|name| connect.user = Some((*name).to_owned()))
        } else {
            if let Some(user) = &self.login_policy(client.kind).no_auth_user
                && grant.is_some_and(|grant| matches!(grant.basis.reason, Reason::NoCredentials))
            {
                connect.user = Some(user.name().to_owned());
                connect.pass = Some(user.secret().expose().to_owned());
            }
            grant.and_then(Grant::proven_user).or_else(|| connect.claim().map(Claim::shown))
        };
        *identity = UserInfo::new(name, None);
    }

    fn is_user_of_service(&self, account: AccountNo, name: &str) -> bool {
        self.callouts.services.get(&account).is_some_and(|service| service.users.iter().any(|user| user == name))
    }

    /// Whether a grant that no service has given counts only with the consent of one.
    pub(super) fn needs_callout(&self, grant: &Grant, kind: ConnectionType) -> bool {
        if let Reason::Token(user) = &grant.basis.reason {
            let service = self.callouts.services.get(&grant.account).filter(|_| user.admitted_by.is_none());
            return service.is_some_and(|service| !service.users.contains(&user.subject));
        }
        let Some(number) = self.callouts.configured else { return false };
        let Some(service) = self.callouts.services.get(&number) else { return true };
        let is_client = !matches!(kind, ConnectionType::Leafnode | ConnectionType::LeafnodeWs);
        let is_left_alone = is_client
            && grant.account != AccountNo::DEFAULT
            && !service.allowed_accounts.is_empty()
            && !service.allowed_accounts.iter().any(|name| **name == *self.account(grant.account).name);
        !is_left_alone && !grant.configured_user().is_some_and(|name| self.is_user_of_service(number, name))
    }

    /// Whether the service of `callout_account` may put users into the account of this name.
    pub(super) fn may_place(&self, callout_account: AccountNo, name: &str) -> bool {
        let Some(service) = self.callouts.services.get(&callout_account) else { return false };
        match &self.trust {
            // `allowed_accounts` of the file says whose users the service is asked about, not where it may put them.
            None => self.account_named(name.as_bytes()).is_some_and(|number| self.account(number).is_configured()),
            Some(_) => service.issuer == name || service.allowed_accounts.iter().any(|it| it == name || it == "*"),
        }
    }

    /// What a user may be whom the service of the file has let in; `None` if this table would not have it.
    pub(super) fn grant_of_configured_service(&self, user: &Arc<TokenUser>) -> Option<Grant> {
        let number = self.callouts.configured?;
        if self.callouts.services.get(&number)?.issuer != user.issuer || !self.may_place(number, &user.account) {
            return None;
        }
        let account = self.account_named(user.account.as_bytes())?;
        Some(Grant::to_token_user(user.clone(), account, self.callouts.default_permissions.get(&account)))
    }

    /// A grant as it is applied: nobody in a callout account may pass for a server towards the service.
    #[must_use]
    pub(crate) fn confined(&self, grant: Grant) -> Grant {
        if !self.callouts.services.contains_key(&grant.account) {
            return grant;
        }
        let permissions = Permissions::denying_publish(grant.permissions.as_deref(), SUBJECT);
        Grant { permissions: Some(Arc::new(permissions)), ..grant }
    }
}
