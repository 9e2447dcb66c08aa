//! The tests that SPECIFICATION.md cites.
//!
//! They are never retried: a race that breaks a promise in one run of ten would pass 99 runs of 100. Only the other
//! end-to-end tests get a second try, and only in a plain `cargo xtask test`.

use std::{collections::BTreeSet, fs};

use anyhow::{Context as _, Result};

use crate::run::workspace;

/// A test that enforces a promise.
#[derive(Debug)]
struct Citation<'a> {
    /// Path of its source file, without `.rs`.
    file: &'a str,
    test: &'a str,
    /// Whether the text goes on with "and the others of that file", or the like.
    includes_file: bool,
}

fn read() -> Result<String> {
    fs::read_to_string(workspace().join("SPECIFICATION.md")).context("reading SPECIFICATION.md")
}

fn citations(specification: &str) -> impl Iterator<Item = Citation<'_>> {
    let pieces = specification.split('`');
    pieces.clone().zip(pieces.skip(1)).filter_map(|(code, after)| {
        let (file, test) = code.split_once(".rs::")?;
        Some(Citation { file, test, includes_file: after.starts_with(" and the ") })
    })
}

/// Returns nextest's filter for the end-to-end tests that are cited.
fn cited_filter(specification: &str) -> String {
    let filters = citations(specification).filter_map(|Citation { file, test, includes_file }| {
        let module = file.strip_prefix("tests/tests/")?.trim_end_matches("/mod").replace('/', "::");
        Some(if includes_file { format!("test(/^{module}::/)") } else { format!("test(/^{module}::(.*::)?{test}$/)") })
    });
    Vec::from_iter(filters.collect::<BTreeSet<_>>()).join(" | ")
}

/// Returns the settings that make nextest retry the end-to-end tests that are not cited.
pub(super) fn retry_uncited() -> Result<String> {
    Ok(format!("[[profile.e2e.overrides]]\nfilter = 'not ({})'\nretries = 1\n", cited_filter(&read()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_named_in_the_specification_exist() {
        let specification = read().expect("readable");
        assert!(citations(&specification).count() > 10);
        for Citation { file, test, .. } in citations(&specification) {
            let code = fs::read_to_string(workspace().join(format!("{file}.rs")));
            assert!(code.is_ok_and(|code| code.contains(&format!("fn {test}("))), "{file}.rs has no test {test}");
        }
        let table = specification.lines().filter(|line| line.starts_with("| ")).skip(1);
        for promise in table {
            let enforced = promise.rsplit('|').nth(1).unwrap_or_default();
            let is_named = ["::", "cargo xtask", "pending"].iter().any(|word| enforced.contains(word));
            assert!(is_named, "nothing is said to enforce {promise}");
        }
    }

    #[test]
    fn a_citation_selects_its_test_or_its_whole_file() {
        let row =
            "| `tests/tests/a/b.rs::one`, `crates/c.rs::unit`, `tests/tests/d.rs::two` and the others of that file |";
        assert_eq!(cited_filter(row), "test(/^a::b::(.*::)?one$/) | test(/^d::/)");
    }
}
