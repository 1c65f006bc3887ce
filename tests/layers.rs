//! The imports of all source files follow the table of layers in `src/lib.rs`.
//!
//! A module may import only those before it in the table, so no two import each other. The same holds among the parts
//! that a row names. `sim` is exempt as a target: it is compiled for tests only, so nothing else can import it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// A row of the table.
struct Layer {
    name: String,
    parts: Vec<String>,
}

/// Names from the root of the crate on.
type ModulePath<'a> = Vec<&'a str>;

#[test]
fn the_table_names_every_top_module() {
    let listed: BTreeSet<_> = layers().into_iter().map(|layer| layer.name).collect();
    let stems = entries(&src()).into_iter().map(|path| path.file_stem().unwrap().to_str().unwrap().to_owned());
    assert_eq!(listed, stems.filter(|stem| stem != "lib" && stem != "main").collect());
}

#[test]
fn no_module_imports_a_later_one() {
    let (layers, root) = (layers(), src());
    let (mut upward, mut count) = (Vec::new(), 0);
    for file in layers.iter().flat_map(|layer| sources(&root.join(&layer.name))) {
        let name = file.strip_prefix(&root).unwrap().to_str().unwrap();
        let (module, text) = (module_of(name), fs::read_to_string(&file).unwrap());
        for import in imports(&module, &text) {
            count += 1;
            if is_upward(&layers, &module, &import) {
                upward.push(format!("src/{name} imports {}", import.join("::")));
            }
        }
    }
    assert!(count > 1000, "only {count} imports were found");
    assert!(upward.is_empty(), "move what is shared down, or change the table in src/lib.rs:\n{}", upward.join("\n"));
}

/// That attribute expands to the built-in `#[test]`, whose functions `tests/harness` would never see.
#[test]
fn no_test_has_the_attribute_of_tokio() {
    for file in [src(), src().with_file_name("tests")].iter().flat_map(|folder| sources(folder)) {
        let is_hidden = fs::read_to_string(&file).unwrap().lines().any(|line| line.trim().starts_with("#[tokio::test"));
        assert!(!is_hidden, "{}: write #[test] and #[tokio::main]", file.display());
    }
}

/// Types of one name in a layer count together.
const METHODS_MAX: usize = 150;
const FIELDS_MAX: usize = 20;
/// A type with no more methods than this is plain data, with as many fields as its format.
const PLAIN_DATA_METHODS_MAX: usize = 12;
/// Other types above [`FIELDS_MAX`], by layer. These numbers may only fall. Options and configurations mirror their
/// formats. `Draft` repeats the numbers of its stream, which every decision reads. What is left of `Group` and `Conn` are
/// parts, and flags that share no rule.
const WIDE_TYPES: &[&str] = &[
    "config Options 84",
    "storage Config 29",
    "storage Draft 24",
    "storage Group 24",
    "shard Conn 24",
    "jetstream ConsumerConfig 35",
    "jetstream StreamConfig 39",
];

#[test]
fn no_type_grows_beyond_its_bound() {
    let mut wide = Vec::new();
    for Layer { name: layer, .. } in layers().into_iter().filter(|layer| layer.name != "sim") {
        let texts = Vec::from_iter(sources(&src().join(&layer)).iter().map(|it| fs::read_to_string(it).unwrap()));
        let fields_by_file = Vec::from_iter(texts.chunks(1).map(|text| members(text, "struct ", ": ")));
        for (name, methods) in members(&texts, "impl ", "fn ") {
            assert!(methods <= METHODS_MAX, "{name} in {layer} has {methods} methods: split it");
            let fields = fields_by_file.iter().filter_map(|it| it.get(name).copied()).max().unwrap_or(0);
            if fields > FIELDS_MAX && methods > PLAIN_DATA_METHODS_MAX {
                wide.push(format!("{layer} {name} {fields}"));
            }
        }
    }
    assert_eq!(wide, WIDE_TYPES, "split the type, or lower its number of fields here");
}

/// By type, the lines with `mark` directly inside its blocks that begin with `keyword`. Relies on the layout of rustfmt.
fn members<'a>(texts: &'a [String], keyword: &str, mark: &str) -> BTreeMap<&'a str, usize> {
    let (mut counts, mut open) = (BTreeMap::new(), None);
    for line in texts.iter().flat_map(|text| text.lines()).filter(|line| !line.is_empty()) {
        match line.strip_prefix("    ") {
            None => {
                let generic = || line.strip_prefix(keyword.trim_end())?.split_once("> ");
                let rest = line.split_once(keyword).or_else(generic).filter(|_| !line.contains(" for "));
                open = rest.and_then(|(_, rest)| rest.split(|letter| !is_in_name(letter)).next());
            }
            Some(code) if code.starts_with(char::is_alphabetic) && code.contains(mark) => {
                open.into_iter().for_each(|name| *counts.entry(name).or_default() += 1);
            }
            Some(_) => {}
        }
    }
    counts
}

#[test]
fn imports_are_found_in_every_notation() {
    let text = "\
use crate::{a, b::{self, C as D},
    e::*};
