//! Every key that the manual calls translated is in one of the projects.

use serde_json::Value;

use super::{PROJECTS, yaml};

/// What Debian's Docker cannot run.
const WITHOUT_CASE: [&str; 9] = [
    // Only Swarm has them.
    "configs.*.external",
    "secrets.*.external",
    // Compose needs a later BuildKit for them.
    "services.*.build.additional_contexts",
    "services.*.build.dockerfile_inline",
    "services.*.build.platforms",
    "services.*.build.secrets.source",
    "services.*.build.secrets.target",
    "services.*.build.ssh",
    // It fails on a machine whose root lacks a capability, as in most CI systems.
    "services.*.privileged",
];

fn has(value: &Value, path: &[&str]) -> bool {
    match (value, path) {
        (_, []) => true,
        (Value::Array(items), _) => items.iter().any(|item| has(item, path)),
        (Value::Object(map), ["*", rest @ ..]) => map.values().any(|entry| has(entry, rest)),
        (_, [key, rest @ ..]) => value.get(key).is_some_and(|entry| has(entry, rest)),
    }
}

#[test]
fn each_translated_key_has_a_case() {
    let mut missing = Vec::new();
    let mut prefix = String::new();
    for line in include_str!("../../../../docs/reference/compose-keys.md").lines() {
        if let Some(section) = line.strip_prefix("## `") {
            prefix = section.replace('`', ".");
        } else if let Some((keys, _)) = line.split_once(" | translated | ").filter(|_| !prefix.contains("x-warren")) {
            missing.extend(keys.split('`').skip(1).step_by(2).map(|key| format!("{prefix}{key}")));
        }
    }
    let projects = PROJECTS.map(|name| yaml(&format!("{name}.yaml")));
    missing.retain(|key| !projects.iter().any(|project| has(project, &Vec::from_iter(key.split('.')))));
    missing.sort();
    assert_eq!(missing, WITHOUT_CASE);
}
