//! Messages with a `Nats-TTL` that a stream has copied or restored before it allowed TTLs.
//!
//! They were stored without a deadline, which would take memory for as long as an archive keeps them. The update notes their numbers
//! in the stream's record, and each leader reads those until no such message is left.

use std::ops::RangeInclusive;

use super::assigned::save_record;
use super::table::Streams;
use super::{Agenda, Context, Task, Timer, Timers};
use crate::base::work::{self, WorkMeter};
use crate::jetstream::api::headers::{PublishHeaders, Ttl};
use crate::storage::log::StreamId;
use crate::storage::store::{Got, ReadError};

/// After a read has failed, or while the update is not committed.
const RETRY_NS: i64 = 100_000_000;
/// Reading a message takes as long as so many looks at a subject, and one more for so many of its bytes.
const MESSAGE_WORK: usize = 4;
const BYTES_PER_LOOK: usize = 256;

/// How far this leader has read.
#[derive(Debug)]
pub(super) struct TtlScan {
    unread: RangeInclusive<u64>,
    /// From the first message with a TTL to the last.
    found: Option<RangeInclusive<u64>>,
}

impl Streams {
    /// A stream is served, or has just begun to allow TTLs.
    pub(super) fn begin_ttl_scan(&mut self, context: &Context<'_>, timers: &mut Timers, of: StreamId) {
        let entry = &mut self[of];
        if let Some(unread) = entry.recorded.earlier_ttls.clone() {
            entry.intake.ttl_scan = Some(Box::new(TtlScan { unread, found: None }));
            timers.insert((context.now.tick(), Timer::ScanTtls(of)));
        }
    }

    pub(super) fn queue_ttl_scan(&self, tasks: &mut Vec<Task>, of: StreamId) {
        let account = self.get(of).and_then(|entry| entry.account);
        tasks.extend(account.map(|account| Task::ScanTtls(account, of)));
    }

    /// Takes a step.
    pub(super) fn scan_ttls(&mut self, context: &mut Context<'_>, agenda: &mut Agenda, of: StreamId) {
        let Some(entry) = self.get_mut(of).filter(|it| it.account.is_some() && !it.intake.has_yielded) else {
            return;
        };
        let Some(scan) = &mut entry.intake.ttl_scan else { return };
        let meter = WorkMeter::start();
        while let Some(stream) = context.store.stream(of).filter(|stream| stream.config().allow_expiry) {
            let (seq, mut deadline) = (stream.next_live(*scan.unread.start()), None);
            if seq > stream.last_seq().min(*scan.unread.end()) {
                let found = entry.intake.ttl_scan.take().and_then(|scan| scan.found);
                if entry.recorded.earlier_ttls != found {
                    entry.recorded.earlier_ttls = found;
                    save_record(context, of, entry);
                }
                return self.note_growth(of);
            }
            let got = context.store.get(of, seq, |message| {
                work::count((MESSAGE_WORK + (message.headers.len() + message.payload.len()) / BYTES_PER_LOOK) as u64);
                let ttl = PublishHeaders::parse(message.headers).ttl().ok().flatten();
                deadline = ttl.filter(|ttl| *ttl != Ttl::Never).map(|ttl| ttl.after(message.time));
            });
            match got.expect("the stream was just found") {
                Got::Message | Got::Nothing | Got::Unreadable(ReadError::Damaged(_)) => {}
                Got::Later => return self.queue_ttl_scan(&mut agenda.tasks, of),
                Got::Unreadable(_) => break,
            }
            if let Some(deadline) = deadline {
                context.store.learn_deadline(of, seq, deadline);
                scan.found = Some(scan.found.as_ref().map_or(seq, |found| *found.start())..=seq);
            }
            scan.unread = seq + 1..=*scan.unread.end();
            if meter.is_step_done() {
                return self.queue_ttl_scan(&mut agenda.tasks, of);
            }
        }
        agenda.timers.insert((context.now.tick() + RETRY_NS, Timer::ScanTtls(of)));
    }
}
