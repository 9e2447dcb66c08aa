//! Benchmark of the web UI's size, its time to first content, and what it costs a manager. ui/tests/bench.ts measures.

use warren_tests::run_scenario;

use crate::{report::Report, section::Section};

pub(crate) const SECTION: Section = Section {
    name: "ui",
    measure,
    programs: &["containerd", "node", "chromium-headless-shell"],
    keys: &["ui", "ui-manager"],
    headline: None,
};

fn measure() -> Report {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let status = run_scenario(1, "bench.ts", &[file.path().display().to_string()]);
    assert!(status.success(), "ui/tests/bench.ts failed");
    Report::load(file.path()).expect("the script has written its report")
}
