//! The names in an archive. None has a text of a user in it.

use std::collections::BTreeSet;
use std::fmt;

use data_encoding::HEXLOWER;

use crate::base::clock::Time;
use crate::storage::shared::{Deletion, label, name_hash};
use crate::storage::store::Watermark;

pub(super) const POINTS: &str = "points";
pub(super) const DATA: &str = "data";
pub(super) const FLAG: &str = ".gone";
const LOSS: &str = ".loss";
/// These have no hexadecimal digit, with which a watermark may begin.
const DATE: &str = "_w";
const OLDEST: &str = "_o";
const KNOWN_UNTIL: &str = "_k";
const TIERS: &str = "tiers-";
/// No name has a later time, so that sums cannot overflow.
const TIME_MAX: Time = Time::MAX / 2 - 1;
/// A later time of a clock counts as this one, which leaves room for successors.
const CLOCK_MAX: Time = TIME_MAX - TIME_MAX / 64;
/// See [`PointName::after`].
const MARGIN_PARTS: i64 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Protocol {
    JetStream,
    Streaming,
}

/// Whose streams or channels they are.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Source {
    pub(crate) protocol: Protocol,
    id: String,
    /// It has the objects of [tiering](super::tiering), and no backup.
    pub(super) is_of_tiers: bool,
}

/// Where all of one stream is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Folder {
    pub(crate) source: Source,
    name: String,
}

/// The order of the fields is that of the points.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PointName {
    /// Its date, unless that is no later than the time of its predecessor. Other names and objects refer to it by this.
    pub(super) time: Time,
    /// When its writer was last [confirmed](super::confirmation), by the calendar of the cluster.
    pub(super) rank: Time,
    /// What the calendar of its writer said. Users see this, and expiry goes by it.
    pub(super) date: Time,
    /// Zero for none.
    pub(super) parent: Time,
    pub(super) kind: PointKind,
    /// A mark has none. In the name, it is known of a damaged point too.
    pub(super) watermark: Option<Watermark>,
    /// None of its objects is older. That much is known without its key too.
    pub(super) oldest: Time,
    /// Its writer expects no complete point from after this time: see [`bypassed`].
    pub(super) known_until: Option<Time>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PointKind {
    Complete,
    Partial,
    Deleted,
    /// The stream is gone, and nothing says that it was deleted.
    Lost,
    /// The operator has given a lost stream up. The clock of that command may be behind, so a server adds a deletion.
    Forgotten,
    /// It is there again.
    Back,
}

/// A stream has [lost changes](super::losses) that the complete point of that time has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Loss {
    pub(super) point_time: Time,
    /// By the clock of the command.
    pub(super) forgotten_at: Option<Time>,
    /// When a server has first seen that.
    pub(super) noticed_at: Option<Time>,
}

impl Protocol {
    /// What the names of its sources begin with.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::JetStream => "jetstream",
            Self::Streaming => "streaming",
        }
    }
}

impl Source {
    pub(crate) fn new(protocol: Protocol, id: &[u8]) -> Self {
        Self { protocol, id: HEXLOWER.encode(id), is_of_tiers: false }
    }

    /// `None` for what else may be in an archive.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (protocol, id) = name.split_once('-')?;
        let protocol = [Protocol::JetStream, Protocol::Streaming].into_iter().find(|it| it.name() == protocol)?;
        HEXLOWER.decode(id.as_bytes()).ok().map(|id| Self::new(protocol, &id))
    }

    /// The same for its backup and its tiers.
    pub(super) fn name(&self) -> String {
        format!("{}-{}", self.protocol.name(), self.id)
    }

    pub(super) fn of_tiers(&self) -> Self {
        Self { is_of_tiers: true, ..self.clone() }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.is_of_tiers { TIERS } else { "" }, self.name())
    }
}

impl Folder {
    pub(super) fn new(source: &Source, account: &str, stream: &str, id: u64) -> Self {
        Self { source: source.clone(), name: label(account, stream, id) }
    }

    pub(super) fn parse(source: &Source, name: &str) -> Option<Self> {
        let (hash, id) = name.split_once('-')?;
        let is_own =
            hash.len() == 32 && HEXLOWER.decode(hash.as_bytes()).is_ok() && u64::from_str_radix(id, 16).is_ok();
        is_own.then(|| Self { source: source.clone(), name: name.to_owned() })
    }

