//! The settings of work queues and of tiering, and `leat { policies }`, which gives them to streams and consumers by name.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::DEFAULT_ACCOUNT;
use super::access::accounts::Access;
use super::grammar::Value;
use super::jetstream::is_valid_name;
use super::keys::{Item, Key, KeyReader};

/// Most tokens of one key, and bytes in the name of a header or a stream.
const TOKENS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 255;

/// What the key of a message is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OrderBy {
    Subject,
    /// Counted from one, ascending.
    Tokens(Vec<u8>),
    Header(String),
}

impl FromStr for OrderBy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_of_name = |byte: u8| byte.is_ascii_graphic() && byte != b':';
        match text.split_once(':').map(|(kind, rest)| (kind.trim(), rest.trim())) {
            None if text.trim() == "subject" => Ok(Self::Subject),
            Some(("token", list)) => {
                let positions = list.split(',').map(|it| it.trim().parse().ok().filter(|position| *position > 0));
                let positions = positions.collect::<Option<Vec<u8>>>();
                let positions = positions.filter(|it| it.len() <= TOKENS_MAX && it.is_sorted_by(|a, b| a < b));
                let rule = || format!("expected up to {TOKENS_MAX} ascending numbers from 1 to 255 after `token:`");
                positions.map(Self::Tokens).ok_or_else(rule)
            }
            Some(("header", name)) if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_of_name) => {
                Ok(Self::Header(name.to_owned()))
            }
            _ => Err("expected `subject`, `token:2,3` or `header:Name`".to_owned()),
        }
    }
}

impl fmt::Display for OrderBy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Subject => formatter.write_str("subject"),
            Self::Tokens(list) => {
                write!(formatter, "token:{}", Vec::from_iter(list.iter().map(u8::to_string)).join(","))
            }
            Self::Header(name) => write!(formatter, "header:{name}"),
        }
    }
}

/// Why a message is a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// It has been delivered as often as it may.
    MaxDeliver,
    /// A worker has terminated it.
    Term,
}

impl Cause {
    pub(crate) const ALL: [Self; 2] = [Self::MaxDeliver, Self::Term];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::MaxDeliver => "max_deliver",
            Self::Term => "term",
        }
    }
}

/// A set of them. The default is empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Causes([bool; 2]);

impl Causes {
    pub(crate) const ALL: Self = Self([true; 2]);

    pub(crate) fn contains(self, cause: Cause) -> bool {
        self.0[cause as usize]
    }
}

impl FromStr for Causes {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut causes = Self::default();
        for name in text.split(',') {
            let cause = Cause::ALL.into_iter().find(|cause| cause.name() == name.trim());
            causes.0[cause.ok_or("expected `max_deliver`, `term` or `max_deliver,term`")? as usize] = true;
        }
        Ok(causes)
    }
}

impl fmt::Display for Causes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = Cause::ALL.into_iter().filter(|cause| self.contains(*cause)).map(Cause::name);
        formatter.write_str(&Vec::from_iter(names).join(","))
    }
}

/// The name of a stream that is to get dead letters.
pub(crate) fn target_name(text: &str) -> Result<String, String> {
    let name = Some(text.trim()).filter(|name| is_valid_name(name) && name.len() <= NAME_BYTES_MAX);
    name.map(str::to_owned).ok_or_else(|| "expected the name of a stream".to_owned())
}

/// What is set for a consumer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct QueueSettings {
    pub(crate) order_by: Option<OrderBy>,
    pub(crate) dead_letter: Option<String>,
    pub(crate) dead_letter_on: Option<Causes>,
}

impl QueueSettings {
    /// Takes from `other` what is not set.
    pub(crate) fn or(self, other: &Self) -> Self {
        Self {
            order_by: self.order_by.or_else(|| other.order_by.clone()),
            dead_letter: self.dead_letter.or_else(|| other.dead_letter.clone()),
            dead_letter_on: self.dead_letter_on.or(other.dead_letter_on),
        }
    }

