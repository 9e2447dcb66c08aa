//! Converts services to manifests that `apply` can read.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use warren_proto::v1::{self, health_check::Check, service_spec::Mode};

/// Formats a time in UTC as RFC 3339, with a precision of one second.
pub fn time(time: &pbjson_types::Timestamp) -> String {
    let at = time::OffsetDateTime::from_unix_timestamp(time.seconds).unwrap_or(time::OffsetDateTime::UNIX_EPOCH);
    at.format(&time::format_description::well_known::Rfc3339).unwrap_or_default()
}

/// Converts a service to a manifest, without default values. `status`, which `apply` ignores, has the observed state.
pub fn manifest_of(service: &v1::Service) -> Value {
    let v1::Service { id, version, created_at, updated_at, spec, status, virtual_addresses, revision, silent_nodes: _ } =
        service.clone();
    let spec = spec.unwrap_or_default();
    let metadata = Keys::default().text("name", spec.name.clone()).pairs("labels", spec.labels.clone());
    let status = status.unwrap_or_default();
    let status = json!({
        "id": id,
        "version": version,
        "revision": revision,
        "createdAt": created_at.as_ref().map(time),
        "updatedAt": updated_at.as_ref().map(time),
        "virtualAddresses": virtual_addresses,
        "desired": status.desired,
        "running": status.running,
        "ready": status.ready,
        "imageDigest": spec.container.as_ref().map(|container| container.image_digest.clone()),
    });
    json!({
        "apiVersion": "warren.io/v1",
        "kind": "Service",
        "metadata": metadata.0,
        "spec": spec_of(spec),
        "status": status,
    })
}

