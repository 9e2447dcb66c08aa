//! Reads the routes in a service's labels for Traefik.
//!
//! A service's routers are translated all or not at all: without the router that guards `/admin`, the one for `/` would
//! serve that path to everybody.

use std::collections::BTreeMap;

use warren_proto::v1::PathType;

use crate::field::Field;

const QUOTES: [char; 2] = ['`', '"'];
const ROUTERS: &str = "traefik.http.routers.";
/// The usual names for ports 80 and 443. Another entry point may well be a private one.
const PUBLIC_ENTRY_POINTS: [&str; 5] = ["web", "websecure", "web-secure", "http", "https"];
/// Middlewares without which a route is no more open, and still works.
const HARMLESS_MIDDLEWARES: [&str; 2] = ["redirectscheme", "compress"];

/// Requests that go to a port of a service.
pub(crate) struct Route<'a> {
    pub(crate) host: String,
    pub(crate) path: String,
    pub(crate) path_type: PathType,
    pub(crate) port: Option<u16>,
    pub(crate) source: Field<'a>,
}

/// A service's labels for Traefik, by their names in lower case.
pub(crate) struct Labels<'a>(BTreeMap<String, Field<'a>>);

/// What an ingress can take from labels, and what it can do without.
struct Reading<'a> {
    routes: Vec<Route<'a>>,
    unused: Vec<Field<'a>>,
}

/// A label that rules out an ingress, and why.
type Obstacle<'a> = (Field<'a>, String);

impl<'a> Labels<'a> {
    /// Returns none if they are disabled.
    pub(crate) fn of(service: &Field<'a>) -> Self {
        let all = service.entries("labels").into_iter().chain(service.entries("deploy.labels"));
        let all = all.map(|(name, label)| (name.to_ascii_lowercase(), label));
        let mut labels =
            Self(all.filter(|(name, label)| name.starts_with("traefik.") && !label.node.is_null()).collect());
        let is_enabled = labels.text("traefik.enable").is_none_or(|text| matches!(text.as_str(), "true" | "t" | "1"));
        if service.boolean("x-warren.traefik") == Some(false) || !is_enabled {
            labels.0.clear();
        }
        labels
    }

    /// Returns a label at which to report on all of them.
    pub(crate) fn first(&self) -> Option<&Field<'a>> {
        self.0.values().next()
    }

    /// Whether Traefik exposes the service even with `exposedByDefault=false`.
    pub(crate) fn is_explicitly_enabled(&self) -> bool {
        self.0.contains_key("traefik.enable")
    }

    /// Returns the routes, unless a label rules out an ingress. Warns of nothing.
    pub(crate) fn plain_routes(&self) -> Option<Vec<Route<'a>>> {
        self.read().ok().map(|reading| reading.routes)
    }

    /// Returns the routes, or warns why there are none. `guard` finds a service with an untranslated router for a host.
    pub(crate) fn routes(&self, guard: impl Fn(&str) -> Option<&'a str>) -> Vec<Route<'a>> {
        match self.read().and_then(|reading| reading.check_hosts(guard)) {
            Ok(Reading { routes, unused }) => {
                for label in unused {
                    label.ignore("the ingress takes only hosts, paths and ports from Traefik's labels");
                }
                routes
            }
            Err((label, why)) => {
                label.warn(format!("the service gets no ingress, because {why}: describe one in x-warren"));
                Vec::new()
            }
        }
    }

    /// Whether a router names a host, or is not limited to the hosts that it names.
    pub(crate) fn may_match(&self, host: &str) -> bool {
        let matches = |alternative: &str| {
            !alternative.contains("host(")
                || alternative.contains("!host(")
                || alternative.split(QUOTES).any(|part| part == host)
        };
        let rules = self.0.keys().filter(|name| name.starts_with(ROUTERS) && name.ends_with(".rule"));
        rules.filter_map(|name| self.text(name)).any(|rule| rule.split("||").any(matches))
    }

    fn text(&self, name: &str) -> Option<String> {
        self.0.get(name).map(|label| label.to_text().to_ascii_lowercase())
    }

    fn read(&self) -> Result<Reading<'a>, Obstacle<'a>> {
        let (mut routes, mut unused) = (Vec::new(), Vec::new());
        for (name, label) in &self.0 {
            let text = label.to_text().to_ascii_lowercase();
            let mut values = text.split(',').map(str::trim).filter(|value| !value.is_empty());
            let obstacle = match name.split('.').collect::<Vec<_>>()[1..] {
                ["http", "routers", router, "rule"] => {
                    routes.extend(self.router(router, label)?);
                    None
                }
                ["http", "routers", _, "middlewares"] => {
                    values.find(|it| !self.is_harmless(it)).map(|it| format!("it would lack the middleware {it}"))
                }
                ["http", "routers", _, "entrypoints"] => values
                    .find(|it| !PUBLIC_ENTRY_POINTS.contains(it))
                    .map(|it| format!("the entry point {it} may be private")),
                ["http", "routers", _, "tls", "options"] => {
                    Some("these options may require client certificates".to_owned())
                }
                ["http", "routers", _, "parentrefs", ..] => Some("it would lack the parent routers".to_owned()),
                ["http", "services", _, "loadbalancer", "server", "scheme" | "url"] => {
                    (text != "http").then(|| "it would connect to the containers with plain HTTP".to_owned())
                }
                ["enable"]
                | ["docker" | "swarm", "network" | "lbswarm"]
                | ["http", "routers", _, "service" | "tls", ..]
                | ["http", "middlewares", _, "redirectscheme", ..]
                | ["http", "services", _, "loadbalancer", "server", "port"] => None,
                _ => {
                    unused.push(label.clone());
                    None
                }
            };
            if let Some(why) = obstacle {
                return Err((label.clone(), why));
            }
        }
        if let Some(label) = self.first().filter(|_| routes.is_empty()) {
            return Err((label.clone(), "it has no HTTP router with a rule".to_owned()));
        }
        Ok(Reading { routes, unused })
    }

    fn is_harmless(&self, middleware: &str) -> bool {
        let prefix = format!("traefik.http.middlewares.{}.", unqualified(middleware));
        let mut kinds = self.0.keys().filter_map(|name| name.strip_prefix(&prefix)?.split('.').next()).peekable();
        kinds.peek().is_some() && kinds.all(|kind| HARMLESS_MIDDLEWARES.contains(&kind))
    }

    fn router(&self, router: &str, rule: &Field<'a>) -> Result<Vec<Route<'a>>, Obstacle<'a>> {
        let obstacle = |why: &str| (rule.clone(), why.to_owned());
        let wanted = self.text(&format!("{ROUTERS}{router}.service"));
        let ports = self.0.iter().filter_map(|(name, label)| {
            let service = name.strip_prefix("traefik.http.services.")?.strip_suffix(".loadbalancer.server.port")?;
            wanted
                .as_deref()
                .is_none_or(|wanted| unqualified(wanted) == service)
                .then(|| label.to_text().parse::<u16>())
        });
        let port = match ports.collect::<Vec<_>>()[..] {
            [] if wanted.is_none() => None,
            [Ok(port)] => Some(port),
            _ => return Err(obstacle("its labels do not give one port for this router")),
        };
        let routes = rule.to_text().split("||").map(|it| parse_alternative(it, port, rule)).collect::<Option<Vec<_>>>();
        let routes =
            routes.ok_or_else(|| obstacle("the rule is not Host(`name`), optionally with a Path or PathPrefix"))?;
        Ok(routes.into_iter().flatten().collect())
    }
}

