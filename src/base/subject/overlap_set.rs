//! A set of patterns that tells whether another one shares a subject with any of them.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::{ONE, REST, tokens};

/// Patterns by their tokens: a look-up costs the tokens of the pattern, however many there are, unless it has wildcards
/// itself. The tree is kept flat, so that nothing recurses, however many tokens a pattern has.
#[derive(Debug, Default)]
pub(crate) struct OverlapSet {
    /// By the id of the parent and the token; wildcards are tokens like others here.
    nodes: BTreeMap<(u64, Token), Node>,
    last_id: u64,
}

type Token = SmallVec<[u8; 16]>;

#[derive(Debug)]
struct Node {
    id: u64,
    /// How many patterns end here or below.
    patterns: usize,
    /// How many patterns end here.
    ends: usize,
}

const ROOT: u64 = 0;
/// Comparing so many bytes of a token takes about as long as visiting a node.
const STEP_BYTES: usize = 256;

impl<T: AsRef<[u8]>> FromIterator<T> for OverlapSet {
    fn from_iter<I: IntoIterator<Item = T>>(patterns: I) -> Self {
        let mut set = Self::default();
        patterns.into_iter().for_each(|pattern| set.insert(pattern.as_ref()));
        set
    }
}

impl OverlapSet {
    /// Adds a pattern; the same one may come several times.
    pub(crate) fn insert(&mut self, pattern: &[u8]) {
        let (mut parent, mut tokens) = (ROOT, tokens(pattern).peekable());
        while let Some(token) = tokens.next() {
            self.last_id += 1;
            let key = (parent, Token::from_slice(token));
            let node = self.nodes.entry(key).or_insert(Node { id: self.last_id, patterns: 0, ends: 0 });
            node.patterns += 1;
            node.ends += usize::from(tokens.peek().is_none());
            parent = node.id;
        }
    }

    /// Takes a pattern away that was added.
    pub(crate) fn remove(&mut self, pattern: &[u8]) {
        let (mut parent, mut tokens) = (ROOT, tokens(pattern).peekable());
        while let Some(token) = tokens.next() {
            let key = (parent, Token::from_slice(token));
            let node = self.nodes.get_mut(&key).expect("the pattern was added");
            node.patterns -= 1;
            node.ends -= usize::from(tokens.peek().is_none());
            parent = node.id;
            if node.patterns == 0 {
                self.nodes.remove(&key);
            }
        }
    }

    /// Whether any subject matches `pattern` and one of the patterns in the set.
    pub(crate) fn overlaps(&self, pattern: &[u8]) -> bool {
        let mut steps = usize::MAX;
        self.overlaps_within(pattern, &mut steps) == Some(true)
    }

    /// The same, taking a step for each node that is visited, and more for long tokens; `None` if the steps run out.
    pub(crate) fn overlaps_within(&self, pattern: &[u8], steps: &mut usize) -> Option<bool> {
        let mut reached = vec![&Node { id: ROOT, patterns: 0, ends: 0 }];
        for token in tokens(pattern) {
            *steps = steps.checked_sub(reached.len() * (token.len() / STEP_BYTES))?;
            let [mut literal, mut one, mut rest] = [token, ONE, REST].map(|it| (ROOT, Token::from_slice(it)));
            for Node { id, .. } in std::mem::take(&mut reached) {
                let child = |key: &mut (u64, Token)| {
                    key.0 = *id;
                    self.nodes.get(key)
                };
                let children = || self.nodes.range((*id, Token::new())..(id + 1, Token::new())).map(|(_, node)| node);
                match token {
                    _ if child(&mut rest).is_some() => return Some(true),
                    REST if children().next().is_some() => return Some(true),
                    REST => {}
                    ONE => reached.extend(children()),
                    _ => reached.extend([&mut literal, &mut one].into_iter().filter_map(child)),
                }
            }
            if reached.is_empty() {
                break;
            }
            *steps = steps.checked_sub(reached.len())?;
        }
        Some(reached.iter().any(|node| node.ends > 0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::subject::overlaps;

    /// Stores may hold such subjects, although requests with them are refused.
    #[test]
    fn the_stack_does_not_grow_with_the_tokens() {
        let pattern = "a.".repeat(50_000) + "x";
        let mut set = OverlapSet::default();
        set.insert(pattern.as_bytes());
        assert!(set.overlaps(pattern.as_bytes()));
        set.remove(pattern.as_bytes());
        assert!(!set.overlaps(b">"));
    }

    #[test]
    fn a_long_token_takes_steps_for_each_node_that_it_is_looked_up_in() {
        let set = OverlapSet::from_iter((0..100).map(|it| it.to_string()));
        let within = |token_bytes, mut steps| {
            set.overlaps_within(format!("*.{}", "x".repeat(token_bytes)).as_bytes(), &mut steps)
        };
        assert_eq!([within(10, 100), within(10_000, 100), within(10_000, 10_000)], [Some(false), None, Some(false)]);
    }

    /// The set says what the comparison of each pair says.
    #[test]
    fn the_set_agrees_with_the_definition() {
        let mut random = fastrand::Rng::with_seed(4);
        for _ in 0..2000 {
            let pattern = |random: &mut fastrand::Rng| {
                let mut tokens =
                    (0..random.usize(1..4)).map(|_| random.choice(["a", "b", "*"]).unwrap()).collect::<Vec<_>>();
                if random.u8(..4) == 0 {
                    tokens.push(">");
                }
                tokens.join(".")
            };
            let known = (0..random.usize(1..5)).map(|_| pattern(&mut random)).collect::<Vec<_>>();
            let mut set = OverlapSet::default();
            known.iter().for_each(|known| set.insert(known.as_bytes()));
            let other = pattern(&mut random);
            let expected = known.iter().any(|known| overlaps(known.as_bytes(), other.as_bytes()));
            assert_eq!(set.overlaps(other.as_bytes()), expected, "{known:?} and {other}");
            known.iter().for_each(|known| set.remove(known.as_bytes()));
            assert!(set.nodes.is_empty() && !set.overlaps(b">"));
        }
    }
}
