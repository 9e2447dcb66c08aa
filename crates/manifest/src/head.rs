//! The fields that documents of all kinds have.

use std::collections::BTreeMap;

use serde::{Deserialize, de::IgnoredAny};

use crate::{Invalid, Source, invalid, shapes::or_default};

/// The top-level fields. `status` is the observed state in the output of `inspect`, and is ignored.
const FIELDS: [&str; 5] = ["apiVersion", "kind", "metadata", "spec", "status"];
/// Prefix of further top-level fields that are ignored. As in Compose files, they hold anchors.
const EXTENSION: &str = "x-";

/// A document without its spec.
#[derive(Debug)]
pub(crate) struct Head {
    pub(crate) api_version: String,
    pub(crate) kind: String,
    pub(crate) metadata: Metadata,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Metadata {
    pub(crate) name: String,
    #[serde(default, deserialize_with = "or_default")]
    pub(crate) labels: BTreeMap<String, String>,
    #[serde(default, deserialize_with = "or_default")]
    pub(crate) annotations: BTreeMap<String, IgnoredAny>,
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
}
