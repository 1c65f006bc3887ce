//! Gives a stream back the messages that have left it for another one whose point lacks them, so that they move again.

use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use serde_json::{Value, json};

use super::ties::{Ties, config_of};
use crate::backup::archive::Archive;
use crate::backup::catalog::Found;
use crate::backup::contents::{Contents, Entry};
use crate::backup::point::Point;
use crate::backup::rewind::{Rewound, rewind};
use crate::cli::remote::error::{Error, Result};
use crate::jetstream::api::archive::CONSUMERS;
use crate::jetstream::api::config::stream::RetentionPolicy;
use crate::jetstream::api::time::WireTime;
use crate::storage::shared::{Tie, TieKind};
use crate::storage::stream::Parts;

/// How often each stream may go back. One that does may in turn lack what others have given it, so those of a circle with steady
/// traffic would push each other to their first points. Only a message that eludes all points of these rounds needs a further one.
const ROUNDS: usize = 2;

/// How far the streams of one account go back.
pub(super) struct Setbacks<'a>(HashMap<&'a str, Search<'a>>);

/// That for one stream.
#[derive(Default)]
struct Search<'a> {
    rewound: Option<Rewound>,
    takers: BTreeSet<&'a str>,
    /// Otherwise only its consumers have gone on.
    has_lost_messages: bool,
    /// Ties that are unmet even in its earliest point. Going back does not help those.
    hopeless: Vec<Tie>,
    failure: Option<Error>,
}

/// A stream goes on from an earlier point, so that it gives messages again.
pub(super) struct Setback<'a> {
    /// In the place of its latest point, if messages have left it.
    pub(super) found: Option<&'a Found>,
    /// The entries of the earlier consumers, by their names.
    consumers: HashMap<Vec<u8>, Value>,
    /// Those of its sources at that time.
    positions: Option<Value>,
    last_seq: u64,
    /// Both are for people.
    time: String,
    takers: String,
}

