//! What the homes of a stream's former and next leader tell each other.

use crate::base::server_id::ServerId;
use crate::shard::service::{FRAME_BYTES_MAX, Outbox};
use crate::storage::replication::GroupId;

/// The first byte, which is above those of the cluster's messages. The step, the group and the term follow.
const KIND: u8 = 68;
const HEAD_BYTES: usize = 2 + 3 * size_of::<u64>();

/// See [the module above](super).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Offer,
    Listening,
    /// The bodies of these make one sequence of messages, each behind its length.
    Messages,
    Overlapping,
    Stop,
    Stopped,
    Aborted,
}

impl Step {
    const ALL: [Self; 7] =
        [Self::Offer, Self::Listening, Self::Messages, Self::Overlapping, Self::Stop, Self::Stopped, Self::Aborted];
}

/// Names a handover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::jetstream) struct HandoverId {
    pub(in crate::jetstream) group: GroupId,
    /// That of the former leader; 0 if the stream had no group.
    pub(super) term: u64,
}

impl HandoverId {
    pub(super) fn send(self, out: &mut Outbox, to: ServerId, step: Step) {
        self.send_frame(out, to, step, b"");
    }

    pub(super) fn send_messages(self, out: &mut Outbox, to: ServerId, bytes: &[u8]) {
        bytes.chunks(FRAME_BYTES_MAX - HEAD_BYTES).for_each(|body| self.send_frame(out, to, Step::Messages, body));
    }

    fn send_frame(self, out: &mut Outbox, to: ServerId, step: Step, body: &[u8]) {
        out.send_frame(to, |frame| {
            frame.extend([KIND, step as u8]);
            frame.extend([self.group.place, self.group.number, self.term].map(u64::to_le_bytes).as_flattened());
            frame.extend_from_slice(body);
        });
    }
}

/// A frame that has come.
#[derive(Clone, Copy, Debug)]
pub(in crate::jetstream) struct HandoverFrame<'a> {
    pub(in crate::jetstream) id: HandoverId,
    pub(super) step: Step,
    pub(super) body: &'a [u8],
}

impl<'a> HandoverFrame<'a> {
    /// `None` for any other frame.
    pub(in crate::jetstream) fn decode(frame: &'a [u8]) -> Option<Self> {
        let ([KIND, step, numbers @ ..], body) = frame.split_first_chunk::<HEAD_BYTES>()? else { return None };
        let [place, number, term] = <[_; 3]>::try_from(numbers.as_chunks().0).ok()?.map(u64::from_le_bytes);
        let id = HandoverId { group: GroupId { place, number }, term };
        Some(Self { id, step: *Step::ALL.get(usize::from(*step))?, body })
    }
}
