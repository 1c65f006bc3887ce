//! Arguments to commands and options.

use super::flags::{self, Effect};
use super::{CliError, Command, help, parse};
use crate::config::{IoMethod, Options, PortSpec, Secret};
use crate::wire::tls::{Certificate, TlsOptions};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

fn run(args: &[&str]) -> Result<Command, CliError> {
    parse(args.iter().map(OsString::from))
}

fn options(args: &[&str]) -> Options {
    match run(args) {
        Ok(Command::Run { options, .. }) => *options,
        other => panic!("{args:?} gave {other:?}"),
    }
}

/// Each line of arguments changes exactly the options it should.
#[test]
fn arguments_to_options() {
    type Change = fn(&mut Options);
    let cases: &[(&[&str], Change)] = &[
        (&[], |_| {}),
        (&["-a", "127.0.0.1", "-p", "4333"], |o| {
            (o.host, o.port) = ("127.0.0.1".into(), PortSpec::Fixed(4333));
        }),
        (&["--net=::1", "--port=-1"], |o| (o.host, o.port) = ("::1".into(), PortSpec::Any)),
        (&["-p", "1", "-p", "2"], |o| o.port = PortSpec::Fixed(2)),
        (&["-p", "0", "-m", "0", "-n", ""], |_| {}),
        (&["--server_name", "s", "-P=/x/pid"], |o| {
            (o.server_name, o.pid_file) = (Some("s".into()), Some(PathBuf::from("/x/pid")));
        }),
        (&["-m=8222", "--ports-file-dir", "/d"], |o| {
            o.http_port = Some(PortSpec::Fixed(8222));
            o.ports_file_dir = Some("/d".into());
        }),
        (&["-l", "f", "-T=false", "--logtime_utc", "--log_size_limit", "1kb"], |o| {
            (o.log_file, o.logtime, o.logtime_utc, o.log_size_limit) = (Some("f".into()), false, true, 1024);
        }),
        (&["-D", "-V"], |o| (o.debug, o.trace) = (true, true)),
        (&["-DV"], |o| (o.debug, o.trace) = (true, true)),
        (&["-VV"], |o| o.trace = true),
        (&["-DVV"], |o| (o.debug, o.trace) = (true, true)),
        (&["-DVV=false", "-D=0"], |_| {}),
        (&["--max_traced_msg_len=-1"], |_| {}),
        (&["--user", "u", "--pass", "plain$x"], |o| {
            (o.user, o.pass) = (Some("u".into()), Some(Secret::new("plain$x")));
        }),
        (&["--auth", "t"], |o| o.auth_token = Some(Secret::new("t"))),
        (&["--max_payload", "8MB", "--max-pending", "1g"], |o| {
            (o.max_payload, o.max_pending) = (8 << 20, 1_000_000_000);
        }),
        (&["--max_connections=0", "--max_subscriptions=-1", "--max_control_line", "1kb"], |o| {
            (o.max_connections, o.max_control_line) = (0, 1024);
        }),
        (&["--ping_interval", "1.5s", "--ping_max", "5", "--write_deadline", "300ms"], |o| {
            o.ping_interval = Duration::from_millis(1500);
            (o.ping_max, o.write_deadline) = (5, Duration::from_millis(300));
        }),
        (&["--auth_timeout", "3", "--lame_duck_duration", "31s", "--lame_duck_grace_period", "2s"], |o| {
            (o.auth_timeout, o.lame_duck_duration) = (Some(Duration::from_secs(3)), Duration::from_secs(31));
            o.lame_duck_grace_period = Duration::from_secs(2);
        }),
        (&["--tlscert", "c", "--tlskey=k", "--tlscacert", "a", "--tlsverify"], |o| {
            o.tls = Some(TlsOptions {
                certificates: vec![Certificate { cert_file: "c".into(), key_file: "k".into() }],
                ca_file: Some("a".into()),
                verify: true,
                ..TlsOptions::default()
            });
        }),
        (&["--no_fast_producer_stall", "--max_closed_clients", "7"], |o| {
            (o.no_fast_producer_stall, o.max_closed_clients) = (true, 7);
        }),
        (&["--cores", "0,0", "--spin-us", "20", "--ring-depth=1024", "--io-memory", "1MiB"], |o| {
            (o.cores, o.cores_are_given) = (vec![0, 0], true);
            (o.spin_us, o.ring_depth, o.io_memory) = (20, 1024, 1 << 20);
        }),
        (&["--io", "uring"], |o| (o.io, o.io_is_given) = (Some(IoMethod::Uring), true)),
        (&["--io", "uring", "--io=auto"], |_| {}),
        (&["--ring-slots", "8", "--ring_bytes", "64KiB"], |o| (o.ring_slots, o.ring_bytes) = (8, 65536)),
    ];
    for (args, change) in cases {
        let mut expected = Options::default();
        change(&mut expected);
        assert_eq!(options(args), expected, "{args:?}");
    }
}

