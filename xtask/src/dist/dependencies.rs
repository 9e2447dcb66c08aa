//! The crates that programs are built from, as Cargo resolves them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::run::cargo;

/// Output of `cargo metadata` for one platform.
pub(super) struct Dependencies(Value);

/// A crate that is part of a program.
pub(super) struct Crate<'a> {
    /// Its package in the output of `cargo metadata`.
    pub(super) package: &'a Value,
    /// Whether it is the program itself.
    pub(super) is_root: bool,
    /// Positions of its own dependencies in the list of all crates of the program.
    pub(super) dependencies: Vec<usize>,
}

impl Dependencies {
    pub(super) fn read(platform: &str) -> Result<Self> {
        let arguments = ["metadata", "--locked", "--format-version", "1", "--filter-platform", platform];
        let found = cargo().args(arguments).output()?;
        Ok(Self(serde_json::from_slice(&found.stdout).context("cargo metadata failed")?))
    }

    /// Returns the package `name` and its dependencies, except those that are used only for building or testing.
    pub(super) fn of(&self, name: &str) -> Result<Vec<Crate<'_>>> {
        let packages = by_id(&self.0["packages"]);
        let nodes = by_id(&self.0["resolve"]["nodes"]);
        let root = packages.iter().find(|(_, found)| found["name"] == name).map(|(id, _)| *id);
        let root = root.with_context(|| format!("there is no package {name}"))?;
        let (mut found, mut open) = (BTreeSet::new(), vec![root]);
        while let Some(id) = open.pop() {
            if found.insert(id) {
                open.extend(linked(nodes[id]));
            }
        }
        let ids: Vec<&str> = found.into_iter().collect();
        let position = |id: &str| ids.binary_search(&id).ok();
        let of_id = |id: &&str| Crate {
            package: packages[id],
            is_root: *id == root,
            dependencies: linked(nodes[id]).filter_map(position).collect(),
        };
        Ok(ids.iter().map(of_id).collect())
    }
}

impl<'a> Crate<'a> {
    /// Returns a field of its package, or "" if that is not a text.
    pub(super) fn text(&self, field: &str) -> &'a str {
        text(self.package, field)
    }
}

fn by_id(list: &Value) -> BTreeMap<&str, &Value> {
    list.as_array().into_iter().flatten().map(|item| (text(item, "id"), item)).collect()
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_default()
}

/// Returns the ids of a crate's own dependencies, except those that are used only for building or testing.
fn linked(node: &Value) -> impl Iterator<Item = &str> {
    let is_linked = |dependency: &&Value| {
        dependency["dep_kinds"].as_array().into_iter().flatten().any(|kind| kind["kind"].is_null())
    };
    let dependencies = node["deps"].as_array().into_iter().flatten();
    dependencies.filter(is_linked).map(|dependency| text(dependency, "pkg"))
}
