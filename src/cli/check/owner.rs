//! Whether the store belongs to a JetStream server of another name.
//!
//! The log with the cluster's metadata is read as `leat store` reads it, but without a lock, which would keep a server
//! from starting. A store that is in use is not read, since its files change.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::base::server_id::ServerId;
use crate::cli::store_tool::directory::{StoreDirectory, Unusable};
use crate::cli::store_tool::reading;
use crate::config::Options;
use crate::host::{Finding, Problem, Verdict};
use crate::io::disk::layout::{LOCK, directory_of};
use crate::jetstream::cluster::store_owner;
use crate::server::{store_directory, store_keys};
use crate::storage::log::LogId;

/// The log with the replica of the meta group.
const META_LOG: LogId = LogId(0);

/// `None` without JetStream, or if there is no store yet.
pub(super) fn examine(options: &Options) -> Option<Finding> {
    options.jetstream.as_ref()?;
    let store = store_directory(options).filter(|store| store.join(directory_of(META_LOG)).exists())?;
    Some(Finding::new("Store owner", judge(&store, options)))
}

fn judge(store: &Path, options: &Options) -> Verdict {
    if is_in_use(store) {
        return Verdict::Fine(
            "not checked: a server is using the store; its /healthz reports a wrong owner".to_owned(),
        );
    }
    let unknown = |why: &str, remedy: &str| Verdict::Warning(Problem::new(format!("cannot be told: {why}"), remedy));
    let keys = match store_keys(options) {
        Ok(keys) => Vec::from_iter(keys.key.into_iter().chain(keys.previous)),
        Err(error) => return unknown(&error.to_string(), "configure one encryption key"),
    };
    let owner = StoreDirectory::open_without_lock(store, &keys).and_then(|directory| {
        reading::open(&directory, META_LOG, &|_| {}).map(|log| store_owner(&log.store, &log.report))
    });
    match owner {
        Ok(None) => Verdict::Fine("any server_name: the store has no metadata of a JetStream cluster".to_owned()),
        Ok(Some((id, name))) => match &options.server_name {
            Some(own) if ServerId::of(own) == id => Verdict::Fine(format!("this server, {own:?}")),
            _ => {
                let owner = name.map_or_else(|| format!("the server with peer id {id}"), |it| format!("server {it:?}"));
                Verdict::Failure(Problem::new(
                    format!("{} belongs to {owner}: its replicated streams would not be served", store.display()),
                    "give this server that server_name, or an empty store if that server runs elsewhere",
                ))
            }
        },
        Err(Unusable::Locked(_) | Unusable::WrongKey(_)) => {
            unknown("the store is encrypted, and no configured key opens it", "configure the store's encryption key")
        }
        Err(error) => unknown(&error.to_string(), "run `leat store verify` on the stopped store, as the server's user"),
    }
}

/// Whether the kernel lists a server's lock on the store. It hides those of other containers and hosts. Only the inode is
/// compared, as btrfs and overlayfs list another device than `stat` tells.
fn is_in_use(store: &Path) -> bool {
    let Ok(lock) = store.join(LOCK).metadata() else { return false };
    let inode = format!(":{} ", lock.ino());
    let locks = fs::read_to_string("/proc/locks").unwrap_or_default();
    locks.lines().any(|line| line.contains(" WRITE ") && line.contains(&inode))
}
