//! Logins of leafnodes.
//!
//! If the `leafnodes` block names users, only those get in. Otherwise a leafnode logs in as a client does.

use super::access_table::{AccessTable, AccountNo, LoginPolicy};
use super::grant::{Grant, Reason};
use super::judge::{Client, LoginVerdict};
use super::review::Review;
use crate::config::access::authorization::ConnectionType;
use crate::config::{DEFAULT_ACCOUNT, Options};
use crate::wire::connect::Connect;
use crate::wire::tls::TlsFacts;

/// What an [`AccessTable`] knows of leafnodes.
#[derive(Debug, Default)]
pub(super) struct LeafnodeAccess {
    /// A table of nothing but the users of the `leafnodes` block, if there are any.
    own_users: Option<Box<AccessTable>>,
    pub(super) login_policy: LoginPolicy,
    pub(super) websocket_policy: LoginPolicy,
    /// The account of leafnodes where nobody has to log in.
    open_account: Option<AccountNo>,
}

impl AccessTable {
    /// For a table that has its accounts, its users and the login policy for clients.
    pub(super) fn admit_leafnodes(&mut self, options: &Options) {
        let number = |name: &Option<String>| self.account_named(name.as_deref().unwrap_or(DEFAULT_ACCOUNT).as_bytes());
        let authorization = &options.leafnodes.authorization;
        let own_users = (!authorization.users.is_empty()).then(|| {
            let mut table = Self::empty(self.version());
            for (user, account) in &authorization.users {
                number(account)
                    .into_iter()
                    .for_each(|account| table.add_users(account, std::slice::from_ref(user), None));
            }
            table.leafnodes = table.leafnode_policies(options);
            // The user for WebSockets without credentials is a client's, whoever has the same name here.
            table.leafnodes.websocket_policy.no_auth_user = None;
            Box::new(table)
        });
        let open_account = number(&authorization.account).filter(|_| own_users.is_none());
        self.leafnodes = LeafnodeAccess { own_users, open_account, ..self.leafnode_policies(options) };
    }

    fn leafnode_policies(&self, options: &Options) -> LeafnodeAccess {
        let by_subject = self.by_subject(options.leafnodes.link.tls.as_ref());
        let login_policy = LoginPolicy { by_subject, ..self.login_policy(ConnectionType::Standard).clone() };
        let stranger =
            options.websocket.as_ref().and_then(|listener| self.user_or_nkey(listener.no_auth_user.as_ref()?));
        let websocket_policy = LoginPolicy {
            no_auth_user: stranger.or(login_policy.no_auth_user.as_ref()).cloned(),
            ..login_policy.clone()
        };
        LeafnodeAccess { login_policy, websocket_policy, ..LeafnodeAccess::default() }
    }

    /// As [`AccessTable::check`].
    pub(crate) fn check_leafnode(&self, connect: &Connect, leafnode: &Client<'_>) -> LoginVerdict {
        let table = self.leafnodes.own_users.as_deref().unwrap_or(self);
        if table.lacks_certificate(leafnode.kind, leafnode.tls) {
            return LoginVerdict::Denied;
        }
        let verdict = match table.check_credentials(connect, leafnode) {
            LoginVerdict::Granted(grant) => self.placed(grant).map_or(LoginVerdict::Denied, LoginVerdict::Granted),
            other => other,
        };
        self.check_proxy(verdict, connect, leafnode)
    }

    /// As [`AccessTable::review`].
    pub(crate) fn review_leafnode(&self, grant: &Grant, kind: ConnectionType, tls: Option<&TlsFacts>) -> Review {
        let table = self.leafnodes.own_users.as_deref().unwrap_or(self);
        if table.lacks_certificate(kind, tls) {
            return Review::Denied;
        }
        let stays_open = matches!(grant.basis.reason, Reason::Open(_)) && !table.is_required(kind);
        let account = if stays_open { AccountNo::DEFAULT } else { grant.account };
        match self.review_proxy(table.review_credentials(&grant.basis, account, kind), &grant.basis) {
            Review::Stays(new) => self
                .placed(new)
                .map(|new| self.confined(new))
                .filter(|new| new.account == grant.account)
                .map_or(Review::Gone, Review::Stays),
            other => other,
        }
    }

    /// The listener for WebSocket need not ask for certificates, and users that these name often have no password.
    fn lacks_certificate(&self, kind: ConnectionType, tls: Option<&TlsFacts>) -> bool {
        self.login_policy(kind).by_subject.is_some() && tls.is_none_or(|tls| tls.peer_names.is_none())
    }

    /// Puts a leafnode that was asked for nothing into the account for those, if there is one.
    fn placed(&self, grant: Grant) -> Option<Grant> {
        let account =
            if matches!(grant.basis.reason, Reason::Open(_)) { self.leafnodes.open_account? } else { grant.account };
        Some(Grant { account, ..grant })
    }
}
