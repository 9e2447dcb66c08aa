//! The fields of manifests under `x-warren`. `warren-manifest` defines them, so a new one needs no line here.

use serde_json::{Value, json};
use warren_manifest::{Invalid, amend_ingress, amend_workload, camel_case, workload_fields};
use warren_proto::v1;

use crate::{field::Field, keys, report::Origin};

/// The fields that have a key of their own, on which other parts of the translation depend.
const SET_ELSEWHERE: &[(&str, &str)] = &[
    ("aliases", "networks.NAME.aliases"),
    ("args", "command"),
    ("capAdd", "cap_add"),
    ("capDrop", "cap_drop"),
    ("command", "entrypoint"),
    ("configs", "configs"),
    ("console", "`warren compose run`"),
    ("constraints", "deploy.placement.constraints"),
    ("dependsOn", "depends_on"),
    ("devices", "devices"),
    ("env", "environment"),
    ("hostname", "hostname"),
    ("image", "image"),
    ("internal", "networks"),
    ("labels", "labels"),
    ("mode", "deploy.mode"),
    ("network", "network_mode"),
    ("networkOf", "network_mode"),
    ("networks", "networks"),
    ("ports", "ports"),
    ("pullPolicy", "pull_policy"),
    ("readOnly", "read_only"),
    ("registrySecret", "x-warren.registry_secret"),
    ("replicas", "deploy.replicas"),
    ("restartPolicy", "restart"),
    ("secrets", "secrets"),
    ("tmpfs", "tmpfs"),
];

/// Sets the fields of a service or job that its `x-warren` has, and adds their origins.
pub(crate) fn workload(source: &Field<'_>, spec: &mut v1::ServiceSpec, origins: &mut Vec<(String, Origin)>) {
    let Some(extension) = source.peek("x-warren") else { return };
    let is_job = spec.job.is_some();
    for (key, _) in extension.node.entries().filter(|(key, _)| !keys::is_own_extension(key)) {
        let name = camel_case(key);
        let applies = workload_fields(is_job).contains(&name);
        if !applies && !workload_fields(!is_job).contains(&name) {
            // The audit refuses what has not been read.
            continue;
        }
        let Some(field) = extension.entry(key) else { continue };
        if let Some((_, instead)) = SET_ELSEWHERE.iter().find(|(known, _)| *known == name) {
            field.refuse(format!("cannot be set here: use {instead}"));
        } else if !applies {
            field.ignore(if is_job { "it is for services, and this is a job" } else { "it is for jobs" });
        } else {
            if name == "healthCheck" {
                // The settings of one kind of check do not fit another.
                spec.container.get_or_insert_default().health_check = None;
            }
            report(&field, amend_workload(spec, &spelled(json!({ key: field.node.to_json() }))));
            for parent in ["spec", "spec.container", "spec.job"] {
                origins.push((format!("{parent}.{}", snake_case(key)), field.origin()));
            }
        }
    }
}

/// Sets the fields of an ingress that `x-warren.ingress` has, and adds their origins.
pub(crate) fn ingress(source: &Field<'_>, spec: &mut v1::IngressSpec, origins: &mut Vec<(String, Origin)>) {
    let Some(fields) = source.get("x-warren.ingress") else { return };
    report(&fields, amend_ingress(spec, &spelled(fields.node.to_json())));
    for (key, field) in source.entries("x-warren.ingress") {
        if matches!(key, "rules" | "tcp") {
            field.refuse("cannot be set here: use x-warren.host, or `warren apply` for an ingress of its own");
        }
        origins.push((format!("spec.{}", snake_case(key)), field.origin()));
    }
}

fn report(field: &Field<'_>, outcome: Result<(), Invalid>) {
    if let Err(Invalid { path, why, .. }) = outcome {
        let path = path.trim_start_matches('.');
        field.refuse(if path.is_empty() { why } else { format!("{path}: {why}") });
    }
}

/// Converts keys like `drain_delay`, as Compose would spell them, to those of manifests.
fn spelled(value: Value) -> Value {
    let entry = |(key, value): (String, Value)| {
        // Below these, keys are the user's own names.
        let has_names = key.to_ascii_lowercase().ends_with("headers") || key == "sysctls";
        (camel_case(&key), if has_names { value } else { spelled(value) })
    };
    match value {
        Value::Object(map) => map.into_iter().map(entry).collect(),
        Value::Array(items) => items.into_iter().map(spelled).collect(),
        scalar => scalar,
    }
}

fn snake_case(key: &str) -> String {
    key.chars()
        .flat_map(|letter| letter.is_ascii_uppercase().then_some('_').into_iter().chain([letter.to_ascii_lowercase()]))
        .collect()
}
