//! The links' part of a turn: what has come for them, their timers, and what they send.

use prost::Message;

use super::connect::CLIENT_ID_BYTES_MAX;
use super::link::{LATE_NS, Link, Presence, Then};
use super::publish::Parts;
use super::{Inbox, MqttHandler};
use crate::auth::AccountNo;
use crate::shard::Local;
use crate::shard::connection::conn::Sub;
use crate::shard::io::Io;
use crate::shard::routing::deliver::{Publisher, Transit};
use crate::shard::service::{Purpose, Source};
use crate::shard::slots::ConnSlot;
use crate::wire::errors::CloseReason;
use crate::wire::mqtt::Reason;
use crate::wire::mqtt::link::{Action, Arrival, Attachment, LINK_TIMEOUT_NS, Notice};
use crate::wire::mqtt::pieces::PIECE_BYTES_MAX;
use crate::wire::mqtt::properties::Marks;

/// Between the pings of a link that waits for the store, and of one that only has sessions there.
const RETRY_NS: u64 = 250_000_000;
const HEARTBEAT_NS: u64 = 5_000_000_000;
/// A link without clients is kept so long.
const LINGER_NS: u64 = 30_000_000_000;
/// Of two connections with one client id, the calendars of their servers tell which is newer, unless one has been there for longer.
const RIVALRY_NS: u64 = 2_000_000_000;
/// Most discards that outlast a link's timeout.
const OWED_MAX: usize = 100_000;
/// A notice is not cut, so it has to be as small as a piece. An arrival adds less than 32 bytes to its client id.
const ARRIVALS_PER_NOTICE: usize = PIECE_BYTES_MAX / (CLIENT_ID_BYTES_MAX + 32);

