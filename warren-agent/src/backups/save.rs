//! Backs up volumes in one snapshot: a pass while their containers run, and then, if files have changed meanwhile, one
//! for these changes as they are while the containers are paused.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use tokio_util::sync::CancellationToken;
use warren_proto::v1::{self, BackupMode, ContainerState};
use warren_restic::{BackupOptions, Repository, Summary};
use warren_rollout::time::span;

use super::{
    Backups, Error, await_consent, below,
    changes::{Baseline, MARKS_FADE, VolumeChanges},
    host_path::HostPath,
    overlay::{self, ChangeOverlay},
    pause::Pause,
    view::{self, ViewedVolume},
};
use crate::{
    cgroup,
    files::{CopyKey, blocking},
    tasks::RunningContainer,
    volumes::{Staging, TransferPipe, VolumeReservation},
};

/// After a longer pass, many changes are left, so another one comes before the pause.
const SHORT_PASS: Duration = Duration::from_secs(30);
/// Most passes of each kind.
const MAX_PASSES: usize = 3;

struct VolumeSaver<'a> {
    backups: &'a Backups,
    repository: &'a Repository,
    task: &'a v1::SaveTask,
    reservations: Vec<VolumeReservation<'a>>,
    /// Those that have a directory.
    volumes: Vec<ViewedVolume>,
    /// In each of them, since the start of the last live pass.
    changes: Vec<VolumeChanges>,
    root: PathBuf,
    report: v1::SaveReport,
}

struct PausedWork<T> {
    output: T,
    /// Whether no container has started beside the paused ones.
    is_undisturbed: bool,
}

