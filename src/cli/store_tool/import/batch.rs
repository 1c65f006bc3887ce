//! An atomic batch that nats-server was storing when it was killed.
//!
//! The server collects a batch in `batches/<hash>`, which is laid out like a stream, and copies it into the stream when
//! the commit has come. At its next start it copies what is missing, and so does an import.

use std::path::Path;

use super::blocks::Blocks;
use super::cipher::Keyring;
use super::found::folders;
use super::tail::Message;
use crate::jetstream::api::filestore::records::Record;
use crate::jetstream::api::headers::with_field;
use crate::wire::headers::header_value;

const FOLDER: &str = "batches";
const ID: &str = "Nats-Batch-Id";
const SEQUENCE: &str = "Nats-Batch-Sequence";
const COMMIT: &str = "Nats-Batch-Commit";

/// What is missing of the batch of a stream's last message, which has these headers. The stream's files are in `path`.
/// Numbers and times are those within the batch.
pub(super) fn rest(path: &Path, keyring: &Keyring, last: &[u8]) -> Option<Vec<Message>> {
    let id = header_value(last, ID).filter(|_| header_value(last, COMMIT).is_none())?;
    let stored: u64 = str::from_utf8(header_value(last, SEQUENCE)?).ok()?.parse().ok()?;
    let batches = folders(&path.join(FOLDER)).ok()?;
    batches.iter().find_map(|(name, path)| rest_in(&Blocks::find(path, name, keyring).ok()?, id, stored))
}

/// The messages behind the first `stored` ones, if this is the batch `id` and all of it is there.
fn rest_in(blocks: &Blocks, id: &[u8], stored: u64) -> Option<Vec<Message>> {
    let mut rest = Vec::new();
    for block in &blocks.numbers {
        let content = blocks.read(*block).ok()?;
        for record in blocks.records(*block, &content) {
            let Record::Message { seq, time, subject, headers, payload } = record else { continue };
            if header_value(headers, ID) != Some(id) {
                return None;
            }
            if seq.checked_sub(stored) == Some(rest.len() as u64 + 1) {
                let [subject, headers, payload] = [subject, headers, payload].map(Vec::from);
                rest.push(Message { seq, time, subject, headers, payload });
            }
        }
    }
    if header_value(&rest.last()?.headers, COMMIT)? == b"eob" {
        // That one only ends the batch, and the one before it says so in the stream.
        rest.pop();
        let last = rest.last_mut()?;
        last.headers = with_field(&last.headers, COMMIT, "1");
    }
    Some(rest)
}
