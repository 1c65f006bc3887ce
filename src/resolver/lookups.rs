//! The accounts that are being looked up, or will be: who waits for each, and until when.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::{Duration, Instant};

use crate::auth::accounts::wanted::Waiter;

/// Accounts that are looked up for logins at a time. Anybody can name one, so further logins are refused at once.
const FOR_LOGINS_MAX: usize = 4096;
/// Accounts that streams or other servers can have looked up. Those that JWTs name are bounded by these JWTs.
const NEEDED_MAX: usize = 1 << 16;
/// Attempts under way for which no login waits. More answers at once would fill a slow link, time out, and be asked for again.
const IN_BACKGROUND_MAX: usize = 32;
/// The pause after an attempt that has failed doubles from the first of these to the second.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// A login that waits for its account, or for one from which that imports.
pub(super) struct Login {
    pub(super) account: String,
    pub(super) waiter: Waiter,
    /// After this it waits for no further exporter.
    pub(super) deadline: Instant,
}

/// Why an account is looked up. Of several reasons the last counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    /// A login waits for one attempt.
    #[default]
    Login,
    /// Attempts go on while an account imports from it. Any account can name thousands, so these come after all others.
    Import,
    /// Attempts go on until it is found.
    Needed,
}

#[derive(Default)]
struct Lookup {
    reason: Reason,
    /// Servers that have answered that they do not have it; `None` between attempts.
    misses: Option<usize>,
    /// The pause before this attempt; zero for the first.
    pause: Duration,
    /// The end of the attempt, or the beginning of the next.
    due: Option<Instant>,
    logins: Vec<Login>,
}

/// What is due.
pub(super) enum Due {
    Attempt(String),
    Timeout(String),
}

/// By public key.
#[derive(Default)]
pub(super) struct Lookups {
    all: HashMap<String, Lookup>,
    /// The ends of attempts, and the beginnings of those for logins.
    timers: BTreeSet<(Instant, String)>,
    /// The beginnings of the others, and those of them that are under way.
    planned: BTreeSet<(Instant, String)>,
    planned_for_imports: BTreeSet<(Instant, String)>,
    in_background: HashSet<String>,
    /// How many there are, by [`Reason`].
    counts: [usize; 3],
}

impl Lookups {
    /// Has an account looked up at `at`, and again while `reason` holds, unless that is under way.
    pub(super) fn need(&mut self, key: &str, reason: Reason, at: Instant) {
        if let Some(lookup) = self.all.get(key) {
            self.set_reason(key, reason.max(lookup.reason));
        } else {
            self.counts[reason as usize] += 1;
            self.all.insert(key.to_owned(), Lookup { reason, ..Lookup::default() });
            self.schedule(key, Some(at));
        }
    }

    /// Whether one more account may be [needed](Reason::Needed) that is not here.
    pub(super) fn has_room(&self) -> bool {
        self.counts[Reason::Needed as usize] < NEEDED_MAX
    }

