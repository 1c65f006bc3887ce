//! Flags of NATS Streaming to its options.

use std::ffi::OsString;
use std::fs;

use std::time::Duration;

use super::{CliError, Command, parse};
use crate::config::streaming::{Cipher, StoreType};
use crate::config::{Options, streaming};

fn run(args: &[&str]) -> Result<(Options, Vec<String>), CliError> {
    match parse(args.iter().map(OsString::from))? {
        Command::Run { options, warnings } => Ok((*options, warnings)),
        other => panic!("{args:?} gave {other:?}"),
    }
}

fn streaming(args: &[&str]) -> Option<streaming::Options> {
    run(args).unwrap_or_else(|error| panic!("{args:?}: {error}")).0.streaming
}

/// Each line of arguments changes exactly the settings it should, and switches the service on.
#[test]
fn arguments_to_settings() {
    type Change = fn(&mut streaming::Options);
    let cases: &[(&[&str], Change)] = &[
        (&["--streaming"], |_| {}),
        (&["-cid", "x"], |o| o.cluster_id = "x".into()),
        (&["--cluster_id=x", "--streaming=true"], |o| o.cluster_id = "x".into()),
        (&["-st", "file", "-dir", "/d"], |o| (o.store, o.dir) = (StoreType::File, Some("/d".into()))),
        (&["--store=FILE", "--dir=/d"], |o| (o.store, o.dir) = (StoreType::File, Some("/d".into()))),
        (&["-mc=1", "-msu", "2", "-mm", "3k", "-mb", "4KB", "-ma", "1m", "-mi=1h"], |o| {
            o.limits.max_channels = 1;
            let all = &mut o.limits.of_all;
            (all.max_subs, all.max_msgs, all.max_bytes) = (2, 3000, 4096);
            (all.max_age, all.max_inactivity) = (Duration::from_secs(60), Duration::from_secs(3600));
        }),
        (&["--max_channels", "0", "--max_subs=0", "--max_msgs=0", "--max_bytes=0"], |o| {
            o.limits.max_channels = 0;
            let all = &mut o.limits.of_all;
            (all.max_subs, all.max_msgs, all.max_bytes) = (0, 0, 0);
        }),
        (&["--max_age", "1h", "--max_inactivity", "2m"], |o| {
            let all = &mut o.limits.of_all;
            (all.max_age, all.max_inactivity) = (Duration::from_secs(3600), Duration::from_secs(120));
        }),
        (&["-hbi", "1s", "-hbt", "2s", "-hbf", "3"], |o| {
            (o.hb_interval, o.hb_timeout) = (Duration::from_secs(1), Duration::from_secs(2));
            o.hb_fail_count = 3;
        }),
        (&["--hb_interval=1s", "--hb_timeout=2s", "--hb_fail_count=3"], |o| {
            (o.hb_interval, o.hb_timeout) = (Duration::from_secs(1), Duration::from_secs(2));
            o.hb_fail_count = 3;
        }),
        (&["--replace_durable", "-SD"], |o| (o.replace_durable, o.debug) = (true, true)),
        (&["-SV", "--stan_debug=false"], |o| o.trace = true),
        (&["-SDV"], |o| (o.debug, o.trace) = (true, true)),
        (&["-SDV=false"], |_| {}),
        (&["--file_sync=false", "--file_auto_sync", "2s"], |o| {
            (o.file.sync, o.file.auto_sync) = (false, Some(Duration::from_secs(2)));
        }),
        (&["--file_auto_sync=-1s"], |o| o.file.auto_sync = None),
        (&["--encryption_cipher", "aes", "--encrypt=false"], |o| o.encryption_cipher = Some(Cipher::Aes)),
        (&["--cluster_node_id", "a", "--clustered=false"], |_| {}),
    ];
    for (args, change) in cases {
        let mut expected = streaming::Options::default();
        change(&mut expected);
        assert_eq!(streaming(args), Some(expected), "{args:?}");
    }
    for args in [&[][..], &["-sd", "x", "-D"], &["-SDV", "-cid=x", "--file_sync", "--streaming=false", "-mc=1"]] {
        assert_eq!(streaming(args), None, "{args:?}");
    }
}

