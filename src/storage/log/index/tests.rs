//! An index lists exactly what the batches of its segment hold.

use super::*;
use crate::base::subject::matches;
use crate::storage::log::recovery::Files;
use crate::storage::log::{AlignedBuf, BatchBuilder, BatchNo, DiskFault, Head, Message, Slot};

const SOURCE: Source =
    Source { log: LogId(1), store_tag: 7, segment: SegmentNo(3), end: 0, is_sealed: true, batches: Vec::new() };

struct Segment(Vec<u8>);

impl Files for Segment {
    fn slots(&mut self) -> Result<Vec<(Slot, u64)>, DiskFault> {
        Ok(vec![(Slot(0), self.0.len() as u64)])
    }

    fn read(&mut self, _: Slot, offset: u32, bytes: usize) -> Result<AlignedBuf, DiskFault> {
        let (rest, mut read) = (&self.0[offset as usize..], AlignedBuf::new());
        read.extend_from_slice(&rest[..bytes.min(rest.len())]);
        Ok(read)
    }

    fn note(&mut self) -> Result<Option<Vec<u8>>, DiskFault> {
        Ok(None)
    }

    fn flush(&mut self, _: Slot) -> Result<(), DiskFault> {
        Ok(())
    }
}

fn stream() -> StreamId {
    StreamId::new(5).unwrap()
}

impl Segment {
    /// One batch for each thousand of these numbers and subjects.
    fn of(messages: &[(u64, String)]) -> Self {
        let (mut file, mut builder, mut image) = (vec![0; BLOCK_BYTES], BatchBuilder::default(), AlignedBuf::new());
        for (batch, messages) in (2..).zip(messages.chunks(1000)) {
            for (seq, subject) in messages {
                let (seq, time, subject) = (*seq, 70 + *seq as Time / 3, subject.as_bytes());
                let message = Message { seq, time, subject, payload: b"abc", ..Message::default() };
                builder.message(stream(), 1, &message);
            }
            let head = Head {
                log: SOURCE.log,
                store_tag: SOURCE.store_tag,
                position: Position::new(SOURCE.segment, file.len() as u32),
                batch: BatchNo(batch),
                flushed_upto: BatchNo(1),
                time: 0,
                checkpoint: None,
                chain: 0,
                epoch: 1,
            };
            builder.seal(&head, &mut image);
            file.extend_from_slice(&image);
        }
        Self(file)
    }

    fn index(&mut self) -> (AlignedBuf, Header, Directory) {
        let source = Source { end: self.0.len() as u32, ..SOURCE };
        let file = build(self, Slot(0), &source).unwrap();
        let header = Header::parse(&file, SOURCE.store_tag, SOURCE.log, SOURCE.segment).unwrap();
        let directory = Bytes::copy_from_slice(header.directory.within(&file, 0).unwrap());
        (file, header, Directory::decode(&directory, header.has_times).unwrap())
    }
}

fn select(file: &[u8], directory: &Directory, filter: &str) -> Vec<u64> {
    let (filters, mut seqs) = ([filter.as_bytes().into()], Vec::new());
    for section in &directory.sections {
        for part in directory.subject_parts(section, &filters) {
            section.visit(part.within(file, 0).unwrap(), &filters, |_, posting| seqs.push(posting.seq)).unwrap();
        }
    }
    seqs.sort_unstable();
    seqs
}

#[test]
fn filters_select_what_they_match() {
    let long = "x".repeat(FENCE_BYTES + 9);
    let subject = |seq: u64| match seq % 50 {
        0 => format!("{long}.{}", seq % 700),
        1..20 => "dense".to_owned(),
        _ => format!("a.{}.{}", seq % 13, seq % 3001),
    };
    let messages: Vec<_> = (1..40_000).map(|seq| (3 * seq, subject(seq))).collect();
    let (file, header, directory) = Segment::of(&messages).index();
    assert_eq!((header.file_bytes() as usize, directory.sections.len()), (file.len(), 2));
    for filter in ["dense", "a.1.*", "a.1.1", "*.12.>", "a", "b.>", &format!("{long}.350"), &format!("{long}.*")] {
        let matching = messages.iter().filter(|(_, subject)| matches(filter.as_bytes(), subject.as_bytes()));
        assert_eq!(select(&file, &directory, filter), matching.map(|(seq, _)| *seq).collect::<Vec<_>>(), "{filter}");
    }
    let section = directory.section(stream(), 3).unwrap();
    assert_eq!(directory.subject_parts(section, &[b"a.1.1"[..].into()]).len(), 1);
}

