//! The files of nats-streaming-server.
//!
//! ```text
//! server.dat            the service: its cluster ID
//! clients.dat           clients that were connected
//! orders/subs.dat       subscriptions of a channel, what they got and what they acknowledged
//!        msgs.1.dat …   its messages
//!        msgs.1.idx …   where they are
//! ```
//!
//! Each begins with a version; then come records: a head with the length, a checksum, and a protobuf message. What is
//! missing behind the last whole record was being written when the server ended.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, BufReader, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use prost::Message as _;
use ring::aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use sha2::{Digest as _, Sha256};

use super::stream::Damages;
use crate::config::Secret;
use crate::io::disk::regular_file;
use crate::streaming::protocol::wire::MsgProto;

pub(super) const SERVER: &str = "server.dat";
const CLIENTS: &str = "clients.dat";
const SUBSCRIPTIONS: &str = "subs.dat";
/// The only version of the files.
const VERSION: u32 = 1;
/// Bytes of the version, and of the head of a record.
const VERSION_BYTES: u64 = 4;
const HEAD_BYTES: u64 = 8;
/// No record is longer: messages have at most 64 MiB.
const RECORD_BYTES_MAX: u32 = 80 << 20;
const BUFFER_BYTES: usize = 1 << 20;
/// Bytes of an entry of an index.
const ENTRY_BYTES: usize = 32;
const INDEX_BYTES_MAX: usize = 1 << 30;

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ServerInfo {
    #[prost(string, tag = "1")]
    pub(super) cluster_id: String,
    /// Empty unless the server is a node of a cluster.
    #[prost(string, tag = "9")]
    pub(super) node_id: String,
}

/// A subscription, as the files have it.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct SubState {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    pub(super) client_id: String,
    /// Empty if it is alone.
    #[prost(string, tag = "3")]
    pub(super) q_group: String,
    #[prost(string, tag = "4")]
    pub(super) inbox: String,
    #[prost(string, tag = "5")]
    pub(super) ack_inbox: String,
    #[prost(int32, tag = "6")]
    pub(super) max_in_flight: i32,
    #[prost(int32, tag = "7")]
    pub(super) ack_wait_in_secs: i32,
    /// Empty if it ends with its client.
    #[prost(string, tag = "8")]
    pub(super) durable_name: String,
    #[prost(uint64, tag = "9")]
    pub(super) last_sent: u64,
    #[prost(bool, tag = "10")]
    pub(super) is_durable: bool,
    #[prost(bool, tag = "11")]
    pub(super) is_closed: bool,
}

/// Something about a subscription: a message that it got, or has acknowledged.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct SubUpdate {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    seq: u64,
}

/// A client that was connected.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ClientInfo {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(string, tag = "2")]
    pub(super) hb_inbox: String,
    #[prost(bytes = "vec", tag = "3")]
    pub(super) conn_id: Vec<u8>,
}

/// A subscription, with what it has not acknowledged.
#[derive(Debug, Default)]
pub(super) struct Subscription {
    pub(super) state: SubState,
    pub(super) pending: BTreeSet<u64>,
}

/// The records of a file, one after the other.
struct Records {
    file: BufReader<fs::File>,
    /// Where the next record begins.
    at: u64,
    end: u64,
    /// The head tells the kind of a record in its highest byte.
    have_kinds: bool,
    content: Vec<u8>,
}

/// The next record.
enum Next {
    /// Its kind; the content is in [`Records::content`].
    Record(u8),
    /// It is damaged; what follows can be read.
    Damaged,
    /// Nobody knows where the next one begins. This is the checksum in its head.
    Lost(u32),
    End,
}

