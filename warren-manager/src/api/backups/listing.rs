//! The catalogue as a caller may see it.

use std::collections::BTreeSet;

use warren_proto::v1::{self, BackupState};
use warren_spec::Stack;

use crate::{
    api::lookup::Scope,
    control::schedule::Schedule,
    state::{BackupSetup, State, writable_copies},
};

pub(super) fn list(state: &State, scope: &Scope) -> v1::ListBackupsResponse {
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
        uncovered: setup.map(|setup| uncovered(state, setup, scope)).unwrap_or_default(),
    }
}

pub(super) fn sees(scope: &Scope, qualified: &str) -> bool {
    scope.includes(&Stack::split(qualified).0)
}

fn shown_backup(backup: &v1::Backup, scope: &Scope) -> Option<v1::Backup> {
    let mut shown = backup.clone();
    if !scope.is_everything() {
        shown.volumes.retain(|volume| sees(scope, &volume.name));
        shown.bytes = shown.volumes.iter().map(|volume| volume.bytes).fold(0, u64::saturating_add);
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
    shown.services.retain(|service| sees(scope, service));
    if shown.volumes.len() < restore.volumes.len() && !shown.error.is_empty() {
        "it was for several stacks, and only the list of all has the cause".clone_into(&mut shown.error);
    }
    (scope.is_everything() || !shown.volumes.is_empty()).then_some(shown)
}

/// Describes what services write to, and backups do not include although it has not opted out.
pub(super) fn uncovered(state: &State, setup: &BackupSetup, scope: &Scope) -> Vec<String> {
    // The removal of a node takes the records of its copies with it.
    let stranded = state.volumes().filter(|volume| volume.node.is_some() && !state.is_placed(volume));
    let on_removed_nodes: BTreeSet<_> = stranded.map(|volume| &volume.stack).collect();

    let mut found = BTreeSet::new();
    for service in state.services().filter(|service| scope.includes(&service.stack)) {
        let name = service.qualified_name();
        let paths =
            state.written_storage(&service.stack, &service.spec.container).filter(|storage| storage.is_per_node());
        found.extend(paths.map(|storage| format!("{storage} of {name}")));
        found.extend(
            state.copies_of(service).map(|copy| format!("what {name} has written to its copy of {}", copy.source)),
        );
        if on_removed_nodes.contains(&service.stack) {
            let mounts = writable_copies(&service.spec.container);
            found.extend(
                mounts.map(|mount| format!("what {name} may have written to {} on a removed node", mount.source)),
            );
        }
    }
    for volume in state.volumes().filter(|volume| scope.includes(&volume.stack) && !setup.excludes(volume)) {
        if let Some(kind) = volume.options.get("type").filter(|kind| !matches!(kind.as_str(), "" | "tmpfs")) {
            found.insert(format!("the {kind} volume {}", volume.qualified_name()));
        }
    }
    found.into_iter().collect()
}
