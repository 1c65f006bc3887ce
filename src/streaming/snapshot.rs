//! What monitoring gets to know of NATS Streaming: plain values.

/// One shard's part of the NATS Streaming service.
#[derive(Clone, Debug, Default)]
pub(crate) struct StreamingSnapshot {
    pub(crate) traffic: Traffic,
    /// The subjects on which the service takes requests; reported by one of the shards only.
    pub(crate) request_subjects: Vec<String>,
    /// All clients of the service; told by one of the shards only, in no order.
    pub(crate) clients: Vec<StreamingClient>,
    /// The channels that this shard is home to, in no order.
    pub(crate) channels: Vec<ChannelSnapshot>,
    /// In a cluster; told by one of the shards only.
    pub(crate) node: Option<NodeSnapshot>,
}

/// Counters of a shard's part of the service.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    /// Messages received from publishers since start.
    pub(crate) in_msgs: u64,
    /// Bytes of the requests with them.
    pub(crate) in_bytes: u64,
    /// Messages sent to subscribers since start.
    pub(crate) out_msgs: u64,
    /// Bytes of the deliveries with them.
    pub(crate) out_bytes: u64,
}

/// This server in a cluster.
#[derive(Clone, Debug)]
pub(crate) struct NodeSnapshot {
    /// Its node id.
    pub(crate) id: String,
    /// `Leader`, `Follower` or `Candidate`.
    pub(crate) role: &'static str,
}

/// A client of the NATS Streaming service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StreamingClient {
    /// Client id.
    pub(crate) id: String,
    /// Its heartbeat inbox.
    pub(crate) hb_inbox: String,
}

/// A channel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ChannelSnapshot {
    /// Its name.
    pub(crate) name: String,
    /// Messages that it keeps.
    pub(crate) msgs: u64,
    /// Their bytes, as its limits count them.
    pub(crate) bytes: u64,
    /// Sequence number of the first message; `last_seq + 1` where there is none.
    pub(crate) first_seq: u64,
    /// Sequence number of the last message that was stored.
    pub(crate) last_seq: u64,
    /// Its subscriptions, members of queue groups, offline durables and offline groups.
    pub(crate) subscriptions: Vec<SubscriptionSnapshot>,
}

/// A subscription to a channel, as `/streaming/channelsz?subs=1` shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub(crate) struct SubscriptionSnapshot {
    /// Client id.
    pub(crate) client_id: String,
    /// Where messages go.
    pub(crate) inbox: String,
    /// Where acknowledgements go.
    pub(crate) ack_inbox: String,
    /// Name of the durable subscription; empty for others and for durable groups.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) durable_name: String,
    /// Name of the group; `durable:group` for durable ones; empty for plain subscriptions.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) queue_name: String,
    /// It outlives its client.
    pub(crate) is_durable: bool,
    /// Nobody is there for it.
    pub(crate) is_offline: bool,
    /// Most unacknowledged messages.
    pub(crate) max_inflight: u32,
    /// How long an acknowledgement may take, seconds.
    pub(crate) ack_wait: u32,
    /// The last message sent to it or its group.
    pub(crate) last_sent: u64,
    /// Unacknowledged messages.
    pub(crate) pending_count: u64,
    /// It has as many unacknowledged messages as it may have.
    pub(crate) is_stalled: bool,
}