    /// The reverse of its text, for one of tiering.
    pub(super) fn of_tier(path: &str) -> Option<Self> {
        let (source, name) = path.strip_prefix(TIERS)?.split_once('/')?;
        Self::parse(&Source::parse(source)?.of_tiers(), name)
    }

    pub(super) fn is_of(&self, account: &str, stream: &str) -> bool {
        self.name.starts_with(&name_hash(account, stream))
    }

    /// What a store records when it deletes its stream.
    pub(super) fn deletion(&self) -> Deletion {
        Deletion::of(&self.name)
    }

    /// Only one of tiering has that.
    pub(super) fn anchor(&self) -> String {
        format!("{self}/anchor")
    }

    /// It lies beside a folder whose last mark may say that the stream is gone, so that one listing shows all of those.
    pub(super) fn flag(&self) -> String {
        format!("{self}{FLAG}")
    }

    pub(super) fn point(&self, name: PointName) -> String {
        let rank = if name.rank == name.time { String::new() } else { format!("-{}", name.rank) };
        let watermark = name.watermark.map(|it| format!("_{:x}-{}", it.series, it.number)).unwrap_or_default();
        let oldest = if name.oldest == 0 { String::new() } else { format!("{OLDEST}{}", name.oldest) };
        let known_until = name.known_until.map(|time| format!("{KNOWN_UNTIL}{time}")).unwrap_or_default();
        let date = if name.date == name.time { String::new() } else { format!("{DATE}{}", name.date) };
        let kind = name.kind.suffix();
        format!("{self}/{POINTS}/{:019}-{}{rank}{watermark}{oldest}{known_until}{date}{kind}", name.time, name.parent)
    }

    pub(super) fn loss(&self, Loss { point_time, forgotten_at, noticed_at }: Loss) -> String {
        let dates = String::from_iter(forgotten_at.into_iter().chain(noticed_at).map(|time| format!("-{time}")));
        format!("{self}/{POINTS}/{point_time:019}{dates}{LOSS}")
    }

    pub(super) fn data(&self, (time, random): (Time, u64)) -> String {
        format!("{self}/{DATA}/{time:019}-{random:016x}")
    }
}

impl fmt::Display for Folder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.source, self.name)
    }
}

/// The reverse of [`Folder::data`], for the last part of a path.
pub(super) fn parse_data(name: &str) -> Option<(Time, u64)> {
    let (time, random) = name.split_once('-')?;
    Some((time.parse().ok()?, u64::from_str_radix(random, 16).ok()?))
}

impl PointKind {
    /// Whether it only says that the stream is gone or back, and has no content.
    pub(super) fn is_mark(self) -> bool {
        !matches!(self, Self::Complete | Self::Partial)
    }

    pub(super) fn is_deletion(self) -> bool {
        matches!(self, Self::Deleted | Self::Forgotten)
    }

    fn suffix(self) -> &'static str {
        match self {
            Self::Complete => "",
            Self::Partial => ".partial",
            Self::Deleted => ".deleted",
            Self::Lost => ".lost",
            Self::Forgotten => ".forgotten",
            Self::Back => ".back",
        }
    }
}

impl PointName {
    pub(super) fn new(time: Time, rank: Time, kind: PointKind) -> Self {
        Self { time, rank, date: time, parent: 0, kind, watermark: None, oldest: 0, known_until: None }
    }

    /// One without a parent that follows `last`, whatever the clock of its writer has said. Its rank is raised by `margin_ns`.
    pub(super) fn after(last: Option<Self>, date: Time, rank: Time, margin_ns: i64, kind: PointKind) -> Self {
        // Behind a rank that is ahead of all clocks, ranks grow by one for each point. A small part of the margin outranks those.
        // Two first points of writers get the same time and rank there, and their dates decide.
        let lead = 1 + margin_ns / MARGIN_PARTS;
        let (time_min, rank_min) = last.map_or((0, 0), |last| (last.time + 1, last.rank + lead));
        let date = date.min(CLOCK_MAX);
        Self { date, ..Self::new(date.max(time_min), (rank.min(CLOCK_MAX) + margin_ns).max(rank_min), kind) }
    }

    /// Its watermark, unless another of `all` points has come as far in that series without knowing of it. Then a restored memory has gone
    /// on in the series twice, and a stream with a later watermark may be of the other history.
    pub(super) fn sound_watermark(&self, all: &[Self]) -> Option<Watermark> {
        let mut others = all.iter().filter(|name| name.known_until < Some(self.time)).filter_map(|name| name.watermark);
        self.watermark
            .filter(|own| !others.any(|it| it.series == own.series && it != *own && it.count() >= own.count()))
    }

