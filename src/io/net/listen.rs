//! Ports: from hosts to listening sockets, one for each shard.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::time::Duration;

use crate::host::predecessor::tried_while;
use socket2::{Domain, Protocol, Socket, Type};

/// Connections that the kernel queues per listener until they are accepted.
const BACKLOG: i32 = 1024;

/// The addresses of a host, which is a number or a name: of a name the first of each family, since clients of that name
/// try either, and that of IPv4 first. All addresses of IPv4 mean those of IPv6 as well where there are any, as in the
/// reference.
///
/// # Errors
/// When the name does not resolve.
pub(crate) fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let addresses = first_of_each_family((host, port).to_socket_addrs()?);
    let all = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), port);
    match addresses[..] {
        [] => Err(io::ErrorKind::NotFound.into()),
        [only] if only.ip() == IpAddr::V4(Ipv4Addr::UNSPECIFIED) && socket(all).is_ok() => Ok(vec![all]),
        _ => Ok(addresses),
    }
}

fn first_of_each_family(addresses: impl Iterator<Item = SocketAddr> + Clone) -> Vec<SocketAddr> {
    let families = [SocketAddr::is_ipv4, SocketAddr::is_ipv6];
    families.into_iter().filter_map(|is_one| addresses.clone().find(is_one)).collect()
}

/// For each of `count` shards a listening socket on each of the addresses, all with the same port. Tried again for
/// `timeout` while an address is in use: whoever has it may be about to leave.
///
/// # Errors
/// When an address cannot be had. The machine may lack the second one's family.
pub(crate) fn bind_with_retries(
    addresses: &[SocketAddr],
    count: usize,
    timeout: Duration,
) -> io::Result<Vec<Vec<TcpListener>>> {
    tried_while(timeout, |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse, || bind_all(addresses, count))
}

fn bind_all(addresses: &[SocketAddr], count: usize) -> io::Result<Vec<Vec<TcpListener>>> {
    let mut all: Vec<Vec<TcpListener>> = (0..count).map(|_| Vec::with_capacity(addresses.len())).collect();
    let mut port = None;
    for address in addresses {
        let mut address = *address;
        address.set_port(port.unwrap_or(address.port()));
        match bind(address, count) {
            Err(error) if port.is_some() && is_of_no_family(&error) => {}
            outcome => {
                let listeners = outcome?;
                port = listeners.first().map(TcpListener::local_addr).transpose()?.map(|address| address.port());
                all.iter_mut().zip(listeners).for_each(|(all, listener)| all.push(listener));
            }
        }
    }
    Ok(all)
}

/// Whether the machine has no address of this family, although a name means one.
fn is_of_no_family(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrNotAvailable || error.raw_os_error() == Some(libc::EAFNOSUPPORT)
}

/// Where these sockets listen.
///
/// # Errors
/// When the kernel does not tell.
pub(crate) fn addresses(listeners: &[TcpListener]) -> io::Result<Vec<SocketAddr>> {
    listeners.iter().map(TcpListener::local_addr).collect()
}

/// One listening socket per shard on the same address.
///
/// A first socket without SO_REUSEPORT finds out whether the port is free: with the option alone two servers of one
/// user could share a port without noticing. It does not listen: who connected to it would be turned away.
fn bind(address: SocketAddr, count: usize) -> io::Result<Vec<TcpListener>> {
    let socket = |address: SocketAddr, shared: bool| -> io::Result<TcpListener> {
        let socket = socket(address)?;
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(shared)?;
        socket.bind(&address.into())?;
        if shared {
            socket.set_nonblocking(true)?;
            socket.listen(BACKLOG)?;
        }
        Ok(socket.into())
    };
    let probe = socket(address, false)?;
    let address = probe.local_addr()?;
    drop(probe);
    (0..count).map(|_| socket(address, true)).collect()
}

/// A socket that is not bound yet. One for all addresses of IPv6 takes connections of IPv4 as well.
fn socket(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    /// A name that means addresses of both families is listened on at one of each, under one port, in whichever order
    /// they were found.
    #[test]
    fn a_name_of_both_families() {
        let found = ["[::1]:0", "127.0.0.1:0", "[::2]:0", "127.0.0.2:0"].map(|text| text.parse().unwrap());
        let chosen = first_of_each_family(found.into_iter());
        assert_eq!(chosen, [found[1], found[0]]);
        let shards = bind_with_retries(&chosen, 2, Duration::from_secs(1)).unwrap();
        let [first, second] = addresses(&shards[0]).unwrap()[..] else { panic!("two addresses: {shards:?}") };
        assert_eq!((first.ip(), second.ip(), first.port()), (found[1].ip(), found[0].ip(), second.port()));
        assert_eq!(addresses(&shards[1]).unwrap(), [first, second]);
        for address in [first, second] {
            TcpStream::connect(address).unwrap();
        }
    }

    /// An address that the machine does not have is left out beside one that it has, and refused alone.
    #[test]
    fn a_family_that_is_not_there() {
        let [here, nowhere] = ["127.0.0.1:0", "[2001:db8::1]:0"].map(|text| text.parse().unwrap());
        assert_eq!(bind_with_retries(&[here, nowhere], 1, Duration::from_secs(1)).unwrap()[0].len(), 1);
        let refused = bind_with_retries(&[nowhere], 1, Duration::from_secs(1)).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::AddrNotAvailable);
    }
}
