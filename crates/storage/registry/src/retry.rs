//! When a request is repeated.

use std::time::Duration;

use reqwest::StatusCode;
use warren_backoff::{Backoff, Retries};

const FIRST_DELAY: Duration = Duration::from_millis(250);

/// As many attempts as containerd makes.
pub(crate) const FOR_REGISTRY: Retries = Retries::new(4, Backoff::new(FIRST_DELAY, Duration::from_secs(60)));
/// Less, because the registry remains to be tried.
pub(crate) const FOR_MIRROR: Retries = Retries::new(2, Backoff::new(FIRST_DELAY, Duration::from_secs(3)));

/// Whether the same request may get another status later.
pub(crate) fn is_temporary(status: StatusCode) -> bool {
    matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
        || (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED)
}
