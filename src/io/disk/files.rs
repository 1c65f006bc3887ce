//! The files of a shard's logs: carries out what [`crate::storage::log`] asks for.
//!
//! Commits and reads go through the shard's own poller ([`crate::io::poller`]), the one that tells readiness of its
//! sockets, so that a shard waits for both at one place. (glommio has rings of its own for files; waiting for those and
//! for the poller at once would cost a system call more per turn, and its probe for polled I/O can spin a core.) A
//! commit is a write and an `fdatasync` behind it, without a wake-up between the two.
//!
//! Making files ready, which takes many milliseconds, removing them and writing notes is the work of a thread beside
//! the shard. Each index is built on a thread of its own, with the lowest priority.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender};

use super::identity;
use super::log_directory::{Access, INDEX_PLACES, LogDirectory, LogReader};
use crate::host;
use crate::io::poller::Poller;
use crate::io::poller::operations::{Ended, Finished};
use crate::storage::log::aligned::AlignedBuf;
use crate::storage::log::index;
use crate::storage::log::{Answer, DiskFault, Format, IndexTask, LogId, Outcome, Request, RequestId, Slot};

/// Files of one log that are kept open.
const OPEN_FILES_MAX: usize = 256;
/// That of a thread that builds an index.
const NICENESS: i32 = 19;
/// Bits of a tag that hold the number of a request; the log's is above.
const REQUEST_BITS: u32 = 48;

/// Work for the thread beside the shard.
#[derive(Debug)]
struct Chore {
    log: LogId,
    directory: LogDirectory,
    /// Neither a commit nor a read.
    request: Request,
}

/// One of the two files of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Name {
    Segment(Slot),
    Index(Slot),
}

/// What a chore has brought about.
#[derive(Debug)]
enum Product {
    Nothing,
    /// It comes back open.
    Prepared(Slot, File),
    /// The file that has this name now, if any, is not the one that was open.
    Replaced(Name),
    Content(Bytes),
}

/// How a chore ended.
#[derive(Debug)]
struct Done {
    log: LogId,
    id: RequestId,
    outcome: Result<Product, DiskFault>,
    free: Option<u64>,
    /// See [`Chore::carry_out_aside`].
    is_aside: bool,
}

/// The files of one log.
#[derive(Debug)]
struct LogFiles {
    directory: LogDirectory,
    open: HashMap<Name, OpenFile>,
    uses: u64,
    /// Where what is being read lies, if it has to be decrypted.
    reads: HashMap<RequestId, (Slot, u64)>,
    /// What the last commit was encrypted into, for the next one: fresh memory costs more than the cipher.
    encrypted: Vec<Arc<AlignedBuf>>,
}

#[derive(Debug)]
struct OpenFile {
    file: Arc<File>,
    /// When it was used, by a count of uses.
    used: u64,
}

/// Carries out the requests of the logs of one shard, on its thread.
#[derive(Debug)]
pub(crate) struct Files {
    logs: HashMap<LogId, LogFiles>,
    chores: Option<Sender<Chore>>,
    done: Receiver<Done>,
    thread: Option<JoinHandle<()>>,
    /// Requests that have not been answered, but for builds of indexes.
    in_flight: usize,
}

impl Files {
    /// Without logs yet. `wake` is called, on another thread, when there may be something to
    /// [collect](Files::collect) that the poller knows nothing of.
    ///
    /// # Errors
    /// When the thread cannot be started.
    pub(crate) fn new(wake: impl Fn() + Send + Sync + 'static) -> io::Result<Self> {
        // A log has one chore of each kind at a time.
        let (chores, todo) = crossbeam_channel::unbounded::<Chore>();
        let (finished, done) = crossbeam_channel::unbounded();
        let finish = Arc::new(move |done| {
            if finished.send(done).is_ok() {
                wake();
            }
        });
        let thread = std::thread::Builder::new().name("leat-files".into()).spawn(move || {
            for chore in todo {
                match chore.request {
                    Request::Index { task: IndexTask::Build(_), .. } => chore.carry_out_aside(&finish),
                    _ => finish(chore.carry_out()),
                }
            }
        })?;
        Ok(Self { logs: HashMap::new(), chores: Some(chores), done, thread: Some(thread), in_flight: 0 })
    }

