//! Members of queue groups on other shards whose permissions deny a part of what they subscribe to.
//!
//! A message that is sent to such a member has to be passed on, and its successors overtake it meanwhile. So the publisher's shard
//! leaves them out of its choice. It may know of too few, and never of too many.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::QueueMembers;
use crate::auth::rights::permissions::Permissions;
use crate::base::subject;
use crate::shard::links::masks::SiblingPos;
use crate::shard::routing::tally::split_key;

/// So many are known of a group: each new subject is held against all of them. Simulations also meet unknown ones.
const FILTERS_MAX: usize = if cfg!(test) { 1 } else { 128 };

/// Those of one account, by the names of their groups. No list is empty.
#[derive(Debug, Default)]
pub(super) struct FilteredMembers(BTreeMap<Box<[u8]>, Vec<Filter>>);

/// Members that are alike.
#[derive(Debug)]
struct Filter {
    pos: SiblingPos,
    pattern: Box<[u8]>,
    rules: Arc<Permissions>,
    members: u32,
}

impl FilteredMembers {
    /// One has come or gone.
    pub(super) fn change(&mut self, pos: SiblingPos, key: &[u8], rules: &Arc<Permissions>, comes: bool) {
        let (pattern, Some(group)) = split_key(key) else { unreachable!("only members are told") };
        let filters = self.0.entry(group.into()).or_default();
        let has_room = filters.len() < FILTERS_MAX;
        let is_alike = |it: &Filter| it.pos == pos && *it.pattern == *pattern && it.rules.receive_alike(rules, pattern);
        match filters.iter_mut().find(|it| is_alike(it)) {
            Some(filter) if comes => filter.members += 1,
            Some(filter) => filter.members -= 1,
            None if comes && has_room => {
                filters.push(Filter { pos, pattern: pattern.into(), rules: rules.clone(), members: 1 })
            }
            None => {}
        }
        filters.retain(|filter| filter.members > 0);
        if filters.is_empty() {
            self.0.remove(group);
        }
    }

    pub(super) fn has_any_of(&self, group: &QueueMembers) -> bool {
        self.0.contains_key(&group.name)
    }

    /// Takes those out of a group that may not have `subject`. If that would leave none, their shards refuse it.
    pub(super) fn exclude(&self, group: &mut QueueMembers, subject: &[u8]) {
        let Some(filters) = self.0.get(&group.name) else { return };
        let denies = |it: &&Filter| {
            subject::matches(&it.pattern, subject) && !it.rules.may_receive(subject, Some(&group.name), &mut 0)
        };
        let mut siblings = group.siblings.clone();
        for filter in filters.iter().filter(denies) {
            let of_shard = siblings.iter_mut().filter(|(pos, _)| *pos == filter.pos);
            of_shard.for_each(|(_, weight)| *weight = weight.saturating_sub(filter.members));
        }
        siblings.retain(|(_, weight)| *weight > 0);
        group.is_denied = siblings.is_empty();
        if !group.is_denied || !group.local.is_empty() {
            (group.sibling_weight, group.siblings) = (siblings.iter().map(|(_, weight)| weight).sum(), siblings);
        }
    }
}
