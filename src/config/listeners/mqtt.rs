//! The `mqtt` block.

use std::time::Duration;

use crate::config::access::accounts::Access;
use crate::config::keys::{Key, read, rows};
use crate::config::listeners::tls::{self, TlsPeers};
use crate::config::listeners::websocket::{AUTHORIZATION, ListenerAuthorization};
use crate::config::values::non_empty;
use crate::config::{Options, PortSpec};
use crate::wire::mqtt::link::QUEUE_IDS;
use crate::wire::tls::TlsOptions;

const MAX_ACK_PENDING: u16 = 1024;
const MAX_QUEUED: u32 = 100_000;
const REPLICAS_MAX: u8 = 5;

/// A listener for MQTT.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MqttOptions {
    /// Address to listen on; all addresses if absent.
    pub(crate) host: Option<String>,
    /// Port to listen on; the listener is off if absent.
    pub(crate) port: Option<PortSpec>,
    pub(crate) tls: Option<TlsOptions>,
    /// The user that connections without credentials become.
    pub(crate) no_auth_user: Option<String>,
    /// Credentials required of clients of this listener, instead of the general ones.
    pub(crate) authorization: ListenerAuthorization,
    pub(crate) js_domain: Option<String>,
    pub(crate) settings: MqttSettings,
}

/// What shards need to know of it. A reload changes it for the connections and streams that come afterwards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MqttSettings {
    max_ack_pending: Option<u16>,
    max_queued: Option<u32>,
    /// Of a new store. JetStream names them where a server has none itself.
    pub(crate) replicas: Option<u8>,
    /// Of persistent sessions of MQTT 3; they have none if absent.
    pub(crate) session_expiry: Option<Duration>,
    pub(crate) rejects_qos2: bool,
    pub(crate) downgrades_qos2: bool,
    pub(crate) keeper: Keeper,
    /// The accounts that have a remote. `None` with routes or gateways, behind which there may be more.
    linked_accounts: Option<Vec<String>>,
}

/// Whose JetStream may keep the sessions of a server's clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Keeper {
    #[default]
    Nobody,
    /// Its own, alone or with others.
    Itself,
    /// That of a hub whose domain it names.
    Hub,
    /// That of servers behind its routes or gateways, if they have any.
    Cluster,
}

impl MqttSettings {
    /// Those of a server, with what follows from its other options.
    pub(crate) fn of(options: &Options) -> Self {
        let given = options.mqtt.as_ref().map(|mqtt| mqtt.settings.clone()).unwrap_or_default();
        let routes = options
            .routing()
            .filter(|_| options.jetstream.is_some())
            .map(|cluster| cluster.routes.len().clamp(1, 3) as u8);
        let may_reach_hub = options.is_clustered() || options.extending_remotes().next().is_some();
        let keeper = match options.jetstream {
            Some(_) => Keeper::Itself,
            None if options.borrowed_domain().is_some() && may_reach_hub => Keeper::Hub,
            None if options.is_clustered() => Keeper::Cluster,
            None => Keeper::Nobody,
        };
        let remotes = options.leafnodes.remotes.iter().filter(|remote| !remote.is_disabled);
        let linked_accounts = (!options.is_clustered()).then(|| remotes.map(|it| it.account.clone()).collect());
        Self { replicas: given.replicas.or(routes), keeper, linked_accounts, ..given }
    }

    /// Most messages that one side has sent and the other has not finished with.
    pub(crate) fn max_ack_pending(&self) -> u16 {
        self.max_ack_pending.unwrap_or(MAX_ACK_PENDING).min(QUEUE_IDS / 2)
    }

    /// Most messages in the queue of a session.
    pub(crate) fn max_queued(&self) -> u32 {
        self.max_queued.unwrap_or(MAX_QUEUED)
    }

    /// Whether the server has routes or gateways.
    pub(crate) fn is_clustered(&self) -> bool {
        self.linked_accounts.is_none()
    }

    /// Whether an account has no way to any JetStream. Without a remote, it is not the hub's account of its name.
    pub(crate) fn rules_out_store(&self, account: &str, has_jetstream: bool) -> bool {
        match self.keeper {
            Keeper::Nobody => true,
            Keeper::Itself if has_jetstream => false,
            _ => self.linked_accounts.as_ref().is_some_and(|names| names.iter().all(|it| it != account)),
        }
    }
}

impl Options {
    /// The `mqtt` block, unless it has no port.
    pub(crate) fn mqtt_listener(&self) -> Option<&MqttOptions> {
        self.mqtt.as_ref().filter(|mqtt| mqtt.port.is_some_and(|port| port != PortSpec::Fixed(0)))
    }

    pub(crate) fn mqtt_tls(&self) -> Option<&TlsOptions> {
        self.mqtt_listener()?.tls.as_ref()
    }
}

impl MqttOptions {
    /// Address to listen on.
    pub(crate) fn host(&self) -> &str {
        self.host.as_deref().unwrap_or("0.0.0.0")
    }

    /// What no reload can change.
    pub(crate) fn fixed_part(&self) -> (Self, Option<bool>) {
        let maps_certificates = self.tls.as_ref().map(|tls| tls.verify_and_map);
        (Self { tls: None, settings: MqttSettings::default(), ..self.clone() }, maps_certificates)
    }

    /// The rules that these options break, themselves or together with `access`.
    pub(crate) fn check(&self, access: &Access) -> Vec<String> {
        let mut errors = self.authorization.check("mqtt", access);
        errors.extend(self.tls.as_ref().and_then(TlsOptions::missing_certificate).map(str::to_owned));
        errors.extend(self.no_auth_user.as_deref().and_then(|name| access.check_no_auth_user(name).err()));
        errors
    }

