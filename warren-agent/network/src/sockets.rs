//! Listening TCP sockets of a network namespace, from the kernel's socket tables.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, BufRead as _, BufReader},
    net::{IpAddr, SocketAddr},
    os::fd::AsFd as _,
    path::Path,
};

use netlink_packet_sock_diag::{
    SockDiagMessage,
    constants::{AF_INET, AF_INET6, IPPROTO_TCP},
    inet::{ExtensionFlags, InetRequest, SocketId, StateFlags, nlas::Nla},
};
use rtnetlink::{
    packet_core::{NLM_F_DUMP, NLM_F_REQUEST},
    sys::protocols::NETLINK_SOCK_DIAG,
};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::{exchange, namespace::in_thread};

/// `TCP_LISTEN`, as `/proc/net/tcp` shows it.
const LISTEN: &str = "0A";

/// A TCP socket that listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Listener {
    /// The address that it is bound to.
    pub address: IpAddr,
    /// Its TCP port.
    pub port: u16,
    /// Whether a socket on `::` accepts only IPv6 connections.
    pub only_v6: bool,
}

impl Listener {
    /// Whether the listener can be reached from outside its container, over IPv4 or over IPv6.
    pub fn answers(&self, is_v4: bool) -> bool {
        let address = self.address.to_canonical();
        match address {
            _ if address.is_loopback() => false,
            IpAddr::V4(_) => is_v4,
            IpAddr::V6(v6) if v6.is_unspecified() => !(is_v4 && self.only_v6),
            IpAddr::V6(v6) => !is_v4 && !v6.is_unicast_link_local(),
        }
    }
}

/// A listening socket with its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Socket {
    pub(super) listener: Listener,
    pub(super) user: u32,
    inode: u32,
}

/// Returns the listening sockets in this thread's network namespace.
pub(super) fn here() -> io::Result<Vec<Socket>> {
    dump(StateFlags::LISTEN).or_else(|_| from_files("thread-self"))
}

/// Whether this thread's network namespace has TCP listeners, and no other TCP or UDP socket.
pub(super) fn only_listens() -> io::Result<bool> {
    let read = |file| fs::read_to_string(format!("/proc/thread-self/net/{file}"));
    // The second is missing without IPv6.
    let counts = read("sockstat")? + &read("sockstat6").unwrap_or_default();
    // Like `TCP6: inuse 2`, which leaves out those in TIME_WAIT.
    let lines = counts.lines().filter(|line| line.starts_with("TCP") || line.starts_with("UDP"));
    let in_use: usize = lines.filter_map(|line| line.split(' ').nth(2)?.parse::<usize>().ok()).sum();
    Ok(in_use > 0 && in_use == here()?.len())
}

/// Returns the number of TCP connections to this thread's network namespace whose handshake is not complete.
pub(super) fn handshakes() -> io::Result<usize> {
    Ok(dump(StateFlags::SYN_RECV)?.len())
}

/// Returns the listening sockets in a process's network namespace. With `owners`, only sockets that these processes
/// have open. Blocks while the kernel lists them.
///
/// # Errors
///
/// When the process is gone, or the kernel's table cannot be read.
pub fn listeners(process: u32, owners: Option<&[u32]>) -> io::Result<BTreeSet<Listener>> {
    let namespace = fs::File::open(format!("/proc/{process}/ns/net"))?;
    let found = in_thread(move || {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
        dump(StateFlags::LISTEN)
    });
    // The kernel may lack socket diagnostics, or be unable to load its module.
    let found = found.or_else(|_| from_files(&process.to_string()))?;
    let owned = owners.map(|owners| owners.iter().flat_map(|process| sockets_of(*process)).collect::<BTreeSet<u32>>());
    let is_owned = |inode: &u32| owned.as_ref().is_none_or(|owned| owned.contains(inode));
    Ok(found.into_iter().filter(|socket| is_owned(&socket.inode)).map(|socket| socket.listener).collect())
}

/// Lists the TCP sockets of this thread's network namespace that are in these states. For listeners alone, the kernel does
/// not have to walk the table of established connections.
fn dump(states: StateFlags) -> io::Result<Vec<Socket>> {
    let socket = exchange::open(NETLINK_SOCK_DIAG)?;
    let mut found = Vec::new();
    for (family, socket_id) in [(AF_INET, SocketId::new_v4()), (AF_INET6, SocketId::new_v6())] {
        let request = InetRequest {
            family,
            protocol: IPPROTO_TCP,
            extensions: ExtensionFlags::empty(),
            states: StateFlags::from_bits_retain(states.bits()),
            socket_id,
        };
        let asked = exchange::ask(
            &socket,
            NLM_F_REQUEST | NLM_F_DUMP,
            SockDiagMessage::InetRequest(request),
            |answer: SockDiagMessage| {
                let SockDiagMessage::InetResponse(answer) = answer else { return };
                let only_v6 = answer.nlas.iter().any(|nla| matches!(nla, Nla::SkV6Only(true)));
                let id = &answer.header.socket_id;
                let listener = Listener { address: id.source_address, port: id.source_port, only_v6 };
                found.push(Socket { listener, user: answer.header.uid, inode: answer.header.inode });
            },
        );
        match asked {
            // A kernel without IPv6.
            Err(error) if family == AF_INET6 && error.kind() == io::ErrorKind::NotFound => {}
            other => other?,
        }
    }
    Ok(found)
}