impl Records {
    fn open(path: &Path, have_kinds: bool) -> Result<Self, String> {
        let file = regular_file::open_to_read(path).map_err(|error| error.to_string())?;
        let end = file.metadata().map_err(|error| error.to_string())?.len();
        let mut records =
            Self { file: BufReader::with_capacity(BUFFER_BYTES, file), at: 0, end, have_kinds, content: Vec::new() };
        let mut version = [0; VERSION_BYTES as usize];
        records.file.read_exact(&mut version).map_err(|_| "it is shorter than its head".to_owned())?;
        records.at = VERSION_BYTES;
        let version = u32::from_le_bytes(version);
        if version != VERSION {
            // Before a sound record it is a damaged byte, which costs nothing.
            let is_sound = matches!(records.next(), Ok(Next::Record(_))) && records.seek(VERSION_BYTES).is_ok();
            if !is_sound {
                return Err(format!("version {version} is not known"));
            }
        }
        Ok(records)
    }

    fn next(&mut self) -> io::Result<Next> {
        let mut head = [0; HEAD_BYTES as usize];
        if self.end.saturating_sub(self.at) < HEAD_BYTES {
            return Ok(Next::End);
        }
        self.file.read_exact(&mut head)?;
        let [length, checksum] =
            [0, 4].map(|at| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]));
        if head == [0; HEAD_BYTES as usize] {
            // Space that was taken in advance.
            return Ok(Next::End);
        }
        let (kind, length) = if self.have_kinds { ((length >> 24) as u8, length & 0xff_ffff) } else { (0, length) };
        let begin = self.at + HEAD_BYTES;
        let room = (self.end - begin).min(RECORD_BYTES_MAX.into()) as u32;
        if length <= room {
            self.content.resize(length as usize, 0);
            self.file.read_exact(&mut self.content)?;
            if crc32fast::hash(&self.content) == checksum {
                self.at = begin + u64::from(length);
                return Ok(Next::Record(kind));
            }
        }
        self.file.seek(SeekFrom::Start(begin))?;
        match self.true_length(length, room, checksum)?.or((length <= room).then_some(length)) {
            Some(length) => self.seek(begin + u64::from(length)).map(|()| Next::Damaged),
            // The last one may have been cut off; the caller finds out whether there are more.
            None => self.file.seek(SeekFrom::Start(begin)).map(|_| Next::Lost(checksum)),
        }
    }

    /// Hands kind and content of each sound record to `take`, which says what is wrong with one that it cannot use.
    fn visit(mut self, path: &Path, damages: &mut Damages, mut take: impl FnMut(u8, &[u8]) -> Result<(), String>) {
        loop {
            let at = self.at;
            let outcome = match self.next() {
                Ok(Next::Record(kind)) => take(kind, &self.content),
                Ok(Next::Damaged) => Err("damaged".to_owned()),
                Ok(Next::End) => return,
                Ok(Next::Lost(checksum)) => return self.report_unless_torn(checksum, path, damages),
                Err(error) => return damages.add(path, format_args!("offset {at}: {error}")),
            };
            if let Err(what) = outcome {
                damages.add(path, format_args!("offset {at}: {what}"));
            }
        }
    }

    /// The length at which what follows has the checksum, if it differs from `length` in one byte.
    fn true_length(&mut self, length: u32, room: u32, checksum: u32) -> io::Result<Option<u32>> {
        let with_byte = |shift: u32| (0..=0xff_u32).map(move |byte| (length & !(0xff << shift)) | (byte << shift));
        let lengths = [0, 8, 16, 24].into_iter().flat_map(with_byte).filter(|length| (1..=room).contains(length));
        let (mut hasher, mut read) = (crc32fast::Hasher::new(), 0);
        for length in lengths.collect::<BTreeSet<u32>>() {
            self.content.resize((length - read) as usize, 0);
            self.file.read_exact(&mut self.content)?;
            hasher.update(&self.content);
            if hasher.clone().finalize() == checksum {
                return Ok(Some(length));
            }
            read = length;
        }
        Ok(None)
    }

    /// Follows [`Next::Lost`]. If some beginning of the rest has the checksum, the record was written whole: its length
    /// is damaged, and no crash has torn it.
    fn report_unless_torn(self, checksum: u32, path: &Path, damages: &mut Damages) {
        let mut hasher = crc32fast::Hasher::new();
        let is_whole = self.file.take(RECORD_BYTES_MAX.into()).bytes().map_while(Result::ok).any(|byte| {
            hasher.update(&[byte]);
            hasher.clone().finalize() == checksum
        });
        if is_whole {
            damages.add(path, format_args!("offset {}: {} bytes are damaged", self.at, self.end - self.at));
        }
    }

    fn seek(&mut self, to: u64) -> io::Result<()> {
        self.at = to;
        self.file.seek(SeekFrom::Start(to)).map(drop)
    }
}

