//! Subject mappings: what a published subject becomes before it is matched.
//!
//! A destination is a subject whose tokens may take from the source's wildcards: `$1` or `{{wildcard(1)}}`, and the
//! functions of [`TransformToken`]. A function is a whole token; inside a longer one it is ordinary text. Here mappings
//! are read and checked; nothing is mapped.

use std::collections::{HashMap, HashSet};

use crate::base::subject;
use crate::config::grammar::{Value, ValueNode};
use crate::config::keys::read;
use crate::config::keys::{Item, Key, KeyReader};
use crate::config::values::non_empty;

/// The mapping of one source subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mapping {
    /// A subject, wildcards allowed.
    pub(crate) source: String,
    /// Destinations. Weights sum up to 100 at most in each cluster.
    pub(crate) destinations: Vec<Destination>,
}

/// One destination of a mapping.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Destination {
    /// The subject.
    pub(crate) transform: Transform,
    /// Share of the messages in percent.
    pub(crate) weight: u8,
    /// The only cluster in which this applies.
    pub(crate) cluster: Option<String>,
}

/// Rule that makes a subject from the tokens of another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Transform {
    /// As written.
    pub(crate) text: String,
    /// One entry for each token.
    pub(crate) tokens: Vec<TransformToken>,
}

/// A token of a destination. Wildcards are counted from one; number 0 is the first token of the subject, as for the
/// reference server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TransformToken {
    /// Fixed text.
    Literal(String),
    /// The tokens that the source's `>` matched.
    Rest,
    /// `wildcard(n)`, `$n`, or in an import the next `*`: what a wildcard of the source matched.
    Wildcard(usize),
    /// `partition(buckets, wildcards…)`: a hash of the wildcards, or of the whole subject if there are none.
    Partition {
        /// Number of partitions.
        buckets: u32,
        /// Wildcards that are hashed.
        wildcards: Vec<usize>,
    },
    /// `random(buckets)`
    Random(u32),
    /// `split(n, separator)`: a token becomes several.
    Split(usize, String),
    /// Cuts a token into two or slices.
    SliceFunction(SliceFunction, usize, u32),
}

/// The functions that cut a token at a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SliceFunction {
    /// `splitFromLeft(n, position)`
    SplitFromLeft,
    /// `splitFromRight(n, position)`
    SplitFromRight,
    /// `sliceFromLeft(n, size)`
    SliceFromLeft,
    /// `sliceFromRight(n, size)`
    SliceFromRight,
    /// `left(n, length)`
    Left,
    /// `right(n, length)`
    Right,
}

const CUTS: &[(&str, SliceFunction)] = &[
    ("SplitFromLeft", SliceFunction::SplitFromLeft),
    ("SplitFromRight", SliceFunction::SplitFromRight),
    ("SliceFromLeft", SliceFunction::SliceFromLeft),
    ("SliceFromRight", SliceFunction::SliceFromRight),
    ("Left", SliceFunction::Left),
    ("Right", SliceFunction::Right),
];

/// Reads a `mappings` block.
pub(crate) fn mappings(item: &Item<'_>, reader: &mut KeyReader) -> Result<Vec<Mapping>, String> {
    let Value::Map(map) = &item.node.value else {
        return Err(format!("expected mappings to be a map, got {}", item.node.value.kind()));
    };
    let mut mappings = Vec::new();
    for (source, entry) in map.entries() {
        match mapping(source, &entry.node, reader) {
            Ok(mapping) => mappings.push(mapping),
            Err(what) => reader.error(&entry.key_at, what),
        }
    }
    Ok(mappings)
}

fn mapping(source: &str, node: &ValueNode, reader: &mut KeyReader) -> Result<Mapping, String> {
    read::subject(source)?;
    let destinations = match &node.value {
        Value::Text(text) => {
            let transform = transform(source, text, TransformPurpose::Mapping)
                .map_err(|what| format!("Error adding mapping for \"{source}\" to \"{text}\": {what}"))?;
            vec![Destination { transform, weight: 100, cluster: None }]
        }
        Value::Array(nodes) => reader.entries(nodes, |node, reader| destination(source, node, reader)),
        Value::Map(_) => reader.entries(std::slice::from_ref(node), |node, reader| destination(source, node, reader)),
        other => return Err(format!("Expected an entry for the mapping destination, got {}", other.kind())),
    };
    check_weights(source, &destinations)?;
    Ok(Mapping { source: source.to_owned(), destinations })
}

