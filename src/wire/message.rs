//! A message on its way to subscribers, and how it is written for one of them.
//!
//! `MSG subject sid[ reply] size\r\npayload\r\n`: everything behind the sid is the same for all subscribers of
//! a message, and usually byte for byte what the publisher sent behind the subject. So it is kept as one
//! *tail* and a delivery is three copies.

use bytes::Bytes;

/// Where the bytes behind the sid are.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Tail<'a> {
    /// Arguments and body side by side.
    Joined(&'a [u8]),
    /// A large body in a shared block, which subscribers reference instead of copying.
    Shared {
        /// ` [reply] sizes\r\n`
        arguments: &'a [u8],
        /// Payload with headers, and CR LF.
        body: &'a Bytes,
    },
}

/// A message to deliver.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Message<'a> {
    /// Subject as published.
    pub subject: &'a [u8],
    /// Whose subscribers get it, if not those of its subject; empty otherwise.
    pub(crate) to: &'a [u8],
    /// Bytes of the reply subject; 0 if there is none.
    pub(crate) reply_bytes: usize,
    /// Header bytes at the start of the payload; 0 if there are none.
    pub(crate) header_bytes: usize,
    /// Bytes of ` [reply] sizes\r\n`.
    pub(crate) argument_bytes: usize,
    /// The bytes behind the sid.
    pub(crate) tail: Tail<'a>,
}

impl<'a> Message<'a> {
    /// The subject whose subscribers get it.
    #[inline]
    #[must_use]
    pub(crate) fn destination(&self) -> &'a [u8] {
        if self.to.is_empty() { self.subject } else { self.to }
    }

    /// The same message for the subscribers of another subject. They see that, unless they were to see another one than
    /// their own before.
    #[must_use]
    pub(crate) fn redirected<'b>(&self, to: &'b [u8]) -> Message<'b>
    where
        'a: 'b,
    {
        if self.to.is_empty() { Message { subject: to, ..*self } } else { Message { to, ..*self } }
    }

    /// Reply subject; empty if there is none.
    #[inline]
    #[must_use]
    pub(crate) fn reply(&self) -> &'a [u8] {
        if self.reply_bytes == 0 { &[] } else { &self.arguments()[1..=self.reply_bytes] }
    }

    /// ` [reply] sizes\r\n`
    #[inline]
    #[must_use]
    pub(crate) fn arguments(&self) -> &'a [u8] {
        match self.tail {
            Tail::Joined(tail) => &tail[..self.argument_bytes],
            Tail::Shared { arguments, .. } => arguments,
        }
    }

    /// Payload with headers, and CR LF.
    #[inline]
    #[must_use]
    pub(crate) fn body(&self) -> &'a [u8] {
        match self.tail {
            Tail::Joined(tail) => &tail[self.argument_bytes..],
            Tail::Shared { body, .. } => body,
        }
    }

    /// Payload bytes, headers included.
    #[inline]
    #[must_use]
    pub(crate) fn size(&self) -> usize {
        let body = match self.tail {
            Tail::Joined(tail) => tail.len() - self.argument_bytes,
            Tail::Shared { body, .. } => body.len(),
        };
        body - 2
    }

    /// What stands beside the shared body, if there is one, behind the sid.
    #[inline]
    #[must_use]
    pub(crate) fn inline_tail(&self) -> &'a [u8] {
        match self.tail {
            Tail::Joined(tail) => tail,
            Tail::Shared { arguments, .. } => arguments,
        }
    }

    /// The block of headers; empty if there is none.
    #[inline]
    pub(crate) fn headers(&self) -> &'a [u8] {
        &self.body()[..self.header_bytes]
    }

    /// Bytes that [`Message::write`] appends.
    #[inline]
    #[must_use]
    pub(crate) fn written_bytes(&self, sid: &[u8]) -> usize {
        b"MSG ".len()
            + usize::from(self.header_bytes != 0)
            + self.subject.len()
            + 1
            + sid.len()
            + self.inline_tail().len()
    }

    /// Appends the message as subscription `sid` gets it, all but a shared body.
    #[inline(always)]
    pub(crate) fn write(&self, out: &mut Vec<u8>, sid: &[u8]) {
        push_verb(out, self.header_bytes != 0);
        out.extend_from_slice(self.subject);
        out.push(b' ');
        match sid {
            [digit] => out.push(*digit),
            _ => out.extend_from_slice(sid),
        }
        out.extend_from_slice(self.inline_tail());
    }
}

