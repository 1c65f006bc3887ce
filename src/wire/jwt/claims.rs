//! What tokens claim, in the words of their documents. Members that are not known are passed over.

use std::collections::{BTreeMap, HashMap};

use nkeys::KeyPairType;
use serde::{Deserialize, Deserializer};

use super::Claims;

/// Whom an operator signs with, and what it expects of servers.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct Operator {
    /// Public operator keys that may sign accounts as well.
    pub(crate) signing_keys: Vec<String>,
    /// Where accounts may be fetched.
    pub(crate) account_server_url: String,
    /// Public key of the system account.
    pub(crate) system_account: String,
    /// The oldest server that may serve the operator's accounts, as `major.minor.update`.
    pub(crate) assert_server_version: String,
    /// No account is signed with the operator's own key, and no user with its account's own key.
    pub(crate) strict_signing_key_usage: bool,
}

/// What an account has and allows.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct Account {
    /// What it takes from other accounts.
    pub(crate) imports: Vec<Import>,
    /// What it offers to other accounts.
    pub(crate) exports: Vec<Export>,
    /// Limits that the operator has set.
    pub(crate) limits: AccountLimits,
    /// Keys that may sign users beside the account's own.
    pub(crate) signing_keys: Vec<SigningKey>,
    /// By public user key or `*`: what was issued until then does not count, seconds since 1970.
    pub(crate) revocations: HashMap<String, i64>,
    /// Permissions of users that have none of their own.
    pub(crate) default_permissions: Permissions,
    /// Subject mappings.
    pub(crate) mappings: BTreeMap<String, Vec<Destination>>,
    /// Tracing of messages with `traceparent`.
    pub(crate) trace: Option<Trace>,
    /// Delegation of logins to a service.
    pub(crate) authorization: Authorization,
    /// The account in which nats-server replicates its streams: `system` or `owner`.
    pub(crate) cluster_traffic: String,
}

/// Limits of an account: negative means none, and what is absent is zero.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct AccountLimits {
    /// Subscriptions of one connection.
    pub(crate) subs: i64,
    /// Bytes of one message.
    pub(crate) payload: i64,
    /// Bytes altogether. Servers do not count them.
    pub(crate) data: i64,
    /// Client connections.
    pub(crate) conn: i64,
    /// Leafnode connections.
    pub(crate) leaf: i64,
    /// Imports.
    pub(crate) imports: i64,
    /// Exports.
    pub(crate) exports: i64,
    /// Exports may have wildcards. Counts only where the number of exports is limited.
    pub(crate) wildcards: bool,
    /// Users have to sign the nonce.
    pub(crate) disallow_bearer: bool,
    /// What it may store.
    #[serde(flatten)]
    pub(crate) storage: StorageLimits,
    /// The same by the number of replicas, such as `R1`; if there is any of these, `storage` does not count.
    pub(crate) tiered_limits: BTreeMap<String, StorageLimits>,
}

/// What an account may store: negative means no limit, and what is absent is zero.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct StorageLimits {
    /// Bytes in memory.
    pub(crate) mem_storage: i64,
    /// Bytes on disk.
    pub(crate) disk_storage: i64,
    /// Streams; zero is no limit.
    pub(crate) streams: i64,
    /// Consumers of each stream; zero is no limit.
    pub(crate) consumer: i64,
    /// Unacknowledged messages of a consumer; zero is no limit.
    pub(crate) max_ack_pending: i64,
    /// Bytes of a stream in memory; zero is no limit.
    pub(crate) mem_max_stream_bytes: i64,
    /// Bytes of a stream on disk; zero is no limit.
    pub(crate) disk_max_stream_bytes: i64,
    /// Streams must have a size limit.
    pub(crate) max_bytes_required: bool,
}

/// A key that may sign an account's users.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(untagged)]
pub(crate) enum SigningKey {
    /// Its users have what their own tokens say.
    Plain(String),
    /// Its users have what the template says.
    Scoped {
        /// `user_scope`
        kind: String,
        /// The key.
        key: String,
        /// What all its users may do.
        #[serde(default = "unlimited", deserialize_with = "template")]
        template: Box<UserRules>,
    },
}

