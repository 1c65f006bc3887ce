//! Members come and go, pull requests come, the configuration changes.

use super::config::{Config, Invalid, OnReturn, Sharing};
use super::event::Ended;
use super::ledger::NOBODY;
use super::recipients::members::{MemberId, Presence, Terms};
use super::recipients::pace::Bucket;
use super::recipients::requests::{NotAccepted, PullRequest, RequestId};
use super::state::Consumer;
use crate::base::clock::{Clock, Tick};

/// There is a member already where only one may be, or there are 65,535.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Occupied;

/// What a member leaves behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Left {
    /// Others, who get so many messages that it did not acknowledge.
    Others(usize),
    /// Nobody; the consumer waits for the next member.
    Offline,
    /// Nobody, and such a consumer ends with its last member.
    Ended,
}

impl Consumer {
    /// A member joins. The first one gets all that are unacknowledged.
    ///
    /// # Errors
    /// There is no place for it.
    pub(crate) fn join(&mut self, now: Tick, terms: impl Into<Terms>) -> Result<MemberId, Occupied> {
        let is_first = self.members.is_empty();
        if is_first {
            self.forget_absent();
        }
        let id = self.admit(now, terms.into())?;
        if is_first && !self.ledger.is_empty() {
            self.distribute(&[id], |_| true, None);
            if self.config.on_return == OnReturn::ResendAll {
                self.redeliver_all();
            }
        }
        Ok(id)
    }

    /// Members that have outlived a restart of the store join, all in one call and before any other. What one of them
    /// is known to hold comes again to it and to nobody else; the other unacknowledged messages are spread over all.
    /// The deadlines are those of [`Consumer::opened`], with the waits of the members.
    ///
    /// # Errors
    /// There is no place for one of them; those before it have joined.
    pub(crate) fn rejoin<T: Into<Terms> + Copy>(
        &mut self,
        now: Tick,
        members: &[T],
    ) -> Result<Vec<MemberId>, Occupied> {
        let ids = members.iter().map(|terms| self.admit(now, (*terms).into())).collect::<Result<Vec<_>, _>>();
        self.forget_absent();
        let members = &mut self.members;
        self.ledger.rewrite(|entry| {
            match members.owner(entry.owner) {
                Some(member) => {
                    member.pending += 1;
                    entry.assigned = true;
                }
                None => entry.owner = NOBODY,
            }
            None
        });
        let all: Vec<_> = self.members.ids().collect();
        self.distribute(&all, |owner| owner == NOBODY, None);
        let (members, config) = (&self.members, &self.config);
        self.ledger.rewrite(|entry| {
            let own = members.ack_wait_ns(entry.owner).filter(|_| !entry.is_queued())?;
            Some(entry.deadline + (own - config.wait_ns(entry.deliveries)))
        });
        ids
    }

    /// Members that have not come back are members no longer.
    fn forget_absent(&mut self) {
        if self.members.forget_absent() && self.config.sharing == Sharing::Group {
            self.changes.members_changed();
        }
    }

    /// A member leaves; what it did not acknowledge is dealt out to the others, and comes again, to whoever is best
    /// then, when the hand-over delay is over. An acknowledgement that it has sent before still counts. `None` if it
    /// had left.
    pub(crate) fn leave(&mut self, now: Tick, id: MemberId) -> Option<Left> {
        let is_recorded = self.records_owner(id.index);
        if !self.members.leave(id) {
            return None;
        }
        if is_recorded {
            self.changes.member_left(id.index);
        }
        let all: Vec<_> = self.members.ids().collect();
        let wanted = |id: &MemberId| self.members.get(*id).is_some_and(|member| member.presence == Presence::Ready);
        let mut heirs: Vec<_> = all.iter().copied().filter(wanted).collect();
        if heirs.is_empty() {
            heirs = all;
        }
        let due = (!heirs.is_empty()).then(|| now + self.config.handover_delay_ns);
        let handed_over = self.distribute(&heirs, |owner| owner == id.index, due);
        self.inactivity.idle_since = Some(now);
        Some(match (heirs.is_empty(), self.config.ends_with_last_member) {
            (false, _) => Left::Others(handed_over),
            (true, true) => Left::Ended,
            (true, false) => Left::Offline,
        })
    }

    /// Says what a member can take. Returns false if it has left.
    pub(crate) fn set_presence(&mut self, id: MemberId, presence: Presence) -> bool {
        self.members.get_mut(id).map(|member| member.presence = presence).is_some()
    }

    /// How many unacknowledged messages a member holds, and how many it may. `None` if it has left.
    #[must_use]
    pub(crate) fn member(&self, id: MemberId) -> Option<(u32, u32)> {
        self.members.get(id).map(|member| (member.pending, member.credit))
    }

