//! The steps of an operator. Each begins with a healthy cluster, and is followed by [`World::heal`].

use serde_json::{Value, json};

use super::client::{ADMIN, APP};
use super::load::RESEND_TIME;
use super::server::{Crash, Service, Volume};
use super::streams::{CONSUMER, Kind, Stream};
use super::world::World;
use super::{MS, SECOND};
use crate::base::cluster_version::ClusterVersion;
use crate::verify::{Answer, Filter, Request};

const STREAMS_MAX: usize = 6;
const MEMBERS_MAX: usize = 7;

/// How servers find each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Routes {
    ToAll,
    /// Server 0 has no JetStream, and is the only one that the others dial.
    ToSeed,
}

impl World {
    /// A new cluster with a few streams.
    pub(super) fn found(&mut self, routes: Routes) {
        self.found_servers(routes, |rng| [3, 3, 3, 4, 5, 5][rng.usize(..6)]);
        self.create_stream(Kind::Log, 3);
        (0..2).for_each(|_| self.create_any_stream());
        self.heal();
    }

    /// A new cluster without any, with as many members as `choose_count` says.
    pub(super) fn found_servers(&mut self, routes: Routes, choose_count: impl FnOnce(&mut fastrand::Rng) -> usize) {
        if routes == Routes::ToSeed {
            let seed = self.add_server(Vec::new());
            self.servers[seed].settings.service = Service::Nothing;
            self.start(seed);
        }
        let count = choose_count(self.rng());
        let routes = if routes == Routes::ToSeed { vec![0] } else { Vec::from_iter(0..count) };
        self.members = (0..count).map(|_| self.add_server(routes.clone())).collect();
        self.heal();
        self.await_meta_group();
    }

    /// Waits until the meta group has all members, and no others.
    fn await_meta_group(&mut self) {
        self.insist("the members of the meta group", |world| {
            let count = world.members.len();
            let sizes = Vec::from_iter(world.running().into_iter().map(|server| world.meta_voters(server)));
            if sizes.iter().all(|size| *size == count) { Ok(()) } else { Err(format!("{sizes:?} instead of {count}")) }
        });
    }

    fn create_any_stream(&mut self) {
        let kind = [Kind::Log, Kind::Bucket, Kind::WorkQueue, Kind::Memory][self.rng().usize(..4)];
        let replicas = self.any_replica_count();
        self.create_stream(kind, replicas.min(self.running().len()));
    }

    /// Not stream 0, which stays a log with three replicas.
    fn any_further_stream(&mut self) -> usize {
        if self.live_streams().len() == 1 {
            self.create_any_stream();
        }
        self.any(self.live_streams()[1..].to_vec())
    }

    fn any_replica_count(&mut self) -> usize {
        [1, 2, 3, 3, 3, 5][self.rng().usize(..6)].min(self.members.len())
    }

    pub(super) fn create_stream(&mut self, kind: Kind, replicas: usize) -> usize {
        let mut stream = Stream::new(format!("S{}", self.streams.len()), kind, replicas);
        self.note(format_args!("create {}: {kind:?}, {replicas} replicas", stream.name));
        let call = format!("STREAM.CREATE.{}", stream.name);
        let cluster = self.insist(&call, |world| world.ask(APP, &call, &stream.config()))["cluster"].take();
        let names = Vec::from_iter(cluster["replicas"].as_array().into_iter().flatten().map(|it| &it["name"]));
        let holds = |name: &str| cluster["leader"] == name || names.iter().any(|it| **it == name);
        stream.servers = self.members.iter().copied().filter(|server| holds(&self.name_of(*server))).collect();
        let (index, op) =
            (self.streams.len(), stream.history.begin(0, self.network.stamp(), Request::Configure(0, Filter::All)));
        self.streams.push(stream);
        self.create_consumer(index);
        self.streams[index].history.finish(op, self.network.stamp(), Answer::Done);
        index
    }

