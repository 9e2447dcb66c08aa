//! Finds the fields of manifests by asking the parser.
//!
//! The error for an unknown field or enum value lists the allowed ones, with their aliases. This also works behind
//! hand-written `Deserialize` implementations. A map that accepts unknown fields is not found.

use serde_json::{Value, json};
use warren_manifest::{Invalid, Source};

use super::Names;

/// A name that no kind, field or value has.
const UNKNOWN: &str = "probe";
/// Step of a path to an item of a list.
const ITEM: &str = "[]";
/// Step of a path to a value of a map whose keys the user chooses.
const ANY_KEY: &str = "*";

pub(super) fn add(names: &mut Names) {
    // The error lists the kinds, which are its only capitalized words.
    let why = first_error(UNKNOWN, json!({})).expect("an unknown kind").why;
    for kind in why.split([' ', ',']).filter(|word| word.starts_with(char::is_uppercase)) {
        add_below(names, kind, &[]);
        for version in ["warren.io/v1", "v1"] {
            if first_error(kind, json!({"apiVersion": version})).is_none_or(|error| error.path != "apiVersion") {
                names.insert(format!("manifest {kind} apiVersion = {version}"));
            }
        }
    }
}

/// Adds the enum values or the fields, at any depth, that are allowed at `path`.
fn add_below(names: &mut Names, kind: &str, path: &[&str]) {
    let wrap = |inner: Value, &step: &&str| if step == ITEM { json!([inner]) } else { json!({step: inner}) };
    let Some(error) = first_error(kind, path.iter().rfold(json!({UNKNOWN: 0}), wrap)) else { return };
    let allowed = |what: &str| {
        let list = error.why.strip_prefix(format!("unknown {what} `{UNKNOWN}`; allowed are ").as_str());
        list.into_iter().flat_map(|list| list.split(", ")).collect::<Vec<_>>()
    };
    for value in allowed("variant") {
        names.insert(format!("manifest {kind} {} = {value}", shown(path)));
    }
    for field in allowed("field") {
        let mut path = path.to_vec();
        path.push(field);
        names.insert(format!("manifest {kind} {}", shown(&path)));
        add_below(names, kind, &path);
        for step in [ITEM, ANY_KEY] {
            path.push(step);
            add_below(names, kind, &path);
            path.pop();
        }
    }
}

/// Formats a path, like `spec.ports[].protocol`.
fn shown(path: &[&str]) -> String {
    path.join(".").replace(".[", "[")
}

/// Parses a document, after adding the required top-level fields that it lacks.
fn first_error(kind: &str, mut document: Value) -> Option<Invalid> {
    let required = [
        ("apiVersion", json!("warren.io/v1")),
        ("kind", json!(kind)),
        ("metadata", json!({"name": "a"})),
        ("spec", json!({})),
    ];
    for (field, value) in required {
        document.as_object_mut().expect("a map").entry(field).or_insert(value);
    }
    // JSON is valid YAML.
    let source = Source { file: "-".into(), lines_before: 0, text: document.to_string() };
    warren_manifest::object(&source).1.err()?.into_iter().next()
}

/// Without this test, a reworded error would leave fields out of the next release's names.
#[test]
fn fields_are_found_in_lists_maps_and_hand_written_parsers() {
    let mut names = Names::new();
    add(&mut names);
    for name in [
        "manifest Config spec.stringData",
        "manifest Ingress spec.rules[].paths[].backend.service.port.number",
        "manifest Service spec.env[].value",
        "manifest Service spec.healthCheck.command",
        "manifest Service spec.pullPolicy = if-not-present",
        "manifest Service spec.secrets[].user",
        "manifest Service spec.ulimits.*.soft",
        "manifest Volume metadata.labels",
    ] {
        assert!(names.contains(name), "`{name}` is gone, or the parser's errors were reworded");
    }
}