/// The names of the service whose directory this is.
///
/// # Errors
/// It cannot be read.
pub(super) fn server_info(directory: &Path) -> Result<ServerInfo, String> {
    let path = directory.join(SERVER);
    let failed = |what: &dyn std::fmt::Display| format!("{}: {what}", path.display());
    let mut records = Records::open(&path, false).map_err(|error| failed(&error))?;
    match records.next().map_err(|error| failed(&error))? {
        Next::Record(_) => {}
        _ => return Err(failed(&"it is damaged")),
    }
    ServerInfo::decode(&*records.content).map_err(|error| failed(&error))
}

/// The clients that were connected when the server ended.
pub(super) fn clients(directory: &Path, damages: &mut Damages) -> BTreeMap<String, ClientInfo> {
    const NEW: u8 = 1;
    let path = directory.join(CLIENTS);
    let mut known = BTreeMap::new();
    let take = |kind, content: &[u8]| {
        match ClientInfo::decode(content).map_err(|_| "damaged")? {
            client if kind == NEW => known.insert(client.id.clone(), client),
            client => known.remove(&client.id),
        };
        Ok(())
    };
    match Records::open(&path, true) {
        Ok(records) => records.visit(&path, damages, take),
        Err(error) => damages.add(&path, format_args!("{error}; all clients have to connect anew")),
    }
    known
}

/// The subscriptions of a channel.
pub(super) fn subscriptions(channel: &Path, damages: &mut Damages) -> Vec<Subscription> {
    const NEW: u8 = 1;
    const UPDATED: u8 = 2;
    const DELETED: u8 = 3;
    const ACKNOWLEDGED: u8 = 4;
    const SENT: u8 = 5;
    let path = channel.join(SUBSCRIPTIONS);
    let mut known: BTreeMap<u64, Subscription> = BTreeMap::new();
    let take = |kind, content: &[u8]| {
        match (kind, SubUpdate::decode(content)) {
            (NEW | UPDATED, _) => {
                let state @ SubState { id, .. } = SubState::decode(content).map_err(|_| "damaged")?;
                known.entry(id).or_default().state = state;
            }
            (DELETED, Ok(deleted)) => drop(known.remove(&deleted.id)),
            (ACKNOWLEDGED | SENT, Ok(update)) => {
                let Some(Subscription { state, pending }) = known.get_mut(&update.id) else { return Ok(()) };
                if kind == SENT {
                    state.last_sent = state.last_sent.max(update.seq);
                    pending.insert(update.seq);
                } else {
                    pending.remove(&update.seq);
                }
            }
            _ => return Err(format!("a record of kind {kind} is not known")),
        }
        Ok(())
    };
    match Records::open(&path, true) {
        Ok(records) => records.visit(&path, damages, take),
        Err(error) => damages.add(&path, error),
    }
    known.into_values().collect()
}

/// The files with the messages of a channel, in their order. One whose index alone is left is among them.
///
/// # Errors
/// The folder cannot be read.
pub(super) fn slices(channel: &Path) -> io::Result<Vec<PathBuf>> {
    let mut slices = BTreeMap::new();
    for entry in fs::read_dir(channel)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()?.strip_prefix("msgs."));
        let number = name.and_then(|name| name.strip_suffix(".dat").or_else(|| name.strip_suffix(".idx")));
        if let Some(number) = number.and_then(|number| number.parse::<u64>().ok()) {
            slices.insert(number, path.with_extension("dat"));
        }
    }
    Ok(slices.into_values().collect())
}