    /// So many members, in any order.
    pub(super) fn some_members(&mut self, count: usize) -> Vec<usize> {
        let mut members = self.members.clone();
        self.rng().shuffle(&mut members);
        members.truncate(count);
        members
    }

    fn minority(&mut self) -> Vec<usize> {
        let count = self.network.rng.usize(1..=(self.members.len() - 1) / 2);
        self.some_members(count)
    }

    pub(super) fn end_somehow(&mut self, server: usize) {
        match self.rng().u8(..4) {
            0 => self.crash(server, Crash::Kill),
            1 => self.crash(server, Crash::PowerCut),
            _ => self.stop(server),
        }
    }

    /// Gives a server that is down an empty volume.
    pub(super) fn wipe(&mut self, server: usize) {
        self.note(format_args!("wipe n{server}"));
        self.servers[server].volume = Volume::default();
        self.allow_loss(|stream| stream.servers == [server]);
    }

    fn delete_stream(&mut self, stream: usize) {
        self.streams[stream].allow_loss(u64::MAX);
        self.streams[stream].is_deleted = true;
        self.delete_stream_named(&self.streams[stream].name.clone());
    }

    pub(super) fn delete_stream_named(&mut self, name: &str) {
        let call = format!("STREAM.DELETE.{name}");
        self.note(&call);
        // An earlier attempt may have been carried out.
        let is_gone = |error: String| if error.contains("10059") { Ok(Value::Null) } else { Err(error) };
        self.insist(&call, |world| world.ask(APP, &call, &Value::Null).or_else(is_gone));
    }

    fn scale(&mut self, stream: usize, replicas: usize) {
        self.streams[stream].replicas = replicas;
        let (call, config) = (format!("STREAM.UPDATE.{}", self.streams[stream].name), self.streams[stream].config());
        self.note(format_args!("{call}: {replicas} replicas"));
        self.insist(&call, |world| world.ask(APP, &call, &config));
    }

    /// Asks until the server is removed, or that is refused for a stream's sake.
    fn remove(&mut self, server: usize) -> Result<(), String> {
        self.note(format_args!("remove n{server}"));
        let body = json!({ "peer": self.name_of(server) });
        self.insist("a removal", |world| match world.ask(ADMIN, "SERVER.REMOVE", &body) {
            Err(error) if error.contains("10075") => Ok(Err(error)),
            Err(error) if !error.contains("10044") => Err(error),
            _ => Ok(Ok(())),
        })?;
        self.members.retain(|member| *member != server);
        Ok(())
    }

    /// Has all members dial each other from their next start on, unless they dial a seed.
    fn update_routes(&mut self) {
        if self.servers[0].settings.service == Service::Nothing {
            return;
        }
        for server in self.members.clone() {
            self.servers[server].settings.routes = Some(self.members.clone());
        }
    }
}

pub(super) fn end_minority(world: &mut World) {
    for server in world.minority() {
        world.end_somehow(server);
        world.run_a_while(SECOND);
    }
    if world.rng().bool() {
        world.await_service(&world.running());
    }
}

pub(super) fn isolate_minority(world: &mut World) {
    let minority = world.minority();
    world.note(format_args!("isolate {minority:?}"));
    world.network.isolate(&minority);
    world.run_a_while(8 * SECOND);
    if world.rng().bool() {
        world.await_service(&Vec::from_iter(world.running().into_iter().filter(|it| !minority.contains(it))));
    }
}

pub(super) fn freeze(world: &mut World) {
    let (server, time) = (world.any(world.running()), world.rng().u64(..6 * SECOND));
    world.note(format_args!("freeze n{server} for {} ms", time / MS));
    world.servers[server].process.as_mut().expect("it runs").frozen_until = world.network.now() + time;
    world.run_for(time);
}

pub(super) fn reset_connections(world: &mut World) {
    for _ in 0..world.rng().usize(1..8) {
        world.reset_a_connection();
        world.run_a_while(SECOND);
    }
}

