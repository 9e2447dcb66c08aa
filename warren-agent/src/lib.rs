//! Warren's node agent.
//!
//! It runs the containers that a manager assigns to its node, times containers and DNS queries in the kernel
//! ([`probes`]), and reports status and telemetry. [`observe`] runs the probes alone, beside any container engine.
//!
//! Modules only use those in the same row or below:
//!
//! | module | content |
//! |---|---|
//! | [`cli`] | command line |
//! | [`observe`] | the probes alone, beside any container engine |
//! | `attribution` | names of the containers of other engines |
//! | [`agent`] | assembly of the agent's components |
//! | [`session`] | session with a manager |
//! | `backups` | backups and restores of volumes with restic |
//! | `stats`, `findings` | resource usage of containers and the node; the last minutes of measurements |
//! | [`tasks`] | containers: assignments, life cycle and status |
//! | [`logs`], [`masks`], `health`, `readiness`, [`secrets`], `files`, `exec`, [`dns`], [`ingress`] | services for containers |
//! | `consoles` | clients that are attached to containers |
//! | `conditions`, [`node`] | conditions and description of the node |
//! | [`volumes`] | volumes |
//! | [`blobs`], [`membership`] | pushed blobs, cluster membership |
//! | `lease` | leases of volumes |
//!
//! Below them are the crates [`runtime`], [`network`], [`probes`] and [`warren_agent_host`].

pub mod agent;
mod attribution;
mod backups;
pub mod blobs;
pub mod cli;
mod conditions;
mod consoles;
pub mod dns;
mod exec;
mod files;
mod findings;
mod health;
pub mod ingress;
mod lease;
pub mod logs;
pub mod masks;
pub mod membership;
pub mod node;
pub mod observe;
mod readiness;
pub mod secrets;
pub mod session;
mod stats;
pub mod tasks;
pub mod volumes;

use warren_agent_host::{allocator, archive, cgroup, disk, paths as host};
use warren_agent_network::{self as network, directory};
use warren_agent_probes as probes;
use warren_agent_runtime as runtime;
