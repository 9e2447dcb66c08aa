//! Access to a project's values that records which of them were read, so that none can be dropped unnoticed.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, HashSet},
    ptr,
};

use warren_compose_file::{Node, Value};

use crate::report::{Diagnostic, Origin};

/// What a translation has read and objected to.
#[derive(Default)]
pub(crate) struct Journal {
    read: RefCell<HashSet<*const Node>>,
    pub(crate) warnings: RefCell<BTreeSet<Diagnostic>>,
    pub(crate) refusals: RefCell<BTreeSet<Diagnostic>>,
}

/// A value with its key. Accessors refuse a value of another type, and return nothing for it.
#[derive(Clone)]
pub(crate) struct Field<'a> {
    /// What is looked up through this does not count as read.
    pub(crate) node: &'a Node,
    key: String,
    journal: &'a Journal,
}

impl Journal {
    fn mark(&self, node: &Node) {
        self.read.borrow_mut().insert(ptr::from_ref(node));
    }

    fn mark_all(&self, node: &Node) {
        self.mark(node);
        node.entries().map(|(_, child)| child).chain(node.items()).for_each(|child| self.mark_all(child));
    }
}

impl<'a> Field<'a> {
    pub(crate) fn root(node: &'a Node, journal: &'a Journal) -> Self {
        Self { node, key: String::new(), journal }
    }

    pub(crate) fn origin(&self) -> Origin {
        Origin { location: self.node.location.clone(), key: self.key.clone() }
    }

    pub(crate) fn warn(&self, message: impl Into<String>) {
        self.journal.warnings.borrow_mut().insert(Diagnostic { origin: self.origin(), message: message.into() });
    }

    /// Warns that the value has no effect, with all that is in it.
    pub(crate) fn ignore(&self, why: &str) {
        self.journal.mark_all(self.node);
        self.warn(format!("is ignored: {why}"));
    }

    pub(crate) fn refuse(&self, message: impl Into<String>) {
        self.journal.mark_all(self.node);
        self.journal.refusals.borrow_mut().insert(Diagnostic { origin: self.origin(), message: message.into() });
    }

    /// Passes on what was made of the value, and refuses the value if that is nothing.
    pub(crate) fn require<T>(&self, made: Option<T>, message: &str) -> Option<T> {
        if made.is_none() {
            self.refuse(message);
        }
        made
    }

    pub(crate) fn is_read(&self) -> bool {
        self.journal.read.borrow().contains(&ptr::from_ref(self.node))
    }

    /// Returns an entry of this map, without marking it as read.
    pub(crate) fn child(&self, name: &str, node: &'a Node) -> Self {
        let key = if self.key.is_empty() { name.to_owned() } else { format!("{}.{name}", self.key) };
        Self { node, key, journal: self.journal }
    }

    /// Returns the value at a dotted path, without marking it as read.
    pub(crate) fn peek(&self, path: &str) -> Option<Self> {
        path.split('.').try_fold(self.node, |node, name| node.get(name)).map(|node| self.child(path, node))
    }

    /// Returns the value at a dotted path, unless it is null.
    pub(crate) fn get(&self, path: &str) -> Option<Self> {
        path.split('.').try_fold(self.clone(), |field, name| field.entry(name))
    }

    /// Returns the entry with a name, which may contain dots.
    pub(crate) fn entry(&self, name: &str) -> Option<Self> {
        self.node.get(name).inspect(|node| self.journal.mark(node)).map(|node| self.child(name, node))
    }

    /// Returns the entries of the map at a path, including those that are null.
    pub(crate) fn entries(&self, path: &str) -> Vec<(&'a str, Self)> {
        let Some(map) = self.get(path) else { return Vec::new() };
        let entries = map.node.entries().inspect(|(_, node)| self.journal.mark(node));
        entries.map(|(name, node)| (name, map.child(name, node))).collect()
    }

    /// Returns the items of this list. Any other value counts as a list of one.
    pub(crate) fn to_items(&self) -> Vec<Self> {
        let Value::List(items) = &self.node.value else { return vec![self.clone()] };
        let item = |(i, node)| Self { node, key: format!("{}[{i}]", self.key), journal: self.journal };
        items.iter().enumerate().map(item).collect()
    }

    pub(crate) fn items(&self, path: &str) -> Vec<Self> {
        self.get(path).map(|list| list.to_items()).unwrap_or_default()
    }

    /// Returns this string or number, and otherwise an empty string.
    pub(crate) fn to_text(&self) -> String {
        let text = self.node.as_str().map(str::to_owned).or_else(|| self.node.as_i64().map(|it| it.to_string()));
        self.require(text, "must be a string").unwrap_or_default()
    }

    /// Returns the string at a path, unless it is empty.
    pub(crate) fn text(&self, path: &str) -> Option<String> {
        Some(self.get(path)?.to_text()).filter(|text| !text.is_empty())
    }

    pub(crate) fn texts(&self, path: &str) -> Vec<String> {
        self.items(path).iter().map(Self::to_text).collect()
    }

    /// Returns a map of strings, without the entries that are null.
    pub(crate) fn text_map(&self, path: &str) -> BTreeMap<String, String> {
        let entries = self.entries(path).into_iter().filter(|(_, value)| !value.node.is_null());
        entries.map(|(name, value)| (name.to_owned(), value.to_text())).collect()
    }

    /// Returns a boolean. In an extension, one that comes from a variable is a string.
    pub(crate) fn boolean(&self, path: &str) -> Option<bool> {
        let field = self.get(path)?;
        field.require(field.node.as_bool().or_else(|| field.node.as_str()?.parse().ok()), "must be true or false")
    }

    pub(crate) fn is_true(&self, path: &str) -> bool {
        self.boolean(path) == Some(true)
    }

    pub(crate) fn integer<T: TryFrom<i64>>(&self, path: &str) -> Option<T> {
        let field = self.get(path)?;
        let number = field.node.as_i64().or_else(|| field.node.as_str()?.parse().ok());
        field.require(field.require(number, "must be a whole number")?.try_into().ok(), "is out of range")
    }

    pub(crate) fn duration(&self, path: &str) -> Option<pbjson_types::Duration> {
        let field = self.get(path)?;
        field.require(field.node.as_duration(), "must be a duration, like 1m30s").map(Into::into)
    }

    /// Returns the meaning of the word at a path.
    pub(crate) fn choice<T: Copy>(&self, path: &str, choices: &[(&str, T)]) -> Option<T> {
        let text = self.text(path)?;
        let words: Vec<_> = choices.iter().map(|(word, _)| *word).collect();
        let meaning = choices.iter().find(|(word, _)| *word == text).map(|(_, meaning)| *meaning);
        self.get(path)?.require(meaning, &format!("{text:?} is not supported: use {}", words.join(" or ")))
    }
}
