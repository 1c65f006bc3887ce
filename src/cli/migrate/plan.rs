//! What a migration would do with each stream, in which order, and what it cannot keep.

use std::collections::{HashMap, HashSet};
use std::fmt;

use futures_util::future::try_join_all;
use indicatif::HumanBytes;

use super::consumers::PAUSING;
use super::mqtt::{self, MqttPlan};
use super::settings::{local_origins, needs_fence, unknown_fields};
use super::starts::skippable;
use super::{Migration, probe};
use crate::base::subject::overlaps;
use crate::cli::remote::api::{ConsumerInfo, StreamInfo};
use crate::cli::remote::error::Result;
use crate::cli::store_tool::describe::count;
use crate::jetstream::api::config::consumer::DeliverPolicy;
use crate::jetstream::api::config::consumer_rules::ConsumerCeilings;
use crate::jetstream::api::config::stream::{RetentionPolicy, StreamConfig};
use crate::jetstream::conversion::Part;
use crate::wire::mqtt::link::{STREAM, STREAM_MARK};

/// Streams that are looked at at once.
const BATCH: usize = 32;

/// How far the migration of a stream is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    New,
    /// Leat has a copy, up to this number.
    Copying(u64),
    /// A switch was interrupted: neither side takes publishes.
    Fenced,
    Switched,
    /// Leat has a stream of that name which is no copy of this one, or both sides take publishes.
    Conflict,
}

pub(super) struct StreamPlan {
    pub(super) name: String,
    pub(super) origin: StreamInfo,
    /// As Leat will have it.
    pub(super) config: StreamConfig,
    pub(super) stage: Stage,
    /// The mirrors and sources of it that this run switches after it.
    pub(super) later_copies: Vec<String>,
    consumers: usize,
    not_kept: Vec<String>,
    /// Why it cannot be moved.
    pub(super) obstacles: Vec<String>,
}

impl Migration<'_> {
    /// The streams that the arguments name, each after those that it copies; and MQTT, if they name that.
    pub(super) async fn plan(&self) -> Result<(Vec<StreamPlan>, Option<MqttPlan>)> {
        let (only, except) = (&self.arguments.streams, &self.arguments.except);
        let mut names = self.origin.stream_names(None).await?;
        let has_mqtt = mqtt::join(&mut names);
        if let Some(unknown) = only.iter().chain(except).find(|name| !names.contains(name)) {
            if has_mqtt && Part::of(unknown).is_some() {
                return Err(
                    format!("{unknown} is moved with the other streams of MQTT: name them as '{STREAM}'").into()
                );
            }
            return Err(format!("the origin has no stream {unknown:?}").into());
        }
        names.retain(|name| (only.is_empty() || only.contains(name)) && !except.contains(name));
        let mqtt = match names.pop_if(|name| has_mqtt && name == STREAM) {
            Some(_) => Some(self.plan_mqtt().await.map_err(|error| error.about(STREAM))?),
            None => None,
        };
        let mut plans = Vec::new();
        for batch in names.chunks(BATCH) {
            let planned =
                batch.iter().map(async |name| self.plan_stream(name).await.map_err(|error| error.about(name)));
            plans.extend(try_join_all(planned).await?);
        }
        let mut plans = in_order(plans);
        note_copies(&mut plans);
        Ok((plans, mqtt))
    }

    async fn plan_stream(&self, name: &str) -> Result<StreamPlan> {
        let (origin, copy) = tokio::try_join!(self.origin.stream(name), self.target.find_stream(name))?;
        let replicas_of = |stream: &StreamInfo| stream.config["num_replicas"].as_i64().unwrap_or(1);
        let by_default = if self.target.info().cluster.is_empty() { 1 } else { replicas_of(&origin) };
        let replicas = copy.as_ref().map(replicas_of).or(self.arguments.replicas).unwrap_or(by_default);
        let config = origin.promoted(replicas)?;
        let stage = match &copy {
            None => Stage::New,
            Some(copy) if copy.copied_token() == Some(&origin.token()) && origin.is_fenced() => Stage::Fenced,
            Some(copy) if copy.copied_token() == Some(&origin.token()) => Stage::Copying(copy.state.last_seq),
            Some(copy) if copy.created == origin.created && (origin.is_fenced() || !needs_fence(&config)) => {
                Stage::Switched
            }
            Some(_) => Stage::Conflict,
        };
        let (later_copies, not_kept, obstacles) = Default::default();
        let mut plan = StreamPlan {
            name: name.to_owned(),
            origin,
            config,
            stage,
            later_copies,
            consumers: 0,
            not_kept,
            obstacles,
        };
        if stage != Stage::Switched {
            self.find_obstacles(&mut plan).await?;
            plan.note_settings(self.target.info().max_payload < self.origin.info().max_payload)?;
            plan.note_consumers(&self.origin.consumers(name).await?, self.origin.info().is_at_least(PAUSING));
        }
        Ok(plan)
    }

    async fn find_obstacles(&self, plan: &mut StreamPlan) -> Result<()> {
        let StreamPlan { name, config, stage, obstacles, .. } = plan;
        if *stage == Stage::Conflict {
            obstacles.push("Leat has a stream of this name that is no unfinished copy of it".to_owned());
        }
        if name == STREAM && config.metadata.contains_key(STREAM_MARK.0) {
            obstacles.push(mqtt::OF_LEAT.to_owned());
        }
        if config.num_replicas > 1 && self.target.info().cluster.is_empty() {
            obstacles.push("Leat is no cluster, so its streams have one replica".to_owned());
        }
        if let Err(error) = config.clone().checked(None) {
            obstacles.push(format!("Leat refuses its configuration: {}", error.description));
        }
        let own = ["$JS.API.>".to_owned(), probe::subject(), format!("{}.*.*", self.arguments.inbox_prefix)];
        for subject in &config.subjects {
            if own.iter().any(|own| overlaps(own.as_bytes(), subject.as_bytes())) {
                obstacles.push(format!("its subject {subject} would record the migration itself"));
            }
            for other in self.target.stream_names(Some(subject)).await?.iter().filter(|other| *other != name) {
                obstacles.push(format!("its subject {subject} overlaps with the stream {other} in Leat"));
            }
        }
        Ok(())
    }
}