/// Each server in turn, perhaps with another number of cores.
pub(super) fn roll_out(world: &mut World) {
    for server in world.some_members(MEMBERS_MAX) {
        world.stop(server);
        if world.rng().u8(..4) == 0 {
            world.servers[server].settings.shards = world.rng().usize(1..=3);
        }
        world.run_a_while(SECOND);
        world.start(server);
        world.await_health();
    }
}

/// All end at once, and a majority returns first.
fn restart_all(world: &mut World, crash: Crash) {
    world.members.clone().into_iter().for_each(|server| world.crash(server, crash));
    for server in world.some_members(world.members.len() / 2 + 1) {
        world.start(server);
        world.run_a_while(2 * SECOND);
    }
    // A replica in memory cannot tell whether those that are away have kept running.
    let running = world.running();
    let may_wait =
        |stream: &Stream| stream.kind == Kind::Memory && stream.servers.iter().any(|it| !running.contains(it));
    for stream in world.live_streams() {
        if !may_wait(&world.streams[stream]) {
            world.await_service_of(stream, &running);
        }
    }
}

pub(super) fn kill_all(world: &mut World) {
    restart_all(world, Crash::Kill);
}

pub(super) fn cut_power_of_all(world: &mut World) {
    restart_all(world, Crash::PowerCut);
}

pub(super) fn replace_disk(world: &mut World) {
    let server = world.any(world.running());
    world.end_somehow(server);
    world.wipe(server);
}

pub(super) fn create_or_delete(world: &mut World) {
    if world.rng().bool() {
        end_minority(world);
        // A stream may be placed on a server whose end is not known yet, and then wait for it.
        world.run_for(6 * SECOND);
    }
    let running = world.running();
    let streams = world.live_streams();
    if streams.len() < STREAMS_MAX && (streams.len() < 3 || world.rng().bool()) {
        return world.create_any_stream();
    }
    // Stream 0 stays, so that there is always a log with three replicas.
    let is_served = |stream: &usize| *stream > 0 && world.streams[*stream].has_majority_on(|it| running.contains(&it));
    let stream = world.network.rng.choice(Vec::from_iter(streams.into_iter().filter(is_served)));
    stream.into_iter().for_each(|stream| world.delete_stream(stream));
}

/// Another number of replicas, and perhaps a crash while they are made.
pub(super) fn scale_stream(world: &mut World) {
    let (stream, replicas) = (world.any_further_stream(), world.any_replica_count());
    world.scale(stream, replicas);
    if world.streams[stream].kind != Kind::Memory && world.rng().bool() {
        world.run_a_while(200 * MS);
        let server = world.any(world.running());
        world.end_somehow(server);
    }
}

/// The replica that is down is the one to go.
pub(super) fn shrink_beside_a_dead_replica(world: &mut World) {
    let server = world.any(world.streams[0].servers.clone());
    world.end_somehow(server);
    world.run_a_while(6 * SECOND);
    world.run_for(5 * SECOND);
    world.scale(0, 2);
    world.find_servers(0);
    world.await_service(&world.running());
    world.heal();
    world.scale(0, 3);
}

pub(super) fn step_down(world: &mut World) {
    for _ in 0..world.rng().usize(1..4) {
        let stream = world.any(world.live_streams());
        let server = world.any(world.streams[stream].servers.clone());
        world.make_leader(stream, server);
        world.insist("a step-down", |world| world.ask(ADMIN, "META.LEADER.STEPDOWN", &Value::Null));
    }
}

