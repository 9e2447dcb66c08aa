//! The stacks in which a backup pauses containers. Failed checks do not count meanwhile: neither theirs, nor those of the
//! services that call them.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use parking_lot::{Mutex, MutexGuard};
use warren_spec::Stack;

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pauses(Arc<Mutex<BTreeMap<Stack, StackPauses>>>);

/// A pause, which ends when this is dropped.
pub(crate) struct PauseNotice {
    pauses: Pauses,
    stack: Stack,
}

#[derive(Debug, Default)]
struct StackPauses {
    open: usize,
    last_end: Option<Instant>,
}

impl Pauses {
    pub(crate) fn begin(&self, stack: Stack) -> PauseNotice {
        self.lock().entry(stack.clone()).or_default().open += 1;
        PauseNotice { pauses: self.clone(), stack }
    }

    /// Whether there has been a pause since a check began.
    pub(super) fn excuses(&self, stack: &Stack, began: Instant) -> bool {
        self.lock().get(stack).is_some_and(|pauses| pauses.open > 0 || pauses.last_end >= Some(began))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Stack, StackPauses>> {
        self.0.lock()
    }
}

impl Drop for PauseNotice {
    fn drop(&mut self) {
        if let Some(pauses) = self.pauses.lock().get_mut(&self.stack) {
            pauses.open -= 1;
            pauses.last_end = Some(Instant::now());
        }
    }
}
