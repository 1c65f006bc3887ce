//! Streams that copy others: a mirror keeps numbers and times, a stream with sources gives its own.
//!
//! Whoever copies is a client of the origin, which may be at home on any shard or server, and speaks to it as nats-server
//! does. All decisions about that are the [`copier`]'s, which has no I/O and is simulated in `sim::copies`.
//!
//! Where it was is told by what is stored: a mirror has the origin's numbers, and each copy from a source is in one entry
//! with the position of that source. Where there is no such position, the headers of the copies are searched.
//!
//! | File | Job |
//! |---|---|
//! | here | the home passes timers and mail on, and stores the copies |
//! | `sourcers.rs` | the sourcers of a stream, as its configuration changes |
//! | `sourcer.rs` | carries out what one copier wants |
//! | `copier/` | the state machine for one origin |
//! | `search.rs` | where a source without a position was |
//! | `copy.rs` | what is stored for a delivery |
//! | `feed.rs` | a stream that `leat migrate` fills instead |

pub(crate) mod copier;
mod copy;
pub(crate) mod feed;
mod search;
mod sourcer;
mod sourcers;

use self::copier::{Mail, Owner};
use self::copy::{Delivery, MessageCopy};
use self::sourcer::Surroundings;
pub(super) use self::sourcers::{Occasion, Sourcers, keys_of};
use super::backlog::Waiting;
use super::positions::{ArchivedPositions, Positions};
use super::publish::append::{Origin, Rejection};
use super::publish::{Objection, Publish, Undecided, WaitingPublish, Writer, refusal_of};
use super::table::Streams;
use super::{Agenda, Context, Home};
use crate::auth::AccountNo;
use crate::shard::service::ServiceMessage;
use crate::storage::log::{Pending, StreamId};
use crate::storage::store::Messages;
use crate::storage::stream::{RefusalReason, Stamp};

/// Messages that one turn looks through for the last ones of a stream's sources, at least one for each.
const SEARCHED: usize = 2000;

/// Starts and stops the sourcers and feeds of streams.
pub(super) struct Sourcing<'a> {
    streams: &'a mut Streams,
    agenda: &'a mut Agenda,
    positions: &'a mut Positions,
}

impl Sourcing<'_> {
    /// Copies what the configuration of a stream names, and nothing else.
    pub(super) fn configure(&mut self, context: &mut Context<'_>, of: StreamId, mut occasion: Occasion) {
        if self.open_feed(context, of) {
            return;
        }
        if self.close_feed(context, of) {
            // The stream goes on where it was under the server that it has come from.
            let (Occasion::Found(after) | Occasion::Configured(after)) = occasion;
            occasion = Occasion::Found(after);
            let entry = self.streams.get_mut(of).expect("it has had a feed");
            entry.schedules.await_next(context.now, &mut self.agenda.timers, of);
        }
        let entry = &self.streams[of];
        let (config, account) = (entry.config.clone(), entry.account_name.clone());
        let (server, created, salt) = (context.server, entry.created, entry.recorded.salt.unwrap_or(0));
        let (domain, shown_created) = (server.options.domain.as_deref(), entry.shown_created());
        let owner = Owner { config: &config, account: &account, domain, created, shown_created, salt };
        if let Some((sourcers, mut home)) = self.sourcers(of) {
            sourcers.configure(context, &mut home, &owner, occasion);
        }
    }

    /// Lets a stream copy through deliver subjects that it has shared with another.
    pub(super) fn unshare(&mut self, context: &mut Context<'_>, account: AccountNo, name: &str, subjects: &[String]) {
        let Some(of) = self.streams.find(account, name.as_bytes()) else { return };
        let Some((sourcers, _)) = self.sourcers(of) else { return };
        for subject in subjects {
            sourcers.shared_subjects.remove(subject);
        }
        self.configure(context, of, Occasion::Configured(self.agenda.answers.stream_pending(account, name)));
    }

    /// Ceases to copy into a stream that is served no longer.
    pub(super) fn suspend(&mut self, context: &mut Context<'_>, of: StreamId) {
        self.close_feed(context, of);
        if let Some((sourcers, mut home)) = self.sourcers(of) {
            sourcers.suspend_all(context, &mut home);
        }
    }

    /// Ceases to copy into a stream that is led no longer.
    pub(super) fn abandon(&mut self, context: &mut Context<'_>, of: StreamId) {
        self.close_feed(context, of);
        if let Some((sourcers, mut home)) = self.sourcers(of) {
            sourcers.abandon_all(context, &mut home);
        }
    }

    /// Ceases to copy into a stream whose deletion `after` commits. Consumers that would keep messages for it go then.
    pub(super) fn end(&mut self, context: &mut Context<'_>, of: StreamId, after: Pending) {
        self.close_feed(context, of);
        if let Some((sourcers, mut home)) = self.sourcers(of) {
            sourcers.end_all(context, &mut home, after);
        }
    }

    /// The sourcers of a stream and what they need, if it is served.
    fn sourcers(&mut self, of: StreamId) -> Option<(&mut Sourcers, Surroundings<'_>)> {
        let tag = self.streams.copies_tag(of);
        let entry = self.streams.get_mut(of)?;
        let Agenda { answers, timers, .. } = &mut *self.agenda;
        let home = Surroundings {
            of,
            number: entry.recorded.number,
            account: entry.account?,
            tag,
            answers,
            timers,
            positions: self.positions,
        };
        Some((&mut entry.intake.sourcers, home))
    }
}

