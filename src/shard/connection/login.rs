//! From CONNECT to what a client may do.
//!
//! A CONNECT is judged by the [`crate::auth::AccessTable`]. Where that takes long the connection is *undecided*:
//! nothing of it is read or executed until the verdict is back ([`Shard::login_decided`]), and other connections do not
//! notice.

use std::sync::Arc;
use std::time::SystemTime;

use super::conn::{ClientIdentity, ClientOptions, Input, Stage, Undecided};
use super::input::RULED_READ_BYTES;
use super::timers::Timer;
use crate::auth::{Client, Decision, Grant, LoginVerdict, Permits, Refusal};
use crate::shard::io::Io;
use crate::shard::mqtt::MqttHandler;
use crate::shard::rules::{Rule, broken};
use crate::shard::slots::ConnSlot;
use crate::shard::{Local, Shard};
use crate::wire::connect::{self, Connect};
use crate::wire::errors::{CloseReason, Lapse};

/// Whether a user's time is over is looked at this often at least, since the clock can be set; nanoseconds.
const EXPIRY_LOOK: u64 = 3_600_000_000_000;

impl Shard {
    /// Whether the connection may send a command that begins with `first`. If not, it is closed or undecided now.
    pub(crate) fn may_speak<I: Io>(&mut self, io: &mut I, slot: ConnSlot, first: u8) -> bool {
        let Some(conn) = self.local.conns.get(slot) else { return false };
        if conn.closing.is_some() {
            return false;
        }
        if conn.login.stage == Stage::Open || first.eq_ignore_ascii_case(&b'c') {
            return true;
        }
        match self.config.access.without_connect(conn.socket.kind()).filter(|grant| !grant.proxy_required) {
            Some(grant) => self.log_in_without_connect(slot, grant),
            None if self.config.access.delegates_without_connect(conn.socket.kind()) => {
                let implied = Connect { is_implied: true, ..conn.connect_so_far() };
                self.judge(io, slot, implied);
                false
            }
            None => {
                self.close(slot, CloseReason::AuthorizationViolation);
                false
            }
        }
    }

    /// `false` if the account is full.
    fn log_in_without_connect(&mut self, slot: ConnSlot, grant: Grant) -> bool {
        let conn = &mut self.local.conns[slot];
        conn.login.stage = Stage::Open;
        let said = Connect { user: grant.user.clone(), ..conn.connect_so_far() };
        let is_admitted = self.admit(slot, grant);
        self.local.identify(slot, said);
        if is_admitted {
            self.router.advise_connection(&self.local, slot, None);
        }
        is_admitted
    }

    pub(crate) fn connect<I: Io>(&mut self, io: &mut I, slot: ConnSlot, json: &[u8]) {
        let conn = &mut self.local.conns[slot];
        let connect = match connect::parse(json, conn.connect_so_far()) {
            Ok(mut connect) => {
                if let Some(websocket) = &conn.socket.websocket {
                    websocket.complete(&mut connect);
                }
                connect
            }
            Err(error) => {
                tracing::error!("{} - {error}", conn.label());
                return self.close(slot, CloseReason::ParseError);
            }
        };
        // Credentials that a second CONNECT does not mention stay as they were.
        let has_connected = conn.login.stage == Stage::Open && conn.pings.started;
        let is_known = has_connected && !connect.has_credentials() && connect.jwt.is_none();
        if connect.asks_for_account {
            return self.deny(slot, connect, Refusal::ByTable);
        }
        if is_known {
            return self.log_in(slot, connect, None);
        }
        self.judge(io, slot, connect);
    }

