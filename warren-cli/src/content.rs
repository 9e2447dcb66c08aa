//! What is read on this machine for the cluster: manifests, the files of a project, and images, which are built and
//! pushed.

pub(crate) mod archive;
pub(crate) mod build;
pub(crate) mod files;
pub(crate) mod input;
pub(crate) mod manifests;
pub(crate) mod push;
pub(crate) mod repository;
