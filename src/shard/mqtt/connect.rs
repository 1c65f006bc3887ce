//! From CONNECT to CONNACK, keep-alive, and the end of a connection.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use super::held::Held;
use super::link::{Entry, Then};
use super::window::Window;
use super::{Client, MqttHandler, Session};
use crate::shard::Local;
use crate::shard::connection::stops::Stop;
use crate::shard::connection::timers::Timer;
use crate::shard::io::Io;
use crate::shard::slots::ConnSlot;
use crate::wire::connect::Connect;
use crate::wire::errors::CloseReason;
use crate::wire::mqtt::control::{self, Connack, Fault, Packet};
use crate::wire::mqtt::link::{self, Action, Answer, Discard, Disconnect, FOREVER_S, Login, Outcome};
use crate::wire::mqtt::{LENGTH_MAX, Reason, Version, sparkplug, topic};

pub(super) const CLIENT_ID_BYTES_MAX: usize = 1024;
/// What the headers of a message add to its packet at most, but for texts and correlation data.
const HEADER_BYTES: usize = 128;
pub(super) const ALIAS_MAX: u16 = 64;

impl MqttHandler<'_> {
    /// Takes the first packet of a connection.
    pub(super) fn connect_client<I: Io>(
        &mut self,
        io: &mut I,
        slot: ConnSlot,
        version: Version,
        packet: &[u8],
    ) -> Result<(), Fault> {
        let client = Client { version, connect: Some(Box::default()), ..Client::default() };
        self.shard.local.mqtt.clients.insert(slot, Box::new(client));
        let Packet::Connect(mut said) = control::parse(version, packet)? else {
            unreachable!("its type was looked at")
        };
        if said.client_id.len() > CLIENT_ID_BYTES_MAX {
            let text = format!("a client id has more than {CLIENT_ID_BYTES_MAX} bytes");
            return Err(Fault(Reason::ClientIdentifierNotValid, text));
        }
        let id = match said.client_id.is_empty() {
            true => format!("leat-{:032x}", self.shard.router.rng.u128(..)).into(),
            false => said.client_id.clone(),
        };
        let mut connect = Connect {
            verbose: false,
            pedantic: false,
            name: id.to_string(),
            user: said.user.take().map(|user| user.to_string()),
            pass: said.password.take().map(|password| String::from_utf8_lossy(&password).into_owned()),
            ..Connect::default()
        };
        let socket = &self.shard.local.conns[slot].socket;
        self.shard.config.access.place_password(socket.kind(), &mut connect);
        socket.websocket.iter().for_each(|websocket| websocket.complete(&mut connect));
        let client = self.shard.local.mqtt.client(slot);
        (client.id, client.connect) = (id, Some(said));
        self.shard.judge(io, slot, connect);
        Ok(())
    }

    /// A client has logged in. It is not read until it has its CONNACK.
    pub(crate) fn begin_session(&mut self, slot: ConnSlot) {
        if self.shard.config.access.account(self.shard.local.conns[slot].account).is_system {
            return self.fail_client(slot, &Fault(Reason::NotAuthorized, "the system account has no MQTT".into()));
        }
        self.shard.local.conns[slot].stops.add(Stop::Service);
        self.pay_for_will(slot);
    }

    /// Goes on when the rate limits of a client allow its will. Nobody could be held up when that is published.
    pub(crate) fn pay_for_will(&mut self, slot: ConnSlot) {
        let local = &mut self.shard.local;
        if let Some(will) = local.mqtt.client(slot).connect.as_ref().and_then(|said| said.will.as_ref()) {
            let (mut subject, bytes) = (Vec::new(), will.topic().len() + will.payload().len());
            if topic::put_subject(&mut subject, will.topic()).is_ok() && local.awaits_tokens_for(slot, &subject, bytes)
            {
                let conn = &local.conns[slot];
                return local.due.timers.set(conn.stops.until(), (slot, conn.cid, Timer::Will));
            }
            local.conns[slot].rate_limit.iter_mut().for_each(|limit| limit.advance());
        }
        self.ask_for_session(slot);
    }

    fn ask_for_session(&mut self, slot: ConnSlot) {
        let (account, cid) = (self.shard.local.conns[slot].account, self.shard.local.conns[slot].cid);
        let said = self.shard.local.mqtt.client(slot).connect.as_mut().expect("it has not been answered");
        let (will, expiry_s, clean_start) = (said.will.take(), said.expiry_s, said.clean_start);
        let (is_named, receive_max) = (!said.client_id.is_empty(), said.receive_max);
        let will_delay_s = will.as_ref().map_or(0, control::Will::delay_s);
        let will = match will.map(|will| self.admit_will(slot, &will)).transpose() {
            Ok(will) => will,
            Err(reason) => {
                return self.fail_client(slot, &Fault(reason, format!("the will is refused: {reason:?}")));
            }
        };
        self.open_link(account);
        // A will would stay in the link when its client has gone, and there is nobody to suspend then.
        if will.is_some() && self.shard.local.mqtt.link(account).is_choked(self.shard.local.now) {
            return self
                .fail_client(slot, &Fault(Reason::ServerUnavailable, "too much waits for the stream $MQTT".into()));
        }
        let (settings, now) = (&self.shard.config.mqtt, self.shard.local.now);
        let window = receive_max.unwrap_or(u16::MAX).min(settings.max_ack_pending());
        let of_v3 = settings.session_expiry.map_or(FOREVER_S, |time| time.as_secs().clamp(1, FOREVER_S.into()) as u32);
        let expiry_s = expiry_s.unwrap_or(if clean_start { 0 } else { of_v3 });
        let client = self.shard.local.mqtt.client(slot);
        (client.logged_in_at, client.window) = (Some(now), Window::new(window));
        let (id, client_id) = (client.id.clone(), client.id.to_string());
        let action = if expiry_s > 0 || !clean_start {
            let (window, queued_max) = (window.into(), settings.max_queued());
            let connect = link::Connect {
                client_id,
                clean_start,
                expiry_s,
                window,
                queued_max,
                will: will.clone(),
                will_delay_s,
                login: Login::default(),
            };
            Some(Action::Connect(Box::new(connect)))
        } else {
            is_named.then_some(Action::Discard(Discard { client_id, login: Login::default() }))
        };
        client.will = will.map(Box::new);
        if let Some(former) = self.shard.local.mqtt.link(account).enrol(id, (slot, cid), now) {
            self.shard.close(former, CloseReason::Mqtt(Reason::SessionTakenOver));
        }
        let is_late = self.shard.local.mqtt.link(account).is_late(now);
        match action {
            Some(Action::Discard(discard)) if is_late => {
                self.shard.local.enqueue(slot, Entry::new(Action::Discard(discard), Then::Owed));
                self.shard.local.accept_mqtt_client(slot, false);
            }
            Some(action) => self.shard.local.enqueue(slot, Entry::new(action, Then::Connack)),
            None => {
                self.shard.local.mqtt.active.insert(account);
                self.shard.local.accept_mqtt_client(slot, false);
            }
        }
    }

    /// The store has answered the connect of a persistent session; `None` if there is no store.
    pub(super) fn resume_session(&mut self, slot: ConnSlot, answer: Option<Answer>) {
        let account = self.shard.local.conns[slot].account;
        let Some(answer) = answer else {
            // MQTT 5 can be told that its session is a clean one.
            if self.shard.local.mqtt.client(slot).version == Version::V5
                && !self.shard.local.mqtt.link(account).lacks_store()
            {
                return self.shard.local.accept_mqtt_client(slot, false);
            }
            let text = "a persistent session needs JetStream in its account, and the stream $MQTT";
            return self.fail_client(slot, &Fault(Reason::ServerUnavailable, text.to_owned()));
        };
        match answer.outcome() {
            Outcome::Done => {}
            Outcome::Displaced => return self.shard.close(slot, CloseReason::Mqtt(Reason::SessionTakenOver)),
            _ => return self.fail_client(slot, &Fault(Reason::QuotaExceeded, "no room for a session".to_owned())),
        }
        let link = self.shard.local.mqtt.link(account);
        link.sessions += 1;
        let session = Session { store: link.store, number: answer.session, next: 0, stamp: 0, last_change: 0 };
        let client = self.shard.local.mqtt.client(slot);
        (client.session, client.will) = (Some(session), None);
        client.window.leave_ids_to_queue();
        client.held = Held::new(&answer.held_ids);
        self.shard.local.accept_mqtt_client(slot, answer.is_present);
        self.restore_filters(slot, &answer.filters);
    }

    pub(super) fn take_disconnect(
        &mut self,
        slot: ConnSlot,
        sends_will: bool,
        expiry_s: Option<u32>,
    ) -> Result<(), Fault> {
        let client = self.shard.local.mqtt.client(slot);
        if expiry_s.is_some_and(|seconds| seconds > 0) && client.is_transient {
            return Err(Fault(Reason::ProtocolError, "DISCONNECT prolongs a session that had no expiry".to_owned()));
        }
        self.shard.local.end_session(slot, Disconnect { sends_will, expiry_s });
        self.shard.close(slot, CloseReason::ClientClosed);
        Ok(())
    }

    /// The time that a client may be silent for may be over.
    pub(crate) fn check_keep_alive(&mut self, slot: ConnSlot) {
        let (conn, now) = (&self.shard.local.conns[slot], self.shard.local.now);
        let is_unread = conn.ready || conn.stops.any() || conn.inflow.input.is_paused();
        let due = if is_unread { now } else { conn.pings.last_input } + self.shard.local.mqtt.client(slot).silence_ns;
        if due <= now {
            self.shard.local.counters.stale_connections += 1;
            return self.shard.close(slot, CloseReason::StaleConnection);
        }
        self.shard.local.due.timers.set_coarse(now, due, (slot, conn.cid, Timer::Ping));
    }
}

