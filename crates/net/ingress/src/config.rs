//! The configuration: rules, endpoints and certificates. A new one replaces the old as a whole. Endpoints that stay
//! keep their connections.

mod guards;
mod reserved;
mod route;
mod target;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize},
    },
    time::Instant,
};

use arc_swap::{ArcSwap, Guard};
use http::{Request, uri::Authority};
use ipnet::IpNet;
use rustls::{
    server::{ClientHello, ResolvesServerCert, danger::ClientCertVerifier},
    sign::CertifiedKey,
};
use sha2::{Digest as _, Sha256};
use siphasher::sip128::SipHasher13;
use tokio::sync::{Notify, futures::Notified};
use tokio_util::sync::CancellationToken;
use warren_certificate::Bundle;
use warren_proto::v1;
use warren_routing::{Match, Rewrite, Router};

use self::{guards::Guards, reserved::ReservedHosts, route::FixedResponse, target::Split};
pub(crate) use self::{
    route::{ForwardAuth, Mirror, Redirect, Route},
    target::{Affinity, Prospect, Target},
};
use crate::{
    access_log::AccessLog,
    endpoint::Endpoint,
    policy::{self, Policy},
    routes::ServiceSettings,
    samples::Samples,
    uptime::Vigil,
    web_ui::WebUi,
};

/// The CA certificates for the clients of a host.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientCa {
    /// Hash of the secret with the certificates.
    pub(crate) id: [u8; 32],
    /// Checks client certificates. `None` if the secret is missing: no client is then accepted.
    pub(crate) clients: Option<Arc<dyn ClientCertVerifier>>,
}

#[derive(Debug, Default)]
pub(crate) struct Config {
    router: Router<Arc<Route>>,
    guards: Guards,
    reserved: ReservedHosts,
    /// Routes of TCP ingresses, by port.
    pub(crate) tcp: BTreeMap<u16, Arc<Route>>,
    pub(crate) access_log: AccessLog,
    /// Share of new traces that are sampled; `None` if the agent exports no traces.
    pub(crate) trace_share: Option<f64>,
    /// By host, as in the rules. The first route of each host with TLS. Its ingress handles the TLS connections for
    /// that host.
    tls_hosts: HashMap<String, Arc<Route>>,
    /// Certificates by the hash of their secret's content: parsing one takes far longer than loading the rest of an
    /// ingress's configuration.
    parsed: HashMap<u128, Arc<Bundle>>,
    /// By host, as in the rules.
    certificates: HashMap<String, Arc<CertifiedKey>>,
    /// By host, as in the rules. Only hosts that require client certificates.
    client_cas: HashMap<String, ClientCa>,
    /// A target for each service and port, by `Target::name`.
    targets: HashMap<String, Arc<Target>>,
    endpoints: HashMap<SocketAddr, Arc<Endpoint>>,
    /// Those of `endpoints` that are used although they are not ready.
    unready: HashSet<SocketAddr>,
    pub(crate) samples: Samples,
    /// By ingress.
    policies: HashMap<String, Arc<Policy>>,
    /// By service, for those that may sleep.
    vigils: HashMap<String, Arc<Vigil>>,
    web_ui: Option<WebUi>,
    /// Whether an ingress is paused.
    pub(crate) has_pause: bool,
    /// Responses to ACME challenges: to HTTP-01 by token, to TLS-ALPN-01 by host.
    challenges: HashMap<String, String>,
    trusted_proxies: Vec<IpNet>,
    /// ID of this node.
    node: String,
    /// Ports on which this process serves HTTP and HTTPS.
    ports: (u16, u16),
    /// For clients that name no host in the TLS handshake, like health checks of load balancers: that of the oldest
    /// ingress.
    default_certificate: Option<Arc<CertifiedKey>>,
}

/// Services by name.
type Services<'a> = HashMap<&'a str, &'a v1::ServiceEntry>;

