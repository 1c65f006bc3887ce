//! How a server of our own is set up so that faults show: small caches and segments, changing shards, a leafnode,
//! a cluster, a listener for MQTT.

use std::fs;
use std::path::Path;

use tokio::net::TcpSocket;

use super::args::Verify;
use crate::failure::{Failure, Outcome};
use crate::process::{Installation, Process, output_of, reserve_port};
use crate::sys;
use crate::units::ServerUrl;

/// What requests to the first server begin with at its leafnode.
pub(super) const ORIGIN_API: &str = "$JS.origin.API";

/// The size of Leat's segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Segments {
    /// So small that it cleans all the time.
    Small,
    /// Larger than a commit, so that a kill can tear a change in the middle of a segment, which is then continued.
    Large,
}

impl Segments {
    /// Those of the round with this seed. They change every four rounds, since segments take time to grow.
    pub(super) fn of_round(seed: u32) -> Segments {
        if seed % 8 < 4 { Segments::Small } else { Segments::Large }
    }
}

/// An installation with the settings that a verification adds.
pub(super) struct Setup {
    pub(super) installation: Installation,
    /// It takes Leat's own flags.
    is_leat: bool,
    /// Early versions of Leat lack `--cache_size`.
    has_cache_size: bool,
    shards: Option<u8>,
    /// Its port for leafnodes or routes.
    _reserved_port: Option<TcpSocket>,
    mqtt_port: Option<TcpSocket>,
}

impl Setup {
    /// Finds out what the binary is, and makes the folder.
    pub(super) fn new(binary: &Path, options: &Verify) -> Outcome<Setup> {
        let is_leat = output_of(binary, "--version")?.contains("leat");
        if options.shards.is_some() && !is_leat {
            return Err(Failure::new(format!("--shards: {} is not Leat", binary.display())));
        }
        let has_cache_size = is_leat && output_of(binary, "--help")?.contains("--cache_size");
        let installation = Installation::new(binary, options.binary_args.as_deref(), "verify")?;
        Ok(Setup {
            installation,
            is_leat,
            has_cache_size,
            shards: options.shards,
            _reserved_port: None,
            mqtt_port: None,
        })
    }

    /// Makes this server a hub, and returns its leafnode: the same program, in a folder below. Each has its own domain.
    pub(super) fn add_leafnode(&mut self) -> Outcome<Setup> {
        let socket = reserve_port()?;
        let address = socket.local_addr()?;
        let mut leaf = self.copy_below("copier")?;
        leaf.configure("copier", &format!("reconnect: \"100ms\", remotes: [{{ url: \"nats-leaf://{address}\" }}]"))?;
        self.configure("origin", &format!("listen: \"{address}\""))?;
        self._reserved_port = Some(socket);
        Ok(leaf)
    }

    /// So many servers with routes to each other, each in a folder below that has its name.
    pub(super) fn cluster(&self, count: usize) -> Outcome<Vec<Setup>> {
        let sockets = (0..count).map(|_| reserve_port()).collect::<Outcome<Vec<_>>>()?;
        let urls = sockets.iter().map(|socket| Ok(format!("nats://{}", socket.local_addr()?)));
        let urls = urls.collect::<Outcome<Vec<_>>>()?;
        let member = |(number, socket)| {
            let (name, routes) = (server_name(number), urls.join(","));
            let mut member = self.copy_below(&name)?;
            let args = ["-n", &name, "--cluster_name", "verify", "--cluster", &urls[number], "--routes", &routes];
            member.installation.args.extend(args.map(Into::into));
            member._reserved_port = Some(socket);
            Ok(member)
        };
        sockets.into_iter().enumerate().map(member).collect()
    }

    /// Lets it listen for MQTT, and keep sessions with so many replicas.
    pub(super) fn add_mqtt(&mut self, replicas: u8) -> Outcome<()> {
        let address = self.mqtt_port.insert(reserve_port()?).local_addr()?;
        // nats-server sends a message again only after `ack_wait`, also to a client that has come back.
        self.write_config(&format!("mqtt {{ listen: \"{address}\", stream_replicas: {replicas}, ack_wait: 2s }}\n"))
    }

    pub(super) fn mqtt_url(&self) -> Option<ServerUrl> {
        self.mqtt_port.as_ref()?.local_addr().ok().map(ServerUrl::local)
    }

    fn copy_below(&self, folder: &str) -> Outcome<Setup> {
        let installation = self.installation.below(folder)?;
        Ok(Setup { installation, _reserved_port: None, mqtt_port: None, ..*self })
    }

    fn configure(&mut self, domain: &str, leafnodes: &str) -> Outcome<()> {
        self.write_config(&format!(
            "server_name: {domain}\njetstream {{ domain: {domain} }}\nleafnodes {{ {leafnodes} }}\n"
        ))
    }

    fn write_config(&mut self, text: &str) -> Outcome<()> {
        let file = self.installation.folder.join("server.conf");
        fs::write(&file, text)?;
        self.installation.args.extend(["-c".into(), file.into()]);
        Ok(())
    }

    /// Starts the server and waits until it listens. `shards` applies unless the user has chosen a number.
    pub(super) async fn start(&self, shards: u8, segments: Segments) -> Outcome<(Process, ServerUrl)> {
        let cores = sys::allowed_cpus().into_iter().cycle().take(self.shards.unwrap_or(shards).into());
        let cores = cores.map(|cpu| cpu.to_string()).collect::<Vec<_>>().join(",");
        let mut args = Vec::new();
        if self.is_leat {
            args.extend(["--segment_size", if segments == Segments::Small { "1MiB" } else { "16MiB" }]);
            args.extend(["--cores", &cores]);
        }
        if self.has_cache_size {
            // Reads go to the disk all the time.
            args.extend(["--cache_size", "1MiB"]);
        }
        self.installation.start(&args).await
    }
}

/// The name of a server of our own cluster.
pub(super) fn server_name(number: usize) -> String {
    format!("n{number}")
}