    /// Takes over the files of a log.
    pub(crate) fn add(&mut self, log: LogId, directory: LogDirectory) {
        if directory.access() == Access::Buffered {
            tracing::warn!(
                "{} takes no direct I/O: its files are cached twice; for full speed, keep the store on ext4 or XFS",
                directory.path().display()
            );
        }
        self.logs.insert(log, LogFiles::new(directory));
    }

    /// Begins to carry out `request` of a log; what fails at once is answered through `answers`.
    ///
    /// # Errors
    /// When the poller fails.
    pub(crate) fn begin(
        &mut self,
        poller: &mut Poller,
        log: LogId,
        request: Request,
        answers: &mut Vec<Answer>,
    ) -> io::Result<()> {
        let Some(files) = self.logs.get_mut(&log) else {
            answers.push(failed(log, request.id(), DiskFault::Missing));
            return Ok(());
        };
        let (answered, is_aside) = (answers.len(), matches!(request, Request::Index { task: IndexTask::Build(_), .. }));
        match request {
            Request::Read { id, slot, offset: 0, .. } | Request::Commit { id, slot, offset: 0, .. }
                if files.has_lost_name(slot) =>
            {
                answers.push(failed(log, id, DiskFault::Missing));
            }
            Request::Commit { id, slot, offset, data } => match files.file(Name::Segment(slot)) {
                Ok(file) => {
                    let (file, offset) = (Arc::clone(file), u64::from(offset));
                    poller.commit(&file, offset, files.encrypt(slot, offset, data), tag(log, id))?;
                }
                Err(error) => answers.push(failed(log, id, DiskFault::of(&error))),
            },
            Request::Read { id, slot, offset, bytes } => {
                answers.extend(files.read(poller, log, id, Name::Segment(slot), offset, bytes)?);
            }
            Request::Index { id, slot, task: IndexTask::Read { offset, bytes } } => {
                answers.extend(files.read(poller, log, id, Name::Index(slot), offset, bytes)?);
            }
            request => {
                if let Request::Prepare { slot, .. } | Request::Remove { slot, .. } = request {
                    files.open.remove(&Name::Index(slot));
                }
                if let Request::Remove { slot, .. } = request {
                    files.open.remove(&Name::Segment(slot));
                }
                let (id, chore) = (request.id(), Chore { log, directory: files.directory.clone(), request });
                if self.chores.as_ref().is_none_or(|chores| chores.send(chore).is_err()) {
                    answers.push(failed(log, id, DiskFault::Io(libc::EIO)));
                }
            }
        }
        self.in_flight += usize::from(!is_aside && answers.len() == answered);
        Ok(())
    }

    /// Whether no file is being changed, and the poller has nothing more to tell.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight == 0
    }

    /// What has ended since the last call.
    pub(crate) fn collect(&mut self, poller: &mut Poller, answers: &mut Vec<Answer>) {
        while let Some(Finished { tag, ended }) = poller.finished() {
            let (log, id) = untag(tag);
            self.in_flight -= 1;
            let encrypted =
                self.logs.get_mut(&log).and_then(|files| files.reads.remove(&id).zip(files.directory.cipher()));
            let outcome = match ended {
                Ended::Committed => Outcome::Done,
                Ended::Read(mut read) => {
                    if let Some(((slot, offset), cipher)) = encrypted {
                        cipher.decrypt(slot, offset, read.bytes_mut());
                    }
                    Outcome::Read(read.freeze())
                }
                Ended::Short => Outcome::Failed(DiskFault::Short),
                Ended::Failed(error) => Outcome::Failed(DiskFault::of(&error)),
            };
            answers.push(Answer { log, id, outcome, free: None });
        }
        while let Ok(Done { log, id, outcome, free, is_aside }) = self.done.try_recv() {
            self.in_flight -= usize::from(!is_aside);
            let outcome = match outcome {
                Ok(Product::Content(content)) => Outcome::Read(content),
                Ok(product) => {
                    match (product, self.logs.get_mut(&log)) {
                        (Product::Prepared(slot, file), Some(files)) => files.insert(Name::Segment(slot), file),
                        (Product::Replaced(name), Some(files)) => drop(files.open.remove(&name)),
                        _ => {}
                    }
                    Outcome::Done
                }
                Err(fault) => {
                    if fault.is_lack_of_files()
                        && let Some(files) = self.logs.get_mut(&log)
                    {
                        // For the next attempt.
                        files.close_some();
                    }
                    Outcome::Failed(fault)
                }
            };
            answers.push(Answer { log, id, outcome, free });
        }
    }
}

