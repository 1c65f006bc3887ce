//! A server of this program that takes the streams in: for this machine only, for one user of each account with a
//! password that nobody else knows.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _, Seek as _};
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use data_encoding::HEXLOWER;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::super::directory::key_for;
use super::client::Client;
use crate::base::sys;
use crate::config::{DEFAULT_ACCOUNT, Secret};
use crate::jetstream::api::archive::BODY_BYTES_MAX;

/// How often it is looked whether the server is ready.
const LOOK_EVERY: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub(super) struct Broker {
    child: Child,
    address: SocketAddr,
    password: String,
    log: File,
}

/// A directory that only this user can look into. Dropping it removes it with all that is in it.
#[derive(Debug)]
struct Private(PathBuf);

impl Drop for Private {
    fn drop(&mut self) {
        // Whoever clears temporary files finds what is left.
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn random() -> io::Result<String> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(HEXLOWER.encode(&bytes))
}

#[derive(Deserialize)]
struct Ports {
    nats: Vec<String>,
}

impl Broker {
    /// Starts a server with this store, and waits until it is ready.
    ///
    /// # Errors
    /// Why it does not start, in its own words if it has any.
    pub(super) fn start<'a>(store: &Path, accounts: impl Iterator<Item = &'a str>) -> Result<Self, String> {
        let failed = |error: io::Error| format!("no server can be started for {}: {error}", store.display());
        let password = random().map_err(failed)?;
        let directory = Private(std::env::temp_dir().join(format!("leat-import-{}", random().map_err(failed)?)));
        DirBuilder::new().mode(0o700).create(&directory.0).map_err(failed)?;
        let (config, log) = (directory.0.join("server.conf"), directory.0.join("log"));
        fs::write(&config, configuration(store, &directory.0, accounts, &password)).map_err(failed)?;
        let log = File::options().create(true).append(true).read(true).open(log).map_err(failed)?;
        let mut command = Command::new(std::env::current_exe().map_err(failed)?);
        command.arg("-c").arg(&config).stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(log.try_clone().map_err(failed)?);
        sys::end_with_parent(&mut command);
        let mut child = command.spawn().map_err(failed)?;
        let ports = directory.0.join(format!("nats-server_{}.ports", child.id()));
        while !ports.exists() {
            if child.try_wait().map_err(failed)?.is_some() {
                return Err(last_words(&log));
            }
            thread::sleep(LOOK_EVERY);
        }
        let mut broker = Self { child, address: ([127, 0, 0, 1], 0).into(), password, log };
        let ports: Ports =
            serde_json::from_slice(&fs::read(&ports).map_err(failed)?).map_err(|error| failed(error.into()))?;
        let address = ports.nats.iter().find_map(|url| url.strip_prefix("nats://")?.parse().ok());
        broker.address = address.ok_or_else(|| failed(io::ErrorKind::AddrNotAvailable.into()))?;
        Ok(broker)
    }

    pub(super) fn connect(&self, account: &str) -> io::Result<Client> {
        Client::connect(self.address, account, &self.password)
    }

    /// Ends the server as its users would, so that the store is closed.
    ///
    /// # Errors
    /// It has not ended well.
    pub(super) fn stop(mut self) -> Result<(), String> {
        let is_well = self.end().map_err(|error| error.to_string())?;
        if is_well { Ok(()) } else { Err(last_words(&self.log)) }
    }

    fn end(&mut self) -> io::Result<bool> {
        if self.child.try_wait()?.is_none() {
            sys::kill(self.child.id().cast_signed(), libc::SIGTERM)?;
        }
        Ok(self.child.wait()?.success())
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        // Whoever wants to know how it ends has called `stop`.
        let _ = self.end();
    }
}

/// The configuration: each value is JSON, which the file may hold.
fn configuration<'a>(
    store: &Path,
    directory: &Path,
    accounts: impl Iterator<Item = &'a str>,
    password: &str,
) -> String {
    let (mut users, mut others) = (Vec::new(), Map::new());
    for account in accounts {
        let user = json!({ "user": account, "password": password });
        if account == DEFAULT_ACCOUNT {
            users = vec![user];
        } else {
            others.insert(account.to_owned(), json!({ "jetstream": "enabled", "users": [user] }));
        }
    }
    let key = key_for(store);
    let mut lines = vec![
        ("listen", json!("127.0.0.1:-1")),
        // The other server may have allowed any size.
        ("max_payload", json!(BODY_BYTES_MAX)),
        ("max_pending", json!(BODY_BYTES_MAX)),
        ("ports_file_dir", json!(directory)),
        // What a later version has written may have members that are not known here.
        ("jetstream", json!({ "store_dir": store, "strict": false, "key": key.as_ref().map_or("", Secret::expose) })),
    ];
    if !users.is_empty() {
        lines.push(("authorization", json!({ "users": users })));
    }
    if !others.is_empty() {
        lines.push(("accounts", Value::Object(others)));
    }
    lines.into_iter().map(|(key, value)| format!("{key}: {value}\n")).collect()
}

/// Why a server has ended: the last line of its log, without time and level.
fn last_words(mut log: &File) -> String {
    let mut text = String::new();
    let read = log.rewind().and_then(|()| log.read_to_string(&mut text));
    let line = text.lines().next_back().filter(|_| read.is_ok()).unwrap_or("the server has ended without a word");
    line.split_once("[FTL] ").or_else(|| line.split_once("[ERR] ")).map_or(line, |(_, words)| words).to_owned()
}
