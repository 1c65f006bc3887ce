//! Bursts: small messages of one sender that follow each other in one buffer, with a table of their lengths.
//!
//! A busy client, another server and a service send little else. What depends on the receivers alone is then looked at once for
//! many messages, and they travel to another shard or to the service in one copy.

use smallvec::SmallVec;

use super::message::{Message, Tail, push_verb};
use super::parser::{Limits, size_before};
use crate::base::parts::{append_parts, append_start};
use crate::base::subject::is_same;

/// Most messages of a burst.
const MESSAGES_MAX: usize = if cfg!(test) { 8 } else { 256 };
/// Most bytes of its commands: it stays in the first-level cache between parsing and writing.
const BYTES_MAX: usize = if cfg!(test) { 1 << 10 } else { 16 << 10 };
const VERB: &[u8] = b"PUB ";

const _: () = assert!(BYTES_MAX <= u16::MAX as usize, "a length has two bytes");

/// Little endian, so that a table can stand in any buffer.
type Length = [u8; 2];
/// The bytes of one command: before its subject, and of its subject, tail, arguments, reply subject and headers.
type Shape = [Length; 6];
/// Room for those of one burst.
pub(crate) type Shapes = SmallVec<[Shape; MESSAGES_MAX]>;

#[inline(always)]
fn length(bytes: usize) -> Length {
    (bytes as u16).to_le_bytes()
}

#[inline(always)]
fn bytes_of(length: Length) -> usize {
    u16::from_le_bytes(length).into()
}

/// See the module. It has at least one message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Burst<'a> {
    /// Subject and tail of each message, behind whatever stood before them.
    pub(crate) commands: &'a [u8],
    shapes: &'a [Shape],
    /// [`Message::to`] of all.
    pub(crate) to: &'a [u8],
    /// All are known to have the same subject, and no headers.
    is_uniform: bool,
    pub(crate) totals: Totals,
}

/// Sums over the messages of a burst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    /// Headers included.
    pub(crate) payload_bytes: usize,
    pub(crate) reply_bytes: usize,
    /// Messages with headers.
    pub(crate) with_headers: usize,
    /// Of subjects and tails.
    message_bytes: usize,
}

impl Totals {
    #[inline(always)]
    fn add(&mut self, message: &Message<'_>) {
        self.payload_bytes += message.size();
        self.reply_bytes += message.reply_bytes;
        self.with_headers += usize::from(message.header_bytes != 0);
        self.message_bytes += message.subject.len() + message.inline_tail().len();
    }
}

impl<'a> Burst<'a> {
    /// The messages at the start of `buf`, as long as `next` finds one in what is left and has room. It gives each with the
    /// bytes of its command, which has to end with the subject and the whole tail.
    #[inline(always)]
    pub(crate) fn gather(
        buf: &'a [u8],
        to: &'a [u8],
        shapes: &'a mut Shapes,
        mut next: impl FnMut(&'a [u8]) -> Option<(Message<'a>, usize)>,
    ) -> Option<Self> {
        debug_assert!(shapes.is_empty());
        let buf = &buf[..buf.len().min(BYTES_MAX)];
        let (mut rest, mut totals) = (buf, Totals::default());
        for _ in 0..MESSAGES_MAX {
            let Some((message, bytes)) = next(rest) else { break };
            let (subject, tail) = (message.subject.len(), message.inline_tail().len());
            shapes.push([
                length(bytes - subject - tail),
                length(subject),
                length(tail),
                length(message.argument_bytes),
                length(message.reply_bytes),
                length(message.header_bytes),
            ]);
            totals.add(&message);
            rest = &rest[bytes..];
        }
        let commands = &buf[..buf.len() - rest.len()];
        (!shapes.is_empty()).then_some(Self { commands, shapes, to, is_uniform: false, totals })
    }

    /// The whole commands at the start of `buf` that have only a size behind `lead`, which is `PUB subject ` of a valid publish.
    /// It takes nothing that [`parse_canonical_pub`](super::parser::parse_canonical_pub) would not.
    #[inline(never)]
    pub(crate) fn parse_uniform(
        lead: &'a [u8],
        buf: &'a [u8],
        limits: &Limits,
        shapes: &'a mut Shapes,
    ) -> Option<Self> {
        let (subject_end, line_max) = (lead.len() - 1, VERB.len() + limits.control_line_max + 2);
        let buf = &buf[..buf.len().min(BYTES_MAX)];
        let (mut rest, mut payload_bytes) = (buf, 0);
        while shapes.len() < MESSAGES_MAX
            && rest.get(..lead.len()).is_some_and(|start| is_same(start, lead))
            && let Some((size, line_bytes)) = size_before(rest, lead.len(), b"\r\n")
            && line_bytes <= line_max
            && size <= limits.payload_max
        {
            // Commands with the same line need no parsing.
            let (line, bytes, mut count) = (&rest[..line_bytes], line_bytes + size + 2, 0);
            while let Some((command, after)) = rest.split_at_checked(bytes)
                && command.ends_with(b"\r\n")
                && (count == 0 || is_same(&command[..line_bytes], line) && shapes.len() < MESSAGES_MAX)
            {
                let (subject, tail, arguments) =
                    (subject_end - VERB.len(), bytes - subject_end, line_bytes - subject_end);
                shapes.push([length(VERB.len()), length(subject), length(tail), length(arguments), [0; 2], [0; 2]]);
                (rest, count) = (after, count + 1);
            }
            if count == 0 {
                break;
            }
            payload_bytes += count * size;
        }
        let commands = &buf[..buf.len() - rest.len()];
        let message_bytes = commands.len() - shapes.len() * VERB.len();
        let totals = Totals { payload_bytes, message_bytes, ..Totals::default() };
        (!shapes.is_empty()).then_some(Self { commands, shapes, to: b"", is_uniform: true, totals })
    }

