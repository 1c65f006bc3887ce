//! The messages of a stream, one line of JSON each.

use std::io::{self, Write};
use std::ops::RangeInclusive;

use serde::Serialize;
use serde_json::{Map, Value};

use super::describe::{self, Bytes};
use super::directory::{StoreDirectory, Unusable};
use super::reading::{Reading, open};
use crate::storage::log::{LogId, Message, StreamId};
use crate::storage::stream::{Lookup, NEVER};

/// Which messages of which stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Wanted {
    /// The number of the stream, or its name.
    pub(crate) stream: String,
    /// Its log, where several have such a stream.
    pub(crate) log: Option<u16>,
    /// Messages with these sequence numbers.
    pub(crate) seqs: RangeInclusive<u64>,
}

/// How it went.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Dumped {
    /// Messages written.
    pub(crate) messages: u64,
    /// Messages that live and cannot be read.
    pub(crate) lost: Vec<RangeInclusive<u64>>,
}

/// A stream that was found.
pub(crate) struct Found<'a> {
    reading: Reading<'a>,
    stream: StreamId,
}

/// Finds a stream by its number or its name. A number goes before a name of the same digits.
///
/// # Errors
/// When a log cannot be opened, or there is not exactly one such stream.
pub(crate) fn find<'a>(
    directory: &StoreDirectory,
    wanted: &Wanted,
    on_read: &'a dyn Fn(u64),
) -> Result<Found<'a>, Unusable> {
    let number = wanted.stream.parse().ok().and_then(StreamId::new);
    let (mut numbered, mut named) = (Vec::new(), Vec::new());
    for log in directory.logs().iter().filter(|log| wanted.log.is_none_or(|of| of == log.0)) {
        let reading = open(directory, *log, on_read)?;
        let store = reading.store();
        if let Some(of) = number.filter(|of| store.stream(*of).is_some()) {
            numbered.push((*log, of, wanted.stream.clone()));
        }
        let names = |of| {
            let meta = store.stream_meta(of)?;
            Some((describe::name(meta)?, describe::full_name(meta)?))
        };
        let of_name = |of| names(of).filter(|(name, full)| [name, full].contains(&&wanted.stream));
        named.extend(store.streams().filter_map(|of| Some((*log, of, of_name(of)?.1))));
    }
    let all = if numbered.is_empty() { named } else { numbered };
    match &all[..] {
        [(log, stream, _)] => Ok(Found { reading: open(directory, *log, on_read)?, stream: *stream }),
        [] => Err(Unusable::Other(format!("there is no stream {:?} (see leat store inspect)", wanted.stream))),
        _ => {
            let place = |(log, of, name): &(LogId, StreamId, String)| match *name == wanted.stream {
                true => format!("{} in log {}", of.get(), log.0),
                false => format!("{} in log {} ({name})", of.get(), log.0),
            };
            let places = all.iter().map(place).collect::<Vec<_>>();
            Err(Unusable::Other(format!(
                "several streams are called {:?}: {}; choose with --log or by number",
                wanted.stream,
                places.join(", ")
            )))
        }
    }
}

impl Found<'_> {
    /// Writes the messages in order of their sequence numbers.
    ///
    /// # Errors
    /// When writing fails.
    pub(crate) fn dump(&mut self, seqs: RangeInclusive<u64>, out: &mut impl Write) -> io::Result<Dumped> {
        let mut dumped = Dumped { messages: 0, lost: Vec::new() };
        let mut from = *seqs.start();
        while let Some(seq) = self.next(from).filter(|seq| seqs.contains(seq)) {
            let mut written = Ok(());
            if self.reading.message(self.stream, seq, |message| written = write_line(message, out)) {
                dumped.messages += 1;
            } else {
                describe::push(&mut dumped.lost, seq);
            }
            written?;
            let Some(next) = seq.checked_add(1) else { break };
            from = next;
        }
        Ok(dumped)
    }

    fn next(&self, from: u64) -> Option<u64> {
        match self.reading.store().stream(self.stream)?.next(from) {
            Lookup::Found { seq, .. } => Some(seq),
            Lookup::None | Lookup::Read(_) => None,
        }
    }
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
