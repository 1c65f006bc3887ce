//! `/live`: a page that shows the server at work. Its files are part of the executable, and its scripts ask for three
//! [`documents`], each of which says when a newer one can be had.
//!
//! All its addresses are relative, so it works below any path. The scripts put names into the page as text only, and the
//! [`POLICY`] makes the browser refuse anything else.

mod documents;
pub(super) mod peer_lists;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderName, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use serde::Serialize;
use serde_json::value::RawValue;

use super::Unmade;
use super::http::{JSON, Made, Shared, SharedState, from_sampler};
use super::sampler::Paced;

/// Nothing from elsewhere, nothing inline, no text parsed as markup, no frame around the page.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Path, type and content.
const FILES: &[(&str, &str, &str)] = &[
    ("/live", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("/live/style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("/live/icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    ("/live/main.js", SCRIPT, include_str!("page/main.js")),
    ("/live/overview.js", SCRIPT, include_str!("page/overview.js")),
    ("/live/lists.js", SCRIPT, include_str!("page/lists.js")),
    ("/live/chart.js", SCRIPT, include_str!("page/chart.js")),
    ("/live/table.js", SCRIPT, include_str!("page/table.js")),
    ("/live/text.js", SCRIPT, include_str!("page/text.js")),
];

/// A document as JSON, and the pause of the sample that it shows; `None` if the shards have not answered.
type Text = Option<(Box<RawValue>, Duration)>;

/// A path, and what makes the document there.
type Document = (&'static str, fn(&Shared) -> Text);

const DOCUMENTS: [Document; 3] = [
    ("/live/server.json", documents::server),
    ("/live/streams.json", documents::streams),
    ("/live/connections.json", documents::connections),
];

/// The last text of each document, which all viewers share.
#[derive(Default)]
pub(super) struct Documents([Paced<Text>; DOCUMENTS.len()]);

#[derive(Serialize)]
struct Envelope<'a> {
    /// Between two versions of the document, and until the next one.
    interval_ms: u128,
    next_ms: u128,
    data: &'a RawValue,
}

/// Adds the routes of the page; `at` puts a path below the base path.
pub(super) fn routes(mut router: Router<Arc<Shared>>, at: impl Fn(&str) -> String) -> Router<Arc<Shared>> {
    for &(path, content_type, text) in FILES {
        let file = async move || guarded(([(header::CONTENT_TYPE, content_type)], text).into_response());
        router = router.route(&at(path), get(file));
    }
    for (index, (path, _)) in DOCUMENTS.into_iter().enumerate() {
        router = router.route(&at(path), get(move |shared| get_document(index, shared)));
    }
    router
}

async fn get_document(index: usize, State(shared): SharedState) -> Response {
    let make = move |shared @ Shared { sampler, documents, .. }: &Shared| {
        let sample = sampler.paced(&documents.0[index], || DOCUMENTS[index].1(shared));
        let (data, pause) = sample.value.as_ref().ok_or(Unmade::Failed)?;
        let envelope = Envelope {
            interval_ms: sample.pause.max(*pause).as_millis(),
            next_ms: sample.pause.saturating_sub(sample.age()).as_millis() + 1,
            data,
        };
        Ok(Made { content_type: JSON, bytes: serde_json::to_vec(&envelope).map_err(|_| Unmade::Failed)? })
    };
    guarded(from_sampler(shared, make).await)
}

fn guarded(mut response: Response) -> Response {
    let headers: [(HeaderName, &'static str); 3] = [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // Scripts of one version must not meet the documents of another.
        (header::CACHE_CONTROL, "no-store"),
    ];
    response.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}
