//! The transfer of a blob, as seen by the pulls that wait for it.

use std::{collections::BTreeSet, sync::atomic::AtomicU64};

use parking_lot::Mutex;

/// The transfer of a blob.
#[derive(Debug, Default)]
pub(super) struct Transfer {
    /// Bytes received.
    pub(super) arrived: AtomicU64,
    /// The registries that the waiting pulls would use.
    waiting: Mutex<Vec<String>>,
    /// Registries that were too slow while other pulls waited.
    slow: Mutex<BTreeSet<String>>,
}

impl Transfer {
    /// Whether a waiting pull would use another registry.
    pub(super) fn is_awaited_elsewhere(&self, host: &str) -> bool {
        self.waiting.lock().iter().any(|other| other != host)
    }

    /// Whether this registry was too slow before and a waiting pull would use another one.
    pub(super) fn is_slow(&self, host: &str) -> bool {
        self.slow.lock().contains(host) && self.is_awaited_elsewhere(host)
    }

    /// Records that this registry is too slow.
    pub(super) fn add_slow(&self, host: &str) {
        self.slow.lock().insert(host.to_owned());
    }

    pub(super) fn wait<'a>(&'a self, host: &'a str) -> Waiting<'a> {
        self.waiting.lock().push(host.to_owned());
        Waiting { transfer: self, host }
    }
}

/// A pull that waits for a transfer, until it is dropped.
pub(super) struct Waiting<'a> {
    transfer: &'a Transfer,
    host: &'a str,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut waiting = self.transfer.waiting.lock();
        if let Some(own) = waiting.iter().position(|host| host == self.host) {
            waiting.swap_remove(own);
        }
    }
}
