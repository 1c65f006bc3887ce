//! What the pages of the repository name is there: links, paths, flags, commands, configuration.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use super::*;
use crate::cli::{self, Command};
use crate::config;
use crate::config::grammar::System;

/// A page of the repository, with its path.
struct Document {
    path: PathBuf,
    text: String,
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// All Markdown files below a folder, but not what builds and tests have put there.
fn documents(folder: &Path, found: &mut Vec<Document>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() && !name.starts_with('.') && name != "target" && name != "node_modules" {
            documents(&path, found);
        } else if name.ends_with(".md") {
            found.push(Document { text: fs::read_to_string(&path).unwrap(), path });
        }
    }
}

/// The pages for those who run a broker: a flag that they name is Leat's.
fn for_operators() -> Vec<Document> {
    // The flags of `verify` are those of `leat-bench`.
    let pages =
        PAGES.iter().filter(|page| page.name != "verify").map(|page| format!("src/cli/manual/{}.md", page.name));
    let paths = pages.chain(["README.md".to_owned()]).map(|path| root().join(path));
    paths.map(|path| Document { text: fs::read_to_string(&path).unwrap(), path }).collect()
}

/// The blocks of a page that are marked with this language.
fn blocks<'a>(text: &'a str, language: &str) -> Vec<&'a str> {
    let fenced = text.split("\n```").skip(1).step_by(2);
    fenced.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

/// What stands in backticks outside of blocks.
fn code(text: &str) -> Vec<&str> {
    let prose = text.split("\n```").step_by(2);
    prose.flat_map(|part| part.split('`').skip(1).step_by(2)).collect()
}

/// Targets of links, in brackets or by definition.
fn links(text: &str) -> impl Iterator<Item = &str> {
    let inline = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let defined = text.lines().filter_map(|line| line.strip_prefix('[')?.split_once("]: ")).map(|(_, target)| target);
    inline.chain(defined)
}

/// Labels of reference links, `[label]` or `[text][label]`, that the page does not define.
fn undefined_labels(text: &str) -> Vec<String> {
    let prose = text.split("\n```").step_by(2).flat_map(|part| part.split('`').step_by(2));
    let prose = prose.collect::<String>().to_lowercase();
    let bracketed = prose.split('[').skip(1).filter_map(|rest| rest.split_once(']'));
    // Nothing is left after the text of `[text][label]`. Figures in brackets are not links.
    let labels = bracketed.filter(|(label, after)| label.starts_with(char::is_alphabetic) && !after.is_empty());
    labels
        .filter(|(label, after)| !after.starts_with('(') && !prose.contains(&format!("\n[{label}]: ")))
        .map(|(label, _)| label.to_owned())
        .collect()
}

#[test]
fn reference_links_have_targets() {
    assert_eq!(undefined_labels("[a], [b], [c](c.md), [d][e], `[f]`, [5 ms]\n\n[a]: a.md\n"), ["b", "e"]);
    let mut all = Vec::new();
    documents(root(), &mut all);
    for Document { path, text } in &all {
        assert_eq!(undefined_labels(text), [""; 0], "{}", path.display());
    }
}

#[test]
fn links_lead_somewhere() {
    let mut all = Vec::new();
    documents(root(), &mut all);
    let mut count = 0;
    for Document { path, text } in &all {
        for link in links(text).filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { path.clone() } else { path.parent().unwrap().join(file) };
            assert!(target.exists(), "{}: {link}", path.display());
            let heading = |line: &str| {
                let words = line.strip_prefix('#').map(|line| line.trim_start_matches('#').trim().to_lowercase());
                words.is_some_and(|words| words.replace(' ', "-") == anchor)
            };
            let has_anchor = || fs::read_to_string(&target).unwrap().lines().any(heading);
            assert!(anchor.is_empty() || has_anchor(), "{}: {link}", path.display());
            count += 1;
        }
    }
    assert!(count > 10, "{count} links were found");
}

