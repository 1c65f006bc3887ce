//! What the operator is told of streams that are [set aside](crate::storage::store::Store::set_aside), and their end.

use super::{LocalValue, Quiet, SharedLog};
use crate::base::clock::{Clock, Time};
use crate::storage::log::{LogId, StreamId};
use crate::storage::store::Store;

/// So many of a log are named.
const NAMED_MAX: usize = 16;
/// One byte: see [`SharedLog::has_replaced_directory`].
const REPLACED: LocalValue = LocalValue(b"replaced directory");
/// A time of eight bytes or nothing: see [`SharedLog::unconfirmed_since`].
const UNCONFIRMED: LocalValue = LocalValue(b"unconfirmed since");

/// For the log, when a stream or channel of this `name` has just been set aside.
pub(crate) fn describe_superseded(name: &str, log: LogId, of: StreamId) -> String {
    format!("{name} has gone on with another history than this server had. {}", describe("Its copy", log, of))
}

fn describe(name: &str, LogId(log): LogId, of: StreamId) -> String {
    format!(
        "{name} here is set aside: stop the server, read it with `leat store dump DIR {} --log {log}`, and start with --drop_set_aside to delete it",
        of.get()
    )
}

/// At a start, before anything else looks at the streams.
pub(crate) fn delete_set_aside(now: &Clock, LogId(log): LogId, store: &mut Store) {
    for of in Vec::from_iter(store.streams().filter(|of| store.streams.is_set_aside(*of))) {
        store.delete_stream(now, of, &mut Quiet).expect("it was found in this store");
        tracing::info!("Stream {} of log {log} was set aside, and is deleted", of.get());
    }
}

impl SharedLog {
    /// Whether the directory of a cluster was set aside here, so that any stream of the store may be of that other history.
    /// The copy itself cannot tell: the operator may delete it before the streams have been compared.
    pub(crate) fn has_replaced_directory(&self) -> bool {
        REPLACED.get(&self.store) == Some(&[1])
    }

    pub(crate) fn set_directory_replaced(&mut self, now: &Clock, is_replaced: bool) {
        REPLACED.put(now, &mut self.store, &[is_replaced.into()]);
    }

    /// Since when, and through all restarts, this store has served streams without a word from its cluster.
    pub(crate) fn unconfirmed_since(&self) -> Option<Time> {
        UNCONFIRMED.get(&self.store)?.try_into().ok().map(Time::from_le_bytes)
    }

    pub(crate) fn set_unconfirmed(&mut self, now: &Clock, is_unconfirmed: bool) {
        if self.unconfirmed_since().is_some() != is_unconfirmed {
            let since = now.time().to_le_bytes();
            UNCONFIRMED.put(now, &mut self.store, if is_unconfirmed { &since } else { &[] });
        }
    }

    /// `name_of` reads the meta of a stream.
    pub(crate) fn describe_aside(&self, name_of: impl Fn(&[u8]) -> Option<String>) -> impl Iterator<Item = String> {
        self.groups.aside().iter().take(NAMED_MAX).map(move |of| {
            let name = self.store.meta_before_aside(*of).and_then(&name_of).unwrap_or_else(|| "a stream".to_owned());
            describe(&format!("a copy of {name}"), self.id, *of)
        })
    }
}
