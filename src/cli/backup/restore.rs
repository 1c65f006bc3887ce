//! `leat restore`: which points are restored, and where to.
//!
//! A stream is there whole or not at all, and one that is there is left alone. So a run that was interrupted is simply repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::rc::Rc;

use serde_json::Value;
use tokio::task::LocalSet;

use super::arguments::{RESTORE, RestoreArguments};
use super::streams::{self, Shape};
use super::{Progress, channels};
use crate::backup::archive::Archive;
use crate::backup::catalog::{Catalog, Choice, Found};
use crate::backup::names::Protocol;
use crate::cli::remote::client::Client;
use crate::cli::remote::error::{Cause, Result, retry};
use crate::cli::remote::login::{Endpoint, Files, Login};
use crate::cli::remote::{self, printable};
use crate::cli::store_tool::OfflineStore;
use crate::cli::store_tool::describe::count;
use crate::config::DEFAULT_ACCOUNT;

/// Carries out the command. The error is one line for standard error.
pub(in crate::cli) fn run(arguments: &RestoreArguments) -> Result<(), String> {
    let store = arguments.store_dir.as_deref().map(OfflineStore::at).transpose()?;
    let outcome = remote::block_on(async {
        let (archive, choice) = (arguments.place.open()?, arguments.selection.choice());
        let shape = Shape {
            replicas: if store.is_some() { Some(1) } else { arguments.replicas },
            drops_placement: arguments.anywhere,
            drops_consumers: arguments.without_consumers,
            is_offline: store.is_some(),
        };
        match &store {
            Some(store) => into_store(store, &archive, &choice, shape).await,
            None => into_server(&arguments.login, &archive, choice, shape).await,
        }
    });
    outcome.map_err(|error| printable(&error))
}

async fn into_server(login: &Login, archive: &Rc<Archive>, mut choice: Choice, shape: Shape) -> Result<()> {
    let client = Client::connect(login.endpoint(RESTORE)?, &login.inbox_prefix).await?;
    client.check_jetstream().await?;
    if choice.account.is_none() {
        choice.account = Some(account_of(&client).await.map_err(|error| error.about("name the --account"))?);
    }
    let catalog = Catalog::read(archive, &choice).await?;
    let chosen = choose(&catalog, &choice)?;
    tell_left_out(&catalog, &chosen);
    let progress = Progress::new(&catalog, chosen.iter().copied());
    streams::restore_all(&client, archive, &chosen, shape, &progress).await;
    progress.end()
}

async fn account_of(client: &Client) -> Result<String> {
    let ask = async |limit| match client.request("$SYS.REQ.USER.INFO", "", b"", limit).await {
        Err(error) if error.cause == Cause::NoResponders => Err("the server has no system account to ask".into()),
        outcome => outcome,
    };
    let answer = retry(ask).await?;
    let info: Value = serde_json::from_slice(&answer.payload).unwrap_or_default();
    Ok(info["data"]["account"].as_str().ok_or("the server does not say which it is")?.to_owned())
}

async fn into_store(store: &OfflineStore, archive: &Rc<Archive>, choice: &Choice, shape: Shape) -> Result<()> {
    let catalog = Catalog::read(archive, choice).await?;
    let chosen = choose(&catalog, choice)?;
    tell_left_out(&catalog, &chosen);
    let progress = Progress::new(&catalog, chosen.iter().copied());
    let (streams, channels): (Vec<_>, Vec<_>) =
        chosen.into_iter().partition(|it| it.folder.source.protocol == Protocol::JetStream);
    channels::restore_all(store, archive, &channels, &progress).await?;
    // The default account has streams only where there is no other one.
    let (of_default, of_others): (Vec<_>, Vec<_>) =
        streams.into_iter().partition(|it| it.point.account == DEFAULT_ACCOUNT);
    for streams in [of_default, of_others].iter().filter(|streams| !streams.is_empty()) {
        let broker = store.serve(streams.iter().map(|it| &*it.point.account))?;
        for of_account in streams.chunk_by(|one, next| one.point.account == next.point.account) {
            let (url, files) =
                (broker.url(&of_account[0].point.account), Files { creds: None, ca: None, certificate: None });
            let restore = async {
                let client =
                    Client::connect(Endpoint::new(RESTORE, "the store", &url, files, false)?, "_INBOX").await?;
                streams::restore_all(&client, archive, of_account, shape, &progress).await;
                Result::<()>::Ok(())
            };
            // Its connection ends with this set, before the server does.
            LocalSet::new().run_until(restore).await?;
        }
    }
    progress.end()
}

/// One for each name: the stream that was there at the chosen time, or if it is asked for by its name, the last that had that.
fn choose<'a>(catalog: &'a Catalog, choice: &Choice) -> Result<Vec<&'a Found>> {
    let mut wanted = Vec::from_iter(catalog.streams.iter().filter(|it| !it.is_deleted || choice.name.is_some()));
    let sources = BTreeSet::from_iter(wanted.iter().map(|it| &it.folder.source));
    if sources.len() > BTreeSet::from_iter(sources.iter().map(|source| source.protocol)).len() {
        let names = Vec::from_iter(sources.iter().map(ToString::to_string)).join(", ");
        return Err(format!(
            "several clusters or stores have written that: choose a --source among {names} (see leat backup list)"
        )
        .into());
    }
    wanted.sort_by_key(|it| (!it.is_deleted, it.time));
    let by_name =
        BTreeMap::from_iter(wanted.into_iter().map(|it| ((&it.folder.source, &it.point.account, &it.point.name), it)));
    if by_name.is_empty() && catalog.unreadable.is_empty() && catalog.too_late.is_empty() && catalog.unfinished == 0 {
        let of_account = choice.account.as_ref().map(|name| format!(" of account {name}")).unwrap_or_default();
        return Err(format!("the archive has no such stream{of_account} (see leat backup list)").into());
    }
    Ok(by_name.into_values().collect())
}

/// A stream that a restored volume lacks counts as deleted too, so the operator has to hear of them.
fn tell_left_out(catalog: &Catalog, chosen: &[&Found]) {
    // One that was restored from a deleted one has its time of creation.
    let deleted = catalog.streams.iter().filter(|it| it.is_deleted);
    let mut left_out = BTreeSet::from_iter(deleted.map(|it| (it.full_name(), it.point.created)));
    chosen.iter().for_each(|it| _ = left_out.remove(&(it.full_name(), it.point.created)));
    if !left_out.is_empty() {
        let streams = count(left_out.len() as u64, "deleted stream");
        let _ = writeln!(io::stdout(), "left out: {streams} (see leat backup list)");
    }
}
