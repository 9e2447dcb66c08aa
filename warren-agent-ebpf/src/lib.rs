//! What the kernel programs and the agent share: the layout of all map values and ring buffer records.
//!
//! Everything in [`abi`] is plain old data without implicit padding, because it is exchanged with the kernel as bytes. It
//! does not use `std`, which the programs do not have. The programs themselves are the binary `warren-probes` of this
//! package; their rules for requests are in [`conversation`], where unit tests can run them.
//!
//! - The programs identify a container by its cgroup's ID in the v2 hierarchy, and take the container's ID from the
//!   last argument of `runc create`.
//! - *create*: execution of `runc create` until its process exits with 0. *start*: execution of `runc start` (or `runc
//!   run`) until the first `execve` in the cgroup by a process whose parent is outside it. *stop*: the first stop
//!   signal from outside until the cgroup is empty.
//! - *ready*: from the end of *start* until the container listens on all declared TCP ports, on other addresses than
//!   loopback.
//! - DNS responses are matched to queries by socket cookie, message ID and transport, which address translation does
//!   not change.
//! - Histograms are base-2 exponential with scale 3 and bucket bounds in seconds, computed with integers. Native and
//!   OTLP histograms are exported without conversion; classic ones have coarser buckets.
//! - TCP connections are counted by a `sock_ops` program (ADR 35). Waits for a CPU are read at `sched_switch`; their
//!   histogram has scale 1.
//! - Requests are the turns of a connection (ADR 52) or the streams of HTTP/2 (ADR 68), by the rules in `conversation.rs`.
#![no_std]

#[cfg(test)]
extern crate std;

pub mod abi;
pub mod conversation;
