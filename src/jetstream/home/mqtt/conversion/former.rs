//! How nats-server stores MQTT. What makes no sense is `None`.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use serde::Deserialize;

use crate::jetstream::api::archive::ArchiveEntry;
use crate::wire::headers::header_value;
use crate::wire::mqtt::is_text;
use crate::wire::mqtt::topic::{Patterns, put_subject};

/// The QoS of a message as a digit. For one that is held, its flags may follow as a hexadecimal digit.
const QOS: &str = "Nmqtt-Pub";
/// Among the flags of a PUBLISH.
const RETAIN: u32 = 1;

/// One of the five streams of an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// A [`Session`] for each client.
    Sessions,
    /// The PUBRELs that subscribers have not answered.
    Releases,
    /// The messages at QoS 1 and 2. Each filter has a consumer.
    Queued,
    Retained,
    /// Messages at QoS 2 that nobody gets before their publisher's PUBREL.
    Held,
}

#[derive(Debug, Deserialize)]
pub(super) struct Session {
    pub(super) id: String,
    #[serde(default)]
    pub(super) clean: bool,
    /// The QoS of each filter, by its subject.
    #[serde(default)]
    pub(super) subs: BTreeMap<String, u8>,
    #[serde(default)]
    cons: BTreeMap<String, Option<Consumer>>,
    pub(super) pubrel: Option<Consumer>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Consumer {
    pub(super) durable_name: String,
    pub(super) filter_subject: String,
    pub(super) inactive_threshold: i64,
    pub(super) mem_storage: bool,
}

/// A message of a client.
#[derive(Debug)]
pub(super) struct Published<'a> {
    /// As nats-server writes its topic.
    pub(super) subject: &'a [u8],
    pub(super) qos: u8,
    pub(super) retain: bool,
    pub(super) payload: std::borrow::Cow<'a, [u8]>,
}

/// A retained message as early versions of 2.10 have written it.
#[derive(Deserialize)]
struct RetainedAsJson {
    #[serde(default)]
    msg: String,
    #[serde(default)]
    flags: u32,
}

impl Part {
    /// In the order in which they are converted.
    pub(crate) const ALL: [Self; 5] = [Self::Sessions, Self::Releases, Self::Queued, Self::Retained, Self::Held];

    pub(crate) fn of(stream: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|part| part.stream() == stream)
    }

    pub(crate) fn stream(self) -> &'static str {
        match self {
            Self::Sessions => "$MQTT_sess",
            Self::Releases => "$MQTT_out",
            Self::Queued => "$MQTT_msgs",
            Self::Retained => "$MQTT_rmsgs",
            Self::Held => "$MQTT_qos2in",
        }
    }
}

impl Session {
    pub(super) fn read(stored: &ArchiveEntry<'_>) -> Option<Self> {
        serde_json::from_slice(stored.payload).ok().filter(|session: &Self| is_text(session.id.as_bytes()))
    }

    /// The patterns of the filter with this subject, each with its consumer. `a/#` also matches `a`, and so has two.
    pub(super) fn patterns<'a>(&'a self, subject: &'a str) -> impl Iterator<Item = (&'a str, Option<&'a Consumer>)> {
        let consumer = |sid: &str| self.cons.get(sid)?.as_ref();
        let above = subject.strip_suffix(".>").map(|above| (above, consumer(&format!("{above} fwc"))));
        std::iter::once((subject, consumer(subject))).chain(above)
    }

    /// What `consumer_inactive_threshold` was when it subscribed, if that was set.
    pub(super) fn inactive_threshold_ns(&self) -> Option<u64> {
        let thresholds = self.cons.values().flatten().map(|consumer| consumer.inactive_threshold);
        thresholds.map(|ns| (ns > 0).then(|| ns.unsigned_abs())).collect::<Option<Vec<_>>>()?.into_iter().max()
    }
}

/// The packet id of a PUBREL.
pub(super) fn release(stored: &ArchiveEntry<'_>) -> Option<u16> {
    packet_id(header_value(stored.headers, "Nmqtt-PubRel")?)
}

pub(super) fn queued<'a>(stored: &ArchiveEntry<'a>) -> Option<Published<'a>> {
    // A client of NATS may have published into the stream.
    let qos = header_value(stored.headers, QOS).and_then(|value| digit(value, 0)).unwrap_or(0).min(2) as u8;
    let subject = stored.name.strip_prefix(b"$MQTT.msgs.")?;
    Some(Published { subject, qos, retain: false, payload: stored.payload.into() })
}

/// One without a payload says that there is none.
pub(super) fn retained<'a>(stored: &ArchiveEntry<'a>) -> Option<Published<'a>> {
    let (flags, payload) = match header_value(stored.headers, "Nmqtt-RFlags") {
        Some(flags) => (digit(flags.strip_prefix(b"-").unwrap_or(flags), 0)?, stored.payload.into()),
        None => {
            let RetainedAsJson { msg, flags } = serde_json::from_slice(stored.payload).ok()?;
            (flags, BASE64.decode(msg.as_bytes()).ok()?.into())
        }
    };
    let subject = stored.name.strip_prefix(b"$MQTT.rmsgs.")?;
    Some(Published { subject, qos: (flags >> 1 & 3).min(2) as u8, retain: true, payload })
}

/// With the client id of its publisher, and its packet id.
pub(super) fn held<'a>(stored: &ArchiveEntry<'a>) -> Option<(Published<'a>, &'a str, u16)> {
    let (client_id, id) = str::from_utf8(stored.name.strip_prefix(b"$MQTT.qos2.in.")?).ok()?.rsplit_once('.')?;
    let retain = digit(header_value(stored.headers, QOS)?, 1).is_some_and(|flags| flags & RETAIN != 0);
    let subject = header_value(stored.headers, "Nmqtt-Subject")?;
    Some((Published { subject, qos: 2, retain, payload: stored.payload.into() }, client_id, packet_id(id.as_bytes())?))
}

/// The subject that the topic of this one has in Leat, which escapes more.
pub(super) fn subject_in_leat(subject: &[u8]) -> Option<Vec<u8>> {
    let topic = Vec::from_iter(str::from_utf8(subject).ok()?.split('.').map(level)).join("/");
    let mut subject = Vec::new();
    put_subject(&mut subject, topic.as_bytes()).ok().map(|()| subject)
}

/// The filter of a subscription.
pub(super) fn filter(subject: &str) -> Option<String> {
    let levels = subject.split('.').map(|token| match token {
        "*" => "+".to_owned(),
        ">" => "#".to_owned(),
        token => level(token),
    });
    Some(Vec::from_iter(levels).join("/")).filter(|text| is_text(text.as_bytes()) && Patterns::of(text).is_some())
}

fn level(token: &str) -> String {
    if token == "/" { String::new() } else { token.replace("//", ".") }
}

fn digit(text: &[u8], index: usize) -> Option<u32> {
    char::from(*text.get(index)?).to_digit(16)
}

fn packet_id(text: &[u8]) -> Option<u16> {
    str::from_utf8(text).ok()?.parse().ok().filter(|id| *id > 0)
}
