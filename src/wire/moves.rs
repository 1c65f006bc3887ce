//! The header by which whoever takes messages off a stream says where they are now. Other servers ignore it.

use super::headers::header_value;

/// Its value is the name of a stream, a blank and a number; for a duplicate also a blank and `duplicate`.
const HEADER: &str = "Leat-Moved-To";
const DUPLICATE: &str = "duplicate";
const NAME_BYTES_MAX: usize = 255;

/// A stream of the same account has committed the messages, as `seq` and before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MovedTo<'a> {
    pub(crate) stream: &'a str,
    pub(crate) seq: u64,
    /// It had the message before, and may have later ones.
    pub(crate) is_duplicate: bool,
}

impl<'a> MovedTo<'a> {
    pub(crate) fn read(headers: &'a [u8]) -> Option<Self> {
        let mut words = str::from_utf8(header_value(headers, HEADER)?).ok()?.split(' ');
        let stream = words.next().filter(|name| name.len() <= NAME_BYTES_MAX)?;
        Some(Self { stream, seq: words.next()?.parse().ok()?, is_duplicate: words.next() == Some(DUPLICATE) })
    }

    /// A line for a block of headers.
    pub(crate) fn line(self) -> String {
        let remark = if self.is_duplicate { format!(" {DUPLICATE}") } else { String::new() };
        format!("{HEADER}: {} {}{remark}\r\n", self.stream, self.seq)
    }
}
