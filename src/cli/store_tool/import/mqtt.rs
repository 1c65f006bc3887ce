//! The five streams in which nats-server keeps the MQTT of an account come in as one, by a [`Conversion`].

use std::collections::HashMap;

use super::broker::Broker;
use super::found::Found;
use super::report::{Event, Report};
use super::stream::{CHUNK_BYTES_MAX, Damages, Stored};
use super::{Destination, Failure, forget, lost, send};
use crate::cli::converted;
use crate::config::listeners::mqtt::MqttSettings;
use crate::jetstream::api::archive::ArchiveReader;
use crate::jetstream::api::time::WireTime;
use crate::jetstream::conversion::{Conversion, Part, Position, Summary};
use crate::wire::mqtt::link::STREAM;
use crate::wire::mqtt::stream;

/// Whether a stream is converted. Without the sessions of its account it is not, since its messages would be dropped.
pub(super) fn is_converted(all: &[Found], stream: &Found) -> bool {
    Part::of(&stream.name).is_some() && find(all, &stream.account, Part::Sessions).is_some()
}

/// The nodes of a cluster import each by itself, and the best copies of the five may be on different ones.
pub(super) fn tell_of_cluster(sessions: &Found, report: &mut dyn Report) -> Result<(), Failure> {
    let account = sessions.account.escape_debug();
    let line = format_args!(
        "{account} > $MQTT_*: MQTT does not use these streams; when the cluster is up, and before devices connect, convert \
         them with: leat migrate switch '{STREAM}' --from URL --to URL"
    );
    report.tell(Event::Note, line)
}

/// Takes the MQTT of an account into the store, and tells what has become of it.
pub(super) fn take(
    broker: &Broker,
    all: &[Found],
    account: &str,
    to: &Destination,
    report: &mut dyn Report,
) -> Result<(), Failure> {
    if to.progress.is_some() {
        forget(broker, account, STREAM).map_err(|error| lost(&error))?;
    }
    let (name, mut damages) = (format!("{} > {STREAM}", account.escape_debug()), Damages::default());
    let outcome = restore(broker, all, account, to, &mut damages);
    report.damages(&damages)?;
    let summary = match outcome {
        Ok(summary) => summary,
        Err(why) => return report.tell(Event::LeftOut, format_args!("{name}: left out, with all of $MQTT_*: {why}")),
    };
    let lines = [
        (Event::Taken, Some(converted::contents(&summary))),
        (Event::Damage, converted::left_out(&summary)),
        (Event::Note, converted::broken_exchanges(&summary)),
    ];
    let mut lines = lines.into_iter().filter_map(|(event, line)| Some((event, line?)));
    lines.try_for_each(|(event, line)| report.tell(event, format_args!("{name}: {line}")))
}

fn find<'a>(all: &'a [Found], account: &str, part: Part) -> Option<&'a Found> {
    all.iter().find(|found| found.account == account && found.name == part.stream())
}

fn restore(
    broker: &Broker,
    all: &[Found],
    account: &str,
    to: &Destination,
    damages: &mut Damages,
) -> Result<Summary, String> {
    let mut parts = Vec::new();
    for part in Part::ALL {
        parts.push((part, find(all, account, part).map(|found| Stored::open(found, damages)).transpose()?));
    }
    let stored = |wanted| parts.iter().find(|(part, _)| *part == wanted).and_then(|(_, stored)| stored.as_ref());
    let created = WireTime(stored(Part::Sessions).map(Stored::created).filter(|time| *time > 0));
    let positions = stored(Part::Queued).map(positions).unwrap_or_default();
    let mut conversion = Conversion::new(created, &MqttSettings::of(&to.server), positions);
    let mut client = broker.connect(account).map_err(|error| lost(&error))?;
    send(&mut client, STREAM, &stream::config(1, false), |push| {
        for (part, stored) in &parts {
            stored.iter().for_each(|stored| convert(&mut conversion, *part, stored, damages, push));
            conversion.end(*part);
        }
        hand_on(&mut conversion, push);
    })?;
    Ok(conversion.summary)
}

fn positions(queued: &Stored) -> HashMap<String, Position> {
    let positions = queued.consumers.iter().map(|consumer| {
        let position = match &consumer.state {
            Some(state) => Position { state: state.clone(), sent_seq: state.delivered.stream_seq, since: 0 },
            None => Position { since: consumer.created.0.unwrap_or(0), ..Position::default() },
        };
        (consumer.name.clone(), position)
    });
    positions.collect()
}

/// It reads the stream's own archive, so that the same messages count as in any import, and the same damage is told.
fn convert(
    conversion: &mut Conversion,
    part: Part,
    stored: &Stored,
    damages: &mut Damages,
    push: &mut dyn FnMut(Vec<u8>) -> bool,
) {
    let (mut reader, mut flaw) = (ArchiveReader::default(), None);
    let mut take = |conversion: &mut Conversion, chunk: &[u8]| {
        reader.push(chunk)?;
        while let Some(entry) = reader.peek()? {
            if entry.seq > 0 {
                conversion.take(part, &entry);
            }
            reader.pass();
        }
        Ok::<_, &str>(())
    };
    stored.archive(damages, &mut |chunk| {
        flaw = take(conversion, &chunk).err();
        flaw.is_none() && hand_on(conversion, push)
    });
    flaw.into_iter().for_each(|flaw| damages.omit(&stored.path, format_args!("it is converted only in part: {flaw}")));
}

/// Returns whether more is wanted.
fn hand_on(conversion: &mut Conversion, push: &mut dyn FnMut(Vec<u8>) -> bool) -> bool {
    let ready = conversion.archive.take(usize::MAX);
    ready.chunks(CHUNK_BYTES_MAX).all(|chunk| push(chunk.to_vec()))
}
