//! DNS server for the containers of one node.
//!
//! [`Zone`] answers the cluster's own names from immutable tables and does no I/O. [`serve`] exposes it over UDP and
//! TCP, forwards all other questions to the node's resolvers, and caches their answers. The cluster's own names, and
//! the reverse names of its own addresses, are never forwarded.
//!
//! | name, with or without the cluster's domain | answer |
//! |---|---|
//! | `web` | addresses of the ready containers, in random order; in endpoint mode VIP the virtual addresses |
//! | `web-2` | addresses of the container in slot 2 |
//! | `vip.web` | virtual addresses of the service |
//! | `_http._tcp.web` | SRV records: the port named `http` of each ready container |
//!
//! These names are those of the client's own stack. Followed by a stack and the domain, as in `web.prod.warren`, they
//! are that stack's.

mod exchange;
mod fast;
mod forward;
mod server;
mod zone;

pub use fast::record_header;
pub use forward::{Forwarder, Upstreams};
pub use server::{BindError, Clients, Limits, Observer, Origin, Sockets, serve};
pub use zone::{Answer, Zone, search_domain};
