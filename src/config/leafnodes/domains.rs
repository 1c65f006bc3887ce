//! `default_js_domain`: the JetStream that clients of an account reach where they name no domain.

use std::borrow::Cow;

use super::check_account;
use crate::base::subject::is_valid_literal;
use crate::config::access::accounts::Account;
use crate::config::access::mappings::{Destination, Mapping, TransformPurpose, transform};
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
    account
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
