//! Security settings that others override, as on nats-server. Files rely on that, so they get a warning and no refusal.

use crate::config::Options;

/// One line for each such setting.
pub(crate) fn warnings(options: &Options) -> impl Iterator<Item = String> {
    let (access, leafnodes) = (&options.access, &options.leafnodes);
    let websocket = options.websocket.as_ref().filter(|listener| listener.is_on());
    let guards_websocket =
        websocket.is_some_and(|it| it.authorization.user.is_some() || it.authorization.token.is_some());
    let has_shared = options.user.is_some() || options.auth_token.is_some();
    let has_websocket_leafnodes = websocket.is_some() && leafnodes.link.port.is_some();
    let leafnodes_log_in = options.auth_required() || !leafnodes.authorization.users.is_empty();
    let is_websocket_laxer = leafnodes.link.tls.as_ref().filter(|own| own.verify).is_some_and(|own| {
        let other = websocket.and_then(|listener| listener.tls.as_ref()).filter(|other| other.verify);
        other.map_or(!own.verify_and_map, |other| other.pinned_certs.is_empty() && !own.pinned_certs.is_empty())
    });
    let (operators, leafnode_users) = (&access.operators, &leafnodes.authorization.users);
    let is_leafnode_account_unused = leafnodes.authorization.account.as_ref().is_some_and(|account| {
        let is_of_user = leafnode_users.iter().any(|(_, own)| own.as_ref() == Some(account));
        leafnodes_log_in && !is_of_user
    });
    let has_jwt_keys = !operators.pinned_accounts.is_empty() || !operators.preload.is_empty();
    let has_users_in_accounts = access.accounts.iter().any(|account| !account.users.is_empty());
    let maps_nobody = [options.tls.as_ref(), leafnodes.link.tls.as_ref().filter(|_| leafnode_users.is_empty())]
        .into_iter()
        .flatten()
        .any(|tls| tls.verify_and_map)
        && (operators.are_asked() || !access.has_users());
    let all = [
        (
            websocket.and_then(|listener| listener.tls.as_ref()).is_some_and(|tls| tls.connection_rate_limit.is_some()),
            "connection_rate_limit has no effect on websocket: it is for the listener for clients only",
        ),
        (
            access.proxy_required && (!has_shared || access.has_users() || operators.are_asked()),
            "proxy_required in authorization has no effect on listed users, on JWTs, or where nobody logs in: set it for each user",
        ),
        (
            leafnodes.authorization.proxy_required && leafnode_users.is_empty(),
            "proxy_required in the authorization of leafnodes has no effect without a user there",
        ),
        (
            maps_nobody,
            "verify_and_map has no effect beyond verify: there is no list of users that certificates could name",
        ),
        (
            has_jwt_keys && !operators.are_asked(),
            "resolver_preload and resolver_pinned_accounts have no effect without an operator: no JWT is asked for",
        ),
        (
            operators.are_asked() && !leafnode_users.is_empty(),
            "the operator and resolver_pinned_accounts have no effect on leafnodes: they log in by their own authorization",
        ),
        (is_leafnode_account_unused, "account in the authorization of leafnodes has no effect: each user has its own"),
        (leafnodes.authorization.has_unused_nkey, "nkey in the authorization of leafnodes has no effect beside a user"),
        (
            access.default_permissions.is_some() && (access.users.is_empty() || has_users_in_accounts),
            "permissions in authorization have no effect outside of its own list of users",
        ),
        (
            access.operators.are_asked()
                && (has_shared || guards_websocket || access.has_users() || access.no_auth_user.is_some()),
            "users and tokens of the configuration have no effect: clients log in with JWTs",
        ),
        (
            has_websocket_leafnodes && is_websocket_laxer,
            "verify and pinned_certs of leafnodes have no effect on leafnodes that come to the WebSocket port: set them there too",
        ),
        (
            has_websocket_leafnodes && guards_websocket && !leafnodes_log_in,
            "authorization of websocket has no effect on leafnodes, which need no login there: set that of leafnodes",
        ),
    ];
    all.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned())
}