/// Converts an ingress to a manifest, without default values. `status`, which `apply` ignores, has the observed state.
pub fn manifest_of_ingress(ingress: &v1::Ingress) -> Value {
    let v1::Ingress {
        id,
        version,
        created_at,
        updated_at,
        spec,
        problems,
        certificate_not_after,
        host_certificates_not_after: _,
        certificate_retry_at,
    } = ingress.clone();
    let spec = spec.unwrap_or_default();
    let balancing = match spec.balancing() {
        v1::Balancing::Unspecified | v1::Balancing::RoundRobin => "",
        v1::Balancing::LeastRequests => "least-requests",
        v1::Balancing::TwoChoices => "two-choices",
        v1::Balancing::Cookie => "cookie",
        v1::Balancing::Hash => "hash",
    };
    let v1::IngressSpec {
        name,
        labels,
        rules,
        tls,
        request_headers,
        response_headers,
        allowed_clients,
        rate_limit,
        basic_auth_secret,
        max_body_bytes,
        response_timeout,
        balancing: _,
        hash_key,
        forward_auth,
        compress,
        request_timeout,
        max_concurrent_requests,
        cors,
        denied_clients,
        retry,
        error_pages,
        pause,
        prefer_same_node,
        backend_protocol,
        tcp,
    } = spec;
    let backend = |v1::IngressBackend { service_name, port, weight }: v1::IngressBackend| {
        Keys::default().text("service", service_name).number("port", port).any("weight", weight.map(Value::from)).0
    };
    let path = |path: v1::IngressPath| {
        let v1::IngressBackend { service_name, port, weight: _ } = path.backend.clone().unwrap_or_default();
        let redirect = path.redirect.clone().map(|v1::IngressRedirect { scheme, host, status }| {
            Keys::default().text("scheme", scheme).text("host", host).number("status", status).0
        });
        let respond = path.respond.clone().map(|v1::FixedResponse { status, body, content_type }| {
            Keys::default().number("status", status).text("body", body).text("contentType", content_type).0
        });
        let mirror = path.mirror.clone().map(|v1::IngressMirror { service_name, port, percent }| {
            let keys = Keys::default().text("service", service_name).number("port", port);
            keys.any("percent", percent.map(Value::from)).0
        });
        let path_type = match path.path_type() {
            v1::PathType::Unspecified | v1::PathType::Prefix => "",
            v1::PathType::Exact => "Exact",
            v1::PathType::RegularExpression => "RegularExpression",
        };
        let keys = Keys::default().text("path", path.path);
        let keys = keys.text("pathType", path_type.to_owned());
        let keys = keys.list("methods", path.methods).pairs("headers", path.headers).pairs("query", path.query);
        let keys = keys.text("serviceName", service_name).number("servicePort", port);
        let keys = keys.list("backends", path.backends.into_iter().map(backend));
        let keys = keys.any("mirror", mirror.map(Value::Object));
        let keys = keys.text("replacePath", path.replace_path).any("redirect", redirect.map(Value::Object));
        keys.yes("rewriteLocation", path.rewrite_location).any("respond", respond.map(Value::Object)).0
    };
    let rule = |rule: v1::IngressRule| {
        Keys::default().text("host", rule.host).list("paths", rule.paths.into_iter().map(path)).0
    };
    let tcp = tcp.map(|v1::IngressTcp { port, backends, proxy_protocol, accept_proxy_protocol }| {
        let keys = Keys::default().number("port", port).list("backends", backends.into_iter().map(backend));
        keys.yes("proxyProtocol", proxy_protocol).yes("acceptProxyProtocol", accept_proxy_protocol).0
    });
    let tls = tls.map(|tls| {
        let keys = Keys::default().text("secretName", tls.secret_name).yes("allowHttp", tls.allow_http);
        let keys = keys.yes("autoIssue", tls.auto_issue).text("email", tls.email);
        let keys = keys.text("clientCaSecret", tls.client_ca_secret);
        keys.yes("passthrough", tls.passthrough).yes("proxyProtocol", tls.proxy_protocol).0
    });
    let headers = |changes: Option<v1::HeaderChanges>| {
        let v1::HeaderChanges { set, remove, add } = changes.unwrap_or_default();
        Keys::default().pairs("set", set).pairs("add", add).list("remove", remove).0
    };
    let attribute = |key: Option<v1::HashKey>| {
        let v1::HashKey { header, cookie, path } = key.unwrap_or_default();
        Keys::default().text("header", header).text("cookie", cookie).yes("path", path).0
    };
    let rate_limit = rate_limit.map(|v1::RateLimit { requests_per_second, burst, key }| {
        let keys = Keys::default().number("requestsPerSecond", requests_per_second).number("burst", burst);
        keys.map("key", attribute(key)).0
    });
    let backend_protocol = if backend_protocol == i32::from(v1::BackendProtocol::H2c) { "h2c" } else { "" };
    let forward_auth = forward_auth.map(|v1::ForwardAuth { service_name, port, path, response_headers }| {
        let keys = Keys::default().text("service", service_name).number("port", port);
        keys.text("path", path).list("responseHeaders", response_headers).0
    });
    let retry = retry.map(|v1::Retry { codes, attempts, backoff }| {
        Keys::default().list("codes", codes).number("attempts", attempts).duration("backoff", backoff).0
    });
    let error_page = |v1::ErrorPage { codes, body, content_type, for_containers }: v1::ErrorPage| {
        let keys = Keys::default().list("codes", codes).text("body", body).text("contentType", content_type);
        keys.yes("forContainers", for_containers).0
    };
    let cors = cors.map(|cors| {
        let v1::Cors { allow_origins, allow_methods, allow_headers, expose_headers, allow_credentials, max_age } = cors;
        let keys = Keys::default().list("allowOrigins", allow_origins).list("allowMethods", allow_methods);
        let keys = keys.list("allowHeaders", allow_headers).list("exposeHeaders", expose_headers);
        keys.yes("allowCredentials", allow_credentials).duration("maxAge", max_age).0
    });
    let timeouts = Keys::default().duration("request", request_timeout).duration("backendRequest", response_timeout).0;
    let spec = Keys::default()
        .list("rules", rules.into_iter().map(rule))
        .any("tcp", tcp.map(Value::Object))
        .any("tls", tls.map(Value::Object))
        .map("requestHeaders", headers(request_headers))
        .map("responseHeaders", headers(response_headers))
        .list("allowedClients", allowed_clients)
        .list("deniedClients", denied_clients)
        .map("rateLimit", rate_limit.unwrap_or_default())
        .text("basicAuthSecret", basic_auth_secret)
        .bytes("maxBodySize", i64::try_from(max_body_bytes).unwrap_or(i64::MAX))
        .map("timeouts", timeouts)
        .map("retry", retry.unwrap_or_default())
        .list("errorPages", error_pages.into_iter().map(error_page))
        .duration("pause", pause)
        .number("maxConcurrentRequests", max_concurrent_requests)
        .text("balancing", balancing.to_owned())
        .map("hashKey", attribute(hash_key))
        .yes("preferSameNode", prefer_same_node)
        .text("backendProtocol", backend_protocol.to_owned())
        .map("forwardAuth", forward_auth.unwrap_or_default())
        .map("cors", cors.unwrap_or_default())
        .yes("compress", compress);
    let mut status = json!({
        "id": id,
        "version": version,
        "createdAt": created_at.as_ref().map(time),
        "updatedAt": updated_at.as_ref().map(time),
        "problems": problems,
    });
    if let Some(at) = &certificate_retry_at {
        status["certificateRetryAt"] = json!(time(at));
    }
    if let Some(end) = &certificate_not_after {
        status["certificateNotAfter"] = json!(time(end));
    }
    json!({
        "apiVersion": "warren.io/v1",
        "kind": "Ingress",
        "metadata": Keys::default().text("name", name).pairs("labels", labels).0,
        "spec": spec.0,
        "status": status,
    })
}

