//! Stores of a real nats-server (`tests/storage/nats_server`), as it left them and damaged.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use data_encoding::BASE64;
use tempfile::TempDir;

use super::blocks::Blocks;
use super::channel_files;
use super::cipher::Keyring;
use super::found::{self, Found};
use super::packed::Content;
use super::report::Event;
use super::stream::{Damages, Stored};
use crate::config::Secret;
use crate::jetstream::api::archive::{ArchiveReader, REMOVAL};
use crate::jetstream::api::filestore::consumer;
use crate::jetstream::api::filestore::records::{checksum, key_of_block, record_bytes};
use crate::wire::s2;

const STORE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/storage/nats_server");

/// A stream whose files may be changed.
struct Copy {
    _directory: TempDir,
    found: Found,
}

/// What has become of a stream: entries without number, those with, and damages.
#[derive(Debug, PartialEq)]
struct Read {
    notes: Vec<String>,
    messages: Vec<(u64, String)>,
    damages: Vec<String>,
}

impl Read {
    fn seqs(&self) -> BTreeSet<u64> {
        self.messages.iter().map(|(seq, _)| *seq).collect()
    }
}

impl Copy {
    fn of(account: &str, name: &str) -> Self {
        let found = found::streams(Path::new(STORE)).unwrap();
        let mut found = found.into_iter().find(|found| found.account == account && found.name == name).unwrap();
        let directory = TempDir::new().unwrap();
        copy(&found.path, directory.path());
        found.path = directory.path().to_owned();
        Self { _directory: directory, found }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.found.path.join(name)
    }

    fn change(&self, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut content = fs::read(self.file(name)).unwrap();
        change(&mut content);
        fs::write(self.file(name), content).unwrap();
    }

    fn replace(&self, name: &str, old: &str, new: &str) {
        let text = fs::read_to_string(self.file(name)).unwrap();
        assert!(text.contains(old), "{text}");
        fs::write(self.file(name), text.replace(old, new)).unwrap();
    }

    fn read(&self) -> Result<Read, String> {
        let mut damages = Damages::default();
        let stored = Stored::open(&self.found, &mut damages)?;
        let mut archive = ArchiveReader::default();
        let sent = stored.archive(&mut damages, &mut |chunk| archive.push(&chunk).is_ok());
        let mut read =
            Read { notes: Vec::new(), messages: Vec::new(), damages: damages.lines().map(|(_, line)| line).collect() };
        while let Some(entry) = archive.peek().unwrap() {
            let [name, headers, payload] =
                [entry.name, entry.headers, entry.payload].map(|part| part.escape_ascii().to_string());
            let text = format!("{name} {} {headers} {payload}", entry.time);
            match entry.seq {
                0 => read.notes.push(text),
                seq => read.messages.push((seq, text)),
            }
            archive.pass();
        }
        assert!(archive.is_complete());
        assert_eq!(sent, read.messages.len() as u64);
        Ok(read)
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let (path, to) = (entry.as_ref().unwrap().path(), to.join(entry.unwrap().file_name()));
        if path.is_dir() {
            copy(&path, &to);
        } else {
            fs::copy(&path, &to).unwrap();
        }
    }
}

#[test]
fn streams_are_found_from_either_directory() {
    let names = |path: &str| {
        let found = found::streams(&Path::new(STORE).join(path)).unwrap();
        found.iter().map(Found::to_string).collect::<Vec<_>>()
    };
    assert_eq!(names(""), ["LAB > COPIES", "LAB > LATEST", "LAB > PACKED", "SHOP > EMPTIED", "SHOP > ORDERS"]);
    assert_eq!(names("jetstream"), names(""));
    assert!(names("jetstream/SHOP").is_empty());
}

