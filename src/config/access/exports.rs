//! Exports and imports of accounts.
//!
//! An import needs an export of the other account that covers its subject and is public or names this account;
//! imports of one kind must not run in circles.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use crate::base::subject;
use crate::config::access::accounts::Account;
use crate::config::access::cycles;
use crate::config::access::exporters::{self, Exporter, Exporters};
use crate::config::access::mappings::{self, Transform, TransformPurpose, TransformToken};
use crate::config::grammar::{Value, ValueNode};
use crate::config::keys::read;
use crate::config::keys::{Item, Key, KeyReader};
use crate::config::values::non_empty;

/// Something an account offers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Export {
    /// Subject, wildcards allowed.
    pub(crate) subject: String,
    /// Kind.
    pub(crate) kind: ExportKind,
    /// The accounts that may import it; everybody if absent.
    pub(crate) accounts: Option<Vec<String>>,
    /// Position of the subject's token, counted from one, that must be the importing account's name.
    pub(crate) account_token_position: Option<usize>,
}

/// Kind of an export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ExportKind {
    /// Messages.
    Stream,
    /// Answers to requests.
    Service(Service),
}

/// Responses of an exported service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Service {
    /// Number of responses to a request.
    pub(crate) response: ResponseType,
    /// Response timeout.
    pub(crate) threshold: Option<Duration>,
    /// Latency is measured and published.
    pub(crate) latency: Option<Latency>,
    /// Traces of messages go on in this account.
    pub(crate) allow_trace: bool,
}

/// Number of responses to a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ResponseType {
    /// One.
    #[default]
    Single,
    /// Many, until an empty one.
    Stream,
    /// One in several messages, until an empty one.
    Chunked,
}

/// Measurement of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Latency {
    /// Requests measured, in percent; those that ask for it by header if absent.
    pub(crate) sampling: Option<u8>,
    /// Subject of the results.
    pub(crate) subject: String,
}

/// Something an account takes from another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Import {
    /// The other account.
    pub(crate) account: String,
    /// The subject there.
    pub(crate) subject: String,
    /// The subject here, if it is another one.
    pub(crate) local: Option<Transform>,
    /// Kind.
    pub(crate) kind: ImportKind,
}

/// Kind of an import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ImportKind {
    /// Messages.
    Stream {
        /// Traces of messages go on in this account.
        allow_trace: bool,
    },
    /// Answers to requests.
    Service {
        /// The service may see who asks.
        share: bool,
    },
}

#[derive(Default)]
pub(crate) struct RawExport {
    stream: Option<String>,
    service: Option<String>,
    accounts: Option<Vec<String>>,
    response: Option<ResponseType>,
    threshold: Option<Duration>,
    latency: Option<Latency>,
    account_token_position: Option<usize>,
    allow_trace: Option<bool>,
}

pub(crate) const EXPORT: &[Key<RawExport>] = &[
    Key::text(&["stream"], "\"events.>\"", "Messages on this subject", |raw, text| {
        raw.stream = Some(read::subject(text)?);
        Ok(())
    }),
    Key::text(&["service"], "\"help\"", "Requests on this subject", |raw, text| {
        raw.service = Some(read::subject(text)?);
        Ok(())
    }),
    Key::other(&["accounts"], "array of strings", "[ B ]", "Only these accounts", |raw, item, _| {
        raw.accounts = Some(read::array_of_texts(item.node)?);
        Ok(())
    }),
    Key::text(&["response", "response_type"], "single", "single, stream or chunked", |raw, text| {
        raw.response = Some(match text.to_ascii_lowercase().as_str() {
            "single" | "singleton" => ResponseType::Single,
            "stream" => ResponseType::Stream,
            "chunk" | "chunked" => ResponseType::Chunked,
            _ => return Err(format!("Unknown response type: \"{}\"", text.escape_debug())),
        });
        Ok(())
    }),
    Key::text(
        &["threshold", "response_threshold", "response_max_time", "response_time"],
        "\"2m\"",
        "Time for an answer",
        |raw, text| {
            raw.threshold = Some(read::duration_text(text)?);
            Ok(())
        },
    ),
    Key::other(&["latency"], "subject or { sampling, subject }", "lat.help", "Measure", |raw, item, reader| {
        raw.latency = latency(item, reader)?;
        Ok(())
    }),
    Key::integer(&["account_token_position"], "2", "The token that is the importing account", |raw, number| {
        raw.account_token_position = Some(read::count(number)?).filter(|position| *position > 0);
        Ok(())
    }),
    Key::boolean(&["allow_trace"], "false", "Traces of messages go on in this account", |raw, on| {
        raw.allow_trace = Some(on);
    }),
];

