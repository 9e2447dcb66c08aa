//! The tree of a project.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use crate::error::{Error, Location, Within as _};

/// Variables for interpolation, by name.
pub(crate) type Variables = BTreeMap<String, String>;

/// A value, and where it was written. Nodes are equal if their values are.
#[derive(Clone, Debug)]
pub struct Node {
    /// The value.
    pub value: Value,
    /// For the value of a key, the line of the key. A default has the location of its parent.
    pub location: Location,
    pub(crate) tag: Option<MergeTag>,
    /// For a value that is resolved after merging, the variables of the project that wrote it: an included one has its own.
    pub(crate) scope: Option<Arc<Variables>>,
}

/// The value of a [`Node`].
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// No value.
    Null,
    /// True or false.
    Bool(bool),
    /// A whole number.
    Integer(i64),
    /// Any other number.
    Float(f64),
    /// Interpolated text, in which `$` stands for itself.
    String(String),
    /// An unquoted date or time, as in RFC 3339. In a loaded project, only extensions have it.
    Timestamp(String),
    /// A length of time.
    Duration(Duration),
    /// A size in bytes; -1 is unlimited.
    Bytes(i64),
    /// The permissions of a file.
    Mode(u32),
    /// A file or directory.
    Path {
        /// The path. Symbolic links are not resolved.
        absolute: String,
        /// Whether it was relative after interpolation. `~/x` is not.
        written_relative: bool,
    },
    /// A list.
    List(Vec<Node>),
    /// A mapping.
    Map(BTreeMap<String, Node>),
}

/// A YAML tag that changes how a value is merged with an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MergeTag {
    /// `!reset` removes the key.
    Reset,
    /// `!override` replaces the value.
    Override,
}

// === impl Node ===

impl Node {
    /// Creates a node.
    #[must_use]
    pub fn new(value: Value, location: Location) -> Self {
        Self { value, location, tag: None, scope: None }
    }

