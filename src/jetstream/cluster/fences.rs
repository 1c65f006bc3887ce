//! Keeps a leader from acting on what was sent before it led.
//!
//! Each request reaches all servers, and a route may be far behind the links that carry elections. A purge could thus
//! come to a new leader long after the former one has carried it out, or the meta leader has refused it. So could a
//! publish or an acknowledgement that a subscriber has drawn to this server. A hub, too, sends each server of a cluster
//! its own copy, so the connection to one counts as a route here, and so does an inbound gateway.
//!
//! A server that begins to lead, or to take further subjects, therefore raises a *fence*: it takes a number, and each route
//! is sent a PING. What comes on a route before the PONG may be older than the fence, and changes nothing. The PING
//! travels ahead of the leader's subscriptions and answers, so whoever knows of the leader from those is not refused.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

use crate::auth::AccountNo;
use crate::base::clock::Tick;
use crate::jetstream::Server;
use crate::jetstream::relay::RelayMessage;
use crate::shard::service::{Outbox, RouteEvent, ShardControl, Source};

/// Later ones are greater. All routes have passed the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::jetstream) struct Fence(u64);

/// Counts the fences of a server.
pub(in crate::jetstream) type FenceCount = Arc<AtomicU64>;

/// How far a route has come. Each shard hears of that behind the messages that the route has brought before.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(in crate::jetstream) struct RouteProgress {
    shard: u16,
    cid: u64,
    hub_of: Option<AccountNo>,
    /// `None` when it has closed.
    passed: Option<Fence>,
}

/// The last fence that was waited for in vain. Routes are not waited for again until they have passed it.
#[derive(Debug, Default)]
pub(in crate::jetstream) struct Overdue(Fence);

impl Overdue {
    /// Leaves out the hubs that cannot send to `account`: one tenant's slow link must not hold up the others.
    pub(in crate::jetstream) fn is_wait_over(
        &mut self,
        server: &Server,
        account: Option<AccountNo>,
        now: Tick,
        fence: Fence,
        deadline: Tick,
    ) -> bool {
        if deadline <= now {
            self.0 = self.0.max(fence);
        }
        let is_unrelated = |(from, to)| !server.accounts.may_reach(from, to);
        server.fences.behind(fence, self.0).all(|route| route.hub_of.zip(account).is_some_and(is_unrelated))
    }
}

/// What one shard knows.
#[derive(Debug)]
pub(in crate::jetstream) struct Fences {
    count: FenceCount,
    routes: Vec<RouteProgress>,
    /// The least that those have passed.
    slowest: Option<Fence>,
    /// The latest that the routes of this shard were sent a PING for.
    pinged: Fence,
}

impl Fences {
    pub(in crate::jetstream) fn new(count: FenceCount) -> Self {
        Self { count, routes: Vec::new(), slowest: None, pinged: Fence::default() }
    }

    fn latest(&self) -> Fence {
        Fence(self.count.load(Ordering::Acquire))
    }

    pub(in crate::jetstream) fn raise(&self, out: &mut Outbox) -> Fence {
        let fence = Fence(self.count.fetch_add(1, Ordering::AcqRel) + 1);
        RelayMessage::FenceRaised.broadcast(out);
        fence
    }

    /// One PING stands for all fences so far.
    pub(in crate::jetstream) fn ping_routes(&mut self, out: &mut Outbox) {
        let latest = self.latest();
        if std::mem::replace(&mut self.pinged, latest) < latest {
            out.control(ShardControl::PingRoutes(latest.0));
        }
    }

    /// Tells all shards what has happened to a route of this one.
    pub(in crate::jetstream) fn tell(&self, shard: u16, cid: u64, event: RouteEvent, out: &mut Outbox) {
        let (hub_of, passed) = match event {
            RouteEvent::Opened { hub_of } => (hub_of, Some(self.latest())),
            RouteEvent::Answered(number) => (None, Some(Fence(number))),
            RouteEvent::Closed => (None, None),
        };
        let progress = RelayMessage::Route(RouteProgress { shard, cid, hub_of, passed });
        out.relay(None, Source::of_service(shard), |bytes| progress.encode(bytes));
    }

    pub(in crate::jetstream) fn learn(&mut self, mut progress: RouteProgress) {
        progress.hub_of = progress.hub_of.or_else(|| self.route(progress.shard, progress.cid)?.hub_of);
        self.routes.retain(|route| (route.shard, route.cid) != (progress.shard, progress.cid));
        self.routes.extend(progress.passed.map(|_| progress));
        self.slowest = self.routes.iter().filter_map(|route| route.passed).min();
    }

    fn route(&self, shard: u16, cid: u64) -> Option<&RouteProgress> {
        self.routes.iter().find(|route| (route.shard, route.cid) == (shard, cid))
    }

    /// Whether a message has come from another server.
    pub(in crate::jetstream) fn is_route(&self, source: Source) -> bool {
        source == Source::forwarded(source.shard, None)
            || source.purpose().is_none() && self.route(source.shard, source.cid).is_some()
    }

    pub(super) fn is_hub(&self, source: Source) -> bool {
        source.purpose().is_none() && self.route(source.shard, source.cid).is_some_and(|route| route.hub_of.is_some())
    }

    /// Whether a message that has just come to this shard may have been sent before a fence was raised.
    #[inline]
    pub(in crate::jetstream) fn may_predate(&self, source: Source, fence: impl FnOnce() -> Fence) -> bool {
        if self.slowest.is_none_or(|slowest| slowest == self.latest()) || source.purpose().is_some() {
            return false;
        }
        self.route(source.shard, source.cid).and_then(|route| route.passed).is_some_and(|passed| passed < fence())
    }

    /// Whether all routes have passed a fence.
    pub(in crate::jetstream) fn is_passed(&self, fence: Fence) -> bool {
        self.behind(fence, Fence::default()).next().is_none()
    }

    /// The routes that have not, but for those that have not even passed `overdue`.
    fn behind(&self, fence: Fence, overdue: Fence) -> impl Iterator<Item = &RouteProgress> {
        self.routes.iter().filter(move |route| route.passed.is_some_and(|passed| (overdue..fence).contains(&passed)))
    }
}
