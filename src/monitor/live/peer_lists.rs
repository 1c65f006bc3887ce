//! The streams and consumers that the other servers of a JetStream cluster lead.
//!
//! Each new version of the page's lists has the thread of the system account ask for them, and the next version shows the answers.
//! So no page waits for another server, and nothing is sent while nobody looks.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, bounded};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::documents::lists;
use crate::monitor::Facts;
use crate::monitor::sampler::{ROWS_MAX, Sampler, StreamRow};

pub(in crate::monitor) const SUBJECT: &str = "$SYS.REQ.SERVER.PING.LEAT_LISTS";
/// All answers to one request together.
const BYTES_MAX: usize = 1 << 20;
/// No row is shorter.
const ROW_BYTES_MIN: usize = 50;
/// A server's lists are dropped when it has not answered so many requests, or are older than the longest pause of a page.
const UNANSWERED_MAX: u8 = 3;
const AGE_MAX: Duration = Duration::from_secs(150);

/// See the module.
pub(in crate::monitor) struct PeerLists {
    /// By the names of the servers that may answer.
    answers: Mutex<BTreeMap<String, Option<Answer>>>,
    want: Sender<()>,
    /// Ready when a request is to be sent.
    pub(in crate::monitor) wanted: Receiver<()>,
}

struct Answer {
    lists: Box<RawValue>,
    received: Instant,
    requests_since: u8,
}

#[derive(Serialize, Deserialize)]
pub(in crate::monitor) struct ListsRequest {
    server: String,
    domain: Option<String>,
    bytes_max: usize,
}

impl PeerLists {
    pub(in crate::monitor) fn new() -> Self {
        let (want, wanted) = bounded(1);
        Self { answers: Mutex::default(), want, wanted }
    }

    fn answers(&self) -> MutexGuard<'_, BTreeMap<String, Option<Answer>>> {
        self.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the latest lists of these servers and the names of those without any, and has all asked again.
    pub(super) fn renew(&self, servers: &[String]) -> (Vec<Box<RawValue>>, Vec<String>) {
        let mut answers = self.answers();
        let is_current = |it: &Answer| it.requests_since < UNANSWERED_MAX && it.received.elapsed() < AGE_MAX;
        *answers =
            servers.iter().map(|name| (name.clone(), answers.remove(name).flatten().filter(is_current))).collect();
        answers.values_mut().flatten().for_each(|it| it.requests_since += 1);
        if servers.len() > 1 {
            // One that waits stands for this one too.
            _ = self.want.try_send(());
        }
        let silent = answers.iter().filter(|(_, answer)| answer.is_none()).map(|(name, _)| name.clone()).collect();
        (answers.values().flatten().map(|it| it.lists.clone()).collect(), silent)
    }

    /// `None` unless one is [wanted](Self::wanted).
    pub(in crate::monitor) fn request(&self, facts: &Facts) -> Option<ListsRequest> {
        self.wanted.try_recv().ok()?;
        let bytes_max = facts.options.max_payload.min(BYTES_MAX / self.answers().len().max(1));
        Some(ListsRequest {
            server: facts.server_name.clone(),
            domain: facts.options.jetstream.as_ref()?.domain.clone(),
            bytes_max,
        })
    }

    pub(in crate::monitor) fn receive(&self, payload: &[u8]) {
        #[derive(Deserialize)]
        struct Named {
            server: String,
        }
        if let (Ok(Named { server }), Ok(lists)) = (serde_json::from_slice(payload), serde_json::from_slice(payload))
            && let Some(answer) = self.answers().get_mut(&server)
        {
            *answer = Some(Answer { lists, received: Instant::now(), requests_since: 0 });
        }
    }
}

/// The rows that most need attention, as far as they fit. `None` for a server of another JetStream.
pub(in crate::monitor) fn answer(sampler: &Sampler, request: &[u8]) -> Option<Box<RawValue>> {
    let (request, options) = (serde_json::from_slice::<ListsRequest>(request).ok()?, sampler.facts().options);
    let sample = options.jetstream.as_ref().filter(|own| own.domain == request.domain).map(|_| sampler.streams())?;
    sample.value.as_ref().filter(|all| all.servers.contains(&request.server))?;
    let bytes_max = request.bytes_max.min(options.max_payload);
    let counts =
        std::iter::successors(Some(ROWS_MAX.min(bytes_max / ROW_BYTES_MIN)), |rows| (*rows > 0).then_some(rows / 2));
    counts
        .map_while(|rows| lists(sampler, &sample, StreamRow::is_led_here, rows))
        .find(|it| it.get().len() <= bytes_max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_either_listed_or_named_as_silent() {
        let (peers, servers) = (PeerLists::new(), ["a", "b"].map(String::from));
        let renew = || {
            let (lists, silent) = peers.renew(&servers);
            (lists.len(), silent.concat())
        };
        assert_eq!(renew(), (0, "ab".to_owned()));
        peers.receive(br#"{"server":"a"}"#);
        for _ in 0..UNANSWERED_MAX {
            assert_eq!(renew(), (1, "b".to_owned()));
        }
        assert_eq!(renew(), (0, "ab".to_owned()));
    }
}