    /// Gives up the accounts that were looked up for imports which are gone.
    pub(super) fn retain_imports<'a>(&mut self, imported: impl FnOnce() -> HashSet<&'a str>) {
        let imported = std::cell::LazyCell::new(imported);
        let gone = self.all.iter().filter(|(key, it)| it.reason == Reason::Import && !imported.contains(key.as_str()));
        for (key, is_awaited) in Vec::from_iter(gone.map(|(key, it)| (key.clone(), !it.logins.is_empty()))) {
            if is_awaited {
                self.set_reason(&key, Reason::Login);
            } else {
                self.end(&key);
            }
        }
    }

    fn set_reason(&mut self, key: &str, reason: Reason) {
        let Some(lookup) = self.all.get_mut(key).filter(|lookup| lookup.reason != reason) else { return };
        self.counts[std::mem::replace(&mut lookup.reason, reason) as usize] -= 1;
        self.counts[reason as usize] += 1;
        if lookup.misses.is_none() {
            let due = lookup.due;
            self.schedule(key, due);
        }
    }

    /// As [`Lookups::need`], but an attempt that is planned for later, or for never, begins now.
    pub(super) fn refresh(&mut self, key: &str, now: Instant) {
        self.need(key, Reason::Needed, now);
        if self.all.get(key).is_some_and(|lookup| lookup.misses.is_none() && lookup.due.is_none_or(|due| due > now)) {
            self.schedule(key, Some(now));
        }
    }

    /// Has a login wait for an attempt to find an account, which begins at once if none is under way.
    ///
    /// # Errors
    /// There are too many.
    pub(super) fn join(&mut self, key: &str, login: Login, now: Instant) -> Result<(), Login> {
        if !self.all.contains_key(key) {
            if self.counts[Reason::Login as usize] >= FOR_LOGINS_MAX {
                return Err(login);
            }
            self.counts[Reason::Login as usize] += 1;
        }
        let lookup = self.all.entry(key.to_owned()).or_default();
        lookup.logins.push(login);
        if lookup.misses.is_none() {
            self.schedule(key, Some(now));
        }
        Ok(())
    }

    /// Whether an account is being looked up, and no attempt has failed yet.
    pub(super) fn is_first_attempt(&self, key: &str) -> bool {
        self.all.get(key).is_some_and(|lookup| lookup.pause.is_zero())
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.all.contains_key(key)
    }

    /// Has all lookups begin anew, also those under way: there is somebody new to ask.
    pub(super) fn restart(&mut self, now: Instant) {
        for key in Vec::from_iter(self.all.keys().cloned()) {
            let lookup = self.all.get_mut(&key).expect("the key was just listed");
            (lookup.misses, lookup.pause) = (None, lookup.pause.min(PAUSE_MIN));
            self.schedule(&key, Some(now));
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.firsts().map(|(at, _)| *at).min()
    }

    /// The first of each queue that can be served, the most urgent queue first.
    fn firsts(&self) -> impl Iterator<Item = &(Instant, String)> {
        let has_room = self.in_background.len() < IN_BACKGROUND_MAX;
        let planned = [&self.planned, &self.planned_for_imports].into_iter().filter(move |_| has_room);
        [&self.timers].into_iter().chain(planned).filter_map(BTreeSet::first)
    }

    /// The next thing that is due. An attempt counts as begun, and may take `timeout`; one whose time is over has to be
    /// ended by the caller.
    pub(super) fn next_due(&mut self, now: Instant, timeout: Duration) -> Option<Due> {
        let key = self.firsts().find(|(at, _)| *at <= now)?.1.clone();
        let lookup = self.all.get_mut(&key).expect("a timer goes with its lookup");
        if lookup.misses.is_some() {
            return Some(Due::Timeout(key));
        }
        lookup.misses = Some(0);
        let is_awaited = !lookup.logins.is_empty();
        self.schedule(&key, Some(now + timeout));
        self.in_background.extend((!is_awaited).then(|| key.clone()));
        Some(Due::Attempt(key))
    }

    /// Adds so many servers that do not have an account, and gives their number; `None` if no attempt is under way.
    pub(super) fn count_misses(&mut self, key: &str, more: usize) -> Option<usize> {
        let misses = self.all.get_mut(key)?.misses.as_mut()?;
        *misses += more;
        if more > 0 {
            // Probably nothing large is on its way, and servers with a cache would let it run into the timeout.
            self.in_background.remove(key);
        }
        Some(*misses)
    }

    /// An attempt has failed. Gives those who have waited for it. Without `retries`, only [`Lookups::restart`] or a login
    /// brings another one.
    pub(super) fn fail(&mut self, key: &str, now: Instant, retries: bool) -> Vec<Login> {
        let Some(lookup) = self.all.get_mut(key).filter(|lookup| lookup.reason != Reason::Login) else {
            return self.end(key);
        };
        (lookup.misses, lookup.pause) = (None, (lookup.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX));
        let (logins, next) = (std::mem::take(&mut lookup.logins), now + lookup.pause);
        self.schedule(key, retries.then_some(next));
        logins
    }

    /// An account is no longer looked up. Gives those who have waited for it.
    pub(super) fn end(&mut self, key: &str) -> Vec<Login> {
        self.schedule(key, None);
        let Some(lookup) = self.all.remove(key) else { return Vec::new() };
        self.counts[lookup.reason as usize] -= 1;
        lookup.logins
    }

    fn schedule(&mut self, key: &str, due: Option<Instant>) {
        let Some(lookup) = self.all.get_mut(key) else { return };
        if let Some(before) = std::mem::replace(&mut lookup.due, due) {
            let before = (before, key.to_owned());
            self.timers.remove(&before);
            self.planned.remove(&before);
            self.planned_for_imports.remove(&before);
        }
        self.in_background.remove(key);
        let is_planned = lookup.misses.is_none() && lookup.logins.is_empty();
        let set = match lookup.reason {
            _ if !is_planned => &mut self.timers,
            Reason::Import => &mut self.planned_for_imports,
            Reason::Login | Reason::Needed => &mut self.planned,
        };
        set.extend(due.map(|due| (due, key.to_owned())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_lookups_run_in_the_background_and_logins_pass_them() {
        let (mut lookups, now, timeout) = (Lookups::default(), Instant::now(), Duration::from_secs(1));
        let begun = |lookups: &mut Lookups| std::iter::from_fn(|| lookups.next_due(now, timeout)).count();
        (100..200).for_each(|key| lookups.need(&key.to_string(), Reason::Needed, now));
        assert_eq!((begun(&mut lookups), lookups.deadline()), (IN_BACKGROUND_MAX, Some(now + timeout)));

        assert!(
            lookups
                .join("199", Login { account: "199".to_owned(), waiter: Box::new(|_| ()), deadline: now }, now)
                .is_ok()
        );
        assert_eq!(begun(&mut lookups), 1);
        lookups.end("100");
        lookups.fail("101", now, true);
        lookups.count_misses("102", 1);
        assert_eq!(begun(&mut lookups), 3);
    }

    #[test]
    fn imports_keep_no_other_account_waiting_and_end_with_their_importers() {
        let (mut lookups, now, timeout) = (Lookups::default(), Instant::now(), Duration::from_secs(1));
        (0..=NEEDED_MAX).for_each(|key| lookups.need(&key.to_string(), Reason::Import, now));
        assert!(lookups.has_room());
        lookups.refresh("known", now + timeout);
        assert!(matches!(lookups.next_due(now + timeout, timeout), Some(Due::Attempt(key)) if key == "known"));

        lookups.need("1", Reason::Needed, now);
        let login = Login { account: "2".to_owned(), waiter: Box::new(|_| ()), deadline: now };
        assert!(lookups.join("2", login, now).is_ok());
        lookups.retain_imports(|| HashSet::from(["3"]));
        assert_eq!((lookups.counts, lookups.all.len(), lookups.planned_for_imports.len()), ([1, 1, 2], 4, 1));
    }
}
