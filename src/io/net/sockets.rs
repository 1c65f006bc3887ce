//! The sockets of one shard, seen as [`Io`].
#![expect(unsafe_code, reason = "system calls without a safe wrapper")]

use std::io::{self, IoSlice};
use std::net::TcpStream;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::compressed::Compressed;
use super::logins::{Login, Logins};
use super::tls::handshakes::{Handshakes, Opening, Place, Ticket};
use super::tls::session::{Session, Wire};
use super::websocket::{Scratch, WebSocket};
use crate::auth::Check;
use crate::base::clock::{self, Time};
use crate::config::IoMethod;
use crate::io::disk::files::{Files, failed};
use crate::io::disk::log_directory::LogDirectory;
use crate::io::poller::doorbell::Doorbell;
use crate::io::poller::{Event, Poller, Token};
use crate::shard::io::{Io, Recv, Sent};
use crate::shard::slots::ConnSlot;
use crate::storage::log::{Answer, DiskFault, LogId, Request};
use crate::wire::errors::CloseReason;

/// What carries a connection.
#[derive(Debug)]
pub(crate) enum Carrier {
    /// Bytes as they are.
    Plain(TcpStream),
    /// INFO is written without TLS, and the socket then handed over for the handshake. Nothing is read.
    Greeting(TcpStream, Opening),
    /// The handshake is going on elsewhere: nothing comes, and nothing can be sent.
    Away(#[expect(dead_code, reason = "held for what its drop does")] Ticket),
    /// Records of TLS.
    Tls(TcpStream, Box<Session>),
    /// Frames, perhaps inside TLS.
    WebSocket(TcpStream, Box<WebSocket>),
    /// Frames of S2, perhaps inside TLS, perhaps around a WebSocket.
    Compressed(Box<Compressed>),
}

impl Carrier {
    /// A socket whose handshake is complete.
    pub(crate) fn tls(stream: TcpStream, session: impl Into<rustls::Connection>) -> Self {
        Self::Tls(stream, Box::new(Session::new(session)))
    }

    pub(crate) fn stream(&self) -> Option<&TcpStream> {
        match self {
            Self::Plain(stream) | Self::Greeting(stream, _) | Self::Tls(stream, _) | Self::WebSocket(stream, _) => {
                Some(stream)
            }
            Self::Compressed(layer) => layer.below.stream(),
            Self::Away(_) => None,
        }
    }

    /// As [`Session::recv`].
    #[inline]
    pub(crate) fn recv(&mut self, read_on: bool, buf: &mut [u8], scratch: &mut Scratch) -> Recv {
        match self {
            Self::Plain(stream) => stream.recv_more(read_on, buf),
            Self::Tls(stream, session) => session.recv(stream, read_on, buf, &mut scratch.records),
            Self::WebSocket(stream, socket) => socket.recv(stream, read_on, buf, scratch),
            Self::Compressed(layer) => layer.recv(read_on, buf, scratch),
            Self::Greeting(..) | Self::Away(_) => Recv::Nothing,
        }
    }

    /// As [`Io::send`]. What is not taken has to be offered again.
    pub(crate) fn send(&mut self, bufs: &[IoSlice<'_>], scratch: &mut Scratch) -> Sent {
        match self {
            Self::Plain(stream) | Self::Greeting(stream, _) => stream.send_some(bufs),
            Self::Tls(stream, session) => session.send(stream, bufs),
            Self::WebSocket(stream, socket) => socket.send(stream, bufs, scratch),
            Self::Compressed(layer) => layer.send(bufs, scratch),
            Self::Away(_) => Sent::Bytes(0),
        }
    }

    /// Whether the last output waits for the next turn, not for the socket.
    pub(crate) fn yields(&self) -> bool {
        match self {
            Self::WebSocket(_, socket) => socket.yields(),
            Self::Compressed(layer) => layer.yields(),
            _ => false,
        }
    }

    fn farewell(&mut self, reason: CloseReason, scratch: &mut Scratch) {
        match self {
            Self::WebSocket(stream, socket) => socket.farewell(stream, reason, scratch),
            Self::Compressed(layer) => layer.farewell(reason, scratch),
            _ => {}
        }
    }

    /// Ends its TLS, if it has any.
    pub(crate) fn close(&mut self) {
        match self {
            Self::Tls(stream, session) => session.close(stream),
            Self::WebSocket(stream, socket) => socket.close(stream),
            Self::Compressed(layer) => layer.below.close(),
            Self::Plain(_) | Self::Greeting(..) | Self::Away(_) => {}
        }
    }
}

/// A connection's socket.
#[derive(Debug)]
struct Socket {
    link: Carrier,
    /// Tells the connections apart that have had the slot.
    generation: u32,
    /// A short read does not mean that nothing is left, see [`Event::read_on`].
    read_on: bool,
}

/// Sockets by slot: those of connections, and those of replication links.
#[derive(Debug, Default)]
struct SocketTable([Vec<Option<Socket>>; 2]);

impl SocketTable {
    #[inline]
    fn get(&self, slot: ConnSlot) -> Option<&Option<Socket>> {
        self.0[usize::from(slot.is_of_link())].get(slot.number())
    }

