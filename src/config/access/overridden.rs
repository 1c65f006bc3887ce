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
    let all = [
        (
            access.default_permissions.is_some() && access.users.is_empty(),
            "permissions in authorization have no effect: they apply only to its list of users",
        ),
        (
            access.operators.are_asked() && (has_shared || guards_websocket || access.has_users()),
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
