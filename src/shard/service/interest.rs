//! Who listens to the subjects that a service sends to, in their account and through imports, and when that changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Interest;
use crate::auth::accounts::crossings::{Crossings, StreamCrossing};
use crate::auth::{AccessTable, AccountNo};
use crate::shard::links::siblings::topics_of;
use crate::shard::neighbours::descriptor::Provenance;
use crate::shard::routing::accounts::Accounts;
use crate::shard::routing::crossing::Awaited;

/// A subject in an account.
type Place = (AccountNo, Box<[u8]>);

/// The subscription indexes, for questions of the service.
pub(super) struct Listeners<'a> {
    pub(super) accounts: &'a mut Accounts,
    pub(super) access: &'a AccessTable,
    pub(super) awaited: &'a Awaited,
}

/// Of a message that a stream import has carried. Routes and gateways get it in the exporting account instead.
const IMPORTED: Provenance<'static> = Provenance { is_imported: true, ..Provenance::OWN };

impl Listeners<'_> {
    fn has_any(&mut self, account: AccountNo, subject: &[u8], group: &[u8], provenance: &Provenance<'_>) -> bool {
        let destinations = self.accounts[account].destinations(subject);
        let is_here =
            if group.is_empty() { destinations.is_wanted_here() } else { destinations.queue(group).is_some() };
        is_here || destinations.remote.as_ref().is_some_and(|remote| remote.wants(group, provenance))
    }

    fn has_literal(&mut self, account: AccountNo, subject: &[u8], group: &[u8], provenance: &Provenance<'_>) -> bool {
        self.accounts[account].is_named(subject, group, provenance)
    }
}

impl Interest for Listeners<'_> {
    fn is_wanted(&mut self, account: AccountNo, subject: &[u8]) -> bool {
        if self.has_any(account, subject, b"", &Provenance::OWN) {
            return true;
        }
        if !self.accounts[account].crosses {
            return false;
        }
        // Whoever waits for an answer there is known to the shard that the subject names.
        self.awaited.is_of_this_server(subject)
            || imports_service(self.access, account, subject)
            || carried(self.access, account, subject).any(|(to, subject)| self.has_any(to, &subject, b"", &IMPORTED))
    }

    fn is_named(&mut self, account: AccountNo, subject: &[u8], group: &[u8]) -> bool {
        self.has_literal(account, subject, group, &Provenance::OWN)
            || stream_imports(self.access, account, subject).any(|stream| {
                // An import of this one subject names it for all its subscribers, as on nats-server.
                let has = if stream.import.is_literal() { Self::has_any } else { Self::has_literal };
                has(self, stream.to, &stream.carry(subject), group, &IMPORTED)
            })
    }
}

/// The subjects whose interest a service follows.
#[derive(Debug, Default)]
pub(super) struct Watches {
    /// How often each is watched, and the places that decide its interest: itself, and where imports carry it.
    subjects: BTreeMap<Place, (u32, Vec<Place>)>,
    /// The reverse: the subjects whose interest a place decides.
    decided: BTreeMap<Place, Vec<Place>>,
    /// What wakes the shard, and how many places have each part of that.
    topics: u64,
    places_by_topic: BTreeMap<u64, u32>,
    /// The table of the last reload.
    access: Option<Arc<AccessTable>>,
}

impl Watches {
    pub(super) fn add(&mut self, accounts: &mut Accounts, access: &AccessTable, subject: Place) {
        match self.subjects.get_mut(&subject) {
            Some((count, _)) => *count += 1,
            None => self.begin(accounts, access, subject, 1),
        }
    }

    pub(super) fn remove(&mut self, accounts: &mut Accounts, subject: &Place) {
        let Some((count, places)) = self.subjects.get_mut(subject) else { return };
        *count -= 1;
        if *count == 0 {
            let places = std::mem::take(places);
            self.subjects.remove(subject);
            self.end(accounts, subject, places);
        }
    }