/// Reads the exports of an account.
pub(crate) fn exports(item: &Item<'_>, reader: &mut KeyReader) -> Result<Vec<Export>, String> {
    let Value::Array(nodes) = &item.node.value else {
        return Err(format!("Exports should be an array, got {} (Export entries are maps)", item.node.value.kind()));
    };
    Ok(reader.entries(nodes, export))
}

fn export(entry: &ValueNode, reader: &mut KeyReader) -> Result<Option<Export>, String> {
    let Value::Map(map) = &entry.value else {
        return Err(format!("Export Items should be a map with type entry, got {}", entry.value.kind()));
    };
    let raw = reader.block(map, EXPORT);
    let (subject, kind) = match (raw.stream, raw.service) {
        (Some(_), Some(_)) => return Err("Detected both a service and a stream in one export".to_owned()),
        (Some(subject), None) => {
            let response = raw.response.is_some() || raw.threshold.is_some();
            let wrong = [("response", response), ("latency", raw.latency.is_some())]
                .into_iter()
                .chain([("allow_trace", raw.allow_trace.is_some())])
                .find_map(|(name, present)| present.then_some(name));
            if let Some(name) = wrong {
                return Err(format!("Detected {name} directive on non-service"));
            }
            (subject, ExportKind::Stream)
        }
        (None, Some(subject)) => {
            let response = raw.response.unwrap_or_default();
            if let Some(latency) = &raw.latency {
                let refusal = match response {
                    ResponseType::Single if subject::is_valid_literal(latency.subject.as_bytes()) => None,
                    ResponseType::Single => Some("invalid publish subject"),
                    ResponseType::Stream | ResponseType::Chunked => Some("bad service response type"),
                };
                if let Some(refusal) = refusal {
                    let to = &latency.subject;
                    return Err(format!("Error adding service latency for \"{subject}\" on \"{to}\": {refusal}"));
                }
            }
            let service = Service {
                response,
                threshold: raw.threshold,
                latency: raw.latency,
                allow_trace: raw.allow_trace.unwrap_or_default(),
            };
            (subject, ExportKind::Service(service))
        }
        // Noted already, or an entry that offers nothing.
        (None, None) => return Ok(None),
    };
    if let Some(position) = raw.account_token_position
        && subject.split('.').nth(position - 1) != Some("*")
    {
        return Err(format!("Error adding export \"{subject}\": token {position} is not \"*\""));
    }
    let account_token_position = raw.account_token_position;
    Ok(Some(Export { subject, kind, accounts: raw.accounts, account_token_position }))
}

#[derive(Default)]
struct RawLatency {
    sampling: Option<u8>,
    subject: Option<String>,
    by_header: bool,
}

const LATENCY: &[Key<RawLatency>] = &[
    Key::other(&["sampling"], "integer, \"n%\" or headers", "100", "Requests measured", |raw, item, _| {
        raw.by_header = matches!(&item.node.value, Value::Text(text) if text.eq_ignore_ascii_case("headers"));
        raw.sampling = if raw.by_header { None } else { Some(percentage(item.node)?) };
        Ok(())
    }),
    Key::text(&["subject"], "lat.help", "Where results are published", |raw, text| {
        raw.subject = Some(read::subject(text)?);
        Ok(())
    }),
];

