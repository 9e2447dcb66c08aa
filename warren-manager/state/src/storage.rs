//! Where containers write data that outlives them. Mounts with different names can lead to the same files.

use std::{fmt, path::Path};

use warren_proto::v1::{self, MountType};
use warren_spec::Stack;

use super::{Container, State, Volume};
use crate::ids::VolumeId;

/// A volume or host path that containers can write to.
#[derive(Clone, Copy, Debug)]
pub struct Storage<'a> {
    mount: &'a v1::Mount,
    backing: Backing<'a>,
}

#[derive(Clone, Copy, Debug)]
enum Backing<'a> {
    /// A directory or tmpfs that an agent has created for this volume.
    Managed(&'a VolumeId),
    HostPath(&'a Path),
    Nfs {
        server: &'a str,
        export: &'a Path,
    },
}

impl Storage<'_> {
    /// Whether both have files in common; for host paths, if they are on one node.
    pub fn overlaps(&self, other: &Storage<'_>) -> bool {
        let are_nested = |one: &Path, other: &Path| one.starts_with(other) || other.starts_with(one);
        match (self.backing, other.backing) {
            (Backing::Managed(own), Backing::Managed(other)) => own == other,
            (Backing::HostPath(own), Backing::HostPath(other)) => are_nested(own, other),
            (Backing::Nfs { server, export }, Backing::Nfs { server: other_server, export: other }) => {
                server == other_server && are_nested(export, other)
            }
            _ => false,
        }
    }

    /// Whether containers on different nodes get different files.
    pub fn is_per_node(&self) -> bool {
        self.mount.r#type() == MountType::Bind
    }

    /// Whether it is a path of a node, by itself or as a volume.
    pub fn is_host_path(&self) -> bool {
        matches!(self.backing, Backing::HostPath(_))
    }

    /// Returns the name of its volume.
    pub fn volume(&self) -> Option<&str> {
        (!self.is_per_node()).then_some(&self.mount.source)
    }
}

impl fmt::Display for Storage<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_per_node() { "host path" } else { "volume" };
        write!(f, "{kind} {}", self.mount.source)
    }
}

impl Volume {
    /// Returns where a volume is that Warren does not create itself: its NFS server, if any, and its directory.
    pub fn location(&self) -> Option<(Option<&str>, &Path)> {
        let option = |name: &str| self.options.get(name).map(String::as_str);
        let device = option("device")?;
        if option("type")? == "bind" {
            return Some((None, Path::new(device)));
        }
        let server = option("o")?.split(',').find_map(|option| option.strip_prefix("addr="))?;
        Some((Some(server), Path::new(device.split_once(":/")?.1)))
    }

    /// Returns its directory, if it is a bind volume of one node.
    pub fn host_path(&self) -> Option<&Path> {
        self.location().filter(|_| self.is_local()).map(|(_, path)| path)
    }

    fn backing(&self) -> Backing<'_> {
        match self.location() {
            None => Backing::Managed(&self.id),
            Some((None, path)) => Backing::HostPath(path),
            Some((Some(server), export)) => Backing::Nfs { server, export },
        }
    }
}

/// Whether a host path is one that projects commonly mount without `:ro`, although it stores no data of theirs.
fn is_of_the_system(path: &Path) -> bool {
    ["/proc", "/sys", "/etc/localtime", "/etc/timezone"].iter().any(|system| path.starts_with(system))
}

impl State {
    /// Returns what containers with this spec can write to.
    pub fn written_storage<'a>(
        &'a self,
        stack: &'a Stack,
        spec: &'a v1::ContainerSpec,
    ) -> impl Iterator<Item = Storage<'a>> {
        spec.mounts.iter().filter(|mount| !mount.read_only).filter_map(move |mount| {
            let source = Path::new(&mount.source);
            let backing = match mount.r#type() {
                MountType::Volume => self.volume_named(stack, &mount.source)?.backing(),
                MountType::Bind if !is_of_the_system(source) => Backing::HostPath(source),
                _ => return None,
            };
            Some(Storage { mount, backing })
        })
    }

    /// Returns the host paths that a spec mounts, also as local volumes, unless they hold devices, sockets or the like.
    pub fn data_paths<'a>(
        &'a self,
        stack: &'a Stack,
        spec: &'a v1::ContainerSpec,
    ) -> impl Iterator<Item = (&'a v1::Mount, &'a Path)> {
        spec.mounts.iter().filter_map(move |mount| {
            let path = match mount.r#type() {
                MountType::Bind => Path::new(&mount.source),
                MountType::Volume => self.volume_named(stack, &mount.source)?.host_path()?,
                _ => return None,
            };
            let is_volatile =
                ["/dev", "/run", "/var/run"].iter().any(|top| path.starts_with(top)) && !path.starts_with("/run/media");
            let is_socket = path.extension().is_some_and(|extension| extension == "sock");
            (!is_of_the_system(path) && !is_volatile && !is_socket).then_some((mount, path))
        })
    }

    /// Whether a container writes to storage that the `next` one of its slot leaves to another service.
    pub(super) fn hands_over(&self, old: &Container, next: &v1::ContainerSpec) -> bool {
        let written = self.written_storage(old.stack(), &old.revision.spec);
        written.filter(|storage| !self.writes_to(old.stack(), next, storage)).any(|left| {
            let mut others = self.services().filter(|other| other.id != old.service);
            others.any(|other| self.writes_to(&other.stack, &other.spec.container, &left))
        })
    }

    /// Whether containers with this spec can write to some of this storage.
    pub fn writes_to(&self, stack: &Stack, spec: &v1::ContainerSpec, storage: &Storage<'_>) -> bool {
        self.written_storage(stack, spec).any(|own| own.overlaps(storage))
    }
}
