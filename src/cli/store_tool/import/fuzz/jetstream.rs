//! The files of a stream `S` of nats-server become an archive, which a simulated server restores.
//!
//! | Line | Meaning |
//! |---|---|
//! | `config JSON`, `consumer JSON` | `meta.inf` of the stream, and of its consumer `C` |
//! | `state BYTES` | `o.dat` of the consumer |
//! | `record BLOCK SEQ TIME SUBJECT MESSAGE` | the next record of a block |
//! | `pack BLOCK` | compresses it |
//! | `index BLOCK BYTES` | `index.db` up to the number of the last block, which is this one |
//! | `backup` | the server gets the files as a backup from before 2.15 instead |
//!
//! The archive is complete and in order, and a damaged byte loses no message without a report.

use data_encoding::HEXLOWER;
use serde_json::{Value, json};

use super::Files;
use crate::cli::store_tool::import::found::Found;
use crate::cli::store_tool::import::stream::{Damages, Stored};
use crate::cli::store_tool::import::tests::backup;
use crate::jetstream::api::filestore::records::{checksum, key_of};
use crate::sim::fuzz::notation::{bytes, message, number, words};
use crate::sim::fuzz::{archive, fuzz};
use crate::storage::log::format::varint;
use crate::wire::s2;

struct Imported {
    config: Value,
    archive: Vec<u8>,
    seqs: Vec<u64>,
    damages: Damages,
}

#[test]
fn import_jetstream() {
    fuzz("import_jetstream", Vec::new(), |script| {
        let sound = files(script);
        let damaged = sound.damaged(script);
        if script.lines().any(|line| line == "backup") {
            let files = damaged.0.iter().map(|(name, content)| (name.as_str(), content.clone()));
            return archive::restore_and_play(&json!({ "name": "S", "max_msgs": 2 }), &backup(files), script);
        }
        let Some(imported) = import(&damaged) else { return };
        // An index that contradicts the blocks decides differently from none.
        let has_same_index = sound.0.get("msgs/index.db") == damaged.0.get("msgs/index.db");
        if imported.damages.is_empty() && has_same_index && sound.is_almost(&damaged) {
            assert_eq!(import(&sound).map(|whole| whole.seqs), Some(imported.seqs), "damage is not reported");
        }
        archive::restore_and_play(&imported.config, &imported.archive, script);
    });
}

fn import(files: &Files) -> Option<Imported> {
    let directory = files.write();
    let found = Found { account: "A".into(), name: "S".into(), path: directory.path().to_owned(), keys: Vec::new() };
    let (mut damages, mut archive) = (Damages::default(), Vec::new());
    let stored = Stored::open(&found, &mut damages).ok()?;
    let count = stored.archive(&mut damages, &mut |chunk| {
        archive.extend(chunk);
        true
    });
    let messages = archive::read(&archive, usize::MAX).expect("the importer's archive is complete");
    let seqs: Vec<u64> = messages.iter().map(|(seq, _)| *seq).collect();
    assert_eq!(count, seqs.len() as u64, "messages in the archive");
    assert!(seqs.is_sorted_by(|one, next| one < next), "messages are out of order: {seqs:?}");
    Some(Imported { config: json!(stored.config), archive, seqs, damages })
}

fn files(script: &str) -> Files {
    let mut files = Files::default();
    for [verb, rest] in script.lines().map(words) {
        let [block, content] = words(rest);
        let block = number(block) as u32;
        let path = format!("msgs/{block}.blk");
        match verb {
            "config" => meta(&mut files, "", "S", bytes(rest)),
            "consumer" => meta(&mut files, "obs/C/", "S/C", bytes(rest)),
            "state" => *files.file("obs/C/o.dat") = bytes(rest),
            "record" => files.file(&path).extend(record(block, content)),
            "pack" => pack(files.file(&path)),
            "index" => {
                let mut index = bytes(content);
                varint::put(&mut index, block.into());
                index.extend(files.file(&path).last_chunk().unwrap_or(&[0; 8]));
                index.extend(checksum(key_of("S"), &[&index]));
                *files.file("msgs/index.db") = index;
            }
            _ => {}
        }
    }
    files
}

fn meta(files: &mut Files, folder: &str, name: &str, json: Vec<u8>) {
    *files.file(&format!("{folder}meta.sum")) = HEXLOWER.encode(&checksum(key_of(name), &[&json])).into_bytes();
    *files.file(&format!("{folder}meta.inf")) = json;
}

fn record(block: u32, line: &str) -> Vec<u8> {
    let [seq, time, subject, rest] = words(line);
    let (subject, (headers, payload)) = (bytes(subject), message(rest));
    let numbers = [seq, time].map(|text| number(text).to_le_bytes()).concat();
    let sum = checksum(key_of(&format!("S-{block}")), &[&numbers, &subject, &headers, &payload]);
    let mut body = [&numbers[..], &(subject.len() as u16).to_le_bytes(), &subject].concat();
    if !headers.is_empty() {
        body.extend((headers.len() as u32).to_le_bytes());
    }
    body.extend([&headers[..], &payload, &sum].concat());
    let length = (4 + body.len() as u32) | u32::from(!headers.is_empty()) << 31;
    [&length.to_le_bytes()[..], &body].concat()
}

fn pack(block: &mut Vec<u8>) {
    let Some((records, sum)) = block.split_last_chunk::<8>() else { return };
    let mut packed = b"cmp\x01".to_vec();
    varint::put(&mut packed, block.len() as u64);
    s2::begin(&mut packed);
    s2::pack(records, &mut packed);
    packed.extend(sum);
    *block = packed;
}
