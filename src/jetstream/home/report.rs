//! Copies out what monitoring asks for.

use std::sync::Arc;

use super::consumers::{Consumers, info_of};
use super::streams::shown_state;
use super::table::Streams;
use super::{Context, Home};
use crate::jetstream::api::answers::{SequencePair, StreamState};
use crate::jetstream::api::time::WireTime;
use crate::jetstream::records::{KnownConsumer, KnownStream};
use crate::jetstream::report::{
    ConsumerSnapshot, Found, JetStreamSnapshot, LAGGING_MAX, ListWant, Origins, PLACES_AT_ONCE, Place, Sought,
    StreamSnapshot,
};
use crate::storage::consumer::{Consumer, Pair};
use crate::storage::log::{LogId, StreamId};
use crate::storage::store::ConsumerKey;
use crate::storage::stream::Stream;

/// What monitoring sees of a home.
pub(in crate::jetstream) struct Inspector<'a> {
    pub(super) log: LogId,
    pub(super) streams: &'a Streams,
    pub(super) consumers: &'a Consumers,
}

impl Inspector<'_> {
    /// Adds whether the stream and the consumer are here, and which of the replicas in question are not current.
    pub(in crate::jetstream) fn look_for(
        &self,
        context: &Context<'_>,
        sought: &Sought,
        snapshot: &mut JetStreamSnapshot,
    ) {
        let account = context.server.accounts.number_of(&sought.account);
        if let Some(of) = account.and_then(|account| self.streams.find(account, sought.stream.as_bytes())) {
            snapshot.found =
                Found { stream: true, consumer: self.streams.find_consumer(of, sought.consumer.as_bytes()).is_some() };
        }
        // A stream without an assignment is one that the cluster does not list.
        let assignments =
            self.streams.assignments.iter().filter_map(|(of, assigned)| Some((*of, assigned.assignment.as_deref()?)));
        let replicas =
            assignments.filter(|(_, it)| it.servers.len() > 1 && sought.covers(&it.account, &it.config.name));
        let lagging = replicas.clone().filter(|(of, _)| !context.groups.is_current(*of)).take(LAGGING_MAX);
        let wait =
            |of| context.server.membership.describe_wait(&context.groups.status(context.now, &context.store, of)?);
        snapshot.lagging.extend(lagging.map(|(of, it)| ((it.account.clone(), it.config.name.clone()), wait(of))));
        if !sought.stream.is_empty()
            && let Some((of, _)) = replicas.into_iter().find(|(of, _)| !self.streams.contains(*of))
        {
            let mut consumers =
                context.store.committed_consumers(of).filter_map(|(meta, _)| KnownConsumer::decode(meta));
            snapshot.found = Found { stream: true, consumer: consumers.any(|known| known.name == sought.consumer) };
        }
    }

    /// The record of a stream, if its replica here follows.
    pub(super) fn follower(&self, context: &Context<'_>, of: StreamId) -> Option<KnownStream> {
        let follows = self.streams.assignments.contains(of) && !self.streams.contains(of);
        KnownStream::decode(context.store.stream_meta(of).filter(|_| follows)?).filter(|known| !known.is_restoring)
    }

    /// Adds a page of the streams that are served, and of the replicas that follow.
    pub(in crate::jetstream) fn list(
        &self,
        context: &mut Context<'_>,
        want: &ListWant,
        snapshot: &mut JetStreamSnapshot,
    ) {
        let wants = |account: &str| want.only.as_deref().is_none_or(|only| only == account);
        let first = want.after.map(|after| after.stream);
        let streams = context.store.streams().filter(|of| first.is_none_or(|first| *of >= first));
        let served = streams.filter_map(|of| match self.streams.get(of) {
            Some(entry) => entry.account.map(|_| (of, want.consumers && wants(&entry.account_name))),
            None => self.follower(context, of).map(|known| (of, want.consumers && wants(&known.account))),
        });
        let store = &*context.store;
        let places = served.flat_map(|(of, with_consumers)| {
            // Those of a follower go by their order.
            let followed = (0..).zip(store.committed_consumers(of)).filter(move |_| !self.streams.contains(of));
            let numbers = store.consumers(of).map(|key| key.number).chain(followed.map(|(index, _)| index));
            let consumers = with_consumers.then_some(numbers).into_iter().flatten();
            let consumers = consumers.map(move |number| Place { stream: of, consumer: Some(number) });
            std::iter::once(Place { stream: of, consumer: None }).chain(consumers)
        });
        let places = places.filter(|place| want.after.is_none_or(|after| *place > after));
        let (places, more_after) = self.page_of(places);
        snapshot.add_more(more_after);
        for places in places.chunk_by(|one, other| one.stream == other.stream) {
            if !self.streams.contains(places[0].stream) {
                self.list_follower(context, places, snapshot);
                continue;
            }
            for place in places {
                match place.consumer {
                    None => snapshot.streams.extend(self.stream_snapshot(context, place.stream, want.states, wants)),
                    Some(_) => snapshot.consumers.extend(self.consumer_snapshot(context, *place)),
                }
            }
        }
    }

    /// The places that fill one page, and the last of them if there may be more.
    pub(super) fn page_of(&self, places: impl Iterator<Item = Place>) -> (Vec<Place>, Option<Place>) {
        let (mut page, mut rows) = (Vec::new(), 0);
        for place in places {
            let stream = self.streams.get(place.stream).filter(|_| place.consumer.is_none());
            rows += 1 + stream.map_or(0, |entry| entry.config.sources.len());
            page.push(place);
            if rows >= PLACES_AT_ONCE {
                return (page, Some(place));
            }
        }
        (page, None)
    }

    pub(super) fn report_origins(&self, context: &Context<'_>, of: StreamId) -> Origins {
        let Some(entry) = self.streams.get(of) else { return Origins::default() };
        let (mirror, sources) = entry.intake.sourcers.infos(context.now.tick(), &entry.config);
        Origins { mirror: mirror.map(Box::new), sources }
    }

    /// Adds consecutive places of one replica that follows.
    fn list_follower(&self, context: &Context<'_>, places: &[Place], snapshot: &mut JetStreamSnapshot) {
        let Place { stream, consumer: first } = places[0];
        if first.is_none() {
            snapshot.streams.extend(self.follower_snapshot(context, stream));
        }
        let consumers = context.store.committed_consumers(stream).skip(first.unwrap_or(0) as usize);
        let found = places.iter().filter(|place| place.consumer.is_some()).zip(consumers);
        snapshot.consumers.extend(found.filter_map(|(place, it)| self.followed_consumer_snapshot(context, *place, it)));
    }

    fn stream_snapshot(
        &self,
        context: &mut Context<'_>,
        of: StreamId,
        states: bool,
        wants: impl Fn(&str) -> bool,
    ) -> Option<StreamSnapshot> {
        let entry = self.streams.get(of)?;
        let wants_state = states && wants(&entry.account_name);
        let exact = context.store.stream(of)?.state().filter(|_| wants_state);
        let is_exact = exact.is_some() || !wants_state;
        if wants_state {
            context.store.wake_stream(of);
        }
        let stream = context.store.stream(of)?;
        let state =
            exact.map(|state| entry.state(state)).unwrap_or_else(|| rough_state(stream, entry.consumers.listed()));
        Some(StreamSnapshot {
            log: self.log,
            of,
            account: entry.account_name.clone(),
            config: entry.config.clone(),
            created: WireTime(Some(entry.shown_created())),
            state,
            origins: if wants_state { self.report_origins(context, of) } else { Origins::default() },
            number: entry.recorded.number,
            status: context.groups.status(context.now, &context.store, of),
            is_exact,
        })
    }

    fn follower_snapshot(&self, context: &Context<'_>, of: StreamId) -> Option<StreamSnapshot> {
        let (known, stream) = (self.follower(context, of)?, context.store.stream(of)?);
        let consumers = context.store.committed_consumers(of).filter_map(|(meta, _)| KnownConsumer::decode(meta));
        let listed = consumers.filter(|known| known.config.is_listed()).count();
        Some(StreamSnapshot {
            log: self.log,
            of,
            account: known.account.into(),
            config: Arc::new(known.config),
            created: WireTime(Some(known.began.unwrap_or(known.created))),
            state: shown_state(stream.rough_state(), listed),
            origins: Origins::default(),
            number: known.number,
            status: context.groups.status(context.now, &context.store, of),
            is_exact: true,
        })
    }

    /// A follower knows what is delivered and acknowledged, and counts nothing that is pending.
    fn followed_consumer_snapshot(
        &self,
        context: &Context<'_>,
        place: Place,
        (meta, consumer): (&[u8], &Consumer),
    ) -> Option<ConsumerSnapshot> {
        let (known, info) = (KnownConsumer::decode(meta)?, consumer.info());
        let pair = |Pair { consumer_seq, stream_seq }| SequencePair { consumer_seq, stream_seq, ..Default::default() };
        Some(ConsumerSnapshot {
            log: self.log,
            place,
            name: known.name.into(),
            config: Arc::new(known.config),
            created: WireTime(Some(known.created)),
            delivered: pair(info.delivered),
            ack_floor: pair(info.ack_floor),
            num_ack_pending: info.num_ack_pending,
            num_redelivered: info.num_redelivered,
            num_waiting: 0,
            num_pending: 0,
            push_bound: false,
            ts: WireTime(Some(context.now.time())),
            is_exact: true,
        })
    }

    fn consumer_snapshot(&self, context: &mut Context<'_>, place: Place) -> Option<ConsumerSnapshot> {
        let key = ConsumerKey { stream: place.stream, number: place.consumer? };
        let entry = self.consumers.get(key)?;
        let info = info_of(context, key, entry, &entry.config)?;
        Some(ConsumerSnapshot {
            log: self.log,
            place,
            name: entry.name.clone(),
            config: entry.config.clone(),
            created: info.created,
            delivered: info.delivered,
            ack_floor: info.ack_floor,
            num_ack_pending: info.num_ack_pending,
            num_redelivered: info.num_redelivered,
            num_waiting: info.num_waiting,
            num_pending: info.num_pending,
            push_bound: info.push_bound,
            ts: info.ts,
            is_exact: context.store.is_counted(key),
        })
    }
}

impl Home {
    pub(in crate::jetstream) fn inspector(&self) -> Inspector<'_> {
        Inspector { log: self.log, streams: &self.streams, consumers: &self.consumers }
    }
}

/// What is known of a stream without a read.
fn rough_state(stream: &Stream, consumer_count: usize) -> StreamState {
    StreamState {
        messages: stream.messages(),
        bytes: stream.bytes(),
        first_seq: stream.first_seq(),
        last_seq: stream.last_seq(),
        last_ts: WireTime(stream.last_time()),
        consumer_count,
        ..StreamState::default()
    }
}
