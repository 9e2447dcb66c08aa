//! TCP connections as the kernel sees them at the client's socket.

/// Maximum number of peers of each [`kind`] that a group's connections are counted by.
pub const MAX_PEERS: u64 = 64;
/// Maximum number of open connections that are tracked.
pub const MAX_CONNECTIONS: u32 = 65_536;
/// Maximum length of a peer's name in bytes.
pub const NAME_LEN: usize = 128;

/// An IPv6 address, or an IPv4 address mapped to IPv6, in network byte order.
pub type Address = [u32; 4];

/// Maps an IPv4 address in network byte order to IPv6.
#[inline]
#[must_use]
pub const fn mapped(ipv4: u32) -> Address {
    [0, 0, 0xffff_u32.to_be(), ipv4]
}

/// What a client connects to.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Destination {
    /// The address.
    pub address: Address,
    /// The port, in host byte order.
    pub port: u32,
}

/// Sources of peers' names.
pub mod kind {
    /// The agent has listed the address as that of a service or workload. The name is text.
    pub const WORKLOAD: u32 = 0;
    /// The address was in a DNS answer. The name is the question's, as on the wire.
    pub const DNS: u32 = 1;
    /// There is no name, and the id is one of [`super::unnamed`].
    pub const UNNAMED: u32 = 2;
}

/// Ids of the peers without a name.
pub mod unnamed {
    /// Addresses of which nothing is known.
    pub const EXTERNAL: u64 = 0;
    /// Loopback addresses.
    pub const LOCALHOST: u64 = 1;
    /// Peers beyond [`super::MAX_PEERS`].
    pub const OTHER: u64 = 2;
}

/// What a connection leads to.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Hash of the whole name.
    pub id: u64,
    /// When a connection to it was last attempted.
    pub used_ns: u64,
    /// The name, which ends with a zero unless it is cut; see [`kind`].
    pub name: [u8; NAME_LEN],
}

/// Key of an address from a DNS answer. Each cgroup has its own, so that no workload can name another one's peers.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResolvedKey {
    /// Cgroup of the socket that got the answer.
    pub cgroup: u64,
    /// The address.
    pub address: Address,
}

/// An edge of the service map: the key of a group's connections to a peer.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Edge {
    /// Group of the client; see [`super::group`].
    pub group: u32,
    /// One of [`kind`].
    pub kind: u32,
    /// Id of the peer.
    pub peer: u64,
}

impl Edge {
    /// Returns the key that this edge shares with all that count towards the same [`MAX_PEERS`].
    #[inline]
    #[must_use]
    pub const fn quota(self) -> Self {
        Self { peer: 0, ..self }
    }
}

/// What connections have transferred.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes of payload that the peer has acknowledged.
    pub sent: u64,
    /// Bytes of payload received.
    pub received: u64,
    /// Segments that the client has sent again, including SYNs.
    pub retransmits: u64,
}

/// Totals of an edge's connections that have ended.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Attempts that were answered with a reset, or with "port unreachable".
    pub refused: u64,
    /// Attempts that had no answer when the kernel or the client gave up.
    pub timeout: u64,
    /// Attempts that failed with another error.
    pub unreachable: u64,
    /// What the connections transferred.
    pub traffic: Traffic,
}

/// An open connection, or an attempt. Its key is the socket's cookie.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection {
    /// What it is accounted to.
    pub edge: Edge,
    /// Address of the socket in the kernel.
    pub socket: u64,
    /// When the attempt began; 0 if it is older than the programs.
    pub began_ns: u64,
    /// What it had transferred when the agent last sampled it.
    pub sampled: Traffic,
}

/// Field offsets of a socket, in bytes; see [`super::Offsets`]. `tcp_sock` begins with its `sock`.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SocketOffsets {
    /// `sock_common.skc_cookie`
    pub cookie: u32,
    /// `sock_common.skc_state`
    pub state: u32,
    /// `sock_common.skc_flags`
    pub flags: u32,
    /// `sock.sk_cgrp_data`, which begins with the address of the v2 cgroup.
    pub cgroup: u32,
    /// `sock.sk_err`
    pub error: u32,
    /// `sock.sk_err_soft`
    pub soft_error: u32,
    /// `tcp_sock.bytes_acked`
    pub bytes_acked: u32,
    /// `tcp_sock.bytes_received`
    pub bytes_received: u32,
    /// `tcp_sock.total_retrans`
    pub total_retrans: u32,
    /// `tcp_sock.snd_una`: the first sequence number that is not acknowledged.
    pub snd_una: u32,
    /// `tcp_sock.write_seq`: the sequence number after all that is queued.
    pub write_seq: u32,
    /// `sock.sk_max_ack_backlog`
    pub backlog: u32,
    /// `sock.sk_socket`: null until a process accepts the connection.
    pub owner: u32,
}

super::shared!(Destination, Traffic, Peer, ResolvedKey, Edge, Totals, Connection, SocketOffsets);
