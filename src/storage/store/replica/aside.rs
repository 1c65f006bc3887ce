//! Streams that are *set aside*: they keep their messages for `leat store dump`, and nothing serves them again.

use crate::base::clock::Clock;
use crate::storage::log::{StreamId, Urgency};
use crate::storage::store::Store;
use crate::storage::store::streams::Streams;
use crate::storage::stream::Config;

/// Before the meta of such a stream, if it is no replica. A replica has an empty state instead.
const PREFIX: &[u8] = b"jetstream twin\0";

impl Store {
    /// See the module.
    pub(crate) fn set_aside(&mut self, now: &Clock, of: StreamId) {
        let slot = self.streams.existing(of);
        if slot.replica.is_some() {
            return self.set_replica_aside(now, of);
        }
        let (config, meta) = (Config { max_age: None, ..slot.draft.config().clone() }, [PREFIX, &slot.meta].concat());
        self.update_stream(now, of, config, &meta).expect("a stream without a group can be updated");
    }

    /// The meta that a stream had when it was set aside.
    pub(crate) fn meta_before_aside(&self, of: StreamId) -> Option<&[u8]> {
        self.stream_meta(of).map(|meta| meta.strip_prefix(PREFIX).unwrap_or(meta))
    }

    fn set_replica_aside(&mut self, now: &Clock, of: StreamId) {
        self.replicator().follow(of);
        // Its last entries may be acknowledged, and would pin their segments for ever.
        let replica = self.streams.replica_mut(of);
        let last = replica.applied.index + replica.unapplied.len() as u64;
        self.replicator().save_replica_state(now, of, &[], Urgency::Now);
        self.commit_entries(now, of, last);
        // Those of an incomplete replica cannot be applied. Only a checkpoint records that they are dropped.
        if !self.streams.replica_mut(of).unapplied.is_empty() {
            self.replicas.unapplied_bytes -= self.streams.existing(of).unapplied_bytes();
            let dropped = std::mem::take(&mut self.streams.replica_mut(of).unapplied);
            self.replicas.discard(&mut self.log, dropped);
            self.log.request_checkpoint();
        }
        self.repairs.stranded.forget_all(of);
    }
}

impl Streams {
    pub(crate) fn is_set_aside(&self, of: StreamId) -> bool {
        self.slot(of).is_some_and(|slot| match &slot.replica {
            Some(replica) => replica.is_set_aside(),
            None => slot.meta.starts_with(PREFIX),
        })
    }
}