/// Delegation of logins to a service.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct Authorization {
    /// Users that log in without the service. If there are none, there is no service.
    pub(crate) auth_users: Vec<String>,
    /// Other accounts that the service may put users into, or `*`.
    pub(crate) allowed_accounts: Vec<String>,
    /// Public curve key for which requests are sealed.
    pub(crate) xkey: String,
}

/// What that service answers.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct AuthorizationResponse {
    /// The user that the client is to be.
    pub(crate) jwt: String,
    /// Why it is refused.
    pub(crate) error: String,
}

/// An operator wants accounts to be deleted.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(crate) struct Deletion {
    /// An array of their public keys, in a request that is well-formed.
    #[serde(default)]
    pub(crate) accounts: serde_json::Value,
}

/// Whether an import or export is of messages or of answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Shared {
    /// Messages.
    Stream,
    /// Answers to requests.
    Service,
}

/// Something an account offers.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(crate) struct Export {
    /// Subject, wildcards allowed.
    pub(crate) subject: String,
    /// What is offered.
    #[serde(rename = "type")]
    pub(crate) shared: Shared,
    /// Importers need an activation.
    #[serde(default)]
    pub(crate) token_req: bool,
    /// Activations that were taken back, by public account key or `*`, seconds since 1970.
    #[serde(default)]
    pub(crate) revocations: HashMap<String, i64>,
    /// `Singleton`, `Stream` or `Chunked`.
    #[serde(default)]
    pub(crate) response_type: String,
    /// How long answers are waited for, nanoseconds.
    #[serde(default)]
    pub(crate) response_threshold: i64,
    /// Position of the subject's token that must be the importing account's key, counted from one.
    #[serde(default)]
    pub(crate) account_token_position: u32,
    /// Measurement of a service.
    #[serde(default)]
    pub(crate) service_latency: Option<Latency>,
    /// Traces of requests go on in this account.
    #[serde(default)]
    pub(crate) allow_trace: bool,
}

/// Measurement of a service.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct Latency {
    /// Share of the requests in percent; zero or `"headers"` for those that their headers mark as sampled.
    pub(crate) sampling: serde_json::Value,
    /// Subject of the results.
    pub(crate) results: String,
}

/// Tracing of messages with `traceparent`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct Trace {
    /// Subject of the events.
    pub(crate) dest: String,
    /// Share of the messages in percent; all if zero.
    pub(crate) sampling: i64,
}

/// Something an account takes from another one.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(crate) struct Import {
    /// Of a stream the subject there. Of a service too, unless `to` has that.
    pub(crate) subject: String,
    /// Public key of the other account.
    pub(crate) account: String,
    /// What is taken.
    #[serde(rename = "type")]
    pub(crate) shared: Shared,
    /// Activation: a token of the other account.
    #[serde(default)]
    pub(crate) token: String,
    /// The older way to rename: of a stream what stands before the subject here, of a service the subject there.
    #[serde(default)]
    pub(crate) to: String,
    /// The subject here.
    #[serde(default)]
    pub(crate) local_subject: String,
    /// The service may see who asks.
    #[serde(default)]
    pub(crate) share: bool,
    /// Traces of messages go on in this account.
    #[serde(default)]
    pub(crate) allow_trace: bool,
}

/// One destination of a mapping.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(crate) struct Destination {
    /// The subject.
    pub(crate) subject: String,
    /// Share of the messages in percent; all if zero.
    #[serde(default)]
    pub(crate) weight: u8,
    /// The only cluster in which this applies.
    #[serde(default)]
    pub(crate) cluster: String,
}

/// Subjects that are allowed and denied.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct Subjects {
    /// Everything if empty.
    pub(crate) allow: Vec<String>,
    /// Exceptions.
    pub(crate) deny: Vec<String>,
}

/// How long and how often a reply subject may be published to.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct Responses {
    /// Messages; negative means unlimited, zero the default.
    pub(crate) max: i64,
    /// Nanoseconds; negative means unlimited, zero the default.
    pub(crate) ttl: i64,
}

/// Subjects of a user.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct Permissions {
    /// To publish to.
    #[serde(rename = "pub")]
    pub(crate) publish: Subjects,
    /// To subscribe to; `subject queue` limits the queue group.
    #[serde(rename = "sub")]
    pub(crate) subscribe: Subjects,
    /// Permission to answer requests.
    pub(crate) resp: Option<Responses>,
}

