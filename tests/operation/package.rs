//! What goes into the Debian package: completions and manual pages have all that help has, and the configuration keeps
//! to this machine. `tools/packaging/test-deb` installs the package itself.

use std::fs;
use std::process::Command;

use serde_json::json;

use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{Server, leat_command, require, skip_on_peer};

fn printed(command: &mut Command) -> String {
    let output = command.output().expect("it should run");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

/// The names of flags in help, with their dashes.
fn flags() -> Vec<String> {
    let help = printed(leat_command().arg("--help"));
    let lines = help.lines().filter_map(|line| line.strip_prefix("        ").or(line.strip_prefix("    ")));
    let names = lines.flat_map(|line| line.split(' ').take_while(|word| word.starts_with('-')));
    let names: Vec<_> = names.map(|name| name.trim_end_matches(',').to_owned()).collect();
    assert!(names.len() > 150, "{names:?}");
    names
}

#[test]
fn bash_completes_flags_commands_and_pages() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let script = dir.path().join("leat.bash");
    fs::write(&script, printed(leat_command().args(["generate", "completions", "bash"]))).expect("it can be written");
    let complete = |line: &str| -> Vec<String> {
        let ask = r#". "$0"; COMP_WORDS=("$@") COMP_CWORD=$(($# - 1)); _leat leat "${@: -1}" "${@: -2:1}"
                     echo "${COMPREPLY[@]}""#;
        let offered = printed(require::program("bash").args(["-c", ask]).arg(&script).args(line.split(' ')));
        offered.split_whitespace().map(|word| word.trim_start_matches('-').to_owned()).collect()
    };
    let offered = complete("leat -");
    for flag in flags() {
        assert!(offered.iter().any(|name| name == flag.trim_start_matches('-')), "{flag}");
    }
    assert_eq!(complete("leat check --store_d"), ["store_dir"]);
    assert_eq!(complete("leat store ver"), ["verify"]);
    assert_eq!(complete("leat manual oper"), ["operating"]);
    for shell in ["fish", "zsh"] {
        assert!(printed(leat_command().args(["generate", "completions", shell])).contains("log_format"), "{shell}");
    }
}

#[test]
fn manual_pages_have_every_flag_and_command() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    printed(leat_command().args(["generate", "man"]).arg(dir.path().join("man")));
    let page = |name: &str| fs::read_to_string(dir.path().join(format!("man/{name}.1"))).expect(name).replace('\\', "");
    let main = page("leat");
    for flag in flags() {
        assert!(main.contains(&flag), "{flag}");
    }
    assert!(page("leat-check").contains("Exit codes") && page("leat-migrate").contains("--max-pause"));
    assert!(page("leat-store-dump").contains("--from"));
    assert!(page("leat-redrive-send").contains("--keep"));
    assert!(page("leat-backup-now").contains("--full") && page("leat-restore").contains("--replicas"));
}

#[test]
fn the_packaged_configuration_serves_jetstream_on_loopback() {
    skip_on_peer("the_packaged_configuration_serves_jetstream_on_loopback");
    let text = include_str!("../../tools/packaging/debian/leat.conf");
    let config = Config::new(&text.replace(":4222", ":-1").replace(":8222", ":-1").replace("/var/lib/leat/", ""));
    assert_eq!(config.test().code, Some(0));
    let server = Server::builder().own_address().args(&["-c", config.path()]).start();
    let varz = server.get_json("/varz");
    assert_eq!((&varz["host"], &varz["http_host"]), (&json!("127.0.0.1"), &json!("127.0.0.1")));
    let mut api = JsApi::new(server.requester());
    api.create_stream("S", &json!({}));
    assert_eq!(api.ask("S", "x")["seq"], 1);
    assert!(server.dir().join("jetstream/store.json").exists());
}
