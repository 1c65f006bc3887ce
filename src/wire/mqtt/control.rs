//! The packets beside PUBLISH and its answers, alike for all versions.

use std::sync::Arc;

use bytes::Bytes;
use mqtt_proto::{Error, Protocol, QoS, v3, v5};

use super::link::Filter;
use super::properties::Properties;
use super::{Cursor, Reason, Version, kind, put_length};

/// What is wrong with a packet: for the client, and for the log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Fault(pub(crate) Reason, pub(crate) String);

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Connect {
    pub(crate) client_id: Arc<str>,
    pub(crate) clean_start: bool,
    pub(crate) keep_alive_s: u16,
    /// How long the session outlasts the connection; `None` in a version that cannot say.
    pub(crate) expiry_s: Option<u32>,
    pub(crate) receive_max: Option<u16>,
    pub(crate) packet_bytes_max: Option<u32>,
    pub(crate) will: Option<Will>,
    pub(crate) user: Option<Arc<str>>,
    pub(crate) password: Option<Bytes>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Will(v5::LastWill);

impl Will {
    pub(crate) fn topic(&self) -> &[u8] {
        self.0.topic_name.as_bytes()
    }

    pub(crate) fn payload(&self) -> &[u8] {
        &self.0.payload
    }

    pub(crate) fn qos(&self) -> u8 {
        self.0.qos as u8
    }

    pub(crate) fn retain(&self) -> bool {
        self.0.retain
    }

    pub(crate) fn delay_s(&self) -> u32 {
        self.0.properties.delay_interval.unwrap_or(0)
    }

    pub(crate) fn properties(&self) -> Properties<'_> {
        let said = &self.0.properties;
        Properties {
            is_utf8: said.payload_is_utf8,
            expiry_s: said.message_expiry_interval,
            content_type: said.content_type.as_deref().map(str::as_bytes),
            response_topic: said.response_topic.as_deref().map(str::as_bytes),
            correlation: said.correlation_data.as_deref(),
            alias: None,
            user: said.user_properties.iter().map(|it| (it.name.as_bytes(), it.value.as_bytes())).collect(),
        }
    }
}

/// The version that a CONNECT asks for, from what follows its fixed header. A refusal is to be written in it.
pub(crate) fn version_of(body: &[u8]) -> Version {
    let mut cursor = Cursor(body);
    if cursor.binary().and_then(|_| cursor.array()) == Ok([5]) { Version::V5 } else { Version::V3 }
}

/// What a client may send.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Packet {
    Connect(Box<Connect>),
    Subscribe { packet_id: u16, filters: Vec<(Filter, RetainHandling)> },
    Unsubscribe { packet_id: u16, filters: Vec<String> },
    Ping,
    Disconnect { sends_will: bool, expiry_s: Option<u32> },
}

pub(crate) use v5::RetainHandling;

/// Takes a whole packet apart.
pub(crate) fn parse(version: Version, packet: &[u8]) -> Result<Packet, Fault> {
    let fault = |reason, text: &str| Fault(reason, text.to_owned());
    if packet[0] >> 4 == kind::CONNECT && has_stray_flags(version, packet) == Ok(true) {
        return Err(fault(Reason::MalformedPacket, "a flag of CONNECT lacks the one that it depends on"));
    }
    // The library does not notice bytes that a packet has too many.
    let (bytes, parsed) = match version {
        Version::V3 => {
            let parsed = v3::Packet::decode(packet).map_err(of_common)?;
            (parsed.as_ref().map(v3::Packet::encode_len), parsed.map(of_v3))
        }
        Version::V5 => {
            let parsed = v5::Packet::decode(packet).map_err(|error| match error {
                v5::ErrorV5::Common(error) => of_common(error),
                v5::ErrorV5::InvalidPropertyId(_)
                | v5::ErrorV5::InvalidPropertyLength(_)
                | v5::ErrorV5::InvalidProperty(..)
                | v5::ErrorV5::InvalidWillProperty(_)
                | v5::ErrorV5::InvalidSubscriptionOption(_) => Fault(Reason::MalformedPacket, error.to_string()),
                _ => Fault(Reason::ProtocolError, error.to_string()),
            })?;
            (
                parsed.as_ref().map(|parsed| parsed.encode_len().map_err(|_| Error::InvalidRemainingLength)),
                parsed.map(of_v5),
            )
        }
    };
    // A DISCONNECT of MQTT 5 may spell out what goes without saying.
    let is_whole = bytes == Some(Ok(packet.len())) || version == Version::V5 && packet[0] == 0xE0 && packet.len() <= 4;
    match parsed {
        Some(parsed) if is_whole => parsed.map_err(|(reason, text)| fault(reason, text)),
        _ => Err(fault(Reason::MalformedPacket, "its length does not fit its content")),
    }
}