    /// Returns the value of a key, unless it is null.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&Self> {
        self.as_map()?.get(key).filter(|node| !node.is_null())
    }

    /// Follows several keys, as [`Self::get`] does one.
    #[must_use]
    pub fn at(&self, keys: &[&str]) -> Option<&Self> {
        keys.iter().try_fold(self, |node, key| node.get(key))
    }

    /// Returns the entries of a mapping, sorted by key and including nulls; none for other values.
    pub fn entries(&self) -> impl Iterator<Item = (&str, &Self)> {
        self.as_map().into_iter().flatten().map(|(key, node)| (key.as_str(), node))
    }

    /// Returns the items of a list; none for other values.
    #[must_use]
    pub fn items(&self) -> &[Self] {
        if let Value::List(items) = &self.value { items } else { &[] }
    }

    /// Returns the entries of the mapping at `key`.
    pub fn entries_of<'a>(&'a self, key: &str) -> impl Iterator<Item = (&'a str, &'a Self)> + use<'a> {
        self.get(key).into_iter().flat_map(Self::entries)
    }

    /// Returns the items of the list at `key`.
    #[must_use]
    pub fn items_of(&self, key: &str) -> &[Self] {
        self.get(key).map(Self::items).unwrap_or_default()
    }

    /// Returns the string or path at `key`.
    #[must_use]
    pub fn str_of(&self, key: &str) -> Option<&str> {
        self.get(key)?.as_str()
    }

    /// Returns whether `key` is true.
    #[must_use]
    pub fn flag(&self, key: &str) -> bool {
        self.get(key).and_then(Self::as_bool) == Some(true)
    }

    /// Returns whether there is no value.
    #[must_use]
    pub fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    /// Returns a string or a path.
    #[must_use]
    pub fn as_str(&self) -> Option<&str> {
        if let Value::String(text) | Value::Path { absolute: text, .. } = &self.value { Some(text) } else { None }
    }

    /// Returns a boolean.
    #[must_use]
    pub fn as_bool(&self) -> Option<bool> {
        if let Value::Bool(value) = self.value { Some(value) } else { None }
    }

    /// Returns a whole number, a size or a mode.
    #[must_use]
    pub fn as_i64(&self) -> Option<i64> {
        match self.value {
            Value::Integer(number) | Value::Bytes(number) => Some(number),
            Value::Mode(mode) => Some(mode.into()),
            _ => None,
        }
    }

    /// Returns a number.
    #[must_use]
    pub fn as_f64(&self) -> Option<f64> {
        match self.value {
            Value::Float(number) => Some(number),
            Value::Integer(number) => Some(number as f64),
            _ => None,
        }
    }

    /// Returns a duration.
    #[must_use]
    pub fn as_duration(&self) -> Option<Duration> {
        if let Value::Duration(duration) = self.value { Some(duration) } else { None }
    }

    /// Returns an absolute path.
    #[must_use]
    pub fn as_path(&self) -> Option<&Path> {
        if let Value::Path { absolute, .. } = &self.value { Some(Path::new(absolute)) } else { None }
    }

    /// Returns whether this is a path that was written relative to its file.
    #[must_use]
    pub fn is_written_relative(&self) -> bool {
        matches!(self.value, Value::Path { written_relative: true, .. })
    }

    pub(crate) fn as_map(&self) -> Option<&BTreeMap<String, Self>> {
        if let Value::Map(map) = &self.value { Some(map) } else { None }
    }

    fn as_map_mut(&mut self) -> Option<&mut BTreeMap<String, Self>> {
        if let Value::Map(map) = &mut self.value { Some(map) } else { None }
    }

    /// Returns whether a mapping has a key, even if its value is null.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.as_map().is_some_and(|map| map.contains_key(key))
    }

    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut Self> {
        self.as_map_mut()?.get_mut(key)
    }

    pub(crate) fn entries_of_mut(&mut self, key: &str) -> impl Iterator<Item = (&String, &mut Self)> {
        self.get_mut(key).and_then(Self::as_map_mut).into_iter().flatten()
    }

    pub(crate) fn insert(&mut self, key: &str, node: Self) {
        if let Some(map) = self.as_map_mut() {
            map.insert(key.to_owned(), node);
        }
    }

    pub(crate) fn remove(&mut self, key: &str) -> Option<Self> {
        self.as_map_mut()?.remove(key)
    }

    /// Sets a key that is absent or null.
    pub(crate) fn set_default(&mut self, key: &str, value: impl Into<Value>) {
        if self.get(key).is_none() {
            self.insert(key, self.here(value));
        }
    }

    /// Adds an entry to the mapping at `key`, which is created if necessary. An existing entry stays.
    pub(crate) fn add_entry(&mut self, key: &str, name: &str, node: Self) {
        if self.get(key).is_none() {
            self.insert(key, node.here(Value::EMPTY_MAP));
        }
        if let Some(map) = self.get_mut(key).and_then(Self::as_map_mut) {
            map.entry(name.to_owned()).or_insert(node);
        }
    }

    /// Takes entries out of the mapping at `key`, and removes the key if none is left.
    pub(crate) fn extract(&mut self, key: &str, taken: impl Fn(&str, &Self) -> bool) -> BTreeMap<String, Self> {
        let Some(map) = self.get_mut(key).and_then(Self::as_map_mut) else { return BTreeMap::new() };
        let extracted = map.extract_if(.., |name, node| taken(name, node)).collect();
        if map.is_empty() {
            self.remove(key);
        }
        extracted
    }

    /// Creates a node at the same location.
    pub(crate) fn here(&self, value: impl Into<Value>) -> Self {
        Self::new(value.into(), self.location.clone())
    }

    /// Creates a mapping whose values are at the same location.
    pub(crate) fn map_here<'a>(&self, entries: impl IntoIterator<Item = (&'a str, Value)>) -> Value {
        Value::Map(entries.into_iter().map(|(key, value)| (key.to_owned(), self.here(value))).collect())
    }

    pub(crate) fn children(&self) -> impl Iterator<Item = &Self> {
        self.items().iter().chain(self.entries().map(|(_, node)| node))
    }

    /// Calls `visit` with each item or entry. An error gets its key.
    pub(crate) fn try_children(&mut self, mut visit: impl FnMut(&mut Self) -> Result<(), Error>) -> Result<(), Error> {
        match &mut self.value {
            Value::List(items) => items.iter_mut().enumerate().try_for_each(|(i, item)| visit(item).within_item(i)),
            Value::Map(map) => map.iter_mut().try_for_each(|(key, node)| visit(node).within(key)),
            _ => Ok(()),
        }
    }

    /// Returns the nodes at a dotted path, in which `*` is each item or entry.
    pub(crate) fn find_mut(&mut self, pattern: &str) -> Vec<&mut Self> {
        pattern.split('.').fold(vec![self], |nodes, key| {
            let mut found = Vec::new();
            for node in nodes {
                match (&mut node.value, key) {
                    (Value::List(items), "*") => found.extend(items.iter_mut()),
                    (Value::Map(map), "*") => found.extend(map.values_mut()),
                    (Value::Map(map), _) => found.extend(map.get_mut(key)),
                    _ => {}
                }
            }
            found
        })
    }

    /// Removes the keys that were reset, and all tags, so that they do not act on another merge.
    pub(crate) fn clear_tags(&mut self) {
        self.tag = None;
        if let Some(map) = self.as_map_mut() {
            map.retain(|_, node| node.tag != Some(MergeTag::Reset));
        }
        self.find_mut("*").into_iter().for_each(Self::clear_tags);
    }

    pub(crate) fn error(&self, message: impl Into<String>) -> Error {
        self.location.error(message)
    }

    /// Creates the error for a value that is not `what` it must be.
    pub(crate) fn expected(&self, what: &str) -> Error {
        let found = match &self.value {
            Value::Null => "no value".to_owned(),
            Value::Bool(value) => format!("the boolean {value}"),
            Value::Integer(number) | Value::Bytes(number) => format!("the number {number}"),
            Value::Float(number) => format!("the number {number}"),
            Value::String(text) | Value::Path { absolute: text, .. } => match text.len() {
                0 => "an empty string".to_owned(),
                // `NAME=value` in the wrong place may be a password.
                1..=40 if !text.contains('=') => format!("{text:?}"),
                _ => "a string".to_owned(),
            },
            Value::Timestamp(_) | Value::Duration(_) => "a time".to_owned(),
            Value::Mode(_) => "a mode".to_owned(),
            Value::List(_) => "a list".to_owned(),
            Value::Map(_) => "a mapping".to_owned(),
        };
        self.error(format!("expected {what}, found {found}"))
    }

    /// Returns a string, or an error for any other value.
    pub(crate) fn require_str(&self) -> Result<&str, Error> {
        self.as_str().ok_or_else(|| self.expected("a string"))
    }
}

impl PartialEq for Node {
    fn eq(&self, other: &Self) -> bool {
        self.value == other.value
    }
}

// === impl Value ===

impl Value {
    pub(crate) const EMPTY_MAP: Self = Self::Map(BTreeMap::new());
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::String(text.to_owned())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::String(text)
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Self {
        Self::Bool(value)
    }
}
