//! Translates a Compose project into the objects of one stack. It does no I/O.
//!
//! [`needs`] says which files, images and builds a project refers to. The caller looks them up, and passes these
//! [`Facts`] to [`translate()`]. Every key is translated, warned about or refused; docs/reference/compose-keys.md says
//! which. Values are left to the manager's validation, whose errors [`Translation::locate`] traces back to their keys.

mod container;
mod context;
mod deploy;
mod deployed;
mod facts;
mod field;
mod host_paths;
mod image;
mod ingress;
mod keys;
mod lifecycle;
mod manifest_fields;
mod mounts;
mod names;
mod network;
mod ports;
mod relations;
mod report;
mod secrets;
#[cfg(test)]
mod tests;
mod traefik;
mod translate;
mod volumes;

pub use facts::{Build, BuildSecret, Facts, Needs, Source};
pub use names::{PROJECT_LABEL, PULLED_LABEL, SERVICE_LABEL, stack_name};
pub use report::{DataSource, Diagnostic, Note, Origin, Translation};
pub use translate::{external_objects, needs, translate};
