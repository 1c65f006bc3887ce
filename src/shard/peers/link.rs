//! The connections that one shard has to one peer, with their buffers.

use std::collections::VecDeque;
use std::io::IoSlice;

use tokio::sync::mpsc;

use super::{BACKLOG_BYTES_MAX, SILENT_TICKS_MAX};
use crate::base::server_id::ServerId;
use crate::shard::io::{Io, Recv, Sent};
use crate::shard::slots::ConnSlot;
use crate::wire::frames::{self, FrameReader, TooLong};

#[derive(Debug)]
pub(super) struct PeerLink {
    pub(super) id: u64,
    pub(super) peer: ServerId,
    /// Frames leave by the first.
    pub(super) connections: Vec<Connection>,
    /// Why it is about to be closed. Nothing is queued, read or written any more.
    pub(super) failure: Option<&'static str>,
    pub(super) ended: mpsc::Sender<&'static str>,
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) slot: ConnSlot,
    input: FrameReader,
    /// The handshake has left input that is yet to be looked at.
    has_unread: bool,
    may_read: bool,
    silent_ticks: u8,
    output: VecDeque<u8>,
    /// The longest output since the last tick, keep-alives aside.
    output_peak: usize,
    may_write: bool,
}

impl PeerLink {
    pub(super) fn backlog(&self) -> usize {
        self.connections[0].output.len()
    }

    pub(super) fn queue(&mut self, frame: &[u8]) {
        if self.backlog() + frame.len() > BACKLOG_BYTES_MAX {
            self.failure = Some("Slow Consumer (Pending Bytes)");
        }
        if self.failure.is_none() {
            let Connection { output, output_peak, .. } = &mut self.connections[0];
            output.extend(&frames::prefix(frame));
            output.extend(frame);
            *output_peak = output.len().max(*output_peak);
        }
    }

    /// Reads a connection once. `true` if it has new input.
    pub(super) fn receive<I: Io>(&mut self, io: &mut I, number: usize) -> bool {
        let connection = &mut self.connections[number];
        if !connection.may_read || self.failure.is_some() {
            return false;
        }
        if std::mem::take(&mut connection.has_unread) {
            return true;
        }
        match io.recv(connection.slot, connection.input.space()) {
            Recv::Data { bytes, more } => {
                connection.input.received(bytes);
                (connection.may_read, connection.silent_ticks) = (more, 0);
                return true;
            }
            Recv::Nothing => connection.may_read = false,
            Recv::End => self.failure = Some("Closed by Peer"),
            Recv::Failed => self.failure = Some("Read Error"),
        }
        false
    }

    /// Hands out the complete frames of a connection.
    pub(super) fn take_frames(&mut self, number: usize, mut take: impl FnMut(&[u8])) {
        loop {
            match self.connections[number].input.next() {
                Ok(Some(frame)) => take(frame),
                Ok(None) => return,
                Err(TooLong) => return self.failure = Some("Protocol Violation"),
            }
        }
    }

    /// Writes as much as the sockets take.
    pub(super) fn write<I: Io>(&mut self, io: &mut I) {
        for Connection { slot, output, may_write, .. } in &mut self.connections {
            if output.is_empty() || !*may_write || self.failure.is_some() {
                continue;
            }
            let (front, back) = output.as_slices();
            let slices = [front, back].map(IoSlice::new);
            match io.send(*slot, &slices[..if back.is_empty() { 1 } else { 2 }]) {
                // Clearing also moves the ring back to the start of its memory, which is in the cache.
                Sent::Bytes(taken) if taken == output.len() => output.clear(),
                Sent::Bytes(taken) => {
                    output.drain(..taken);
                    *may_write = false;
                }
                Sent::Failed => self.failure = Some("Write Error"),
            }
        }
    }

    /// Once a second: notices silence, queues keep-alives, and frees buffers that a burst has left.
    pub(super) fn tick(&mut self) {
        for connection in &mut self.connections {
            // Input that this shard has not got round to is no silence.
            connection.silent_ticks += u8::from(!connection.may_read);
            if connection.silent_ticks > SILENT_TICKS_MAX {
                self.failure = Some("Stale Connection");
            }
            let peak = std::mem::take(&mut connection.output_peak);
            if connection.output.capacity() > 4 * peak.max(connection.output.len()) {
                connection.output.shrink_to(peak);
            }
            if peak == 0 && connection.output.is_empty() {
                connection.output.extend(&frames::prefix(&[]));
            }
            connection.input.trim();
        }
    }

    pub(super) fn close<I: Io>(self, io: &mut I, reason: &'static str) {
        self.connections.iter().for_each(|connection| io.close(connection.slot));
        // Another shard may have given its reason first.
        let _ = self.ended.try_send(reason);
    }
}

impl Connection {
    pub(super) fn new(slot: ConnSlot, unread: Vec<u8>) -> Self {
        Self {
            slot,
            has_unread: !unread.is_empty(),
            input: FrameReader::new(unread),
            may_read: true,
            silent_ticks: 0,
            output: VecDeque::new(),
            output_peak: 0,
            may_write: true,
        }
    }

    pub(super) fn wake(&mut self) {
        (self.may_read, self.may_write) = (true, true);
    }

    pub(super) fn has_work(&self) -> bool {
        self.may_read || self.may_write && !self.output.is_empty()
    }
}
