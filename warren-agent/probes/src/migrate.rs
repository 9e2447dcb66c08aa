//! Layouts of maps, and copying of counts from one layout to another.
//!
//! Each layout has a directory of pins. An agent with another layout, newer or older, creates its maps in a temporary
//! directory, copies the counts there, and renames that directory to its layout's own. From then on these counts are
//! the valid ones, which the highest generation marks. An agent that is killed at any point therefore loses no counts,
//! and adds none twice.

use std::{
    ffi::OsStr,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    time::Duration,
};

use aya::{
    Pod,
    maps::{Array, MapData, MapError, PerCpuArray},
};
use warren_agent_ebpf::abi::{
    COUNTS, GroupName, Meta,
    container::{self, RecordKey, outcome},
    counter, group,
};
use warren_histogram::Histogram;

use super::{
    Error, catalog, describe,
    maps::{self, Control, Written},
    pinned::{Hash, open},
};

/// Suffix of a directory that is not finished; bpffs does not allow dots in names.
const UNFINISHED: &str = "-new";

/// Returns the directory of a layout's pins.
pub(super) fn directory(pin_dir: &Path, hash: u64) -> PathBuf {
    pin_dir.join(format!("{hash:016x}"))
}

/// Returns the temporary directory for the pins of a layout that copies another's counts.
pub(super) fn unfinished(directory: &Path) -> PathBuf {
    let mut name = directory.as_os_str().to_owned();
    name.push(UNFINISHED);
    name.into()
}

/// Returns the directories of all layouts, including unfinished ones. They are recognised by their names, which are
/// hashes.
pub(super) fn layouts(pin_dir: &Path) -> Vec<PathBuf> {
    let is_hash = |name: &OsStr| {
        let name = name.to_str().map(|name| name.strip_suffix(UNFINISHED).unwrap_or(name));
        name.is_some_and(|name| name.len() == 16 && u64::from_str_radix(name, 16).is_ok())
    };
    let entries = fs::read_dir(pin_dir).into_iter().flatten().flatten();
    entries.filter(|entry| is_hash(&entry.file_name())).map(|entry| entry.path()).collect()
}

/// Returns the layout with the highest generation, whose counts are the valid ones, and its metadata; `None` if there
/// are no pins.
pub(super) fn newest(pin_dir: &Path) -> Option<(PathBuf, Meta)> {
    let is_finished = |path: &PathBuf| !path.to_str().is_some_and(|path| path.ends_with(UNFINISHED));
    let finished = layouts(pin_dir).into_iter().filter(is_finished);
    let known = finished.filter_map(|path| Some((meta(&path)?, path)));
    known.max_by_key(|(meta, _)| meta.generation).map(|(meta, path)| (path, meta))
}

/// Metadata as it was before generations were introduced.
#[repr(C)]
#[derive(Clone, Copy)]
struct MetaV1 {
    epoch: u64,
    programs: u64,
}

// SAFETY: integers only, without padding.
unsafe impl Pod for MetaV1 {}

fn meta(directory: &Path) -> Option<Meta> {
    let found = maps::read_meta(directory).or_else(|_| {
        let meta: Array<MapData, MetaV1> = open(directory, "META")?;
        let MetaV1 { epoch, programs } = meta.get(&0, 0).map_err(|source| Error::Map { map: "META", source })?;
        Ok::<_, Error>(Meta { epoch, programs, generation: 0, counts: 1 })
    });
    found.ok().filter(|meta| meta.epoch != 0)
}

/// Copies the counters that paused programs add to, which must be done before those are attached.
pub(super) fn take_over_reloads(from: &Path, meta: &Meta, to: &Path) -> Result<(), Error> {
    if meta.counts == COUNTS { copy_counters(from, to, is_reload) } else { Ok(()) }
}

/// Copies all other counts of another layout to the new maps in a directory, whose programs must be paused. Maps that
/// only one of the layouts has are left out. Returns whether there was a format that this agent can read; if not, all
/// counts begin at zero.
///
/// # Errors
///
/// When the counters cannot be read or written.
pub(super) fn take_over(from: &Path, meta: &Meta, to: &Path) -> Result<bool, Error> {
    let path = from.display();
    let converted = match meta.counts {
        1 => copy_containers_v1(from, to),
        COUNTS => copy_counters(from, to, |index| !is_reload(index)),
        other => Err(Error::UnsupportedFormat(other)),
    };
    // It is better to start with empty counts than without probes, here and below.
    if let Err(
        error @ (Error::UnsupportedFormat(_)
        | Error::Map { source: MapError::InvalidKeySize { .. } | MapError::InvalidValueSize { .. }, .. }),
    ) = &converted
    {
        tracing::warn!(%path, %error, "the counts of another version's probes cannot be read: they restart at zero");
        return Ok(false);
    }
    converted?;
    let differs = |name: &str| meta.counts == 1 && matches!(name, "GROUP_NAMES" | "CONTAINERS");
    let pins = catalog::pins().filter(|pin| !differs(pin.name) && from.join(pin.name).exists());
    for copy in pins.filter_map(|pin| pin.copy) {
        if let Err(error) = copy(from, to) {
            tracing::warn!(%path, error = describe(&error), "a map of another version's probes was not taken over whole");
        }
    }
    Ok(true)
}

