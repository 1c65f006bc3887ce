//! `leat redrive`: lists the dead letters in a stream and sends them back, as a client with the rights of its user.
//!
//! It reads with gets, which change no stream, and keeps no state: what is still in the stream is still to be sent.

mod arguments;
mod letter;
mod send;

use std::io::{self, BufWriter, Write as _};
use std::ops::RangeInclusive;

pub(crate) use self::arguments::Arguments;
use self::arguments::{Action, Choice, PROGRAM, Source};
pub(super) use self::arguments::{WORD, parse};
use self::letter::Letter;
use super::remote::api::StreamInfo;
use super::remote::client::Client;
use super::remote::error::Result;
use super::remote::{self, printable, reader::Reader};
use super::store_tool::describe::count;

/// The chosen dead letters of a stream, in its order.
struct Letters<'a> {
    client: &'a Client,
    stream: &'a str,
    /// At the beginning. Later letters are left alone, so a job that fails again goes round only once.
    info: StreamInfo,
    choice: &'a Choice,
    ranges: std::vec::IntoIter<RangeInclusive<u64>>,
    reader: Option<Reader<'a>>,
    /// Messages that are no dead letters.
    others: u64,
}

/// Carries out the command. The error is one line for standard error.
pub(super) fn run(Arguments { action }: &Arguments) -> Result<(), String> {
    let (Action::List { source, .. } | Action::Send { source, .. }) = action;
    let outcome = remote::block_on(async {
        let client = Client::connect(source.login.endpoint(PROGRAM)?, &source.login.inbox_prefix).await?;
        client.check_jetstream().await?;
        let letters = Letters::new(&client, source).await?;
        match *action {
            Action::List { json, .. } => list(letters, json).await,
            Action::Send { keep, .. } => send::send(letters, keep).await,
        }
    });
    outcome.map_err(|error| printable(&error))
}

async fn list(mut letters: Letters<'_>, as_json: bool) -> Result<()> {
    let (mut out, mut written) = (BufWriter::new(io::stdout()), Ok(()));
    while written.is_ok()
        && let Some(letter) = letters.next().await?
    {
        let entry = letter.entry();
        written = if as_json { writeln!(out, "{}", entry.json()) } else { writeln!(out, "{entry}") };
    }
    match written.and_then(|()| out.flush()) {
        // The reader may be `head`, and gone.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(format!("cannot print: {error}").into()),
        _ => Ok(()),
    }
}

impl<'a> Letters<'a> {
    async fn new(client: &'a Client, Source { stream, choice, .. }: &'a Source) -> Result<Self> {
        let info = client.find_stream(stream).await?.ok_or_else(|| format!("there is no stream {stream}"))?;
        let ranges = choice.ranges(info.state.first_seq..=info.state.last_seq).into_iter();
        Ok(Self { client, stream, info, choice, ranges, reader: None, others: 0 })
    }

    async fn next(&mut self) -> Result<Option<Letter>> {
        loop {
            while let Some(reader) = &mut self.reader
                && let Some(message) = reader.take().await?
            {
                match Letter::new(message) {
                    Some(letter) if self.choice.admits(&letter) => return Ok(Some(letter)),
                    Some(_) => {}
                    None => self.others += 1,
                }
            }
            let Some(range) = self.ranges.next() else { break };
            self.reader = Some(Reader::new(self.client, self.stream, range));
        }
        if self.others > 0 {
            complain(&format!("skipped {} without the headers of a dead letter", count(self.others, "message")));
        }
        Ok(None)
    }
}

fn complain(line: &str) {
    // The command goes on if nobody reads it.
    let _ = writeln!(io::stderr(), "leat: {}", printable(line));
}
