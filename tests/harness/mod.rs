//! Runs the tests of the library and the integration tests, with the command line and the output of Rust's own harness.
//!
//! That harness cannot skip a test that has started, so a test that finds something missing could only pass or fail.
//! Here it calls [`missing`] or [`skip`], from any depth and thread, and is reported as ignored with the reason.
//!
//! Each test runs in a process of its own, which captures its output and measures its time. `--in-process NAME` is that
//! process, and the one to start in a debugger. A test in a module called `alone` has no other beside it.

mod tests;

use std::any::Any;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitCode, ExitStatus, Stdio};
use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Instant;
use std::{env, panic, thread};

use clap::Parser;
use libtest_mimic::{Arguments, Completion, Failed, Trial};

/// The variable that names the file in which a test's process leaves its reason to be skipped.
const SKIP_FILE: &str = "LEAT_TEST_SKIP_FILE";

/// Whether a thread of this process has panicked.
static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

/// A function with `#[test]`, as `attribute` registers it.
pub(crate) struct Test {
    pub(crate) path: &'static str,
    pub(crate) ignore: Option<&'static str>,
    pub(crate) should_panic: Option<&'static str>,
    pub(crate) body: fn() -> ExitCode,
}

inventory::collect!(Test);

#[derive(Parser)]
#[command(mut_arg("nocapture", |flag| flag.alias("no-capture").help("Show what tests print")))]
struct CommandLine {
    #[command(flatten)]
    standard: Arguments,
    /// A test runs if any filter matches
    more_filters: Vec<String>,
    /// Run only this test, in this process
    #[arg(long, value_name = "NAME")]
    in_process: Option<String>,
}

