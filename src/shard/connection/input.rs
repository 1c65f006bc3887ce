//! Reading a connection: bytes from its socket, whole commands out of them, what is left for the next read.
//!
//! Between receiving and parsing the shard looks at its rings ([`Shard::look_before_parsing`]).

use bytes::BytesMut;

use super::admission::Admission;
use super::conn::{Inflow, Input, Stage};
use super::stops::{GATED_PAUSE, Reading};
use super::trace::shown;
use crate::auth::PermissionsId;
use crate::shard::io::{Io, Recv};
use crate::shard::mqtt::MqttHandler;
use crate::shard::routing::account::Account;
use crate::shard::routing::accounts::Accounts;
use crate::shard::routing::burst::is_ordinary;
use crate::shard::slots::ConnSlot;
use crate::shard::{Local, Shard};
use crate::wire::errors::CloseReason;
use crate::wire::parser::{Command, Limits, More, ParseError, Step, parse, parse_canonical_pub};
use crate::wire::{cluster, mqtt};

/// Most bytes read from one connection in a turn: 16–64 KiB measured best.
const READ_BYTES: usize = 64 << 10;
/// Most bytes read into a block of a large message in a turn.
pub(super) const BLOCK_READ_BYTES: usize = 256 << 10;
/// A command of more bytes than this gets a block of its own when it does not arrive at once.
const BLOCK_BYTES_MIN: usize = if cfg!(test) { 256 } else { 16 << 10 };
/// First read of what is likely to be a large message: enough for the line, little to copy and to keep.
const LINE_READ_BYTES: usize = if cfg!(test) { 64 } else { 4 << 10 };
/// A buffer serves again for a partial command if it is not larger than four times the need, or than this.
const SPARE_PARTIAL_BYTES: usize = 4 << 10;
/// Output that one read should cause at most, bytes: reads shrink when fan-out makes more of it, or verdicts about many
/// subjects take as long.
const OUTPUT_PER_READ: u64 = 8 << 20;
/// Bytes that a delivery writes beside the payload, about.
const MESSAGE_OVERHEAD: u64 = 24;
/// So many bytes that subscribers share count as one. They take no memory, and their time goes with the number of writes
/// more than with their size: fan-out to 1,000 is twice as fast with writes of 32 KiB as with 8 KiB.
const UNCOPIED_BYTES_PER_BYTE: u64 = 4;
/// A rule of permissions that is looked at for a verdict takes as long as so many bytes of output, about.
const LOOK_BYTES: u64 = 64;
/// First read of a connection with permissions: how long verdicts take is not known yet.
pub(crate) const RULED_READ_BYTES: u32 = 8 << 10;
/// Smallest read under fan-out.
const READ_BYTES_MIN: u32 = 2 << 10;
/// How much the log shows of input that makes no sense, and of a command with wrong arguments.
const SHOWN_BYTES: usize = 32;
const SHOWN_LINE_BYTES: usize = 128;

/// Unread input discarded before a socket is closed, so that the peer reads the last words instead of a reset.
const DISCARD_BYTES_MAX: usize = 1 << 20;

/// The memory for input that the connections of a shard share.
#[derive(Debug, Default)]
pub(crate) struct Reader {
    /// Left-over bytes, then fresh ones.
    buffer: Vec<u8>,
    /// A buffer for the next partial command.
    spare_partial: Vec<u8>,
    pub(crate) admission: Admission,
}

/// Whether a connection is to be read again after one read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Served {
    /// Nothing more to read.
    All,
    /// There may be more.
    More,
    /// There may be more, but this has caused enough output for one turn.
    Enough,
}

