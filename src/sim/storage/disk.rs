//! A disk that forgets what was not flushed.
//!
//! Requests are carried out one at a time, in random order. A file is what was flushed plus, over it, sectors that were
//! written since. A power cut decides for each of those sectors alone whether it reached the disk or not; so it does for
//! what was on its way. That is what disks promise, and all that a store needs to go on at once. A crash leaves some of
//! those sectors as garbage too, as a cheap disk may: that must cost nothing but time. The note is exchanged as a whole or not at all. Beside that there are failing
//! writes and flushes, and a disk that is full.
//!
//! And there are faults of which nobody is told: a write that lands elsewhere or nowhere while its place keeps what was
//! there, and bits that flip in what was flushed long ago.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::storage::log::aligned::AlignedBuf;
use crate::storage::log::index;
use crate::storage::log::recovery::Files;
use crate::storage::log::{BLOCK_BYTES, DiskFault, IndexTask, Note, Outcome, Request, RequestId, SegmentNo, Slot};

const SECTOR: usize = 512;

#[derive(Clone, Debug, Default)]
pub(in crate::sim) struct File {
    /// What is flushed: these bytes, and then zeros up to `flushed_len`. Most of most files is never written.
    flushed: Vec<u8>,
    flushed_len: usize,
    written: BTreeMap<usize, [u8; SECTOR]>,
}

impl File {
    fn write(&mut self, offset: usize, data: &[u8]) {
        for (index, sector) in data.chunks_exact(SECTOR).enumerate() {
            self.written.insert(offset / SECTOR + index, sector.try_into().unwrap());
        }
    }

    fn flush(&mut self) {
        for (sector, bytes) in std::mem::take(&mut self.written) {
            self.put(sector, &bytes);
        }
    }

    /// Writes whole sectors, from this one on, and flushes them alone.
    fn put(&mut self, sector: usize, bytes: &[u8]) {
        let (start, bytes) = (sector * SECTOR, &bytes[..bytes.len() / SECTOR * SECTOR]);
        if self.flushed.len() < start {
            self.flushed.resize(start, 0);
        }
        let (within, beyond) = bytes.split_at(bytes.len().min(self.flushed.len() - start));
        self.flushed[start..start + within.len()].copy_from_slice(within);
        self.flushed.extend_from_slice(beyond);
        self.flushed_len = self.flushed_len.max(self.flushed.len());
    }

    fn read(&self, offset: usize, bytes: usize) -> AlignedBuf {
        let end = self.len().min(offset + bytes);
        if offset >= end {
            return AlignedBuf::new();
        }
        let flushed = &self.flushed[offset.min(self.flushed.len())..end.min(self.flushed.len())];
        let mut out = AlignedBuf::padded(flushed, end - offset);
        for (sector, bytes) in self.written.range(offset / SECTOR..end.div_ceil(SECTOR)) {
            let at = sector * SECTOR - offset;
            out[at..at + SECTOR].copy_from_slice(bytes);
        }
        out
    }

    fn contains(&self, wanted: &[u8]) -> bool {
        let has = |bytes: &[u8]| memchr::memmem::find(bytes, wanted).is_some();
        // What is wanted may end in zeros.
        let is_plain = self.written.is_empty() && self.flushed.ends_with(&vec![0; wanted.len()]);
        if is_plain { has(&self.flushed) } else { has(&self.read(0, self.len())) }
    }

    /// Cuts it off there.
    pub(in crate::sim) fn cut(&mut self, bytes: usize) {
        self.flush();
        self.flushed.truncate(bytes);
        self.flushed_len = self.flushed_len.min(bytes);
    }

    fn len(&self) -> usize {
        let written = self.written.last_key_value().map_or(0, |(sector, _)| (sector + 1) * SECTOR);
        self.flushed_len.max(written)
    }
}

/// How often things go wrong, in thousandths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::sim) struct Faults {
    /// Writes and flushes that fail.
    pub(in crate::sim) commits: u32,
    /// Reads that fail.
    pub(in crate::sim) reads: u32,
    /// Files that cannot be made ready, and notes that cannot be written.
    pub(in crate::sim) prepares: u32,
    /// Writes that land in another place, or in none, and are reported as done.
    pub(in crate::sim) misdirected: u32,
}