fn latency(item: &Item<'_>, reader: &mut KeyReader) -> Result<Option<Latency>, String> {
    let map = match &item.node.value {
        Value::Text(text) => return Ok(Some(Latency { sampling: Some(100), subject: read::subject(text)? })),
        Value::Map(map) => map,
        other => return Err(format!("Expected latency entry to be a map or a subject, got {}", other.kind())),
    };
    let Some(raw) = reader.valid_block(map, LATENCY) else { return Ok(None) };
    let subject = raw.subject.ok_or("Latency subject required, but missing")?;
    let sampling = if raw.by_header { None } else { Some(raw.sampling.unwrap_or(100)) };
    Ok(Some(Latency { sampling, subject }))
}

/// A share from 1 to 100, with or without `%`.
pub(crate) fn percentage(node: &ValueNode) -> Result<u8, String> {
    let number = match &node.value {
        Value::Integer(number) => Some(*number),
        Value::Text(text) => text.trim().trim_end_matches('%').trim().parse().ok(),
        _ => None,
    };
    number
        .and_then(|number| u8::try_from(number).ok())
        .filter(|number| (1..=100).contains(number))
        .ok_or_else(|| "bad sampling percentage, should be 1-100".to_owned())
}

#[derive(Default)]
pub(crate) struct RawImport {
    stream: Option<(String, String)>,
    service: Option<(String, String)>,
    prefix: Option<String>,
    to: Option<String>,
    share: bool,
    allow_trace: Option<bool>,
}

pub(crate) const IMPORT: &[Key<RawImport>] = &[
    Key::other(&["stream"], "{ account, subject }", "{ account: B, subject: a }", "Messages", |raw, item, reader| {
        raw.stream = Some(remote(item, reader)?);
        Ok(())
    }),
    Key::other(&["service"], "{ account, subject }", "{ account: B, subject: a }", "Requests", |raw, item, reader| {
        raw.service = Some(remote(item, reader)?);
        Ok(())
    }),
    Key::any_text(&["prefix"], "b", "Put before the subject, for streams", |raw, text| raw.prefix = non_empty(text)),
    Key::any_text(&["to"], "local.a", "The subject in this account", |raw, text| raw.to = non_empty(text)),
    Key::boolean(&["share"], "false", "Let the service see who asks", |raw, on| raw.share = on),
    Key::boolean(&["allow_trace"], "false", "Traces of messages go on in this account", |raw, on| {
        raw.allow_trace = Some(on);
    }),
];

#[derive(Default)]
struct RawRemote {
    account: String,
    subject: String,
}

const REMOTE: &[Key<RawRemote>] = &[
    Key::any_text(&["account"], "B", "The other account", |raw, text| raw.account = text.to_owned()),
    Key::text(&["subject"], "a", "The subject there", |raw, text| {
        raw.subject = read::subject(text)?;
        Ok(())
    }),
];

fn remote(item: &Item<'_>, reader: &mut KeyReader) -> Result<(String, String), String> {
    let Value::Map(map) = &item.node.value else {
        return Err(format!("{} entry should be an account map, got {}", item.key, item.node.value.kind()));
    };
    let raw = reader.block(map, REMOTE);
    if raw.account.is_empty() || raw.subject.is_empty() {
        return Err("Expect an account name and a subject".to_owned());
    }
    Ok((raw.account, raw.subject))
}

/// Reads the imports of an account.
pub(crate) fn imports(item: &Item<'_>, reader: &mut KeyReader) -> Result<Vec<Import>, String> {
    let Value::Array(nodes) = &item.node.value else {
        return Err(format!("Imports should be an array, got {} (Import entries are maps)", item.node.value.kind()));
    };
    Ok(reader.entries(nodes, import))
}

