//! What the clients of one scenario share: the server's address, their names, and the form of their messages.

use super::device::Device;
use super::packet::Session;
use crate::failure::{Failure, Outcome};
use crate::units::ServerUrl;

/// What a payload begins with: three numbers of eight bytes.
pub(super) const STAMP_BYTES: usize = 24;

#[derive(Clone)]
pub(super) struct Site {
    pub(super) url: ServerUrl,
    /// What client ids and topics begin with, so that they meet no others on a running server.
    pub(super) prefix: String,
    pub(super) payload_bytes: usize,
    /// Most messages of QoS 1 that are under way.
    pub(super) in_flight: u64,
}

/// Tells a message from all others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Stamp {
    pub(super) publisher: u64,
    /// Among the messages of that publisher.
    pub(super) index: u64,
    /// When it was to be sent, if it has a schedule.
    pub(super) due_ns: u64,
}

impl Site {
    pub(super) async fn connect(&self, name: &str, session: Session) -> Outcome<Device> {
        Device::open(&self.url, &format!("{}{name}", self.prefix), session).await
    }

    pub(super) fn topic(&self, rest: impl std::fmt::Display) -> String {
        format!("{}/{rest}", self.prefix)
    }

    /// One that can be stamped again and again.
    pub(super) fn payload(&self) -> Vec<u8> {
        vec![b'x'; self.payload_bytes]
    }

    /// The stamp of a payload that has come whole.
    pub(super) fn stamp_of(&self, payload: &[u8]) -> Outcome<Stamp> {
        match payload.as_chunks().0 {
            &[publisher, index, due_ns, ..] if payload.len() == self.payload_bytes => {
                let [publisher, index, due_ns] = [publisher, index, due_ns].map(u64::from_le_bytes);
                Ok(Stamp { publisher, index, due_ns })
            }
            _ => Err(Failure::new(format!("a message has {} bytes instead of {}", payload.len(), self.payload_bytes))),
        }
    }
}

impl Stamp {
    pub(super) fn write(self, payload: &mut [u8]) {
        payload[..STAMP_BYTES]
            .copy_from_slice([self.publisher, self.index, self.due_ns].map(u64::to_le_bytes).as_flattened());
    }

    /// Fails unless it has the index that is to come next.
    pub(super) fn expect(self, index: u64) -> Outcome<()> {
        if self.index != index {
            return Err(Failure::new(format!("message {} has come in place of message {index}", self.index)));
        }
        Ok(())
    }
}