impl Local {
    /// Sends CONNACK, and goes on reading.
    pub(super) fn accept_mqtt_client(&mut self, slot: ConnSlot, is_present: bool) {
        let (account, cid) = (self.conns[slot].account, self.conns[slot].cid);
        let (retains, packet_bytes_max) = (
            self.mqtt.link(account).may_have_store(),
            self.max_payload(slot).saturating_sub(HEADER_BYTES).clamp(1, LENGTH_MAX),
        );
        let client = self.mqtt.client(slot);
        let said = client.connect.take().expect("it is answered once");
        client.silence_ns = u64::from(said.keep_alive_s) * 1_500_000_000;
        (client.packet_bytes_max, client.is_transient) = (said.packet_bytes_max, said.expiry_s == Some(0));
        let connack = Connack {
            is_present,
            assigned_id: said.client_id.is_empty().then(|| Arc::clone(&client.id)),
            expiry_s: said.expiry_s.filter(|seconds| *seconds > 0 && client.session.is_none()).map(|_| 0),
            receive_max: self.config.mqtt.max_ack_pending(),
            packet_bytes_max: packet_bytes_max as u32,
            alias_max: ALIAS_MAX,
            takes_qos2: !self.config.mqtt.rejects_qos2,
            retains,
        };
        if client.silence_ns > 0 {
            self.due.timers.set_coarse(self.now, self.now + client.silence_ns, (slot, cid, Timer::Ping));
        }
        let packet = connack.encode(client.version);
        self.write_packet(slot, &packet);
        self.conns[slot].pings.last_input = self.now;
        self.resume(slot, Stop::Service);
    }

