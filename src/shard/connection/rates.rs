//! Rate limits. A client that publishes too fast waits before its next message, as in a [pause](super::client_pauses).
//!
//! A token bucket is one number that all shards share: the time until which its tokens are given out. Each message takes its
//! tokens at once, and leaves when those before it are earned. So clients are served in the order in which they have asked.

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};

use super::client_pauses::subject_of;
use super::stops::Stop;
use crate::auth::AccountNo;
use crate::config::rates::Rate;
use crate::shard::Local;
use crate::shard::slots::ConnSlot;

/// A bucket holds the tokens of so long.
const SECOND_NS: u64 = 1_000_000_000;
/// A client waits at least so long, and then sends what it has earned meanwhile.
const WAIT_NS_MIN: u64 = 5_000_000;

#[derive(Debug)]
struct Bucket {
    rate: Rate,
    is_of_account: bool,
    /// When it is full again, of messages and of bytes.
    full_at: [AtomicU64; 2],
}

impl Bucket {
    /// Takes the tokens for a message, and returns when that may leave.
    fn take(&self, now: u64, bytes: usize) -> u64 {
        let mut due = 0;
        for ((rate, full_at), tokens) in self.rate.iter().zip(&self.full_at).zip([1, bytes as u64]) {
            let Some(cost) = rate.map(|rate| tokens.saturating_mul(SECOND_NS).div_ceil(rate.get())) else { continue };
            let later = |at: u64| Some(at.max(now).saturating_add(cost).min(u64::MAX / 4));
            let (Ok(before) | Err(before)) = full_at.fetch_update(Relaxed, Relaxed, later);
            due = before.saturating_sub(SECOND_NS).max(due);
        }
        due
    }
}

/// An account, perhaps one of its users, and their rate: another rate begins with a full bucket.
type BucketKey = (AccountNo, Option<String>, Rate);

/// Those of a server. They outlast their connections until they are full, so that reconnecting gains nothing.
#[derive(Debug, Default)]
pub(crate) struct Buckets(Mutex<HashMap<BucketKey, Arc<Bucket>>>);

impl Buckets {
    fn get(&self, now: u64, key: BucketKey) -> Arc<Bucket> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() == all.capacity() {
            all.retain(|_, it| Arc::strong_count(it) > 1 || it.full_at.iter().any(|at| at.load(Relaxed) > now));
            let count = all.len();
            all.reserve(count);
        }
        let (is_of_account, rate) = (key.1.is_none(), key.2);
        all.entry(key).or_insert_with(|| Arc::new(Bucket { rate, is_of_account, full_at: Default::default() })).clone()
    }
}

/// Of a client that has a limit.
#[derive(Debug)]
pub(crate) struct RateLimit {
    /// Its user's comes first: a message that waits for that takes nothing from the other users yet.
    buckets: Vec<Arc<Bucket>>,
    /// From how many of them its next message has its tokens, and when the last of those are earned.
    paid: usize,
    due: u64,
    /// The present wait, which counts when it is over.
    wait_ns: u64,
    /// That message was not allowed when it began, so it cannot pass as the reply to a request that has come since.
    pub(super) spares_account: bool,
}

impl RateLimit {
    /// A message has been executed.
    pub(crate) fn advance(&mut self) {
        self.paid = 0;
    }
}

impl Local {
    /// Gives a client the limits of its account, and of the user that it has proved to be.
    pub(crate) fn assign_rates(&mut self, slot: ConnSlot, account: AccountNo, user: Option<&str>) {
        let facts = self.config.access.account(account);
        let owners = user.map(Some).into_iter().chain([None]).filter(|_| !self.config.rates.is_empty());
        let buckets = Vec::from_iter(owners.filter_map(|user| {
            let rate = self.config.rates.find(&facts.name, facts.is_system, user)?;
            Some(self.shared.buckets.get(self.now, (account, user.map(str::to_owned), rate)))
        }));
        let former = self.conns[slot].rate_limit.iter().flat_map(|limit| &limit.buckets);
        if !former.map(Arc::as_ptr).eq(buckets.iter().map(Arc::as_ptr)) {
            self.lift_rates(slot);
            self.conns[slot].rate_limit = (!buckets.is_empty())
                .then(|| Box::new(RateLimit { buckets, paid: 0, due: 0, wait_ns: 0, spares_account: false }));
        }
    }

