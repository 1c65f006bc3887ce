//! The HTTP server: a thread with a runtime of its own, routes, and answers in the reference's shape.
//!
//! Questions to the shards run on at most [`QUESTIONS_MAX`] further threads, because they may wait; probes have two more.
//! A question keeps its place until it has ended, also if its client has left. Answers that slow readers have not taken yet hold at most [`ANSWERS_KIB_MAX`]. What exceeds either bound waits its turn, and
//! those who wait are bounded by the number of connections and the time of a request.

pub(crate) mod go_json;
mod importing;
pub(crate) mod listener;
pub(crate) mod query;
mod request_line;
pub(crate) mod transport;

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{RawQuery, State};
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use serde::Serialize;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;

use self::go_json::Layout;
use self::listener::BoundedListener;
use self::query::Query;
use super::pages::connz_params::ConnzParams;
use super::pages::gatewayz::GatewayzParams;
use super::pages::healthz::{Health, HealthzParams};
use super::pages::index;
use super::pages::jsz::JszParams;
use super::pages::leafz::LeafzParams;
use super::pages::raftz::RaftzParams;
use super::pages::subsz::SubszParams;
use super::sampler::Sampler;
use super::{Page, Reporter, Unmade, live, metrics, streaming};
use crate::config::Options;
use crate::wire::tls::Current;

/// Threads that may wait for shards at the same time.
const QUESTIONS_MAX: usize = 2;

/// Memory of answers on their way, beside those being made. A larger one counts as [`ANSWER_KIB_MAX`].
const ANSWERS_KIB_MAX: u32 = if cfg!(test) { 16 << 10 } else { 64 << 10 };

/// Leaves room for small answers beside the largest.
const ANSWER_KIB_MAX: u32 = ANSWERS_KIB_MAX / 8 * 7;

