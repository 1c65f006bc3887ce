//! The header by which whoever takes messages off a stream says where they are now. Other servers ignore it.

use super::headers::header_value;
use crate::base::clock::Time;

/// Its value is the name of a stream, a number and a time in nanoseconds, with blanks between them.
const HEADER: &str = "Leat-Moved-To";
const NAME_BYTES_MAX: usize = 255;

/// A stream of the same account has committed the messages, as `seq` and before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MovedTo<'a> {
    pub(crate) stream: &'a str,
    pub(crate) seq: u64,
    /// Tells the stream from others of its name. Whoever may not ask for its info cannot speak for it.
    pub(crate) created: Option<Time>,
}

impl<'a> MovedTo<'a> {
    pub(crate) fn read(headers: &'a [u8]) -> Option<Self> {
        let mut words = str::from_utf8(header_value(headers, HEADER)?).ok()?.split(' ');
        let stream = words.next().filter(|name| name.len() <= NAME_BYTES_MAX)?;
        Some(Self { stream, seq: words.next()?.parse().ok()?, created: Some(words.next()?.parse().ok()?) })
    }

    /// A line for a block of headers.
    pub(crate) fn line(self) -> String {
        format!("{HEADER}: {} {} {}\r\n", self.stream, self.seq, self.created.unwrap_or(0))
    }
}
