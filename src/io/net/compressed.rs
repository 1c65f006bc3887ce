//! A connection between servers that carries frames of [S2](crate::wire::s2), seen as a stream of bytes.
//!
//! Up to `PART_BYTES` of output become a frame. They count as not sent until the link below has taken all of the frame,
//! as with records of TLS, so the shard keeps offering them. Input is unpacked a frame at a time, and nothing is read
//! while a whole frame waits: a connection holds at most one frame, its data, and one read.
//!
//! A WebSocket travels *inside* the frames of S2, as nats-server has it. What is on the wire is no WebSocket then.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::time::Duration;

use super::sockets::Carrier;
use super::tls::session::Wire;
use super::websocket::{Scratch, WebSocket, part};
use crate::config::compression::Agreement;
use crate::shard::io::{Recv, Sent};
use crate::wire::errors::CloseReason;
use crate::wire::s2::{self, Damaged, Level, Packer};

/// Output in one frame.
const PART_BYTES: usize = 64 << 10;
/// Frames read at once.
const READ_BYTES: usize = 64 << 10;
/// Larger buffers are freed when the connection has nothing more to read.
const KEPT_BYTES_MAX: usize = 4 << 10;

/// What the compressed connections of a shard use in turn.
#[derive(Debug, Default)]
pub(super) struct Buffers {
    read: Vec<u8>,
    made: Vec<u8>,
    packer: Packer,
    /// For WebSockets inside, which work while their compression has the buffers of the shard.
    inside: Option<Box<Scratch>>,
}

/// One connection's compression, over the link that carries its frames.
#[derive(Debug)]
pub(crate) struct Compressed {
    pub(super) below: Carrier,
    inside: Option<Box<WebSocket>>,
    agreement: Agreement,
    input: Input,
    has_begun: bool,
    /// The rest of a frame that the link below has not taken.
    unsent: Vec<u8>,
    /// Output that is in that frame.
    owed: usize,
    /// Output waits for the next turn, not for the socket.
    yields: bool,
}

#[derive(Debug, Default)]
struct Input {
    /// Frames that have been read; those before `next` have been opened.
    frames: Vec<u8>,
    next: usize,
    /// The data of the frame that was opened last, if it was packed.
    unpacked: Vec<u8>,
    /// What is left of its data: in `unpacked`, or in `frames` if that is empty.
    left: Range<usize>,
}

/// The data of the frames, as the wire of a WebSocket.
struct Data<'a> {
    layer: &'a mut Compressed,
    scratch: &'a mut Scratch,
    /// The last read has left something, even if it was short.
    has_more: bool,
}

impl Compressed {
    /// `received` are frames that have been read from `link` already.
    pub(crate) fn new(link: Carrier, agreement: Agreement, received: Vec<u8>) -> Self {
        let input = Input { frames: received, ..Input::default() };
        let (below, inside) = match link {
            Carrier::WebSocket(stream, mut socket) => match socket.tls.take() {
                Some(session) => (Carrier::Tls(stream, session), Some(socket)),
                None => (Carrier::Plain(stream), Some(socket)),
            },
            other => (other, None),
        };
        Self { below, inside, agreement, input, has_begun: false, unsent: Vec::new(), owed: 0, yields: false }
    }