impl<'a> Tail<'a> {
    /// Makes one in `buffer`, where the arguments cannot be forwarded as they came; gives their bytes too. `body` is
    /// copied unless it is `shared`.
    pub(crate) fn rebuilt(
        buffer: &'a mut Vec<u8>,
        reply: &[u8],
        (header_text, size_text): (&[u8], &[u8]),
        body: &[u8],
        shared: Option<&'a Bytes>,
    ) -> (usize, Self) {
        buffer.clear();
        push_arguments(buffer, reply, header_text, size_text);
        let argument_bytes = buffer.len();
        if let Some(body) = shared {
            return (argument_bytes, Self::Shared { arguments: buffer, body });
        }
        buffer.extend_from_slice(body);
        (argument_bytes, Self::Joined(buffer))
    }
}

/// Writes what stands before the subject of a message for a client.
#[inline(always)]
pub(super) fn push_verb(out: &mut Vec<u8>, has_headers: bool) {
    if has_headers {
        out.push(b'H');
    }
    out.extend_from_slice(b"MSG ");
}

/// Writes ` [reply] [header size] size\r\n` behind `out`.
pub(crate) fn push_arguments(out: &mut Vec<u8>, reply: &[u8], header_text: &[u8], size_text: &[u8]) {
    for part in [reply, header_text, size_text] {
        if !part.is_empty() {
            out.push(b' ');
            out.extend_from_slice(part);
        }
    }
    out.extend_from_slice(b"\r\n");
}

/// Writes a blank and a size behind `out`. Small messages are spared a copy of unknown length, which is a call.
#[inline(always)]
pub(crate) fn push_size(out: &mut Vec<u8>, size: usize) {
    let digit = |unit: u16| b'0' + (size as u16 / unit % 10) as u8;
    match size {
        10..100 => out.extend_from_slice(&[b' ', digit(10), digit(1)]),
        100..1000 => out.extend_from_slice(&[b' ', digit(100), digit(10), digit(1)]),
        _ => {
            out.push(b' ');
            out.extend_from_slice(itoa::Buffer::new().format(size).as_bytes());
        }
    }
}

/// How the headers of the status 503 begin.
pub(crate) const NO_RESPONDERS: &[u8] = b"NATS/1.0 503\r\nNats-Subject: ";

/// The status 503 that answers a request without responders, as arguments and body behind `MSG reply sid`:
/// `(header_bytes, argument_bytes)`.
pub(crate) fn push_no_responders(out: &mut Vec<u8>, subject: &[u8]) -> (usize, usize) {
    let header_bytes = NO_RESPONDERS.len() + subject.len() + 4;
    let start = out.len();
    let mut digits = itoa::Buffer::new();
    let text = digits.format(header_bytes).as_bytes();
    push_arguments(out, &[], text, text);
    let argument_bytes = out.len() - start;
    out.extend_from_slice(NO_RESPONDERS);
    out.extend_from_slice(subject);
    out.extend_from_slice(b"\r\n\r\n\r\n");
    (header_bytes, argument_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_decimal() {
        for size in (0..1100).chain([65_546, usize::MAX]) {
            let mut out = Vec::new();
            push_size(&mut out, size);
            assert_eq!(out, format!(" {size}").as_bytes());
        }
    }

    #[test]
    fn no_responders_is_what_the_reference_sends() {
        let mut out = b"HMSG _INBOX.z 9".to_vec();
        let (header_bytes, _) = push_no_responders(&mut out, b"nobody");
        assert_eq!(header_bytes, 38);
        assert_eq!(out, b"HMSG _INBOX.z 9 38 38\r\nNATS/1.0 503\r\nNats-Subject: nobody\r\n\r\n\r\n");
    }

    #[test]
    fn reply_is_found_in_the_arguments() {
        let tail = b" inbox.1 2\r\nhi\r\n";
        let message = Message {
            subject: b"a",
            to: b"",
            reply_bytes: 7,
            header_bytes: 0,
            argument_bytes: 12,
            tail: Tail::Joined(tail),
        };
        assert_eq!(message.reply(), b"inbox.1");
        assert_eq!(message.body(), b"hi\r\n");
        assert_eq!(message.size(), 2);
    }
}
