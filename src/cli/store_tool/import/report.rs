//! What an import tells, line by line.

use std::fmt;
use std::io::Write;

use super::Failure;
use super::stream::Damages;

/// What a line is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// A stream or channel is in the store.
    Taken,
    /// Something is other than it was.
    Note,
    /// Part of a stream or channel is damaged.
    Damage,
    /// Part of a stream or channel is not in the store, though its files may be sound: a key or a permission may be
    /// all that is lacking.
    Omission,
    /// A stream or channel is not in the store.
    LeftOut,
}

/// Where the lines go.
pub(super) trait Report {
    /// # Errors
    /// The import is to end here.
    fn tell(&mut self, event: Event, line: fmt::Arguments<'_>) -> Result<(), Failure>;

    /// # Errors
    /// As [`Report::tell`].
    fn damages(&mut self, damages: &Damages) -> Result<(), Failure> {
        damages.lines().try_for_each(|(event, line)| self.tell(event, format_args!("{line}")))
    }
}

/// The output of `leat store import`.
pub(super) struct Printed<W> {
    out: W,
    /// All of all has come so far.
    pub(super) is_whole: bool,
}

impl<W> Printed<W> {
    pub(super) fn new(out: W) -> Self {
        Self { out, is_whole: true }
    }
}

impl<W: Write> Report for Printed<W> {
    fn tell(&mut self, event: Event, line: fmt::Arguments<'_>) -> Result<(), Failure> {
        self.is_whole &= matches!(event, Event::Taken | Event::Note);
        let label = match event {
            Event::Taken | Event::LeftOut => "",
            Event::Note => "note: ",
            Event::Damage | Event::Omission => "damage: ",
        };
        writeln!(self.out, "{label}{line}")?;
        Ok(self.out.flush()?)
    }
}
