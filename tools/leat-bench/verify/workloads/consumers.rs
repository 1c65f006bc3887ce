//! Work queues and interest streams, whose consumers come, go and change their filters while workers fetch from them.

use std::ops::Range;

use fastrand::Rng;
use leat::verify::{Answer, ConsumerId, Filter, Subject};

use super::{Crew, SUBJECTS, publish_several, read, some_of};
use crate::failure::Outcome;
use crate::verify::client::{Client, Reply};

/// Consumers of a stream at one time.
const SLOTS: u32 = 2;

/// Whether two consumers may want the same subject, which a work queue does not allow.
#[derive(Clone, Copy)]
pub(super) enum Filters {
    Disjoint,
    Overlapping,
}

/// A place for one consumer after the other.
#[derive(Clone)]
struct Slot {
    subjects: Range<Subject>,
    consumer: ConsumerId,
    /// The deletion of the consumer has been decided, and not been answered.
    is_leaving: bool,
}

pub(super) fn start(crew: &mut Crew<'_>, filters: Filters) {
    crew.add(2, 25, publish_several);
    for index in 0..SLOTS {
        let subjects = match filters {
            Filters::Disjoint => index * SUBJECTS / SLOTS..(index + 1) * SUBJECTS / SLOTS,
            Filters::Overlapping => 0..SUBJECTS,
        };
        let mut slot = Slot { subjects, consumer: index, is_leaving: false };
        crew.add(1, 600, async move |client| slot.change(client).await);
    }
    crew.add(3, 5, work);
    crew.add(1, 20, read);
}

/// Adds one consumer of everything, which never changes, and its worker.
pub(super) fn add_consumer(crew: &mut Crew<'_>) {
    crew.add(1, 5, async |client| {
        if client.stream.consumers.borrow().is_empty() {
            configure(client, 0, &Filter::All).await?;
        }
        work(client).await
    });
}

impl Slot {
    async fn change(&mut self, client: &mut Client) -> Outcome<()> {
        if self.is_leaving || client.rng.u8(..6) == 0 {
            self.is_leaving = true;
            client.stream.consumers.borrow_mut().retain(|consumer| *consumer != self.consumer);
            client.delete_consumer(self.consumer).await?;
            (self.consumer, self.is_leaving) = (self.consumer + SLOTS, false);
        }
        let filter = some_of(self.subjects.clone(), &mut client.rng);
        configure(client, self.consumer, &filter).await
    }
}

async fn configure(client: &mut Client, consumer: ConsumerId, filter: &Filter) -> Outcome<()> {
    let answer = client.configure(consumer, filter).await?;
    let mut consumers = client.stream.consumers.borrow_mut();
    if answer == Answer::Done && !consumers.contains(&consumer) {
        consumers.push(consumer);
    }
    Ok(())
}

async fn work(client: &mut Client) -> Outcome<()> {
    let consumer = client.rng.choice(client.stream.consumers.borrow().iter().copied());
    let Some(consumer) = consumer else { return Ok(()) };
    let count = client.rng.usize(1..30);
    let deliveries = client.fetch(consumer, count).await?;
    client.reply(consumer, &deliveries, any_reply).await
}

fn any_reply(rng: &mut Rng) -> Reply {
    match rng.u8(..40) {
        0 => Reply::Nothing,
        1 => Reply::Term,
        2 | 3 => Reply::Nak,
        4..=9 => Reply::Ack,
        _ => Reply::AckSync,
    }
}
