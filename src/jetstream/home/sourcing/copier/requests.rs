//! The requests of a copier, and the names of its consumers. Subjects have the shapes that nats-server uses, so exports
//! and permissions that were written for it suffice.

use serde_json::{Value, json};

use super::{PROBE_NS, Position, RETRY_NS_MAX};
use crate::base::clock::Time;
use crate::jetstream::api::config::consumer_rules::COPIER;
use crate::jetstream::api::config::origins::{COPIED_METADATA, IDENTITY_HEADER, StreamSource, reference_hash};
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::errors::ApiError;
use crate::jetstream::api::time::WireTime;
use crate::wire::moves::MovedTo;

/// The only interval that consumers with the ack policy `flow_control` may have.
pub(super) const HEARTBEAT_NS: i64 = 2 * PROBE_NS;
/// An ephemeral consumer goes when nobody has listened for so long.
const INACTIVE_NS: i64 = 10 * HEARTBEAT_NS;
const _: () = assert!(INACTIVE_NS > RETRY_NS_MAX, "a copier that is held up has a consumer all the time");
/// An explicit acknowledgement that is lost shows as a redelivery after this time.
const ACK_WAIT_NS: i64 = 60 * HEARTBEAT_NS;
const TOKEN_CHARS: usize = 12;

/// A request to the API of an origin.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) subject: String,
    pub(crate) headers: String,
    pub(crate) body: String,
}

/// The stream that copies. Servers of a fleet have equal configurations, and still differ in this.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner<'a> {
    pub(crate) config: &'a StreamConfig,
    pub(crate) account: &'a str,
    pub(crate) domain: Option<&'a str>,
    pub(crate) created: Time,
    /// What its info has as that.
    pub(crate) shown_created: Time,
    /// Differs between streams that were restored from one backup.
    pub(crate) salt: u64,
}

/// A kind of consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The origin makes it ephemeral, or durable with acknowledgements by flow control, as its retention needs.
    Sourcing,
    /// Without acknowledgements.
    Ephemeral,
    /// Durable, with acknowledgements by flow control.
    FlowAcks,
    /// Durable, with an acknowledgement for each message.
    ExplicitAcks,
    /// Durable and never read: it holds the messages of an interest stream while the one that is read is replaced.
    Holder,
}

/// The first message that is asked for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Start {
    First,
    Seq(u64),
    Time(Time),
}

/// Makes the requests for one origin of one stream.
#[derive(Debug)]
pub(crate) struct Requests {
    origin: StreamSource,
    /// The name of the stream that copies, and when it was created.
    owner: (String, Time),
    is_mirror: bool,
    /// Tells the consumers of this copy from all others, and is the same after a restart.
    id: u64,
    /// See [`Position::start`].
    start: u32,
    /// Tells an operator at the origin whose consumer it is.
    metadata: Value,
}

impl Owner<'_> {
    /// What the names of its consumers at the origin with this key have in them.
    fn id(&self, origin: &StreamSource, key: u64) -> u64 {
        let Self { config, account, domain, created, salt, .. } = *self;
        let parts = format!("{}\0{account}\0{}\0{created}\0{key}", config.name, domain.unwrap_or_default());
        // Beside an origin there is only one stream of this name, and a backup of that origin has its consumer.
        let salt = if origin.external.is_some() { salt } else { 0 };
        xxhash_rust::xxh3::xxh3_64_with_seed(parts.as_bytes(), salt)
    }

    /// The durable consumers that a copy may have left at `origin` under an earlier Leat, or under nats-server.
    /// `is_repeated` says that several sources have the name of this one.
    pub(crate) fn earlier_consumers(&self, origin: &StreamSource, is_repeated: bool) -> Vec<String> {
        if origin.consumer.is_some() {
            return Vec::new();
        }
        let (kind, hash) = self.earlier_hash(origin);
        let words: Vec<&str> = [&*self.config.name, self.account].into_iter().chain(self.domain).collect();
        let id = reference_hash(&words.join(" "));
        let of_reference = match (self.config.mirror.is_some(), is_repeated) {
            (true, _) => format!("JS_MIRROR_{id}"),
            (false, false) => format!("JS_SRC_{}", reference_hash(&id)),
            (false, true) => format!("JS_SRC_{}", reference_hash(&format!("{id} {}", origin.index_name()))),
        };
        vec![format!("{COPIER}{kind}_{}", &hash[8..]), of_reference]
    }

    /// The name under which an earlier Leat has stored the position of a source.
    pub(crate) fn earlier_key(&self, origin: &StreamSource) -> String {
        let (kind, hash) = self.earlier_hash(origin);
        format!("$JS.{kind}.{}", &hash[..8])
    }

    fn earlier_hash(&self, origin: &StreamSource) -> (char, String) {
        let parts = format!("{}\0{}\0{:?}", self.config.name, origin.full_name(), origin.filters());
        (letter(self.config.mirror.is_some()), format!("{:016x}", xxhash_rust::xxh3::xxh3_64(parts.as_bytes())))
    }
}

