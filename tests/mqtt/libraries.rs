//! mosquitto's commands, paho-mqtt, MQTT.js and rumqttc.
//!
//! The scripts publish and subscribe on one server of a cluster, and ask for the leader of the stream to be killed halfway.

use std::net::SocketAddr;
use std::process::Command;

use rumqttc::{Event, MqttOptions, Packet, QoS};

use super::device::Hello;
use super::failover::{self, STREAM};
use super::start_with;
use crate::support::cluster::Cluster;
use crate::support::installs::output_of;
use crate::support::node_scripts::node_script;
use crate::support::python_scripts::python_script;
use crate::support::scripts::{run_case, run_case_with};
use crate::support::tls::Authority;
use crate::support::{TIMEOUT, require};

/// A cluster whose last server leads the stream, and where clients connect to the first.
fn led_by_last() -> (Cluster, SocketAddr) {
    let cluster = failover::start_with("");
    Hello::persistent("first").connect(&cluster[0]).disconnect();
    cluster.await_current(STREAM);
    cluster.make_leader(STREAM, 2);
    let address = cluster[0].mqtt_addr();
    (cluster, address)
}

fn through_failover(script: impl Fn(&str) -> Command) {
    let (mut cluster, address) = led_by_last();
    run_case_with(&mut script(&format!("mqtt://{address}")), |_| cluster.kill(2));
}

#[test]
fn paho_goes_through_a_failover() {
    through_failover(|url| python_script("mqtt.py", "failover", url));
}

#[test]
fn mqtt_js_goes_through_a_failover() {
    through_failover(|url| node_script("mqtt.mjs", "failover", url));
}

#[test]
fn mqtt_js_works_over_websocket() {
    let (_config, mut server) = start_with("", "websocket { listen: \"127.0.0.1:-1\", no_tls: true }");
    run_case(&mut node_script("mqtt.mjs", "steady", &format!("ws://{}/mqtt", server.websocket_addr())), &mut server);
}

#[test]
fn rumqttc_goes_through_a_failover() {
    const COUNT: usize = 400;
    let (mut cluster, address) = led_by_last();
    let mut options = MqttOptions::new("rust", address.ip().to_string(), address.port());
    options.set_clean_session(false);
    let (client, mut connection) = rumqttc::Client::new(options, COUNT + 1);
    client.subscribe("a", QoS::ExactlyOnce).unwrap();
    (0..COUNT).for_each(|number| client.publish("a", QoS::ExactlyOnce, false, number.to_string()).unwrap());
    let mut count = 0;
    while count < COUNT {
        if let Event::Incoming(Packet::Publish(message)) = connection.recv_timeout(TIMEOUT).unwrap().unwrap() {
            assert_eq!(message.payload, count.to_string());
            count += 1;
            if count == COUNT / 4 {
                cluster.kill(2);
            }
        }
    }
}

/// Runs a command of mosquitto-clients, and returns its output.
fn mosquitto(name: &str, address: SocketAddr, args: &str) -> String {
    let mut command = require::program(name);
    command.args(["-h", &address.ip().to_string(), "-p", &address.port().to_string()]).args(args.split(' '));
    output_of(&mut command).expect("the command should succeed")
}

#[test]
fn mosquitto_goes_through_a_failover_in_each_version() {
    let (mut cluster, address) = led_by_last();
    let versions = ["31", "311", "5"];
    for version in versions {
        mosquitto("mosquitto_sub", address, &format!("-V {version} -i s{version} -c -q 2 -t a -E"));
    }
    mosquitto("mosquitto_pub", address, "-V 31 -q 2 -t a -m before");
    cluster.kill(2);
    mosquitto("mosquitto_pub", address, "-V 5 -q 2 -t a -m after");
    for version in versions {
        let args = format!("-V {version} -i s{version} -c -q 2 -t other -C 2 -W 20");
        assert_eq!(mosquitto("mosquitto_sub", cluster[1].mqtt_addr(), &args).trim(), "before\nafter");
    }
}

#[test]
fn mosquitto_logs_in_by_its_certificate() {
    let authority = Authority::new();
    let [ca, cert, key, own, own_key] =
        ["ca", "server", "server-key", "client", "client-key"].map(|it| authority.file(&format!("{it}.pem")));
    let tls = format!("tls {{ cert_file: {cert:?}, key_file: {key:?}, ca_file: {ca:?}, verify_and_map: true }}");
    let (_config, server) = start_with(&tls, "authorization { users: [{user: \"client@example.org\"}] }");
    let secured = format!("--cafile {ca} --cert {own} --key {own_key} -t a");
    mosquitto("mosquitto_pub", server.mqtt_addr(), &format!("{secured} -q 1 -r -m kept"));
    assert_eq!(mosquitto("mosquitto_sub", server.mqtt_addr(), &format!("{secured} -C 1 -W 20")).trim(), "kept");
}

#[test]
fn a_listener_in_clear_beside_one_with_tls_is_warned_of() {
    let authority = Authority::new();
    let [cert, key] = ["server.pem", "server-key.pem"].map(|name| authority.file(name));
    let tls = format!("tls {{ cert_file: {cert:?}, key_file: {key:?} }}");
    let (_config, server) = start_with("", &tls);
    server.await_stderr("MQTT: the listener has no TLS");
    let (_config, server) = start_with(&tls, &tls);
    assert!(!server.stderr().contains("has no TLS"));
}
