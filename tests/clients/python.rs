//! Promises kept towards the official Python client, `nats-py`. The cases are in `tests/python/suite.py`; which
//! they are is in `cases.rs`.

use serde_json::Value;

use crate::clients::cases::script_suite;
use crate::support::ServerBuilder;
use crate::support::python_scripts::python_script;
use crate::support::scripts::run_case;
use crate::support::tls::inside_tls;

script_suite!(run);

fn run(case: &str, args: &[&str], server: ServerBuilder) {
    run_with(case, args, server, None);
}

fn run_with(case: &str, args: &[&str], server: ServerBuilder, tls: Option<&Value>) {
    let mut server = server.start();
    let mut command = python_script("suite.py", case, &server.url());
    run_case(command.args(args).envs(tls.map(|tls| ("CLIENT_TLS", tls.to_string()))), &mut server);
}

/// Inside TLS, with the handshake after INFO or before it and with a certificate of its own, the client works as in
/// clear.
#[test]
fn works_inside_tls() {
    inside_tls(|case, server, tls| run_with(case, &[], server, Some(tls)));
}