/// Builder of a map that leaves out empty values.
#[derive(Debug, Default)]
struct Keys(Map<String, Value>);

impl Keys {
    fn any(mut self, key: &str, value: Option<Value>) -> Self {
        if let Some(value) = value {
            self.0.insert(key.to_owned(), value);
        }
        self
    }

    fn text(self, key: &str, text: String) -> Self {
        self.any(key, Some(text).filter(|text| !text.is_empty()).map(Value::String))
    }

    fn list(self, key: &str, list: impl IntoIterator<Item = impl Into<Value>>) -> Self {
        let list: Vec<Value> = list.into_iter().map(Into::into).collect();
        self.any(key, Some(list).filter(|list| !list.is_empty()).map(Value::Array))
    }

    fn pairs(self, key: &str, pairs: BTreeMap<String, String>) -> Self {
        self.map(key, pairs.into_iter().map(|(name, value)| (name, Value::String(value))).collect())
    }

    fn map(self, key: &str, map: Map<String, Value>) -> Self {
        self.any(key, Some(map).filter(|map| !map.is_empty()).map(Value::Object))
    }

    fn number(self, key: &str, number: impl Into<i64>) -> Self {
        let number = number.into();
        self.any(key, (number != 0).then(|| json!(number)))
    }

    fn yes(self, key: &str, is_so: bool) -> Self {
        self.any(key, is_so.then_some(Value::Bool(true)))
    }

    fn duration(self, key: &str, duration: Option<pbjson_types::Duration>) -> Self {
        self.any(key, duration.map(|duration| Value::String(duration_of(&duration))))
    }

    /// Adds permission bits in octal; 0 is the default and is left out.
    fn mode(self, key: &str, mode: u32) -> Self {
        self.any(key, (mode != 0).then(|| Value::String(format!("{mode:04o}"))))
    }

    fn bytes(self, key: &str, bytes: i64) -> Self {
        self.any(key, (bytes != 0).then(|| Value::String(bytes_of(bytes))))
    }
}

/// Formats a duration, like `90s` or `500ms`.
fn duration_of(duration: &pbjson_types::Duration) -> String {
    let nanos = i128::from(duration.seconds) * 1_000_000_000 + i128::from(duration.nanos);
    match (nanos % 1_000_000_000, nanos % 1_000_000) {
        (0, _) => format!("{}s", nanos / 1_000_000_000),
        (_, 0) => format!("{}ms", nanos / 1_000_000),
        _ => format!("{}s", nanos as f64 / 1e9),
    }
}

/// Formats a number of bytes in the largest unit that represents it exactly.
fn bytes_of(bytes: i64) -> String {
    let units = [(40, "T"), (30, "G"), (20, "M"), (10, "K")];
    let exact = units.iter().find(|(shift, _)| bytes % (1_i64 << shift) == 0);
    exact.map_or_else(|| bytes.to_string(), |(shift, unit)| format!("{}{unit}", bytes >> shift))
}

