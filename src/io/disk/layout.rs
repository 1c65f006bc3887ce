//! Names of what is in the directory of a store.
//!
//! ```text
//! lock                        whoever has this file locked uses the store; it holds the number of that process
//! ft.lock                     whoever has this file locked is the active member of a fault-tolerance group
//! store.json                  which store this is, and how many logs it has
//! store.key                   the encrypted key of an encrypted store
//! store.import                digests of the other server's files in this directory, if the store was made from them
//! store.used-000              empty: the first log has been written to
//! log-000/store.json          a copy of store.json
//! log-000/store.key           likewise
//! log-000/00000000.segment    a segment of the first log
//! log-000/00000000.index      its index, which is built again if it is missing
//! log-000/newest              the note of its newest segment
//! log-000/newest.new          the note before that, to be written over by the next one
//! log-000/losses.json         which files the log has lacked, if any, and whether the operator has accepted that
//! log-001/…                   the next log; it may be a symbolic link to a directory on another disk
//! log-001/lock                behind such a link: as the lock of the store
//! log-001/owner               likewise: the path of the store that has the link
//! ```

use crate::storage::log::{LogId, Slot};

pub(crate) const LOCK: &str = "lock";
pub(crate) const LEASE: &str = "ft.lock";
pub(crate) const IDENTITY: &str = "store.json";
/// The key of the blocks of an encrypted store.
pub(crate) const KEY: &str = "store.key";
/// The record of the import that has made the store.
pub(crate) const IMPORTED: &str = "store.import";
/// The path of the store that a log on another disk belongs to.
pub(crate) const OWNER: &str = "owner";
/// The note of the newest segment of a log.
pub(crate) const NOTE: &str = "newest";
/// What a log has lost with its files. It is empty if the directory was.
pub(crate) const LOSSES: &str = "losses.json";
/// How the name of an index ends.
const INDEX: &str = ".index";
/// A file by which direct I/O is tried.
pub(crate) const PROBE: &str = "probe";
/// Behind the name of a file that is on its way to its name.
pub(crate) const ON_ITS_WAY: &str = ".new";

/// The folder of the OCSP responses about the server's own certificates.
pub(crate) const OCSP: &str = "ocsp";

/// Whether a file of this name may be beside the logs.
pub(crate) fn is_in_store(name: &str) -> bool {
    [LOCK, LEASE].contains(&name)
        || [IDENTITY, KEY, IMPORTED].contains(&name.strip_suffix(ON_ITS_WAY).unwrap_or(name))
        || usage_mark_named(name).is_some()
}

/// Whether something of this name is no part of a store, and yet no surprise in its directory.
pub(crate) fn is_beside_store(name: &str) -> bool {
    ["lost+found", OCSP].contains(&name)
}

/// Whether a file of this name may be beside the segments of a log.
pub(crate) fn is_in_log(name: &str) -> bool {
    let exchanged = [IDENTITY, KEY, NOTE, OWNER, LOSSES];
    index_named(name).is_some()
        || [PROBE, LOCK].contains(&name)
        || exchanged.contains(&name.strip_suffix(ON_ITS_WAY).unwrap_or(name))
}

/// The name of a log's directory.
pub(crate) fn directory_of(log: LogId) -> String {
    format!("log-{:03}", log.0)
}

/// The log whose directory has that name. There is one name for each, without signs.
pub(crate) fn log_named(name: &str) -> Option<LogId> {
    let log = LogId(name.strip_prefix("log-")?.parse().ok()?);
    (directory_of(log) == name).then_some(log)
}

/// The name of the file which says that a log has been written to.
pub(crate) fn usage_mark_of(log: LogId) -> String {
    format!("store.used-{:03}", log.0)
}

/// The log whose mark has that name.
pub(crate) fn usage_mark_named(name: &str) -> Option<LogId> {
    let log = LogId(name.strip_prefix("store.used-")?.parse().ok()?);
    (usage_mark_of(log) == name).then_some(log)
}

/// The name of a slot's file.
pub(crate) fn file_of(slot: Slot) -> String {
    slot.to_string()
}

/// The name of the index file beside that.
pub(crate) fn index_of(slot: Slot) -> String {
    format!("{:08}{INDEX}", slot.0)
}

/// The slot whose index has that name.
pub(crate) fn index_named(name: &str) -> Option<Slot> {
    let slot = Slot(name.strip_suffix(INDEX)?.parse().ok()?);
    (index_of(slot) == name).then_some(slot)
}

/// The slot whose file has that name. There is one name for each, without signs.
pub(crate) fn slot_named(name: &str) -> Option<Slot> {
    let slot = Slot(name.strip_suffix(".segment")?.parse().ok()?);
    (file_of(slot) == name).then_some(slot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_one_name_of_a_slot_is_a_segment() {
        for (name, slot) in [("00000000.segment", 0), ("00000012.segment", 12), ("4294967295.segment", u32::MAX)] {
            assert_eq!(slot_named(name), Some(Slot(slot)));
        }
        for name in ["12.segment", "+0000012.segment", "000000012.segment", "00000012.segment.bak", "store.json", ""] {
            assert_eq!(slot_named(name), None, "{name}");
        }
    }

    #[test]
    fn each_place_has_its_files() {
        for (name, in_store, in_log) in [
            ("lock", true, true),
            ("owner", false, true),
            ("lock.new", false, false),
            ("store.json", true, true),
            ("store.json.new", true, true),
            ("store.key", true, true),
            ("store.key.new", true, true),
            ("store.import", true, false),
            ("store.used-001", true, false),
            ("newest", false, true),
            ("newest.new", false, true),
            ("00000012.index", false, true),
            ("12.index", false, false),
            ("probe", false, true),
            ("probe.new", false, false),
            (".new", false, false),
        ] {
            assert_eq!((is_in_store(name), is_in_log(name)), (in_store, in_log), "{name}");
        }
    }
}
