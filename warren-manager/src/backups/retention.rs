//! Which backups have expired.
//!
//! The rules apply to the backups of the state, and to those of each volume by themselves. So a volume whose backups
//! fail keeps its last good ones, however many others succeed.

use std::collections::{BTreeMap, BTreeSet};

use jiff::tz::TimeZone;
use warren_proto::v1;
use warren_spec::Stack;

use crate::{
    control::schedule::time_zone,
    state::{SavedMount, State, time_of},
};

/// The record of a backup that has stored nothing stays while it is one of so many last ones.
const KEPT_FAILURES: usize = 10;
const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;

/// Returns the ids of this cluster's backups that no rule keeps.
pub(super) fn expired(state: &State, settings: &v1::BackupSettings) -> BTreeSet<String> {
    let zone = time_zone(&settings.time_zone).unwrap_or(TimeZone::UTC);
    let rules = settings.retention.unwrap_or_default();
    let whole = state.own_backups().filter(|backup| backup.only_stack.is_empty() && !backup.state_snapshot.is_empty());
    let mut kept = select(&Vec::from_iter(whole.clone()), rules, &zone);
    // The others lack blobs.
    kept.extend(select(&Vec::from_iter(whole.filter(|backup| backup.error.is_empty())), rules, &zone));
    let horizon = kept.iter().map(|backup| time_of(backup.started_at)).min();

    let mut by_volume = BTreeMap::<_, Vec<_>>::new();
    for backup in state.own_backups() {
        for copy in backup.parts().filter(|copy| !copy.snapshot.is_empty()) {
            by_volume.entry(&copy.name).or_default().push(backup);
        }
    }
    let mounts: Vec<_> = state.stacks_with_saved_mounts().iter().flat_map(|stack| state.saved_mounts(stack)).collect();
    let mount_names: BTreeSet<_> = mounts.iter().map(SavedMount::name).collect();
    for (qualified, series) in by_volume {
        let (stack, name) = Stack::split(qualified);
        let exists = state.volume_named(&stack, name).is_some() || mount_names.contains(qualified);
        // Those of a deleted volume stay for as far back as there are others.
        let selected = select(&series, rules, &zone).into_iter();
        kept.extend(selected.filter(|backup| exists || Some(time_of(backup.started_at)) >= horizon));
    }
    // The last attempt for each scope, whose failure is a problem.
    let mut scopes = BTreeSet::new();
    let last_attempts =
        state.own_backups().filter(|backup| scopes.insert(&backup.only_stack) && backup.failure().is_some());
    kept.extend(last_attempts.filter(|backup| Some(time_of(backup.started_at)) >= horizon));
    kept.extend(state.own_backups().take(1));
    kept.extend(state.own_backups().take(KEPT_FAILURES).filter(|backup| backup.state() == v1::BackupState::Failed));

    let mut kept: BTreeSet<_> = kept.into_iter().map(|backup| &backup.id).collect();
    kept.extend(state.catalogue().unfinished.values().map(|restore| &restore.backup_id));
    kept.extend(mounts.iter().flat_map(|mount| &mount.source).map(|source| &source.backup.id));
    // This cluster may be the rehearsal of a restore, and the other one still need what it has made.
    let lineage = state.lineage();
    state
        .own_backups()
        .filter(|backup| backup.cluster_id == lineage && !kept.contains(&backup.id))
        .map(|backup| backup.id.clone())
        .collect()
}

/// Returns the ids of the backups whose place a new one takes, as the last of the shortest period that the rules have.
pub(super) fn displaced(state: &State, settings: &v1::BackupSettings, new: &v1::Backup) -> BTreeSet<String> {
    let zone = time_zone(&settings.time_zone).unwrap_or(TimeZone::UTC);
    let shortest = counts(settings.retention.unwrap_or_default()).iter().position(|count| *count > 0);
    let is_displaced =
        |backup: &&v1::Backup| shortest.is_some_and(|kind| periods(backup, &zone)[kind] == periods(new, &zone)[kind]);
    state.own_backups().filter(is_displaced).map(|backup| backup.id.clone()).collect()
}

/// Returns how many of each kind of [`periods`] the rules keep.
fn counts(rules: v1::BackupRetention) -> [u32; 4] {
    [rules.hourly, rules.daily, rules.weekly, rules.monthly]
}

/// Applies the rules to backups, which are given newest first.
fn select<'a>(series: &[&'a v1::Backup], rules: v1::BackupRetention, zone: &TimeZone) -> Vec<&'a v1::Backup> {
    let mut kept = Vec::from_iter(series.iter().copied().take(rules.last as usize));
    let dated: Vec<_> = series.iter().map(|backup| (periods(backup, zone), *backup)).collect();
    for (kind, count) in counts(rules).into_iter().enumerate() {
        let by_period = dated.chunk_by(|(one, _), (other, _)| one[kind] == other[kind]);
        kept.extend(by_period.take(count as usize).map(|period| period[0].1));
    }
    kept
}

/// Returns the numbers of the local hour, day, week and month in which a backup began.
fn periods(backup: &v1::Backup, zone: &TimeZone) -> [i64; 4] {
    let time = jiff::Timestamp::from_second(backup.started_at.unwrap_or_default().seconds).unwrap_or_default();
    let local = time.as_second() + i64::from(zone.to_offset(time).seconds());
    let date = zone.to_datetime(time);
    // The epoch was three days after a Monday.
    [local / HOUR, local / DAY, (local / DAY + 3) / 7, i64::from(date.year()) * 12 + i64::from(date.month())]
}