    /// The reverse of [`Folder::point`], for the last part of a path.
    pub(super) fn parse(name: &str) -> Option<Self> {
        use PointKind::{Back, Complete, Deleted, Forgotten, Lost, Partial};
        let kinds = [Partial, Deleted, Lost, Forgotten, Back, Complete];
        let (numbers, kind) = kinds.into_iter().find_map(|kind| Some((name.strip_suffix(kind.suffix())?, kind)))?;
        let (numbers, date) = split_time(numbers, DATE)?;
        let (numbers, known_until) = split_time(numbers, KNOWN_UNTIL)?;
        let (numbers, oldest) = split_time(numbers, OLDEST)?;
        let (times, watermark) = match numbers.split_once('_') {
            Some((times, text)) => (times, Some(parse_watermark(text)?)),
            None => (numbers, None),
        };
        let (time, parent, rank) = match parse_times(times)?[..] {
            [time, parent] => (time, parent, time),
            [time, parent, rank] => (time, parent, rank),
            _ => return None,
        };
        Some(Self {
            time,
            rank,
            date: date.unwrap_or(time),
            parent,
            kind,
            watermark,
            oldest: oldest.unwrap_or(0),
            known_until,
        })
    }
}

impl Loss {
    pub(super) fn new(point_time: Time) -> Self {
        Self { point_time, forgotten_at: None, noticed_at: None }
    }

    pub(super) fn awaits_notice(&self) -> bool {
        self.forgotten_at.is_some() && self.noticed_at.is_none()
    }

    /// When its retention has begun. Either clock may have been behind by more than that.
    pub(super) fn since(&self) -> Option<Time> {
        Some(self.forgotten_at?.max(self.noticed_at?))
    }

    /// The last complete one from before it. Somebody else may have deleted its own, or all.
    pub(super) fn last_point(&self, points: &[PointName]) -> Option<PointName> {
        let before = &points[..points.partition_point(|name| name.time <= self.point_time)];
        before.iter().copied().rfind(|name| name.kind == PointKind::Complete)
    }

    pub(super) fn has_point(&self, points: &[PointName]) -> bool {
        self.last_point(points).is_some()
    }

    /// The reverse of [`Folder::loss`], for the last part of a path.
    pub(super) fn parse(name: &str) -> Option<Self> {
        match parse_times(name.strip_suffix(LOSS)?)?[..] {
            [point_time, ref dates @ ..] if dates.len() <= 2 => {
                Some(Self { point_time, forgotten_at: dates.first().copied(), noticed_at: dates.get(1).copied() })
            }
            _ => None,
        }
    }
}

/// Takes a time off the end of a name, if that has the tag.
fn split_time<'a>(name: &'a str, tag: &str) -> Option<(&'a str, Option<Time>)> {
    name.split_once(tag).map_or(Some((name, None)), |(rest, time)| Some((rest, Some(time.parse().ok()?))))
}

fn parse_watermark(text: &str) -> Option<Watermark> {
    let (series, number) = text.split_once('-')?;
    Some(Watermark { series: u64::from_str_radix(series, 16).ok()?, number: number.parse().ok()? })
}

fn parse_times(text: &str) -> Option<Vec<Time>> {
    text.split('-').map(|number| number.parse().ok().filter(|time| *time <= TIME_MAX)).collect()
}

/// Those of a folder's names that count, oldest first like `all`. One is *overruled* if an earlier one has a higher rank.
pub(super) fn prevailing(all: &[PointName]) -> Vec<PointName> {
    let mut highest = 0;
    let prevails = |name: &PointName| {
        highest = name.rank.max(highest);
        name.rank == highest
    };
    all.iter().copied().filter(prevails).collect()
}

/// How many of the prevailing `names` had been written at that date. Each is the last at its own.
pub(super) fn count_until(names: &[PointName], at: Time) -> usize {
    let certain = names.partition_point(|name| name.time <= at);
    // Behind one that is dated ahead, the dates go on from those before. An earlier date is of a clock that was behind.
    let since = names[..certain].last().map_or(0, |name| name.date);
    let last_in = |from| names.iter().rposition(|name| (from..=at).contains(&name.date));
    last_in(at).map(|last| last + 1).unwrap_or_else(|| last_in(since).map_or(0, |last| last + 1).max(certain))
}

