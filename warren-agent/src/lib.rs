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
//! | [`logs`], `health`, `readiness`, [`secrets`], `files`, `exec`, [`dns`], [`ingress`] | services for containers |
//! | `consoles` | clients that are attached to containers |
//! | `conditions`, [`node`] | conditions and description of the node |
//! | [`volumes`], [`network`] | volumes, networking |
//! | [`runtime`] | containerd |
//! | [`blobs`], [`membership`] | pushed blobs, cluster membership |
//! | [`probes`], `lease`, `cgroup`, `disk` | kernel probes, leases, cgroups, file systems |
//! | [`directory`] | the node's copy of the cluster's services, nodes and ingresses |
//! | [`host`], `archive`, `allocator` | paths of the host's file systems; directories as tar streams; glibc's heap |

pub mod agent;
mod allocator;
mod archive;
mod attribution;
mod backups;
pub mod blobs;
mod cgroup;
pub mod cli;
mod conditions;
mod consoles;
pub mod directory;
mod disk;
pub mod dns;
mod exec;
mod files;
mod findings;
mod health;
pub mod host;
pub mod ingress;
mod lease;
pub mod logs;
pub mod membership;
pub mod network;
pub mod node;
pub mod observe;
pub mod probes;
mod readiness;
pub mod runtime;
pub mod secrets;
pub mod session;
mod stats;
pub mod tasks;
pub mod volumes;
