//! Elections, as the clients of a replicated stream meet them.
//!
//! A replica that begins to lead is opened from the store, as at a start. When it ceases to, the store has dropped all
//! that was not committed, and the home drops what was under way. Publishers hear nothing, since the next leader may
//! still commit their messages.

use super::consumers::pull::status;
use super::requests::{Request, Served};
use super::table::Streams;
use super::{Context, Home, Task, post};
use crate::base::server_id::ServerId;
use crate::jetstream::api::answers::{self, ClusterInfo, Done};
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::requests::StepDownRequest;
use crate::jetstream::catalog;
use crate::jetstream::cluster::{self, Arrival, HomeReport, Mode};
use crate::storage::log::StreamId;
use crate::storage::replication::{Birth, Event};
use crate::storage::store::CONSUMERS_PER_TURN;

/// Ends what a client waits for at a server that leads no longer.
pub(super) const LEADERSHIP_CHANGE: &str = "409 Leadership Change";

impl Streams {
    /// A request that another replica lead a stream. Its consumers are led with it.
    pub(super) fn step_down(&self, context: &mut Context<'_>, raw: Request<'_>, consumer: Option<&str>) -> Served {
        if context.server.membership.mode == Mode::Standalone {
            return Err(errors::CLUSTER_REQUIRED);
        }
        let of = raw.stream(self)?;
        if consumer.is_some_and(|name| self.find_consumer(of, name.as_bytes()).is_none()) {
            return Err(errors::CONSUMER_NOT_FOUND);
        }
        let request = raw.read_optional(context.server)?;
        context.step_down(of, request)?;
        // At once: no confirmation of this leadership may come any more.
        let answer = answers::success(raw.call.answer_type(), &Done { success: true });
        post(context.out, raw.passed.account, raw.passed.reply, 0, &answer);
        Ok(())
    }
}

impl Home {
    /// Something has happened to the group of a stream.
    pub(in crate::jetstream) fn group_event(&mut self, context: &mut Context<'_>, event: Event) {
        let of = event.of();
        let Some(assigned) = self.streams.assignments.get_mut(of) else { return };
        let number = assigned.number;
        match event {
            Event::Leads(_) => {
                assigned.held.release(context.server);
                self.consumer_handler().close_consumers(context, of, usize::MAX);
                self.open_assigned(context, of);
                self.take_up(context, of);
                self.streams.tell_lead(context, &self.consumers.tenures, &self.forwarding, of);
                self.consumers.tenures.announce(context, of, true);
            }
            Event::HandoverPlanned(_) => self.plan_handover(context, of),
            Event::Yields(_) => {
                self.consumer_handler().abandon_opening(context, of);
                self.stop_taking(context, of);
                if self.forwarding.is_forwarding(of) {
                    self.give_up_backlog(context, of);
                }
            }
            Event::Drained(_) => self.consumers.hand_over_pulls(context, &self.streams.assignments, of),
            Event::Follows(_) => {
                if self.streams.contains(of) {
                    self.close(context, of);
                }
                context.report(HomeReport::Leads { number, is_leading: false });
            }
            Event::MembersChanged(_) => self.streams.assignments.check_members(context, &mut self.agenda.timers, of),
            Event::QuorumLost(_) => {
                self.forwarding.end(context, &self.streams, of);
                context.report(HomeReport::Stalled { number, is_stalled: true });
                self.consumers.tenures.announce(context, of, false);
            }
            Event::GoalReached { goal: revision, members_version, .. } => {
                let history = context.groups.history(of);
                context.report(HomeReport::Relocated(Arrival { number, revision, members_version, history }));
            }
            Event::Superseded(_) => {
                let assignment = assigned.assignment.clone();
                self.supersede(context, of);
                assignment.into_iter().for_each(|assignment| _ = self.assign(context, assignment, Birth::Late, None));
            }
            Event::LeaderChanged(_) => {
                let Some(leader) = context.groups.leader(of) else { return };
                context.report(HomeReport::Stalled { number, is_stalled: false });
                if leader == ServerId::of(&context.server.name)
                    && context.store.committed_consumers(of).nth(CONSUMERS_PER_TURN).is_some()
                {
                    context.report(HomeReport::Opening(number));
                }
            }
        }
    }