fn import(entry: &ValueNode, reader: &mut KeyReader) -> Result<Option<Import>, String> {
    let Value::Map(map) = &entry.value else {
        return Err(format!("Import Items should be a map with type entry, got {}", entry.value.kind()));
    };
    let raw = reader.block(map, IMPORT);
    match (raw.stream, raw.service) {
        (Some(_), Some(_)) => Err("Detected both a service and a stream in one import".to_owned()),
        (Some((account, subject)), None) => {
            let is_pattern = |text: &String| subject::has_wildcard(text.as_bytes());
            let widens = raw.to.as_ref().is_some_and(is_pattern) && !is_pattern(&subject);
            if widens {
                let what = format!(
                    "\"{subject}\" is imported under a wildcard: only subscriptions with a wildcard in that place get it"
                );
                reader.notice(&entry.at, what);
            }
            let local = match (raw.to, raw.prefix) {
                (Some(_), Some(_)) => {
                    return Err("Stream import can not have a 'prefix' and a 'to' property".to_owned());
                }
                (Some(to), None) => Some(to),
                (None, Some(prefix)) => Some(format!("{}.{subject}", prefix.trim_end_matches('.'))),
                (None, None) => None,
            };
            let local = local.map(|to| {
                let name = if widens { mappings::plain_name(&to) } else { local_name(&subject, &to, true) };
                name.map_err(|what| format!("Error adding stream import \"{subject}\": {what}"))
            });
            let kind = ImportKind::Stream { allow_trace: raw.allow_trace.unwrap_or_default() };
            Ok(Some(Import { account, local: local.transpose()?, subject, kind }))
        }
        (None, Some(_)) if raw.allow_trace.is_some() => {
            Err("Detected allow_trace directive on a non-stream".to_owned())
        }
        (None, Some((account, subject))) => {
            let local = raw.to.map(|to| {
                local_name(&subject, &to, false)
                    .map_err(|what| format!("Error adding service import \"{subject}\": {what}"))
            });
            let kind = ImportKind::Service { share: raw.share };
            Ok(Some(Import { account, local: local.transpose()?, subject, kind }))
        }
        (None, None) => Ok(None),
    }
}

/// Name here of `subject` of another account. Many names may lead to one service, but a stream has one.
pub(crate) fn local_name(subject: &str, to: &str, is_stream: bool) -> Result<Transform, String> {
    if subject::has_wildcard(subject.as_bytes()) {
        mappings::transform(subject, to, TransformPurpose::Import)
    } else if is_stream && subject::has_wildcard(to.as_bytes()) {
        Err("invalid subject".to_owned())
    } else {
        mappings::plain_name(to)
    }
}

impl Import {
    pub(crate) fn is_stream(&self) -> bool {
        matches!(self.kind, ImportKind::Stream { .. })
    }

    fn what(&self) -> &'static str {
        if self.is_stream() { "stream" } else { "service" }
    }

    /// The subject in the importing account, wildcards where the transform takes tokens.
    #[must_use]
    pub(crate) fn local_pattern(&self) -> String {
        match &self.local {
            None => self.subject.clone(),
            Some(transform) => {
                let tokens = transform.tokens.iter().map(|part| match part {
                    TransformToken::Literal(text) => text.as_str(),
                    TransformToken::Rest => ">",
                    _ => "*",
                });
                tokens.collect::<Vec<_>>().join(".")
            }
        }
    }
}

