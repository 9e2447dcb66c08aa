//! Writes a software bill of materials for each program: its crates and npm packages, in CycloneDX format.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::Result;
use serde_json::{Value, json};

use super::dependencies::{Crate, Dependencies};
use crate::run::workspace;

/// Writes the bills of materials of these programs to a directory. Each program is given with its package.
pub(super) fn write(programs: &[(&str, &str)], dependencies: &Dependencies, directory: &Path) -> Result<()> {
    let lock: toml::Table = fs::read_to_string(workspace().join("Cargo.lock"))?.parse()?;
    let checksums: BTreeMap<(&str, &str), &str> = lock["package"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|package| {
            let text = |field| package.get(field)?.as_str();
            Some(((text("name")?, text("version")?), text("checksum")?))
        })
        .collect();
    for (program, package) in programs {
        let crates = dependencies.of(package)?;
        let component = |it: &Crate<'_>| {
            let (name, version) = (it.text("name"), it.text("version"));
            let purl = format!("pkg:cargo/{name}@{version}");
            let mut component = library(name, version, &purl, it.package["license"].as_str());
            if let Some(checksum) = checksums.get(&(name, version)) {
                component["hashes"] = json!([{"alg": "SHA-256", "content": checksum}]);
            }
            component
        };
        let version = crates.iter().find(|it| it.is_root).map(|it| it.text("version"));
        let mut components: Vec<_> = crates.iter().filter(|it| !it.is_root).map(component).collect();
        if crates.iter().any(|it| it.text("name") == "warren-ui") {
            components.extend(bundled_packages()?);
        }
        let document = json!({
            "bomFormat": "CycloneDX",
            "specVersion": "1.5",
            "version": 1,
            "metadata": {"component": {"type": "application", "name": program, "version": version}},
            "components": components,
        });
        fs::write(directory.join(format!("{program}.cdx.json")), serde_json::to_vec_pretty(&document)?)?;
    }
    Ok(())
}

/// Returns the components for the npm packages in the web UI's pages.
fn bundled_packages() -> Result<Vec<Value>> {
    let lock: Value = serde_json::from_slice(&fs::read(workspace().join("ui/package-lock.json"))?)?;
    let component = |(path, package): (&String, &Value)| {
        let (name, version) = (path.rsplit_once("node_modules/")?.1, package["version"].as_str()?);
        let purl = format!("pkg:npm/{}@{version}", name.replace('@', "%40"));
        Some(library(name, version, &purl, package["license"].as_str()))
    };
    let packages = lock["packages"].as_object().into_iter().flatten();
    Ok(packages.filter(|(_, package)| package["dev"] != true).filter_map(component).collect())
}

fn library(name: &str, version: &str, purl: &str, license: Option<&str>) -> Value {
    let mut component = json!({"type": "library", "bom-ref": purl, "name": name, "version": version, "purl": purl});
    if let Some(license) = license {
        component["licenses"] = json!([{ "expression": license.replace('/', " OR ") }]);
    }
    component
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bundled_packages_are_listed_with_their_licences() {
        let packages = bundled_packages().expect("a lock file");
        let has = |name: &str| packages.iter().any(|package| package["name"] == name);
        assert!(has("preact") && has("@bufbuild/protobuf") && !has("esbuild"));
        for package in &packages {
            assert!(package["licenses"][0]["expression"].is_string(), "{package}");
        }
    }
}