pub(super) fn add_or_remove_server(world: &mut World) {
    if world.members.len() == 3 || world.members.len() < MEMBERS_MAX && world.rng().bool() {
        let routes = world.servers[world.members[0]].settings.routes.clone().expect("members have routes");
        let server = world.add_server(routes);
        world.members.push(server);
        world.start(server);
    } else {
        let server = world.any(world.running());
        let is_needed = |stream: &Stream| stream.servers.contains(&server) && stream.replicas < 3 && !stream.is_deleted;
        if !world.streams.iter().any(is_needed) && world.rng().bool() {
            world.end_somehow(server);
            world.run_a_while(6 * SECOND);
        }
        // No stream is left with more replicas than there are servers.
        for stream in world.live_streams() {
            if world.streams[stream].replicas == world.members.len() {
                world.scale(stream, 3);
            }
        }
        world.try_for(10 * SECOND, |world| world.remove(server)).expect("other servers take its streams");
        world.live_streams().into_iter().for_each(|stream| world.find_servers(stream));
        world.await_meta_group();
        world.crash(server, Crash::Kill);
    }
    world.update_routes();
    world.await_meta_group();
}

/// Two of five servers are stopped, and then removed: if that is taken, all streams go on without them.
pub(super) fn remove_two_servers(world: &mut World) {
    if world.members.len() < 5 || world.live_streams().iter().any(|it| world.streams[*it].replicas > 3) {
        return;
    }
    let two = world.some_members(2);
    two.iter().for_each(|server| world.end_somehow(*server));
    world.run_for(6 * SECOND);
    let alone_there = |stream: &Stream| stream.servers.iter().all(|server| two.contains(server));
    let stranded = Vec::from_iter(world.live_streams().into_iter().filter(|it| alone_there(&world.streams[*it])));
    stranded.into_iter().for_each(|stream| world.delete_stream(stream));
    for server in two {
        if let Err(refusal) = world.remove(server) {
            let running = world.running();
            let is_stuck = |it: &&Stream| !it.is_deleted && !it.has_majority_on(|server| running.contains(&server));
            assert!(world.streams.iter().filter(is_stuck).any(|it| refusal.contains(&it.name)), "{refusal}");
        }
    }
    world.update_routes();
}

/// A stream is made while one of its servers is away, and another one fails before that is back.
pub(super) fn create_during_a_restart(world: &mut World) {
    if world.members.len() > 3 || world.live_streams().len() >= STREAMS_MAX {
        return;
    }
    let servers = world.some_members(2);
    world.stop(servers[0]);
    let stream = world.create_stream(Kind::Log, 3);
    world.await_service(&world.running());
    world.crash(servers[1], Crash::Kill);
    world.start(servers[0]);
    world.await_service_of(stream, &world.running());
}

/// One server of five or more is down, and another gets a new disk.
pub(super) fn replace_disk_while_another_is_down(world: &mut World) {
    if world.members.len() < 5 {
        return;
    }
    let servers = world.some_members(2);
    servers.iter().for_each(|server| world.crash(*server, Crash::Kill));
    world.wipe(servers[0]);
    world.start(servers[0]);
    for stream in world.live_streams() {
        if !world.streams[stream].servers.contains(&servers[1]) {
            world.find_servers(stream);
        }
    }
}

/// The leader of a stream in memory keeps running, so it has all that a follower has forgotten.
pub(super) fn restart_follower_in_memory(world: &mut World) {
    let is_fit = |stream: &usize| (world.streams[*stream].kind, world.streams[*stream].replicas) == (Kind::Memory, 3);
    let stream = world.live_streams().into_iter().find(is_fit).unwrap_or_else(|| world.create_stream(Kind::Memory, 3));
    world.find_servers(stream);
    let &[down, restarted, leader] = &world.streams[stream].servers[..] else { unreachable!("it has three replicas") };
    world.crash(down, Crash::Kill);
    world.await_service(&world.running());
    // Leaders may have been spread meanwhile.
    world.make_leader(stream, leader);
    world.stop(restarted);
    world.start(restarted);
    world.await_service_of(stream, &world.running());
}

