//! What clients do with their sessions, and what time does.

use prost::Message;

use super::Work;
use super::links::SILENCE_NS;
use super::queue::{Queue, State};
use super::records::{Key, SessionRecord, Unreleased};
use super::retained::Fetching;
use super::sessions::Session;
use crate::wire::mqtt::link::{
    Action, Answer, Connect, Discard, Disconnect, FOREVER_S, Filter, FilterChange, Login, Operation, Outcome,
    Publication,
};
use crate::wire::mqtt::sparkplug;

/// Most operations of a link, and most timers, in a turn.
const OPERATIONS_MAX: usize = 2048;
const TIMERS_MAX: usize = 256;
/// With its will.
const SMALL_CONNECT_BYTES: usize = 2048;
/// A will that has to wait for the store is tried again after this.
const RETRY_NS: i64 = 10_000_000;

/// It cannot be decided before something is read or committed.
#[derive(Debug)]
pub(super) struct Later;

impl Work<'_, '_> {
    /// Carries out the operations of a link, in order, and notes their answers for its next frame.
    pub(super) fn carry_out_operations(&mut self, link: u64) {
        for _ in 0..OPERATIONS_MAX {
            let Some(operation) = self.store.links.round(link).and_then(|round| round.operations.pop_front()) else {
                return;
            };
            let answer = self.carry_out(link, &operation);
            let round = self.store.links.round(link).expect("no operation ends a round");
            let Ok(answer) = answer else {
                round.operations.push_front(operation);
                self.store.links.activate(link);
                self.store.awaits_read = true;
                return;
            };
            round.frame_bytes += answer.encoded_len() + 2;
            round.frame.answers.push(answer);
        }
        self.store.links.activate(link);
        self.store.goes_on = true;
    }

    fn carry_out(&mut self, link: u64, operation: &Operation) -> Result<Answer, Later> {
        let Operation { number, cid, session, ref action, .. } = *operation;
        let is_owner = self.store.sessions.get(session).is_some_and(|it| it.owner == (link, cid));
        let outcome = match action {
            Some(Action::Connect(connect)) => return self.connect((link, cid), number, connect),
            Some(Action::Publish(publication)) => return self.publish_for_link(link, operation, is_owner, publication),
            Some(Action::Discard(discard)) => self.discard(link, discard)?,
            Some(Action::Fetch(fetch)) => {
                let fetching =
                    Fetching::new(cid, number, fetch, self.context.draft(self.of).last_seq(), self.store.pending);
                self.store.links.round(link).expect("it has the operation").fetches.push_back(fetching);
                Outcome::Done
            }
            None => Outcome::Unknown,
            Some(_) if !is_owner => Outcome::Displaced,
            Some(Action::Disconnect(disconnect)) => {
                self.disconnect(session, disconnect);
                Outcome::Done
            }
            Some(Action::Change(change)) => {
                let outcome = self.change_filters(session, change);
                if outcome == Outcome::Done && number > self.link(link).record.done {
                    self.note_done(link, number);
                }
                outcome
            }
            Some(Action::Release(packet_id)) => self.release(Key::Unreleased(session, *packet_id as u16)),
            Some(Action::Claim(packet_id)) => {
                let record = self.read::<Unreleased>(Key::Unreleased(session, *packet_id as u16));
                return Ok(Answer { held: record.and_then(|it| it.held), ..Answer::default() });
            }
            Some(Action::Received(packet_id)) => self.take_answer(session, *packet_id, State::Received),
            Some(Action::Completed(packet_id)) => self.take_answer(session, *packet_id, State::Completed),
        };
        Ok(outcome.into())
    }

    /// A release that is repeated finds nothing, and the client must not take that for a fault.
    fn release(&mut self, key: Key<'_>) -> Outcome {
        if self.read::<()>(key).is_some() {
            self.erase(key);
            self.store.sessions.unreleased -= 1;
        }
        Outcome::Done
    }

    fn record_of(&self, number: u32) -> SessionRecord {
        self.read(Key::Session(number)).expect("a session is what its record says")
    }

    fn filters_of(&self, number: u32) -> Vec<Filter> {
        let prefix = Key::Filter(number, "").encode();
        let filter = |(text, value): (&[u8], &[u8])| {
            Some(Filter { text: str::from_utf8(text).ok()?.to_owned(), ..Filter::decode(value).ok()? })
        };
        self.notes.under(&self.context.store, self.of, &prefix).filter_map(filter).collect()
    }