    /// Tells the store that a persistent session has lost its connection, or publishes the will of a clean one.
    fn end_session(&mut self, slot: ConnSlot, disconnect: Disconnect) {
        let client = self.mqtt.client(slot);
        let will = client.will.take().filter(|_| disconnect.sends_will && client.connect.is_none());
        if client.session.is_some() {
            self.enqueue(slot, Entry::new(Action::Disconnect(disconnect), Then::Nothing));
            self.mqtt.client(slot).session = None;
            self.mqtt.link(self.conns[slot].account).sessions -= 1;
        } else if let Some(mut will) = will {
            let start = self.conns[slot].socket.start;
            let now = start.label + Duration::from_nanos(self.now.saturating_sub(start.tick.nanos()));
            sparkplug::stamp_death(&mut will, now.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64);
            self.enqueue(slot, Entry::publish(will));
        }
    }

    /// A connection is about to be closed: it is told why, as far as its version allows.
    pub(crate) fn close_mqtt_client(&mut self, slot: ConnSlot, reason: CloseReason) {
        let Some(client) = self.mqtt.clients.get(&slot) else { return };
        let farewell =
            reason.mqtt_reason().map(|reason| control::farewell(client.version, reason, client.connect.is_none()));
        if client.logged_in_at.is_some() {
            self.end_session(slot, Disconnect { sends_will: true, expiry_s: None });
            let (conn, id) = (&self.conns[slot], self.mqtt.client(slot).id.clone());
            self.mqtt.link(conn.account).forget(&id, (slot, conn.cid));
            self.mqtt.active.insert(conn.account);
        }
        self.mqtt.clients.remove(&slot);
        self.conns[slot].out.write(&mut self.buffers, &farewell.unwrap_or_default());
    }
}
