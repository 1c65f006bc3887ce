//! Writes channels of NATS Streaming into a store. Its protocol has no way to give messages their numbers and times.

use std::rc::Rc;

use super::Progress;
use super::show::summary;
use crate::backup::archive::Archive;
use crate::backup::catalog::Found;
use crate::backup::contents::{Contents, Entry};
use crate::cli::remote::error::Result;
use crate::cli::store_tool::{ChannelLog, OfflineStore};
use crate::storage::log::Message;
use crate::storage::stream::{Inbound, Numbering, Stamp};
use crate::streaming::ImportedGroup;

pub(super) async fn restore_all(
    store: &OfflineStore,
    archive: &Rc<Archive>,
    all: &[&Found],
    progress: &Progress,
) -> Result<()> {
    let Some(latest) = all.iter().max_by_key(|found| found.date()) else { return Ok(()) };
    let mut logs = store.channels(&latest.point.account)?;
    for found in all {
        let outcome = if logs.has(&found.point.name) {
            progress.bar.inc(Contents::bytes(found));
            Ok("a channel of that name is there already, and is left as it is".to_owned())
        } else {
            restore(logs.log_of(&found.point.name), archive, found, progress).await
        };
        progress.tell(found, outcome);
    }
    Ok(logs.close()?)
}

async fn restore(log: &mut ChannelLog, archive: &Rc<Archive>, found: &Found, progress: &Progress) -> Result<String> {
    let (of, mut contents) = (log.begin(&found.point.name)?, Contents::new(archive, found));
    let (mut groups, mut failure) = (Vec::new(), None);
    let mut take = |entry: Entry<'_>| match entry {
        Entry::Item(item) => {
            serde_json::from_slice::<ImportedGroup>(item.value).map(|it| groups.push(it)).map_err(|it| it.to_string())
        }
        Entry::Message(Message { seq, time, subject, reply, headers, payload, .. }) => {
            let numbering = Numbering::Restored(Stamp { seq, time });
            let is_stored =
                log.store(of, &Inbound { subject, reply, headers, payload, numbering, ..Inbound::default() })?;
            is_stored.then_some(()).ok_or_else(|| format!("message {seq} cannot be stored"))
        }
    };
    while let Some(bytes) = contents.next(|entry| failure = failure.take().or_else(|| take(entry).err())).await? {
        failure.take().map_or(Ok(()), Err)?;
        progress.bar.inc(bytes);
    }
    if found.live.last() > 0 && !found.live.contains(found.live.last()) {
        // Numbers of messages that are gone are not given again.
        let last = Stamp { seq: found.live.last(), time: found.point.last_time.unwrap_or(found.date()) };
        log.store(of, &Inbound { unwanted: true, numbering: Numbering::Restored(last), ..Inbound::default() })?;
    }
    log.end(&found.point.name, of, &groups)?;
    Ok(format!("restored: {}", summary(found)))
}
