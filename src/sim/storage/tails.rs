//! A torn last commit puts no replica in doubt, and a damaged one those whose records it may have held.
//!
//! A store with three replicas flushes a last commit, which the test then changes on the disk. The records are Raft states,
//! since those may hold any bytes.

use super::consumers::Protocol;
use super::disk::Disk;
use super::world::{ID, STORE};
use crate::base::clock::Clock;
use crate::storage::log::recovery::Files;
use crate::storage::log::segments::Sizes;
use crate::storage::log::{self, AlignedBuf, BLOCK_BYTES, DiskFault, Outcome, Request, Slot, StreamId, Urgency};
use crate::storage::store::{Options, Store};
use crate::storage::stream::Config;

const SECTOR: usize = 512;
/// The last commit has this in its first block.
const LAST: &[u8] = b"<the last commit>";
const NOBODY: [bool; 3] = [false; 3];
const FIRST: [bool; 3] = [true, false, false];
const ALL: [bool; 3] = [true; 3];

struct Case {
    disk: Disk,
    store: Store,
    options: Options,
    replicas: [StreamId; 3],
}

impl Case {
    fn new(segment_bytes: u32) -> Self {
        let log = log::Options { sizes: Sizes { min: segment_bytes, max: segment_bytes }, ..Default::default() };
        let options = Options { log, ..Default::default() };
        let mut store = Store::create(ID, STORE, options);
        let replicas = [(); 3].map(|()| store.create_replica(&Clock::at(1), Config::default(), b"", b"state").0);
        let mut case = Self { disk: Disk::new(0), store, options, replicas };
        case.commit(&[]);
        case
    }

    /// The first replica has written this behind [`LAST`].
    fn ending_with(state: &[u8]) -> Self {
        let mut case = Self::new(1 << 20);
        case.commit(&[(0, &[LAST, state].concat())]);
        case
    }

    /// No time passes, so no later batch proves it.
    fn commit(&mut self, states: &[(usize, &[u8])]) {
        let (now, protocol) = (&Clock::at(1), &mut Protocol::default());
        for (replica, state) in states {
            self.store.replicator().save_replica_state(now, self.replicas[*replica], state, Urgency::Now);
        }
        loop {
            let mut requests = Vec::new();
            let next = self.store.turn(now, protocol, &mut requests);
            self.disk.submit(&mut requests);
            match self.disk.step() {
                Some((id, outcome)) => self.store.completed(now, id, outcome, protocol),
                None if next.again => {}
                None => return,
            }
        }
    }

    /// The disk after a change to the bytes from the beginning of the last commit on.
    fn changed(&self, change: impl FnOnce(&mut [u8])) -> Disk {
        let mut disk = self.disk.clone();
        disk.alter(LAST, |file, at| change(&mut file[at - at % BLOCK_BYTES..]));
        disk
    }

    fn open(&self, files: &mut impl Files) -> Store {
        let opened = Store::open(files, &Clock::at(2), ID, STORE, self.options).expect("opens");
        assert!(!opened.report.repairs.iter().any(|repair| repair.is_damage()), "{:?}", opened.report);
        opened.store
    }

    fn doubts_on(&self, files: &mut impl Files) -> [bool; 3] {
        let store = self.open(files);
        assert_eq!(store.replica(self.replicas[0]).expect("is there").state(), b"state", "the commit is cut off");
        self.replicas.map(|of| store.replica(of).expect("is there").may_have_lost())
    }

    fn doubts(&self, change: impl FnOnce(&mut [u8])) -> [bool; 3] {
        self.doubts_on(&mut self.changed(change))
    }
}

fn noise(bytes: usize) -> Vec<u8> {
    let mut rng = fastrand::Rng::with_seed(bytes as u64);
    (0..bytes).map(|_| rng.u8(1..)).collect()
}

fn sector(bytes: &mut [u8], number: usize) -> &mut [u8] {
    &mut bytes[number * SECTOR..][..SECTOR]
}

#[test]
fn sectors_that_were_never_written_cause_no_doubt() {
    let state = [LAST, &noise(350)].concat();
    // With further streams the index takes two sectors.
    for streams in [0, 2] {
        let mut case = Case::new(1 << 20);
        (0..streams).for_each(|_| _ = case.store.create_stream(&Clock::at(1), Config::default(), b"meta"));
        case.commit(&[0, 1, 2].map(|replica| (replica, &state[..])));
        for lost in 1..16_usize {
            let sectors = (0..4).filter(|number| lost >> number & 1 == 1);
            assert_eq!(case.doubts(|bytes| sectors.for_each(|at| sector(bytes, at).fill(0))), NOBODY, "{lost:b}");
        }
    }
}

#[test]
fn a_flipped_bit_causes_doubt_even_beside_blank_sectors() {
    // Its zeros begin with a sector, as those of a torn write do.
    let mut state = noise(2 * SECTOR - 256 - 3 - LAST.len());
    state.extend([vec![0; 2 * SECTOR], vec![1]].concat());
    let case = Case::ending_with(&state);
    case.changed(|bytes| assert!(bytes[2 * SECTOR - 1] != 0 && bytes[2 * SECTOR] == 0 && bytes[4 * SECTOR] == 1));
    for at in (0..96).chain((96..256).step_by(7)) {
        assert_eq!(case.doubts(|bytes| bytes[at] ^= 1 << (at % 8)), ALL, "byte {at} of header and index");
    }
    assert_eq!(case.doubts(|bytes| bytes[12] ^= 16), ALL, "an index that seems to reach into the zeros");
    for at in (256..=4 * SECTOR).step_by(64) {
        assert_eq!(case.doubts(|bytes| bytes[at] ^= 1), FIRST, "byte {at}");
    }
    assert_eq!(case.doubts(|bytes| bytes[700] ^= 0xff), FIRST);
}

