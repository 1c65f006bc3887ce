//! Ids for the requests of a JetStream with edges, where one may reach a server in several ways.
//!
//! Neither content nor reply subject tells a copy from an equal request, so the first server that a request passes adds a header. Pulls and
//! direct gets go to one server in one way, and get none. Nor does a request without room for it: a message above `max_payload` would close
//! a leafnode connection. A change without an id is not bridged, and so goes one way only. A later server must not make up for a missing
//! id, as the request may have run without it.

use std::sync::atomic::Ordering::Relaxed;

use super::crossing::Owned;
use super::deliver::Transit;
use super::traced::headers::with_field;
use crate::auth::AccountNo;
use crate::shard::neighbours::descriptor::{Provenance, Side};
use crate::shard::service::purpose::is_for_all_servers;
use crate::shard::{Local, Router, Shard};
use crate::wire::headers::header_value;
use crate::wire::message::Message;

pub(crate) const HEADER: &str = "Leat-Request-Id";
const DIGITS: usize = 16;

/// The id in a block of headers, if it has the form of one.
pub(crate) fn id_in(headers: &[u8]) -> Option<&str> {
    let id = header_value(headers, HEADER).filter(|id| id.len() == DIGITS && id.iter().all(u8::is_ascii_hexdigit))?;
    str::from_utf8(id).ok()
}

fn has_id(message: &Message<'_>) -> bool {
    id_in(message.headers()).is_some()
}

impl Local {
    #[inline(always)]
    pub(crate) fn gives_request_ids(&self) -> bool {
        self.shared.gives_request_ids.load(Relaxed)
    }
}

impl Router {
    /// Whether a subject is that of such a request, in its own account or in one that it imports from.
    fn needs_id(&self, account: AccountNo, subject: &[u8]) -> bool {
        let crossings = self.config.access.account(account).crossings.iter();
        let mut services = crossings.flat_map(|crossings| crossings.services.matching(subject));
        is_for_all_servers(subject) || services.any(|service| is_for_all_servers(&service.carry(subject)))
    }

    fn with_new_id(&self, account: AccountNo, message: &Message<'_>) -> Option<Owned> {
        let id = format!("{:0DIGITS$x}", fastrand::u64(..));
        let (body, header_bytes) = with_field(message.body(), message.header_bytes, HEADER, id.as_bytes());
        (body.len() - 2 <= self.config.max_payload_of(account))
            .then(|| Owned::with_body(body, header_bytes, message.reply()))
    }

    /// Gives an id to what a chain of imports has only now made such a request.
    pub(super) fn identify_imported(
        &self,
        local: &Local,
        provenance: &Provenance<'_>,
        account: AccountNo,
        subject: &[u8],
        request: Owned,
    ) -> Owned {
        let message = request.message(subject, b"");
        let is_first = local.gives_request_ids() && !provenance.shares_jetstream;
        let lacks_id = is_first && is_for_all_servers(subject) && !has_id(&message);
        lacks_id.then(|| self.with_new_id(account, &message)).flatten().unwrap_or(request)
    }
}

/// Has a message published with an id, if it needs one.
#[inline(never)]
pub(super) fn identify<T>(
    shard: &mut Shard,
    transit: Transit<'_>,
    publish: impl FnOnce(&mut Shard, Transit<'_>) -> T,
) -> T {
    let Transit { account, message, provenance, .. } = transit;
    if !shard.local.gives_request_ids() || !shard.router.needs_id(account, message.destination()) {
        return publish(shard, transit);
    }
    let came_with_id = has_id(message);
    // A client may repeat a request with the headers that it has seen.
    let is_first =
        provenance.from == Side::Own || provenance.from.is_leaf() && !provenance.shares_jetstream && !came_with_id;
    let identified = is_first.then(|| shard.router.with_new_id(account, message)).flatten();
    let message = &identified.as_ref().map_or(*message, |it| it.message(message.subject, message.to));
    // Another hub gets it over the bridge. This copy could come first, and its answer would have no way back.
    let skips_hubs = provenance.skips_hubs || provenance.from == Side::Hub && came_with_id;
    publish(shard, Transit { message, provenance: &Provenance { skips_hubs, ..*provenance }, ..transit })
}
