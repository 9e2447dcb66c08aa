//! Forwards one request: finds its rule, sends it to a container, and passes on the response.

use std::{
    net::SocketAddr,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version,
    header::{
        ACCEPT_ENCODING, CACHE_CONTROL, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HOST, IF_NONE_MATCH, LOCATION,
        ORIGIN, RETRY_AFTER, SET_COOKIE, TRANSFER_ENCODING, UPGRADE,
    },
};
use hyper::{
    body::{Body as _, Incoming},
    upgrade::OnUpgrade,
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;
use warren_proto::v1;
use warren_spec::CLIENT_WAIT;

use crate::{
    abort::{self, Deadline},
    auth::{self, Denial},
    body::{Body, Fault, Received, Upload, empty, ending, holding, text},
    client::Client,
    compress::compress,
    config::{Affinity, Config, Current, ForwardAuth, Redirect, Route, Target},
    cors,
    endpoint::{Busy, Endpoint, Load, Reuse},
    exchange::{Exchange, GIVEN_UP},
    forwarded, headers,
    metrics::{Connection, Metrics},
    outgoing::{Accepted, Outgoing},
    span, trace,
    waiting::{self, Found, Unserved, Waiter},
};

/// Timeout for both sides to switch protocols.
const SWITCH: Duration = Duration::from_secs(10);
/// Maximum number of containers to which a request is sent, or a connection forwarded.
pub(crate) const ATTEMPTS: usize = 3;
const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
/// Minimum interval between log messages about containers that do not respond.
const QUIET: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Proxy {
    pub(crate) config: Arc<Current>,
    pub(crate) metrics: Arc<Metrics>,
    /// Clients' connections, those that have switched to another protocol, and copies of requests for mirrors.
    pub(crate) connections: TaskTracker,
    /// When a container that does not respond was logged last.
    logged: Mutex<Option<Instant>>,
}

/// Returns the host and port of a request; empty if an HTTP/1.0 request has none. `None` if they are ambiguous or
/// invalid.
fn authority(request: &Request<Received>) -> Option<String> {
    let mut hosts = request.headers().get_all(HOST).iter();
    let host = hosts.next();
    if hosts.next().is_some() {
        return None;
    }
    let named = match (request.uri().authority(), host) {
        (Some(authority), _) => authority.as_str().rsplit('@').next()?,
        (None, Some(host)) => host.to_str().ok()?,
        (None, None) => return (request.version() < Version::HTTP_11).then(String::new),
    };
    warren_routing::is_authority(named).then(|| named.to_owned())
}

/// A request whose head has been received.
pub(crate) struct Arrived {
    request: Request<Received>,
    client: Client,
    /// `X-Forwarded-For` of trusted proxies.
    forwarded_for: Option<HeaderValue>,
    pub(crate) exchange: Exchange,
}

/// Finds the rule of a request. Also returns whether the ingress answers it as a preflight request: it then belongs to
/// the rule of the request that it announces, which may not accept `OPTIONS`.
fn find<'a>(config: &'a Config, host: &str, path: &str, request: &Request<Received>) -> Option<(&'a Arc<Route>, bool)> {
    let announced = cors::announced(request).and_then(|announced| config.route(host, path, &announced));
    let announced = announced.filter(|route| route.policy.cors.is_some()).map(|route| (route, true));
    announced.or_else(|| Some((config.route(host, path, request)?, false)))
}

/// Whether the container of `route` might read a path as one of another ingress, or as one that another rule guards.
fn is_ambiguous(config: &Config, route: &Route, host: &str, path: &str, request: &Request<Received>) -> bool {
    let lenient = warren_routing::lenient(path).and_then(|lenient| find(config, host, &lenient, request));
    lenient.is_some_and(|(other, _)| !Arc::ptr_eq(&other.policy, &route.policy))
        || config.evades_guard(route, host, path, request)
}

