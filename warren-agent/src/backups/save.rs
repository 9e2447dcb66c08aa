//! Backs up volumes in one snapshot: a pass while their containers run, and then, if files have changed meanwhile, one
//! for these changes while the containers are paused.

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc, time::Duration};

use tokio_util::sync::CancellationToken;
use warren_proto::v1::{self, BackupMode, ContainerState};
use warren_restic::{BackupOptions, Repository, Summary};
use warren_rollout::time::span;

use super::{
    Backups, Error, await_consent, below,
    changes::Baseline,
    pause::Pause,
    view::{self, ViewedVolume},
};
use crate::{
    cgroup,
    tasks::RunningContainer,
    volumes::{TransferPipe, VolumeReservation},
};

/// After a longer pass, many changes are left, so another one comes before the pause.
const SHORT_PASS: Duration = Duration::from_secs(30);
/// Most passes of either kind.
const MAX_PASSES: usize = 3;

struct VolumeSaver<'a> {
    backups: &'a Backups,
    repository: &'a Repository,
    task: &'a v1::SaveTask,
    reservations: Vec<VolumeReservation<'a>>,
    /// Those that have a directory.
    volumes: Vec<ViewedVolume>,
    root: PathBuf,
    report: v1::SaveReport,
}

pub(super) async fn run(
    backups: &Backups,
    repository: &Repository,
    task: &v1::SaveTask,
    pipe: &mut TransferPipe,
) -> v1::SaveReport {
    let (reservations, volumes, root, report) = Default::default();
    let mut saver = VolumeSaver { backups, repository, task, reservations, volumes, root, report };
    let outcome = saver.save(pipe).await;

    let mut report = saver.report;
    match outcome {
        Ok(()) => report.snapshot = report.drafts.pop().unwrap_or_default(),
        Err(error) => {
            report.repository_failed = matches!(&error, Error::Restic(cause) if cause.is_of_repository());
            report.error = error.to_string();
        }
    }
    report
}

