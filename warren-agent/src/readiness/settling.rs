//! The wait for a container that may never listen: a worker, or a server that uses only some of its declared ports.

use std::time::Duration;

/// Default wait for the first of the declared ports.
const FIRST_PORT: Duration = Duration::from_secs(30);
/// Default wait for further ports, and for ports that are not declared.
const OTHER_PORTS: Duration = Duration::from_secs(5);

/// A wait for listeners that ends with a ready container in any case.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settling {
    /// The service's `ready_timeout`.
    pub(super) timeout: Option<Duration>,
}

impl Settling {
    /// Returns how much longer to wait for a container that has been `up` so long; `None` if the wait is over.
    pub(super) fn time_left(self, declared: &[u16], open: &[u16], up: Duration) -> Option<Duration> {
        let default = match declared.iter().filter(|port| !open.contains(port)).count() {
            0 if !open.is_empty() => return None,
            missing @ 1.. if missing == declared.len() => FIRST_PORT,
            _ => OTHER_PORTS,
        };
        self.timeout.unwrap_or(default).checked_sub(up).filter(|left| !left.is_zero())
    }
}
