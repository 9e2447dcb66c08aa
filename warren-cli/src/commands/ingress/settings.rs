//! The settings of an ingress, for `inspect` and `test`.

use std::time::Duration;

use warren_proto::v1;

/// Describes the limits, authentication and balancing of an ingress, as far as they are set.
pub(super) fn describe(spec: &v1::IngressSpec) -> Vec<(&'static str, String)> {
    let mut lines = Vec::new();
    if !spec.allowed_clients.is_empty() || !spec.denied_clients.is_empty() {
        let allowed = if spec.allowed_clients.is_empty() { "all".to_owned() } else { spec.allowed_clients.join(", ") };
        let except = if spec.denied_clients.is_empty() { "" } else { " except " };
        lines.push(("clients", format!("{allowed}{except}{}", spec.denied_clients.join(", "))));
    }
    if spec.max_concurrent_requests > 0 {
        lines.push(("concurrent requests", format!("{} per container and node", spec.max_concurrent_requests)));
    }
    if let Some(limit) = &spec.rate_limit {
        let per = match &limit.key {
            Some(key) if !key.header.is_empty() => format!("header {}", key.header),
            Some(key) if !key.cookie.is_empty() => format!("cookie {}", key.cookie),
            Some(key) if key.path => "path".to_owned(),
            _ => "client".to_owned(),
        };
        lines.push(("rate limit", format!("{}/s per {per} and node", limit.requests_per_second)));
    }
    if let Some(tls) = spec.tls.as_ref().filter(|tls| !tls.client_ca_secret.is_empty()) {
        lines.push(("client certificate", format!("from the CA in secret {}", tls.client_ca_secret)));
    }
    if !spec.basic_auth_secret.is_empty() {
        lines.push(("basic auth", format!("users in secret {}", spec.basic_auth_secret)));
    }
    if let Some(auth) = &spec.forward_auth {
        lines.push(("forward auth", format!("{}:{}{}", auth.service_name, auth.port, auth.path)));
    }
    if let Some(retry) = &spec.retry {
        let codes: Vec<_> = retry.codes.iter().map(ToString::to_string).collect();
        lines.push(("retries", format!("up to {} after status {}", retry.attempts, codes.join(", "))));
    }
    for (name, timeout) in [("request timeout", spec.request_timeout), ("response timeout", spec.response_timeout)] {
        if let Some(timeout) = timeout.and_then(|timeout| Duration::try_from(timeout).ok()) {
            lines.push((name, format!("{timeout:?}")));
        }
    }
    let balancing = match spec.balancing() {
        v1::Balancing::Unspecified | v1::Balancing::RoundRobin => None,
        v1::Balancing::LeastRequests => Some("least requests"),
        v1::Balancing::TwoChoices => Some("two choices"),
        v1::Balancing::Cookie => Some("sticky sessions"),
        v1::Balancing::Hash => Some("hash"),
    };
    let balancing: Vec<_> = balancing.into_iter().chain(spec.prefer_same_node.then_some("same node first")).collect();
    if !balancing.is_empty() {
        lines.push(("balancing", balancing.join(", ")));
    }
    if let Some(tcp) = &spec.tcp {
        let sides = [("from trusted proxies", tcp.accept_proxy_protocol), ("to the containers", tcp.proxy_protocol)];
        let sides: Vec<_> = sides.into_iter().filter_map(|(side, is_used)| is_used.then_some(side)).collect();
        lines.extend((!sides.is_empty()).then(|| ("proxy protocol", sides.join(", "))));
    }
    if spec.backend_protocol() == v1::BackendProtocol::H2c {
        lines.push(("backend protocol", "h2c".to_owned()));
    }
    if let Some(checks) = &spec.uptime_checks {
        let user_agents = checks.user_agents.iter().map(|part| format!("user agent {part}"));
        lines.push(("uptime checks", Vec::from_iter(checks.paths.iter().cloned().chain(user_agents)).join(", ")));
    }
    if let Some(routes) = &spec.routes {
        let rest = if routes.learn == Some(false) { "none are learned" } else { "others are learned" };
        lines.push(("routes", Vec::from_iter(routes.declared.iter().map(String::as_str).chain([rest])).join(", ")));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_described() {
        let spec = v1::IngressSpec {
            denied_clients: vec!["192.0.2.0/24".to_owned(), "::1".to_owned()],
            max_concurrent_requests: 50,
            rate_limit: Some(v1::RateLimit { requests_per_second: 5, burst: 0, key: None }),
            basic_auth_secret: "users".to_owned(),
            retry: Some(v1::Retry { codes: vec![502, 503], attempts: 2, backoff: None }),
            response_timeout: Some(Duration::from_millis(1500).into()),
            prefer_same_node: true,
            ..Default::default()
        };
        let expected = [
            ("clients", "all except 192.0.2.0/24, ::1"),
            ("concurrent requests", "50 per container and node"),
            ("rate limit", "5/s per client and node"),
            ("basic auth", "users in secret users"),
            ("retries", "up to 2 after status 502, 503"),
            ("response timeout", "1.5s"),
            ("balancing", "same node first"),
        ];
        assert_eq!(describe(&spec), expected.map(|(name, text)| (name, text.to_owned())));
        assert!(describe(&v1::IngressSpec::default()).is_empty());
    }
}