impl Shard {
    /// Reads one ready connection up to `reads` times, and writes if there is room again.
    pub fn serve<I: Io>(&mut self, io: &mut I, slot: ConnSlot, reads: usize) {
        let Some(conn) = self.local.conns.get_mut(slot) else { return };
        conn.ready = false;
        if conn.writes.blocked {
            self.local.due.write(slot, conn);
        }
        if let Some(undecided) = &conn.login.undecided
            && io.has_ended(slot)
        {
            undecided.presence.set_leaving();
        }
        // Its messages may take minutes yet, and it must not get those of a queue group meanwhile.
        if conn.rate_limit.is_some()
            && conn.inflow.input.is_paused()
            && !conn.subs.is_empty()
            && (conn.has_left || io.has_ended(slot))
        {
            self.router.remove_all_subs(&mut self.local, slot);
        }
        for _ in 0..reads {
            let Some(conn) = self.local.conns.get_mut(slot) else { return };
            let reading = conn.reading(self.local.now);
            match reading {
                Reading::Ahead if self.reader.read_ahead(io, &mut self.local, slot) => continue,
                Reading::Ahead | Reading::Stopped => return,
                Reading::Slow | Reading::Free => {}
            }
            let heard = self.local.intake.bytes();
            match self.serve_once(io, slot) {
                _ if reading == Reading::Slow => return self.local.wait_at_gate(slot, GATED_PAUSE),
                // What is to be stored is not flushed before the end of the turn.
                Served::More if self.local.intake.bytes() != heard => break,
                Served::All => return,
                Served::Enough => break,
                Served::More => {}
            }
        }
        self.local.make_ready(slot);
    }

    /// One read.
    fn serve_once<I: Io>(&mut self, io: &mut I, slot: ConnSlot) -> Served {
        let (before, looks, uncopied) = (self.local.counters, self.local.looks, self.local.buffers.uncopied_bytes);
        let conn = &mut self.local.conns[slot];
        let more = match std::mem::take(&mut conn.inflow.input) {
            Input::Paused(kept) => {
                let used = self.run(io, slot, &kept);
                self.reader.keep(&mut self.local, slot, &kept, used);
                true
            }
            Input::Block { block, filled, want } if filled == want => {
                self.finish_block(io, slot, block);
                true
            }
            Input::Block { block, filled, want } => self.read_block(io, slot, block, filled, want),
            Input::Empty => self.read(io, slot, Vec::new()),
            Input::Partial(kept) => self.read(io, slot, kept),
        };
        let after = &self.local.counters;
        let output = after.out_bytes - before.out_bytes + MESSAGE_OVERHEAD * (after.out_msgs - before.out_msgs);
        let uncopied = self.local.buffers.uncopied_bytes.saturating_sub(uncopied);
        let caused = output.saturating_sub(uncopied)
            + uncopied / UNCOPIED_BYTES_PER_BYTE
            + LOOK_BYTES * (self.local.looks - looks);
        if let Some(conn) = self.local.conns.get_mut(slot) {
            conn.inflow.adapt_read(caused);
        }
        self.local.charge(slot);
        match more {
            false => Served::All,
            true if caused > OUTPUT_PER_READ / 4 => Served::Enough,
            true => Served::More,
        }
    }

    /// Reads into the shard's buffer behind the bytes kept from last time. `true` if there may be more to read.
    fn read<I: Io>(&mut self, io: &mut I, slot: ConnSlot, mut kept: Vec<u8>) -> bool {
        let conn = &mut self.local.conns[slot];
        let is_short = conn.inflow.expects_block || self.reader.admission.is_crowded() && conn.neighbour.is_none();
        let options = if is_short { LINE_READ_BYTES } else { READ_BYTES.min(conn.inflow.read_bytes as usize) };
        let mut buffer = std::mem::take(&mut self.reader.buffer);
        let room = kept.len() + options;
        if buffer.len() < room {
            buffer.resize(room.max(READ_BYTES + BLOCK_BYTES_MIN), 0);
        }
        buffer[..kept.len()].copy_from_slice(&kept);
        let received = conn.inflow.receive(io, slot, &mut buffer[kept.len()..room]);
        let more = match received {
            Recv::Data { bytes, more } => {
                self.look_before_parsing(io);
                self.local.note_input(slot);
                let all = &buffer[..kept.len() + bytes];
                if kept.capacity() > 0 {
                    kept.clear();
                    self.reader.spare_partial = kept;
                }
                let used = self.run(io, slot, all);
                self.reader.keep(&mut self.local, slot, all, used);
                more
            }
            other => {
                self.local.conns[slot].inflow.input = if kept.is_empty() { Input::Empty } else { Input::Partial(kept) };
                self.input_ended(slot, other);
                false
            }
        };
        self.reader.buffer = buffer;
        more
    }