    fn held_ids_of(&self, number: u32) -> Vec<u32> {
        let prefix = Key::unreleased_of(number);
        let is_held = |value: &[u8]| Unreleased::decode(value).is_ok_and(|it| it.held.is_some());
        let held = self.notes.under(&self.context.store, self.of, &prefix).filter(|(_, value)| is_held(value));
        held.filter_map(|(id, _)| Some(u16::from_be_bytes(id.try_into().ok()?).into())).collect()
    }

    fn connect(&mut self, owner: (u64, u64), operation: u64, said: &Connect) -> Result<Answer, Later> {
        let mut found = self.store.sessions.find(&said.client_id);
        let is_own = found.and_then(|number| self.store.sessions.get(number)).is_some_and(|it| it.owner == owner);
        if !is_own {
            if operation <= self.link(owner.0).record.done {
                return Ok(self.former_outcome(owner.0, operation).unwrap_or(Outcome::Displaced).into());
            }
            if found.is_some_and(|number| self.has_newer_login(number, owner.0, said.login)) {
                return Ok(self.note_exception(owner.0, operation, Outcome::Displaced));
            }
            if !self.has_room_for(found, said) {
                return Ok(self.note_exception(owner.0, operation, Outcome::NoRoom));
            }
            if let Some(number) = found {
                let former = self.record_of(number);
                if said.clean_start || former.expiry_s == 0 || self.has_expired(&former) {
                    self.end_session(number)?;
                    found = None;
                } else if former.will_delay_s == 0 {
                    self.publish_will(number, former)?;
                }
            }
            found = Some(self.admit(found, owner, said));
            self.note_done(owner.0, operation);
        }
        let number = found.expect("it was there, or is now");
        let record = self.record_of(number);
        if record.disconnected_at.is_some() {
            return Ok(Outcome::Displaced.into());
        }
        self.store.attach(number, 0);
        Ok(Answer {
            session: number,
            is_present: record.was_present,
            filters: self.filters_of(number),
            held_ids: self.held_ids_of(number),
            ..Answer::default()
        })
    }

    /// A session that is `found` may come back when all is full, since it may be going to empty its queue.
    fn has_room_for(&mut self, found: Option<u32>, said: &Connect) -> bool {
        let (bytes, will_bytes) =
            (said.encoded_len(), |will: &Option<Publication>| will.as_ref().map_or(0, Message::encoded_len));
        match found.map(|number| will_bytes(&self.record_of(number).will)) {
            Some(former) if will_bytes(&said.will) <= former => true,
            Some(former) if bytes <= SMALL_CONNECT_BYTES => {
                self.context.store.has_room_for_consumer(self.of, bytes, former)
            }
            Some(_) => self.has_room_to_grow(bytes, 0),
            None => self.has_room_to_grow(bytes, 1),
        }
    }

    /// Gives a session to a connection; a new one unless it is `found`. Returns its number.
    fn admit(&mut self, found: Option<u32>, (link, cid): (u64, u64), said: &Connect) -> u32 {
        let Connect { client_id, expiry_s, window, queued_max, will, will_delay_s, .. } = said.clone();
        let record = SessionRecord {
            client_id,
            link,
            cid,
            connected_at: self.context.now.time(),
            logged_in_at: said.login.time,
            disconnected_at: None,
            was_present: found.is_some(),
            expiry_s,
            window,
            queued_max,
            will,
            will_delay_s,
            created_after: found.map_or(self.context.draft(self.of).last_seq(), |it| self.record_of(it).created_after),
        };
        let number = found.unwrap_or_else(|| self.store.sessions.free_number());
        if found.is_some() {
            self.take_from_connection(number, true);
            self.store.sessions.reconnect(number, &record);
        } else {
            self.store.sessions.insert(number, Session::new(&record, Queue::after(record.created_after)));
        }
        self.link(link).sessions.insert(number);
        self.write(Key::Session(number), Some(&record));
        number
    }

    /// A session has its connection no longer. That `is_told`, unless it has ended by itself.
    fn take_from_connection(&mut self, number: u32, is_told: bool) {
        let session = self.store.sessions.get_mut(number).expect("the caller has found it");
        let (owner, was_connected) = (session.owner, session.is_connected);
        (session.is_connected, session.is_attached, session.is_ready) = (false, false, false);
        session.queue.attach(0);
        self.store.links.get_mut(owner.0).into_iter().for_each(|link| _ = link.sessions.remove(&number));
        if was_connected && is_told {
            self.store.displace(owner);
        }
    }