// Every field is named, so that a new one does not compile until it is written or explicitly ignored.
fn spec_of(spec: v1::ServiceSpec) -> Map<String, Value> {
    let endpoint_mode = spec.endpoint_mode();
    let v1::ServiceSpec {
        name: _,
        labels: _,
        mode,
        container,
        resources,
        restart,
        ports,
        endpoint_mode: _,
        constraints,
        lost_after,
        drain_delay,
        update_config,
    } = spec;
    let container = container.unwrap_or_default();
    let (network, pull_policy, readiness) = (container.network(), container.pull_policy(), container.readiness());
    let v1::ContainerSpec {
        image,
        command,
        args,
        env,
        stop_signal,
        stop_timeout,
        working_dir,
        user,
        labels,
        hostname,
        read_only,
        init,
        capabilities_add,
        capabilities_drop,
        ulimits,
        sysctls,
        devices,
        privileged,
        pids_limit,
        mounts,
        network: _,
        pull_policy: _,
        // Resolved by the manager.
        image_digest: _,
        health_check,
        secrets,
        configs,
        registry_secret,
        no_new_privileges,
        readiness: _,
        ready_timeout,
        lease,
    } = container;
    let keys = match mode {
        Some(Mode::Global(v1::Global {})) => Keys::default().text("mode", "global".to_owned()),
        Some(Mode::Replicated(v1::Replicated { replicas })) => Keys::default().any("replicas", Some(json!(replicas))),
        None => Keys::default(),
    };
    let ulimit = |(name, v1::Ulimit { soft, hard })| (name, json!({"soft": soft, "hard": hard}));
    let (tmpfs, volumes): (Vec<_>, Vec<_>) =
        mounts.into_iter().partition(|mount| mount.r#type() == v1::MountType::Tmpfs);
    keys.text("image", image)
        .list("command", command)
        .list("args", args)
        .pairs("env", env)
        .text("stopSignal", stop_signal)
        .duration("stopTimeout", stop_timeout)
        .text("workingDir", working_dir)
        .text("user", user)
        .pairs("labels", labels)
        .text("hostname", hostname)
        .yes("readOnly", read_only)
        .yes("init", init)
        .list("capAdd", capabilities_add)
        .list("capDrop", capabilities_drop)
        .map("ulimits", ulimits.into_iter().map(ulimit).collect())
        .pairs("sysctls", sysctls)
        .list("devices", devices.into_iter().map(device_of))
        .yes("privileged", privileged)
        .any("noNewPrivileges", no_new_privileges.map(Value::Bool))
        .list("volumes", volumes.into_iter().map(volume_of))
        .list("tmpfs", tmpfs.into_iter().map(tmpfs_of))
        .any(
            "network",
            match network {
                v1::NetworkMode::Host => Some("host".into()),
                v1::NetworkMode::None => Some("none".into()),
                v1::NetworkMode::Cluster | v1::NetworkMode::Unspecified => None,
            },
        )
        .any(
            "pullPolicy",
            match pull_policy {
                v1::PullPolicy::Always => Some("Always".into()),
                v1::PullPolicy::Never => Some("Never".into()),
                v1::PullPolicy::IfNotPresent | v1::PullPolicy::Unspecified => None,
            },
        )
        .any("healthCheck", health_check.and_then(check_of))
        .list("secrets", secrets.into_iter().map(secret_of))
        .list("configs", configs.into_iter().map(secret_of))
        .text("registrySecret", registry_secret)
        .map("resources", resources_of(resources.unwrap_or_default(), pids_limit))
        .any("restartPolicy", restart.map(restart_of))
        .list("ports", ports.into_iter().map(port_of))
        .any("endpointMode", (endpoint_mode == v1::EndpointMode::Dnsrr).then(|| "dnsrr".into()))
        .list("constraints", constraints)
        .duration("lostAfter", lost_after)
        .duration("lease", lease)
        .any(
            "readiness",
            match readiness {
                v1::ReadinessCondition::Listening => Some("listening".into()),
                v1::ReadinessCondition::Running => Some("running".into()),
                v1::ReadinessCondition::Health => Some("health".into()),
                v1::ReadinessCondition::Unspecified => None,
            },
        )
        .duration("readyTimeout", ready_timeout)
        .duration("drainDelay", drain_delay)
        .map("updateConfig", update_of(update_config.unwrap_or_default()))
        .0
}

fn update_of(update: v1::UpdateConfig) -> Map<String, Value> {
    let order = match update.order() {
        v1::UpdateOrder::StartFirst => "start-first",
        v1::UpdateOrder::StopFirst => "stop-first",
        v1::UpdateOrder::Unspecified => "",
    };
    let v1::UpdateConfig { order: _, monitor } = update;
    Keys::default().text("order", order.to_owned()).duration("monitor", monitor).0
}

fn device_of(v1::Device { source, target, permissions }: v1::Device) -> String {
    match (target.as_str(), permissions.as_str()) {
        ("", "") => source,
        (target, "") => format!("{source}:{target}"),
        (target, permissions) => format!("{source}:{target}:{permissions}"),
    }
}

fn volume_of(
    v1::Mount { r#type: _, source, target, read_only, size_bytes: _, mode: _ }: v1::Mount,
) -> Map<String, Value> {
    Keys::default().text("source", source).text("target", target).yes("readOnly", read_only).0
}

fn tmpfs_of(
    v1::Mount { r#type: _, source: _, target, read_only: _, size_bytes, mode }: v1::Mount,
) -> Map<String, Value> {
    Keys::default().text("target", target).bytes("size", size_bytes).mode("mode", mode).0
}

fn check_of(check: v1::HealthCheck) -> Option<Value> {
    let v1::HealthCheck { check, interval, timeout, retries, start_period } = check;
    let endpoint = |scheme: &str, port: u32, path: &str| format!("{scheme}://localhost:{port}{path}");
    let keys = match check? {
        Check::Http(v1::HttpCheck { port, path, tls, headers }) => {
            let scheme = if tls { "https" } else { "http" };
            let keys = Keys::default().text("type", scheme.to_owned()).text("endpoint", endpoint(scheme, port, &path));
            keys.pairs("headers", headers)
        }
        Check::Tcp(v1::TcpCheck { port }) => {
            Keys::default().text("type", "tcp".to_owned()).text("endpoint", endpoint("tcp", port, ""))
        }
        Check::Grpc(v1::GrpcCheck { port, service }) => {
            let path = if service.is_empty() { String::new() } else { format!("/{service}") };
            Keys::default().text("type", "grpc".to_owned()).text("endpoint", endpoint("grpc", port, &path))
        }
        Check::Exec(v1::ExecCheck { command }) => {
            Keys::default().text("type", "exec".to_owned()).list("command", command)
        }
    };
    let keys = keys.duration("interval", interval).duration("timeout", timeout).number("retries", retries);
    Some(Value::Object(keys.duration("startPeriod", start_period).0))
}

fn secret_of(secret: v1::SecretMount) -> Map<String, Value> {
    let on_update = secret.on_update();
    let v1::SecretMount { source, target, mode, uid, gid, on_update: _, signal, user, group, env } = secret;
    let whose = |name: String, number: u32| if name.is_empty() && number != 0 { number.to_string() } else { name };
    let on_update = match on_update {
        v1::OnUpdate::None => "none",
        v1::OnUpdate::Signal => "signal",
        v1::OnUpdate::Restart | v1::OnUpdate::Unspecified => "",
    };
    Keys::default()
        .text("source", source)
        .text("target", target)
        .mode("mode", mode)
        .text("uid", whose(user, uid))
        .text("gid", whose(group, gid))
        .text("onUpdate", on_update.to_owned())
        .text("signal", signal)
        .text("env", env)
        .0
}

fn resources_of(resources: v1::Resources, pids: i64) -> Map<String, Value> {
    let v1::Resources { reservations, limits } = resources;
    let amounts = |amounts: Option<v1::ResourceAmounts>| {
        let v1::ResourceAmounts { cpu_millis, memory_bytes } = amounts.unwrap_or_default();
        let cpus = (cpu_millis != 0).then(|| Value::String(format!("{}", cpu_millis as f64 / 1000.0)));
        Keys::default().any("cpus", cpus).bytes("memory", memory_bytes).0
    };
    Keys::default().map("reservations", amounts(reservations)).map("limits", amounts(limits)).number("pids", pids).0
}

fn restart_of(policy: v1::RestartPolicy) -> Value {
    let condition = match policy.condition() {
        v1::RestartCondition::Any | v1::RestartCondition::Unspecified => "any",
        v1::RestartCondition::OnFailure => "on-failure",
        v1::RestartCondition::Never => "never",
    };
    let v1::RestartPolicy { condition: _, delay, max_attempts } = policy;
    let keys = Keys::default().text("condition", condition.to_owned()).duration("delay", delay);
    Value::Object(keys.number("maxAttempts", max_attempts).0)
}

fn port_of(port: v1::Port) -> Map<String, Value> {
    let (protocol, mode) = (port.protocol(), port.publish_mode());
    let v1::Port { name, container_port, host_port, host_ip, protocol: _, publish_mode: _ } = port;
    Keys::default()
        .text("name", name)
        .number("containerPort", container_port)
        .number("hostPort", host_port)
        .text("hostIP", host_ip)
        .any("protocol", (protocol == v1::Protocol::Udp).then(|| "udp".into()))
        .any("publishMode", (mode == v1::PublishMode::Host).then(|| "host".into()))
        .0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Object, Source, object};

    /// Every key of the documented manifest.
    const FULL: &str = r#"
apiVersion: warren.io/v1
kind: Service
metadata: {name: full, labels: {tier: front, version: "1.10"}}
spec:
  image: registry.example.org/app:1.2
  replicas: 0
  command: [/bin/app, "--flag=a b"]
  args: ["no", "1", ""]
  env: {PORT: "8080", EMPTY: "", MULTI: "a\nb: c"}
  labels: {of: container}
  workingDir: /srv
  user: "1000:www-data"
  hostname: app
  readOnly: true
  init: true
  capAdd: [NET_ADMIN]
  capDrop: [ALL]
  ulimits: {nofile: {soft: 1024, hard: -1}}
  sysctls: {net.core.somaxconn: "512"}
  devices: ["/dev/fuse", "/dev/a:/dev/b", "/dev/a::r"]
  privileged: true
  noNewPrivileges: false
  stopSignal: SIGQUIT
  stopTimeout: 1500ms
  ports:
    - {name: http, containerPort: 80, hostPort: 8080}
    - {containerPort: 53, hostPort: 53, protocol: udp, publishMode: host}
  endpointMode: dnsrr
  network: host
  secrets: [plain, {source: s, target: /run/s, mode: "0440", uid: www-data, gid: "33", onUpdate: signal, signal: HUP}]
  configs: [{source: c, onUpdate: none}]
  registrySecret: pull
  pullPolicy: Always
  volumes: ["data:/data:ro", "/srv/files:/files"]
  tmpfs: ["/tmp:size=64M,mode=1777", /run]
  healthCheck: {type: http, endpoint: "http://localhost:80/up?x=1", headers: {Host: a.b}, interval: 1m, timeout: 2s, retries: 4, startPeriod: 250ms}
  resources: {reservations: {cpus: 0.25, memory: 100000}, limits: {cpus: 2, memory: 3G}, pids: 100}
  restartPolicy: {condition: on-failure, delay: 2s, maxAttempts: 3}
  constraints: ["node.labels.zone==a"]
  lostAfter: 2m
  lease: 30s
  readiness: listening
  readyTimeout: 1m
  drainDelay: 250ms
  updateConfig: {order: stop-first}
"#;

    fn parsed(text: &str) -> v1::ServiceSpec {
        let source = Source { file: "m.yaml".into(), lines_before: 0, text: text.to_owned() };
        match object(&source).1 {
            Ok(Object::Service(spec)) => *spec,
            Ok(_) => panic!("not a service"),
            Err(invalid) => panic!("{}", invalid[0].shown(&source, "")),
        }
    }

    fn written(spec: v1::ServiceSpec) -> String {
        serde_saphyr::to_string(&manifest_of(&v1::Service { spec: Some(spec), ..Default::default() })).expect("YAML")
    }

    #[test]
    fn a_written_manifest_parses_to_the_same_spec() {
        let global = "apiVersion: v1\nkind: Service\nmetadata: {name: g}\nspec: {image: a, mode: global}";
        let checks = ["tcp://:5432", "grpc://:50051/a.B", "grpc://:1", "https://:443/", "exec:pg_isready -q"];
        let checked = checks.map(|check| {
            format!("apiVersion: v1\nkind: Service\nmetadata: {{name: c}}\nspec: {{image: a, healthCheck: {check:?}}}")
        });
        for text in [FULL, global].into_iter().chain(checked.iter().map(String::as_str)) {
            let spec = parsed(text);
            let yaml = written(spec.clone());
            assert_eq!(parsed(&yaml), spec, "{yaml}");
        }
        // `FULL` has every key of a manifest, so a key that is not written is noticed here.
        let keys = manifest_of(&v1::Service { spec: Some(parsed(FULL)), ..Default::default() });
        let keys = keys["spec"].as_object().expect("a map").keys().cloned().collect::<Vec<_>>();
        let documented = FULL.lines().filter_map(|line| line.strip_prefix("  ")?.split_once(':')).map(|(key, _)| key);
        let mut documented: Vec<_> = documented.filter(|key| !key.starts_with(' ')).collect();
        documented.sort_unstable();
        assert_eq!(keys, documented);
    }

    #[test]
    fn a_written_ingress_parses_to_the_same_spec() {
        let text = r#"
apiVersion: warren.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  rules:
  - host: a.example
    paths:
    - path: /
      methods: [GET]
      headers: {x-canary: "1"}
      query: {v: "2"}
      backends: [{service: web, port: 80, weight: 9}, {service: web-next, port: 80}, {service: old, port: 80, weight: 0}]
    - {path: /api, serviceName: api, servicePort: 8000, mirror: {service: api-next, port: 8000, percent: 0}}
    - {path: /old, redirect: {host: b.example}}
    - {path: /gone, respond: {status: 410}}
    - {path: '/users/\d+', pathType: RegularExpression, serviceName: api, servicePort: 8000}
    - {path: /robots.txt, pathType: Exact, respond: {body: "User-agent: *\nDisallow: /\n", contentType: text/plain}}
  tls: {secretName: certificate, clientCaSecret: partners}
  forwardAuth: {service: auth, port: 9091, path: "/verify?a=b", responseHeaders: [Remote-User]}
  compress: true
  timeouts: {request: 1m, backendRequest: 1500ms}
  maxConcurrentRequests: 50
  balancing: hash
  hashKey: {cookie: session}
  preferSameNode: true
  backendProtocol: h2c
  rateLimit: {requestsPerSecond: 5, key: {header: X-Api-Key}}
  retry: {codes: [502, 503], attempts: 2, backoff: 50ms}
  errorPages: [{codes: [502, 503], body: "<p>Sorry</p>", contentType: text/html, forContainers: true}]
  pause: 30s
  deniedClients: [192.0.2.0/24]
  cors:
    allowOrigins: ["https://*.example.com"]
    allowMethods: [PUT]
    allowHeaders: ["*"]
    exposeHeaders: [ETag]
    allowCredentials: true
    maxAge: 1h
  requestHeaders: {set: {X-Team: shop}, add: {Via: 1.1 shop}, remove: [Cookie]}
"#;
        let parsed = |text: &str| {
            let source = Source { file: "m.yaml".into(), lines_before: 0, text: text.to_owned() };
            match object(&source).1 {
                Ok(Object::Ingress(spec)) => spec,
                other => panic!("not an ingress: {other:?}"),
            }
        };
        let passed = text
            .replace("{secretName: certificate, clientCaSecret: partners}", "{passthrough: true, proxyProtocol: true}");
        let tcp = parsed(
            "apiVersion: warren.io/v1\nkind: Ingress\nmetadata: {name: db}\nspec:\n  tcp: {port: 5432, backends: \
             [{service: db, port: 5433}], proxyProtocol: true, acceptProxyProtocol: true}",
        );
        let written = manifest_of_ingress(&v1::Ingress { spec: Some(*tcp.clone()), ..Default::default() });
        assert!(tcp.tcp.is_some() && parsed(&written.to_string()) == tcp, "{written}");
        for text in [text, &passed] {
            let spec = parsed(text);
            let weights: Vec<_> = spec.rules[0].paths[0].backends.iter().map(|backend| backend.weight).collect();
            assert_eq!(weights, [Some(9), None, Some(0)]);
            assert!(spec.forward_auth.is_some() && spec.compress);
            assert_eq!(spec.tls.as_ref().is_some_and(|tls| tls.passthrough && tls.proxy_protocol), text == passed);
            let ingress = v1::Ingress { spec: Some(*spec.clone()), ..Default::default() };
            let yaml = serde_saphyr::to_string(&manifest_of_ingress(&ingress)).expect("YAML");
            assert_eq!(parsed(&yaml), spec, "{yaml}");
        }
    }

    #[test]
    fn a_minimal_service_gives_a_minimal_manifest() {
        let text = "apiVersion: v1\nkind: Service\nmetadata: {name: g}\nspec: {image: a}";
        assert_eq!(Value::Object(spec_of(parsed(text))), json!({"image": "a", "replicas": 1}));
        assert_eq!(bytes_of(64 << 20), "64M");
        assert_eq!(bytes_of(3 << 30), "3G");
        assert_eq!(bytes_of(1500), "1500");
    }
}