/// Giving the default that help names changes nothing.
#[test]
fn help_names_the_defaults() {
    let mut count = 0;
    for flag in flags::all().iter().filter(|flag| matches!(flag.effect, Effect::Set(_))) {
        let default = flag.help.split_once("(default: ").and_then(|(_, text)| text.strip_suffix(')'));
        if let Some(default) = default {
            let argument = format!("{}={default}", flag.names[flag.names.len() - 1]);
            let options = options(&[&argument]);
            let streaming = options.streaming.as_ref().map(|_| Default::default());
            assert_eq!(options, Options { streaming, ..Options::default() }, "{argument}");
            count += 1;
        }
    }
    assert!(count > 40, "{count} flags have a value as their default");
}

/// What cannot be run is refused with one line that says why.
#[test]
fn arguments_to_errors() {
    let cases: &[(&[&str], &str)] = &[
        (&["-foo"], "leat: unknown flag \"-foo\" (see leat --help)"),
        (&["-p"], "leat: flag -p needs a value <port>"),
        (&["-p", "abc"], "leat: unusable value \"abc\" for flag -p: not a port (0 to 65535, or -1 for a random one)"),
        (
            &["--port=70000", "-p", "1"],
            "leat: unusable value \"70000\" for flag --port: not a port (0 to 65535, or -1 for a random one)",
        ),
        (&["-D=maybe"], "leat: unusable value \"maybe\" for flag -D: neither true nor false"),
        (&["-js=maybe"], "leat: unusable value \"maybe\" for flag -js: neither true nor false"),
        (
            &["--ping_interval", "x"],
            "leat: unusable value \"x\" for flag --ping_interval: not a duration such as 300ms, 1.5s or 2m",
        ),
        (&["--auth", ""], "leat: unusable value \"\" for flag --auth: empty, which would let everybody in"),
        (&["stray"], "leat: unrecognized command: \"stray\" (see leat --help)"),
        (
            &["-D", "false"],
            "leat: unrecognized command: \"false\"; a boolean flag takes its value after \"=\", as in -D=false",
        ),
        (&["-t"], "leat: must specify [-c, --config] option to check configuration file syntax"),
        (&["-t", "-c", "/nonexistent/x"], "leat: open /nonexistent/x: No such file or directory (os error 2)"),
        (&["-c", "/nonexistent/x"], "leat: open /nonexistent/x: No such file or directory (os error 2)"),
        (&["--tls"], "leat: TLS Server certificate must be present and valid"),
        (&["--tls", "--tlscert", "c"], "leat: TLS Server private key must be present and valid"),
        (&["--tlskey", "k"], "leat: TLS Server certificate must be present and valid"),
        (&["-ms", "1"], "leat: TLS cert and key required for HTTPS"),
        (&["-m", "-1", "-ms", "1"], "leat: can't specify both HTTP (-1) and HTTPs (1) ports"),
        (&["-n", "a b"], "leat: server name cannot contain spaces"),
        (
            &["-n", "a b", "--max_payload=100", "--max_pending=50"],
            "leat: max_payload (100) cannot be higher than max_pending (50); server name cannot contain spaces",
        ),
        (&["-sl", "zz"], "leat: unknown signal \"zz\"; the signals are ldm, stop, quit, term, reopen, reload"),
    ];
    for (args, error) in cases {
        let text = run(args).unwrap_err().to_string();
        assert_eq!(text, *error, "{args:?}");
        assert_eq!(text.lines().count(), 1);
    }
}

/// Flags of features that are not there are answered with a warning each, or none when switched off.
#[test]
fn flags_without_effect() {
    let cases: &[(&[&str], &[&str])] = &[
        (&["--js=false", "--tls=false"], &[]),
        (&["-js", "-sd", "/x"], &[]),
        (&["--io_batch_size", "5"], &["flag --io_batch_size has no effect: batches are as large as what has arrived"]),
        (
            &["--user=u", "--pass=p"],
            &["Plaintext passwords detected: other users of this machine can read them from the process list"],
        ),
    ];
    for (args, expected) in cases {
        match run(args) {
            Ok(Command::Run { warnings, .. }) => assert_eq!(warnings, *expected),
            other => panic!("{args:?} gave {other:?}"),
        }
    }
}

#[test]
fn questions() {
    assert_eq!(run(&["-h"]), Ok(Command::Help(help::short_help())));
    for args in [&["--help"], &["help"]] {
        assert_eq!(run(args), Ok(Command::Help(help::help())));
    }
    for args in [&["-v"], &["--version"], &["version"]] {
        assert_eq!(run(args), Ok(Command::Help(help::version())));
    }
    assert!(matches!(run(&["--help_tls"]), Ok(Command::Help(text)) if text.contains("TLS")));
    assert!(matches!(run(&["-c", "x", "-sl", "quit=12"]), Ok(Command::Signal(_))));
    assert_eq!(run(&["help", "-foo"]), Ok(Command::Help(help::help())));
}