#[test]
fn the_bloom_filter_allows_what_is_there_and_little_else() {
    let messages: Vec<_> = (1..40_000).map(|seq| (seq, format!("a.{seq}"))).collect();
    let (file, header, directory) = Segment::of(&messages).index();
    let allowed = |subjects: Range<u64>, section: Option<&Section>| {
        let hashes = subjects.map(|number| SubjectHash::new(stream(), format!("a.{number}").as_bytes()));
        hashes.filter(|hash| hash.may_be_in(header.bloom().block(*hash).within(&file, 0).unwrap(), section)).count()
    };
    let (first, second) = (directory.section(stream(), 1), directory.section(stream(), 39_999));
    assert_eq!([allowed(1..40_000, None), allowed(1..30_001, first)], [39_999, 30_000]);
    let wrongly = [allowed(50_000..60_000, None), allowed(1..10_001, second)];
    assert!(wrongly.iter().all(|count| *count < 200), "{wrongly:?}");

    let other_build = Bloom { directory: Part { crc: header.directory.crc ^ 1, ..header.directory }, ..header.bloom() };
    assert_eq!(other_build.block(SubjectHash::new(stream(), b"a.1")).within(&file, 0), None);
}

#[test]
fn postings_have_the_times_and_sizes_of_their_records() {
    let messages = Vec::from_iter((1..).zip(["a", "a", "a", "bbb", "a", "c"].map(str::to_owned)));
    let (file, _, directory) = Segment::of(&messages).index();
    let (part, mut found) = (directory.subject_parts[0].part.within(&file, 0).unwrap(), Vec::new());
    directory.sections[0].visit(part, &[b">"[..].into()], |_, posting| found.push(posting)).unwrap();
    let posting =
        |(seq, time, record)| Posting { seq, time, sizes: Some(Sizes { record, reply: 0, headers: 0, payload: 3 }) };
    assert_eq!(found, [(1, 70, 9), (2, 70, 7), (3, 71, 7), (5, 71, 9), (4, 71, 11), (6, 72, 9)].map(posting));
}

#[test]
fn an_index_without_times_is_read() {
    let mut block = [&b"LEATIDX1"[..], &[7, 1, 3], &[0; 12]].concat();
    block.resize(BLOCK_BYTES - 4, 0);
    block.extend_from_slice(&crc32fast::hash(&block).to_le_bytes());
    let header = Header::parse(&block, SOURCE.store_tag, SOURCE.log, SOURCE.segment).unwrap();
    // One section of stream 5 with the numbers 8 and 9, and no parts.
    let directory = Directory::decode(&Bytes::from_static(&[1, 5, 8, 9, 0]), header.has_times).unwrap();
    let (section, mut found) = (directory.section(stream(), 9).unwrap(), Vec::new());
    let part = [0, 1, b'a', 7, 0, 9, 0, 0, 3, 1, 0];
    section.visit(&part, &[b"a"[..].into()], |_, posting| found.push((posting.seq, posting.sizes))).unwrap();
    assert_eq!(found, [(8, Some(Sizes { record: 9, reply: 0, headers: 0, payload: 3 })), (9, None)]);
}

#[test]
fn batches_in_memory_give_the_same_index() {
    let mut segment = Segment::of(&Vec::from_iter((1..5000).map(|seq| (seq, format!("a.{}", seq % 7)))));
    let (from_disk, ..) = segment.index();
    for read_every in [2, 3, 1000] {
        let blocks = segment.0.chunks(BLOCK_BYTES).enumerate().filter(|(number, _)| number % read_every != 0);
        let batches = blocks.map(|(number, block)| ((number * BLOCK_BYTES) as u32, Bytes::copy_from_slice(block)));
        let source = Source { end: segment.0.len() as u32, batches: batches.collect(), ..SOURCE };
        assert!(build(&mut segment, Slot(0), &source).unwrap()[..] == from_disk[..], "{read_every}");
    }
}

#[test]
fn of_two_messages_with_one_number_the_later_counts() {
    let messages = [(1, "kept"), (2, "torn"), (3, "torn"), (2, "kept")].map(|(seq, subject)| (seq, subject.to_owned()));
    let (file, _, directory) = Segment::of(&messages).index();
    assert_eq!(["kept", "torn"].map(|filter| select(&file, &directory, filter)), [vec![1, 2], vec![3]]);
}

#[test]
fn an_index_ends_before_damage() {
    let mut segment = Segment::of(&(1..=3000).map(|seq| (seq, "a".to_owned())).collect::<Vec<_>>());
    let (_, whole, _) = segment.index();
    let (last, _) = whole.last_batch.unwrap();
    segment.0[last as usize + 1000] ^= 1;
    let (file, header, directory) = segment.index();
    assert_eq!((header.covered, select(&file, &directory, "a").len()), (last, 2000));
}

#[test]
fn an_index_of_a_segment_without_a_seal_leaves_room_for_more() {
    let mut segment = Segment::of(&[(1, "a".to_owned())]);
    let (end, (_, header, _)) = (segment.0.len() as u32, segment.index());
    assert_eq!(header.covered, end);
    assert!(header.is_final(end) && !header.is_final(end + BLOCK_BYTES as u32));
}

#[test]
fn a_header_is_that_of_one_segment() {
    let (mut file, ..) = Segment::of(&[(1, "a".to_owned())]).index();
    assert_eq!(Header::parse(&file, SOURCE.store_tag, SOURCE.log, SegmentNo(4)), None);
    assert_eq!(Header::parse(&file, 8, SOURCE.log, SOURCE.segment), None);
    file[20] ^= 1;
    assert_eq!(Header::parse(&file, SOURCE.store_tag, SOURCE.log, SOURCE.segment), None);
}