/// What cannot be is refused in the words of the reference, and so is what this version must not leave out.
#[test]
fn refusals() {
    for (args, error) in [
        (&["-mc", "-1"][..], "unusable value \"-1\" for flag -mc: max channels limit cannot be negative (-1)"),
        (&["--max_age=-1s"], "unusable value \"-1s\" for flag --max_age: max age limit cannot be negative (-1s)"),
        (&["-st", "x"], "unusable value \"x\" for flag -st: unknown store type: x"),
        (&["-hbf", "-1"], "unusable value \"-1\" for flag -hbf: negative"),
        (&["-hbi", "0s"], "streaming: heartbeats need some time"),
        (
            &["-st", "memory", "--clustered", "--cluster_peers", "a, b"],
            "stan: clustering mode not supported with MEMORY store type",
        ),
        (&["-cid", "a b"], "streaming: cluster ID \"a b\" cannot be part of a subject"),
    ] {
        assert_eq!(run(args).unwrap_err().reason, error, "{args:?}");
    }
    assert!(!format!("{:?}", run(&["--encryption_key", "hidden"])).contains("hidden"));
}

/// Flags of what this server does by itself, or has not, are answered with a warning each.
#[test]
fn flags_without_effect() {
    let (options, warnings) = run(&["-io_batch_size", "5", "--file_crc=false", "--sql_driver=x"]).unwrap();
    assert_eq!(options.streaming, None);
    assert_eq!(
        warnings,
        [
            "flag -io_batch_size has no effect: batches are as large as what has arrived",
            "flag --sql_driver has no effect: there is no store in a database",
        ]
    );
    for (flag, name) in [("-secure", "-secure"), ("--tls_client_cacert=ca.pem", "--tls_client_cacert")] {
        let (options, warnings) = run(&[flag]).unwrap();
        assert_eq!(options.streaming, None);
        assert_eq!(warnings, [format!("flag {name} has no effect: it is for the connection of -ns")]);
    }
    let (_, warnings) = run(&["-cid", "x", "-secure"]).unwrap();
    assert_eq!(warnings, ["streaming: credentials and TLS of the service have no effect without nats_server"]);
}

/// A file of the service is read beside the configuration file or for both, tested, and overridden by flags.
#[test]
fn files() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = dir.path().join(name);
        fs::write(&path, text).unwrap();
        path.into_os_string().into_string().unwrap()
    };
    let flat = write("flat", "server_name: one\nid: x\nlimits { mc: 5 }");
    let alone = write("alone", "id: y");
    let server = write("server", "server_name: two");

    let (options, _) = run(&["-sc", &flat, "-mc", "7"]).unwrap();
    let service = options.streaming.unwrap();
    assert_eq!((service.cluster_id.as_str(), service.limits.max_channels), ("x", 7));
    assert_eq!(options.server_name.as_deref(), Some("one"));
    let (options, _) = run(&["-c", &server, "--stan_config", &alone]).unwrap();
    assert_eq!(options.streaming.unwrap().cluster_id, "y");
    assert_eq!(options.server_name.as_deref(), Some("two"));
    assert_eq!(run(&["-sc", &alone, "--streaming=false"]).unwrap().0.streaming, None);

    for args in [&["-t", "-sc", &flat][..], &["-t", "-c", &server, "-sc", &alone]] {
        let tested = parse(args.iter().map(OsString::from));
        assert!(matches!(&tested, Ok(Command::Tested(text)) if text.contains("is valid")), "{tested:?}");
    }
    let error = parse(["-t", "-c", &server, "-sc", &flat].map(OsString::from)).unwrap_err();
    assert_eq!(error.reason, format!("{flat}:1:1: unknown field \"server_name\""));
}

#[test]
fn a_refused_url_keeps_its_password() {
    let error = run(&["-ns", "http://joe:secret@host"]).unwrap_err().to_string();
    assert!(error.contains("@host") && !error.contains("secret"), "{error}");
}
