//! Which mounts a request restores.

use std::{cmp::Reverse, path::Path, sync::Arc, time::Duration};

use warren_proto::v1;
use warren_spec::Stack;

use super::Chooser;
use crate::{
    backups::mounts,
    clock::Timestamp,
    confinement,
    error::Error,
    lookup::Scope,
    state::{SavedMount, Volume, VolumeSource, names_mount, stack_of, time_of},
};

/// A replica that has gone on for so long without a lost mount gets it back only by name: it would undo too much.
const MAX_DETOUR: Duration = Duration::from_secs(3 * 24 * 3600);

#[derive(Debug)]
pub(in crate::backups) struct ChosenMount {
    pub(in crate::backups) stack: Stack,
    /// The one whose place it takes, in the stack that gets it.
    pub(in crate::backups) former: SavedMount,
    pub(in crate::backups) source: VolumeSource,
    /// Whether a copy keeps what was written since.
    pub(in crate::backups) keeps_newer: bool,
}

impl ChosenMount {
    pub(in crate::backups) fn is_path_of(&self, volume: &Volume) -> bool {
        self.stack == volume.stack && volume.host_path() == Some(Path::new(&self.former.mount.source))
    }
}

impl Chooser<'_> {
    /// Returns the mounts that are missed with their nodes, also those without a backup.
    pub(super) fn lost_mounts(&self, scope: &Scope) -> Vec<SavedMount> {
        let stacks = mounts::stacks(self.state).into_iter().filter(|stack| scope.includes(stack));
        let is_missed =
            |known: &SavedMount| self.state.is_missed(known) || self.keeps_newer_if_unfinished(known).is_some();
        stacks
            .flat_map(|stack| self.known_mounts(&stack))
            .filter(|known| self.is_lost(known) && is_missed(known))
            .collect()
    }

    /// Whether a lost mount is restored without being named.
    pub(super) fn is_recoverable(&self, lost: &SavedMount) -> bool {
        let mut nodes = self.up.iter().filter_map(|node| self.state.node(node));
        let has_node = !lost.mount.is_global() || nodes.any(|node| node.description.hostname == lost.hostname);
        lost.source.is_some()
            && has_node
            && !self.is_outdated(lost)
            && confinement::check_mount(self.state, &lost.mount).is_ok()
    }

    pub(super) fn add_lost_mounts(&mut self, mut lost: Vec<SavedMount>) {
        // If a replica has lost its substitute too, the first one has its data.
        lost.sort_by_key(|lost| lost.source.as_ref().map(|source| time_of(source.backup.started_at)));
        for saved in lost {
            let source = if self.is_default() { saved.source.clone() } else { self.source_of(&saved.mount) };
            self.add_unless_superseded(&stack_of(&saved.name()), SavedMount { source, ..saved });
        }
    }

    /// A replica that has changed its node has several mounts for one source, and can get only one.
    fn add_unless_superseded(&mut self, stack: &Stack, saved: SavedMount) {
        let name = saved.name();
        let mount = v1::BackupMount { stack: stack.to_string(), ..saved.mount.clone() };
        if self.is_outdated(&saved) || self.is_chosen(&mount) {
            self.omit(
                &name,
                &format!("its replica has a mount on another node too; for this one, use --volume {name}"),
            );
        } else if mount.stack == saved.mount.stack && !self.is_lost(&saved) && self.is_shared(&saved) {
            self.omit(
                &name,
                &format!("another stack writes there too; to replace the files of both, use --volume {name}"),
            );
        } else {
            self.add_mount(stack, saved);
        }
    }

    pub(super) fn add_named_mounts(&mut self, stack: &Stack, pattern: &str, from: &Stack) -> Result<(), Error> {
        let pattern = format!("{from}:{}", pattern.split_once(':').unwrap_or_default().1);
        let is_named = |saved: &SavedMount| saved.source.is_some() && names_mount(&pattern, &saved.name());
        // Only a hostname asks for what was left behind.
        let versions = self.versions(from, pattern.contains('@')).into_iter();
        let found = versions
            .map(|version| Vec::from_iter(version.into_iter().filter(is_named)))
            .find(|found| !found.is_empty());
        for saved in found.ok_or_else(|| self.no_backup(&format!("mount {pattern}")))? {
            confinement::check_mount(self.state, &saved.mount)?;
            self.add_mount(stack, saved);
        }
        Ok(())
    }

    /// Adds all that the stack `from` had, and names what `stack` has besides.
    pub(super) fn add_mounts_of(&mut self, stack: &Stack, from: &Stack) {
        for saved in self.versions(from, false).into_iter().next().unwrap_or_default() {
            self.add_unless_superseded(stack, saved);
        }
        for known in self.known_mounts(stack) {
            if !self.is_chosen(&known.mount) {
                self.omit(&known.name(), "it is not in the backup");
            }
        }
    }

    fn add_mount(&mut self, stack: &Stack, saved: SavedMount) {
        let mount = v1::BackupMount { stack: stack.to_string(), ..saved.mount.clone() };
        let name = mount.name(&saved.hostname);
        if self.is_chosen(&mount) {
            return;
        }
        let Some(source) = saved.source.clone() else { return self.omit(&name, "it is not in the backup") };
        if mount.host_path && mount.stack != saved.mount.stack {
            return self.omit(&name, "it would replace the other stack's files");
        }
        if [&mount, &saved.mount].iter().any(|mount| confinement::check_mount(self.state, mount).is_err()) {
            return self.omit(&name, "only an admin may restore it");
        }
        if !self.state.is_wanted(&mount) && self.keeps_newer_if_unfinished(&saved).is_none() {
            return self
                .omit(&name, &format!("no replica has it now; deploy its service as it was, and use --volume {name}"));
        }
        if let Some(other) = self.overlapping(&mount).first() {
            self.warn(format!(
                "stack {} writes to mount {name} too: its files there are replaced as well",
                other.stack
            ));
        }
        self.warn_of(&format!("mount {name}"), &source);

        // The backup may be from before the mount came to its node.
        let like = self.known_mounts(stack).into_iter().filter(|known| known.mount.is_like(&mount));
        let former = like.min_by_key(|known| {
            (self.keeps_newer_if_unfinished(known).is_none(), known.mount.node_id != mount.node_id)
        });
        let former = former.unwrap_or(SavedMount { mount, ..saved });
        let keeps_newer =
            self.keeps_newer_if_unfinished(&former).unwrap_or(self.is_lost(&former) || !self.request.force);
        // The CLI of a7b61abe lists only volumes, but shows warnings.
        if !keeps_newer && self.request.volumes.is_empty() {
            self.warn(format!("the files of mount {name} are replaced too; --volume restores less"));
        }
        self.choice.mounts.push(ChosenMount { stack: stack.clone(), former, source, keeps_newer });
    }

    fn omit(&mut self, name: &str, why: &str) {
        let label = format!("mount {name} (");
        if !self.choice.omitted.iter().any(|omitted| omitted.starts_with(&label)) {
            self.choice.omitted.push(format!("{label}{why})"));
        }
    }

    fn is_chosen(&self, mount: &v1::BackupMount) -> bool {
        self.choice.mounts.iter().any(|chosen| chosen.former.mount.is_like(mount))
    }

    /// A stack with a directory above the mount, like a file manager, does not count: the files are not its own.
    fn is_shared(&self, saved: &SavedMount) -> bool {
        self.overlapping(&saved.mount).iter().any(|other| saved.mount.contains(other))
    }

    /// Returns the host paths in or above a mount that other stacks write to.
    fn overlapping(&self, mount: &v1::BackupMount) -> Vec<v1::BackupMount> {
        mounts::stacks(self.state)
            .into_iter()
            .filter(|stack| mount.host_path && stack.as_str() != mount.stack)
            .flat_map(|stack| mounts::written(self.state, &stack))
            .filter(|other| !other.services.is_empty() && (mount.contains(&other.mount) || other.mount.contains(mount)))
            .map(|other| other.mount)
            .collect()
    }

    fn is_default(&self) -> bool {
        self.request.at.is_none() && self.request.backup_id.is_empty()
    }

    fn is_lost(&self, saved: &SavedMount) -> bool {
        !self.up.contains(&saved.node())
    }

    fn keeps_newer_if_unfinished(&self, saved: &SavedMount) -> Option<bool> {
        self.state
            .half_restored_mounts()
            .find(|restore| restore.mount.key() == saved.mount.key())
            .map(|restore| restore.keeps_newer)
    }

    fn is_outdated(&self, saved: &SavedMount) -> bool {
        if saved.is_left_behind {
            return true;
        }
        let has_lasted = |other: &SavedMount| {
            other.source.iter().any(|source| time_of(source.backup.started_at) > other.since.after(MAX_DETOUR))
        };
        let is_substitute = |other: &SavedMount| {
            other.mount.is_like(&saved.mount)
                && other.node() != saved.node()
                && !other.is_left_behind
                && other.since >= saved.since
        };
        self.is_default()
            && self.is_lost(saved)
            && self
                .state
                .saved_mounts(&stack_of(&saved.name()))
                .iter()
                .any(|other| is_substitute(other) && has_lasted(other))
    }

    /// Returns the mounts that hold a stack's data now, with or without a backup.
    fn known_mounts(&self, stack: &Stack) -> Vec<SavedMount> {
        let mut known = self.state.saved_mounts(stack);
        for written in mounts::included(self.state, stack)
            .into_iter()
            .filter(|written| written.is_certain && !written.is_left_behind)
        {
            if known.iter().all(|saved| saved.mount.key() != written.mount.key()) {
                known.push(SavedMount {
                    mount: written.mount,
                    hostname: written.hostname,
                    source: None,
                    since: Timestamp::default(),
                    is_left_behind: false,
                });
            }
        }
        known
    }

    /// Returns the mounts that a stack has had, at each of the times that the request allows, newest first.
    fn versions(&self, stack: &Stack, with_left_behind: bool) -> Vec<Vec<SavedMount>> {
        let mut current = self.state.saved_mounts(stack);
        // Of those with one replica, the first is taken.
        current.sort_by_cached_key(|saved| {
            (
                self.keeps_newer_if_unfinished(saved).is_none(),
                self.is_outdated(saved),
                !self.is_lost(saved),
                Reverse(saved.since),
            )
        });
        let current = Some(current).filter(|current| self.is_default() && !current.is_empty());

        let has_stack = |backup: &&&Arc<v1::Backup>| {
            backup.parts().any(|part| stack_of(&part.name) == *stack && !part.snapshot.is_empty())
        };
        let earlier = self.backups.iter().filter(has_stack).map(|backup| {
            let copies = backup
                .mounts
                .iter()
                .filter(|copy| stack_of(&copy.name) == *stack && (with_left_behind || !copy.left_behind));
            let mut version: Vec<_> = copies.filter_map(|copy| self.as_saved(backup, copy)).collect();
            // One that was lost shortly before comes before its substitute.
            version.sort_by_key(|saved| {
                let taken = time_of(saved.source.as_ref().and_then(|source| source.backup.started_at));
                (time_of(backup.started_at).since(taken) > MAX_DETOUR, taken)
            });
            version
        });
        current.into_iter().chain(earlier).collect()
    }

    /// Like a volume, a mount that has failed in a backup comes from the one before.
    fn as_saved(&self, backup: &Arc<v1::Backup>, copy: &v1::VolumeBackup) -> Option<SavedMount> {
        let mount = self.state.mount_in(backup, copy)?;
        let source = if copy.snapshot.is_empty() {
            self.source_of(&mount)
        } else {
            Some(VolumeSource { backup: Arc::clone(backup), copy: copy.clone() })
        };
        Some(SavedMount {
            mount,
            hostname: copy.hostname.clone(),
            source,
            since: Timestamp::default(),
            is_left_behind: false,
        })
    }

    /// Returns the last backup of a mount that the request allows, or else of one whose place it has taken.
    fn source_of(&self, mount: &v1::BackupMount) -> Option<VolumeSource> {
        self.backups.iter().find_map(|backup| {
            let like = backup.mounts.iter().filter(|copy| {
                !copy.left_behind && self.state.mount_in(backup, copy).is_some_and(|other| other.is_like(mount))
            });
            let nearest = like.min_by_key(|copy| copy.mount.iter().any(|other| other.node_id != mount.node_id))?;
            (!nearest.snapshot.is_empty()).then(|| VolumeSource { backup: Arc::clone(backup), copy: nearest.clone() })
        })
    }
}