    #[inline]
    fn get_mut(&mut self, slot: ConnSlot) -> Option<&mut Option<Socket>> {
        self.0[usize::from(slot.is_of_link())].get_mut(slot.number())
    }

    fn put(&mut self, slot: ConnSlot, socket: Socket) {
        let sockets = &mut self.0[usize::from(slot.is_of_link())];
        sockets.resize_with(sockets.len().max(slot.number() + 1), || None);
        sockets[slot.number()] = Some(socket);
    }

    fn iter(&self) -> impl Iterator<Item = (ConnSlot, &Option<Socket>)> {
        let [connections, links] = &self.0;
        (0..).map(ConnSlot).zip(connections).chain((0..).map(ConnSlot::of_link).zip(links))
    }
}

/// What a look at the poller has found beside connections: listeners that may have connections, a bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Found(u32);

impl Found {
    /// Whether this is one of them.
    pub(crate) fn has(self, listener: ListenerNumber) -> bool {
        self.0 & (1 << listener.0) != 0
    }
}

/// A watched listening socket. There are at most 32.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ListenerNumber(u8);

/// Sockets by slot, their readiness, the clock, and the doorbells of all shards.
pub(crate) struct Sockets {
    slots: SocketTable,
    generation: u32,
    /// Of the logs of the shard's service, if it has one.
    files: Option<Files>,
    /// What has become of requests for files without the poller.
    answers: Vec<Answer>,
    /// The poller has failed where that could not be said.
    failed: Option<io::Error>,
    /// After `files`, which hand operations to it.
    poller: Poller,
    events: Vec<Event>,
    /// The threads for the handshakes that begin from now on.
    pub(crate) handshakes: Option<Handshakes>,
    pub(crate) mqtt_handshakes: Option<Handshakes>,
    scratch: Scratch,
    /// Connections that have left output for the next turn although their sockets have room.
    yielded: Vec<ConnSlot>,
    /// Watched listening sockets, by their numbers.
    listeners: Vec<RawFd>,
    shard: u16,
    logins: Logins,
    bells: Arc<[Doorbell]>,
    epoch: Instant,
}

const BELL: Token = Token(1 << 62);
/// Listeners have the tokens from here on, in the order of their numbers.
const LISTENERS: u64 = 2 << 62;
const GENERATION_MASK: u32 = (1 << 30) - 1;

fn token(slot: ConnSlot, generation: u32) -> Token {
    Token(u64::from(generation) << 32 | u64::from(slot.0))
}

impl Sockets {
    /// For shard `shard`, on its thread. `epoch` is the zero of the clock that all shards share.
    ///
    /// # Errors
    /// When the poller cannot be set up.
    pub(crate) fn new(
        shard: u16,
        io: IoMethod,
        bells: Arc<[Doorbell]>,
        epoch: Instant,
        logins: Logins,
        handshakes: Option<Handshakes>,
    ) -> io::Result<Self> {
        let mut poller = Poller::new(io)?;
        poller.watch(bells[usize::from(shard)].descriptor(), BELL)?;
        Ok(Self {
            slots: SocketTable::default(),
            generation: 0,
            files: None,
            answers: Vec::new(),
            failed: None,
            poller,
            events: Vec::new(),
            handshakes,
            mqtt_handshakes: None,
            scratch: Scratch::default(),
            yielded: Vec::new(),
            listeners: Vec::new(),
            shard,
            logins,
            bells,
            epoch,
        })
    }

