//! Connections that begin with a TLS handshake, a PROXY protocol header, or as a WebSocket.
//!
//! The handshake is the driver's business. To the shard such a connection is one that is not read yet: it has its id
//! and can be closed, but its timers start, and its first byte is asked for, when the driver says how it goes on.

use std::net::SocketAddr;
use std::sync::Arc;

use super::life::Occasion;
use crate::shard::Shard;
use crate::shard::io::Io;
use crate::shard::slots::ConnSlot;
use crate::wire::errors::CloseReason;
use crate::wire::tls::TlsFacts;
use crate::wire::websocket;

/// Why a handshake failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    /// How loudly it is said.
    pub(crate) severity: Severity,
    /// What went wrong.
    pub(crate) text: String,
    /// More about it, for a debug line.
    pub(crate) detail: Option<String>,
}

/// How loudly something is said in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Severity {
    /// To those who look into a problem.
    Debug,
    /// To everybody.
    Error,
}

/// When a client gets its INFO.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Greeting {
    /// At once; its commands follow.
    Open,
    /// At once, without TLS; a handshake may follow.
    BeforeHandshake,
    /// Later.
    AfterHandshake,
}

/// How a connection comes.
#[derive(Debug)]
pub(crate) struct Arrival {
    pub(crate) greeting: Greeting,
    pub(crate) tls: Option<Box<TlsFacts>>,
    pub(crate) websocket: Option<Box<websocket::Facts>>,
    pub(crate) is_mqtt: bool,
}

impl Arrival {
    pub(crate) fn of(greeting: Greeting) -> Self {
        Self { greeting, tls: None, websocket: None, is_mqtt: false }
    }
}

impl Shard {
    /// Takes over a connection that begins with a handshake; with `greets` it gets INFO before that.
    /// `None` if it is one too many, and is closed.
    pub(crate) fn accept_for_handshake<I: Io>(
        &mut self,
        io: &mut I,
        peer: SocketAddr,
        greets: bool,
        is_mqtt: bool,
    ) -> Option<ConnSlot> {
        let greeting = if greets { Greeting::BeforeHandshake } else { Greeting::AfterHandshake };
        let slot = self.open(io, peer, Arrival { is_mqtt, ..Arrival::of(greeting) });
        self.local.conns[slot].closing.is_none().then_some(slot)
    }

    /// A client that was expected to begin the handshake has not: it gets INFO without TLS.
    pub(crate) fn greet_before_handshake<I: Io>(&mut self, io: &mut I, slot: ConnSlot) {
        self.local.now = io.now();
        if self.local.conns.get(slot).is_some_and(|conn| conn.closing.is_none()) {
            self.local.send_info(slot, Occasion::Other);
        }
    }

    /// The handshake is complete: commands may come. `None` for a client that goes on without TLS.
    pub(crate) fn secured<I: Io>(&mut self, io: &mut I, slot: ConnSlot, facts: Option<Box<TlsFacts>>) {
        self.local.now = io.now();
        let Some(conn) = self.local.conns.get_mut(slot).filter(|conn| conn.closing.is_none()) else { return };
        if let Some(facts) = facts {
            let label = conn.label();
            tracing::debug!("{label} - TLS handshake complete");
            tracing::debug!("{label} - TLS version {}, cipher suite {}", facts.version, facts.cipher_suite);
            if conn.socket.tls.insert(Arc::from(facts)).first {
                self.local.send_info(slot, Occasion::Other);
            }
        }
        self.begin(slot);
    }

    /// Closes a client whose key is not pinned any more; `false` if it has.
    pub(crate) fn enforce_pins(&mut self, slot: ConnSlot) -> bool {
        let conn = &self.local.conns[slot];
        let may_stay =
            !conn.socket.has_begun || self.config.access.pins_allow(conn.socket.kind(), conn.socket.tls.as_deref());
        if !may_stay {
            tracing::error!("{} - Disconnected: certificate not pinned", conn.label());
            self.close(slot, CloseReason::TlsHandshakeFailure);
        }
        may_stay
    }

    /// A load balancer has told where the connection comes from.
    pub(crate) fn comes_from(&mut self, slot: ConnSlot, source: SocketAddr) {
        if let Some(conn) = self.local.conns.get_mut(slot) {
            conn.socket.peer = SocketAddr::new(source.ip().to_canonical(), source.port());
        }
    }

    /// The load balancer's header about the connection cannot be used: it is closed without a word.
    pub(crate) fn proxy_header_failed<I: Io>(&mut self, io: &mut I, slot: ConnSlot, text: &str) {
        self.local.now = io.now();
        let Some(conn) = self.local.conns.get(slot).filter(|conn| conn.closing.is_none()) else { return };
        tracing::warn!("Error reading PROXY protocol header from {}: {text}", conn.socket.peer);
        self.close(slot, CloseReason::ParseError);
    }

    /// Too many handshakes have begun lately: the client is told without TLS, and closed.
    pub(crate) fn throttled<I: Io>(&mut self, io: &mut I, slot: ConnSlot) {
        self.local.now = io.now();
        self.close(slot, CloseReason::ConnectionThrottled);
    }

    /// The handshake has failed: the connection is closed without a word.
    pub(crate) fn handshake_failed<I: Io>(&mut self, io: &mut I, slot: ConnSlot, failure: &Failure) {
        self.local.now = io.now();
        let Some(conn) = self.local.conns.get(slot).filter(|conn| conn.closing.is_none()) else { return };
        let label = conn.label();
        if let Some(detail) = &failure.detail {
            tracing::debug!("{label} - {detail}");
        }
        match failure.severity {
            Severity::Debug => tracing::debug!("{label} - TLS handshake error: {}", failure.text),
            Severity::Error => tracing::error!("{label} - TLS handshake error: {}", failure.text),
        }
        self.close(slot, CloseReason::TlsHandshakeFailure);
    }
}
