//! The list of all probes, and what is done for each of them.

use std::{collections::BTreeSet, path::PathBuf};

use aya::programs::{ProgramError, ProgramFd, SchedClassifier};
use warren_agent_ebpf::abi::GroupName;

use super::{
    Error, Maps, Options, answers,
    attributes::AttributeMaps,
    dns, lifecycle, links, maps,
    pinned::{Merger, Pin},
    probe::Probe,
    requests, runqueue, shortcut,
    starts::StartMaps,
    tcp,
};

/// All probes, in the order in which they are attached.
pub(super) static PROBES: [Probe; 7] =
    [lifecycle::PROBE, dns::PROBE, tcp::PROBE, requests::PROBE, runqueue::PROBE, answers::PROBE, shortcut::PROBE];

/// Returns the probes that these options enable.
pub(super) fn enabled(options: &Options) -> impl Iterator<Item = &'static Probe> {
    PROBES.iter().filter(move |probe| (probe.is_enabled)(options))
}

/// Returns all pinned maps.
pub(super) fn pins() -> impl Iterator<Item = Pin> {
    PROBES
        .iter()
        .flat_map(|probe| (probe.pins)())
        .chain(StartMaps::pins())
        .chain(AttributeMaps::pins())
        .chain(maps::pins())
}

/// Returns the names of all kernel programs.
pub fn program_names() -> impl Iterator<Item = &'static str> {
    PROBES.iter().flat_map(Probe::all_programs).map(|program| program.name)
}

impl Maps {
    /// Whether the probe, or the part of a probe, with this name runs.
    #[must_use]
    pub fn is_up(&self, name: &str) -> bool {
        let mut all = PROBES.iter().flat_map(Probe::itself_and_parts);
        all.any(|(own, programs)| own == name && links::are_up(self.directory(), programs))
    }

    /// Returns the pin of a program; `None` if its probe is disabled or has failed.
    #[must_use]
    pub fn program(&self, name: &str) -> Option<PathBuf> {
        Some(links::program_pin(self.directory(), name)).filter(|pin| pin.exists())
    }

    /// Opens a program for network links; `None` if its probe is disabled or has failed.
    pub(super) fn classifier(&self, program: &'static str) -> Result<Option<ProgramFd>, Error> {
        let open = |pin| -> Result<_, ProgramError> { Ok(SchedClassifier::from_pin(pin)?.fd()?.try_clone()?) };
        self.program(program)
            .map(open)
            .transpose()
            .map_err(|source| Error::Program { program, source: Box::new(source) })
    }

    /// Adds a group: its entries in the probes' maps, and its name.
    pub(super) fn add_group(&self, group: u32, name: GroupName) -> Result<(), Error> {
        let mut written = self.written();
        for probe in enabled(self.options()) {
            let added = (probe.add_group)(self.directory(), group);
            // The programs of other probes count the events for which they find no entry.
            if probe.is_required {
                added?;
            }
        }
        written.group_names.insert(group, name, 0).map_err(|source| Error::Map { map: "GROUP_NAMES", source })
    }

    /// Removes groups with their counts. Their unanswered queries are added to the overflow group, so that all sent
    /// queries stay accounted for.
    ///
    /// # Errors
    ///
    /// When a map cannot be written. The next call continues where this one stopped.
    pub fn forget_groups(&self, groups: &BTreeSet<u32>) -> Result<(), Error> {
        let _no_other_writer = self.written();
        pins().filter_map(|pin| pin.forget).try_for_each(|forget| forget(self.directory(), groups))
    }

    /// Merges the entries of provisional groups in all maps.
    pub(super) fn merge_entries(&self, mut merger: Merger<'_>) -> Result<(), Error> {
        pins().filter_map(|pin| pin.merge).try_for_each(|merge| merge(self.directory(), &mut merger))
    }
}
