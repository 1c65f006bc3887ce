//! A server in this process that takes the streams in: for this machine only, for one user of each account with a
//! password that nobody else knows.
//!
//! It has no limits. Those of the operator's configuration apply to the store later, as if they had been lowered.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use data_encoding::HEXLOWER;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::Destination;
use super::client::Client;
use crate::config::access::accounts::{Access, Account};
use crate::config::access::authorization::{Identity, User};
use crate::config::jetstream::{self, StorageLimits};
use crate::config::{DEFAULT_ACCOUNT, IoMethod, Options, PortSpec, Secret};
use crate::jetstream::api::archive::BODY_BYTES_MAX;
use crate::server::Server;

/// The client answers no ping while it waits for its files, so no second one may come.
const PING_INTERVAL: Duration = Duration::from_secs(30 * 24 * 3600);

/// Dropping it stops the server and closes the store.
#[derive(Debug)]
pub(crate) struct Broker {
    server: Server,
    password: Secret,
}

impl Broker {
    /// Starts a server with the store of `to`.
    ///
    /// # Errors
    /// Why it does not start.
    pub(super) fn start<'a>(to: &Destination, accounts: impl Iterator<Item = &'a str>) -> Result<Self, String> {
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|error| format!("no password can be made: {error}"))?;
        let password = Secret::new(HEXLOWER.encode(&random));
        let options = options(to, access(accounts.collect(), &password));
        let mut server = Server::start(&options).map_err(|error| error.to_string())?;
        server.open().map_err(|error| error.to_string())?;
        Ok(Self { server, password })
    }

    /// With the login for an account.
    pub(crate) fn url(&self, account: &str) -> String {
        let user = utf8_percent_encode(account, NON_ALPHANUMERIC);
        format!("{user}:{}@{}", self.password.expose(), self.server.address())
    }

    pub(super) fn connect(&self, account: &str) -> io::Result<Client> {
        Client::connect(self.server.address(), account, self.password.expose())
    }
}

fn options(to: &Destination, access: Access) -> Options {
    let jetstream = jetstream::Options {
        store_dir: Some(to.path.clone()),
        key: to.keys.key.clone(),
        previous_key: to.keys.previous.clone(),
        // What a later version has written may have members that are not known here.
        is_lenient: true,
        is_importing: true,
        imports_candidates: to.is_for_cluster,
        default_max_consumers: Some(-1),
        ..jetstream::Options::default()
    };
    Options {
        host: "127.0.0.1".to_owned(),
        port: PortSpec::Any,
        access,
        jetstream: Some(jetstream),
        // The other server may have allowed any size.
        max_payload: BODY_BYTES_MAX as usize,
        max_pending: BODY_BYTES_MAX as usize,
        ping_interval: PING_INTERVAL,
        // The kernel is slow to give back the locked memory of rings, which the server after this one needs at once.
        io: Some(IoMethod::Epoll),
        cores: to.server.cores.clone(),
        cores_are_pinned: false,
        segment_size: to.server.segment_size,
        cache_size: to.server.cache_size,
        ..Options::default()
    }
}

/// Each account has a user of its own name.
fn access(accounts: BTreeSet<&str>, password: &Secret) -> Access {
    let mut access = Access::default();
    for name in accounts {
        let identity = Identity::Password { user: name.to_owned(), password: Some(password.clone()) };
        let users = vec![User { identity, permissions: None, connection_types: Vec::new(), proxy_required: false }];
        if name == DEFAULT_ACCOUNT {
            access.users = users;
        } else {
            let storage = Some(StorageLimits::default());
            access.accounts.push(Account { name: name.to_owned(), users, storage, ..Account::default() });
        }
    }
    access
}