/// How long requests in progress may take once the server is to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// A path, and the page that a query means there. The error is the text of the 400 answer.
type Endpoint = (&'static str, fn(&Query) -> Result<Page, String>);

const ENDPOINTS: &[Endpoint] = &[
    ("/varz", |_| Ok(Page::Varz)),
    ("/jsz", |query| JszParams::parse(query).map(Page::Jsz)),
    ("/raftz", |query| Ok(Page::Raftz(RaftzParams::new(query)))),
    ("/connz", |query| ConnzParams::parse(query).map(Page::Connz)),
    ("/subsz", |query| SubszParams::parse(query).map(Page::Subsz)),
    ("/subscriptionsz", |query| SubszParams::parse(query).map(Page::Subsz)),
    ("/routez", Page::routez),
    ("/gatewayz", |query| GatewayzParams::parse(query).map(Page::Gatewayz)),
    ("/leafz", |query| LeafzParams::parse(query).map(Page::Leafz)),
    ("/accountz", |query| Ok(Page::Accountz(query.get("acc").to_owned()))),
    ("/accstatz", |query| Ok(Page::Accstatz { with_unused: query.boolean("unused")? })),
    ("/ipqueuesz", Page::ipqueuesz),
];

/// The running monitoring server.
#[derive(Debug)]
pub(crate) struct MonitorServer {
    shutdown: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

/// Starts to serve monitoring on bound listeners, inside TLS if there is a context for it.
///
/// # Errors
/// When the thread or what it waits with cannot be had.
pub(crate) fn serve(
    listeners: Vec<TcpListener>,
    tls: Option<Current>,
    reporter: Arc<Reporter>,
) -> io::Result<MonitorServer> {
    let options = reporter.source.facts().options;
    let shared = Arc::new(Shared {
        sampler: Sampler::new(Arc::clone(&reporter.source)),
        documents: live::Documents::default(),
        sampling: Arc::new(Semaphore::new(1)),
        readiness: Arc::new(Semaphore::new(1)),
        liveness: Arc::new(Semaphore::new(1)),
        reporter,
        questions: Arc::new(Semaphore::new(QUESTIONS_MAX)),
        answers: Arc::new(Semaphore::new(ANSWERS_KIB_MAX as usize)),
    });
    start(listeners, tls, router(&base_path(options.http_base_path.as_deref()), options.streaming.is_some(), shared))
}

/// As [`serve`], for the time of an import: see [`importing`].
///
/// # Errors
/// As [`serve`].
pub(crate) fn serve_while_importing(
    listeners: Vec<TcpListener>,
    tls: Option<Current>,
    options: &Options,
) -> io::Result<MonitorServer> {
    start(listeners, tls, importing::router(&base_path(options.http_base_path.as_deref())))
}

fn start(listeners: Vec<TcpListener>, tls: Option<Current>, router: Router) -> io::Result<MonitorServer> {
    listeners.iter().try_for_each(|listener| listener.set_nonblocking(true))?;
    let runtime = Builder::new_current_thread().enable_all().max_blocking_threads(QUESTIONS_MAX + 2).build()?;
    let listener = {
        let _inside = runtime.enter();
        let listeners = listeners.into_iter().map(tokio::net::TcpListener::from_std).collect::<Result<_, _>>()?;
        BoundedListener::new(listeners, tls)
    };
    let (shutdown, stopped) = oneshot::channel();
    let thread = thread::Builder::new()
        .name("leat-monitor".to_owned())
        .spawn(move || run(runtime, listener, router, stopped))?;
    Ok(MonitorServer { shutdown, thread })
}

impl MonitorServer {
    /// Stops accepting, lets requests in progress end for a moment, and ends the thread.
    pub(crate) fn stop(self) {
        // Either fails only when the thread has ended already, which is what is wanted.
        let _ = self.shutdown.send(());
        let _ = self.thread.join();
    }
}

fn run(runtime: Runtime, listener: BoundedListener, router: Router, stopped: oneshot::Receiver<()>) {
    runtime.block_on(async move {
        let (finish, finishing) = oneshot::channel::<()>();
        let server = axum::serve(listener, router).with_graceful_shutdown(async {
            let _ = finishing.await;
        });
        let server = tokio::spawn(server.into_future());
        let _ = stopped.await;
        drop(finish);
        let _ = timeout(STOP_TIMEOUT, server).await;
    });
    // A question that a shard never answers must not hold up the exit.
    runtime.shutdown_background();
}

/// What all requests share.
pub(crate) struct Shared {
    pub(crate) reporter: Arc<Reporter>,
    pub(super) sampler: Sampler,
    pub(super) documents: live::Documents,
    /// Those who use the sampler take turns, so that a thread is left for other documents however many pages are open.
    sampling: Arc<Semaphore>,
    readiness: Arc<Semaphore>,
    /// Apart, since a server is restarted if these probes wait too long.
    liveness: Arc<Semaphore>,
    questions: Arc<Semaphore>,
    answers: Arc<Semaphore>,
}

/// The bytes of an answer with their share of the memory for answers, given back when the last byte has left.
struct Answer {
    bytes: Vec<u8>,
    _share: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Answer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

pub(crate) type SharedState = State<Arc<Shared>>;

/// `http_base_path` with a slash before it and none behind; empty if there is nothing else.
fn base_path(given: Option<&str>) -> String {
    let path = given.unwrap_or_default().trim_matches('/');
    if path.is_empty() { String::new() } else { format!("/{path}") }
}

/// The route of a path below `base`.
fn route(base: &str, path: &str) -> String {
    // What would be a pattern in a route is meant as it is written.
    let literal = base.replace('{', "{{").replace('}', "}}");
    if literal.is_empty() || path != "/" { format!("{literal}{path}") } else { literal }
}

fn router(base: &str, has_streaming: bool, shared: Arc<Shared>) -> Router {
    let at = |path: &str| route(base, path);
    let last = base.rsplit('/').next().unwrap_or_default().to_owned();
    let mut router = Router::new()
        .without_v07_checks()
        .route(&at("/"), any(async move |shared: SharedState| get_index(&last, has_streaming, &shared)))
        .route(&at("/healthz"), any(get_healthz))
        .route(&at("/metrics"), any(get_metrics));
    router = live::routes(router, at);
    for endpoint in ENDPOINTS {
        router = router.route(&at(endpoint.0), any(move |shared, query| get_page(*endpoint, shared, query)));
    }
    if has_streaming {
        router = streaming::routes(router, at);
    }
    router.fallback(async || not_found(NO_PAGE)).with_state(shared)
}

fn get_index(name: &str, has_streaming: bool, shared: &Shared) -> Response {
    shared.reporter.count("/");
    let has_raft = shared.reporter.source.facts().has_routed_jetstream();
    ([(header::CONTENT_TYPE, "text/html; charset=utf-8")], index::page(name, has_streaming, has_raft)).into_response()
}

async fn get_page((path, parse): Endpoint, State(shared): SharedState, RawQuery(query): RawQuery) -> Response {
    let page = parse(&Query::parse(&query.unwrap_or_default()));
    // Counted as the reference does.
    match path {
        "/connz" | "/routez" if page.is_err() => {}
        "/subscriptionsz" => shared.reporter.count("/subsz"),
        path => shared.reporter.count(path),
    }
    let page = match page {
        Ok(page) => page,
        Err(text) => return bad_request(text),
    };
    let make =
        move |shared: &Shared| Ok(Made { content_type: JSON, bytes: shared.reporter.page(&page, Layout::Indented)? });
    from_shards(shared, make).await
}

async fn get_metrics(State(shared): SharedState, RawQuery(query): RawQuery) -> Response {
    shared.reporter.count("/metrics");
    match metrics::Params::parse(&Query::parse(&query.unwrap_or_default())) {
        Ok(params) => from_sampler(shared, move |shared| metrics::scrape(&shared.sampler, params)).await,
        Err(text) => bad_request(text),
    }
}

async fn get_healthz(State(shared): SharedState, RawQuery(query): RawQuery) -> Response {
    shared.reporter.count("/healthz");
    let params = match HealthzParams::parse(&Query::parse(&query.unwrap_or_default())) {
        Ok(params) => params,
        Err(text) => return bad_request(text),
    };
    health(&shared, params).await.as_ref().map_or_else(internal_error, health_response)
}

fn health_response(health: &Health) -> Response {
    let status = StatusCode::from_u16(health.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    match go_json::compact(&health.body) {
        Ok(body) => document(status, JSON, body.into()),
        Err(_) => internal_error(),
    }
}

/// Where something is stored, this is found out on a thread that may wait for the shards.
async fn health(shared: &Shared, params: HealthzParams) -> Option<Health> {
    let reporter = Arc::clone(&shared.reporter);
    if !reporter.source.facts().stores {
        return reporter.health(&params).ok();
    }
    let turns = if params.only_enabled { &shared.liveness } else { &shared.readiness };
    let turn = Arc::clone(turns).acquire_owned().await.ok()?;
    tokio::task::spawn_blocking(move || (reporter.health(&params), turn)).await.ok()?.0.ok()
}

/// A document.
pub(crate) struct Made {
    pub(crate) content_type: HeaderValue,
    pub(crate) bytes: Vec<u8>,
}

/// An indented JSON document.
pub(crate) fn made<T: Serialize>(value: &T) -> Result<Made, Unmade> {
    let bytes = go_json::indented(value).map_err(|_| Unmade::Failed)?;
    Ok(Made { content_type: JSON, bytes })
}

/// Makes an answer on a thread that may wait for the shards.
pub(crate) async fn from_shards(
    shared: Arc<Shared>,
    make: impl FnOnce(&Shared) -> Result<Made, Unmade> + Send + 'static,
) -> Response {
    answer(shared, None, make).await
}

/// Holds a `turn` for as long as the place of the question: until the answer is made and has its share of the memory.
async fn answer(
    shared: Arc<Shared>,
    turn: Option<OwnedSemaphorePermit>,
    make: impl FnOnce(&Shared) -> Result<Made, Unmade> + Send + 'static,
) -> Response {
    let answers = Arc::clone(&shared.answers);
    let Ok(place) = Arc::clone(&shared.questions).acquire_owned().await else {
        return internal_error();
    };
    let Ok((made, _held)) = tokio::task::spawn_blocking(move || (make(&shared), (turn, place))).await else {
        return internal_error();
    };
    let Made { content_type, bytes } = match made {
        Ok(made) => made,
        Err(Unmade::NotFound(text)) => return not_found(text),
        Err(Unmade::Refused(text)) => return bad_request(text),
        Err(Unmade::NotLeader) => return bad_request("filtered response: not leader".to_owned()),
        Err(Unmade::Failed) => return internal_error(),
    };
    let kib = u32::try_from(bytes.len() >> 10).map_or(ANSWER_KIB_MAX, |kib| kib.min(ANSWER_KIB_MAX));
    match answers.acquire_many_owned(kib).await {
        Ok(share) => {
            let body = Bytes::from_owner(Answer { bytes, _share: share });
            document(StatusCode::OK, content_type, body)
        }
        Err(_) => internal_error(),
    }
}

/// As [`from_shards`], for an answer that is made of what the sampler has.
pub(super) async fn from_sampler(
    shared: Arc<Shared>,
    make: impl FnOnce(&Shared) -> Result<Made, Unmade> + Send + 'static,
) -> Response {
    let Ok(turn) = Arc::clone(&shared.sampling).acquire_owned().await else {
        return internal_error();
    };
    answer(shared, Some(turn), make).await
}

fn document(status: StatusCode, content_type: HeaderValue, body: Bytes) -> Response {
    (status, [ALLOW_ALL, (header::CONTENT_TYPE, content_type)], body).into_response()
}

fn bad_request(text: String) -> Response {
    (StatusCode::BAD_REQUEST, [(header::CONTENT_TYPE, TEXT)], text).into_response()
}

fn not_found(text: impl Into<Body>) -> Response {
    let headers = [(header::CONTENT_TYPE, TEXT), (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"))];
    (StatusCode::NOT_FOUND, headers, text.into()).into_response()
}

fn internal_error() -> Response {
    (StatusCode::INTERNAL_SERVER_ERROR, [(header::CONTENT_TYPE, TEXT)], "the answer could not be made\n")
        .into_response()
}

/// The answer to a path that leads nowhere.
const NO_PAGE: &str = "404 page not found\n";

const ALLOW_ALL: (HeaderName, HeaderValue) = (header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
pub(crate) const JSON: HeaderValue = HeaderValue::from_static("application/json");
const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");

#[cfg(test)]
#[path = "http_tests.rs"]
mod tests;
