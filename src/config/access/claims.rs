//! Claims of tokens as values of the configuration: an account that an operator vouches for is the same thing as one
//! that stands in the file.

use std::sync::Arc;
use std::time::Duration;

use nkeys::KeyPairType;

use crate::base::subject;
use crate::config::access::accounts::{Account, AccountLimits, TraceSettings};
use crate::config::access::authorization::{self, ConnectionType};
use crate::config::access::exporters::ExportIndex;
use crate::config::access::exports::{self, Export, ExportKind, Import, ImportKind, Latency, ResponseType, Service};
use crate::config::access::mappings::{self, Destination, Mapping, TransformPurpose};
use crate::config::access::permissions::{Direction, Permissions, ResponsePermission, SubjectRules, rule};
use crate::config::jetstream::{StorageLimits, TIER};
use crate::config::keys::read;
use crate::wire::jwt::claims::{self, Activation, Shared, SigningKey};
use crate::wire::jwt::{Token, is_key};

/// Of exports, imports and mappings. Such a subject is copied for each import or destination that refers to it.
const SUBJECT_BYTES_MAX: usize = 4096;

/// An account as its token says it.
#[derive(Debug)]
pub(crate) struct DecodedAccount {
    /// The account, under its public key as name. Whether other accounts let it import is not decided.
    pub(crate) account: Arc<Account>,
    /// For each import what lets it have something private.
    pub(crate) activations: Vec<Option<Token<Activation>>>,
    /// What is wrong with the mappings and imports that are left out. nats-server lets the users of such an account in.
    pub(crate) omissions: Vec<String>,
}

impl DecodedAccount {
    /// Lets each account import the requests about itself from this one, the system account. An export of the JWT that covers
    /// such a request decides instead.
    pub(crate) fn add_system_exports(&mut self) {
        let exports = &mut Arc::make_mut(&mut self.account).exports;
        for (subject, response) in [
            ("$SYS.REQ.ACCOUNT.*.CONNZ", ResponseType::Stream),
            ("$SYS.REQ.ACCOUNT.*.STATZ", ResponseType::Stream),
            ("$SYS.REQ.USER.*.INFO", ResponseType::Single),
        ] {
            if ExportIndex::new(exports).covering(subject, false).next().is_none() {
                let kind = ExportKind::Service(Service { response, ..Service::default() });
                exports.push(Export {
                    subject: subject.to_owned(),
                    kind,
                    accounts: None,
                    account_token_position: Some(4),
                });
            }
        }
    }
}

/// Reads the claims of an account.
///
/// # Errors
/// Claims that contradict themselves or their operator's limits; the account cannot be used then.
pub(crate) fn account(token: &Token<claims::Account>) -> Result<DecodedAccount, String> {
    let claims = &token.claims;
    check_counts(claims)?;
    check_lengths(claims)?;
    check_callout(&claims.authorization)?;
    for key in &claims.signing_keys {
        let (SigningKey::Plain(key) | SigningKey::Scoped { key, .. }) = key;
        if !is_key(key, &KeyPairType::Account) {
            return Err(format!("\"{}\" is not an account public key", key.escape_debug()));
        }
    }
    let mut imports = Vec::with_capacity(claims.imports.len());
    let mut activations = Vec::with_capacity(claims.imports.len());
    let (mut mappings, mut omissions) = (Vec::new(), Vec::new());
    for (source, to) in &claims.mappings {
        let Ok(mapping) = mapping(source, to).map_err(|what| omissions.push(what)) else { continue };
        mappings::check_weights(&mapping.source, &mapping.destinations)?;
        mappings.push(mapping);
    }
    for claimed in &claims.imports {
        let Ok(import) = import(claimed).map_err(|what| omissions.push(what)) else { continue };
        activations.push(activation(&token.subject, claimed, &import)?);
        imports.push(import);
    }
    let limit = |number: i64| usize::try_from(number).ok();
    let account = Account {
        storage: storage(&claims.limits),
        tiers: claims
            .limits
            .tiered_limits
            .iter()
            .map(|(tier, limits)| (tier.clone(), storage_limits(limits)))
            .collect(),
        name: token.subject.clone(),
        nkey: Some(token.subject.clone()),
        default_permissions: permissions(&claims.default_permissions)?,
        exports: exports(&claims.exports)?,
        imports,
        mappings,
        limits: AccountLimits {
            max_connections: limit(claims.limits.conn),
            max_subscriptions: limit(claims.limits.subs),
            max_payload: limit(claims.limits.payload),
            max_leafnodes: limit(claims.limits.leaf),
        },
        users: Vec::new(),
        trace: claims.trace.as_ref().and_then(trace),
    };
    Ok(DecodedAccount { account: Arc::new(account), activations, omissions })
}