/// The disk of one log.
#[derive(Clone, Debug)]
pub(in crate::sim) struct Disk {
    rng: fastrand::Rng,
    files: BTreeMap<Slot, File>,
    indexes: BTreeMap<Slot, Vec<u8>>,
    /// Reads of indexes that have succeeded, other than those of their headers.
    pub(in crate::sim) index_reads: u64,
    /// What reads have asked for, of segments and of indexes.
    pub(in crate::sim) bytes_read: u64,
    /// The note of the newest segment.
    note: Option<Vec<u8>>,
    /// The format of the store has been raised for compressed runs.
    pub(in crate::sim) allows_compression: bool,
    pending: Vec<Request>,
    /// Writes of indexes stay pending.
    pub(in crate::sim) stalls_index_writes: bool,
    /// So do reads, of segments and of indexes.
    pub(in crate::sim) stalls_reads: bool,
    pub(in crate::sim) faults: Faults,
    /// Every read of this file fails in this way.
    pub(in crate::sim) broken: Option<(Slot, DiskFault)>,
    /// Bytes that all files may have.
    pub(in crate::sim) capacity: u64,
    /// Flushes that succeeded.
    pub(in crate::sim) flushes: u64,
    /// Silent faults so far: writes that went astray, and sectors that have rotted.
    pub(in crate::sim) silent: u64,
}

impl Disk {
    pub(in crate::sim) fn new(seed: u64) -> Self {
        Self {
            rng: fastrand::Rng::with_seed(seed ^ 0xD15C),
            files: BTreeMap::new(),
            indexes: BTreeMap::new(),
            index_reads: 0,
            bytes_read: 0,
            note: None,
            allows_compression: false,
            pending: Vec::new(),
            stalls_index_writes: false,
            stalls_reads: false,
            faults: Faults::default(),
            broken: None,
            capacity: u64::MAX,
            flushes: 0,
            silent: 0,
        }
    }

    pub(in crate::sim) fn submit(&mut self, requests: &mut Vec<Request>) {
        self.pending.append(requests);
    }

    /// Bytes that are left of the capacity.
    pub(in crate::sim) fn free(&self) -> u64 {
        self.capacity.saturating_sub(self.files.values().map(|file| file.len() as u64).sum())
    }

    /// Takes away the file of a slot, or puts one back.
    pub(in crate::sim) fn exchange(&mut self, slot: Slot, file: Option<File>) -> Option<File> {
        match file {
            Some(file) => self.files.insert(slot, file),
            None => self.files.remove(&slot),
        }
    }

    /// The segment that the note names, and its file.
    pub(in crate::sim) fn noted(&self) -> Option<(SegmentNo, Slot)> {
        let note = Note::parse(self.note.as_ref()?).expect("a note is whole, or not there");
        Some((note.segment, note.slot))
    }

    /// Whether these bytes are in any file.
    pub(in crate::sim) fn contains(&self, wanted: &[u8]) -> bool {
        self.files.values().any(|file| file.contains(wanted))
    }

    pub(in crate::sim) fn an_index_contains(&self, wanted: &[u8]) -> bool {
        self.indexes.values().any(|file| memchr::memmem::find(file, wanted).is_some())
    }

    /// Flips a bit in each sector of each index, but for the headers.
    pub(in crate::sim) fn spoil_each_index(&mut self) {
        self.indexes
            .values_mut()
            .flat_map(|file| file.iter_mut().skip(BLOCK_BYTES).step_by(SECTOR))
            .for_each(|byte| *byte ^= 1);
    }

    pub(in crate::sim) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Carries out one of the requests.
    pub(in crate::sim) fn step(&mut self) -> Option<(RequestId, Outcome)> {
        let is_stalled = |request: &Request| match request {
            Request::Index { task: IndexTask::Write(_), .. } => self.stalls_index_writes,
            Request::Index { task: IndexTask::Build(_) | IndexTask::Read { .. }, .. } | Request::Read { .. } => {
                self.stalls_reads
            }
            _ => false,
        };
        if self.pending.iter().all(is_stalled) {
            return None;
        }
        let mut chosen = std::iter::repeat_with(|| self.rng.usize(..self.pending.len()));
        let index = chosen.find(|index| !is_stalled(&self.pending[*index]))?;
        let request = self.pending.swap_remove(index);
        Some(self.carry_out(request))
    }

