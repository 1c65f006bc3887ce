//! The files of nats-streaming-server with a channel `c` are imported into a real store, which is then opened.
//!
//! | Line | Meaning |
//! |---|---|
//! | `server FIELDS`, `client KIND FIELDS`, `sub KIND FIELDS` | a record of `server.dat`, `clients.dat`, `subs.dat` |
//! | `message SLICE FIELDS` | a record of `msgs.SLICE.dat`, with its entry in the index |
//! | `offset SLICE OFFSET` | an entry of the index alone |
//!
//! Protobuf fields are `TAG=NUMBER` or `TAG:BYTES`. The store is sound and has what the import has printed. No message
//! is missing without a report, and no subscription is ahead of its channel.

use tempfile::TempDir;

use super::Files;
use crate::cli::store_tool::import::report::Printed;
use crate::cli::store_tool::import::{Destination, channels};
use crate::cli::store_tool::{directory, verify};
use crate::io::disk::engine::Engine;
use crate::io::disk::store_directory::StoreDirectory;
use crate::sim::fuzz::fuzz;
use crate::sim::fuzz::notation::{bytes, number, words};
use crate::storage::log::format::varint;
use crate::storage::store::Options;
use crate::streaming::channel_of;

const VERSION: [u8; 4] = [1, 0, 0, 0];

#[test]
fn import_streaming() {
    fuzz("import_streaming", Vec::new(), |script| {
        let (sound, messages) = files(script);
        let damaged = sound.damaged(script);
        let (from, to, mut out) = (damaged.write(), TempDir::new().unwrap(), Vec::new());
        // One log, however many processors there are.
        drop(StoreDirectory::open(to.path(), 1).unwrap());
        let mut report = Printed::new(&mut out);
        let imported = channels::import(from.path(), None, &Destination::of_command(to.path()), &mut report);
        assert!(imported.is_ok(), "the import gives up");
        let is_whole = report.is_whole;
        let out = String::from_utf8(out).unwrap();
        let stored = check_store(&to);
        let line = stored.map_or("channel c: left out".to_owned(), |count| format!("channel c: {count} message"));
        assert!(out.contains(&line), "the store differs from the output: {line}, but {out}");
        if is_whole && sound.is_almost(&damaged) {
            assert_eq!(stored, Some(messages), "missing messages are not reported");
        }
    });
}

/// Returns the number of messages in the channel, if the store has it.
fn check_store(path: &TempDir) -> Option<u64> {
    let verification = verify::verify(&directory::StoreDirectory::open(path.path()).unwrap(), &|_| {}).unwrap();
    assert_eq!(verification.damages(), 0, "the new store is damaged: {verification:?}");
    let (engine, report) = Engine::open(path.path(), Options::default()).unwrap();
    assert_eq!(report.senseless, 0, "records that cannot be read back");
    let store = engine.store();
    let of = store.streams().find(|of| store.stream_meta(*of).and_then(channel_of).is_some())?;
    let stream = store.stream(of).unwrap();
    for key in store.consumers(of) {
        let position = store.consumer(key).unwrap().how_far().delivered.stream_seq;
        assert!(position <= stream.last_seq(), "a subscription would skip new messages up to {position}");
    }
    Some(stream.messages())
}

/// Also returns the number of messages.
fn files(script: &str) -> (Files, u64) {
    let (mut files, mut messages) = (Files::default(), 0);
    for path in ["server.dat", "clients.dat", "c/subs.dat"] {
        open(&mut files, path);
    }
    for [verb, rest] in script.lines().map(words) {
        let [first, fields] = words(rest);
        let first = number(first);
        match verb {
            "server" => files.file("server.dat").extend(record(0, rest)),
            "client" => files.file("clients.dat").extend(record(first as u8, fields)),
            "sub" => files.file("c/subs.dat").extend(record(first as u8, fields)),
            "message" => {
                let slice = open(&mut files, &format!("c/msgs.{first}.dat"));
                let offset = slice.len() as u64;
                // With the subject no record is empty, which would mark the end of the file.
                slice.extend(record(0, &format!("2:c {fields}")));
                add_to_index(&mut files, first, offset);
                messages += 1;
            }
            "offset" => add_to_index(&mut files, first, number(fields)),
            _ => {}
        }
    }
    (files, messages)
}

fn open<'a>(files: &'a mut Files, path: &str) -> &'a mut Vec<u8> {
    files.0.entry(path.to_owned()).or_insert_with(|| VERSION.to_vec())
}

fn add_to_index(files: &mut Files, slice: u64, offset: u64) {
    let mut entry = vec![0; 28];
    entry[8..16].copy_from_slice(&offset.to_le_bytes());
    entry.extend(crc32fast::hash(&entry).to_le_bytes());
    open(files, &format!("c/msgs.{slice}.idx")).extend(entry);
}

fn record(kind: u8, fields: &str) -> Vec<u8> {
    let mut content = Vec::new();
    for field in fields.split(' ') {
        if let Some((tag, value)) = field.split_once('=') {
            varint::put(&mut content, number(tag) << 3);
            varint::put(&mut content, number(value));
        } else if let Some((tag, value)) = field.split_once(':') {
            varint::put(&mut content, number(tag) << 3 | 2);
            varint::put_bytes(&mut content, &bytes(value));
        } else {
            content.extend(bytes(field));
        }
    }
    let head = [u32::from(kind) << 24 | content.len() as u32, crc32fast::hash(&content)];
    [head.map(u32::to_le_bytes).concat(), content].concat()
}
