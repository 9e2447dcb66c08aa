//! Access control, limits and header changes of an ingress.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    net::IpAddr,
    num::NonZeroU32,
    sync::Arc,
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use governor::Quota;
use http::{
    HeaderMap, HeaderName, HeaderValue, Response, StatusCode,
    header::{AUTHORIZATION, RETRY_AFTER, WWW_AUTHENTICATE},
};
use ipnet::IpNet;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::sync::{OnceCell, Semaphore};
use tower::retry::budget::{Budget as _, TpsBudget};
use warren_proto::v1;

use crate::{
    body::{Body, text},
    cors::Cors,
    error_page::ErrorPage,
    hash::HashKey,
    headers,
    rate_limit::{Limit, Quotas},
    uptime::UptimeChecks,
};

/// Timeout for the head of a response, after the last part of the request.
const RESPONSE: Duration = Duration::from_secs(60);
/// The retry budget: the ratio of retries to requests, the additional retries per second, and the time window. These
/// are Linkerd's defaults.
const RETRY_SHARE: f32 = 0.2;
const RETRIES_PER_SECOND: u32 = 10;
const RETRY_WINDOW: Duration = Duration::from_secs(10);
/// Maximum number of cached correct passwords.
const KNOWN: usize = 1024;
/// Maximum number of concurrent password checks. Each takes milliseconds: bcrypt is slow by design.
const CHECKS: usize = 2;
/// Rate limit and burst of password checks, per client.
const LOGINS: NonZeroU32 = NonZeroU32::new(2).unwrap();
const LOGINS_AT_ONCE: NonZeroU32 = NonZeroU32::new(20).unwrap();

fn too_many() -> Box<Response<Body>> {
    let mut response = text(StatusCode::TOO_MANY_REQUESTS, "too many requests");
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
    Box::new(response)
}

/// A client is over its limit of password checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TooMany;

/// The users of an ingress.
#[derive(Debug)]
struct Users {
    /// Hash of the secret's content.
    source: [u8; 32],
    /// Passwords' bcrypt hashes, by name.
    hashes: HashMap<String, String>,
    /// Hashes of `Authorization` headers with a correct password.
    known: Mutex<HashSet<[u8; 32]>>,
    /// Checks in progress, by hash of the `Authorization` header. Parallel requests with the same one need one check.
    pending: Mutex<HashMap<[u8; 32], Arc<OnceCell<bool>>>>,
    checks: Semaphore,
    /// Limits the checks for each client, so that one cannot keep others from logging in.
    clients: Quotas,
}

impl Users {
    /// Reads lines of a name, `:` and a bcrypt hash.
    fn new(text: &[u8]) -> Self {
        let source = Sha256::digest(text).into();
        let text = String::from_utf8_lossy(text);
        let lines = text.trim_start_matches('\u{feff}').lines().filter_map(|line| line.trim().split_once(':'));
        let hashes = lines.map(|(name, hash)| (name.to_owned(), hash.to_owned())).collect();
        let each = Quota::per_second(LOGINS).allow_burst(LOGINS_AT_ONCE);
        Self {
            source,
            hashes,
            known: Mutex::default(),
            pending: Mutex::default(),
            checks: Semaphore::new(CHECKS),
            clients: Quotas::new(each),
        }
    }

    /// Whether an `Authorization` header has the right password; `None` if the client is over its limit of checks.
    async fn verify(&self, authorization: &HeaderValue, client: IpAddr) -> Option<bool> {
        let digest: [u8; 32] = Sha256::digest(authorization.as_bytes()).into();
        if self.known.lock().contains(&digest) {
            return Some(true);
        }
        let check = {
            let mut pending = self.pending.lock();
            pending.retain(|_, check| Arc::strong_count(check) > 1);
            Arc::clone(pending.entry(digest).or_default())
        };
        let checked = check.get_or_try_init(|| self.check(authorization, client)).await.copied();
        let mut known = self.known.lock();
        if checked == Ok(true) && known.len() < KNOWN {
            known.insert(digest);
        }
        checked.ok()
    }