    /// Takes over the files of the logs of the shard's service.
    ///
    /// # Errors
    /// When the thread beside cannot be started.
    pub(crate) fn keep_files(&mut self, logs: Vec<(LogId, LogDirectory)>) -> io::Result<()> {
        let (bells, shard) = (self.bells.clone(), usize::from(self.shard));
        let files = self.files.insert(Files::new(move || bells[shard].ring())?);
        logs.into_iter().for_each(|(log, directory)| files.add(log, directory));
        Ok(())
    }

    /// Discards the answers for a service that is gone, and closes its files after the last one. Returns whether they are closed.
    pub(crate) fn close_files(&mut self) -> bool {
        self.file_answers(&mut Vec::new());
        if self.files.take_if(|files| files.is_idle()).is_some() {
            self.rest();
        }
        self.files.is_none()
    }

    /// Watches a listening socket.
    pub(crate) fn listen(&mut self, listener: RawFd) -> io::Result<ListenerNumber> {
        let number = self.listeners.len() as u8;
        assert!(u32::from(number) < u32::BITS, "the number of addresses is bounded when options are checked");
        self.poller.watch(listener, Token(LISTENERS + u64::from(number)))?;
        self.listeners.push(listener);
        Ok(ListenerNumber(number))
    }

    /// No longer watches the listening sockets, which may then be closed.
    pub(crate) fn stop_listening(&mut self) -> io::Result<()> {
        for (number, listener) in std::mem::take(&mut self.listeners).into_iter().enumerate() {
            self.poller.forget(listener, Token(LISTENERS + number as u64))?;
        }
        Ok(())
    }

    /// Puts an accepted connection, in non-blocking mode, into `slot`.
    pub(crate) fn insert(&mut self, slot: ConnSlot, link: Carrier) -> io::Result<()> {
        debug_assert!(self.slots.get(slot).is_none_or(Option::is_none), "a slot is closed before it is used again");
        if !matches!(link, Carrier::Plain(_) | Carrier::Greeting(..)) {
            // Its layers may hold input of which the socket knows nothing.
            self.yielded.push(slot);
        }
        self.put(slot, link)
    }

    /// Watches a socket that is new, or back from its handshake.
    pub(crate) fn put(&mut self, slot: ConnSlot, link: Carrier) -> io::Result<()> {
        let generation = self.next_generation();
        if let Some(stream) = link.stream() {
            self.poller.watch(stream.as_raw_fd(), token(slot, generation))?;
        }
        self.slots.put(slot, Socket { link, generation, read_on: false });
        Ok(())
    }

    fn next_generation(&mut self) -> u32 {
        self.generation = (self.generation + 1) & GENERATION_MASK;
        self.generation
    }

    /// Hands the socket of a connection that has been greeted, or is to be greeted later, over for its handshake.
    pub(crate) fn hand_over(&mut self, slot: ConnSlot) -> io::Result<()> {
        let generation = self.next_generation();
        let socket = self.slots.get_mut(slot).ok_or(io::ErrorKind::NotConnected)?;
        let is_mqtt = matches!(socket, Some(Socket { link: Carrier::Greeting(_, Opening { is_mqtt: true, .. }), .. }));
        let handshakes = if is_mqtt { &self.mqtt_handshakes } else { &self.handshakes };
        let handshakes = handshakes.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        // The new generation makes what the poller has told of the old watch nobody's.
        if let Some(watched) = socket
            && let Some(stream) = watched.link.stream()
        {
            self.poller.forget(stream.as_raw_fd(), token(slot, watched.generation))?;
        }
        let Some(Socket { link: Carrier::Greeting(stream, opening), .. }) = socket.take() else {
            return Err(io::ErrorKind::NotConnected.into());
        };
        let place = Place { shard: self.shard, slot, generation };
        let link = Carrier::Away(handshakes.begin(stream, place, opening));
        *socket = Some(Socket { link, generation, read_on: false });
        Ok(())
    }

    /// Whether the connection that was handed over under these names still waits for its handshake.
    pub(crate) fn is_away(&self, slot: ConnSlot, generation: u32) -> bool {
        let socket = self.slots.get(slot).and_then(Option::as_ref);
        socket.is_some_and(|socket| socket.generation == generation && matches!(socket.link, Carrier::Away(_)))
    }

