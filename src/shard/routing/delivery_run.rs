//! Routing a service's [run of deliveries](Deliveries) as a whole.
//!
//! That is a short cut for the usual case, one subscription that keeps up, with the outcome of posting the messages one by
//! one. In all other cases they are.

use super::deliver::FLUSH_BYTES;
use crate::auth::AccountNo;
use crate::shard::io::Io;
use crate::shard::links::batch::{MessageFlags, Origin, QueueNames};
use crate::shard::service::{Deliveries, DeliveryRun, Letter};
use crate::shard::slots::SubSlot;
use crate::shard::{Local, Shard};

impl Deliveries<'_> {
    pub(crate) fn post<I: Io>(mut self, shard: &mut Shard, io: &mut I) {
        let Letter { account, to, group, flow, purpose, .. } = self.letter;
        let of_account = &mut shard.router.accounts[account];
        let destinations = (group.is_empty() && !of_account.crosses).then(|| of_account.destinations(to));
        if let Some(destinations) = destinations.filter(|it| it.queues.is_empty() && it.remote.is_none()) {
            let mask = destinations.siblings;
            if mask.is_empty() {
                shard.local.deliver_run(&destinations.plain, &mut self.run);
            } else if mask.len() == 1 && destinations.plain.is_empty() {
                let origin = Origin { shard: shard.id(), conn: purpose.slot(), cid: flow };
                mask.iter().for_each(|pos| shard.router.siblings.open(pos).push_deliveries(account, origin, &self.run));
                return shard.commit_large(io, mask);
            }
        }
        shard.flush_if_large(io);
        self.letters().for_each(|letter| _ = shard.post(io, &letter));
    }
}

impl DeliveryRun<'_> {
    /// Delivers a run of another shard to the plain subscriptions here.
    pub(super) fn receive<I: Io>(mut self, shard: &mut Shard, io: &mut I, account: AccountNo, origin: Origin) {
        shard.local.deliver_run(&shard.router.accounts[account].destinations(self.to).plain, &mut self);
        let flags = MessageFlags { plain: true, ..MessageFlags::default() };
        for message in self {
            shard.flush_if_large(io);
            shard.receive_message(io, account, origin, flags, QueueNames::NONE, &message);
        }
    }
}

impl Local {
    /// Writes messages from the front of a run for the only one of `slots`, as long as nothing else follows from that.
    fn deliver_run(&mut self, slots: &[SubSlot], run: &mut DeliveryRun<'_>) {
        let &[slot] = slots else { return };
        let sub = &mut self.subs[slot];
        let Some(conn) = self.conns.get_mut(sub.conn) else { return };
        if self.tracer.observes || conn.closing.is_some() || sub.is_filtered || sub.is_mqtt || !conn.options.headers {
            return;
        }
        let (pending, sid) = (conn.out.pending(), &sub.sid[..]);
        let pending_max = self.thresholds.pace_bytes.min(pending + FLUSH_BYTES);
        let (mut count, mut payload_bytes) = (0, 0);
        while conn.out.pending() <= pending_max
            && sub.delivered + 1 < sub.max
            && let Some(message) = run.next()
        {
            if let Some(permits) = &mut conn.permits {
                permits.delivered(message.reply(), self.now);
            }
            conn.out.write_with(&mut self.buffers, message.written_bytes(sid), |out| message.write(out, sid));
            sub.delivered += 1;
            (count, payload_bytes) = (count + 1, payload_bytes + message.size());
        }
        if count > 0 {
            conn.count_deliveries(&mut self.counters, count, payload_bytes);
            let conn = sub.conn;
            self.note_output(conn, pending);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Options;
    use crate::shard::fake::Rig;
    use crate::shard::service::{Outbox, ServiceAction};
    use crate::shard::snapshot::Counters;

    /// What each client has heard, and the counters of each shard.
    fn outcome(seed: u64, is_together: bool) -> (Vec<String>, Vec<Counters>) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut rig = Rig::new(&Options::default(), 2, 64);
        let clients = Vec::from_iter((0..rng.u8(1..3)).map(|_| {
            let more = ["UNSUB 7 9\r\n", "SUB * 8\r\n", "SUB inbox group 9\r\n", ""][rng.usize(..9).min(3)];
            let options = format!("{{\"verbose\":false,\"headers\":{}}}", rng.u8(..5) > 0);
            rig.connect(rng.usize(..2), &format!("CONNECT {options}\r\nSUB inbox 7\r\n{more}"))
        }));
        let group: &[u8] = if rng.u8(..9) == 0 { b"group" } else { b"" };
        let letter = Letter { group, ..Letter::to(AccountNo::DEFAULT, b"inbox") };
        let (mut together, mut apart) = (Outbox::default(), Outbox::default());
        let mut run = together.deliveries(letter);
        for number in 0..40 {
            let texts = [format!("a.{number}"), format!("ack.{number}"), "x".repeat(rng.usize(..25).pow(2))];
            let [subject, reply, payload] = texts.each_ref().map(String::as_bytes);
            let headers: &[u8] = if rng.bool() { b"NATS/1.0\r\nA: b\r\n\r\n" } else { b"" };
            run.push(subject, reply, headers, payload);
            let letter = Letter { subject, reply, header_bytes: headers.len(), payload_bytes: payload.len(), ..letter };
            apart.post(&letter, |bytes| bytes.extend([headers, payload].concat()));
        }
        let (out, (shard, world)) = (if is_together { together } else { apart }, &mut rig.shards[0]);
        for action in out.actions() {
            match action {
                ServiceAction::Deliver(deliveries) => deliveries.post(shard, world),
                ServiceAction::Publish(letter) => _ = shard.post(world, &letter),
                other => unreachable!("{other:?}"),
            }
        }
        rig.turn(0);
        rig.settle();
        let heard = Vec::from_iter(clients.iter().map(|client| rig.heard(*client)));
        assert!(!group.is_empty() || heard[0].contains("MSG a.8 7 ack.8 "), "seed {seed}");
        (heard, rig.shards.iter().map(|(shard, _)| shard.local.counters).collect())
    }

    #[test]
    fn a_run_has_the_outcome_of_its_messages() {
        (0..100).for_each(|seed| assert_eq!(outcome(seed, true), outcome(seed, false), "seed {seed}"));
    }
}