    fn fails(&mut self, thousandths: u32) -> bool {
        thousandths > 0 && self.rng.u32(..1000) < thousandths
    }

    fn carry_out(&mut self, request: Request) -> (RequestId, Outcome) {
        match request {
            Request::Prepare { id, slot, bytes, .. } => {
                let others = self.files.iter().filter(|(other, _)| **other != slot).map(|(_, file)| file.len() as u64);
                if others.sum::<u64>() + u64::from(bytes) > self.capacity {
                    return (id, Outcome::Failed(DiskFault::Full));
                }
                if self.fails(self.faults.prepares) {
                    return (id, Outcome::Failed(DiskFault::Io(libc::EIO)));
                }
                let file = File {
                    flushed: Vec::with_capacity(bytes as usize),
                    flushed_len: bytes as usize,
                    written: BTreeMap::new(),
                };
                self.files.insert(slot, file);
                self.indexes.remove(&slot);
                (id, Outcome::Done)
            }
            Request::Commit { id, slot, offset, data } => {
                if self.fails(self.faults.misdirected) && self.files.contains_key(&slot) {
                    self.misdirect(&data);
                    return (id, Outcome::Done);
                }
                let fails = self.fails(self.faults.commits);
                let Some(file) = self.files.get_mut(&slot) else {
                    return (id, Outcome::Failed(DiskFault::Missing));
                };
                let mut at = offset as usize;
                if fails {
                    for (index, part) in data.iter().enumerate() {
                        if self.rng.u8(..2) == 0 && index > 0 {
                            break;
                        }
                        file.write(at, part);
                        at += part.len();
                    }
                    // Some of it is on disk, the kernel has forgotten the rest, and says nothing of which.
                    let rng = &mut self.rng;
                    for (sector, bytes) in std::mem::take(&mut file.written) {
                        if rng.bool() {
                            file.put(sector, &bytes);
                        }
                    }
                    return (id, Outcome::Failed(DiskFault::Io(libc::EIO)));
                }
                file.flush();
                for part in data {
                    file.put(at / SECTOR, &part);
                    at += part.len();
                }
                self.flushes += 1;
                (id, Outcome::Done)
            }
            Request::Read { id, slot, offset, bytes } => {
                self.bytes_read += u64::from(bytes);
                // A block that fails by itself is a bad sector, whose content is lost: only longer reads, and the head
                // that is asked for to tell the one from the other, fail for nothing.
                let may_fail = bytes as usize > BLOCK_BYTES || offset == 0;
                if let Some((_, fault)) = self.broken.filter(|(broken, _)| *broken == slot) {
                    return (id, Outcome::Failed(fault));
                }
                if may_fail && self.fails(self.faults.reads) {
                    return (id, Outcome::Failed(DiskFault::Io(libc::EIO)));
                }
                match self.files.get(&slot) {
                    Some(file) => (id, Outcome::Read(Bytes::from_owner(file.read(offset as usize, bytes as usize)))),
                    None => (id, Outcome::Failed(DiskFault::Missing)),
                }
            }
            Request::Remove { id, slot } => {
                self.files.remove(&slot);
                self.indexes.remove(&slot);
                (id, Outcome::Done)
            }
            Request::RaiseFormat { id, .. } => {
                let fails = self.fails(self.faults.prepares);
                self.allows_compression |= !fails;
                (id, if fails { Outcome::Failed(DiskFault::Io(libc::EIO)) } else { Outcome::Done })
            }
            Request::Index { id, slot, task } => (id, self.index_task(slot, task).unwrap_or_else(Outcome::Failed)),
            Request::Note { id, content } => {
                if self.fails(self.faults.prepares) {
                    // Under its name perhaps, but that may not be flushed.
                    if self.rng.bool() {
                        self.note = Some(content);
                    }
                    return (id, Outcome::Failed(DiskFault::Io(libc::EIO)));
                }
                self.note = Some(content);
                (id, Outcome::Done)
            }
        }
    }

