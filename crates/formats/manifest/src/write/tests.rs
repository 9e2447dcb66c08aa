use std::collections::BTreeMap;

use prost_reflect::{DescriptorPool, MessageDescriptor};

use super::*;
use crate::{Source, documents, read};

const EVERY_FIELD: &str = include_str!("every-field.yaml");

fn parsed(file: &str) -> Vec<Object> {
    let sources = documents(file).map(|(lines_before, text)| Source { file: "m".into(), lines_before, text });
    sources.map(|source| read(&source).object.expect(&source.text)).collect()
}

fn assert_round_trip(objects: &[Object]) {
    let file = objects.iter().map(|object| to_yaml(object).expect("YAML")).collect::<Vec<_>>().join("---\n");
    assert!(parsed(&file) == objects, "{file:?} is not {}", manifest(&objects[0], ""));
}

#[test]
fn written_manifests_parse_to_the_same_objects() {
    assert_round_trip(&parsed(EVERY_FIELD));
}

#[test]
fn manifests_have_every_field_of_the_api() {
    fn note(message: &MessageDescriptor, json: &Value, is_set: &mut BTreeMap<String, bool>) {
        for field in message.fields() {
            let value = json.get(field.json_name());
            *is_set.entry(format!("{}.{}", message.name(), field.name())).or_default() |= value.is_some();
            let (kind, values): (_, Vec<_>) = match (field.kind(), value) {
                (prost_reflect::Kind::Message(entry), Some(Value::Object(map))) if field.is_map() => {
                    (entry.map_entry_value_field().kind(), map.values().collect())
                }
                (kind, Some(Value::Array(items))) => (kind, items.iter().collect()),
                (kind, value) => (kind, value.into_iter().collect()),
            };
            if let Some(inner) = kind.as_message().filter(|inner| inner.package_name() == "warren.v1") {
                values.into_iter().for_each(|value| note(inner, value, is_set));
            }
        }
    }

    let pool = DescriptorPool::decode(warren_proto::FILE_DESCRIPTOR_SET).expect("what the build wrote");
    let message = pool.get_message_by_name("warren.v1.Object").expect("in stack.proto");
    let mut is_set = BTreeMap::new();
    for object in parsed(EVERY_FIELD) {
        note(&message, &json!(v1::Object { spec: Some(object) }), &mut is_set);
    }
    is_set.retain(|field, is_set| {
        !*is_set && !field.ends_with("Request.request_id") && !field.ends_with("Request.stack")
    });
    // The manager resolves the digest, and manifests put IDs into `user` and `group`.
    let expected = ["ContainerSpec.image_digest", "ContainerSpec.image_pushed", "SecretMount.gid", "SecretMount.uid"];
    assert_eq!(
        Vec::from_iter(is_set.into_keys()),
        expected,
        "add new fields to their `shape!` and to every-field.yaml"
    );
}

/// Exports of other tools have turned such strings into numbers and booleans, like kptdev/kpt#3229 describes.
#[test]
fn any_text_survives_as_a_key_a_value_and_a_file() {
    let long = "some  words ".repeat(100);
    let words = ["no", "0123", "1e3", "null", "~", "<<", "!a", "&a", "- a", "a: b", "'\"\\", "%a", "\u{1b}", "\0"];
    let parts = [
        "", "a", " ", "\t", "\n", "\r", "---", "...", "#", "\u{a0}", "\u{85}", "\u{2028}", "\u{feff}", "\u{ffff}",
        &long,
    ];
    let pairs = parts.iter().flat_map(|first| parts.map(|second| [*first, second]));
    let texts = pairs.flat_map(|[a, b]| [format!("{a}{b}"), format!("{a}\n{b}\n")]);
    for text in texts.chain(words.map(str::to_owned)) {
        let mut objects = parsed(
            "{apiVersion: v1, kind: Config, metadata: {name: a}, spec: {data: ''}}\n---\n\
             {apiVersion: v1, kind: Service, metadata: {name: a}, spec: {}}",
        );
        let [Object::Secret(config), Object::Service(service)] = &mut objects[..] else { panic!("other kinds") };
        config.data = text.clone().into_bytes();
        let container = service.container.get_or_insert_default();
        container.env.insert(text.chars().take(100).collect(), text.clone());
        container.args.push(text);
        assert_round_trip(&objects);
    }
}

#[test]
fn defaults_are_left_out_and_amounts_have_their_largest_unit() {
    let spec = "{image: a, network: cluster, updateConfig: {}, restartPolicy: always, tmpfs: ['/a:size=65536K', '/b:size=1500']}";
    let object = &parsed(&format!("{{apiVersion: v1, kind: Service, metadata: {{name: a}}, spec: {spec}}}"))[0];
    let tmpfs = json!([{"target": "/a", "size": "64M"}, {"target": "/b", "size": "1500"}]);
    let expected = json!({"image": "a", "replicas": 1, "restartPolicy": {"condition": "any"}, "tmpfs": tmpfs});
    assert_eq!(manifest(object, "")["spec"], expected);
    assert_eq!(manifest(object, "")["metadata"], json!({"name": "a"}));
    assert_eq!(manifest(object, "prod")["metadata"], json!({"name": "a", "stack": "prod"}));
}
