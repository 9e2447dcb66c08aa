//! The keys of the Compose specification.

mod common;
mod deploy;
mod service;

use common::{BOOL, INTEGER, LABELS, ONE_OR_MORE, OPTIONS, TEXT, TEXTS};
pub(crate) use service::{EXTENDS, SERVICE};

use crate::{
    node::Value,
    shape::{Shape, list, map, record},
    short,
};

/// The top-level keys of what services refer to.
pub(crate) const RESOURCES: [&str; 5] = ["networks", "volumes", "secrets", "configs", "models"];

pub(crate) const PROJECT: Shape = record(&[
    ("configs", map(&CONFIG.short(short::external))),
    ("include", INCLUDE),
    ("models", map(&MODEL)),
    ("name", TEXT),
    ("networks", map(&NETWORK.short(short::external).nullable().or(|| Value::EMPTY_MAP))),
    ("secrets", map(&SECRET.short(short::external))),
    ("services", map(&SERVICE)),
    ("version", TEXT),
    ("volumes", map(&VOLUME.short(short::external).nullable().or(|| Value::EMPTY_MAP))),
]);

pub(crate) const INCLUDE: Shape = list(&INCLUDED.short(|node, _| short::only("path", node))).nullable();
const INCLUDED: Shape =
    record(&[("env_file", ONE_OR_MORE), ("path", ONE_OR_MORE.required()), ("project_directory", TEXT)]);

const NETWORK: Shape = record(&[
    ("attachable", BOOL),
    ("driver", TEXT),
    ("driver_opts", OPTIONS),
    ("enable_ipv4", BOOL.kept()),
    ("enable_ipv6", BOOL.kept()),
    ("external", BOOL),
    ("internal", BOOL),
    ("ipam", IPAM.or(|| Value::EMPTY_MAP)),
    ("labels", LABELS),
    ("name", TEXT),
]);

const IPAM: Shape = record(&[("config", list(&POOL).updated_by("subnet")), ("driver", TEXT), ("options", OPTIONS)]);
const POOL: Shape = record(&[("aux_addresses", OPTIONS), ("gateway", TEXT), ("ip_range", TEXT), ("subnet", TEXT)]);

const VOLUME: Shape =
    record(&[("driver", TEXT), ("driver_opts", OPTIONS), ("external", BOOL), ("labels", LABELS), ("name", TEXT)]);

const SECRET: Shape = record(&[
    ("driver", TEXT),
    ("driver_opts", OPTIONS),
    ("environment", TEXT),
    ("external", BOOL),
    ("file", TEXT),
    ("labels", LABELS),
    ("name", TEXT),
    ("template_driver", TEXT),
]);

const CONFIG: Shape = record(&[
    ("content", TEXT),
    ("environment", TEXT),
    ("external", BOOL),
    ("file", TEXT),
    ("labels", LABELS),
    ("name", TEXT),
    ("template_driver", TEXT),
]);

const MODEL: Shape =
    record(&[("context_size", INTEGER), ("model", TEXT.required()), ("name", TEXT), ("runtime_flags", TEXTS)]);

/// Lists all keys of the specification, such as `services.*.ports.target`. `*` is a name that the user chooses; the
/// items of a list add nothing to the path.
#[must_use]
pub fn keys() -> Vec<String> {
    PROJECT.keys("")
}
