//! Archives are restored by the real service, which then plays the script's other lines as in [`super::jetstream`].
//!
//! | Line | Meaning |
//! |---|---|
//! | `config JSON` | of the stream |
//! | `entry NAME SEQ TIME MESSAGE` | the next entry |
//! | `plain BYTES`, `frames BYTES` | the next bytes inside the S2 frames, and between them |
//!
//! Reading does not depend on the size of chunks. Only a complete archive is restored, and each message of the restored
//! stream is one of its entries.

use data_encoding::BASE64;
use serde_json::Value;

use super::jetstream::Session;
use super::notation::{bytes, message, number, words};
use crate::jetstream::api::archive::ArchiveReader;
use crate::storage::log::format::varint;
use crate::wire::s2;

#[test]
fn archive() {
    super::fuzz("archive", Vec::new(), |script| {
        let (mut config, mut archive) = (Value::Null, Vec::new());
        s2::begin(&mut archive);
        s2::pack(b"NATSARC1", &mut archive);
        for [verb, rest] in script.lines().map(words) {
            match verb {
                "config" => config = serde_json::from_slice(&bytes(rest)).unwrap_or_default(),
                "entry" => s2::pack(&entry(rest), &mut archive),
                "plain" => s2::pack(&bytes(rest), &mut archive),
                "frames" => archive.extend(bytes(rest)),
                _ => {}
            }
        }
        s2::pack(&entry(""), &mut archive);
        restore_and_play(&config, &archive, script);
    });
}

fn entry(line: &str) -> Vec<u8> {
    let [name, seq, time, rest] = words(line);
    let (name, (headers, payload), mut head) = (bytes(name), message(rest), Vec::new());
    let time = varint::fold(number(time).cast_signed());
    for field in [name.len() as u64, time, number(seq), headers.len() as u64, payload.len() as u64] {
        varint::put(&mut head, field);
    }
    [head, name, headers, payload].concat()
}

pub(crate) fn restore_and_play(config: &Value, archive: &[u8], script: &str) {
    let entries = read(archive, usize::MAX);
    assert!(entries == read(archive, 7), "small chunks are read differently");
    let mut session = Session::start();
    if let Some(messages) = session.restore(config, archive) {
        let entries = entries.expect("a restored archive is complete");
        let last = entries.iter().map(|(seq, _)| *seq).max().unwrap_or(0);
        for message in messages {
            let payload = BASE64.decode(message["data"].as_str().unwrap_or_default().as_bytes()).unwrap();
            let seq = message["seq"].as_u64().unwrap();
            // Schedules and markers add messages after the last one.
            assert!(seq > last || entries.contains(&(seq, payload)), "a message is not from the archive: {message}");
        }
    }
    session.play(script);
}

/// Sequence numbers and payloads of the messages; `None` if the archive is damaged or incomplete.
pub(crate) fn read(archive: &[u8], chunk_bytes: usize) -> Option<Vec<(u64, Vec<u8>)>> {
    let (mut reader, mut messages) = (ArchiveReader::default(), Vec::new());
    for chunk in archive.chunks(chunk_bytes) {
        reader.push(chunk).ok()?;
        while let Some(entry) = reader.peek().ok()? {
            messages.extend((entry.seq > 0).then(|| (entry.seq, entry.payload.to_vec())));
            reader.pass();
        }
    }
    reader.is_complete().then_some(messages)
}
