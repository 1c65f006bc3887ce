//! One connection as the client of a NATS server: for `outer`, `cli::remote`, `leat store import` and `leat-bench`.

use std::io;
use std::time::Duration;

use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::wire::client::{ClientError, OwnedMessage, ServerCommand, ServerInfo};
use crate::wire::tls::{ClientContext, TlsOptions};

type Result<T> = std::result::Result<T, ClientError>;

pub(super) const READ_BYTES: usize = 64 << 10;

/// A socket, or TLS on one.
pub trait Socket: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Socket for T {}

/// It answers PING and follows INFO while it waits, fails at `-ERR`, and never reconnects.
pub struct NatsClient<S = Box<dyn Socket>> {
    /// The socket, and what has been read from it.
    pub input: CommandReader<S>,
    /// Is written before the next wait.
    pub output: Vec<u8>,
    /// Of `output`, which is cleared when that is all.
    written: usize,
    /// The latest one.
    pub info: ServerInfo,
    /// For each single read and write.
    timeout: Duration,
}

/// What a client waits for.
pub enum Received {
    /// A message, after its sid.
    Message(u64, OwnedMessage),
    /// The answer to the oldest PING.
    Pong,
}

/// When and how a client uses TLS. The files are read for each connection.
pub(crate) struct ClientTls {
    pub(crate) options: TlsOptions,
    /// TLS is used even if the server does not require it.
    pub(crate) is_required: bool,
    /// The handshake comes before INFO.
    pub(crate) is_first: bool,
    /// Is told of options that have no effect.
    pub(crate) warn: fn(&String),
}

impl ClientTls {
    /// A client without a timeout that is ready to log in. With TLS, the server's certificate has to be for `name`.
    pub(crate) async fn open(&self, socket: TcpStream, name: &str) -> Result<NatsClient> {
        socket.set_nodelay(true)?;
        let socket = if self.is_first { self.secure(Box::new(socket), name).await? } else { Box::new(socket) };
        let mut client = NatsClient::open(socket, Duration::MAX).await?;
        if !self.is_first && (self.is_required || client.info.tls_required) {
            if !client.info.tls_required && !client.info.tls_available {
                return Err(ClientError::NoTls);
            }
            // Whatever else has come in clear is left behind.
            client.input = CommandReader::new(self.secure(client.input.socket, name).await?);
        }
        Ok(client)
    }

    async fn secure(&self, socket: Box<dyn Socket>, name: &str) -> Result<Box<dyn Socket>> {
        let context = ClientContext::load(&self.options).map_err(|error| io::Error::other(error.to_string()))?;
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        let secured = TlsConnector::from(context.config).connect(name, socket).await.map_err(ClientError::Handshake)?;
        context.warnings.iter().for_each(self.warn);
        Ok(Box::new(secured))
    }
}

impl<S: Socket> NatsClient<S> {
    /// Waits for the server's INFO. No read or write may take longer than `limit`.
    pub async fn open(socket: S, limit: Duration) -> Result<Self> {
        let mut input = CommandReader::new(socket);
        loop {
            timeout(limit, input.receive()).await.map_err(|_| ClientError::ReadTimeout)??;
            if let Some(greeting) = input.take()? {
                return Ok(Self { info: greeting.info()?, input, output: Vec::new(), written: 0, timeout: limit });
            }
        }
    }

    /// Sends commands such as CONNECT, and waits until the server has carried them out. Drops messages meanwhile.
    pub async fn execute(&mut self, commands: &[u8]) -> Result<()> {
        self.output.extend(commands.iter().chain(b"PING\r\n"));
        while let Received::Message(..) = self.receive().await? {}
        self.send(b"").await
    }

    /// Writes the output, and then `more` without copying it. If the future is dropped, the unwritten output stays.
    pub async fn send(&mut self, mut more: &[u8]) -> Result<()> {
        while !self.output.is_empty() || !more.is_empty() {
            let bytes = if self.output.is_empty() { more } else { &self.output[self.written..] };
            match timeout(self.timeout, self.input.socket.write(bytes))
                .await
                .map_err(|_| ClientError::WriteTimeout)??
            {
                0 => return Err(ClientError::Closed),
                written if self.output.is_empty() => more = &more[written..],
                written if written < bytes.len() => self.written += written,
                _ => {
                    self.output.clear();
                    self.written = 0;
                }
            }
        }
        Ok(self.input.socket.flush().await?)
    }

    /// Waits for the next message. Nothing is lost if the future is dropped.
    pub(crate) async fn message(&mut self) -> Result<OwnedMessage> {
        match self.receive().await? {
            Received::Message(_, message) => Ok(message),
            Received::Pong => Err(ClientError::Unexpected("PONG".into())),
        }
    }

    async fn receive(&mut self) -> Result<Received> {
        loop {
            if let Some(received) = self.take()? {
                return Ok(received);
            }
            self.send(b"").await?;
            timeout(self.timeout, self.input.receive()).await.map_err(|_| ClientError::ReadTimeout)??;
        }
    }

    /// The next message or PONG that has been read already.
    pub fn take(&mut self) -> Result<Option<Received>> {
        while let Some(command) = self.input.take()? {
            match command.verb {
                b"MSG" | b"HMSG" => return command.message().map(|(sid, it)| Some(Received::Message(sid, it))),
                b"PONG" => return Ok(Some(Received::Pong)),
                b"PING" => self.output.extend_from_slice(b"PONG\r\n"),
                b"+OK" => {}
                b"-ERR" => return Err(ClientError::Refused(command.arguments.into())),
                _ => self.info = command.info()?,
            }
        }
        Ok(None)
    }
}

/// Cuts what a socket delivers into commands.
pub struct CommandReader<S> {
    socket: S,
    received: Vec<u8>,
    taken: usize,
}

impl<S: AsyncRead + Unpin> CommandReader<S> {
    pub(super) fn new(socket: S) -> Self {
        Self { socket, received: Vec::new(), taken: 0 }
    }

    /// The next command that has been read already.
    pub(crate) fn take(&mut self) -> Result<Option<ServerCommand<'_>>> {
        let parsed = ServerCommand::parse(&self.received[self.taken..])?;
        self.taken += parsed.map_or(0, |(_, bytes)| bytes);
        Ok(parsed.map(|(command, _)| command))
    }

    /// Reads once. Nothing is lost if the future is dropped.
    pub async fn receive(&mut self) -> Result<()> {
        self.received.drain(..std::mem::take(&mut self.taken));
        if self.received.is_empty() {
            self.received.shrink_to(2 * READ_BYTES);
        }
        self.received.reserve(READ_BYTES);
        if self.socket.read_buf(&mut self.received).await? == 0 { Err(ClientError::Closed) } else { Ok(()) }
    }
}

impl<S: Socket> CommandReader<S> {
    /// For reading and writing at the same time.
    pub(crate) fn split(self) -> (CommandReader<ReadHalf<S>>, WriteHalf<S>) {
        let (socket, writer) = tokio::io::split(self.socket);
        (CommandReader { socket, received: self.received, taken: self.taken }, writer)
    }

    /// The socket, and what has been read and not taken.
    pub fn into_parts(mut self) -> (S, Vec<u8>) {
        (self.socket, self.received.split_off(self.taken))
    }
}