    fn input_ended(&mut self, slot: ConnSlot, received: Recv) {
        match received {
            Recv::End => self.close(slot, CloseReason::ClientClosed),
            Recv::Failed => self.close(slot, CloseReason::ReadError),
            Recv::Nothing | Recv::Data { .. } => {}
        }
    }

    /// Reads on into the block of a large message.
    fn read_block<I: Io>(
        &mut self,
        io: &mut I,
        slot: ConnSlot,
        mut block: BytesMut,
        mut filled: usize,
        want: usize,
    ) -> bool {
        // Grown as bytes arrive: an announced size alone costs no memory.
        let end = want.min(filled + BLOCK_READ_BYTES).min((2 * filled).max(BLOCK_READ_BYTES));
        if block.len() < end {
            block.resize(end, 0);
        }
        let received = self.local.conns[slot].inflow.receive(io, slot, &mut block[filled..end]);
        let Recv::Data { bytes, more } = received else {
            self.local.conns[slot].inflow.input = Input::Block { block, filled, want };
            self.input_ended(slot, received);
            return false;
        };
        self.look_before_parsing(io);
        self.local.note_input(slot);
        filled += bytes;
        if filled < want {
            if let Some(conn) = self.local.conns.get_mut(slot) {
                conn.inflow.reservation.note_progress(filled - bytes, filled, self.local.now);
                conn.inflow.input = Input::Block { block, filled, want };
            }
            return more;
        }
        block.truncate(want);
        self.finish_block(io, slot, block);
        // The line of the next command may be here already.
        more
    }

    /// A client's large message that was begun before a pause keeps its reservation.
    fn finish_block<I: Io>(&mut self, io: &mut I, slot: ConnSlot, block: BytesMut) {
        if !self.local.conns[slot].socket.is_mqtt && self.local.pause_before(slot, &block) {
            self.local.conns[slot].inflow.input = Input::Block { filled: block.len(), want: block.len(), block };
            return;
        }
        self.reader.admission.release(&mut self.local, slot);
        let whole = self.local.buffers.blocks.share(block);
        self.run_shared(io, slot, &whole);
    }

