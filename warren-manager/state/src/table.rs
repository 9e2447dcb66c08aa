//! Tables: objects, indexed by id and by name.

use std::{borrow::Borrow, fmt, sync::Arc};

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use warren_spec::Stack;

use super::{Rejection, State};

/// An object that a table stores.
pub trait Record: Clone {
    /// Identifies an object for its whole lifetime.
    type Id: Clone + Ord + fmt::Display;
    /// Name given by users, qualified with its stack; unique within a table.
    type Name: Clone + Ord;
    /// Name of the kind of object, for errors.
    const KIND: &'static str;

    /// Returns the table of this kind.
    fn table(state: &State) -> &Table<Self>;

    /// Its id.
    fn id(&self) -> &Self::Id;

    /// Its name; `None` if it has only an id.
    fn name(&self) -> Option<Self::Name>;

    /// Its stack; `default` for objects that are in none, like nodes.
    fn stack(&self) -> &Stack {
        static DEFAULT: Stack = Stack::DEFAULT;
        &DEFAULT
    }

    /// Further keys by which its table finds it. Unlike its name, other objects may have them too.
    fn keys(&self) -> Vec<String> {
        Vec::new()
    }

    /// Kind and name for errors, like `volume "data"`.
    fn label(&self) -> String;

    /// The revision of its last write; 0 for objects without versions.
    fn version(&self) -> u64 {
        0
    }

    /// Sets the revision of its last write.
    fn set_version(&mut self, _revision: u64) {}

    /// The rejection of another object with the same name.
    fn taken(&self) -> Rejection {
        Rejection::Exists(self.label())
    }
}

/// The state of a stored object that a writer expects. The write is rejected if it differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expected {
    /// Any, including no object.
    Any,
    /// The object does not exist.
    Absent,
    /// The object has this version.
    Version(u64),
}

impl Expected {
    /// Whether an object's current version, or `None` if it does not exist, is the expected one.
    fn is(self, version: Option<u64>) -> bool {
        match self {
            Self::Any => true,
            Self::Absent => version.is_none(),
            Self::Version(seen) => version == Some(seen),
        }
    }
}

/// All objects of a kind. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Table<R: Record> {
    records: OrdMap<R::Id, Arc<R>>,
    names: OrdMap<R::Name, R::Id>,
    keys: OrdMap<String, OrdSet<R::Id>>,
}

impl<R: Record> Default for Table<R> {
    fn default() -> Self {
        Self { records: OrdMap::new(), names: OrdMap::new(), keys: OrdMap::new() }
    }
}

