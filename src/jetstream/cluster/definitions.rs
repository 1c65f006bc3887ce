//! The definitions of the durable consumers of streams in memory, which the meta group keeps on disk for them.
//!
//! A stream's leader sends one [`Request`] at a time (`home/definitions.rs`), and its server repeats that to each new meta
//! leader. Definitions are values of the meta group beside the directory. Only the meta leader reads them, so they stay
//! in its store.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Desk;
use super::directory::{Directory, StreamName};
use super::leader::Session;
use super::messages::Message;
use super::peers::Peers;
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::jetstream::catalog::Command;

/// The first byte of their keys, which no [`Key`](super::directory::Key) has. The number of the stream and the name follow.
const KIND: u8 = 5;

/// A request or a reply takes no further definition after so many bytes.
pub(in crate::jetstream) const PAGE_BYTES: usize = 256 << 10;

/// What the leader of the stream with this number wants of the meta leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::jetstream) struct Request {
    pub(in crate::jetstream) number: u64,
    /// Random, and repeated in the reply.
    pub(in crate::jetstream) ticket: u64,
    pub(in crate::jetstream) action: Action,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::jetstream) enum Action {
    /// A page of those whose names come after this one.
    Read { after: String },
    /// Names, each with the record of its consumer unless that is deleted.
    Write(Vec<(String, Option<String>)>),
}

/// Comes when the meta group has committed all that a request has read or written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::jetstream) struct Reply {
    pub(in crate::jetstream) number: u64,
    pub(in crate::jetstream) ticket: u64,
    /// Names and records. The page behind the last one is empty.
    pub(in crate::jetstream) page: Vec<(String, String)>,
}

/// The requests of this server's homes that have no reply yet, by the numbers of their streams.
#[derive(Debug, Default)]
pub(super) struct Requests {
    open: BTreeMap<u64, (StreamName, Request)>,
    unsent: BTreeSet<u64>,
}

impl Requests {
    pub(super) fn add(&mut self, stream: StreamName, request: Request) {
        self.unsent.insert(request.number);
        self.open.insert(request.number, (stream, request));
    }

    /// The stream is led here no longer.
    pub(super) fn cancel(&mut self, number: u64) {
        self.unsent.remove(&number);
        self.open.remove(&number);
    }

    /// There is another meta leader.
    pub(super) fn repeat(&mut self) {
        self.unsent.extend(self.open.keys());
    }

    /// `directory` has been current, so it tells whether the cluster keeps definitions yet.
    pub(super) fn send(&mut self, desk: &mut Desk<'_>, peers: &Peers, directory: &Directory) {
        for number in std::mem::take(&mut self.unsent) {
            let (_, request) = &self.open[&number];
            if directory.version >= ClusterVersion::DEFINITIONS {
                peers.tell_meta_leader(&Message::Definitions(request.clone()), desk.out);
            } else {
                self.replied(desk, Reply { number, ticket: request.ticket, page: Vec::new() });
            }
        }
    }

    pub(super) fn replied(&mut self, desk: &mut Desk<'_>, reply: Reply) {
        if let Some(((account, name), _)) = self.open.get(&reply.number).filter(|(_, it)| it.ticket == reply.ticket) {
            let (account, name) = (account.clone(), name.clone());
            self.cancel(reply.number);
            desk.command(None, Command::Definitions { account, name, reply });
        }
    }
}

fn prefix(number: u64) -> [u8; 9] {
    let mut prefix = [KIND; 9];
    prefix[1..].copy_from_slice(&number.to_be_bytes());
    prefix
}

impl Session<'_, '_> {
    /// Carries out a request. What a server writes that has no replica of the stream any more is dropped.
    pub(super) fn serve_definitions(&mut self, from: ServerId, Request { number, ticket, action }: Request) {
        let is_held = self.draft.directory.assignment(number).is_some_and(|it| it.servers.contains(&from));
        let mut page = Vec::new();
        match action {
            Action::Read { after } => {
                let (text, mut bytes) = (|bytes| String::from_utf8_lossy(bytes).into_owned(), 0);
                for (name, record) in self.desk.log.store.values_after(self.draft.of, prefix(number), after.as_bytes())
                {
                    page.push((text(name), text(record)));
                    bytes += record.len();
                    if bytes >= PAGE_BYTES {
                        break;
                    }
                }
            }
            Action::Write(changes) if is_held => {
                for (name, record) in changes {
                    self.put_bytes(&[&prefix(number), name.as_bytes()].concat(), record.as_ref().map(String::as_bytes));
                }
            }
            Action::Write(_) => {}
        }
        self.reply(from, Message::DefinitionsReply(Reply { number, ticket, page }));
    }

    /// Comes before the tombstone of a stream, and is committed with that.
    pub(super) fn delete_definitions(&mut self, number: u64) {
        let (store, of) = (&mut self.desk.log.store, self.draft.of);
        if store.values_under(of, prefix(number)).next().is_some() {
            store.unset_under(self.desk.now, of, &prefix(number)).expect("a replica that leads has its values");
        }
    }
}