    /// Executes all whole commands of `bytes`; gives how many bytes they took.
    pub(crate) fn run<I: Io>(&mut self, io: &mut I, slot: ConnSlot, bytes: &[u8]) -> usize {
        if self.local.conns[slot].neighbour.is_some() {
            return self.run_neighbour(io, slot, bytes);
        }
        if self.local.conns[slot].socket.is_mqtt {
            return MqttHandler::of(self).run_client(io, slot, bytes);
        }
        let mut at = 0;
        let mut limits = self.local.limits(slot);
        let (mut is_plain, mut rules) = self.local.publishes_plainly(&self.router.accounts, slot);
        while at < bytes.len() {
            if is_plain
                && let Some(canonical) = parse_canonical_pub(&bytes[at..], &limits)
                && let Account { samples, crosses, .. } = self.router.accounts[self.local.conns[slot].account]
                && is_ordinary(&canonical.message, samples)
            {
                at += canonical.command_bytes();
                self.publish(io, slot, &canonical.message, rules);
                self.flush_if_large(io);
                if let rest @ [b'P' | b'H', ..] = &bytes[at..]
                    && !crosses
                {
                    at += self.publish_burst(io, slot, (canonical.lead_shared_with(rest), rest), &limits, rules);
                }
                continue;
            }
            if !self.may_speak(io, slot, bytes[at]) {
                let is_undecided = self.local.conns.get(slot).is_some_and(|conn| conn.login.stage == Stage::Undecided);
                return if is_undecided { at } else { bytes.len() };
            }
            match parse(&bytes[at..], &limits) {
                // Also before its payload, so that a large message reserves no room that others wait for.
                Ok(
                    Step::Done(Command::Publish(_), command_bytes) | Step::More(More::Payload { command_bytes, .. }),
                ) if self.local.awaits_tokens(slot, &bytes[at..], command_bytes)
                    || self.local.pause_before(slot, &bytes[at..]) =>
                {
                    self.local.conns[slot].inflow.input = Input::Paused(bytes[at..].to_vec());
                    return bytes.len();
                }
                Ok(Step::Done(command, used)) => {
                    at += used;
                    let options_may_change = self.execute(io, slot, command, None);
                    self.flush_if_large(io);
                    if options_may_change {
                        match self.local.conns.get(slot) {
                            Some(conn) if conn.closing == Some(CloseReason::ClientError) => {
                                self.run_last(io, slot, &bytes[at..], &limits);
                                return bytes.len();
                            }
                            Some(conn) if conn.closing.is_some() => return bytes.len(),
                            Some(conn) if conn.login.stage == Stage::Undecided => break,
                            Some(_) => {
                                limits = self.local.limits(slot);
                                (is_plain, rules) = self.local.publishes_plainly(&self.router.accounts, slot);
                            }
                            None => return bytes.len(),
                        }
                    }
                }
                Ok(Step::More(_)) => break,
                Err(error) => {
                    self.parse_failed(io, slot, error, &bytes[at..]);
                    return bytes.len();
                }
            }
        }
        at
    }

    /// Publishes what a client that gives up has sent behind its `-ERR`, as far as it has come, up to another CONNECT.
    #[cold]
    fn run_last<I: Io>(&mut self, io: &mut I, slot: ConnSlot, mut bytes: &[u8], limits: &Limits) {
        while let Ok(Step::Done(command, used)) = parse(bytes, limits) {
            let line = bytes;
            bytes = &bytes[used..];
            match command {
                Command::Publish(_) if self.local.awaits_tokens(slot, line, used) => return,
                Command::Publish(_) => {
                    self.execute(io, slot, command, None);
                }
                Command::Connect(_) => return,
                _ => {}
            }
        }
    }

    /// Executes the one command of a completed block.
    fn run_shared<I: Io>(&mut self, io: &mut I, slot: ConnSlot, block: &bytes::Bytes) {
        if let Some(neighbour) = &self.local.conns[slot].neighbour {
            return match cluster::parse(block, neighbour.dialect) {
                Ok(cluster::Step::Done(command, _)) => self.obey_neighbour(io, slot, &command, block, Some(block)),
                Ok(cluster::Step::More(_)) => unreachable!("the block has the size that the parser asked for"),
                Err(error) => self.parse_failed(io, slot, error, block),
            };
        }
        if self.local.conns[slot].socket.is_mqtt {
            MqttHandler::of(self).run_client(io, slot, block);
            return;
        }
        let limits = self.local.limits(slot);
        match parse(block, &limits) {
            Ok(Step::Done(command, _)) => {
                self.execute(io, slot, command, Some(block));
                self.flush_if_large(io);
            }
            Ok(Step::More(_)) => unreachable!("the block has the size that the parser asked for"),
            Err(error) => self.parse_failed(io, slot, error, block),
        }
    }

