//! Passes on to Leat what clients still publish at the origin, and passes the answers back.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use tokio::sync::oneshot;
use tokio::task::spawn_local;

use crate::cli::remote::client::{Client, Subscription};
use crate::cli::remote::error::Result;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::shard::routing::traced::headers;
use crate::wire::client::OwnedMessage;

pub(super) struct Forwarder {
    origin: Client,
    target: Client,
    /// What is put before reply subjects, so that nothing has to be remembered about a publish.
    prefix: Rc<[u8]>,
    /// The streams that are forwarded. Dropping a sender ends that.
    streams: RefCell<BTreeMap<String, oneshot::Sender<()>>>,
    forwarded: Rc<Cell<u64>>,
}

impl Forwarder {
    pub(super) async fn start(origin: &Client, target: &Client) -> Result<Self> {
        let inbox = target.new_inbox();
        let mut answers = target.subscribe(&[format!("{inbox}.>")]).await;
        target.flush().await?;
        let (client, prefix_bytes) = (origin.clone(), inbox.len() + 1);
        spawn_local(async move {
            while let Some(mut answer) = answers.next().await {
                let subject = answer.subject.split_off(prefix_bytes);
                client.publish(&OwnedMessage { subject, reply: Vec::new(), ..answer }).await;
            }
        });
        let (origin, target, prefix) = (origin.clone(), target.clone(), format!("{inbox}.").into_bytes().into());
        Ok(Self { origin, target, prefix, streams: RefCell::default(), forwarded: Rc::default() })
    }

    /// Fails if the user may not subscribe to what has to be forwarded.
    pub(super) async fn check(&self, config: &StreamConfig) -> Result<()> {
        self.origin.unsubscribe(&self.hold(config).await).await
    }

    /// Begins to collect what a fenced stream would have got.
    pub(super) async fn hold(&self, config: &StreamConfig) -> Subscription {
        let mut subjects = config.subjects.clone();
        if config.allow_direct {
            subjects.extend(["", ".>"].map(|tail| format!("$JS.API.DIRECT.GET.{}{tail}", config.name)));
        }
        self.origin.subscribe(&subjects).await
    }

    /// Passes on what was held, and all that follows.
    pub(super) fn forward(&self, stream: &str, mut held: Subscription) {
        let (sender, mut stopped) = oneshot::channel();
        self.streams.borrow_mut().insert(stream.to_owned(), sender);
        let (origin, target) = (self.origin.clone(), self.target.clone());
        let (prefix, forwarded) = (Rc::clone(&self.prefix), Rc::clone(&self.forwarded));
        spawn_local(async move {
            while let Some(mut message) = tokio::select! { message = held.next() => message, _ = &mut stopped => None }
            {
                // A link between the two sides has brought it back.
                if message.reply.starts_with(&prefix) {
                    continue;
                }
                // The origin has traced it, and this command's user may not be allowed to publish where the events go.
                if headers::options(&message.headers, false).is_some() {
                    message.headers = headers::without_destination(&message.headers, message.headers.len()).0;
                }
                // Leat would close the connection.
                if message.headers.len() + message.payload.len() > target.info().max_payload {
                    eprintln!("leat: a message is not forwarded, since it exceeds the max_payload of Leat");
                    continue;
                }
                if !message.reply.is_empty() {
                    message.reply = [&prefix, &*message.reply].concat();
                }
                target.publish(&message).await;
                forwarded.set(forwarded.get() + 1);
            }
            // A new connection does not subscribe again.
            let _ = origin.unsubscribe(&held).await;
        });
    }

    pub(super) fn streams(&self) -> Vec<String> {
        self.streams.borrow().keys().cloned().collect()
    }

    pub(super) fn stop(&self, stream: &str) {
        self.streams.borrow_mut().remove(stream);
    }

    /// How many messages were forwarded since the last call.
    pub(super) fn take_count(&self) -> u64 {
        self.forwarded.take()
    }
}