impl Drop for Files {
    /// Waits for the chores at hand.
    fn drop(&mut self) {
        self.chores = None;
        if let Some(thread) = self.thread.take() {
            // It has nothing to tell that anybody could act on now.
            let _ = thread.join();
        }
    }
}

impl LogFiles {
    fn new(directory: LogDirectory) -> Self {
        Self { directory, open: HashMap::new(), uses: 0, reads: HashMap::new(), encrypted: Vec::new() }
    }

    /// What is to be written for a commit: an encrypted copy, if the log is encrypted. The data itself is what the
    /// cache keeps.
    fn encrypt(&mut self, slot: Slot, offset: u64, data: Vec<Arc<AlignedBuf>>) -> Vec<Arc<AlignedBuf>> {
        let Some(cipher) = self.directory.cipher() else { return data };
        let is_idle = |piece: &mut Arc<_>| Arc::strong_count(piece) == 1;
        let idle: Vec<_> = self.encrypted.extract_if(.., is_idle).filter_map(Arc::into_inner).collect();
        let (mut idle, mut at) = (idle.into_iter(), offset);
        let encrypted = data.iter().map(|plain| {
            let mut piece = idle.next().unwrap_or_default();
            piece.clear();
            cipher.append(slot, at, plain, &mut piece);
            at += plain.len() as u64;
            Arc::new(piece)
        });
        let encrypted: Vec<_> = encrypted.collect();
        self.encrypted.extend(encrypted.iter().cloned());
        encrypted
    }

    /// Begins a read. Returns the answer if it fails at once.
    fn read(
        &mut self,
        poller: &mut Poller,
        log: LogId,
        id: RequestId,
        name: Name,
        offset: u32,
        bytes: u32,
    ) -> io::Result<Option<Answer>> {
        match self.file(name) {
            Ok(file) => poller.read(file, offset.into(), bytes as usize, tag(log, id))?,
            Err(error) => return Ok(Some(failed(log, id, DiskFault::of(&error)))),
        }
        if self.directory.cipher().is_some() {
            let place = match name {
                Name::Segment(slot) => (slot, offset.into()),
                Name::Index(slot) => (slot, INDEX_PLACES + u64::from(offset)),
            };
            self.reads.insert(id, place);
        }
        Ok(None)
    }