    /// Closes a connection whose input makes no sense from `bytes` on. What stands there tells an operator who it was:
    /// a browser, a TLS client, a library that has miscounted a payload.
    pub(crate) fn parse_failed<I: Io>(&mut self, io: &mut I, slot: ConnSlot, error: ParseError, bytes: &[u8]) {
        let label = self.local.conns[slot].label();
        let reason = match error {
            ParseError::UnknownOperation => {
                tracing::error!("{label} - Unknown Protocol Operation, proto={}", shown(bytes, SHOWN_BYTES));
                CloseReason::UnknownOperation
            }
            ParseError::Arguments => {
                let line = bytes.split(|byte| matches!(byte, b'\r' | b'\n')).next().unwrap_or_default();
                tracing::error!("{label} - Parse Error, proto={}", shown(line, SHOWN_LINE_BYTES));
                CloseReason::ParseError
            }
            ParseError::Headers => {
                tracing::error!("{label} - message headers not supported");
                CloseReason::ParseError
            }
            ParseError::ControlLine => CloseReason::MaximumControlLine,
            ParseError::Payload(size) => {
                tracing::error!("{label} - maximum payload exceeded: {size} vs {}", self.local.max_payload(slot));
                self.trace_oversized(io, slot, bytes, size);
                CloseReason::MaximumPayload
            }
        };
        self.close(slot, reason);
    }
}

impl Reader {
    /// Keeps the bytes of an incomplete command for the next read.
    pub(crate) fn keep(&mut self, local: &mut Local, slot: ConnSlot, bytes: &[u8], used: usize) {
        let rest = &bytes[used..];
        let limits = match local.conns.get(slot) {
            Some(conn) if conn.closing.is_none() => local.limits(slot),
            _ => return,
        };
        let conn = &mut local.conns[slot];
        conn.inflow.expects_block = false;
        if rest.is_empty() {
            return;
        }
        let missing = if let Some(neighbour) = &conn.neighbour {
            match cluster::parse(rest, neighbour.dialect) {
                Ok(cluster::Step::More(more)) => Some(more),
                _ => None,
            }
        } else if conn.socket.is_mqtt {
            let extent = mqtt::extent(rest).ok().flatten().filter(|_| conn.login.stage == Stage::Open);
            extent.map(|extent| More::Payload { command_bytes: extent.bytes, line_bytes: extent.header_bytes })
        } else {
            match parse(rest, &limits) {
                Ok(Step::More(more)) => Some(more),
                _ => None,
            }
        };
        local.conns[slot].inflow.input = match missing {
            // A client whose login is undecided reserves nothing: its input is looked at again after the verdict.
            Some(More::Payload { command_bytes, .. })
                if command_bytes > BLOCK_BYTES_MIN && conn.login.stage != Stage::Undecided =>
            {
                conn.inflow.expects_block = true;
                let is_admitted = self.admission.reserve(local, slot, command_bytes);
                let spare = if is_admitted { local.buffers.blocks.take(command_bytes) } else { None };
                let mut block = spare.unwrap_or_default();
                if block.len() < rest.len() {
                    block.resize(rest.len(), 0);
                }
                block[..rest.len()].copy_from_slice(rest);
                Input::Block { block, filled: rest.len(), want: command_bytes }
            }
            missing => {
                let kept = match missing {
                    Some(More::Ignored { verb_bytes }) => &rest[..verb_bytes],
                    _ => rest,
                };
                let mut partial = std::mem::take(&mut self.spare_partial);
                if partial.capacity() > SPARE_PARTIAL_BYTES.max(4 * kept.len()) {
                    partial = Vec::new();
                }
                partial.extend_from_slice(kept);
                Input::Partial(partial)
            }
        };
    }

    /// The read buffer, with at least so many bytes.
    pub(super) fn buffer(&mut self, bytes: usize) -> &mut [u8] {
        self.buffer.resize(self.buffer.len().max(bytes), 0);
        &mut self.buffer
    }

