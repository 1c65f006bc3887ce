//! `/ipqueuesz`: what waits for the thread of the system account.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::shard::system::Mailbox;

#[derive(Serialize)]
pub(crate) struct Queue {
    pending: usize,
}

/// The queues whose names contain `filter`.
pub(crate) fn ipqueuesz(mailbox: &Mailbox, with_empty: bool, filter: &str) -> BTreeMap<&'static str, Queue> {
    let all = [
        ("System requests", mailbox.requests.waiting().len() + mailbox.imported.count()),
        ("System reports", mailbox.reports.waiting().len() + mailbox.jwts.waiting().len()),
        ("System events", mailbox.events.waiting().len()),
    ];
    let chosen = all.into_iter().filter(|(name, pending)| (with_empty || *pending > 0) && name.contains(filter));
    chosen.map(|(name, pending)| (name, Queue { pending })).collect()
}
