//! Channels of NATS Streaming that come and go while the server runs.

use std::sync::Arc;

use super::{Context, Home, StreamEntry};
use crate::config::DEFAULT_ACCOUNT;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::catalog::{CATALOG, ChannelNews};
use crate::jetstream::channels::config_of;
use crate::jetstream::relay::RelayMessage;
use crate::shard::service::Source;
use crate::storage::log::StreamId;
use crate::storage::shared::ChannelChange;
use crate::storage::store::Store;

/// What clients of JetStream see of a channel; `None` if the stream is none.
pub(in crate::jetstream) fn channel_config(store: &Store, of: StreamId) -> Option<StreamConfig> {
    let channel = crate::streaming::channel_of(store.stream_meta(of)?)?;
    Some(config_of(&channel, store.stream(of)?.config()))
}

impl Home {
    /// Tells the catalog of a channel, which decides whether its subject is free.
    pub(in crate::jetstream) fn channel_changed(&mut self, context: &mut Context<'_>, change: ChannelChange) {
        let news = match change {
            ChannelChange::Made(of, created) => {
                let Some(config) = channel_config(&context.store, of) else { return };
                ChannelNews::Made { of: of.get(), created, config: Box::new(config) }
            }
            ChannelChange::Deleted(of) => {
                let Some(entry) = self.streams.get(of) else { return };
                let name = entry.config.name.clone();
                self.forget_channel(context, of);
                ChannelNews::Deleted { name }
            }
        };
        let source = Source::of_service(CATALOG);
        context.out.relay(Some(CATALOG), source, |bytes| RelayMessage::Channel(Box::new(news)).encode(bytes));
    }

    /// Serves a channel as a stream, with this configuration.
    pub(super) fn adopt(&mut self, context: &mut Context<'_>, of: u64, created: i64, config: StreamConfig) {
        let of = StreamId::new(of).filter(|of| context.store.stream(*of).is_some());
        let Some(of) = of.filter(|of| !self.streams.contains(*of)) else { return };
        let domain = context.server.options.domain.as_deref();
        let mut entry = StreamEntry::new(None, Arc::from(DEFAULT_ACCOUNT), config, created, domain);
        entry.is_channel = true;
        self.streams.insert(of, entry);
        self.review(context, of);
    }

    /// A channel has been deleted, and its stream with it.
    fn forget_channel(&mut self, context: &mut Context<'_>, of: StreamId) {
        for key in self.streams.consumers_of(of) {
            self.consumer_handler().forget_consumer(context, key);
        }
        let Some(mut entry) = self.streams.remove(of) else { return };
        entry.charge.set(context.server, 0);
        let Some(account) = entry.account else { return };
        self.forwarding.resubscribe(context, &self.streams, account, of, Some(&entry.config), None);
        self.streams.remove_name(account, &entry.config.name);
    }
}
