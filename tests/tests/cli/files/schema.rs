//! `warren schema`, as an independent validator reads it.

use std::{fs, path::Path};

use warren_tests::{Cli as _, World, run};

use super::{manifest, save, save_and_apply, with_manager};

/// Prints the errors of all documents of a file. Needs Debian's python3-jsonschema and python3-yaml.
const VALIDATE: &str = "
import json, sys, jsonschema, yaml
schema = json.load(open(sys.argv[1]))
jsonschema.Draft7Validator.check_schema(schema)
for document in yaml.safe_load_all(open(sys.argv[2])):
    for error in jsonschema.Draft7Validator(schema).iter_errors(document):
        print(list(error.path), error.message)
";

fn errors(world: &World, manifests: &str) -> String {
    let schema = save(world, "schema.json", world.warren(&["schema"]).succeeded());
    run("/usr/bin/python3", &["-c", VALIDATE, &schema, &save(world, "checked.yaml", manifests)]).succeeded()
}

#[test]
fn the_manifests_of_docs_and_tests_are_valid() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let files = ["tests/application.yaml", "crates/formats/manifest/src/write/every-field.yaml"];
    let mut manifests = files.map(|file| fs::read_to_string(root.join(file)).expect(file)).to_vec();
    for page in crate::install::manual::pages().into_iter().chain([root.join("README.md")]) {
        let text = fs::read_to_string(page).expect("readable");
        let blocks = text.split("```").filter_map(|block| block.strip_prefix("yaml\n"));
        manifests.extend(blocks.filter(|block| block.contains("apiVersion: warren.io/v1")).map(str::to_owned));
    }
    assert!(manifests.len() > 5, "the examples of the docs were not found");
    assert_eq!(errors(&World::empty("schema-docs"), &manifests.join("\n---\n")), "");
}

#[test]
fn the_schema_and_apply_accept_the_same_spellings() {
    let world = with_manager("schema");
    let service = |name: &str, more: &str| manifest("Service", name, &format!("image: localhost/a, {more}"));
    let accepted = [
        service("a", "replicas: '0', init: 'yes', user: 33, ports: [80], env: {A: 1.10, B: true, C: ~}, mode: ~"),
        service("b", "imagePullPolicy: never, resources: {requests: {cpu: 500m}}, restartPolicy: no, args: ~"),
        service("c", "env: [A=1, {name: B}], ulimits: {core: 0}, ports: [{containerPort: 1, protocol: UDP}]"),
        manifest("INGRESS", "d", "rules: [{paths: [{backends: [{serviceName: a, port: 80}]}]}]"),
        "---\n{apiVersion: v1, kind: volume, metadata: {name: e, namespace: default, annotations: {a: 1}}, x-a: 1}"
            .to_owned(),
    ];
    assert_eq!(errors(&world, &accepted.concat()), "");
    let _ = save_and_apply(&world, accepted.concat()).succeeded();
    for refused in [
        service("a", "replicsa: 1"),
        service("a", "replicas: many"),
        service("a", "network: bridge"),
        service("a", "ports: [{port: 80}]"),
        service("a, lables: {}", ""),
        service("a", "") + "sepc: {}",
        manifest("Ingress", "a", "tcp: {port: 1, backends: [{port: 1}]}"),
        manifest("volume", "a", "image: a"),
        manifest("Deployment", "a", ""),
    ] {
        assert_ne!(errors(&world, &refused), "", "{refused}");
        let _ = save_and_apply(&world, &refused).failed(2);
    }
}
