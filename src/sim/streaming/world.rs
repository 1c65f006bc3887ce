//! What clients of NATS Streaming do.

use prost::Message;

pub(super) use crate::sim::persistence::{HOUR, SECOND, World};
use crate::streaming::protocol::pb;
use crate::streaming::snapshot::{ChannelSnapshot, StreamingSnapshot, SubscriptionSnapshot};

impl World {
    /// With a log for each of so many shards, the client `me` and so many messages in the channel `foo`.
    pub(super) fn with_messages(shards: u16, messages: u64) -> Self {
        let mut world = Self::new(shards);
        world.connect(1, "me");
        world.fill(messages);
        world
    }

    /// Stores so many messages in the channel `foo`.
    pub(super) fn fill(&mut self, messages: u64) {
        for number in 1..=messages {
            assert_eq!(self.store(0, "foo", &number.to_string()), "");
        }
    }

    pub(super) fn ask<T: Message + Default>(&mut self, shard: u16, subject: &str, request: &impl Message) -> T {
        let answer = self.request(shard, subject, &request.encode_to_vec()).expect("an answer");
        T::decode(&answer[..]).expect("makes sense")
    }

    pub(super) fn connect_request(&self, id: &str, conn_id: &str) -> pb::ConnectRequest {
        pb::ConnectRequest {
            client_id: id.into(),
            heartbeat_inbox: format!("_INBOX.hb.{id}-{conn_id}"),
            protocol: 1,
            conn_id: conn_id.to_owned().into(),
            ping_interval: 5,
            ping_max_out: 88,
        }
    }

    /// A client that answers heartbeats.
    pub(super) fn connect(&mut self, shard: u16, id: &str) -> pb::ConnectResponse {
        let request = self.connect_request(id, id);
        self.alive.insert(request.heartbeat_inbox.clone());
        self.ask(shard, "_STAN.discover.test-cluster", &request)
    }

    pub(super) fn close(&mut self, shard: u16, id: &str) -> String {
        let request = pb::CloseRequest { client_id: id.into() };
        self.ask::<pb::CloseResponse>(shard, "_STAN.close.test-cluster", &request).error
    }

    pub(super) fn ping(&mut self, shard: u16, conn_id: &str) -> String {
        let request = pb::Ping { conn_id: conn_id.to_owned().into() };
        self.ask::<pb::PingResponse>(shard, "_STAN.discover.test-cluster.pings", &request).error
    }

    pub(super) fn pub_msg(channel: &str, guid: &str, data: &[u8]) -> pb::PubMsg {
        pb::PubMsg {
            client_id: "me".into(),
            guid: guid.into(),
            subject: channel.into(),
            data: data.to_vec().into(),
            conn_id: "me".into(),
            ..pb::PubMsg::default()
        }
    }

    /// Publishes a message as the client `me`, and gives the error of the answer.
    pub(super) fn store(&mut self, shard: u16, channel: &str, data: &str) -> String {
        let message = Self::pub_msg(channel, "guid", data.as_bytes());
        let ack = self.ask::<pb::PubAck>(shard, &format!("_STAN.pub.test-cluster.{channel}"), &message);
        assert_eq!(ack.guid, "guid");
        ack.error
    }

    pub(super) fn sub_request(id: &str, channel: &str, inbox: &str) -> pb::SubscriptionRequest {
        pb::SubscriptionRequest {
            client_id: id.into(),
            subject: channel.into(),
            inbox: inbox.into(),
            max_in_flight: 1024,
            ack_wait_in_secs: 30,
            start_position: pb::StartPosition::First.into(),
            ..pb::SubscriptionRequest::default()
        }
    }

    /// Subscribes; the result is the subject for acknowledgements.
    pub(super) fn subscribe(&mut self, shard: u16, request: &pb::SubscriptionRequest) -> Result<String, String> {
        let response = self.ask::<pb::SubscriptionResponse>(shard, "_STAN.sub.test-cluster", request);
        if response.error.is_empty() { Ok(response.ack_inbox) } else { Err(response.error) }
    }

    /// Ends a subscription; for good, or so that a durable one stays.
    pub(super) fn unsubscribe(&mut self, shard: u16, id: &str, channel: &str, inbox: &str, stays: bool) -> String {
        let request = pb::UnsubscribeRequest {
            client_id: id.into(),
            subject: channel.into(),
            inbox: inbox.into(),
            ..pb::UnsubscribeRequest::default()
        };
        let subject = if stays { "_STAN.subclose.test-cluster" } else { "_STAN.unsub.test-cluster" };
        self.ask::<pb::SubscriptionResponse>(shard, subject, &request).error
    }

    /// The messages that have come to an inbox.
    pub(super) fn messages(&mut self, inbox: &str) -> Vec<pb::MsgProto> {
        self.settle();
        self.take(inbox).iter().map(|got| pb::MsgProto::decode(&got.payload[..]).expect("a message")).collect()
    }

    /// The same, as number and how often they had been sent before.
    pub(super) fn numbers(&mut self, inbox: &str) -> Vec<(u64, u32)> {
        let messages = self.messages(inbox);
        for message in &messages {
            assert_eq!(message.redelivered, message.redelivery_count > 0);
            assert_eq!(message.crc32, crc32fast::hash(&message.data));
        }
        messages.iter().map(|message| (message.sequence, message.redelivery_count)).collect()
    }

    pub(super) fn ack(&mut self, shard: u16, ack_inbox: &str, channel: &str, sequence: u64) {
        let ack = pb::Ack { subject: channel.into(), sequence };
        self.publish(shard, ack_inbox, "", &ack.encode_to_vec());
        self.settle();
    }

    pub(super) fn snapshot(&mut self) -> StreamingSnapshot {
        let mut all = StreamingSnapshot::default();
        for snapshot in self.snapshots() {
            let streaming = snapshot.streaming.expect("was wanted");
            all.clients.extend(streaming.clients);
            all.channels.extend(streaming.channels);
        }
        all.clients.sort_by(|a, b| a.id.cmp(&b.id));
        all
    }

    pub(super) fn channel(&mut self, name: &str) -> ChannelSnapshot {
        let channels = self.snapshot().channels;
        channels.into_iter().find(|channel| channel.name == name).expect("is there")
    }

    pub(super) fn only_subscription(&mut self, channel: &str) -> SubscriptionSnapshot {
        let subscriptions = self.channel(channel).subscriptions;
        assert_eq!(subscriptions.len(), 1, "{subscriptions:?}");
        subscriptions[0].clone()
    }
}
