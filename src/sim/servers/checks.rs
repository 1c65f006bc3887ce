//! What the operator expects of the cluster: health, service, and one history under every leader.

use std::ops::RangeInclusive;

use serde_json::{Value, json};

use super::SECOND;
use super::client::{APP, Reply};
use super::streams::{CONSUMER, Kind};
use super::world::World;
use crate::base::clock::Clock;
use crate::verify::{Answer, Publish, Query, Request, Seen};

impl World {
    /// Starts the members that are down, and waits until all is as it should be.
    pub(super) fn heal(&mut self) {
        self.network.isolate(&[]);
        self.start_members();
        self.await_health();
        for stream in self.live_streams() {
            self.find_servers(stream);
            if self.streams[stream].has_consumer {
                let call = format!("CONSUMER.INFO.{}.{CONSUMER}", self.streams[stream].name);
                self.insist(&call, |world| world.ask(APP, &call, &Value::Null));
            } else {
                self.create_consumer(stream);
            }
        }
        self.await_health();
        self.await_service(&self.running());
    }

    pub(super) fn start_members(&mut self) {
        for server in self.members.clone() {
            if self.servers[server].process.is_none() {
                self.start(server);
                self.run_a_while(2 * SECOND);
            }
        }
    }

    /// Of all members that run.
    pub(super) fn await_health(&mut self) {
        self.insist("health", |world| world.running().into_iter().try_for_each(|server| world.health(server)));
    }

    /// Waits until a stream has as many replicas as it is to have, all of them current, and notes where.
    pub(super) fn find_servers(&mut self, stream: usize) {
        let (name, count) = (self.streams[stream].name.clone(), self.streams[stream].replicas);
        self.streams[stream].servers = self.await_replicas(&name, count);
    }

    /// The same by name. Returns the servers.
    pub(super) fn await_replicas(&mut self, stream: &str, count: usize) -> Vec<usize> {
        let call = format!("STREAM.INFO.{stream}");
        self.insist(&call, |world| {
            let cluster = world.ask(APP, &call, &Value::Null)?["cluster"].take();
            let followers = cluster["replicas"].as_array().cloned().unwrap_or_default();
            let names = followers.iter().filter(|it| it["current"] == true).map(|it| &it["name"]);
            let named = |name: &Value| world.members.iter().copied().find(|it| *name == world.name_of(*it));
            let servers = Vec::from_iter(names.chain([&cluster["leader"]]).filter_map(named));
            let is_settled = cluster["desired"].is_null() && servers.len() == count.min(world.members.len());
            if is_settled { Ok(servers) } else { Err(cluster.to_string()) }
        })
    }

    /// Each stream with a majority on these servers acknowledges a message that is sent through one of them.
    pub(super) fn await_service(&mut self, servers: &[usize]) {
        self.live_streams().into_iter().for_each(|stream| self.await_service_of(stream, servers));
    }

    pub(super) fn await_service_of(&mut self, stream: usize, servers: &[usize]) {
        if self.streams[stream].has_majority_on(|server| servers.contains(&server)) {
            self.insist(&format!("a publish to {}", self.streams[stream].name), |world| {
                let server = world.any(servers.to_vec());
                world.publish(server, stream)
            });
        }
    }

    pub(super) fn publish(&mut self, server: usize, stream: usize) -> Result<(), String> {
        let (client, now) = (self.network.next_connection(), self.network.stamp());
        let history = &mut self.streams[stream].history;
        let op = history.begin(client, now, Request::Publish(Publish::default()));
        let message = history.message(op);
        let reply = self.exchange((server, APP), &[message]).remove(0).ok_or("no answer")?;
        let seq = reply.json()["seq"].as_u64().filter(|seq| *seq > 0);
        let seq = seq.ok_or_else(|| String::from_utf8_lossy(&[reply.headers, reply.payload].concat()).into_owned())?;
        self.streams[stream].history.finish(op, self.network.stamp(), Answer::Stored(seq));
        self.streams[stream].note_stored(op, now, seq);
        Ok(())
    }

    pub(super) fn create_consumer(&mut self, stream: usize) {
        let (name, config) = (self.streams[stream].name.clone(), self.streams[stream].consumer_config());
        let (call, body) =
            (format!("CONSUMER.CREATE.{name}.{CONSUMER}"), json!({ "stream_name": name, "config": config }));
        self.insist(&call, |world| world.ask(APP, &call, &body));
        self.streams[stream].has_consumer = true;
    }

