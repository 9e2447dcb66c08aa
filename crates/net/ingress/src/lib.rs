//! The ingress of a node: forwards HTTP requests to the containers of services.
//!
//! It is a process of its own, without privileges, so that connections outlive restarts and upgrades of the agent. The
//! agent starts it with the listening sockets, and sends the configuration over a Unix socket ([`control`]).
//!
//! Connections and requests pass through the modules in about this order:
//!
//! | module | subject |
//! |---|---|
//! | [`program`] | start of the process |
//! | [`control`] | requests of the agent |
//! | `server` | connections of clients |
//! | `workers` | the threads that serve them |
//! | `coalesce` | fewer writes on HTTP/2 connections |
//! | `handshake` | TLS handshakes |
//! | `validation` | handshakes of ACME servers that validate a host |
//! | `passthrough` | connections to TCP ingresses, and those whose TLS a container terminates |
//! | `proxy_protocol` | addresses of clients behind load balancers that forward TCP |
//! | `forward` | one request |
//! | `client`, `forwarded` | address and certificate of a client, also behind load balancers |
//! | `policy` | which clients are served, and what is changed in requests and responses |
//! | `rate_limit` | how many requests each client may send |
//! | `auth` | asks a service whether a request may be forwarded |
//! | `cors` | which sites' scripts may read responses |
//! | `web_ui` | requests for the shared web UI |
//! | `headers` | which headers are forwarded |
//! | `hash` | which requests the same container gets |
//! | `endpoint`, `early_response` | connections to a container |
//! | `waiting` | requests that wait for a container, or because their ingress is paused |
//! | `uptime` | checks of monitors, which neither wake a service nor keep it awake |
//! | `mirror` | copies of requests for another service |
//! | `error_page` | bodies that users define for error responses |
//! | `compress` | compression of responses |
//! | `exchange`, `body` | metrics and bodies of a request |
//! | `abort` | ends a response that takes too long |
//! | `access_log` | lines of the access log |
//! | `trace`, `span` | trace context and spans of requests |
//! | `config` | rules, endpoints and certificates |
//! | `metrics` | counts and durations |
//! | `samples` | outcomes of requests by container |

mod abort;
mod access_log;
mod auth;
mod body;
mod client;
mod coalesce;
mod compress;
mod config;
pub mod control;
mod cors;
mod early_response;
mod endpoint;
mod error_page;
mod exchange;
mod forward;
mod forwarded;
mod handshake;
mod hash;
mod headers;
mod metrics;
mod mirror;
mod outgoing;
mod passthrough;
mod policy;
pub mod program;
mod proxy_protocol;
mod rate_limit;
mod routes;
mod samples;
mod server;
mod span;
mod trace;
mod uptime;
mod validation;
mod waiting;
mod web_ui;
mod workers;

pub use policy::network;
pub use server::{Control, Listeners, run};

/// User and group ID of the process. No other program uses them.
pub const USER: u32 = 65_533;