impl VolumeSaver<'_> {
    /// On success, the last of the report's drafts is the backup.
    async fn save(&mut self, pipe: &mut TransferPipe) -> Result<(), Error> {
        self.reserve()?;
        if self.volumes.is_empty() {
            return Ok(());
        }
        let ended = pipe.ended.clone();
        // Not dropped, but killed: it would go on writing the file that the next backup's command writes.
        self.run_commands(&ended).await?;
        ended.run_until_cancelled(self.run_passes(pipe)).await.ok_or(Error::Cancelled)?
    }

    async fn run_passes(&mut self, pipe: &mut TransferPipe) -> Result<(), Error> {
        let mut baseline = self.live_pass().await?;
        match self.task.mode() {
            BackupMode::Live => return Ok(()),
            // What has not changed throughout a pass is of one moment already.
            BackupMode::Pause if !self.report.changed => return Ok(()),
            _ => {}
        }
        while baseline.elapsed() > SHORT_PASS && self.report.drafts.len() < MAX_PASSES {
            baseline = self.live_pass().await?;
        }
        for _ in 0..MAX_PASSES {
            if self.paused_pass(baseline, pipe).await? {
                return Ok(());
            }
        }
        Err(Error::Restless)
    }

    fn reserve(&mut self) -> io::Result<()> {
        warren_durable::private_directory(&self.backups.directory)?;
        self.root = self.backups.directory.canonicalize()?;
        for (id, path) in &self.task.volumes {
            let reservation = self.backups.volumes.reserve(id, false)?;
            let source = reservation.path();
            if source.try_exists()? {
                self.volumes.push(ViewedVolume { id: id.clone(), source, target: below(&self.root, path)? });
            }
            self.reservations.push(reservation);
        }
        Ok(())
    }

    async fn run_commands(&mut self, ended: &CancellationToken) -> Result<(), Error> {
        let Backups { checks, containerd, .. } = self.backups;
        for (service, config) in self.task.services.iter().filter(|(_, config)| !config.command.is_empty()) {
            let own = self.running_users().into_iter().filter(|container| container.service == *service);
            let Some(container) = own.min_by_key(|container| container.slot) else {
                self.report.not_dumped.push(service.clone());
                continue;
            };
            let ran = checks.run_command(containerd, &container.id, &config.command, span(config.timeout), ended).await;
            ran.map_err(|why| Error::Command { service: service.clone(), why })?;
        }
        Ok(())
    }

    async fn live_pass(&mut self) -> Result<Baseline, Error> {
        let pending = self.repository.prepare_backup(&self.options()).await?;
        let baseline = Baseline::take(&self.volumes[0].source)?;
        let summary = pending.run().await?;
        self.conclude_pass(&summary, baseline)?;
        self.check_unread(&summary, Some(baseline).filter(|_| self.report.changed))?;
        Ok(baseline)
    }

    /// Returns whether its snapshot is of one moment: no container has started beside the paused ones.
    async fn paused_pass(&mut self, baseline: Baseline, pipe: &mut TransferPipe) -> Result<bool, Error> {
        let pending = self.repository.prepare_backup(&self.options()).await?;
        await_consent(pipe, v1::VolumeCopy::default()).await?;

        let exclusions = Vec::from_iter(self.reservations.iter().map(VolumeReservation::exclude_new_containers));
        let before = self.user_states();
        let cgroups = self.freezers()?;
        let limit = span(self.task.max_pause);
        let began = Baseline::now();
        let pause = Pause::begin(cgroups, limit, &self.root)?;
        let outcome = tokio::time::timeout(limit, pending.run()).await;
        let after = self.user_states();
        drop(exclusions);
        let was_frozen = pause.end();
        self.report.pause = Some((span(self.report.pause) + began.elapsed()).into());

        let summary = outcome.map_err(|_| Error::PauseTooLong(limit))??;
        self.conclude_pass(&summary, baseline)?;
        let has_live_users = self.task.services.values().any(|config| config.mode() == BackupMode::Live);
        self.check_unread(&summary, has_live_users.then_some(began))?;
        let is_undisturbed = before == after && before.values().all(|(state, _)| *state != ContainerState::Starting);
        if was_frozen { Ok(is_undisturbed) } else { Err(Error::PauseTooLong(limit)) }
    }

    fn conclude_pass(&mut self, summary: &Summary, baseline: Baseline) -> Result<(), Error> {
        self.report.drafts.push(summary.snapshot_id.clone());
        self.report.added_bytes += summary.data_added;
        for volume in &self.volumes {
            let changes = baseline.mark_changes(&volume.source)?;
            self.report.changed |= changes.has_changed;
            self.report.bytes.insert(volume.id.clone(), changes.bytes);
        }
        Ok(())
    }

    /// Fails if a snapshot lacks a file, unless a container that was writing since then has deleted it.
    fn check_unread(&self, summary: &Summary, written_since: Option<Baseline>) -> Result<(), Error> {
        for seen in summary.unread.iter().map(|path| self.root.join(path)) {
            let real = |volume: &ViewedVolume| Some(volume.source.join(seen.strip_prefix(&volume.target).ok()?));
            match self.volumes.iter().find_map(real) {
                Some(file) if written_since.is_some_and(|since| since.has_lost(&file)) => {}
                file => return Err(Error::Unreadable(file.unwrap_or(seen))),
            }
        }
        Ok(())
    }

    fn options(&self) -> BackupOptions<'_> {
        let volumes = self.volumes.clone();
        BackupOptions {
            root: &self.root,
            paths: self.volumes.iter().map(|volume| self.task.volumes[&volume.id].as_str()).collect(),
            hostname: &self.task.hostname,
            tags: &self.task.tags,
            setup: Some(Arc::new(move || view::enter(&volumes))),
        }
    }

    fn running_users(&self) -> Vec<RunningContainer> {
        let users = self.user_states();
        self.backups.board.running().into_iter().filter(|container| users.contains_key(&container.id)).collect()
    }

    /// Returns the state and the process of the containers that mount a volume, or are about to.
    fn user_states(&self) -> BTreeMap<String, (ContainerState, u32)> {
        let users = self.reservations.iter().flat_map(VolumeReservation::users);
        users.filter_map(|id| self.backups.board.get(&id).map(|status| (id, (status.state(), status.pid)))).collect()
    }

    /// Returns the cgroups of the containers to pause.
    fn freezers(&self) -> io::Result<Vec<PathBuf>> {
        let mut cgroups = Vec::new();
        for RunningContainer { id, pid, service, .. } in self.running_users() {
            if self.task.services.get(&service).is_some_and(|config| config.mode() == BackupMode::Live) {
                continue;
            }
            match cgroup::freezer_of(&id, pid) {
                Some(cgroup) => cgroups.push(cgroup),
                None if pid != 0 && cgroup::processes_with(pid).is_empty() => {}
                None => {
                    return Err(io::Error::other(format!("cannot pause {service}: it has no cgroup with a freezer")));
                }
            }
        }
        Ok(cgroups)
    }
}