impl Requests {
    /// `key` tells `origin` from the other origins of the stream.
    pub(crate) fn new(owner: &Owner<'_>, origin: &StreamSource, key: u64) -> Self {
        let Owner { config, account, domain, .. } = *owner;
        let is_mirror = config.mirror.is_some();
        let kind = if is_mirror { "mirror" } else { "src" };
        let facts = [("stream", Some(&*config.name)), ("acc", Some(account)), ("domain", domain)].into_iter();
        let metadata = facts.filter_map(|(name, value)| Some((format!("_nats.{kind}.{name}"), value?))).collect();
        let id = owner.id(origin, key);
        Self {
            origin: origin.clone(),
            owner: (config.name.clone(), owner.shown_created),
            is_mirror,
            id,
            start: 0,
            metadata,
        }
    }

    /// Chooses the names of the consumers for a position. A durable consumer keeps its start, so a source that has copied
    /// nothing needs another for each start that it is given. From its first copy on it stays with the one that it has.
    pub(super) fn name_consumers(&mut self, at: &mut Position) {
        if at.last == 0 && at.time <= 0 && !self.is_mirror {
            let hash = |bytes: [u8; 8], seed| xxhash_rust::xxh3::xxh3_64_with_seed(&bytes, seed) as u32;
            let start = match self.start(at) {
                Start::First => 0,
                Start::Seq(seq) => hash(seq.to_le_bytes(), 0),
                Start::Time(time) => hash(time.to_le_bytes(), 1),
            };
            at.floor.take_if(|_| start != at.start);
            at.start = start;
        }
        self.start = at.start;
    }

    fn id(&self) -> u64 {
        self.id ^ u64::from(self.start)
    }

    pub(super) fn origin(&self) -> &StreamSource {
        &self.origin
    }

    #[inline]
    pub(super) fn is_mirror(&self) -> bool {
        self.is_mirror
    }

    /// The header that tells an origin in the same account how far the copy has got; otherwise nothing.
    pub(super) fn moved_to(&self, seq: u64) -> String {
        let moved = MovedTo { stream: &self.owner.0, seq, created: Some(self.owner.1) };
        if self.origin.external.is_none() { moved.line() } else { String::new() }
    }

    /// The error of a copy that cannot get a consumer.
    pub(super) fn failure(&self, why: impl Into<String>) -> ApiError {
        ApiError { code: 500, err_code: if self.is_mirror { 10029 } else { 10045 }, description: why.into().into() }
    }

    /// Whether the name of a consumer is one of its own, so that no other copier has used it.
    pub(super) fn has_named(&self, consumer: &str) -> bool {
        consumer.contains(&format!("{:016x}", self.id()))
    }

    pub(super) fn sourcing_name(&self) -> String {
        format!("JS_{}_{:016x}", if self.is_mirror { "MIRROR" } else { "SRC" }, self.id())
    }

    /// The name for the stream with this identity alone.
    pub(super) fn sourcing_name_at(&self, identity: &str) -> String {
        format!("{}_{:08x}", self.sourcing_name(), xxhash_rust::xxh3::xxh3_64(identity.as_bytes()) as u32)
    }

    /// Each kind has its own name, since no server turns one into another.
    pub(super) fn name(&self, kind: Kind, random: &mut fastrand::Rng) -> String {
        match kind {
            Kind::Sourcing => self.sourcing_name(),
            Kind::Ephemeral => format!("{}_{}", self.sourcing_name(), token(random)),
            Kind::FlowAcks => format!("{COPIER}{:016x}", self.id()),
            Kind::ExplicitAcks => self.sourcing_name() + "_ACK",
            Kind::Holder => self.sourcing_name() + "_HOLD",
        }
    }

