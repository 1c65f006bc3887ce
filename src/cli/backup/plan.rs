//! Which streams of a catalog a restore takes. It tells of all that may be newer, since a stream that is there is not replaced later.

use std::io::{self, Write as _};

use super::show::text;
use super::{Progress, title};
use crate::backup::catalog::{Catalog, Choice, Found, Standing};
use crate::backup::names::Protocol;
use crate::cli::remote::error::Result;
use crate::cli::store_tool::describe::count;

/// One for each name: the stream that was there at the chosen time, or if it is asked for by its name, the last that had that.
pub(super) fn choose<'a>(catalog: &'a Catalog, choice: &Choice) -> Result<(Vec<&'a Found>, Progress)> {
    check_sources(catalog, choice)?;
    let (mut chosen, mut deleted) = (Vec::new(), 0);
    for (holder, others) in catalog.names() {
        match holder.standing {
            Standing::Uncovered => continue,
            Standing::Deleted if choice.name.is_none() || catalog.has_unreadable_namesake(holder) => {
                let (lost, earlier): (Vec<_>, Vec<_>) = others.partition(|other| other.standing == Standing::Lost);
                lost.into_iter().for_each(leave_out_namesake);
                deleted += 1 + earlier.len();
                continue;
            }
            Standing::Lost if catalog.has_unreadable_namesake(holder) => leave_out_namesake(holder),
            Standing::Present | Standing::Lost | Standing::Deleted => chosen.push(holder),
        }
        for other in others {
            let is_original = other.point.created == holder.point.created;
            if other.date() > holder.point.made_at() || other.standing != Standing::Deleted && !is_original {
                // It has not simply come before the holder: a volume was restored, or it was lost.
                leave_out_namesake(other);
            } else if !is_original {
                // An original is what the holder was restored from.
                deleted += 1;
            }
        }
    }
    if deleted > 0 {
        leave_out(&format!("{} (see leat backup list)", count(deleted as u64, "deleted stream")));
    }
    let progress = Progress::new(catalog, chosen.iter().copied());
    if chosen.is_empty() && progress.failures.get() == 0 {
        let of_account = choice.account.as_ref().map(|name| format!(" of account {name}")).unwrap_or_default();
        return Err(format!("the archive has no such stream{of_account} (see leat backup list)").into());
    }
    Ok((chosen, progress))
}

/// Nothing tells whether a source has followed another one or has run beside it, so the operator has to choose.
fn check_sources(catalog: &Catalog, choice: &Choice) -> Result<()> {
    let sources = catalog.sources();
    for (protocol, what) in [(Protocol::JetStream, "streams"), (Protocol::Streaming, "channels")] {
        let names = Vec::from_iter(sources.iter().filter(|it| it.protocol == protocol).map(ToString::to_string));
        if names.len() > 1 {
            let names = names.join(", ");
            return Err(format!(
                "several clusters or stores have written those {what}: choose a --source among {names} (see leat backup list)"
            )
            .into());
        }
        if !choice.sources.iter().any(|name| name.starts_with(protocol.name())) {
            for source in catalog.other_sources.iter().filter(|it| it.protocol == protocol) {
                leave_out(&format!("the {what} of {source}, which need a --source of their own"));
            }
        }
    }
    Ok(())
}

fn leave_out_namesake(found: &Found) {
    leave_out(&format!("{}: another stream of that name, which --at {} has", title(found), text(found.date())));
}

fn leave_out(what: &str) {
    // The command goes on if nobody reads its lines.
    let _ = writeln!(io::stdout(), "left out: {what}");
}