impl<'a> Reading<'a> {
    /// Checks that the routes would not get requests that an untranslated router of another service guards.
    fn check_hosts(self, guard: impl Fn(&str) -> Option<&'a str>) -> Result<Self, Obstacle<'a>> {
        for route in &self.routes {
            if let Some(name) = guard(&route.host) {
                return Err((route.source.clone(), format!("it shares {} with {name}, which gets none", route.host)));
            }
        }
        Ok(self)
    }
}

/// Removes the provider from the name of something that labels define.
fn unqualified(name: &str) -> &str {
    name.trim_end_matches("@docker").trim_end_matches("@swarm")
}

/// Parses a part of a rule, like ``Host(`a`) && PathPrefix(`/b`)``.
fn parse_alternative<'a>(text: &str, port: Option<u16>, rule: &Field<'a>) -> Option<Vec<Route<'a>>> {
    let text = text.trim();
    let text = text.strip_prefix('(').map_or(Some(text), |inner| inner.strip_suffix(')'))?;
    let (mut hosts, mut path) = (None, None);
    for matcher in text.split("&&") {
        let (name, arguments) = matcher.trim().strip_suffix(')')?.split_once('(')?;
        let arguments: Vec<_> = arguments.split(',').map(unquote).collect::<Option<_>>()?;
        match (name, &arguments[..]) {
            ("Host", _) if hosts.is_none() => hosts = Some(arguments),
            ("Path", &[exact]) if path.is_none() => path = Some((exact, PathType::Exact)),
            ("PathPrefix", &[prefix]) if path.is_none() => path = Some((prefix, PathType::Prefix)),
            _ => return None,
        }
    }
    let (path, path_type) = path.unwrap_or(("/", PathType::Prefix));
    let route = |host: &str| {
        let host = host.to_ascii_lowercase();
        let is_valid = host.split('.').all(warren_spec::is_dns_label) && path.starts_with('/') && !path.contains('{');
        is_valid.then(|| Route { host, path: path.to_owned(), path_type, port, source: rule.clone() })
    };
    hosts?.into_iter().map(route).collect()
}

fn unquote(text: &str) -> Option<&str> {
    text.trim().strip_prefix(QUOTES)?.strip_suffix(QUOTES).filter(|inner| !inner.contains(QUOTES))
}
