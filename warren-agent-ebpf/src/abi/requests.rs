//! Requests on TCP connections, as the kernel sees them at the sockets of clients and servers.

mod socket;

use warren_histogram::Histogram;

pub use self::socket::{Socket, StreamKey};

/// Maximum number of sockets that are followed.
pub const MAX_SOCKETS: u32 = 131_072;
/// Maximum number of HTTP/2 streams that await their responses.
pub const MAX_STREAMS: u32 = 32_768;
/// The [`super::tcp::Edge::kind`] under which a group's servers count. Such an edge has no peer.
pub const SERVED: u32 = u32::MAX;

/// Protocols, which are told by content and never by port.
pub mod protocol {
    /// Any that is not recognized.
    pub const OTHER: u8 = 0;
    /// Anything under TLS.
    pub const TLS: u8 = 1;
    /// HTTP/2 in clear text. Its requests are its streams, not its turns.
    pub const HTTP2: u8 = 2;
    /// HTTP/1.0 and 1.1.
    pub const HTTP: u8 = 3;
    /// That of PostgreSQL.
    pub const POSTGRESQL: u8 = 4;
    /// That of MySQL and its forks.
    pub const MYSQL: u8 = 5;
    /// RESP, that of Redis and its forks.
    pub const REDIS: u8 = 6;
    /// Values of the label `protocol`, by number.
    pub const NAMES: [&str; 7] = ["other", "tls", "http2", "http", "postgresql", "mysql", "redis"];

    /// Whether the first bytes of a protocol tell which messages await a response, and whether that is a failure.
    #[inline]
    #[must_use]
    pub const fn is_readable(protocol: u8) -> bool {
        protocol >= HTTP2
    }
}

/// How a request has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The response is a success.
    Ok,
    /// The response is an error.
    Failed,
    /// There was no response.
    Unanswered,
    /// There was a response, which cannot be read.
    Answered,
    /// The server does not admit the client: the login has failed, or the server is starting.
    Denied,
    /// The response is an error that applications expect. It counts as a success, and in [`Rejections`].
    Rejected,
}

impl Ending {
    /// Those that are counted apart, each with its value of the label `result`.
    pub const NAMED: [(Self, &str); 4] =
        [(Self::Ok, "ok"), (Self::Failed, "failed"), (Self::Unanswered, "unanswered"), (Self::Answered, "answered")];

    /// Returns its index in [`Requests::counts`].
    #[inline]
    #[must_use]
    pub const fn column(self) -> usize {
        match self {
            Self::Denied => Self::Failed as usize,
            Self::Rejected => Self::Ok as usize,
            _ => self as usize,
        }
    }
}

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