/// The times of the complete points that a stream has gone on without, among `all` names of its folder.
///
/// A machine that is restored with its memory takes an old point for the last, and builds on that. Late uploads are passed over too, but
/// the stream has their changes. They were begun before an election, a start or a failure, and so before the listing that follows those.
pub(super) fn bypassed(all: &[PointName]) -> Vec<Time> {
    let (mut times, mut last_complete) = (BTreeSet::new(), None::<PointName>);
    for name in prevailing(all) {
        if let Some(last) = last_complete {
            // The rank tells it from a former leader's point that prevails only while expiry is under way.
            let misses_it = |name: &PointName| name.known_until.is_some_and(|time| time < last.time.min(last.rank));
            // The first point that has gone on without it may be overruled.
            let parent =
                |name: &&PointName| all.binary_search_by_key(&name.parent, |it| it.time).ok().map(|at| &all[at]);
            let line = std::iter::successors(Some(&name), |child| parent(child).filter(|it| it.time < child.time));
            times.extend(line.take_while(|it| last.time < it.time).any(misses_it).then_some(last.time));
        }
        last_complete = Some(name).filter(|name| name.kind == PointKind::Complete).or(last_complete);
    }
    // If the clock has gone back too, the points of both histories alternate. The last one of each stands for the others.
    for name in all.iter().filter(|name| name.kind == PointKind::Complete) {
        times.remove(&name.parent);
    }
    Vec::from_iter(times)
}

#[cfg(test)]
mod tests {
    use super::PointKind::{Back, Complete, Deleted, Forgotten, Lost, Partial};
    use super::*;

    #[test]
    fn the_names_of_points_are_fixed() {
        let folder = Folder::new(&Source::new(Protocol::JetStream, &[1; 8]), "A", "S", 1);
        let check = |text: &str, name| {
            assert_eq!(PointName::parse(text), Some(name));
            assert_eq!(folder.point(name), format!("{folder}/points/{text}"));
        };
        let watermark = Some(Watermark { series: 255, number: 12 });
        for (text, rank, kind, watermark) in [
            ("0000000000000000020-10_ff-12", 20, Complete, watermark),
            ("0000000000000000020-10-15", 15, Complete, None),
            ("0000000000000000020-10-25_ff-12.partial", 25, Partial, watermark),
            ("0000000000000000020-10.deleted", 20, Deleted, None),
            ("0000000000000000020-10.lost", 20, Lost, None),
            ("0000000000000000020-10.forgotten", 20, Forgotten, None),
            ("0000000000000000020-10.back", 20, Back, None),
        ] {
            let name = PointName { parent: 10, watermark, ..PointName::new(20, rank, kind) };
            check(text, name);
        }
        let name = PointName { watermark, oldest: 5, ..PointName::new(20, 20, Partial) };
        check("0000000000000000020-0_ff-12_o5.partial", name);
        check("0000000000000000020-0_ff-12_o5_k15", PointName { kind: Complete, known_until: Some(15), ..name });
        check("0000000000000000020-0_ff-12_o5_w7.partial", PointName { date: 7, ..name });
        assert_eq!(["20", "20-10-", "20-10-15-5", "20-10.other", "20-10_ff"].map(PointName::parse), [None; 5]);
    }

    #[test]
    fn no_watermark_passes_for_another_part_of_a_name() {
        let folder = Folder::new(&Source::new(Protocol::JetStream, &[1; 8]), "A", "S", 1);
        for series in 0..16 {
            let name =
                PointName { watermark: Some(Watermark { series, number: 1 }), ..PointName::new(20, 20, Complete) };
            assert_eq!(PointName::parse(folder.point(name).rsplit('/').next().unwrap()), Some(name));
        }
    }

    #[test]
    fn the_names_of_losses_are_fixed_and_pass_for_no_point() {
        let folder = Folder::new(&Source::new(Protocol::JetStream, &[1; 8]), "A", "S", 1);
        for (text, forgotten_at, noticed_at) in [
            ("0000000000000000020.loss", None, None),
            ("0000000000000000020-30.loss", Some(30), None),
            ("0000000000000000020-30-25.loss", Some(30), Some(25)),
        ] {
            let loss = Loss { point_time: 20, forgotten_at, noticed_at };
            assert_eq!((Loss::parse(text), PointName::parse(text)), (Some(loss), None));
            assert_eq!(folder.loss(loss), format!("{folder}/points/{text}"));
        }
    }

