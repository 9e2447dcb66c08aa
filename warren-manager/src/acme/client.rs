//! Sends requests to the ACME server, and remembers how long it asks to wait when it refuses one.

use std::{error, path::Path, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Request, Response, header::RETRY_AFTER};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use parking_lot::Mutex;
use reqwest::Body;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use warren_certificate::Trust;

use super::renewal;
use crate::{
    clock::{Environment, Timestamp},
    outbound::builder,
};

/// Longest delay that a server can ask for, in seconds: a year.
const LONGEST_RETRY_AFTER: u64 = 365 * 24 * 3600;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The time until which the server asked to wait, in its last refusal.
#[derive(Clone, Debug, Default)]
pub(super) struct RetryAfter(Arc<Mutex<Option<Timestamp>>>);

impl RetryAfter {
    /// Returns the time, and forgets it.
    pub(super) fn take(&self) -> Option<Timestamp> {
        self.0.lock().take()
    }

    fn set(&self, until: Timestamp) {
        *self.0.lock() = Some(until);
    }
}

/// An HTTP client for the server.
pub(super) struct Client {
    http: reqwest::Client,
    environment: Arc<dyn Environment>,
    retry_after: RetryAfter,
}

fn other(error: impl error::Error + Send + Sync + 'static) -> Error {
    Error::Other(Box::new(error))
}

impl Client {
    /// Creates a client that trusts only the CA certificates in the file `root`; default: the system's CA certificates.
    ///
    /// # Errors
    ///
    /// If the certificates cannot be read.
    pub(super) fn new(
        directory: &str,
        root: Option<&Path>,
        environment: Arc<dyn Environment>,
        retry_after: RetryAfter,
    ) -> Result<Self, Error> {
        let trust = Trust::new("--acme-ca");
        let trust = match root {
            Some(root) => warren_input::read_pem(root)
                .and_then(|pem| trust.and_pem(&pem))
                .map_err(|error| Error::Other(format!("--acme-ca: {}: {error}", root.display()).into()))?,
            None => trust.and_system(),
        };
        let http = builder(directory).https_only(true).tls_backend_preconfigured(trust.client().with_no_client_auth());
        Ok(Self { http: http.timeout(REQUEST_TIMEOUT).build().map_err(other)?, environment, retry_after })
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let http = self.http.clone();
        let (environment, retry_after) = (Arc::clone(&self.environment), self.retry_after.clone());
        Box::pin(async move {
            let request = reqwest::Request::try_from(request.map(Body::wrap)).map_err(other)?;
            let response = http.execute(request).await.map_err(|error| other(error.without_url()))?;
            let mut response = BytesResponse::from(Response::<Body>::from(response));
            // instant-acme adds the seconds to the current time, and panics if there are too many.
            let seconds = response.parts.headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok());
            if let Some(seconds) = seconds.and_then(|value| value.trim().parse::<u64>().ok()) {
                response.parts.headers.insert(RETRY_AFTER, seconds.min(LONGEST_RETRY_AFTER).into());
            }
            let (status, headers) = (response.parts.status, &response.parts.headers);
            if status.is_client_error() || status.is_server_error() {
                let header = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok());
                let now = environment.now();
                if let Some(delay) = header.and_then(|value| warren_backoff::retry_after(value, now.to_system())) {
                    retry_after.set(now.after(delay));
                }
            }
            Ok(response)
        })
    }
}

/// Reads the time in an error of Let's Encrypt, like "too many certificates already issued, retry after 2026-01-02
/// 03:04:05 UTC".
pub(super) fn retry_time(problem: &str) -> Option<Timestamp> {
    let (_, rest) = problem.split_once("retry after ")?;
    let mut words = rest.split_whitespace();
    let text = format!("{}T{}Z", words.next()?, words.next()?);
    OffsetDateTime::parse(&text, &Rfc3339).ok().map(|at| renewal::time(at.unix_timestamp()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_may_say_how_long_to_wait() {
        let at = Some(Timestamp(784_111_777_000));
        let limit = "too many certificates (5) issued, retry after 1994-11-06 08:49:37 UTC: see https://ca/limits";
        assert_eq!(retry_time(limit), at);
        assert_eq!(retry_time("retry after lunch"), None);
        assert_eq!(retry_time("the host does not resolve"), None);
    }
}