    /// Which messages become dead letters.
    pub(crate) fn causes(&self) -> Causes {
        self.dead_letter.as_ref().map_or(Causes::default(), |_| self.dead_letter_on.unwrap_or(Causes::ALL))
    }
}

/// What a stream keeps on its replicas. Messages move to the archive when either is exceeded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Keep {
    pub(crate) age_ns: Option<i64>,
    pub(crate) bytes: Option<u64>,
}

impl Keep {
    /// Takes from `other` what is not set.
    fn or(self, other: &Policy) -> Self {
        Self { age_ns: self.age_ns.or(other.keep.age_ns), bytes: self.bytes.or(other.keep.bytes) }
    }

    pub(crate) fn is_all(self) -> bool {
        self == Self::default()
    }
}

/// In the order of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policies(Vec<Policy>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Policy {
    account: Pattern,
    stream: Pattern,
    consumer: Pattern,
    channel: Pattern,
    keep: Keep,
    of_consumers: QueueSettings,
    dead_letters: Option<bool>,
}

/// A name, or its beginning and `*`. `None` matches all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Pattern(Option<String>);

impl Pattern {
    fn set(&mut self, text: &str) -> Result<(), String> {
        if text.is_empty() || text.strip_suffix('*').unwrap_or(text).contains(['*', '>']) {
            return Err(format!("expected a name, or its beginning and `*`, got {text:?}"));
        }
        self.0 = Some(text.to_owned());
        Ok(())
    }

    fn matches(&self, name: &str) -> bool {
        self.0.as_deref().is_none_or(|it| it.strip_suffix('*').map_or(it == name, |start| name.starts_with(start)))
    }
}

const KEYS: &[Key<Policy>] = &[
    Key::<Policy>::text(&["account"], "*", "Name or public key", |policy, text| policy.account.set(text)),
    Key::<Policy>::text(&["stream"], "*", "Name", |policy, text| policy.stream.set(text)),
    Key::<Policy>::text(&["consumer"], "*", "Name", |policy, text| policy.consumer.set(text)),
    Key::<Policy>::text(&["channel"], "", "Name, in place of those three", |policy, text| policy.channel.set(text)),
    Key::<Policy>::duration(&["local_age"], "", "Older messages move to the archive", |policy, age| {
        policy.keep.age_ns = Some(age.as_nanos().try_into().unwrap_or(i64::MAX))
    }),
    Key::<Policy>::integer(&["local_bytes"], "", "The oldest messages beyond this size do", |policy, bytes| {
        super::keys::read::count(bytes).map(|bytes| policy.keep.bytes = Some(bytes as u64))
    }),
    Key::<Policy>::text(&["order_by"], "", "The key of a message", |policy, text| {
        text.parse().map(|order_by| policy.of_consumers.order_by = Some(order_by))
    }),
    Key::<Policy>::text(&["dead_letter"], "", "The stream for dead letters", |policy, text| {
        target_name(text).map(|name| policy.of_consumers.dead_letter = Some(name))
    }),
    Key::<Policy>::text(&["dead_letter_on"], "", "Which messages go there", |policy, text| {
        text.parse().map(|causes| policy.of_consumers.dead_letter_on = Some(causes))
    }),
    Key::<Policy>::boolean(&["dead_letters"], "false", "The stream takes dead letters", |policy, takes| {
        policy.dead_letters = Some(takes)
    }),
];

impl Policy {
    fn contradiction(&self) -> Option<&'static str> {
        let QueueSettings { dead_letter, dead_letter_on, .. } = &self.of_consumers;
        let is_of_queues = self.dead_letters.is_some() || self.of_consumers != QueueSettings::default();
        if self.channel.0.is_some() && (is_of_queues || [&self.account, &self.stream].iter().any(|it| it.0.is_some())) {
            Some("a policy for channels has only local_age and local_bytes")
        } else if !self.keep.is_all() && self.consumer.0.is_some() {
            Some("local_age and local_bytes are settings of streams, and the policy names a consumer")
        } else if self.dead_letters.is_some() && self.consumer.0.is_some() {
            Some("dead_letters is a setting of streams, and the policy names a consumer")
        } else if dead_letter.is_some() && *dead_letter == self.stream.0 {
            Some("dead_letter names the policy's own stream")
        } else if dead_letter_on.is_some() && dead_letter.is_none() {
            Some("dead_letter_on needs dead_letter")
        } else {
            let is_empty = !is_of_queues && self.keep.is_all();
            is_empty.then_some("a policy needs order_by, dead_letter, dead_letters, local_age or local_bytes")
        }
    }
}

