//! The fuzz targets. Those of the importers are in `cli/store_tool/import/fuzz`.
//!
//! An input is a script: lines of text in the [`notation`], from which a target builds frames, files or requests with
//! valid checksums and lengths. Mutations so reach the code behind those checks, and a failing input is readable. Each
//! target's file lists its lines and what must hold; a line that it does not understand is skipped.
//!
//! A target is a test that calls [`fuzz`]. It runs the scripts in `tools/fuzz/seeds/TARGET.txt`, and then one mutation
//! for each [seed](super::seeds). `tools/fuzz/guided` runs the same test under libFuzzer.

pub(crate) mod archive;
mod client_protocol;
mod cluster;
mod configuration;
mod connect;
mod frames;
// Only `tools/fuzz/guided` links libFuzzer, but each gate checks the code.
#[cfg(any(fuzzing, clippy))]
mod guided;
mod jetstream;
mod mqtt;
mod mutate;
pub(crate) mod notation;
mod s2;
mod websocket;

use std::panic::catch_unwind;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{env, fs, iter, thread};

/// An input that takes longer counts as a hang. Ordinary ones take milliseconds.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The scripts in a file of the repository. A line `== title` opens each; lines `< …` and `! …` are recorded answers.
fn scripts(path: &str) -> Vec<String> {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect(path);
    let is_input =
        |line: &&str| !line.is_empty() && !line.starts_with(['!', '#']) && line.split(' ').next() != Some("<");
    let script = |part: &str| part.lines().skip(1).filter(is_input).collect::<Vec<_>>().join("\n");
    text.split("\n==").skip(1).map(script).collect()
}

/// Fuzzes `body`, which panics if an input breaks a promise. The `borrowed` scripts of other tests are mutated too.
pub(crate) fn fuzz(name: &str, borrowed: Vec<String>, body: fn(&str)) {
    if let Some(path) = env::var_os("LEAT_FUZZ_INPUT") {
        return run(body, &String::from_utf8_lossy(&fs::read(path).expect("LEAT_FUZZ_INPUT")));
    }
    let own = scripts(&format!("tools/fuzz/seeds/{name}.txt"));
    let unchanged = own.len();
    let corpus = [own, borrowed].concat();
    #[cfg(any(fuzzing, clippy))]
    guided::run_if_asked(&corpus, body);
    for seed in super::seeds::seeds(unchanged as u64 + 10) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let input = corpus[..unchanged].get(seed as usize).cloned().unwrap_or_else(|| {
            let choice = if rng.bool() { unchanged } else { corpus.len() };
            mutate::mutate(&corpus[rng.usize(..choice)], &corpus, &mut rng)
        });
        if let Some(message) = failure(body, &input) {
            let input = shrink(body, &input, &message);
            panic!("{message}\n== input of {name}\n{input}\n");
        }
    }
}

/// `input` in random pieces of up to 32 bytes, for targets that promise to see no difference.
fn pieces(mut input: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rng = fastrand::Rng::with_seed(fastrand::u64(..) ^ u64::from(crc32fast::hash(input)));
    let longest = 1 << rng.u8(..=5);
    iter::from_fn(move || input.split_off(..rng.usize(1..=longest).min(input.len())).filter(|piece| !piece.is_empty()))
}

/// Runs one input. A thread cannot be interrupted, so a hang ends the process.
fn run(body: fn(&str), input: &str) {
    fastrand::seed(0);
    thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            if ended.recv_timeout(TIMEOUT) == Err(RecvTimeoutError::Timeout) {
                eprintln!("== input that hangs\n{input}");
                std::process::abort();
            }
        });
        body(input);
    });
}

/// The message with which `body` panics.
fn failure(body: fn(&str), input: &str) -> Option<String> {
    let panic = catch_unwind(|| run(body, input)).err()?;
    Some(crate::harness::panic_message(&*panic).to_owned())
}

/// Removes each line without which the input still fails with a similar message.
fn shrink(body: fn(&str), input: &str, message: &str) -> String {
    let gist = |message: &str| message.chars().filter(char::is_ascii_alphabetic).take(32).collect::<String>();
    let mut lines: Vec<&str> = input.lines().collect();
    for index in (0..lines.len()).rev() {
        let line = lines.remove(index);
        if failure(body, &lines.join("\n")).is_none_or(|other| gist(&other) != gist(message)) {
            lines.insert(index, line);
        }
    }
    lines.join("\n")
}
