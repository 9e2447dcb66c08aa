//! Which volumes a request restores, and from which backups. It also checks that the caller may do so.

mod mounts;

use std::{collections::BTreeSet, sync::Arc};

use warren_proto::v1;
use warren_spec::Stack;

pub(super) use self::mounts::ChosenMount;
use super::setup;
use crate::{
    confinement,
    error::Error,
    ids::NodeId,
    lookup::{self, Scope},
    messages::validate::Invalid,
    state::{State, Volume, VolumeSource, stack_of, time_of},
    transfers::rules,
};

/// What to restore.
#[derive(Debug, Default)]
pub(super) struct RestoreChoice {
    pub(super) volumes: Vec<ChosenVolume>,
    pub(super) mounts: Vec<ChosenMount>,
    /// The mounts that it leaves out, each with the reason.
    pub(super) omitted: Vec<String>,
    /// The lost volumes that the requested backups lack.
    pub(super) unsaved_volumes: Vec<String>,
    /// Whether they are the lost volumes of all stacks.
    pub(super) is_recovery: bool,
    pub(super) warnings: Vec<String>,
}

/// A volume, which need not exist.
#[derive(Debug)]
pub(super) struct ChosenVolume {
    pub(super) stack: Stack,
    pub(super) name: String,
    /// `None` for a lost volume that never has backups, or has them as a host path. It only gets another node.
    pub(super) source: Option<VolumeSource>,
}

struct Chooser<'a> {
    state: &'a State,
    request: &'a v1::RestoreBackupRequest,
    /// Those that the request allows: this cluster's before those of others, and each newest first.
    backups: Vec<&'a Arc<v1::Backup>>,
    /// The nodes that are up.
    up: &'a BTreeSet<NodeId>,
    choice: RestoreChoice,
}

pub(super) fn choose(
    state: &State,
    request: &v1::RestoreBackupRequest,
    up: &BTreeSet<NodeId>,
) -> Result<RestoreChoice, Error> {
    let is_lost = |volume: &Volume| volume.node.as_ref().is_some_and(|node| !up.contains(node));
    let scope = Scope::new(&request.stack, request.stack.is_empty())?;
    let stack = if let Scope::One(stack) = &scope { stack.clone() } else { Stack::DEFAULT };
    let from = Some(&request.from_stack).filter(|name| !name.is_empty()).map(|name| lookup::stack(name)).transpose()?;
    let named: BTreeSet<_> = request
        .volumes
        .iter()
        .map(
            |reference| {
                if is_mount(reference) { (stack_of(reference), reference.as_str()) } else { stack.resolve(reference) }
            },
        )
        .collect();
    named.iter().try_for_each(|(stack, _)| lookup::stack(stack.as_str()).map(drop))?;
    // With `from_stack`, it is easily meant as the source, which would then be replaced.
    let is_misplaced = |own: &Stack| *own != stack && (!request.stack.is_empty() || from.as_ref() == Some(own));
    if let Some((other, name)) = named.iter().find(|(own, _)| is_misplaced(own)) {
        let why = format!("{other}/{name} is not in stack {stack}: name the volume to replace, like {name}");
        return Err(Invalid::new("volumes", why).into());
    }
    setup(state)?;
    let mut chooser = Chooser::new(state, request, up)?;

    let lost: Vec<_> = state.volumes().filter(|volume| scope.includes(&volume.stack) && is_lost(volume)).collect();
    let lost_mounts = chooser.lost_mounts(&scope);
    // Lost project files never need `force`, and may be a mere cache.
    let has_lost_paths = lost_mounts.iter().any(|lost| lost.mount.host_path && chooser.is_recoverable(lost));
    let of_stack = chooser.volumes_in(from.as_ref().unwrap_or(&stack));
    // `force` must never turn the restore of a lost volume into that of healthy ones.
    let has_losses =
        !lost.is_empty() || !lost_mounts.is_empty() || (scope.is_everything() && state.unreported_node().is_some());
    let replaces_stack = request.force
        && !request.stack.is_empty()
        && !has_lost_paths
        && !lost.iter().any(|volume| has_backup(state, volume));
    let wants_lost = from.is_none() && has_losses && !replaces_stack;
    if !named.is_empty() {
        for (stack, name) in named {
            let from = from.as_ref().unwrap_or(&stack);
            if is_mount(name) {
                chooser.add_named_mounts(&stack, name, from)?;
            } else {
                chooser.add(&stack, name, from)?;
            }
        }
    } else if wants_lost {
        chooser.add_lost_mounts(lost_mounts);
        chooser.add_lost(&lost)?;
        chooser.choice.is_recovery = scope.is_everything();
        if request.force && (!chooser.choice.mounts.is_empty() || !chooser.choice.volumes.is_empty()) {
            chooser.warn(
                "only the lost volumes are restored; run again with --stack, it replaces all data of that stack"
                    .to_owned(),
            );
        }
    } else {
        lookup::stack(stack.as_str())?;
        let from = from.as_ref().unwrap_or(&stack);
        chooser.add_mounts_of(&stack, from);
        if of_stack.is_empty() && chooser.choice.mounts.is_empty() && chooser.choice.omitted.is_empty() {
            let losses = if request.stack.is_empty() && lost.is_empty() {
                "no node with volumes counts as down, and "
            } else {
                ""
            };
            return Err(chooser.no_backup(&format!("{losses}stack {from}")));
        }
        // It may be the repetition of a recovery that has succeeded.
        if request.stack.is_empty() && request.from_stack.is_empty() && chooser.has_other_stacks() {
            let why = "no node with volumes counts as down: choose what to replace with --stack or --volume";
            return Err(Error::Precondition(why.to_owned()));
        }
        of_stack.iter().try_for_each(|name| chooser.add(&stack, name, from))?;
        let others = state.volumes().filter(|volume| volume.stack == stack && !of_stack.contains(&volume.name));
        let (lost, kept): (Vec<_>, Vec<_>) = others.partition(|volume| is_lost(volume));
        chooser.add_lost(&lost)?;
        for volume in kept.into_iter().filter(|volume| volume.is_directory()) {
            chooser.warn(format!("volume {} is not in the backup, and stays as it is", volume.qualified_name()));
        }
    }
    Ok(chooser.finish())
}

