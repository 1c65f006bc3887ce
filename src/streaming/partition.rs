//! Servers that divide the channels of one cluster id among them: no two may have the same channel.
//!
//! A server that starts beside others sends them its list ([`requests`]), and each names a channel that it has too
//! ([`answer`]). The messages are those of nats-streaming-server.

use prost::Message as _;

use super::protocol::pb::CtrlMsg;
use crate::base::subject::OverlapSet;
use crate::config::streaming::Options;

/// The type of a [`CtrlMsg`] about partitions.
const PARTITIONING: i32 = 4;
/// Bounds the work for a list from outside, in which wildcards make each comparison long.
const STEPS_MAX: usize = 1 << 20;
/// What a request needs beside its list, at most.
const REQUEST_OVERHEAD_BYTES: usize = 16;

/// Where lists are sent.
pub(crate) fn subject(options: &Options) -> String {
    format!("_STAN.part.{}", options.cluster_id)
}

/// One of `theirs` that shares a channel with one of `ours`.
pub(crate) fn first_overlap<'a, 'b>(
    ours: impl Iterator<Item = &'a str>,
    mut theirs: impl Iterator<Item = &'b str>,
) -> Option<&'b str> {
    let (mut set, mut steps) = (OverlapSet::default(), STEPS_MAX);
    ours.for_each(|pattern| set.insert(pattern.as_bytes()));
    theirs.find(|pattern| set.overlaps_within(pattern.as_bytes(), &mut steps) == Some(true))
}

/// This server's list, in payloads of at most `max_payload` bytes. Each pattern stands behind its length.
pub(crate) fn requests(options: &Options, max_payload: usize) -> Vec<Vec<u8>> {
    let room = max_payload.saturating_sub(REQUEST_OVERHEAD_BYTES);
    let mut lists: Vec<Vec<u8>> = Vec::new();
    for pattern in options.limits.overrides.patterns().filter(|pattern| pattern.len() + 2 <= room) {
        let Ok(length) = u16::try_from(pattern.len()) else { continue };
        let entry = [&length.to_le_bytes(), pattern.as_bytes()].concat();
        match lists.last_mut().filter(|list| list.len() + entry.len() <= room) {
            Some(list) => list.extend(entry),
            None => lists.push(entry),
        }
    }
    lists.into_iter().map(message).collect()
}

/// The answer to a list; `None` if the request is none.
pub(crate) fn answer(options: &Options, request: &[u8]) -> Option<Vec<u8>> {
    let request = CtrlMsg::decode(request).ok().filter(|request| request.msg_type == PARTITIONING)?;
    let mut rest = &request.data[..];
    let theirs = std::iter::from_fn(|| {
        let (length, after) = rest.split_first_chunk()?;
        let pattern;
        (pattern, rest) = after.split_at_checked(usize::from(u16::from_le_bytes(*length)))?;
        str::from_utf8(pattern).ok()
    });
    Some(message(first_overlap(options.limits.overrides.patterns(), theirs).unwrap_or_default().into()))
}

/// The channel that an answer objects to.
pub(crate) fn conflict(answer: &[u8]) -> Option<String> {
    let answer =
        CtrlMsg::decode(answer).ok().filter(|answer| answer.msg_type == PARTITIONING && !answer.data.is_empty())?;
    Some(String::from_utf8_lossy(&answer.data).into_owned())
}

fn message(data: Vec<u8>) -> Vec<u8> {
    CtrlMsg { msg_type: PARTITIONING, data: data.into() }.encode_to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::streaming::ChannelOverride;

    fn partition(patterns: &[&str]) -> Options {
        let mut options = Options::default();
        let listed = patterns.iter().map(|pattern| ((*pattern).to_owned(), ChannelOverride::default()));
        options.limits.overrides = options.limits.overrides.with(listed).unwrap();
        options
    }

    #[test]
    fn a_list_in_several_requests_meets_the_same_objection() {
        let (ours, theirs) = (partition(&["first", "second", "orders.*"]), partition(&["*.new", "third"]));
        for (max_payload, count) in [(1024, 1), (26, 3)] {
            let requests = requests(&ours, max_payload);
            assert!(requests.len() == count && requests.iter().all(|request| request.len() <= max_payload));
            let conflicts = requests.iter().filter_map(|request| conflict(&answer(&theirs, request).unwrap()));
            assert_eq!(conflicts.collect::<Vec<_>>(), ["orders.*"]);
        }
    }

    #[test]
    fn a_list_counts_up_to_where_it_is_broken() {
        let ours = partition(&["a"]);
        assert_eq!(answer(&ours, b"\xff"), None);
        for (list, found) in [(&b"\x01\0a\x09\0b"[..], Some("a")), (b"\x09\0a", None), (b"\0\0\x01", None)] {
            assert_eq!(conflict(&answer(&ours, &message(list.into())).unwrap()).as_deref(), found);
        }
    }
}
