//! `/streaming`: the pages about NATS Streaming as nats-streaming-server answers them. Without the service there are
//! none.

mod documents;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;

use super::ServiceWant;
use super::Unmade;
use super::http::query::Query;
use super::http::{Made, Shared, SharedState, from_shards, made};
use super::pages::index;
use super::process::Descriptors;
use crate::base::clock::Moment;
use crate::shard::snapshot::Want;
use documents::{ListParams, Service};

const JAVASCRIPT: HeaderValue = HeaderValue::from_static("application/javascript");

type Make = fn(&Service<'_>, &Query) -> Result<Made, Unmade>;

const DOCUMENTS: [(&str, Make); 4] = [
    ("/streaming/serverz", |service, _| made(&service.serverz(&Descriptors::of_this_process()))),
    ("/streaming/storez", |service, _| made(&service.storez())),
    ("/streaming/clientsz", clientsz),
    ("/streaming/channelsz", channelsz),
];

/// Adds the pages to a router. `at` makes the route of a path.
pub(super) fn routes(mut router: Router<Arc<Shared>>, at: impl Fn(&str) -> String) -> Router<Arc<Shared>> {
    for (path, make) in DOCUMENTS {
        router = router.route(&at(path), any(move |shared, query| document(shared, query, make)));
    }
    router.route(&at("/streaming"), any(get_index)).route(&at("/streaming/isFTActive"), any(is_ft_active))
}

async fn get_index() -> Response {
    ([(header::CONTENT_TYPE, "text/html; charset=utf-8")], index::streaming_page()).into_response()
}

fn clientsz(service: &Service<'_>, query: &Query) -> Result<Made, Unmade> {
    let params = ListParams::parse(query);
    match query.get("client") {
        "" => made(&service.clientsz(&params)),
        id => made(&service.client(id, params.subscriptions)?),
    }
}

fn channelsz(service: &Service<'_>, query: &Query) -> Result<Made, Unmade> {
    let params = ListParams::parse(query);
    match query.get("channel") {
        "" => made(&service.channelsz(&params)),
        name => made(&service.channel(name, params.subscriptions)?),
    }
}

/// Whether this server is the active one of a fault-tolerance group.
async fn is_ft_active(State(shared): SharedState) -> StatusCode {
    let facts = shared.reporter.source.facts();
    if facts.options.is_in_ft_group() && !facts.is_standby { StatusCode::OK } else { StatusCode::NO_CONTENT }
}

/// Makes a document of what all shards say; a call of the function `callback` around it if there is that parameter.
async fn document(State(shared): SharedState, RawQuery(query): RawQuery, make: Make) -> Response {
    let query = Query::parse(&query.unwrap_or_default());
    from_shards(shared, move |shared| {
        let facts = shared.reporter.source.facts();
        let service = ServiceWant { streaming: true, ..ServiceWant::default() }.into();
        let shards = shared.reporter.source.shards(Want { service, ..Want::default() });
        let service = Service::new(&facts, &shards, Moment::now()).ok_or(Unmade::Failed)?;
        let document = make(&service, &query)?;
        Ok(match query.get("callback") {
            "" => document,
            function => {
                let bytes = [function.as_bytes(), b"(", &document.bytes, b")"].concat();
                Made { content_type: JAVASCRIPT, bytes }
            }
        })
    })
    .await
}