/// A part of each day.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(crate) struct TimeRange {
    /// `hh:mm:ss`
    pub(crate) start: String,
    /// `hh:mm:ss`, on the next day if it is not after the start.
    pub(crate) end: String,
}

/// Permissions and limits of a user, in its own token or the template of a signing key.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct UserRules {
    /// Subjects.
    #[serde(flatten)]
    pub(crate) permissions: Permissions,
    /// Networks, in CIDR notation, to come from; all if empty.
    #[serde(deserialize_with = "networks")]
    pub(crate) src: Vec<String>,
    /// When to be connected; always if empty.
    pub(crate) times: Vec<TimeRange>,
    /// Time zone of `times`, by its IANA name; that of the server if empty.
    pub(crate) times_location: String,
    /// Subscriptions; negative means no limit.
    pub(crate) subs: i64,
    /// Bytes of one message; negative means no limit.
    pub(crate) payload: i64,
    /// Bytes altogether. Servers do not count them.
    pub(crate) data: i64,
    /// The token alone lets in: the nonce need not be signed.
    pub(crate) bearer_token: bool,
    /// Only through a trusted proxy.
    pub(crate) proxy_required: bool,
    /// Kinds of connections; all if empty.
    pub(crate) allowed_connection_types: Vec<String>,
}

/// What a user may do.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct User {
    /// Permissions and limits.
    #[serde(flatten)]
    pub(crate) rules: UserRules,
    /// The account, where one of its signing keys has signed.
    pub(crate) issuer_account: String,
}

/// An account lets another one import something private.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(crate) struct Activation {
    /// The subject, wildcards allowed.
    pub(crate) subject: String,
    /// What may be imported.
    pub(crate) kind: Shared,
    /// The exporting account, where one of its signing keys has signed.
    #[serde(default)]
    pub(crate) issuer_account: String,
}

impl Claims for Operator {
    const KIND: &'static str = "operator";
    const SUBJECT: KeyPairType = KeyPairType::Operator;
    const ISSUERS: &'static [KeyPairType] = &[KeyPairType::Operator];
}

impl Claims for Account {
    const KIND: &'static str = "account";
    const SUBJECT: KeyPairType = KeyPairType::Account;
    /// An account that has signed itself is well-formed, though nobody trusts it.
    const ISSUERS: &'static [KeyPairType] = &[KeyPairType::Operator, KeyPairType::Account];
}

impl Claims for User {
    const KIND: &'static str = "user";
    const SUBJECT: KeyPairType = KeyPairType::User;
    const ISSUERS: &'static [KeyPairType] = &[KeyPairType::Account];
}

impl Claims for Activation {
    const KIND: &'static str = "activation";
    const SUBJECT: KeyPairType = KeyPairType::Account;
    const ISSUERS: &'static [KeyPairType] = &[KeyPairType::Account];
}

impl Claims for AuthorizationResponse {
    const KIND: &'static str = "authorization_response";
    const SUBJECT: KeyPairType = KeyPairType::User;
    const ISSUERS: &'static [KeyPairType] = &[KeyPairType::Account];
}

impl Claims for Deletion {
    const KIND: &'static str = "";
    const SUBJECT: KeyPairType = KeyPairType::Operator;
    const ISSUERS: &'static [KeyPairType] = &[KeyPairType::Operator];
}

/// A list, or one text with commas, as older issuers write it.
fn networks<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Networks {
        List(Vec<String>),
        Text(String),
    }
    Ok(match Networks::deserialize(deserializer)? {
        Networks::List(list) => list,
        Networks::Text(text) => {
            text.split(',').map(str::trim).filter(|one| !one.is_empty()).map(str::to_owned).collect()
        }
    })
}

fn unlimited() -> Box<UserRules> {
    Box::new(UserRules { subs: -1, payload: -1, data: -1, ..UserRules::default() })
}

/// A limit that a template leaves out is none, unlike one that a user's token leaves out.
fn template<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<UserRules>, D::Error> {
    let mut members = Option::<serde_json::Map<_, _>>::deserialize(deserializer)?.unwrap_or_default();
    for limit in ["subs", "payload", "data"] {
        members.entry(limit).or_insert((-1).into());
    }
    serde_json::from_value(members.into()).map_err(serde::de::Error::custom)
}
