//! Addresses before the reply subject of a request, which say who else handles its answer. Clients never see them.
//!
//! An address is a blank, which no subject has, a shard as `u16`, and a number as `u64`. That shard gets a copy of the answer under the
//! number. With [`OTHER_SERVER`] for the shard, the answer goes instead to the server that has the number as its boot id, which handles the
//! rest of the reply subject.

use super::cluster;
use super::relay::RelayMessage;
use crate::auth::AccountNo;
use crate::shard::service::{Outbox, Source};

const OTHER_SERVER: u16 = u16::MAX;

/// A reply subject whose answer is also told to a shard, under a number.
pub(super) fn copied_to(shard: u16, number: u64, reply: &[u8]) -> Vec<u8> {
    [b" ", &shard.to_le_bytes()[..], &number.to_le_bytes(), reply].concat()
}

/// A reply subject whose answer is published by the server with this boot id.
pub(super) fn by_way_of(boot: u64, reply: &[u8]) -> Vec<u8> {
    copied_to(OTHER_SERVER, boot, reply)
}

#[inline]
fn split(reply: &[u8]) -> Option<(u16, u64, &[u8])> {
    let (shard, rest) = reply.strip_prefix(b" ")?.split_first_chunk()?;
    let (number, rest) = rest.split_first_chunk()?;
    Some((u16::from_le_bytes(*shard), u64::from_le_bytes(*number), rest))
}

/// The reply subject as the client has given it.
pub(super) fn inbox(mut reply: &[u8]) -> &[u8] {
    while let Some((.., rest)) = split(reply) {
        reply = rest;
    }
    reply
}

/// Without the address of a shard, which means nothing on another server.
pub(super) fn portable(reply: &[u8]) -> &[u8] {
    split(reply).filter(|(shard, ..)| *shard != OTHER_SERVER).map_or(reply, |(.., rest)| rest)
}

/// Whether the request is a question of the meta leader.
pub(super) fn is_question(reply: &[u8]) -> bool {
    split(reply).is_some_and(|(shard, number, _)| shard != OTHER_SERVER && cluster::is_question(number))
}

/// Tells an answer to the shard that wants a copy. Returns the rest of the reply subject.
#[inline]
pub(super) fn send_copy<'a>(out: &mut Outbox, reply: &'a [u8], answer: &[u8]) -> &'a [u8] {
    let Some((shard, number, rest)) = split(reply).filter(|(shard, ..)| *shard != OTHER_SERVER) else { return reply };
    let copy = RelayMessage::Answered { number, answer };
    out.relay(Some(shard), Source::of_service(shard), |bytes| copy.encode(bytes));
    rest
}

/// Serves the addresses. Returns the subject on which to publish the answer here, which is empty if there is none.
#[inline(always)]
pub(super) fn destination<'a>(out: &mut Outbox, account: AccountNo, reply: &'a [u8], answer: &[u8]) -> &'a [u8] {
    let reply = send_copy(out, reply, answer);
    let Some((_, boot, rest)) = split(reply) else { return reply };
    cluster::bridge_answer(out, boot, account, rest, answer);
    b""
}
