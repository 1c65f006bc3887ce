//! Who may connect, and how.

use crate::config::access::{accounts, authorization, mappings, operators, resolver};
use crate::config::grammar::Value;
use crate::config::keys::{Comparison, Key, compare, flag, read, rows, switch};
use crate::config::listeners::tls::TlsPeers;
use crate::config::listeners::{ocsp, tls, websocket};
use crate::config::reload::LogValue as _;
use crate::config::{Options, Secret, reload};

pub(crate) const KEYS: &[Key<Options>] = &[
    Key::<Options>::block(
        &["authorization"],
        "One user, a token, or users with permissions",
        |options, item, map, reader| {
            let block = authorization::block(item, map, reader);
            (options.user, options.pass, options.auth_token) = (block.user, block.pass, block.token);
            options.auth_timeout = block.timeout.or(options.auth_timeout);
            options.access.has_authorization = true;
            options.access.users = block.users;
            options.access.default_permissions = block.default_permissions;
            options.access.callout = block.callout;
            options.access.proxy_required = block.proxy_required;
        },
        || rows(authorization::KEYS),
    )
    .compared(Comparison { differ: |old, new| !reload::authorization(old, new).is_empty(), show: |_| String::new() })
    .live(),
    text!(&["no_auth_user"], "guest", "The user that connections without credentials become", access.no_auth_user)
        .field("NoAuthUser"),
    Key::<Options>::other(
        &["accounts"],
        "map of accounts",
        "{ APP: { users: [] } }",
        "Accounts, subject spaces of their own",
        |options, item, reader| {
            options.access.accounts = accounts::accounts(item, reader)?;
            Ok(())
        },
    )
    .compared(compare!(access.accounts, |_| String::new()))
    .entries(|| rows(accounts::ACCOUNT))
    .live(),
    Key::<Options>::other(
        &["mappings", "maps"],
        "map",
        "{ \"a.*\": \"b.$1\" }",
        "What published subjects become",
        |options, item, reader| {
            options.access.mappings = mappings::mappings(item, reader)?;
            Ok(())
        },
    )
    .compared(compare!(access.mappings, |_| String::new()))
    .live(),
    text!(&["system_account", "system"], "\"$SYS\"", "Name of the system account", access.system_account)
        .field("SystemAccount"),
    switch!(
        &["no_system_account", "no_system", "no_sys_acc"],
        "false",
        "Have no system account",
        access.no_system_account
    )
    .field("NoSystemAccount"),
    Key::<Options>::block(
        &["tls"],
        "TLS for clients",
        |options, item, map, reader| options.tls = Some(tls::options(item, map, TlsPeers::Clients, reader)),
        || rows(tls::KEYS),
    )
    .compared(Comparison {
        differ: |old, new| {
            old.tls != new.tls
                || reload::websocket_tls(old) != reload::websocket_tls(new)
                || old.mqtt_tls() != new.mqtt_tls()
        },
        show: |_| String::new(),
    })
    .live()
    .switch(&[])
    .flag_set_by(|options, text| flag::switch(&mut options.tls, text)),
    switch!(&["allow_non_tls"], "false", "Take connections without TLS beside those with TLS", allow_non_tls)
        .field("AllowNonTLS"),
    Key::<Options>::other(&["ocsp"], "boolean or map", "true", "Staple OCSP responses", |options, item, reader| {
        options.ocsp = ocsp::stapling(item, reader)?;
        Ok(())
    })
    .entries(|| rows(ocsp::STAPLING))
    .compared(compare!(ocsp, |options| format!("{:?}", options.ocsp.mode).to_lowercase()))
    .live(),
    Key::<Options>::other(
        &["ocsp_cache"],
        "boolean or map",
        "true",
        "Keep the OCSP responses about peers",
        |options, item, reader| {
            options.ocsp_cache = ocsp::cache(item, reader)?;
            Ok(())
        },
    )
    .entries(|| rows(ocsp::CACHE))
    .compared(compare!(ocsp_cache, |options| options.ocsp_cache.is_on.log_value()))
    .live(),
    Key::<Options>::block(
        &["websocket", "ws"],
        "A listener for NATS over WebSocket",
        |options, _, map, reader| options.websocket = Some(reader.block(map, websocket::KEYS)),
        || rows(websocket::KEYS),
    )
    .compared(Comparison {
        differ: |old, new| reload::websocket_without_tls(old) != reload::websocket_without_tls(new),
        show: |options| format!("{:?}", reload::websocket_without_tls(options)),
    })
    .field("Websocket"),
    Key::<Options>::block(
        &["proxies"],
        "Proxies that vouch for the connections that they pass on",
        |options, _, map, reader| reader.keys(map, PROXIES, &mut options.access.trusted_proxies),
        || rows(PROXIES),
    )
    .compared(compare!(access.trusted_proxies))
    .live(),
    Key::<Options>::other(
        &["operator", "operators", "roots", "root", "root_operator", "root_operators"],
        "string or array of strings",
        "\"operator.jwt\"",
        "JWT of the operator on whose behalf users are signed, or a file with it",
        |options, item, _| {
            options.access.operators.operators = operators::operators(item)?;
            Ok(())
        },
    )
    .compared(Comparison {
        differ: |old, new| old.access.operators.operators != new.access.operators.operators,
        show: |options| {
            let operators = options.access.operators.operators.iter();
            operators.map(|operator| operator.subject.clone()).collect::<Vec<_>>().log_value()
        },
    })
    .field("TrustedOperators"),
    Key::<Options>::other(
        &["trusted_keys", "trusted"],
        "string or array of strings",
        "\"O…\"",
        "Public nkeys of operators, instead of their JWTs",
        |options, item, _| {
            options.access.operators.trusted_keys = operators::trusted_keys(item)?;
            Ok(())
        },
    )
    .compared(compare!(access.operators.trusted_keys))
    .field("TrustedKeys"),
    Key::<Options>::other(
        &["resolver", "account_resolver", "accounts_resolver"],
        "MEMORY, URL(…), or map",
        "MEMORY",
        "Where the JWTs of accounts come from",
        |options, item, reader| {
            options.access.operators.resolver = Some(resolver::resolver(item, reader)?);
            Ok(())
        },
    )
    .compared(compare!(access.operators.resolver, |options| format!("{:?}", options.access.operators.resolver)))
    .entries(|| rows(resolver::KEYS))
    .field("AccountResolver"),
    Key::<Options>::other(
        &["resolver_preload"],
        "map of strings",
        "{ \"A…\": \"eyJ…\" }",
        "JWTs of accounts, each under the account's public nkey",
        |options, item, _| {
            options.access.operators.preload = operators::preload(item)?;
            Ok(())
        },
    )
    .compared(compare!(access.operators.preload, |_| String::new()))
    .live(),
    Key::<Options>::block(
        &["resolver_tls"],
        "TLS to a resolver with an https URL, as the top level tls",
        |options, item, map, reader| {
            options.access.operators.resolver_tls = Some(tls::options(item, map, TlsPeers::Clients, reader));
        },
        Vec::new,
    )
    .compared(compare!(access.operators.resolver_tls, |_| String::new()))
    .live(),
    Key::<Options>::other(
        &["resolver_pinned_accounts"],
        "string or array of strings",
        "[]",
        "The only accounts whose users may log in; all if there are none",
        |options, item, _| {
            options.access.operators.pinned_accounts = read::texts(item.node)?;
            Ok(())
        },
    )
    .compared(compare!(access.operators.pinned_accounts))
    .live(),
    Key::<Options>::any_text(
        &["default_sentinel"],
        "\"eyJ…\"",
        "User JWT, a bearer token, of clients that have none",
        |options, text| options.access.operators.default_sentinel = (!text.is_empty()).then(|| Secret::new(text)),
    )
    .compared(compare!(access.operators.default_sentinel, |_| String::new()))
    .live(),
];

const PROXIES: &[Key<Vec<String>>] = &[Key::<Vec<String>>::other(
    &["trusted"],
    "array of { key }",
    "[]",
    "Public nkeys of proxies",
    |keys, item, reader| {
        let Value::Array(nodes) = &item.node.value else {
            return Err(format!("expected trusted to be an array, got {}", item.node.value.kind()));
        };
        for node in nodes {
            let (mut key, errors) = (None, reader.errors.len());
            match &node.value {
                Value::Map(map) => reader.keys(map, PROXY, &mut key),
                other => return Err(format!("expected a trusted proxy to be a map, got {}", other.kind())),
            }
            if key.is_none() && reader.errors.len() == errors {
                reader.error(&node.at, "a trusted proxy has no key");
            }
            keys.extend(key);
        }
        Ok(())
    },
)
.live()];

const PROXY: &[Key<Option<String>>] = &[Key::text(&["key", "public_key"], "\"U…\"", "Public nkey", |key, text| {
    nkeys::from_public_key(text).map_err(|_| format!("invalid proxy key \"{}\"", text.escape_debug()))?;
    *key = Some(text.to_owned());
    Ok(())
})];
