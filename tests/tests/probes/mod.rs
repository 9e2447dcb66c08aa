//! What the eBPF programs count and time, in a cluster and in `warren-agent observe`.

mod attribution;
mod connections;
mod contention;
pub(crate) mod dns;
mod failing_names;
mod lifecycle;
mod loading;
mod object;
mod packets;
mod reload;
mod requests;