/// Refuses weights that sum up to more than all, in any cluster.
pub(crate) fn check_weights(source: &str, destinations: &[Destination]) -> Result<(), String> {
    let mut totals: HashMap<Option<&str>, usize> = HashMap::new();
    let mut subjects = HashSet::new();
    for destination in destinations {
        let subject = &destination.transform.text;
        if !subjects.insert(subject) {
            return Err(format!("Error adding mapping for \"{source}\": duplicate entry for \"{subject}\""));
        }
        let total = totals.entry(destination.cluster.as_deref()).or_default();
        *total += usize::from(destination.weight);
        if *total > 100 {
            return Err(format!("Error adding mapping for \"{source}\": total weight needs to be <= 100"));
        }
    }
    Ok(())
}

#[derive(Default)]
struct RawDestination {
    subject: String,
    weight: Option<u8>,
    cluster: Option<String>,
}

const DESTINATION: &[Key<RawDestination>] = &[
    Key::any_text(&["destination", "dest"], "\"to.$1\"", "The subject that messages get", |raw, text| {
        raw.subject = text.to_owned()
    }),
    Key::other(&["weight"], "integer or \"n%\"", "100%", "Share of the messages in percent", |raw, item, _| {
        raw.weight = Some(weight(item.node)?);
        Ok(())
    }),
    Key::any_text(&["cluster"], "C", "Only in this cluster", |raw, text| raw.cluster = non_empty(text)),
];

fn weight(node: &ValueNode) -> Result<u8, String> {
    let number = match &node.value {
        Value::Integer(number) => Some(*number),
        Value::Text(text) => text.strip_suffix('%').unwrap_or(text).trim().parse().ok(),
        _ => None,
    };
    let weight = number.and_then(|number| u8::try_from(number).ok()).filter(|weight| *weight <= 100);
    weight.ok_or_else(|| "Invalid weight for mapping destination, should be 0 to 100".to_owned())
}

/// Nothing if its keys had errors, which have been noted.
fn destination(source: &str, node: &ValueNode, reader: &mut KeyReader) -> Result<Option<Destination>, String> {
    let Value::Map(map) = &node.value else {
        return Err(format!("Expected an entry for the mapping destination, got {}", node.value.kind()));
    };
    let Some(RawDestination { subject, weight, cluster }) = reader.valid_block(map, DESTINATION) else {
        return Ok(None);
    };
    let weight = weight.ok_or_else(|| format!("Missing weight for mapping destination \"{subject}\""))?;
    let transform = transform(source, &subject, TransformPurpose::Mapping)
        .map_err(|what| format!("Error adding mapping for \"{source}\" to \"{subject}\": {what}"))?;
    Ok(Some(Destination { transform, weight, cluster }))
}

/// Purpose of a transform.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransformPurpose {
    /// Messages are mapped: wildcards of the source may stay unused.
    Mapping,
    /// Subjects are renamed on import and back: all wildcards of the source must be used, and nothing else.
    Import,
}

const INVALID: &str = "invalid mapping destination: ";
const INVALID_SUBJECT: &str = "invalid subject";

/// Reads the destination of a transform from `source`.
pub(crate) fn transform(source: &str, text: &str, purpose: TransformPurpose) -> Result<Transform, String> {
    let source_tokens: Vec<&str> = source.split('.').collect();
    let wildcards = source_tokens.iter().filter(|token| **token == "*").count();
    let source_rest = source_tokens.last() == Some(&">");
    let mut tokens = Vec::new();
    let mut used = vec![false; wildcards];
    let mut stars = 0;
    for token in text.split('.') {
        if tokens.last() == Some(&TransformToken::Rest) {
            return Err(INVALID_SUBJECT.to_owned());
        }
        let mut part = match token {
            ">" => TransformToken::Rest,
            "*" if purpose == TransformPurpose::Import => {
                stars += 1;
                TransformToken::Wildcard(stars)
            }
            "" | "*" => return Err(INVALID_SUBJECT.to_owned()),
            token => part(token)?,
        };
        let is_literal = wildcards == 0 && !source_rest;
        let taken = match &mut part {
            TransformToken::Partition { wildcards: hashed, .. } if is_literal => {
                // There is nothing to choose from.
                hashed.clear();
                Vec::new()
            }
            part => wildcards_of(part),
        };
        let first = if purpose == TransformPurpose::Import || is_literal { 1 } else { 0 };
        if let Some(index) = taken.iter().find(|index| !(first..=wildcards).contains(*index)) {
            return Err(format!("{INVALID}wildcard index out of range in {token}: [{index}]"));
        }
        if purpose == TransformPurpose::Import
            && !matches!(part, TransformToken::Literal(_) | TransformToken::Rest | TransformToken::Wildcard(_))
        {
            return Err(format!("{INVALID}imports know no function but wildcard, not {token}"));
        }
        for index in taken.into_iter().filter(|index| *index > 0) {
            used[index - 1] = true;
        }
        tokens.push(part);
    }
    if (tokens.last() == Some(&TransformToken::Rest)) != source_rest {
        return Err(INVALID_SUBJECT.to_owned());
    }
    if purpose == TransformPurpose::Import && used.contains(&false) {
        return Err(format!("{INVALID}not using all of the token wildcard(s) in {text}"));
    }
    Ok(Transform { text: text.to_owned(), tokens })
}

