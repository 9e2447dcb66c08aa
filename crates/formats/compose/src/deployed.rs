//! The stack as it is, by name.

use std::collections::{BTreeMap, BTreeSet};

use warren_proto::v1::{self, MountType, object::Spec};

/// The services and volumes of a stack.
#[derive(Default)]
pub(crate) struct Deployed<'a> {
    services: BTreeMap<&'a str, &'a v1::ServiceSpec>,
    volumes: BTreeMap<&'a str, &'a v1::CreateVolumeRequest>,
    files: BTreeSet<&'a str>,
    sources: BTreeMap<&'a str, &'a str>,
}

impl<'a> Deployed<'a> {
    pub(crate) fn new(objects: &'a [v1::Object]) -> Self {
        let mut deployed = Self::default();
        for object in objects {
            match &object.spec {
                Some(Spec::Service(service)) => deployed.add_service(service),
                Some(Spec::Volume(volume)) => _ = deployed.volumes.insert(&volume.name, volume),
                _ => {}
            }
        }
        deployed
    }

    fn add_service(&mut self, service: &'a v1::ServiceSpec) {
        self.services.insert(&service.name, service);
        for mount in service.container.iter().flat_map(|container| &container.mounts) {
            self.sources.entry(&mount.target).or_insert(&mount.source);
            if mount.r#type() == MountType::Files {
                self.files.insert(&mount.source);
            }
        }
    }

    pub(crate) fn service(&self, name: &str) -> Option<&'a v1::ServiceSpec> {
        self.services.get(name).copied()
    }

    pub(crate) fn container(&self, service: &str) -> Option<&'a v1::ContainerSpec> {
        self.service(service)?.container.as_ref()
    }

    /// Returns what some service mounts at a path.
    pub(crate) fn source_at(&self, target: &str) -> Option<&'a str> {
        self.sources.get(target).copied()
    }

    /// Whether a service has the files of a path like `./site`.
    pub(crate) fn has_files(&self, path: &str) -> bool {
        self.files.contains(path)
    }

    pub(crate) fn volume(&self, name: &str) -> Option<&'a v1::CreateVolumeRequest> {
        self.volumes.get(name).copied()
    }

    pub(crate) fn volumes(&self) -> impl Iterator<Item = &'a v1::CreateVolumeRequest> {
        self.volumes.values().copied()
    }
}
