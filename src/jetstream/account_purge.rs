//! `$JS.API.ACCOUNT.PURGE.<account>`: a client of the system account deletes all streams of an account, also of one that
//! the configuration no longer has.
//!
//! The catalog forgets the streams and orders all shards to delete them. Each reports back when its logs have flushed
//! that, and the last report brings the answer. In a cluster the meta leader deletes them, see [`super::cluster`].

use std::borrow::Cow;
use std::collections::HashMap;

use serde_json::json;

use super::Server;
use super::api::answers;
use super::catalog::{Catalog, Office};
use super::home::post;
use super::relay::{Passed, RelayMessage};
use super::uncommitted::Change;
use crate::auth::AccountNo;
use crate::shard::service::Outbox;
use crate::storage::log::Pending;
use crate::storage::shared::SharedLog;

/// Follows the prefix of the API in the subject of a request.
pub(super) const PATTERN: &[u8] = b"ACCOUNT.PURGE.*";

pub(super) const ANSWER_TYPE: &str = "account_purge_response";

/// The account that a request names. [`crate::shard::routing::system_requests`] has decided about the right to make it.
pub(super) fn account(request: Passed<'_>) -> Cow<'_, str> {
    String::from_utf8_lossy(crate::base::subject::tokens(request.subject).last().unwrap_or_default())
}

/// Has the catalog forget the streams of an account, and returns their names.
pub(super) fn forget(server: &Server, catalog: &mut Catalog, account: &str) -> Vec<String> {
    let names = catalog.forget_account(server, account);
    let (streams, has_account) = (names.len(), server.accounts.number_of(account).is_some());
    tracing::info!(
        "Purge request for account {} (streams: {streams}, hasAccount: {has_account})",
        account.escape_debug()
    );
    names
}

pub(super) fn answer() -> Vec<u8> {
    answers::success(ANSWER_TYPE, &json!({ "initiated": true }))
}

/// The purges under way, as one shard sees them.
#[derive(Debug, Default)]
pub(super) struct AccountPurges {
    /// On the catalog's shard, by number.
    requests: HashMap<u64, PurgeRequest>,
    last_number: u64,
    /// The number of a purge, and what each log of this shard has to flush for it.
    unflushed: Vec<(u64, Vec<Pending>)>,
}

#[derive(Debug)]
struct PurgeRequest {
    system_account: AccountNo,
    reply: Box<[u8]>,
    shards_left: u16,
    /// `None` for an account that the configuration does not have.
    change: Option<Change>,
}

impl AccountPurges {
    /// Takes a request, on the catalog's shard.
    pub(super) fn begin(&mut self, office: &mut Office<'_>, catalog: &mut Catalog, request: Passed<'_>) {
        let account = &*account(request);
        forget(office.server, catalog, account);
        let accounts = &office.server.accounts;
        let change = accounts.number_of(account).map(|account| office.uncommitted.begin(accounts, account));
        self.last_number += 1;
        let (number, shards_left) = (self.last_number, office.places.shards());
        self.requests.insert(
            number,
            PurgeRequest { system_account: request.account, reply: request.reply.into(), shards_left, change },
        );
        RelayMessage::Purge { number, account }.broadcast(office.out);
    }

    /// This shard has deleted the streams.
    pub(super) fn await_flush(&mut self, number: u64, by_log: Vec<Pending>) {
        self.unflushed.push((number, by_log));
    }

    /// Reports the purges that all logs of this shard have flushed.
    pub(super) fn report_flushed(&mut self, logs: &[SharedLog], out: &mut Outbox) {
        let is_flushed = |(pending, log): (&Pending, &SharedLog)| {
            pending.is_none() || log.proof.is_some_and(|proof| proof.covers(*pending))
        };
        for (number, _) in self.unflushed.extract_if(.., |(_, by_log)| by_log.iter().zip(logs).all(is_flushed)) {
            RelayMessage::Purged { number }.send_to_catalog(out);
        }
    }

    /// Takes a shard's report.
    pub(super) fn shard_done(&mut self, office: &mut Office<'_>, number: u64) {
        let request = self.requests.get_mut(&number).expect("each shard reports once");
        request.shards_left -= 1;
        if request.shards_left == 0 {
            post(office.out, request.system_account, &request.reply, 0, &answer());
            if let Some(change) = request.change {
                office.uncommitted.committed(office.out, change);
            }
            self.requests.remove(&number);
        }
    }
}