/// Runs the tests that the command line selects, by default so many at once for each processor.
pub(crate) fn run(tests_per_processor: usize) -> ExitCode {
    let CommandLine { standard: mut arguments, more_filters: mut filters, in_process } = CommandLine::parse();
    let mut tests = Vec::from_iter(inventory::iter::<Test>);
    if let Some(name) = in_process {
        return tests.iter().find(|test| test.name() == name).expect("a test has that name").run_in_process();
    }
    filters.extend(arguments.filter.take());
    let matches = |name: &str, filter: &String| if arguments.exact { name == filter } else { name.contains(filter) };
    let unmatched = filters.iter().find(|filter| !tests.iter().any(|test| matches(test.name(), filter)));
    assert!(!is_strict() || unmatched.is_none(), "no test matches {unmatched:?}");
    tests.retain(|test| filters.is_empty() || filters.iter().any(|filter| matches(test.name(), filter)));
    // Those that run alone come first, when there is no long test to wait for.
    tests.sort_by_key(|test| (!test.runs_alone(), test.path));
    arguments.test_threads.get_or_insert_with(|| match env::var("RUST_TEST_THREADS") {
        Ok(count) => count.parse::<std::num::NonZeroUsize>().expect("RUST_TEST_THREADS should be a count").get(),
        Err(_) => tests_per_processor * thread::available_parallelism().map_or(1, usize::from),
    });
    let trials = tests.into_iter().map(|test| test.trial(&arguments)).collect();
    // A trial that is to be ignored reports that itself, with its reason.
    arguments.include_ignored = true;
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// Ends a test that does not apply here.
pub(crate) fn skip(reason: &str) -> ! {
    assert!(!HAS_PANICKED.load(SeqCst), "the test has failed before it could be skipped: {reason}");
    let file = env::var_os(SKIP_FILE).unwrap_or_else(|| panic!("skipped: {reason}"));
    fs::write(file, reason).expect("the harness has made the folder");
    // Unwinding stops the test's servers and removes its folders.
    panic::resume_unwind(Box::new(()))
}

/// Ends a test for which the machine lacks something: as skipped, or as failed with `LEAT_TEST_STRICT=1`.
pub(crate) fn missing(remedy: &str) -> ! {
    assert!(!is_strict(), "{remedy}");
    skip(remedy)
}

fn is_strict() -> bool {
    env::var_os("LEAT_TEST_STRICT").is_some_and(|value| value == "1")
}

/// Makes sure that the test may mount file systems. Without root, it starts again in a user namespace, so this has to
/// be its first step.
pub(crate) fn require_right_to_mount() {
    let can_mount = |options| {
        let mut probe = Command::new("unshare");
        probe.args([options, "mount", "-t", "tmpfs", "tmpfs"]).arg(env::temp_dir());
        probe.output().is_ok_and(|output| output.status.success())
    };
    if can_mount("-m") {
        return;
    }
    if !can_mount("-Urm") {
        missing("mounts a tmpfs: run as root, or allow `unshare -Urm`");
    }
    let program = env::current_exe().expect("the test's program");
    let error = Command::new("unshare").arg("-Urm").arg(program).args(env::args_os().skip(1)).exec();
    panic!("unshare: {error}");
}

impl Test {
    /// The path within the crate.
    fn name(&self) -> &'static str {
        self.path.split_once("::").expect("a path begins with the crate").1
    }

    fn runs_alone(&self) -> bool {
        self.path.contains("::alone::")
    }

    fn trial(&'static self, arguments: &Arguments) -> Trial {
        let ignore = self.ignore.filter(|_| !arguments.ignored && !arguments.include_ignored);
        let captures = !arguments.nocapture && !arguments.show_output;
        let run = move || match ignore {
            Some(reason) => Ok(Completion::ignored_with(reason)),
            None => self.run_in_child(captures),
        };
        Trial::ignorable_test(self.name(), run).with_ignored_flag(self.ignore.is_some())
    }

    fn run_in_child(&self, captures: bool) -> Result<Completion, Failed> {
        static MACHINE: RwLock<()> = RwLock::new(());
        let _exclusive = self.runs_alone().then(|| MACHINE.write());
        let _shared = (!self.runs_alone()).then(|| MACHINE.read());
        let folder = tempfile::tempdir()?;
        let (skip_file, output_file) = (folder.path().join("skip"), folder.path().join("output"));
        // This path stays valid when a build replaces the file.
        let mut command = Command::new(format!("/proc/{}/exe", std::process::id()));
        command.args(["--in-process", self.name()]).env(SKIP_FILE, &skip_file).stdin(Stdio::null());
        // Not a pipe, whose end would also wait for processes that a failing test leaves behind.
        let output = File::create(&output_file)?;
        if captures {
            command.stdout(output.try_clone()?).stderr(output);
        }
        let begin = Instant::now();
        let (status, cpu_seconds) = wait_with_cpu_seconds(command.spawn()?.id())?;
        if let Some(times) = env::var_os("LEAT_TEST_TIMES") {
            let line = format!("{:7.2} s {cpu_seconds:7.2} s CPU  {}\n", begin.elapsed().as_secs_f64(), self.name());
            File::options().create(true).append(true).open(times)?.write_all(line.as_bytes())?;
        }
        match fs::read_to_string(skip_file) {
            Ok(reason) if status.signal().is_none() => Ok(Completion::ignored_with(reason)),
            _ if status.success() => Ok(Completion::Completed),
            _ => Err(format!("{}{status}", String::from_utf8_lossy(&fs::read(output_file)?)).into()),
        }
    }

    fn run_in_process(&self) -> ExitCode {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            HAS_PANICKED.store(true, SeqCst);
            print(panic);
        }));
        // Panics and the simulators name a test by its thread.
        let thread = thread::Builder::new().name(self.name().to_owned()).spawn(self.body).expect("a thread starts");
        match (self.should_panic, thread.join()) {
            (None, outcome) => outcome.unwrap_or(ExitCode::FAILURE),
            (Some(expected), Err(panic)) if panic_message(&*panic).contains(expected) => ExitCode::SUCCESS,
            (Some(expected), _) => panic!("the test should have panicked with {expected:?}"),
        }
    }
}

/// The text of a panic; empty if it has none.
pub(crate) fn panic_message(panic: &dyn Any) -> &str {
    panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied()).unwrap_or_default()
}

/// Waits for a child. Its processor time includes that of the servers that it has waited for.
#[expect(unsafe_code, reason = "a system call without a safe wrapper")]
fn wait_with_cpu_seconds(pid: u32) -> io::Result<(ExitStatus, f64)> {
    let mut status = 0;
    // SAFETY: a rusage consists of integers, and both pointers are valid for writes during the call.
    let (waited, usage) = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        (libc::wait4(pid.cast_signed(), &mut status, 0, &mut usage), usage)
    };
    if waited < 0 {
        return Err(io::Error::last_os_error());
    }
    let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
    Ok((ExitStatus::from_raw(status), seconds(usage.ru_utime) + seconds(usage.ru_stime)))
}
