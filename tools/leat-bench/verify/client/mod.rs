//! A client of one stream, which records what it asks and what it is answered.
//!
//! Every method returns an error if the outcome of its request is unknown. The operation then stays open in the history,
//! and [`Client::repeat`] or [`Client::insist`] go on with a new connection.

mod consumers;
mod copies;
mod jobs;
mod reads;
mod writes;

use std::rc::Rc;
use std::time::{Duration, Instant};

use leat::verify::{Answer, OpId, Request};
use serde_json::Value;
use tokio::time::sleep;

pub(super) use self::consumers::{ACK_WAIT, Reply};
pub(super) use self::jobs::WORKERS;
pub(super) use self::reads::message_in;
use super::stream::Stream;
use crate::connection::{Connection, TIMEOUT};
use crate::failure::{Failure, Outcome};

/// The pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Client {
    pub(super) stream: Rc<Stream>,
    pub(super) rng: fastrand::Rng,
    /// The connection, and its number in the history.
    link: Option<(u32, Connection)>,
}

impl Client {
    pub(super) fn new(stream: &Rc<Stream>, rng: &mut fastrand::Rng) -> Client {
        Client { stream: Rc::clone(stream), rng: rng.fork(), link: None }
    }

    /// Repeats a step until the round ends, with pauses of up to so many milliseconds.
    pub(super) async fn repeat(mut self, pause_ms: u64, mut step: impl AsyncFnMut(&mut Client) -> Outcome<()>) {
        while self.stream.is_busy.get() {
            if self.stream.target.is_paused() {
                sleep(RETRY_INTERVAL).await;
            } else if self.attempt(&mut step).await.is_ok() {
                sleep(Duration::from_millis(self.rng.u64(..=pause_ms))).await;
            }
        }
    }

    /// Repeats a step until it succeeds, or has failed for as long as a server may take to answer.
    pub(super) async fn insist<T>(&mut self, mut step: impl AsyncFnMut(&mut Client) -> Outcome<T>) -> Outcome<T> {
        // A cluster can lose a request, which then takes all that time.
        let (begin, patience) = (Instant::now(), if self.stream.target.replicas > 1 { 2 * TIMEOUT } else { TIMEOUT });
        loop {
            let outcome = self.attempt(&mut step).await;
            if outcome.is_ok() || begin.elapsed() > patience {
                return outcome;
            }
        }
    }

    async fn attempt<T>(&mut self, step: &mut impl AsyncFnMut(&mut Client) -> Outcome<T>) -> Outcome<T> {
        let target = Rc::clone(&self.stream.target);
        let outcome = tokio::select! {
            outcome = async { self.connect().await?; step(self).await } => outcome,
            () = target.presume_lost() => Err(Failure::new("no answer during a failover")),
        };
        if outcome.is_err() {
            self.link = None;
            sleep(RETRY_INTERVAL).await;
        }
        outcome
    }

    async fn connect(&mut self) -> Outcome<()> {
        if self.link.is_none() {
            let (number, url) = self.stream.target.next_client().ok_or_else(|| Failure::new("the server is down"))?;
            self.link = Some((number, Connection::open(&url).await?));
        }
        self.connection().forget_received();
        Ok(())
    }

    /// Creates the stream.
    pub(super) async fn create_stream(&mut self) -> Outcome<Answer> {
        let answer = self.api(&format!("STREAM.CREATE.{}", self.stream.name), &self.stream.config()).await?;
        outcome_of(&answer)
    }

    /// Deletes the stream and that of its dead letters, if they exist.
    pub(super) async fn delete_stream(&mut self) -> Outcome<()> {
        for name in [self.stream.name.clone()].into_iter().chain(self.stream.dead_letters()) {
            self.api(&format!("STREAM.DELETE.{name}"), &Value::Null).await?;
        }
        Ok(())
    }

    /// The largest message that the server takes.
    pub(super) fn max_payload(&mut self) -> usize {
        Some(self.connection().info().max_payload).filter(|bytes| *bytes > 0).unwrap_or(1 << 20)
    }

    fn connection(&mut self) -> &mut Connection {
        &mut self.link.as_mut().expect("a step runs on a connection").1
    }

    fn number(&self) -> u32 {
        self.link.as_ref().expect("a step runs on a connection").0
    }

    fn begin(&self, request: Request) -> OpId {
        self.stream.begin(self.number(), request)
    }

    /// A request to the API that is not recorded.
    async fn api(&mut self, call: &str, body: &Value) -> Outcome<Value> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.connection().request(&format!("$JS.API.{call}"), body.as_bytes()).await?.json()
    }

    /// A request to the API that changes something.
    async fn change(&mut self, request: Request, call: &str, body: &Value) -> Outcome<Answer> {
        let target = Rc::clone(&self.stream.target);
        let is_setting =
            matches!(request, Request::Limit(_) | Request::Configure(..) | Request::OpenTarget | Request::CloseTarget);
        let _no_faults = if is_setting { Some(target.settings.read().await) } else { None };
        let op = self.begin(request);
        let answer = outcome_of(&self.api(call, body).await?)?;
        self.stream.finish(op, answer.clone());
        Ok(answer)
    }
}

fn outcome_of(answer: &Value) -> Outcome<Answer> {
    Answer::of_json(answer).ok_or_else(|| unexpected(answer))
}

fn unexpected(answer: &Value) -> Failure {
    Failure::new(format!("the server answers {answer}"))
}
