//! The side that dials: one task for each remote, which keeps it connected for as long as it is configured.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

use super::dialler::{Attempt, Dialler, Greeted};
use super::peer::{Flows, Joined, Peer};
use super::seats::{Occupant, Seat};
use super::{Connect, LOOP, Leafnodes, SAME_CLUSTER, TOO_OLD, own_cluster};
use crate::auth::UserLimits;
use crate::config::access::permissions::SubjectRules;
use crate::config::compression::Mode;
use crate::config::leafnodes::remote::Remote;
use crate::shard::neighbours::handover::Event;
use crate::topology::credentials::Signer;
use crate::topology::dial::Attempts;
use crate::topology::documents::{self, Info, Rules};
use crate::topology::extension::Terms;
use crate::topology::greeting::{Failure, Greeting};
use crate::wire::errors::CloseReason;
use crate::wire::tls::TlsFacts;

/// Pause after an error that only an operator can mend.
const LONG_DELAY: Duration = Duration::from_secs(30);
/// Pause after a hub has found this server too old.
const VERSION_DELAY: Duration = Duration::from_secs(5);

/// The task of one remote. It ends when `stop` is dropped.
struct Running {
    remote: Remote,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

/// Keeps one remote connected.
struct Keeper {
    leafnodes: Leafnodes,
    remote: Remote,
    dialler: Dialler,
    attempts: Attempts,
    /// The cluster that the hub has been told.
    cluster: String,
    /// The hub has been asked for its terms, which only a handshake can do.
    has_asked: bool,
    /// As the hub has last told them.
    terms: Terms,
    /// Added to the next pause.
    delay: Duration,
}

/// Follows the remotes of each configuration.
pub(super) async fn keep_all(leafnodes: Leafnodes) {
    let mut running: Vec<Running> = Vec::new();
    let mut reloads = leafnodes.node.reloads();
    reloads.mark_changed();
    while reloads.changed().await.is_ok() {
        let settings = leafnodes.node.settings();
        let wanted = &settings.options.leafnodes.remotes;
        // One that has changed ends before it begins anew.
        for Running { stop, task, .. } in
            running.extract_if(.., |old| !wanted.iter().any(|new| new.connects_as(&old.remote)))
        {
            drop(stop);
            // However it has ended.
            let _ = task.await;
        }
        for remote in wanted.iter().filter(|remote| !remote.is_disabled) {
            if !running.iter().any(|old| old.remote.connects_as(remote)) {
                let (stop, stopped) = oneshot::channel();
                let task = spawn_local(Keeper::new(leafnodes.clone(), remote.clone()).run(stopped));
                running.push(Running { remote: remote.clone(), stop, task });
            }
        }
    }
}

impl Keeper {
    fn new(leafnodes: Leafnodes, remote: Remote) -> Self {
        let (dialler, attempts) = (Dialler::new(&remote), Attempts::default());
        Self {
            leafnodes,
            remote,
            dialler,
            attempts,
            cluster: String::new(),
            has_asked: false,
            terms: Terms::default(),
            delay: Duration::ZERO,
        }
    }

    async fn run(mut self, stopped: oneshot::Receiver<()>) {
        let mut connected = None;
        tokio::select! {
            _ = stopped => {}
            () = self.keep(&mut connected) => {}
        }
        self.close(connected, CloseReason::ClientClosed).await;
    }

    async fn close(&self, connected: Option<Joined>, reason: CloseReason) {
        self.leafnodes.extension.set_path(&self.remote, None);
        self.leafnodes.extension.set_connected_hub(&self.remote, None);
        if let Some(joined) = connected {
            joined.close(reason).await;
        }
    }

    /// Never returns. The connection is in `connected`, for whoever drops this future.
    async fn keep(&mut self, connected: &mut Option<Joined>) {
        loop {
            if let Some((joined, seat)) = self.attempt().await {
                self.attempts.succeed();
                let reason = self.attend(connected.insert(joined), seat).await;
                self.close(connected.take(), reason).await;
            }
            // Up to twice as long, so that the leafnodes of a hub that was lost do not all come back at once.
            let pause = self.leafnodes.node.settings().options.leafnodes.reconnect.mul_f64(1.0 + fastrand::f64());
            sleep(pause + std::mem::take(&mut self.delay)).await;
        }
    }