/// Returns a container's name, like `web-1`. Those of a global service have no slot: their short ID.
fn container_name(service: &str, endpoint: &v1::Endpoint) -> String {
    match endpoint.slot {
        0 => warren_spec::short_id(&endpoint.container_id).to_owned(),
        slot => format!("{service}-{slot}"),
    }
}

/// Path of ACME HTTP-01 challenges (RFC 8555, section 8.3).
const CHALLENGES: &str = "/.well-known/acme-challenge/";
/// Why a secret is missing.
const UNDELIVERED: &str = "it has not been delivered to this node yet";

impl Config {
    /// Converts a configuration from the agent. Also returns its problems. Invalid parts are left out, or kept from
    /// `before`, the previous one.
    pub(crate) fn new(wire: &v1::IngressConfig, before: &Self) -> (Self, Vec<String>) {
        let trusted_proxies = wire.trusted_proxies.iter().filter_map(|text| policy::network(text)).collect();
        let port = |wire: u32, default| u16::try_from(wire).ok().filter(|port| *port != 0).unwrap_or(default);
        let ports = (port(wire.http_port, 80), port(wire.https_port, 443));
        let (access_log, trace_share) = (AccessLog::new(wire), wire.trace_share);
        let (node, samples) = (wire.node_id.clone(), before.samples.next(&wire.services, Instant::now()));
        let mut config = Self { access_log, trace_share, samples, trusted_proxies, node, ports, ..Self::default() };
        config.web_ui = wire.managers.as_ref().map(|cluster| WebUi::new(cluster, before.web_ui.as_ref()));
        // Most ingresses have one host and one rule.
        let count = wire.ingresses.len();
        config.policies.reserve(count);
        config.tls_hosts.reserve(count);
        config.certificates.reserve(count);
        let (mut problems, mut rules) = (Vec::new(), Vec::with_capacity(count));
        let services: Services<'_> = wire.services.iter().map(|service| (service.name.as_str(), service)).collect();
        for service in &wire.services {
            let vigil = Vigil::new(service, before.vigils.get(&service.name).map(Arc::as_ref));
            config.vigils.extend(vigil.map(|vigil| (service.name.clone(), Arc::new(vigil))));
        }
        // Before all rules, because an ingress can require client certificates for the host of another one.
        for spec in wire.ingresses.iter().filter_map(|ingress| ingress.spec.as_ref()) {
            problems.extend(config.load_certificate(spec, wire, before));
            problems.extend(config.require_certificates(spec, wire, before));
        }
        let ui_hosts = Vec::from_iter(wire.ingresses.iter().filter_map(|ingress| ingress.spec.as_ref()?.ui_host()));
        for ingress in &wire.ingresses {
            config.challenges.extend(ingress.challenges.clone());
            let Some(spec) = &ingress.spec else { continue };
            let users = wire.secrets.get(&spec.basic_auth_secret).map(Vec::as_slice);
            let policy = Arc::new(Policy::new(spec, users, before.policies.get(&spec.name).map(Arc::as_ref)));
            config.policies.insert(spec.name.clone(), Arc::clone(&policy));
            config.has_pause |= policy.pause.is_some();
            let auth = spec.forward_auth.as_ref().map(|auth| Arc::new(config.forward_auth(auth, &services, before)));
            let mut route = |host: &str, path: &v1::IngressPath| {
                let client_ca = config.client_cas.get(host).map(|ca| ca.id);
                let target = |backend: &v1::IngressBackend| config.target(backend, &services, before);
                let backends = path.backend.iter().chain(&path.backends);
                let targets: Vec<_> = backends.filter(|backend| backend.weight != Some(0)).map(target).collect();
                let mirror = path.mirror.as_ref().map(|mirror| Arc::new(config.mirror(mirror, &services, before)));
                let (tls, tcp) = (spec.tls.as_ref(), spec.tcp.as_ref());
                let route = Arc::new(Route {
                    host: if host.is_empty() { "*" } else { host }.to_owned(),
                    service: targets.first().map(|target| target.service.clone()).unwrap_or_default(),
                    needs_tls: tls.is_some_and(|tls| !tls.allow_http) || client_ca.is_some(),
                    is_passthrough: tls.is_some_and(|tls| tls.passthrough),
                    sends_proxy_header: tls.is_some_and(|tls| tls.proxy_protocol)
                        || tcp.is_some_and(|tcp| tcp.proxy_protocol),
                    expects_proxy_header: tcp.is_some_and(|tcp| tcp.accept_proxy_protocol),
                    client_ca,
                    redirect: path.redirect.as_ref().map(Redirect::new),
                    respond: path.respond.as_ref().map(FixedResponse::new),
                    web_ui: config.web_ui.clone().filter(|_| path.web_ui),
                    policy: Arc::clone(&policy),
                    auth: auth.clone(),
                    mirror,
                    path: path.path.clone(),
                    kind: path.path_type().into(),
                    rewrite: Rewrite::new(path),
                    rewrites_location: path.rewrite_location,
                    targets,
                    next: AtomicU64::new(rand::random_range(0..1000)),
                });
                if tls.is_some() {
                    config.tls_hosts.entry(host.to_owned()).or_insert_with(|| Arc::clone(&route));
                }
                route
            };
            for rule in &spec.rules {
                // A script from another path of that host could read the UI's sessions.
                if spec.ui_host().is_none() && ui_hosts.contains(&rule.host.as_str()) {
                    problems.push(format!("ingress {}: {} is the host of the web UI", spec.name, rule.host));
                    continue;
                }
                rules.extend(rule.paths.iter().map(|path| (Match::new(&rule.host, path), route(&rule.host, path))));
            }
            if let Some(tcp) = &spec.tcp
                && let Ok(port) = u16::try_from(tcp.port)
            {
                let route = route("", &v1::IngressPath { backends: tcp.backends.clone(), ..Default::default() });
                config.tcp.entry(port).or_insert(route);
            }
        }
        config.guards = Guards::new(&rules, &before.guards);
        config.router = Router::new(rules, &before.router);
        config.reserved = ReservedHosts::new(&wire.ingresses);
        (config, problems)
    }

