//! The ports that processes of the node listen on, from the kernel's own tables.

use std::{
    collections::BTreeSet,
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use warren_proto::v1;

use super::{
    RESOLVER,
    sockets::{self, address_of},
};

/// A port and its protocol.
type Port = (u32, &'static str);

/// Ports on which processes of the node listen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Listeners {
    open: BTreeSet<Port>,
    /// Ports on IPv4 loopback addresses, which only processes of the node can reach.
    loopback: BTreeSet<(Ipv4Addr, Port)>,
}

impl Listeners {
    /// Reads the current listeners.
    pub(super) fn here() -> Self {
        let mut found = Self::default();
        let sockets =
            sockets::here().inspect_err(|error| tracing::warn!(%error, "the node's TCP ports cannot be listed"));
        // Not those of TCP ingresses: the managers know their ports, and know at once when they are free.
        for socket in sockets.into_iter().flatten().filter(|socket| socket.user != warren_ingress::USER) {
            found.add(SocketAddr::new(socket.listener.address, socket.listener.port), "tcp");
        }
        for file in ["udp", "udp6"] {
            let table = fs::read_to_string(format!("/proc/thread-self/net/{file}")).unwrap_or_default();
            table.lines().skip(1).filter_map(udp_listener).for_each(|at| found.add(at, "udp"));
        }
        found
    }

    fn add(&mut self, at: SocketAddr, protocol: &'static str) {
        let port = (at.port().into(), protocol);
        match at.ip().to_canonical() {
            // The agent's own resolver has an address that is never published.
            ip if ip == RESOLVER => {}
            ip if !ip.is_loopback() => drop(self.open.insert(port)),
            IpAddr::V4(ip) => drop(self.loopback.insert((ip, port))),
            // Ports are never published on the IPv6 loopback address.
            IpAddr::V6(_) => {}
        }
    }

    /// Returns the listeners to report to the manager. The node's ingress has the TCP ports `of_ingress`.
    pub(super) fn to_proto(&self, of_ingress: &[u16]) -> Vec<v1::NodeListener> {
        let listener = |&(port, word): &Port| v1::NodeListener {
            port,
            protocol: if word == "udp" { v1::Protocol::Udp } else { v1::Protocol::Tcp }.into(),
            ingress: word == "tcp" && of_ingress.iter().any(|own| u32::from(*own) == port),
        };
        self.open.iter().map(listener).collect()
    }

    #[cfg(test)]
    pub(super) fn of(ports: &[Port]) -> Self {
        Self { open: ports.iter().copied().collect(), loopback: BTreeSet::new() }
    }

    #[cfg(test)]
    pub(super) fn and_on_loopback(self, ports: &[(Ipv4Addr, Port)]) -> Self {
        Self { loopback: ports.iter().copied().collect(), ..self }
    }

    pub(super) fn contains(&self, port: u32, protocol: &'static str) -> bool {
        self.open.contains(&(port, protocol))
    }

    /// Returns the IPv4 loopback addresses on which a process listens on this port.
    pub(super) fn on_loopback(&self, port: Port) -> impl Iterator<Item = Ipv4Addr> {
        self.loopback.iter().filter(move |(_, known)| *known == port).map(|(address, _)| *address)
    }

    /// Returns the TCP listeners, and the UDP listeners that are also in `before`: UDP clients have a port open for a
    /// moment too.
    pub(super) fn stable(&self, before: &Self) -> Self {
        let open = self.open.iter().filter(|port| port.1 == "tcp" || before.open.contains(*port));
        let loopback = self.loopback.iter().filter(|at| at.1.1 == "tcp" || before.loopback.contains(*at));
        Self { open: open.copied().collect(), loopback: loopback.copied().collect() }
    }
}

/// Parses a line of the kernel's table of UDP sockets. Returns the local address of one that is not connected.
fn udp_listener(line: &str) -> Option<SocketAddr> {
    let mut fields = line.split_whitespace().skip(1);
    let (local, remote) = (address_of(fields.next()?)?, fields.next()?);
    (remote.ends_with(":0000") && local.port() != 0).then_some(local)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn kernel_socket_tables_are_parsed() {
        let parsed = |local: &str, remote: &str| udp_listener(&format!("   0: {local} {remote} 07 00000000:00000000"));
        let at = |text: &str| Some(text.parse().expect("an address"));
        assert_eq!(parsed("00000000:0016", "00000000:0000"), at("0.0.0.0:22"));
        assert_eq!(parsed("0100007F:1F90", "00000000:0000"), at("127.0.0.1:8080"));
        assert_eq!(parsed("010200C0:1F90", "020200C0:0035"), None, "it is connected");
        assert_eq!(parsed("00000000000000000000000001000000:0050", "00000000:0000"), at("[::1]:80"));
        assert_eq!(udp_listener("junk"), None);
        let (before, now) = (Listeners::of(&[(53, "udp")]), Listeners::of(&[(53, "udp"), (99, "udp"), (22, "tcp")]));
        assert_eq!(now.stable(&before), Listeners::of(&[(53, "udp"), (22, "tcp")]));
    }

    #[test]
    fn listening_sockets_of_this_machine_are_found() {
        let (tcp, udp) =
            (TcpListener::bind("0.0.0.0:0").expect("a port"), UdpSocket::bind("0.0.0.0:0").expect("a port"));
        let number = |address: std::io::Result<std::net::SocketAddr>| u32::from(address.expect("an address").port());
        let found = Listeners::here();
        assert!(found.contains(number(tcp.local_addr()), "tcp") && found.contains(number(udp.local_addr()), "udp"));
        let private = TcpListener::bind("127.0.0.1:0").expect("a port");
        let (found, private) = (Listeners::here(), number(private.local_addr()));
        assert!(!found.contains(private, "tcp"));
        assert_eq!(found.on_loopback((private, "tcp")).collect::<Vec<_>>(), [Ipv4Addr::LOCALHOST]);
    }
}