/// A subject that nothing can be published to switches the setting off; it is no reason to lock the account out.
fn trace(claims: &claims::Trace) -> Option<TraceSettings> {
    let sampling = percentage(claims.sampling).unwrap_or(100);
    subject::is_valid_literal(claims.dest.as_bytes())
        .then(|| TraceSettings { destination: claims.dest.clone(), sampling })
}

/// As [`trace`]. Only a service with one response has a latency.
fn latency(export: &claims::Export) -> Option<Latency> {
    let claims = export.service_latency.as_ref()?;
    let sampling = claims.sampling.as_i64().and_then(percentage);
    let is_single = matches!(export.response_type.as_str(), "" | "Singleton");
    (is_single && subject::is_valid_literal(claims.results.as_bytes()))
        .then(|| Latency { sampling, subject: claims.results.clone() })
}

fn percentage(number: i64) -> Option<u8> {
    u8::try_from(number).ok().filter(|percent| (1..=100).contains(percent))
}

/// What an account may store here; `None` if it may have no streams. Limits for each number of replicas take the place
/// of those that are for all.
pub(crate) fn storage(limits: &claims::AccountLimits) -> Option<StorageLimits> {
    let general = &limits.storage;
    if !limits.tiered_limits.is_empty() {
        return Some(limits.tiered_limits.get(TIER).map_or(StorageLimits::NOTHING, storage_limits));
    }
    (general.mem_storage != 0 || general.disk_storage != 0).then(|| storage_limits(general))
}

fn storage_limits(limits: &claims::StorageLimits) -> StorageLimits {
    let or_unlimited = |number: i64| if number > 0 { number } else { -1 };
    StorageLimits {
        max_memory: limits.mem_storage,
        max_storage: limits.disk_storage,
        max_streams: limits.streams,
        max_consumers: limits.consumer,
        max_ack_pending: or_unlimited(limits.max_ack_pending),
        memory_max_stream_bytes: or_unlimited(limits.mem_max_stream_bytes),
        storage_max_stream_bytes: or_unlimited(limits.disk_max_stream_bytes),
        max_bytes_required: limits.max_bytes_required,
    }
}

/// Permissions of a user or the defaults of an account; none if nothing is said.
///
/// # Errors
/// When a rule is not a subject.
pub(crate) fn permissions(claims: &claims::Permissions) -> Result<Option<Permissions>, String> {
    if *claims == claims::Permissions::default() {
        return Ok(None);
    }
    let rules = |subjects: &claims::Subjects, direction| -> Result<SubjectRules, String> {
        let all = |list: &[String]| list.iter().map(|text| rule(text, direction)).collect::<Result<Vec<_>, _>>();
        let allow = Some(all(&subjects.allow)?).filter(|allow| !allow.is_empty());
        Ok(SubjectRules { allow, deny: all(&subjects.deny)? })
    };
    Ok(Some(Permissions {
        publish: rules(&claims.publish, Direction::Publish)?,
        subscribe: rules(&claims.subscribe, Direction::Subscribe)?,
        responses: claims.resp.as_ref().map(responses),
    }))
}

fn responses(claims: &claims::Responses) -> ResponsePermission {
    let default = ResponsePermission::default();
    ResponsePermission {
        messages: match claims.max {
            0 => default.messages,
            max => u64::try_from(max).ok().map(|max| u32::try_from(max).unwrap_or(u32::MAX)),
        },
        expires: match claims.ttl {
            0 => default.expires,
            nanos => u64::try_from(nanos).ok().map(Duration::from_nanos),
        },
    }
}