    /// A pull request comes. Only served while there are no members.
    ///
    /// # Errors
    /// It exceeds a limit of the configuration, or would not wait and would have to.
    pub fn request(&mut self, now: Tick, ask: PullRequest) -> Result<RequestId, NotAccepted> {
        self.note_activity(now);
        self.expire(now);
        let config = &self.config;
        if let Some(most) = config.max_batch.filter(|most| ask.batch > *most) {
            return Err(NotAccepted::Batch(most.get()));
        }
        let lives_too_long = |most: &i64| ask.expires.is_some_and(|expires| expires - now > *most);
        if let Some(most) = config.max_expires_ns.filter(lives_too_long) {
            return Err(NotAccepted::Expires(most));
        }
        let takes_too_much = |most: &std::num::NonZeroU64| ask.max_bytes.is_some_and(|bytes| bytes > *most);
        if let Some(most) = config.max_request_bytes.filter(takes_too_much) {
            return Err(NotAccepted::Bytes(most.get()));
        }
        let requests = self.requests.get_or_insert_default();
        if ask.no_wait {
            let ready = self.keys.as_ref().map_or(0, |keys| keys.ready_count());
            let available = self.num_pending + (self.ledger.queued() + ready) as u64;
            if available == 0 && ask.expires.is_none() {
                return Err(NotAccepted::NoMessages);
            }
            if available > 0 && available < requests.wanted() {
                return Err(NotAccepted::RequestsPending);
            }
        }
        if requests.len() >= config.max_waiting.get() as usize {
            return Err(NotAccepted::Waiting(config.max_waiting.get()));
        }
        Ok(requests.push(ask))
    }

    /// What is left of the pull requests that wait.
    pub(crate) fn waiting_requests(&self) -> impl Iterator<Item = (RequestId, PullRequest)> {
        self.requests.iter().flat_map(|requests| requests.remainders())
    }

    /// A pull request is not wanted any longer. Returns false if it was over.
    pub fn cancel(&mut self, id: RequestId) -> bool {
        self.requests.as_mut().is_some_and(|requests| requests.cancel(id))
    }

    /// Passes over the pull requests that `is_paused` names, and no others. They keep their places, and expire.
    pub(crate) fn pause_requests(&mut self, is_paused: impl Fn(RequestId) -> bool) {
        if let Some(requests) = &mut self.requests {
            requests.pause(is_paused);
        }
    }

    /// Lets the client go that gets all messages: the next one is that of the next pull request.
    pub(crate) fn unpin(&mut self) {
        if let Some(requests) = &mut self.requests {
            requests.unpin(&mut self.events);
        }
    }

    /// Ends all pull requests.
    pub(crate) fn end_requests(&mut self, reason: Ended) {
        if let Some(requests) = &mut self.requests {
            requests.end_where(reason, &mut self.events, |_| true);
        }
    }

    /// There is nothing to deliver for now: ends the pull requests that do not wait.
    pub(super) fn end_no_wait_requests(&mut self) {
        if let Some(requests) = &mut self.requests {
            requests.dry(&mut self.events);
        }
    }

    /// Request `id` has got nothing for a heartbeat interval. If `max_ack_pending` is the cause, `no_wait` requests end
    /// as they do at the end of the stream. Returns whether `id` still waits.
    pub(crate) fn heartbeat_due(&mut self, id: RequestId) -> bool {
        if self.is_full() {
            self.end_no_wait_requests();
        }
        self.requests.as_ref().is_some_and(|requests| requests.place(id).is_some())
    }

    /// Changes the configuration. New waits apply to running deadlines, too. If filters have changed the caller counts
    /// anew what is pending: [`Consumer::set_num_pending`].
    ///
    /// # Errors
    /// The new one is not valid, or a field differs that cannot change. Then nothing has changed.
    pub fn update(&mut self, now: &Clock, config: Config) -> Result<(), Invalid> {
        self.config.validate_change(&config)?;
        if self.config.rate != config.rate {
            self.pace.bucket = config.rate.map(|rate| Box::new(Bucket::new(rate, now.tick())));
        }
        if self.config.filters != config.filters {
            self.filtered_from = self.next_seq;
        }
        self.pace.paused_until = config.pause_until.map(|until| now.appointment(until));
        self.note_activity(now.tick());
        self.apply_waits(&config);
        self.config = config.shared();
        self.changes.config();
        Ok(())
    }

    fn admit(&mut self, now: Tick, terms: Terms) -> Result<MemberId, Occupied> {
        if self.config.sharing == Sharing::Single && !self.members.is_empty() {
            return Err(Occupied);
        }
        self.note_activity(now);
        let id = self.members.join(terms).ok_or(Occupied)?;
        if self.records_owner(id.index) {
            self.changes.members_changed();
        }
        Ok(id)
    }

    /// Gives messages of some owners to `heirs` in turn, to be sent again at `due`: then to whoever is best. Without
    /// heirs to nobody.
    fn distribute(&mut self, heirs: &[MemberId], of: impl Fn(u16) -> bool, due: Option<Tick>) -> usize {
        let mut turn = heirs.iter().cycle();
        let mut count = 0;
        let (members, changes) = (&mut self.members, &mut self.changes);
        let is_group = self.config.sharing == Sharing::Group;
        self.ledger.rewrite(|entry| {
            if !of(entry.owner) {
                return None;
            }
            entry.owner = turn.next().map_or(NOBODY, |id| id.index);
            entry.assigned = false;
            if let Some(member) = members.owner(entry.owner) {
                member.pending += 1;
            }
            if is_group && members.is_named(entry.owner) {
                changes.owned(entry.seq, entry.owner);
            }
            count += 1;
            due
        });
        count
    }
}
