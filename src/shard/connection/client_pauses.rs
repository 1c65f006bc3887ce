//! Subjects that a service cannot take for a moment. A client that publishes to one waits before that command.
//!
//! Nothing of the command is carried out, and the rest is only [read ahead](super::read_ahead), so the client's order holds.
//! A leafnode waits too, and is not told meanwhile that the subjects have lost their subscriber. Other servers are never
//! paused: a pause ends by what they send.

use std::collections::{BTreeMap, BTreeSet};

use super::stops::Stop;
use crate::auth::{AccessTable, AccountNo};
use crate::base::subject::Index;
use crate::shard::neighbours::descriptor::Side;
use crate::shard::routing::accounts::Accounts;
use crate::shard::slots::ConnSlot;
use crate::shard::{Local, Router};

/// A request is followed through so many service imports.
const IMPORTS_MAX: usize = 2;

/// What a pause is about.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct PausedSubjects {
    /// `None` for all.
    pub(crate) account: Option<AccountNo>,
    pub(crate) patterns: BTreeSet<String>,
    /// The subscriber may turn up behind one of them, and nothing is sent back to where it came from.
    pub(crate) spares_leafnodes: bool,
}

impl PausedSubjects {
    pub(crate) fn of(account: Option<AccountNo>, pattern: &str) -> Self {
        Self { account, patterns: [pattern.to_owned()].into(), spares_leafnodes: false }
    }
}

#[derive(Debug)]
struct Pause {
    subjects: PausedSubjects,
    /// With their ids.
    clients: Vec<(ConnSlot, u64)>,
}

/// Those of a shard, by their numbers.
#[derive(Debug, Default)]
pub(crate) struct ClientPauses {
    pauses: BTreeMap<u64, Pause>,
    indexes: BTreeMap<Option<AccountNo>, Index<u64>>,
}

impl ClientPauses {
    pub(crate) fn is_empty(&self) -> bool {
        self.pauses.is_empty()
    }

    /// # Panics
    /// If there is one with this number.
    pub(crate) fn begin(&mut self, number: u64, subjects: PausedSubjects) {
        let index = self.indexes.entry(subjects.account).or_default();
        subjects.patterns.iter().for_each(|pattern| index.insert(pattern.as_bytes(), None, number));
        let former = self.pauses.insert(number, Pause { subjects, clients: Vec::new() });
        assert!(former.is_none(), "pause {number} begins twice");
    }

    fn end(&mut self, number: u64) -> Pause {
        let pause = self.pauses.remove(&number).expect("only a pause that has begun ends");
        let subjects = &pause.subjects;
        let index = self.indexes.entry(subjects.account).or_default();
        subjects.patterns.iter().for_each(|pattern| _ = index.remove(pattern.as_bytes(), None, number));
        if index.is_empty() {
            self.indexes.remove(&subjects.account);
        }
        pause
    }

    /// Whether a pause of this account alone has such a pattern.
    pub(crate) fn has_pattern(&self, account: AccountNo, pattern: &[u8]) -> bool {
        let Some(index) = self.indexes.get(&Some(account)) else { return false };
        let (text, mut has) = (String::from_utf8_lossy(pattern), false);
        index.visit(pattern, |number| has |= self.pauses[&number].subjects.patterns.contains(&*text));
        has
    }

    /// Stream imports are not followed: an account must not be able to hold up those that export to it.
    fn find(&self, access: &AccessTable, account: AccountNo, subject: &[u8], imports_left: usize) -> Option<u64> {
        let mut found = None;
        for index in [None, Some(account)].iter().filter_map(|account| self.indexes.get(account)) {
            index.visit(subject, |number| found = Some(number));
        }
        found.or_else(|| {
            let (crossings, left) = access.account(account).crossings.as_ref().zip(imports_left.checked_sub(1))?;
            let mut imports = crossings.services.matching(subject).into_iter();
            imports.find_map(|import| self.find(access, import.to, &import.carry(subject), left))
        })
    }

    /// Whether a pause may concern the clients of an account.
    #[inline]
    pub(crate) fn may_concern(&self, accounts: &Accounts, account: AccountNo) -> bool {
        let has = |account| self.indexes.contains_key(&account);
        !self.is_empty() && (has(None) || has(Some(account)) || accounts[account].crosses)
    }
}

/// Of a command that the parser has taken for a publish.
pub(super) fn subject_of(publish: &[u8]) -> &[u8] {
    publish.split(|byte| matches!(byte, b' ' | b'\t')).filter(|word| !word.is_empty()).nth(1).unwrap_or_default()
}

impl Router {
    pub(crate) fn resume_clients(&mut self, local: &mut Local, number: u64) {
        let Pause { subjects, clients } = local.client_pauses.end(number);
        if let Some(account) = subjects.account {
            self.neighbours.tell_deferred(local, &mut self.accounts, account);
        }
        for (slot, cid) in clients {
            if local.has(slot, cid) {
                local.resume(slot, Stop::Pause);
            }
        }
    }
}

impl Local {
    /// Suspends a client or a leafnode if its next publish, whose line is valid, has to wait. Returns whether it does.
    #[inline]
    pub(crate) fn pause_before(&mut self, slot: ConnSlot, publish: &[u8]) -> bool {
        !self.client_pauses.is_empty() && self.pause_publisher(slot, publish)
    }

    #[cold]
    fn pause_publisher(&mut self, slot: ConnSlot, publish: &[u8]) -> bool {
        let subject = subject_of(publish);
        let (access, conn) = (&self.config.access, &mut self.conns[slot]);
        if conn.neighbour.as_ref().is_some_and(|neighbour| neighbour.descriptor.side != Side::Spoke) {
            return false;
        }
        let mapped = access.account(conn.account).mappings().and_then(|mappings| mappings.map(subject, &mut |_| 0));
        let number = self.client_pauses.find(access, conn.account, mapped.as_deref().unwrap_or(subject), IMPORTS_MAX);
        let Some(pause) = number.and_then(|number| self.client_pauses.pauses.get_mut(&number)) else { return false };
        if pause.subjects.spares_leafnodes && conn.neighbour.is_some() {
            return false;
        }
        pause.clients.push((slot, conn.cid));
        conn.stops.add(Stop::Pause);
        conn.begin_read_ahead();
        true
    }
}