/// A stream in memory comes back empty, with the durable consumers that it had last.
pub(super) fn restart_all_of_memory_stream(world: &mut World) {
    let replicas = world.any_replica_count();
    let stream = world.create_stream(Kind::Memory, replicas);
    let name = world.streams[stream].name.clone();
    if world.rng().bool() {
        let replicas = world.any_replica_count();
        world.scale(stream, replicas);
        world.heal();
    }
    if world.streams[stream].servers.len() > 2 && world.members.len() > 3 {
        let server = world.any(world.streams[stream].servers.clone());
        world.end_somehow(server);
    }
    for consumer in ["kept", "deleted"] {
        let body = json!({ "stream_name": name, "config": { "durable_name": consumer, "ack_policy": "explicit" } });
        world.insist("a consumer", |world| world.ask(APP, &format!("CONSUMER.CREATE.{name}.{consumer}"), &body));
    }
    let is_deleted = world.ask(APP, &format!("CONSUMER.DELETE.{name}.deleted"), &Value::Null).is_ok();
    world.members.clone().into_iter().for_each(|server| world.crash(server, Crash::PowerCut));
    world.heal();
    let names = world.insist("the consumers", |world| world.ask(APP, &format!("CONSUMER.NAMES.{name}"), &Value::Null));
    let mut names = names["consumers"].as_array().cloned().unwrap_or_default();
    names.retain(|name| is_deleted || name != "deleted");
    assert_eq!(names, ["kept", CONSUMER]);
    world.delete_stream(stream);
}

/// The only replica in memory that keeps running has missed changes of consumers. Those changes last.
pub(super) fn restart_all_but_a_lagging_replica(world: &mut World) {
    let stream = world.create_stream(Kind::Memory, 3);
    world.find_servers(stream);
    let (name, servers) = (world.streams[stream].name.clone(), world.streams[stream].servers.clone());
    let define = |world: &mut World, consumer: &str, description: &str| {
        let body = json!({ "stream_name": name, "config": { "durable_name": consumer, "description": description } });
        world.insist("a consumer", |world| world.ask(APP, &format!("CONSUMER.CREATE.{name}.{consumer}"), &body));
    };
    ["changed", "deleted"].into_iter().for_each(|consumer| define(world, consumer, "old"));
    world.network.isolate(&servers[..1]);
    ["changed", "made"].into_iter().for_each(|consumer| define(world, consumer, "new"));
    world.insist("a deletion", |world| {
        match world.ask(APP, &format!("CONSUMER.DELETE.{name}.deleted"), &Value::Null) {
            Err(error) if !error.contains("10014") => Err(error),
            _ => Ok(()),
        }
    });
    // Nothing that was under way reaches it any more.
    world.run_for(20 * SECOND);
    servers[1..].iter().for_each(|server| world.crash(*server, Crash::Kill));
    world.heal();
    world.insist("the latest consumers", |world| {
        let list = world.ask(APP, &format!("CONSUMER.LIST.{name}"), &Value::Null)?;
        let all = list["consumers"].as_array().into_iter().flatten();
        let all = Value::from_iter(all.map(|it| json!([it["name"], it["config"]["description"]])));
        (all == json!([["changed", "new"], ["made", "new"], [CONSUMER, null]])).then_some(()).ok_or(all.to_string())
    });
    world.delete_stream(stream);
}

/// One server gets the other binary. It can go back only while another one keeps the cluster's version down.
pub(super) fn change_binary(world: &mut World) {
    let server = world.any(world.running());
    let is_old = |it: &usize| *it != server && world.servers[*it].settings.version == ClusterVersion::FIRST;
    if world.members.iter().any(is_old) {
        world.end_somehow(server);
        let version = &mut world.servers[server].settings.version;
        *version = if *version == ClusterVersion::FIRST { ClusterVersion::LATEST } else { ClusterVersion::FIRST };
    }
}

/// All servers get the new binary in turn. From then on the cluster keeps what only that can.
pub(super) fn upgrade(world: &mut World) {
    world.servers.iter_mut().for_each(|server| server.settings.version = ClusterVersion::LATEST);
    roll_out(world);
    world.heal();
    let line = format!("version is now {}", ClusterVersion::LATEST);
    world.insist("the version", |world| world.journal.has(&line).then_some(()).ok_or_else(String::new));
    world.run_for(2 * SECOND);
    world.version = ClusterVersion::LATEST;
}

