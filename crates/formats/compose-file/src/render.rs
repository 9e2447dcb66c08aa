//! Prints a project as `docker compose config` does.

use serde_json::Value as Json;

use crate::{
    node::{Node, Value},
    project::Project,
    schema::PROJECT,
    units,
};

impl Node {
    /// Returns the value as JSON. Durations, sizes and modes are strings.
    #[must_use]
    pub fn to_json(&self) -> Json {
        render(self, str::to_owned, str::to_owned)
    }
}

impl Project {
    /// Returns one Compose file that means the same as the project, including its extensions.
    #[must_use]
    pub fn to_document(&self) -> Json {
        let mut root = self.root.clone();
        root.set_default("services", Value::EMPTY_MAP);
        PROJECT.remove_placeholders(&mut root);
        render(&root, str::to_owned, escape)
    }

    /// Returns what `docker compose config --format json` prints. Unlike [`Self::to_document`], that lacks models and
    /// nested extensions, and cannot always be read again.
    #[must_use]
    pub fn to_json(&self) -> Json {
        let mut root = self.root.clone();
        root.set_default("services", Value::EMPTY_MAP);
        root.remove("models");
        PROJECT.remove_extensions(&mut root);
        for (key, extension) in self.root.entries().filter(|(key, _)| key.starts_with("x-")) {
            root.insert(key, extension.clone());
        }
        root.find_mut("services.*").into_iter().for_each(apply_json_quirks);
        render(&root, escape, escape)
    }
}

/// Makes the changes to a service in which Compose's JSON differs from the specification.
fn apply_json_quirks(service: &mut Node) {
    service.remove("pull_refresh_after");
    for device in service.find_mut("blkio_config.*.*") {
        for (key, printed) in [("path", "Path"), ("rate", "Rate"), ("weight", "Weight")] {
            if let Some(node) = device.remove(key) {
                device.insert(printed, node);
            }
        }
    }
    for pattern in ["ulimits.*", "build.ulimits.*"] {
        for limit in service.find_mut(pattern) {
            match &mut limit.value {
                Value::Integer(0) => limit.value = Value::EMPTY_MAP,
                Value::Map(bounds) => bounds.retain(|_, bound| bound.as_i64() != Some(0)),
                _ => {}
            }
        }
    }
}

fn escape(text: &str) -> String {
    text.replace('$', "$$")
}

fn render(node: &Node, key: fn(&str) -> String, text: fn(&str) -> String) -> Json {
    match &node.value {
        Value::Null => Json::Null,
        Value::Bool(value) => Json::Bool(*value),
        Value::Integer(number) => Json::from(*number),
        // A whole number has no `.0`.
        Value::Float(number) => number.to_string().parse::<i64>().map_or_else(|_| Json::from(*number), Json::from),
        Value::String(value) | Value::Timestamp(value) | Value::Path { absolute: value, .. } => text(value).into(),
        Value::Duration(duration) => units::print_duration(*duration).into(),
        Value::Bytes(bytes) => bytes.to_string().into(),
        Value::Mode(mode) => format!("0{mode:o}").into(),
        Value::List(items) => items.iter().map(|item| render(item, key, text)).collect(),
        Value::Map(entries) => entries.iter().map(|(name, entry)| (key(name), render(entry, key, text))).collect(),
    }
}