impl Writer<'_> {
    /// Stores a message of an origin; gives what its acknowledgement waits for.
    fn store_copy(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        key: u64,
        delivery: &Delivery<'_>,
    ) -> Result<Pending, Objection> {
        let entry = &self.streams[of];
        let sourcer = &entry.intake.sourcers.by_key[&key];
        let acknowledges = (entry.config.mirror.as_ref())
            .is_some_and(|it| it.consumer.is_some() || sourcer.copier.position().consumer_created.is_some());
        let mut copy = MessageCopy::new(context, of, entry, sourcer, delivery)?;
        let (position, counter, message) = (copy.position.take(), copy.counter.take(), copy.inbound());
        let origin =
            position.as_ref().map_or(Origin::Mirror { acknowledges }, |position| Origin::Source { key, position });
        match self.append(context, of, Messages::One(&message), origin) {
            Ok(admitted) => {
                if !admitted.duplicate {
                    self.streams.note_counter(context, of, message.subject, admitted.seq, counter);
                } else if let Some(position) = &position {
                    self.positions.set(context, of, key, position);
                }
                Ok(admitted.after)
            }
            Err(Rejection::Later) => Err(Objection::Later),
            Err(Rejection::Quota(error)) => Err(error.into()),
            Err(Rejection::Refused { why: RefusalReason::LastSeq { .. }, after, .. }) if position.is_none() => {
                Ok(after)
            }
            Err(Rejection::Refused { why, .. }) => Err(refusal_of(why).into()),
        }
    }

    /// Takes over the positions in an archive, before the stream is served.
    pub(super) fn adopt_positions(&mut self, context: &mut Context<'_>, of: StreamId, positions: &ArchivedPositions) {
        let entry = self.streams.get_mut(of).expect("a restore ends with its stream");
        for (key, position) in positions {
            self.positions.set(context, of, *key, position);
            entry.intake.sourcers.restored.insert(*key, position.clone());
        }
    }
}

