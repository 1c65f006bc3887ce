//! A cluster of NATS Streaming: a client that publishes all the time, its operator's own steps, and the checks.

use prost::Message as _;

use super::client::{APP, Client};
use super::network::{Event, Network, Owner};
use super::server::{Crash, Server, Service};
use super::world::World;
use super::{MS, SECOND, operator};
use crate::streaming::protocol::pb;

const CHANNELS: [&str; 2] = ["a", "b"];
const TIMEOUT: u64 = SECOND;

/// A client with one request in flight. Each message has the time of its sending as its first word.
#[derive(Default)]
pub(super) struct Publisher {
    client: Option<Client>,
    /// The message in flight, by channel and time; `None` during the connect.
    sent: Option<(usize, u64)>,
    is_waiting: bool,
    due: u64,
    /// For each channel, those that were sent and acknowledged since `promises_from`.
    acknowledged: [Vec<u64>; CHANNELS.len()],
    promises_from: u64,
    is_paused: bool,
}

fn connect(network: &mut Network, server: &mut Server, owner: Owner) -> Client {
    let mut client = Client::connect(network, server, APP, owner);
    let (client_id, heartbeat_inbox) = (format!("c{}", client.id), "_INBOX.unheard".into());
    let request = pb::ConnectRequest { client_id, heartbeat_inbox, ..pb::ConnectRequest::default() };
    client.request(network, "_STAN.discover.test-cluster", "", &request.encode_to_vec());
    client
}

impl Publisher {
    /// Takes what has arrived, and does what is due.
    pub(super) fn act(&mut self, network: &mut Network, servers: &mut [Server]) {
        while let Some(reply) = self.client.as_mut().and_then(|client| client.receive(network)) {
            let is_taken = reply.headers.is_empty()
                && match self.sent {
                    Some(_) => pb::PubAck::decode(&reply.payload[..]).is_ok_and(|ack| ack.error.is_empty()),
                    None => pb::ConnectResponse::decode(&reply.payload[..]).is_ok_and(|it| it.error.is_empty()),
                };
            if let Some((channel, time)) = self.sent.take().filter(|(_, time)| is_taken && *time >= self.promises_from)
            {
                self.acknowledged[channel].push(time);
            }
            self.client.take_if(|_| !is_taken).into_iter().for_each(|client| client.close(network));
            let pause = network.rng.u64(1..200 * MS);
            self.wait(network, pause, false);
        }
        if network.now() >= self.due {
            self.client.take_if(|_| self.is_waiting).into_iter().for_each(|client| client.close(network));
            self.sent = None;
            let has_asked = !self.is_paused && self.ask(network, servers).is_some();
            self.wait(network, if has_asked { TIMEOUT } else { 100 * MS }, has_asked);
        }
    }

    fn wait(&mut self, network: &mut Network, time: u64, is_waiting: bool) {
        (self.due, self.is_waiting) = (network.now() + time, is_waiting);
        network.plan(self.due, Event::Publisher);
    }

    fn ask(&mut self, network: &mut Network, servers: &mut [Server]) -> Option<()> {
        let Some(client) = &mut self.client else {
            let listening = Vec::from_iter(servers.iter_mut().filter(|it| it.is_listening(network.now())));
            let server = network.rng.choice(listening)?;
            self.client = Some(connect(network, server, Owner::Publisher));
            return Some(());
        };
        let (channel, time) = *self.sent.insert((network.rng.usize(..CHANNELS.len()), network.stamp()));
        let message = pb::PubMsg {
            client_id: format!("c{}", client.id),
            guid: time.to_string(),
            subject: CHANNELS[channel].into(),
            data: format!("{time} {}", "x".repeat(network.rng.usize(..200))).into_bytes().into(),
            ..pb::PubMsg::default()
        };
        client.request(network, &format!("_STAN.pub.test-cluster.{}", CHANNELS[channel]), "", &message.encode_to_vec());
        Some(())
    }
}

impl World {
    pub(super) fn found_streaming(&mut self) {
        let count = [3, 3, 5][self.rng().usize(..3)];
        self.members = (0..count).map(|_| self.add_server(Vec::from_iter(0..count))).collect();
        self.servers.iter_mut().for_each(|server| server.settings.service = Service::Streaming);
        self.network.plan(self.network.now(), Event::Publisher);
        self.heal();
        self.await_channels();
    }

