//! Reflection on specs: what follows from the options of their fields (`options.proto`), and how two specs differ.
//!
//! The build generates the implementations of [`Reflect`] and [`KeepLater`], so no descriptors are decoded at run time.

use std::collections::{BTreeMap, BTreeSet};

use crate::v1;

include!(concat!(env!("OUT_DIR"), "/reflect.rs"));
include!(concat!(env!("OUT_DIR"), "/keep_later.rs"));

/// A spec, or a message within one.
pub trait Reflect {
    /// Returns all of its fields, with their values.
    fn reflect(&self) -> Value<'_>;

    /// Visits the fields with the option `qualified`, at any depth, including empty ones.
    fn visit_names(&mut self, visit: &mut dyn FnMut(&mut String));
}

/// A service's spec, or a message within one, that a client has read and written back.
pub trait KeepLater {
    /// Gives the fields that are later than `schema` the values that they have in `before`. Items of lists are matched by
    /// their fields with the option `item_key`. A message that the client has removed stays removed.
    fn keep_later(&mut self, before: &Self, schema: u32);
}

/// The name and the options of a field.
#[derive(PartialEq)]
pub struct Field {
    name: &'static str,
    since: u32,
    replaces_containers: bool,
    confidential: bool,
}

/// The value of a field.
#[derive(PartialEq)]
pub enum Value<'a> {
    Unset,
    /// The `0` or `false` of a field that is not `optional`: it counts as not set, but can be shown.
    Zero(&'static str),
    Bool(bool),
    Number(i128),
    Text(&'a str),
    Bytes(&'a [u8]),
    Duration(&'a pbjson_types::Duration),
    Enum {
        name: &'static str,
        since: u32,
    },
    List(Vec<Self>),
    Map(BTreeMap<&'a String, Self>),
    Message(Vec<(&'static Field, Self)>),
}

/// Returns the first schema that has everything that a spec sets, and the path of the first field that needs it. The path
/// ends at a list or map.
pub fn since(spec: &impl Reflect) -> (u32, String) {
    let (schema, names) = spec.reflect().since();
    (schema, names.iter().rfold("spec".to_owned(), |path, name| path + "." + name))
}

/// Returns the schema of the newest field that a spec sets. Unlike in [`since`], the values of enums do not count.
pub fn newest_field(spec: &impl Reflect) -> u32 {
    spec.reflect().newest_field()
}

/// Whether two specs differ in a field with the option `replaces_containers`.
pub fn replaces_containers<S: Reflect>(old: &S, new: &S) -> bool {
    Diff::of(old, new).replaces_containers
}

/// Returns the differences between two specs, in the order of their fields. Empty only if the specs are equal.
pub fn changes<S: Reflect>(old: &S, new: &S) -> Vec<v1::FieldChange> {
    Diff::of(old, new).changes
}

impl Value<'_> {
    /// Applies protobuf's rule for fields without presence: the default value means that they are not set.
    fn without_presence(self) -> Self {
        match self {
            Self::Bool(false) => Self::Zero("false"),
            Self::Number(0) => Self::Zero("0"),
            Self::Text("") | Self::Bytes([]) => Self::Unset,
            value => value,
        }
    }

    fn is_set(&self) -> bool {
        match self {
            Self::Unset | Self::Zero(_) => false,
            Self::List(items) => !items.is_empty(),
            Self::Map(entries) => !entries.is_empty(),
            _ => true,
        }
    }

    /// Returns the schema that it needs, and the names of the fields that lead to the cause, innermost first.
    fn since(&self) -> (u32, Vec<&'static str>) {
        let of_field = |(field, value): &(&Field, Self)| {
            let inner = Some(value.since()).filter(|(schema, _)| *schema >= field.since);
            let (schema, mut names) = inner.unwrap_or((field.since, Vec::new()));
            names.push(field.name);
            (schema, names)
        };
        let of_item = |item: &Self| (item.since().0, Vec::new());
        let newest = match self {
            Self::Enum { since, .. } => Some((*since, Vec::new())),
            Self::List(items) => items.iter().map(of_item).max(),
            Self::Map(entries) => entries.values().map(of_item).max(),
            Self::Message(fields) => {
                fields.iter().rev().filter(|(_, value)| value.is_set()).map(of_field).max_by_key(|(schema, _)| *schema)
            }
            _ => None,
        };
        newest.unwrap_or_default()
    }

    fn newest_field(&self) -> u32 {
        let newest = match self {
            Self::List(items) => items.iter().map(Self::newest_field).max(),
            Self::Map(entries) => entries.values().map(Self::newest_field).max(),
            Self::Message(fields) => {
                let set = fields.iter().filter(|(_, value)| value.is_set());
                set.map(|(field, value)| field.since.max(value.newest_field())).max()
            }
            _ => None,
        };
        newest.unwrap_or_default()
    }

    /// Formats a value without parts. The name of a number's field tells its unit.
    fn text(&self, path: &str) -> Option<String> {
        let with_unit = |number: i128, units: &[(i128, &str)], smallest: &str| {
            let whole = units.iter().find(|(size, _)| number % size == 0);
            whole.map_or_else(|| format!("{number}{smallest}"), |(size, unit)| format!("{}{unit}", number / size))
        };
        Some(match *self {
            Self::Unset => return None,
            Self::Zero(text) | Self::Enum { name: text, .. } => text.to_owned(),
            Self::Text(text) => text.to_owned(),
            Self::Bool(truth) => truth.to_string(),
            Self::Number(bytes) if path.ends_with("_bytes") => {
                with_unit(bytes, &[(1 << 30, "Gi"), (1 << 20, "Mi"), (1 << 10, "Ki")], "")
            }
            Self::Number(millis) if path.ends_with(".cpu_millis") => with_unit(millis, &[(1000, "")], "m"),
            Self::Number(bits) if path.ends_with(".mode") => format!("0{bits:o}"),
            Self::Number(number) => number.to_string(),
            Self::Bytes(bytes) => format!("{} bytes", bytes.len()),
            Self::Duration(time) if time.nanos == 0 && time.seconds != 0 => {
                with_unit(time.seconds.into(), &[(3600, "h"), (60, "m")], "s")
            }
            Self::Duration(time) => {
                let nanos = i128::from(time.seconds) * 1_000_000_000 + i128::from(time.nanos);
                with_unit(nanos, &[(1_000_000_000, "s"), (1_000_000, "ms")], "ns")
            }
            Self::List(_) | Self::Map(_) | Self::Message(_) => "{}".to_owned(),
        })
    }
}

#[derive(Default)]
struct Diff {
    changes: Vec<v1::FieldChange>,
    replaces_containers: bool,
}

impl Diff {
    fn of<S: Reflect>(old: &S, new: &S) -> Self {
        let mut diff = Self::default();
        diff.compare("spec", [Some(&old.reflect()), Some(&new.reflect())]);
        diff
    }

    /// Compares an old and a new value. One is `None` if what would contain it is missing.
    fn compare(&mut self, path: &str, both: [Option<&Value<'_>>; 2]) {
        let Some(either) = differing(both) else { return };
        let known = self.changes.len();
        match either {
            Value::Message(fields) => {
                for (i, (field, _)) in fields.iter().enumerate() {
                    let both = both.map(|it| if let Some(Value::Message(all)) = it { Some(&all[i].1) } else { None });
                    if differing(both).is_none() {
                        continue;
                    }
                    self.replaces_containers |= field.replaces_containers;
                    let path = format!("{path}.{}", field.name);
                    if field.confidential {
                        self.changes.push(v1::FieldChange { field: path, confidential: true, ..Default::default() });
                    } else {
                        self.compare(&path, both);
                    }
                }
            }
            Value::Map(_) => {
                let maps = both.map(|it| if let Some(Value::Map(entries)) = it { Some(entries) } else { None });
                for key in maps.iter().flatten().flat_map(|map| map.keys()).collect::<BTreeSet<_>>() {
                    self.compare(&format!("{path}[{key:?}]"), maps.map(|map| map?.get(key)));
                }
            }
            Value::List(_) => {
                let [old, new] = both.map(|it| if let Some(Value::List(items)) = it { items.as_slice() } else { &[] });
                // The items after an inserted or removed one have only moved.
                let moved = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count();
                for i in 0..old.len().max(new.len()) - moved {
                    self.compare(&format!("{path}[{i}]"), [old, new].map(|items| items[..items.len() - moved].get(i)));
                }
            }
            _ => {}
        }
        // No part differs: it has none, or is an empty message that was added or removed.
        if self.changes.len() == known {
            let [before, after] = both.map(|value| value?.text(path));
            self.changes.push(v1::FieldChange { field: path.to_owned(), before, after, ..Default::default() });
        }
    }
}

/// If two values differ, returns one of them that is set.
fn differing<'a>(both: [Option<&'a Value<'a>>; 2]) -> Option<&'a Value<'a>> {
    both.into_iter().flatten().find(|value| value.is_set()).filter(|_| both[0] != both[1])
}
