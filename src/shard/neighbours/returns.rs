//! Refused queue messages that go from a nats-server back to a nats-server.
//!
//! nats-server sends a message on without end if all members are denied it. So its returns are counted: in a header, which is all that
//! passes nats-server unchanged. A message above `max_payload` would close that server's leafnode connections, so one without room for
//! the header goes uncounted, as among nats-servers. A count by content would drop equal messages that a member can take.

use super::delivery::Recipient;
use super::descriptor::{Holder, Provenance};
use crate::shard::routing::account::remote::RemoteGroup;
use crate::shard::routing::crossing::Owned;
use crate::shard::routing::traced::headers::with_field;
use crate::wire::headers::header_value;
use crate::wire::message::Message;

const HEADER: &str = "Leat-Queue-Returns";
/// Beyond one for each nats-server. Members change meanwhile, and a worker may publish a job again with its headers.
const SPARE_RETURNS: usize = 16;

/// The nats-server that gets the message, and the message with its new header, if any. The first server is chosen by its members,
/// and then each has its turn.
pub(super) fn next<'a>(
    group: &'a RemoteGroup,
    message: &Message<'_>,
    max_payload: usize,
    onward: &Provenance<'_>,
    rng: &mut fastrand::Rng,
) -> Option<(Recipient<'a>, Option<Owned>)> {
    let is_reached = |holder: &Holder| holder.descriptor.is_route_to_nats_server() && onward.may_reach(holder);
    let mut servers =
        Vec::from_iter(group.holders().filter(|it| is_reached(it)).map(|it| &*it.descriptor.settings.server_id));
    servers.sort_unstable();
    let limit = servers.len() + SPARE_RETURNS;
    let count = header_value(&message.body()[..message.header_bytes], HEADER);
    let count = count.and_then(|text| str::from_utf8(text).ok()?.parse::<usize>().ok()).unwrap_or(0);
    if servers.is_empty() || count >= limit {
        return None;
    }
    let (body, header_bytes) =
        with_field(message.body(), message.header_bytes, HEADER, (count + 1).to_string().as_bytes());
    let counted = (body.len() - 2 <= max_payload).then(|| Owned::with_body(body, header_bytes, message.reply()));
    let has_turn = |holder: &Holder| {
        count == 0 || counted.is_none() || *holder.descriptor.settings.server_id == *servers[count % servers.len()]
    };
    Some((group.choose_among(|it| is_reached(it) && has_turn(it), rng)?, counted))
}
