//! Warren's manager: stores the cluster's desired state in Raft, schedules containers, and sends assignments to the
//! agents.
//!
//! The state machine, the scheduler and the reconciler are pure functions; the loops around them are thin. Liveness and
//! telemetry stay outside Raft, so an idle cluster writes nothing to its log.
//!
//! A module uses only modules below it in this list:
//!
//! | module | what it is |
//! |---|---|
//! | [`process`], [`cli`] | the manager process: its files, sockets and options |
//! | [`core`] | a manager without files and sockets, which the simulation runs too |
//! | [`api`] | the handlers of the gRPC API, one file per resource |
//! | [`acme`] | the leader's client of the ACME server |
//! | [`control`] | the leader's loops, around [`warren_manager_planner`] and [`warren_manager_monitor`] |
//! | `problems` | gathers what the list of problems is derived from |
//! | `stacks` | plans and applies the objects of a stack |
//! | `backups` | scheduled backups, and restores |
//! | `transfers` | exports, imports and moves of volumes; the turns of all operations on them |
//! | `admission` | checks objects, and turns them into changes |
//! | `faults`, `findings` | what is wrong with ingresses and certificates; with services, as the nodes have counted |
//! | `lookup` | finds objects in the caller's stacks |
//! | `control::notifications` | sends problems and failures to notifiers |
//! | `masking` | hides secrets in the log lines that earlier releases have stored |
//! | `sso` | the client of OpenID Connect providers, and the rules for their claims |
//! | `outbound` | HTTP requests to outside services |
//! | `agents` | sessions of nodes' agents: assignments and reports |
//! | `access` | authorization, forwarding to the leader, members' certificates |
//! | `error` | errors of API calls |
//! | `blobs` | pushed images and files: their storage and replication |
//! | `peers` | connections to the other managers |
//! | `telemetry` | metrics of the cluster, and its live events |
//! | `messages` | validation and conversion of the API's messages |
//! | [`control::liveness`], `control::controller` | liveness of nodes; the loop that reconciles and schedules |
//! | `history` | the measurements of the last day |
//! | `store` | reads and writes of the state |
//! | `confinement` | what a deployer may change |
//! | `caller`, `metrics` | the caller of a request; the manager's metrics |
//! | [`data`] | a manager's data directory: create, join, back up, restore |
//! | `trust` | encryption of secrets, autolock, parameters of a new cluster |
//! | [`state`] | the Raft state machine around [`warren_manager_state`] |
//! | [`ids`], [`clock`] | ids, time and randomness |

mod access;
pub mod acme;
mod admission;
mod agents;
pub mod api;
mod backups;
mod blobs;
mod caller;
pub mod cli;
pub mod clock;
mod confinement;
pub mod control;
pub mod core;
pub mod data;
mod error;
mod faults;
mod findings;
mod history;
mod lookup;
mod masking;
mod messages;
mod metrics;
mod outbound;
mod peers;
mod problems;
pub mod process;
mod sso;
mod stacks;
pub mod state;
mod store;
mod telemetry;
mod transfers;
mod trust;

pub use blobs::{BlobError, BlobOptions, BlobStorage};
pub use caller::as_root;
pub use messages::validate::Policy;
pub use process::{Error, Options, hostname, identity, run, socket_of};
pub use trust::vault::{Error as VaultError, UnlockKey, Vault};
pub use warren_manager_state::ids;
