//! Accounts by name, and their exports by subject: finding what covers an import costs no more with many exports.

use std::collections::HashMap;

use crate::base::subject::{PatternMap, is_subset};
use crate::config::access::accounts::Account;
use crate::config::access::exports::{Export, ExportKind};

/// The exports of one account.
pub(crate) struct ExportIndex<'a>(PatternMap<(usize, &'a Export)>);

impl<'a> ExportIndex<'a> {
    pub(crate) fn new(exports: &'a [Export]) -> Self {
        let mut map = PatternMap::default();
        exports.iter().enumerate().for_each(|(index, export)| map.push(export.subject.as_bytes(), (index, export)));
        Self(map)
    }

    /// The streams or the services that include all of `pattern`, in their order and with their positions.
    pub(crate) fn covering(&self, pattern: &str, is_stream: bool) -> impl Iterator<Item = (usize, &'a Export)> {
        // Taken for a subject, a pattern matches all that cover it, and a `*` where it has a `>`.
        self.0.matching(pattern.as_bytes()).into_iter().copied().filter(move |(_, export)| {
            (export.kind == ExportKind::Stream) == is_stream && is_subset(pattern.as_bytes(), export.subject.as_bytes())
        })
    }
}

/// An account that others may import from.
pub(crate) struct Exporter<'a> {
    pub(crate) account: &'a Account,
    pub(crate) exports: ExportIndex<'a>,
}

/// By the names of the accounts.
pub(crate) type Exporters<'a> = HashMap<&'a str, Exporter<'a>>;

pub(crate) fn by_name<'a>(accounts: impl IntoIterator<Item = &'a Account>) -> Exporters<'a> {
    let exporter = |account: &'a Account| Exporter { account, exports: ExportIndex::new(&account.exports) };
    accounts.into_iter().map(|account| (account.name.as_str(), exporter(account))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_finds_what_a_comparison_with_each_export_finds() {
        let patterns = ["a", "*", ">", "a.b", "a.*", "*.b", "*.*", "a.>", "*.>", "a.b.c", "a.*.>", "b.>"];
        let exports = patterns.map(|subject| Export {
            subject: subject.to_owned(),
            kind: ExportKind::Stream,
            accounts: None,
            account_token_position: None,
        });
        let index = ExportIndex::new(&exports);
        for pattern in patterns {
            let covers = |n: &usize| is_subset(pattern.as_bytes(), patterns[*n].as_bytes());
            let found = index.covering(pattern, true).map(|(n, _)| n);
            assert!(found.eq((0..patterns.len()).filter(covers)), "{pattern}");
            assert_eq!(index.covering(pattern, false).count(), 0);
        }
    }
}