    /// Forgets a stream that is led no longer. Nothing here may change it, or look at its draft.
    pub(super) fn close(&mut self, context: &mut Context<'_>, of: StreamId) {
        let (restored_for, entry) = (self.end_restore(context, of), &self.streams[of]);
        let (served_in, config) = (entry.account, entry.config.clone());
        if let Some(account) = served_in.or(restored_for) {
            self.agenda.answers.close_replica(account, &config.name);
        }
        if let Some(account) = served_in {
            self.forwarding.resubscribe(context, &self.streams, account, of, Some(&config), None);
            self.streams.remove_name(account, &config.name);
        }
        self.mqtt.close(context, self.streams.copies_tag(of), of);
        self.consumers.held.abandon(context, of);
        self.consumers.revoke_pulls(context, &self.streams.assignments, of);
        self.sourcing().abandon(context, of);
        self.drop_work(context, of);
        let mut entry = self.streams.remove(of).expect("it was there a moment ago");
        self.streams.listen_for_dead_letters(context, of);
        entry.charge.set(context.server, 0);
        entry.schedules.set_timer(&mut self.agenda.timers, of, None);
        self.consumer_handler().begin_closing(context, of, *entry);
        self.streams.note_growth(of);
    }

    /// Drops what waits on a stream and cannot be forwarded, and resumes its publishers.
    pub(super) fn drop_work(&mut self, context: &mut Context<'_>, of: StreamId) {
        self.give_up_backlog(context, of);
        let Some(entry) = self.streams.get_mut(of) else { return };
        entry.intake.batches = Default::default();
        let scans = self.scans.abandon(context, of, entry);
        let tasks = self.agenda.tasks.extract_if(.., |task| task.is_about(of, entry)).chain(scans);
        let (tasks, has_yielded) = (Vec::from_iter(tasks), entry.intake.has_yielded);
        tasks.into_iter().for_each(|task| self.drop_task(context, task, has_yielded));
        self.agenda.marked.retain(|(other, _)| *other != of);
        self.pacing.cut_off(of);
        self.backups.end_all(context, of, LEADERSHIP_CHANGE);
        self.throttles.end(context, of);
    }

    /// Refuses a request, unless another server may answer it. Without a handover, a later leader may have got a read too.
    fn drop_task(&mut self, context: &mut Context<'_>, task: Task, has_yielded: bool) {
        let requester = match task {
            Task::Purge(requester, ..) => requester,
            Task::Pull(asked) => return status(context.out, asked.account, &asked.reply, LEADERSHIP_CHANGE, ""),
            Task::Batch(batch) => return batch.refuse(context, LEADERSHIP_CHANGE),
            Task::Describe { gather, index, .. } => return catalog::described(context.out, gather, index, b""),
            _ if !has_yielded => return,
            Task::Get(get) => {
                return get.refuse(context, &mut self.agenda.answers, &errors::UNAVAILABLE, LEADERSHIP_CHANGE);
            }
            Task::ConsumerList(requester, ..) | Task::Snapshot(requester, ..) | Task::Erase(requester, ..) => requester,
            Task::ConsumerInfo(requester, ..) => requester,
            Task::StreamInfo(requester, ..) if requester.wants_info() => requester,
            _ => return,
        };
        self.agenda.answers.refuse(context, &requester, &errors::UNAVAILABLE);
    }

    /// Stops the deliveries of a stream, and has its clients paused.
    pub(super) fn plan_handover(&mut self, context: &mut Context<'_>, of: StreamId) {
        if self.streams.contains(of) {
            self.consumers.held.drain(of);
        }
        context.report(HomeReport::PlanHandover(self.streams.assignments[of].number));
    }