impl<R: Record> Table<R> {
    /// All objects, by id.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Arc<R>> {
        self.records.values()
    }

    /// The objects from this id on, by id.
    pub fn starting_at(&self, id: R::Id) -> impl Iterator<Item = &Arc<R>> {
        self.records.range(id..).map(|(_, record)| record)
    }

    /// The objects that have one of [`Record::keys`], by id.
    pub(super) fn with_key<'a>(&'a self, key: &str) -> impl Iterator<Item = &'a Arc<R>> + use<'a, R> {
        self.keys.get(key).into_iter().flatten().filter_map(|id| self.get(id))
    }

    /// The first object of each key that begins with `prefix`.
    pub(super) fn first_of_keys(&self, prefix: String) -> impl Iterator<Item = &Arc<R>> {
        let keys = self.keys.range(prefix.clone()..).take_while(move |(key, _)| key.starts_with(&prefix));
        keys.filter_map(|(_, ids)| self.get(ids.get_min()?))
    }

    /// Returns a record by id.
    pub fn get(&self, id: &R::Id) -> Option<&Arc<R>> {
        self.records.get(id)
    }

    /// Returns a record by name.
    pub fn named<Q: Ord + ?Sized>(&self, name: &Q) -> Option<&Arc<R>>
    where
        R::Name: Borrow<Q>,
    {
        self.records.get(self.names.get(name)?)
    }

    /// Returns an object of a stack. The name alone is not enough: `prod/db` in `default` is that of `db` in `prod`.
    pub(super) fn named_in(&self, stack: &Stack, name: &R::Name) -> Option<&Arc<R>> {
        self.named(name).filter(|record| record.stack() == stack)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(super) fn contains(&self, id: &R::Id) -> bool {
        self.records.contains_key(id)
    }

    /// Whether neither table was written since one was cloned from the other. Cheap, but may return false if a write
    /// was reverted.
    pub(super) fn is_untouched(&self, other: &Self) -> bool {
        self.records.ptr_eq(&other.records)
    }

    /// Returns the object with this id.
    ///
    /// # Errors
    ///
    /// When there is none.
    pub(super) fn find(&self, id: &R::Id) -> Result<&Arc<R>, Rejection> {
        self.get(id).ok_or_else(|| Rejection::NotFound(format!("{} {id}", R::KIND)))
    }

    /// Checks whether an object may be written, and returns the stored one.
    ///
    /// # Errors
    ///
    /// When the stored object is not in the expected state, or another object has the same name.
    pub(super) fn check(&self, record: &R, expected: Expected) -> Result<Option<Arc<R>>, Rejection> {
        let known = self.get(record.id());
        if !expected.is(known.map(|known| known.version())) {
            return Err(Rejection::Conflict(record.label()));
        }
        let owner = record.name().and_then(|name| self.names.get(&name));
        if owner.is_some_and(|owner| owner != record.id()) {
            return Err(record.taken());
        }
        Ok(known.cloned())
    }

    /// Adds a new object.
    ///
    /// # Errors
    ///
    /// When another object has the same name.
    pub(super) fn create(&mut self, record: R, revision: u64) -> Result<(), Rejection> {
        if record.name().is_some_and(|name| self.names.contains_key(&name)) {
            return Err(record.taken());
        }
        self.put(record, revision);
        Ok(())
    }

    /// Writes an object without checks; see [`Table::check`]. Sets its version to `revision`.
    pub(super) fn put(&mut self, mut record: R, revision: u64) {
        record.set_version(revision);
        self.insert(Arc::new(record));
    }

    /// Writes an object without changing its version.
    pub(super) fn insert(&mut self, record: Arc<R>) {
        if let Some(before) = self.get(record.id()).cloned() {
            self.unindex(&before);
        }
        for key in record.keys() {
            self.keys.entry(key).or_default().insert(record.id().clone());
        }
        if let Some(name) = record.name() {
            self.names.insert(name, record.id().clone());
        }
        self.records.insert(record.id().clone(), record);
    }

    /// Removes an object.
    ///
    /// # Errors
    ///
    /// When there is no object with this id.
    pub(super) fn remove(&mut self, id: &R::Id) -> Result<Arc<R>, Rejection> {
        let record = Arc::clone(self.find(id)?);
        self.records.remove(id);
        self.unindex(&record);
        Ok(record)
    }

    fn unindex(&mut self, record: &R) {
        if let Some(name) = record.name() {
            self.names.remove(&name);
        }
        for key in record.keys() {
            let others = self.keys.remove(&key).unwrap_or_default().without(record.id());
            if !others.is_empty() {
                self.keys.insert(key, others);
            }
        }
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&R) -> bool) {
        *self = self.values().filter(|record| keep(record)).cloned().collect();
    }
}

impl<R: Record> FromIterator<Arc<R>> for Table<R> {
    fn from_iter<I: IntoIterator<Item = Arc<R>>>(records: I) -> Self {
        let mut table = Self::default();
        records.into_iter().for_each(|record| table.insert(record));
        table
    }
}

/// Serialized as the list of objects, ordered by id.
impl<R: Record + Serialize> Serialize for Table<R> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.values())
    }
}

impl<'de, R: Record + Deserialize<'de>> Deserialize<'de> for Table<R> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Vec::<Arc<R>>::deserialize(deserializer)?.into_iter().collect())
    }
}
