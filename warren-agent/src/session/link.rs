//! Whether the agent has a session with a manager, for the readiness check.

use std::sync::Arc;

use parking_lot::Mutex;

/// Whether there is a session, for the readiness check. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct SessionStatus {
    problem: Arc<Mutex<Option<String>>>,
}

impl SessionStatus {
    /// Creates a link that has no session yet.
    #[must_use]
    pub fn new() -> Self {
        let link = Self::default();
        link.down("not connected to a manager yet");
        link
    }

    fn set(&self, problem: Option<String>) {
        *self.problem.lock() = problem;
    }

    pub(super) fn up(&self) {
        self.set(None);
    }

    pub(super) fn down(&self, why: impl ToString) {
        self.set(Some(why.to_string()));
    }

    /// Checks whether there is a session.
    ///
    /// # Errors
    ///
    /// The reason why there is none.
    pub fn check(&self) -> Result<(), String> {
        self.problem.lock().clone().map_or(Ok(()), Err)
    }
}