fn is_mount(reference: &str) -> bool {
    reference.contains(':')
}

fn source_in(backup: &Arc<v1::Backup>, name: &str) -> Option<VolumeSource> {
    Some(VolumeSource { copy: backup.copy_of(name)?.clone(), backup: Arc::clone(backup) })
}

impl<'a> Chooser<'a> {
    fn new(state: &'a State, request: &'a v1::RestoreBackupRequest, up: &'a BTreeSet<NodeId>) -> Result<Self, Error> {
        let fits = |backup: &&Arc<v1::Backup>| {
            backup.ended_at.is_some_and(|ended| request.at.is_none_or(|at| ended.seconds <= at.seconds))
                && backup.id.starts_with(&request.backup_id)
        };
        let mut backups: Vec<_> = state.catalogue().backups.iter().rev().filter(fits).collect();
        backups.sort_by_key(|backup| backup.foreign);
        let (kind, name) = ("backup", request.backup_id.clone());
        match backups.len() {
            0 if !name.is_empty() => Err(Error::NotFound { kind, name }),
            2.. if !name.is_empty() => Err(Error::Ambiguous { kind, name }),
            _ => Ok(Self { state, request, backups, up, choice: RestoreChoice::default() }),
        }
    }

    /// Returns the names of the volumes that a stack had at its last backup.
    fn volumes_in(&self, stack: &Stack) -> Vec<String> {
        let names = |backup: &&Arc<v1::Backup>| {
            let all = backup.volumes.iter().map(|volume| Stack::split(&volume.name));
            let own = all.filter(|(of, name)| of == stack && self.source(stack, name).is_some());
            Vec::from_iter(own.map(|(_, name)| name.to_owned()))
        };
        self.backups.iter().map(names).find(|names| !names.is_empty()).unwrap_or_default()
    }

    /// Whether the backups have volumes outside of the stack `default`.
    fn has_other_stacks(&self) -> bool {
        let mut volumes = self.state.catalogue().backups.iter().flat_map(|backup| backup.parts());
        volumes.any(|volume| !stack_of(&volume.name).is_default())
    }

    fn source(&self, stack: &Stack, name: &str) -> Option<VolumeSource> {
        let name = stack.qualify(name);
        self.backups.iter().find_map(|backup| source_in(backup, &name))
    }

    /// By default, an interrupted restore goes on with its backup: other volumes may have their part of that.
    fn source_for(&self, stack: &Stack, name: &str, from: &Stack) -> Result<VolumeSource, Error> {
        let is_default = self.request.at.is_none() && self.request.backup_id.is_empty() && from == stack;
        let unfinished = self.state.volume_named(stack, name).and_then(|volume| self.state.unfinished_restore(volume));
        let Some(unfinished) = unfinished.filter(|_| is_default) else {
            return self.source(from, name).ok_or_else(|| self.no_backup(&format!("volume {}", from.qualify(name))));
        };
        let backup = self.backups.iter().find(|backup| backup.id == unfinished.backup_id);
        backup
            .and_then(|backup| source_in(backup, &unfinished.source))
            .ok_or_else(|| Error::NotFound { kind: "backup", name: unfinished.backup_id.clone() })
    }

