//! Ports, hosts and names with which a deployer could receive what is meant for a node or another stack. A stack keeps
//! those that an admin has given it. That no two stacks have the same one is checked for all callers, by the state.

use std::{collections::BTreeSet, net::IpAddr};

use warren_proto::v1;
use warren_spec::Stack;

use super::denial::Denial;
use crate::state::{Ingress, ServiceSpec, State, TlsCertificate, protocol_name};

/// Lower ports need root on Linux, which is why clients trust what answers there.
const FIRST_UNPRIVILEGED_PORT: u32 = 1024;

pub(super) fn check_service(
    state: &State,
    stack: &Stack,
    spec: &ServiceSpec,
    before: Option<&ServiceSpec>,
) -> Result<(), Denial> {
    // Without `..`, so that a new field does not compile until it has been judged.
    let v1::ServiceSpec {
        ports,
        aliases,
        // Judged by `node_access`.
        container: _,
        // These name objects of the stack, or open and close the service itself.
        name: _,
        labels: _,
        depends_on: _,
        networks: _,
        allow_from: _,
        internal: _,
        endpoint_mode: _,
        serve_unready: _,
        prefer_local: _,
        // Where, when and how often its containers run. There are no quotas.
        mode: _,
        autoscale: _,
        stopped: _,
        backup: _,
        job: _,
        resources: _,
        constraints: _,
        placement: _,
        restart: _,
        lost_after: _,
        drain_delay: _,
        update_config: _,
        follow_image: _,
    } = &**spec;
    for (i, port) in ports.iter().enumerate() {
        check_port(state, stack, port).map_err(|denial| denial.at(format!("spec.ports[{i}].host_port")))?;
    }
    // Nodes and containers in the host network resolve names as `default` does.
    let hides_name = |alias: &String| alias.contains('.') && before.is_none_or(|it| !it.aliases.contains(alias));
    if stack.is_default() && aliases.iter().any(hides_name) {
        return Err(Denial::needs_admin("hide a public name in the stack default").at("spec.aliases"));
    }
    Ok(())
}

pub(super) fn check_ingress(state: &State, ingress: &Ingress) -> Result<(), Denial> {
    let v1::IngressSpec {
        rules,
        tcp,
        // Judged by `check_passthrough`.
        tls: _,
        // These refer to secrets and services of the stack.
        basic_auth_secret: _,
        forward_auth: _,
        // These concern only requests that its rules match.
        name: _,
        labels: _,
        request_headers: _,
        response_headers: _,
        allowed_clients: _,
        denied_clients: _,
        rate_limit: _,
        max_body_bytes: _,
        max_concurrent_requests: _,
        request_timeout: _,
        response_timeout: _,
        balancing: _,
        hash_key: _,
        prefer_same_node: _,
        backend_protocol: _,
        compress: _,
        cors: _,
        retry: _,
        error_pages: _,
        pause: _,
        uptime_checks: _,
        routes: _,
    } = &ingress.spec;
    if ingress.spec.ui_host().is_some() {
        return Err(Denial::needs_admin("serve the web UI".to_owned()));
    }
    let stack = &ingress.stack;
    for (i, rule) in rules.iter().enumerate() {
        check_host(state, stack, &rule.host).map_err(|denial| denial.at(format!("spec.rules[{i}].host")))?;
    }
    check_passthrough(state, ingress).map_err(|denial| denial.at("spec.tls.passthrough"))?;
    if let Some(tcp) = tcp {
        let port = v1::Port { host_port: tcp.port, ..Default::default() };
        check_port(state, stack, &port).map_err(|denial| denial.at("spec.tcp.port"))?;
    }
    // The ports of such a service are those of its node.
    let known = state.ingress(&ingress.id).map(|known| targets(&known.spec)).unwrap_or_default();
    for (name, _) in targets(&ingress.spec).difference(&known) {
        if state.service_named(stack, name).is_some_and(|it| it.spec.container.network() == v1::NetworkMode::Host) {
            return Err(Denial::needs_admin(format!("route to service {name:?}, which uses the host network")));
        }
    }
    Ok(())
}

