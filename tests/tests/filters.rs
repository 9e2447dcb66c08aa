//! The filters by which nextest schedules these tests. One that matches nothing is otherwise ignored.

use std::{env, process::Command};

use regex::Regex;
use warren_tests::World;

const CONFIGURATION: &str = include_str!("../../.config/nextest.toml");

#[test]
fn each_filter_matches_a_test() {
    let listed = World::run(Command::new(env::current_exe().expect("a path")).arg("--list")).succeeded();
    let tests: Vec<_> = listed.lines().filter_map(|line| line.strip_suffix(": test")).collect();
    let predicate = Regex::new(r"\btest\((?:/(?<regex>[^/]*)/|(?<text>[^)]*))\)").expect("a regex");
    let code: String =
        CONFIGURATION.lines().filter(|line| !line.starts_with('#')).flat_map(|line| [" ", line]).collect();
    assert!(predicate.is_match(&code), "no filter is found");
    for found in predicate.captures_iter(&code) {
        let filter = &found[0];
        assert!(!filter.contains('|'), "write each alternative of {filter} as a filter of its own");
        let pattern = found.name("regex").map_or_else(|| regex::escape(&found["text"]), |it| it.as_str().to_owned());
        let pattern = Regex::new(&pattern).expect("a regex");
        assert!(tests.iter().any(|test| pattern.is_match(test)), "{filter} matches no test");
    }
}
