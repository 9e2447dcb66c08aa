//! Requests that wait because their ingress is paused.

use std::{net::IpAddr, time::Instant};

use tokio::time::sleep_until;
use warren_connections::Connections;

use crate::config::{Config, Current};

/// Maximum number of waiting requests; the same number as the limit of connections for HTTP. That limit alone is not
/// enough, because an HTTP/2 connection can have hundreds of requests.
const MAX_WAITING: usize = 16_384;
/// Maximum number of waiting requests of one client. Each HTTP/2 connection can meanwhile fill 1 MiB of memory with
/// their bodies.
const MAX_PER_CLIENT: usize = 256;

const PAUSED: &str = "the service is paused for maintenance";
const TOO_MANY: &str = "the service is paused for maintenance, and too many requests wait";

/// The waiting requests, by client.
#[derive(Debug)]
pub(crate) struct Waiting(Connections<IpAddr>);

impl Default for Waiting {
    fn default() -> Self {
        Self(Connections::new(MAX_WAITING, MAX_PER_CLIENT))
    }
}

impl Waiting {
    /// Returns the number of waiting requests.
    pub(crate) fn count(&self) -> usize {
        self.0.count()
    }

    /// Waits until the pause ends. `paused` returns the request's deadline, or `None` if it is no longer paused, and is
    /// called again after each change of the configuration.
    ///
    /// # Errors
    ///
    /// Why the request must be refused. If too many requests wait, the oldest one of the client that has the most is
    /// refused.
    pub(crate) async fn wait(
        &self,
        config: &Current,
        client: IpAddr,
        mut paused: impl FnMut(&Config) -> Option<Instant>,
    ) -> Result<(), &'static str> {
        let mut permit = None;
        loop {
            // Before the configuration is read, so that no change is missed.
            let changed = config.changed();
            let Some(end) = paused(&config.get()) else { return Ok(()) };
            let permit = permit.get_or_insert_with(|| self.0.enter(warren_connections::client(client)));
            tokio::select! {
                biased;
                () = changed => {}
                () = permit.evicted() => return Err(TOO_MANY),
                // This process is being replaced and gets no more configurations, so it would not notice the end of the
                // pause.
                () = config.superseded.cancelled() => return Err(PAUSED),
                () = sleep_until(end.into()) => return Err(PAUSED),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::{StreamExt as _, stream::FuturesUnordered};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_client_with_too_many_waiting_requests_only_loses_its_own() {
        let (waiting, config) = (Waiting::default(), Current::default());
        let end = Instant::now() + Duration::from_secs(600);
        let wait = |client: [u8; 4]| {
            let waited = waiting.wait(&config, client.into(), move |_| Some(end));
            async move { (client, waited.await) }
        };
        let (quiet, greedy) = ([192, 0, 2, 1], [192, 0, 2, 2]);
        let clients = std::iter::once(quiet).chain(std::iter::repeat_n(greedy, MAX_PER_CLIENT + 1));
        let mut requests: FuturesUnordered<_> = clients.map(wait).collect();
        let refused = timeout(Duration::from_secs(60), requests.next()).await;
        assert_eq!(refused, Ok(Some((greedy, Err(TOO_MANY)))));
        assert_eq!(waiting.count(), 1 + MAX_PER_CLIENT);
    }
}