    /// A subject for the deliveries of one session.
    pub(super) fn deliver_subject(&self, random: &mut fastrand::Rng) -> String {
        let prefix = self.origin.external.as_ref().map(|external| &*external.deliver);
        let prefix = prefix.filter(|prefix| !prefix.is_empty()).unwrap_or("$JS");
        format!("{prefix}.{}.{}", letter(self.is_mirror), token(random))
    }

    /// Behind a position, or where the configuration says if nothing has been copied.
    pub(super) fn start(&self, position: &Position) -> Start {
        match (position.last, position.time, self.origin.opt_start_seq) {
            (last @ 1.., ..) => Start::Seq(last.saturating_add(1)),
            (0, time @ 1.., _) => Start::Time(time.saturating_add(1)),
            (0, _, seq @ 1..) => Start::Seq(seq),
            (0, _, 0) => self.origin.opt_start_time.0.map_or(Start::First, Start::Time),
        }
    }

    pub(super) fn describe(&self) -> Request {
        self.request("STREAM.INFO", "", String::new())
    }

    /// Makes a consumer, or moves a durable one to `deliver_subject`. `at` is where the copy is.
    pub(super) fn create(&self, kind: Kind, name: &str, deliver_subject: &str, start: Start, at: &Position) -> Request {
        let mut config = match kind {
            Kind::Sourcing | Kind::Ephemeral => json!({
                "direct": true, "ack_policy": "none", "ack_wait": 22 * 3600 * HEARTBEAT_NS, "max_deliver": 1,
                "inactive_threshold": INACTIVE_NS,
            }),
            Kind::FlowAcks => json!({ "direct": true, "ack_policy": "flow_control", "durable_name": name }),
            Kind::ExplicitAcks | Kind::Holder => {
                json!({ "ack_policy": "explicit", "ack_wait": ACK_WAIT_NS, "durable_name": name })
            }
        };
        (config["name"], config["metadata"]) = (json!(name), self.metadata.clone());
        // An origin beside the copy is of Leat, and may have been restored with a consumer that is further.
        let copied = match self.start(at) {
            Start::First => Some(0),
            Start::Seq(next) => Some(next - 1),
            Start::Time(_) => at.floor,
        };
        // Any origin is told when it has begun again: see `Copier::notice_end`.
        let is_taken_back = (at.last, at.floor) == (0, Some(0));
        if let Some(copied) = copied.filter(|_| self.origin.external.is_none() || is_taken_back) {
            config["metadata"][COPIED_METADATA] = json!(copied.to_string());
        }
        match kind {
            Kind::Sourcing => config["sourcing"] = json!(true),
            Kind::Ephemeral => config["mem_storage"] = json!(true),
            Kind::FlowAcks | Kind::ExplicitAcks | Kind::Holder => {}
        }
        if kind != Kind::Holder {
            config["deliver_subject"] = json!(deliver_subject);
            (config["flow_control"], config["idle_heartbeat"]) = (json!(true), json!(HEARTBEAT_NS));
        }
        config["deliver_policy"] = match start {
            Start::First => json!("all"),
            Start::Seq(seq) => {
                config["opt_start_seq"] = json!(seq);
                json!("by_start_sequence")
            }
            Start::Time(time) => {
                config["opt_start_time"] = json!(WireTime(Some(time)));
                json!("by_start_time")
            }
        };
        match &self.origin.filters()[..] {
            [] => {}
            [one] => config["filter_subject"] = json!(one),
            several => config["filter_subjects"] = json!(several),
        }
        let tail = self.create_tail(name, !matches!(kind, Kind::Sourcing | Kind::Ephemeral));
        self.request("CONSUMER.CREATE", &tail, json!({ "stream_name": self.origin.name, "config": config }).to_string())
    }

    /// Has a durable consumer begin again behind what is acknowledged.
    pub(super) fn reset(&self, name: &str) -> Request {
        self.request("CONSUMER.RESET", &format!(".{name}"), String::new())
    }

    pub(super) fn delete(&self, name: &str) -> Request {
        self.request("CONSUMER.DELETE", &format!(".{name}"), String::new())
    }