    #[test]
    fn any_clock_gives_a_name_that_parses_and_follows() {
        let folder = Folder::new(&Source::new(Protocol::JetStream, &[1; 8]), "A", "S", 1);
        let mut last = None;
        for time in [20, 10, Time::MAX, Time::MAX, 30] {
            let name = PointName::after(last, time, time, 0, Complete);
            assert_eq!(PointName::parse(folder.point(name).rsplit('/').next().unwrap()), Some(name));
            assert!(last.replace(name).is_none_or(|last| last.time < name.time && last.rank < name.rank));
        }
    }

    #[test]
    fn a_margin_outranks_a_former_writer_also_behind_a_rank_that_is_ahead() {
        let last = Some(PointName::new(1 << 60, 1 << 60, Complete));
        let [former, next, mark] =
            [0, 2_000_000, 4_000_000].map(|margin| PointName::after(last, 10, 10, margin, Complete).rank);
        assert!(former + 1000 < next && next + 1000 < mark);
    }

    #[test]
    fn a_date_chooses_its_point_behind_one_of_a_wrong_clock() {
        let mut last = None;
        let names =
            [110, 120, 900, 140, 150, 5, 170].map(|date| *last.insert(PointName::after(last, date, date, 0, Complete)));
        let counts = [100, 110, 125, 145, 165, 175, 900, 999].map(|at| count_until(&names[..5], at));
        assert_eq!(counts, [0, 1, 2, 4, 5, 5, 3, 5]);
        assert_eq!([5, 125, 145, 175].map(|at| count_until(&names, at)), [6, 2, 4, 7]);
        let later = [2000, 180].map(|date| *last.insert(PointName::after(last, date, date, 0, Complete)));
        assert_eq!(count_until(&[&names[..], &later].concat(), 1000), 9);
    }

    #[test]
    fn a_watermark_is_sound_unless_another_history_has_come_as_far() {
        let first = Watermark { series: 1, number: 0 }.next(0);
        let name = |time, known_until, watermark| PointName {
            watermark: Some(watermark),
            known_until: Some(known_until),
            ..PointName::new(time, time, Complete)
        };
        let last = name(30, 10, first.next(1));
        let is_sound_beside = |other| last.sound_watermark(&[name(10, 5, first), last, other]).is_some();
        assert!(!is_sound_beside(name(20, 10, first.next(2))));
        assert!(is_sound_beside(name(40, 35, first.next(1).next(2))), "an overruled point of the same writer");
    }

    #[test]
    fn a_server_that_is_cut_off_counts_until_another_has_written() {
        let name = |(time, rank, kind)| PointName::new(time, rank, kind);
        for kind in [Complete, Partial, Deleted] {
            let all = [(10, 11, Complete), (20, 11, Complete), (25, 26, kind), (30, 11, Complete), (40, 26, Complete)];
            let times = prevailing(&all.map(name)).into_iter().map(|name| name.time);
            assert_eq!(Vec::from_iter(times), [10, 20, 25, 40]);
        }
    }

    #[test]
    fn the_last_point_of_a_history_that_a_writer_knows_nothing_of_is_bypassed() {
        let name = |time, parent, known_until| PointName {
            parent,
            known_until: Some(known_until),
            ..PointName::new(time, time, Complete)
        };
        let (first, left) = (name(10, 0, 5), name(20, 10, 10));
        let among = |later: &[_]| bypassed(&[&[first, left], later].concat());
        assert_eq!(among(&[name(30, 20, 20), name(40, 10, 15), name(50, 40, 40)]), [30]);
        assert_eq!(among(&[PointName { kind: Partial, ..name(30, 20, 20) }, name(40, 10, 10)]), [20]);
        assert_eq!(among(&[name(25, 10, 10), name(30, 20, 20), name(35, 25, 25)]), [30]);
        assert_eq!(bypassed(&[first, PointName { rank: 35, ..left }, name(30, 10, 10), name(40, 30, 30)]), [20]);
        assert!(among(&[name(30, 10, 25), name(40, 30, 30)]).is_empty());
        assert!(bypassed(&[first, PointName { rank: 35, ..left }, name(30, 10, 25), name(40, 30, 30)]).is_empty());
        assert_eq!(bypassed(&[left, name(30, 0, 5)]), [20]);
        assert!(among(&[name(40, 30, 30)]).is_empty());
        assert!(bypassed(&[PointName { rank: 5, ..left }, name(30, 15, 15)]).is_empty());
    }
}
