//! The connections of the clients. While the fleet is busy they come and go; afterwards they stay, so that a server
//! which forgets a connected client is not saved by its next CONNECT.

use std::cell::RefCell;
use std::ops::Range;
use std::time::{Duration, Instant};

use fastrand::Rng;
use tokio::time::{sleep, timeout};

use super::ledger::{Message, PUBLISHERS, Party};
use super::roles::Role;
use super::{Fleet, RETRY_INTERVAL};
use crate::failure::Outcome;
use crate::mqtt::device::Device;
use crate::mqtt::packet::{Packet, Session};

/// How long a connection lasts: some outlast an election.
const STAY_MS: Range<u64> = 20..4000;
const ABSENCE_MS: Range<u64> = 0..300;

/// The time between two acts of a client.
const PAUSE_MS: Range<u64> = 1..10;

/// How long a reader waits for a retained message while there may be faults.
const READ_TIMEOUT: Duration = Duration::from_millis(200);
const READ_INTERVAL: Duration = Duration::from_millis(50);

/// Connects a client again and again, until the work of the fleet is over.
pub(super) async fn attend(fleet: &Fleet, role: &RefCell<dyn Role>, mut rng: Rng) {
    let party = role.borrow().party();
    let mut abandoned = None;
    while !fleet.is_over() {
        let outcome = visit(fleet, role, &mut rng).await;
        abandoned.take();
        match outcome {
            Err(failure) => {
                fleet.note(party, failure.to_string(), None);
                sleep(RETRY_INTERVAL).await;
            }
            Ok(device) if rng.u8(..3) == 0 => {
                fleet.note(party, "falls silent, and leaves its connection to be taken over", None);
                abandoned = Some(device);
            }
            Ok(device) => {
                fleet.note(party, "closes its connection", None);
                drop(device);
                sleep(Duration::from_millis(rng.u64(ABSENCE_MS))).await;
            }
        }
    }
}

/// Returns the connection when its time is up, with whatever is unread or unwritten.
async fn visit(fleet: &Fleet, role: &RefCell<dyn Role>, rng: &mut Rng) -> Outcome<Device> {
    let party = role.borrow().party();
    let mut device = fleet.connect(party, Session::Persistent).await?;
    if !device.is_resumed {
        fleet.ledger.borrow_mut().lose_session(party);
    }
    role.borrow_mut().resume(fleet, &mut device.output);
    let (end, mut next_act) = (Instant::now() + Duration::from_millis(rng.u64(STAY_MS)), Instant::now());
    loop {
        while let Some(packet) = device.input.take()? {
            role.borrow_mut().handle(fleet, &mut device.output, packet)?;
        }
        let now = Instant::now();
        if now >= next_act {
            role.borrow_mut().act(fleet, &mut device.output, rng);
            next_act = now + Duration::from_millis(rng.u64(PAUSE_MS));
        }
        if fleet.is_busy.get() && now > end || fleet.is_over() {
            return Ok(device);
        }
        timeout(next_act - now, device.exchange()).await.unwrap_or(Ok(()))?;
    }
}

/// Reads retained messages while the fleet is busy. Silence proves nothing then: there may be a fault, or a newer
/// message may have taken the place of the retained one.
pub(super) async fn sample_retained(fleet: &Fleet, mut rng: Rng) {
    while fleet.is_busy.get() {
        let oldest = fleet.ledger.borrow().retained(rng.usize(..PUBLISHERS.len()));
        if let Some(oldest) = oldest
            && let Ok(Some(found)) = read_retained(fleet, oldest.publisher, READ_TIMEOUT).await
        {
            fleet.ledger.borrow_mut().read(oldest, Some(found));
        }
        sleep(READ_INTERVAL).await;
    }
}

/// The retained message of a publisher, if a new subscription gets one in time.
pub(super) async fn read_retained(fleet: &Fleet, publisher: usize, limit: Duration) -> Outcome<Option<Message>> {
    let mut device = fleet.connect(Party::Reader, Session::Clean).await?;
    device.output.subscribe(&[fleet.topic(publisher)], 0);
    let first_retained = async {
        loop {
            match device.receive().await? {
                Packet::Publish(publish) if publish.retain => {
                    let message = fleet.identify(Party::Reader, publish);
                    fleet.note(Party::Reader, "finds retained", message);
                    return Ok(message);
                }
                Packet::Publish(_) | Packet::Suback([0]) => {}
                other => return Err(other.unexpected()),
            }
        }
    };
    timeout(limit, first_retained).await.unwrap_or(Ok(None))
}
