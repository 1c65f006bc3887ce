//! The settings of work queues in the metadata of consumers and streams.
//!
//! A request is refused for a key that is unknown, malformed or contradictory, unless it leaves that fault as it was. Earlier
//! versions and nats-server have accepted any, so in what is stored or restored such a key just has no effect.

use std::collections::BTreeMap;

use super::consumer::{AckPolicy, ConsumerConfig, ReplayPolicy};
use super::origins::COPIED_METADATA;
use super::stream::{PersistMode, RetentionPolicy, StreamConfig};
use crate::config::queues::{Cause, Policies, QueueSettings, target_name};

const PREFIX: &str = "leat.";
/// Before the keys by which infos show what is in force.
pub(crate) const SHOWN_PREFIX: &str = "_nats.leat.";
/// Before those that `leat migrate` leaves on streams.
const OF_MIGRATION: &str = "leat.migrate.";
const ORDER_BY: &str = "leat.order_by";
const DEAD_LETTER: &str = "leat.dead_letter";
const DEAD_LETTER_ON: &str = "leat.dead_letter_on";
const DEAD_LETTERS: &str = "leat.dead_letters";

/// A key that has no effect, and why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("metadata {key:?}: {why}")]
struct Fault {
    key: String,
    value: String,
    why: String,
}

/// Gives `read` each key of Leat, and returns those that it refuses.
fn faults(metadata: &BTreeMap<String, String>, mut read: impl FnMut(&str, &str) -> Result<(), String>) -> Vec<Fault> {
    let own = metadata.iter().filter(|(key, _)| key.starts_with(PREFIX));
    own.filter_map(|(key, value)| {
        read(key, value).err().map(|why| Fault { key: key.clone(), value: value.clone(), why })
    })
    .collect()
}

fn first_new(faults: Vec<Fault>, known: &[Fault]) -> Result<(), String> {
    let was_there =
        |fault: &Fault| known.binary_search_by_key(&&fault.key, |it| &it.key).is_ok_and(|at| known[at] == *fault);
    faults.into_iter().find(|fault| !was_there(fault)).map_or(Ok(()), |fault| Err(fault.to_string()))
}

fn unless_known_to_all(key: &str, is_known_to_all: bool) -> Result<(), String> {
    let refusal = || format!("metadata {key:?}: a server of the cluster has a version without it");
    is_known_to_all.then_some(()).ok_or_else(refusal)
}

impl ConsumerConfig {
    fn check_has_jobs(&self) -> Result<(), String> {
        let has_jobs = self.ack_policy == AckPolicy::Explicit && !self.copies();
        has_jobs.then_some(()).ok_or_else(|| "needs the ack policy explicit".to_owned())
    }

    fn check_can_order(&self) -> Result<(), String> {
        self.check_has_jobs()?;
        (self.replay_policy == ReplayPolicy::Instant)
            .then_some(())
            .ok_or_else(|| "needs the replay policy instant".to_owned())
    }

    fn check_can_move(&self, stream: &str, target: &str) -> Result<(), String> {
        self.check_has_jobs()?;
        (target != stream).then_some(()).ok_or_else(|| "names the consumer's own stream".to_owned())
    }

    /// What the metadata sets for a consumer of `stream`, and its faults.
    fn own_settings(&self, stream: &str) -> (QueueSettings, Vec<Fault>) {
        let mut settings = QueueSettings::default();
        let faults = faults(&self.metadata, |key, value| {
            match key {
                ORDER_BY => settings.order_by = Some(value.parse().and_then(|it| self.check_can_order().map(|()| it))?),
                DEAD_LETTER => {
                    let target = target_name(value)?;
                    self.check_can_move(stream, &target)?;
                    settings.dead_letter = Some(target);
                }
                DEAD_LETTER_ON if !self.metadata.contains_key(DEAD_LETTER) => {
                    return Err(format!("needs {DEAD_LETTER}"));
                }
                DEAD_LETTER_ON if value.trim() == Cause::MaxDeliver.name() && self.max_deliver <= 0 => {
                    return Err("needs a limit in max_deliver".to_owned());
                }
                DEAD_LETTER_ON => settings.dead_letter_on = Some(value.parse()?),
                COPIED_METADATA => {}
                _ => return Err(format!("a consumer knows {ORDER_BY}, {DEAD_LETTER} and {DEAD_LETTER_ON}")),
            }
            Ok(())
        });
        (settings, faults)
    }

    /// What is in force for the consumer with this account, stream and name.
    pub(crate) fn queue_settings(&self, policies: &Policies, [account, stream, name]: [&str; 3]) -> QueueSettings {
        let (own, _) = self.own_settings(stream);
        let mut given = policies.of_consumer(account, stream, name);
        given.order_by.take_if(|_| self.check_can_order().is_err());
        if given.dead_letter.take_if(|target| self.check_can_move(stream, target).is_err()).is_some()
            || own.dead_letter.is_some()
        {
            given.dead_letter_on = None;
        }
        own.or(&given)
    }