    fn index_task(&mut self, slot: Slot, task: IndexTask) -> Result<Outcome, DiskFault> {
        let rate = if matches!(task, IndexTask::Write(_)) { self.faults.prepares } else { self.faults.reads };
        if !matches!(task, IndexTask::Remove) && self.fails(rate) {
            return Err(DiskFault::Io(libc::EIO));
        }
        match task {
            IndexTask::Build(source) => {
                return Ok(Outcome::Read(Bytes::from_owner(index::build(self, slot, &source)?)));
            }
            IndexTask::Read { offset, bytes } => {
                let rest =
                    self.indexes.get(&slot).ok_or(DiskFault::Missing)?.get(offset as usize..).unwrap_or_default();
                self.bytes_read += u64::from(bytes);
                self.index_reads += u64::from(offset > 0);
                return Ok(Outcome::Read(Bytes::copy_from_slice(&rest[..rest.len().min(bytes as usize)])));
            }
            IndexTask::Write(content) => drop(self.indexes.insert(slot, content.into())),
            IndexTask::Remove => drop(self.indexes.remove(&slot)),
        }
        Ok(Outcome::Done)
    }

    /// Indexes are not flushed: one in four is damaged, cut off or gone.
    fn spoil_indexes(&mut self) {
        let rng = &mut self.rng;
        self.indexes.retain(|_, file| {
            let at = rng.usize(..file.len().max(1));
            match rng.u8(..12) {
                0 => file.iter_mut().skip(at).take(SECTOR).for_each(|byte| *byte = rng.u8(..)),
                1 => file.truncate(at / BLOCK_BYTES * BLOCK_BYTES),
                fate => return fate > 2,
            }
            true
        });
    }

    /// Writes to some place of some file, or nowhere. Its own place keeps what it has.
    fn misdirect(&mut self, data: &[std::sync::Arc<AlignedBuf>]) {
        self.silent += 1;
        let bytes = data.iter().map(|part| part.len()).sum::<usize>();
        let index = self.rng.usize(..=self.files.len());
        let Some(file) = self.files.values_mut().nth(index).filter(|file| file.flushed_len >= bytes) else { return };
        // Mostly where something is.
        let used = file.flushed.iter().rposition(|byte| *byte != 0).map_or(0, |last| last / BLOCK_BYTES + 1);
        let blocks = (file.flushed_len - bytes) / BLOCK_BYTES;
        let mut at = self.rng.usize(..=blocks.min(used)) * BLOCK_BYTES;
        for part in data {
            file.write(at, part);
            at += part.len();
        }
        file.flush();
    }

    /// Bits flip in so many sectors of what was flushed.
    pub(in crate::sim) fn rot(&mut self, sectors: u32) {
        for _ in 0..sectors {
            let index = self.rng.usize(..self.files.len().max(1));
            let Some(file) = self.files.values_mut().nth(index) else { return };
            let used = file.flushed.iter().rposition(|byte| *byte != 0).map_or(0, |last| last / SECTOR + 1);
            if used == 0 {
                continue;
            }
            self.silent += 1;
            let at = self.rng.usize(..used) * SECTOR;
            for _ in 0..self.rng.usize(1..9) {
                let (bit, at) = (1 << self.rng.u8(..8), at + self.rng.usize(..SECTOR));
                // The file may have been cut within the sector.
                file.flushed.get_mut(at).into_iter().for_each(|byte| *byte ^= bit);
            }
        }
    }

    /// Flips a bit wherever these bytes are. Where they are in a batch, `in_head` flips one of its header instead.
    pub(in crate::sim) fn flip(&mut self, wanted: &[u8], in_head: bool) {
        assert!(self.contains(wanted), "there is nothing to damage");
        for file in self.files.values_mut() {
            for at in memchr::memmem::find_iter(&file.flushed, wanted).collect::<Vec<_>>() {
                let head = memchr::memmem::rfind(&file.flushed[..at], b"LBAT").filter(|_| in_head);
                file.flushed[head.map_or(at, |head| head + 48)] ^= 1;
            }
        }
    }