    /// Adds the connections that have become ready to `woken`, without waiting.
    pub(crate) fn poll(&mut self, woken: &mut Vec<ConnSlot>) -> io::Result<Found> {
        self.failed.take().map_or(Ok(()), Err)?;
        self.poller.poll(&mut self.events)?;
        self.sort_events(woken)
    }

    /// As [`Sockets::poll`], but waits for something to happen, at most until `deadline`, nanoseconds of [`Io::now`].
    pub(crate) fn wait(&mut self, deadline: Option<u64>, woken: &mut Vec<ConnSlot>) -> io::Result<Found> {
        if !self.yielded.is_empty() || !self.answers.is_empty() || self.failed.is_some() {
            return self.poll(woken);
        }
        let time = deadline.map(|at| Duration::from_nanos(at.saturating_sub(self.now())));
        self.poller.wait(time, &mut self.events)?;
        self.sort_events(woken)
    }

    fn sort_events(&mut self, woken: &mut Vec<ConnSlot>) -> io::Result<Found> {
        let mut found = Found::default();
        self.scratch.begin_turn();
        woken.append(&mut self.yielded);
        for event in self.events.drain(..) {
            let descriptor = match event.token {
                BELL => self.bells[usize::from(self.shard)].descriptor(),
                Token(bits) if bits >= LISTENERS => {
                    let number = (bits - LISTENERS) as usize;
                    let Some(listener) = self.listeners.get(number) else { continue };
                    found.0 |= 1 << number;
                    *listener
                }
                Token(bits) => {
                    let (slot, generation) = (ConnSlot(bits as u32), (bits >> 32) as u32);
                    let socket = self.slots.get_mut(slot).and_then(Option::as_mut);
                    let Some(socket) = socket.filter(|socket| socket.generation == generation) else { continue };
                    let Some(stream) = socket.link.stream() else { continue };
                    socket.read_on |= event.read_on;
                    woken.push(slot);
                    stream.as_raw_fd()
                }
            };
            if event.ended {
                self.poller.watch(descriptor, event.token)?;
            }
        }
        Ok(found)
    }
}

impl Io for Sockets {
    fn now(&mut self) -> u64 {
        self.epoch.elapsed().as_nanos() as u64
    }

    fn recv(&mut self, slot: ConnSlot, buf: &mut [u8]) -> Recv {
        let Some(Some(socket)) = self.slots.get_mut(slot) else { return Recv::Failed };
        socket.link.recv(socket.read_on, buf, &mut self.scratch)
    }

    fn send(&mut self, slot: ConnSlot, bufs: &[IoSlice<'_>]) -> Sent {
        let Some(Some(socket)) = self.slots.get_mut(slot) else { return Sent::Failed };
        match &mut socket.link {
            Carrier::Plain(stream) => stream.send_some(bufs),
            Carrier::Greeting(stream, _) => {
                let outcome = stream.send_some(bufs);
                let offered = bufs.iter().map(|buf| buf.len()).sum();
                if outcome == Sent::Bytes(offered)
                    && let Err(error) = self.hand_over(slot)
                {
                    tracing::error!(
                        "Error handing a connection over for its handshake: {error}; \
                         it is closed; check the limits of open files and memory"
                    );
                    return Sent::Failed;
                }
                outcome
            }
            layered => {
                let outcome = layered.send(bufs, &mut self.scratch);
                if layered.yields() {
                    self.yielded.push(slot);
                }
                outcome
            }
        }
    }

    fn farewell(&mut self, slot: ConnSlot, reason: CloseReason) {
        if let Some(Some(socket)) = self.slots.get_mut(slot) {
            socket.link.farewell(reason, &mut self.scratch);
        }
    }

    fn close(&mut self, slot: ConnSlot) {
        if let Some(mut socket) = self.slots.get_mut(slot).and_then(Option::take) {
            socket.link.close();
            // Without this an io_uring would keep the socket open. If it fails the kernel ends the watch with the
            // poller.
            if let Some(stream) = socket.link.stream()
                && let Err(error) = self.poller.forget(stream.as_raw_fd(), token(slot, socket.generation))
            {
                tracing::error!("Error closing a connection: {error}");
            }
        }
    }

    fn measured(&mut self, slot: ConnSlot, rtt: Duration) -> Option<&'static str> {
        match &mut self.slots.get_mut(slot)?.as_mut()?.link {
            Carrier::Compressed(layer) => Some(layer.measured(rtt)),
            _ => None,
        }
    }