    /// Why a setting has no effect, if one has none. Policies for all consumers are not meant for watchers and copiers.
    pub(crate) fn queue_warning(&self, policies: &Policies, [account, stream, name]: [&str; 3]) -> Option<String> {
        let given = policies.of_consumer(account, stream, name);
        let of_order = given.order_by.and_then(|_| self.check_can_order().err());
        let of_policy = of_order.or_else(|| given.dead_letter.and_then(|_| self.check_has_jobs().err()));
        let of_policy =
            of_policy.filter(|_| self.is_durable() && !self.copies()).map(|why| format!("its policy {why}"));
        self.own_settings(stream).1.first().map(Fault::to_string).or(of_policy)
    }

    /// Checks a request for a consumer with these `names`, in the place of `known` if there is one.
    ///
    /// # Errors
    /// The first key that is wrong.
    pub(crate) fn check_queue_settings(
        &self,
        known: Option<&Self>,
        (policies, is_known_to_all): (&Policies, bool),
        names: [&str; 3],
    ) -> Result<(), String> {
        let faults = |config: &Self| config.own_settings(names[1]).1;
        first_new(faults(self), &known.map(faults).unwrap_or_default())?;
        let order_by = |config: &Self| config.queue_settings(policies, names).order_by;
        if known.is_some_and(|known| order_by(known) != order_by(self)) {
            return Err(format!("metadata {ORDER_BY:?} can not be updated"));
        }
        let is_new =
            |key: &&str| self.metadata.contains_key(*key) && known.is_none_or(|it| !it.metadata.contains_key(*key));
        [ORDER_BY, DEAD_LETTER].into_iter().filter(is_new).try_for_each(|key| unless_known_to_all(key, is_known_to_all))
    }
}

impl StreamConfig {
    /// With these settings a stream would acknowledge a dead letter that it does not keep as it is, or never acknowledge one.
    fn check_keeps_dead_letters(&self) -> Result<(), String> {
        let contradictions = [
            (self.mirror.is_some(), "a mirror"),
            (self.allow_msg_counter, "allow_msg_counter"),
            (self.no_ack, "no_ack"),
            (self.subject_transform.is_some(), "subject_transform"),
            (self.persist_mode == PersistMode::Async, "the persist mode async"),
            (self.retention == RetentionPolicy::Interest, "interest retention"),
            (self.is_session_store(), "the sessions of MQTT"),
        ];
        contradictions
            .iter()
            .find(|(is_set, _)| *is_set)
            .map_or(Ok(()), |(_, what)| Err(format!("does not go with {what}")))
    }

    /// What the metadata says of dead letters, and its faults.
    fn own_settings(&self) -> (Option<bool>, Vec<Fault>) {
        let mut takes = None;
        let faults = faults(&self.metadata, |key, value| {
            match (key, value.trim()) {
                (DEAD_LETTERS, "true") => takes = self.check_keeps_dead_letters().map(|()| Some(true))?,
                (DEAD_LETTERS, "false") => takes = Some(false),
                (DEAD_LETTERS, _) => return Err("expected `true` or `false`".to_owned()),
                _ if key.starts_with(OF_MIGRATION) => {}
                _ => return Err(format!("a stream knows {DEAD_LETTERS}")),
            }
            Ok(())
        });
        (takes, faults)
    }

    pub(crate) fn takes_dead_letters(&self, policies: &Policies, account: &str) -> bool {
        let by_policy = || policies.takes_dead_letters(account, &self.name) && self.check_keeps_dead_letters().is_ok();
        self.own_settings().0.unwrap_or_else(by_policy)
    }

    /// Why a setting has no effect, if one has none.
    pub(crate) fn queue_warning(&self, policies: &Policies, account: &str) -> Option<String> {
        let of_policy = policies.takes_dead_letters(account, &self.name).then(|| self.check_keeps_dead_letters().err());
        let of_policy = of_policy.flatten().map(|why| format!("its policy {why}"));
        self.own_settings().1.first().map(Fault::to_string).or(of_policy)
    }

    /// Checks a request for a stream, in the place of `known` if there is one.
    ///
    /// # Errors
    /// The first key that is wrong.
    pub(crate) fn check_queue_settings(&self, known: Option<&Self>, is_known_to_all: bool) -> Result<(), String> {
        let ((takes, faults), (took, known_faults)) =
            (self.own_settings(), known.map(Self::own_settings).unwrap_or_default());
        first_new(faults, &known_faults)?;
        unless_known_to_all(DEAD_LETTERS, is_known_to_all || takes != Some(true) || took == takes)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_fault_of_before_may_stay_and_a_cluster_has_to_know_a_new_setting() {
        let config = |metadata| {
            serde_json::from_value::<ConsumerConfig>(json!({"ack_policy": "explicit", "metadata": metadata})).unwrap()
        };
        let check = |new, known: Option<&ConsumerConfig>, is_known_to_all| {
            config(new).check_queue_settings(known, (&Policies::default(), is_known_to_all), ["A", "S", "c"])
        };
        let stored = config(json!({"leat.owner": "ann", "leat.order_by": "subject"}));
        assert_eq!(
            check(json!({"leat.owner": "ann", "leat.order_by": "subject", "a": "b"}), Some(&stored), false),
            Ok(())
        );
        let changed = check(json!({"leat.owner": "bob", "leat.order_by": "subject"}), Some(&stored), true);
        assert!(changed.unwrap_err().contains("leat.owner"));
        assert!(check(json!({"leat.order_by": "subject"}), None, false).unwrap_err().contains("a version without it"));
    }
}
