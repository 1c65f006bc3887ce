//! The help and version texts, written from the table of flags.

use std::fmt::Write as _;

use indexmap::IndexSet;

use super::flags::{self, Effect, Flag};
use crate::base::version::{COMPATIBLE_WITH, VERSION};

/// Column at which explanations start.
const TEXT_COLUMN: usize = 37;

/// Longest line.
const WIDTH: usize = 120;

/// Indentation of a flag that has long names only.
const LONG_NAME_COLUMN: usize = 8;

/// Text of `--version`. Tools look for ` v` and the version of the reference server in it.
pub(super) fn version() -> String {
    format!("leat {VERSION} (nats-server: v{COMPATIBLE_WITH})")
}

/// Text of `-h`.
pub(super) fn short_help() -> String {
    const TASKS: [(&str, &[&str]); 5] = [
        ("Start a server", &["config", "addr", "port", "name", "http_port"]),
        ("Store messages", &["jetstream", "store_dir"]),
        ("Join a cluster", &["cluster_name", "cluster", "routes"]),
        ("Secure it", &["user", "pass", "tlscert", "tlskey"]),
        ("Learn more", &["help", "version"]),
    ];
    let mut text = format!("\nUsage: {USAGE}\n");
    for (task, names) in TASKS {
        let _ = writeln!(text, "\n{task}:");
        for name in names {
            write_flag(&mut text, &flags::all()[flags::find(name).expect("the table has each of these")]);
        }
    }
    text
}

/// Text of `--help`.
pub(super) fn help() -> String {
    let mut text = format!("\nUsage: {USAGE}\n");
    let (without_effect, flags): (Vec<_>, Vec<_>) =
        flags::all().iter().partition(|flag| matches!(flag.effect, Effect::Ignored(_)));
    for section in flags.iter().map(|flag| flag.section).collect::<IndexSet<_>>() {
        // Writing to a String cannot fail.
        let _ = writeln!(text, "\n{section}:");
        flags.iter().filter(|flag| flag.section == section).for_each(|flag| write_flag(&mut text, flag));
    }
    let _ = writeln!(text, "\n{WITHOUT_EFFECT}:");
    for flag in without_effect {
        write_flag(&mut text, flag);
    }
    text.push_str(NOTES);
    text
}

/// Text of `--help_tls`.
pub(super) fn help_tls() -> String {
    "\nTLS needs a certificate and its key, as PEM files:\n\n\
     \x20   leat --tls --tlscert server-cert.pem --tlskey server-key.pem\n\n\
     Clients are required to present a certificate, signed by an authority of the CA file, with\n\n\
     \x20   leat --tlsverify --tlscert server-cert.pem --tlskey server-key.pem --tlscacert ca.pem\n\n\
     The tls block of the configuration file knows more (see --sample_config).\n"
        .to_owned()
}

fn write_flag(text: &mut String, flag: &Flag) {
    let indent = if flag.names[0].starts_with("--") { LONG_NAME_COLUMN } else { 4 };
    let mut line = format!("{:indent$}{}", "", flag.names.join(", "));
    if !flag.is_boolean() {
        let _ = write!(line, " <{}>", flag.value);
    }
    if line.len() >= TEXT_COLUMN {
        let _ = writeln!(text, "{line}");
        line.clear();
    }
    for word in flag.help.split(' ') {
        if line.len() + word.len() >= WIDTH {
            let _ = writeln!(text, "{line}");
            line.clear();
        }
        let _ = match line.len() {
            ..TEXT_COLUMN => write!(line, "{:1$}{word}", "", TEXT_COLUMN - line.len()),
            _ => write!(line, " {word}"),
        };
    }
    let _ = writeln!(text, "{line}");
}

/// The forms of the command line, indented for a place behind `Usage: `.
pub(super) const USAGE: &str = "leat [options]
       leat check [options] (see leat check --help)
       leat store <command> (see leat store --help)
       leat migrate <step> (see leat migrate --help)
       leat redrive <command> (see leat redrive --help)
       leat backup <command> (see leat backup --help)
       leat restore <archive> (see leat restore --help)
       leat manual [page]
       leat generate <command> (see leat generate --help)";

/// Title of the flags that are only accepted.
pub(super) const WITHOUT_EFFECT: &str = "Accepted without effect";

/// What holds for all flags.
pub(super) const NOTES: &str = "
Flags take one dash or two, and a value after a space or \"=\" (booleans only after \"=\").
Sizes: 4096, 64KB, 8MiB. Durations: 300ms, 1.5s, 2m; a bare number means seconds.
";

#[cfg(test)]
mod tests {
    use super::*;

    /// Help has every name of every flag and stays within a terminal's width.
    #[test]
    fn help_is_complete() {
        let text = help();
        for flag in flags::all() {
            assert!(text.contains(&flag.names.join(", ")), "{:?}", flag.names);
        }
        assert!(text.contains("\n    -p, --port <port>                Port to listen on for clients"), "{text}");
        assert!(text.contains("\n        --ports_file_dir <dir>       Directory for"), "{text}");
        for line in text.lines() {
            assert!(line.len() <= WIDTH, "{line}");
        }
    }

    #[test]
    fn flags_are_grouped_by_task() {
        let section = |name| flags::all()[flags::find(name).unwrap()].section;
        assert_eq!(["js", "sd", "cluster", "routes"].map(section), ["JetStream", "JetStream", "Cluster", "Cluster"]);
        assert!(short_help().lines().count() <= 40, "{}", short_help());
    }

    /// Scripts cut the reference version out of the version line.
    #[test]
    fn version_names_the_reference() {
        assert!(version().starts_with("leat 0."));
        assert!(version().contains(" v2.15.1"));
    }
}
