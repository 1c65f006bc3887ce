//! `leat backup list` and `leat backup verify`.

use std::io::{self, Write as _};
use std::rc::Rc;

use futures_util::{StreamExt as _, stream};
use indicatif::HumanBytes;
use serde_json::json;

use super::{Progress, title};
use crate::backup::archive::Archive;
use crate::backup::catalog::{Catalog, Found, Standing};
use crate::backup::contents::Contents;
use crate::base::clock::Time;
use crate::cli::remote::error::Result;
use crate::cli::store_tool::describe::count;
use crate::jetstream::api::time::WireTime;

/// Streams that are read at once.
pub(super) const STREAMS_MAX: usize = 4;

pub(super) fn text(time: Time) -> String {
    WireTime(Some(time)).text()
}

/// What a point has, in words.
pub(super) fn summary(found: &Found) -> String {
    format!(
        "{}, {}, as of {}",
        count(found.live.messages(), "message"),
        HumanBytes(found.point.bytes),
        text(found.date())
    )
}

/// Empty, or it begins with a semicolon.
pub(super) fn remarks(found: &Found) -> String {
    let later = found.precedes_loss.then(|| "; it has lost changes after this point".to_owned());
    let earlier =
        found.dates_before_losses().map(|time| format!("; it has lost changes, which --at {} still has", text(time)));
    let other = found.if_dated_back.map(|date| format!("; if the clock was behind then, take --at {}", text(date)));
    later.into_iter().chain(earlier).chain(other).collect()
}

pub(super) fn list(catalog: &Catalog, as_json: bool) -> Result<()> {
    for found @ Found { folder, point, live, .. } in catalog.streams() {
        let line = if as_json {
            let entry = json!({
                "source": folder.source.to_string(), "account": point.account, "stream": point.name,
                "messages": live.messages(), "bytes": point.bytes, "last_seq": live.last(), "time": text(found.date()),
                "points": found.points, "first_time": text(found.first_time),
                "deleted": found.standing == Standing::Deleted, "lost": found.standing == Standing::Lost,
                "before_losses": Vec::from_iter(found.dates_before_losses().map(text)),
                "if_dated_back": found.if_dated_back.map(text),
            });
            entry.to_string()
        } else {
            let (points, since) = (count(found.points as u64, "point"), text(found.first_time));
            let gone = match found.standing {
                Standing::Deleted => " (deleted)",
                Standing::Lost => " (lost)",
                Standing::Present | Standing::Uncovered => "",
            };
            let (title, summary, remarks) = (title(found), summary(found), remarks(found));
            format!("{}  {title}{gone}: {summary}; {points} since {since}{remarks}", folder.source)
        };
        match writeln!(io::stdout(), "{line}") {
            // The reader may be `head`, and gone.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => break,
            written => written.map_err(|error| format!("cannot print: {error}"))?,
        }
    }
    Progress::new(catalog, []).end()
}

pub(super) async fn verify(archive: &Rc<Archive>, catalog: &Catalog) -> Result<()> {
    let progress = Progress::new(catalog, catalog.streams());
    if catalog.streams().next().is_none() {
        progress.fail("there is nothing to verify");
    }
    let read = async |found| -> Result<String> {
        let mut contents = Contents::new(archive, found);
        while let Some(bytes) = contents.next(|_| ()).await? {
            progress.bar.inc(bytes);
        }
        Ok(format!("sound: {}", summary(found)))
    };
    let each = async |found| {
        let outcome = read(found).await;
        let has_expired =
            outcome.is_err() && found.standing == Standing::Deleted && found.has_expired(archive).await == Ok(true);
        progress.tell(
            found,
            if has_expired { Ok("it was deleted, and has expired meanwhile".to_owned()) } else { outcome },
        );
    };
    stream::iter(catalog.streams()).for_each_concurrent(STREAMS_MAX, each).await;
    progress.end()
}
