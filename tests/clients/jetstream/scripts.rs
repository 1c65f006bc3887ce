//! The cases that the scripts of the clients for Python, Node and C play: `tests/python/jetstream.py`,
//! `tests/node/jetstream.mjs` and `tests/c/jetstream.c`. Cases of one name make the same promises.

use std::process::Command;

use super::{server, two_accounts};
use crate::support::Server;
use crate::support::config::Config;
use crate::support::scripts::run_case;

/// Plays each case against a new server.
macro_rules! played {
    ($client:ident, $script:expr => { $($case:ident),* $(,)? }) => {
        mod $client {
            crate::support::shard_suite!(two_shards = 2 => { $($case,)* });
            $(
                fn $case(shards: usize) {
                    super::play(stringify!($case), shards, $script);
                }
            )*
        }
    };
}

played!(python, |case, url| crate::support::python_scripts::python_script("jetstream.py", case, url) => {
    streams, limits, retention, publishing, republishing, counters, batches, schedules, pull, push, ordered,
    acknowledgements, selections, consumers, restart, key_value, key_value_watch, key_value_expiry, key_value_markers,
    object_store, accounts,
});

played!(node, |case, url| crate::support::node_scripts::node_script("jetstream.mjs", case, url) => {
    streams, direct_get, direct_get_batch, limits, retention, publishing, republishing, counters, batches, schedules,
    priority_groups, pull, push, ordered, acknowledgements, selections, consumers, advisories, restart, key_value,
    key_value_watch, key_value_expiry, key_value_markers, object_store, accounts, domain,
});

played!(c, |case, url| crate::support::c_programs::c_script("jetstream", case, url) => {
    streams, retention, publishing, pull, push, ordered, acknowledgements, selections, restart, key_value,
    key_value_watch, accounts,
});

fn play(case: &str, shards: usize, script: impl Fn(&str, &str) -> Command) {
    let config = match case {
        "accounts" => Some(two_accounts()),
        "domain" => Some(Config::new("jetstream { domain: hub }")),
        _ => None,
    };
    let mut settings = server(shards);
    if let Some(config) = &config {
        settings = settings.args(&["-c", config.path()]);
    }
    let mut server = settings.start();
    let mut command = script(case, &server.url());
    if case == "restart" {
        command.arg(ending(&server));
    }
    run_case(&mut command, &mut server);
}

/// How a server ends whose client counts on what was acknowledged. The reference server writes that down later, unless
/// it is told to stop.
pub(super) fn ending(server: &Server) -> &'static str {
    if server.is_leat() { "kill" } else { "stop" }
}
