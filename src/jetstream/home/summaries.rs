//! Copies out the numbers of streams and consumers, a page at a time. A page costs the same wherever it begins.

use std::ops::Bound;
use std::sync::Arc;

use super::Context;
use super::report::Inspector;
use crate::jetstream::api::config::stream::{StorageType, StreamConfig};
use crate::jetstream::report::{ConsumerSummary, Place, StreamSummary, Summaries};
use crate::storage::log::{LogId, StreamId};
use crate::storage::store::ConsumerKey;

impl Inspector<'_> {
    /// Adds the first page. With `resumed` it adds the page behind the place of this log, if it has one there.
    pub(in crate::jetstream) fn summarize(
        &self,
        context: &mut Context<'_>,
        resumed: Option<&[(LogId, Place)]>,
        summaries: &mut Summaries,
    ) {
        let after = resumed.into_iter().flatten().find(|(log, _)| *log == self.log).map(|(_, place)| *place);
        if resumed.is_some() && after.is_none() {
            return;
        }
        let store = &*context.store;
        let streams = store.streams.ids_from(after.map_or(Bound::Unbounded, |after| Bound::Included(after.stream)));
        let places = streams.flat_map(|stream| {
            let begun = after.filter(|after| after.stream == stream);
            let from = begun.and_then(|after| after.consumer).map_or(Bound::Unbounded, Bound::Excluded);
            let numbers =
                begun.is_none().then_some(None).into_iter().chain(store.consumers_from(stream, from).map(Some));
            numbers.map(move |consumer| Place { stream, consumer })
        });
        let (places, more_after) = self.page_of(places);
        summaries.more.extend(more_after.map(|last| (self.log, last)));
        for Place { stream, consumer } in places {
            match consumer {
                None => summaries.streams.extend(self.stream_summary(context, stream)),
                Some(number) => {
                    summaries.consumers.extend(self.consumer_summary(context, ConsumerKey { stream, number }))
                }
            }
        }
    }

    fn stream_summary(&self, context: &Context<'_>, of: StreamId) -> Option<StreamSummary> {
        let state = context.store.stream(of)?.rough_state();
        let summary = |account: Arc<str>, config: &StreamConfig, consumers| {
            let status = context.groups.status(context.now, &context.store, of);
            StreamSummary {
                account,
                name: config.name.clone(),
                is_memory: config.storage == StorageType::Memory,
                max_msgs: config.max_msgs,
                max_bytes: config.max_bytes,
                messages: state.messages,
                bytes: state.bytes,
                first_seq: state.first_seq,
                last_seq: state.last_seq,
                subjects: state.subjects,
                origins: self.report_origins(context, of),
                consumers,
                is_current: status.is_none() || context.groups.is_current(of),
                status,
            }
        };
        if let Some(entry) = self.streams.get(of) {
            return entry
                .account
                .map(|_| summary(entry.account_name.clone(), &entry.config, Some(entry.consumers.listed())));
        }
        match &self.streams.assignments.get(of)?.assignment {
            Some(assignment) => Some(summary(assignment.account.as_str().into(), &assignment.config, None)),
            // Only until the meta group has caught up after a start.
            None => self.follower(context, of).map(|known| summary(known.account.into(), &known.config, None)),
        }
    }

    fn consumer_summary(&self, context: &mut Context<'_>, key: ConsumerKey) -> Option<ConsumerSummary> {
        let stream = self.streams.get(key.stream).filter(|stream| stream.account.is_some())?;
        let entry = self.consumers.get(key).filter(|entry| entry.config.is_listed())?;
        let info = context.store.consumer_info(key)?;
        Some(ConsumerSummary {
            account: stream.account_name.clone(),
            stream: stream.config.clone(),
            name: entry.name.clone(),
            config: entry.config.clone(),
            is_paused: entry.config.pause_until.0.is_some_and(|until| until > context.now.time()),
            push_bound: entry.push.as_ref().is_some_and(|push| push.member.is_some()),
            delivered: info.delivered,
            ack_floor: info.ack_floor,
            since_delivery_ns: info.delivered_at.map(|at| context.now.tick() - at),
            since_ack_ns: info.acknowledged_at.map(|at| context.now.tick() - at),
            awaits_archive: context.store.awaits_archive(key.stream),
            num_pending: info.num_pending,
            num_ack_pending: info.num_ack_pending,
            num_redelivered: info.num_redelivered,
            num_waiting: info.num_waiting,
            queue: self.consumers.queues.summary(context, key).map(Box::new),
        })
    }
}
