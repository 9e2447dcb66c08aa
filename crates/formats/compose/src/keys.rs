//! Accounts for every key of a project, after it has been translated.
//!
//! The table says which keys are warned about or refused. One that it calls translated must have been read, and one
//! that it lacks is refused. So neither a gap in the code nor a new key of the specification drops a setting silently.

mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use warren_compose_file::Value;

use self::table::{SECTIONS, Treatment};
use crate::field::Field;

const EXTENSION: &str = "x-warren";

/// The table as a tree. `*` stands for any name.
#[derive(Default)]
struct KeyTree {
    row: Option<(Treatment, &'static str)>,
    children: BTreeMap<&'static str, KeyTree>,
}

/// Warns about or refuses all that a translation has not used.
pub(crate) fn audit(root: &Field<'_>) {
    KeyTree::new().audit(root);
}

/// Whether a key below `x-warren` is in the table, as opposed to being a field of manifests.
pub(crate) fn is_own_extension(key: &str) -> bool {
    table::EXTENSION.iter().any(|(keys, ..)| keys.split(' ').any(|own| own == key))
}

impl KeyTree {
    fn new() -> Self {
        let mut root = Self::default();
        for (prefix, rows) in SECTIONS {
            for &(keys, treatment, text) in *rows {
                for key in keys.split(' ') {
                    let path = prefix.split_terminator('.').chain(key.split('.'));
                    path.fold(&mut root, |tree, name| tree.children.entry(name).or_default()).row =
                        Some((treatment, text));
                }
            }
        }
        root
    }

    fn child(&self, name: &str) -> Option<&Self> {
        self.children.get(name).or_else(|| self.children.get("*"))
    }

    fn audit(&self, field: &Field<'_>) {
        match self.row {
            _ if is_empty(&field.node.value) => {}
            Some((Treatment::Refused, _)) if field.node.as_bool() == Some(false) => {}
            Some((Treatment::Refused, why)) => field.refuse(format!("is not supported: {why}")),
            Some((Treatment::Warned, why)) => field.ignore(why),
            Some((Treatment::Translated, _)) if !field.is_read() => {
                field.ignore("it has no effect with the other settings")
            }
            _ if self.children.is_empty() => {}
            _ => field.to_items().iter().for_each(|map| self.audit_entries(map)),
        }
    }

    fn audit_entries(&self, map: &Field<'_>) {
        let is_extension = map.origin().key.ends_with(EXTENSION);
        for (name, node) in map.node.entries() {
            let field = map.child(name, node);
            match self.child(name) {
                Some(_) if name == EXTENSION && !matches!(node.value, Value::Map(_) | Value::Null) => {
                    field.refuse("must be a map, like {host: shop.example.com}");
                }
                Some(tree) => tree.audit(&field),
                None if name == EXTENSION => field.ignore("it applies only directly below a service"),
                None if name.starts_with("x-") => {}
                None if is_extension && field.is_read() => {}
                None => {
                    let known: Vec<_> = self.children.keys().copied().collect();
                    let others = if is_extension { ", or a field of a manifest, like update_config" } else { "" };
                    field.refuse(format!("is not a known key: use one of {}{others}", known.join(", ")));
                }
            }
        }
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::List(items) => items.is_empty(),
        Value::Map(entries) => entries.is_empty(),
        _ => false,
    }
}