/// Kinds of connections by their names; all if there are none. Names that are not known are passed over.
///
/// # Errors
/// When there are names and none is known: it would read as all.
pub(crate) fn connection_types(names: &[String]) -> Result<Vec<ConnectionType>, &'static str> {
    let known: Vec<ConnectionType> = names.iter().filter_map(|name| authorization::connection_type(name)).collect();
    if known.is_empty() && !names.is_empty() { Err("no connection type is known") } else { Ok(known) }
}

fn check_counts(claims: &claims::Account) -> Result<(), String> {
    let exceeds = |count: usize, limit: i64| usize::try_from(limit).is_ok_and(|limit| count > limit);
    let limits = &claims.limits;
    if exceeds(claims.imports.len(), limits.imports) {
        return Err("the account contains more imports than allowed by the operator".into());
    }
    if exceeds(claims.exports.len(), limits.exports) {
        return Err("the account contains more exports than allowed by the operator".into());
    }
    let has_wildcards = claims.exports.iter().any(|export| subject::has_wildcard(export.subject.as_bytes()));
    if limits.exports >= 0 && !limits.wildcards && has_wildcards {
        return Err("the account contains wildcard exports that are not allowed by the operator".into());
    }
    Ok(())
}

/// Half a callout would let the users in that its service is meant to judge.
fn check_callout(
    claims::Authorization { auth_users, allowed_accounts, .. }: &claims::Authorization,
) -> Result<(), &'static str> {
    if auth_users.is_empty() && !allowed_accounts.is_empty() {
        return Err("its authorization has allowed_accounts, but no auth_users");
    }
    if allowed_accounts.len() > 1 && allowed_accounts.iter().any(|account| account == "*") {
        return Err("allowed_accounts of its authorization must be either a list of accounts or \"*\"");
    }
    Ok(())
}

/// The fields that an account has set and that have no effect.
pub(crate) fn without_effect(claims: &claims::Account) -> impl Iterator<Item = &'static str> {
    let fields = [
        (claims.limits.data > 0, "limits.data"),
        (!matches!(&*claims.cluster_traffic, "" | "system"), "cluster_traffic"),
        (claims.authorization.auth_users.is_empty() && !claims.authorization.xkey.is_empty(), "authorization.xkey"),
    ];
    fields.into_iter().filter_map(|(is_set, name)| is_set.then_some(name))
}

fn check_lengths(claims: &claims::Account) -> Result<(), String> {
    let exported = claims.exports.iter().map(|export| &export.subject);
    let results = claims.exports.iter().filter_map(|export| Some(&export.service_latency.as_ref()?.results));
    let imported = claims.imports.iter().flat_map(|import| [&import.subject, &import.to, &import.local_subject]);
    let mapped = claims.mappings.iter().flat_map(|(source, to)| to.iter().map(|it| &it.subject).chain([source]));
    if exported.chain(results).chain(imported).chain(mapped).any(|subject| subject.len() > SUBJECT_BYTES_MAX) {
        return Err(format!("a subject of its exports, imports or mappings has more than {SUBJECT_BYTES_MAX} bytes"));
    }
    Ok(())
}

fn exports(claims: &[claims::Export]) -> Result<Vec<Export>, String> {
    let exports = claims.iter().map(export).collect::<Result<Vec<_>, _>>()?;
    let index = ExportIndex::new(&exports);
    for (n, export) in exports.iter().enumerate() {
        if let Some((_, other)) =
            index.covering(&export.subject, export.kind == ExportKind::Stream).find(|(m, _)| *m != n)
        {
            return Err(format!("export subject \"{}\" already exports \"{}\"", other.subject, export.subject));
        }
    }
    Ok(exports)
}