    /// Tries the next server. A failure is logged.
    async fn attempt(&mut self) -> Option<(Joined, Seat)> {
        let (node, settings) = (self.leafnodes.node.clone(), self.leafnodes.node.settings());
        let mut remotes = settings.options.leafnodes.remotes.iter().zip(&settings.certificates.remotes);
        let (remote, tls) = remotes.find(|(remote, _)| remote.connects_as(&self.remote))?;
        let attempt =
            Attempt { node: &node, settings: &settings, remote, tls: tls.as_ref(), url: self.dialler.next_url() };
        let mut greeting = match attempt.connect().await {
            Ok(greeting) => greeting,
            Err(error) => {
                let (address, number) = (attempt.url.server.address(), self.attempts.count());
                let line = format!(
                    "Error trying to connect as leafnode to remote server {address:?} (attempt {number}): {error}"
                );
                self.attempts.report(&settings.options, &line);
                return None;
            }
        };
        tracing::info!("{greeting} - Leafnode connection created for account: {}", remote.account);
        match self.shake_hands(&attempt, &mut greeting).await {
            Ok((peer, seat)) => Some((peer.join(&node, greeting), seat)),
            Err(failure) => {
                self.is_delayed_by(&greeting.to_string(), failure.text());
                greeting.fail(failure).await;
                None
            }
        }
    }

    async fn shake_hands(&mut self, attempt: &Attempt<'_>, greeting: &mut Greeting) -> Result<(Peer, Seat), Failure> {
        let Attempt { node, settings, remote, .. } = *attempt;
        let missing = || {
            Failure::logged(
                "Missing Account",
                format!("Unable to lookup account {} for solicited leafnode connection", remote.account),
            )
        };
        let account = settings.access.account_named(remote.account.as_bytes()).ok_or_else(missing)?;
        let seat = self.leafnodes.seats.take(&settings.access, account, Occupant::Connection(greeting.id)).await?;
        let Greeted { mut info, rtt, deflates } = self.dialler.open(attempt, greeting).await?;
        let offered = if deflates { Mode::Off.name() } else { &info.compression };
        let agreement = remote.compression.agree(offered, rtt).map_err(Failure::violation)?;
        if agreement.compresses() {
            let compression = agreement.announced().to_owned();
            greeting.say(&Info { client_id: greeting.id, compression, ..Info::default() }.line()).await?;
            greeting.connection.compress(&agreement);
            info = greeting.read_info().await?;
        }
        self.cluster = own_cluster(node);
        self.has_asked = settings.options.may_extend();
        let connect = connect(attempt, &info.nonce).map_err(|text| Failure::logged("Authentication Failure", text))?;
        let connect = Connect { cluster: self.cluster.clone(), compress_mode: agreement.name().to_owned(), ..connect };
        greeting.say(&documents::line("CONNECT", &connect)).await?;
        let (headers, protocol) = (info.headers, info.proto);
        if info.info_on_connect {
            info = greeting.read_info().await?;
            // News of the hub's cluster may come before the answer.
            while !info.connect_info {
                info = greeting.read_info().await?;
            }
        }
        self.dialler.learn(remote, &info);
        self.terms = info.extension.take().unwrap_or_default();
        let is_one = self.terms.jetstream.is_some() && info.domain == connect.domain;
        let may_extend = is_one && settings.options.extending_remotes().next().is_some();
        if may_extend && !info.acc_is_sys && info.remote_account != remote.account {
            tracing::warn!(
                "{greeting} - Account {:?} is {:?} at the hub: to use one JetStream it needs the same name on both sides",
                remote.account,
                info.remote_account
            );
        }
        let peer = Peer {
            may_extend,
            takes_request_ids: info.takes_request_ids,
            crossing: self.leafnodes.extension.follow_hub(remote, &self.terms),
            permitted: permitted(&info).unwrap_or_default(),
            denied: Flows { imports: remote.deny_imports.clone(), exports: remote.deny_exports.clone() },
            server_id: info.server_id,
            server_name: info.server_name,
            version: String::new(),
            cluster: info.cluster,
            domain: info.domain,
            hub_domain: self.terms.domain().to_owned(),
            headers,
            protocol,
            compression: agreement.name(),
            has_dialled: true,
            is_spoke: !remote.is_hub,
            is_isolated: remote.isolates,
            account,
            user: Default::default(),
            limits: UserLimits::default(),
        };
        Ok((peer, seat))
    }

