//! What the tests with clients in other languages share: running one case of a script against a server that the script may
//! ask to have stopped and started.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::{Server, TIMEOUT};

/// The time one case may take, the stops and starts of its server included.
const CASE_LIMIT: Duration = Duration::from_secs(60);

/// Runs one case of a script. Its lines `{"ask": …}` are obeyed and answered by `done`; the line `{"passed": true}`
/// and a successful exit make the test pass. Whatever else it writes is shown when it fails.
pub(crate) fn run_case(command: &mut Command, server: &mut Server) {
    run_case_with(command, |request| obey(request, server));
}

/// The same, where the test knows what to do when it is asked.
pub(crate) fn run_case_with(command: &mut Command, obey: impl FnMut(&str)) {
    run_case_within(CASE_LIMIT, command, obey);
}

/// The same with another limit for the whole case.
pub(crate) fn run_case_within(limit: Duration, command: &mut Command, mut obey: impl FnMut(&str)) {
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = KillOnDrop(child.expect("the client runtime should start"));
    let mut answers = child.0.stdin.take().expect("standard input is piped");
    let stdout = child.0.stdout.take().expect("standard output is piped");
    let mut stderr = child.0.stderr.take().expect("standard error is piped");
    let (sender, lines) = mpsc::channel();
    thread::spawn(move || {
        let lines = BufReader::new(stdout).lines().map_while(Result::ok);
        // A test that has failed already reads no more lines.
        lines.take_while(|line| sender.send(line.clone()).is_ok()).for_each(drop);
    });
    let errors = thread::spawn(move || {
        let mut bytes = Vec::new();
        let read = stderr.read_to_end(&mut bytes);
        read.map(|_| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
    });

    let deadline = Instant::now() + limit;
    let (mut passed, mut shown) = (false, String::new());
    let in_time = loop {
        match lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(line) => {
                let value = serde_json::from_str(&line).unwrap_or(Value::Null);
                if let Some(request) = value["ask"].as_str() {
                    obey(request);
                    // A script that has failed meanwhile takes no answer; its exit code tells.
                    let _ = writeln!(answers, "done");
                } else if value["passed"] == true {
                    passed = true;
                } else {
                    shown += &format!("{line}\n");
                }
            }
            Err(RecvTimeoutError::Disconnected) => break true,
            Err(RecvTimeoutError::Timeout) => break false,
        }
    };
    if !in_time {
        child.kill();
    }
    let status = child.0.wait().expect("a child can be waited for");
    shown += &errors.join().expect("reading standard error does not panic");
    assert!(in_time, "the case has not ended after {limit:?}\n{shown}");
    assert!(passed && status.success(), "the case failed ({status})\n{shown}");
}

fn obey(request: &str, server: &mut Server) {
    match request {
        "stop" => {
            server.signal(libc::SIGTERM);
            assert!(server.wait_exit(TIMEOUT).is_some(), "the server should stop at SIGTERM");
        }
        "kill" => server.kill(),
        "start" => server.restart_same_port(),
        "lame duck" => server.signal(libc::SIGUSR2),
        unknown => panic!("the script asks for {unknown:?}"),
    }
}

/// A child that does not outlive a failing test.
pub(crate) struct KillOnDrop(pub(crate) Child);

impl KillOnDrop {
    fn kill(&mut self) {
        if matches!(self.0.try_wait(), Ok(None)) {
            self.0.kill().expect("a running child can be killed");
        }
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.kill();
    }
}