/// Like [`dump`], but reads the files in `/proc` of a process in that namespace. They do not show whether a socket on
/// `::` accepts only IPv6 connections.
fn from_files(process: &str) -> io::Result<Vec<Socket>> {
    let read = |file: &str| -> io::Result<Vec<_>> {
        let lines = BufReader::new(fs::File::open(format!("/proc/{process}/net/{file}"))?).lines();
        // Listening sockets come first, before any number of connections.
        Ok(lines.skip(1).map_while(|line| listener(&line.ok()?)).collect())
    };
    // The second is missing without IPv6.
    Ok([read("tcp")?, read("tcp6").unwrap_or_default()].concat())
}

/// Parses an address and port in the format of these files.
pub(super) fn address_of(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    // Words in native byte order.
    let word = |at: usize| Some(u32::from_str_radix(address.get(at * 8..(at + 1) * 8)?, 16).ok()?.to_ne_bytes());
    let address = match address.len() {
        8 => IpAddr::from(word(0)?),
        32 => {
            let words = [word(0)?, word(1)?, word(2)?, word(3)?];
            IpAddr::from(<[u8; 16]>::try_from(words.concat()).ok()?)
        }
        _ => return None,
    };
    Some(SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?))
}

/// Parses a line of such a file. Returns the socket if it listens.
fn listener(line: &str) -> Option<Socket> {
    let fields: Vec<_> = line.split_whitespace().collect();
    let local = address_of(fields.get(1)?)?;
    let listener = Listener { address: local.ip(), port: local.port(), only_v6: false };
    (*fields.get(3)? == LISTEN).then_some(Socket {
        listener,
        user: fields.get(7)?.parse().ok()?,
        inode: fields.get(9)?.parse().ok()?,
    })
}

/// Returns the inodes of the sockets that a process has open; empty if the process has exited.
fn sockets_of(process: u32) -> Vec<u32> {
    let inode = |path: &Path| {
        let target = fs::read_link(path).ok()?;
        target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    };
    let open = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
    open.filter_map(|entry| inode(&entry.path())).collect()
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr, TcpListener, TcpStream, UdpSocket};

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn any_socket_besides_listeners_may_have_a_client() {
        // SAFETY: only the network of this test's thread changes.
        unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWNET) }.unwrap();
        assert!(std::process::Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
        assert!(!only_listens().unwrap(), "a sandbox may have a network stack of its own");
        let _listeners = ["0.0.0.0:80", "[::]:81"].map(|address| TcpListener::bind(address).unwrap());
        for address in ["0.0.0.0:53", "[::]:53"] {
            assert!(only_listens().unwrap());
            let _socket = UdpSocket::bind(address).unwrap();
            assert!(!only_listens().unwrap());
        }
        let _client = TcpStream::connect("127.0.0.1:81").unwrap();
        assert!(!only_listens().unwrap());
    }

    #[test]
    fn sockets_of_this_process_are_found() {
        let socket = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = socket.local_addr().expect("an address").port();
        let own = std::process::id();
        let expected = Listener { address: Ipv4Addr::LOCALHOST.into(), port, only_v6: false };
        assert!(listeners(own, None).expect("readable").contains(&expected));
        assert!(listeners(own, Some(&[own])).expect("readable").contains(&expected));
        assert!(!listeners(own, Some(&[])).expect("readable").contains(&expected), "nobody's");
        let (by_files, by_kernel) =
            (from_files("self").expect("readable"), dump(StateFlags::LISTEN).expect("readable"));
        let find = |all: &[Socket]| all.iter().find(|socket| socket.listener == expected).copied();
        assert!(find(&by_files).is_some() && find(&by_files) == find(&by_kernel), "{by_files:?}");
        let on_v6 =
            "   1: 00000000000000000000000001000000:0050 00000000000000000000000000000000:0000 0A 0:0 0:0 0 5 0 77 1 0";
        let loopback = Listener { address: Ipv6Addr::LOCALHOST.into(), port: 80, only_v6: false };
        assert_eq!(listener(on_v6), Some(Socket { listener: loopback, user: 5, inode: 77 }));
        assert_eq!(listener(&on_v6.replace(" 0A ", " 01 ")), None, "a connection");
        drop(socket);
        assert!(!listeners(own, None).expect("readable").contains(&expected));
    }
}