    /// Whether a password is right.
    ///
    /// # Errors
    ///
    /// When the client is over its limit of checks.
    async fn check(&self, authorization: &HeaderValue, client: IpAddr) -> Result<bool, TooMany> {
        let Some((name, password)) = credentials(authorization) else { return Ok(false) };
        if !self.clients.admits(client) {
            return Err(TooMany);
        }
        // The response time must not reveal which users exist.
        let hash = self.hashes.get(&name).or_else(|| self.hashes.values().next()).cloned();
        let (Some(hash), Ok(_check)) = (hash, self.checks.acquire().await) else { return Ok(false) };
        let checked = tokio::task::spawn_blocking(move || bcrypt::verify(password, &hash).unwrap_or(false));
        Ok(checked.await.unwrap_or(false) && self.hashes.contains_key(&name))
    }
}

/// Returns the user's name and password of an `Authorization` header.
fn credentials(authorization: &HeaderValue) -> Option<(String, String)> {
    let (scheme, encoded) = authorization.to_str().ok()?.split_once(' ')?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let (name, password) = std::str::from_utf8(&decoded).ok()?.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

/// Headers to change.
#[derive(Clone, Debug, Default)]
pub(crate) struct Headers {
    set: Vec<(HeaderName, HeaderValue)>,
    add: Vec<(HeaderName, HeaderValue)>,
    /// Headers to remove, including those in `set`, whose old values are replaced.
    remove: Vec<HeaderName>,
}

impl Headers {
    fn new(wire: Option<&v1::HeaderChanges>) -> Self {
        let Some(wire) = wire else { return Self::default() };
        // Managers have validated them: none is dropped.
        let pairs = |wire: &BTreeMap<String, String>| -> Vec<(HeaderName, HeaderValue)> {
            wire.iter().filter_map(|(name, value)| Some((name.parse().ok()?, value.parse().ok()?))).collect()
        };
        let remove = wire.remove.iter().chain(wire.set.keys()).filter_map(|name| name.parse().ok());
        Self { set: pairs(&wire.set), add: pairs(&wire.add), remove: remove.collect() }
    }

    /// Returns the headers whose values the client may not choose.
    pub(crate) fn removed(&self) -> &[HeaderName] {
        &self.remove
    }

    /// Whether a header of this name is added to the existing ones.
    pub(crate) fn adds(&self, name: &HeaderName) -> bool {
        self.add.iter().any(|(added, _)| added == name)
    }

    pub(crate) fn apply(&self, headers: &mut HeaderMap) {
        headers::remove(headers, &self.remove);
        for (name, value) in &self.set {
            headers.insert(name, value.clone());
        }
        for (name, value) in &self.add {
            headers.append(name, value.clone());
        }
    }
}

/// Reads a status code; `None` if it is invalid.
pub(crate) fn status_code(wire: u32) -> Option<StatusCode> {
    StatusCode::from_u16(u16::try_from(wire).ok()?).ok()
}

/// Responses after which a request is sent again, if it can safely be repeated.
#[derive(Debug, Default)]
pub(crate) struct Retry {
    codes: Vec<StatusCode>,
    /// Maximum number of retries.
    pub(crate) attempts: usize,
    /// Delay before each retry.
    pub(crate) backoff: Duration,
    /// Keeps retries from multiplying the load on overloaded containers. `None` if the ingress has no `retry` settings.
    budget: Option<Arc<TpsBudget>>,
}

impl Retry {
    /// The budget is kept from `before`.
    fn new(wire: &v1::Retry, before: Option<&Self>) -> Self {
        let known = before.and_then(|before| before.budget.clone());
        Self {
            budget: known.or_else(|| Some(Arc::new(TpsBudget::new(RETRY_WINDOW, RETRIES_PER_SECOND, RETRY_SHARE)))),
            codes: wire.codes.iter().filter_map(|code| status_code(*code)).collect(),
            attempts: wire.attempts as usize,
            backoff: wire.backoff.and_then(|backoff| Duration::try_from(backoff).ok()).unwrap_or_default(),
        }
    }

    /// Adds a request's share to the budget.
    pub(crate) fn count_request(&self) {
        if let Some(budget) = &self.budget {
            budget.deposit();
        }
    }

    /// Whether a request is retried after this status. If so, the retry is deducted from the budget.
    pub(crate) fn allows(&self, status: StatusCode) -> bool {
        self.codes.contains(&status) && self.budget.as_ref().is_some_and(|budget| budget.withdraw())
    }
}

/// How the endpoint for a request is chosen.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Selection {
    pub(crate) balancing: v1::Balancing,
    /// Maximum number of requests in progress at each endpoint.
    pub(crate) max_requests: usize,
    /// Whether endpoints of this node come first.
    pub(crate) prefers_local: bool,
}

