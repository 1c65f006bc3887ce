//! The members of `/varz` about OCSP.

use serde::Serialize;

use crate::monitor::Facts;
use crate::monitor::go_json::is_default;
use crate::wire::tls::TlsOptions;
use crate::wire::tls::ocsp::Status;

#[derive(Serialize)]
pub(super) struct PeerCache {
    cache_type: &'static str,
    #[serde(skip_serializing_if = "is_default")]
    cache_hits: u64,
    #[serde(skip_serializing_if = "is_default")]
    cache_misses: u64,
    #[serde(skip_serializing_if = "is_default")]
    cached_responses: usize,
    #[serde(skip_serializing_if = "is_default")]
    cached_revoked_responses: usize,
    #[serde(skip_serializing_if = "is_default")]
    cached_good_responses: usize,
    #[serde(skip_serializing_if = "is_default")]
    cached_unknown_responses: usize,
}

impl PeerCache {
    /// `None` if it is switched off, or no block has `ocsp_peer`.
    pub(super) fn new(Facts { options, ocsp_cache, .. }: &Facts) -> Option<Self> {
        let mut blocks = [&options.tls, &options.leafnodes.link.tls]
            .into_iter()
            .chain(options.websocket.iter().map(|websocket| &websocket.tls))
            .chain(options.mqtt.iter().map(|mqtt| &mqtt.tls))
            .chain(options.leafnodes.remotes.iter().map(|remote| &remote.tls));
        if !options.ocsp_cache.is_on || !blocks.any(|tls| verifies_peers(tls.as_ref())) {
            return None;
        }
        let ((cache_hits, cache_misses), statuses) = (ocsp_cache.hits_and_misses(), ocsp_cache.statuses());
        let count = |wanted: Status| statuses.iter().filter(|status| **status == wanted).count();
        Some(Self {
            cache_type: "local",
            cache_hits,
            cache_misses,
            cached_responses: statuses.len(),
            cached_revoked_responses: count(Status::Revoked),
            cached_good_responses: count(Status::Good),
            cached_unknown_responses: count(Status::Unknown),
        })
    }
}

pub(super) fn verifies_peers(tls: Option<&TlsOptions>) -> bool {
    tls.is_some_and(|tls| tls.ocsp_peer.is_some())
}