    /// Empties a socket that is about to be closed.
    pub(super) fn discard<I: Io>(&mut self, io: &mut I, slot: ConnSlot) {
        let (buffer, mut discarded) = (self.buffer(16 << 10), 0);
        while discarded < DISCARD_BYTES_MAX
            && let Recv::Data { bytes, more: true } = io.recv(slot, buffer)
        {
            discarded += bytes;
        }
    }

    pub(crate) fn trim(&mut self) {
        (self.buffer, self.spare_partial) = Default::default();
    }
}

impl Local {
    #[inline]
    fn note_input(&mut self, slot: ConnSlot) {
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.pings.last_input = self.now;
        }
    }

    /// Whether publishes of this connection need nothing but delivery (no `+OK`, no strict look at subjects, no
    /// mapping, no trace, no pause, no rate), and the permissions that are to be asked first, if there are any.
    fn publishes_plainly(&self, accounts: &Accounts, slot: ConnSlot) -> (bool, Option<PermissionsId>) {
        let conn = &self.conns[slot];
        let options = &conn.options;
        let is_mapped = accounts[conn.account].maps;
        let is_exact =
            options.verbose || options.pedantic || is_mapped || self.tracer.observes || conn.rate_limit.is_some();
        (
            conn.login.stage == Stage::Open && !is_exact && !self.client_pauses.may_concern(accounts, conn.account),
            conn.rules(),
        )
    }

    /// The server's limit, or the account's or the user's if that is lower.
    pub(crate) fn max_payload(&self, slot: ConnSlot) -> usize {
        let conn = &self.conns[slot];
        if let Some(neighbour) = &conn.neighbour {
            return neighbour.dialect.payload_max;
        }
        self.config.max_payload_of(conn.account).min(conn.login.basis.limits().max_payload.unwrap_or(usize::MAX))
    }

    fn limits(&self, slot: ConnSlot) -> Limits {
        Limits {
            control_line_max: self.config.max_control_line,
            payload_max: self.max_payload(slot),
            headers: self.conns[slot].options.headers,
        }
    }
}

impl Inflow {
    /// Reads less at once where each byte read causes many to be written, so that a turn stays short and its output
    /// in the caches.
    #[inline]
    fn adapt_read(&mut self, caused: u64) {
        let now = self.read_bytes.min(READ_BYTES as u32);
        self.read_bytes = if caused > OUTPUT_PER_READ {
            let fits = u64::from(now) * OUTPUT_PER_READ / caused;
            (fits as u32).max(READ_BYTES_MIN)
        } else if caused < OUTPUT_PER_READ / 2 {
            now.saturating_mul(2).min(READ_BYTES as u32)
        } else {
            now
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Options;
    use crate::shard::fake::Rig;

    /// The size of a publisher's reads after one that has reached so many subscribers.
    fn read_bytes(subscribers: usize, sid: fn(usize) -> usize) -> usize {
        // Subscribers are written to before a run ends, as with the sizes outside of tests.
        let mut rig = Rig::new(&Options { max_pending: 2000, ..Options::default() }, 1, 4);
        let hello = "CONNECT {\"verbose\":false}\r\n";
        for number in 0..subscribers {
            rig.connect(0, &format!("{hello}SUB a {}\r\n", sid(number)));
        }
        let publisher = rig.connect(0, hello);
        rig.give(publisher, &format!("PUB a 400\r\n{}\r\n", "x".repeat(400)).repeat(150));
        rig.shards[0].0.local.conns[publisher.1].inflow.read_bytes as usize
    }

    #[test]
    fn reads_shrink_under_fan_out_and_later_where_subscribers_share_their_bytes() {
        assert_eq!(read_bytes(100, |number| number), READ_BYTES);
        assert!(read_bytes(300, |number| number) < READ_BYTES / 2);
        assert_eq!(read_bytes(300, |_| 1), READ_BYTES);
        assert!(read_bytes(700, |_| 1) < READ_BYTES);
    }
}
