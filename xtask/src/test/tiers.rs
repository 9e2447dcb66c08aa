//! Which run has which end-to-end test, as tests/tiers.toml says.

use std::{collections::BTreeMap, fs};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::ValueEnum as _;
use serde_json::Value;

use super::part::Part;
use crate::{
    compose, hosts, kernels, platforms,
    run::{END_TO_END, capture, cargo_for_tests, workspace},
};

const FILE: &str = "tests/tiers.toml";

/// What runs an end-to-end test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tier {
    /// Plain `cargo xtask test`.
    Core,
    Part(Part),
    /// This subcommand, which provides the machine or the input that the test needs.
    Command(&'static str),
}

/// An end-to-end test, as nextest lists it.
struct ListedTest {
    name: String,
    is_ignored: bool,
}

/// The names of all end-to-end tests, each in one tier.
#[derive(Debug)]
pub(super) struct Tiers(BTreeMap<Tier, Vec<String>>);

impl Tiers {
    /// Assigns the compiled tests. Fails if one is in no tier or in two, or if an entry matches no test.
    pub(super) fn read() -> Result<Self> {
        let mut list = cargo_for_tests();
        list.args(["nextest", "list", "--locked", "--message-format=json"]).args(END_TO_END);
        let list: Value = serde_json::from_str(&capture(&mut list)?)?;
        let tests =
            list["rust-suites"]["warren-tests::e2e"]["testcases"].as_object().context("nextest lists no tests")?;
        let tests: Vec<_> = tests
            .iter()
            .map(|(name, test)| ListedTest { name: name.clone(), is_ignored: test["ignored"] == true })
            .collect();
        Self::assign(&fs::read_to_string(workspace().join(FILE))?, &tests).context(FILE)
    }

    fn assign(file: &str, tests: &[ListedTest]) -> Result<Self> {
        let mut named = BTreeMap::new();
        for (key, prefixes) in toml::from_str::<BTreeMap<String, Vec<String>>>(file)? {
            let tier = match key.as_str() {
                "core" => Tier::Core,
                // It selects its own tests, and would not run these.
                "kernels" => bail!("the tests of the part kernels are named in xtask/src/kernels.rs"),
                part => Tier::Part(Part::from_str(part, false).map_err(|_| anyhow!("there is no part {part}"))?),
            };
            for prefix in prefixes {
                let mut matching =
                    tests.iter().filter(|test| !test.is_ignored && test.name.starts_with(&prefix)).peekable();
                ensure!(matching.peek().is_some(), "{prefix} matches no test");
                for test in matching {
                    ensure!(named.insert(&test.name, tier).is_none(), "{} is named twice", test.name);
                }
            }
        }

        let mut tiers = BTreeMap::<Tier, Vec<String>>::new();
        for ListedTest { name, is_ignored } in tests {
            let tier = if *is_ignored {
                Tier::Command(command_of(name).with_context(|| format!("{name} is ignored, and no command runs it"))?)
            } else {
                named.get(name).copied().unwrap_or(Tier::Part(Part::Features))
            };
            tiers.entry(tier).or_default().push(name.clone());
        }
        Ok(Self(tiers))
    }

    fn tests(&self, tier: Tier) -> &[String] {
        self.0.get(&tier).map_or(&[], Vec::as_slice)
    }

    /// Returns nextest's filter for the tests of these tiers.
    pub(super) fn filter(&self, tiers: &[Tier]) -> String {
        let names: Vec<_> = tiers.iter().flat_map(|tier| self.tests(*tier)).map(String::as_str).collect();
        format!("test(/^({})$/)", names.join("|"))
    }

    /// Prints what a plain `cargo xtask test` has not run.
    pub(super) fn print_rest(&self) {
        println!("==> left to `cargo xtask test --all`, or to --part NAME");
        for part in Part::value_variants().iter().filter_map(Part::to_possible_value) {
            println!("    {:<9} {}", part.get_name(), part.get_help().cloned().unwrap_or_default());
        }
        let counts = self.0.iter().map(|(tier, tests)| match tier {
            Tier::Core => format!("{} in the core", tests.len()),
            Tier::Part(part) => format!("{} in {part}", tests.len()),
            Tier::Command(command) => format!("{} only in `cargo xtask {command}`", tests.len()),
        });
        println!("    end-to-end tests: {}", Vec::from_iter(counts).join(", "));
    }
}

/// Returns the subcommand that runs an ignored test.
fn command_of(test: &str) -> Option<&'static str> {
    let commands = [
        ("kernels", kernels::runs_ignored(test)),
        ("test --part hosts", test.starts_with(hosts::TESTS)),
        ("platforms", test.starts_with(platforms::TESTS)),
        ("compose", test.starts_with(compose::TESTS)),
    ];
    commands.into_iter().find_map(|(command, runs_it)| runs_it.then_some(command))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assign(file: &str, ignored: &str) -> Result<Tiers> {
        let tests = ["a::one", "a::two", "b::one", "b::two", ignored];
        Tiers::assign(file, &tests.map(|name| ListedTest { name: name.to_owned(), is_ignored: name == ignored }))
    }

    #[test]
    fn a_test_that_is_not_named_is_in_features() {
        let tiers = assign("core = ['a::one']\nload = ['b::']", "install::platforms::one").expect("valid");
        assert_eq!(tiers.filter(&[Tier::Core, Tier::Part(Part::Load)]), "test(/^(a::one|b::one|b::two)$/)");
        assert_eq!(tiers.tests(Tier::Part(Part::Features)), ["a::two"]);
        assert_eq!(tiers.tests(Tier::Command("platforms")), ["install::platforms::one"]);
    }

    #[test]
    fn a_test_that_would_run_twice_or_never_is_an_error() {
        for (file, error) in [
            ("core = ['a::three']", "a::three matches no test"),
            ("core = ['c::']", "c:: matches no test"),
            ("core = ['a::one']\nload = ['a::']", "a::one is named twice"),
            ("lode = ['a::']", "there is no part lode"),
            ("kernels = ['a::']", "the tests of the part kernels are named in xtask/src/kernels.rs"),
            ("", "c::one is ignored, and no command runs it"),
        ] {
            assert_eq!(assign(file, "c::one").expect_err(file).to_string(), error);
        }
    }
}
