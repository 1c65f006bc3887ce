//! Clients of MQTT.
//!
//! Such a client is a connection like any other, with its login, permissions, limits and subscriptions. Only its packets are read
//! and written here. A message at QoS 0 is routed as one of NATS is, and a clean session is nothing but its connection.
//!
//! All that lasts is in one stream for each account, whose leader decides (`jetstream/home/mqtt`). A shard has a [`Link`] to it for each
//! account with clients here. A publish with a QoS above 0, or to be retained, takes this way:
//!
//! 1. It waits in the link, and so does whatever its client publishes behind it.
//! 2. The leader stores it for the persistent sessions that want it, and answers when that is committed.
//! 3. This shard routes it to everybody else, and acknowledges it. Persistent sessions pass over that copy, and get theirs from the
//!    leader.
//!
//! In an account without JetStream, step 2 is left out.

mod answers;
mod connect;
mod deliver;
mod held;
mod input;
mod link;
mod lookup;
mod publish;
mod replies;
mod retained;
mod subscribe;
mod turn;
mod window;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use foldhash::fast::RandomState;

use self::held::Held;
use self::link::Link;
use self::retained::Fetches;
use self::subscribe::SubOptions;
use self::window::Window;
use crate::auth::AccountNo;
use crate::shard::routing::deliver::Publisher;
use crate::shard::slots::{ConnSlot, SubSlot};
use crate::shard::{Config, Local, Shard};
use crate::wire::message::Message;
use crate::wire::mqtt::link::Publication;
use crate::wire::mqtt::publish::Ack;
use crate::wire::mqtt::{Version, control};

/// The MQTT of one shard.
#[derive(Debug, Default)]
pub(crate) struct Mqtt {
    /// The connections that have sent CONNECT, until they are being closed.
    clients: HashMap<ConnSlot, Box<Client>, RandomState>,
    /// By the slots of subscriptions; valid for those of MQTT.
    options: Vec<SubOptions>,
    links: BTreeMap<AccountNo, Link>,
    /// The subscriptions of the links.
    inboxes: HashMap<SubSlot, (AccountNo, Inbox), RandomState>,
    /// What has come to those.
    mail: Vec<(AccountNo, Inbox, Bytes)>,
    /// Links that have something to do in this turn.
    active: BTreeSet<AccountNo>,
    timers: BTreeSet<(u64, AccountNo)>,
    /// For a message on its way in, and for one on its way out.
    incoming: Scratch,
    outgoing: Scratch,
}

/// Serves the clients and links of a shard, with its routing and its connections.
pub(crate) struct MqttHandler<'a> {
    shard: &'a mut Shard,
}

/// What a subscription of a link is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Inbox {
    Frames,
    Notices,
    Verdicts,
    /// Answers of JetStream's API.
    Api,
    /// Answers to requests of its clients.
    Replies,
}

#[derive(Debug, Default)]
struct Scratch {
    names: Vec<u8>,
    metadata: Vec<u8>,
    whole: Vec<u8>,
}

/// What a connection has of MQTT.
#[derive(Debug, Default)]
struct Client {
    version: Version,
    id: Arc<str>,
    /// Its CONNECT, until that is answered.
    connect: Option<Box<control::Connect>>,
    /// Nanoseconds of the shared clock; `None` until it has logged in.
    logged_in_at: Option<u64>,
    /// It is closed after such a silence; 0 for never.
    silence_ns: u64,
    packet_bytes_max: Option<u32>,
    session: Option<Session>,
    /// It has asked for a session that ends with its connection.
    is_transient: bool,
    /// Of a clean session. The store has that of a persistent one.
    will: Option<Box<Publication>>,
    window: Window,
    /// Topics, by their aliases.
    aliases: BTreeMap<u16, Box<[u8]>>,
    /// The packet ids of its publishes at QoS 2 that it has not released.
    unreleased: HashSet<u16, RandomState>,
    held: Held,
    backlog: Backlog,
    fetches: Fetches,
    /// Some of its subscriptions have had an identifier, or kept the retain flag.
    has_options: bool,
}

/// A persistent session.
#[derive(Clone, Copy, Debug)]
struct Session {
    store: u64,
    /// In that store.
    number: u32,
    /// Of the next message of its queue, and the stamp of the one before.
    next: u64,
    stamp: u32,
    /// The last operation that has changed its filters.
    last_change: u64,
}

/// What a client has waiting in its link.
#[derive(Debug, Default)]
struct Backlog {
    bytes: usize,
    /// Of messages of its queue.
    completions: usize,
    /// Publishes, and acknowledgements that must not overtake those.
    publishes: usize,
    is_suspended: bool,
}

impl Mqtt {
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        !self.mail.is_empty() || !self.active.is_empty()
    }

    #[inline]
    pub(crate) fn deadline(&self) -> Option<u64> {
        self.timers.first().map(|(due, _)| *due)
    }

    /// Whether the store has yet to answer something that a client has sent, and may do so soon.
    pub(crate) fn is_waiting(&self, now: u64) -> bool {
        self.has_work() || self.links.values().any(|link| link.has_entries() && !link.is_late(now))
    }

    /// Bytes of the messages that wait for a connection to acknowledge earlier ones, or for the store.
    pub(crate) fn held_bytes(&self, slot: ConnSlot) -> usize {
        self.clients.get(&slot).map_or(0, |client| client.window.waiting_bytes() + client.backlog.bytes)
    }

    pub(crate) fn trim(&mut self) {
        (self.incoming, self.outgoing) = Default::default();
        self.clients.shrink_to_fit();
    }

    fn client(&mut self, slot: ConnSlot) -> &mut Client {
        self.clients.get_mut(&slot).expect("the connection has sent CONNECT, and is not closing")
    }

    fn link(&mut self, account: AccountNo) -> &mut Link {
        self.links.get_mut(&account).expect("an account has a link while it has clients or entries")
    }
}

impl<'a> MqttHandler<'a> {
    #[inline]
    pub(crate) fn of(shard: &'a mut Shard) -> Self {
        Self { shard }
    }
}

impl Config {
    /// Whether a line between servers has room for subjects of so many bytes.
    fn fits_control_line(&self, bytes: usize) -> bool {
        const OVERHEAD: usize = 128;
        bytes + OVERHEAD <= self.max_control_line.max(2 * OVERHEAD)
    }
}

impl Local {
    /// Takes a message, if the subscription is a link's.
    pub(crate) fn take_for_mqtt_link(&mut self, slot: SubSlot, message: &Message<'_>, publisher: &Publisher) -> bool {
        let Some(&(account, inbox)) = self.mqtt.inboxes.get(&slot) else { return false };
        if inbox == Inbox::Replies {
            self.deliver_reply(account, message, publisher);
        } else {
            let payload = Bytes::copy_from_slice(&message.body()[message.header_bytes..message.size()]);
            self.mqtt.mail.push((account, inbox, payload));
        }
        true
    }

    fn write_packet(&mut self, slot: ConnSlot, packet: &[u8]) {
        let conn = &mut self.conns[slot];
        let pending = conn.out.pending();
        conn.out.write(&mut self.buffers, packet);
        self.note_output(slot, pending);
    }

    fn write_ack(&mut self, slot: ConnSlot, ack: Ack) {
        let (packet, bytes) = ack.encode(self.mqtt.client(slot).version);
        self.write_packet(slot, &packet[..bytes]);
    }
}
