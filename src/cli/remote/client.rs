//! A NATS client that reconnects, and passes subjects and headers on byte for byte.
//!
//! Client libraries parse headers into a map, which loses their order, and drop the connection at bytes that are no UTF-8.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufWriter};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::error::{Cause, Error, Result};
use super::login::Endpoint;
use crate::jetstream::api::subjects::number;
use crate::topology::client::{CommandReader, NatsClient};
use crate::wire::client::{OwnedMessage, ServerInfo, publish};

/// Commands that wait to be written. Whoever has a further one waits.
const OUTPUT_MAX: usize = 512;
/// Bytes of messages that wait in subscriptions. Further ones are dropped.
const INPUT_BYTES_MAX: usize = 256 << 20;
/// What a message takes beside its bytes.
const MESSAGE_OVERHEAD_BYTES: usize = 256;
const BUFFER_BYTES: usize = 256 << 10;
const PING_INTERVAL: Duration = Duration::from_secs(5);
const PONG_TIMEOUT: Duration = Duration::from_secs(30);
const RECONNECT_DELAY: Duration = Duration::from_millis(250);
/// The subscription for the answers to requests.
const ANSWERS_SID: u64 = 0;

#[derive(Clone)]
pub(crate) struct Client(Rc<Shared>);

/// The messages on some subjects, in the order of their arrival.
pub(crate) struct Subscription {
    sids: Vec<u64>,
    messages: mpsc::UnboundedReceiver<(OwnedMessage, OwnedSemaphorePermit)>,
}

/// A request that is on its way.
pub(crate) struct Asked<'a> {
    client: &'a Client,
    id: u64,
    subject: String,
    answer: oneshot::Receiver<Result<OwnedMessage>>,
}

/// Subjects by their numbers, each with where its messages go.
type Waiting<Sender> = RefCell<HashMap<u64, (String, Sender)>>;

struct Shared {
    endpoint: Endpoint,
    /// Of the first connection.
    info: ServerInfo,
    inbox: String,
    output: mpsc::Sender<Vec<u8>>,
    input_room: Arc<Semaphore>,
    last_id: Cell<u64>,
    /// By the last token of their reply subjects.
    requests: Waiting<oneshot::Sender<Result<OwnedMessage>>>,
    subscriptions: Waiting<mpsc::UnboundedSender<(OwnedMessage, OwnedSemaphorePermit)>>,
    pings: RefCell<VecDeque<oneshot::Sender<()>>>,
    shortest_round_trip: Cell<Duration>,
    /// The last error of the server that was not about a request.
    complaint: RefCell<Option<String>>,
    /// Why there is no connection.
    outage: RefCell<Option<Error>>,
}

impl Client {
    pub(crate) async fn connect(endpoint: Endpoint, inbox_prefix: &str) -> Result<Self> {
        let connection = endpoint.connect().await?;
        let (output, commands) = mpsc::channel(OUTPUT_MAX);
        let client = Self(Rc::new(Shared {
            endpoint,
            info: connection.info.clone(),
            inbox: format!("{inbox_prefix}.{:016x}", fastrand::u64(..)),
            output,
            input_room: Arc::new(Semaphore::new(INPUT_BYTES_MAX)),
            last_id: Cell::new(ANSWERS_SID),
            requests: RefCell::default(),
            subscriptions: RefCell::default(),
            pings: RefCell::default(),
            shortest_round_trip: Cell::new(PONG_TIMEOUT),
            complaint: RefCell::default(),
            outage: RefCell::default(),
        }));
        spawn_local(client.clone().stay_connected(connection, commands));
        client.flush().await?;
        Ok(client)
    }