/// Returns the rule of a request that must wait because its ingress is paused, and for how long at most. `None` if the
/// ingress is not paused, or answers the request itself.
fn paused<'a>(config: &'a Config, request: &Request<Received>, client: &Client) -> Option<(&'a Arc<Route>, Duration)> {
    let host = warren_routing::host(&authority(request)?);
    let path = warren_routing::normalize(request.uri().path()).filter(|path| config.challenge(path).is_none())?;
    let (route, is_preflight) = find(config, &host, &path, request)?;
    let is_answered = is_preflight || route.respond.is_some() || route.redirect.is_some();
    let is_refused = route.needs_tls && !client.is_tls || !route.policy.allows(client.address());
    let longest = route.policy.pause.filter(|_| !is_answered && !is_refused)?;
    Some((route, longest))
}

type Refused = Box<Response<Body>>;

fn refuse<T>(status: StatusCode, why: &str) -> Result<T, Refused> {
    Err(Box::new(text(status, why)))
}

/// Refuses a request, and closes its connection.
fn refuse_and_close<T>(status: StatusCode, why: &str) -> Result<T, Refused> {
    let mut response = text(status, why);
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    Err(Box::new(response))
}

/// Refuses a request whose client must open another connection for it.
fn misdirected<T>(why: &str) -> Result<T, Refused> {
    refuse_and_close(StatusCode::MISDIRECTED_REQUEST, why)
}

fn unavailable(why: &str) -> Refused {
    let mut response = text(StatusCode::SERVICE_UNAVAILABLE, why);
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
    Box::new(response)
}

