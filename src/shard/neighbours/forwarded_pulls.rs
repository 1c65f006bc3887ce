//! The pull requests that this shard has lately passed to other servers.
//!
//! A leader that fails takes with it those that it had not told its followers of. Only the server where they have entered
//! knows them, though not whether they are over. So it asks the next leader about each inbox that is still listened to, and
//! that leader ends what it cannot go on with. Sending the requests again would hand jobs to workers that wait for none.

use std::collections::{BTreeSet, VecDeque};

use crate::auth::AccountNo;
use crate::shard::service::{Interest, Letter, Outbox};
use crate::wire::message::Message;

/// Stands before the body of a pull request that is only asked about.
pub(crate) const PULL_PROBE: &[u8] = b"leat-probe ";

/// Longer than it takes to replace a leader that has fallen silent.
const KEPT_NS: u64 = 5_000_000_000;
/// The oldest requests give way beyond this.
const BYTES_MAX: usize = 1 << 20;
/// No client library sends a larger one.
const PULL_BYTES_MAX: usize = 2 << 10;

/// Streams, each as an account and the subject of its pull requests without the consumer.
pub(crate) type PullSubjects = BTreeSet<(AccountNo, String)>;

#[derive(Debug, Default)]
pub(crate) struct ForwardedPulls {
    pulls: VecDeque<Pull>,
    bytes: usize,
}

#[derive(Debug)]
struct Pull {
    at: u64,
    account: AccountNo,
    /// Subject, reply subject and body, with blanks between them.
    text: Box<[u8]>,
}

impl Pull {
    fn parts(&self) -> [&[u8]; 3] {
        let mut parts = self.text.splitn(3, |byte| *byte == b' ');
        [(); 3].map(|()| parts.next().expect("it was joined of three"))
    }

    fn is_among(&self, streams: &PullSubjects) -> bool {
        let stream = str::from_utf8(self.parts()[0]).ok().and_then(|subject| subject.rsplit_once('.'));
        stream.is_some_and(|(stream, _)| streams.contains(&(self.account, stream.to_owned())))
    }
}

impl ForwardedPulls {
    pub(super) fn add(&mut self, now: u64, account: AccountNo, request: &Message<'_>) {
        let parts = [request.destination(), request.reply(), &request.body()[request.header_bytes..request.size()]];
        if parts.iter().map(|part| part.len()).sum::<usize>() <= PULL_BYTES_MAX {
            let text = parts.join(&b' ').into_boxed_slice();
            self.bytes += text.len();
            self.pulls.push_back(Pull { at: now, account, text });
            self.expire(now);
        }
    }

    fn expire(&mut self, now: u64) {
        while let Some(oldest) = self.pulls.front().filter(|it| self.bytes > BYTES_MAX || now - it.at >= KEPT_NS) {
            self.bytes -= oldest.text.len();
            self.pulls.pop_front();
        }
    }

    /// Asks the leaders of these streams about the last request of each inbox.
    pub(crate) fn probe(&mut self, now: u64, streams: &PullSubjects, interest: &mut dyn Interest, out: &mut Outbox) {
        self.expire(now);
        let mut probed = BTreeSet::new();
        for pull in self.pulls.iter().rev().filter(|pull| pull.is_among(streams)) {
            let (account, [subject, reply, body]) = (pull.account, pull.parts());
            if probed.insert((account, subject, reply)) && interest.is_wanted(account, reply) {
                let probe = [PULL_PROBE, body].concat();
                let letter = Letter { reply, payload_bytes: probe.len(), ..Letter::request(account, subject) };
                out.post(&letter, |bytes| bytes.extend_from_slice(&probe));
            }
        }
    }

    /// Frees the memory of those that are too old.
    pub(crate) fn trim(&mut self, now: u64) {
        self.expire(now);
        self.pulls.shrink_to_fit();
    }
}
