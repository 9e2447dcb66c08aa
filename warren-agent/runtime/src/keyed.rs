//! Locks by key, for work that several callers need but only one should do. Callers take turns in the order of their
//! requests.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

/// Locks by key. A lock exists as long as a caller holds it or waits for it. Cheap to clone.
#[derive(Debug)]
pub struct Keyed<T>(Arc<Mutex<HashMap<String, Weak<KeyLock<T>>>>>);

/// The lock of a key, and state that its holder shares with those that wait.
#[derive(Debug, Default)]
pub struct KeyLock<T> {
    /// Fair: the caller that has waited longest is next.
    pub turn: tokio::sync::Mutex<()>,
    pub(super) shared: T,
}

impl<T> Clone for Keyed<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Default for Keyed<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T: Default> Keyed<T> {
    /// Returns the lock of a key.
    pub fn slot(&self, key: &str) -> Arc<KeyLock<T>> {
        let mut slots = self.0.lock();
        if let Some(slot) = slots.get(key).and_then(Weak::upgrade) {
            return slot;
        }
        slots.retain(|_, slot| slot.strong_count() > 0);
        let slot = Arc::new(KeyLock::default());
        slots.insert(key.to_owned(), Arc::downgrade(&slot));
        slot
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_key_has_one_holder_and_is_removed_afterwards() {
        let keyed = Keyed::<()>::default();
        let (first, second, other) = (keyed.slot("a"), keyed.slot("a"), keyed.slot("b"));
        let held = first.turn.lock().await;
        assert!(second.turn.try_lock().is_err());
        assert!(other.turn.try_lock().is_ok());
        drop(held);
        assert!(second.turn.try_lock().is_ok());
        drop((first, second, other));
        let _last = keyed.slot("c");
        assert_eq!(keyed.0.lock().len(), 1);
    }
}