/// Returns the ingress's own answer to an uptime check. A cache must not give it to a visitor.
fn idle() -> Response<Body> {
    let mut response = text(StatusCode::OK, "the service is idle");
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

impl Proxy {
    /// Begins to count a request, and finds its client behind trusted proxies.
    pub(crate) fn receive(
        &self,
        mut request: Request<Incoming>,
        peer: Client,
        connection: &Arc<Connection>,
    ) -> Arrived {
        let config = self.config.get();
        let traced = trace::begin(request.headers_mut(), config.trace_share);
        let (forwarded_for, client) = if config.trusts(peer.address()) {
            let trusts = |address| config.trusts(address);
            forwarded::convert(request.headers_mut(), trusts);
            headers::origin(request.headers(), peer, trusts)
        } else {
            (None, peer)
        };
        let mut exchange = Exchange::new(&request, &client, config.access_log, connection.begin());
        exchange.span = traced.map(|ids| Box::new(span::begin(ids, &request, &client)));
        let can_stall = request.version() != Version::HTTP_2 && !request.body().is_end_stream();
        let stalled = can_stall.then(|| connection.stalled());
        Arrived { request: request.map(|body| Received::new(body, stalled)), client, forwarded_for, exchange }
    }

    /// Answers a request.
    ///
    /// This function and those that it calls borrow what is large: a future keeps two copies of each argument, and its
    /// memory is not in the processor's cache when a request begins.
    pub(crate) async fn answer(&self, arrived: &mut Arrived, connection: &Arc<Connection>) -> Response<Body> {
        let Arrived { request, client, forwarded_for, exchange } = arrived;
        let is_head = request.method() == Method::HEAD;
        let is_grpc = request.headers().get(CONTENT_TYPE).is_some_and(is_grpc);
        let mut config = self.config.get();
        let mut resumed = Ok(());
        if config.has_pause {
            drop(config);
            // Boxed: otherwise it would enlarge the future of every request.
            resumed = Box::pin(self.wait_while_paused(request, client, connection, exchange)).await;
            config = self.config.get();
        }
        let mut admitted = match resumed {
            Ok(()) => self.accept(&config, request, client, forwarded_for.as_ref(), is_grpc, exchange).await,
            Err(refused) => Err(refused),
        };
        drop(config);
        let policy = exchange.route.as_ref().map(|route| &route.policy);
        let (compresses, has_cors) = policy.map_or((false, false), |policy| (policy.compress, policy.cors.is_some()));
        let kept = |name, is_needed: bool| is_needed.then(|| request.headers().get(name).cloned()).flatten();
        let (encodings, known) = (kept(ACCEPT_ENCODING, compresses), kept(IF_NONE_MATCH, compresses));
        let origin = kept(ORIGIN, has_cors);
        let mut cookies = Vec::new();
        let response = match admitted {
            Ok(ref mut accepted) => {
                cookies.extend(accepted.identity.get_all(SET_COOKIE).iter().cloned());
                accepted.identity.remove(SET_COOKIE);
                self.forward(request, accepted, exchange, connection).await
            }
            Err(refused) => Err(refused),
        };
        // HTTP/2 clients treat a body after HEAD as a stream error.
        let bodiless = |refused: Refused| if is_head { refused.map(|_| empty()) } else { *refused };
        let is_late = response.as_ref().is_err_and(|refused| refused.status() == StatusCode::GATEWAY_TIMEOUT);
        let is_forwarded = response.is_ok();
        let mut response = response.unwrap_or_else(bodiless);
        if response.status() == StatusCode::MISDIRECTED_REQUEST && response.headers().contains_key(CONNECTION) {
            // HTTP/2 has no `Connection: close`: its clients would keep using this connection, for example after the CA
            // was replaced.
            connection.retire();
        }
        for cookie in cookies {
            response.headers_mut().append(SET_COOKIE, cookie);
        }
        if let Some(route) = &exchange.route {
            let mut pages = route.policy.error_pages.iter().filter(|_| !is_grpc);
            if let Some(page) = pages.find(|page| page.is_for(&response, is_forwarded)) {
                response = page.replace(response, is_head);
            }
            if let Some(cors) = &route.policy.cors {
                cors.apply(origin.as_ref(), response.headers_mut());
            }
            route.policy.response_headers.apply(response.headers_mut());
            if route.policy.compress {
                response = compress(response, encodings.as_ref(), known.as_ref(), is_head);
            }
        }
        exchange.status = response.status();
        if is_grpc && is_late { deadline_exceeded(response) } else { response }
    }

    /// Waits while the ingress of a request is paused. The request's body is not received meanwhile.
    ///
    /// # Errors
    ///
    /// The response if the ingress stays paused.
    async fn wait_while_paused(
        &self,
        request: &Request<Received>,
        client: &Client,
        connection: &Connection,
        exchange: &mut Exchange,
    ) -> Result<(), Refused> {
        let began = exchange.began;
        let paused = |config: &Config| {
            let (route, longest) = paused(config, request, client)?;
            // Set already now, so that the request is counted for its rule if the client gives up while it waits.
            exchange.route = Some(Arc::clone(route));
            exchange.waits_until = Some(began + longest);
            exchange.waits_until
        };
        if let Err(why) = self.metrics.waiting.while_paused(&self.config, client.address(), paused).await {
            if self.config.superseded.is_cancelled() {
                // The client's next request can then wait in the process that replaces this one.
                connection.retire();
            }
            return Err(unavailable(why));
        }
        // It may have another rule now, or none.
        exchange.route = None;
        exchange.waited = began.elapsed();
        Ok(())
    }

    /// Finds the rule of a request, and checks whether it may be forwarded.
    ///
    /// # Errors
    ///
    /// The response if it is not forwarded.
    async fn accept<'a>(
        &self,
        config: &Config,
        request: &Request<Received>,
        client: &'a mut Client,
        forwarded_for: Option<&'a HeaderValue>,
        is_grpc: bool,
        exchange: &mut Exchange,
    ) -> Result<Accepted<'a>, Refused> {
        if matches!(*request.method(), Method::CONNECT | Method::TRACE) {
            return refuse(StatusCode::METHOD_NOT_ALLOWED, "this method is not forwarded");
        }
        // The container would get a compressed body without being told.
        if !headers::has_known_coding(request.headers()) {
            return refuse_and_close(StatusCode::NOT_IMPLEMENTED, "the only supported transfer coding is chunked");
        }
        let Some(authority) = authority(request) else {
            return refuse(StatusCode::BAD_REQUEST, "the request must name one valid host");
        };
        let Some(path) = warren_routing::normalize(request.uri().path()) else {
            return refuse(StatusCode::BAD_REQUEST, "the path is ambiguous");
        };
        if let Some(response) = config.challenge(&path) {
            return refuse(StatusCode::OK, response);
        }
        let host = warren_routing::host(&authority);
        // Browsers use a connection for all hosts of its certificate. After a 421 response, the connection stays open
        // for the hosts of the ingress that it was opened for.
        let check_connection = |server_name: Option<&str>| match server_name {
            Some(name) if config.is_misdirected(name, &host) => {
                refuse(StatusCode::MISDIRECTED_REQUEST, "this host belongs to another ingress: open a new connection")
            }
            _ => Ok(()),
        };
        let Some((route, is_preflight)) = find(config, &host, &path, request) else {
            check_connection(client.server_name.as_deref())?;
            return refuse(StatusCode::NOT_FOUND, "no ingress has a rule for this request");
        };
        if is_ambiguous(config, route, &host, &path, request) {
            return refuse(StatusCode::BAD_REQUEST, "the path is ambiguous");
        }
        let sent = request.uri().path();
        let spelled = warren_routing::forwarded(sent, &path, &route.path, |spelling| {
            // The service of `forward_auth` has rules of its own, which see the normal form.
            !(route.auth.is_some() && warren_routing::is_disguised(spelling))
                && find(config, &host, spelling, request).is_some_and(|(other, _)| Arc::ptr_eq(other, route))
        });
        let route = Arc::clone(route);
        exchange.route = Some(Arc::clone(&route));
        exchange.path.push_str(&path);
        let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
        let client_cas = config.required_cas(&host, &route);
        // Before authentication: no password is sent in plain text.
        if (route.needs_tls || !client_cas.is_empty()) && !client.is_tls {
            let (host, status) = (config.https_authority(&authority), StatusCode::PERMANENT_REDIRECT);
            let https = Redirect { is_https: Some(true), host, status };
            return redirect(&https, client, &authority, &format!("{sent}{query}"));
        }
        // The connection may have been opened for another host, or before the configuration changed.
        if route.is_passthrough {
            return misdirected("a container terminates the TLS of this host: open a new connection for it");
        }
        let is_checked = |by: &[u8; 32]| !client_cas.is_empty() && client_cas.iter().all(|ca| ca == by);
        client.certificate = client.certificate.take().filter(|certificate| is_checked(&certificate.ca));
        if !client_cas.is_empty() && client.certificate.is_none() {
            return misdirected("this host requires a client certificate: open a new connection for it");
        }
        check_connection(client.server_name.as_deref())?;
        // `is_preflight` implies `cors`. Without `cors`, a container would answer a preflight, perhaps with the protected page.
        route.policy.admit(is_preflight, request.headers(), client.address(), &path).await?;
        // Before `forward_auth`: browsers send these requests without cookies.
        if let Some(cors) = route.policy.cors.as_ref().filter(|_| is_preflight) {
            return Err(Box::new(cors.preflight(request.headers())));
        }
        let mut identity = HeaderMap::new();
        if let Some(auth) = &route.auth {
            let uri = format!("{path}{query}");
            let Ok(headers) = auth::describe(request, &uri, &authority, client) else {
                return refuse(StatusCode::BAD_REQUEST, "the path is invalid");
            };
            // Boxed: otherwise it would enlarge the future of every request, also without `forward_auth`.
            identity = Box::pin(self.authenticate(auth, &headers)).await?;
        }
        if let Some(fixed) = &route.respond {
            return Err(Box::new(fixed.response()));
        }
        let is_check = route.policy.uptime_checks.as_ref().is_some_and(|checks| checks.include(request, &path));
        let check = is_check.then(|| format!("{host}{path}"));
        let path = route.rewrite.path(&spelled) + &query;
        if let Some(to) = &route.redirect {
            return redirect(to, client, &authority, &path);
        }
        if request.body().size_hint().lower() > u64::try_from(route.policy.max_body).unwrap_or(u64::MAX) {
            return refuse(StatusCode::PAYLOAD_TOO_LARGE, "the body is too long");
        }
        Ok(Accepted { route, authority, path, client, forwarded_for, identity, is_grpc, check })
    }

    /// Asks the service of `forward_auth` whether a request with these headers may be forwarded. Returns the headers
    /// that it adds to the request.
    ///
    /// # Errors
    ///
    /// The response if the request is not forwarded.
    async fn authenticate(&self, auth: &ForwardAuth, headers: &HeaderMap) -> Result<HeaderMap, Refused> {
        auth::check(auth, headers, &self.metrics.waiting, &self.config).await.map_err(|denial| match denial {
            Denial::Answered(response) => response,
            Denial::Failed { container, why } => {
                self.log(&auth.target.service, container, &why);
                unavailable("the authentication service does not respond")
            }
        })
    }

    /// Sends a request to a container, and returns its response. If a container cannot be reached, the request is sent
    /// to another one, or waits for the one that is on its way.
    ///
    /// # Errors
    ///
    /// The response to send if no container has responded.
    async fn forward(
        &self,
        request: &mut Request<Received>,
        accepted: &mut Accepted<'_>,
        exchange: &mut Exchange,
        connection: &Arc<Connection>,
    ) -> Result<Response<Body>, Refused> {
        let (route, client, is_grpc) = (Arc::clone(&accepted.route), accepted.client, accepted.is_grpc);
        if let Some(ui) = &route.web_ui {
            // Boxed: otherwise it would enlarge the future of every request.
            return Ok(Box::pin(ui.respond(request, client, &accepted.authority)).await);
        }
        let is_sticky = route.policy.selection.balancing == v1::Balancing::Cookie;
        let session = || headers::sticky(request.headers()).find(|cookie| route.has_session(cookie.value()));
        let cookie = is_sticky.then(session).flatten().map(|cookie| cookie.value().to_owned());
        let key = route.policy.hash_key.as_ref().map(|key| key.of(request.headers(), client.address(), &accepted.path));
        let affinity = Affinity { cookie: cookie.as_deref(), key: key.unwrap_or_default() };
        let first = route.target(affinity);
        let vigil = first.and_then(|target| target.vigil.as_deref());
        match (vigil, &accepted.check) {
            (Some(vigil), Some(check)) if vigil.answers(check) => return Err(Box::new(idle())),
            (Some(vigil), None) => vigil.note_use(),
            _ => {}
        }
        let mut reserved = None;
        if let Some(end) = exchange.waits_until {
            // Boxed: otherwise it would enlarge the future of every request.
            reserved = Box::pin(reserve(&route, first, affinity, end)).await;
            exchange.waited = exchange.began.elapsed();
        }
        let Some(outgoing) = &mut Outgoing::new(request, accepted, exchange, &self.metrics, &self.connections) else {
            return refuse(StatusCode::BAD_REQUEST, "the path is invalid");
        };
        let (progress, end) = (Arc::clone(&outgoing.progress), outgoing.progress.deadline);
        let mut reuse = if outgoing.retry_head.is_some() { Reuse::Any } else { Reuse::Recent };
        let (mut tried, mut was_reached) = (Vec::<SocketAddr>::new(), false);
        // The containers whose responses were not used or came too late, the latest one last.
        let mut answered = Vec::<SocketAddr>::new();
        let retry = &route.policy.retry;
        retry.count_request();
        let waits_until = exchange.began + exchange.waited + CLIENT_WAIT;
        let waits_until = end.map_or(waits_until, |end| end.min(waits_until));
        let mut unserved = Unserved::Unreachable;
        while let Some(request) = outgoing.next.take().filter(|_| tried.len() < ATTEMPTS) {
            // The same container may be tried again: the request must not count twice.
            exchange.load = None;
            // If all have answered, the one that did so first gets the request again.
            let avoiding = |from: usize| route.pick(first, &[&tried[..], &answered[from..]].concat(), affinity);
            let picked = reserved.take().or_else(|| (0..=answered.len()).find_map(avoiding));
            let (awaited_target, awaited_endpoint);
            let (target, endpoint, load) = match (picked, first) {
                (Some(picked), _) => picked,
                (None, None) => break,
                (None, Some(target)) => {
                    let selection = route.policy.selection;
                    let waiter = Waiter { target, selection, affinity, tried: &tried, end: waits_until };
                    // Boxed: otherwise it would enlarge the future of every request.
                    match Box::pin(self.metrics.waiting.for_container(&self.config, waiter)).await {
                        Ok(Found { target, endpoint, load }) => {
                            (awaited_target, awaited_endpoint) = (target, endpoint);
                            (&*awaited_target, &awaited_endpoint, load)
                        }
                        Err(why) => {
                            unserved = why;
                            break;
                        }
                    }
                }
            };
            exchange.service = (target.service != route.service).then(|| target.service.clone());
            exchange.container = exchange.is_recorded().then(|| Arc::clone(endpoint));
            exchange.load = Some(load);
            exchange.attempts += 1;
            let began = Instant::now();
            progress.restart(began);
            let is_clients_turn: &(dyn Fn() -> bool + Sync) = &|| progress.is_clients_turn();
            let is_clients_turn = outgoing.upload.is_some().then_some(is_clients_turn);
            let times_of_route = || self.metrics.routes.times(&route.policy.routes, &target.service, &exchange.path);
            let unanswered =
                endpoint.tally().begin(began, is_clients_turn, &times_of_route, &mut exchange.is_abandoned);
            let sent = if outgoing.is_h2 {
                let sent = progress.response(pin!(endpoint.send_h2(request))).await;
                sent.map(|sent| sent.map(|(response, stream)| (response, Some(stream), None)))
            } else {
                let sent = progress.response(pin!(endpoint.send(request, reuse))).await;
                sent.map(|sent| sent.map(|(response, busy)| (response, None, Some(busy))))
            };
            unanswered.disarm();
            // A timeout is not the container's fault while the client's next data is awaited, as in a gRPC stream.
            if sent.is_none() && !progress.is_clients_turn() {
                endpoint.tally().failed();
                target.note_timeout(endpoint);
                self.log(&target.service, Some(endpoint.address()), "no response in time");
            }
            let status = match &sent {
                Some(Ok((response, ..))) => {
                    let took = began.elapsed();
                    endpoint.tally().answered(response.status(), took);
                    exchange.upstream = Some(took);
                    Some(response.status())
                }
                Some(Err(_)) => None,
                None => Some(StatusCode::GATEWAY_TIMEOUT),
            };
            let is_repeated = || {
                answered.len() < retry.attempts
                    && end.is_none_or(|end| Instant::now() + retry.backoff < end)
                    && status.is_some_and(|status| retry.allows(status))
            };
            if outgoing.retry_head.is_some() && is_repeated() {
                outgoing.repeat();
                answered.push(endpoint.address());
                exchange.load = None;
                drop(sent);
                tokio::time::sleep(retry.backoff).await;
                continue;
            }
            let failure = match sent {
                Some(Ok((response, stream, busy))) => {
                    exchange.stream = stream;
                    let has_passed = response.status() < StatusCode::BAD_REQUEST;
                    if let Some((vigil, check)) = vigil.zip(accepted.check.as_deref()).filter(|_| has_passed) {
                        vigil.note_pass(check);
                    }
                    let mut response =
                        respond(response, busy, outgoing.on_client.take(), &self.connections, connection);
                    if route.rewrites_location {
                        headers::map_location(response.headers_mut(), &route.rewrite, &accepted.authority);
                    }
                    // Keeps the cookie while the session's container is available, even if it was busy and another one
                    // got this request.
                    if is_sticky && cookie.as_deref().is_none_or(|cookie| !route.has_session(cookie)) {
                        let (target, value) = (route.first_target(), endpoint.cookie());
                        headers::set_sticky(response.headers_mut(), target, value, client.is_tls);
                    }
                    if let Some(end) = end.filter(|_| !response.body().is_end_stream()) {
                        exchange.deadline = Some(Deadline::at(end + abort::GRACE));
                        response = response.map(|body| ending(body, end));
                    }
                    return Ok(response);
                }
                Some(Err(failure)) => failure,
                None if progress.is_clients_turn() && !is_grpc => {
                    return refuse(StatusCode::REQUEST_TIMEOUT, "the rest of the body was not received in time");
                }
                None => return refuse(StatusCode::GATEWAY_TIMEOUT, "the container does not respond"),
            };
            match outgoing.upload.as_ref().and_then(Upload::fault) {
                Some(Fault::TooLong) => return refuse(StatusCode::PAYLOAD_TOO_LARGE, "the body is too long"),
                Some(Fault::Broken) => return refuse(StatusCode::BAD_REQUEST, "the body is broken"),
                Some(Fault::GivenUp) => return refuse(GIVEN_UP, "the client has given up"),
                None => {}
            }
            self.log(&target.service, Some(endpoint.address()), &failure.error.to_string());
            let is_stale = failure.is_reused && reuse != Reuse::Never;
            // A container may close an idle connection, unless that loses a request.
            let is_harmless = is_stale && (failure.unsent.is_some() || outgoing.retry_head.is_some());
            if failure.is_invalid || !is_harmless {
                endpoint.tally().failed();
            }
            if failure.is_invalid {
                return refuse(StatusCode::BAD_GATEWAY, "the container's response is invalid");
            }
            was_reached |= failure.is_reached;
            match failure.unsent {
                Some(unsent) => outgoing.next = Some(unsent),
                None => outgoing.repeat(),
            }
            // Retry at most once, so that a request that crashes containers cannot crash all of them. A connection that
            // the container had already closed does not count.
            if !is_stale {
                outgoing.retry_head = None;
                tried.push(endpoint.address());
            }
            reuse = Reuse::Never;
        }
        if was_reached {
            return refuse(StatusCode::BAD_GATEWAY, "the container closed the connection without a response");
        }
        Err(match unserved {
            Unserved::Unreachable if route.is_at_limit() => unavailable("all containers of the service are busy"),
            Unserved::Late if end == Some(waits_until) => {
                Box::new(text(StatusCode::GATEWAY_TIMEOUT, &unserved.to_string()))
            }
            Unserved::Superseded => {
                // The client's next request can then wait in the process that replaces this one.
                connection.retire();
                unavailable(&unserved.to_string())
            }
            _ => unavailable(&unserved.to_string()),
        })
    }

    /// Logs why a container has not responded, but not for every request.
    pub(crate) fn log(&self, service: &str, container: Option<SocketAddr>, why: &str) {
        let container = container.map(|address| address.to_string()).unwrap_or_default();
        let mut logged = self.logged.lock();
        if logged.is_some_and(|at| at.elapsed() < QUIET) {
            tracing::debug!(why, container, service, "a container did not respond");
        } else {
            tracing::warn!(why, container, service, "a container did not respond");
            *logged = Some(Instant::now());
        }
    }
}