    /// Warnings about what a server with these `options` cannot do.
    pub(crate) fn advice(&self, options: &Options) -> Vec<String> {
        let domain = options.jetstream.as_ref().and_then(|jetstream| jetstream.domain.as_ref());
        let all = [
            (
                options.access.no_system_account,
                "MQTT: without a system account, there are no persistent sessions and no retained messages",
            ),
            (
                options.jetstream.is_none(),
                "MQTT: without JetStream, there are persistent sessions and retained messages only if another Leat of the cluster keeps them",
            ),
            (
                self.js_domain.as_ref().is_some_and(|named| Some(named) != domain),
                "MQTT: js_domain has no effect: sessions are kept by the JetStream of this server",
            ),
            (
                options.tls.is_some() && self.tls.is_none(),
                "MQTT: the listener has no TLS: the top-level tls does not apply to it",
            ),
        ];
        all.into_iter().filter(|(applies, _)| *applies).map(|(_, line)| line.to_owned()).collect()
    }
}

pub(crate) const KEYS: &[Key<MqttOptions>] = &[
    Key::<MqttOptions>::other(
        &["listen"],
        "port or \"host:port\"",
        "\"0.0.0.0:1883\"",
        "Address to listen on",
        |mqtt, item, _| {
            let (host, port) = read::address(item.node)?;
            (mqtt.host, mqtt.port) = (host.or(mqtt.host.take()), Some(port));
            Ok(())
        },
    ),
    Key::<MqttOptions>::any_text(&["host", "net"], "\"0.0.0.0\"", "Host to listen on for MQTT", |mqtt, text| {
        mqtt.host = Some(text.to_owned())
    })
    .flag_named(&["--mqtt_host"], "host")
    .example(),
    Key::<MqttOptions>::port(&["port"], "1883", "Port to listen on for MQTT, -1 for a random one", |mqtt, port| {
        mqtt.port = Some(port)
    })
    .flag_named(&["--mqtt_port"], "port")
    .example(),
    Key::<MqttOptions>::block(
        &["tls"],
        "TLS of this listener, as the top level tls",
        |mqtt, item, map, reader| mqtt.tls = Some(tls::options(item, map, TlsPeers::Servers, reader)),
        Vec::new,
    )
    .live(),
    Key::<MqttOptions>::block(
        &["authorization", "authentication"],
        "Credentials required by this listener",
        |mqtt, _, map, reader| reader.keys(map, AUTHORIZATION, &mut mqtt.authorization),
        || rows(AUTHORIZATION),
    ),
    Key::any_text(&["no_auth_user"], "guest", "User of connections without credentials", |mqtt, text| {
        mqtt.no_auth_user = non_empty(text)
    }),
    Key::<MqttOptions>::duration(
        &["ack_wait", "ackwait"],
        "\"30s\"",
        "Messages are sent again on the next connection only",
        |_, _| (),
    )
    .without_effect(),
    Key::<MqttOptions>::duration(
        &["js_api_timeout", "api_timeout"],
        "\"5s\"",
        "Clients wait 20 seconds for their stream",
        |_, _| (),
    )
    .without_effect(),
    Key::<MqttOptions>::integer(
        &["max_ack_pending", "max_pending", "max_inflight"],
        "1024",
        "Messages that may wait for the acknowledgements of one client",
        |mqtt, number| {
            let number =
                u16::try_from(number).map_err(|_| format!("invalid value {number}, should in [0..65535] range"))?;
            mqtt.settings.max_ack_pending = Some(number).filter(|number| *number > 0);
            Ok(())
        },
    )
    .live(),
    Key::<MqttOptions>::integer(
        &["max_queued"],
        "100000",
        "Messages that may wait for one persistent session",
        |mqtt, number| {
            let number = u32::try_from(number).ok().filter(|number| *number > 0);
            mqtt.settings.max_queued = Some(number.ok_or_else(|| format!("must be between 1 and {}", u32::MAX))?);
            Ok(())
        },
    )
    .live(),
    Key::any_text(&["js_domain"], "hub", "JetStream domain; only that of this server", |mqtt, text| {
        mqtt.js_domain = non_empty(text)
    }),
    Key::<MqttOptions>::any_integer(&["stream_replicas"], "1", "Replicas of a new stream $MQTT", |mqtt, number| {
        mqtt.settings.replicas = (number > 0).then(|| number.min(REPLICAS_MAX.into()) as u8);
    })
    .live(),
    Key::other(&["consumer_replicas"], "integer", "1", "Ignored, as by nats-server", |_, item, reader| {
        reader.warn(item.at, "consumer_replicas is ignored");
        Ok(())
    }),
    Key::<MqttOptions>::boolean(&["consumer_memory_storage"], "false", "Sessions have no consumers", |_, _| ())
        .without_effect(),
    Key::<MqttOptions>::duration(
        &["consumer_inactive_threshold", "consumer_auto_cleanup"],
        "\"1h\"",
        "End the sessions of MQTT 3 that are unused for so long",
        |mqtt, time| mqtt.settings.session_expiry = Some(time).filter(|time| !time.is_zero()),
    )
    .live(),
    Key::<MqttOptions>::boolean(&["reject_qos2_publish"], "false", "Refuse QoS 2 messages", |mqtt, on| {
        mqtt.settings.rejects_qos2 = on
    })
    .live(),
    Key::<MqttOptions>::boolean(
        &["downgrade_qos2_subscribe"],
        "false",
        "Serve QoS 2 subscriptions with QoS 1",
        |mqtt, on| mqtt.settings.downgrades_qos2 = on,
    )
    .live(),
];