    /// Gives the mode that follows from this round-trip time.
    pub(super) fn measured(&mut self, rtt: Duration) -> &'static str {
        self.agreement.rtt = rtt;
        self.agreement.name()
    }

    pub(super) fn yields(&self) -> bool {
        self.yields
    }

    /// As [`Carrier::recv`].
    pub(super) fn recv(&mut self, read_on: bool, buf: &mut [u8], scratch: &mut Scratch) -> Recv {
        let framed =
            self.with_websocket(scratch, |socket, data, scratch| match socket.recv(data, read_on, buf, scratch) {
                Recv::Data { bytes, more } => Recv::Data { bytes, more: more || data.has_more },
                Recv::Nothing if data.has_more => Recv::Data { bytes: 0, more: true },
                other => other,
            });
        framed.unwrap_or_else(|| self.recv_data(read_on, buf, scratch))
    }

    /// As [`Carrier::send`].
    pub(super) fn send(&mut self, bufs: &[IoSlice<'_>], scratch: &mut Scratch) -> Sent {
        let framed = self.with_websocket(scratch, |socket, data, scratch| socket.send(data, bufs, scratch));
        framed.unwrap_or_else(|| self.send_data(bufs, scratch))
    }

    pub(super) fn farewell(&mut self, reason: CloseReason, scratch: &mut Scratch) {
        self.with_websocket(scratch, |socket, data, scratch| socket.farewell(data, reason, scratch));
    }

    /// `None` if there is no WebSocket inside.
    fn with_websocket<T>(
        &mut self,
        scratch: &mut Scratch,
        work: impl FnOnce(&mut WebSocket, &mut Data<'_>, &mut Scratch) -> T,
    ) -> Option<T> {
        let (mut socket, mut own) = (self.inside.take()?, scratch.s2.inside.take().unwrap_or_default());
        let outcome = work(&mut socket, &mut Data { layer: self, scratch, has_more: false }, &mut own);
        (self.inside, scratch.s2.inside) = (Some(socket), Some(own));
        Some(outcome)
    }

    fn recv_data(&mut self, read_on: bool, buf: &mut [u8], scratch: &mut Scratch) -> Recv {
        self.read(read_on, buf, scratch).unwrap_or_else(|Damaged| {
            let peer = self.below.stream().and_then(|stream| stream.peer_addr().ok());
            let peer = peer.map(|peer| format!("{peer} - ")).unwrap_or_default();
            tracing::error!("{peer}Read error: a frame of S2 compression is damaged or too long");
            Recv::Failed
        })
    }

    fn read(&mut self, read_on: bool, buf: &mut [u8], scratch: &mut Scratch) -> Result<Recv, Damaged> {
        let bytes = self.input.take(buf)?;
        if bytes > 0 {
            return Ok(Recv::Data { bytes, more: true });
        }
        let mut read = std::mem::take(&mut scratch.s2.read);
        read.resize(READ_BYTES, 0);
        let mut received = self.below.recv(read_on, &mut read, scratch);
        if let Recv::Data { bytes, more } = received {
            self.input.frames.extend_from_slice(&read[..bytes]);
            received = match self.input.take(buf)? {
                0 if !more => Recv::Nothing,
                bytes => Recv::Data { bytes, more: more || bytes == buf.len() },
            };
        }
        scratch.s2.read = read;
        let Input { frames, unpacked, .. } = &self.input;
        let is_idle = frames.is_empty() && !matches!(received, Recv::Data { more: true, .. });
        if is_idle && frames.capacity() + unpacked.capacity() > KEPT_BYTES_MAX {
            self.input = Input::default();
        }
        Ok(received)
    }

    fn send_data(&mut self, bufs: &[IoSlice<'_>], scratch: &mut Scratch) -> Sent {
        self.yields = false;
        if !self.unsent.is_empty() {
            let Sent::Bytes(written) = self.below.send(&[IoSlice::new(&self.unsent)], scratch) else {
                return Sent::Failed;
            };
            self.unsent.drain(..written);
            if !self.unsent.is_empty() {
                return Sent::Bytes(0);
            }
            self.unsent = Vec::new();
        }
        let level = self.agreement.level().unwrap_or(Level::Uncompressed);
        let offered: usize = bufs.iter().map(|buf| buf.len()).sum();
        let mut taken = self.owed.min(offered);
        self.owed -= taken;
        while taken < offered && self.unsent.is_empty() {
            let bytes = (offered - taken).min(PART_BYTES);
            if level != Level::Uncompressed && !scratch.spend(level.effort(bytes)) {
                self.yields = true;
                break;
            }
            let mut made = std::mem::take(&mut scratch.s2.made);
            made.clear();
            if !std::mem::replace(&mut self.has_begun, true) {
                s2::begin(&mut made);
            }
            scratch.s2.packer.frame(part(bufs, taken, bytes), level, &mut made);
            match self.below.send(&[IoSlice::new(&made)], scratch) {
                Sent::Bytes(written) if written == made.len() => taken += bytes,
                Sent::Bytes(written) => (self.unsent, self.owed) = (made[written..].to_vec(), bytes),
                Sent::Failed => return Sent::Failed,
            }
            scratch.s2.made = made;
        }
        Sent::Bytes(taken)
    }
}

impl Wire for Data<'_> {
    fn recv(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let received = self.layer.recv_data(true, buf, self.scratch);
        self.has_more = matches!(received, Recv::Data { more: true, .. });
        match received {
            Recv::Data { bytes: 0, .. } | Recv::Nothing => Err(io::ErrorKind::WouldBlock.into()),
            Recv::Data { bytes, .. } => Ok(bytes),
            Recv::End => Ok(0),
            Recv::Failed => Err(io::ErrorKind::ConnectionReset.into()),
        }
    }

    fn send(&mut self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        match self.layer.send_data(bufs, self.scratch) {
            Sent::Bytes(taken) => Ok(taken),
            Sent::Failed => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }
}

impl Input {
    /// Fills `buf` with the data of whole frames, as far as there are any.
    fn take(&mut self, buf: &mut [u8]) -> Result<usize, Damaged> {
        let mut filled = 0;
        while filled < buf.len() && (!self.left.is_empty() || self.open_next()?) {
            let source = if self.unpacked.is_empty() { &self.frames } else { &self.unpacked };
            let count = self.left.len().min(buf.len() - filled);
            buf[filled..][..count].copy_from_slice(&source[self.left.start..][..count]);
            self.left.start += count;
            filled += count;
        }
        Ok(filled)
    }

    /// Opens the next frame; `false` if not all of it is there.
    fn open_next(&mut self) -> Result<bool, Damaged> {
        let rest = &self.frames[self.next..];
        let bytes = s2::frame_bytes(rest);
        if bytes.is_some_and(|bytes| bytes > s2::FRAME_BYTES_MAX) {
            return Err(Damaged);
        }
        let Some(frame) = bytes.and_then(|bytes| rest.get(..bytes)) else {
            self.frames.drain(..std::mem::take(&mut self.next));
            return Ok(false);
        };
        self.next += frame.len();
        self.unpacked.clear();
        self.left = if let Some(data) = s2::plain_data(frame) {
            self.next - data.len()..self.next
        } else {
            s2::unpack(frame, &mut self.unpacked)?;
            0..self.unpacked.len()
        };
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;
    use crate::config::compression::{Compression, Mode};

    fn pair() -> [Compressed; 2] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        socket2::SockRef::from(&near).set_send_buffer_size(32 << 10).unwrap();
        let agreement = Compression::new(Mode::Auto).agree("accept", Duration::ZERO).unwrap();
        [near, listener.accept().unwrap().0]
            .map(|end| Compressed::new(Carrier::Plain(end), agreement.clone(), Vec::new()))
    }

    /// The reader is slower than the writer, and the level changes on the way. Nothing is sent once all has been taken.
    #[test]
    fn what_was_taken_arrives() {
        let mut rng = fastrand::Rng::with_seed(1);
        let data: Vec<u8> = (0..300_000).flat_map(|_| vec![rng.u8(..); rng.usize(1..9)]).collect();
        let ([mut near, mut far], mut scratch) = (pair(), Scratch::default());
        let (mut sent, mut received, mut has_waited) = (0, Vec::new(), false);
        while received.len() < data.len() {
            scratch.begin_turn();
            near.measured(Duration::from_millis(rng.u64(..110)));
            if sent < data.len() {
                let offered: Vec<_> = data[sent..].chunks(rng.usize(1..50_000)).take(3).map(IoSlice::new).collect();
                let Sent::Bytes(taken) = near.send(&offered, &mut scratch) else { panic!("the socket has failed") };
                sent += taken;
                has_waited |= near.owed > 0;
            }
            assert!(sent < data.len() || near.unsent.is_empty());
            let mut buf = vec![0; rng.usize(1..9000)];
            match far.recv(false, &mut buf, &mut scratch) {
                Recv::Data { bytes, .. } => received.extend_from_slice(&buf[..bytes]),
                other => assert_eq!(other, Recv::Nothing),
            }
        }
        assert!(has_waited && received == data);
    }

    #[test]
    fn damaged_frames_give_no_other_data() {
        let text = b"again and again and again, and once more again and again. ".repeat(20);
        let mut whole = Vec::new();
        for level in [Level::Best, Level::Fast] {
            s2::begin(&mut whole);
            Packer::default().frame([&text[..]].into_iter(), level, &mut whole);
        }
        let mut buf = [0; 4096];
        let mut read = |frames| Input { frames, ..Input::default() }.take(&mut buf).map(|bytes| buf[..bytes].to_vec());
        assert_eq!(read(whole.clone()), Ok(text.repeat(2)));
        assert_eq!(read(vec![1, 255, 255, 255]), Err(Damaged));
        let mut rng = fastrand::Rng::with_seed(2);
        for _ in 0..20_000 {
            let mut frames = whole.clone();
            (0..3).for_each(|_| frames[rng.usize(..whole.len())] = rng.u8(..));
            assert!(text.repeat(2).starts_with(&read(frames).unwrap_or_default()));
        }
    }
}