    pub(super) fn clear(&mut self, accounts: &mut Accounts) {
        for (subject, (_, places)) in std::mem::take(&mut self.subjects) {
            self.end(accounts, &subject, places);
        }
    }

    /// Follows the imports of another configuration. All subjects of the accounts that it has changed count as changed.
    pub(super) fn reload(&mut self, accounts: &mut Accounts, access: &Arc<AccessTable>) {
        for account in access.changed_since(self.access.replace(access.clone()).as_deref()) {
            let from_here = self.subjects.range((account, Box::default())..).map(|(subject, _)| subject);
            for subject in Vec::from_iter(from_here.take_while(|subject| subject.0 == account).cloned()) {
                let (count, places) = self.subjects.remove(&subject).expect("it was just listed");
                self.end(accounts, &subject, places);
                self.begin(accounts, access, subject, count);
            }
        }
    }

    fn begin(&mut self, accounts: &mut Accounts, access: &AccessTable, subject: Place, count: u32) {
        let imported = carried(access, subject.0, &subject.1).map(|(account, subject)| (account, subject.into()));
        let places: Vec<Place> = imported.chain([subject.clone()]).collect();
        for place in &places {
            accounts[place.0].watch(&place.1, true);
            self.count_topic(place, 1);
            self.decided.entry(place.clone()).or_default().push(subject.clone());
        }
        self.subjects.insert(subject, (count, places));
    }

    fn end(&mut self, accounts: &mut Accounts, subject: &Place, places: Vec<Place>) {
        for place in places {
            accounts[place.0].watch(&place.1, false);
            self.count_topic(&place, -1);
            let mut subjects = self.decided.remove(&place).unwrap_or_default();
            subjects.retain(|known| known != subject);
            if !subjects.is_empty() {
                self.decided.insert(place, subjects);
            }
        }
    }

    /// The topics of all places.
    pub(super) fn topics(&self) -> u64 {
        self.topics
    }

    /// Counts a place that has come or gone.
    fn count_topic(&mut self, place: &Place, by: i32) {
        let topic = topics_of(&place.1);
        let count = self.places_by_topic.entry(topic).or_default();
        *count = count.checked_add_signed(by).expect("only what was counted goes");
        if *count == 0 {
            self.places_by_topic.remove(&topic);
        }
        self.topics = self.places_by_topic.keys().fold(0, |topics, topic| topics | topic);
    }

    /// Calls `changed` for the subjects whose interest may have changed through that in an account since the last call.
    pub(super) fn take_changes(
        &self,
        accounts: &mut Accounts,
        of: AccountNo,
        mut changed: impl FnMut(AccountNo, &[u8]),
    ) {
        for touched in accounts[of].take_touched() {
            for (account, subject) in self.decided.get(&(of, touched)).into_iter().flatten() {
                changed(*account, subject);
            }
        }
    }
}

/// Where streams carry the messages of a subject: accounts, and the subject there.
pub(crate) fn carried(
    access: &AccessTable,
    account: AccountNo,
    subject: &[u8],
) -> impl Iterator<Item = (AccountNo, Vec<u8>)> {
    stream_imports(access, account, subject).map(|stream| (stream.to, stream.carry(subject)))
}

/// Whether messages on a subject go to a service of another account.
pub(crate) fn imports_service(access: &AccessTable, account: AccountNo, subject: &[u8]) -> bool {
    crossings(access, account).is_some_and(|crossings| !crossings.services.matching(subject).is_empty())
}

fn stream_imports<'a>(
    access: &'a AccessTable,
    account: AccountNo,
    subject: &[u8],
) -> impl Iterator<Item = &'a StreamCrossing> {
    crossings(access, account).into_iter().flat_map(|crossings| crossings.streams.matching(subject))
}

fn crossings(access: &AccessTable, account: AccountNo) -> Option<&Crossings> {
    access.accounts().get(account)?.crossings.as_ref()
}