#[test]
fn accounts_have_any_name_and_streams_a_configuration_or_messages() {
    let directory = TempDir::new().unwrap();
    let files = [
        (".dot/streams/S/meta.inf", "{}"),
        (".snapshot/hourly/team/streams/S/meta.inf", "{}"),
        ("team/prod/streams/S/meta.inf", "{}"),
        ("team/streams/.DELETED/meta.inf", "{}"),
        ("team/streams/BEGUN/meta.inf", ""),
        ("team/streams/BEGUN/msgs/1.blk", ""),
        ("team/streams/BEGUN/msgs/1.key", "key"),
        ("team/streams/DAMAGED/msgs/1.blk", "a message"),
    ];
    for (name, content) in files {
        let path = directory.path().join("jetstream").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    let names: Vec<_> = found::streams(directory.path()).unwrap().iter().map(Found::to_string).collect();
    assert_eq!(names, [".dot > S", "team > DAMAGED", "team/prod > S"]);
}

/// A server that is killed leaves no index, or an old one.
#[test]
fn without_the_index_deleted_messages_are_known_all_the_same() {
    for (account, name) in [("SHOP", "ORDERS"), ("SHOP", "EMPTIED"), ("LAB", "PACKED")] {
        let stream = Copy::of(account, name);
        let whole = stream.read().unwrap();
        assert!(whole.damages.is_empty(), "{whole:?}");
        for change in [|index: &mut Vec<u8>| index.truncate(20), |index: &mut Vec<u8>| index[9] ^= 1] {
            stream.change("msgs/index.db", change);
            assert_eq!(stream.read().unwrap(), whole);
        }
        fs::remove_file(stream.file("msgs/index.db")).unwrap();
        assert_eq!(stream.read().unwrap(), whole);
    }
    let limited = Copy::of("LAB", "LATEST");
    assert_eq!(limited.read().unwrap().seqs().len(), 4);
    // What only the limits have removed is for the next server to remove again.
    fs::remove_file(limited.file("msgs/index.db")).unwrap();
    assert_eq!(limited.read().unwrap().seqs().len(), 30);
}

#[test]
fn a_purge_counts_once_its_new_block_is_there() {
    let stream = Copy::of("SHOP", "EMPTIED");
    let whole = stream.read().unwrap();
    assert!(whole.notes[0].contains("last_seq") && whole.notes[0].contains(":20,"), "{whole:?}");
    fs::remove_file(stream.file("msgs/index.db")).unwrap();
    fs::rename(stream.file("msgs"), stream.file("__new_msgs__")).unwrap();
    copy(&Copy::of("SHOP", "ORDERS").file("msgs"), &stream.file("msgs"));
    assert_eq!(stream.read().unwrap(), whole);
}

#[test]
fn a_consumer_has_not_seen_what_is_yet_to_come() {
    let stream = Copy::of("SHOP", "ORDERS");
    fs::remove_file(stream.file("msgs/index.db")).unwrap();
    stream.change("msgs/1.blk", |block| block.truncate(memchr::memmem::find(block, b"order 9").unwrap()));
    let read = stream.read().unwrap();
    assert_eq!(read.messages.last().map(|(seq, _)| *seq), Some(8));
    let shipping = read.notes.iter().find(|note| note.starts_with("consumers/shipping")).unwrap();
    let delivered = shipping.split("delivered").nth(1).unwrap();
    assert!(delivered.split('}').next().unwrap().ends_with(r#"stream_seq\":8"#), "{delivered}");
}

/// Whichever byte is another one: it is told, and one message is missing at most.
#[test]
fn a_damaged_byte_costs_one_message() {
    let stream = Copy::of("SHOP", "ORDERS");
    let (whole, block) = (stream.read().unwrap(), fs::read(stream.file("msgs/1.blk")).unwrap());
    let mut unguarded = BTreeSet::new();
    let mut begin = 0;
    while begin < block.len() {
        // No checksum covers where subject and headers end.
        unguarded.extend(begin + 20..begin + 22);
        let length = u32::from_le_bytes(block[begin..begin + 4].try_into().unwrap());
        if length >> 31 == 1 {
            let subject = begin + 22 + usize::from(block[begin + 20]);
            unguarded.extend(subject..subject + 4);
        }
        begin += (length & !(1 << 31)) as usize;
    }
    for at in (0..block.len()).step_by(3).filter(|at| !unguarded.contains(at)) {
        stream.change("msgs/1.blk", |block| block[at] ^= 4);
        let read = stream.read().unwrap();
        stream.change("msgs/1.blk", |block| block[at] ^= 4);
        // A lost deletion leaves its message there, if there is no index either.
        let missing = whole.messages.iter().filter(|message| !read.messages.contains(message)).count();
        let more = read.messages.iter().filter(|message| !whole.messages.contains(message)).count();
        assert!(missing <= 1 && more <= 1 && missing + more <= 1, "byte {at}: {missing} missing, {more} more");
        let [damage] = &read.damages[..] else { panic!("byte {at}: {:?}", read.damages) };
        assert!(damage.contains("/msgs/1.blk: damaged from byte "), "{damage}");
    }
}

#[test]
fn a_block_that_ends_early_has_what_is_before() {
    let stream = Copy::of("LAB", "PACKED");
    let whole = stream.read().unwrap();
    stream.change("msgs/3.blk", |block| block.truncate(block.len() - 1));
    let read = stream.read().unwrap();
    assert_eq!(read.messages, whole.messages[..whole.messages.len() - 1]);
    assert_eq!(read.notes, whole.notes, "the last number is not given again");
    assert!(read.damages[0].ends_with("/msgs/3.blk: cut off behind message 41: 1 more are missing"), "{read:?}");
    assert!(read.damages[1].contains("/msgs/3.blk: damaged from byte "), "{read:?}");
    stream.change("msgs/1.blk", |block| block[100] ^= 1);
    let read = stream.read().unwrap();
    assert!(read.messages.len() >= 21, "other blocks lose nothing");
    assert!(read.damages.iter().any(|damage| damage.contains("/msgs/1.blk: damaged from byte 17 to ")), "{read:?}");
    let index = Copy::of("LAB", "PACKED");
    fs::remove_file(index.file("msgs/2.blk")).unwrap();
    let read = index.read().unwrap();
    assert!(read.damages[0].ends_with("/msgs/2.blk: missing, with messages 21 to 40"), "{read:?}");
}

#[test]
fn an_emptied_block_is_reported() {
    let stream = Copy::of("LAB", "PACKED");
    stream.change("msgs/2.blk", Vec::clear);
    let [damage] = &stream.read().unwrap().damages[..] else { panic!("one damage") };
    assert!(damage.contains("/msgs/2.blk: cut off behind message 20: "), "{damage}");
}

/// The index is out of date, and the end of its first block is gone.
#[test]
fn a_block_that_may_have_been_compacted_is_not_reported() {
    let stream = Copy::of("LAB", "PACKED");
    fs::write(stream.file("msgs/4.blk"), "").unwrap();
    stream.change("msgs/1.blk", |block| {
        *block = Content::of(block.clone()).bytes;
        block.truncate(record_bytes(block).unwrap());
    });
    let is_reported = || stream.read().unwrap().damages.iter().any(|damage| damage.contains("cut off"));
    assert!(is_reported());
    stream.replace("meta.inf", r#""max_msgs_per_subject":-1"#, r#""max_msgs_per_subject":50"#);
    assert!(!is_reported());
}

/// The streams have gaps and their indexes are out of date, but compacting would not have left these blocks.
#[test]
fn a_block_that_cannot_have_been_compacted_is_reported() {
    let bare_record = |name: &str, block: u32, seq: u64| {
        let numbers = [seq, 0].map(u64::to_le_bytes).concat();
        [&30_u32.to_le_bytes()[..], &numbers, &[0, 0], &checksum(key_of_block(name, block), &[&numbers])].concat()
    };
    let deletion = |block: u32, seq: u64| bare_record("PACKED", block, seq | 1 << 62);
    let keep = |stream: &Copy, records: usize, behind: &[u8]| {
        let whole = Content::of(fs::read(Copy::of("LAB", &stream.found.name).file("msgs/1.blk")).unwrap()).bytes;
        let end = (0..records).fold(0, |at, _| at + record_bytes(&whole[at..]).unwrap());
        fs::write(stream.file("msgs/1.blk"), [&whole[..end], behind].concat()).unwrap();
    };
    let assert_cut = |stream: &Copy, end: u64, lost: u64| {
        let [damage] = &stream.read().unwrap().damages[..] else { panic!("one damage") };
        assert!(
            damage.ends_with(&format!("/1.blk: cut off behind message {end}: {lost} more are missing")),
            "{damage}"
        );
    };

    // The deletions since the index are all in the last block, and explain only a part.
    let stream = Copy::of("LAB", "PACKED");
    stream.change("msgs/3.blk", |block| block.extend(deletion(3, 20)));
    keep(&stream, 19, b"");
    assert_eq!(stream.read().unwrap().damages, [""; 0]);
    keep(&stream, 0, &deletion(1, 0));
    assert_eq!(stream.read().unwrap().damages, [""; 0]);
    keep(&stream, 10, b"");
    assert_cut(&stream, 10, 9);
    // Others may have been compacted away, once that block is not the last.
    fs::write(stream.file("msgs/4.blk"), "").unwrap();
    assert_eq!(stream.read().unwrap().damages, [""; 0]);
    keep(&stream, 10, &deletion(1, 5));
    assert_cut(&stream, 10, 9);
    keep(&stream, 0, b"");
    assert_cut(&stream, 0, 19);

    // It still has messages that were replaced before the index was written.
    let stream = Copy::of("LAB", "LATEST");
    fs::write(stream.file("msgs/2.blk"), bare_record("LATEST", 2, 31 | 1 << 63)).unwrap();
    keep(&stream, 28, b"");
    assert_cut(&stream, 28, 2);
}

#[test]
fn a_name_cannot_carry_commands() {
    let stream = Copy::of("SHOP", "ORDERS");
    fs::write(stream.file("meta.inf"), r#"{"name":"S 0\r\n\r\nPUB x"}"#).unwrap();
    assert!(stream.read().unwrap_err().ends_with("is not a valid name of a stream"));
}

#[test]
fn what_is_beside_the_messages_may_be_damaged() {
    let stream = Copy::of("SHOP", "ORDERS");
    let whole = stream.read().unwrap();
    assert_eq!(whole.notes.len(), 4);
    fs::write(stream.file("obs/fresh/meta.inf"), "{").unwrap();
    stream.change("obs/late/o.dat", |state| state.truncate(4));
    stream.change("obs/shipping/meta.sum", |sum| sum[0] ^= 1);
    let read = stream.read().unwrap();
    assert_eq!((read.notes.len(), &read.messages), (2, &whole.messages));
    let texts =
        ["/obs/fresh: ", "/obs/late/o.dat: it makes no sense; the consumer begins anew", "/obs/shipping/meta.inf: "];
    assert!(read.damages.iter().zip(texts).all(|(damage, text)| damage.contains(text)), "{read:?}");
    fs::write(stream.file("meta.key"), "key").unwrap();
    assert!(stream.read().unwrap_err().starts_with("it is encrypted"));
    fs::remove_file(stream.file("meta.key")).unwrap();
    fs::remove_file(stream.file("meta.inf")).unwrap();
    assert!(stream.read().unwrap_err().ends_with("/meta.inf: it is missing"));
}

/// A folder in the place of a file cannot be read, even by root.
#[test]
fn what_cannot_be_read_is_not_taken_for_damage() {
    for name in ["msgs/1.blk", "msgs/1.key", "msgs/index.db", "obs/late/meta.key", "obs/late/o.dat", "sources.db"] {
        let (stream, mut damages) = (Copy::of("SHOP", "ORDERS"), Damages::default());
        _ = fs::remove_file(stream.file(name));
        fs::create_dir(stream.file(name)).unwrap();
        (0..1000).for_each(|_| damages.add(&stream.found.path, "more than is told"));
        Stored::open(&stream.found, &mut damages).unwrap().archive(&mut damages, &mut |_| true);
        assert!(damages.lines().any(|(event, _)| event == Event::Omission), "{name}");
    }
}

#[test]
fn what_all_consumers_of_an_interest_stream_are_done_with_stays_out() {
    let stream = Copy::of("SHOP", "ORDERS");
    let whole = stream.read().unwrap().seqs();
    stream.replace("meta.inf", r#""limits""#, r#""interest""#);
    assert_eq!(stream.read().unwrap().seqs(), whole, "one consumer has got nothing yet");
    ["obs/fresh", "obs/late"].into_iter().for_each(|consumer| fs::remove_dir_all(stream.file(consumer)).unwrap());
    let state = consumer::read(&fs::read(stream.file("obs/shipping/o.dat")).unwrap(), u64::MAX).unwrap();
    let needed = |seq: &u64| *seq > state.delivered.stream_seq || state.pending.contains_key(seq);
    let left = stream.read().unwrap().seqs();
    assert!(
        left.len() < whole.len() && whole.iter().filter(|seq| needed(seq)).all(|seq| left.contains(seq)),
        "{left:?}"
    );
}

#[test]
fn a_replicated_work_queue_keeps_its_consumers() {
    let stream = Copy::of("SHOP", "ORDERS");
    stream.replace("meta.inf", r#""limits""#, r#""workqueue""#);
    stream.replace("meta.inf", r#""num_replicas":1"#, r#""num_replicas":3"#);
    stream.replace("obs/shipping/meta.inf", r#""num_replicas":1"#, r#""num_replicas":3"#);
    let read = stream.read().unwrap();
    assert!(read.notes.iter().any(|note| note.starts_with("consumers/shipping")), "{:?}", read.damages);
}

#[test]
fn a_damaged_length_costs_one_record_of_a_channel() {
    let directory = TempDir::new().unwrap();
    let mut file = 1_u32.to_le_bytes().to_vec();
    for id in [b'a', b'b', b'c'] {
        let client = [0x0a, 1, id];
        file.extend([&[3, 0, 0, 1], &crc32fast::hash(&client).to_le_bytes(), &client[..]].concat());
    }
    for (at, bit, expected) in [(0, 2, "abc"), (4, 1, "bc"), (4, 8, "bc"), (5, 1, "bc"), (17, 64, "ac")] {
        let mut damaged = file.clone();
        damaged[at] ^= bit;
        fs::write(directory.path().join("clients.dat"), damaged).unwrap();
        let clients = channel_files::clients(directory.path(), &mut Damages::default());
        assert_eq!(clients.into_keys().collect::<String>(), expected, "byte {at}");
    }
}

/// These files as a backup of nats-server before 2.15.
pub(super) fn backup<'a>(files: impl Iterator<Item = (&'a str, Vec<u8>)>) -> Vec<u8> {
    let (mut tar, mut packed) = (Vec::new(), Vec::new());
    for (name, content) in files {
        let mut head = format!("{name:\0<124}{:011o}{:\0<21}0", content.len(), "").into_bytes();
        head.resize(512, 0);
        tar.extend([head, content].concat());
        tar.resize(tar.len().next_multiple_of(512), 0);
    }
    tar.resize(tar.len() + 1024, 0);
    tar.chunks(100).for_each(|part| s2::pack(part, &mut packed));
    packed
}

impl Copy {
    /// The messages that a backup of these files leaves; `None` if it is not complete.
    fn restored(&self, files: &[&str], cut_bytes: usize) -> Result<Option<BTreeSet<u64>>, &'static str> {
        let data = backup(files.iter().map(|name| (*name, fs::read(self.file(name)).unwrap())));
        let (mut archive, mut seqs) = (ArchiveReader::default(), BTreeSet::new());
        for chunk in data[..data.len() - cut_bytes].chunks(33) {
            archive.push(chunk)?;
            while let Some(entry) = archive.peek()? {
                seqs.extend((entry.seq > 0).then_some(entry.seq));
                if entry.name == REMOVAL {
                    seqs.remove(&u64::from_le_bytes(entry.payload.try_into().unwrap()));
                }
                archive.pass();
            }
        }
        Ok(archive.is_complete().then_some(seqs))
    }
}

#[test]
fn a_backup_of_the_files_has_the_same_messages() {
    const FILES: [&str; 3] = ["meta.inf", "msgs/1.blk", "msgs/index.db"];
    for stream in [Copy::of("SHOP", "ORDERS"), Copy::of("LAB", "LATEST")] {
        let whole = Some(stream.read().unwrap().seqs());
        assert_eq!(stream.restored(&FILES, 0), Ok(whole.clone()));
        assert_eq!(stream.restored(&["meta.inf", "msgs/index.db", "msgs/1.blk"], 0), Ok(whole));
        assert_eq!(stream.restored(&FILES, 300), Ok(None));
        fs::write(stream.file("errors.txt"), "no").unwrap();
        assert!(stream.restored(&["meta.inf", "errors.txt"], 0).unwrap_err().contains("has failed"));
        stream.change("msgs/1.blk", |block| block[30] ^= 1);
        assert_eq!(stream.restored(&FILES, 0), Err("a block of messages is damaged"));
    }
    // The index was written when the first messages had been replaced by others, which the backup lacks.
    let stream = Copy::of("LAB", "LATEST");
    stream.change("msgs/1.blk", |block| block.truncate(record_bytes(block).unwrap()));
    assert_eq!(stream.restored(&FILES, 0), Ok(Some([1].into())));
    assert_eq!(stream.read().unwrap().seqs(), [1].into());
}

/// Each block has one message, and was written by nats-server 2.15: with the key `old` and AES, or `new` and ChaCha.
#[test]
fn blocks_are_read_with_whichever_key_they_have() {
    const FILES: [[&str; 3]; 2] = [
        [
            "old",
            "GhmxIK/wHHMtLqxWGM3/myUIZtMdeOGsoqlFTXZH01Izo8kVtmBLfjFwtgzmiQkTBwh3O9cnMQJkxTPx5ib4OA==",
            "L1G+qiJQpOj0xSAdmWWHra6/XK3yXDJUtfVZ11P62rp8qw==",
        ],
        [
            "new",
            "qF9c/+jfG1ViJXBQrCDMRybuDBco9INpi+TEOs6AOae9mQrdp5JJEc5VzLFet38DO5pRseZZCEdS6LKjqUCw+CgXzBGNEAxz",
            "uUP3Fl2BcPW+sfzvkbjaAYVllF4JhmBFN6gmzVDznb40IA==",
        ],
    ];
    for [key, key_file, block] in FILES {
        let directory = TempDir::new().unwrap();
        fs::create_dir(directory.path().join("msgs")).unwrap();
        for (name, content) in [("msgs/1.key", key_file), ("msgs/1.blk", block)] {
            fs::write(directory.path().join(name), BASE64.decode(content.as_bytes()).unwrap()).unwrap();
        }
        let read = |keys: &[&str]| {
            let keys = keys.iter().copied().map(Secret::new).collect();
            let found = Found { account: "$G".into(), name: "S".into(), path: directory.path().into(), keys };
            Blocks::find(&found.path, "S", &Keyring::of(&found))?.read(1)
        };
        assert!(memchr::memmem::find(&read(&["new", "old"]).unwrap().bytes, key.as_bytes()).is_some());
        assert!(read(&["wrong"]).unwrap_err().starts_with("it is encrypted with another key"));
        assert!(read(&[]).unwrap_err().ends_with("no key is given"));
    }
}
