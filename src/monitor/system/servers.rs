//! The other servers that are heard in the system account, and the connections that accounts have there.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::auth::access_table::Attendance;
use crate::auth::{AccessTable, AccountNo};

/// What has not been said again for so long is forgotten: five times the interval at which connections are counted.
const SILENCE_MAX: Duration = Duration::from_secs(150);
/// Servers that are remembered; further ones are not counted.
const SERVERS_MAX: usize = 1 << 16;
/// Longest id of a server, bytes.
const ID_BYTES_MAX: usize = 128;

/// By id. Every change is passed on to the accounts of the access table, where logins see it.
#[derive(Default)]
pub(super) struct Servers(HashMap<String, Server>);

struct Server {
    heard_at: Instant,
    /// Those with connections there, and when that was said.
    accounts: HashMap<AccountNo, (Attendance, Instant)>,
}

impl Servers {
    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Servers where an account has connections.
    pub(super) fn count_with(&self, account: AccountNo) -> usize {
        self.0.values().filter(|server| server.accounts.contains_key(&account)).count()
    }

    /// A server is alive; `true` if that is news.
    pub(super) fn hear(&mut self, id: &str, now: Instant) -> bool {
        if let Some(server) = self.0.get_mut(id) {
            server.heard_at = now;
            return false;
        }
        let fits = self.0.len() < SERVERS_MAX && id.len() <= ID_BYTES_MAX;
        if fits {
            self.0.insert(id.to_owned(), Server { heard_at: now, accounts: HashMap::new() });
        }
        fits
    }

    /// A server that has just been heard has so many connections of an account.
    pub(super) fn set(&mut self, id: &str, account: AccountNo, there: Attendance, access: &AccessTable) {
        let Some(server) = self.0.get_mut(id) else { return };
        let before = server.accounts.remove(&account).map(|(before, _)| before);
        access.account(account).change_elsewhere(before.unwrap_or_default(), there);
        if there != Attendance::default() {
            server.accounts.insert(account, (there, server.heard_at));
        }
    }

    pub(super) fn forget(&mut self, id: &str, access: &AccessTable) {
        for (account, (there, _)) in self.0.remove(id).into_iter().flat_map(|server| server.accounts) {
            access.account(account).change_elsewhere(there, Attendance::default());
        }
    }

    /// Forgets servers that have fallen silent, and counts whose end was missed.
    pub(super) fn forget_silent(&mut self, now: Instant, access: &AccessTable) {
        let is_old = |at: Instant| now.duration_since(at) > SILENCE_MAX;
        self.0.retain(|_, server| {
            for (account, (there, _)) in server.accounts.extract_if(|_, (_, at)| is_old(*at)) {
                access.account(account).change_elsewhere(there, Attendance::default());
            }
            !is_old(server.heard_at)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Options;

    #[test]
    fn connections_count_until_they_are_replaced_or_not_said_again() {
        let (access, account, start) = (AccessTable::new(&Options::default()), AccountNo::DEFAULT, Instant::now());
        let elsewhere = || access.account(account).elsewhere().clients;
        let mut servers = Servers::default();
        for (id, clients, is_new, sum) in [("a", 5, true, 5), ("b", 2, true, 7), ("a", 1, false, 3), ("c", 4, true, 7)]
        {
            assert_eq!(servers.hear(id, start), is_new);
            servers.set(id, account, Attendance { clients, leafnodes: 0 }, &access);
            assert_eq!(elsewhere(), sum);
        }
        servers.forget("c", &access);
        servers.forget_silent(start + SILENCE_MAX, &access);
        assert_eq!((servers.count(), elsewhere()), (2, 3));
        servers.hear("a", start + SILENCE_MAX);
        servers.forget_silent(start + SILENCE_MAX * 2, &access);
        assert_eq!((servers.count(), elsewhere()), (1, 0));
    }
}
