//! Certificates as OpenSSL makes them.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use crate::support::Server;
use crate::support::require;
use crate::support::tls::Authority;

/// Runs `openssl` in the authority's directory; arguments are separated by blanks.
fn openssl(authority: &Authority, command: &str) {
    let mut openssl = require::program("openssl");
    let output = openssl.args(command.split_whitespace()).current_dir(authority.path("")).output();
    let output = output.expect("openssl should start");
    assert!(output.status.success(), "openssl {command}: {}", String::from_utf8_lossy(&output.stderr));
}

/// What `openssl s_client` gets to see that logs in with a certificate: the answer to its PING, or the error that ends
/// the connection.
fn log_in_with_openssl(server: &Server, authority: &Authority, name: &str) -> String {
    let mut client = require::program("openssl");
    client.args(["s_client", "-quiet", "-cipher", "DEFAULT@SECLEVEL=0", "-connect", &server.addr().to_string()]);
    client.args(["-cert", &format!("{name}.pem"), "-key", &format!("{name}.key")]).current_dir(authority.path(""));
    let mut client =
        client.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("a client");
    let mut input = client.stdin.take().expect("it is piped");
    // A refused client may be gone by now.
    let _ = input.write_all(b"CONNECT {\"verbose\":false}\r\nPING\r\n");
    let output = BufReader::new(client.stdout.take().expect("it is piped"));
    let mut lines = output.lines().map_while(Result::ok).filter(|line| !line.starts_with("INFO "));
    let answer = lines.next();
    // It goes on until it is told to stop.
    let _ = client.kill();
    let errors = client.wait_with_output().expect("it has ended").stderr;
    answer.unwrap_or_else(|| String::from_utf8_lossy(&errors).into_owned())
}

/// Certificates that `openssl` makes when it is told no more than it has to be: self-signed ones, which are authorities
/// too, and signed ones, which may be of X.509 version 1. They let in whom their subject names; one by another
/// authority of the same name is refused with the alert that says so, and so is one for servers only.
#[test]
fn certificates_as_openssl_makes_them() {
    let authority = Authority::new();
    let run = |command: &str| openssl(&authority, command);
    for ca in ["ca", "namesake"] {
        run(&format!("req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout {ca}.key -out {ca}.pem"));
    }
    let signed = |name: &str, key: &str, by: &str| {
        run(&format!(
            "req -newkey {key} -nodes -subj /C=DE/O=Acme/CN={name}/emailAddress=a@b.org -keyout {name}.key -out csr"
        ));
        run(&format!("x509 -req -in csr -CA {by}.pem -CAkey {by}.key -CAcreateserial -out {name}.pem"));
    };
    let p521 = "ec -pkeyopt ec_paramgen_curve:P-521";
    signed("server", p521, "ca");
    signed("signed", "rsa:2048", "ca");
    signed("short", "rsa:1024", "ca");
    signed("curve", p521, "ca");
    signed("foreign", "rsa:2048", "namesake");
    run("req -x509 -newkey rsa:2048 -nodes -subj /CN=alone/emailAddress=a@b.org -keyout alone.key -out alone.pem");
    run("req -x509 -newkey rsa:2048 -nodes -subj /CN=both -CA ca.pem -CAkey ca.key -keyout both.key -out both.pem");
    run(
        "req -x509 -newkey rsa:2048 -nodes -subj /CN=web -addext extendedKeyUsage=serverAuth -CA ca.pem -CAkey ca.key \
         -keyout web.key -out web.pem",
    );
    run("req -newkey ec -pkeyopt ec_paramgen_curve:P-521 -nodes -subj /CN=old -keyout old.key -out csr");
    run("x509 -req -in csr -signkey old.key -out old.pem");
    signed("below-old", "rsa:2048", "old");

    // Those that cannot be read do not keep the others from being used.
    run("req -x509 -newkey rsa:2048 -nodes -subj /CN=negative -set_serial -5 -keyout negative.key -out negative.pem");
    let damaged = "-----BEGIN CERTIFICATE-----\n$$$$\n-----END CERTIFICATE-----\n";
    std::fs::write(authority.path("damaged.pem"), damaged).expect("a file should be written");
    let trusted = ["ca", "negative", "alone", "damaged", "old"];
    let trusted = trusted.map(|name| std::fs::read_to_string(authority.path(&format!("{name}.pem"))));
    let trusted = trusted.map(|text| text.expect("openssl has written it")).concat();
    std::fs::write(authority.path("trusted.pem"), trusted).expect("a file should be written");
    let file = |name: &str| authority.file(name);
    let users = ["signed", "short", "curve", "below-old"].map(|name| format!("{{ user: \"CN={name},O=Acme,C=DE\" }}"));
    let text = format!(
        "tls {{ cert_file: {:?}, key_file: {:?}, ca_file: {:?}, verify_and_map: true, handshake_first: true }}\n\
         authorization {{ users: [ {}, {{ user: \"CN=alone\" }}, {{ user: \"CN=both\" }} ] }}\n",
        file("server.pem"),
        file("server.key"),
        file("trusted.pem"),
        users.join(", ")
    );
    std::fs::write(authority.path("openssl.conf"), text).expect("a file should be written");
    let server = Server::builder().args(&["-c", &file("openssl.conf")]).start();
    for name in ["signed", "short", "curve", "below-old", "alone", "both"] {
        assert_eq!(log_in_with_openssl(&server, &authority, name), "PONG", "{name}");
    }
    assert_eq!(log_in_with_openssl(&server, &authority, "old"), "-ERR 'Authorization Violation'");
    let refused = log_in_with_openssl(&server, &authority, "foreign");
    assert!(refused.contains("alert number 48"), "unknown_ca: {refused}");
    server.await_stderr("tls: failed to verify certificate: x509: certificate signed by unknown authority");
    let refused = log_in_with_openssl(&server, &authority, "web");
    assert!(refused.contains("alert number 42"), "bad_certificate: {refused}");
    server.await_stderr("tls: failed to verify certificate: x509: certificate specifies an incompatible key usage");

    if server.is_leat() {
        for number in [2, 4] {
            server.await_stderr(&format!("Certificate {number} in {} is left out", file("trusted.pem")));
        }
        let finished = Server::builder().args(&["--tlscert", &file("short.pem"), "--tlskey", &file("short.key")]);
        let finished = finished.start_in_vain();
        assert!(
            finished.stderr.contains("1024 bits") && finished.stderr.contains("openssl req"),
            "{}",
            finished.stderr
        );
    }
}
