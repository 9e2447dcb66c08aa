//! The vocabulary of the schema, and the passes over a tree that it drives.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    mem,
};

use crate::{
    error::{Error, Within as _, suggestion},
    node::{Node, Value},
    reader::{Reader, weight},
};

/// Checks a value, and gives it its type.
type Convert = fn(&Node) -> Result<Value, Error>;
/// Returns the long syntax of a value; `None` if it is not in a short one.
type Expand = fn(&Node, &mut Reader) -> Result<Option<Value>, Error>;
type Fields = &'static [(&'static str, Shape)];

/// How a value is written, merged and converted.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    form: Form,
    short: Option<Expand>,
    /// Converts a scalar that stands in place of a record.
    scalar: Option<Convert>,
    /// Whether the later of two values replaces the earlier, instead of being merged into it.
    replaces: fn(&Node, &Node) -> bool,
    /// Of items with the same identity, the last takes the place of the first.
    identity: Option<fn(&Node) -> String>,
    /// A later list replaces this one, but its items are merged into those that agree with them in this key.
    update_key: Option<&'static str>,
    default: Option<fn() -> Value>,
    is_required: bool,
    is_nullable: bool,
    keeps_zero: bool,
}

#[derive(Clone, Copy)]
enum Form {
    /// An extension, which is not looked into.
    Any,
    Leaf(Convert),
    OneOf(&'static [&'static str]),
    List(&'static Shape),
    Map(&'static Shape),
    Record(Fields),
}

const ANY: Shape = Shape::new(Form::Any).kept();

/// A single value.
pub(crate) const fn leaf(convert: Convert) -> Shape {
    Shape::new(Form::Leaf(convert))
}

/// One of these words.
pub(crate) const fn one_of(words: &'static [&'static str]) -> Shape {
    Shape::new(Form::OneOf(words))
}

/// A list, to which later files append.
pub(crate) const fn list(item: &'static Shape) -> Shape {
    Shape::new(Form::List(item))
}

/// A mapping whose keys the user chooses.
pub(crate) const fn map(entry: &'static Shape) -> Shape {
    Shape::new(Form::Map(entry))
}

/// A mapping with these keys, and extensions.
pub(crate) const fn record(fields: Fields) -> Shape {
    Shape::new(Form::Record(fields)).kept()
}

impl Shape {
    const fn new(form: Form) -> Self {
        Self {
            form,
            short: None,
            scalar: None,
            replaces: |_, _| false,
            identity: None,
            update_key: None,
            default: None,
            is_required: false,
            is_nullable: false,
            keeps_zero: false,
        }
    }

    pub(crate) const fn short(self, expand: Expand) -> Self {
        Self { short: Some(expand), ..self }
    }

    pub(crate) const fn or_scalar(self, convert: Convert) -> Self {
        Self { scalar: Some(convert), ..self }
    }

    /// A later value replaces it, even null.
    pub(crate) const fn replaced(self) -> Self {
        self.replaced_if(|_, _| true)
    }

    pub(crate) const fn replaced_if(self, replaces: fn(&Node, &Node) -> bool) -> Self {
        Self { replaces, ..self }
    }

    pub(crate) const fn unique(self, identity: fn(&Node) -> String) -> Self {
        Self { identity: Some(identity), ..self }
    }

    pub(crate) const fn updated_by(self, key: &'static str) -> Self {
        Self { update_key: Some(key), ..self }
    }

    /// It has this value if it is absent, or null where that is valid.
    pub(crate) const fn or(self, default: fn() -> Value) -> Self {
        Self { default: Some(default), ..self }
    }

    pub(crate) const fn required(self) -> Self {
        Self { is_required: true, ..self }
    }

    pub(crate) const fn nullable(self) -> Self {
        Self { is_nullable: true, ..self }
    }

    /// False, zero or empty is not the same as absent.
    pub(crate) const fn kept(self) -> Self {
        Self { keeps_zero: true, ..self }
    }

    fn fields(&self) -> Fields {
        if let Form::Record(fields) = self.form { fields } else { &[] }
    }

