//! `default_js_domain`: the JetStream that clients of an account reach where they name no domain; and the reverse, for imports.

use std::borrow::Cow;

use super::check_account;
use crate::base::subject::{is_valid_literal, overlaps};
use crate::config::access::accounts::Account;
use crate::config::access::exports::{Import, ImportKind};
use crate::config::access::mappings::{Destination, Mapping, TransformPurpose, TransformToken, transform};
use crate::config::{DEFAULT_ACCOUNT, Options};

/// The subjects of JetStream's clients, and what stands for each behind `$JS.<domain>.API.`.
pub(crate) const CLIENT_SUBJECTS: [(&str, &str); 3] = [("$JS.API.>", ">"), ("$KV.>", "$KV.>"), ("$OBJ.>", "$OBJ.>")];

/// What a subject stands for on the server that has `domain`; `None` unless it begins with `$JS.<domain>.API.`.
pub(crate) fn without_domain<'a>(subject: &'a [u8], domain: &str) -> Option<Cow<'a, [u8]>> {
    let rest = subject.strip_prefix(b"$JS.")?.strip_prefix(domain.as_bytes())?.strip_prefix(b".API.")?;
    let is_of_bucket = rest.starts_with(b"$KV.") || rest.starts_with(b"$OBJ.");
    Some(if is_of_bucket { rest.into() } else { [b"$JS.API.", rest].concat().into() })
}

/// The account with the mappings that lead its clients to its default domain, if it has one and no streams here.
/// What it imports of JetStream's API is then also reached under the domain of this server.
pub(crate) fn with_mappings<'a>(options: &Options, account: &'a Account) -> Cow<'a, Account> {
    let has_streams = options.jetstream.is_some() && account.storage.is_some();
    let domain = options.default_js_domains.get(&account.name).filter(|domain| !domain.is_empty() && !has_streams);
    let mapping = |(source, rest): (&str, &str)| {
        let transform = transform(source, &format!("$JS.{}.API.{rest}", domain?), TransformPurpose::Mapping).ok()?;
        let destinations = vec![Destination { transform, weight: 100, cluster: None }];
        Some(Mapping { source: source.to_owned(), destinations })
    };
    let mut account = Cow::Borrowed(account);
    CLIENT_SUBJECTS.into_iter().filter_map(mapping).for_each(|mapping| account.to_mut().mappings.push(mapping));
    if let Some(own) = options.jetstream.as_ref().and_then(|it| it.domain.as_deref()).filter(|_| !has_streams) {
        imports_by_domain(&account.imports, own).into_iter().for_each(|import| account.to_mut().imports.push(import));
    }
    account
}

/// None if the account has imports of its own under that name, or a request would be carried out twice.
fn imports_by_domain(imports: &[Import], domain: &str) -> Vec<Import> {
    let services = imports.iter().filter(|import| matches!(import.kind, ImportKind::Service { .. }));
    let named = format!("$JS.{domain}.API.>");
    if services.clone().any(|import| overlaps(import.local_pattern().as_bytes(), named.as_bytes())) {
        return Vec::new();
    }
    let renamed = |import: &Import| {
        let mut wildcards = (1..).map(|nth| format!("${nth}"));
        let same = import
            .subject
            .split('.')
            .filter_map(|token| if token == "*" { wildcards.next() } else { Some(token.into()) });
        let same = transform(&import.subject, &Vec::from_iter(same).join("."), TransformPurpose::Mapping);
        let mut local = import.local.clone().or(same.ok())?;
        local.tokens.insert(1, TransformToken::Literal(domain.to_owned()));
        Some(Import { local: Some(local), ..import.clone() })
    };
    services.filter(|import| import.local_pattern().starts_with("$JS.API.")).filter_map(renamed).collect()
}

/// What is wrong with the setting.
pub(in crate::config) fn check(options: &Options) -> impl Iterator<Item = String> {
    options.default_js_domains.iter().filter_map(|(account, domain)| {
        if account == options.access.system_account_name() {
            Some(format!("system account {account:?} can not be in default_js_domain"))
        } else if !domain.is_empty() && !is_valid_literal(domain.as_bytes()) {
            Some(format!("default_js_domain contains account {account:?} with invalid domain name {domain:?}"))
        } else if !domain.is_empty() && has_streams(options, account) {
            Some(format!("default_js_domain contains account name {account:?} with enabled JetStream"))
        } else {
            check_account(account, "default_js_domain", &options.access)
        }
    })
}

/// The default account has streams where there is no other one.
fn has_streams(options: &Options, name: &str) -> bool {
    let mut accounts =
        options.access.accounts.iter().filter(|account| account.name != options.access.system_account_name());
    options.jetstream.is_some()
        && match name {
            DEFAULT_ACCOUNT => accounts.next().is_none(),
            _ => accounts.any(|account| account.name == name && account.storage.is_some()),
        }
}
