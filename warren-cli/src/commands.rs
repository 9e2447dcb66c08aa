//! The commands, one module each; `warren config` is [`secret`] for another kind.
//!
//! No command uses another: what two of them need is in a layer below.

pub(crate) mod apply;
pub(crate) mod backup;
pub(crate) mod certificate;
pub(crate) mod cluster;
pub(crate) mod completion;
pub(crate) mod compose;
pub(crate) mod container;
pub(crate) mod delete;
pub(crate) mod events;
pub(crate) mod export;
pub(crate) mod image;
pub(crate) mod incident;
pub(crate) mod ingress;
pub(crate) mod job;
pub(crate) mod login;
pub(crate) mod logout;
#[cfg(feature = "node")]
pub(crate) mod man;
pub(crate) mod node;
pub(crate) mod notifier;
pub(crate) mod operator;
pub(crate) mod problems;
pub(crate) mod schema;
pub(crate) mod secret;
pub(crate) mod service;
pub(crate) mod session;
pub(crate) mod sso;
pub(crate) mod stack;
pub(crate) mod top;
pub(crate) mod ui;
#[cfg(feature = "node")]
pub(crate) mod up;
pub(crate) mod version;
pub(crate) mod volume;
pub(crate) mod why;