/// A member is started under another name. It stays out, and says whose store it has.
pub(super) fn rename_server(world: &mut World) {
    let server = world.any(world.running());
    world.stop(server);
    let name = std::mem::replace(&mut world.servers[server].settings.name, "renamed".to_owned());
    world.start(server);
    world.run_for(2 * SECOND);
    let reason = world.health(server).expect_err("its votes are those of another server");
    assert!(reason.contains(&format!("store is that of server {name:?}")), "{reason}");
    world.stop(server);
    world.servers[server].settings.name = name;
}

pub(super) fn set_clock_ahead(world: &mut World) {
    outlast_wrong_clock(world, |world, follower| {
        world.servers[follower].clock_error = 3600 * SECOND as i64;
        world.run_for(SECOND);
    });
}

pub(super) fn start_with_wrong_clock(world: &mut World) {
    // It forgets the ids that it has at its start, and only other replicas make up for that.
    if world.live_streams().iter().any(|stream| world.streams[*stream].replicas == 1) {
        return;
    }
    outlast_wrong_clock(world, |world, follower| {
        world.stop(follower);
        world.servers[follower].clock_error = [-600, 600][world.rng().usize(..2)] * SECOND as i64;
        world.start(follower);
        world.await_health();
        world.insist("a warning", |world| {
            world.journal.has("goes by the clocks of the other").then_some(()).ok_or_else(String::new)
        });
    });
}

/// A server starts with a clock by which all messages are too old, perhaps while another is down, and may come to lead.
pub(super) fn lead_with_wrong_clock(world: &mut World) {
    if world.live_streams().iter().any(|stream| world.streams[*stream].replicas == 1) {
        return;
    }
    // It forgets the ids that it has at its start, so no client may send one of them again.
    world.pause_load();
    let servers = world.some_members(2);
    let down = world.rng().usize(1..=2);
    servers[..down].iter().for_each(|server| world.stop(*server));
    world.servers[servers[0]].clock_error = 3600 * SECOND as i64;
    world.start(servers[0]);
    let time = [MS, 8 * SECOND][world.rng().usize(..2)];
    world.run_for(time);
    world.servers[servers[0]].clock_error = 0;
    world.is_paused = false;
}

/// All servers end, and two of three return with clocks that disagree. Nothing expires, and nothing is taken that could.
pub(super) fn restart_majority_with_wrong_clock(world: &mut World) {
    if world.members.len() > 3 {
        return;
    }
    let stream = world.create_stream(Kind::Log, 3);
    let (call, mut config) = (format!("STREAM.UPDATE.{}", world.streams[stream].name), world.streams[stream].config());
    (config["max_age"], config["duplicate_window"]) = ((1800 * SECOND).into(), (2 * RESEND_TIME).into());
    world.insist("an age", |world| world.ask(APP, &call, &config));
    world.heal();
    // The server that is ahead forgets the ids that it has at its start.
    world.pause_load();
    world.run_for(RESEND_TIME);
    let servers = world.some_members(3);
    servers.iter().for_each(|server| world.crash(*server, Crash::Kill));
    world.servers[servers[0]].clock_error = [-3600, 3600][world.rng().usize(..2)] * SECOND as i64;
    servers[..2].iter().for_each(|server| world.start(*server));
    world.insist("a refusal", |world| {
        let error = world.publish(servers[1], stream).expect_err("it could be old when the clocks agree");
        error.contains("clocks of the servers disagree").then_some(()).ok_or(error)
    });
    world.servers[servers[0]].clock_error = 0;
    world.heal();
    world.check_streams();
    world.delete_stream(stream);
}