/// Counts the pending queries that had not timed out at `paused_at` as lost, and removes them. Their answers may have
/// passed unseen, so that the sweep would take them for timeouts.
pub(super) fn abandon_queries(directory: &Path, paused_at: Duration, timeout: Duration) -> Result<(), Error> {
    let mut pending = Written::open(directory)?.dns_pending;
    let queries = pending.iter().flatten();
    let in_flight: Vec<_> =
        queries.filter(|(_, query)| Duration::from_nanos(query.sent_ns) + timeout > paused_at).collect();
    let abandoned = in_flight.iter().filter(|(key, _)| pending.remove(key).is_ok()).count();
    Control::open(directory)?.count(counter::DNS_ABANDONED, abandoned)
}

fn is_reload(index: u32) -> bool {
    counter::RELOADS.contains(&index)
}

fn copy_counters(from: &Path, to: &Path, is_wanted: fn(u32) -> bool) -> Result<(), Error> {
    let old: PerCpuArray<MapData, u64> = open(from, "COUNTERS")?;
    let mut new = Control::open(to)?.counters;
    let mut indices = (0..old.len().min(new.len())).filter(|index| is_wanted(*index));
    indices.try_for_each(|index| new.set(index, old.get(&index, 0)?, 0)).map_err(Error::map("COUNTERS"))
}

/// Outcomes of containers that version 1 counted per node, and the index of the first one's counter.
const OUTCOMES_V1: [u32; 8] = [
    outcome::CREATE_FAILED,
    outcome::START_FAILED,
    outcome::SIGNAL_IGNORED,
    outcome::ESCALATED,
    outcome::COMPLETED,
    outcome::ERROR,
    outcome::OOM,
    outcome::KILLED,
];
const FIRST_OUTCOME: u32 = 2;

/// Copies the counters, and the durations and outcomes of version 1, which had no groups.
fn copy_containers_v1(from: &Path, to: &Path) -> Result<(), Error> {
    let failed = |map| move |source| Error::Map { map, source };
    let mut records = Written::open(to)?;
    let key = |kind: u32| RecordKey { group: group::UNASSIGNED, kind: kind as u16, by_agent: 0 };

    let old: PerCpuArray<MapData, u64> = open(from, "COUNTERS")?;
    let mut new: PerCpuArray<MapData, u64> = open(to, "COUNTERS")?;
    for index in 0..old.len() {
        let counts = old.get(&index, 0).map_err(failed("COUNTERS"))?;
        let outcome = index.checked_sub(FIRST_OUTCOME).and_then(|outcome| OUTCOMES_V1.get(outcome as usize));
        if let Some(outcome) = outcome {
            let total: u64 = counts.iter().sum();
            records.counts.insert(key(*outcome), total, 0).map_err(failed("CONTAINER_COUNTS"))?;
            continue;
        }
        let index = if index < FIRST_OUTCOME { index } else { index - OUTCOMES_V1.len() as u32 };
        if index < new.len() {
            new.set(index, counts, 0).map_err(failed("COUNTERS"))?;
        }
    }

    let old: Array<MapData, Histogram> = open(from, "DURATIONS")?;
    for which in 0..old.len().min(container::DURATIONS) {
        let histogram = old.get(&which, 0).map_err(failed("DURATIONS"))?;
        records.durations.insert(key(which), histogram, 0).map_err(failed("CONTAINER_DURATIONS"))?;
    }

    let old: Hash<u32, [u8; 64]> = open(from, "GROUP_NAMES")?;
    let mut new: Hash<u32, GroupName> = open(to, "GROUP_NAMES")?;
    for entry in old.iter() {
        let (number, name) = entry.map_err(failed("GROUP_NAMES"))?;
        let mut longer: GroupName = [0; _];
        longer[..name.len()].copy_from_slice(&name);
        new.insert(number, longer, 0).map_err(failed("GROUP_NAMES"))?;
    }
    Ok(())
}

/// Moves an unfinished directory to its place, which makes its counts the valid ones.
pub(super) fn finish(unfinished: &Path, directory: &Path) -> Result<(), Error> {
    // Left by an earlier agent with this layout. Another layout has copied these counts since.
    remove(directory)?;
    fs::rename(unfinished, directory).map_err(|source| Error::Io {
        action: "renaming",
        path: unfinished.into(),
        source,
    })
}

/// Removes a directory of pins, and with it the programs and maps that they keep in the kernel. Succeeds if there is
/// none.
pub(super) fn remove(directory: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(directory) {
        Err(source) if source.kind() != ErrorKind::NotFound => {
            Err(Error::Io { action: "removing", path: directory.into(), source })
        }
        _ => Ok(()),
    }
}

/// Removes all other layouts, whose counts have been copied.
pub(super) fn remove_others(pin_dir: &Path, current: &Path) {
    for path in layouts(pin_dir).into_iter().filter(|path| path != current) {
        if let Err(error) = remove(&path) {
            let error: &(dyn std::error::Error + 'static) = &error;
            tracing::warn!(path = %path.display(), error, "the pins of another version's probes could not be removed");
        }
    }
}
