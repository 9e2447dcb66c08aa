//! Lists the fields and keywords of manifests, with their aliases, from the JSON Schema.

use serde_json::Value;

use super::Names;

pub(super) fn add(names: &mut Names) {
    let schema = warren_manifest::json_schema();
    for of_kind in items(&schema["allOf"]).map(|case| &case["then"]) {
        let prefix = format!("manifest {} ", of_kind["title"].as_str().expect("a kind"));
        add_fields(names, &prefix, &schema);
        add_fields(names, &prefix, of_kind);
    }
}

fn add_fields(names: &mut Names, prefix: &str, schema: &Value) {
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        names.insert(format!("{prefix}{name}"));
        add_below(names, &format!("{prefix}{name}"), field);
    }
}

/// Adds what is allowed at a path, like `spec.ports[].protocol` or `spec.ulimits.*.soft`.
fn add_below(names: &mut Names, path: &str, schema: &Value) {
    names.extend(items(&schema["enum"]).filter_map(Value::as_str).map(|word| format!("{path} = {word}")));
    add_fields(names, &format!("{path}."), schema);
    items(&schema["anyOf"]).for_each(|form| add_below(names, path, form));
    for (keyword, step) in [("items", "[]"), ("additionalProperties", ".*")] {
        if let Some(inner) = schema.get(keyword) {
            add_below(names, &format!("{path}{step}"), inner);
        }
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Without this test, another layout of the schema would leave fields out of the next release's names.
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
        assert!(names.contains(name), "`{name}` is gone, or the schema has another layout");
    }
}
