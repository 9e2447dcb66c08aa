//! Selects the unit tests of one crate, without compiling its dependencies again.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::run::{capture, cargo};

/// cargo enables only the features that the selected packages need, so a crate alone would get other builds of its
/// dependencies. These packages together need all features. They have no library, so `--lib` builds nothing of them.
const PROGRAMS: [&str; 4] =
    ["--package=warren-bench", "--package=warren-cli", "--package=warren-sim", "--package=xtask"];

/// Returns the packages of the workspace, as `cargo metadata` describes them.
pub(super) fn packages() -> Result<Vec<Value>> {
    let metadata = capture(cargo().args(["metadata", "--no-deps", "--format-version", "1"]))?;
    Ok(serde_json::from_value(serde_json::from_str::<Value>(&metadata)?["packages"].take())?)
}

/// Returns cargo's arguments for the tests of a crate, whose name may lack `warren-`, and that of its daemon.
pub(super) fn select(wanted: &str) -> Result<Vec<String>> {
    let packages = packages()?;
    let package = packages.iter().find(|package| is_called(package, wanted)).with_context(|| {
        let mut names: Vec<_> = packages.iter().map(|package| short(name(package))).collect();
        names.sort_unstable();
        format!("there is no crate {wanted}: choose from {}", names.join(", "))
    })?;

    let targets = package["targets"].as_array().into_iter().flatten();
    let mut arguments: Vec<_> = targets
        .filter(|target| target["test"] == true && target["required-features"].is_null())
        .map(|target| match target["kind"][0].as_str() {
            Some(kind @ ("bin" | "test")) => format!("--{kind}={}", name(target)),
            _ => "--lib".to_owned(),
        })
        .collect();
    ensure!(!arguments.is_empty(), "{wanted} has no unit tests");
    arguments.push(format!("--package={}", name(package)));
    arguments.extend(PROGRAMS.map(str::to_owned));
    Ok(arguments)
}

fn name(item: &Value) -> &str {
    item["name"].as_str().unwrap_or_default()
}

fn is_called(package: &Value, wanted: &str) -> bool {
    ["", "warren-", "warren-agent-", "warren-manager-"]
        .iter()
        .any(|prefix| name(package) == format!("{prefix}{wanted}"))
}

fn short(name: &str) -> &str {
    name.strip_prefix("warren-").unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn all_commands_build_a_dependency_with_the_same_features() {
        let builds = |selection: &[&str]| -> BTreeSet<String> {
            let tree = capture(cargo().args(["tree", "--locked", "--prefix=none", "--format={p} {f}"]).args(selection));
            tree.expect("a tree").lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
        };
        let all = builds(&["--workspace"]);
        for (command, selection) in
            [("test", &[][..]), ("test --unit", &PROGRAMS), ("up", &["--workspace", "--edges=no-dev"])]
        {
            let others = &builds(selection) - &all;
            assert!(others.is_empty(), "`cargo xtask {command}` compiles these again: {others:#?}");
        }
    }

    #[test]
    fn a_crate_is_selected_with_its_own_targets() {
        assert_eq!(select("manager").expect("a crate")[..3], ["--lib", "--test=manager", "--package=warren-manager"]);
        assert_eq!(select("planner").expect("a crate")[..2], ["--lib", "--package=warren-manager-planner"]);
        assert_eq!(select("warren-cli").expect("a crate")[..2], ["--bin=warren", "--package=warren-cli"]);
        assert_eq!(select("tests").expect_err("only end-to-end tests").to_string(), "tests has no unit tests");
        assert!(select("manger").expect_err("a typo").to_string().contains(" manager, "));
    }
}
