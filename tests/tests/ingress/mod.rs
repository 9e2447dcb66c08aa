//! HTTP, HTTPS and TCP through the nodes' ingress.

mod framing;
mod routes;
pub(crate) mod serving;
pub(crate) mod suites;
mod traffic;
