//! A network between two sides that a test can cut and slow down: proxies in front of their ports.
//!
//! A cut is what TCP makes of lost packets. Nothing comes through, not even the end of a connection, and after the cut
//! everything does.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::runtime::Runtime;
use tokio::sync::watch;

/// What becomes of the bytes of one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flow {
    Free,
    /// Small pieces of any length, with pauses between them.
    Slow,
    Cut,
    /// Each piece is held back for [`DELAY`].
    Late,
    /// The same for a fifth of that, as between continents.
    Distant,
    /// They vanish. That breaks the protocol, so `Down` has to follow.
    Lost,
    /// Connections end at once, new ones too.
    Down,
}

const DELAY: Duration = Duration::from_millis(400);

pub(crate) struct Network {
    runtime: Runtime,
    /// Towards each side.
    flows: [watch::Sender<Flow>; 2],
    attempts: Arc<AtomicU64>,
    lost_bytes: Arc<AtomicU64>,
}

impl Network {
    pub(crate) fn new() -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let flows = [Flow::Free; 2].map(watch::Sender::new);
        Self { runtime: runtime.expect("a runtime"), flows, attempts: Arc::default(), lost_bytes: Arc::default() }
    }

    /// The port by which the other side reaches this port of `side`.
    pub(crate) fn proxy(&self, side: usize, port: u16) -> u16 {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        listener.set_nonblocking(true).expect("a socket can do so");
        let proxy = listener.local_addr().expect("it is bound").port();
        let (there, back) = (self.flows[side].subscribe(), self.flows[1 - side].subscribe());
        let (attempts, lost_bytes) = (self.attempts.clone(), self.lost_bytes.clone());
        self.runtime.spawn(async move {
            let listener = tokio::net::TcpListener::from_std(listener).expect("there is a runtime");
            while let Ok((dialler, _)) = listener.accept().await {
                attempts.fetch_add(1, Relaxed);
                let Ok(acceptor) = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await else { continue };
                let [dialler, acceptor] = [dialler, acceptor].map(TcpStream::into_split);
                tokio::spawn(carry(dialler.0, acceptor.1, there.clone(), lost_bytes.clone()));
                tokio::spawn(carry(acceptor.0, dialler.1, back.clone(), lost_bytes.clone()));
            }
        });
        proxy
    }

    /// Sets the flow towards each side.
    pub(crate) fn set(&self, flows: [Flow; 2]) {
        for (direction, flow) in self.flows.iter().zip(flows) {
            direction.send_replace(flow);
        }
    }

    /// How often somebody has connected.
    pub(crate) fn attempts(&self) -> u64 {
        self.attempts.load(Relaxed)
    }

    pub(crate) fn lost_bytes(&self) -> u64 {
        self.lost_bytes.load(Relaxed)
    }
}

async fn carry(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut flow: watch::Receiver<Flow>,
    lost_bytes: Arc<AtomicU64>,
) -> Option<()> {
    to.as_ref().set_nodelay(true).ok()?;
    let mut buffer = vec![0; 64 << 10];
    loop {
        let is_slow = *flow.borrow() == Flow::Slow;
        let room = if is_slow { fastrand::usize(1..1000) } else { buffer.len() };
        let bytes = tokio::select! {
            read = from.read(&mut buffer[..room]) => read.unwrap_or(0),
            _ = async { flow.wait_for(|flow| *flow == Flow::Down).await.map(drop) } => 0,
        };
        let now = *flow.wait_for(|flow| *flow != Flow::Cut).await.ok()?;
        match now {
            _ if bytes == 0 => return None,
            Flow::Down => return None,
            Flow::Lost => {
                lost_bytes.fetch_add(bytes as u64, Relaxed);
                continue;
            }
            Flow::Late => tokio::time::sleep(DELAY).await,
            Flow::Distant => tokio::time::sleep(DELAY / 5).await,
            Flow::Free | Flow::Slow | Flow::Cut => {}
        }
        to.write_all(&buffer[..bytes]).await.ok()?;
        if is_slow {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
}