impl Policies {
    pub(super) fn read(item: &Item<'_>, reader: &mut KeyReader) -> Result<Self, String> {
        let wrong = |value: &Value| format!("expected policies as an array of maps, got {}", value.kind());
        let Value::Array(nodes) = &item.node.value else { return Err(wrong(&item.node.value)) };
        let mut policies = Vec::new();
        for node in nodes.iter() {
            let Value::Map(map) = &node.value else { return Err(wrong(&node.value)) };
            let Some(policy) = reader.valid_block(map, KEYS) else { continue };
            match policy.contradiction() {
                Some(text) => return Err(format!("policy {}: {text}", policies.len() + 1)),
                None => policies.push(policy),
            }
        }
        Ok(Self(policies))
    }

    fn matching<'a>(&'a self, account: &'a str, stream: &'a str) -> impl Iterator<Item = &'a Policy> {
        self.0.iter().filter(move |policy| policy.account.matches(account) && policy.stream.matches(stream))
    }

    pub(crate) fn of_consumer(&self, account: &str, stream: &str, consumer: &str) -> QueueSettings {
        let matching = self.matching(account, stream).filter(|policy| policy.consumer.matches(consumer));
        matching.fold(QueueSettings::default(), |settings, policy| settings.or(&policy.of_consumers))
    }

    pub(crate) fn takes_dead_letters(&self, account: &str, stream: &str) -> bool {
        self.matching(account, stream).find_map(|policy| policy.dead_letters).unwrap_or(false)
    }

    pub(crate) fn keep_of_stream(&self, account: &str, stream: &str) -> Keep {
        self.matching(account, stream).filter(|policy| policy.channel.0.is_none()).fold(Keep::default(), Keep::or)
    }

    pub(crate) fn keep_of_channel(&self, channel: &str) -> Keep {
        self.0
            .iter()
            .filter(|policy| policy.channel.0.is_some() && policy.channel.matches(channel))
            .fold(Keep::default(), Keep::or)
    }

    /// Whether any moves messages to the archive.
    pub(super) fn has_tiering(&self) -> bool {
        self.0.iter().any(|policy| !policy.keep.is_all())
    }

    /// Warnings about policies for nobody.
    pub(super) fn advice(&self, access: &Access) -> impl Iterator<Item = String> {
        let is_known = |name: &str| match access.operators.are_asked() {
            true => nkeys::from_public_key(name).is_ok(),
            false => name == DEFAULT_ACCOUNT || access.accounts.iter().any(|account| *account.name == *name),
        };
        let named = self.0.iter().filter_map(|policy| policy.account.0.as_deref());
        let unknown = named.filter(move |account| !account.ends_with('*') && !is_known(account));
        unknown.map(|account| format!("The policy for account {account:?} has no effect: there is no such name or key"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_read_as_people_type_them() {
        for (text, shown) in [(" subject", "subject"), ("token: 2, 4", "token:2,4"), ("header: Id ", "header:Id")] {
            assert_eq!(text.parse::<OrderBy>().unwrap().to_string(), shown);
        }
        for text in ["", "Subject", "token:", "token:0", "token:2,2", "token:3,2", "token:256", "header:", "header:a b"]
        {
            assert!(text.parse::<OrderBy>().is_err(), "{text}");
        }
        assert_eq!("term, max_deliver".parse(), Ok(Causes::ALL));
        assert!("".parse::<Causes>().is_err() && "term,nak".parse::<Causes>().is_err());
        assert!(target_name("a.b").is_err() && target_name(" ").is_err());
    }
}
