//! The JSON Schema of manifests, for editors.

use schemars::{
    Schema,
    generate::SchemaSettings,
    transform::{RecursiveTransform, Transform as _},
};
use serde_json::{Value, json};
use warren_proto::v1::ObjectKind;

use crate::{
    data::{CertificateSpec, SecretSpec, VolumeSpec},
    head::{API_VERSIONS, EXTENSION, KINDS, Metadata, kind_name},
    ingress::IngressSpec,
    service::{JobSpec, ServiceSpec},
};

/// Returns the JSON Schema (draft 7) of a document of any kind. It checks fields, types and keywords, but not the syntax
/// of values like durations.
#[must_use]
pub fn json_schema() -> Value {
    let specs = [
        (ObjectKind::Service, schema_of::<ServiceSpec>()),
        (ObjectKind::Job, schema_of::<JobSpec>()),
        (ObjectKind::Secret, schema_of::<SecretSpec>()),
        (ObjectKind::Config, schema_of::<SecretSpec>()),
        (ObjectKind::Volume, schema_of::<Option<VolumeSpec>>()),
        (ObjectKind::Ingress, schema_of::<IngressSpec>()),
        (ObjectKind::Certificate, schema_of::<CertificateSpec>()),
    ];
    // With `oneOf` instead, editors would report the errors of all kinds.
    let specs = specs.map(|(kind, spec)| {
        let required: &[&str] = if kind == ObjectKind::Volume { &[] } else { &["spec"] };
        json!({
            "if": {"properties": {"kind": {"pattern": in_any_case(&[kind.word()])}}, "required": ["kind"]},
            "then": {"title": kind_name(kind), "properties": {"spec": spec}, "required": required},
        })
    });
    let any_kind = in_any_case(&KINDS.map(ObjectKind::word));
    json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "Warren manifest",
        "type": ["object", "null"],
        "properties": {
            "apiVersion": {"enum": API_VERSIONS},
            "kind": {"type": "string", "anyOf": [{"enum": KINDS.map(kind_name)}, {"pattern": any_kind}]},
            "metadata": schema_of::<Metadata>(),
            "spec": {"description": "The desired state."},
            "status": {"description": "The observed state, as `inspect` prints it. Ignored."},
        },
        "patternProperties": {format!("^{EXTENSION}"): {"description": "Holds anchors. Ignored."}},
        "additionalProperties": false,
        "required": ["apiVersion", "kind", "metadata"],
        "allOf": specs,
    })
}

fn schema_of<T: schemars::JsonSchema>() -> Schema {
    let settings = SchemaSettings::draft07().with(|settings| settings.inline_subschemas = true);
    let mut schema = settings.into_generator().subschema_for::<T>();
    RecursiveTransform(add_aliases).transform(&mut schema);
    RecursiveTransform(widen_scalar).transform(&mut schema);
    schema
}

/// Repeats fields under the aliases that `shape!` has noted: schemars does not know serde's.
fn add_aliases(schema: &mut Schema) {
    let Some(Value::Object(mut fields)) = schema.remove("properties") else { return };
    let aliases = fields.iter_mut().filter_map(|(name, field)| {
        let alias = field.as_object_mut()?.remove("alias")?;
        Some((name.clone(), alias.as_str()?.to_owned()))
    });
    let mut either_required = Vec::new();
    for (name, alias) in aliases.collect::<Vec<_>>() {
        if let Some(Value::Array(required)) = schema.get_mut("required")
            && let Some(at) = required.iter().position(|it| *it == name)
        {
            required.remove(at);
            either_required.push(json!({"oneOf": [{"required": [name]}, {"required": [alias]}]}));
        }
        fields.insert(alias, fields[&name].clone());
    }
    schema.insert("properties".to_owned(), fields.into());
    if !either_required.is_empty() {
        schema.insert("allOf".to_owned(), either_required.into());
    }
}

/// Allows a scalar with and without quotes: the parser reads it as the type of its field, whatever it looks like.
fn widen_scalar(schema: &mut Schema) {
    // Like `uint32`, which is not in the standard.
    schema.remove("format");
    let Some(declared) = schema.get("type").filter(|_| schema.get("enum").is_none()) else { return };
    let mut types = declared.as_array().cloned().unwrap_or_else(|| vec![declared.clone()]);
    let (others, pattern): (&[&str], _) = match types.first().and_then(Value::as_str) {
        Some("string") => (&["number", "boolean"], None),
        Some("integer") => (&["string"], Some("^[-+]?([0-9_]+|0[xXoObB][0-9a-fA-F_]+)$".to_owned())),
        Some("boolean") => (&["string"], Some(in_any_case(&["true", "false", "yes", "no", "y", "n", "on", "off"]))),
        _ => return,
    };
    types.extend(others.iter().map(|other| json!(other)));
    schema.insert("type".to_owned(), types.into());
    if let Some(pattern) = pattern {
        schema.insert("pattern".to_owned(), pattern.into());
    }
}

/// Returns a pattern for one of the words. Patterns of JSON Schema have no flag to ignore case.
fn in_any_case(words: &[&str]) -> String {
    let word = |word: &&str| word.chars().flat_map(|c| ['[', c.to_ascii_uppercase(), c, ']']).collect::<String>();
    format!("^({})$", words.iter().map(word).collect::<Vec<_>>().join("|"))
}