fn export(claims: &claims::Export) -> Result<Export, String> {
    let subject = read::subject(&claims.subject)?;
    let kind = match claims.shared {
        Shared::Stream => ExportKind::Stream,
        Shared::Service => ExportKind::Service(Service {
            response: match claims.response_type.as_str() {
                "" | "Singleton" => ResponseType::Single,
                "Stream" => ResponseType::Stream,
                "Chunked" => ResponseType::Chunked,
                _ => return Err(format!("export \"{subject}\" has an unknown response type")),
            },
            threshold: u64::try_from(claims.response_threshold)
                .ok()
                .filter(|nanos| *nanos > 0)
                .map(Duration::from_nanos),
            latency: latency(claims),
            allow_trace: claims.allow_trace,
        }),
    };
    let position = usize::try_from(claims.account_token_position).unwrap_or(usize::MAX);
    if position > 0 && subject.split('.').nth(position - 1) != Some("*") {
        return Err(format!("export \"{subject}\": token {position} is not \"*\""));
    }
    Ok(Export {
        subject,
        kind,
        accounts: claims.token_req.then(Vec::new),
        account_token_position: (position > 0).then_some(position),
    })
}

fn import(claims: &claims::Import) -> Result<Import, String> {
    if !is_key(&claims.account, &KeyPairType::Account) {
        return Err(format!("import \"{}\" is of no account", claims.subject.escape_debug()));
    }
    let (subject, local) = match claims.shared {
        _ if !claims.local_subject.is_empty() => (&claims.subject, Some(claims.local_subject.clone())),
        _ if claims.to.is_empty() => (&claims.subject, None),
        Shared::Stream => (&claims.subject, Some(format!("{}.{}", claims.to.trim_end_matches('.'), claims.subject))),
        Shared::Service => (&claims.to, Some(claims.subject.clone())),
    };
    let subject = read::subject(subject)?;
    let is_stream = claims.shared == Shared::Stream;
    let local = local.map(|local| exports::local_name(&subject, &local, is_stream));
    let local = local.transpose().map_err(|what| format!("import \"{subject}\": {what}"))?;
    let kind = match claims.shared {
        Shared::Stream => ImportKind::Stream { allow_trace: claims.allow_trace },
        Shared::Service => ImportKind::Service { share: claims.share },
    };
    Ok(Import { account: claims.account.clone(), subject, local, kind })
}

/// Activation that lets `importer` have a private export. It must be about this import; whether it is in force is not
/// decided.
fn activation(importer: &str, claims: &claims::Import, import: &Import) -> Result<Option<Token<Activation>>, String> {
    if claims.token.is_empty() {
        return Ok(None);
    }
    let wrong = |what: String| format!("import \"{}\" contains an invalid activation token: {what}", import.subject);
    let token = Token::<Activation>::decode(&claims.token).map_err(|error| wrong(error.to_string()))?;
    let exporter = Some(&token.claims.issuer_account).filter(|key| !key.is_empty()).unwrap_or(&token.issuer);
    let covers = subject::is_subset(import.subject.as_bytes(), token.claims.subject.as_bytes());
    for (fits, what) in [
        (token.subject == importer, "it is for another account"),
        (*exporter == claims.account, "it is of another account"),
        (token.claims.kind == claims.shared, "it is for another kind of import"),
        (covers, "it is for another subject"),
    ] {
        if !fits {
            return Err(wrong(what.to_owned()));
        }
    }
    Ok(Some(token))
}

fn mapping(source: &str, claims: &[claims::Destination]) -> Result<Mapping, String> {
    let source = read::subject(source)?;
    let destination = |claimed: &claims::Destination| -> Result<Destination, String> {
        let transform = mappings::transform(&source, &claimed.subject, TransformPurpose::Mapping)
            .map_err(|what| format!("mapping of \"{source}\" to \"{}\": {what}", claimed.subject))?;
        let weight = if claimed.weight == 0 { 100 } else { claimed.weight };
        Ok(Destination { transform, weight, cluster: Some(claimed.cluster.clone()).filter(|name| !name.is_empty()) })
    };
    let destinations = claims.iter().map(destination).collect::<Result<Vec<_>, _>>()?;
    Ok(Mapping { source, destinations })
}
