//! `/accountz`: the names of all accounts, or the settings of one.

use std::collections::BTreeMap;
use std::time::SystemTime;

use serde::Serialize;
use serde_json::Value;

use super::accstatz;
use super::subsz::IndexStats;
use crate::base::clock::timestamp;
use crate::config::access::exports::{self, ExportKind, ImportKind, ResponseType};
use crate::config::access::mappings::Mapping;
use crate::monitor::Facts;
use crate::monitor::go_json::is_default;
use crate::shard::snapshot::{ShardSnapshot, Want};
use crate::wire::jwt::{moment, unix_seconds};

#[derive(Serialize)]
pub(crate) struct Accountz<'a> {
    server_id: &'a str,
    now: String,
    #[serde(skip_serializing_if = "is_default")]
    system_account: Option<&'a str>,
    #[serde(skip_serializing_if = "is_default")]
    accounts: Vec<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    account_detail: Option<AccountDetail<'a>>,
}

#[derive(Serialize)]
pub(crate) struct AccountDetail<'a> {
    account_name: &'a str,
    update_time: String,
    #[serde(skip_serializing_if = "is_default")]
    is_system: bool,
    expired: bool,
    /// It has all imports that its token claims.
    complete: bool,
    jetstream_enabled: bool,
    leafnode_connections: u64,
    client_connections: u64,
    subscriptions: u64,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    mappings: BTreeMap<&'a str, Vec<Destination<'a>>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    exports: Vec<Export<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    imports: Vec<Import<'a>>,
    name_tag: &'a str,
    #[serde(flatten)]
    signed: Option<Signed<'a>>,
    sublist_stats: IndexStats,
}

/// Of an account that an operator vouches for.
#[derive(Serialize)]
struct Signed<'a> {
    jwt: &'a str,
    issuer_key: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    tags: &'a [String],
    decoded_jwt: Option<Value>,
    #[serde(skip_serializing_if = "is_default")]
    revoked_user: BTreeMap<&'a String, String>,
}

#[derive(Serialize)]
struct Destination<'a> {
    subject: &'a str,
    weight: u8,
    #[serde(skip_serializing_if = "is_default")]
    cluster: Option<&'a str>,
}

#[derive(Serialize)]
struct Export<'a> {
    subject: &'a str,
    r#type: &'static str,
    #[serde(skip_serializing_if = "is_default")]
    token_req: bool,
    #[serde(skip_serializing_if = "is_default")]
    response_type: &'static str,
    #[serde(skip_serializing_if = "is_default")]
    approved_accounts: &'a [String],
}

#[derive(Serialize)]
struct Import<'a> {
    subject: &'a str,
    account: &'a str,
    /// The older name of `local_subject`, for services.
    #[serde(skip_serializing_if = "is_default")]
    to: Option<&'a str>,
    local_subject: &'a str,
    r#type: &'static str,
    /// Imports that are refused are not listed.
    invalid: bool,
    share: bool,
    /// As on nats-server, where only the ways back of single requests have it.
    tracking: bool,
}

/// What the shards must deliver of one account.
pub(crate) fn want(name: &str) -> Want {
    Want { indexes: true, account: Some(name.into()), ..accstatz::want() }
}

pub(crate) fn accountz<'a>(facts: &'a Facts, account_detail: Option<AccountDetail<'a>>) -> Accountz<'a> {
    let access = &facts.access;
    Accountz {
        server_id: &facts.server_id,
        now: timestamp(SystemTime::now()),
        system_account: access.system_account().map(|number| &*access.account(number).name),
        accounts: access.present().filter(|_| account_detail.is_none()).map(|(_, account)| &*account.name).collect(),
        account_detail,
    }
}

impl<'a> AccountDetail<'a> {
    /// From the answers to [`want`].
    pub(crate) fn new(facts: &'a Facts, name: &str, shards: &[ShardSnapshot]) -> Result<Self, String> {
        let found = facts.access.present().find(|(_, account)| *account.name == *name);
        let (number, account) = found.ok_or_else(|| format!("Account {name} does not exist"))?;
        let sum = accstatz::sums(shards).remove(&number).unwrap_or_default();
        let token = facts.access.token(name);
        let written = || account.settings.iter();
        let imports: Vec<_> = written().flat_map(|written| &written.imports).map(import).collect();
        let indexes = shards.iter().flat_map(|shard| &shard.indexes).filter(|index| index.account == name);
        Ok(Self {
            account_name: &account.name,
            update_time: timestamp(facts.config_load_time),
            is_system: account.is_system,
            expired: token.and_then(|token| token.expires).is_some_and(|at| at <= unix_seconds(SystemTime::now())),
            complete: token.is_none_or(|token| token.claims.imports.len() == imports.len()),
            jetstream_enabled: facts.options.jetstream.is_some() && account.storage.is_some(),
            leafnode_connections: sum.leafnodes,
            client_connections: sum.clients,
            subscriptions: sum.subscriptions,
            mappings: written().flat_map(|written| &written.mappings).map(mapping).collect(),
            exports: written().flat_map(|written| &written.exports).map(export).collect(),
            imports,
            name_tag: &account.name_tag,
            signed: token.map(|token| Signed {
                jwt: token.text(),
                issuer_key: &token.issuer,
                tags: &token.tags,
                decoded_jwt: token.document(),
                revoked_user: (token.claims.revocations.iter())
                    .filter_map(|(user, since)| Some((user, timestamp(moment(*since)?))))
                    .collect(),
            }),
            sublist_stats: IndexStats::new(indexes),
        })
    }
}

fn mapping(mapping: &Mapping) -> (&str, Vec<Destination<'_>>) {
    let destinations = (mapping.destinations.iter()).map(|to| Destination {
        subject: &to.transform.text,
        weight: to.weight,
        cluster: to.cluster.as_deref(),
    });
    (&mapping.source, destinations.collect())
}

fn export(export: &exports::Export) -> Export<'_> {
    let (r#type, response_type) = match &export.kind {
        ExportKind::Stream => ("stream", ""),
        ExportKind::Service(service) => match service.response {
            ResponseType::Single => ("service", "Singleton"),
            ResponseType::Stream => ("service", "Streamed"),
            ResponseType::Chunked => ("service", "Chunked"),
        },
    };
    Export {
        subject: &export.subject,
        r#type,
        token_req: export.accounts.as_ref().is_some_and(Vec::is_empty),
        response_type,
        approved_accounts: export.accounts.as_deref().unwrap_or_default(),
    }
}

fn import(import: &exports::Import) -> Import<'_> {
    let local_subject = import.local.as_ref().map_or(&*import.subject, |local| &local.text);
    Import {
        subject: &import.subject,
        account: &import.account,
        to: (!import.is_stream()).then_some(local_subject),
        local_subject,
        r#type: if import.is_stream() { "stream" } else { "service" },
        invalid: false,
        share: matches!(import.kind, ImportKind::Service { share: true }),
        tracking: false,
    }
}
