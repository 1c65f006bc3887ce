//! Whether a client may publish, and where to find that.
//!
//! The verdict of a client's rules is kept with the destinations that the message needs anyway, as the id of the rules.
//! It is void with them, and when other rules take the place of these: those have another id.

use std::rc::Rc;

use crate::auth::{AccountNo, PermissionsId};
use crate::config::leafnodes::domains::without_domain;
use crate::shard::routing::account::Destinations;
use crate::shard::service::interest::imports_service;
use crate::shard::service::purpose::ApiSubject;
use crate::shard::slots::ConnSlot;
use crate::shard::{Local, Router};
use crate::wire::errors::Violation;

/// Whether a client may publish to a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    Denied,
    /// Its rules allow it.
    Lasting,
    /// It owes a reply there.
    Once,
}

impl Router {
    /// The destinations of a message of a client that is bound by `rules`. `None` if it may not publish, which it is told.
    #[inline(always)]
    pub(crate) fn find_way(
        &mut self,
        local: &mut Local,
        (slot, rules): (ConnSlot, PermissionsId),
        account: AccountNo,
        subject: &[u8],
    ) -> Option<Rc<Destinations>> {
        let account = &mut self.accounts[account];
        account.permitted(subject, rules).or_else(|| match local.permission(slot, subject) {
            Permission::Denied => None,
            Permission::Lasting => Some(account.permit(subject, rules)),
            Permission::Once => Some(account.destinations(subject)),
        })
    }
}

impl Local {
    /// Whether a publish is certain to be denied when its payload has come. Mappings may go by chance.
    pub(super) fn will_deny(&mut self, conn_slot: ConnSlot, subject: &[u8]) -> bool {
        let (account, permits) = (self.conns[conn_slot].account, &self.conns[conn_slot].permits);
        permits.as_ref().is_some_and(|permits| !permits.owes_reply(subject, self.now))
            && !self.rules_allow(conn_slot, subject)
            && self.config.access.account(account).mappings().is_none_or(|it| it.map(subject, &mut |_| 0).is_none())
    }

    pub(crate) fn rules_allow(&mut self, conn_slot: ConnSlot, subject: &[u8]) -> bool {
        let (conn, looks) = (&mut self.conns[conn_slot], &mut self.looks);
        let account = conn.account;
        let Some(permits) = &mut conn.permits else { return true };
        match self.config.info.domain.as_deref().and_then(|domain| without_domain(subject, domain)) {
            None => permits.may_publish(subject, looks),
            // JetStream acts on the subject without the domain, but an import on the subject as it is.
            Some(plain) => {
                permits.rules().may_publish_aliased([subject, &plain], looks)
                    && (!imports_service(&self.config.access, account, subject) || permits.may_publish(subject, looks))
            }
        }
    }

    /// Asks the client's rules about a publish. It is told if it may not.
    pub(crate) fn permission(&mut self, conn_slot: ConnSlot, subject: &[u8]) -> Permission {
        if self.rules_allow(conn_slot, subject) {
            Permission::Lasting
        } else if ApiSubject::of(subject) != Some(ApiSubject::Request)
            && self.conns[conn_slot].rate_limit.as_ref().is_none_or(|limit| !limit.spares_account)
            && self.conns[conn_slot].permits.as_mut().is_some_and(|permits| permits.may_reply(subject, self.now))
        {
            // Not for an API: a client can send itself a message with any reply subject.
            Permission::Once
        } else {
            self.violation(conn_slot, &Violation::Publish(subject));
            Permission::Denied
        }
    }
}
