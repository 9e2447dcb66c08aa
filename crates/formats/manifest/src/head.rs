//! The fields that documents of all kinds have.

use std::collections::BTreeMap;

use serde::{
    Deserialize,
    de::{DeserializeOwned, IgnoredAny},
};
use warren_proto::v1::{self, ObjectKind};
use warren_spec::Stack;

use crate::{
    invalid::{self, Invalid, Source},
    shape::shape,
    values::Pairs,
};

/// The first is written.
pub(crate) const API_VERSIONS: [&str; 2] = ["warren.io/v1", "v1"];
pub(crate) const KINDS: [ObjectKind; 7] = {
    use ObjectKind::{Certificate, Config, Ingress, Job, Secret, Service, Volume};
    [Service, Job, Secret, Config, Volume, Ingress, Certificate]
};
/// The top-level fields. `status` is the observed state in the output of `inspect`, and is ignored.
const FIELDS: [&str; 5] = ["apiVersion", "kind", "metadata", "spec", "status"];
/// Prefix of further top-level fields that are ignored. As in Compose files, they hold anchors.
pub(crate) const EXTENSION: &str = "x-";

/// The object that a document is about.
#[derive(Clone, Debug, PartialEq)]
pub struct Identity {
    /// Its kind and name.
    pub name: v1::ObjectName,
    /// Its stack, if the document names one.
    pub stack: Option<Stack>,
    /// Whether the document only requires it to exist.
    pub external: bool,
}

/// A document without its spec.
pub(crate) struct Head {
    api_version: String,
    pub(crate) kind: String,
    pub(crate) metadata: Metadata,
}

shape! {
    pub(crate) struct Metadata {
        /// Unique among the objects of its kind and stack.
        pub(crate) name: String,
        /// Default: that of `--stack`, or `default`.
        #[serde(default, deserialize_with = "present")]
        pub(crate) stack | "namespace": Option<String>,
        pub(crate) labels: Option<Pairs>,
        /// Ignored, with a warning.
        #[serde(skip_serializing)]
        #[schemars(with = "Option<BTreeMap<String, serde_json::Value>>")]
        pub(crate) annotations: Option<BTreeMap<String, IgnoredAny>>,
    }
}

/// Reads a key without a value as an empty text, not as absent.
fn present<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Ok(Some(Option::deserialize(deserializer)?.unwrap_or_default()))
}

/// All are optional, so that a misspelt field is reported as unknown rather than as missing.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Fields {
    api_version: Option<String>,
    kind: Option<String>,
    metadata: Option<Metadata>,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

impl Head {
    /// Parses the head of a document, and refuses unknown top-level fields.
    pub(crate) fn of(source: &Source) -> Result<Self, Invalid> {
        let Fields { api_version, kind, metadata, others } = invalid::parse(source)?;
        if kind.is_none() && others.contains_key("services") {
            return Err(Invalid::new("", "is a Compose file, not a manifest"));
        }
        if let Some(key) = others.keys().find(|key| !FIELDS.contains(&key.as_str()) && !key.starts_with(EXTENSION)) {
            return Err(Invalid::new(key, format!("unknown field `{key}`; allowed are {}", FIELDS.join(", "))));
        }
        Ok(Self {
            api_version: api_version.ok_or_else(|| Invalid::missing(source, "apiVersion"))?,
            kind: kind.ok_or_else(|| Invalid::missing(source, "kind"))?,
            metadata: metadata.ok_or_else(|| Invalid::missing(source, "metadata"))?,
        })
    }

    /// Checks version, kind and stack. Only the spec says whether the object is external.
    pub(crate) fn identity(&self) -> Result<Identity, Invalid> {
        let Self { api_version, kind, metadata } = self;
        if !API_VERSIONS.contains(&api_version.as_str()) {
            return Err(Invalid::new("apiVersion", format!("{api_version:?} is not warren.io/v1")));
        }
        let Some(kind) = KINDS.into_iter().find(|known| kind.eq_ignore_ascii_case(known.word())) else {
            let why =
                format!("{kind:?} is not a kind: use Service, Job, Secret, Config, Volume, Ingress or Certificate");
            return Err(Invalid::new("kind", why));
        };
        // As a template leaves it whose variable is not set.
        if metadata.stack.as_deref() == Some("") {
            return Err(Invalid::new("metadata.stack", "is empty: name a stack, or leave it out"));
        }
        let stack = metadata.stack.as_deref().map(str::parse::<Stack>).transpose();
        let stack = stack.map_err(|error| Invalid::new("metadata.stack", error.to_string()))?;
        Ok(Identity { name: v1::ObjectName::new(kind, &metadata.name), stack, external: false })
    }
}

/// Returns a kind as manifests write it, like `Service`.
pub(crate) fn kind_name(kind: ObjectKind) -> String {
    let (initial, rest) = kind.word().split_at(1);
    initial.to_uppercase() + rest
}

/// Parses the spec of a document.
pub(crate) fn spec<T: DeserializeOwned>(source: &Source) -> Result<T, Invalid> {
    #[derive(Deserialize)]
    struct OnlySpec<T> {
        spec: T,
    }

    invalid::parse(source).map(|document: OnlySpec<T>| document.spec)
}