/// Waits until an endpoint is below its limit of concurrent requests, at most until `end`. When a pause ends, the
/// waiting requests together can exceed these limits.
async fn reserve<'a>(
    route: &'a Route,
    first: Option<&'a Target>,
    affinity: Affinity<'_>,
    end: Instant,
) -> Option<(&'a Target, &'a Arc<Endpoint>, Load)> {
    loop {
        let picked = route.pick(first, &[], affinity);
        if picked.is_some() || !route.has_endpoint() || Instant::now() >= end {
            return picked.inspect(|(_, endpoint, _)| endpoint.expect_rush());
        }
        tokio::time::sleep(waiting::jitter()).await;
    }
}

/// Returns a redirect. `path` includes the query.
fn redirect<T>(to: &Redirect, client: &Client, authority: &str, path: &str) -> Result<T, Refused> {
    let scheme = if to.is_https.unwrap_or(client.is_tls) { "https" } else { "http" };
    // If the scheme changes, the request's port is dropped: it is that of the old scheme.
    let is_other = to.is_https.is_some_and(|is_https| is_https != client.is_tls);
    let same = if is_other { warren_routing::host(authority) } else { authority.to_owned() };
    let host = if to.host.is_empty() { &same } else { &to.host };
    if host.is_empty() {
        return refuse(StatusCode::BAD_REQUEST, "the request must name a host");
    }
    let mut response = text(to.status, "see the Location header");
    if let Ok(location) = HeaderValue::from_str(&format!("{scheme}://{host}{path}")) {
        response.headers_mut().insert(LOCATION, location);
    }
    Err(Box::new(response))
}