/// The name of something imported whose subject has no wildcards: nothing in it has a meaning, wildcards excepted.
pub(crate) fn plain_name(text: &str) -> Result<Transform, String> {
    if !subject::is_valid_subscription(text.as_bytes()) {
        return Err(INVALID_SUBJECT.to_owned());
    }
    let tokens = text.split('.').map(|token| TransformToken::Literal(token.to_owned())).collect();
    Ok(Transform { text: text.to_owned(), tokens })
}

/// A token that is not empty: a function in braces, `$n`, or text.
fn part(token: &str) -> Result<TransformToken, String> {
    if let Some(number) = token.strip_prefix('$')
        && let Some(index) = index(number)
    {
        return Ok(TransformToken::Wildcard(index));
    }
    let call = token.strip_prefix("{{").and_then(|rest| rest.strip_suffix("}}"));
    if let Some(call) = call.filter(|call| !call.is_empty()) {
        return function(call.trim(), token).map_err(|what| format!("{INVALID}{what}"));
    }
    if token.bytes().any(|byte| byte.is_ascii_whitespace()) {
        return Err(format!("{INVALID}blank in {token}"));
    }
    Ok(TransformToken::Literal(token.to_owned()))
}

/// The number of a wildcard. All below one are the same, see [`TransformToken`].
fn index(text: &str) -> Option<usize> {
    text.parse::<i64>().ok().map(|number| usize::try_from(number).unwrap_or(0))
}

fn function(call: &str, token: &str) -> Result<TransformToken, String> {
    let unknown = || format!("unknown function in {token}");
    let arguments = || format!("wrong arguments in {token}");
    let (name, list) = call.strip_suffix(')').and_then(|call| call.split_once('(')).ok_or_else(unknown)?;
    let name = name.trim();
    let list: Vec<&str> = list.split(',').map(str::trim_start).collect();
    let number = |text: &str| {
        let number = text.trim().parse::<i32>().ok();
        number.and_then(|number| u32::try_from(number).ok()).ok_or_else(arguments)
    };
    let index = |text: &str| index(text.trim()).ok_or_else(arguments);
    match (name, list.as_slice()) {
        (name, [wildcard]) if is_called(name, "Wildcard") => Ok(TransformToken::Wildcard(index(wildcard)?)),
        (name, [buckets, wildcards @ ..]) if is_called(name, "Partition") => Ok(TransformToken::Partition {
            buckets: number(buckets)?,
            wildcards: wildcards.iter().map(|wildcard| index(wildcard)).collect::<Result<_, _>>()?,
        }),
        (name, [buckets]) if is_called(name, "Random") => Ok(TransformToken::Random(number(buckets)?)),
        (name, [wildcard, separator])
            if is_called(name, "Split") && !separator.is_empty() && !separator.contains(' ') =>
        {
            Ok(TransformToken::Split(index(wildcard)?, (*separator).to_owned()))
        }
        (name, _) if ["Wildcard", "Partition", "Random", "Split"].iter().any(|known| is_called(name, known)) => {
            Err(arguments())
        }
        (name, given) => {
            let (_, cut) = CUTS.iter().find(|(known, _)| is_called(name, known)).ok_or_else(unknown)?;
            let [wildcard, position] = given else { return Err(arguments()) };
            Ok(TransformToken::SliceFunction(*cut, index(wildcard)?, number(position)?))
        }
    }
}

/// True if `name` is that of a function, whose words may begin in lower case too.
fn is_called(name: &str, function: &str) -> bool {
    let same = |(given, known): (char, char)| {
        given == known || known.is_ascii_uppercase() && given == known.to_ascii_lowercase()
    };
    name.len() == function.len() && name.chars().zip(function.chars()).all(same)
}