    /// Each channel acknowledges another message.
    pub(super) fn await_channels(&mut self) {
        let before = self.publisher.acknowledged.each_ref().map(Vec::len);
        self.insist("a publish to each channel", |world| {
            let mut counts = world.publisher.acknowledged.iter().zip(before);
            counts.all(|(now, before)| now.len() > before).then_some(()).ok_or_else(|| "no answer".to_owned())
        });
    }

    /// Whichever node is missing, a channel has the same messages, with all that were acknowledged. So have all stores.
    pub(super) fn check_channels(mut self) {
        self.await_channels();
        self.publisher.is_paused = true;
        self.run_for(6 * SECOND);
        let mut contents = Vec::new();
        for server in self.members.clone() {
            self.crash(server, Crash::Kill);
            contents.push([0, 1].map(|channel| self.insist("reading all", |world| world.read_channel(channel))));
            self.heal();
        }
        assert!(contents.windows(2).all(|pair| pair[0] == pair[1]), "the channels differ: {contents:?}");
        for (content, acknowledged) in contents[0].iter().zip(&self.publisher.acknowledged) {
            let found = Vec::from_iter(content.iter().copied().filter(|time| acknowledged.contains(time)));
            assert_eq!(&found, acknowledged, "what was acknowledged is there once, in order");
        }
        self.run_for(SECOND);
        let facts = |server: &mut Server| {
            let mut facts = Vec::new();
            for store in server.take_stores() {
                let streams =
                    store.streams().filter(|of| !store.streams.is_set_aside(*of)).filter_map(|of| store.stream(of));
                facts.extend(streams.map(|it| (it.messages(), it.last_seq(), it.last_time(), it.bytes())));
            }
            facts.sort_unstable();
            facts
        };
        let facts = Vec::from_iter(self.servers.iter_mut().map(facts));
        assert!(facts.windows(2).all(|pair| pair[0] == pair[1]), "the stores differ: {facts:?}");
    }

    /// The messages of a channel up to the last one that was acknowledged.
    fn read_channel(&mut self, channel: usize) -> Result<Vec<u64>, String> {
        let (server, last) = (self.any(self.running()), self.publisher.acknowledged[channel].last().copied());
        let mut client = connect(&mut self.network, &mut self.servers[server], Owner::Nobody);
        let request = pb::SubscriptionRequest {
            client_id: format!("c{}", client.id),
            subject: CHANNELS[channel].into(),
            inbox: format!("_INBOX.{}.messages", client.id),
            max_in_flight: 1 << 20,
            ack_wait_in_secs: 3600,
            start_position: pb::StartPosition::First.into(),
            ..pb::SubscriptionRequest::default()
        };
        let mut content = Vec::new();
        let is_whole = self.run_until(2 * SECOND, |world| {
            while content.last().copied() != last
                && let Some(reply) = client.receive(&mut world.network)
            {
                if reply.request == Some(1) {
                    client.request(&mut world.network, "_STAN.sub.test-cluster", "", &request.encode_to_vec());
                } else if reply.request.is_none() {
                    let message = pb::MsgProto::decode(&reply.payload[..]).expect("a message");
                    let text = String::from_utf8_lossy(&message.data);
                    content.extend(text.split(' ').next().map(|time| time.parse::<u64>().expect("a time")));
                }
            }
            content.last().copied() == last
        });
        client.close(&mut self.network);
        if is_whole { Ok(content) } else { Err(format!("{last:?} is not among {content:?}")) }
    }
}

/// All volumes are set back to snapshots that were taken a moment apart, and the newest starts last.
pub(super) fn restore_all_volumes(world: &mut World) {
    let mut snapshots = Vec::new();
    for server in world.some_members(usize::MAX) {
        snapshots.push((server, world.servers[server].volume.snapshot()));
        world.run_a_while(3 * SECOND);
        // Later snapshots have later terms than the earlier ones come to.
        if world.rng().bool() {
            operator::freeze(world);
        }
    }
    for (server, snapshot) in &snapshots {
        world.crash(*server, Crash::Kill);
        world.servers[*server].volume = snapshot.clone();
    }
    (world.publisher.acknowledged, world.publisher.promises_from) = (Default::default(), world.network.stamp());
    snapshots[..=snapshots.len() / 2].iter().for_each(|(server, _)| world.start(*server));
    world.run_for(8 * SECOND);
}

/// One volume is set back while the other nodes run.
pub(super) fn restore_one_volume(world: &mut World) {
    let server = world.any(world.running());
    let snapshot = world.servers[server].volume.snapshot();
    world.await_channels();
    world.end_somehow(server);
    world.servers[server].volume = snapshot;
}