    /// Returns the shape of the value of a key.
    fn entry(&self, key: &str) -> &'static Self {
        match self.form {
            Form::Map(entry) => entry,
            _ => self.fields().iter().find(|(name, _)| *name == key).map_or(&ANY, |(_, shape)| shape),
        }
    }

    /// Brings a tree into the long syntax, and checks its keys and structure. Scalars are not checked yet: a later file
    /// may replace them.
    pub(crate) fn expand(&self, node: &mut Node, reader: &mut Reader) -> Result<(), Error> {
        self.expand_own(node, reader)?;
        self.expand_children(node, reader)
    }

    fn expand_own(&self, node: &mut Node, reader: &mut Reader) -> Result<bool, Error> {
        let Some(expand) = self.short else { return Ok(false) };
        let Some(long) = expand(node, reader)? else { return Ok(false) };
        node.value = long;
        reader.charge(weight(node), &node.location)?;
        Ok(true)
    }

    fn expand_children(&self, node: &mut Node, reader: &mut Reader) -> Result<(), Error> {
        match (self.form, &mut node.value) {
            (Form::List(shape), Value::List(items)) => {
                for (index, mut item) in mem::take(items).into_iter().enumerate() {
                    let was_short = shape.expand_own(&mut item, reader).within_item(index)?;
                    // One item may stand for several, as a range of ports does.
                    if was_short && let Value::List(several) = &mut item.value {
                        items.append(several);
                    } else {
                        shape.expand_children(&mut item, reader).within_item(index)?;
                        items.push(item);
                    }
                }
                Ok(())
            }
            (Form::Map(_) | Form::Record(_), Value::Map(entries)) => entries.iter_mut().try_for_each(|(key, entry)| {
                let shape = self.entry(key);
                if matches!(shape.form, Form::Any) && !key.starts_with("x-") {
                    let hint = suggestion(key, self.fields().iter().map(|(name, _)| *name));
                    return Err(entry.error(format!("unknown key{hint}"))).within(key);
                }
                shape.expand(entry, reader).within(key)
            }),
            (Form::Any | Form::Leaf(_) | Form::OneOf(_), _) | (_, Value::Null) => Ok(()),
            _ if self.scalar.is_some() => Ok(()),
            _ => Err(self.mismatch(node)),
        }
    }

    fn mismatch(&self, node: &Node) -> Error {
        match self.form {
            Form::OneOf(words) => node.expected(&format!("one of {}", words.join(", "))),
            Form::List(_) => node.expected("a list"),
            _ => node.expected("a mapping"),
        }
    }

    /// Merges a later tree into an earlier one. Both are expanded. Tags stay: they also act on still earlier files.
    pub(crate) fn merge(&self, earlier: &mut Node, mut later: Node) {
        if later.tag.is_some() || earlier.is_null() || (self.replaces)(earlier, &later) {
            *earlier = later;
            return;
        }
        match (&mut earlier.value, &mut later.value) {
            (_, Value::Null) => {}
            (Value::List(items), Value::List(more)) => match self.update_key {
                Some(key) => update(items, mem::take(more), key),
                None => items.append(more),
            },
            (Value::Map(entries), Value::Map(more)) => {
                for (key, node) in mem::take(more) {
                    if let Some(entry) = entries.get_mut(&key) {
                        self.entry(&key).merge(entry, node);
                    } else {
                        entries.insert(key, node);
                    }
                }
            }
            _ => *earlier = later,
        }
    }

    /// Gives the values of a merged tree their types and defaults, and removes repeated items.
    pub(crate) fn convert(&self, node: &mut Node) -> Result<(), Error> {
        if self.is_nullable && node.is_null() {
            node.value = self.default.map_or(Value::Null, |default| default());
        }
        match (self.form, &mut node.value) {
            (Form::Any, _) => {}
            (_, Value::Null) if self.is_nullable => {}
            (Form::OneOf(words), Value::String(word)) if words.contains(&word.as_str()) => {}
            (Form::Leaf(convert), _) => node.value = convert(node)?,
            (Form::List(shape), Value::List(items)) => {
                items.iter_mut().enumerate().try_for_each(|(index, item)| shape.convert(item).within_item(index))?;
                if let Some(identity) = self.identity {
                    deduplicate(items, identity);
                }
            }
            (Form::Map(_) | Form::Record(_), Value::Map(entries)) => {
                for (key, shape) in self.fields() {
                    if let Some(default) = shape.default {
                        entries.entry((*key).to_owned()).or_insert_with(|| Node::new(default(), node.location.clone()));
                    } else if shape.is_required && !entries.contains_key(*key) {
                        return Err(node.location.error(format!("`{key}` is missing")));
                    }
                }
                entries.iter_mut().try_for_each(|(key, entry)| self.entry(key).convert(entry).within(key))?;
            }
            _ => node.value = self.scalar.ok_or_else(|| self.mismatch(node))?(node)?,
        }
        Ok(())
    }

    /// Removes the keys whose values mean the same as their absence.
    pub(crate) fn remove_zeros(&self, node: &mut Node) {
        self.retain_fields(node, |shape, value| match value {
            Value::Null => shape.default.is_some() || matches!(shape.form, Form::Any),
            _ if shape.keeps_zero => true,
            Value::Bool(false) | Value::Integer(0) | Value::Bytes(0) => false,
            Value::Float(number) => *number != 0.0,
            Value::Duration(duration) => !duration.is_zero(),
            Value::String(text) => !text.is_empty(),
            Value::List(items) => !items.is_empty(),
            Value::Map(entries) => !entries.is_empty(),
            _ => true,
        });
    }

    /// Removes the `x-` keys.
    pub(crate) fn remove_extensions(&self, node: &mut Node) {
        self.retain_fields(node, |shape, _| !matches!(shape.form, Form::Any));
    }

    /// Removes the defaults that are null or empty.
    pub(crate) fn remove_placeholders(&self, node: &mut Node) {
        self.retain_fields(node, |shape, value| {
            shape.default.is_none() || ![Value::Null, Value::EMPTY_MAP].contains(value)
        });
    }

    fn retain_fields(&self, node: &mut Node, keep: fn(&Self, &Value) -> bool) {
        match (self.form, &mut node.value) {
            (Form::List(shape) | Form::Map(shape), _) => {
                node.find_mut("*").into_iter().for_each(|child| shape.retain_fields(child, keep));
            }
            (Form::Record(_), Value::Map(entries)) => entries.retain(|key, entry| {
                let shape = self.entry(key);
                shape.retain_fields(entry, keep);
                keep(shape, &entry.value)
            }),
            _ => {}
        }
    }

    /// Lists the keys of all records in it, each after `prefix`.
    pub(crate) fn keys(&self, prefix: &str) -> Vec<String> {
        match self.form {
            Form::List(item) => item.keys(prefix),
            Form::Map(entry) => entry.keys(&format!("{prefix}*.")),
            _ => (self.fields().iter())
                .flat_map(|(key, shape)| [vec![format!("{prefix}{key}")], shape.keys(&format!("{prefix}{key}."))])
                .flatten()
                .collect(),
        }
    }
}

fn update(items: &mut Vec<Node>, later: Vec<Node>, key: &str) {
    let identity = |item: &Node| item.str_of(key).map(str::to_owned);
    let mut earlier: BTreeMap<_, _> = items.drain(..).map(|item| (identity(&item), item)).collect();
    for item in later {
        let mut merged = earlier.remove(&identity(&item)).unwrap_or_else(|| item.here(Value::Null));
        ANY.merge(&mut merged, item);
        items.push(merged);
    }
}

fn deduplicate(items: &mut Vec<Node>, identity: fn(&Node) -> String) {
    let mut places = BTreeMap::<String, usize>::new();
    for item in mem::take(items) {
        match places.entry(identity(&item)) {
            Entry::Occupied(place) => items[*place.get()] = item,
            Entry::Vacant(place) => {
                place.insert(items.len());
                items.push(item);
            }
        }
    }
}