fn wildcards_of(part: &TransformToken) -> Vec<usize> {
    match part {
        TransformToken::Wildcard(index)
        | TransformToken::Split(index, _)
        | TransformToken::SliceFunction(_, index, _) => vec![*index],
        TransformToken::Partition { wildcards, .. } => wildcards.clone(),
        TransformToken::Literal(_) | TransformToken::Rest | TransformToken::Random(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Destinations are taken apart token by token.
    #[test]
    fn parts_of_destinations() {
        let parts = |source, text| transform(source, text, TransformPurpose::Mapping).unwrap().tokens;
        let literal = |text: &str| TransformToken::Literal(text.to_owned());
        assert_eq!(parts("a", "b.c"), [literal("b"), literal("c")]);
        assert_eq!(
            parts("a.*.*", "$2.x.{{ wildcard( 1 ) }}"),
            [TransformToken::Wildcard(2), literal("x"), TransformToken::Wildcard(1)]
        );
        assert_eq!(
            parts("a.*.>", "b.$0.$1.>"),
            [literal("b"), TransformToken::Wildcard(0), TransformToken::Wildcard(1), TransformToken::Rest]
        );
        let partition = |wildcards| TransformToken::Partition { buckets: 10, wildcards };
        assert_eq!(parts("a", "{{partition(10,1,2)}}"), [partition(vec![])]);
        let texts = ["x{{wildcard(1)}}", "{{}}", "{{split(1,", ")}}", "$x", "{{wildcard(1)"].map(literal);
        assert_eq!(parts("a.*", "x{{wildcard(1)}}.{{}}.{{split(1,.)}}.$x.{{wildcard(1)"), texts);
        assert_eq!(
            parts("a.*.*", "{{Partition(10, 1 ,2)}}.{{SplitfromLeft( 1 ,3)}}.{{split(2, -)}}.{{random(5)}}"),
            [
                partition(vec![1, 2]),
                TransformToken::SliceFunction(SliceFunction::SplitFromLeft, 1, 3),
                TransformToken::Split(2, "-".to_owned()),
                TransformToken::Random(5),
            ]
        );
    }

    #[test]
    fn refused_destinations() {
        let cases: &[(&str, &str, TransformPurpose, &str)] = &[
            ("a", "b..c", TransformPurpose::Mapping, "invalid subject"),
            ("a", "b.*", TransformPurpose::Mapping, "invalid subject"),
            ("a.>", "b", TransformPurpose::Mapping, "invalid subject"),
            ("a", "b.>", TransformPurpose::Mapping, "invalid subject"),
            (
                "a",
                "$1",
                TransformPurpose::Mapping,
                "invalid mapping destination: wildcard index out of range in $1: [1]",
            ),
            ("a.*", "b.*", TransformPurpose::Mapping, "invalid subject"),
            (
                "a",
                "$0",
                TransformPurpose::Mapping,
                "invalid mapping destination: wildcard index out of range in $0: [0]",
            ),
            (
                "a.*",
                "$0",
                TransformPurpose::Import,
                "invalid mapping destination: wildcard index out of range in $0: [0]",
            ),
            ("a.*", "b c", TransformPurpose::Mapping, "invalid mapping destination: blank in b c"),
            (
                "a.*",
                "{{WildCard(1)}}",
                TransformPurpose::Mapping,
                "invalid mapping destination: unknown function in {{WildCard(1)}}",
            ),
            (
                "a.*",
                "{{split(1,- )}}",
                TransformPurpose::Mapping,
                "invalid mapping destination: wrong arguments in {{split(1,- )}}",
            ),
            (
                "a.*",
                "{{nope(1)}}",
                TransformPurpose::Mapping,
                "invalid mapping destination: unknown function in {{nope(1)}}",
            ),
            (
                "a.*",
                "{{left(1)}}",
                TransformPurpose::Mapping,
                "invalid mapping destination: wrong arguments in {{left(1)}}",
            ),
            (
                "a.*",
                "{{random(x)}}",
                TransformPurpose::Mapping,
                "invalid mapping destination: wrong arguments in {{random(x)}}",
            ),
            (
                "a.*",
                "{{random(2)}}.$1",
                TransformPurpose::Import,
                "invalid mapping destination: imports know no function but wildcard, not {{random(2)}}",
            ),
            (
                "a.*",
                "b",
                TransformPurpose::Import,
                "invalid mapping destination: not using all of the token wildcard(s) in b",
            ),
        ];
        for (source, text, purpose, expected) in cases {
            assert_eq!(transform(source, text, *purpose).unwrap_err(), *expected, "{source} {text}");
        }
        assert!(transform("a.*", "b", TransformPurpose::Mapping).is_ok());
    }
}
