//! The filters by which nextest and xtask select these tests. One that matches nothing is otherwise ignored.

use std::{env, fs, path::Path, process::Command};

use regex::Regex;
use warren_tests::World;

/// The files that have filters in nextest's syntax.
const FILES: [&str; 2] = [".config/nextest.toml", "xtask/src/test/part.rs"];

#[test]
fn each_filter_matches_a_test() {
    let listed = World::run(Command::new(env::current_exe().expect("a path")).arg("--list")).succeeded();
    let tests: Vec<_> = listed.lines().filter_map(|line| line.strip_suffix(": test")).collect();
    // Not after a colon, which is a call of a Rust function.
    let predicate = Regex::new(r"[^:]\btest\((?:/(?<regex>[^/]*)/|(?<text>[^)]*))\)").expect("a regex");
    for file in FILES {
        let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file)).expect("readable");
        let code: String = text.lines().filter(|line| !line.starts_with('#')).flat_map(|line| [" ", line]).collect();
        assert!(predicate.is_match(&code), "{file} has no filter");
        for found in predicate.captures_iter(&code) {
            let filter = &found[0][1..];
            assert!(!filter.contains('|'), "{file}: write each alternative of {filter} as a filter of its own");
            let pattern =
                found.name("regex").map_or_else(|| regex::escape(&found["text"]), |it| it.as_str().to_owned());
            let pattern = Regex::new(&pattern).expect("a regex");
            assert!(tests.iter().any(|test| pattern.is_match(test)), "{file}: {filter} matches no test");
        }
    }
}
