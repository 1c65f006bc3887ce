//! Imports that would bring to an account what it has given away itself.

use std::collections::{HashMap, HashSet};

use crate::base::subject;
use crate::config::access::accounts::Account;
use crate::config::access::exporters::Exporters;
use crate::config::access::exports::Import;
use crate::config::access::mappings::TransformToken;

/// Longest way that is followed. Subjects can become longer on the way without end.
const STEPS_MAX: usize = 64;
/// Most comparisons for all imports of one account. Access tables are made one by one, so one account would hold up the
/// revocations of all others. A cycle that is not found does no harm: streams cross once, and chains of services are bounded.
const COMPARISONS_MAX: usize = 100_000;
/// So many bytes of subjects count as another comparison.
const COMPARISON_BYTES: usize = 32;
/// Following an import costs about as much as so many comparisons.
const STEP_COMPARISONS: usize = 16;

/// True if a message or request of `account` can pass `import`, go on through imports of others and come to pass it
/// again. `spent` counts the comparisons.
pub(crate) fn is_in_cycle(accounts: &Exporters<'_>, account: &Account, import: &Import, spent: &mut usize) -> bool {
    let own_pattern = import.local_pattern();
    let mut seen: HashSet<(&str, Vec<u8>)> = HashSet::new();
    let mut pending = vec![(import.account.as_str(), import.subject.clone().into_bytes(), 0)];
    while let Some((name, subject, steps)) = pending.pop() {
        for next in accounts.get(name).into_iter().flat_map(|exporter| &exporter.account.imports) {
            *spent += 1;
            if *spent > COMPARISONS_MAX {
                return false;
            }
            if next.is_stream() != import.is_stream() || next.account == name {
                continue;
            }
            let local = next.local_pattern();
            *spent += (local.len() + next.subject.len() + subject.len()) / COMPARISON_BYTES;
            let Some(met) = subject::intersection(local.as_bytes(), &subject) else { continue };
            *spent += STEP_COMPARISONS;
            let there = subject_there(next, met);
            if next.account == account.name && subject::overlaps(own_pattern.as_bytes(), &there) {
                return true;
            }
            if steps < STEPS_MAX && seen.insert((&next.account, there.clone())) {
                pending.push((&next.account, there, steps + 1));
            }
        }
    }
    false
}