    /// Number of its messages.
    #[inline]
    pub(crate) fn count(&self) -> usize {
        self.shapes.len()
    }

    /// Whether all are known to have the same [destination](Message::destination).
    #[inline]
    pub(crate) fn has_one_destination(&self) -> bool {
        self.is_uniform || !self.to.is_empty()
    }

    /// Its messages one by one.
    #[inline]
    pub(crate) fn messages(&self) -> Messages<'a> {
        Messages { commands: self.commands, shapes: self.shapes, to: self.to }
    }

    /// The next `count` of its `messages` as a burst, and those behind them.
    pub(crate) fn part(&self, messages: &Messages<'a>, count: usize) -> (Self, Messages<'a>) {
        if count == self.count() {
            return (*self, Messages::default());
        }
        let (mut behind, mut totals) = (messages.clone(), Totals::default());
        behind.by_ref().take(count).for_each(|message| totals.add(&message));
        let commands = &messages.commands[..messages.commands.len() - behind.commands.len()];
        (Self { commands, shapes: &messages.shapes[..count], totals, ..*self }, behind)
    }

    /// Bytes that [`Burst::write_table`] appends.
    pub(crate) fn table_bytes(&self) -> usize {
        size_of::<[Length; 6]>() + self.to.len() + size_of_val(self.shapes)
    }

    /// Appends all but its commands.
    pub(crate) fn write_table(&self, out: &mut Vec<u8>) {
        let Totals { payload_bytes, reply_bytes, with_headers, message_bytes } = self.totals;
        let head = [payload_bytes, reply_bytes, with_headers, message_bytes, self.to.len(), self.is_uniform.into()];
        append_parts(out, [head.map(length).as_flattened(), self.to, self.shapes.as_flattened().as_flattened()]);
    }

    /// The one that has written this table.
    pub(crate) fn read(table: &'a [u8], commands: &'a [u8]) -> Self {
        let head: &[Length; 6] = table.as_chunks().0.first_chunk().expect("a table begins with its head");
        let [payload_bytes, reply_bytes, with_headers, message_bytes, to_bytes, is_uniform] = head.map(bytes_of);
        let (to, shapes) = table[size_of_val(head)..].split_at(to_bytes);
        let totals = Totals { payload_bytes, reply_bytes, with_headers, message_bytes };
        Self { commands, shapes: shapes.as_chunks().0.as_chunks().0, to, is_uniform: is_uniform != 0, totals }
    }

    /// Bytes that [`Burst::write`] appends.
    #[inline]
    pub(crate) fn written_bytes(&self, sid: &[u8]) -> usize {
        self.totals.message_bytes + self.totals.with_headers + self.count() * (b"MSG  ".len() + sid.len())
    }

    /// Appends the messages as subscription `sid` gets them.
    pub(crate) fn write(&self, out: &mut Vec<u8>, sid: &[u8]) {
        // What all have before their tails.
        let mut common = SmallVec::<[u8; 128]>::new();
        if let Some(first) = self.messages().next().filter(|_| self.is_uniform) {
            common.extend_from_slice(b"MSG ");
            common.extend_from_slice(first.subject);
        }
        common.push(b' ');
        common.extend_from_slice(sid);
        let common_bytes = common.len();
        common.extend_from_slice(&[0; 32]);
        let (common, mut rest) = (common.as_slice(), self.commands);
        if self.is_uniform {
            let [before, subject, ..] = self.shapes[0].map(bytes_of);
            for &[_, _, tail, ..] in self.shapes {
                append_start::<32>(out, common, common_bytes);
                rest = &rest[before + subject..];
                append_start::<64>(out, rest, bytes_of(tail));
                rest = &rest[bytes_of(tail)..];
            }
            return;
        }
        for &[before, subject, tail, .., headers] in self.shapes {
            push_verb(out, bytes_of(headers) != 0);
            append_start::<64>(out, &rest[bytes_of(before)..], bytes_of(subject));
            append_start::<32>(out, common, common_bytes);
            rest = &rest[bytes_of(before) + bytes_of(subject)..];
            append_start::<64>(out, rest, bytes_of(tail));
            rest = &rest[bytes_of(tail)..];
        }
    }

    /// Bytes that [`Burst::write_routed`] appends.
    pub(crate) fn routed_bytes(&self, beginning: &[u8]) -> usize {
        self.totals.message_bytes + self.count() * beginning.len()
    }

    /// Appends the messages as another server gets them, with an empty envelope. They must have no [`Burst::to`].
    /// See [`Dialect::beginning`](super::cluster::Dialect::beginning).
    pub(crate) fn write_routed(&self, out: &mut Vec<u8>, beginning: &[u8]) {
        let mut rest = self.commands;
        for &[before, subject, tail, .., headers] in self.shapes {
            let (start, bytes) = (out.len(), bytes_of(subject) + bytes_of(tail));
            let message;
            (message, rest) = rest[bytes_of(before)..].split_at(bytes);
            append_parts(out, [beginning, message]);
            if bytes_of(headers) != 0 {
                out[start] = b'H';
            }
        }
    }
}