/// The calendar of a follower is wrong for a while. Later messages have their true age when it leads.
fn outlast_wrong_clock(world: &mut World, mistake: fn(&mut World, usize)) {
    let stream = world.create_stream(Kind::Log, 3);
    world.find_servers(stream);
    let (name, follower, mut config) =
        (world.streams[stream].name.clone(), world.streams[stream].servers[0], world.streams[stream].config());
    (config["max_age"], config["duplicate_window"]) = ((20 * SECOND).into(), SECOND.into());
    world.streams[stream].allow_loss(u64::MAX);
    world.insist("a lower age", |world| world.ask(APP, &format!("STREAM.UPDATE.{name}"), &config));
    mistake(world, follower);
    world.servers[follower].clock_error = 0;
    world.run_for(20 * SECOND);
    world.await_service_of(stream, &world.running());
    world.make_leader(stream, follower);
    let info = world.insist("an info", |world| world.ask(APP, &format!("STREAM.INFO.{name}"), &Value::Null));
    assert_ne!(info["state"]["messages"], 0, "a message has expired at once");
    world.delete_stream(stream);
}

/// All volumes are set back. Later snapshots have later terms than the earlier ones come to.
pub(super) fn restore_all_volumes(world: &mut World) {
    restore_snapshots(world, step_down);
}

/// All volumes are set back, and their snapshots disagree on the servers of a stream. Some are taken while it moves.
pub(super) fn restore_across_moves(world: &mut World) {
    let stream = world.any_further_stream();
    let rescale = |world: &mut World| {
        let replicas = world.any_replica_count();
        world.scale(stream, replicas);
        if world.rng().bool() {
            world.run_a_while(50 * MS);
        } else {
            world.find_servers(stream);
        }
    };
    world.heal();
    restore_snapshots(world, rescale);
    world.start_members();
    world.await_health();
    // Which number of replicas has lasted is not known.
    rescale(world);
}

/// Sets all volumes back to snapshots that were taken a moment apart, and starts a majority with the oldest.
fn restore_snapshots(world: &mut World, between: impl Fn(&mut World)) {
    let mut snapshots = Vec::new();
    for server in world.some_members(MEMBERS_MAX) {
        snapshots.push((server, world.servers[server].volume.snapshot()));
        world.run_a_while(3 * SECOND);
        if world.rng().bool() {
            between(world);
        }
    }
    for (server, snapshot) in &snapshots {
        world.crash(*server, Crash::Kill);
        world.servers[*server].volume = snapshot.clone();
    }
    world.allow_loss(|_| true);
    snapshots[..=snapshots.len() / 2].iter().for_each(|(server, _)| world.start(*server));
    world.run_for(8 * SECOND);
}

/// A majority is declared lost, and then starts again with its old volumes.
pub(super) fn force_recovery_and_return(world: &mut World) {
    let lost = world.some_members(world.members.len() / 2 + 1);
    lost.iter().for_each(|server| world.crash(*server, Crash::Kill));
    world.allow_loss(|stream| stream.servers.iter().any(|server| lost.contains(server)));
    let body = json!({ "lost": Vec::from_iter(lost.iter().map(|server| world.name_of(*server))), "force": true });
    world.run_a_while(6 * SECOND);
    world.insist("a recovery", |world| world.ask(ADMIN, "META.RECOVER", &body));
    world.run_for(8 * SECOND);
    let remaining = world.running();
    world.pause_load();
    world.network.isolate(&remaining);
    lost.iter().for_each(|server| world.start(*server));
    world.run_for(8 * SECOND);
    // What they acknowledge is their own history, which no stream with a replica elsewhere may keep.
    for stream in world.live_streams() {
        let subject = format!("{}.0", world.streams[stream].name);
        if world.streams[stream].servers.iter().any(|server| remaining.contains(server))
            && world.streams[stream].kind != Kind::Memory
        {
            world.exchange((lost[0], APP), &[(subject, String::new(), b"of the lost".to_vec())]);
        }
    }
    world.network.isolate(&[]);
    world.run_for(8 * SECOND);
    world.is_paused = false;
}