    fn ring(&mut self, shard: u16) {
        self.bells[usize::from(shard)].ring();
    }

    fn decide(&mut self, slot: ConnSlot, cid: u64, check: Check) {
        self.logins.push(Login { shard: self.shard, slot, cid, check });
    }

    fn has_ended(&mut self, slot: ConnSlot) -> bool {
        let socket = self.slots.get(slot).and_then(Option::as_ref);
        socket.and_then(|socket| socket.link.stream()).is_none_or(has_ended)
    }

    fn calendar(&mut self) -> Time {
        clock::calendar()
    }

    fn file(&mut self, log: LogId, request: Request) {
        let Some(files) = &mut self.files else {
            return self.answers.push(failed(log, request.id(), DiskFault::Missing));
        };
        if let Err(error) = files.begin(&mut self.poller, log, request, &mut self.answers) {
            self.failed = Some(error);
        }
    }

    fn file_answers(&mut self, answers: &mut Vec<Answer>) {
        answers.append(&mut self.answers);
        if let Some(files) = &mut self.files {
            files.collect(&mut self.poller, answers);
        }
    }

    fn rest(&mut self) {
        self.scratch = Scratch::default();
        self.poller.rest();
        self.release_freed_memory();
    }

    fn resident_bytes(&mut self) -> Option<usize> {
        usize::try_from(crate::base::sys::anonymous_bytes()?).ok()
    }

    fn release_freed_memory(&mut self) -> u64 {
        let before = crate::base::sys::thread_cpu_time();
        // The allocator keeps what was freed, gigabytes after hundreds of slow consumers, unless it is asked.
        // SAFETY: takes no pointers; the allocator locks what it looks at.
        unsafe { libc::malloc_trim(0) };
        (crate::base::sys::thread_cpu_time() - before).as_nanos() as u64
    }
}

impl Drop for Sockets {
    /// An io_uring keeps open what it polls until the kernel has torn it down, milliseconds after the end of the
    /// process. Clients are to notice at once.
    fn drop(&mut self) {
        for (slot, socket) in self.slots.iter() {
            if let Some(socket) = socket
                && let Some(stream) = socket.link.stream()
                && self.poller.forget(stream.as_raw_fd(), token(slot, socket.generation)).is_err()
            {
                return;
            }
        }
    }
}

/// Whether the peer has closed at least its sending side.
fn has_ended(stream: &TcpStream) -> bool {
    let mut poll = libc::pollfd { fd: stream.as_raw_fd(), events: libc::POLLRDHUP, revents: 0 };
    // SAFETY: one live, exclusively borrowed element; with no time to wait the call does not block.
    let ready = unsafe { libc::poll(&raw mut poll, 1, 0) };
    ready > 0
}

impl Wire for TcpStream {
    fn recv(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        // SAFETY: pointer and length come from one live, exclusively borrowed slice.
        let received = unsafe { libc::recv(self.as_raw_fd(), buf.as_mut_ptr().cast(), buf.len(), libc::MSG_DONTWAIT) };
        usize::try_from(received).map_err(|_| io::Error::last_os_error())
    }

    fn send(&mut self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        let fd = self.as_raw_fd();
        let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
        let sent = if let [only] = bufs {
            // SAFETY: pointer and length come from one live slice; the kernel only reads it.
            unsafe { libc::send(fd, only.as_ptr().cast(), only.len(), flags) }
        } else {
            // SAFETY: all-zero is a valid `msghdr`: no name, no control data.
            let mut header: libc::msghdr = unsafe { std::mem::zeroed() };
            header.msg_iov = bufs.as_ptr().cast_mut().cast();
            header.msg_iovlen = bufs.len();
            // SAFETY: `IoSlice` has the layout of `iovec` (std guarantees it); slices outlive the call and are only read.
            unsafe { libc::sendmsg(fd, &raw const header, flags) }
        };
        usize::try_from(sent).map_err(|_| io::Error::last_os_error())
    }
}