    /// Whether the file of a slot was removed or replaced while it was open.
    fn has_lost_name(&self, slot: Slot) -> bool {
        let Some(Ok(open)) = self.open.get(&Name::Segment(slot)).map(|open| open.file.metadata()) else { return false };
        match self.directory.file_of(slot).metadata() {
            Ok(named) => (named.dev(), named.ino()) != (open.dev(), open.ino()),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    fn file(&mut self, name: Name) -> io::Result<&Arc<File>> {
        self.uses += 1;
        if !self.open.contains_key(&name) {
            let open = |directory: &LogDirectory| match name {
                Name::Segment(slot) => directory.open_file(slot),
                Name::Index(slot) => directory.open_index(slot),
            };
            let file = match open(&self.directory) {
                Err(error) if DiskFault::of(&error).is_lack_of_files() && self.close_some() => open(&self.directory)?,
                opened => opened?,
            };
            self.insert(name, file);
        }
        let open = self.open.get_mut(&name).ok_or(io::ErrorKind::NotFound)?;
        open.used = self.uses;
        Ok(&open.file)
    }

    /// Closes all files but the one used last, which is probably being written. Returns whether there were others.
    fn close_some(&mut self) -> bool {
        let last = self.open.values().map(|open| open.used).max();
        let before = self.open.len();
        self.open.retain(|_, open| Some(open.used) == last);
        self.open.len() < before
    }

    /// Keeps a file open. One that is closed for it may be in use by operations: the kernel has a hold of its own on
    /// it.
    fn insert(&mut self, name: Name, file: File) {
        if self.open.len() >= OPEN_FILES_MAX
            && let Some(oldest) = self.open.iter().min_by_key(|(_, open)| open.used).map(|(name, _)| *name)
        {
            self.open.remove(&oldest);
        }
        self.open.insert(name, OpenFile { file: Arc::new(file), used: self.uses });
    }
}

impl Chore {
    fn carry_out(self) -> Done {
        let Self { log, directory, request } = self;
        let id = request.id();
        let fault = |error: io::Error| DiskFault::of(&error);
        let outcome = match request {
            Request::Commit { .. } | Request::Read { .. } | Request::Index { task: IndexTask::Read { .. }, .. } => {
                unreachable!("the poller does that")
            }
            Request::Prepare { slot, bytes, fill, .. } => {
                directory.prepare(slot, bytes, fill).map(|file| Product::Prepared(slot, file)).map_err(fault)
            }
            Request::Remove { slot, .. } => directory.remove(slot).map(|()| Product::Nothing).map_err(fault),
            Request::Note { content, .. } => directory.note(&content).map(|()| Product::Nothing).map_err(fault),
            Request::Index { slot, task: IndexTask::Build(source), .. } => {
                index::build(&mut LogReader::new(&directory), slot, &source)
                    .map(|content| Product::Content(Bytes::from_owner(content)))
            }
            Request::Index { slot, task: IndexTask::Write(content), .. } => {
                directory.write_index(slot, &content).map(|()| Product::Replaced(Name::Index(slot))).map_err(fault)
            }
            Request::Index { slot, task: IndexTask::Remove, .. } => {
                directory.remove_index(slot);
                Ok(Product::Replaced(Name::Index(slot)))
            }
            Request::RaiseFormat { to, .. } => {
                identity::allow(directory.path(), to).map(|()| Product::Nothing).map_err(|error| {
                    let what = match to {
                        Format::Compressed => "compressed",
                        Format::Tiered => "archived",
                        _ => "replicated",
                    };
                    tracing::warn!(
                        "Streams are not {what}, as the format of the store cannot be raised: {error}; \
                         check the store's permissions and free space"
                    );
                    DiskFault::Io(libc::EIO)
                })
            }
        };
        Done { log, id, outcome, free: directory.free_bytes(), is_aside: false }
    }

    /// For a chore that changes no file, so that nobody need wait for its end.
    fn carry_out_aside(self, finish: &Arc<impl Fn(Done) + Send + Sync + 'static>) {
        let (log, id, finish_there) = (self.log, self.request.id(), Arc::clone(finish));
        let spawned = std::thread::Builder::new().name("leat-index".into()).spawn(move || {
            host::lower_priority(NICENESS);
            // Other chores may have told of free space since this one has looked.
            finish_there(Done { free: None, is_aside: true, ..self.carry_out() });
        });
        if let Err(error) = spawned {
            finish(Done { log, id, outcome: Err(DiskFault::of(&error)), free: None, is_aside: true });
        }
    }
}

pub(crate) fn failed(log: LogId, id: RequestId, fault: DiskFault) -> Answer {
    Answer { log, id, outcome: Outcome::Failed(fault), free: None }
}

/// Requests are numbered by each log for itself.
fn tag(log: LogId, id: RequestId) -> u64 {
    debug_assert!(id.0 >> REQUEST_BITS == 0, "one every nanosecond for three days");
    u64::from(log.0) << REQUEST_BITS | id.0
}

fn untag(tag: u64) -> (LogId, RequestId) {
    (LogId((tag >> REQUEST_BITS) as u16), RequestId(tag & ((1 << REQUEST_BITS) - 1)))
}

#[cfg(test)]
#[path = "files_tests.rs"]
mod tests;
