//! What happens to the requests of one rule.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use http::{HeaderName, Response, StatusCode, Uri};
use warren_proto::v1;
use warren_routing::{PathKind, Rewrite};

use super::target::{Affinity, Target};
use crate::{
    body::{Body, Content},
    endpoint::{Endpoint, Load},
    policy::{self, Policy},
    web_ui::WebUi,
};

/// Target of a redirect.
#[derive(Clone, Debug)]
pub(crate) struct Redirect {
    /// `None` keeps the scheme.
    pub(crate) is_https: Option<bool>,
    /// Empty keeps the host.
    pub(crate) host: String,
    pub(crate) status: StatusCode,
}

impl Redirect {
    pub(super) fn new(wire: &v1::IngressRedirect) -> Self {
        Self {
            is_https: (!wire.scheme.is_empty()).then(|| wire.scheme == "https"),
            host: wire.host.clone(),
            status: policy::status_code(wire.status).unwrap_or(StatusCode::FOUND),
        }
    }
}

/// A response of the ingress itself.
#[derive(Clone, Debug)]
pub(crate) struct FixedResponse {
    status: StatusCode,
    content: Content,
}

impl FixedResponse {
    pub(super) fn new(wire: &v1::FixedResponse) -> Self {
        Self {
            status: policy::status_code(wire.status).unwrap_or(StatusCode::OK),
            content: Content::new(&wire.body, &wire.content_type),
        }
    }

    pub(crate) fn response(&self) -> Response<Body> {
        let mut response = self.content.replace(Response::new(()));
        *response.status_mut() = self.status;
        response
    }
}

/// A service that decides which requests are forwarded.
#[derive(Debug)]
pub(crate) struct ForwardAuth {
    pub(crate) target: Arc<Target>,
    /// Path and query of the requests to it.
    pub(crate) path: Uri,
    /// Headers of its responses that are added to forwarded requests.
    pub(crate) response_headers: Vec<HeaderName>,
}

/// A service that gets copies of requests.
#[derive(Debug)]
pub(crate) struct Mirror {
    pub(crate) target: Arc<Target>,
    /// Share of the requests that are copied.
    pub(crate) percent: u32,
}

/// What happens to a rule's requests.
#[derive(Debug)]
pub(crate) struct Route {
    /// The rule's host; `*` for all hosts.
    pub(crate) host: String,
    /// The first of its services. Requests that no service gets are counted for it.
    pub(crate) service: String,
    /// Whether requests over HTTP are redirected to HTTPS.
    pub(crate) needs_tls: bool,
    /// Whether its containers terminate TLS.
    pub(crate) is_passthrough: bool,
    /// Whether connections that are forwarded as they are begin with a PROXY header.
    pub(crate) sends_proxy_header: bool,
    /// Whether connections from trusted proxies must begin with a PROXY header. Only for TCP ports.
    pub(crate) expects_proxy_header: bool,
    /// ID of the CA certificates for clients of the host; `None` if it does not require client certificates.
    pub(crate) client_ca: Option<[u8; 32]>,
    pub(crate) redirect: Option<Redirect>,
    pub(crate) respond: Option<FixedResponse>,
    /// Set if the rule serves the shared web UI.
    pub(crate) web_ui: Option<WebUi>,
    pub(crate) policy: Arc<Policy>,
    pub(crate) auth: Option<Arc<ForwardAuth>>,
    pub(crate) mirror: Option<Arc<Mirror>>,
    /// The rule's path, how it is compared, and what replaces it.
    pub(crate) path: String,
    pub(super) kind: PathKind,
    pub(crate) rewrite: Rewrite,
    /// Whether `rewrite` is undone in the `Location` of responses.
    pub(crate) rewrites_location: bool,
    /// Without those of weight 0.
    pub(super) targets: Vec<Arc<Target>>,
    /// Counter for weighted round robin over the targets.
    pub(super) next: AtomicU64,
}

impl Route {
    /// Whether it keeps some or all clients from its paths.
    pub(super) fn is_guard(&self) -> bool {
        self.is_closed() || self.auth.is_some() || self.policy.restricts_clients()
    }

    /// Whether it refuses clients that another rule may let through. The rules of one ingress share all other guards.
    pub(super) fn guards_against(&self, other: &Self) -> bool {
        let is_other_ingress = !Arc::ptr_eq(&self.policy, &other.policy);
        !other.is_closed() && (self.is_closed() || (is_other_ingress && self.is_guard()))
    }

    /// Whether it answers all requests with an error.
    fn is_closed(&self) -> bool {
        self.respond.as_ref().is_some_and(|fixed| fixed.status >= StatusCode::BAD_REQUEST)
    }

    /// Returns the target for a new request, by weight. Those without an available endpoint get none, unless they sleep or
    /// this is true of all. Sticky sessions stay at the target with the endpoint of their cookie.
    pub(crate) fn target(&self, Affinity { cookie, key }: Affinity<'_>) -> Option<&Target> {
        if self.targets.len() < 2 {
            return self.targets.first().map(Arc::as_ref);
        }
        let known = cookie.and_then(|cookie| self.targets.iter().find(|target| target.has_session(cookie)));
        let chosen = known.or_else(|| {
            let is_available = |target: &Target| target.endpoints.iter().any(|endpoint| endpoint.is_available());
            let weight =
                |target: &Arc<Target>| if is_available(target) || target.is_asleep() { target.weight } else { 0 };
            if self.policy.selection.balancing == v1::Balancing::Hash {
                let targets = self.targets.iter().map(|target| (target.name.as_str(), weight(target)));
                return self.targets.get(key.share(targets)?);
            }
            let weights: Vec<_> = self.targets.iter().map(weight).collect();
            let turn = self.next.fetch_add(1, Ordering::Relaxed);
            self.targets.get(warren_routing::share(&weights, turn).unwrap_or(0))
        });
        chosen.map(Arc::as_ref)
    }

    /// Whether this cookie for sticky sessions leads to an endpoint that is available, even if it is at its limit of
    /// concurrent requests.
    pub(crate) fn has_session(&self, cookie: &str) -> bool {
        self.targets.iter().any(|target| target.has_session(cookie))
    }

    /// Returns the first of its services with the port, like `web:80`. The name of the cookie for sticky sessions is
    /// derived from it, whichever service gets the request.
    pub(crate) fn first_target(&self) -> &str {
        self.targets.first().map(|target| target.name.as_str()).unwrap_or_default()
    }

    /// Returns an endpoint that is not in `tried`, and its target: `first`, or another one if all endpoints of `first`
    /// have been tried or are at their limit of concurrent requests. The request is counted there until the load is
    /// dropped. `None` too if `first` sleeps: it would never wake if the others took its requests.
    pub(crate) fn pick<'a>(
        &'a self,
        first: Option<&'a Target>,
        tried: &[SocketAddr],
        affinity: Affinity<'_>,
    ) -> Option<(&'a Target, &'a Arc<Endpoint>, Load)> {
        if first.is_some_and(Target::is_asleep) {
            return None;
        }
        first.into_iter().chain(self.targets.iter().map(Arc::as_ref)).find_map(|target| {
            let (endpoint, load) = target.begin(self.policy.selection, tried, affinity)?;
            Some((target, endpoint, load))
        })
    }

    /// Whether one of its services has a ready container.
    pub(crate) fn has_endpoint(&self) -> bool {
        self.targets.iter().any(|target| !target.endpoints.is_empty())
    }

    /// Whether an endpoint has as many requests as it may have.
    pub(crate) fn is_at_limit(&self) -> bool {
        self.targets.iter().any(|target| target.is_at_limit(self.policy.selection))
    }
}