/// Checks exports and imports of all accounts against each other.
pub(crate) fn check(item: &Item<'_>, accounts: &[Account], reader: &mut KeyReader) {
    let by_name = exporters::by_name(accounts);
    for account in accounts {
        for export in &account.exports {
            for name in export.accounts.iter().flatten().filter(|name| !by_name.contains_key(name.as_str())) {
                let what = if export.kind == ExportKind::Stream { "stream" } else { "service" };
                reader.error(item.at, format!("\"{name}\" account not defined for {what} export"));
            }
        }
        let mut places = AcceptedImports::default();
        for import in &account.imports {
            let admits =
                |export: &Export| export.accounts.as_ref().is_none_or(|accounts| accounts.contains(&account.name));
            match refusal(&by_name, account, import, &mut places, |_, export| admits(export)) {
                None => {}
                Some(Refusal::NoAccount) => {
                    let what = import.what();
                    reader.error(item.at, format!("\"{}\" account not defined for {what} import", import.account));
                }
                Some(refusal) => {
                    let (what, subject) = (import.what(), &import.subject);
                    let of_kind = if refusal == Refusal::Cycle { String::new() } else { format!("{what} ") };
                    reader.error(item.at, format!("Error adding {what} import \"{subject}\": {of_kind}{refusal}"));
                }
            }
        }
    }
}

/// The imports of an account that were accepted already.
#[derive(Default)]
pub(crate) struct AcceptedImports<'a> {
    places: HashSet<(bool, &'a str, String)>,
    /// What the search for cycles has cost so far.
    comparisons: usize,
}

/// Error of an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    /// There is no such account.
    #[error("import of an unknown account")]
    NoAccount,
    /// No export covers it, or none that is for this account.
    #[error("import not authorized")]
    NotAuthorized,
    /// The same is imported already.
    #[error("import already exists")]
    Exists,
    /// The import would close a cycle.
    #[error("import forms a cycle")]
    Cycle,
}

/// Error that keeps `account` from having an import beside those that are `accepted`; without one it has it from then on.
/// `admits` says whether it may use the exporting account's export of this index.
pub(crate) fn refusal<'a>(
    accounts: &Exporters<'_>,
    account: &Account,
    import: &'a Import,
    accepted: &mut AcceptedImports<'a>,
    admits: impl Fn(usize, &Export) -> bool,
) -> Option<Refusal> {
    let Some(exporter) = accounts.get(import.account.as_str()) else { return Some(Refusal::NoAccount) };
    if !is_authorized(exporter, import, &account.name, admits) {
        Some(Refusal::NotAuthorized)
    } else if !accepted.places.insert(place(import)) {
        Some(Refusal::Exists)
    } else if import.account != account.name
        && cycles::is_in_cycle(accounts, account, import, &mut accepted.comparisons)
    {
        Some(Refusal::Cycle)
    } else {
        None
    }
}

/// True if `exporter` lets the account `importer` have what it imports. All exports of one subject are one, with the
/// conditions of each; one of the very subject that is imported decides alone.
fn is_authorized(
    exporter: &Exporter<'_>,
    import: &Import,
    importer: &str,
    admits: impl Fn(usize, &Export) -> bool,
) -> bool {
    let mut covering: HashMap<&str, Vec<(usize, &Export)>> = HashMap::new();
    for (index, export) in exporter.exports.covering(&import.subject, import.is_stream()) {
        covering.entry(&export.subject).or_default().push((index, export));
    }
    let approves = |exports: &Vec<(usize, &Export)>| {
        let mut positions = exports.iter().filter_map(|(_, export)| export.account_token_position).peekable();
        if positions.peek().is_some() {
            // Where the subject has to name the importer, that alone decides.
            return positions.all(|position| import.subject.split('.').nth(position - 1) == Some(importer));
        }
        let (listed, others): (Vec<_>, Vec<_>) = exports.iter().partition(|(_, export)| export.accounts.is_some());
        let admits = |(index, export): &(usize, &Export)| admits(*index, export);
        (listed.is_empty() || listed.iter().any(admits)) && others.iter().all(admits)
    };
    match covering.get(&*import.subject) {
        Some(exports) => approves(exports),
        None => covering.values().any(approves),
    }
}

/// Key by which two imports of an account are the same.
fn place(import: &Import) -> (bool, &str, String) {
    let subject = if import.is_stream() { import.subject.clone() } else { import.local_pattern() };
    (import.is_stream(), import.account.as_str(), subject)
}
