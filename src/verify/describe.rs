//! Operations as lines for people: `#17  2.041337 .. 2.041902  client 3  get the last of subject 0 -> nothing`.

use std::fmt;

use super::history::{Answer, CopyKind, Filter, History, OpId, Publish, Query, Request, Restart, Rollup, Seen, Time};

/// Messages of an answer that are shown at its start, and as many at its end.
const SHOWN: usize = 5;

impl History {
    pub(super) fn describe(&self, id: OpId) -> String {
        let op = self.op(id);
        let seconds = |time: Time| format!("{}.{:06}", time / 1_000_000_000, time % 1_000_000_000 / 1000);
        let (end, answer) = match &op.answer {
            Some(answer) => (seconds(op.end), answer.to_string()),
            None => ("?".to_owned(), "no answer".to_owned()),
        };
        let who = match op.request {
            Request::Restart(_) => "server".to_owned(),
            _ => format!("client {}", op.client),
        };
        format!("{:<7}{:>11} .. {end:<11} {who:<11} {} -> {answer}", id.to_string(), seconds(op.begin), op.request)
    }
}

/// All operations, one per line.
impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ops().try_for_each(|(id, _)| writeln!(f, "{}", self.describe(id)))
    }
}

impl fmt::Display for OpId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}", self.0)
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Publish(publish) => publish.fmt(f),
            Self::Resend(publish) => write!(f, "send {publish} again"),
            Self::Read(Query::At(seq)) => write!(f, "get seq {seq}"),
            Self::Read(Query::Next(filter, seq)) => write!(f, "read {filter} from seq {seq} on"),
            Self::Read(Query::Last(filter)) => write!(f, "get the last of {filter}"),
            Self::Read(Query::List(filter)) => write!(f, "watch the initial values of {filter}"),
            Self::Read(Query::Info) => write!(f, "stream info"),
            Self::Remove { seqs, .. } if seqs.start > 0 => write!(f, "delete seq {}", seqs.start),
            Self::Remove { filter, seqs } if seqs.end == u64::MAX => write!(f, "purge {filter}"),
            Self::Remove { filter, seqs } => write!(f, "purge {filter} below seq {}", seqs.end),
            Self::Limit(count) => write!(f, "set max_msgs to {count}"),
            Self::Configure(consumer, filter) => write!(f, "set consumer {consumer} to {filter}"),
            Self::DeleteConsumer(consumer) => write!(f, "delete consumer {consumer}"),
            Self::Fetch(consumer) => write!(f, "fetch from consumer {consumer}"),
            Self::Ack(consumer, seq) => write!(f, "acknowledge seq {seq} to consumer {consumer}"),
            Self::Term(consumer, seq) => write!(f, "terminate seq {seq} at consumer {consumer}"),
            Self::Nak(consumer, seq) => write!(f, "give seq {seq} back to consumer {consumer}"),
            Self::Drain(consumer) => write!(f, "wait until consumer {consumer} has nothing left"),
            Self::ReadCopy(kind) => write!(f, "read all of the {kind}"),
            Self::OpenTarget => write!(f, "let the target take dead letters"),
            Self::CloseTarget => write!(f, "let the target refuse dead letters"),
            Self::ReadDeadLetters => write!(f, "read all dead letters"),
            Self::Restart(Restart::Stop) => write!(f, "stop and start"),
            Self::Restart(Restart::Kill) => write!(f, "kill and start"),
            Self::Restart(Restart::Failover) => write!(f, "failover"),
        }
    }
}

impl fmt::Display for Publish {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "publish to subject {}", self.subject)?;
        if let Some(key) = self.key {
            write!(f, ", key {key}")?;
        }
        if let Some(marker) = self.marker {
            write!(f, ", marker {marker}")?;
        }
        if self.padding_bytes >= 1000 {
            write!(f, ", {} kB", self.padding_bytes / 1000)?;
        }
        if let Some(seq) = self.expected {
            write!(f, ", if its last is seq {seq}")?;
        }
        match self.rollup {
            Some(Rollup::Subject) => write!(f, ", rollup of the subject")?,
            Some(Rollup::All) => write!(f, ", rollup of the stream")?,
            None => {}
        }
        self.batch.map_or(Ok(()), |part| write!(f, ", part {} of {} of a batch", part.index + 1, part.count))
    }
}

impl fmt::Display for CopyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Mirror => "mirror",
            Self::Source => "source",
        })
    }
}

impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => write!(f, "all subjects"),
            Self::Only(subjects) if subjects.len() == 1 => write!(f, "subject {}", subjects[0]),
            Self::Only(subjects) => write!(f, "subjects {subjects:?}"),
        }
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |seen: &[Seen]| seen.iter().map(Seen::to_string).collect::<Vec<_>>().join(", ");
        match self {
            Self::Done => write!(f, "done"),
            Self::Stored(seq) => write!(f, "seq {seq}"),
            Self::Conflict => write!(f, "refused: wrong last sequence"),
            Self::Refused(reason) => write!(f, "refused: {reason}"),
            Self::Messages(seen) if seen.is_empty() => write!(f, "nothing"),
            Self::Messages(seen) if seen.len() <= 2 * SHOWN => write!(f, "seq {}", list(seen)),
            Self::Messages(seen) => {
                let (first, last) = (list(&seen[..SHOWN]), list(&seen[seen.len() - SHOWN..]));
                write!(f, "seq {first}, {} more, {last}", seen.len() - 2 * SHOWN)
            }
            Self::DeadLetters(letters) => {
                Self::Messages(letters.iter().map(|letter| letter.original.clone()).collect()).fmt(f)
            }
            Self::Info { last_seq, subjects } => write!(f, "last seq {last_seq}, subjects {subjects:?}"),
        }
    }
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.publish {
            Ok(publish) => write!(f, "{} ({publish})", self.seq),
            Err(_) => write!(f, "{} (unknown)", self.seq),
        }
    }
}
