//! From the bytes of a connection to its packets.

use super::MqttHandler;
use crate::shard::connection::conn::{Input, Stage};
use crate::shard::io::Io;
use crate::shard::slots::ConnSlot;
use crate::wire::errors::{CloseReason, Quoted};
use crate::wire::mqtt::control::{self, Fault, Packet};
use crate::wire::mqtt::publish::{Ack, AckKind, Head};
use crate::wire::mqtt::{self, Extent, PINGRESP, Reason, kind};

/// The largest CONNECT: anybody may send one. A will and a JWT have 64 KiB each at most.
const CONNECT_BYTES_MAX: usize = 256 << 10;

/// Whether a packet has been executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Done,
    AwaitsTokens,
}

impl MqttHandler<'_> {
    /// Executes all whole packets of `bytes`; gives how many bytes they took.
    pub(crate) fn run_client<I: Io>(&mut self, io: &mut I, slot: ConnSlot, bytes: &[u8]) -> usize {
        let mut rest = bytes;
        let bytes_max = self.shard.local.max_payload(slot) + self.shard.config.max_control_line;
        while !rest.is_empty() {
            let Some(conn) = self.shard.local.conns.get_mut(slot).filter(|conn| conn.closing.is_none()) else { break };
            let stage = conn.login.stage;
            if stage == Stage::Undecided {
                return bytes.len() - rest.len();
            }
            let client = (stage == Stage::Open).then(|| self.shard.local.mqtt.client(slot));
            let awaits_store = client.is_some_and(|client| client.connect.is_some() || client.held.is_claiming);
            let outcome = match mqtt::extent(rest) {
                _ if awaits_store => Ok(None),
                _ if stage != Stage::Open && rest[0] != kind::CONNECT << 4 => Err(Fault(
                    Reason::ProtocolError,
                    format!("the first packet is no CONNECT: {}", Quoted(&rest[..rest.len().min(16)])),
                )),
                Err(reason) => Err(Fault(reason, "the length of a packet is invalid".to_owned())),
                Ok(Some(Extent { bytes, .. }))
                    if bytes > bytes_max || stage != Stage::Open && bytes > CONNECT_BYTES_MAX =>
                {
                    Err(Fault(Reason::PacketTooLarge, format!("a packet of {bytes} bytes is too large")))
                }
                Ok(Some(extent)) if extent.bytes <= rest.len() => {
                    let progress = self.execute_packet(io, slot, &rest[..extent.bytes], extent.header_bytes);
                    progress.map(|progress| (progress == Progress::Done).then_some(extent.bytes))
                }
                Ok(_) => return bytes.len() - rest.len(),
            };
            match outcome {
                Ok(Some(used)) => rest = &rest[used..],
                Ok(None) => {
                    self.shard.local.conns[slot].inflow.input = Input::Paused(rest.to_vec());
                    break;
                }
                Err(fault) => self.fail_client(slot, &fault),
            }
            self.shard.flush_if_large(io);
        }
        bytes.len()
    }

    pub(super) fn fail_client(&mut self, slot: ConnSlot, Fault(reason, text): &Fault) {
        tracing::error!("{} - MQTT: {}", self.shard.local.conns[slot].label(), text.escape_debug());
        self.shard.close(slot, CloseReason::Mqtt(*reason));
    }

    #[inline]
    fn execute_packet<I: Io>(
        &mut self,
        io: &mut I,
        slot: ConnSlot,
        packet: &[u8],
        header_bytes: usize,
    ) -> Result<Progress, Fault> {
        let (first, body) = (packet[0], &packet[header_bytes..]);
        let Some(client) = self.shard.local.mqtt.clients.get(&slot) else {
            return self.connect_client(io, slot, control::version_of(body), packet).map(|()| Progress::Done);
        };
        let version = client.version;
        let invalid = |name: &str, reason| Fault(reason, format!("invalid {name}: {reason:?}"));
        match first >> 4 {
            kind::PUBLISH => {
                let outcome = Head::parse(version, first, body)
                    .and_then(|(head, payload)| self.take_publish(io, slot, head, payload, packet.len()));
                return outcome.map_err(|reason| invalid("PUBLISH", reason));
            }
            kind::PUBACK..=kind::PUBCOMP => match Ack::parse(version, first, body) {
                Ok(Ack { kind: AckKind::Pubrel, packet_id, .. }) => self.shard.local.take_release(slot, packet_id),
                Ok(ack) => self.shard.local.take_ack(slot, ack),
                Err(reason) => return Err(invalid("acknowledgement", reason)),
            },
            _ => match control::parse(version, packet)? {
                Packet::Connect(_) => return Err(Fault(Reason::ProtocolError, "a second CONNECT".to_owned())),
                Packet::Subscribe { packet_id, filters } => self.take_subscribe(slot, packet_id, filters),
                Packet::Unsubscribe { packet_id, filters } => self.take_unsubscribe(slot, packet_id, filters),
                Packet::Ping => self.shard.local.write_packet(slot, PINGRESP),
                Packet::Disconnect { sends_will, expiry_s } => self.take_disconnect(slot, sends_will, expiry_s)?,
            },
        }
        Ok(Progress::Done)
    }
}