    pub(crate) fn side(&self) -> &'static str {
        self.0.endpoint.side
    }

    pub(crate) fn info(&self) -> &ServerInfo {
        &self.0.info
    }

    /// Of all PINGs. The first one has the connection to itself.
    pub(crate) fn shortest_round_trip(&self) -> Duration {
        self.0.shortest_round_trip.get()
    }

    /// A subject that nobody else uses, also with more tokens after it.
    pub(crate) fn new_inbox(&self) -> String {
        format!("{}.{}.S", self.0.inbox, self.new_id())
    }

    pub(crate) async fn publish(&self, message: &OwnedMessage) {
        let mut command = Vec::new();
        publish(&mut command, &message.subject, &message.reply, &message.headers, &message.payload);
        self.send(command).await;
    }

    /// Sends a request once.
    pub(crate) async fn request(
        &self,
        subject: &str,
        headers: &str,
        body: &[u8],
        limit: Duration,
    ) -> Result<OwnedMessage> {
        self.exchange(subject.as_bytes(), headers.as_bytes(), body, limit).await
    }

    /// The same for a message that need not be text.
    pub(crate) async fn exchange(
        &self,
        subject: &[u8],
        headers: &[u8],
        body: &[u8],
        limit: Duration,
    ) -> Result<OwnedMessage> {
        let deadline = Instant::now() + limit;
        self.ask(subject, headers, body, deadline).await?.answer(deadline).await
    }

    /// Sends a request behind all earlier ones, and does not wait for its answer.
    pub(crate) async fn ask(
        &self,
        subject: &[u8],
        headers: &[u8],
        body: &[u8],
        deadline: Instant,
    ) -> Result<Asked<'_>> {
        let shown = String::from_utf8_lossy(subject).into_owned();
        let (bytes, most) = (headers.len() + body.len(), self.info().max_payload);
        if bytes > most {
            return Err(format!("{}: {shown} needs a max_payload of {bytes}, not {most}", self.side()).into());
        }
        let (id, (sender, answer), mut command) = (self.new_id(), oneshot::channel(), Vec::new());
        self.0.requests.borrow_mut().insert(id, (shown.clone(), sender));
        let asked = Asked { client: self, id, subject: shown, answer };
        publish(&mut command, subject, format!("{}.{id}", self.0.inbox).as_bytes(), headers, body);
        timeout_at(deadline, self.send(command)).await.map_err(|_| self.silence(&asked.subject))?;
        Ok(asked)
    }

    /// Subscribes without waiting for the server.
    pub(crate) async fn subscribe(&self, subjects: &[String]) -> Subscription {
        let (sender, messages) = mpsc::unbounded_channel();
        let mut sids = Vec::new();
        for subject in subjects {
            let sid = self.new_id();
            self.0.subscriptions.borrow_mut().insert(sid, (subject.clone(), sender.clone()));
            self.send(format!("SUB {subject} {sid}\r\n").into_bytes()).await;
            sids.push(sid);
        }
        Subscription { sids, messages }
    }

    /// Ends a subscription. The messages that the server has sent until then can still be taken from it.
    pub(crate) async fn unsubscribe(&self, subscription: &Subscription) -> Result<()> {
        for sid in &subscription.sids {
            self.send(format!("UNSUB {sid}\r\n").into_bytes()).await;
        }
        let flushed = self.flush().await;
        let mut subscriptions = self.0.subscriptions.borrow_mut();
        subscription.sids.iter().for_each(|sid| _ = subscriptions.remove(sid));
        flushed
    }

    /// Waits until the server has carried out all that was sent, and fails if it has refused any of that.
    pub(crate) async fn flush(&self) -> Result<()> {
        self.ping().await?;
        self.0.complaint.take().map_or(Ok(()), |why| Err(Error::from(why).about(self.side())))
    }

    async fn ping(&self) -> Result<()> {
        let begun = Instant::now();
        let pong = timeout(PONG_TIMEOUT, async {
            let (room, (sender, pong)) = (self.0.output.reserve().await.ok()?, oneshot::channel());
            self.0.pings.borrow_mut().push_back(sender);
            room.send(b"PING\r\n".to_vec());
            pong.await.ok()
        });
        pong.await.ok().flatten().ok_or_else(|| self.silence("PING"))?;
        self.0.shortest_round_trip.update(|shortest| shortest.min(begun.elapsed()));
        Ok(())
    }

    async fn send(&self, command: Vec<u8>) {
        self.0.output.send(command).await.expect("the task of the connection does not end");
    }

    fn new_id(&self) -> u64 {
        self.0.last_id.set(self.0.last_id.get() + 1);
        self.0.last_id.get()
    }

    fn silence(&self, asked: &str) -> Error {
        let outage = self.0.outage.borrow().as_ref().map(Error::to_string);
        Error::unavailable(outage.unwrap_or_else(|| format!("{}: no answer to {asked}", self.side())))
    }

    async fn stay_connected(self, mut connection: NatsClient, mut commands: mpsc::Receiver<Vec<u8>>) {
        loop {
            let (from, to) = connection.input.split();
            let (Err(error) | Ok(error)) = tokio::select! {
                ended = self.read(from) => ended,
                ended = self.write(BufWriter::with_capacity(BUFFER_BYTES, to), &mut commands) => ended,
                error = self.keep_alive() => Ok(error),
            };
            eprintln!("leat: the connection to {} is lost: {error}", self.side());
            self.0.outage.replace(Some(error.about(self.side())));
            connection = loop {
                let connected = self.0.endpoint.connect().await;
                // Whoever has asked meanwhile may have given up, and must not be obeyed late.
                while commands.try_recv().is_ok() {}
                self.0.requests.borrow_mut().clear();
                self.0.pings.borrow_mut().clear();
                match connected {
                    Ok(connection) => break connection,
                    Err(error) => self.0.outage.replace(Some(error)),
                };
                sleep(RECONNECT_DELAY).await;
            };
            self.0.outage.take();
        }
    }

    async fn keep_alive(&self) -> Error {
        loop {
            sleep(PING_INTERVAL).await;
            if let Err(error) = self.ping().await {
                return error;
            }
        }
    }

    /// Ends only with an error.
    async fn write(&self, mut to: impl AsyncWrite + Unpin, commands: &mut mpsc::Receiver<Vec<u8>>) -> Result<Error> {
        let mut subscriptions = format!("SUB {}.* {ANSWERS_SID}\r\n", self.0.inbox);
        for (sid, (subject, _)) in &*self.0.subscriptions.borrow() {
            subscriptions += &format!("SUB {subject} {sid}\r\n");
        }
        to.write_all(subscriptions.as_bytes()).await?;
        loop {
            if commands.is_empty() {
                to.flush().await?;
            }
            to.write_all(&commands.recv().await.expect("this client holds a sender")).await?;
        }
    }

    /// Ends only with an error.
    async fn read(&self, mut from: CommandReader<impl AsyncRead + Unpin>) -> Result<Error> {
        loop {
            let Some(command) = from.take()? else {
                from.receive().await?;
                continue;
            };
            match command.verb {
                b"MSG" | b"HMSG" => command.message().map(|(sid, message)| self.deliver(sid, message))?,
                // With the output full, the server sees that this client is alive.
                b"PING" => _ = self.0.output.try_send(b"PONG\r\n".to_vec()),
                b"PONG" => _ = self.0.pings.borrow_mut().pop_front().map(|ping| ping.send(())),
                b"-ERR" => self.refused(command.arguments),
                _ => {}
            }
        }
    }

    fn refused(&self, why: &[u8]) {
        let why = String::from_utf8_lossy(why).trim_matches('\'').to_owned();
        let mut requests = self.0.requests.borrow_mut();
        let denied = requests.extract_if(|_, (subject, _)| why.contains(&format!("Publish to \"{subject}\""))).next();
        match denied {
            Some((_, (_, requester))) => _ = requester.send(Err(Error::from(why).about(self.side()))),
            None => _ = self.0.complaint.replace(Some(why)),
        }
    }

    /// Whoever has waited for the message may be gone.
    fn deliver(&self, sid: u64, message: OwnedMessage) {
        if sid == ANSWERS_SID {
            let id = message.subject.rsplit(|byte| *byte == b'.').next().and_then(number);
            if let Some((_, requester)) = id.and_then(|id| self.0.requests.borrow_mut().remove(&id)) {
                let _ = requester.send(Ok(message));
            }
        } else if let Some((_, subscriber)) = self.0.subscriptions.borrow().get(&sid) {
            let bytes = MESSAGE_OVERHEAD_BYTES + message.subject.len() + message.headers.len() + message.payload.len();
            match Arc::clone(&self.0.input_room).try_acquire_many_owned(bytes as u32) {
                Ok(room) => _ = subscriber.send((message, room)),
                Err(_) => _ = self.0.complaint.replace(Some("messages came too fast, and were dropped".to_owned())),
            }
        }
    }
}

impl Asked<'_> {
    pub(crate) fn is_answered(&self) -> bool {
        !self.answer.is_empty()
    }

    /// It may be called again if it was cancelled, and not after it has returned.
    pub(crate) async fn answer(&mut self, deadline: Instant) -> Result<OwnedMessage> {
        let Self { client, subject, answer, .. } = self;
        match timeout_at(deadline, answer).await {
            Ok(Ok(Ok(answer))) if answer.headers.starts_with(b"NATS/1.0 503") => Err(Error {
                cause: Cause::NoResponders,
                text: format!("{}: nobody listens on {subject}", client.side()),
            }),
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) | Err(_) => Err(client.silence(subject)),
        }
    }
}

impl Drop for Asked<'_> {
    fn drop(&mut self) {
        self.client.0.requests.borrow_mut().remove(&self.id);
    }
}

impl Subscription {
    /// `None` when it has ended.
    pub(crate) async fn next(&mut self) -> Option<OwnedMessage> {
        self.messages.recv().await.map(|(message, _)| message)
    }
}
