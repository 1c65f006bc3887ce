//! A log that is opened to be asked, and never written to.
//!
//! The engines are the same as in a server: what they say here is what a server would say that opens these files. They
//! ask for files to be made ready and for batches to be written as ever; of all that only the reads are carried out.

use crate::base::clock::{Clock, Time};
use crate::storage::consumer;
use crate::storage::log::recovery::Refusal;
use crate::storage::log::recovery::survey::survey;
use crate::storage::log::{Depth, Durable, LogId, Message, Outcome, Request, Step, StoreId, StreamId};
use crate::storage::store::{Access, ConsumerKey, Got, Notice, Options, Outlet, Report, Store};
use crate::storage::stream::State;

use super::directory::{SegmentFiles, StoreDirectory, Unusable};
use crate::storage::log::recovery::Files as _;

/// An opened log. See the module.
pub(crate) struct Reading<'a> {
    files: SegmentFiles<'a>,
    pub(crate) store: Store,
    /// What opening it has found.
    pub(crate) report: Report,
    now: Clock,
}

/// Opens a log as it was when its last batch was written.
pub(in crate::cli) fn open<'a>(
    directory: &StoreDirectory,
    log: LogId,
    on_read: &'a dyn Fn(u64),
) -> Result<Reading<'a>, Unusable> {
    let refused = |refusal| Unusable::at(&directory.path_of(log), refusal);
    let mut files = directory.files(log, on_read);
    let mut survey = survey(&mut files, log, directory.store).map_err(refused)?;
    let mut time = 0;
    if let Some(end) = survey.end() {
        survey.scan(end.segment(), Depth::Indexes, |step| {
            if let Step::Batch(batch) = step {
                time = batch.head().time;
            }
        });
    }
    Reading::open(files, log, directory.store, time).map_err(refused)
}

impl<'a> Reading<'a> {
    /// Opens the log as it was at `now`: what reaches its greatest age later is still there.
    ///
    /// # Errors
    /// When the log cannot be opened at all.
    pub(crate) fn open(mut files: SegmentFiles<'a>, log: LogId, store: StoreId, now: Time) -> Result<Self, Refusal> {
        // Cleaning would fill memory with what is never written.
        let now = Clock::at(now);
        let options = Options { cleaning_bytes_per_second: 1, ..Options::default() };
        let opened = Store::open_for(Access::Read, &mut files, &now, log, store, options)?;
        Ok(Self { files, store: opened.store, report: opened.report, now })
    }

    /// Whether a stream is kept and not served. Replicas are read without their state, which the report has instead.
    pub(crate) fn is_set_aside(&self, of: StreamId) -> bool {
        let mut replicas = self.report.replica_records.iter();
        self.store.streams.is_set_aside(of)
            || replicas.any(|(replica, records)| *replica == of && records.state.is_empty())
    }

    /// Exact numbers of a stream; `None` if what they are counted from cannot be read.
    pub(crate) fn state(&mut self, of: StreamId) -> Option<State> {
        if let Some(stream) = self.store.stream(of).filter(|stream| stream.archived_upto() > 0) {
            // No tool reads the archive.
            return Some(State { first_time: stream.earliest_time(), ..stream.rough_state() });
        }
        loop {
            if let Some(state) = self.store.state(of).ok()? {
                return Some(state);
            }
            if !self.turn() {
                return None;
            }
        }
    }

    /// Hands a message to `take`. Returns whether it is there and can be read.
    pub(crate) fn message(&mut self, of: StreamId, seq: u64, mut take: impl FnMut(&Message<'_>)) -> bool {
        loop {
            match self.store.get(of, seq, &mut take) {
                Ok(Got::Message) => return true,
                Ok(Got::Nothing | Got::Unreadable(_)) | Err(_) => return false,
                Ok(Got::Later) => {}
            }
            if !self.turn() {
                return false;
            }
        }
    }

    /// Lets the engines work once, and carries out the reads they ask for. Returns whether there was something to do,
    /// and all could be read.
    fn turn(&mut self) -> bool {
        let mut requests = Vec::new();
        let mut notices = Notices::default();
        let next = self.store.turn(&self.now, &mut notices, &mut requests);
        let (mut is_busy, mut has_failed) = (next.again, notices.failed);
        for request in requests {
            let Request::Read { id, slot, offset, bytes } = request else { continue };
            is_busy = true;
            let outcome = match self.files.read(slot, offset, bytes as usize) {
                Ok(bytes) => Outcome::Read(bytes::Bytes::from_owner(bytes)),
                Err(fault) => Outcome::Failed(fault),
            };
            has_failed |= matches!(outcome, Outcome::Failed(_));
            self.store.completed(&self.now, id, outcome, &mut notices);
        }
        is_busy && !has_failed
    }
}

/// Nobody gets anything here.
#[derive(Default)]
pub(super) struct Notices {
    failed: bool,
}

impl Outlet for Notices {
    fn deliver(&mut self, _: ConsumerKey, _: consumer::Target, _: &Message<'_>, _: &consumer::Delivery) {}

    fn event(&mut self, _: ConsumerKey, _: consumer::Event) {}

    fn flushed(&mut self, _: &Durable) {}

    fn notice(&mut self, notice: &Notice) {
        self.failed |= matches!(notice, Notice::ReadFailed { .. });
    }
}
