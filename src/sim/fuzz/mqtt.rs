//! The packets of MQTT.
//!
//! Promises: no packet makes a reader panic. A PUBLISH that is taken is read alike by the library, and is written as it came.
//! Its properties become headers that end where they should and have none of the server's, and come back from them. Any
//! headers give properties that the library takes.
//!
//! A line `3 FIRST BODY` or `5 FIRST BODY` is a packet of that version, with its first byte in hex; `headers [Name: value]…` is
//! a block of headers.

use mqtt_proto::{v3, v5};

use super::notation::{bytes, message, words};
use crate::storage::log::format::varint;
use crate::wire::headers::header_fields;
use crate::wire::mqtt::properties::{Marks, Properties, put_properties};
use crate::wire::mqtt::publish::{Ack, Head};
use crate::wire::mqtt::topic::put_subject;
use crate::wire::mqtt::{Version, control, extent, kind};

#[test]
fn mqtt() {
    super::fuzz("mqtt", Vec::new(), |script| script.lines().for_each(check));
}

fn check(line: &str) {
    if let Some(rest) = line.strip_prefix("headers ") {
        return drop(properties_of(&message(rest).0));
    }
    let [version, first, body] = words(line);
    let (Ok(first), body) = (u8::from_str_radix(first, 16), bytes(body)) else { return };
    let (version, mut packet) = (if version == "5" { Version::V5 } else { Version::V3 }, vec![first]);
    varint::put(&mut packet, body.len() as u64);
    assert!((0..packet.len()).all(|part| extent(&packet[..part]) == Ok(None)), "it is judged before it is whole");
    packet.extend_from_slice(&body);
    assert_eq!(extent(&packet).unwrap().unwrap().bytes, packet.len());
    match first >> 4 {
        kind::PUBLISH => _ = check_publish(version, &packet, &body),
        kind::PUBACK..=kind::PUBCOMP => _ = Ack::parse(version, first, &body),
        _ => _ = control::parse(version, &packet),
    }
}

/// `None` if it is refused.
fn check_publish(version: Version, packet: &[u8], body: &[u8]) -> Option<()> {
    let (head, payload) = Head::parse(version, packet[0], body).ok()?;
    let properties = Properties::parse(head.properties).ok()?;
    properties
        .response_topic
        .into_iter()
        .chain([head.topic])
        .try_for_each(|it| put_subject(&mut Vec::new(), it))
        .ok()?;
    let mut again = Vec::new();
    head.write(&mut again, version, payload.len()).unwrap();
    again.extend_from_slice(payload);
    let written = extent(&again).unwrap().unwrap();
    assert_eq!(
        (written.bytes, Head::parse(version, again[0], &again[written.header_bytes..])),
        (again.len(), Ok((head, payload)))
    );
    let theirs = match (version, v3::Packet::decode(&again), v5::Packet::decode(&again)) {
        (Version::V3, Ok(Some(v3::Packet::Publish(it))), _) => (it.topic_name, it.qos_pid.qos(), it.payload),
        (Version::V5, _, Ok(Some(v5::Packet::Publish(it)))) => (it.topic_name, it.qos_pid.qos(), it.payload),
        // A broker need not look into payloads.
        (Version::V5, _, Err(v5::ErrorV5::InvalidPayloadFormat)) => return None,
        other => panic!("the library refuses it: {other:?}"),
    };
    assert_eq!((theirs.0.as_bytes(), theirs.1 as u8, &theirs.2[..]), (head.topic, head.qos, payload));

    let mut headers = Vec::new();
    properties.put_headers(&mut headers, head.qos, head.retain);
    assert_eq!(memchr::memmem::find(&headers, b"\r\n\r\n"), Some(headers.len() - 4), "the headers end early");
    assert!(header_fields(&headers).all(|(name, _)| name != b"Mqtt-Queued" && !name.starts_with(b"Nats-Trace")));
    let Marks { qos, retain, expiry_s, .. } = Marks::of(&headers);
    assert_eq!((qos, retain, expiry_s), (head.qos, head.retain, properties.expiry_s));
    let expected = Properties { response_topic: None, alias: None, ..properties };
    assert_eq!(Properties::parse(&properties_of(&headers)), Ok(expected));
    Some(())
}

fn properties_of(headers: &[u8]) -> Vec<u8> {
    let (mut properties, mut packet) = (Vec::new(), Vec::new());
    put_properties(&mut properties, b"", headers, 0, &[]);
    Head { topic: b"a", properties: &properties, ..Head::default() }.write(&mut packet, Version::V5, 0).unwrap();
    let theirs = v5::Packet::decode(&packet);
    assert!(matches!(theirs, Ok(Some(v5::Packet::Publish(_)))), "the library refuses it: {theirs:?}");
    properties
}