    /// All servers have paused the clients of a stream. It yields when it has finished what it has taken.
    pub(super) fn clients_paused(&mut self, context: &mut Context<'_>, number: u64) {
        let Some(of) = self.streams.assignments.find(number) else { return };
        if self.streams.awaits_conversion(of) {
            self.forward_to_replica(context, of);
        } else if context.groups.has_handover(of) {
            self.stop_taking(context, of);
        } else {
            return;
        }
        self.agenda.yielding.push(of);
    }

    fn stop_taking(&mut self, context: &mut Context<'_>, of: StreamId) {
        if let Some(group) = context.groups.group_of(of) {
            self.forwarding.begin(context, &mut self.streams, of, group);
        }
    }

    /// Lets the handovers go on that would drop no work.
    pub(super) fn yield_finished(&mut self, context: &mut Context<'_>) {
        for of in std::mem::take(&mut self.agenda.yielding) {
            if self.has_unfinished_work(of) {
                self.agenda.yielding.push(of);
            } else if context.is_replica(of) {
                context.groups.continue_handover(of);
            } else {
                self.begin_conversion(context, of);
            }
        }
    }

    fn has_unfinished_work(&self, of: StreamId) -> bool {
        let mut tasks = self.agenda.tasks.iter().chain(self.scans.tasks());
        let has_tasks = self.streams.get(of).is_some_and(|entry| tasks.any(|task| task.is_about(of, entry)));
        has_tasks || self.backlogs.has(of) || self.consumers.held.has(of) || self.forwarding.is_taking_over(of)
    }
}

impl<'a> Context<'a> {
    /// Chooses the successor that a request asks for, and hands over to it.
    fn step_down(&mut self, of: StreamId, request: StepDownRequest) -> Result<(), ApiError> {
        let server = self.server;
        let Some(status) = self.groups.status(self.now, &self.store, of) else { return Ok(()) };
        let placement = request.placement.unwrap_or_default();
        if !placement.cluster.is_empty() && placement.cluster != server.membership.cluster_name {
            return Err(ApiError::no_successor("no replacement peer connected"));
        }
        let preferred = Some(&placement.preferred).filter(|name| !name.is_empty()).map(|name| {
            match status.members.iter().find(|member| member.id == ServerId::of(name)) {
                _ if *name == server.name => Err(format!("preferred server {name:?} is already leader")),
                Some(member) => Ok(member.id),
                None => Err(format!("preferred server {name:?} not known")),
            }
        });
        let mut preferred = preferred.transpose().map_err(|why| ApiError::no_successor(&why))?;
        if preferred.is_none() && !placement.tags.is_empty() {
            let tagged = status
                .others()
                .filter(|it| it.is_voter && !it.is_offline && server.membership.has_tags(it.id, &placement.tags));
            let best = tagged.max_by_key(|member| member.is_current);
            preferred = Some(best.ok_or_else(|| ApiError::no_successor("no replacement peer connected"))?.id);
        }
        let stepped = self.groups.step_down(self.now, of, preferred);
        stepped.map_err(|_| ApiError::no_successor("no replacement peer connected"))
    }

    /// What infos say of the servers that have a stream; nothing on a standalone server.
    pub(super) fn cluster_info(&self, of: StreamId) -> Option<ClusterInfo<'a>> {
        let (server, membership) = (self.server, &self.server.membership);
        if membership.mode != Mode::Clustered {
            return None;
        }
        let name = Some(&*membership.cluster_name);
        let Some(status) = self.groups.status(self.now, &self.store, of).filter(|it| it.members.len() > 1) else {
            return Some(ClusterInfo { name, leader: &server.name, ..ClusterInfo::default() });
        };
        let group =
            cluster::group_name(status.id.number, status.members.len(), self.store.stream(of)?.config().is_memory());
        let traffic_account = server.accounts.system().and_then(|system| Some(&*server.accounts.get(system)?.name));
        Some(ClusterInfo { system_account: true, traffic_account, ..membership.cluster_info(&status, Some(group)) })
    }
}
