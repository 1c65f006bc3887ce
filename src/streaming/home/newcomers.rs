//! New subscriptions whose inboxes nobody is known to want yet.
//!
//! Interest crosses a gateway on another connection than the request to subscribe, and may come later. Messages sent
//! before it would be missing until their ack wait is over.

use super::{Home, HomeContext};
use crate::auth::AccountNo;
use crate::base::clock::Tick;
use crate::shard::service::Interest;
use crate::storage::consumer::Presence;

/// After this time a subscription gets its messages whether or not anybody listens.
const TIMEOUT_NS: i64 = 2_000_000_000;

#[derive(Debug)]
pub(super) struct Newcomer {
    number: u64,
    inbox: Box<[u8]>,
    until: Tick,
}

impl Newcomer {
    pub(super) fn new(context: &mut HomeContext<'_>, number: u64, inbox: &str) -> Self {
        context.out.watch(AccountNo::DEFAULT, inbox.as_bytes());
        Self { number, inbox: inbox.as_bytes().into(), until: context.now.tick() + TIMEOUT_NS }
    }
}

impl Home {
    /// Holds them back or lets them begin, before the deliveries of a turn. Returns when the next one has waited enough.
    pub(in crate::streaming) fn admit_newcomers(
        &mut self,
        context: &mut HomeContext<'_>,
        interest: &mut dyn Interest,
    ) -> Option<Tick> {
        self.newcomers.retain(|Newcomer { number, inbox, until }| {
            let waits = *until > context.now.tick() && !interest.is_wanted(AccountNo::DEFAULT, inbox);
            if let Some(member) = self.members.by_number.get(number)
                && let Some(id) = member.joined
            {
                let presence = if waits { Presence::Held } else { Presence::Ready };
                context.store.with_consumer(member.group, |consumer| consumer.set_presence(id, presence));
            }
            if !waits {
                context.out.unwatch(AccountNo::DEFAULT, inbox);
            }
            waits
        });
        self.newcomers.first().map(|newcomer| newcomer.until)
    }
}
