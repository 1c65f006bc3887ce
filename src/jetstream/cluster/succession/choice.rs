//! Which streams and consumers a cluster of nats-server had, and which copy of each has all that was acknowledged.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use super::{InheritedConsumer, Legacies};
use crate::base::server_id::ServerId;
use crate::jetstream::api::archive::ConsumerState;
use crate::jetstream::api::config::stream::StorageType;
use crate::jetstream::legacy::{ConsumerCopy, Definition, FormerStream, Legacy, Provenance, StreamCopy};

/// What becomes of a stream.
#[derive(Debug)]
pub(super) struct Choice<'a> {
    pub(super) stream: &'a FormerStream,
    /// `None` if no server has files of it.
    pub(super) copy: Option<(ServerId, &'a StreamCopy)>,
    pub(super) consumers: Vec<InheritedConsumer>,
}

impl Choice<'_> {
    /// One of the `nodes` whose files are not read, if such servers may be the only ones with an acknowledged message of the
    /// stream. A server that was removed adds to the risk, and is not waited for.
    pub(super) fn needed_of(&self, nodes: &BTreeSet<ServerId>, legacies: &Legacies<'_>) -> Option<ServerId> {
        let Definition { servers, config, .. } = &self.stream.definition;
        let mut unread = servers.iter().copied().filter(|server| !legacies.contains_key(server));
        let is_at_risk = self.copy.is_none() || 2 * unread.clone().count() > servers.len();
        unread.find(|server| nodes.contains(server)).filter(|_| is_at_risk && config.storage != StorageType::Memory)
    }
}

/// The one whose log of the meta group would win an election.
pub(super) fn latest<'a>(legacies: impl IntoIterator<Item = &'a Legacy>) -> Option<&'a Legacy> {
    legacies.into_iter().max_by_key(|legacy| legacy.position)
}

pub(super) fn choose<'a>(legacies: &Legacies<'a>) -> Vec<Choice<'a>> {
    let mut streams = HashMap::<_, Vec<_>>::new();
    let mut consumers = HashMap::<_, Vec<_>>::new();
    for (server, legacy) in legacies {
        for copy in &legacy.copies {
            streams.entry((&copy.account, &copy.name)).or_default().push((*server, copy));
            for consumer in &copy.consumers {
                consumers.entry((&copy.account, &copy.name, &consumer.name)).or_default().push((*server, consumer));
            }
        }
    }
    let choice = |stream: &'a FormerStream| {
        let (account, name) = (&stream.account, &stream.definition.config.name);
        let copy = streams.get(&(account, name)).and_then(|copies| best_of_stream(&stream.definition, copies));
        let consumers = stream.consumers.iter().map(|definition| {
            let copies = consumers.get(&(account, name, &definition.config.name));
            let best = copies.and_then(|copies| best_of_consumer(definition, copies));
            let state = best.zip(copy).map(|(best, (_, copy))| within(&best.state, copy.last.0));
            InheritedConsumer { created: definition.identity.created, config: definition.config.clone(), state }
        });
        Choice { stream, copy, consumers: consumers.collect() }
    };
    latest(legacies.values().copied()).into_iter().flat_map(|latest| &latest.streams).map(choice).collect()
}