impl StreamPlan {
    fn note_settings(&mut self, has_less_payload: bool) -> Result<()> {
        let (given, config) = (self.origin.unfenced()?, &self.config);
        let mut unknown = unknown_fields(&given, config);
        unknown.retain(|name| !["placement", "metadata"].contains(name));
        let replicas = format!("its {} replicas: it gets {}", given["num_replicas"], config.num_replicas);
        let unknown_text = format!("the settings {}, which Leat does not know", unknown.join(", "));
        let drops_early = config.retention != RetentionPolicy::Limits;
        let notes = [
            (given["num_replicas"] != config.num_replicas, &*replicas),
            (given["placement"].as_object().is_some_and(|placement| !placement.is_empty()), "its placement"),
            (!unknown.is_empty(), &unknown_text),
            (drops_early, "the ids of messages that are acknowledged before they are copied"),
            (
                !drops_early && config.max_msgs_per_subject > 0 && !config.name.starts_with("KV_"),
                "the ids of messages that are replaced before they are copied",
            ),
            (config.allow_msg_schedules, "the rhythm of repeating schedules: each may fire once more at the switch"),
            (config.republish.is_some(), "republishing to subscribers at the origin: Leat republishes to its own"),
            (
                config.origins().any(|origin| origin.external.is_some()),
                "its way to external streams: Leat needs a link or import of its own",
            ),
            (
                has_less_payload,
                "the max_payload, which is lower in Leat: the copy stops at a message above that of the server",
            ),
        ];
        self.not_kept.extend(notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned()));
        Ok(())
    }

    fn note_consumers(&mut self, consumers: &[ConsumerInfo], can_pause: bool) {
        let ceilings = ConsumerCeilings { max_ack_pending: None, max_request_batch: None };
        for consumer in consumers.iter().filter(|consumer| consumer.is_moved()) {
            self.consumers += 1;
            let name = &consumer.name;
            let mut config = match consumer.own_config() {
                Ok(config) => config,
                Err(error) => {
                    self.obstacles.push(error.text);
                    continue;
                }
            };
            let mut unknown = unknown_fields(&consumer.config, &config);
            unknown.retain(|name| *name != "pause_until");
            if !unknown.is_empty() {
                self.not_kept.push(format!("consumer {name}: the settings {}", unknown.join(", ")));
            }
            if consumer.num_ack_pending > 0 {
                self.not_kept.push(format!(
                    "consumer {name}: delivery counts, and acknowledgements after the first message that lacks one, \
                     unless all are acknowledged at the switch ({} waiting)",
                    consumer.num_ack_pending
                ));
            }
            let may_lack_room = consumer.num_pending + consumer.num_ack_pending > skippable(&config);
            if config.deliver_policy == DeliverPolicy::LastPerSubject && may_lack_room {
                let note = "skipping older messages of a subject, unless it is past those of its start by the switch";
                self.not_kept.push(format!("consumer {name}: {note}"));
            }
            config.num_replicas = config.num_replicas.min(self.config.num_replicas);
            if let Err(error) = config.checked(&self.config, None, &ceilings, false) {
                self.obstacles.push(format!("Leat refuses the consumer {name}: {}", error.description));
            }
        }
        if consumers.len() > self.consumers {
            let others = count((consumers.len() - self.consumers) as u64, "temporary consumer");
            self.not_kept.push(format!("{others} of watchers, ordered readers or copies, which make new ones"));
        }
        if self.consumers > 0 && !can_pause {
            let note = "what its consumers get after the switch: this origin cannot pause them, so stop their clients";
            self.not_kept.push(note.to_owned());
        }
    }
}

