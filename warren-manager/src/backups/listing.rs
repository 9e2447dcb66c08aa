//! The catalogue as a caller may see it.

use std::collections::BTreeSet;

use warren_proto::v1::{self, BackupState};

use crate::{
    control::schedule::Schedule,
    lookup::Scope,
    state::{BackupSetup, Service, State, Volume, stack_of, writable_copies},
};

pub(crate) fn list(state: &State, scope: &Scope) -> v1::ListBackupsResponse {
    let catalogue = state.catalogue();
    let setup = catalogue.setup.as_deref();
    let mut settings = setup.map(|setup| setup.settings.clone());
    settings.iter_mut().for_each(|settings| settings.excluded.retain(|name| sees(scope, name)));
    let next_at = setup.and_then(|setup| Schedule::of_backups(&setup.settings)?.after(setup.scheduled_until));
    v1::ListBackupsResponse {
        settings,
        former_settings: catalogue.former_settings.as_deref().filter(|_| scope.is_everything()).cloned(),
        next_at: next_at.map(|at| at.to_proto()),
        backups: catalogue.backups.iter().filter_map(|backup| shown_backup(backup, scope)).collect(),
        restores: catalogue.restores.iter().filter_map(|restore| shown_restore(restore, scope)).collect(),
        last_check: catalogue.last_check.as_deref().filter(|_| scope.is_everything()).cloned(),
        lacks_host_paths: state
            .services()
            .any(|service| scope.includes(&service.stack) && !uncovered_paths(state, service).is_empty()),
        uncovered: setup.map(|setup| uncovered(state, setup, scope)).unwrap_or_default(),
    }
}

pub(super) fn sees(scope: &Scope, qualified: &str) -> bool {
    scope.includes(&stack_of(qualified))
}

fn shown_backup(backup: &v1::Backup, scope: &Scope) -> Option<v1::Backup> {
    let mut shown = backup.clone();
    if !scope.is_everything() {
        shown.volumes.retain(|volume| sees(scope, &volume.name));
        shown.mounts.retain(|mount| sees(scope, &mount.name));
        shown.bytes = shown.parts().map(|volume| volume.bytes).fold(0, u64::saturating_add);
        shown.added_bytes = 0;
        if shown.state() == BackupState::Partial && shown.failure().is_none() {
            shown.set_state(BackupState::Succeeded);
        }
    }
    (backup.only_stack.is_empty() || scope.includes_named(&backup.only_stack)).then_some(shown)
}

fn shown_restore(restore: &v1::BackupRestore, scope: &Scope) -> Option<v1::BackupRestore> {
    let mut shown = restore.clone();
    shown.volumes.retain(|volume| sees(scope, &volume.name));
    shown.mounts.retain(|mount| sees(scope, &mount.name));
    shown.services.retain(|service| sees(scope, service));
    if shown.parts().count() < restore.parts().count() && !shown.error.is_empty() {
        "it was for several stacks, and only the list of all has the cause".clone_into(&mut shown.error);
    }
    (scope.is_everything() || shown.parts().count() > 0).then_some(shown)
}

/// Describes what services write to, and backups do not include although it has not opted out.
pub(super) fn uncovered(state: &State, setup: &BackupSetup, scope: &Scope) -> Vec<String> {
    // The removal of a node takes the records of its copies with it.
    let stranded = state.volumes().filter(|volume| volume.node.is_some() && !state.is_placed(volume));
    let on_removed_nodes: BTreeSet<_> = stranded.map(|volume| &volume.stack).collect();
    let saved = state.stacks_with_saved_mounts();

    let mut found = BTreeSet::new();
    for service in state.services().filter(|service| scope.includes(&service.stack)) {
        let name = service.qualified_name();
        found.extend(uncovered_paths(state, service).iter().map(|path| format!("host path {path} of {name}")));
        if !saved.contains(&service.stack) && on_removed_nodes.contains(&service.stack) {
            let mounts = writable_copies(&service.spec.container);
            found.extend(
                mounts.map(|mount| format!("what {name} may have written to {} on a removed node", mount.source)),
            );
        }
    }
    for volume in state.volumes().filter(|volume| scope.includes(&volume.stack) && !setup.excludes(volume)) {
        if let Some(kind) = volume.options.get("type").filter(|kind| !matches!(kind.as_str(), "" | "tmpfs"))
            && !is_written_path(state, volume)
        {
            found.insert(format!("the {kind} volume {}", volume.qualified_name()));
        }
    }
    found.into_iter().collect()
}

/// Returns the host paths that a service can write to, and that only `--host-paths` would add to the backups.
pub(crate) fn uncovered_paths(state: &State, service: &Service) -> Vec<String> {
    let Some(setup) = state.catalogue().setup.as_ref().filter(|setup| !setup.settings.host_paths()) else {
        return Vec::new();
    };
    let mounts = state.writable_mounts(&service.stack, &service.spec.container).into_iter();
    mounts
        .filter(|mount| mount.host_path && !setup.excludes_mount(state, mount, ""))
        .map(|mount| mount.source)
        .collect()
}

/// Whether a volume counts as a service's host path.
fn is_written_path(state: &State, volume: &Volume) -> bool {
    let services = state.services().filter(|service| service.stack == volume.stack);
    let mut paths = services.flat_map(|service| state.data_paths(&service.stack, &service.spec.container));
    paths.any(|(mount, _)| !mount.read_only && mount.source == volume.name)
        || state.saved_mounts(&volume.stack).iter().any(|saved| volume.host_path() == Some(saved.mount.source.as_ref()))
}
