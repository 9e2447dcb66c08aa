//! Validation of values in a service's spec: image names, signals, users, capabilities, limits, sysctls and paths.
//! Shared by the manager, which rejects invalid values, and the agent, which applies valid ones. No I/O.

mod architecture;
mod capability;
mod controller;
pub mod defaults;
mod duration;
mod extra_host;
pub mod files;
mod image;
mod lease;
mod name;
mod one_off;
mod overlay;
mod path;
mod policy;
mod repository;
mod secret;
mod signal;
mod stack;
mod sysctl;
mod ulimit;
mod user;

pub use architecture::architecture;
pub use capability::{CAPABILITIES, capability};
pub use controller::{Controller, Controllers};
pub use duration::{coarse, not_ready_after};
pub use extra_host::{ExtraHost, InvalidExtraHost};
pub use image::{ImageName, InvalidImageName, Reference, is_digest};
pub use lease::{LEASE, LEASES, lease};
pub use name::{is_alias, is_network_name, short_id, slot};
pub use one_off::{ONE_OFF_LABEL, metric_name};
pub use overlay::Overlay;
pub use path::{absolute, from_root, inside, normalize};
pub use policy::{DEFAULT_CAPABILITIES, NotAllowed, Policy};
pub use repository::repository_variables;
pub use secret::secret_name;
pub use signal::{signal, signal_of};
pub use stack::{AllowedClient, InvalidAllowedClient, InvalidStack, Stack, is_dns_label};
pub use sysctl::{SafeSysctl, sysctl};
pub use ulimit::{ULIMITS, ulimit};
pub use user::{InvalidUser, MAX_ID, Principal, User};

/// Label of the objects of a Compose project, with its name.
pub const PROJECT_LABEL: &str = "warren.io/compose-project";

/// Name and value of the label that an agent gives its node if it serves no ingresses.
pub const NO_INGRESS_LABEL: (&str, &str) = ("ingress", "off");

/// Whether a node with these labels of its agent serves ingresses.
#[must_use]
pub fn serves_ingresses(labels: &std::collections::BTreeMap<String, String>) -> bool {
    let (name, off) = NO_INGRESS_LABEL;
    labels.get(name).is_none_or(|value| value != off)
}

/// Maximum size of one argument or environment variable (`NAME=VALUE`) of a process, in bytes without the trailing NUL
/// (MAX_ARG_STRLEN in the kernel's binfmts.h).
pub const MAX_STRING: usize = (128 << 10) - 1;

/// Maximum size in bytes of the value of a secret or config, the same as Docker's. Larger data belongs in images or
/// volumes.
pub const MAX_SECRET: usize = 500 << 10;

/// Maximum number of objects that are applied together; a manifest with more is probably a mistake.
pub const MAX_OBJECTS: usize = 10_000;

/// Maximum number of ports of a service.
pub const MAX_PORTS: usize = 1024;

/// How long clients wait for a container that is on its way.
pub const CLIENT_WAIT: std::time::Duration = std::time::Duration::from_secs(60);
