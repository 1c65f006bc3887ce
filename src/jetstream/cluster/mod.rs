//! JetStream among several servers.

mod assignment;
mod membership;

use serde::{Deserialize, Serialize};

pub(super) use self::assignment::{Assignment, Origin};
pub(crate) use self::membership::{Membership, Mode};
use super::catalog::CATALOG;
use super::relay::RelayMessage;
use crate::shard::service::{Outbox, Source};

/// What a home tells the catalog's shard of the stream with this number.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum HomeReport {
    Leads { number: u64, is_leading: bool },
    Abandoned { number: u64 },
}

/// A home has begun or ceased to answer for a stream: as the leader of its group, or as its only server.
pub(super) fn leads(out: &mut Outbox, number: u64, is_leading: bool) {
    report(out, HomeReport::Leads { number, is_leading });
}

/// Has the meta leader delete a stream whose restore has failed.
pub(super) fn abandon(out: &mut Outbox, number: u64) {
    report(out, HomeReport::Abandoned { number });
}

fn report(out: &mut Outbox, report: HomeReport) {
    out.relay(Some(CATALOG), Source::of_service(CATALOG), |bytes| RelayMessage::Home(report).encode(bytes));
}