    pub(super) fn disconnect(&mut self, number: u32, said: &Disconnect) {
        let mut record = self.record_of(number);
        if record.disconnected_at.is_some() {
            return;
        }
        record.disconnected_at = Some(self.context.now.time());
        record.expiry_s = said.expiry_s.unwrap_or(record.expiry_s);
        record.will.take_if(|_| !said.sends_will);
        self.take_from_connection(number, false);
        // Which messages have been sent comes first: a session that is connected may have got any.
        self.store.sessions.advanced.insert(number);
        self.record_progress();
        self.write(Key::Session(number), Some(&record));
        self.store.sessions.schedule(self.context.now, number, &record);
    }

    /// Whether a session has had a newer connection than a login at this link. The calendars of two servers decide that only for as
    /// long as an operation can be under way, since they may be wrong.
    fn has_newer_login(&self, number: u32, link: u64, login: Login) -> bool {
        let record = self.record_of(number);
        let age_ns = self.context.now.time().saturating_sub(record.connected_at);
        record.link != link
            && login.time < record.logged_in_at
            && (0..login.age_ns.saturating_add(SILENCE_NS)).contains(&age_ns)
    }

    fn discard(&mut self, link: u64, said: &Discard) -> Result<Outcome, Later> {
        let found = self.store.sessions.find(&said.client_id);
        if let Some(number) = found.filter(|number| !self.has_newer_login(*number, link, said.login)) {
            self.end_session(number)?;
        }
        Ok(Outcome::Done)
    }

    fn has_expired(&self, record: &SessionRecord) -> bool {
        let since = record.disconnected_at.filter(|_| record.expiry_s != FOREVER_S);
        since.is_some_and(|since| {
            self.context.now.time().saturating_sub(since) / 1_000_000_000 >= record.expiry_s.into()
        })
    }

    fn end_session(&mut self, number: u32) -> Result<(), Later> {
        self.publish_will(number, self.record_of(number))?;
        self.take_from_connection(number, true);
        for filter in self.filters_of(number) {
            self.store.sessions.index(number, &filter.text, &filter, false);
        }
        self.store.sessions.unreleased -=
            self.notes.under(&self.context.store, self.of, &Key::unreleased_of(number)).count();
        self.store.sessions.remove(number);
        self.notes.delete_under(self.context, self.of, &Key::prefix_of(number));
        // That record is in no hurry, and this one has the answer wait for it.
        self.erase(Key::Session(number));
        Ok(())
    }

    fn publish_will(&mut self, number: u32, mut record: SessionRecord) -> Result<(), Later> {
        if let Some(mut will) = record.will.take() {
            sparkplug::stamp_death(&mut will, (self.context.now.time() / 1_000_000) as u64);
            // Nobody could be told of a refusal, and those who are connected can have it all the same.
            let answer = self.store_publication(&will, number, &[])?;
            self.write(Key::Session(number), Some(&record));
            self.route(&will, &answer);
        }
        Ok(())
    }

    /// Publishes the wills that are due, and ends the sessions that have expired.
    pub(super) fn run_session_timers(&mut self) {
        for _ in 0..TIMERS_MAX {
            let Some(number) = self.store.sessions.first_due(self.context.now.tick()) else { return };
            let (record, retry) = (self.record_of(number), self.context.now.tick() + RETRY_NS);
            let outcome = match record.will {
                Some(_) if record.will_delay_s < record.expiry_s => self.publish_will(number, record).inspect(|()| {
                    let record = self.record_of(number);
                    self.store.sessions.schedule(self.context.now, number, &record);
                }),
                _ => self.end_session(number),
            };
            if outcome.is_err() {
                self.store.sessions.set_timer(number, Some(retry));
            }
        }
    }

    fn change_filters(&mut self, session: u32, change: &FilterChange) -> Outcome {
        let is_new = |filter: &Filter| self.read::<Filter>(Key::Filter(session, &filter.text)).is_none();
        if change.added.iter().any(is_new) && !self.has_room_to_grow(change.encoded_len(), 0) {
            return Outcome::NoRoom;
        }
        let removed = change.removed.iter().map(|text| (text, None));
        let added =
            change.added.iter().map(|filter| (&filter.text, Some(Filter { text: String::new(), ..filter.clone() })));
        for (text, filter) in removed.chain(added) {
            let former = self.read::<Filter>(Key::Filter(session, text));
            if former != filter {
                former.iter().for_each(|former| self.store.sessions.index(session, text, former, false));
                filter.iter().for_each(|filter| self.store.sessions.index(session, text, filter, true));
                self.write(Key::Filter(session, text), filter.as_ref());
            }
        }
        Outcome::Done
    }
}
