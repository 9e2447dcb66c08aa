//! Manifests: converts YAML documents to the objects of the API, and back.
//!
//! An unknown key is an error that names its path, so that misspelt keys are not silently ignored. A new field of a
//! service or an ingress is one line in its `shape!`.

mod amend;
mod data;
mod head;
mod ingress;
mod invalid;
pub mod parse;
mod paths;
mod places;
mod read;
mod scan;
mod schema;
mod service;
mod shape;
#[cfg(test)]
mod spellings;
mod values;
mod warnings;
mod write;

pub use amend::{amend_ingress, amend_workload, workload_fields};
pub use head::Identity;
pub use invalid::{Invalid, Source};
pub use paths::{changes_in_manifest, named_changes, referent, refused};
pub use read::{Document, documents, identity, read};
pub use schema::json_schema;
pub use shape::camel_case;
pub use warnings::{stray_bytes, warnings};
pub use warren_proto::v1::object::Spec as Object;
pub use write::{Unwritable, manifest_of, manifest_of_ingress, manifest_of_job, time, to_yaml};