/// A browser sends the requests for all hosts of a certificate over one HTTP/2 connection (RFC 9113, 9.1.1). So a container
/// that terminates TLS on the ingress's port can answer for the web UI and for other stacks, if its certificate covers them.
fn check_passthrough(state: &State, ingress: &Ingress) -> Result<(), Denial> {
    let passed_through = |ingress: &Ingress| match &ingress.spec.tls {
        Some(tls) if tls.passthrough => ingress.hosts(),
        _ => BTreeSet::new(),
    };
    let granted = state.ingress(&ingress.id).map(|known| passed_through(known)).unwrap_or_default();
    if passed_through(ingress).is_subset(&granted) {
        return Ok(());
    }
    Err(Denial::needs_admin("pass a host's TLS through to a container: use a TCP ingress with a port of its own"))
}

pub(super) fn check_certificate(state: &State, certificate: &TlsCertificate) -> Result<(), Denial> {
    let known = state.certificate(&certificate.id);
    let mut new = certificate.hosts.iter().filter(|host| known.is_none_or(|known| !known.hosts.contains(*host)));
    new.try_for_each(|host| check_host(state, &certificate.stack, host)).map_err(|denial| denial.at("spec.hosts"))
}

fn check_port(state: &State, stack: &Stack, port: &v1::Port) -> Result<(), Denial> {
    let (number, protocol) = (port.host_port, protocol_name(port));
    if !(1..FIRST_UNPRIVILEGED_PORT).contains(&number) {
        return Ok(());
    }
    let mut published = state.services_publishing(number).filter(|it| it.stack == *stack).flat_map(|it| &it.spec.ports);
    let mut forwarded = state.ingresses().filter(|it| it.stack == *stack).flat_map(|it| &it.spec.tcp);
    let has_address = |own: &v1::Port| own.host_ip.is_empty() || own.host_ip == port.host_ip;
    if published.any(|own| (own.host_port, protocol_name(own)) == (number, protocol) && has_address(own))
        || forwarded.any(|own| (own.port, "tcp") == (number, protocol))
    {
        return Ok(());
    }
    Err(Denial::needs_admin(format!(
        "give a stack a port below {FIRST_UNPRIVILEGED_PORT}: use a higher one, or an ingress with a host"
    )))
}

pub(super) fn check_host(state: &State, stack: &Stack, host: &str) -> Result<(), Denial> {
    let is_own = |host: &str| state.ingresses_with_host(host).any(|it| it.stack == *stack);
    let is_foreign = |host: &str| state.ingresses_with_host(host).any(|it| it.stack != *stack);
    let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
    let what = match wildcard.filter(|_| host.parse::<IpAddr>().is_err()) {
        _ if state.ui_host() == Some(host) => format!("{host}, which is the host of the web UI"),
        _ if is_own(host) => return Ok(()),
        None if host.is_empty() => "rules without a host".to_owned(),
        // `localhost` is also the registry in the names of imported images.
        None => format!("{host}, which may stand for a node"),
        Some(wildcard) if is_own(&wildcard) => return Ok(()),
        Some(wildcard) if wildcard == host => format!("the wildcard {host}"),
        Some(wildcard) if is_foreign(&wildcard) || is_foreign("") => {
            format!("{host}, which a wildcard or a rule without a host of another stack matches")
        }
        Some(_) => return Ok(()),
    };
    Err(Denial::needs_admin(format!("give a stack {what}")))
}

/// Returns the services and ports to which an ingress connects.
fn targets(spec: &v1::IngressSpec) -> BTreeSet<(&str, u32)> {
    let backends = spec.all_backends().map(|it| (it.service_name.as_str(), it.port));
    let mirrors = spec.rules.iter().flat_map(|rule| &rule.paths).flat_map(|path| &path.mirror);
    let auth = spec.forward_auth.iter().map(|it| (it.service_name.as_str(), it.port));
    backends.chain(mirrors.map(|it| (it.service_name.as_str(), it.port))).chain(auth).collect()
}