    /// Returns the route of a request; see [`Router::find`].
    pub(crate) fn route<B>(&self, host: &str, path: &str, request: &Request<B>) -> Option<&Arc<Route>> {
        self.router.find(host, path, request).filter(|route| route.host != "*" || !self.reserved.contains(host))
    }

    /// Whether a request's path is another spelling of one that a rule guards, and `route` is not that rule.
    pub(crate) fn evades_guard<B>(&self, route: &Route, host: &str, path: &str, request: &Request<B>) -> bool {
        self.guards.is_evaded(route, host, path, request)
    }

    /// Loads the certificate of an ingress. If it is invalid, its hosts keep the previous one. Returns the problem.
    fn load_certificate(&mut self, spec: &v1::IngressSpec, wire: &v1::IngressConfig, before: &Self) -> Option<String> {
        let tls = spec.tls.as_ref().filter(|tls| !tls.passthrough)?;
        let pem = wire.secrets.get(&tls.secret_name);
        let read = pem.map(|pem| self.parse(pem, before));
        for rule in &spec.rules {
            let certificate = match &read {
                Some(Ok(bundle)) => {
                    // An operator's certificate is served whatever its names: a proxy in front may not check them.
                    let chosen = (!tls.auto_issue).then_some(&bundle.latest);
                    bundle.for_host(&rule.host).or(chosen).map(|certificate| &certificate.key)
                }
                _ => before.certificates.get(&rule.host),
            };
            if let Some(certificate) = certificate {
                self.default_certificate.get_or_insert_with(|| Arc::clone(certificate));
                self.certificates.entry(rule.host.clone()).or_insert_with(|| Arc::clone(certificate));
            }
        }
        let why = match read {
            Some(Ok(_)) => return None,
            Some(Err(why)) => why,
            // The status of the ingress explains why.
            None if tls.auto_issue => return None,
            None => UNDELIVERED.to_owned(),
        };
        Some(format!("ingress {}: secret {}: {why}", spec.name, tls.secret_name))
    }