    /// Whichever replica leads, a stream has the same messages, and all that were acknowledged. What was deleted is gone.
    pub(super) fn check_streams(&mut self) {
        self.pause_load();
        for stream in self.live_streams() {
            let mut contents = Vec::new();
            for server in self.streams[stream].servers.clone() {
                self.with_failovers(|world| world.make_leader(stream, server));
                let content = self.insist("reading all", |world| world.read_all(server, stream));
                let it = &self.streams[stream];
                let lacks = |(seq, op): &(&u64, _)| !content.contains(&Seen { seq: **seq, publish: Ok(*op) });
                let is_kept = matches!(it.kind, Kind::Log | Kind::Memory);
                let lost = Vec::from_iter(
                    it.acknowledged.iter().map(|(seq, op)| (seq, *op)).filter(|_| is_kept).filter(lacks),
                );
                assert!(lost.is_empty(), "{} has lost {lost:?} while n{server} leads", it.name);
                contents.push(content);
            }
            let it = &self.streams[stream];
            assert!(
                contents.windows(2).all(|pair| pair[0] == pair[1]),
                "{} differs on {:?}: {contents:?}",
                it.name,
                it.servers
            );
            it.check();
        }
        let mut expected = Vec::from_iter(self.live_streams().into_iter().map(|it| self.streams[it].name.clone()));
        expected.sort();
        let listed = self.insist("the names", |world| world.ask(APP, "STREAM.NAMES", &Value::Null));
        assert_eq!(listed["streams"], json!(expected));
        self.is_paused = false;
    }

    pub(super) fn make_leader(&mut self, stream: usize, server: usize) {
        self.make_leader_of(&self.streams[stream].name.clone(), server);
    }

    pub(super) fn make_leader_of(&mut self, stream: &str, server: usize) {
        let name = self.name_of(server);
        self.insist(&format!("{name} leads {stream}"), |world| {
            let cluster = world.ask(APP, &format!("STREAM.INFO.{stream}"), &Value::Null)?["cluster"].take();
            if cluster["leader"] == name {
                return Ok(());
            }
            world.ask(
                APP,
                &format!("STREAM.LEADER.STEPDOWN.{stream}"),
                &json!({ "placement": { "preferred": name } }),
            )?;
            Err(cluster.to_string())
        });
    }

    fn read_all(&mut self, server: usize, stream: usize) -> Result<Vec<Seen>, String> {
        let name = self.streams[stream].name.clone();
        let state = self.ask_at(server, APP, &format!("STREAM.INFO.{name}"), &Value::Null)?["state"].take();
        let seqs = 1..=state["last_seq"].as_u64().expect("an info has it");
        let (client, now) = (self.network.next_connection(), self.network.stamp());
        let history = &mut self.streams[stream].history;
        let ops = Vec::from_iter(seqs.clone().map(|seq| history.begin(client, now, Request::Read(Query::At(seq)))));
        let replies = self.get_messages(server, &name, seqs);
        let (stream, now, mut content) = (&mut self.streams[stream], self.network.stamp(), Vec::new());
        for (op, reply) in ops.into_iter().zip(replies) {
            let json = reply.ok_or("no answer")?.json();
            let answer = stream.found(&json).ok_or_else(|| json.to_string())?;
            if let Answer::Messages(seen) = &answer {
                content.extend_from_slice(seen);
            }
            stream.history.finish(op, now, answer);
        }
        Ok(content)
    }

    /// Asks for them all at once through that server.
    pub(super) fn get_messages(
        &mut self,
        server: usize,
        stream: &str,
        seqs: RangeInclusive<u64>,
    ) -> Vec<Option<Reply>> {
        let get =
            |seq| (format!("$JS.API.STREAM.MSG.GET.{stream}"), String::new(), json!({ "seq": seq }).to_string().into());
        self.exchange((server, APP), &Vec::from_iter(seqs.map(get)))
    }

    /// Empties the streams, and ends the servers: leaders and followers alike have let go of messages, ids and space.
    pub(super) fn check_nothing_is_left(mut self) {
        self.pause_load();
        for stream in self.live_streams() {
            let (name, mut config) = (self.streams[stream].name.clone(), self.streams[stream].config());
            config["duplicate_window"] = SECOND.into();
            self.insist("a shorter window", |world| world.ask(APP, &format!("STREAM.UPDATE.{name}"), &config));
            self.insist("a purge", |world| world.ask(APP, &format!("STREAM.PURGE.{name}"), &Value::Null));
        }
        self.run_for(3 * SECOND);
        for server in self.members.clone() {
            for store in self.servers[server].take_stores() {
                let streams =
                    store.streams().filter(|of| !store.streams.is_set_aside(*of)).filter_map(|of| store.stream(of));
                let left =
                    Vec::from_iter(streams.map(|stream| (stream.messages(), stream.ids_end(&Clock::at(0)).is_some())));
                assert!(
                    left.iter().all(|it| *it == (0, false)),
                    "messages and ids of the streams on n{server}: {left:?}"
                );
                assert_eq!(store.streams.memory_bytes(), 0, "memory of n{server}");
                let live = store.log().segments().map(|segment| segment.live).sum::<u64>();
                let kept = store.streams().filter(|of| store.streams.is_set_aside(*of)).count();
                assert!(live == 0 || kept > 0, "{live} bytes on the disk of n{server} count as needed");
            }
        }
    }
}