/// The messages of a burst, from one of them on.
#[derive(Clone, Debug, Default)]
pub(crate) struct Messages<'a> {
    commands: &'a [u8],
    shapes: &'a [Shape],
    to: &'a [u8],
}

impl<'a> Iterator for Messages<'a> {
    type Item = Message<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Message<'a>> {
        let &[before, subject, tail, arguments, reply, headers] = self.shapes.split_off_first()?;
        let (command, rest) = self.commands.split_at(bytes_of(before) + bytes_of(subject) + bytes_of(tail));
        let (subject, tail) = command[bytes_of(before)..].split_at(bytes_of(subject));
        self.commands = rest;
        let (reply_bytes, header_bytes, argument_bytes) = (bytes_of(reply), bytes_of(headers), bytes_of(arguments));
        Some(Message { subject, to: self.to, reply_bytes, header_bytes, argument_bytes, tail: Tail::Joined(tail) })
    }

    #[inline(always)]
    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.shapes.len(), Some(self.shapes.len()))
    }
}

impl ExactSizeIterator for Messages<'_> {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::parser::parse_canonical_pub;

    const LEAD: &[u8] = b"PUB a.b ";

    fn command() -> impl Strategy<Value = Vec<u8>> {
        let sound = |bytes| format!("PUB a.b {bytes}\r\n{}\r\n", "x".repeat(bytes));
        let odd = [
            "PUB a.b 002\r\n\r\n\r\n",
            "PUB a.b 0000000002\r\nxx\r\n",
            "PUB a.b 99999999999999999999999\r\n",
            "PUB a.b 1 2\r\nxx\r\n",
            "PUB a.b  2\r\nxx\r\n",
            "PUB a.b \r\n\r\n",
            "PUB a.b 2\nxx\r\n\r\n",
            "PUB a.b 2\r\nxxx\r\n",
            "PUB a.bc 2\r\nxx\r\n",
            "PING\r\n",
        ];
        prop_oneof![12 => prop_oneof![Just(2), 0..300_usize].prop_map(sound), 1 => proptest::sample::select(odd.to_vec()).prop_map(String::from)]
            .prop_map(String::into_bytes)
    }

    proptest! {
        /// A burst is the messages that the parser of single commands finds, up to the first that is anything else.
        #[test]
        fn a_burst_is_its_messages(
            commands in proptest::collection::vec(command(), 0..12),
            cut in 0..2000_usize,
            control_line_max in 4..20_usize,
            payload_max in 200..400_usize,
        ) {
            let all = commands.concat();
            let (buf, limits) = (&all[..all.len().min(cut)], Limits { control_line_max, payload_max, headers: true });
            let (mut at, mut singles) = (0, Vec::new());
            while let Some(single) = parse_canonical_pub(&buf[at..], &limits)
                && single.message.subject == b"a.b"
                && single.message.reply().is_empty()
                && singles.len() < MESSAGES_MAX
                && at + single.command_bytes() <= BYTES_MAX
            {
                at += single.command_bytes();
                singles.push(single.message);
            }
            let mut shapes = Shapes::new();
            let burst = Burst::parse_uniform(LEAD, buf, &limits, &mut shapes);
            prop_assert_eq!(burst.map_or(0, |burst| burst.commands.len()), at);
            if let Some(burst) = burst {
                prop_assert_eq!(format!("{:?}", Vec::from_iter(burst.messages())), format!("{singles:?}"));
                prop_assert_eq!(burst.totals.payload_bytes, singles.iter().map(Message::size).sum::<usize>());
                let (mut together, mut apart) = (Vec::new(), Vec::new());
                burst.write(&mut together, b"17");
                singles.iter().for_each(|single| single.write(&mut apart, b"17"));
                prop_assert_eq!(together.len(), burst.written_bytes(b"17"));
                prop_assert_eq!(together, apart);
            }
        }
    }
}
