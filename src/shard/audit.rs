//! What a shard holds between turns, for the simulator.

use super::Shard;
use crate::sim::Audit;

impl Shard {
    /// What waits here.
    pub(crate) fn audit(&mut self) -> Audit {
        let (messages, interest) = self.router.siblings.input();
        let ring_input = messages || interest && self.urgent_topics() != 0;
        let conns = || self.local.conns.iter().map(|(_, conn)| conn);
        Audit {
            ring_input,
            spilled: self.router.siblings.is_spilled(),
            spill_bytes: self.router.siblings.spill_bytes(),
            held: conns().filter(|conn| conn.stops.is_held()).count(),
            unserved: self.local.due.ready.len()
                + usize::from(!self.local.intake.is_empty())
                + conns().filter(|conn| conn.out.pending() > 0 && !conn.writes.blocked).count(),
        }
    }
}
