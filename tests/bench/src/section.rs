//! A part of the benchmark that runs, and fails, on its own.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    thread,
};

use warren_tests::find_program;

use crate::report::Report;

pub(crate) struct Section {
    /// Its name on the command line.
    pub(crate) name: &'static str,
    pub(crate) measure: fn() -> Report,
    /// The programs that it needs, other than Warren's.
    pub(crate) programs: &'static [&'static str],
    /// The keys of its tables. docs/reference/benchmarks.md has a pair of markers for each.
    pub(crate) keys: &'static [&'static str],
    /// The label of its row in the README, if it has one.
    pub(crate) headline: Option<&'static str>,
}

impl Section {
    /// Returns the file of its report in the directory of a run.
    pub(crate) fn file(&self, directory: &Path) -> PathBuf {
        directory.join(format!("{}.json", self.name))
    }

    pub(crate) fn check_programs(&self) -> io::Result<()> {
        match self.programs.iter().find(|program| find_program(program).is_none()) {
            Some(missing) => {
                Err(io::Error::other(format!("{missing} is missing: run `cargo xtask setup --tests --bench`")))
            }
            None => Ok(()),
        }
    }

    /// Measures in this process, and saves the report.
    pub(crate) fn measure_into(&self, file: &Path) -> io::Result<()> {
        // On its own thread, since it may switch to its own network namespace.
        let measured = thread::spawn(self.measure).join();
        let report = measured.map_err(|_| io::Error::other(format!("{} panicked", self.name)))?;

        let declared: BTreeSet<_> = self.keys.iter().copied().collect();
        let returned: BTreeSet<_> = report.tables.iter().map(|table| table.key.as_str()).collect();
        assert_eq!(returned, declared, "the keys of {report:?}");
        assert_eq!(report.headline.is_empty(), self.headline.is_none(), "the headline of {report:?}");
        report.save(file)
    }
}
