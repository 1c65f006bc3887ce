//! Messages that wait for the next leader of their stream.

use std::collections::VecDeque;
use std::hash::{BuildHasher, Hash, Hasher};
use std::sync::atomic::Ordering::Relaxed;

use prost::Message as _;

use crate::auth::AccountNo;
use crate::auth::accounts::load::MemoryCharge;
use crate::jetstream::cluster::Fence;
use crate::jetstream::home::Widenings;
use crate::jetstream::listening::{KINDS, OF_LEADER};
use crate::jetstream::relay::Passed;
use crate::jetstream::{Server, reply_address};
use crate::shard::memory::Use;
use crate::shard::neighbours::replies::without_prefix;
use crate::shard::routing::traced::headers::HOP;
use crate::shard::service::{Purpose, ReturnPath, ServiceMessage, ShownSubject, Source};

/// The memory of one queue; and while publishes that wait take a quarter of `memory_limit`, so that a flood leaves room to others.
const BYTES_MAX: usize = 64 << 20;
const BYTES_MAX_WHEN_SHORT: usize = 1 << 20;

/// A message or a request, as it travels between servers.
#[derive(prost::Message)]
pub(in crate::jetstream) struct Kept {
    /// The tag of its subscription without the stream; `None` for a request that every server takes.
    #[prost(uint64, optional, tag = "1")]
    pub(super) kind: Option<u64>,
    /// The [name](Purpose::name) of its purpose, if a server has sent it.
    #[prost(bytes, tag = "2")]
    purpose: Vec<u8>,
    #[prost(bytes, tag = "3")]
    subject: Vec<u8>,
    #[prost(bytes, optional, tag = "4")]
    shown: Option<Vec<u8>>,
    #[prost(bytes, tag = "5")]
    reply: Vec<u8>,
    /// The client's reply subject, if an import has replaced that by one of this server.
    #[prost(bytes, optional, tag = "6")]
    inbox: Option<Vec<u8>>,
    #[prost(bytes, tag = "7")]
    headers: Vec<u8>,
    #[prost(bytes, tag = "8")]
    payload: Vec<u8>,
    /// Both leaders have certainly got it.
    #[prost(bool, tag = "9")]
    pub(super) has_copy: bool,
    /// See [`Passed::cluster`].
    #[prost(bytes, tag = "10")]
    cluster: Vec<u8>,
    /// The former leader had taken this request up, so its claim is meant for the other copies.
    #[prost(bool, tag = "11")]
    pub(in crate::jetstream) is_claimed: bool,
}

impl Kept {
    pub(in crate::jetstream) fn of_message(kind: u64, mail: &ServiceMessage<'_>) -> Self {
        let ServiceMessage { account, source, subject, reply, headers, payload, .. } = *mail;
        let passed = Passed {
            account,
            subject,
            reply,
            path: b"",
            cluster: b"",
            headers,
            payload,
            id: None,
            names_domain: false,
        };
        let shown = mail.shown.map(|shown| shown.0.to_vec());
        Self { kind: Some(kind), shown, ..Self::new(source, passed, mail.return_path()) }
    }

    pub(in crate::jetstream) fn of_request(source: Source, passed: Passed<'_>) -> Self {
        Self::new(source, passed, passed.return_path().map(|it| *it))
    }

    pub(in crate::jetstream) fn of_claimed_request(source: Source, passed: Passed<'_>) -> Self {
        Self { is_claimed: true, ..Self::of_request(source, passed) }
    }

    /// `None` if the former leader has sent something else.
    pub(super) fn from_peer(encoded: &[u8]) -> Option<Self> {
        let mut kept = Self::decode(encoded).ok()?;
        kept.reply = reply_address::portable(&kept.reply).to_vec();
        kept.kind.is_none_or(|kind| kind & !(OF_LEADER | KINDS) == 0).then_some(kept)
    }

    fn new(source: Source, passed: Passed<'_>, path: Option<ReturnPath>) -> Self {
        Self {
            purpose: source.purpose_in_cluster().map(Purpose::name).unwrap_or_default().to_vec(),
            subject: passed.subject.to_vec(),
            reply: passed.reply.to_vec(),
            inbox: path.map(|path| path.inbox.into()),
            headers: passed.headers.to_vec(),
            payload: passed.payload.to_vec(),
            cluster: passed.cluster.to_vec(),
            ..Self::default()
        }
    }