/// Whether this is the content type of gRPC. gRPC-Web also works over HTTP/1.1.
fn is_grpc(content: &HeaderValue) -> bool {
    let rest = content.as_bytes().strip_prefix(b"application/grpc");
    rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';' | b' ')))
}

/// Converts a response after a timeout to one with the gRPC status `DEADLINE_EXCEEDED`. Clients would read status 504 as
/// `UNAVAILABLE`, after which many repeat the request
/// (<https://github.com/grpc/grpc/blob/master/doc/http-grpc-status-mapping.md>).
fn deadline_exceeded(response: Response<Body>) -> Response<Body> {
    let mut response = response.map(|_| empty());
    *response.status_mut() = StatusCode::OK;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response.headers_mut().insert(GRPC_STATUS, HeaderValue::from_static("4"));
    response
}

/// Converts a container's response to that for the client, and connects both if they switch protocols.
fn respond(
    mut response: Response<Incoming>,
    busy: Option<Busy>,
    on_client: Option<OnUpgrade>,
    connections: &TaskTracker,
    connection: &Arc<Connection>,
) -> Response<Body> {
    // The client would get a compressed body without being told.
    if !headers::has_known_coding(response.headers()) {
        return text(StatusCode::BAD_GATEWAY, "the container's response has another transfer coding than chunked");
    }
    let protocol = response.headers().get(UPGRADE).cloned();
    let switches = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let on_container = switches.then(|| hyper::upgrade::on(&mut response));
    // The length is then wrong (RFC 9112, section 6.3), and HTTP/2 clients would reject the response.
    if response.headers().contains_key(TRANSFER_ENCODING) || response.status() == StatusCode::NO_CONTENT {
        response.headers_mut().remove(CONTENT_LENGTH);
    }
    headers::strip(response.headers_mut());
    *response.version_mut() = Version::HTTP_11;
    if let (Some(on_client), Some(on_container)) = (on_client, on_container) {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("upgrade"));
        if let Some(protocol) = protocol {
            response.headers_mut().insert(UPGRADE, protocol);
        }
        let in_progress = connection.begin();
        connections.spawn(async move {
            let both = timeout(SWITCH, async { tokio::try_join!(on_client, on_container) }).await;
            if let Ok(Ok((client, container))) = both {
                let (mut client, mut container) = (TokioIo::new(client), TokioIo::new(container));
                // An error on either side closes both connections.
                tokio::select! {
                    _ = tokio::io::copy_bidirectional(&mut client, &mut container) => {}
                    () = in_progress.must_close() => {}
                }
            }
            drop(in_progress);
        });
    } else if switches {
        return text(StatusCode::BAD_GATEWAY, "the container switched protocols without being asked");
    }
    response.map(|body| holding(body, busy))
}
