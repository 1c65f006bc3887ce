//! Keeps other accounts from making the JetStream requests that are the system account's alone.
//!
//! nats-server passes the requests of all accounts to `$JS.API` through the system account, and so does a Leat without
//! JetStream. Only a header field marks those, and any connection between servers may strip headers. So the right is
//! decided where a message enters the system account, and JetStream trusts what it finds there:
//!
//! | Way in | Such a request passes |
//! |---|---|
//! | a client of the system account | always |
//! | an imported service or stream | never |
//! | another server | if it shows that it has crossed no import: [`is_of_system_user`] |

use crate::base::subject::tokens;
use crate::wire::message::Message;

/// Whether only the system account may publish to this subject there, with or without a domain.
#[inline]
pub(crate) fn is_system_only(subject: &[u8]) -> bool {
    subject.starts_with(b"$JS.") && names_system_call(subject)
}

fn names_system_call(subject: &[u8]) -> bool {
    [1, 2].into_iter().any(|skipped| {
        let mut rest = tokens(subject).skip(skipped);
        rest.next() == Some(b"API") && matches!(rest.next(), Some(b"ACCOUNT" | b"META" | b"SERVER"))
    })
}

/// Whether an account asks to move a stream of its own, which nats-server allows.
pub(super) fn moves_own_stream(subject: &[u8], account: &str) -> bool {
    subject.starts_with(b"$JS.API.ACCOUNT.STREAM.") && tokens(subject).nth(5) == Some(account.as_bytes())
}

/// Whether a request that another server sends in the system account was made there.
///
/// The evidence is a reply subject of the client's own: an imported service replaces any but that of a consumer's message,
/// and no connection strips it. A request without one counts only if its server `vouches`, as a Leat on a route does.
pub(crate) fn is_of_system_user(request: &Message<'_>, vouches: bool) -> bool {
    let (reply, headers) = (request.reply(), &request.body()[..request.header_bytes]);
    // As text, since a client could malform its headers to hide the field from a parser.
    let is_imported = memchr::memmem::find(headers, b"Nats-Request-Info").is_some()
        || tokens(reply).any(|token| matches!(token, b"_R_" | b"$JS"));
    !is_imported && (vouches || !reply.is_empty())
}