#[test]
fn paths_exist() {
    let mut all = Vec::new();
    documents(root(), &mut all);
    let folders = ["src/", "tests/", "tools/", "perf/", "benches/", "proto/", ".ci/"];
    let mut count = 0;
    for Document { path, text } in &all {
        for name in code(text).into_iter().filter(|name| folders.iter().any(|folder| name.starts_with(folder))) {
            let file = name.split([' ', ':']).next().unwrap();
            assert!(root().join(file).exists(), "{}: {name}", path.display());
            count += 1;
        }
    }
    assert!(count > 5, "{count} paths were found");
}

#[test]
fn flags_exist() {
    let help_has = |command: &str, name: &str| {
        let words = command.split(' ').chain(["--help"]).map(OsString::from);
        let Ok(Command::Help(help)) = cli::parse(words) else { panic!("no help") };
        help.split_whitespace().any(|word| word.strip_prefix("--") == Some(name))
    };
    let mut count = 0;
    for Document { path, text } in for_operators() {
        let has_flag = |name: &str| match path.file_stem().and_then(|page| page.to_str()) {
            Some("backup") => ["backup list", "restore"].iter().any(|command| help_has(command, name)),
            Some("migrate") => help_has("migrate", name),
            Some("queues") => help_has("redrive send", name),
            _ => cli::has_flag(name),
        };
        for flag in code(&text).into_iter().filter(|code| code.starts_with('-')) {
            let name = flag.trim_start_matches('-').split([' ', '=']).next().unwrap();
            // The pattern of spellings itself.
            if name != "flag" {
                assert!(has_flag(name), "{}: {flag}", path.display());
                count += 1;
            }
        }
    }
    assert!(count > 50, "{count} flags were found");
}

/// Each command is one that Leat takes; the files that it names need not be there.
#[test]
fn commands_are_understood() {
    let mut count = 0;
    for Document { path, text } in for_operators() {
        let lines = blocks(&text, "sh").into_iter().flat_map(str::lines).chain(code(&text));
        for line in lines.filter_map(|line| line.strip_prefix("leat ")).filter(|line| !line.contains(['…', '{'])) {
            let line = line.split(" #").next().unwrap().trim_end_matches(" &");
            let words = line.split_whitespace().map(|word| OsString::from(word.trim_matches('"')));
            if let Err(error) = cli::parse(words) {
                let names = [
                    "No such file",
                    "no such file",
                    "the manual has no page \"PAGE\"",
                    "must specify [-c, --config]",
                    "what is to be done with a store?",
                    "were not provided:\n  <STEP>",
                    "list or send?",
                    "now, list, verify or forget?",
                ];
                assert!(names.iter().any(|name| error.reason.contains(name)), "{}: {line}: {error}", path.display());
            }
            count += 1;
        }
    }
    assert!(count > 10, "{count} commands were found");
}

/// Each piece of configuration is accepted as it stands, unless dots say that something is left out.
#[test]
fn configuration_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let mut count = 0;
    for Document { path, text } in for_operators() {
        for block in blocks(&text, "conf").into_iter().filter(|block| !block.contains('…')) {
            let file = dir.path().join("page.conf");
            fs::write(&file, block).unwrap();
            let loaded = config::load(&file, &System).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            assert_eq!(loaded.warnings, [], "{}", path.display());
            count += 1;
        }
    }
    assert!(count > 1, "{count} blocks were found");
}

#[test]
fn pages_are_printed() {
    let run = |line: &str| cli::parse(line.split_whitespace().map(OsString::from));
    let Ok(Command::Help(list)) = run("manual") else { panic!("no list") };
    let sections: Vec<&str> = list.lines().filter_map(|line| line.strip_suffix(':')).collect();
    assert_eq!(sections, ["Start", "Tasks", "Reference"]);
    for page in PAGES {
        assert!(list.contains(page.name) && list.contains(page.topic.trim()), "{list}");
        assert_eq!(run(&format!("manual {}", page.name)), Ok(Command::Help(page.text.to_owned())));
    }
    let error = run("manual clusters").unwrap_err();
    assert!(error.to_string().starts_with("leat: the manual has no page \"clusters\": choose from start, "));
    assert!(run("manual store verify").is_err(), "one page at a time");
}