impl Default for Selection {
    fn default() -> Self {
        Self { balancing: v1::Balancing::RoundRobin, max_requests: usize::MAX, prefers_local: false }
    }
}

/// Settings of an ingress that concern all its requests.
#[derive(Debug)]
pub(crate) struct Policy {
    /// Empty for all.
    allowed: Vec<IpNet>,
    denied: Vec<IpNet>,
    limit: Option<Arc<Limit>>,
    users: Option<Arc<Users>>,
    /// Maximum length of a request's body in bytes.
    pub(crate) max_body: usize,
    /// Timeout for the head of a response, after the last part of the request.
    pub(crate) response_timeout: Duration,
    /// Timeout for the whole request, until the end of the response.
    pub(crate) request_timeout: Option<Duration>,
    pub(crate) retry: Retry,
    pub(crate) error_pages: Vec<ErrorPage>,
    /// How long requests wait while the ingress is paused; `None` if it is not.
    pub(crate) pause: Option<Duration>,
    pub(crate) selection: Selection,
    /// Whether containers get requests over HTTP/2.
    pub(crate) is_h2c: bool,
    /// `None` unless `balancing` needs it.
    pub(crate) hash_key: Option<HashKey>,
    /// Whether responses are compressed.
    pub(crate) compress: bool,
    /// `None` leaves CORS to the containers.
    pub(crate) cors: Option<Cors>,
    pub(crate) uptime_checks: Option<UptimeChecks>,
    pub(crate) routes: v1::RouteSettings,
    pub(crate) request_headers: Headers,
    pub(crate) response_headers: Headers,
}

/// Reads a network like `10.0.0.0/8`, or a single address.
#[must_use]
pub fn network(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}

impl Policy {
    /// Converts the settings of an ingress. `users` is the content of the secret with its users. Rate limiters, the
    /// retry budget and cached logins are kept from `before`.
    pub(crate) fn new(spec: &v1::IngressSpec, users: Option<&[u8]>, before: Option<&Self>) -> Self {
        let limit = spec.rate_limit.as_ref().and_then(|wire| Limit::new(wire, before.and_then(|it| it.limit.as_ref())));
        let retry = spec.retry.as_ref().map(|wire| Retry::new(wire, before.map(|before| &before.retry)));
        // Without the secret nobody may log in.
        let users = (!spec.basic_auth_secret.is_empty()).then(|| users.unwrap_or_default());
        let users = users.map(|text| {
            let known = before.and_then(|before| before.users.clone());
            let known = known.filter(|known| known.source == <[u8; 32]>::from(Sha256::digest(text)));
            known.unwrap_or_else(|| Arc::new(Users::new(text)))
        });
        let hash_key = spec.hash_key.clone().unwrap_or_default();
        let response_timeout = spec.response_timeout.and_then(|timeout| Duration::try_from(timeout).ok());
        Self {
            allowed: spec.allowed_clients.iter().filter_map(|text| network(text)).collect(),
            denied: spec.denied_clients.iter().filter_map(|text| network(text)).collect(),
            limit,
            users,
            max_body: usize::try_from(spec.max_body_bytes).ok().filter(|most| *most > 0).unwrap_or(usize::MAX),
            response_timeout: response_timeout.unwrap_or(RESPONSE),
            request_timeout: spec.request_timeout.and_then(|timeout| Duration::try_from(timeout).ok()),
            retry: retry.unwrap_or_default(),
            error_pages: spec.error_pages.iter().map(ErrorPage::new).collect(),
            pause: spec.pause.and_then(|pause| Duration::try_from(pause).ok()),
            selection: Selection {
                balancing: spec.balancing(),
                max_requests: match spec.max_concurrent_requests {
                    0 => usize::MAX,
                    most => usize::try_from(most).unwrap_or(usize::MAX),
                },
                prefers_local: spec.prefer_same_node,
            },
            is_h2c: spec.backend_protocol() == v1::BackendProtocol::H2c,
            hash_key: (spec.balancing() == v1::Balancing::Hash).then(|| HashKey::new(&hash_key)),
            compress: spec.compress,
            cors: spec.cors.as_ref().map(Cors::new),
            uptime_checks: spec.uptime_checks.as_ref().map(UptimeChecks::new),
            routes: spec.routes.clone().unwrap_or_default(),
            request_headers: Headers::new(spec.request_headers.as_ref()),
            response_headers: Headers::new(spec.response_headers.as_ref()),
        }
    }

