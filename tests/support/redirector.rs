//! A web server that has moved. Its answers announce a long body, which never comes.

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;

use rustls::{ServerConfig, ServerConnection, StreamOwned};

/// Starts a server that answers each request with `status`, and with its path behind `target` as the location. Gives
/// its URL.
pub(crate) fn redirector(tls: Option<Arc<ServerConfig>>, status: u16, target: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port should be free");
    let scheme = if tls.is_some() { "https" } else { "http" };
    let (url, target) = (format!("{scheme}://{}", listener.local_addr().expect("it is bound")), target.to_owned());
    std::thread::spawn(move || {
        for socket in listener.incoming().map_while(Result::ok) {
            // The server under test may have given up.
            let _ = match tls.clone().map(|tls| ServerConnection::new(tls).expect("the configuration is usable")) {
                Some(session) => redirect(StreamOwned::new(session, socket), status, &target),
                None => redirect(socket, status, &target),
            };
        }
    });
    url
}

fn redirect(stream: impl Read + Write, status: u16, target: &str) -> io::Result<()> {
    let (mut stream, mut line) = (BufReader::new(stream), String::new());
    stream.read_line(&mut line)?;
    let path = line.split(' ').nth(1).unwrap_or_default();
    let answer = format!(
        "HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Length: 99999\r\nLocation: {target}{path}\r\n\r\n"
    );
    stream.get_mut().write_all(answer.as_bytes())?;
    // Closing with unread input would reset the connection.
    io::copy(&mut stream, &mut io::sink()).map(drop)
}