impl MqttHandler<'_> {
    /// Does what the links have to do.
    #[inline]
    pub(crate) fn run_links<I: Io>(&mut self, io: &mut I) {
        if self.shard.local.mqtt.has_work()
            || self.shard.local.mqtt.deadline().is_some_and(|due| due <= self.shard.local.now)
        {
            self.tend_links(io);
        }
    }

    fn tend_links<I: Io>(&mut self, io: &mut I) {
        for (account, inbox, bytes) in std::mem::take(&mut self.shard.local.mqtt.mail) {
            if !self.shard.local.mqtt.links.contains_key(&account) {
                continue;
            }
            self.shard.local.mqtt.active.insert(account);
            match inbox {
                Inbox::Frames => self.take_piece(io, account, bytes),
                Inbox::Notices => self.take_notice(io, account, &bytes),
                Inbox::Verdicts => self.take_verdict(io, account, &bytes),
                Inbox::Api => self.take_api_answer(io, account, &bytes),
                Inbox::Replies => unreachable!("they are delivered at once"),
            }
        }
        let mqtt = &mut self.shard.local.mqtt;
        mqtt.active
            .extend(mqtt.timers.range(..(self.shard.local.now + 1, AccountNo::DEFAULT)).map(|(_, account)| *account));
        for account in std::mem::take(&mut mqtt.active) {
            if self.shard.local.mqtt.links.contains_key(&account) {
                self.tend_link(io, account);
            }
        }
    }

    fn tend_link<I: Io>(&mut self, io: &mut I, account: AccountNo) {
        let now = self.shard.local.now;
        self.review_presence(account);
        self.announce_arrivals(io, account);
        let link = self.shard.local.mqtt.link(account);
        let is_due = link.clock.due.is_some_and(|due| due <= now);
        if link.clock.waits_since.is_some_and(|since| now >= since + LINK_TIMEOUT_NS as u64) {
            self.time_out_link(io, account);
        } else if is_due && link.is_late(now) {
            for (slot, cid) in link.owe_discards() {
                if self.shard.local.mqtt.link(account).by_cid.contains_key(&cid) {
                    self.shard.local.accept_mqtt_client(slot, false);
                }
            }
        }
        self.finish_local_entries(io, account);
        if let Presence::Absent { .. } = self.shard.local.mqtt.link(account).presence {
            while let Some(entry) = self.shard.local.mqtt.link(account).pop_any() {
                self.finish_entry(io, account, entry, None);
            }
        } else {
            self.send_frames(io, account);
        }
        self.shard.local.mqtt.link(account).update_gauges(now);
        self.schedule_link(account);
    }

    fn send_frames<I: Io>(&mut self, io: &mut I, account: AccountNo) {
        let (link, now) = (self.shard.local.mqtt.link(account), self.shard.local.now);
        let (subject, is_overdue) = (link.subjects.store(), link.clock.waits_since.is_some());
        let mut is_ping = link.next_ping().is_some_and(|due| due <= now);
        let calendar = io.calendar() - io.now() as i64 + now as i64;
        let mut is_lookup_due = is_ping && is_overdue;
        while let Some(pieces) =
            self.shard.local.mqtt.link(account).next_frame((now, calendar), std::mem::take(&mut is_ping))
        {
            for piece in pieces {
                let parts = Parts { subject: &subject, reply: b"", headers: b"", payload: &piece };
                is_lookup_due |= !self.send_for_link(io, self.carrier_of(account), parts);
            }
        }
        if is_lookup_due {
            self.look_for_store(io, account);
        }
    }

    /// Sets a link's timer, or ends the link if it has not been used for long.
    fn schedule_link(&mut self, account: AccountNo) {
        let (link, now) = (self.shard.local.mqtt.link(account), self.shard.local.now);
        let is_used = !link.by_cid.is_empty() || link.has_entries();
        if is_used || link.clock.used_at == 0 {
            link.clock.used_at = now;
        }
        let end = (!is_used).then_some(link.clock.used_at + LINGER_NS);
        let late = link.clock.waits_since.map(|since| since + LATE_NS).filter(|late| *late > now);
        let due = [link.next_ping(), late, end].into_iter().flatten().min();
        // A timer that is too early is left, so that a busy link does not move it in every turn.
        let kept = link.clock.due.filter(|former| *former > now && due.is_some_and(|due| *former <= due));
        let is_over = end.is_some_and(|end| end <= now);
        let due = kept.or(due).filter(|_| !is_over);
        let former = std::mem::replace(&mut link.clock.due, due);
        if former != due {
            former.into_iter().for_each(|former| _ = self.shard.local.mqtt.timers.remove(&(former, account)));
            self.shard.local.mqtt.timers.extend(due.map(|due| (due, account)));
        }
        if is_over {
            self.stop_listening_for_link(account);
            self.shard.local.mqtt.links.remove(&account);
        }
    }

    /// Closes the connections that cannot go on without the store. The link takes another id, so that the store ends their sessions
    /// as those of a server that has died.
    fn time_out_link<I: Io>(&mut self, io: &mut I, account: AccountNo) {
        let name = &self.shard.config.access.account(account).name;
        tracing::warn!(
            "MQTT: the stream $MQTT of account '{name}' does not answer; clients that depend on it are closed"
        );
        for slot in Vec::from_iter(self.shard.local.mqtt.link(account).by_cid.values().copied()) {
            let client = self.shard.local.mqtt.client(slot);
            if client.session.is_some() || client.connect.is_some() || client.backlog.publishes > 0 {
                self.shard.close(slot, CloseReason::Mqtt(Reason::ServerUnavailable));
            }
        }
        let mut owed = Vec::new();
        for entry in Vec::from_iter(std::iter::from_fn(|| self.shard.local.mqtt.link(account).pop_any())) {
            match (&entry.operation.action, &entry.then) {
                (Some(Action::Discard(_)), Then::Owed) => owed.push(entry),
                // Nobody sends these again.
                (Some(Action::Publish(it)), _) if it.packet_id == 0 || Marks::of(&it.headers).qos == 0 => {
                    self.finish_entry(io, account, entry, None)
                }
                _ => _ = self.shard.local.dequeued(&entry),
            }
        }
        owed.drain(..owed.len().saturating_sub(OWED_MAX)).for_each(|entry| _ = self.shard.local.dequeued(&entry));
        self.stop_listening_for_link(account);
        let link = self.shard.local.mqtt.link(account);
        (link.id, link.clock.waits_since) = (self.shard.router.rng.u64(..), None);
        owed.into_iter().for_each(|entry| link.push(entry));
        self.begin_listening_for_link(account);
        self.shard.local.begin_round(account);
    }

    /// Tells all other links of the account who has connected.
    fn announce_arrivals<I: Io>(&mut self, io: &mut I, account: AccountNo) {
        let link = self.shard.local.mqtt.link(account);
        if link.arrivals.is_empty() {
            return;
        }
        let (subject, id, offset) = (link.subjects.links(), link.id, io.calendar() - io.now() as i64);
        for some in std::mem::take(&mut link.arrivals).chunks(ARRIVALS_PER_NOTICE) {
            let arrivals = some.iter().map(|(id, at)| Arrival { client_id: id.to_string(), time: *at as i64 + offset });
            let notice = Notice { is_new_leader: false, arrivals: arrivals.collect(), link: id }.encode_to_vec();
            let parts = Parts { subject: &subject, reply: b"", headers: b"", payload: &notice };
            self.send_for_link(io, self.carrier_of(account), parts);
        }
    }

    fn take_notice<I: Io>(&mut self, io: &mut I, account: AccountNo, bytes: &[u8]) {
        let (link, now) = (self.shard.local.mqtt.link(account), self.shard.local.now);
        let Some(notice) = Notice::decode(bytes).ok().filter(|notice| notice.link != link.id) else { return };
        let own = link.id;
        if notice.is_new_leader {
            link.presence = Presence::Present;
            self.shard.local.begin_round(account);
        }
        for Arrival { client_id, time } in notice.arrivals {
            let Some(slot) = self.shard.local.mqtt.link(account).find(&client_id) else { continue };
            let since = self.shard.local.mqtt.client(slot).logged_in_at.expect("it is enrolled");
            let is_newer = (since as i64 + io.calendar() - io.now() as i64, own) > (time, notice.link);
            if !is_newer || now > since + RIVALRY_NS {
                self.shard.close(slot, CloseReason::Mqtt(Reason::SessionTakenOver));
            }
        }
    }

    /// Makes sure that an account has a link.
    pub(super) fn open_link(&mut self, account: AccountNo) {
        if !self.shard.local.mqtt.links.contains_key(&account) {
            let link = Link::new(
                [self.shard.router.rng.u64(..), self.shard.router.rng.u64(..)],
                self.shard.config.access.account(account),
            );
            self.shard.local.mqtt.links.insert(account, link);
            self.begin_listening_for_link(account);
            self.review_presence(account);
        }
    }

    /// The account in which the frames of another one travel, unseen by its clients. Without it there are only notices.
    pub(super) fn carrier_of(&self, account: AccountNo) -> AccountNo {
        self.shard.config.access.system_account().unwrap_or(account)
    }

    fn begin_listening_for_link(&mut self, account: AccountNo) {
        let link = self.shard.local.mqtt.link(account);
        let all = [
            (link.subjects.link(link.id), Inbox::Frames),
            (link.subjects.links(), Inbox::Notices),
            (link.subjects.verdicts(link.id), Inbox::Verdicts),
        ];
        for (subject, inbox) in all {
            self.listen_for_link(account, self.carrier_of(account), inbox, || subject);
        }
    }

    /// Makes sure that a link has the subscription for an inbox.
    pub(super) fn listen_for_link(
        &mut self,
        account: AccountNo,
        within: AccountNo,
        inbox: Inbox,
        pattern: impl FnOnce() -> Vec<u8>,
    ) {
        if self.shard.local.mqtt.link(account).subs.iter().any(|(known, ..)| *known == inbox) {
            return;
        }
        let pattern = pattern();
        let slot = self.shard.local.subs.insert(Sub::of_server(ConnSlot::SYSTEM, &pattern));
        self.shard.router.accounts[within].subscribe(&pattern, None, slot);
        self.shard.local.mqtt.inboxes.insert(slot, (account, inbox));
        self.shard.local.mqtt.link(account).subs.push((inbox, within, slot));
    }

    fn stop_listening_for_link(&mut self, account: AccountNo) {
        for (_, within, slot) in std::mem::take(&mut self.shard.local.mqtt.link(account).subs) {
            self.shard.local.mqtt.inboxes.remove(&slot);
            self.shard.router.accounts[within].unsubscribe(&self.shard.local.subs.remove(slot).subject, None, slot);
        }
    }

    /// Sends a message of the server. Returns whether anybody listens.
    pub(super) fn send_for_link<I: Io>(&mut self, io: &mut I, within: AccountNo, parts: Parts<'_>) -> bool {
        let publisher =
            Publisher::new(Source { conn: Purpose::Request.slot(), ..Source::of_service(self.shard.id()) }, None);
        self.shard.publish_for(io, Transit::own(within, &publisher, &parts.to_message(&mut Vec::new())))
    }
}

impl Link {
    fn next_ping(&self) -> Option<u64> {
        match self.clock.waits_since {
            Some(since) => Some(since.max(self.clock.sent_at) + RETRY_NS),
            // Only a later frame shows that one with deliveries or retained messages is lost.
            None => (self.sessions > 0 || !self.fetchers.is_empty()).then_some(self.clock.sent_at + HEARTBEAT_NS),
        }
    }
}

impl Local {
    /// The store has missed a frame, or the link has.
    pub(super) fn begin_round(&mut self, account: AccountNo) {
        let mut attachments = Vec::new();
        for (cid, slot) in self.mqtt.link(account).by_cid.clone() {
            let client = self.mqtt.client(slot);
            let open_max = (client.window.open_of_queue() + client.backlog.completions) as u64;
            attachments.extend(client.session.map(|it| Attachment {
                cid,
                session: it.number,
                next: it.next,
                open_max,
                stamp: it.stamp,
                last_change: it.last_change,
            }));
            self.fetch_again(slot);
        }
        self.mqtt.link(account).begin_round(attachments);
    }
}