use super::super::f;
// crate::comment
mod tests {
    use super::g;
}
fn h() { super::i::j(crate::k::L) }
";
    let found: Vec<_> = imports(&module_of("x/y/mod.rs"), text).iter().map(|path| path.join("::")).collect();
    assert_eq!(found, ["a", "b", "b::C", "e", "f", "x::y::g", "x::i::j", "k::L"]);
}

#[test]
fn later_layers_and_later_parts_are_refused() {
    let layers = layers();
    for (from, to, expected) in [
        ("shard/mod.rs", "monitor::Facts", true),
        ("monitor/mod.rs", "shard::Shard", false),
        ("storage/log/ids.rs", "storage::store::Store", true),
        ("storage/store/mod.rs", "storage::log::Log", false),
        ("shard/turn.rs", "sim::seeds", false),
    ] {
        assert_eq!(is_upward(&layers, &module_of(from), &to.split("::").collect::<Vec<_>>()), expected, "{from}: {to}");
    }
}

fn src() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src")
}

/// The table, from the bottom layer up.
fn layers() -> Vec<Layer> {
    let (_, section) = include_str!("../src/lib.rs").split_once("//! # Layers").expect("lib.rs has this section");
    let rows = section.lines().skip_while(|line| !line.starts_with("//! |---")).skip(1);
    rows.map_while(|line| line.strip_prefix("//! |")).map(layer_of).collect()
}

fn layer_of(row: &str) -> Layer {
    let cells: Vec<_> = row.split('|').collect();
    let name = cells[0].trim_matches([' ', '[', '`', ']']).to_owned();
    let parts = cells[2].split('`').filter_map(|code| code.strip_prefix(&format!("{name}::"))).map(str::to_owned);
    Layer { parts: parts.collect(), name }
}

fn is_upward(layers: &[Layer], from: &[&str], to: &[&str]) -> bool {
    let layer = |path: &[&str]| layers.iter().position(|layer| path.first() == Some(&&*layer.name));
    let (Some(own), Some(other)) = (layer(from), layer(to)) else { return false };
    if own != other {
        return other > own && layers[other].name != "sim";
    }
    let part = |path: &[&str]| layers[own].parts.iter().position(|part| path.get(1) == Some(&&**part));
    part(from).zip(part(to)).is_some_and(|(own, other)| other > own)
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("the folder can be read");
    entries.map(|entry| entry.expect("its entries can be read").path()).collect()
}

/// The Rust files at or below `path`.
fn sources(path: &Path) -> Vec<PathBuf> {
    if path.is_dir() {
        entries(path).iter().flat_map(|entry| sources(entry)).collect()
    } else {
        path.extension().filter(|extension| *extension == "rs").map(|_| path.to_owned()).into_iter().collect()
    }
}

/// The module in a file below `src`. `x_tests.rs` holds the tests of `x`.
fn module_of(file: &str) -> ModulePath<'_> {
    match file.strip_suffix("_tests.rs") {
        Some(tested) => tested.split('/').chain(["tests"]).collect(),
        None => file.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect(),
    }
}

/// All paths in the code of `module` that begin with `crate` or `super`. Relies on the layout of rustfmt.
fn imports<'a>(module: &[&'a str], text: &'a str) -> Vec<ModulePath<'a>> {
    let (mut found, mut rest) = (Vec::new(), text);
    // The inline modules around a line, each with its indentation.
    let mut inline: Vec<(&str, usize)> = Vec::new();
    for line in text.split_inclusive('\n') {
        let (code, indent) = (line.trim(), line.len() - line.trim_start().len());
        if !code.starts_with("//") {
            if let [.., "mod", name, "{"] = code.split(' ').collect::<Vec<_>>()[..] {
                inline.push((name, indent));
            }
            inline.pop_if(|(_, opened)| code == "}" && indent == *opened);
            for (at, _) in line.match_indices(['c', 's']) {
                let is_root = line[at..].starts_with("crate::") || line[at..].starts_with("super::");
                if is_root && !line[..at].ends_with("::") && !line[..at].ends_with(is_in_name) {
                    let here = module.iter().copied().chain(inline.iter().map(|(name, _)| *name));
                    read_tree(&rest[at..], here.collect(), &mut found);
                }
            }
        }
        rest = &rest[line.len()..];
    }
    found
}

/// Reads a tree such as `a::{b, c::d}` from the front of `text`, as seen from `path`. Returns the text after it.
fn read_tree<'a>(text: &'a str, mut path: ModulePath<'a>, found: &mut Vec<ModulePath<'a>>) -> &'a str {
    let text = text.trim_start();
    if let Some(mut rest) = text.strip_prefix('{') {
        loop {
            rest = read_tree(rest, path.clone(), found).trim_start_matches(|letter| letter != ',' && letter != '}');
            match rest.strip_prefix(',') {
                Some(more) => rest = more,
                None => return rest.strip_prefix('}').expect("braces are balanced"),
            }
        }
    }
    let (name, rest) = text.split_at(text.find(|letter| !is_in_name(letter)).unwrap_or(text.len()));
    match name {
        "crate" => path.clear(),
        "super" => _ = path.pop(),
        "self" | "" => {}
        name => path.push(name),
    }
    match rest.strip_prefix("::") {
        Some(more) => read_tree(more, path, found),
        None => {
            found.push(path);
            rest
        }
    }
}

fn is_in_name(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}
