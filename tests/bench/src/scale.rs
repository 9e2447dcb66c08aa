//! Benchmarks of the control plane alone, at a size that one machine cannot run.

mod control_plane;
mod planner;

use crate::{report::Report, section::Section};

pub(crate) const SECTION: Section = Section { name: "scale", measure, programs: &[], keys: &["scale"], headline: None };

const NODES: usize = 1000;
const CONTAINERS: u32 = 100_000;

fn measure() -> Report {
    Report::new([planner::placements(), planner::snapshot(), control_plane::measure()])
}
