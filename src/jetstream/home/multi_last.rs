//! Finds the subjects of a `multi_last`. That may take many steps; their last messages are all of the moment at which it ends.

use std::collections::BTreeSet;

use crate::base::subject::{ONE, PatternMap, has_wildcard, is_valid_subscription, selects, tokens};
use crate::base::work;
use crate::storage::stream::{Scanned, Stream, SubjectScan};

/// Wildcard filters that get a scan of their own, each of which may visit all subjects. More share one scan.
const SCANS_MAX: usize = 16;
/// Arrangements of `*` among the filters of a request. The shared scan compares each subject once for each of them.
const SHAPES_MAX: usize = 64;
/// Subjects whose last messages one request gets.
const SUBJECTS_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct MultiLast {
    /// Sorted.
    literals: Vec<String>,
    /// Those that are scanned: the request's own, or `>` for all of `shared`.
    wildcards: Vec<String>,
    /// With the number of their shapes.
    shared: Option<(PatternMap<()>, usize)>,
    scans: [SubjectScan; 2],
    found: BTreeSet<Box<[u8]>>,
}

impl MultiLast {
    /// # Errors
    /// A status for the client.
    pub(super) fn new(filters: &[String]) -> Result<Self, String> {
        let shapes = count_shapes(filters);
        if shapes > SHAPES_MAX {
            return Err(format!("413 More Than {SHAPES_MAX} Arrangements Of Wildcards"));
        }
        let distinct = BTreeSet::from_iter(filters).into_iter().cloned();
        let (mut wildcards, literals): (Vec<_>, _) = distinct.partition(|filter| has_wildcard(filter.as_bytes()));
        let shared = (wildcards.len() > SCANS_MAX).then(|| {
            let (mut patterns, all) = (PatternMap::default(), std::mem::replace(&mut wildcards, vec![">".into()]));
            all.iter()
                .map(String::as_bytes)
                .filter(|it| is_valid_subscription(it))
                .for_each(|it| patterns.push(it, ()));
            (patterns, shapes)
        });
        Ok(Self { literals, wildcards, shared, scans: Default::default(), found: BTreeSet::new() })
    }

    /// Takes a step. It stops if there are more than [`SUBJECTS_MAX`].
    pub(super) fn step(&mut self, stream: &Stream) -> Scanned {
        let Self { literals, wildcards, shared, scans: [of_literals, of_wildcards], found } = self;
        let is_shared = |subject: &[u8]| {
            let shared = shared.as_ref().inspect(|(_, shapes)| work::count(*shapes as u64));
            shared.is_none_or(|(patterns, _)| !patterns.matching(subject).is_empty())
        };
        found.extend(stream.take_new_subjects(of_wildcards).into_iter().filter(|new| {
            literals.binary_search_by(|literal| literal.as_bytes().cmp(new)).is_ok()
                || wildcards.iter().any(|filter| selects(filter.as_bytes(), new)) && is_shared(new)
        }));
        found.retain(|subject| stream.last_of_subject(subject) != Some(0));
        let mut note = |subject: &[u8]| {
            found.insert(subject.into());
            found.len() <= SUBJECTS_MAX
        };
        let scanned = match stream.scan_subjects(of_literals, literals, |subject, _| note(subject)) {
            Scanned::All => {
                stream.scan_subjects(of_wildcards, wildcards, |subject, _| !is_shared(subject) || note(subject))
            }
            unfinished => unfinished,
        };
        if found.len() > SUBJECTS_MAX { Scanned::Stopped } else { scanned }
    }

    /// What was found, each with its last message. `None` if the stream has to read first.
    pub(super) fn last_messages(&self, stream: &Stream) -> Option<Vec<(Vec<u8>, u64)>> {
        self.found.iter().map(|subject| Some((subject.to_vec(), stream.last_of_subject(subject)?))).collect()
    }
}

/// In how many ways the filters place `*`.
fn count_shapes(filters: &[String]) -> usize {
    let shape = |filter: &String| -> Vec<usize> {
        tokens(filter.as_bytes()).enumerate().filter(|(_, token)| *token == ONE).map(|(place, _)| place).collect()
    };
    filters.iter().map(shape).collect::<BTreeSet<_>>().len()
}
