//! The messages of a stream, one line of JSON each.

use std::io::{self, Write};
use std::ops::RangeInclusive;

use serde::Serialize;
use serde_json::{Map, Value};

use super::describe::{self, Bytes};
use super::directory::{StoreDirectory, Unusable};
use super::reading::{Reading, open};
use crate::storage::log::{LogId, Message, StreamId};
use crate::storage::stream::{Lookup, NEVER, Stream};

/// Finds a stream by its number or its name. A number goes before a name of the same digits.
///
/// # Errors
/// When a log cannot be opened, or there is not exactly one such stream.
pub(super) fn find(
    directory: &StoreDirectory,
    wanted: &str,
    in_log: Option<u16>,
) -> Result<(LogId, StreamId), Unusable> {
    let number = wanted.parse().ok().and_then(StreamId::new);
    let (mut numbered, mut named) = (Vec::new(), Vec::new());
    for log in directory.logs.iter().filter(|log| in_log.is_none_or(|of| of == log.0)) {
        let reading = open(directory, *log, &|_| {})?;
        let store = &reading.store;
        if let Some(of) = number.filter(|of| store.stream(*of).is_some()) {
            numbered.push((*log, of, wanted.to_owned()));
        }
        let names = |of| {
            let meta = store.stream_meta(of)?;
            Some((describe::name(meta)?, describe::full_name(meta)?))
        };
        let of_name = |of| names(of).filter(|(name, full)| name == wanted || full == wanted);
        named.extend(store.streams().filter_map(|of| Some((*log, of, of_name(of)?.1))));
    }
    let all = if numbered.is_empty() { named } else { numbered };
    match &all[..] {
        [(log, stream, _)] => Ok((*log, *stream)),
        [] => Err(Unusable::Other(format!("there is no stream {wanted:?} (see leat store inspect)"))),
        _ => {
            let place = |(log, of, name): &(LogId, StreamId, String)| match *name == wanted {
                true => format!("{} in log {}", of.get(), log.0),
                false => format!("{} in log {} ({name})", of.get(), log.0),
            };
            let places = all.iter().map(place).collect::<Vec<_>>().join(", ");
            Err(Unusable::Other(format!(
                "several streams are called {wanted:?}: {places}; choose with --log or by number"
            )))
        }
    }
}

/// Writes the messages in order of their sequence numbers. Returns those that live and cannot be read.
///
/// # Errors
/// When writing fails.
pub(super) fn dump(
    mut reading: Reading<'_>,
    of: StreamId,
    seqs: RangeInclusive<u64>,
    out: &mut impl Write,
) -> io::Result<Vec<RangeInclusive<u64>>> {
    let (mut from, mut lost) = (*seqs.start(), Vec::new());
    if let Some(archived) = reading.store.stream(of).map(Stream::archived_upto).filter(|upto| *upto >= from.max(1)) {
        eprintln!("leat: the messages up to {archived} are in the archive of tiering, and are left out");
        from = archived + 1;
    }
    while let Some(Lookup::Found { seq, .. }) = reading.store.stream(of).map(|stream| stream.next(from))
        && seqs.contains(&seq)
    {
        let mut written = Ok(());
        if !reading.message(of, seq, |message| written = write_line(message, out)) {
            describe::push(&mut lost, seq);
        }
        written?;
        let Some(next) = seq.checked_add(1) else { break };
        from = next;
    }
    Ok(lost)
}

/// A message. Each of its texts has a member `…_encoding` beside it that says how it is written: `text` or `base64`.
#[derive(Serialize)]
struct Line {
    seq: u64,
    time: String,
    #[serde(flatten)]
    parts: Map<String, Value>,
}

fn write_line(message: &Message<'_>, out: &mut impl Write) -> io::Result<()> {
    let mut parts = Map::new();
    let mut put = |name: &str, bytes: &[u8]| {
        let Bytes { encoding, data } = Bytes::of(bytes);
        parts.insert(name.to_owned(), data.into());
        parts.insert(format!("{name}_encoding"), encoding.into());
    };
    put("subject", message.subject);
    if !message.reply.is_empty() {
        put("reply", message.reply);
    }
    if !message.headers.is_empty() {
        put("headers", message.headers);
    }
    put("payload", message.payload);
    if let Some(expires) = message.expires {
        let expires = if expires == NEVER { "never".to_owned() } else { describe::time(expires) };
        parts.insert("expires".to_owned(), expires.into());
    }
    serde_json::to_writer(&mut *out, &Line { seq: message.seq, time: describe::time(message.time), parts })?;
    out.write_all(b"\n")
}