    /// Listens to the hub until the connection has ended, or has to.
    async fn attend(&mut self, joined: &mut Joined, seat: Seat) -> CloseReason {
        let node = self.leafnodes.node.clone();
        let (mut reloads, mut changes) = (node.reloads(), node.changes());
        // The account may have changed during the handshake.
        reloads.mark_changed();
        // By the name of the cluster the hub keeps messages from coming back to it.
        while own_cluster(&node) == self.cluster && (self.has_asked || !node.settings().options.may_extend()) {
            if !self.pins_allow(joined) {
                return CloseReason::TlsHandshakeFailure;
            }
            let crossing = self.leafnodes.extension.follow_hub(&self.remote, &self.terms);
            if std::mem::replace(&mut joined.peer.crossing, crossing) != crossing {
                // As after a reload, which may have removed the account meanwhile.
                reloads.mark_changed();
            }
            self.leafnodes.extension.set_path(&self.remote, joined.peer.path_to_hub());
            self.leafnodes.extension.set_connected_hub(&self.remote, Some(&self.terms));
            let event = tokio::select! {
                event = joined.events.recv() => event,
                Ok(()) = changes.changed() => continue,
                Ok(()) = reloads.changed() => {
                    if let Err(reason) = seat.review(&node.settings().access) {
                        return reason;
                    }
                    joined.renew();
                    continue;
                }
            };
            match event {
                Some(Event::Info(document)) => {
                    let Ok(info) = serde_json::from_slice(&document) else { return CloseReason::ParseError };
                    self.dialler.learn(&self.remote, &info);
                    if let Some(permitted) = permitted(&info) {
                        joined.peer.permitted = permitted;
                        joined.renew();
                    }
                    self.terms = info.extension.unwrap_or_default();
                    self.terms.domain().clone_into(&mut joined.peer.hub_domain);
                }
                Some(Event::Error(text)) if self.is_delayed_by(&joined.label, &text) => return CloseReason::ParseError,
                Some(Event::Closed(CloseReason::LoopDetected)) => self.delay = LONG_DELAY,
                Some(_) => {}
                None => break,
            }
        }
        CloseReason::ClientClosed
    }

    /// Whether the keys that are pinned now allow the hub. Those of the listener do not demand TLS of a remote.
    fn pins_allow(&self, joined: &Joined) -> bool {
        let settings = self.leafnodes.node.settings();
        let options = &settings.options.leafnodes;
        let remote = options.remotes.iter().find(|remote| remote.connects_as(&self.remote));
        remote
            .zip(joined.tls.as_deref())
            .is_none_or(|(remote, tls)| TlsFacts::satisfy_pins(Some(tls), &options.tls_of(remote).pinned_certs))
    }

    /// Puts off the next attempt if that would only meet the same error.
    fn is_delayed_by(&mut self, label: &str, error: &str) -> bool {
        let known = [
            (LOOP, &*format!("{LOOP} for leafnode account={:?}", self.remote.account), LONG_DELAY),
            (SAME_CLUSTER, "Leafnode connection dropped with same cluster name error", LONG_DELAY),
            (TOO_OLD, "Leafnode connection dropped due to minimum version requirement", VERSION_DELAY),
        ];
        let Some((_, what, delay)) = known.into_iter().find(|(words, ..)| error.contains(words)) else { return false };
        tracing::error!("{label} - {what}. Delaying attempt to reconnect for {delay:?}");
        self.delay = delay;
        true
    }
}

/// CONNECT, as far as the configuration decides it. A file of credentials is read anew each time.
fn connect(attempt: &Attempt<'_>, nonce: &str) -> Result<Connect, String> {
    let (remote, own) = (attempt.remote, Info::of(attempt.settings));
    let mut connect = Connect {
        version: own.version,
        protocol: own.proto,
        server_id: own.server_id,
        name: own.server_name,
        domain: own.domain,
        headers: own.headers,
        is_hub: remote.is_hub,
        deny_pub: remote.deny_imports.clone(),
        isolate: remote.requests_isolation,
        remote_account: remote.account.clone(),
        may_extend: attempt.settings.options.may_extend(),
        takes_request_ids: true,
        ..Connect::default()
    };
    if let Some(login) = [&attempt.url].into_iter().chain(&remote.urls).find_map(|url| url.server.credentials.as_ref())
    {
        connect.user = Some(login.user.clone());
        match login.password.expose() {
            "" => connect.auth_token = Some(login.user.clone()),
            password => connect.pass = Some(password.to_owned()),
        }
    }
    let of_seed = || remote.seed.as_ref().map(|seed| Signer::from_seed(seed.expose()));
    if let Some(signer) = remote.credentials_file.as_deref().map(Signer::from_file).or_else(of_seed).transpose()? {
        connect.sig = Some(signer.sign(nonce)?);
        connect.nkey = signer.jwt.is_none().then(|| signer.public_key());
        connect.jwt = signer.jwt;
    }
    Ok(connect)
}

/// The permissions that a hub announces, if it does.
fn permitted(info: &Info) -> Option<Flows<SubjectRules>> {
    let [imports, exports] =
        [&info.import, &info.export].map(|rules| rules.as_ref().map(Rules::parsed).unwrap_or_default());
    (info.import.is_some() || info.export.is_some()).then_some(Flows { imports, exports })
}