#[test]
fn zeros_of_the_content_hide_no_damage() {
    let case = Case::ending_with(&[0; 3000]);
    assert_eq!(case.doubts(|bytes| bytes[1100..1300].fill(7)), FIRST);
}

#[test]
fn old_bytes_cause_doubt_unless_they_begin_a_batch() {
    let case = Case::ending_with(&noise(3 * BLOCK_BYTES));
    assert_eq!(case.doubts(|bytes| bytes[BLOCK_BYTES..].fill(7)), FIRST);
    let old_batch = |bytes: &mut [u8]| {
        bytes.copy_within(..SECTOR, BLOCK_BYTES);
        let offset = u32::from_le_bytes(bytes[20..24].try_into().unwrap()) + BLOCK_BYTES as u32;
        bytes[BLOCK_BYTES + 20..][..4].copy_from_slice(&offset.to_le_bytes());
    };
    assert_eq!(case.doubts(old_batch), NOBODY);
}

#[test]
fn doubt_reaches_the_later_batches_of_the_commit() {
    let mut case = Case::new(4 << 20);
    case.commit(&[(0, &[LAST, &vec![7; 1500 << 10]].concat()), (1, b"later")]);
    assert_eq!(case.doubts(|bytes| bytes[5000] ^= 1), [true, true, false]);
    let both = |bytes: &mut [u8]| {
        bytes[5000] ^= 1;
        bytes[memchr::memmem::rfind(bytes, b"LBAT").unwrap() + 48] ^= 1;
    };
    assert_eq!(case.doubts(both), ALL);
}

#[test]
fn the_first_commit_of_a_segment_is_no_exception() {
    let mut case = Case::new(1 << 20);
    let (now, protocol, noted, mut requests) =
        (&Clock::at(1), &mut Protocol::default(), case.disk.note().unwrap(), Vec::new());
    case.store.replicator().save_replica_state(
        now,
        case.replicas[0],
        &[LAST, &noise(3 * BLOCK_BYTES)].concat(),
        Urgency::Now,
    );
    case.store.turn(now, protocol, &mut requests);
    // A commit that fails is written again at the beginning of the next segment.
    let [Request::Commit { id, .. }] = requests[..] else { panic!("nothing else is to be done") };
    case.store.completed(now, id, Outcome::Failed(DiskFault::Io(libc::EIO)), protocol);
    case.commit(&[]);
    let doubts = |change: fn(&mut [u8])| {
        let mut disk = case.disk.clone();
        disk.alter(LAST, |file, at| {
            assert_eq!(at / BLOCK_BYTES, 1);
            change(file);
        });
        case.doubts_on(&mut Altered { disk, note: noted.clone(), is_encrypted: false })
    };
    assert_eq!(doubts(|file| file[2 * BLOCK_BYTES..].fill(0)), NOBODY);
    assert_eq!(doubts(|file| file[SECTOR..BLOCK_BYTES].fill(0)), NOBODY);
    assert_eq!(doubts(|file| file[2 * BLOCK_BYTES] ^= 1), FIRST);
    assert_eq!(doubts(|file| file[50] ^= 1), FIRST);
}

#[test]
fn a_torn_write_over_a_damaged_one_ends_no_doubt() {
    let mut case = Case::ending_with(&noise(2000));
    case.disk = case.changed(|bytes| bytes[1000] ^= 1);
    case.store = case.open(&mut case.disk.clone());
    case.commit(&[(0, &[LAST, &noise(2 * BLOCK_BYTES)].concat())]);
    assert!(case.doubts(|bytes| bytes[BLOCK_BYTES..].fill(0))[0]);
}

/// A flipped bit spoils 16 bytes there, and zeros of the content are no zeros on the disk.
#[test]
fn an_encrypted_store_goes_by_the_bytes_on_the_disk() {
    let case = Case::ending_with(&[noise(2 * SECTOR - 256 - 3 - LAST.len()), vec![0; 2 * SECTOR]].concat());
    for unit in (0..2 * SECTOR).step_by(16) {
        let mut disk = case.changed(|bytes| bytes[unit..unit + 16].iter_mut().for_each(|byte| *byte ^= 0x5a));
        let note = disk.note().unwrap();
        assert!(case.doubts_on(&mut Altered { disk, note, is_encrypted: true })[0], "byte {unit}");
    }
}

/// A disk with another note, or on which no sector that was written is blank.
struct Altered {
    disk: Disk,
    note: Option<Vec<u8>>,
    is_encrypted: bool,
}

impl Files for Altered {
    fn slots(&mut self) -> Result<Vec<(Slot, u64)>, DiskFault> {
        self.disk.slots()
    }

    fn read(&mut self, slot: Slot, offset: u32, bytes: usize) -> Result<AlignedBuf, DiskFault> {
        self.disk.read(slot, offset, bytes)
    }

    fn read_stored(&mut self, slot: Slot, offset: u32, bytes: usize) -> Result<AlignedBuf, DiskFault> {
        let mut stored = self.disk.read(slot, offset, bytes)?;
        stored.iter_mut().for_each(|byte| *byte |= u8::from(self.is_encrypted));
        Ok(stored)
    }

    fn note(&mut self) -> Result<Option<Vec<u8>>, DiskFault> {
        Ok(self.note.clone())
    }

    fn flush(&mut self, slot: Slot) -> Result<(), DiskFault> {
        self.disk.flush(slot)
    }
}
