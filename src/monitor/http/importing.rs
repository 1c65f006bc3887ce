//! What the monitoring port answers while the first start imports the files of another server. There are no shards to
//! ask yet.
//!
//! An import may take longer than a liveness probe waits, and a restart would not help. So those probes succeed, and
//! all others fail.

use axum::Router;
use axum::extract::RawQuery;
use axum::http::{StatusCode, header};
use axum::routing::any;

use super::query::Query;
use super::{TEXT, bad_request, health_response, route};
use crate::monitor::pages::healthz::{self, HealthzParams, IMPORTING};

pub(super) fn router(base: &str) -> Router {
    let text = |status| (status, [(header::CONTENT_TYPE, TEXT)], format!("{IMPORTING}\n"));
    let health = async |RawQuery(query): RawQuery| match HealthzParams::parse(&Query::parse(&query.unwrap_or_default()))
    {
        Ok(params) => health_response(&healthz::while_importing(&params)),
        Err(text) => bad_request(text),
    };
    Router::new()
        .without_v07_checks()
        // The liveness probe of older deployments.
        .route(&route(base, "/"), any(async move || text(StatusCode::OK)))
        .route(&route(base, "/healthz"), any(health))
        .fallback(async move || text(StatusCode::SERVICE_UNAVAILABLE))
}
