//! Steps that tests with `async-nats` share.

use std::time::{Duration, Instant};

use async_nats::{Client, ConnectErrorKind, ConnectOptions, Event, Message, Request, RequestErrorKind, Subscriber};
use futures_util::{FutureExt, StreamExt};
use tokio::sync::mpsc;

use crate::support::{Server, TIMEOUT};

pub(crate) async fn connect(server: &Server) -> Client {
    async_nats::connect(server.url()).await.expect("a client connects")
}

/// A connection with a subscription that is in force.
pub(crate) async fn subscribed(server: &Server, subject: &'static str) -> (Client, Subscriber) {
    let client = connect(server).await;
    let subscription = client.subscribe(subject).await.expect("a subscription is made");
    round_trip(&client).await;
    (client, subscription)
}

/// Connects so many responders, each naming itself in its answer.
pub(crate) async fn responders(server: &Server, subject: &'static str, count: usize) -> Vec<Client> {
    let mut clients = Vec::new();
    for index in 0..count {
        let (client, mut requests) = subscribed(server, subject).await;
        clients.push(client.clone());
        tokio::spawn(async move {
            while let Some(request) = requests.next().await {
                let reply = request.reply.clone().expect("a request names its inbox");
                publish(&client, &reply, &format!("responder {index} to {}", text(&request))).await;
            }
        });
    }
    clients
}

pub(crate) async fn publish(client: &Client, subject: &str, text: &str) {
    client.publish(subject.to_owned(), text.to_owned().into()).await.expect("a message is published");
}

/// Asks the server something that it answers itself, and returns how long that took.
pub(crate) async fn round_trip(client: &Client) -> Duration {
    let subject = client.new_inbox().replace('.', "-");
    let begin = Instant::now();
    let request = Request::new().timeout(Some(TIMEOUT));
    let error = client.send_request(subject, request).await.expect_err("nobody listens there");
    assert_eq!(error.kind(), RequestErrorKind::NoResponders, "{error}");
    begin.elapsed()
}

/// The next message, which must come.
pub(crate) async fn next(subscription: &mut Subscriber) -> Message {
    let message = tokio::time::timeout(TIMEOUT, subscription.next()).await.expect("a message should come");
    message.expect("the subscription should go on")
}

/// The messages that have arrived.
pub(crate) fn received(subscription: &mut Subscriber) -> Vec<Message> {
    let mut messages = Vec::new();
    while let Some(message) = tokio::task::unconstrained(subscription.next()).now_or_never().flatten() {
        messages.push(message);
    }
    messages
}

/// The texts of all messages up to the end of the subscription, which must come.
pub(crate) async fn rest(subscription: &mut Subscriber) -> Vec<String> {
    let messages: Vec<Message> =
        tokio::time::timeout(TIMEOUT, subscription.collect()).await.expect("the subscription should end");
    texts(&messages)
}

pub(crate) fn text(message: &Message) -> String {
    String::from_utf8(message.payload.to_vec()).expect("the payload should be text")
}

pub(crate) fn texts(messages: &[Message]) -> Vec<String> {
    messages.iter().map(text).collect()
}

pub(crate) fn sorted_numbers(texts: &[String]) -> Vec<usize> {
    let mut numbers: Vec<usize> = texts.iter().map(|text| text.parse().expect("a number was published")).collect();
    numbers.sort_unstable();
    numbers
}

/// Bytes that differ from place to place and from one `seed` to the next.
pub(crate) fn pattern(seed: usize, size: usize) -> Vec<u8> {
    (0..size).map(|index| ((index + seed) * 31 % 251) as u8).collect()
}

/// Options of a client that reconnects quickly, and the events it will tell.
pub(crate) fn watched() -> (ConnectOptions, mpsc::UnboundedReceiver<Event>) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let options =
        ConnectOptions::new().reconnect_delay_callback(|_| Duration::from_millis(10)).event_callback(move |event| {
            let sender = sender.clone();
            async move {
                // Events that come after the test has looked at all it wants have no reader.
                let _ = sender.send(event);
            }
        });
    (options, receiver)
}

/// Waits for an event, skipping others.
pub(crate) async fn await_event(events: &mut mpsc::UnboundedReceiver<Event>, wanted: &Event) {
    let mut seen = Vec::new();
    let found = tokio::time::timeout(TIMEOUT, async {
        while let Some(event) = events.recv().await {
            if event == *wanted {
                return;
            }
            seen.push(event);
        }
        panic!("the client ended before {wanted:?}");
    });
    found.await.unwrap_or_else(|_| panic!("waited in vain for {wanted:?}, saw {seen:?}"));
}

/// Waits until the client has read so many more bytes.
pub(crate) async fn await_traffic(client: &Client, bytes: u64) {
    let statistics = client.statistics();
    let read = || statistics.in_bytes.load(std::sync::atomic::Ordering::Relaxed);
    let wanted = read() + bytes;
    let deadline = Instant::now() + TIMEOUT;
    while read() < wanted {
        assert!(Instant::now() < deadline, "read {} bytes where {wanted} should come", read());
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// A connection attempt that the server must refuse for its credentials.
pub(crate) async fn refused(options: ConnectOptions, server: &Server) {
    let error = options.connect(server.url()).await.expect_err("wrong credentials are refused");
    assert_eq!(error.kind(), ConnectErrorKind::AuthorizationViolation, "{error}");
}

/// Stops the server in an orderly way; it can be started again on the same port.
pub(crate) fn stop(server: &mut Server) {
    server.signal(libc::SIGTERM);
    assert!(server.wait_exit(TIMEOUT).is_some(), "the server should stop at SIGTERM");
}
