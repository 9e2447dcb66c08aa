//! What a restore does not bring back.

use std::collections::BTreeSet;

use warren_proto::v1::JobRunState;

use super::{mount_target::MountTarget, target::RestoreTarget};
use crate::{
    backups::{listing, placement},
    lookup::Scope,
    state::{State, time_of},
};

/// Describes the data that no backup has. A recovery concerns all stacks: one without volumes may have lost some too.
pub(super) fn uncovered(
    state: &State,
    targets: &[RestoreTarget],
    mounts: &[MountTarget],
    is_recovery: bool,
) -> Vec<String> {
    let Some(setup) = &state.catalogue().setup else { return Vec::new() };
    if is_recovery {
        return listing::uncovered(state, setup, &Scope::visible());
    }
    let stacks: BTreeSet<_> = targets
        .iter()
        .map(|target| target.volume.stack.clone())
        .chain(mounts.iter().map(|mount| mount.record.stack()))
        .collect();
    stacks.into_iter().flat_map(|stack| listing::uncovered(state, setup, &Scope::One(stack))).collect()
}

/// Returns a warning for each migration that has succeeded since the backup. To an apply, it is still done.
pub(super) fn undone_jobs(state: &State, targets: &[RestoreTarget], mounts: &[MountTarget]) -> BTreeSet<String> {
    let mut warnings = BTreeSet::new();
    let of_volumes = targets
        .iter()
        .filter_map(|target| Some((target.source.as_ref()?, placement::users(state, &[&target.volume], &[]))));
    let of_mounts = mounts.iter().map(|target| (&target.source, placement::users(state, &[], &[&target.record.mount])));
    for (source, users) in of_volumes.chain(of_mounts) {
        let taken_at = Some(time_of(source.backup.started_at));
        for job in users.into_iter().filter(|job| job.spec.runs_on_change()) {
            if state.runs_of(&job.id).any(|run| run.state == JobRunState::Succeeded && run.ended_at > taken_at) {
                let name = job.qualified_name();
                warnings.insert(format!(
                    "job {name} has run since the backup: if the restored data needs it, run `warren job start {name}`"
                ));
            }
        }
    }
    warnings
}