    fn add(&mut self, stack: &Stack, name: &str, from: &Stack) -> Result<(), Error> {
        for volume in [stack, from].into_iter().filter_map(|stack| self.state.volume_named(stack, name)) {
            confinement::protected(self.state, &volume.stack).check_volume(volume)?;
        }
        self.state.volume_named(stack, name).map_or(Ok(()), |volume| rules::check_type(volume))?;
        let source = self.source_for(stack, name, from)?;

        let qualified = stack.qualify(name);
        let mut namesakes = self.state.unclaimed_volumes().filter(|found| found.name == qualified);
        if let Some(found) = namesakes.find(|found| self.state.replaced_at(found).is_none() && !self.request.force) {
            return Err(Error::Precondition(format!(
                "node {} has data of volume {qualified}: if that is newer than the backup, run `warren volume adopt {qualified}`, or else use --force",
                found.node.description.hostname
            )));
        }
        self.warn_of(&format!("volume {qualified}"), &source);
        // After a restore from an old file, the lost cluster's last backups count as another's.
        let is_later = |backup: &&&Arc<v1::Backup>| time_of(backup.ended_at) > time_of(source.backup.ended_at);
        if let Some(later) = self
            .backups
            .iter()
            .filter(is_later)
            .find(|backup| backup.foreign && backup.copy_of(&source.copy.name).is_some())
        {
            self.warn(format!(
                "another cluster has a later backup of volume {qualified}: for that, use --backup {}",
                later.id
            ));
        }
        self.choice.volumes.push(ChosenVolume { stack: stack.clone(), name: name.to_owned(), source: Some(source) });
        Ok(())
    }

    fn warn_of(&mut self, label: &str, source: &VolumeSource) {
        if source.copy.live {
            self.warn(format!(
                "{label} was copied without a pause: a dump in it is consistent, the files of a database are not"
            ));
        }
        self.choice.warnings.extend(source.copy.dump_warning());
        if source.backup.foreign {
            self.warn(format!("the backup of {label} is of another cluster, {}", source.backup.cluster_id));
        }
        let v1::Backup { id, error, .. } = source.backup.as_ref();
        let failure =
            format!("backup {id} has failed: {error}; if it cannot be read, name an earlier one with --backup");
        if !error.is_empty() && !self.choice.warnings.contains(&failure) {
            self.warn(failure);
        }
    }

    fn add_lost(&mut self, volumes: &[&Arc<Volume>]) -> Result<(), Error> {
        for volume in volumes {
            let Volume { stack, name, .. } = volume.as_ref();
            let last = self.state.last_backup_of(volume);
            let is_disposable = volume.options.get("type").is_some_and(|kind| kind == "tmpfs")
                || (volume.is_directory() && setup(self.state)?.excludes(volume) && last.is_none());
            if is_disposable || self.choice.mounts.iter().any(|chosen| chosen.is_path_of(volume)) {
                confinement::protected(self.state, stack).check_volume(volume)?;
                self.choice.volumes.push(ChosenVolume { stack: stack.clone(), name: name.clone(), source: None });
            } else if volume.is_directory() && self.source_for(stack, name, stack).is_ok() {
                self.add(stack, name, stack)?;
            } else {
                self.choice.unsaved_volumes.push(volume.qualified_name());
                let lack = self.no_backup(&format!("the lost volume {}", volume.qualified_name()));
                self.warn(match last {
                    Some(last) => format!("{lack}; its last backup is {}", last.id),
                    None => format!("{lack}; its services wait until it is removed and created again"),
                });
            }
        }
        Ok(())
    }

    fn finish(mut self) -> RestoreChoice {
        let sources =
            self.choice.volumes.iter().filter_map(|volume| Some((&volume.stack, &volume.source.as_ref()?.backup.id)));
        let of_mounts = self.choice.mounts.iter().map(|chosen| (&chosen.stack, &chosen.source.backup.id));
        let used = Vec::from_iter(BTreeSet::from_iter(sources.chain(of_mounts)));
        let mixed = used.chunk_by(|one, other| one.0 == other.0).filter(|backups| backups.len() > 1);
        self.choice
            .warnings
            .extend(mixed.map(|backups| format!("the volumes of stack {} are from different backups", backups[0].0)));
        self.choice
    }

    fn warn(&mut self, warning: String) {
        self.choice.warnings.push(warning);
    }

    fn no_backup(&self, subject: &str) -> Error {
        let lack = match (self.request.at, self.request.backup_id.as_str()) {
            (None, "") => "has no backup".to_owned(),
            (Some(_), "") => "has no backup from before that time".to_owned(),
            (_, id) => format!("is not in backup {id}"),
        };
        Error::Precondition(format!("{subject} {lack}"))
    }
}

/// Whether any backup has a volume, also one that the request does not allow.
fn has_backup(state: &State, volume: &Volume) -> bool {
    let name = volume.qualified_name();
    state.catalogue().backups.iter().any(|backup| backup.copy_of(&name).is_some())
}