/// The copies of that very stream or consumer. A server that it has left counts only if no other has one.
fn eligible<'a, C, T>(
    definition: &Definition<C>,
    copies: &[(ServerId, &'a T)],
    provenance: impl Fn(&T) -> &Provenance,
) -> Vec<(ServerId, &'a T)> {
    let own = copies.iter().copied().filter(|(_, copy)| provenance(copy).is_of(&definition.identity));
    let (of_members, others): (Vec<_>, Vec<_>) = own.partition(|(server, _)| definition.servers.contains(server));
    if of_members.is_empty() { others } else { of_members }
}

/// The end of the log decides, as in an election: a leader that was cut off may have more messages, which nobody has
/// acknowledged. But a log may be ahead of its stream, so a copy must reach as far as any other has applied. Among equal
/// ones the leader's is what clients have seen.
fn best_of_stream<'a, C>(
    definition: &Definition<C>,
    copies: &[(ServerId, &'a StreamCopy)],
) -> Option<(ServerId, &'a StreamCopy)> {
    let copies = eligible(definition, copies, |copy| &copy.provenance);
    let committed = copies.iter().map(|(_, copy)| copy.applied).max()?;
    let rank = |(server, copy): &(ServerId, &StreamCopy)| {
        let place = definition.servers.iter().position(|other| other == server);
        (copy.provenance.position_in(&definition.identity), copy.last.0, copy.provenance.leader == Some(*server), place)
    };
    let best = copies.iter().copied().filter(|(_, copy)| copy.last.0 >= committed).max_by_key(rank)?;
    let sound = copies.into_iter().filter(|(_, copy)| !copy.is_damaged && copy.last == best.1.last).max_by_key(rank);
    Some(sound.unwrap_or(best))
}

fn best_of_consumer<'a, C>(
    definition: &Definition<C>,
    copies: &[(ServerId, &'a ConsumerCopy)],
) -> Option<&'a ConsumerCopy> {
    let copies = eligible(definition, copies, |copy| &copy.provenance).into_iter().map(|(_, copy)| copy);
    copies.max_by_key(|ConsumerCopy { provenance, state, .. }| {
        let delivered = (state.delivered.consumer_seq, state.delivered.stream_seq);
        (provenance.position_in(&definition.identity), delivered, Reverse(state.pending.len()))
    })
}

/// Numbers behind `last` will be given again, so the consumer has not seen their messages.
fn within(state: &ConsumerState, last: u64) -> ConsumerState {
    let mut state = state.clone();
    [&mut state.delivered, &mut state.ack_floor].into_iter().for_each(|it| it.stream_seq = it.stream_seq.min(last));
    state.pending.retain(|seq, _| *seq <= last);
    state.redelivered.retain(|seq, _| *seq <= last);
    state
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jetstream::legacy::{FormerIdentity, LogPosition};

    fn identity(name: &str) -> FormerIdentity {
        FormerIdentity { created: name.len() as i64, group: name.to_owned(), sync: String::new() }
    }

    /// Whose log ends at `(term, index)`, and which has applied and logged messages up to these.
    fn copy((term, index): (u64, u64), applied: u64, last: u64) -> StreamCopy {
        let provenance =
            Provenance { identity: identity("group"), position: LogPosition { term, index }, ..Provenance::default() };
        StreamCopy { provenance, applied, last: (last, 0), ..StreamCopy::default() }
    }

    /// The copies are those of `a`, `b` and `gone`, which the stream has left.
    fn winner(copies: &[StreamCopy]) -> Option<&'static str> {
        let names = ["a", "b", "gone"];
        let servers = names[..2].iter().map(|name| ServerId::of(name)).collect();
        let definition = Definition { identity: identity("group"), servers, config: () };
        let copies = Vec::from_iter(names.map(ServerId::of).into_iter().zip(copies));
        let (server, _) = best_of_stream(&definition, &copies)?;
        names.into_iter().find(|name| ServerId::of(name) == server)
    }

    #[test]
    fn the_removal_of_one_server_does_not_end_the_wait_for_another() {
        let servers @ [read, unmounted, removed] = ["a", "b", "c"].map(ServerId::of);
        let definition =
            Definition { identity: identity("group"), servers: servers.into(), config: Default::default() };
        let stream = &FormerStream { account: String::new(), definition, consumers: Vec::new() };
        let (copy, legacy) = (&StreamCopy::default(), &Legacy::default());
        let choice = Choice { stream, copy: Some((read, copy)), consumers: Vec::new() };
        assert_eq!(choice.needed_of(&[read, unmounted].into(), &[(read, legacy)].into()), Some(unmounted));
        assert_eq!(choice.needed_of(&[read].into(), &[(read, legacy)].into()), None);
        assert_eq!(choice.needed_of(&servers.into(), &[(read, legacy), (removed, legacy)].into()), None);
    }

    #[test]
    fn the_copy_with_all_that_was_acknowledged_wins() {
        let changed = |mut copy: StreamCopy, change: fn(&mut StreamCopy)| {
            change(&mut copy);
            copy
        };
        let earlier = || changed(copy((9, 99), 99, 99), |it| it.provenance.identity = identity("earlier group"));
        let damaged = || changed(copy((1, 9), 7, 7), |it| it.is_damaged = true);
        let leading = changed(copy((1, 9), 7, 7), |it| it.provenance.leader = Some(ServerId::of("a")));
        let cases = [
            ("a purge has no number", vec![copy((1, 9), 7, 7), copy((1, 8), 7, 7)]),
            ("a leader was cut off", vec![copy((2, 9), 5, 7), copy((1, 50), 5, 48)]),
            ("a follower was catching up", vec![copy((1, 9), 7, 7), copy((2, 10), 3, 3)]),
            ("it was created again", vec![copy((1, 1), 0, 0), earlier()]),
            ("it has moved", vec![copy((0, 0), 3, 3), copy((0, 0), 2, 2), copy((1, 9), 7, 7)]),
            ("a sound one is as far", vec![copy((1, 8), 7, 7), damaged()]),
            ("no sound one is", vec![damaged(), copy((1, 8), 6, 6)]),
            ("the leader has applied most", vec![leading, copy((1, 9), 7, 7)]),
        ];
        for (case, copies) in cases {
            assert_eq!(winner(&copies), Some("a"), "{case}");
        }
        assert_eq!(winner(&[earlier()]), None);
        assert_eq!(winner(&[earlier(), earlier(), copy((1, 1), 1, 1)]), Some("gone"));
    }
}
