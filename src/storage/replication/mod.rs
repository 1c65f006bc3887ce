//! Raft groups, which keep the replicas of a stream on several servers alike.

mod surface;

pub(crate) use surface::{Birth, Event, GroupId, MemberStatus, Role, Status, StepDownError, Transport};

use crate::base::clock::Clock;
use crate::base::server_id::ServerId;
use crate::storage::log::{Incarnation, LogId};
use crate::storage::store::Store;
use crate::storage::stream;

/// The first byte of a frame of replication is below this.
pub(crate) const FRAME_KINDS: u8 = 64;

/// The groups of one log.
#[derive(Debug)]
pub(crate) struct Groups {}

impl Groups {
    pub(crate) fn open(_: LogId, _: &Store, _: fastrand::Rng) -> Self {
        Self {}
    }

    pub(crate) fn me(&self) -> Option<ServerId> {
        None
    }

    #[expect(clippy::too_many_arguments, reason = "a group and its stream")]
    pub(crate) fn create(
        &mut self,
        _: &Clock,
        _: &mut Store,
        _: GroupId,
        _: &[ServerId],
        _: Birth,
        _: stream::Config,
        _: &[u8],
    ) -> Incarnation {
        unreachable!("no server is clustered yet")
    }

    pub(crate) fn remove(&mut self, _: Incarnation) {}

    pub(crate) fn find(&self, _: GroupId) -> Option<Incarnation> {
        None
    }

    pub(crate) fn group_of(&self, _: Incarnation) -> Option<GroupId> {
        None
    }

    pub(crate) fn leads(&self, _: Incarnation) -> bool {
        false
    }

    pub(crate) fn leader(&self, _: Incarnation) -> Option<ServerId> {
        None
    }

    pub(crate) fn status(&self, _: &Clock, _: &Store, _: Incarnation) -> Option<Status> {
        None
    }

    pub(crate) fn step_down(&mut self, _: &Clock, _: Incarnation, _: Option<ServerId>) -> Result<(), StepDownError> {
        Err(StepDownError::NotLeader)
    }

    pub(crate) fn add_member(&mut self, _: Incarnation, _: ServerId) {}
}
