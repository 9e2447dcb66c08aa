//! Renews certificates before they expire.

use std::{
    path::Path,
    pin::Pin,
    time::{Duration, SystemTime},
};

use ring::rand::{SecureRandom as _, SystemRandom};
use tokio::sync::watch;
use warren_backoff::Backoff;

use crate::{Credentials, Error, Request};

/// Range of a certificate's lifetime, in percent, in which it is renewed. The exact point is random, so that nodes that
/// joined together do not renew together.
const FROM: u32 = 50;
const TO: u32 = 80;
/// Longest and shortest wait after a failed renewal. The wait shrinks as expiry approaches.
const RETRY: Duration = Duration::from_secs(600);
const SOONEST_RETRY: Duration = Duration::from_secs(1);
/// Retries while a rotation of the CA waits for this member.
const ROTATION_BACKOFF: Backoff = Backoff::new(SOONEST_RETRY, Duration::from_secs(10));
/// A manager may keep its connection alive, and still not answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which the system clock is checked, because it may be set meanwhile, and minimum time between renewals,
/// in case the clocks of both machines differ widely.
const POLL_INTERVAL: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_secs(60);

/// A signing request in progress. Resolves to the certificate and the trusted authorities, both in PEM, or to an error
/// message.
pub type Asked = Pin<Box<dyn Future<Output = Result<(String, String), String>> + Send>>;

/// Returns a random number below `end`.
fn chance(end: u32) -> u32 {
    let mut bytes = [0; 4];
    // Best effort: without randomness, all nodes renew at the same point.
    let _ = SystemRandom::new().fill(&mut bytes);
    u32::from_le_bytes(bytes) % end
}

fn due(credentials: &Credentials) -> SystemTime {
    let (from, to) = credentials.validity();
    if credentials.check_valid().is_err() {
        // Expired, or issued by a machine with a wrong clock: renew at once.
        return SystemTime::UNIX_EPOCH;
    }
    let life = to.duration_since(from).unwrap_or_default();
    from + life / 100 * (FROM + chance(TO - FROM))
}

/// Renews the credentials stored in `directory` before they expire. `ask` sends a signing request. `wanted` is the
/// digest of the authorities to trust: while it differs from the credentials' own, they are renewed early, because a
/// new trust bundle comes with each signed certificate. Never returns.
pub async fn keep_valid(
    credentials: Credentials,
    directory: &Path,
    mut wanted: watch::Receiver<Option<String>>,
    ask: impl Fn(String) -> Asked + Send + Sync,
) {
    let mut pause = Duration::ZERO;
    loop {
        let by_plan = due(&credentials);
        let comes = async {
            tokio::time::sleep(pause).await;
            while let Ok(left) = by_plan.duration_since(SystemTime::now())
                && credentials.check_valid().is_ok()
            {
                tokio::time::sleep(left.min(POLL_INTERVAL)).await;
            }
        };
        let needs_other_authorities =
            |wanted: &Option<String>| wanted.as_ref().is_some_and(|it| *it != credentials.digest());
        tokio::select! {
            () = comes => {}
            Ok(_) = wanted.wait_for(needs_other_authorities) => {}
        }
        let mut backoff = ROTATION_BACKOFF;
        while let Err(why) = renew(&credentials, directory, &ask).await {
            let left = credentials.validity().1.duration_since(SystemTime::now()).unwrap_or_default();
            tracing::warn!(why, left_s = left.as_secs(), "the certificate could not be renewed; trying again");
            let retry_delay = if needs_other_authorities(&wanted.borrow()) { backoff.next_delay() } else { RETRY };
            tokio::time::sleep(retry_delay.min(left / 10).max(SOONEST_RETRY)).await;
        }
        pause = PAUSE;
        tracing::info!(identity = %credentials.identity(), "the certificate was renewed");
        if needs_other_authorities(&wanted.borrow()) {
            // The manager that signed the certificate does not have the wanted authorities yet: retry soon.
            tokio::time::sleep(SOONEST_RETRY).await;
        }
    }
}

async fn renew(
    credentials: &Credentials,
    directory: &Path,
    ask: &(impl Fn(String) -> Asked + Send + Sync),
) -> Result<(), String> {
    let words = |error: Error| error.to_string();
    let request = Request::new().map_err(words)?;
    let answer = tokio::time::timeout(REQUEST_TIMEOUT, ask(request.pem().to_owned())).await;
    let (certificate, authorities) = answer.map_err(|_| "the manager does not answer")??;
    credentials.replace(directory, &request.key_pem(), &certificate, &authorities).map_err(words)
}
