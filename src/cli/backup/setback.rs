//! Gives a stream back the messages that have left it for another one whose point lacks them, so that they move again.

use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use serde_json::{Value, json};

use super::ties::Ties;
use crate::backup::archive::Archive;
use crate::backup::catalog::Found;
use crate::backup::contents::{Contents, Entry};
use crate::backup::rewind::{Rewound, rewind};
use crate::cli::remote::error::{Error, Result};
use crate::jetstream::api::archive::CONSUMERS;
use crate::jetstream::api::time::WireTime;
use crate::storage::shared::TieKind;

/// A stream goes on from an earlier point, so that it gives messages again.
pub(super) struct Setback {
    /// In the place of its latest point, if messages have left it.
    pub(super) found: Option<Found>,
    /// The entries of the earlier consumers, by their names.
    consumers: HashMap<Vec<u8>, Value>,
    last_seq: u64,
    /// Both are for people.
    time: String,
    takers: String,
}

/// What the ties of a stream ask for, and what to say of that. The text begins with a semicolon.
pub(super) enum Remedy {
    Needless,
    Setback(Box<Setback>, String),
    Impossible(String),
}

impl Remedy {
    pub(super) async fn find(archive: &Rc<Archive>, found: &Found, ties: &Ties<'_>, config: &Value) -> Result<Self> {
        let takers = BTreeSet::from_iter(ties.unmet(&found.point).map(|tie| tie.stream.escape_debug().to_string()));
        if takers.is_empty() {
            return Ok(Self::Needless);
        }
        let takers = Vec::from_iter(takers).join(", ");
        let alone = |error: Error| format!("{error}; --stream restores it without what {takers} lacks");
        let rewound = rewind(archive, found, |point| ties.unmet(point).next().is_none()).await;
        let Some(Rewound { items, last_seq, all }) = rewound.map_err(|error| alone(error.into()))? else {
            return Ok(Self::Impossible(format!(
                "; {takers} lacks some of its messages, and no earlier point has them"
            )));
        };
        let has_lost_messages =
            config["retention"] != "limits" || ties.unmet(&found.point).any(|tie| tie.kind() == TieKind::Redrive);
        let time = WireTime(Some(items.time)).text();
        let consumers = consumers_of(archive, &items).await.map_err(alone)?;
        let remark = format!("; it goes on from {time}, since {takers} lacks messages that it has given away later");
        let setback = Setback { found: has_lost_messages.then_some(all), consumers, last_seq, time, takers };
        if setback.found.as_ref().is_some_and(|all| !is_within_limits(all, config)) {
            return Err(setback.explain("its limits may have no room".into()));
        }
        Ok(Self::Setback(Box::new(setback), remark))
    }
}

impl Setback {
    /// Adds the choices that are left after a failure.
    pub(super) fn explain(&self, Error { cause, text }: Error) -> Error {
        let Self { time, takers, .. } = self;
        let choices = format!("--stream restores it without those, and with --at {time} without its later messages");
        Error { cause, text: format!("{text}; it was to get back the messages that {takers} lacks: {choices}") }
    }

    /// Gives the entry of a consumer its earlier state. One that was not there yet begins again.
    pub(super) fn apply(&self, name: &[u8], consumer: &mut Value) {
        let earlier = self.consumers.get(name).filter(|earlier| earlier["created"] == consumer["created"]);
        let config = &consumer["config"];
        let passed = match config["deliver_policy"].as_str() {
            Some("all") => 0,
            Some("by_start_sequence") => config["opt_start_seq"].as_u64().unwrap_or(0).saturating_sub(1),
            _ => consumer["state"]["ack_floor"]["stream_seq"].as_u64().unwrap_or(0).min(self.last_seq),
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
fn is_within_limits(found: &Found, config: &Value) -> bool {
    let messages = found.live.messages();
    let amounts = [("max_msgs", messages), ("max_msgs_per_subject", messages), ("max_bytes", found.point.bytes)];
    amounts.into_iter().all(|(key, amount)| config[key].as_u64().is_none_or(|max| max == 0 || amount <= max))
}
