//! What users install: the binary needs nothing beside it, and the package has all that it is built of. `.ci/release`
//! really builds the package.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use crate::streaming::stan::{Stan, sequences, streaming_on_files};
use crate::support::require;
use crate::support::skip_on_peer;

fn output(command: &mut Command) -> String {
    let Output { status, stdout, stderr } = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(status.success(), "{command:?}: {}", String::from_utf8_lossy(&stderr));
    String::from_utf8(stdout).expect("the output is text")
}

/// A copy of the binary prints its manual, serves, stores and finds again, in an empty folder and without any variable.
#[test]
fn the_binary_needs_nothing_beside_it() {
    skip_on_peer("the_binary_needs_nothing_beside_it");
    let dir = tempfile::tempdir().expect("a temporary directory should be creatable");
    let binary = dir.path().join("leat");
    // Not with `fs::copy`: a server that another test starts meanwhile would inherit the open file, and nobody can run
    // a file that somebody may write to.
    output(Command::new("cp").arg(env!("CARGO_BIN_EXE_leat")).arg(&binary));
    let page = output(Command::new(&binary).args(["manual", "streaming"]).env_clear().current_dir(dir.path()));
    assert_eq!(page, include_str!("../../src/cli/manual/streaming.md"));

    let mut server = streaming_on_files(1).installed(&binary).start();
    let mut stan = Stan::connect(&server, "c1");
    stan.publish_numbers("orders", 1..=3);
    server.restart_same_port();
    stan.reconnect(&server);
    let request = stan.wants("orders").durable("d");
    let subscription = stan.subscribe(&request);
    assert_eq!(sequences(&stan.take_messages(&subscription, 3)), [1, 2, 3]);
    stan.ack(&subscription, 1);
    stan.publish_numbers("orders", [4]);
    assert_eq!(stan.next(&subscription).sequence, 4);
}

/// RHEL 9 has glibc 2.34. Weak symbols are optional, and a function that a later glibc has only revised is there too.
#[test]
fn the_executables_call_nothing_newer_than_glibc_2_34() {
    // Headers of a later glibc redirect C code to the first; the others have got a new version.
    let is_revised =
        |name: &str| name.starts_with("__isoc23_") || name.starts_with("fmod") || name.starts_with("hypot");
    for binary in [env!("CARGO_BIN_EXE_leat"), env!("CARGO_BIN_EXE_leat-bench")] {
        let symbols = output(require::program("nm").args(["-D", "--with-symbol-versions", binary]));
        let needed = symbols.lines().filter_map(|line| line.trim().strip_prefix("U ")?.split_once("@GLIBC_2."));
        let (newer, older): (Vec<_>, Vec<_>) =
            needed.partition(|(name, minor)| minor.parse().is_ok_and(|minor: u32| minor > 34) && !is_revised(name));
        assert!(newer.is_empty() && !older.is_empty(), "{binary}: {newer:?}");
    }
}

/// The compilers read no file of the repository that the package leaves out, and its README has no dead links.
#[test]
fn the_package_has_every_file_that_the_build_reads() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).canonicalize().expect("the repository is there");
    let list = ["package", "--list", "--locked", "--offline", "--allow-dirty"];
    let listed = output(Command::new(env!("CARGO")).args(list).current_dir(&root));
    let packaged: BTreeSet<&str> = listed.lines().collect();

    // What the compiler has read for the library and the executables, as it notes beside its results.
    let mut read = BTreeSet::new();
    let results = Path::new(env!("CARGO_BIN_EXE_leat")).with_file_name("deps");
    for note in fs::read_dir(&results).expect("results are beside the binary") {
        let note = note.expect("the folder is readable").path();
        let name = note.file_name().unwrap_or_default().to_string_lossy();
        let is_ours = name.starts_with("leat-") || name.starts_with("leat_bench-");
        if is_ours && note.extension().is_some_and(|extension| extension == "d") {
            let text = fs::read_to_string(&note).expect("a note is text");
            let files = text.lines().filter_map(|line| line.split_once(": ")).flat_map(|(_, files)| files.split(' '));
            // What the build itself has made has an absolute path.
            for file in files.filter(|file| !file.starts_with('/')) {
                // Notes of earlier builds may name files that have gone.
                let Ok(path) = root.join(file).canonicalize() else { continue };
                read.insert(path.strip_prefix(&root).unwrap_or(&path).display().to_string());
            }
        }
    }
    for expected in ["src/lib.rs", "src/main.rs", "src/cli/manual/store.md", "tools/leat-bench/main.rs"] {
        assert!(read.contains(expected), "{expected} is not in the notes in {}", results.display());
    }
    let readme = include_str!("../../README.md");
    let links = readme.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next());
    read.extend(links.filter(|link| !link.is_empty() && !link.contains("://")).map(str::to_owned));

    let missing: Vec<&String> = read.iter().filter(|file| !packaged.contains(file.as_str())).collect();
    assert!(missing.is_empty(), "`include` in Cargo.toml leaves out {missing:?}");
}