    /// A request that changes nothing, on the one subject that each origin has to offer. A server that does not know the
    /// ack policy in it calls it invalid JSON.
    pub(super) fn probe(&self) -> Request {
        if let Some(consumer) = &self.origin.consumer {
            return Request { body: r#"{"seq":"?"}"#.to_owned(), ..self.reset(&consumer.name) };
        }
        let body = r#"{"config":{"ack_policy":"flow_control"}}"#.to_owned();
        self.request("CONSUMER.CREATE", &self.create_tail(&self.sourcing_name(), false), body)
    }

    /// What follows the stream in the subject of a creation. A single filter is there for permissions to check.
    fn create_tail(&self, name: &str, is_durable: bool) -> String {
        match &self.origin.filters()[..] {
            [filter] => format!(".{name}.{filter}"),
            _ if is_durable => format!(".{name}"),
            _ => String::new(),
        }
    }

    fn request(&self, call: &str, tail: &str, body: String) -> Request {
        Request {
            subject: format!("{}.{call}.{}{tail}", self.origin.api(), self.origin.name),
            headers: String::new(),
            body,
        }
    }
}

impl Request {
    /// The same with a level of the API that the origin must have, and the identity that its stream is expected to have.
    /// An empty identity only asks for the present one.
    pub(super) fn expecting(self, level: Option<u32>, identity: &str) -> Self {
        let level = level.map(|level| format!("Nats-Required-Api-Level: {level}\r\n")).unwrap_or_default();
        Self { headers: format!("NATS/1.0\r\n{level}{IDENTITY_HEADER}: {identity}\r\n\r\n"), ..self }
    }
}

/// A subject for answers.
pub(super) fn inbox(random: &mut fastrand::Rng) -> String {
    format!("$JSC.R.{}", token(random))
}

fn token(random: &mut fastrand::Rng) -> String {
    std::iter::repeat_with(|| random.alphanumeric()).take(TOKEN_CHARS).collect()
}

fn letter(is_mirror: bool) -> char {
    if is_mirror { 'M' } else { 'S' }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(text: &str) -> StreamConfig {
        serde_json::from_str(text).unwrap()
    }

    fn owner(config: &StreamConfig) -> Owner<'_> {
        Owner { config, account: "$G", domain: Some("edge"), created: 1, shown_created: 1, salt: 0 }
    }

    /// The names are those that the last release of Leat and nats-server 2.15 have given.
    #[test]
    fn the_consumers_of_earlier_software_are_known() {
        let earlier = |text: &str, place: usize, is_repeated| {
            let config = config(text);
            owner(&config).earlier_consumers(config.origins().nth(place).unwrap(), is_repeated)
        };
        let mirror = r#"{"name":"mworkqueue","mirror":{"name":"mworkqueue","external":{"api":"$JS.hub.API"}}}"#;
        assert_eq!(earlier(mirror, 0, false)[0], "JS_COPY_M_7fe0c598");
        let filtered = r#"{"name":"sinterest",
            "sources":[{"name":"sinterest","filter_subject":"sinterest","external":{"api":"$JS.hub.API"}}]}"#;
        assert_eq!(earlier(filtered, 0, false)[0], "JS_COPY_S_973f2f57");
        assert_eq!(earlier(r#"{"name":"M","mirror":{"name":"A"}}"#, 0, false)[1], "JS_MIRROR_RpRmYwMx");
        let sources = r#"{"name":"S","sources":[{"name":"B"},{"name":"C","filter_subject":"C.a"}]}"#;
        assert_eq!(earlier(sources, 0, false)[1], "JS_SRC_HUVynEQY");
        assert_eq!(earlier(sources, 1, true)[1], "JS_SRC_kuy0GX4l");
    }

    #[test]
    fn streams_with_equal_configurations_have_consumers_of_their_own() {
        let config = config(r#"{"name":"S","sources":[{"name":"O"}]}"#);
        let name = |owner: Owner<'_>| Requests::new(&owner, &config.sources[0], 0).sourcing_name();
        let one = owner(&config);
        for other in [Owner { account: "B", ..one }, Owner { domain: None, ..one }, Owner { created: 2, ..one }] {
            assert_ne!(name(other), name(one));
        }
    }
}
