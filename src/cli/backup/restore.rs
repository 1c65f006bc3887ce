//! `leat restore`: where the streams go.
//!
//! A stream is there whole or not at all, and one that is there is left alone. So a run that was interrupted is simply repeated.

use std::rc::Rc;

use serde_json::Value;
use tokio::task::LocalSet;

use super::arguments::{RESTORE, RestoreArguments};
use super::streams::{self, Shape};
use super::{channels, plan};
use crate::backup::archive::Archive;
use crate::backup::catalog::{Catalog, Choice};
use crate::backup::names::Protocol;
use crate::cli::remote::client::Client;
use crate::cli::remote::error::{Cause, Result, retry};
use crate::cli::remote::login::{Endpoint, Files, Login};
use crate::cli::remote::{self, printable};
use crate::cli::store_tool::OfflineStore;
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
    let (chosen, progress) = plan::choose(&catalog, &choice)?;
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
    let (chosen, progress) = plan::choose(&catalog, choice)?;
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
