//! One connection of an MQTT client. Its user queues packets and takes those that have come; it repeats nothing.

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::packet::{Input, Output, Packet, Session};
use crate::connection::TIMEOUT;
use crate::failure::{Failure, Outcome};
use crate::pinger::Pinging;
use crate::units::ServerUrl;

pub(crate) struct Device {
    socket: TcpStream,
    pub(crate) input: Input,
    pub(crate) output: Output,
    /// The server had a session for it.
    pub(crate) is_resumed: bool,
}

impl Device {
    /// Connects, and waits until the server has accepted it.
    pub(crate) async fn open(url: &ServerUrl, id: &str, session: Session) -> Outcome<Device> {
        let socket = timeout(TIMEOUT, TcpStream::connect((url.host.as_str(), url.port))).await;
        let socket = socket.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let socket = socket.map_err(Failure::during(format_args!("cannot connect to {}", url.place())))?;
        socket.set_nodelay(true)?;
        let mut device = Device { socket, input: Input::default(), output: Output::default(), is_resumed: false };
        device.output.connect(id, session, url.login.as_ref());
        device.is_resumed = match device.receive().await? {
            Packet::Connack { is_present, code: 0 } => is_present,
            Packet::Connack { code, .. } => return Err(Failure::new(format!("the server refuses CONNECT: {code}"))),
            other => return Err(other.unexpected()),
        };
        Ok(device)
    }

    /// Waits until all filters are granted this QoS. No message may come before that.
    pub(crate) async fn subscribe(&mut self, filters: &[String], qos: u8) -> Outcome<()> {
        self.output.subscribe(filters, qos);
        match self.receive().await? {
            Packet::Suback(granted) if granted == vec![qos; filters.len()] => Ok(()),
            Packet::Suback(granted) => Err(Failure::new(format!("the server answers SUBSCRIBE with {granted:x?}"))),
            other => Err(other.unexpected()),
        }
    }

    /// Waits for the next packet.
    pub(crate) async fn receive(&mut self) -> Outcome<Packet<'_>> {
        while !self.input.has_packet() {
            self.exchange().await?;
        }
        Ok(self.input.take()?.expect("a packet is complete"))
    }

    /// Writes what is queued until something has been read. Nothing is lost if the future is dropped.
    pub(crate) async fn exchange(&mut self) -> Outcome<()> {
        match timeout(TIMEOUT, self.transfer()).await.map_err(|_| Failure::new("the server sends nothing more"))? {
            Ok(0) => Err(Failure::new("the server closed a connection")),
            read => read.map(drop).map_err(closed),
        }
    }

    /// Writes as much of what is queued as the socket takes at once.
    pub(crate) fn send(&mut self) -> Outcome<()> {
        if !self.output.0.is_empty() {
            match self.socket.try_write(&self.output.0) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => drop(self.output.0.drain(..written.map_err(closed)?)),
            }
        }
        Ok(())
    }

    /// Writes all that is queued, and reads nothing.
    pub(crate) async fn write(&mut self) -> Outcome<()> {
        let written = timeout(TIMEOUT, self.socket.write_all(&self.output.0)).await;
        self.output.0.clear();
        written.map_err(|_| Failure::new("the server does not read"))?.map_err(closed)
    }

    /// Sends DISCONNECT, and waits until the server has closed the connection: only then is the session absent.
    pub(crate) async fn leave(mut self) -> Outcome<()> {
        self.output.disconnect();
        let end = timeout(TIMEOUT, async { while matches!(self.transfer().await, Ok(1..)) {} }).await;
        end.map_err(|_| Failure::new("the server keeps a connection after DISCONNECT"))
    }

    /// Returns the number of bytes read.
    async fn transfer(&mut self) -> io::Result<usize> {
        let ((mut reader, mut writer), output) = (self.socket.split(), &mut self.output.0);
        let input = self.input.room();
        loop {
            tokio::select! {
                biased;
                written = writer.write(output), if !output.is_empty() => drop(output.drain(..written?)),
                read = reader.read_buf(input) => return read,
            }
        }
    }
}

impl Pinging for Device {
    async fn connect(url: &ServerUrl) -> Outcome<Device> {
        Device::open(url, &format!("ping{:08x}", fastrand::u32(..)), Session::Clean).await
    }

    async fn ping(&mut self) -> Outcome<()> {
        self.output.ping();
        match self.receive().await? {
            Packet::Pingresp => Ok(()),
            other => Err(other.unexpected()),
        }
    }
}

fn closed(error: io::Error) -> Failure {
    Failure::new(format!("the server closed a connection ({error})"))
}
