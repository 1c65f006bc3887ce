//! The servers of a run: how each kind is told to serve MQTT, and to drop nothing of the load.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use tokio::net::TcpSocket;

use super::args::IN_FLIGHT_MAX;
use crate::failure::Outcome;
use crate::process::{Installation, Process, reserve_port};
use crate::procfs::ProcessProbe;
use crate::units::ServerUrl;

/// A server of our own.
pub(super) struct Broker {
    installation: Installation,
    is_mosquitto: bool,
    /// `None` while it is stopped.
    process: Option<Process>,
    address: SocketAddr,
    _reserved_port: TcpSocket,
}

impl Broker {
    /// Configures a server, without starting it. Its `name` tells its kind.
    pub(super) fn new(mut installation: Installation, name: &str) -> Outcome<Broker> {
        let (socket, is_mosquitto) = (reserve_port()?, name.starts_with("mosquitto"));
        let address = socket.local_addr()?;
        let args = if name.starts_with("leat") {
            // Flags leave room for a configuration file of the user.
            let (host, port) = (address.ip().to_string(), address.port().to_string());
            vec!["--mqtt_host".into(), host.into(), "--mqtt_port".into(), port.into()]
        } else {
            let file = installation.folder.join("server.conf");
            let folder = &installation.folder;
            fs::write(&file, if is_mosquitto { mosquitto_config(address, folder) } else { nats_config(address) })?;
            vec!["-c".into(), file.into()]
        };
        installation.args.splice(..0, args);
        Ok(Broker { installation, is_mosquitto, process: None, address, _reserved_port: socket })
    }

    pub(super) fn url(&self) -> ServerUrl {
        ServerUrl::local(self.address)
    }

    /// Returns when it listens.
    pub(super) async fn start(&mut self) -> Outcome<ProcessProbe> {
        let process = match self.is_mosquitto {
            true => self.installation.start_at(self.address).await?,
            false => self.installation.start(&[]).await?.0,
        };
        ProcessProbe::new(&[self.process.insert(process).pid()])
    }

    /// Sends SIGTERM, and returns when it has ended.
    pub(super) async fn stop(&mut self) -> Outcome<()> {
        let mut process = self.process.take().expect("the server runs");
        process.terminate();
        self.installation.wait_for_end(process).await
    }

    /// Fails if it has ended by itself.
    pub(super) fn ensure_running(&mut self) -> Outcome<()> {
        match self.process.as_mut().and_then(Process::exit_status) {
            Some(status) => Err(self.installation.failure(&format!("the server has ended by itself ({status})"))),
            None => Ok(()),
        }
    }
}

/// Each filter of a session is a consumer there, and only 1,000 are allowed by default.
fn nats_config(address: SocketAddr) -> String {
    format!(
        "server_name: bench\n\
         jetstream {{ limits {{ default_max_consumers: -1 }} }}\n\
         mqtt {{ listen: \"{address}\", max_ack_pending: {IN_FLIGHT_MAX} }}\n"
    )
}

/// By default it drops what exceeds 1,000 queued messages, also at QoS 0. And root would become another user, who
/// cannot write the folder and is not killed with this program; for others `user` has no effect.
fn mosquitto_config(address: SocketAddr, folder: &Path) -> String {
    let (host, port, folder) = (address.ip(), address.port(), folder.display());
    format!(
        "listener {port} {host}\nallow_anonymous true\nuser root\nconnection_messages false\nset_tcp_nodelay true\n\
         persistence true\npersistence_location {folder}/\n\
         max_queued_messages 0\nmax_inflight_messages {IN_FLIGHT_MAX}\n"
    )
}
