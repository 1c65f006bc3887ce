//! Permissions of a user: which subjects may be published to and subscribed to.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::subject::matches;
use crate::config::grammar::{Value, ValueNode};
use crate::config::keys::read;
use crate::config::keys::{Item, Key, KeyReader};

/// Permissions of a user. Without rules for a direction everything is allowed in it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Permissions {
    /// Subjects to publish to.
    pub(crate) publish: SubjectRules,
    /// Subjects to subscribe to.
    pub(crate) subscribe: SubjectRules,
    /// Permission to answer requests on their reply subjects.
    pub(crate) responses: Option<ResponsePermission>,
}

/// Subjects that are allowed and denied. A subject must match one that is allowed and none that is denied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SubjectRules {
    /// Everything if absent.
    pub(crate) allow: Option<Vec<SubjectRule>>,
    /// Exceptions.
    pub(crate) deny: Vec<SubjectRule>,
}

impl SubjectRules {
    pub(crate) fn allow_all(&self) -> bool {
        let is_all = |rule: &SubjectRule| rule.subject == ">" && rule.queue.is_none();
        self.deny.is_empty() && self.allow.as_ref().is_none_or(|allow| allow.iter().any(is_all))
    }

    /// Whether a message passes that is for no queue group. This goes through all rules, and is not for the data path.
    pub(crate) fn allows(&self, subject: &[u8]) -> bool {
        let fits = |rule: &SubjectRule| rule.queue.is_none() && matches(rule.subject.as_bytes(), subject);
        self.allow.as_ref().is_none_or(|allow| allow.iter().any(fits)) && !self.deny.iter().any(fits)
    }
}

/// One rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SubjectRule {
    /// A subject, wildcards allowed.
    pub(crate) subject: String,
    /// The queue groups the rule is about, wildcards allowed. Only in rules for subscriptions.
    pub(crate) queue: Option<String>,
}

/// Limits of publishing to a reply subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ResponsePermission {
    /// Messages for each request; unlimited if absent.
    pub(crate) messages: Option<u32>,
    /// Time after the request; unlimited if absent.
    pub(crate) expires: Option<Duration>,
}

impl Default for ResponsePermission {
    fn default() -> Self {
        Self { messages: Some(1), expires: Some(Duration::from_secs(120)) }
    }
}

const KEYS: &[Key<Permissions>] = &[
    Key::other(
        &["publish", "pub", "import"],
        "subject, array of subjects, or { allow, deny }",
        "\">\"",
        "Subjects to publish to",
        |permissions, item, reader| {
            permissions.publish = rules(item, Direction::Publish, reader)?;
            Ok(())
        },
    ),
    Key::other(
        &["subscribe", "sub", "export"],
        "subject, array of subjects, or { allow, deny }",
        "\">\"",
        "Subjects to subscribe to; \"subject queue\" limits the queue group",
        |permissions, item, reader| {
            permissions.subscribe = rules(item, Direction::Subscribe, reader)?;
            Ok(())
        },
    ),
    Key::other(
        &["allow_responses", "publish_allow_responses"],
        "boolean or { max, expires }",
        "true",
        "Allow answers to requests",
        |permissions, item, reader| {
            permissions.responses = responses(item, reader)?;
            Ok(())
        },
    ),
];

/// Reads permissions.
pub(crate) fn permissions(item: &Item<'_>, reader: &mut KeyReader) -> Result<Permissions, String> {
    let Value::Map(map) = &item.node.value else {
        return Err(format!("Expected permissions to be a map, got {}", item.node.value.kind()));
    };
    Ok(reader.block(map, KEYS))
}

/// Direction of messages that a rule is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Publish,
    Subscribe,
}

fn rules(item: &Item<'_>, direction: Direction, reader: &mut KeyReader) -> Result<SubjectRules, String> {
    let mut rules = SubjectRules::default();
    let Value::Map(map) = &item.node.value else {
        rules.allow = some(list(item.node, direction)?);
        return Ok(rules);
    };
    for (key, entry) in map.entries() {
        let list = list(&entry.node, direction);
        match (key.to_ascii_lowercase().as_str(), list) {
            ("allow", Ok(list)) => rules.allow = some(list),
            ("deny", Ok(list)) => rules.deny = list,
            ("allow" | "deny", Err(what)) => reader.error(&entry.key_at, what),
            _ if entry.is_variable => {}
            _ => {
                let what = format!(
                    "unknown field \"{}\" in subject permissions, only 'allow' or 'deny' are permitted",
                    key.escape_debug()
                );
                reader.error(&entry.key_at, what);
            }
        }
    }
    Ok(rules)
}

/// An empty list of what is allowed restricts nothing, as in the reference server.
fn some(list: Vec<SubjectRule>) -> Option<Vec<SubjectRule>> {
    Some(list).filter(|list| !list.is_empty())
}

fn list(node: &ValueNode, direction: Direction) -> Result<Vec<SubjectRule>, String> {
    let texts = match &node.value {
        Value::Text(_) | Value::Array(_) => read::texts(node)?,
        other => return Err(format!("Expected subject permissions to be a subject or an array, got {}", other.kind())),
    };
    texts.iter().map(|text| rule(text, direction)).collect()
}

/// Reads a rule: a subject, and for subscriptions perhaps a queue group.
pub(crate) fn rule(text: &str, direction: Direction) -> Result<SubjectRule, String> {
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    let (subject, queue) = match (words.as_slice(), direction) {
        ([subject, queue], Direction::Subscribe) => (*subject, Some(*queue)),
        _ => (text, None),
    };
    let subject = read::subject(subject)?;
    let queue = queue
        .map(|queue| {
            read::subject(queue).map_err(|_| format!("queue \"{}\" is not a valid queue", queue.escape_debug()))
        })
        .transpose()?;
    Ok(SubjectRule { subject, queue })
}

const RESPONSES: &[Key<ResponsePermission>] = &[
    Key::integer(
        &["max", "max_msgs", "max_messages", "max_responses"],
        "1",
        "Messages for each request; negative means unlimited",
        |responses, number| {
            responses.messages = match number {
                ..0 => None,
                0 => ResponsePermission::default().messages,
                number => Some(u32::try_from(number).unwrap_or(u32::MAX)),
            };
            Ok(())
        },
    ),
    Key::text(
        &["expires", "expiration", "ttl"],
        "\"2m\"",
        "Time for an answer; negative means unlimited",
        |responses, text| {
            responses.expires = match text.strip_prefix('-') {
                Some(text) => read::duration_text(text).map(|_| None)?,
                None => Some(read::duration_text(text)?),
            };
            if responses.expires == Some(Duration::ZERO) {
                responses.expires = ResponsePermission::default().expires;
            }
            Ok(())
        },
    ),
];

fn responses(item: &Item<'_>, reader: &mut KeyReader) -> Result<Option<ResponsePermission>, String> {
    match &item.node.value {
        Value::Boolean(on) => Ok(on.then(ResponsePermission::default)),
        Value::Map(map) => Ok(Some(reader.block(map, RESPONSES))),
        other => Err(format!("expected a boolean or a map for response permissions, got {}", other.kind())),
    }
}
