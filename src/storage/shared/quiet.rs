//! An outlet for deletions of which the store has to tell nobody.

use crate::storage::consumer::{Delivery, Event, Target};
use crate::storage::log::{Durable, Message};
use crate::storage::store::{ConsumerKey, Notice, Outlet};

/// Hears nothing.
pub(crate) struct Quiet;

impl Outlet for Quiet {
    fn deliver(&mut self, _: ConsumerKey, _: Target, _: &Message<'_>, _: &Delivery) {}

    fn event(&mut self, _: ConsumerKey, _: Event) {}

    fn flushed(&mut self, _: &Durable) {}

    fn notice(&mut self, _: &Notice) {}
}
