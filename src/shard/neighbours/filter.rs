//! Which subjects may pass between two servers, in one direction.

use crate::base::subject::{PatternMap, is_subset, matches, overlaps};
use crate::config::access::permissions::{SubjectRule, SubjectRules};
use crate::wire::mqtt::originals_pass;

/// Several sets of rules, all of which have to allow a subject.
#[derive(Debug)]
pub(crate) struct Filter {
    allow: Vec<PatternMap<SubjectRule>>,
    deny: PatternMap<SubjectRule>,
    /// All subjects pass that do not begin with `$`: most leafnode connections hold back only JetStream's.
    lets_ordinary: bool,
}

impl Filter {
    pub(crate) fn new(sets: &[SubjectRules]) -> Self {
        Self {
            allow: sets.iter().filter_map(|rules| rules.allow.as_ref()).map(by_subject).collect(),
            deny: by_subject(sets.iter().flat_map(|rules| &rules.deny)),
            lets_ordinary: sets
                .iter()
                .all(|rules| rules.allow.is_none() && rules.deny.iter().all(|rule| rule.subject.starts_with('$'))),
        }
    }

    /// Whether a message passes, for a queue group or for those without one.
    #[inline]
    pub(crate) fn lets_message(&self, subject: &[u8], queue: Option<&[u8]>) -> bool {
        let passes = |name: &[u8]| {
            let has = |rules: &PatternMap<SubjectRule>| rules.matching(name).iter().any(|rule| is_about(rule, queue));
            self.allow.iter().all(has) && !has(&self.deny)
        };
        self.lets_ordinary && !subject.starts_with(b"$") || passes(subject) && originals_pass(subject, passes)
    }

    /// Whether all messages are known to pass whose subjects begin with these tokens.
    pub(crate) fn lets_all_under(&self, stem: &[u8]) -> bool {
        // Rules apply to what follows the prefix of a gateway.
        self.lets_ordinary && (!matches!(stem, [b'$', ..] | [b'_', b'G', ..]) || self.patterns().next().is_none())
    }

    /// Whether interest in a pattern passes. It has to be within what is allowed, unless it `may_be_wider`.
    pub(crate) fn lets_interest(&self, pattern: &[u8], queue: Option<&[u8]>, may_be_wider: bool) -> bool {
        let has = |rules: &PatternMap<SubjectRule>, fits: fn(&[u8], &[u8]) -> bool| {
            rules.values().any(|rule| fits(pattern, rule.subject.as_bytes()) && is_about(rule, queue))
        };
        let fits = if may_be_wider { overlaps } else { is_subset };
        self.allow.iter().all(|rules| has(rules, fits)) && !has(&self.deny, is_subset)
    }

    /// The subjects of all rules.
    pub(crate) fn patterns(&self) -> impl Iterator<Item = &[u8]> {
        self.allow.iter().chain([&self.deny]).flat_map(PatternMap::values).map(|rule| rule.subject.as_bytes())
    }
}

fn by_subject<'a>(rules: impl IntoIterator<Item = &'a SubjectRule>) -> PatternMap<SubjectRule> {
    let mut map = PatternMap::default();
    // Rules may come from another server. One that is no pattern matches nothing.
    for rule in rules.into_iter().filter(|rule| crate::base::subject::is_valid_subscription(rule.subject.as_bytes())) {
        map.push(rule.subject.as_bytes(), rule.clone());
    }
    map
}

fn is_about(rule: &SubjectRule, queue: Option<&[u8]>) -> bool {
    rule.queue.as_ref().is_none_or(|groups| queue.is_some_and(|queue| matches(groups.as_bytes(), queue)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(texts: &[&str]) -> Vec<SubjectRule> {
        let rule = |text: &&str| match text.split_once(' ') {
            Some((subject, queue)) => SubjectRule { subject: subject.to_owned(), queue: Some(queue.to_owned()) },
            None => SubjectRule { subject: (*text).to_owned(), queue: None },
        };
        texts.iter().map(rule).collect()
    }

    #[test]
    fn all_sets_have_to_allow() {
        let filter = Filter::new(&[
            SubjectRules { allow: Some(rules(&["a.>", "b", "jobs w.*"])), deny: rules(&["a.secret.>"]) },
            SubjectRules { allow: None, deny: rules(&["b"]) },
        ]);
        assert!(filter.lets_message(b"a.x", None) && filter.lets_message(b"jobs", Some(b"w.1")));
        for subject in ["a.secret.x", "b", "c", "jobs"] {
            assert!(!filter.lets_message(subject.as_bytes(), None), "{subject}");
        }
        assert!(filter.lets_interest(b"a.>", None, false), "only a part of it is denied");
        assert!(!filter.lets_interest(b"a.secret.*", None, true));
        assert!(filter.lets_interest(b">", None, true) && !filter.lets_interest(b">", None, false));
    }
}