impl Home {
    pub(super) fn sourcing(&mut self) -> Sourcing<'_> {
        Sourcing { streams: &mut self.streams, agenda: &mut self.agenda, positions: &mut self.positions }
    }

    /// The timer of a sourcer is due.
    pub(super) fn look_after_sourcer(&mut self, context: &mut Context<'_>, of: StreamId, key: u64) {
        let mut sourcing = self.sourcing();
        let (sourcers, mut home) = sourcing.sourcers(of).expect("timers end with their sourcers");
        let count = SEARCHED.div_ceil(sourcers.by_key.len());
        let sourcer = sourcers.by_key.get_mut(&key).expect("timers end with their sourcers");
        sourcer.tick(context, &mut home, count, &mut sourcers.actions);
        self.carry_out(context, of, key);
    }

    /// Takes a message, a status or an answer from an origin of a stream.
    pub(super) fn hear_origin(&mut self, context: &mut Context<'_>, of: StreamId, mail: &ServiceMessage<'_>) {
        let Some(entry) = self.streams.get(of) else { return };
        if entry.intake.sourcers.feed.is_some() && mail.subject.starts_with(feed::PREFIX.as_bytes()) {
            return self.take_chunk(context, of, mail);
        }
        let shown = mail.shown.map_or(mail.subject, |shown| shown.0);
        // Heartbeats and answers wait too: a copier concludes from their order what is lost.
        if !entry.intake.backlog.is_empty() || self.take_mail(context, of, mail, shown).is_err() {
            let subject = &[mail.subject, shown].join(&b' ');
            let copy = WaitingPublish::new(&Publish::from(&ServiceMessage { subject, ..*mail }));
            self.keep_waiting(context, of, mail.source, Waiting::Copy(copy));
        }
    }

    /// Takes mail that has waited for something to be read. Its subject is that of the subscription, a space, and the one
    /// that was shown.
    pub(super) fn copy_again(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        mail: &ServiceMessage<'_>,
    ) -> Result<(), Undecided> {
        let space = memchr::memchr(b' ', mail.subject).expect("it has waited with both subjects");
        let (subject, shown) = (&mail.subject[..space], &mail.subject[space + 1..]);
        self.take_mail(context, of, &ServiceMessage { subject, ..*mail }, shown)
    }

    fn take_mail(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        mail: &ServiceMessage<'_>,
        shown: &[u8],
    ) -> Result<(), Undecided> {
        let now = context.now.tick();
        let sourcers = &mut self.streams[of].intake.sourcers;
        let Some(key) = sourcers.routes.get(mail.subject).copied() else { return Ok(()) };
        let copier = &mut sourcers.by_key.get_mut(&key).expect("routes end with their sourcers").copier;
        let Some(delivery) = Delivery::parse(mail, shown) else {
            let ServiceMessage { subject, reply, headers, payload, .. } = *mail;
            copier.hear(now, &Mail { subject, reply, headers, payload }, &mut sourcers.actions);
            self.carry_out(context, of, key);
            return Ok(());
        };
        if !copier.offer(now, mail.reply, &delivery.ack, &delivery.numbers, &mut sourcers.actions) {
            self.carry_out(context, of, key);
            return Ok(());
        }
        let stored = self.writer().store_copy(context, of, key, &delivery);
        let Sourcers { by_key, actions, .. } =
            &mut self.streams.get_mut(of).expect("no copy ends its stream").intake.sourcers;
        let copier = &mut by_key.get_mut(&key).expect("no copy ends its sourcer").copier;
        match &stored {
            Ok(after) => copier.copied(mail.reply, &delivery.numbers, *after, actions),
            Err(Objection::Refused(why, _)) => copier.refused(now, &delivery.numbers, why, actions),
            Err(Objection::Later) => {}
            Err(Objection::Answered) => unreachable!("nobody waits for an answer to a copy"),
        }
        if !actions.is_empty() {
            self.carry_out(context, of, key);
        }
        if matches!(stored, Err(Objection::Later)) { Err(Undecided) } else { Ok(()) }
    }

    /// Carries out what a copier has asked for.
    fn carry_out(&mut self, context: &mut Context<'_>, of: StreamId, key: u64) {
        let mut sourcing = self.sourcing();
        let (sourcers, mut home) = sourcing.sourcers(of).expect("only streams that are served have sourcers");
        let skipped = sourcers.carry_out(context, &mut home, key);
        self.consumer_handler().review_numbering(context, of);
        if let Some(seq) = skipped {
            self.writer().skip_to(context, of, Stamp { seq, time: context.now.time() });
        }
    }
}
