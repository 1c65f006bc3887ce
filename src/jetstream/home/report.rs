//! Copies out what monitoring asks for.

use super::consumers::info_of;
use super::{Context, Home, StreamEntry};
use crate::jetstream::api::answers::StreamState;
use crate::jetstream::api::time::WireTime;
use crate::jetstream::report::{
    ConsumerSnapshot, Found, JetStreamSnapshot, ListWant, PLACES_AT_ONCE, Place, Sought, StreamSnapshot,
};
use crate::storage::log::Incarnation;
use crate::storage::store::ConsumerKey;

impl Home {
    /// Whether the stream and the consumer are here.
    pub(in crate::jetstream) fn look_for(&self, context: &Context<'_>, sought: &Sought) -> Found {
        let account = context.server.accounts.number_of(&sought.account);
        let stream = account.and_then(|account| self.find(account, sought.stream.as_bytes()));
        let consumer = stream.and_then(|of| self.find_consumer(of, sought.consumer.as_bytes()));
        Found { stream: stream.is_some(), consumer: consumer.is_some() }
    }

    /// Adds a page of the streams that are served.
    pub(in crate::jetstream) fn list(
        &self,
        context: &mut Context<'_>,
        want: &ListWant,
        snapshot: &mut JetStreamSnapshot,
    ) {
        let wants = |entry: &StreamEntry| want.only.as_ref().is_none_or(|only| *only == entry.account_name);
        let first = want.after.map(|after| after.stream);
        let streams = context.store.streams().filter(|of| first.is_none_or(|first| *of >= first));
        let served = streams.filter_map(|of| {
            let entry = self.streams.get(&of)?;
            entry.account.map(|_| (of, want.consumers && wants(entry)))
        });
        let store = &*context.store;
        let places = served.flat_map(|(of, with_consumers)| {
            let consumers = with_consumers.then(|| store.consumers(of)).into_iter().flatten();
            let consumers = consumers.map(move |key| Place { stream: of, consumer: Some(key.number) });
            std::iter::once(Place { stream: of, consumer: None }).chain(consumers)
        });
        let places = places.filter(|place| want.after.is_none_or(|after| *place > after));
        let places = places.take(PLACES_AT_ONCE).collect::<Vec<_>>();
        snapshot.add_more(places.last().copied().filter(|_| places.len() == PLACES_AT_ONCE));
        for place in places {
            match place.consumer {
                None => snapshot.streams.extend(self.stream_snapshot(context, place.stream, want.states, wants)),
                Some(_) => snapshot.consumers.extend(self.consumer_snapshot(context, place)),
            }
        }
    }

    fn stream_snapshot(
        &self,
        context: &mut Context<'_>,
        of: Incarnation,
        states: bool,
        wants: impl Fn(&StreamEntry) -> bool,
    ) -> Option<StreamSnapshot> {
        let entry = self.streams.get(&of)?;
        let wants_state = states && wants(entry);
        let exact = context.store.stream(of)?.state().filter(|_| wants_state);
        let is_exact = exact.is_some() || !wants_state;
        if wants_state {
            context.store.wake_stream(of);
        }
        let stream = context.store.stream(of)?;
        let state = exact.map(|state| entry.state(state)).unwrap_or_else(|| StreamState {
            messages: stream.messages(),
            bytes: stream.bytes(),
            first_seq: stream.first_seq(),
            last_seq: stream.last_seq(),
            last_ts: WireTime(stream.last_time()),
            consumer_count: entry.listed,
            ..StreamState::default()
        });
        Some(StreamSnapshot {
            log: self.log,
            of,
            account: entry.account_name.clone(),
            config: entry.config.clone(),
            created: WireTime(Some(entry.created)),
            state,
            is_exact,
        })
    }

    fn consumer_snapshot(&self, context: &mut Context<'_>, place: Place) -> Option<ConsumerSnapshot> {
        let key = ConsumerKey { stream: place.stream, number: place.consumer? };
        let entry = self.consumers.get(&key)?;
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
