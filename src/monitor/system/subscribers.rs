//! How many clients subscribe to a subject: on this server, and by a poll of the others on all of them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use data_encoding::BASE64;
use serde::{Deserialize, Serialize};

use super::System;
use super::documents::text;
use super::subjects::{poll_inbox, token};
use crate::auth::AccountNo;
use crate::base::subject;
use crate::monitor::pages::subsz::visit_subscriptions;
use crate::shard::snapshot::{ListedSubscription, Want};
use crate::shard::system::{COUNT_SUBSCRIBERS, Mail};
use crate::wire::headers::header_value;

/// How long other servers are waited for.
const POLL_TIME: Duration = Duration::from_millis(500);
/// Polls of one account at a time; further requests get no answer.
const POLLS_MAX: usize = 1024;

/// Polls that wait for answers, by number and so by age.
#[derive(Default)]
pub(super) struct Polls {
    open: BTreeMap<u64, Poll>,
    last: u64,
}

struct Poll {
    account: AccountNo,
    reply: Vec<u8>,
    sum: u64,
    missing: usize,
    deadline: Instant,
}

/// What a server is asked.
#[derive(Deserialize, Serialize)]
struct Question {
    acc: String,
    subject: String,
    /// The only queue group that counts, in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    queue: Option<String>,
}

/// What the import of a service says of who asks.
#[derive(Deserialize)]
struct RequestAccounts {
    acc: String,
    svc: Option<String>,
}

impl Polls {
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.open.values().next().map(|poll| poll.deadline)
    }

    /// Adds the answer of another server.
    pub(super) fn hear(&mut self, mail: &Mail) {
        if let Some(poll) = token(&mail.subject, 3).parse().ok().and_then(|number| self.open.get_mut(&number))
            && let Ok(count) = serde_json::from_slice::<u32>(&mail.payload)
        {
            poll.sum += u64::from(count);
            poll.missing = poll.missing.saturating_sub(1);
        }
    }
}

impl System {
    /// A client asks about its own account, with a subject and perhaps a queue group behind it.
    pub(super) fn begin_poll(&mut self, mail: &Mail) {
        let Some(client) = self.sender(mail) else { return };
        let requester =
            header_value(&mail.headers, "Nats-Request-Info").and_then(|said| serde_json::from_slice(said).ok());
        let payload = String::from_utf8_lossy(&mail.payload);
        let mut words = payload.split_ascii_whitespace();
        let question = Question {
            acc: requester.map_or(client.account, |RequestAccounts { acc, svc }| svc.unwrap_or(acc)),
            subject: words.next().unwrap_or_default().to_owned(),
            queue: words.next().map(|queue| BASE64.encode(queue.as_bytes())),
        };
        let Some((account, sum)) = self.account_named(&question.acc).zip(self.count(&question)) else { return };
        if self.polls.open.values().filter(|poll| poll.account == account).count() >= POLLS_MAX {
            return;
        }
        let missing = self.servers.count_with(account);
        self.polls.last += 1;
        let poll = Poll { account, reply: mail.reply.clone(), sum, missing, deadline: Instant::now() + POLL_TIME };
        self.polls.open.insert(self.polls.last, poll);
        if missing > 0 {
            let inbox = poll_inbox(&self.facts.server_id, self.polls.last);
            self.send(COUNT_SUBSCRIBERS.as_bytes(), inbox.as_bytes(), b"", &text(&question));
        }
    }

    /// Answers the clients whose polls are complete, or have had their time.
    pub(super) fn finish_polls(&mut self) {
        let now = Instant::now();
        for (number, poll) in std::mem::take(&mut self.polls.open) {
            if poll.missing == 0 || poll.deadline <= now {
                self.publish(&poll.reply, &poll.sum);
            } else {
                self.polls.open.insert(number, poll);
            }
        }
    }

    /// Another server asks. It expects answers of those where the account has connections.
    pub(super) fn answer_poll(&mut self, mail: &Mail) {
        match serde_json::from_slice::<Question>(&mail.payload) {
            Ok(question) => {
                if let Some(count) = self.account_in_use(&question.acc).and_then(|_| self.count(&question)) {
                    self.publish(&mail.reply, &count);
                }
            }
            Err(error) => tracing::error!("A request to {COUNT_SUBSCRIBERS} cannot be read: {:?}", error.to_string()),
        }
    }

    /// Subscriptions here that take a literal subject, or that lie within one with wildcards.
    fn count(&self, question: &Question) -> Option<u64> {
        let asked = question.subject.as_bytes();
        let fits = if subject::has_wildcard(asked) { subject::is_subset } else { subject::matches };
        let counts = |ListedSubscription { account, subscription, .. }| {
            let queue = || subscription.queue.as_ref().map(|queue| BASE64.encode(queue.as_bytes()));
            *account == question.acc
                && fits(subscription.subject.as_bytes(), asked)
                && (question.queue.is_none() || question.queue == queue())
        };
        let ask = |want| self.reporter.source.shards(want);
        let (first, mut count) = (ask(Want { places_from: Some(0), ..Want::default() }), 0);
        visit_subscriptions(first, ask, |listed| count += u64::from(counts(listed)))?;
        Some(count)
    }
}
