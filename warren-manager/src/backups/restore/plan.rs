//! Turns a request into a restore, without changing anything.

use std::collections::BTreeSet;

use warren_proto::v1::{self, BackupState};
use warren_spec::{PROJECT_LABEL, Stack};

use super::{RestoreRun, caveats, mount_target::MountTarget, target::RestoreTarget};
use crate::{
    admission::volumes::new_volume,
    backups::{
        BackupContext, RunningOperation,
        placement::VolumePlacer,
        selection::{self, ChosenVolume},
    },
    confinement,
    error::Error,
    lookup,
    state::{Change, State, Volume, VolumeSource},
};

const NO_NODE: &str = "it needs a node that is up, suits its service, and has no other data there; \
                       to give it up, pass its whole name to `warren backup enable --exclude`";

impl RestoreRun {
    /// Returns it with its response, on behalf of the caller.
    pub(super) fn plan(
        operation: RunningOperation,
        mut state: State,
        request: &v1::RestoreBackupRequest,
    ) -> Result<(Self, v1::RestoreBackupResponse), Error> {
        let context = &operation.backups.context;
        let up: BTreeSet<_> =
            state.nodes().map(|node| node.id.clone()).filter(|id| context.liveness.health(id).is_reachable()).collect();
        let choice = selection::choose(&state, request, &up)?;
        let mut warnings = choice.warnings;

        let mut creations = Vec::new();
        let mut chosen = Vec::new();
        for wanted in choice.volumes {
            let volume = match state.volume_named(&wanted.stack, &wanted.name) {
                Some(known) => Volume::clone(known),
                None => {
                    let volume = recreate(context, &state, &wanted)?;
                    creations.push(Change::CreateVolume(Box::new(volume.clone())));
                    volume
                }
            };
            chosen.push((volume, wanted.source));
        }
        confinement::check(&state, &creations)?;
        creations.iter().try_for_each(|creation| state.preview(creation))?;

        let wanted = Some(&request.node)
            .filter(|name| !name.is_empty())
            .map(|name| lookup::current_node(&state, name))
            .transpose()?;
        let former =
            |source: &Option<VolumeSource>| source.iter().map(|source| source.copy.hostname.as_str()).collect();
        let placer = VolumePlacer {
            state: &state,
            restored: chosen.iter().map(|(volume, source)| (volume.id.clone(), former(source))).collect(),
            nodes: state.nodes().filter(|node| up.contains(&node.id)).collect(),
            wanted: wanted.as_ref(),
        };
        let mut nodes = placer.place()?;
        let mut omitted = choice.omitted;
        let mut mounts = Vec::new();
        for (mount, node) in placer.place_mounts(choice.mounts, &nodes) {
            if let Some(node) = node {
                mounts.push(MountTarget::new(&operation, &state, mount, node));
            } else if !request.volumes.is_empty() {
                return Err(Error::Precondition(format!("cannot restore mount {}: {NO_NODE}", mount.former.name())));
            } else {
                omitted.push(format!("mount {} ({NO_NODE})", mount.former.name()));
                chosen.retain(|(volume, _)| !mount.is_path_of(volume));
            }
        }
        warnings.extend(omitted.iter().map(|mount| format!("the restore leaves out {mount}")));
        let target = |(volume, source): (Volume, _)| {
            let node = nodes.remove(&volume.id)?;
            let leaves_data = volume.node.as_ref().is_some_and(|own| *own != node.id && up.contains(own));
            let unfinished = state.unfinished_restore(&volume).cloned();
            Some(RestoreTarget { volume, node, source, leaves_data, unfinished, link: None, lock: None })
        };
        let targets: Vec<_> = chosen.into_iter().filter_map(target).collect();

        // They keep containers from all new volumes, because they might have their data.
        let may_remove = choice.is_recovery && confinement::current().is_none();
        let gone: Vec<_> = state
            .nodes()
            .filter(|node| may_remove && state.is_unreported(&node.id) && !up.contains(&node.id))
            .collect();
        if !gone.is_empty() {
            let names = Vec::from_iter(gone.iter().map(|node| node.description.hostname.as_str())).join(", ");
            warnings
                .push(format!("the nodes that have not connected since the cluster was restored are removed: {names}"));
        } else if targets.is_empty() && mounts.is_empty() {
            return Err(Error::Precondition(warnings.pop().unwrap_or_else(|| "no volume is lost".to_owned())));
        }

        let mut uncovered = caveats::uncovered(&state, &targets, &mounts, choice.is_recovery);
        warnings.extend(uncovered.iter().map(|data| format!("the backup does not include {data}")));
        warnings.extend(caveats::undone_jobs(&state, &targets, &mounts));
        uncovered.extend(omitted);

        let gone = gone.into_iter().map(|node| node.id.clone()).collect();
        let record = v1::BackupRestore::default();
        let mut run = Self { operation, record, force: request.force, targets, mounts, creations, gone };
        run.begin_record(&state);
        let restore = Some(run.record.clone());
        Ok((run, v1::RestoreBackupResponse { restore, warnings, uncovered, unsaved_volumes: choice.unsaved_volumes }))
    }

    fn begin_record(&mut self, state: &State) {
        let of_mounts = self.mounts.iter().flat_map(|target| state.services_with(&target.record.mount));
        let of_mounts = of_mounts.filter(|service| !service.spec.runs_once() && !state.is_idle(service));
        let services: BTreeSet<_> =
            self.restarted(state).into_iter().chain(of_mounts).map(|service| service.qualified_name()).collect();
        // A bind volume is shown as its host path.
        let volumes = self.targets.iter().filter(|target| target.volume.host_path().is_none());
        self.record = v1::BackupRestore {
            id: self.operation.id.clone(),
            state: BackupState::Running.into(),
            started_at: Some(self.operation.backups.context.store.now().to_proto()),
            volumes: volumes.map(RestoreTarget::shown).collect(),
            mounts: self.mounts.iter().map(MountTarget::shown).collect(),
            services: services.into_iter().collect(),
            ..Default::default()
        };
    }
}

/// Returns a volume like the one that was backed up.
fn recreate(context: &BackupContext, state: &State, chosen: &ChosenVolume) -> Result<Volume, Error> {
    let copy = chosen.source.as_ref().map(|source| source.copy.clone()).unwrap_or_default();
    let mut labels = copy.labels;
    // Another stack belongs to another project.
    labels.retain(|label, _| label != PROJECT_LABEL || Stack::split(&copy.name).0 == chosen.stack);
    let request = v1::CreateVolumeRequest {
        name: chosen.name.clone(),
        labels,
        exclusive: copy.exclusive,
        stack: chosen.stack.to_proto(),
        ..Default::default()
    };
    new_volume(&context.policy, &*context.environment, state, request)
}
