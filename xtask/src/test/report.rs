//! Which tests were slowest, and which passed only at a retry, from the reports that nextest writes.

use std::{cmp::Reverse, ffi::OsStr, fs, process::Command, time::Duration};

use anyhow::{Context as _, Result};

use crate::run::{nextest, step, workspace};

/// Number of slowest tests that are printed.
const SLOWEST: usize = 20;

/// The result of one test.
#[derive(Debug, PartialEq, Eq)]
struct TestResult {
    name: String,
    duration: Duration,
    is_flaky: bool,
}

/// The results of all tests that were run through it.
#[derive(Debug, Default)]
pub(super) struct Report(Vec<TestResult>);

impl Report {
    /// Runs the tests of a profile of nextest, which `select` narrows down, and records their results.
    pub(super) fn run(&mut self, what: &str, profile: &str, select: impl FnOnce(&mut Command)) -> Result<()> {
        let junit = workspace().join("target/nextest").join(profile).join("junit.xml");
        // If nextest fails before it runs a test, the report of an earlier run must not be read.
        let _ = fs::remove_file(&junit);
        let mut tests = nextest(profile);
        select(&mut tests);
        let outcome = step(what, &mut tests);
        let results = fs::read_to_string(&junit).map_err(anyhow::Error::from).and_then(|xml| parse(&xml));
        let recorded = results.map(|results| self.0.extend(results));
        outcome.and(recorded.with_context(|| format!("reading {}", junit.display())))
    }

    /// Runs unit tests, with further `arguments` for nextest. Those that need root are marked as ignored.
    pub(super) fn unit_tests(&mut self, what: &str, arguments: &[impl AsRef<OsStr>]) -> Result<()> {
        self.run(what, "default", |tests| {
            tests.args(rustix::process::geteuid().is_root().then_some("--run-ignored=all")).args(arguments);
        })
    }

    pub(super) fn print(mut self) {
        self.0.sort_by_key(|test| Reverse(test.duration));
        if !self.0.is_empty() {
            println!("==> slowest tests");
        }
        for test in self.0.iter().take(SLOWEST) {
            println!("    {:>7.1} s  {}", test.duration.as_secs_f64(), test.name);
        }
        for test in self.0.iter().filter(|test| test.is_flaky) {
            println!("==> FLAKY, which is a bug: {} passed only at a retry", test.name);
        }
    }
}

fn parse(junit: &str) -> Result<Vec<TestResult>> {
    let document = roxmltree::Document::parse(junit)?;
    let cases = document.descendants().filter(|element| element.has_tag_name("testcase"));
    cases
        .map(|case| {
            let attribute = |name| case.attribute(name).with_context(|| format!("a test has no {name}"));
            Ok(TestResult {
                name: format!("{} {}", attribute("classname")?, attribute("name")?),
                duration: Duration::try_from_secs_f64(attribute("time")?.parse()?)?,
                is_flaky: case.children().any(|child| child.tag_name().name().starts_with("flaky")),
            })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_retries_are_read() {
        let junit = r#"<testsuites><testsuite name="e2e" time="9">
            <testcase name="a::one" classname="e2e" time="1.500"/>
            <testcase name="a::two" classname="e2e" time="0.250"><flakyFailure time="7"/></testcase>
        </testsuite></testsuites>"#;
        let result = |name: &str, millis, is_flaky| TestResult {
            name: name.to_owned(),
            duration: Duration::from_millis(millis),
            is_flaky,
        };
        assert_eq!(parse(junit).expect("XML"), [result("e2e a::one", 1500, false), result("e2e a::two", 250, true)]);
    }
}
