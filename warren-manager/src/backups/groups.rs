//! Which volumes belong together, and how their services are kept from writing.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use warren_proto::v1::{self, BackupMode};
use warren_spec::Stack;

use super::mounts::WrittenMount;
use crate::{
    control::scheduler::linked,
    data::repository::{mount_path, volume_path},
    state::{Service, State, Volume, duration},
};

const MAX_PAUSE: Duration = Duration::from_secs(60);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3600);

/// Volumes that services mount together. They are backed up at one moment, and restored on one node.
#[derive(Debug, Default)]
pub(super) struct VolumeGroup {
    pub(super) stack: Stack,
    pub(super) volumes: Vec<Arc<Volume>>,
    pub(super) mounts: Vec<WrittenMount>,
    pub(super) services: Vec<Arc<Service>>,
}

/// Divides volumes into groups, in the order of their names.
pub(super) fn of<'a>(state: &State, volumes: impl IntoIterator<Item = &'a Arc<Volume>>) -> Vec<VolumeGroup> {
    divide(state, volumes, |service| {
        state.volumes_of(&service.stack, &service.spec.container).map(|volume| volume.qualified_name()).collect()
    })
}

/// Adds a mount to the groups of its node, and joins those whose services write to it.
pub(super) fn add_mount(groups: &mut Vec<VolumeGroup>, stack: &Stack, mount: WrittenMount) {
    let mut joined = VolumeGroup { stack: stack.clone(), services: mount.services.clone(), ..Default::default() };
    for group in groups.extract_if(.., |group| group.services.iter().any(|service| mount.has_writer(service))) {
        joined.volumes.extend(group.volumes);
        joined.mounts.extend(group.mounts);
        joined.services.extend(group.services);
    }
    joined.services.sort_by(|one, other| one.id.cmp(&other.id));
    joined.services.dedup_by(|one, other| one.id == other.id);
    joined.mounts.push(mount);
    groups.push(joined);
}

/// Divides the local volumes into those that must be on one node, also for a shared network namespace.
pub(super) fn colocated(state: &State) -> Vec<VolumeGroup> {
    divide(state, state.volumes().filter(|volume| volume.is_local()), |service| {
        linked::group(state, service).values().map(|volume| volume.qualified_name()).collect()
    })
}

/// `mounted` returns the qualified names of the volumes that a service ties together.
fn divide<'a>(
    state: &State,
    volumes: impl IntoIterator<Item = &'a Arc<Volume>>,
    mounted: impl Fn(&Arc<Service>) -> Vec<String>,
) -> Vec<VolumeGroup> {
    let mut left: BTreeMap<_, _> = volumes.into_iter().map(|volume| (volume.qualified_name(), volume)).collect();
    let stacks: BTreeSet<_> = left.values().map(|volume| &volume.stack).collect();
    let mut users = BTreeMap::<_, Vec<_>>::new();
    for service in state.services().filter(|service| stacks.contains(&service.stack)) {
        mounted(service).into_iter().for_each(|name| users.entry(name).or_default().push(service));
    }

    let mut groups = Vec::new();
    while let Some(first) = left.pop_first() {
        let mut group = VolumeGroup { stack: first.1.stack.clone(), ..Default::default() };
        let mut pending = vec![first];
        while let Some((name, volume)) = pending.pop() {
            group.volumes.push(Arc::clone(volume));
            for service in users.remove(&name).unwrap_or_default() {
                if group.services.iter().all(|known| known.id != service.id) {
                    group.services.push(Arc::clone(service));
                    pending.extend(mounted(service).iter().filter_map(|name| left.remove_entry(name)));
                }
            }
        }
        groups.push(group);
    }
    groups
}

fn writes(service: &Service, volume: &Volume) -> bool {
    let mut mounts = service.spec.container.mounts.iter();
    mounts.any(|mount| mount.r#type() == v1::MountType::Volume && mount.source == volume.name && !mount.read_only)
}

impl VolumeGroup {
    pub(super) fn mode_of(&self, service: &Service) -> BackupMode {
        let config = service.spec.backup.clone().unwrap_or_default();
        // Most copies are of a configuration file, and no reason to pause what only reads a volume.
        let writes_mount =
            self.mounts.iter().any(|mount| mount.has_writer(service) && (mount.is_certain || self.volumes.is_empty()));
        match config.mode() {
            _ if !writes_mount && !self.volumes.iter().any(|volume| writes(service, volume)) => BackupMode::Live,
            BackupMode::Unspecified if config.command.is_empty() => BackupMode::Pause,
            BackupMode::Unspecified => BackupMode::Live,
            // It would do its work a second time.
            BackupMode::Stop if service.spec.runs_once() => BackupMode::Pause,
            chosen => chosen,
        }
    }

    /// Whether a service goes on writing to a volume while it is read.
    pub(super) fn is_live(&self, volume: &Volume) -> bool {
        self.services.iter().any(|service| writes(service, volume) && self.mode_of(service) == BackupMode::Live)
    }

    pub(super) fn is_live_mount(&self, mount: &WrittenMount) -> bool {
        mount.services.iter().any(|service| self.mode_of(service) == BackupMode::Live)
    }

    pub(super) fn with_command(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.iter().filter(|service| service.spec.backup.iter().any(|config| !config.command.is_empty()))
    }

    /// Returns the shortest limit that one of its services sets.
    pub(super) fn max_pause(&self) -> Duration {
        let limits = self.services.iter().filter_map(|service| service.spec.backup.as_ref()?.max_pause.as_ref());
        limits.map(duration).min().unwrap_or(MAX_PAUSE)
    }

    pub(super) fn task(&self, hostname: &str, tags: Vec<String>) -> v1::SaveTask {
        let config = |service: &Service| {
            let mut config = service.spec.backup.clone().unwrap_or_default();
            config.set_mode(self.mode_of(service));
            config.timeout.get_or_insert(COMMAND_TIMEOUT.into());
            config
        };
        let strictest = self.services.iter().map(|service| self.mode_of(service)).max();
        // A container of an earlier revision, or of a removed service, may write where no service does.
        let is_live = self.volumes.iter().any(|volume| self.is_live(volume))
            || self.mounts.iter().any(|mount| mount.is_certain && self.is_live_mount(mount));
        let mode = strictest.filter(|mode| *mode != BackupMode::Live || is_live).unwrap_or(BackupMode::Pause);
        v1::SaveTask {
            volumes: self
                .volumes
                .iter()
                .map(|volume| (volume.id.to_string(), volume_path(&volume.qualified_name())))
                .collect(),
            mounts: self.mounts.iter().map(|written| (mount_path(&written.name()), written.mount.clone())).collect(),
            tags,
            hostname: hostname.to_owned(),
            mode: mode.into(),
            max_pause: Some(self.max_pause().into()),
            services: self.services.iter().map(|service| (service.qualified_name(), config(service))).collect(),
        }
    }
}