/// Hands the messages of a file to `take`, until that does not want more. Returns whether it has got all.
///
/// # Errors
/// The file cannot be read on.
pub(super) fn messages(
    slice: &Path,
    damages: &mut Damages,
    take: &mut dyn FnMut(&MsgProto<'_>) -> bool,
) -> Result<bool, String> {
    let mut records = Records::open(slice, false)?;
    loop {
        let at = records.at;
        match records.next().map_err(|error| format!("offset {at}: {error}"))? {
            Next::End => return Ok(true),
            Next::Damaged => damages.add(slice, format_args!("offset {at}: a message is damaged")),
            Next::Lost(checksum) => match next_indexed(slice, at) {
                Some(next) => {
                    damages.add(slice, format_args!("offset {at}: {} bytes are damaged", next - at));
                    records.seek(next).map_err(|error| error.to_string())?;
                }
                None => {
                    records.report_unless_torn(checksum, slice, damages);
                    return Ok(true);
                }
            },
            Next::Record(_) => match MsgProto::decode(&records.content) {
                Some(message) if !take(&message) => return Ok(false),
                Some(_) => {}
                None => damages.add(slice, format_args!("offset {at}: a message is damaged")),
            },
        }
    }
}

/// Where the next message behind `at` begins, as the index of the file has it.
fn next_indexed(slice: &Path, at: u64) -> Option<u64> {
    let index = regular_file::read(&slice.with_extension("idx"), INDEX_BYTES_MAX).ok()??;
    let entries = index.get(VERSION_BYTES as usize..)?.chunks_exact(ENTRY_BYTES);
    let offsets = entries.filter_map(|entry| {
        let (fields, checksum) = entry.split_last_chunk()?;
        let is_sound = crc32fast::hash(fields) == u32::from_le_bytes(*checksum);
        is_sound.then_some(u64::from_le_bytes(*fields[8..].first_chunk()?))
    });
    offsets.filter(|offset| *offset > at).min()
}

/// Decrypts the payloads of one channel.
pub(super) struct Payloads {
    aes: LessSafeKey,
    chacha: LessSafeKey,
}

const NONCE_BYTES: usize = 12;

impl Payloads {
    /// The key of a channel is made of the operator's and the channel's name, behind as many zeros.
    pub(super) fn new(operators: &Secret, channel: &str) -> Self {
        let operators = Sha256::digest(operators.expose().as_bytes());
        let text = [&*operators, b".", channel.as_bytes()].concat();
        let key = Sha256::digest([&vec![0; text.len()][..], &text].concat());
        let key = |algorithm| LessSafeKey::new(UnboundKey::new(algorithm, &key).expect("a key of that size"));
        Self { aes: key(&AES_256_GCM), chacha: key(&CHACHA20_POLY1305) }
    }

    /// The payload as clients have sent it; `None` if it is encrypted with another key.
    pub(super) fn open<'a>(&self, payload: &'a mut [u8]) -> Option<&'a [u8]> {
        let key = match payload.first() {
            Some(1) => &self.aes,
            Some(2) => &self.chacha,
            _ => return Some(payload),
        };
        let (nonce, text) = payload[1..].split_first_chunk_mut::<NONCE_BYTES>()?;
        key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), text).ok().map(|text| &*text)
    }
}

/// Whether two payloads, one behind the other, look as if they were encrypted: numbers that are used once are counted.
pub(super) fn seem_encrypted(one: &[u8], next: &[u8]) -> bool {
    let number = |payload: &[u8]| {
        let (cipher, rest) = payload.split_first()?;
        let nonce: &[u8; NONCE_BYTES] = rest.first_chunk()?;
        let low = u64::from_be_bytes(*nonce.last_chunk()?);
        matches!(cipher, 1 | 2).then_some((*cipher, nonce[..4].to_vec(), low))
    };
    match (number(one), number(next)) {
        (Some((cipher, high, low)), Some(next)) => (cipher, high, low.wrapping_add(1)) == next,
        _ => false,
    }
}