    /// Reads the certificates of a secret, unless they are known.
    fn parse(&mut self, pem: &[u8], before: &Self) -> Result<Arc<Bundle>, String> {
        // SHA-256 would double the time of a configuration change. The hash need not resist collision attacks: only
        // operators supply certificates.
        let hash = SipHasher13::new().hash(pem).as_u128();
        let bundle = match self.parsed.get(&hash).or_else(|| before.parsed.get(&hash)) {
            Some(known) => Arc::clone(known),
            None => Arc::new(Bundle::read(pem).map_err(|error| error.to_string())?),
        };
        self.parsed.insert(hash, Arc::clone(&bundle));
        Ok(bundle)
    }

    /// Loads the CA certificates for the clients of an ingress. If they are missing or invalid, its hosts keep the
    /// previous ones. Returns the problem.
    fn require_certificates(
        &mut self,
        spec: &v1::IngressSpec,
        wire: &v1::IngressConfig,
        before: &Self,
    ) -> Option<String> {
        let name = spec.tls.as_ref().map(|tls| &tls.client_ca_secret).filter(|name| !name.is_empty())?;
        let read = match wire.secrets.get(name) {
            Some(pem) => warren_certificate::client_verifier(pem)
                .map(|clients| ClientCa { id: Sha256::digest(pem).into(), clients: Some(clients) })
                .map_err(|error| error.to_string()),
            None => Err(UNDELIVERED.to_owned()),
        };
        for rule in &spec.rules {
            let known = || before.client_cas.get(&rule.host).cloned().unwrap_or_default();
            let ca = read.as_ref().map_or_else(|_| known(), ClientCa::clone);
            self.client_cas.entry(rule.host.clone()).or_insert(ca);
        }
        read.err().map(|why| format!("ingress {}: secret {name}: {why}", spec.name))
    }

    /// Returns the host and port for redirecting an HTTP request to HTTPS. If the client did not use the ingress's own
    /// HTTP port, it came through a load balancer, which presumably serves HTTPS on port 443.
    pub(crate) fn https_authority(&self, authority: &str) -> String {
        let host = warren_routing::host(authority);
        let port = authority.parse().ok().and_then(|authority: Authority| authority.port_u16()).unwrap_or(80);
        let (http, https) = self.ports;
        if port == http && https != 443 && !host.is_empty() { format!("{host}:{https}") } else { host }
    }

