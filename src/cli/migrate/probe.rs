//! Finds out whether another migration works on the same streams, and whether the two sides are linked.
//!
//! Each migration listens in Leat for as long as it runs, so one that is killed leaves no lock behind.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use serde_json::json;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::settings::PREFIX;
use crate::cli::remote::client::Client;
use crate::cli::remote::error::Result;
use crate::wire::client::OwnedMessage;

/// Probes are repeated, since a subscription takes a moment to reach other servers.
const PROBES: usize = 3;
const INTERVAL: Duration = Duration::from_millis(100);

/// The listener of this migration.
pub(super) struct Probe {
    /// Where other migrations answer. It also tells this one's probes from theirs.
    inbox: String,
    is_linked: Rc<Cell<bool>>,
}

impl Probe {
    /// Claims streams for this process. Meanwhile it looks for a link from `origin`, if that is given.
    pub(super) async fn claim(target: &Client, streams: Vec<String>, origin: Option<&Client>) -> Result<Self> {
        let this = Self { inbox: target.new_inbox(), is_linked: Rc::default() };
        let mut probes = target.subscribe(&[subject()]).await;
        let mut answers = target.subscribe(std::slice::from_ref(&this.inbox)).await;
        let (client, claimed) = (target.clone(), streams.clone());
        let (own, is_linked) = (this.inbox.clone().into_bytes(), Rc::clone(&this.is_linked));
        spawn_local(async move {
            while let Some(probe) = probes.next().await {
                is_linked.set(is_linked.get() || probe.payload == own);
                for name in claimed.iter().filter(|_| !probe.reply.is_empty() && probe.reply != own) {
                    let payload = json!(name).to_string().into_bytes();
                    client
                        .publish(&OwnedMessage { subject: probe.reply.clone(), payload, ..OwnedMessage::default() })
                        .await;
                }
            }
        });
        let question =
            OwnedMessage { subject: subject().into(), reply: this.inbox.clone().into(), ..OwnedMessage::default() };
        for _ in 0..PROBES {
            target.publish(&question).await;
            target.flush().await?;
            if let Some(origin) = origin {
                this.look_for_link(origin).await;
                origin.flush().await?;
            }
            while let Ok(Some(answer)) = timeout(INTERVAL, answers.next()).await {
                if let Some(name) = serde_json::from_slice(&answer.payload).ok().filter(|name| streams.contains(name)) {
                    return Err(format!("another leat migrate is at work on {name}: end that first").into());
                }
            }
        }
        Ok(this)
    }

    /// Whether what is published at the origin has been seen to arrive in Leat. Forwarding would then store it again.
    pub(super) fn is_linked(&self) -> bool {
        self.is_linked.get()
    }

    /// Ends when the sides are linked.
    pub(super) async fn await_link(&self, origin: &Client) {
        while !self.is_linked() {
            self.look_for_link(origin).await;
            sleep(INTERVAL).await;
        }
    }

    async fn look_for_link(&self, origin: &Client) {
        let probe =
            OwnedMessage { subject: subject().into(), payload: self.inbox.clone().into(), ..OwnedMessage::default() };
        origin.publish(&probe).await;
    }
}

pub(super) fn subject() -> String {
    format!("{PREFIX}.PROBE")
}