/// Notes what copies miss while they are on another side than the streams that they copy, and which come after each.
fn note_copies(plans: &mut [StreamPlan]) {
    let retentions: HashMap<_, _> = plans.iter().map(|plan| (plan.name.clone(), plan.config.retention)).collect();
    for plan in plans.iter_mut().filter(|plan| plan.stage != Stage::Switched) {
        let note = |name: &str| match retentions.get(name) {
            None => Some(format!("new messages of {name}, unless that stream is switched first")),
            Some(RetentionPolicy::Limits | RetentionPolicy::Interest) => None,
            Some(RetentionPolicy::WorkQueue) => {
                Some(format!("messages that workers take from {name} between its switch and that of this stream"))
            }
        };
        let notes: Vec<_> = local_origins(&plan.config).filter_map(note).collect();
        plan.not_kept.extend(notes);
    }
    let mut copies: HashMap<String, Vec<String>> = HashMap::new();
    for plan in plans.iter_mut().rev().filter(|plan| plan.stage != Stage::Switched) {
        plan.later_copies = copies.remove(&plan.name).unwrap_or_default();
        for name in local_origins(&plan.config).collect::<HashSet<_>>() {
            copies.entry(name.to_owned()).or_default().push(plan.name.clone());
        }
    }
}

/// A copy that was switched first would be ahead of its origin in Leat, and take that for one that has begun again.
fn in_order(mut waiting: Vec<StreamPlan>) -> Vec<StreamPlan> {
    let mut ordered = Vec::new();
    while !waiting.is_empty() {
        let names: HashSet<_> = waiting.iter().map(|plan| plan.name.clone()).collect();
        let before = ordered.len();
        ordered.extend(waiting.extract_if(.., |plan| !local_origins(&plan.config).any(|name| names.contains(name))));
        if ordered.len() == before {
            // They copy each other.
            ordered.push(waiting.remove(0));
        }
    }
    ordered
}

impl fmt::Display for StreamPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (state, consumers) = (&self.origin.state, count(self.consumers as u64, "consumer"));
        if self.stage == Stage::Switched {
            return write!(f, "{}: switched already", self.name);
        }
        write!(f, "{}: {} ({}), {consumers}", self.name, count(state.messages, "message"), HumanBytes(state.bytes))?;
        match self.stage {
            Stage::Copying(seq) => write!(f, "; copied up to number {seq} of {}", state.last_seq)?,
            Stage::Fenced => write!(f, "; its switch was interrupted, and it takes no publishes: switch or cancel")?,
            Stage::New if self.origin.is_fenced() => write!(f, "; it takes no publishes: switch or cancel")?,
            Stage::New | Stage::Switched | Stage::Conflict => {}
        }
        self.not_kept.iter().try_for_each(|note| write!(f, "\n  not kept: {note}"))?;
        self.obstacles.iter().try_for_each(|obstacle| write!(f, "\n  cannot be moved: {obstacle}"))
    }
}