    /// Whether clients need a password or a certain address.
    pub(crate) fn restricts_clients(&self) -> bool {
        self.users.is_some() || !self.allowed.is_empty() || !self.denied.is_empty()
    }

    /// Whether a client may connect.
    pub(crate) fn allows(&self, client: IpAddr) -> bool {
        let client = client.to_canonical();
        let is_in = |networks: &[IpNet]| networks.iter().any(|network| network.contains(&client));
        !is_in(&self.denied) && (self.allowed.is_empty() || is_in(&self.allowed))
    }

    /// Checks whether a request may be forwarded.
    ///
    /// # Errors
    ///
    /// The response if it may not.
    pub(crate) async fn admit(
        &self,
        needs_no_password: bool,
        headers: &HeaderMap,
        client: IpAddr,
        path: &str,
    ) -> Result<(), Box<Response<Body>>> {
        let client = client.to_canonical();
        if !self.allows(client) {
            return Err(Box::new(text(StatusCode::FORBIDDEN, "this address is not allowed")));
        }
        if self.limit.as_ref().is_some_and(|limit| !limit.admits(headers, client, path)) {
            return Err(too_many());
        }
        let Some(users) = self.users.as_ref().filter(|_| !needs_no_password) else { return Ok(()) };
        let is_user = match headers.get(AUTHORIZATION) {
            // Boxed: otherwise it would enlarge the future of every request, also without a password.
            Some(authorization) => Box::pin(users.verify(authorization, client)).await.ok_or_else(too_many)?,
            None => false,
        };
        if is_user {
            return Ok(());
        }
        let mut response = text(StatusCode::UNAUTHORIZED, "a user name and a password are required");
        let realm = HeaderValue::from_static("Basic realm=\"restricted\", charset=\"UTF-8\"");
        response.headers_mut().insert(WWW_AUTHENTICATE, realm);
        Err(Box::new(response))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn status(policy: &Policy, client: &str, authorization: Option<&str>) -> u16 {
        let value = |text| HeaderValue::from_str(&format!("Basic {}", BASE64_STANDARD.encode(text))).expect("valid");
        let headers = authorization.map(|text| (AUTHORIZATION, value(text))).into_iter().collect();
        let admitted = policy.admit(false, &headers, client.parse().expect("an address"), "/").await;
        admitted.map_or_else(|refused| refused.status().as_u16(), |()| 200)
    }

    #[test]
    fn changed_headers_cannot_be_sent_under_an_alias() {
        let set = [("X-Team".to_owned(), "shop".to_owned())].into();
        let remove = vec!["Remote-User".to_owned()];
        let changes = Headers::new(Some(&v1::HeaderChanges { set, remove, ..Default::default() }));
        let names = ["x-team", "x_team", "remote-user", "remote_user", "accept"];
        let value = HeaderValue::from_static("sent");
        let mut headers: HeaderMap =
            names.into_iter().map(|name| (HeaderName::from_static(name), value.clone())).collect();
        changes.apply(&mut headers);
        let mut left: Vec<_> = headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes())).collect();
        left.sort_unstable();
        assert_eq!(left, [("accept", &b"sent"[..]), ("x-team", &b"shop"[..])]);
    }

    #[test]
    fn repetitions_have_a_budget_that_survives_reloads() {
        let wire = v1::Retry { codes: vec![503], attempts: 5, backoff: None };
        let first = Retry::new(&wire, None);
        (0..1000).for_each(|_| first.count_request());
        assert!(!first.allows(StatusCode::BAD_GATEWAY));
        let retry = Retry::new(&wire, Some(&first));
        let allowed = (0..5000).filter(|_| retry.allows(StatusCode::SERVICE_UNAVAILABLE)).count();
        assert_eq!(allowed, 200 + 100, "a fifth of the requests, and ten for each second of the window");
    }

    #[tokio::test]
    async fn only_allowed_clients_and_users_are_admitted() {
        let hash = bcrypt::hash("secret:1", 4).expect("hashed").replace("$2b$", "$2y$");
        let spec = v1::IngressSpec {
            allowed_clients: vec!["192.0.2.0/24".to_owned(), "2001:db8::1".to_owned()],
            denied_clients: vec!["192.0.2.128/25".to_owned()],
            basic_auth_secret: "users".to_owned(),
            ..Default::default()
        };
        let policy = Policy::new(&spec, Some(format!("eve:{hash}\r\n\n").as_bytes()), None);
        for (client, authorization, expected) in [
            ("192.0.2.9", Some("eve:secret:1"), 200),
            ("::ffff:192.0.2.9", Some("eve:secret:1"), 200),
            ("2001:db8::1", Some("eve:secret:1"), 200),
            ("2001:db8::2", Some("eve:secret:1"), 403),
            ("192.0.3.9", Some("eve:secret:1"), 403),
            ("192.0.2.200", Some("eve:secret:1"), 403),
            ("::ffff:192.0.2.200", Some("eve:secret:1"), 403),
            ("192.0.2.9", Some("eve:secret:2"), 401),
            ("192.0.2.9", Some("adam:secret:1"), 401),
            ("192.0.2.9", None, 401),
        ] {
            assert_eq!(status(&policy, client, authorization).await, expected, "{client} {authorization:?}");
        }
        // Wrong passwords count only against their client, and cached logins stay valid.
        let (mut refused, wrong) = (0, Some("eve:wrong"));
        for _ in 0..60 {
            refused += usize::from(status(&policy, "192.0.2.66", wrong).await == 429);
        }
        assert!(refused > 20, "{refused}");
        // A browser's parallel requests count as one.
        let policy = Policy::new(&spec, Some(format!("eve:{hash}").as_bytes()), None);
        let all = futures::future::join_all((0..60).map(|_| status(&policy, "192.0.2.66", Some("eve:secret:1"))));
        assert_eq!(all.await, [200; 60]);
        assert_eq!(status(&policy, "192.0.2.9", wrong).await, 401);
        let next = Policy::new(&spec, Some(format!("eve:{hash}\r\n\n").as_bytes()), Some(&policy));
        assert_eq!(status(&next, "192.0.2.66", Some("eve:secret:1")).await, 200);
        let nobody = Policy::new(&spec, None, None);
        assert_eq!(status(&nobody, "192.0.2.9", Some("eve:secret:1")).await, 401);
    }

    #[tokio::test]
    async fn rate_limits_are_per_client_and_survive_reloads() {
        let rate_limit = Some(v1::RateLimit { requests_per_second: 1, burst: 2, key: None });
        let spec = v1::IngressSpec { rate_limit, ..Default::default() };
        let policy = Policy::new(&spec, None, None);
        let ask = async |policy: &Policy, client| status(policy, client, None).await;
        assert_eq!([ask(&policy, "192.0.2.1").await, ask(&policy, "192.0.2.1").await], [200, 200]);
        let next = Policy::new(&spec, None, Some(&policy));
        assert_eq!([ask(&next, "192.0.2.1").await, ask(&next, "192.0.2.2").await], [429, 200]);
        let other =
            v1::IngressSpec { rate_limit: Some(v1::RateLimit { requests_per_second: 9, burst: 0, key: None }), ..spec };
        assert_eq!(ask(&Policy::new(&other, None, Some(&next)), "192.0.2.1").await, 200);
    }
}