    pub(super) fn lift_rates(&mut self, slot: ConnSlot) {
        let conn = &mut self.conns[slot];
        if let Some(limit) = conn.rate_limit.take() {
            conn.permits.iter_mut().for_each(|permits| permits.throttled_ns += limit.wait_ns);
            self.resume(slot, Stop::Until(u64::MAX));
        }
    }

    /// Stops reading a client if its next `publish`, a command of so many bytes, has to wait. Returns whether it does.
    #[inline]
    pub(super) fn awaits_tokens(&mut self, slot: ConnSlot, publish: &[u8], bytes: usize) -> bool {
        self.conns[slot].rate_limit.is_some() && self.awaits_tokens_for(slot, subject_of(publish), bytes)
    }

    /// The same by the subject.
    pub(crate) fn awaits_tokens_for(&mut self, slot: ConnSlot, subject: &[u8], bytes: usize) -> bool {
        let conn = &mut self.conns[slot];
        let Some(limit) = &mut conn.rate_limit else { return false };
        conn.permits.iter_mut().for_each(|permits| permits.throttled_ns += std::mem::take(&mut limit.wait_ns));
        // A user without rights must not use up what the others have.
        let spares_account = self.will_deny(slot, subject);
        let (now, conn) = (self.now, &mut self.conns[slot]);
        let Some(limit) = &mut conn.rate_limit else { return false };
        limit.spares_account = spares_account;
        while limit.due <= now {
            let Some(bucket) = limit.buckets.get(limit.paid).filter(|it| !(it.is_of_account && spares_account)) else {
                return false;
            };
            (limit.paid, limit.due) = (limit.paid + 1, bucket.take(now, bytes));
        }
        // Short waits keep the metric current, and leave no timer behind for long.
        let wait = (limit.due - now).clamp(WAIT_NS_MIN, SECOND_NS);
        limit.wait_ns = wait;
        self.config.access.account(conn.account).load.rate_wait_ns.fetch_add(wait, Relaxed);
        self.stop_for(slot, wait);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::fake::Rig;
    use crate::sim::options;

    /// How many messages of 100 bytes two users on different shards get through in nine seconds.
    fn passed(rates: &str) -> [usize; 2] {
        let users = "authorization { users: [{user: a, password: x}, {user: b, password: x}] }";
        let mut rig = Rig::new(&options(&format!("{users}, leat {{ rates: [{rates}] }}")), 2, 4);
        let clients = [(0, "a"), (1, "b")].map(|(shard, user)| {
            let messages = format!("PUB {user} 88\r\n{}\r\n", "x".repeat(88)).repeat(500);
            rig.connect(shard, &format!("CONNECT {{\"user\":\"{user}\",\"pass\":\"x\"}}\r\nSUB {user} 1\r\n{messages}"))
        });
        for step in 1..=903 {
            rig.shards.iter_mut().for_each(|(_, world)| world.time = step * SECOND_NS / 100);
            rig.settle();
        }
        clients.map(|client| rig.heard(client).matches("MSG").count())
    }

    #[test]
    fn replies_do_not_expire_while_they_wait() {
        let users =
            r#"[{user: a, password: x}, {user: b, password: x, permissions: {allow_responses: {expires: "1s"}}}]"#;
        let text = format!("authorization {{ users: {users} }}, leat {{ rates: [{{user: b, messages: 2}}] }}");
        let mut rig = Rig::new(&options(&text), 1, 4);
        let login = |user| format!("CONNECT {{\"user\":\"{user}\",\"pass\":\"x\"}}\r\nSUB {user}.* 1\r\n");
        let publishes = |prefix| String::from_iter((0..12).map(|n| format!("PUB {prefix}.{n} 0\r\n\r\n")));
        let service = rig.connect(0, &login("b"));
        rig.settle();
        let requester = rig.connect(0, &(login("a") + &publishes("b.x a")));
        rig.settle();
        rig.send(service, &publishes("a"));
        for step in 1..=700 {
            rig.shards.iter_mut().for_each(|(_, world)| world.time = step * SECOND_NS / 100);
            rig.settle();
        }
        assert_eq!(rig.heard(requester).matches("MSG").count(), 12);
    }

    #[test]
    fn users_share_the_rate_of_their_account_and_have_their_own() {
        assert_eq!(passed("{messages: 10}"), [56, 45]);
        assert_eq!(passed("{user: \"*\", bytes: 1000}"), [101, 101]);
        assert_eq!(passed("{user: \"*\", messages: 2}, {user: b}"), [21, 500]);
        assert_eq!(passed("{account: other, messages: 1}"), [500, 500]);
    }
}
