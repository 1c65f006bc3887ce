//! What was found, as text for people.

use std::io::{self, Write};

use super::describe::{self, Place, count};
use super::inspect::{ConsumerFacts, Inspection, LogFacts, StreamFacts};
use super::verify::Verification;

/// Writes what there is in a store.
pub(super) fn inspection(found: &Inspection, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "store {} in {}", found.store, found.directory)?;
    for oddity in &found.oddities {
        writeln!(out, "! {oddity}")?;
    }
    found.logs.iter().try_for_each(|log| log_facts(log, out))
}

fn log_facts(log: &LogFacts, out: &mut impl Write) -> io::Result<()> {
    let LogFacts { directory, file_bytes, .. } = log;
    let (batches, segments) = (count(log.batches, "batch"), count(log.segments.len() as u64, "segment"));
    writeln!(out, "\n{directory}: {batches}, {segments}, files of {file_bytes} bytes")?;
    if let (Some(batch), Some(time), Some(end)) = (log.last_batch, &log.last_batch_time, log.end) {
        writeln!(out, "  ends at {} behind batch {batch} of {time}", place(end))?;
    }
    for repair in &log.repairs {
        writeln!(out, "  ! {repair}")?;
    }
    if log.senseless_records > 0 {
        let makes = if log.senseless_records == 1 { "makes" } else { "make" };
        writeln!(out, "  ! {} {makes} no sense", count(log.senseless_records, "record"))?;
    }
    if !log.segments.is_empty() {
        let columns = ["segment", "file", "size", "end", "batches", "records", "messages", "bytes", "live"];
        let [a, b, c, d, e, f, g, h, i] = columns;
        writeln!(out, "  {a:>7}  {b:<16} {c:>9} {d:>9} {e:>8} {f:>9} {g:>9} {h:>10} {i:>10}")?;
    }
    for segment in &log.segments {
        write!(
            out,
            "  {:>7}  {:<16} {:>9} {:>9} {:>8} {:>9} {:>9} {:>10} {:>10}",
            segment.segment,
            segment.file,
            segment.file_bytes,
            segment.end,
            segment.batches,
            segment.records,
            segment.message_records,
            segment.message_bytes,
            segment.live_bytes
        )?;
        if segment.lost_batches > 0 {
            let are = if segment.lost_batches == 1 { "is" } else { "are" };
            write!(out, "  ! {} {are} damaged", count(segment.lost_batches, "batch"))?;
        }
        writeln!(out)?;
    }
    for spare in &log.spare {
        writeln!(out, "    spare  {:<16} {:>9}", spare.file, spare.file_bytes)?;
    }
    for foreign in &log.foreign {
        writeln!(out, "  foreign  {foreign}")?;
    }
    for checkpoint in &log.checkpoints {
        write!(out, "  checkpoint at {}", place(checkpoint.place))?;
        match (checkpoint.problem, checkpoint.replay_from) {
            (Some(problem), _) => writeln!(out, "  ! {problem}")?,
            (None, Some(from)) => {
                writeln!(out, ": {}, replay from {}", count(checkpoint.snapshots, "snapshot"), place(from))?;
            }
            (None, None) => writeln!(out, ": {}", count(checkpoint.snapshots, "snapshot"))?,
        }
    }
    log.streams.iter().try_for_each(|stream| stream_facts(stream, out))?;
    for set in &log.sets {
        writeln!(out, "  set {}: {}, {}", set.incarnation, count(set.values, "value"), count(set.bytes, "byte"))?;
    }
    Ok(())
}

fn stream_facts(stream: &StreamFacts, out: &mut impl Write) -> io::Result<()> {
    write!(out, "  {}", describe::stream(stream.incarnation, stream.name.as_deref(), stream.set_aside))?;
    let StreamFacts { first_seq, last_seq, .. } = stream;
    writeln!(
        out,
        ": {} from {first_seq} to {last_seq}, {}, {}, {} deleted",
        count(stream.messages, "message"),
        known(stream.bytes, "byte"),
        known(stream.subjects, "subject"),
        stream.deleted.map_or_else(|| "?".to_owned(), |number| number.to_string())
    )?;
    if let Some(facts) = &stream.jetstream {
        let (account, subjects) = (facts.account.escape_debug(), facts.config.subjects.join(", "));
        writeln!(out, "    account {account}, subjects {}", subjects.escape_debug())?;
    }
    if let (Some(first), Some(last)) = (&stream.first_time, &stream.last_time) {
        writeln!(out, "    stored {first} to {last}")?;
    }
    if let Some(replica) = &stream.replica {
        let during = if replica.incomplete { ", during a transfer" } else { "" };
        let (applied, term, unapplied) = (replica.applied, replica.term, replica.unapplied);
        writeln!(out, "    replica at entry {applied} of term {term}, {unapplied} more not applied{during}")?;
    }
    writeln!(out, "    {}", serde_json::to_string(&stream.config)?)?;
    stream.consumers.iter().try_for_each(|consumer| consumer_facts(consumer, out))
}

fn consumer_facts(consumer: &ConsumerFacts, out: &mut impl Write) -> io::Result<()> {
    write!(out, "    consumer {}", consumer.number)?;
    if let Some(name) = &consumer.name {
        write!(out, " ({})", name.escape_debug())?;
    }
    let ConsumerFacts { next_seq, delivered, ack_floor, ack_pending, redelivered, .. } = consumer;
    writeln!(
        out,
        ": next {next_seq}, delivered {} (delivery {}), acknowledged to {} (delivery {}), {ack_pending} unacknowledged, \
         {redelivered} redelivered",
        delivered.stream_seq, delivered.consumer_seq, ack_floor.stream_seq, ack_floor.consumer_seq
    )?;
    writeln!(out, "      {}", serde_json::to_string(&consumer.config)?)
}

fn known(number: Option<u64>, one: &str) -> String {
    number.map_or_else(|| format!("? {one}s"), |number| count(number, one))
}

fn place(place: Place) -> String {
    format!("{}:{}", place.segment, place.offset)
}

/// Writes whether a store is sound, and what is not.
pub(super) fn verification(found: &Verification, out: &mut impl Write) -> io::Result<()> {
    for problem in found.problems() {
        writeln!(out, "{}: {}", if problem.is_damage { "damage" } else { "note" }, problem.text)?;
    }
    let damages = found.damages() as u64;
    let sum = |of: fn(&super::verify::LogVerdict) -> u64| found.logs.iter().map(of).sum::<u64>();
    writeln!(
        out,
        "{}: {}, {}, {} with {}, {} read",
        if damages == 0 { "sound".to_owned() } else { count(damages, "damage") },
        count(found.logs.len() as u64, "log"),
        count(sum(|log| log.segments), "segment"),
        count(sum(|log| log.batches), "batch"),
        count(sum(|log| log.messages), "message"),
        count(sum(|log| log.bytes), "byte")
    )
}