    /// The commit that is on its way reaches the disk without its last batch, as when the process is killed in the
    /// middle of the write. A crash has to follow.
    pub(in crate::sim) fn tear(&mut self) {
        for mut request in std::mem::take(&mut self.pending) {
            if let Request::Commit { data, .. } = &mut request {
                data.pop();
                self.carry_out(request);
            }
        }
    }

    /// What is on its way never arrives.
    pub(in crate::sim) fn drop_requests(&mut self) {
        self.pending.clear();
    }

    /// Changes the flushed bytes of the file that holds `wanted`. `change` is told where that is.
    pub(in crate::sim) fn alter(&mut self, wanted: &[u8], change: impl FnOnce(&mut [u8], usize)) {
        let find = |file: &File| memchr::memmem::find(&file.flushed, wanted);
        let (at, file) = self.files.values_mut().find_map(|file| Some((find(file)?, file))).expect("it is on the disk");
        change(&mut file.flushed, at);
    }

    /// The machine stops: what was not flushed survives or is gone, sector by sector.
    pub(in crate::sim) fn cut_power(&mut self) {
        self.stop(0);
    }

    /// The same, or it is garbage.
    pub(in crate::sim) fn crash(&mut self) {
        self.stop(30);
    }

    fn stop(&mut self, garbage_percent_max: u32) {
        for request in std::mem::take(&mut self.pending) {
            match request {
                Request::Commit { slot, offset, data, .. } => {
                    let Some(file) = self.files.get_mut(&slot) else { continue };
                    let mut at = offset as usize;
                    for part in data {
                        file.write(at, &part);
                        at += part.len();
                    }
                }
                Request::Prepare { slot, bytes, .. } => {
                    let share = self.rng.usize(..=bytes as usize) / BLOCK_BYTES * BLOCK_BYTES;
                    match self.rng.u8(..3) {
                        // Never made, or made anew in part; an old file keeps the rest of its bytes.
                        0 => {}
                        _ => {
                            let (free, file) = (self.free() as usize, self.files.entry(slot).or_default());
                            let share = share.min(file.len().saturating_add(free) / BLOCK_BYTES * BLOCK_BYTES);
                            let zeros = share.min(file.flushed.len());
                            file.flushed[..zeros].fill(0);
                            file.flushed_len = file.flushed_len.max(share);
                        }
                    }
                }
                Request::Note { content, .. } => {
                    if self.rng.bool() {
                        self.note = Some(content);
                    }
                }
                Request::RaiseFormat { .. } | Request::Read { .. } | Request::Remove { .. } | Request::Index { .. } => {
                }
            }
        }
        self.spoil_indexes();
        let rng = &mut self.rng;
        // How likely each outcome is differs from crash to crash.
        let (survives, rots) = (rng.u32(..=100), rng.u32(..=garbage_percent_max));
        for file in self.files.values_mut() {
            for (sector, mut bytes) in std::mem::take(&mut file.written) {
                let fate = rng.u32(..100);
                if fate < rots {
                    rng.fill(&mut bytes);
                    file.put(sector, &bytes);
                } else if rng.u32(..100) < survives {
                    file.put(sector, &bytes);
                }
            }
        }
    }
}

impl Files for Disk {
    fn slots(&mut self) -> Result<Vec<(Slot, u64)>, DiskFault> {
        Ok(self.files.iter().map(|(slot, file)| (*slot, file.len() as u64)).collect())
    }

    fn read(&mut self, slot: Slot, offset: u32, bytes: usize) -> Result<AlignedBuf, DiskFault> {
        self.files.get(&slot).map(|file| file.read(offset as usize, bytes)).ok_or(DiskFault::Missing)
    }

    fn note(&mut self) -> Result<Option<Vec<u8>>, DiskFault> {
        Ok(self.note.clone())
    }

    fn flush(&mut self, slot: Slot) -> Result<(), DiskFault> {
        self.files.get_mut(&slot).map(File::flush).ok_or(DiskFault::Missing)
    }
}