impl<'a> Setbacks<'a> {
    pub(super) async fn find(archive: &Archive, all: &[&'a Found], ties: &mut Ties<'a>) -> Self {
        let (mut searches, order) = (HashMap::<_, Search<'_>>::new(), ties.takers_first(all));
        for &found in std::iter::repeat_n(&order, ROUNDS).flatten() {
            if ties.unmet(&found.point).next().is_some() {
                searches.entry(&*found.point.name).or_default().go_back(archive, found, ties).await;
            }
        }
        Self(searches)
    }

    /// The streams for whose sake one would go back, for people.
    pub(super) fn takers(&self, found: &Found) -> Option<String> {
        self.0.get(&*found.point.name).map(|search| list(&search.takers))
    }

    /// That of a stream, if it has one, and what to say of it. The text is empty or begins with a semicolon.
    pub(super) async fn of(&self, archive: &Rc<Archive>, found: &Found) -> Result<(Option<Setback<'_>>, String)> {
        let Some(search) = self.0.get(&*found.point.name) else { return Ok((None, String::new())) };
        let takers = list(&search.takers);
        let alone = |error: Error| format!("{error}; --stream restores it without what {takers} lacks");
        search.failure.clone().map_or(Ok(()), Err).map_err(alone)?;
        let remark = match list(&search.hopeless.iter().map(|tie| &*tie.stream).collect()) {
            takers if takers.is_empty() => takers,
            takers => format!("; {takers} lacks messages that had left it before its earliest point"),
        };
        let Some(Rewound { items, last_seq, all }) = &search.rewound else { return Ok((None, remark)) };
        let time = WireTime(Some(items.date())).text();
        let consumers = consumers_of(archive, items).await.map_err(alone)?;
        let has_room = !search.has_lost_messages || is_within_limits(archive, all).await.map_err(alone)?;
        let remark =
            format!("; it goes on from {time}, since {takers} lacks messages that it has given away later{remark}");
        let positions =
            serde_json::from_slice(&items.point.positions).ok().filter(|_| config_of(found).mirror.is_none());
        let found = search.has_lost_messages.then_some(all);
        let setback = Setback { found, consumers, positions, last_seq: *last_seq, time, takers };
        if has_room { Ok((Some(setback), remark)) } else { Err(setback.explain("its limits have no room".into())) }
    }
}

impl<'a> Search<'a> {
    /// Goes to the last point whose ties are met.
    async fn go_back(&mut self, archive: &Archive, found: &'a Found, ties: &mut Ties<'a>) {
        let keeps_all = config_of(found).retention == RetentionPolicy::Limits;
        for tie in ties.unmet(&found.point) {
            self.takers.insert(&tie.stream);
            self.has_lost_messages |= !keeps_all || tie.kind() == TieKind::Redrive;
        }
        while self.failure.is_none() {
            let is_hopeless = |tie: &Tie| {
                self.hopeless.iter().any(|it| (&it.stream, it.kind, it.seq) == (&tie.stream, tie.kind, tie.seq))
            };
            let is_met = |point: &Point| ties.unmet(point).all(is_hopeless);
            let (all, reached) = self.rewound.as_ref().map_or((found, found), |it| (&it.all, &it.items));
            if is_met(&reached.point) {
                break;
            }
            match rewind(archive, all, reached, is_met).await {
                Ok(Some(rewound)) if is_met(&rewound.items.point) => self.rewound = Some(rewound),
                Ok(earliest) => {
                    self.hopeless.extend(ties.unmet(&earliest.as_ref().map_or(reached, |it| &it.items).point).cloned())
                }
                Err(error) => self.failure = Some(error.into()),
            }
        }
        if let Some(rewound) = self.rewound.as_ref().filter(|_| self.has_lost_messages) {
            ties.set_back(found, rewound.items.date(), rewound.last_seq);
        }
    }
}

impl Setback<'_> {
    /// Adds the choices that are left after a failure.
    pub(super) fn explain(&self, Error { cause, text }: Error) -> Error {
        let Self { time, takers, .. } = self;
        let choices = format!("--stream restores it without those, and with --at {time} without its later messages");
        Error { cause, text: format!("{text}; it was to get back the messages that {takers} lacks: {choices}") }
    }

    /// Lets the sources of the stream copy again what has come since the earlier point. `positions` are the latest.
    pub(super) fn apply_to_sources(&self, positions: &mut Value) {
        let Some((found, earlier)) = self.found.zip(self.positions.as_ref()) else { return };
        for (key, position) in positions.as_object_mut().into_iter().flatten() {
            *position = earlier.get(key).cloned().unwrap_or_else(|| json!({"last": 0, "identity": "", "time": 0}));
            // Otherwise the later copies would move it on.
            position["searched"] = found.live.last().into();
        }
    }

    /// Gives the entry of a consumer its earlier state. One that was not there yet begins again.
    pub(super) fn apply(&self, name: &[u8], consumer: &mut Value) {
        let (namesake, config) = (self.consumers.get(name), &consumer["config"]);
        let earlier = namesake.filter(|earlier| earlier["created"] == consumer["created"]);
        let passed = match config["deliver_policy"].as_str() {
            Some("all") => 0,
            Some("by_start_sequence") => config["opt_start_seq"].as_u64().unwrap_or(0).saturating_sub(1),
            _ => {
                let floor = |it: &Value| it["state"]["ack_floor"]["stream_seq"].as_u64().unwrap_or(0);
                floor(consumer).min(namesake.map_or(self.last_seq, floor))
            }
        };
        let begun = || json!({"delivered": {"stream_seq": passed}, "ack_floor": {"stream_seq": passed}});
        consumer["state"] = earlier.map_or_else(begun, |earlier| earlier["state"].clone());
    }
}

async fn consumers_of(archive: &Rc<Archive>, found: &Found) -> Result<HashMap<Vec<u8>, Value>> {
    let (mut contents, mut consumers) = (Contents::new(archive, found), HashMap::new());
    let mut take = |entry: Entry<'_>| {
        if let Entry::Item(item) = entry
            && item.name.starts_with(CONSUMERS)
        {
            consumers.insert(item.name.to_vec(), serde_json::from_slice(item.value).unwrap_or_default());
        }
    };
    while contents.next(&mut take).await?.is_some() {}
    Ok(consumers)
}

/// Beyond them, messages that were done with would push out others that are not.
async fn is_within_limits(archive: &Rc<Archive>, found: &Found) -> Result<bool> {
    let (limits, messages) = (config_of(found).engine(None), found.live.messages());
    let allows = |max: Option<u64>, amount| max.is_none_or(|max| amount <= max);
    let (mut bytes, mut counts) = (0, HashMap::<Vec<u8>, u64>::new());
    let counts_subjects = !allows(limits.max_per_subject, messages);
    if counts_subjects || !allows(limits.max_bytes, found.point.bytes) {
        let mut contents = Contents::new(archive, found);
        let mut count = |entry: Entry<'_>| {
            let Entry::Message(message) = entry else { return };
            bytes += u64::from(limits.accounting.size(&Parts::of(&message)));
            if counts_subjects {
                *counts.entry(message.subject.to_vec()).or_default() += 1;
            }
        };
        while contents.next(&mut count).await?.is_some() {}
    }
    let is_each_within = counts.into_values().all(|count| allows(limits.max_per_subject, count));
    Ok(is_each_within && allows(limits.max_messages, messages) && allows(limits.max_bytes, bytes))
}

/// Names of streams, for people.
pub(super) fn list(names: &BTreeSet<&str>) -> String {
    Vec::from_iter(names.iter().map(|name| name.escape_debug().to_string())).join(", ")
}
