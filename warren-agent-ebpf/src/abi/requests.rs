//! Requests on TCP connections, as the kernel sees them at the sockets of clients and servers.

mod ending;
pub mod protocol;
pub mod reason;
mod socket;

use warren_histogram::Histogram;

pub use self::{
    ending::Ending,
    socket::{Socket, StreamKey},
};

/// Maximum number of sockets that are followed.
pub const MAX_SOCKETS: u32 = 131_072;
/// Maximum number of HTTP/2 streams that await their responses.
pub const MAX_STREAMS: u32 = 32_768;
/// The [`super::tcp::Edge::kind`] under which a group's servers count. Such an edge has no peer.
pub const SERVED: u32 = u32::MAX;

/// Rejected requests by [`protocol`]. Not a part of [`Requests`], whose layout all releases share.
pub type Rejections = [u64; 8];

/// Requests that have ended.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requests {
    /// By [`protocol`] and [`Ending`]. The lengths are powers of two, so that a mask bounds an index.
    pub counts: [[u64; 4]; 8],
    /// Times from the last byte of a request to the first of its response.
    pub durations: Histogram,
}

impl Requests {
    /// No requests.
    pub const NONE: Self = Self { counts: [[0; 4]; 8], durations: Histogram::EMPTY };

    /// Adds all of `other`.
    pub fn merge(&mut self, other: &Self) {
        for (sum, count) in self.counts.as_flattened_mut().iter_mut().zip(other.counts.as_flattened()) {
            *sum += count;
        }
        self.durations.merge(&other.durations);
    }
}

super::shared!(Requests, Socket, StreamKey, socket::Session, socket::Stream);