    pub(crate) fn judge<I: Io>(&mut self, io: &mut I, slot: ConnSlot, connect: Connect) {
        let conn = &mut self.local.conns[slot];
        let nonce = conn.login.nonce.as_deref().unwrap_or_default();
        let (kind, tls) = (conn.socket.kind(), conn.socket.tls.as_deref());
        let client = Client { id: conn.cid, kind, nonce, tls, ip: conn.socket.peer.ip() };
        match self.config.access.check(&connect, &client) {
            LoginVerdict::Granted(grant) => self.log_in(slot, connect, Some(grant)),
            LoginVerdict::Denied => self.deny(slot, connect, Refusal::ByTable),
            LoginVerdict::Undecided(check) => {
                conn.login.stage = Stage::Undecided;
                let (connect, version) = (Box::new(connect), self.config.access.version());
                let presence = check.presence().clone();
                // Later the poller tells.
                if io.has_ended(slot) {
                    presence.set_leaving();
                }
                conn.login.undecided = Some(Undecided { connect, version, presence });
                io.decide(slot, conn.cid, check);
            }
        }
    }

    /// The verdict about an undecided login, to be carried out in the next turn.
    pub(crate) fn login_decided(&mut self, slot: ConnSlot, cid: u64, decision: Decision) {
        self.decided.push((slot, cid, decision));
    }

    /// Carries verdicts out, and goes on with what was received meanwhile.
    pub(crate) fn finish_logins<I: Io>(&mut self, io: &mut I) {
        for (slot, cid, decision) in std::mem::take(&mut self.decided) {
            let Some(conn) = self.local.conns.get_mut(slot).filter(|conn| conn.cid == cid) else { continue };
            let (Stage::Undecided, None, Some(Undecided { connect, version, .. })) =
                (conn.login.stage, conn.closing, conn.login.undecided.take())
            else {
                continue;
            };
            let version = if broken(Rule::OldVerdicts) { self.config.access.version() } else { version };
            match self.config.access.confirm(decision, version, conn.socket.kind()) {
                None => self.judge(io, slot, *connect),
                Some(Ok(grant)) => self.log_in(slot, *connect, Some(grant)),
                Some(Err(refusal)) => self.deny(slot, *connect, refusal),
            }
            let Some(conn) = self.local.conns.get_mut(slot) else { continue };
            if conn.login.stage == Stage::Undecided {
                continue;
            }
            let kept = match std::mem::take(&mut conn.inflow.input) {
                Input::Empty => Vec::new(),
                Input::Partial(kept) | Input::Paused(kept) => kept,
                Input::Block { .. } => unreachable!("no block is begun while a login is undecided"),
            };
            if conn.closing.is_none() && !kept.is_empty() && !broken(Rule::InputForgotten) {
                let used = self.run(io, slot, &kept);
                self.reader.keep(&mut self.local, slot, &kept, used);
            }
            self.local.make_ready(slot);
        }
    }

    fn deny(&mut self, slot: ConnSlot, mut connect: Connect, refusal: Refusal) {
        let claim = connect.claim().map(|claim| format!(" - {claim}")).unwrap_or_default();
        tracing::error!("{} - authentication error{claim}", self.local.conns[slot].label());
        if let Refusal::ByCallout { user: Some(user), .. } = &refusal {
            (connect.nkey, connect.user) = (None, Some(user.clone()));
        }
        self.local.identify(slot, connect);
        let (account, end, reason) = refusal.outcome();
        self.router.advise_refusal(&self.local, slot, account, end, reason);
        self.close(slot, end);
    }

