//! The sockets whose requests are followed.

pub(super) use crate::conversation::http2::{Session, Stream};
use crate::{abi::tcp::Edge, conversation::Conversation};

/// One end of an established connection. Its key is the socket's cookie.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Socket {
    /// What its requests are accounted to. That of a server has the kind [`super::SERVED`].
    pub edge: Edge,
    /// The cgroup of a server in a cluster, for which its requests count too; otherwise 0.
    pub cgroup: u64,
    /// 1 for a server whose client is in the same container, and so may be a health check.
    pub is_local: u32,
    /// 1 if it is older than the programs.
    pub is_adopted: u32,
    /// Address of the socket in the kernel.
    pub address: u64,
    /// The sequence number after the latest data that it has sent.
    pub sent_to: u32,
    /// The sequence number after the latest data that it has received.
    pub received_to: u32,
    /// Whose turn it is.
    pub conversation: Conversation,
}

/// Identifies a stream of HTTP/2 at one end of its connection.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StreamKey {
    /// That of its socket.
    pub cookie: u64,
    /// Its number on the connection.
    pub id: u64,
}
