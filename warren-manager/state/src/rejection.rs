//! Rejections: why a transaction was not applied.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Clash;

/// Why a transaction was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rejection {
    /// Another service has this name.
    NameTaken(String),
    /// Another object of this kind has this name.
    Exists(String),
    /// The object was changed or deleted since the writer read it.
    Conflict(String),
    /// The object does not exist.
    NotFound(String),
    /// A service or ingress refers to an object that does not exist.
    Unknown {
        /// The field with the reference.
        field: String,
        /// The missing object.
        what: String,
    },
    /// A field conflicts with other objects.
    Invalid {
        /// The field.
        field: String,
        /// What is wrong with it.
        why: String,
    },
    /// Services or ingresses use the object.
    InUse {
        /// The object.
        what: String,
        /// Names of the services and ingresses.
        users: Vec<String>,
    },
    /// Another service publishes this port.
    PortTaken {
        /// The port and its protocol.
        port: String,
        /// Name of the other service.
        service: String,
    },
    /// An object of another stack has this port or host.
    Claimed(Box<Clash>),
    /// The cluster's networks have no free subnet or address left.
    Exhausted(String),
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NameTaken(name) => write!(f, "service {name:?} already exists"),
            Self::Exists(what) => write!(f, "{what} already exists"),
            Self::Conflict(what) => write!(f, "{what} was changed by someone else meanwhile: try again"),
            Self::NotFound(what) => write!(f, "there is no {what}"),
            Self::Unknown { field, what } => write!(f, "{field}: there is no {what}"),
            Self::Invalid { field, why } => write!(f, "{field}: {why}"),
            Self::InUse { what, users } => write!(f, "{what} is in use by {}", users.join(", ")),
            Self::PortTaken { port, service } => write!(f, "port {port} is published by service {service:?}"),
            Self::Claimed(clash) => clash.fmt(f),
            Self::Exhausted(what) => write!(f, "the cluster has no {what} left"),
        }
    }
}