    /// Lets a client in. Without `grant` it stays who it was.
    fn log_in(&mut self, slot: ConnSlot, mut connect: Connect, mut grant: Option<Grant>) {
        if let Some(grant) = grant.take_if(|_| connect.is_implied) {
            self.log_in_without_connect(slot, grant);
            return;
        }
        if let Some(user) = grant.as_ref().and_then(Grant::proven_user) {
            (connect.nkey, connect.user) = (None, Some(user.to_owned()));
        }
        let conn = &mut self.local.conns[slot];
        conn.login.stage = Stage::Open;
        conn.options = ClientOptions {
            verbose: connect.verbose,
            pedantic: connect.pedantic,
            echo: connect.echo,
            headers: connect.headers && self.config.info.headers,
            no_responders: connect.no_responders,
            async_info: connect.protocol >= 1,
        };
        let is_first = !std::mem::replace(&mut conn.pings.started, true);
        let protocol = connect.protocol;
        let lacks_headers = connect.no_responders && !conn.options.headers;
        if !is_first {
            self.router.remove_all_subs(&mut self.local, slot);
            self.router.feed_all(&mut self.local, slot);
        }
        let is_login = grant.is_some();
        let is_admitted = grant.is_none_or(|grant| self.admit(slot, grant));
        self.local.identify(slot, connect);
        if !is_admitted {
            return;
        }
        if is_login {
            self.router.advise_connection(&self.local, slot, None);
        }
        if !(0..=1).contains(&protocol) {
            return self.close(slot, CloseReason::InvalidProtocol);
        }
        if lacks_headers {
            return self.close(slot, CloseReason::NoRespondersRequiresHeaders);
        }
        if self.local.has_too_many_subs(slot) {
            return self.close(slot, CloseReason::MaximumSubscriptions);
        }
        let conn = &mut self.local.conns[slot];
        conn.pings.owes_info |= is_first && protocol >= 1;
        if is_first {
            // CONNECT is the answer to INFO. The first ping measures better.
            conn.pings.rtt = self.local.now.saturating_sub(conn.socket.start.tick.nanos()).max(1);
            if conn.socket.is_mqtt {
                return MqttHandler::of(self).begin_session(slot);
            }
            self.local.ping_soon(slot, &mut self.router.rng);
        }
        self.local.confirm(slot);
    }

    /// Makes a connection without subscriptions one of the account's. `false` if the account is full, and it is closed.
    fn admit(&mut self, slot: ConnSlot, grant: Grant) -> bool {
        let access = Arc::clone(&self.config.access);
        let grant = access.confined(grant);
        self.local.assign_rates(slot, grant.account, grant.proven_user());
        let conn = &mut self.local.conns[slot];
        if std::mem::take(&mut conn.login.has_entered) {
            access.account(conn.account).leave();
        }
        conn.account = grant.account;
        conn.login.basis = grant.basis;
        self.local.watch_expiry(slot);
        let conn = &mut self.local.conns[slot];
        conn.permits = grant.permissions.map(|rules| Box::new(Permits::new(rules)));
        if conn.permits.is_some() {
            conn.inflow.read_bytes = conn.inflow.read_bytes.min(RULED_READ_BYTES);
        }
        conn.login.has_entered = access.account(grant.account).enter();
        if !conn.login.has_entered {
            self.close(slot, CloseReason::MaximumAccountConnections);
            return false;
        }
        true
    }

    /// The time of a user may be over.
    pub(crate) fn check_expiry(&mut self, slot: ConnSlot) {
        let conn = &self.local.conns[slot];
        match conn.login.basis.token_user().and_then(|user| user.expires) {
            Some(expires) if expires <= SystemTime::now() => self.close(slot, CloseReason::Lapsed(Lapse::User)),
            // Of an earlier login, or far from over.
            Some(_) => self.local.watch_expiry(slot),
            None => {}
        }
    }
}

impl Local {
    /// Remembers what a client has said of itself.
    fn identify(&mut self, slot: ConnSlot, connect: Connect) {
        let user = connect.claim().map(|claim| claim.shown().to_owned());
        let conn = &mut self.conns[slot];
        let account = self.config.access.account(conn.account).name.clone();
        conn.login.identity = Some(Box::new(ClientIdentity {
            user: user.or_else(|| conn.login.identity.take().and_then(|identity| identity.user)),
            name: connect.name,
            lang: connect.lang,
            version: connect.version,
            account,
        }));
    }

    /// Ends the connection when the time of its user is over.
    fn watch_expiry(&mut self, slot: ConnSlot) {
        let conn = &self.conns[slot];
        let Some(expires) = conn.login.basis.token_user().and_then(|user| user.expires) else { return };
        let left = expires.duration_since(SystemTime::now()).unwrap_or_default();
        let left = u64::try_from(left.as_nanos()).unwrap_or(u64::MAX).min(EXPIRY_LOOK);
        self.due.timers.set(self.now + left, (slot, conn.cid, Timer::Expiry));
    }
}
