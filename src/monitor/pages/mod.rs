//! What the endpoints answer.

pub(crate) mod accountz;
pub(crate) mod accstatz;
pub(crate) mod connz;
pub(crate) mod connz_params;
pub(crate) mod gatewayz;
pub(crate) mod healthz;
pub(crate) mod index;
pub(crate) mod ipqueuesz;
pub(crate) mod jsz;
pub(crate) mod leafz;
pub(crate) mod raftz;
pub(crate) mod routez;
pub(crate) mod statsz;
pub(crate) mod subsz;
pub(crate) mod varz;
pub(crate) mod varz_links;
mod varz_ocsp;
