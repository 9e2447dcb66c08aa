//! Declarations of pinned maps. Loading, upgrading and cleaning up all follow from them.

mod merge;

use std::{collections::BTreeSet, io, marker::PhantomData, path::Path, ptr, slice};

use aya::{
    Pod,
    maps::{Array, HashMap, Map, MapData, MapError, PerCpuArray, PerCpuHashMap},
};

pub(super) use self::merge::Merger;
use super::Error;

pub(super) type Hash<K, V> = HashMap<MapData, K, V>;

/// Declares a struct with handles of pinned maps. Each field has the map's name in the programs, followed by calls of
/// [`Declaration`]'s methods:
///
/// ```text
/// durations: Hash<Key, Histogram> = "DURATIONS".copied().by_group(|key| key.group),
/// ```
macro_rules! pinned_maps {
    (
        $(#[$doc:meta])*
        $visibility:vis struct $maps:ident {
            $($(#[$field_doc:meta])* $field:ident: $type:ty = $name:literal $(.$rule:ident($($argument:expr),*))*,)+
        }
    ) => {
        $(#[$doc])*
        $visibility struct $maps {
            $($(#[$field_doc])* $visibility $field: $type,)+
        }

        impl $maps {
            /// Opens the maps that are pinned in a directory.
            $visibility fn open(directory: &std::path::Path) -> Result<Self, $crate::Error> {
                Ok(Self { $($field: $crate::pinned::open(directory, $name)?,)+ })
            }

            pub(crate) fn pins() -> Vec<$crate::pinned::Pin> {
                vec![$($crate::pinned::Declaration::<$type>::new($name)$(.$rule($($argument),*))*.pin,)+]
            }
        }

        impl std::fmt::Debug for $maps {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct(stringify!($maps)).finish_non_exhaustive()
            }
        }
    };
}
pub(super) use pinned_maps;

/// An operation on the map that is pinned in a directory.
type Operation<A> = Box<dyn Fn(&Path, &A) -> Result<(), Error>>;

/// Merges the entries of provisional groups in the map that is pinned in a directory.
type Merge = Box<dyn Fn(&Path, &mut Merger<'_>) -> Result<(), Error>>;

/// A pinned map of any type.
pub(crate) struct Pin {
    pub(super) name: &'static str,
    /// Copies the entries to the map in another directory.
    pub(super) copy: Option<Operation<Path>>,
    /// Removes the entries of groups.
    pub(super) forget: Option<Operation<BTreeSet<u32>>>,
    pub(super) merge: Option<Merge>,
}

/// Builds the [`Pin`] of a map of type `M`.
pub(super) struct Declaration<M> {
    pub(super) pin: Pin,
    map: PhantomData<M>,
}

impl<M: TryFrom<Map, Error = MapError> + 'static> Declaration<M> {
    pub(super) fn new(name: &'static str) -> Self {
        Self { pin: Pin { name, copy: None, forget: None, merge: None }, map: PhantomData }
    }

    /// Has an agent with another layout take over the entries. Otherwise its map begins empty.
    pub(super) fn copied(mut self) -> Self
    where
        M: CopyEntries,
    {
        let name = self.pin.name;
        self.pin.copy = Some(Box::new(move |from, to| {
            open::<M>(from, name)?.copy_to(&mut open(to, name)?).map_err(Error::map(name))
        }));
        self
    }

    /// Has `copy` take over the entries, from the directory of another layout to that of this one.
    pub(super) fn copied_with(mut self, copy: fn(&Path, &Path) -> Result<(), Error>) -> Self {
        self.pin.copy = Some(Box::new(copy));
        self
    }

    /// Calls `forget` with the groups that are removed.
    pub(super) fn forget_with(
        mut self,
        forget: impl Fn(&mut M, &BTreeSet<u32>) -> Result<(), MapError> + 'static,
    ) -> Self {
        let name = self.pin.name;
        self.pin.forget = Some(Box::new(move |directory, groups| {
            forget(&mut open(directory, name)?, groups).map_err(Error::map(name))
        }));
        self
    }
}

impl<K: Pod, V: Pod> Declaration<Hash<K, V>> {
    /// Keeps the counts of a provisional group when it is removed. `groups` returns the fields of a key that are groups.
    /// The values must consist of sums of 64 bits.
    pub(super) fn merged<const N: usize>(mut self, groups: fn(&mut K) -> [&mut u32; N]) -> Self {
        let name = self.pin.name;
        self.pin.merge = Some(Box::new(move |directory, merger| {
            merger.merge((name, &mut open::<Hash<K, V>>(directory, name)?), groups).map_err(Error::map(name))
        }));
        self
    }

    /// Removes each entry together with the group of its key.
    pub(super) fn by_group(self, group: fn(&K) -> u32) -> Self {
        self.forget_with(move |map, groups| {
            let keys: Vec<_> = map.keys().flatten().filter(|key| groups.contains(&group(key))).collect();
            for key in keys {
                // It may be gone already.
                let _ = map.remove(&key);
            }
            Ok(())
        })
    }
}

/// A map whose entries can be copied to another one, which may have another size.
pub(super) trait CopyEntries {
    fn copy_to(&self, to: &mut Self) -> Result<(), MapError>;
}

impl<K: Pod, V: Pod> CopyEntries for Hash<K, V> {
    fn copy_to(&self, to: &mut Self) -> Result<(), MapError> {
        self.iter().try_for_each(|entry| entry.and_then(|(key, value)| to.insert(key, value, 0)))
    }
}

impl<K: Pod, V: Pod> CopyEntries for PerCpuHashMap<MapData, K, V> {
    fn copy_to(&self, to: &mut Self) -> Result<(), MapError> {
        self.iter().try_for_each(|entry| entry.and_then(|(key, values)| to.insert(key, values, 0)))
    }
}

impl<V: Pod> CopyEntries for Array<MapData, V> {
    fn copy_to(&self, to: &mut Self) -> Result<(), MapError> {
        (0..self.len().min(to.len())).try_for_each(|index| to.set(index, self.get(&index, 0)?, 0))
    }
}

impl<V: Pod> CopyEntries for PerCpuArray<MapData, V> {
    fn copy_to(&self, to: &mut Self) -> Result<(), MapError> {
        (0..self.len().min(to.len())).try_for_each(|index| to.set(index, self.get(&index, 0)?, 0))
    }
}

/// Opens a pinned map. Fails if its kind or the sizes of its keys or values are not those of `M`.
pub(super) fn open<M: TryFrom<Map, Error = MapError>>(directory: &Path, name: &'static str) -> Result<M, Error> {
    MapData::from_pin(directory.join(name)).and_then(Map::from_map_data).and_then(M::try_from).map_err(Error::map(name))
}

/// Inserts a value if there is none for this key.
pub(super) fn insert_new<K: Pod, V: Pod>(map: &mut Hash<K, V>, key: K, value: V) -> Result<(), MapError> {
    const BPF_NOEXIST: u64 = 1;
    // A full map may refuse the insertion before it looks for the key.
    map.insert(key, value, BPF_NOEXIST).or_else(|error| map.get(&key, 0).map(drop).map_err(|_| error))
}

/// Accepts the failure to change or remove an entry that does not exist.
pub(super) fn or_absent(result: Result<(), MapError>) -> Result<(), MapError> {
    match result {
        Err(MapError::SyscallError(error)) if error.io_error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Returns a value as the kernel stores it.
pub(super) fn bytes<T: Pod>(value: &T) -> &[u8] {
    // SAFETY: all bytes of plain old data are initialised.
    unsafe { slice::from_raw_parts(ptr::from_ref(value).cast(), size_of::<T>()) }
}