/// Whether a CONNECT retains a will that it does not have, or has a password and no user where MQTT 3 needs one.
fn has_stray_flags(version: Version, packet: &[u8]) -> Result<bool, Reason> {
    let mut cursor = Cursor(&packet[1..]);
    let [_, flags] = cursor.length().and_then(|_| cursor.binary()).and_then(|_| cursor.array())?;
    Ok(flags & 0x24 == 0x20 || version == Version::V3 && flags & 0xC0 == 0x40)
}

type Converted = Result<Packet, (Reason, &'static str)>;
const UNEXPECTED: (Reason, &str) = (Reason::ProtocolError, "clients do not send this type of packet");
/// The library lets that through.
const HAS_NUL: (Reason, &str) = (Reason::MalformedPacket, "a string contains NUL");

fn of_common(error: Error) -> Fault {
    let reason = match &error {
        Error::InvalidProtocol(name, _) if matches!(&**name, "MQTT" | "MQIsdp") => Reason::UnsupportedProtocolVersion,
        Error::InvalidTopicName(_) => Reason::TopicNameInvalid,
        Error::EmptySubscription => Reason::ProtocolError,
        _ => Reason::MalformedPacket,
    };
    Fault(reason, error.to_string())
}

fn of_v3(packet: v3::Packet) -> Converted {
    Ok(match packet {
        v3::Packet::Connect(said) => {
            if said.client_id.is_empty() && (!said.clean_session || said.protocol == Protocol::V310) {
                return Err((Reason::ClientIdentifierNotValid, "only a clean session of 3.1.1 may have no client id"));
            }
            let will = |will: v3::LastWill| {
                Will(v5::LastWill { retain: will.retain, ..v5::LastWill::new(will.qos, will.topic_name, will.message) })
            };
            checked(Connect {
                client_id: said.client_id,
                clean_start: said.clean_session,
                keep_alive_s: said.keep_alive,
                will: said.last_will.map(will),
                user: said.username,
                password: said.password,
                ..Connect::default()
            })?
        }
        v3::Packet::Subscribe(said) => {
            let filter = |(text, qos): (_, QoS)| {
                (
                    Filter { text: format!("{text}"), qos: qos as u32, ..Filter::default() },
                    RetainHandling::SendAtSubscribe,
                )
            };
            Packet::Subscribe { packet_id: said.pid.value(), filters: said.topics.into_iter().map(filter).collect() }
        }
        v3::Packet::Unsubscribe(said) => Packet::Unsubscribe {
            packet_id: said.pid.value(),
            filters: said.topics.iter().map(ToString::to_string).collect(),
        },
        v3::Packet::Pingreq => Packet::Ping,
        v3::Packet::Disconnect => Packet::Disconnect { sends_will: false, expiry_s: None },
        _ => return Err(UNEXPECTED),
    })
}

fn of_v5(packet: v5::Packet) -> Converted {
    let user_properties = match &packet {
        v5::Packet::Connect(said) => &said.properties.user_properties[..],
        v5::Packet::Subscribe(said) => &said.properties.user_properties,
        v5::Packet::Unsubscribe(said) => &said.properties.user_properties,
        v5::Packet::Disconnect(said) => &said.properties.user_properties,
        _ => &[],
    };
    if user_properties.iter().any(|it| it.name.contains('\0') || it.value.contains('\0')) {
        return Err(HAS_NUL);
    }
    Ok(match packet {
        v5::Packet::Connect(said) => {
            let properties = said.properties;
            if properties.auth_method.is_some() {
                return Err((Reason::BadAuthenticationMethod, "no authentication method is supported"));
            }
            if properties.receive_max == Some(0)
                || properties.max_packet_size == Some(0)
                || properties.auth_data.is_some()
            {
                return Err((Reason::ProtocolError, "a maximum is zero, or authentication data has no method"));
            }
            checked(Connect {
                client_id: said.client_id,
                clean_start: said.clean_start,
                keep_alive_s: said.keep_alive,
                expiry_s: Some(properties.session_expiry_interval.unwrap_or(0)),
                receive_max: properties.receive_max,
                packet_bytes_max: properties.max_packet_size,
                will: said.last_will.map(Will),
                user: said.username,
                password: said.password,
            })?
        }
        v5::Packet::Subscribe(said) => {
            let id = said.properties.subscription_id.map(v5::VarByteInt::value);
            if id == Some(0) || said.topics.iter().any(|(text, options)| text.is_shared() && options.no_local) {
                return Err((
                    Reason::ProtocolError,
                    "a subscription has the identifier zero, or is shared and not local",
                ));
            }
            let filter = |(text, options): (_, v5::SubscriptionOptions)| {
                let v5::SubscriptionOptions { max_qos, no_local, retain_as_published, retain_handling } = options;
                let (text, qos, id) = (format!("{text}"), max_qos as u32, id.unwrap_or(0));
                (Filter { text, qos, no_local, retain_as_published, id }, retain_handling)
            };
            Packet::Subscribe { packet_id: said.pid.value(), filters: said.topics.into_iter().map(filter).collect() }
        }
        v5::Packet::Unsubscribe(said) => Packet::Unsubscribe {
            packet_id: said.pid.value(),
            filters: said.topics.iter().map(ToString::to_string).collect(),
        },
        v5::Packet::Pingreq => Packet::Ping,
        v5::Packet::Disconnect(said) => Packet::Disconnect {
            sends_will: said.reason_code != v5::DisconnectReasonCode::NormalDisconnect,
            expiry_s: said.properties.session_expiry_interval,
        },
        _ => return Err(UNEXPECTED),
    })
}

fn checked(connect: Connect) -> Converted {
    let will = connect.will.as_ref().map(Will::properties).unwrap_or_default();
    let of_will = will.user.iter().flat_map(|(name, value)| [*name, *value]).chain(will.content_type);
    let mut texts = connect.user.iter().chain([&connect.client_id]).map(|text| text.as_bytes()).chain(of_will);
    if texts.any(|text| text.contains(&0)) {
        return Err(HAS_NUL);
    }
    drop(texts);
    Ok(Packet::Connect(Box::new(connect)))
}

/// What an accepted client is told.
#[derive(Debug, Default)]
pub(crate) struct Connack {
    pub(crate) is_present: bool,
    pub(crate) assigned_id: Option<Arc<str>>,
    /// If that is not what it has asked for.
    pub(crate) expiry_s: Option<u32>,
    pub(crate) receive_max: u16,
    pub(crate) packet_bytes_max: u32,
    pub(crate) alias_max: u16,
    pub(crate) takes_qos2: bool,
    pub(crate) retains: bool,
}

impl Connack {
    pub(crate) fn encode(self, version: Version) -> Vec<u8> {
        if version == Version::V3 {
            return vec![0x20, 2, self.is_present.into(), 0];
        }
        let properties = v5::ConnackProperties {
            assigned_client_id: self.assigned_id,
            session_expiry_interval: self.expiry_s,
            receive_max: Some(self.receive_max),
            max_packet_size: Some(self.packet_bytes_max),
            topic_alias_max: Some(self.alias_max),
            max_qos: (!self.takes_qos2).then_some(QoS::Level1),
            retain_available: (!self.retains).then_some(false),
            ..Default::default()
        };
        let connack = v5::Connack { properties, ..v5::Connack::new(self.is_present, v5::ConnectReasonCode::Success) };
        v5::Packet::Connack(connack).encode().expect("it is short").as_ref().to_vec()
    }
}

/// The last words to a client, before or after its CONNACK; empty where its version has none.
pub(crate) fn farewell(version: Version, reason: Reason, is_connected: bool) -> Vec<u8> {
    match (version, reason) {
        (Version::V5, _) if is_connected => vec![0xE0, 1, reason as u8],
        (Version::V5, _) => {
            let is_of_connack = v5::ConnectReasonCode::from_u8(reason as u8).is_some();
            vec![0x20, 3, 0, if is_of_connack { reason } else { Reason::ServerUnavailable } as u8, 0]
        }
        (Version::V3, _) if is_connected => Vec::new(),
        (Version::V3, Reason::UnsupportedProtocolVersion) => vec![0x20, 2, 0, 1],
        (Version::V3, Reason::ClientIdentifierNotValid) => vec![0x20, 2, 0, 2],
        (Version::V3, Reason::ServerUnavailable | Reason::ServerShuttingDown | Reason::QuotaExceeded) => {
            vec![0x20, 2, 0, 3]
        }
        (Version::V3, Reason::NotAuthorized) => vec![0x20, 2, 0, 5],
        (Version::V3, _) => Vec::new(),
    }
}

/// A SUBACK, with the QoS that each filter has got.
pub(crate) fn suback(version: Version, packet_id: u16, outcomes: &[Result<u8, Reason>]) -> Vec<u8> {
    let refusal = |reason| if version == Version::V3 { Reason::UnspecifiedError } else { reason } as u8;
    with_codes(
        0x90,
        version,
        packet_id,
        &Vec::from_iter(outcomes.iter().map(|outcome| outcome.unwrap_or_else(refusal))),
    )
}

/// An UNSUBACK, which tells for each filter whether it was subscribed to.
pub(crate) fn unsuback(version: Version, packet_id: u16, existed: &[bool]) -> Vec<u8> {
    let codes = existed.iter().filter(|_| version == Version::V5).map(|existed| if *existed { 0 } else { 0x11 });
    with_codes(0xB0, version, packet_id, &Vec::from_iter(codes))
}

fn with_codes(first: u8, version: Version, packet_id: u16, codes: &[u8]) -> Vec<u8> {
    let no_properties: &[u8] = if version == Version::V5 { &[0] } else { &[] };
    let mut packet = vec![first];
    put_length(&mut packet, 2 + no_properties.len() + codes.len());
    packet.extend([&packet_id.to_be_bytes(), no_properties, codes].concat());
    packet
}
