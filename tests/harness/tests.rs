//! The harness reports each way in which a test can end. A test here runs the harness on itself, with a variable that
//! tells it how to end.

use std::path::Path;
use std::process::Command;
use std::{env, fs, thread};

use super::{Test, missing, skip};

const ENDING: &str = "LEAT_TEST_ENDING";

fn end_as(ending: &str) {
    match ending {
        "return" => {}
        "skip" => skip("the reason"),
        "miss" => thread::spawn(|| missing("the remedy")).join().expect("the thread has ended the test"),
        "fail, skip" => thread::spawn(|| panic!("earlier")).join().unwrap_or_else(|_| skip("the reason")),
        "kill" => signal_hook::low_level::raise(libc::SIGKILL).expect("a process can end itself"),
        message => panic!("{message}"),
    }
}

#[track_caller]
fn assert_reported(ending: &str, strict: &str, counts: &str, text: &str) {
    let mut harness = Command::new(env::current_exe().expect("the test's program"));
    harness.args(["--exact", thread::current().name().expect("the test's name")]);
    harness
        .env(ENDING, ending)
        .env("LEAT_TEST_STRICT", strict)
        .env("RUST_BACKTRACE", "0")
        .env_remove("LEAT_TEST_TIMES");
    let output = harness.output().expect("the harness starts");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains(counts) && report.contains(text), "{report}");
    assert_eq!(output.status.success(), counts != "1 failed", "{report}");
}

#[test]
fn each_ending_is_reported() {
    if let Ok(ending) = env::var(ENDING) {
        return end_as(&ending);
    }
    assert_reported("return", "1", "1 passed", "... ok");
    assert_reported("skip", "1", "1 ignored", "ignored (the reason)");
    assert_reported("miss", "", "1 ignored", "ignored (the remedy)");
    assert_reported("miss", "1", "1 failed", "the remedy");
    assert_reported("a message", "", "1 failed", "a message");
    assert_reported("fail, skip", "", "1 failed", "earlier");
    assert_reported("kill", "", "1 failed", "SIGKILL");
}

#[test]
#[should_panic(expected = "at the end")]
fn only_the_expected_panic_passes() {
    if let Ok(ending) = env::var(ENDING) {
        return end_as(&ending);
    }
    // A failure here would quote the expected text, so it has to end otherwise.
    let endings =
        || ["return", "another"].map(|ending| assert_reported(ending, "", "1 failed", "should have panicked"));
    assert!(std::panic::catch_unwind(endings).is_ok());
    panic!("at the end");
}

/// A rename must not make `.ci/quick` test nothing.
#[test]
fn the_table_of_paths_names_files_and_tests_that_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let table = fs::read_to_string(root.join("tests/by-path.txt")).unwrap();
    let column = if env!("CARGO_CRATE_NAME") == "leat" { 1 } else { 2 };
    for row in table.lines().filter(|row| !row.starts_with('#')) {
        let cells = Vec::from_iter(row.split('|').map(str::trim));
        let (folder, beginning) = cells[0].rsplit_once('/').unwrap_or(("", cells[0]));
        let mut files = fs::read_dir(root.join(folder)).expect(row).flatten();
        assert!(files.any(|file| file.file_name().to_string_lossy().starts_with(beginning)), "{row}");
        for filter in cells[column].split_whitespace() {
            assert!(inventory::iter::<Test>().any(|test| test.name().contains(filter)), "no test matches {filter}");
        }
    }
}