/// Subject in the exporting account that `local`, a subject of the importing one, stands for.
fn subject_there(import: &Import, local: Vec<u8>) -> Vec<u8> {
    let Some(transform) = &import.local else { return local };
    let mut tokens = subject::tokens(&local);
    let (mut by_wildcard, mut rest) = (HashMap::new(), Vec::new());
    for part in &transform.tokens {
        match part {
            TransformToken::Rest => rest.extend(tokens.by_ref()),
            TransformToken::Wildcard(number) => by_wildcard.extend(tokens.next().map(|token| (*number, token))),
            _ => drop(tokens.next()),
        }
    }
    let mut number = 0;
    let mut there: Vec<&[u8]> = Vec::new();
    for token in subject::tokens(import.subject.as_bytes()) {
        match token {
            b"*" => {
                number += 1;
                there.push(by_wildcard.get(&number).copied().unwrap_or(token));
            }
            b">" if !rest.is_empty() => there.append(&mut rest),
            _ => there.push(token),
        }
    }
    there.join(&b'.')
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::access::exporters;
    use crate::config::load;
    use crate::config::tests::Text;

    fn forms_cycle(accounts: &str) -> bool {
        match load(Path::new("c.conf"), &Text(format!("accounts {{\n{accounts}\n}}"))) {
            Ok(_) => false,
            Err(error) => {
                assert!(error.to_string().contains("import forms a cycle"), "{accounts}: {error}");
                true
            }
        }
    }

    /// The reference finds all of these.
    #[test]
    fn what_comes_back_is_refused() {
        for accounts in [
            "B {exports: [{service: y}], imports: [{service: {account: C, subject: x}, to: y}]}
             C {exports: [{service: x}], imports: [{service: {account: B, subject: y}, to: x}]}",
            "A {exports: [{stream: \">\"}], imports: [{stream: {account: B, subject: \"b.>\"}}]}
             B {exports: [{stream: \"b.>\"}], imports: [{stream: {account: A, subject: \">\"}}]}",
            "A {exports: [{stream: \"a.>\"}], imports: [{stream: {account: B, subject: \"b.>\"}, prefix: a}]}
             B {exports: [{stream: \"b.>\"}], imports: [{stream: {account: A, subject: \"a.>\"}, prefix: b}]}",
            "A {exports: [{stream: \">\"}], imports: [{stream: {account: C, subject: x}}]}
             B {exports: [{stream: x}], imports: [{stream: {account: A, subject: \">\"}}]}
             C {exports: [{stream: x}], imports: [{stream: {account: B, subject: x}}]}",
            "A {exports: [{service: \"a.*.*\"}]
                imports: [{service: {account: B, subject: \"b.*.*\"}, to: \"a.$2.$1\"}]}
             B {exports: [{service: \"b.*.*\"}]
                imports: [{service: {account: A, subject: \"a.*.y\"}, to: \"b.y.*\"}]}",
        ] {
            assert!(forms_cycle(accounts), "{accounts}");
        }
    }

    #[test]
    fn the_search_is_bounded_for_all_imports_of_an_account_together() {
        let imports = |name: &str| {
            let import = |n| format!("{{stream: {{account: {name}, subject: \"p{n}.>\"}}, to: \">\"}}");
            format!("imports: [{}]", Vec::from_iter((0..10).map(import)).join(", "))
        };
        let exports = "exports: [{stream: \">\"}]";
        let text =
            format!("accounts {{ A {{ {} }}, B {{ {exports} }}, C {{ {exports}, {} }} }}", imports("B"), imports("B"));
        let mut accounts = load(Path::new("c.conf"), &Text(text)).unwrap().options.access.accounts;
        let [a, b, c] = ["A", "B", "C"].map(|name| accounts.iter().position(|it| it.name == name).unwrap());
        // As JWTs can: subjects grow between B and C without end, and never come back to A.
        accounts[b].imports =
            accounts[c].imports.iter().map(|it| Import { account: "C".into(), ..it.clone() }).collect();
        let (by_name, mut spent) = (exporters::by_name(&accounts), 0);
        assert!(!accounts[a].imports.iter().any(|import| is_in_cycle(&by_name, &accounts[a], import, &mut spent)));
        assert!((COMPARISONS_MAX..COMPARISONS_MAX + 100).contains(&spent), "{spent}");
    }

    /// Some of these the reference refuses now and then, by the order in which it happens to meet the accounts.
    #[test]
    fn what_does_not_come_back_is_accepted() {
        for accounts in [
            "A {exports: [{stream: \">\"}], imports: [{stream: {account: C, subject: x}}]}
             B {exports: [{stream: y}], imports: [{stream: {account: A, subject: \">\"}}]}
             C {exports: [{stream: x}], imports: [{stream: {account: B, subject: y}}]}",
            "B {exports: [{service: y}], imports: [{service: {account: C, subject: x.x}, to: y}]}
             C {exports: [{service: x.x}], imports: [{service: {account: B, subject: y}, to: y.s}]}",
            "B {exports: [{service: y}], imports: [{service: {account: C, subject: x}, to: z}]}
             C {exports: [{service: x}], imports: [{service: {account: B, subject: y}, to: x}]}",
            "B {exports: [{service: y}], imports: [{service: {account: C, subject: \"x.*\"}, to: \"y.*\"}]}
             C {exports: [{service: \"x.*\"}], imports: [{service: {account: B, subject: y}, to: x.1}]}",
            "A {exports: [{stream: \">\"}], imports: [{stream: {account: B, subject: \"b.>\"}, prefix: z}]}
             B {exports: [{stream: \"b.>\"}], imports: [{stream: {account: A, subject: \">\"}, prefix: y}]}",
            "A {exports: [{service: \"a.*.*\"}]
                imports: [{service: {account: B, subject: \"b.*.*\"}, to: \"c.$2.$1\"}]}
             B {exports: [{service: \"b.*.*\"}]
                imports: [{service: {account: A, subject: \"a.*.x\"}, to: \"b.y.*\"}]}",
        ] {
            assert!(!forms_cycle(accounts), "{accounts}");
        }
    }
}
