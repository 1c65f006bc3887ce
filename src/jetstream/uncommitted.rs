//! What the catalog has decided and the homes have not committed yet, and the answers that would tell of it.
//!
//! The catalog counts a stream from the moment it allows it. A crash may take that back until the stream's home has
//! flushed it. So names, lists and refusals such as "not found" or "in use" wait for the changes of their account that
//! were under way when they were made, and for no later ones.

use std::collections::{BTreeSet, HashMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::accounts::Accounts;
use super::api::answers;
use super::api::errors::{self, ApiError};
use super::home::{Requester, post};
use crate::auth::{AccountHold, AccountNo};
use crate::shard::service::Outbox;

/// Bytes of one account's answers that may wait. Further requests are refused.
const HELD_BYTES_MAX: usize = 64 << 20;

/// What a home reports the commit of.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Change {
    /// A standalone catalog's creation, update or deletion of streams.
    Decision { account: AccountNo, number: u64 },
    /// In a cluster: the creation of this server's replica of the stream with this number.
    Assignment(u64),
    /// In a cluster: its deletion.
    Withdrawal(u64),
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Uncommitted {
    /// Only those with changes under way.
    accounts: HashMap<AccountNo, OfAccount>,
    last_number: u64,
}

#[derive(Debug, Default)]
struct OfAccount {
    changes: BTreeSet<u64>,
    held: VecDeque<Held>,
    held_bytes: usize,
    /// The homes have to know the account when the commands come.
    _hold: AccountHold,
}

#[derive(Debug)]
struct Held {
    /// The last change that it waits for.
    after: u64,
    reply: Box<[u8]>,
    payload: Box<[u8]>,
}

impl Uncommitted {
    pub(super) fn begin(&mut self, accounts: &Accounts, account: AccountNo) -> Change {
        self.last_number += 1;
        let new = || OfAccount { _hold: accounts.hold(account), ..OfAccount::default() };
        self.accounts.entry(account).or_insert_with(new).changes.insert(self.last_number);
        Change::Decision { account, number: self.last_number }
    }

    /// Sends the answers that have waited for nothing but this change.
    pub(super) fn committed(&mut self, out: &mut Outbox, change: Change) {
        let Change::Decision { account, number } = change else { unreachable!("{change:?} is the cluster's") };
        let of_account = self.accounts.get_mut(&account).expect("each change is reported once");
        assert!(of_account.changes.remove(&number), "change {number} is reported once");
        let oldest = of_account.changes.first().copied();
        let ready = of_account.held.partition_point(|held| oldest.is_none_or(|oldest| held.after < oldest));
        for Held { reply, payload, .. } in of_account.held.drain(..ready) {
            of_account.held_bytes -= reply.len() + payload.len();
            post(out, account, &reply, 0, &payload);
        }
        if oldest.is_none() {
            self.accounts.remove(&account);
        }
    }

    /// Answers when the account's streams are committed as the catalog knows them now.
    pub(super) fn answer(&mut self, out: &mut Outbox, requester: &Requester, payload: &[u8]) {
        let Requester { account, reply, answer_type, .. } = requester;
        match self.accounts.get_mut(account) {
            None => post(out, *account, reply, 0, payload),
            Some(of_account) if of_account.held_bytes > HELD_BYTES_MAX => {
                post(out, *account, reply, 0, &answers::failure(answer_type, &errors::TOO_MANY_REQUESTS));
            }
            Some(of_account) => {
                of_account.held_bytes += reply.len() + payload.len();
                let held = Held { after: self.last_number, reply: reply.clone(), payload: payload.into() };
                of_account.held.push_back(held);
            }
        }
    }
}

/// Whether a refusal tells which streams there are, and not only what is wrong with the request.
pub(super) fn tells_of_streams(error: &ApiError) -> bool {
    [
        errors::STREAM_NOT_FOUND,
        errors::STREAM_NAME_IN_USE,
        errors::NAME_IN_USE_FOR_RESTORE,
        errors::SUBJECTS_OVERLAP,
        errors::MAX_STREAMS,
        errors::NO_MEMORY,
        errors::NO_STORAGE,
    ]
    .contains(error)
}