/// One volume is set back, while streams have moved on and the other servers run.
pub(super) fn restore_one_volume(world: &mut World) {
    let server = world.any(world.running());
    let snapshot = world.servers[server].volume.snapshot();

    let (stream, replicas) = (world.any_further_stream(), world.any_replica_count());
    world.scale(stream, replicas);
    world.heal();
    world.crash(server, Crash::Kill);
    world.servers[server].volume = snapshot;
    world.note(format_args!("set n{server} back"));
    world.allow_loss(|stream| stream.servers == [server]);
}

/// A volume is set back to when a stream had its only replica there, and the others are slow to answer.
pub(super) fn restore_volume_of_grown_stream(world: &mut World) {
    let kind = [Kind::Log, Kind::Memory][world.rng().usize(..2)];
    // One that has had several replicas keeps its group, and elects itself.
    let replicas = world.rng().usize(1..=2);
    let stream = world.create_stream(kind, replicas);
    world.scale(stream, 1);
    world.find_servers(stream);
    let server = world.streams[stream].servers[0];
    world.await_service_of(stream, &world.running());
    let snapshot = world.servers[server].volume.snapshot();
    let replicas = world.rng().usize(2..=3);
    world.scale(stream, replicas);
    world.heal();
    if world.rng().bool() {
        world.members.clone().into_iter().for_each(|server| world.crash(server, Crash::Kill));
        // Its replicas of the other streams look sound, and may be in a majority before the latest replica is back.
        let (now, others) = (world.network.now(), &mut world.streams[..stream]);
        others.iter_mut().filter(|it| it.servers.contains(&server) && !it.is_deleted).for_each(|it| it.allow_loss(now));
    }
    world.crash(server, Crash::Kill);
    world.servers[server].volume = snapshot;
    world.allow_loss(|stream| stream.servers == [server]);
    world.network.isolate(&[server]);
    world.start(server);
    world.run_for(SECOND);
    let publish = (format!("{}.0", world.streams[stream].name), String::new(), Vec::new());
    let answer = world.exchange((server, APP), &[publish]).remove(0).map(|reply| reply.json());
    assert!(answer.as_ref().is_none_or(|answer| answer["seq"].is_null()), "an old copy acknowledges: {answer:?}");
    world.network.isolate(&[]);
    // Servers that come one after the other need longer for an election than one waits alone.
    for other in world.members.clone() {
        if !world.running().contains(&other) {
            world.start(other);
            world.run_a_while(3 * SECOND);
        }
    }
    world.heal();
    world.check_streams();
    world.delete_stream(stream);
}

/// A further server starts on the copy of a member's volume, and joins as a new one.
pub(super) fn clone_volume(world: &mut World) {
    if world.members.len() == MEMBERS_MAX {
        return;
    }
    let original = world.any(world.running());
    let clone = world.add_server(world.servers[original].settings.routes.clone().expect("members have routes"));
    world.servers[clone].volume = world.servers[original].volume.snapshot();
    world.members.push(clone);
    world.start(clone);
    world.await_health();
    world.update_routes();
    world.await_meta_group();
}

/// A member is started without its `cluster` block. It serves nothing, and says why.
pub(super) fn forget_cluster_block(world: &mut World) {
    let server = world.any(world.running());
    world.stop(server);
    let routes = world.servers[server].settings.routes.take();
    world.start(server);
    world.run_for(2 * SECOND);
    let reason = world.health(server).expect_err("it cannot reach its cluster");
    assert!(reason.contains("no cluster block") && world.journal.has("no cluster block"), "{reason}");
    world.stop(server);
    world.servers[server].settings.routes = routes;
}

/// All members are down, and the first to return has a new disk. It must not take itself for the only one.
pub(super) fn return_first_with_new_disk(world: &mut World) {
    let servers = world.some_members(MEMBERS_MAX);
    servers.iter().for_each(|server| world.stop(*server));
    world.wipe(servers[0]);
    world.start(servers[0]);
    world.run_for(3 * SECOND);
    let created = world.ask(APP, "STREAM.CREATE.S0", &json!({ "name": "S0" }));
    assert!(created.is_err(), "a second S0 is made");
}
