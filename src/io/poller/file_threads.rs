//! Reads and writes of files by threads beside the shard, where there is no io_uring.
//!
//! Commits have a thread and reads have another, so that no read waits for a flush. Each does its work in the order in
//! which it was asked for. How much waits is bounded by those who ask: a log has one commit at a time, and a store
//! bounds its reads.
#![expect(unsafe_code, reason = "system calls without a safe wrapper")]

use std::fs::File;
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::thread::JoinHandle;

use crossbeam_channel::{Receiver, Sender, unbounded};
use smallvec::SmallVec;

use super::doorbell::Doorbell;
use super::operations::{Ended, Finished, read_ended};
use crate::storage::log::aligned::{AlignedBuf, Pool};

/// Work for one of the threads.
struct Task {
    file: Arc<File>,
    offset: u64,
    tag: u64,
    what: What,
}

enum What {
    /// Write these one behind the other, then flush.
    Commit(Vec<Arc<AlignedBuf>>),
    /// Fill this.
    Read(AlignedBuf, Arc<Pool>),
}

/// The threads for the files of one shard; each begins with the first work for it.
pub(crate) struct FileThreads {
    commits: Worker,
    reads: Worker,
    ended: Sender<Finished>,
    finished: Receiver<Finished>,
    /// Rung when something has ended.
    bell: Arc<Doorbell>,
    pool: Arc<Pool>,
}

impl FileThreads {
    /// Without any thread yet.
    pub(crate) fn new(bell: Arc<Doorbell>) -> Self {
        let (ended, finished) = unbounded();
        let [commits, reads] = ["leat-commits", "leat-reads"].map(Worker::new);
        Self { commits, reads, ended, finished, bell, pool: Arc::default() }
    }

    pub(crate) fn commit(&mut self, file: &Arc<File>, offset: u64, data: Vec<Arc<AlignedBuf>>, tag: u64) {
        let task = Task { file: Arc::clone(file), offset, tag, what: What::Commit(data) };
        self.commits.take(task, &self.ended, &self.bell);
    }

    pub(crate) fn read(&mut self, file: &Arc<File>, offset: u64, bytes: usize, tag: u64) {
        let mut buffer = self.pool.take_for(bytes);
        buffer.set_len(bytes);
        let task = Task { file: Arc::clone(file), offset, tag, what: What::Read(buffer, Arc::clone(&self.pool)) };
        self.reads.take(task, &self.ended, &self.bell);
    }

    pub(crate) fn finished(&self) -> Option<Finished> {
        self.finished.try_recv().ok()
    }

    pub(crate) fn has_finished(&self) -> bool {
        !self.finished.is_empty()
    }

    /// Gives back the memory of buffers that wait for reads.
    pub(crate) fn rest(&self) {
        self.pool.clear();
    }
}

/// A thread and the way to it.
struct Worker {
    name: &'static str,
    running: Option<(Sender<Task>, JoinHandle<()>)>,
}

impl Worker {
    fn new(name: &'static str) -> Self {
        Self { name, running: None }
    }

    fn take(&mut self, task: Task, ended: &Sender<Finished>, bell: &Arc<Doorbell>) {
        if self.running.is_none() {
            self.running = start(self.name, ended.clone(), Arc::clone(bell));
        }
        let refused = match &self.running {
            Some((tasks, _)) => tasks.send(task).err().map(|error| error.0),
            None => Some(task),
        };
        // Where no thread is to be had the shard waits for its disk.
        if let Some(task) = refused {
            let _ = ended.send(task.carry_out());
        }
    }
}

impl Drop for Worker {
    /// Waits until what was asked for is done.
    fn drop(&mut self) {
        if let Some((tasks, thread)) = self.running.take() {
            drop(tasks);
            // It has nothing to tell that anybody could act on now.
            let _ = thread.join();
        }
    }
}

fn start(name: &str, ended: Sender<Finished>, bell: Arc<Doorbell>) -> Option<(Sender<Task>, JoinHandle<()>)> {
    let (tasks, todo) = unbounded::<Task>();
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        for task in todo {
            // Nobody is left to tell when the poller goes; the work is done all the same.
            let _ = ended.send(task.carry_out());
            bell.ring();
        }
    });
    Some((tasks, thread.ok()?))
}

impl Task {
    fn carry_out(self) -> Finished {
        let Self { file, offset, tag, what } = self;
        let ended = match what {
            What::Commit(data) => commit(&file, offset, &data),
            What::Read(mut buffer, pool) => match again(|| file.read_at(&mut buffer, offset)) {
                Ok(read) => read_ended(buffer, &pool, read),
                Err(error) => Ended::Failed(error),
            },
        };
        Finished { tag, ended }
    }
}

fn commit(file: &File, offset: u64, data: &[Arc<AlignedBuf>]) -> Ended {
    let slices: SmallVec<[IoSlice<'_>; 16]> = data.iter().map(|buffer| IoSlice::new(buffer)).collect();
    let bytes: usize = data.iter().map(|buffer| buffer.len()).sum();
    let (count, offset) = (slices.len() as libc::c_int, offset as libc::off_t);
    let written = again(|| {
        // SAFETY: `IoSlice` has the layout of `iovec` (std guarantees it); slices outlive the call and are only read.
        let written = unsafe { libc::pwritev(file.as_raw_fd(), slices.as_ptr().cast(), count, offset) };
        usize::try_from(written).map_err(|_| io::Error::last_os_error())
    });
    match written.and_then(|written| if written == bytes { file.sync_data().map(|()| true) } else { Ok(false) }) {
        Ok(true) => Ended::Committed,
        Ok(false) => Ended::Short,
        Err(error) => Ended::Failed(error),
    }
}

/// Signals are no errors.
fn again(mut call: impl FnMut() -> io::Result<usize>) -> io::Result<usize> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            outcome => return outcome,
        }
    }
}