    /// Whether this is a trusted proxy.
    pub(crate) fn trusts(&self, address: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|network| network.contains(&address.to_canonical()))
    }

    fn target(&mut self, backend: &v1::IngressBackend, services: &Services<'_>, before: &Self) -> Arc<Target> {
        let service = services.get(backend.service_name.as_str());
        let endpoints = service.map(|it| self.endpoints(it, backend.port, before)).unwrap_or_default();
        let target = Arc::new(Target {
            service: backend.service_name.clone(),
            name: format!("{}:{}", backend.service_name, backend.port),
            weight: backend.weight.unwrap_or(1),
            split: Split::new(&endpoints),
            vigil: self.vigils.get(&backend.service_name).cloned(),
            endpoints: endpoints.into_iter().map(|(_, endpoint)| endpoint).collect(),
            prospect: service.map_or(Prospect::Refused(String::new()), |it| Prospect::new(it, backend.port)),
            // Round robin starts at random: otherwise all nodes would start with the same endpoint after each
            // configuration change.
            next: AtomicUsize::new(rand::random_range(0..1000)),
        });
        self.targets.insert(target.name.clone(), Arc::clone(&target));
        target
    }

    fn forward_auth(&mut self, wire: &v1::ForwardAuth, services: &Services<'_>, before: &Self) -> ForwardAuth {
        let backend = v1::IngressBackend { service_name: wire.service_name.clone(), port: wire.port, weight: None };
        ForwardAuth {
            target: self.target(&backend, services, before),
            // Managers have validated the path and the headers.
            path: wire.path.parse().unwrap_or_default(),
            response_headers: wire.response_headers.iter().filter_map(|name| name.parse().ok()).collect(),
        }
    }

    fn mirror(&mut self, wire: &v1::IngressMirror, services: &Services<'_>, before: &Self) -> Mirror {
        let backend = v1::IngressBackend { service_name: wire.service_name.clone(), port: wire.port, weight: None };
        Mirror { target: self.target(&backend, services, before), percent: wire.percent.unwrap_or(100) }
    }

    /// Returns a service's serving endpoints, at one address each, with their entries.
    fn endpoints<'a>(
        &mut self,
        service: &'a v1::ServiceEntry,
        port: u32,
        before: &Self,
    ) -> Vec<(&'a v1::Endpoint, Arc<Endpoint>)> {
        let named = service.serving_visitors().filter_map(|endpoint| {
            let ip = endpoint.addresses.first()?.parse::<IpAddr>().ok()?;
            Some((SocketAddr::new(ip, u16::try_from(port).ok()?), endpoint))
        });
        let endpoints = named.map(|(address, endpoint)| {
            self.unready.extend((!endpoint.healthy).then_some(address));
            // A container is not avoided for the connections that it refused before it was ready.
            let became_ready = endpoint.healthy && before.unready.contains(&address);
            let known = || {
                let (name, is_local) = (container_name(&service.name, endpoint), endpoint.node_id == self.node);
                let tally = self.samples.tally(&endpoint.container_id);
                // Another container may have got the address.
                let is_same = |known: &&Arc<Endpoint>| match &tally {
                    Some(tally) => known.name() == name && Arc::ptr_eq(known.tally(), tally),
                    // It has never been ready, and nobody reads its tally.
                    None => known.name() == name && before.unready.contains(&address),
                };
                let known = before.endpoints.get(&address).filter(|known| is_same(known) && !became_ready).cloned();
                known.unwrap_or_else(|| {
                    Arc::new(Endpoint::new(address, service.name.clone(), name, is_local, tally.unwrap_or_default()))
                })
            };
            (endpoint, Arc::clone(self.endpoints.entry(address).or_insert_with(known)))
        });
        endpoints.collect()
    }

    /// Returns a target for the same service and port as one of an earlier configuration.
    pub(crate) fn target_like(&self, earlier: &Target) -> Option<Arc<Target>> {
        self.targets.get(&earlier.name).cloned()
    }

    /// Closes the connections to containers that have been unused for a while.
    pub(crate) fn close_idle(&self) {
        self.endpoints.values().for_each(|endpoint| endpoint.close_idle());
    }

    /// Returns the ready containers, sorted by service. A container with several ports is up if all of them are.
    pub(crate) fn containers(&self) -> Vec<v1::IngressContainer> {
        let mut up = BTreeMap::new();
        for endpoint in self.endpoints.values() {
            *up.entry((endpoint.service(), endpoint.name())).or_insert(true) &= endpoint.is_available();
        }
        let containers = up.into_iter().map(|((service, name), up)| v1::IngressContainer {
            service: service.to_owned(),
            name: name.to_owned(),
            up,
        });
        containers.collect()
    }

    /// Returns the response to an HTTP-01 challenge; `None` for other paths.
    pub(crate) fn challenge(&self, path: &str) -> Option<&str> {
        self.challenges.get(path.strip_prefix(CHALLENGES)?).map(String::as_str)
    }

    /// Returns the response to a TLS-ALPN-01 challenge; `None` if an ACME server does not validate this host now.
    pub(crate) fn tls_challenge(&self, host: &str) -> Option<&str> {
        self.challenges.get(host).map(String::as_str)
    }

    /// Returns the certificate for a host name, and its host in the rules; `None` if no ingress with TLS has this host.
    fn certificate(&self, host: &str) -> Option<(&String, &Arc<CertifiedKey>)> {
        self.reserved.most_specific(&self.certificates, host)
    }

    /// Returns the route of connections whose clients name this host in the TLS handshake, if containers terminate their
    /// TLS.
    pub(crate) fn passthrough(&self, host: &str) -> Option<Arc<Route>> {
        self.tls_host(host).filter(|route| route.is_passthrough).cloned()
    }

    fn tls_host(&self, host: &str) -> Option<&Arc<Route>> {
        self.reserved.most_specific(&self.tls_hosts, host).map(|(_, route)| route)
    }

    /// Whether a connection that was opened for `server_name` belongs to another ingress than connections for `host`.
    pub(crate) fn is_misdirected(&self, server_name: &str, host: &str) -> bool {
        let policy = |host| self.tls_host(host).map(|route| &route.policy);
        server_name != host
            && policy(server_name).zip(policy(host)).is_some_and(|(own, other)| !Arc::ptr_eq(own, other))
    }

    /// Returns the hosts and services by which requests are counted.
    pub(crate) fn labels(&self) -> HashSet<(&str, &str)> {
        let of_routes = self.router.values().flat_map(|route| {
            let services = route.targets.iter().map(|target| target.service.as_str()).chain([route.service.as_str()]);
            services.map(|service| (route.host.as_str(), service))
        });
        // Requests that no rule matches.
        of_routes.chain([("", "")]).collect()
    }

    /// Returns the settings for routes that are not the default, each with a service to which they apply.
    pub(crate) fn route_settings(&self) -> BTreeSet<ServiceSettings> {
        let rules = self.router.values().filter(|rule| rule.policy.routes != v1::RouteSettings::default());
        let settings = rules.flat_map(|rule| {
            let services = rule.targets.iter().map(|target| &target.service).chain([&rule.service]);
            services.map(|service| ServiceSettings::new(service, &rule.policy.routes))
        });
        settings.collect()
    }

    /// Returns the CA certificates for clients that name this host in the TLS handshake; `None` if it does not require
    /// client certificates.
    pub(crate) fn client_ca(&self, host: &str) -> Option<ClientCa> {
        // Looked up by the host itself first: client certificates are required even while its server certificate is
        // missing.
        let own = self.client_cas.get(host);
        own.or_else(|| self.client_cas.get(self.certificate(host)?.0)).cloned()
    }

    /// Returns the IDs of the CA certificates that the client's certificate must have been checked with for a request to
    /// this host; empty if it needs no certificate. If the host requires a client certificate, that also applies when
    /// the request matches a rule for a wildcard or for all hosts.
    pub(crate) fn required_cas(&self, host: &str, route: &Route) -> Vec<[u8; 32]> {
        let is_shared = !self.client_cas.is_empty() && route.host != host;
        let of_host = is_shared.then(|| self.client_ca(host)).flatten();
        route.client_ca.into_iter().chain(of_host.map(|ca| ca.id)).collect()
    }
}

/// The current configuration.
#[derive(Debug, Default)]
pub(crate) struct Current {
    config: ArcSwap<Config>,
    changed: Notify,
    /// Cancelled when no other configuration follows, because another process replaces this one.
    pub(crate) superseded: CancellationToken,
}

impl Current {
    /// Returns the configuration, for short use: a guard costs more when its thread already has several.
    pub(crate) fn get(&self) -> Guard<Arc<Config>> {
        self.config.load()
    }

    /// Resolves when the configuration is replaced after this call.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Replaces the configuration. Returns its problems.
    pub(crate) fn set(&self, wire: &v1::IngressConfig) -> Vec<String> {
        let (config, problems) = Config::new(wire, &self.config.load());
        self.config.store(Arc::new(config));
        self.changed.notify_waiters();
        problems
    }
}

impl ResolvesServerCert for Current {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let config = self.config.load();
        let host = hello.server_name().unwrap_or_default().to_ascii_lowercase();
        let certificate = config.certificate(&host).map(|(_, certificate)| certificate);
        certificate.or(config.default_certificate.as_ref().filter(|_| host.is_empty())).cloned()
    }
}

#[cfg(test)]
mod tests;
