//! Twenty workers empty a work queue, each with its own connection to one of the servers.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::stream::{self, Consumer, KeyPlace};
use crate::cluster::{Cluster, SERVERS};
use crate::connection::{Connection, TIMEOUT};
use crate::failure::{Failure, Outcome};
use crate::results::table::Row;
use crate::sys;

const WORKERS: usize = 20;
const CONSUMER: &str = "workers";

#[derive(Clone, Copy)]
pub(super) struct Backlog {
    /// Of messages.
    pub(super) count: u64,
    pub(super) keys: u64,
    pub(super) place: KeyPlace,
    pub(super) consumer: Consumer,
    /// Most messages that a worker has asked for and not acknowledged.
    pub(super) prefetch: u64,
    pub(super) job_time: Option<Duration>,
}

/// What all workers have done.
struct Tally {
    done: u64,
    last_done: Instant,
    /// The index of the last job of each key.
    last_of_key: Vec<Option<u64>>,
    /// All jobs together. Timers count whole milliseconds, so each takes longer than it is to.
    job_time: Duration,
}

impl Backlog {
    pub(super) async fn measure(self, cluster: &Cluster, heading: &str, payload_bytes: usize) -> Outcome<Vec<Row>> {
        // Keys that came in turn would never meet.
        let mut rng = fastrand::Rng::with_seed(0);
        let keys = (0..self.count).map(|index| if self.keys == self.count { index } else { rng.u64(..self.keys) });
        stream::fill(cluster, "workqueue", self.place, keys, payload_bytes).await?;
        stream::add_consumer(cluster, CONSUMER, self.consumer, self.place).await?;
        let mut connections = Vec::new();
        for worker in 0..WORKERS {
            connections.push(cluster.connect(worker % SERVERS).await?);
        }

        let (probe, last_of_key) = (cluster.probe()?, vec![None; self.keys as usize]);
        let (cpu_ns, own_cpu_ns, begin) = (probe.cpu_ns()?, sys::own_cpu_ns(), Instant::now());
        let tally = Rc::new(RefCell::new(Tally { done: 0, last_done: begin, last_of_key, job_time: Duration::ZERO }));
        let mut workers = JoinSet::new();
        for connection in connections {
            workers.spawn_local(self.work(connection, Rc::clone(&tally)));
        }
        // The first worker to end has done the last job. The others may still have acknowledgements to write.
        workers.join_next().await.expect("there are workers").expect("no worker panics")?;
        let (seconds, own_cpu_ns) = (begin.elapsed().as_secs_f64(), sys::own_cpu_ns() - own_cpu_ns);
        stream::await_empty(cluster).await?;

        let (count, cpu_ns) = (self.count as f64, probe.cpu_ns()?.saturating_sub(cpu_ns));
        let mut rows = vec![
            Row::new(heading, "rate", "1/s", count / seconds),
            Row::new(heading, "CPU per message", "µs", cpu_ns as f64 / 1e3 / count),
            Row::new(heading, "CPU of the load", "%", own_cpu_ns as f64 / 1e7 / seconds),
        ];
        rows.extend(self.job_time.map(|_| Row::time(heading, "time of a job", tally.borrow().job_time.div_f64(count))));
        Ok(rows)
    }

    /// Asks for more whenever half of what it has asked for is done, as client libraries do.
    async fn work(self, mut connection: Connection, tally: Rc<RefCell<Tally>>) -> Outcome<()> {
        let (inbox, mut asked) = (connection.subscribe(), 0);
        loop {
            if asked <= self.prefetch / 2 {
                stream::pull(&mut connection, &inbox, CONSUMER, self.prefetch - asked);
                asked = self.prefetch;
            }
            let Some(message) = connection.receive_any(TIMEOUT).await? else {
                let Tally { done, last_done, .. } = *tally.borrow();
                if last_done.elapsed() >= TIMEOUT {
                    return Err(Failure::new(format!("no job comes after {done} of {}", self.count)));
                }
                continue;
            };
            let (key, index) = stream::identify(&message)?;
            if let Some(time) = self.job_time {
                let begin = Instant::now();
                sleep(time).await;
                tally.borrow_mut().job_time += begin.elapsed();
            }
            connection.publish(&message.reply, None, "", b"+ACK");
            asked -= 1;
            if tally.borrow_mut().count(key, index, self.consumer)? == self.count {
                return connection.flush().await;
            }
        }
    }
}

impl Tally {
    /// Returns how many jobs are done with this one. Fails if it breaks an order that the consumer is to keep.
    fn count(&mut self, key: usize, index: u64, consumer: Consumer) -> Outcome<u64> {
        let last = self.last_of_key.get_mut(key).ok_or_else(|| Failure::new(format!("no job has the key {key}")))?;
        if let Some(last) = last.replace(index).filter(|last| *last >= index && consumer != Consumer::Plain) {
            return Err(Failure::new(format!("job {index} of key {key} comes after job {last}")));
        }
        (self.done, self.last_done) = (self.done + 1, Instant::now());
        Ok(self.done)
    }
}