pub(super) async fn run(
    backups: &Backups,
    repository: &Repository,
    task: &v1::SaveTask,
    pipe: &mut TransferPipe,
) -> v1::SaveReport {
    let (reservations, volumes, changes, root, report) = Default::default();
    let mut saver = VolumeSaver { backups, repository, task, reservations, volumes, changes, root, report };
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
        if self.volumes.is_empty() && self.task.mounts.is_empty() {
            return Ok(());
        }
        let ended = pipe.ended.clone();
        // Not dropped, but killed: it would go on writing the file that the next backup's command writes.
        let dumped = self.run_commands(&ended).await;
        // A dump may be the first write to project files.
        self.add_mounts()?;
        dumped?;
        if self.volumes.is_empty() {
            return Ok(());
        }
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
        while self.needs_live_pass(baseline) && self.report.drafts.len() < MAX_PASSES {
            tokio::time::sleep(MARKS_FADE).await;
            baseline = self.live_pass().await?;
        }
        if self.try_overlays(baseline, pipe).await? {
            return Ok(());
        }
        for _ in 0..MAX_PASSES {
            if self.paused_pass(baseline, pipe).await? {
                return Ok(());
            }
        }
        Err(Error::Restless)
    }

    fn needs_live_pass(&self, last: Baseline) -> bool {
        let is_slow = last.elapsed() > SHORT_PASS || overlay::are_too_many(&self.changes);
        is_slow && !overlay::is_worthwhile(&self.changes, &self.root)
    }

    /// Returns whether a pass over copies has made the backup. Each one also copies what has spoilt the one before.
    async fn try_overlays(&mut self, baseline: Baseline, pipe: &mut TransferPipe) -> Result<bool, Error> {
        // A further stop is worse than a longer one.
        let attempts = if self.task.mode() == BackupMode::Stop { 1 } else { MAX_PASSES };
        for _ in 0..attempts {
            if !overlay::is_worthwhile(&self.changes, &self.root) {
                break;
            }
            match self.overlaid_pass(baseline, pipe).await {
                Ok(false) => {}
                Err(Error::Io(error) | Error::Restic(warren_restic::Error::Io(error))) => {
                    tracing::info!(%error, "cannot copy the changes of a volume; pausing until restic has read them");
                    break;
                }
                outcome => return outcome,
            }
        }
        Ok(false)
    }

    fn reserve(&mut self) -> io::Result<()> {
        self.root = self.backups.root()?;
        for (id, path) in &self.task.volumes {
            let reservation = self.backups.volumes.reserve(id, false)?;
            let source = reservation.path();
            if source.try_exists()? {
                self.add(id, source.canonicalize()?, path)?;
            }
            self.reservations.push(reservation);
        }
        Ok(())
    }

    /// Adds the copies that have been written to, and the host paths that hold data.
    fn add_mounts(&mut self) -> io::Result<()> {
        for (path, mount) in &self.task.mounts {
            let source = if mount.host_path {
                let checked = HostPath::check(&mount.source, &self.backups.volumes.policy, &self.root, self.repository);
                checked.and_then(|HostPath(source)| {
                    self.check_nesting(mount, &source)?;
                    let found = source.metadata()?;
                    Ok((found.is_dir() || found.is_file()).then_some(source))
                })
            } else {
                self.backups.copies.written_directory(&CopyKey::of(mount)).map(fs::canonicalize).transpose()
            };
            match source {
                Ok(Some(source)) => self.add(path, source, path)?,
                Ok(None) => {}
                Err(error) => drop(self.report.refused.insert(path.clone(), error.to_string())),
            }
        }
        Ok(())
    }

    /// A restore takes a host path within another one from that.
    fn check_nesting(&self, mount: &v1::BackupMount, real: &Path) -> io::Result<()> {
        for outer in self.task.mounts.values().filter(|outer| outer.contains(mount)) {
            if !real.starts_with(fs::canonicalize(&outer.source)?) {
                return Err(io::Error::other(format!(
                    "a link leads out of {}: mount {} instead",
                    outer.source,
                    real.display()
                )));
            }
        }
        Ok(())
    }

    fn add(&mut self, id: &str, source: PathBuf, path: &str) -> io::Result<()> {
        self.report.bytes.insert(id.to_owned(), 0);
        let target = below(&self.root, path)?;
        self.volumes.push(ViewedVolume { id: id.to_owned(), source, path: path.to_owned(), target });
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
        let pending = self.repository.prepare_backup(&self.options(Vec::new())).await?;
        let baseline = Baseline::take(self.volumes.iter().map(|volume| volume.source.as_path()))?;
        let summary = pending.run().await?;
        self.conclude_pass(&summary, baseline)?;
        self.check_unread(&summary, Some(baseline).filter(|_| self.report.changed))?;
        Ok(baseline)
    }

    /// Lets restic read the volumes during a pause. Returns whether its snapshot is of one moment.
    async fn paused_pass(&mut self, baseline: Baseline, pipe: &mut TransferPipe) -> Result<bool, Error> {
        let pending = self.repository.prepare_backup(&self.options(Vec::new())).await?;
        let began = Baseline::now();
        let paused = self.paused(pipe, pending.run()).await?;

        let summary = paused.output?;
        self.conclude_pass(&summary, baseline)?;
        let has_live_users = self.task.services.values().any(|config| config.mode() == BackupMode::Live);
        // The node's own programs write to mounts too.
        self.check_unread(&summary, (has_live_users || !self.task.mounts.is_empty()).then_some(began))?;
        Ok(paused.is_undisturbed)
    }

    /// Copies the changes during a pause, and lets restic read afterwards. Returns whether its snapshot is of one moment.
    async fn overlaid_pass(&mut self, baseline: Baseline, pipe: &mut TransferPipe) -> Result<bool, Error> {
        let staging = Staging::new(&self.root.join("copies"))?;
        fs::create_dir(staging.scratch())?;
        let volumes = self.volumes.clone();
        // In another thread, so that the pause can end at its limit.
        let copying = blocking(move || (copy_changes(&volumes, baseline, &staging.scratch()), staging));
        let paused = self.paused(pipe, copying).await?;
        let (copied, _staging) = paused.output;
        let (then, overlays) = copied?;
        if !paused.is_undisturbed {
            return Ok(false);
        }

        let summary = self.repository.prepare_backup(&self.options(overlays)).await?.run().await?;
        self.conclude_pass(&summary, baseline)?;
        let is_rest_unchanged = then.iter().zip(&self.changes).all(|(then, now)| then.unchanged == now.unchanged);
        Ok(is_rest_unchanged && summary.unread.is_empty())
    }

    /// Does `work` while the containers are paused or stopped.
    async fn paused<F: Future>(&mut self, pipe: &mut TransferPipe, work: F) -> Result<PausedWork<F::Output>, Error> {
        // The successors of stopped containers wait here, and so need no leader to start.
        let writers = self.task.services.iter().filter(|(_, config)| config.mode() != BackupMode::Live);
        let _hold = self.backups.board.hold_starts(writers.map(|(service, _)| service.clone()).collect());
        await_consent(pipe, v1::VolumeCopy::default()).await?;

        let exclusions = Vec::from_iter(self.reservations.iter().map(VolumeReservation::exclude_new_containers));
        let before = self.user_states();
        let limit = span(self.task.max_pause);
        let began = Instant::now();
        let pause = Pause::begin(self.freezers()?, limit, &self.root)?;
        let outcome = tokio::time::timeout(limit, work).await;
        let after = self.user_states();
        drop(exclusions);
        let was_frozen = pause.end();
        self.report.pause = Some((span(self.report.pause) + began.elapsed()).into());

        Ok(PausedWork {
            output: outcome.ok().filter(|_| was_frozen).ok_or(Error::PauseTooLong(limit))?,
            is_undisturbed: before == after && before.values().all(|(state, _)| *state != ContainerState::Starting),
        })
    }

    fn conclude_pass(&mut self, summary: &Summary, baseline: Baseline) -> Result<(), Error> {
        self.report.drafts.push(summary.snapshot_id.clone());
        self.report.added_bytes += summary.data_added;
        self.changes = mark_changes(&self.volumes, baseline)?;
        for (volume, changes) in self.volumes.iter().zip(&self.changes) {
            self.report.changed |= !changes.paths.is_empty();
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

    fn options(&self, overlays: Vec<ChangeOverlay>) -> BackupOptions<'_> {
        let volumes = self.volumes.clone();
        BackupOptions {
            root: &self.root,
            paths: self.volumes.iter().map(|volume| volume.path.as_str()).collect(),
            hostname: &self.task.hostname,
            tags: &self.task.tags,
            setup: Some(Arc::new(move || view::enter(&volumes, &overlays))),
        }
    }

    fn running_users(&self) -> Vec<RunningContainer> {
        let users = self.user_states();
        self.backups.board.running().into_iter().filter(|container| users.contains_key(&container.id)).collect()
    }

    /// Returns the state and the process of the containers that mount a volume, or are about to.
    fn user_states(&self) -> BTreeMap<String, (ContainerState, u32)> {
        let of_mounts = self.task.services.keys().filter(|_| !self.task.mounts.is_empty());
        let of_mounts = of_mounts.flat_map(|service| self.backups.board.started(service));
        let users = self.reservations.iter().flat_map(VolumeReservation::users).chain(of_mounts);
        let states =
            users.filter_map(|id| self.backups.board.get(&id).map(|status| (id, (status.state(), status.pid))));
        // One that was stopped for the pause may be cleaned up during it.
        states.filter(|(_, (state, _))| *state <= ContainerState::Running).collect()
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

fn mark_changes(volumes: &[ViewedVolume], baseline: Baseline) -> io::Result<Vec<VolumeChanges>> {
    volumes.iter().map(|volume| baseline.mark_changes(&volume.source)).collect()
}

fn copy_changes(
    volumes: &[ViewedVolume],
    baseline: Baseline,
    directory: &Path,
) -> io::Result<(Vec<VolumeChanges>, Vec<ChangeOverlay>)> {
    let changes = mark_changes(volumes, baseline)?;
    if !overlay::is_worthwhile(&changes, directory) {
        return Err(io::Error::other("too much has changed"));
    }
    let mut overlays = Vec::new();
    for (volume, changes) in volumes.iter().zip(&changes) {
        overlays.push(ChangeOverlay::take(&volume.source, &changes.paths, directory.join(overlays.len().to_string()))?);
    }
    Ok((changes, overlays))
}
