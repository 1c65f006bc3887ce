//! Hands a target to libFuzzer, which `tools/fuzz/guided` links into the test executable.
#![expect(unsafe_code, reason = "libFuzzer has a C interface")]

use std::ffi::{CString, c_char, c_int};
use std::path::Path;
use std::sync::OnceLock;
use std::{env, fs, ptr, slice};

struct Target {
    corpus: Vec<String>,
    body: fn(&str),
}

static TARGET: OnceLock<Target> = OnceLock::new();

unsafe extern "C" {
    fn LLVMFuzzerRunDriver(
        argc: *mut c_int,
        argv: *mut *mut *mut c_char,
        callback: unsafe extern "C" fn(*const u8, usize) -> c_int,
    ) -> c_int;
    fn LLVMFuzzerMutate(data: *mut u8, size: usize, size_max: usize) -> usize;
}

/// Does not return if `LEAT_FUZZ_ARGUMENTS` has arguments for libFuzzer, of which the first is the corpus folder.
pub(super) fn run_if_asked(corpus: &[String], body: fn(&str)) {
    let Ok(arguments) = env::var("LEAT_FUZZ_ARGUMENTS") else { return };
    let folder = Path::new(arguments.split_whitespace().next().expect("a corpus folder"));
    for (index, script) in corpus.iter().enumerate() {
        fs::write(folder.join(format!("seed-{index}")), script).unwrap();
    }
    assert!(TARGET.set(Target { corpus: corpus.to_vec(), body }).is_ok(), "one target for each process");
    let words = ["leat"].into_iter().chain(arguments.split_whitespace());
    let mut argv: Vec<_> = words.map(|word| CString::new(word).unwrap().into_raw()).collect();
    let mut argc = argv.len() as c_int;
    argv.push(ptr::null_mut());
    // SAFETY: `argv` has `argc` C strings and a null pointer, and outlives the call.
    std::process::exit(unsafe { LLVMFuzzerRunDriver(&mut argc, &mut argv.as_mut_ptr(), test_input) });
}

unsafe extern "C" fn test_input(data: *const u8, size: usize) -> c_int {
    // SAFETY: libFuzzer passes an allocation of `size` bytes.
    let input = String::from_utf8_lossy(unsafe { slice::from_raw_parts(data, size) });
    if super::failure(TARGET.wait().body, &input).is_some() {
        std::process::abort();
    }
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn LLVMFuzzerCustomMutator(data: *mut u8, size: usize, size_max: usize, seed: u32) -> usize {
    if seed.is_multiple_of(4) {
        // SAFETY: these are libFuzzer's own arguments.
        return unsafe { LLVMFuzzerMutate(data, size, size_max) };
    }
    // SAFETY: the first `size` bytes are the input.
    let input = String::from_utf8_lossy(unsafe { slice::from_raw_parts(data, size) });
    let mutated = super::mutate::mutate(&input, &TARGET.wait().corpus, &mut fastrand::Rng::with_seed(seed.into()));
    let size = mutated.len().min(size_max);
    // SAFETY: `data` has room for `size_max` bytes, and `input` is not used again.
    unsafe { ptr::copy_nonoverlapping(mutated.as_ptr(), data, size) };
    size
}
