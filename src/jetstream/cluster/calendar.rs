//! How servers learn each other's [calendars](crate::storage::replication::calendar). They ask when a link comes up, and when
//! one says that its calendar was set, so nothing is sent while nothing changes.

use serde::{Deserialize, Serialize};

use super::messages::Message;
use super::{Cluster, MetaContext, Mode};
use crate::base::clock::{Steering, Tick};
use crate::base::server_id::ServerId;
use crate::storage::replication::calendar::{Reading, TOLERANCE_NS};

/// `asked_at` is on the monotonic clock of the server that asks.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum TimeMessage {
    Ask { asked_at: u64 },
    Answer { asked_at: u64, reading: Reading },
    WasSet,
}

impl Cluster {
    pub(super) fn ask_time(&self, context: &mut MetaContext<'_>, server: ServerId) {
        self.peers.send(server, &Message::Time(TimeMessage::Ask { asked_at: context.now.tick().nanos() }), context.out);
    }

    pub(super) fn take_time(&mut self, context: &mut MetaContext<'_>, from: ServerId, message: TimeMessage) {
        match message {
            _ if from == self.peers.me => {}
            TimeMessage::Ask { asked_at } => {
                let answer = TimeMessage::Answer { asked_at, reading: self.meta.calendar.read(context.now) };
                self.peers.send(from, &Message::Time(answer), context.out);
            }
            TimeMessage::Answer { asked_at, reading } => {
                self.meta.calendar.hear(context.now, from, Tick::from_nanos(asked_at), reading);
                // A quicker answer says more.
                if context.now.tick().nanos().abs_diff(asked_at) > TOLERANCE_NS {
                    self.ask_time(context, from);
                }
            }
            TimeMessage::WasSet => {
                self.meta.calendar.retain(|server| server != from);
                self.ask_time(context, from);
            }
        }
    }

    /// What the shards are to go by, among so many servers. Outside of a cluster that is the machine's calendar.
    pub(super) fn review_calendar(
        &mut self,
        context: &mut MetaContext<'_>,
        mode: Mode,
        servers: usize,
    ) -> Option<Steering> {
        if self.meta.calendar.notice_setting(context.now) {
            self.peers.broadcast(&Message::Time(TimeMessage::WasSet), context.out);
            self.peers
                .broadcast(&Message::Time(TimeMessage::Ask { asked_at: context.now.tick().nanos() }), context.out);
        }
        self.meta.calendar.retain(|server| {
            !self.peers.is_foreign(server) && (self.profile.is_observer || !self.peers.is_observer(server))
        });
        (mode == Mode::Clustered).then(|| self.meta.calendar.review(servers)).flatten()
    }
}
