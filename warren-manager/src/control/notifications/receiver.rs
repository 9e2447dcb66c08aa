//! Sends one request to a notifier's URL. No error has more of the URL than its host.

use std::{io, time::Duration};

use reqwest::{Response, Url, header::RETRY_AFTER};
use warren_certificate::{Trust, root_cause};
use warren_manager_monitor::notifications::HttpPayload;

use crate::{clock::Timestamp, outbound, state::Notifier, trust::vault::Vault};

const TIMEOUT: Duration = Duration::from_secs(10);
const CA_SETTING: &str = "`warren notifier create --ca-file`";
const MAX_URL: usize = 4096;
/// Maximum length of a receiver's own words for an error.
const MAX_REASON: usize = 100;

/// Why a message was not delivered.
#[derive(Debug)]
pub(super) struct Undelivered {
    pub(super) why: String,
    /// How long the receiver has asked to wait.
    pub(super) retry_after: Duration,
}

/// Parses the URL of a notifier. The error does not repeat it.
pub(crate) fn parse_url(text: &str) -> Result<Url, &'static str> {
    if text.len() > MAX_URL || text.trim().contains(char::is_whitespace) {
        return Err("must be one URL without spaces, of at most 4096 bytes");
    }
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    url.ok_or("must be a URL that begins with http:// or https://")
}

/// Returns these certificates, or else the system's.
pub(crate) fn trust(pem: &str) -> io::Result<Trust> {
    let trust = Trust::new(CA_SETTING);
    if pem.is_empty() { Ok(trust.and_system()) } else { trust.and_pem(pem.as_bytes()) }
}

pub(super) async fn send(
    notifier: &Notifier,
    vault: &Vault,
    payload: Option<HttpPayload>,
    now: Timestamp,
) -> Result<(), Undelivered> {
    let failed = |why: String| Undelivered { why: format!("{}: {why}", notifier.host), retry_after: Duration::ZERO };
    let url = vault.open_url(&notifier.id, &notifier.url).map_err(|error| failed(error.to_string()))?;
    let url = String::from_utf8_lossy(&url);
    let trust = match outbound::is_https(&url) {
        true => trust(&notifier.ca_certificates).map_err(|error| failed(error.to_string()))?,
        false => Trust::new(CA_SETTING),
    };
    let response = request(&url, trust, payload).await.map_err(|error| match error.is_timeout() {
        true => failed(format!("no answer within {} s", TIMEOUT.as_secs())),
        false => failed(root_cause(&error.without_url())),
    })?;

    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let header = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
    let retry_after = header.and_then(|value| warren_backoff::retry_after(value, now.to_system())).unwrap_or_default();
    let reason = match status.is_redirection() {
        true => Some("redirects are not followed".to_owned()),
        false => reason(response).await,
    };
    let reason = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
    Err(Undelivered { retry_after, ..failed(format!("HTTP status {status}{reason}")) })
}

async fn request(url: &str, trust: Trust, payload: Option<HttpPayload>) -> reqwest::Result<Response> {
    // Without TLS, a proxy could read the URL.
    let client = if outbound::is_https(url) { outbound::builder(url) } else { outbound::builder(url).no_proxy() };
    let client = client
        .tls_backend_preconfigured(trust.client().with_no_client_auth())
        .user_agent(concat!("warren/", env!("CARGO_PKG_VERSION")))
        // Without this, a dead first address would take all the time.
        .connect_timeout(TIMEOUT)
        .timeout(TIMEOUT)
        .build()?;
    let Some(HttpPayload { headers, body }) = payload else { return client.get(url).send().await };
    headers
        .into_iter()
        .fold(client.post(url).body(body), |request, (name, value)| request.header(name, value))
        .send()
        .await
}

/// Returns a body like Slack's `channel_is_archived`. Anything else may quote the URL.
async fn reason(mut response: Response) -> Option<String> {
    let body = response.chunk().await.ok()??;
    let is_code = body.len() <= MAX_REASON && body.iter().all(|byte| byte.is_ascii_lowercase() || *byte == b'_');
    Some(String::from_utf8_lossy(&body).into_owned()).filter(|code| is_code && !response.url().as_str().contains(code))
}