    pub(in crate::jetstream) fn as_message(&self, account: AccountNo, tag: u64, source: Source) -> ServiceMessage<'_> {
        let (Self { subject, reply, headers, payload, .. }, shown) = (self, self.shown.as_deref().map(ShownSubject));
        ServiceMessage {
            account,
            tag,
            source,
            subject,
            shown,
            reply,
            headers,
            payload,
            request: None,
            awaited: None,
            replies: None,
        }
    }

    pub(in crate::jetstream) fn as_request(&self, account: AccountNo) -> Passed<'_> {
        let Self { subject, reply, cluster, headers, payload, .. } = self;
        Passed { account, subject, reply, path: b"", cluster, headers, payload, id: None, names_domain: false }
    }

    pub(super) fn purpose(&self) -> Option<Purpose> {
        Purpose::named(&self.purpose)
    }

    /// That of the update which has brought its subject, if any.
    pub(super) fn fence_in(&self, widenings: &Widenings) -> Option<Fence> {
        self.kind.and_then(|_| widenings.fence_of(&self.subject))
    }

    /// The same for the copies of a message, whichever ways they have taken.
    pub(super) fn fingerprint(&self, keys: &impl BuildHasher) -> u64 {
        let mut hasher = keys.build_hasher();
        let reply = without_prefix(self.inbox.as_deref().unwrap_or(reply_address::inbox(&self.reply)));
        (self.kind, &self.subject, reply, &self.payload).hash(&mut hasher);
        let lines = self.headers.split(|byte| *byte == b'\n');
        lines.filter(|line| !line.starts_with(HOP.as_bytes())).for_each(|line| line.hash(&mut hasher));
        hasher.finish()
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<(Source, Self)>() + self.encoded_len()
    }
}

/// Oldest first. Its memory counts for the stream's account.
#[derive(Debug)]
pub(super) struct Queue {
    account: AccountNo,
    messages: VecDeque<(Source, Kept)>,
    bytes: usize,
    charge: MemoryCharge,
    /// How many have found no room.
    dropped: usize,
}

impl Queue {
    pub(super) fn new(account: AccountNo) -> Self {
        Self { account, messages: VecDeque::new(), bytes: 0, charge: MemoryCharge::default(), dropped: 0 }
    }

    pub(super) fn push(&mut self, server: &Server, source: Source, kept: Kept) {
        let is_short = server.budget.used(Use::Unflushed) > server.budget.limit() / 4;
        if self.bytes >= if is_short { BYTES_MAX_WHEN_SHORT } else { BYTES_MAX }
            || is_short && server.budget.is_exhausted()
        {
            self.dropped += 1;
            return;
        }
        self.count(server, &kept);
        self.messages.push_back((source, kept));
    }

    /// Always has room: the message has waited within another bound.
    pub(super) fn push_front(&mut self, server: &Server, source: Source, kept: Kept) {
        self.count(server, &kept);
        self.messages.push_front((source, kept));
    }

    fn count(&mut self, server: &Server, kept: &Kept) {
        self.bytes += kept.bytes();
        self.charge.set(self.bytes, || server.accounts.load(self.account));
    }

    pub(super) fn pop(&mut self) -> Option<(Source, Kept)> {
        let (source, kept) = self.messages.pop_front()?;
        self.bytes -= kept.bytes();
        self.charge.set(self.bytes, || None);
        Some((source, kept))
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Logs how many messages have found no room or are left. The other leader may have had copies of them.
    pub(super) fn close(self, server: &Server, stream: &str) {
        let account = server.accounts.get(self.account).map_or("", |account| &account.name);
        let counts = [(self.dropped, "there was no room for them"), (self.messages.len(), "no leader has taken them")];
        for (count, why) in counts.into_iter().filter(|(count, _)| *count > 0) {
            if let Some(load) = server.accounts.load(self.account) {
                load.dropped_messages.fetch_add(count as u64, Relaxed);
            }
            tracing::warn!(
                "Stream '{account} > {stream}' drops up to {count} messages that came during a handover: {why}; \
                 they are not acknowledged, and publishers should retry"
            );
        }
    }
}
