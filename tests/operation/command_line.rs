//! The command line: what is printed, refused, and how flags are written.

use std::net::TcpListener;

use crate::support::{Server, run, skip_on_peer};

/// The version can be asked for in several ways and names the protocol version that clients check.
#[test]
fn the_version_is_printed() {
    for argument in ["-v", "--version", "-version", "version"] {
        let finished = run(&[argument]);
        assert_eq!(finished.code, Some(0), "{argument}");
        assert!(finished.stdout.contains(" v2.15.1"), "{argument}: {}", finished.stdout);
    }
}

/// Leat's own version is the package's wherever it is stated, and the manual knows it.
#[test]
fn the_version_is_that_of_the_package() {
    const VERSION: &str = env!("CARGO_PKG_VERSION");
    skip_on_peer("it has its own");
    assert!(run(&["--version"]).stdout.starts_with(&format!("leat {VERSION} ")));
    let server = Server::start(1);
    assert_eq!([&server.client().info()["leat"], &server.get_json("/varz")["leat"]["version"]], [VERSION; 2]);
    assert!(run(&["manual", "upgrading"]).stdout.contains(&format!("\n| {VERSION} |")));
}

/// Help names the flags and is no error.
#[test]
fn help_is_printed() {
    let short = run(&["-h"]);
    assert!(short.code == Some(0) && short.stdout.contains("--routes"), "{}", short.stdout);
    for argument in ["--help", "-help", "help"] {
        let finished = run(&[argument]);
        assert_eq!(finished.code, Some(0), "{argument}");
        for flag in ["--addr", "--port", "--http_port", "--config", "--signal", "--ports_file_dir", "--user"] {
            assert!(finished.stdout.contains(flag), "{argument} does not mention {flag}: {}", finished.stdout);
        }
    }
}

/// A wrong command line is refused with one line on standard error and a failure code. (The reference server prints its
/// whole usage and exits with code 0.)
#[test]
fn a_wrong_command_line_is_refused() {
    skip_on_peer("a_wrong_command_line_is_refused");
    let cases: [(&[&str], &str); 6] = [
        (&["--bogus"], "bogus"),
        (&["-p", "notanumber"], "notanumber"),
        (&["--port=notanumber"], "notanumber"),
        (&["-p", "70000"], "70000"),
        (&["--port"], "port"),
        (&["--max_payload=lots"], "lots"),
    ];
    for (args, named) in cases {
        let finished = run(args);
        assert!(finished.code.is_some_and(|code| code != 0), "{args:?} exits with {:?}", finished.code);
        assert_eq!(finished.stdout, "", "{args:?}");
        assert_eq!(finished.stderr.trim_end().lines().count(), 1, "{args:?}: {}", finished.stderr);
        assert!(finished.stderr.contains(named), "{args:?}: {}", finished.stderr);
    }
}

/// An unknown command word is an error that names it.
#[test]
fn an_unknown_command_is_refused() {
    let finished = run(&["frobnicate"]);
    assert_eq!(finished.code, Some(1));
    assert!(finished.stderr.contains("unrecognized command: \"frobnicate\""), "{}", finished.stderr);
}

/// `-t` checks a configuration file and needs one.
#[test]
fn checking_needs_a_configuration_file() {
    let finished = run(&["-t"]);
    assert_eq!(finished.code, Some(1));
    assert!(finished.stderr.contains("must specify [-c, --config]"), "{}", finished.stderr);
}

/// A signal to a process that does not exist fails.
#[test]
fn a_signal_to_nobody_fails() {
    let finished = run(&["--signal", "term=99999999"]);
    assert_eq!(finished.code, Some(1));
    assert!(!finished.stderr.is_empty(), "nothing said");
}

/// Settings that contradict each other are refused at start, with both values in the message.
#[test]
fn contradictory_settings_are_refused() {
    for (first, second, text) in [
        (
            ("lame_duck_duration", "30s"),
            ("lame_duck_grace_period", "31s"),
            "lame duck grace period (31s) should be strictly lower than lame duck duration (30s)",
        ),
        (
            ("max_payload", "2000"),
            ("max_pending", "1000"),
            "max_payload (2000) cannot be higher than max_pending (1000)",
        ),
    ] {
        let finished = Server::builder().option(first.0, first.1).option(second.0, second.1).start_in_vain();
        assert_eq!(finished.code, Some(1), "{}", finished.stderr);
        assert!(finished.stderr.contains(text), "{}", finished.stderr);
    }
}

/// Flags take one dash or two, and their value after a blank or `=`; booleans take a value after `=` only.
#[test]
fn flags_are_written_as_in_go() {
    let forms: [&[&str]; 6] = [
        &["-a", "127.0.0.1", "-p", "-1"],
        &["--addr", "127.0.0.1", "--port", "-1"],
        &["-net=127.0.0.1", "-port=-1"],
        &["--net", "127.0.0.1", "--p=-1"],
        &["-addr=127.0.0.1", "-p=-1", "-T=true", "--logtime_utc=false"],
        &["--a=127.0.0.1", "--port=-1", "-D=false", "-V=false"],
    ];
    for form in forms {
        let server = Server::builder().own_address().args(form).start();
        assert!(server.addr().ip().is_loopback(), "{form:?} listens on {}", server.addr());
        server.client().expect_nothing();
        assert!(!server.stderr().contains("[DBG]"), "{form:?}: {}", server.stderr());
    }
}

/// The last of several values for one flag counts.
#[test]
fn a_repeated_flag_overrides() {
    let server = Server::builder().args(&["-n", "one", "--name", "two", "-p", "4222", "-p", "-1"]).start();
    assert_eq!(server.connect().info()["server_name"], "two");
}

/// `-T=false` drops date and time from the log.
#[test]
fn the_time_can_be_left_out_of_the_log() {
    let server = Server::builder().arg("-T=false").start();
    server.await_stderr(&format!("[{}] [INF] Server is ready\n", server.pid()));
}

/// The name given on the command line appears in INFO and monitoring.
#[test]
fn a_server_can_be_named() {
    for flag in ["-n", "--name", "--server_name"] {
        let server = Server::builder().monitor().args(&[flag, "NAME"]).start();
        assert_eq!(server.connect().info()["server_name"], "NAME");
        assert_eq!(server.get_json("/varz")["server_name"], "NAME");
        server.await_stderr("Name:     NAME");
    }
}

/// A port of the caller's choice is used for clients and for monitoring.
#[test]
fn ports_can_be_chosen() {
    let free = TcpListener::bind("127.0.0.1:0").expect("a free port should be found");
    let port = free.local_addr().expect("a listener has an address").port();
    drop(free);
    let args = ["-a", "127.0.0.1", "-p", &port.to_string(), "--http_port", "-1"];
    let server = Server::builder().own_address().args(&args).start();
    assert_eq!(server.addr().port(), port);
    assert_eq!(server.get_json("/varz")["port"], port);
    assert_eq!(server.connect().info()["port"], port);
}
