//! What a probe consists of.

use std::path::Path;

use aya::{Pod, programs::CgroupSkbAttachType};
use warren_telemetry::{Measurement, Series};

use super::{
    Error, GroupLabels, Groups, Maps, Options,
    btf::Btf,
    pinned::{Pin, bytes},
};

/// Programs that belong together, with their maps and metrics.
#[derive(Debug)]
pub(super) struct Probe {
    /// Value of the label `probe`.
    pub(super) name: &'static str,
    /// Whether no probe is attached if this one fails.
    pub(super) is_required: bool,
    pub(super) is_enabled: fn(&Options) -> bool,
    /// The programs without which it does not run.
    pub(super) programs: &'static [Program],
    /// The features that it can do without. Their programs are attached first.
    pub(super) parts: &'static [Part],
    /// Returns its own maps. They keep their counts while it is disabled.
    pub(super) pins: fn() -> Vec<Pin>,
    /// Returns the field offsets and settings that only its programs need.
    pub(super) constants: fn(&Btf, &Options) -> Result<Vec<Constant>, Error>,
    /// Inserts the entries that its programs expect into the maps in a directory. Existing ones must be kept.
    pub(super) prepare: fn(&Path) -> Result<(), Error>,
    /// Does the same for the entries of one group.
    pub(super) add_group: fn(&Path, u32) -> Result<(), Error>,
    /// Its counters of lost events, each with the value of the label `reason`.
    pub(super) losses: &'static [(&'static str, u32)],
    /// Adds its series to a scrape.
    pub(super) series: fn(&Maps, &Groups, &mut Vec<Series>) -> Result<(), Error>,
}

impl Probe {
    /// Returns an empty probe that the others can do without.
    pub(super) const fn optional(name: &'static str) -> Self {
        Self {
            name,
            is_required: false,
            is_enabled: |_| true,
            programs: &[],
            parts: &[],
            pins: Vec::new,
            constants: |_, _| Ok(Vec::new()),
            prepare: |_| Ok(()),
            add_group: |_, _| Ok(()),
            losses: &[],
            series: |_, _, _| Ok(()),
        }
    }

    /// Returns an empty probe that the others depend on.
    pub(super) const fn required(name: &'static str) -> Self {
        Self { is_required: true, ..Self::optional(name) }
    }

    /// Returns its own name and those of its parts, each with the programs that it needs.
    pub(super) fn itself_and_parts(&self) -> impl Iterator<Item = (&'static str, &'static [Program])> {
        [(self.name, self.programs)].into_iter().chain(self.parts.iter().map(|part| (part.name, part.programs)))
    }

    /// Returns all programs that it may attach.
    pub(super) fn all_programs(&self) -> impl Iterator<Item = &'static Program> {
        self.parts.iter().flat_map(|part| part.programs.iter().chain(part.substitutes)).chain(self.programs)
    }
}

/// A feature of a probe. If the kernel refuses one of its programs, the rest of the probe runs without it.
#[derive(Debug)]
pub(super) struct Part {
    /// Value of the label `probe` in `warren_probe_up`.
    pub(super) name: &'static str,
    /// What users lose without it.
    pub(super) loss: &'static str,
    pub(super) programs: &'static [Program],
    /// What is attached instead of its programs, if these also do some of the probe's other work.
    pub(super) substitutes: &'static [Program],
}

/// A kernel program.
#[derive(Clone, Copy, Debug)]
pub(super) struct Program {
    /// Name of its function in the object.
    pub(super) name: &'static str,
    pub(super) hook: Hook,
}

/// What a program is attached to.
#[derive(Clone, Copy, Debug)]
pub(super) enum Hook {
    Tracepoint(&'static str),
    /// Packets of the sockets below [`Options::dns_cgroup`].
    Skb(CgroupSkbAttachType),
    /// TCP events of the same sockets.
    SockOps,
    /// Network links, which come and go: the loader only pins the program.
    Classifier,
}

/// The value of a static in the programs' read-only data.
#[derive(Debug, Hash)]
pub(super) struct Constant {
    pub(super) name: &'static str,
    pub(super) bytes: Vec<u8>,
}

impl Constant {
    pub(super) fn new<T: Pod>(name: &'static str, value: &T) -> Self {
        Self { name, bytes: bytes(value).to_vec() }
    }
}

/// Returns the labels of a group and others.
pub(super) fn with<'a>(group: &'a GroupLabels, others: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    group.iter().map(|(label, value)| (*label, &**value)).chain(others.iter().copied()).collect()
}

/// Returns the series of a probe's lost events.
pub(super) fn lost(probe: &str, reason: &str, count: u64) -> Series {
    let labels = [("probe", probe), ("reason", reason)];
    Series::new("warren_probe_events_lost_total", &labels, Measurement::Counter(count as f64))
}
