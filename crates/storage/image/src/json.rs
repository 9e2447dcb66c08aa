//! Reads the documents of images as Go's `encoding/json` does, and so as Docker and containerd do: keys match in any
//! case, a later key overrides an earlier one, `null` is the same as no value, and invalid UTF-8 is replaced.

use std::{cell::Cell, fmt};

use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// Maximum number of objects with members in a document: each takes a hundred times more memory than text.
const MAX_OBJECTS: usize = 20_000;
/// Maximum number of characters of a parser's message, which quotes the document.
const QUOTED: usize = 160;

/// Parses a document into a type whose fields are named in lower case.
///
/// # Errors
///
/// A description of the problem.
pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let text = String::from_utf8_lossy(bytes);
    let mut parser = serde_json::Deserializer::from_str(&text);
    let value = Normalizer { objects: &Cell::new(0), is_set_of_paths: false }.deserialize(&mut parser);
    let parsed = value.and_then(|value| parser.end().and_then(|()| serde_json::from_value(value)));
    parsed.map_err(|error| not_json(&error))
}

/// Formats a parser's error about an untrusted document, with at most a short quote from it.
#[must_use]
pub fn not_json(error: &serde_json::Error) -> String {
    let description = error.to_string();
    match description.char_indices().nth(QUOTED) {
        Some((end, _)) => format!("{}\u{2026} (line {}, column {})", &description[..end], error.line(), error.column()),
        None => description,
    }
}

fn insert(object: &mut Map<String, Value>, key: String, value: Value) {
    match (object.get_mut(&key), value) {
        (_, Value::Null) => {}
        (Some(Value::Object(earlier)), Value::Object(later)) => {
            for (key, value) in later {
                insert(earlier, key, value);
            }
        }
        (_, value) => drop(object.insert(key, value)),
    }
}

/// Builds a value whose keys are unique and in lower case.
#[derive(Clone, Copy)]
struct Normalizer<'a> {
    objects: &'a Cell<usize>,
    /// Whether the keys are data, which stays as it is, and the values mean nothing.
    is_set_of_paths: bool,
}

impl<'de> DeserializeSeed<'de> for Normalizer<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Normalizer<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Value, A::Error> {
        let mut object = Map::new();
        while let Some(key) = members.next_key::<String>()? {
            if self.is_set_of_paths {
                members.next_value::<de::IgnoredAny>()?;
                object.insert(key, Map::new().into());
                continue;
            }
            // Go folds the long s too, which is in lower case already.
            let key = key.to_lowercase().replace('ſ', "s");
            let value = members.next_value_seed(Self { is_set_of_paths: key == "volumes", ..self })?;
            insert(&mut object, key, value);
        }
        self.objects.set(self.objects.get() + usize::from(!object.is_empty()));
        if self.objects.get() > MAX_OBJECTS {
            return Err(de::Error::custom(format!("more than {MAX_OBJECTS} objects")));
        }
        Ok(object.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| elements.next_element_seed(self).transpose()).collect()
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_quote_only_the_start_of_invalid_manifests() {
        let document = format!("{{\"manifests\": \"{}\"}}", "x".repeat(1 << 20));
        let error = serde_json::from_str::<std::collections::HashMap<String, Vec<u8>>>(&document).expect_err("no list");
        let description = not_json(&error);
        assert!(description.starts_with("invalid type: string \"xxx") && description.len() < 250, "{description}");
        assert!(description.ends_with("(line 1, column 1048592)"), "{description}");
    }

    #[test]
    fn documents_are_read_as_go_reads_them() {
        for (text, expected) in [
            (r#"{"USER":"Ann","X":[{"Os":1}]}"#, r#"{"user":"Ann","x":[{"os":1}]}"#),
            (r#"{"user":"1","User":"2","user":null}"#, r#"{"user":"2"}"#),
            (r#"{"User":"1","u\u017fer":"2"}"#, r#"{"user":"2"}"#),
            (r#"{"config":{"A":1},"Config":{"B":2}}"#, r#"{"config":{"a":1,"b":2}}"#),
        ] {
            assert_eq!(parse::<Value>(text.as_bytes()).expect(text).to_string(), expected);
        }
        assert_eq!(parse::<String>(b"\"J\xfcrgen\"").as_deref(), Ok("J\u{fffd}rgen"));
        assert!(parse::<Value>(b"{} {}").is_err());
        let many = format!("[{}0]", r#"{"a":0},"#.repeat(MAX_OBJECTS + 1));
        assert!(parse::<Value>(many.as_bytes()).is_err_and(|why| why.contains("objects")));
    }
}
