//! A server without a broker, for the tests of monitoring.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde_json::Value;

use super::{Facts, MonitorServer, Readiness, Reporter, ServiceReport, ServiceWant, Source, serve};
use crate::auth::AccessTable;
use crate::base::clock::{Moment, Tick};
use crate::config::Options;
use crate::shard::snapshot::{
    ConnKind, ConnSnapshot, Counters, PLACES_AT_ONCE, ServiceSnapshot, ShardSnapshot, SubSnapshot, Want,
};

/// A server over a real socket.
pub(super) struct FakeServer {
    pub(super) addr: SocketAddr,
    pub(super) server: MonitorServer,
}

/// What it answers.
pub(super) struct Answer {
    pub(super) status: u16,
    /// In lower case.
    pub(super) head: String,
    pub(super) body: String,
}

impl FakeServer {
    pub(super) fn start(facts: Facts, shards: Vec<ShardSnapshot>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        let reporter = Reporter::new(Arc::new(FakeSource { facts, shards }));
        Self { addr, server: serve(vec![listener], None, Arc::new(reporter)).unwrap() }
    }

    pub(super) fn request(&self, method: &str, path: &str) -> Answer {
        let mut stream = TcpStream::connect(self.addr).unwrap();
        write!(stream, "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        Answer { status, head: head.to_ascii_lowercase(), body: body.to_owned() }
    }

    pub(super) fn get(&self, path: &str) -> Answer {
        self.request("GET", path)
    }

    pub(super) fn json(&self, path: &str) -> Value {
        serde_json::from_str(&self.get(path).body).unwrap()
    }
}

struct FakeSource {
    facts: Facts,
    shards: Vec<ShardSnapshot>,
}

impl Source for FakeSource {
    fn facts(&self) -> Facts {
        self.facts.clone()
    }

    fn shards(&self, want: Want) -> Vec<ShardSnapshot> {
        let mut shards = self.shards.clone();
        for shard in &mut shards {
            shard.connections.retain(|conn| {
                want.cid.is_none_or(|cid| conn.cid == cid) && if conn.stop.is_some() { want.closed } else { want.open }
            });
            if !want.service.get::<ServiceWant>().is_some_and(|want| want.streaming) {
                ServiceReport::take(shard);
            }
            shard.listed = match want.places_from {
                Some(from) => std::mem::take(&mut shard.listed).into_iter().skip(from).take(PLACES_AT_ONCE).collect(),
                None => Vec::new(),
            };
            if !want.subscriptions {
                shard.connections.iter_mut().for_each(|conn| conn.subscriptions.clear());
            }
        }
        shards
    }

    fn services(&self) -> Vec<ServiceSnapshot> {
        self.shards.iter().filter_map(|shard| shard.service.clone()).collect()
    }
}

pub(super) fn facts() -> Facts {
    Facts {
        server_id: "NAAA".into(),
        server_name: "NAAA".into(),
        host: "127.0.0.1".into(),
        port: 4222,
        more_addresses: Vec::new(),
        monitoring_port: 8222,
        websocket_port: None,
        mqtt_port: None,
        ocsp_cache: Default::default(),
        options: Arc::new(Options::default()),
        access: Arc::new(AccessTable::new(&Options::default())),
        overview: Default::default(),
        start: Moment::now(),
        config_load_time: SystemTime::now(),
        config_digest: String::new(),
        total_connections: 3,
        certificate_not_after: None,
        readiness: Readiness::Accepting,
        archivers: None,
        store_dir: None,
        stores: false,
        is_standby: false,
    }
}

pub(super) fn shard(shard: u16, open: u64, connections: Vec<ConnSnapshot>) -> ShardSnapshot {
    let counters = Counters { connections: open, in_msgs: 1, in_bytes: 2, out_msgs: 3, ..Counters::default() };
    ShardSnapshot { shard, cpu: usize::from(shard), counters, connections, ..ShardSnapshot::default() }
}

/// So many seconds after the beginning of both clocks.
pub(super) fn at(seconds: u64) -> Moment {
    let time = Duration::from_secs(seconds);
    Moment { tick: Tick::from_nanos(time.as_nanos() as u64), label: SystemTime::UNIX_EPOCH + time }
}

pub(super) fn conn(cid: u64) -> ConnSnapshot {
    let conn = ConnSnapshot::new(cid, ConnKind::Client, SocketAddr::from(([127, 0, 0, 1], 39984)), at(900));
    ConnSnapshot { account: "$G".into(), name_tag: "$G".into(), ..conn }
}

pub(super) fn sub(sid: &str, subject: &str, queue: Option<&str>) -> SubSnapshot {
    SubSnapshot { subject: subject.into(), queue: queue.map(Into::into), sid: sid.into(), msgs: 0, max: None }
}
