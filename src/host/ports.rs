//! The ports file: tells other programs which ports were chosen.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use serde::Serialize;

/// The URLs of each listener.
#[derive(Default, Serialize)]
pub(crate) struct Ports {
    pub(crate) nats: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) monitoring: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) cluster: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) websocket: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) mqtt: Vec<String>,
}

/// The file on disk; dropping this removes it.
#[derive(Debug)]
pub(crate) struct PortsFile {
    path: PathBuf,
}

/// Writes `nats-server_<pid>.ports` into `dir`: whoever sees the file sees all of it. The name is the reference's, so
/// that tools which wait for it find it.
pub(crate) fn write(dir: &Path, pid: u32, ports: &Ports) -> io::Result<PortsFile> {
    let path = dir.join(format!("nats-server_{pid}.ports"));
    let temporary = dir.join(format!(".nats-server_{pid}.ports.new"));
    let text = serde_json::to_vec(ports)?;
    let written = fs::write(&temporary, text).and_then(|()| fs::rename(&temporary, &path));
    if let Err(error) = written {
        // The first error is the one to report; a leftover temporary file is harmless.
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    Ok(PortsFile { path })
}

/// The URLs under which a socket that listens on `address` can be reached: one for each address of this machine, by
/// network interface, if it listens on all of them.
#[must_use]
pub(crate) fn urls(scheme: &str, address: SocketAddr) -> Vec<String> {
    let url = |ip: IpAddr| format!("{scheme}://{}", SocketAddr::new(ip, address.port()));
    if !address.ip().is_unspecified() {
        return vec![url(address.ip())];
    }
    let ips = machine_addresses();
    let urls: Vec<String> = ips.into_iter().filter(|ip| ip.is_ipv4() || address.is_ipv6()).map(url).collect();
    if urls.is_empty() {
        tracing::warn!("The ports file names 127.0.0.1 only: the addresses of this machine cannot be read");
        // Whoever reads the file is on this machine.
        return vec![url(Ipv4Addr::LOCALHOST.into())];
    }
    urls
}

/// This machine's addresses, as far as they can be read.
pub(crate) fn machine_addresses() -> Vec<IpAddr> {
    interface_addresses().unwrap_or_else(|_| routed_addresses(Path::new("/proc/self/net")))
}

/// This machine's addresses, by network interface. The kernel is asked through a netlink socket, which hardened units
/// forbid.
fn interface_addresses() -> io::Result<Vec<IpAddr>> {
    let mut interfaces = if_addrs::get_if_addrs()?;
    interfaces.sort_by_key(|interface| interface.index);
    Ok(interfaces.iter().map(if_addrs::Interface::ip).collect())
}

/// The same addresses, from files that need no socket; those of the loopback interface come first.
fn routed_addresses(tables: &Path) -> Vec<IpAddr> {
    let read = |name| fs::read_to_string(tables.join(name)).unwrap_or_default();
    let mut ips: Vec<IpAddr> = local_v4(&read("fib_trie")).into_iter().map(IpAddr::V4).collect();
    ips.extend(local_v6(&read("if_inet6")).map(IpAddr::V6));
    ips.sort_by_key(|ip| !ip.is_loopback());
    ips
}

/// Addresses of IPv4 in the table of routes: those with a line `/32 host LOCAL` behind theirs. Each may stand there
/// several times.
fn local_v4(fib_trie: &str) -> Vec<Ipv4Addr> {
    let lines = fib_trie.lines().map(str::trim);
    let pairs = lines.clone().zip(lines.skip(1)).filter(|(_, next)| *next == "/32 host LOCAL");
    let mut ips: Vec<Ipv4Addr> = pairs.filter_map(|(line, _)| line.strip_prefix("|-- ")?.parse().ok()).collect();
    ips.sort_unstable();
    ips.dedup();
    ips
}

/// Addresses of IPv6: each line begins with one, in 32 hexadecimal digits. Those that need the name of an interface
/// beside them are of no use in a URL.
fn local_v6(if_inet6: &str) -> impl Iterator<Item = Ipv6Addr> {
    let addresses = if_inet6.lines().filter_map(|line| line.split_ascii_whitespace().next());
    let addresses = addresses.filter_map(|digits| u128::from_str_radix(digits, 16).ok()).map(Ipv6Addr::from);
    addresses.filter(|ip| !ip.is_unicast_link_local())
}

impl Drop for PortsFile {
    fn drop(&mut self) {
        // Somebody may have removed it already; at exit there is nothing left to do about it.
        let _ = fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_can_be_connected_to() {
        let listed = |address: &str| urls("nats", address.parse().expect("an address"));
        assert_eq!(listed("127.0.0.1:4222"), ["nats://127.0.0.1:4222"]);
        assert_eq!(listed("[::1]:4222"), ["nats://[::1]:4222"]);
        let of_both = listed("[::]:4222");
        assert_eq!(of_both[0], "nats://127.0.0.1:4222");
        assert!(of_both.iter().all(|url| !url.contains("0.0.0.0") && !url.contains("[::]")), "{of_both:?}");
        let of_v4 = listed("0.0.0.0:4222");
        assert!(of_v4.iter().all(|url| of_both.contains(url) && !url.contains('[')), "{of_v4:?}");
    }

    /// Without netlink the same addresses are found, and what is no address of this machine is none.
    #[test]
    fn addresses_without_netlink() {
        let found = routed_addresses(Path::new("/proc/self/net"));
        let asked = interface_addresses().expect("nobody forbids netlink here");
        assert!(found[0] == Ipv4Addr::LOCALHOST && found.iter().all(|ip| asked.contains(ip)), "{found:?}, {asked:?}");
        let dir = tempfile::tempdir().unwrap();
        let routes = "Main:\n  +-- 0.0.0.0/0 3 0 5\n     |-- 0.0.0.0\n        /0 universe UNICAST\n     |-- 10.0.0.7\n        \
                      /32 host LOCAL\n     |-- 10.0.0.255\n        /32 link BROADCAST\n     |-- 127.0.0.0\n        /8 host \
                      LOCAL\n     |-- 127.0.0.1\n        /32 host LOCAL\nLocal:\n     |-- 127.0.0.1\n        /32 host LOCAL\n";
        fs::write(dir.path().join("fib_trie"), routes).unwrap();
        fs::write(
            dir.path().join("if_inet6"),
            "fe800000000000000000000000000001 02 40 20 80 eth0\n\
                      20010db8000000000000000000000007 02 40 00 80 eth0\n",
        )
        .unwrap();
        let ips: Vec<String> = routed_addresses(dir.path()).iter().map(IpAddr::to_string).collect();
        assert_eq!(ips, ["127.0.0.1", "10.0.0.7", "2001:db8::7"]);
        assert_eq!(routed_addresses(&dir.path().join("none")), [] as [IpAddr; 0]);
    }

    /// The file has the reference's name and content, and is gone with its guard.
    #[test]
    fn lives_as_long_as_its_guard() {
        let dir = tempfile::tempdir().unwrap();
        let nats = || Ports { nats: vec!["nats://127.0.0.1:4222".to_owned()], ..Ports::default() };
        let monitoring = vec!["http://127.0.0.1:8222".to_owned()];
        let file = write(dir.path(), 42, &Ports { monitoring, ..nats() }).unwrap();
        assert_eq!(file.path, dir.path().join("nats-server_42.ports"));
        assert_eq!(
            fs::read_to_string(&file.path).unwrap(),
            r#"{"nats":["nats://127.0.0.1:4222"],"monitoring":["http://127.0.0.1:8222"]}"#
        );
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        drop(file);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        let file = write(dir.path(), 42, &nats()).unwrap();
        assert_eq!(fs::read_to_string(&file.path).unwrap(), r#"{"nats":["nats://127.0.0.1:4222"]}"#);
        assert!(write(&dir.path().join("none"), 42, &nats()).is_err());
    }
}
