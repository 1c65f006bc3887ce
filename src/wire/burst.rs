//! Bursts: publishes of a client that follow each other directly, to one subject and without a reply.
//!
//! A busy publisher sends little else. What depends on the subject alone (permission, destinations, the state of each
//! subscriber) is then looked at once for many messages, and they travel to another shard in one copy.

use smallvec::SmallVec;

use super::message::{Message, Tail};
use super::parser::{Limits, leading_number};
use crate::base::subject::is_same;

/// Most messages of a burst.
const MESSAGES_MAX: usize = if cfg!(test) { 8 } else { 256 };
/// Most bytes of its commands: it stays in the first-level cache between parsing and writing.
const BYTES_MAX: usize = if cfg!(test) { 1 << 10 } else { 16 << 10 };
const VERB: &[u8] = b"PUB ";

const _: () = assert!(BYTES_MAX <= u16::MAX as usize, "the length of a tail has two bytes");

/// Bytes of a command behind its subject, little endian.
pub(crate) type TailBytes = [u8; 2];
/// Room for those of one burst.
pub(crate) type Tails = SmallVec<[TailBytes; MESSAGES_MAX]>;

/// See the module. It has at least one message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Burst<'a> {
    /// The commands as they came: `PUB subject size\r\npayload\r\n`.
    pub(crate) commands: &'a [u8],
    pub(crate) subject_bytes: usize,
    /// One for each command.
    pub(crate) tails: &'a [TailBytes],
    /// Of all messages.
    pub(crate) payload_bytes: usize,
}

impl<'a> Burst<'a> {
    /// The whole commands at the start of `buf` that begin with `lead`, which is `PUB subject ` of a valid publish. It takes
    /// nothing that [`parse_canonical_pub`](super::parser::parse_canonical_pub) would not.
    pub(crate) fn parse(lead: &[u8], buf: &'a [u8], limits: &Limits, tails: &'a mut Tails) -> Option<Self> {
        let buf = &buf[..buf.len().min(BYTES_MAX)];
        let (mut rest, mut payload_bytes) = (buf, 0);
        while tails.len() < MESSAGES_MAX && rest.get(..lead.len()).is_some_and(|start| is_same(start, lead)) {
            let (size, line_end) = leading_number(rest, lead.len());
            let is_allowed = line_end <= limits.control_line_max + VERB.len() && size <= limits.payload_max;
            if !(1..=9).contains(&(line_end - lead.len())) || !is_allowed {
                break;
            }
            let Some((command, after)) = rest.split_at_checked(line_end + size + 4) else { break };
            if command[line_end..line_end + 2] != *b"\r\n" || !command.ends_with(b"\r\n") {
                break;
            }
            tails.push(((command.len() + 1 - lead.len()) as u16).to_le_bytes());
            (rest, payload_bytes) = (after, payload_bytes + size);
        }
        let (commands, subject_bytes) = (&buf[..buf.len() - rest.len()], lead.len() - VERB.len() - 1);
        (!tails.is_empty()).then_some(Self { commands, subject_bytes, tails, payload_bytes })
    }

    pub(crate) fn subject(&self) -> &'a [u8] {
        &self.commands[VERB.len()..][..self.subject_bytes]
    }

    /// Number of its messages.
    pub(crate) fn count(&self) -> usize {
        self.tails.len()
    }

    /// What stands behind the subject of each command.
    #[inline]
    fn each_tail(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let (mut rest, before) = (self.commands, VERB.len() + self.subject_bytes);
        self.tails.iter().map(move |bytes| {
            let (tail, after) = rest[before..].split_at(u16::from_le_bytes(*bytes).into());
            rest = after;
            tail
        })
    }

    /// Its messages one by one.
    #[inline]
    pub(crate) fn messages(&self) -> impl Iterator<Item = Message<'a>> + use<'a> {
        let subject = self.subject();
        self.each_tail().map(move |tail| {
            let argument_bytes = leading_number(tail, 1).1 + 2;
            Message { subject, to: b"", reply_bytes: 0, header_bytes: 0, argument_bytes, tail: Tail::Joined(tail) }
        })
    }

    /// Bytes that [`Burst::write`] appends.
    pub(crate) fn written_bytes(&self, sid: &[u8]) -> usize {
        self.commands.len() + self.count() * (1 + sid.len())
    }

    /// Appends the messages as subscription `sid` gets them.
    pub(crate) fn write(&self, out: &mut Vec<u8>, sid: &[u8]) {
        let mut lead = SmallVec::<[u8; 128]>::from_slice(b"MSG ");
        [self.subject(), b" ", sid].into_iter().for_each(|part| lead.extend_from_slice(part));
        let lead = lead.as_slice();
        for tail in self.each_tail() {
            out.extend_from_slice(lead);
            out.extend_from_slice(tail);
        }
    }
}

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
        prop_oneof![12 => (0..300_usize).prop_map(sound), 1 => proptest::sample::select(odd.to_vec()).prop_map(String::from)]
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
                && single.subject() == b"a.b"
                && single.reply().is_empty()
                && singles.len() < MESSAGES_MAX
                && at + single.command_bytes() <= BYTES_MAX
            {
                at += single.command_bytes();
                singles.push(Message::from(&single));
            }
            let mut tails = Tails::new();
            let burst = Burst::parse(LEAD, buf, &limits, &mut tails);
            prop_assert_eq!(burst.map_or(0, |burst| burst.commands.len()), at);
            if let Some(burst) = burst {
                prop_assert_eq!(format!("{:?}", Vec::from_iter(burst.messages())), format!("{singles:?}"));
                prop_assert_eq!(burst.payload_bytes, singles.iter().map(Message::size).sum::<usize>());
                let (mut together, mut apart) = (Vec::new(), Vec::new());
                burst.write(&mut together, b"17");
                singles.iter().for_each(|single| single.write(&mut apart, b"17"));
                prop_assert_eq!(together.len(), burst.written_bytes(b"17"));
                prop_assert_eq!(together, apart);
            }
        }
    }
}
