//! Who has to ring: the agreement between a consumer that wants to park and its producers.
//!
//! Waking a parked core costs a system call here and tens of microseconds there, so producers ring only for one that
//! sleeps, and one of them rings, once. The danger is the wake-up lost in between: the consumer finds nothing, the
//! producer finds it awake, and it parks on a filled ring. Both sides therefore write first, fence, then read:
//!
//! | consumer | producer |
//! |---|---|
//! | says that it sleeps | publishes its items |
//! | fence | fence |
//! | looks at its rings once more | asks whether it sleeps |
//!
//! Of two sequentially consistent fences one comes first, and what was written before it is seen after the other. So
//! at least one side notices. One fence per turn and receiver is enough: it covers all items published before it.
//!
//! Some items can wait until the consumer wakes for another reason. They have *topics*, a bit for each, and a consumer
//! says for which of those it wants to be woken. It says that before its fence too, so the same argument holds.

use super::sync::{AtomicBool, AtomicU64, Ordering, fence};

/// Tells producers whether a consumer is parked. One per consumer, shared by all of its producers.
///
/// ```text
/// // The consumer, with nothing left to do:
/// sleeper.prepare_to_sleep();
/// if rings_are_empty() {
///     park(); // until the doorbell or anything else
/// }
/// sleeper.cancel();
///
/// // A producer, after its last push of a turn:
/// if sleeper.needs_wake() {
///     ring_the_bell();
/// }
/// ```
// On cache lines of its own: it is read by every producer in each of their turns.
#[repr(align(128))]
#[derive(Debug)]
pub struct Sleeper {
    asleep: AtomicBool,
    topics: AtomicU64,
}

impl Sleeper {
    /// A consumer that is awake.
    pub(crate) fn new() -> Self {
        Self { asleep: AtomicBool::new(false), topics: AtomicU64::new(u64::MAX) }
    }

    /// The topics that are to end the next sleep. Comes before [`Sleeper::prepare_to_sleep`].
    pub(crate) fn set_topics(&self, topics: u64) {
        self.topics.store(topics, Ordering::Relaxed);
    }

    /// The consumer is about to park. It must look at all its rings after this call, and park only if they are empty.
    pub(crate) fn prepare_to_sleep(&self) {
        self.asleep.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// The consumer stays awake, or was woken by something else than the doorbell. A doorbell that a producer has
    /// decided on just before may still arrive and means nothing.
    pub(crate) fn cancel(&self) {
        self.asleep.store(false, Ordering::Relaxed);
    }

    /// Asked by a producer after it has published. True if it must ring the doorbell: no other producer will for
    /// this sleep.
    pub(crate) fn needs_wake(&self) -> bool {
        fence(Ordering::SeqCst);
        self.claim_wake()
    }

    /// The same after items that can wait, and have these topics.
    pub(crate) fn needs_wake_for(&self, topics: u64) -> bool {
        fence(Ordering::SeqCst);
        self.topics.load(Ordering::Relaxed) & topics != 0 && self.claim_wake()
    }

    fn claim_wake(&self) -> bool {
        // The line is written only when there is somebody to wake.
        self.asleep.load(Ordering::Relaxed) && self.asleep.swap(false, Ordering::Relaxed)
    }
}

impl Default for Sleeper {
    fn default() -> Self {
        Self::new()
    }
}
