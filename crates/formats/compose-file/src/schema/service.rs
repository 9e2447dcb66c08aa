//! The keys of a service.

use super::{
    common::{
        BOOL, BYTES, COMMAND, COUNT, DEVICE_REQUESTS, DURATION, FILE_REFERENCE, FLOAT, HOSTS, INTEGER, LABELS,
        ONE_OR_MORE, OPTIONS, SCALAR, SET, TEXT, TEXTS, ULIMITS, VARIABLES, by_key, by_name, by_text,
    },
    deploy::DEPLOY,
};
use crate::{
    convert,
    node::{Node, Value},
    paths,
    shape::{Shape, leaf, list, map, one_of, record},
    short,
};

pub(crate) const SERVICE: Shape = record(&[
    ("annotations", LABELS),
    ("attach", BOOL.kept()),
    ("blkio_config", BLOCK_IO),
    ("build", BUILD.short(|node, _| short::only("context", node))),
    ("cap_add", SET),
    ("cap_drop", SET),
    ("cgroup", one_of(&["host", "private"])),
    ("cgroup_parent", TEXT),
    ("command", COMMAND),
    ("configs", list(&FILE_REFERENCE).unique(|config| by_file("", config))),
    ("container_name", leaf(convert::container_name)),
    ("cpu_count", COUNT),
    ("cpu_percent", leaf(convert::between::<0, 100>)),
    ("cpu_period", INTEGER),
    ("cpu_quota", INTEGER),
    ("cpu_rt_period", INTEGER),
    ("cpu_rt_runtime", INTEGER),
    ("cpu_shares", INTEGER),
    ("cpus", FLOAT),
    ("cpuset", TEXT),
    ("credential_spec", record(&[("config", TEXT), ("file", TEXT), ("registry", TEXT)])),
    ("depends_on", map(&DEPENDENCY).short(short::dependencies)),
    ("deploy", DEPLOY.nullable()),
    ("develop", record(&[("watch", list(&WATCH))]).nullable()),
    ("device_cgroup_rules", SET),
    ("devices", list(&DEVICE.short(short::device)).unique(|device| by_key("target", device))),
    ("dns", ONE_OR_MORE.unique(by_name)),
    ("dns_opt", SET),
    ("dns_search", ONE_OR_MORE.unique(by_name)),
    ("domainname", TEXT),
    ("entrypoint", COMMAND),
    ("env_file", list(&ENV_FILE).short(short::single).unique(|file| by_key("path", file))),
    ("environment", VARIABLES),
    ("expose", list(&SCALAR).unique(by_text)),
    ("extends", EXTENDS),
    ("external_links", SET),
    ("extra_hosts", HOSTS),
    ("gpus", DEVICE_REQUESTS.short(short::gpus)),
    ("group_add", list(&SCALAR).unique(by_text)),
    ("healthcheck", HEALTH_CHECK),
    ("hostname", TEXT),
    ("image", TEXT),
    ("init", BOOL.kept()),
    ("ipc", TEXT),
    ("isolation", TEXT),
    ("label_file", ONE_OR_MORE),
    ("labels", LABELS),
    ("links", SET),
    ("logging", record(&[("driver", TEXT), ("options", OPTIONS)]).replaced_if(drivers_differ)),
    ("mac_address", TEXT),
    ("mem_limit", BYTES),
    ("mem_reservation", BYTES),
    ("mem_swappiness", BYTES),
    ("memswap_limit", BYTES),
    ("models", map(&record(&[("endpoint_var", TEXT), ("model_var", TEXT)]).nullable()).short(short::names)),
    ("network_mode", TEXT),
    ("networks", map(&ATTACHMENT.nullable()).short(short::names)),
    ("oom_kill_disable", BOOL),
    ("oom_score_adj", leaf(convert::between::<-1000, 1000>)),
    ("pid", TEXT.nullable()),
    ("pids_limit", INTEGER),
    ("platform", TEXT),
    ("ports", list(&PORT.short(short::port)).unique(by_binding)),
    ("post_start", list(&HOOK)),
    ("pre_start", list(&PRE_START_HOOK)),
    ("pre_stop", list(&HOOK)),
    ("privileged", BOOL),
    ("profiles", SET),
    (
        "provider",
        record(&[("options", map(&list(&SCALAR).short(short::single).replaced())), ("type", TEXT.required())]),
    ),
    ("pull_policy", leaf(convert::pull_policy)),
    ("pull_refresh_after", TEXT),
    ("read_only", BOOL),
    ("restart", TEXT),
    ("runtime", TEXT),
    ("scale", COUNT.kept()),
    ("secrets", list(&FILE_REFERENCE).unique(|secret| by_file("/run/secrets", secret))),
    ("security_opt", SET),
    ("shm_size", BYTES),
    ("stdin_open", BOOL),
    ("stop_grace_period", DURATION.kept()),
    ("stop_signal", TEXT),
    ("storage_opt", OPTIONS),
    ("sysctls", LABELS),
    ("tmpfs", ONE_OR_MORE.unique(by_name)),
    ("tty", BOOL),
    ("ulimits", ULIMITS),
    ("use_api_socket", BOOL),
    ("user", TEXT),
    ("userns_mode", TEXT),
    ("uts", TEXT),
    ("volumes", list(&MOUNT.short(short::mount)).unique(|mount| paths::clean(&by_key("target", mount)))),
    ("volumes_from", SET),
    ("working_dir", TEXT),
]);

pub(crate) const EXTENDS: Shape =
    record(&[("file", TEXT.nullable()), ("service", TEXT.required())]).short(|node, _| short::only("service", node));

const BUILD: Shape = record(&[
    ("additional_contexts", LABELS),
    ("args", VARIABLES),
    ("cache_from", TEXTS),
    ("cache_to", TEXTS),
    ("context", TEXT),
    ("dockerfile", TEXT),
    ("dockerfile_inline", TEXT),
    ("entitlements", TEXTS),
    ("extra_hosts", HOSTS),
    ("isolation", TEXT),
    ("labels", LABELS),
    ("network", TEXT),
    ("no_cache", BOOL),
    ("no_cache_filter", ONE_OR_MORE),
    ("platforms", TEXTS),
    ("privileged", BOOL),
    ("provenance", SCALAR),
    ("pull", BOOL),
    ("sbom", SCALAR),
    ("secrets", list(&FILE_REFERENCE)),
    ("shm_size", BYTES),
    ("ssh", TEXTS.short(short::mapping).unique(by_name)),
    ("tags", SET),
    ("target", TEXT),
    ("ulimits", ULIMITS),
]);

const BLOCK_IO: Shape = record(&[
    ("device_read_bps", RATES),
    ("device_read_iops", RATES),
    ("device_write_bps", RATES),
    ("device_write_iops", RATES),
    ("weight", COUNT),
    ("weight_device", list(&record(&[("path", TEXT.kept()), ("weight", COUNT.kept())]))),
]);
const RATES: Shape = list(&record(&[("path", TEXT.kept()), ("rate", BYTES.kept())]));

const DEPENDENCY: Shape = record(&[
    ("condition", CONDITION.or(|| "service_started".into())),
    ("required", BOOL.kept().or(|| true.into())),
    ("restart", BOOL),
]);
const CONDITION: Shape = one_of(&["service_started", "service_healthy", "service_completed_successfully"]);

const DEVICE: Shape = record(&[("permissions", TEXT), ("source", TEXT.required()), ("target", TEXT.required())]);

const ENV_FILE: Shape = record(&[("format", TEXT), ("path", TEXT.required()), ("required", BOOL.or(|| true.into()))])
    .short(|node, _| short::only("path", node));

const HEALTH_CHECK: Shape = record(&[
    ("disable", BOOL),
    ("interval", DURATION.kept()),
    ("retries", COUNT.kept()),
    ("start_interval", DURATION.kept()),
    ("start_period", DURATION.kept()),
    ("test", TEXTS.short(short::health_test).replaced()),
    ("timeout", DURATION.kept()),
]);

const ATTACHMENT: Shape = record(&[
    ("aliases", SET),
    ("driver_opts", OPTIONS),
    ("gw_priority", INTEGER),
    ("interface_name", TEXT),
    ("ipv4_address", TEXT),
    ("ipv6_address", TEXT),
    ("link_local_ips", SET),
    ("mac_address", TEXT),
    ("priority", INTEGER),
]);

const PORT: Shape = record(&[
    ("app_protocol", TEXT),
    ("host_ip", leaf(convert::address)),
    ("mode", TEXT.or(|| "ingress".into())),
    ("name", TEXT),
    ("protocol", TEXT.or(|| "tcp".into())),
    ("published", SCALAR),
    ("target", leaf(convert::between::<0, 65535>).required()),
]);

const MOUNT: Shape = record(&[
    ("bind", BIND),
    ("consistency", TEXT),
    ("image", record(&[("subpath", TEXT)])),
    ("read_only", BOOL),
    ("source", TEXT),
    ("target", TEXT.required()),
    ("tmpfs", record(&[("mode", COUNT), ("size", BYTES)])),
    ("type", one_of(&["bind", "volume", "tmpfs", "cluster", "npipe", "image"]).required()),
    ("volume", record(&[("labels", LABELS), ("nocopy", BOOL), ("subpath", TEXT)])),
]);

const BIND: Shape = record(&[
    ("create_host_path", BOOL.kept()),
    ("propagation", TEXT),
    ("recursive", one_of(&["enabled", "disabled", "writable", "readonly"])),
    ("selinux", one_of(&["z", "Z"])),
]);

const HOOK: Shape = record(&[
    ("command", COMMAND),
    ("environment", VARIABLES),
    ("privileged", BOOL),
    ("user", TEXT),
    ("working_dir", TEXT),
]);

const PRE_START_HOOK: Shape = record(&[
    ("command", COMMAND),
    ("environment", VARIABLES),
    ("image", TEXT),
    ("per_replica", BOOL),
    ("privileged", BOOL),
    ("user", TEXT),
    ("working_dir", TEXT),
]);

const WATCH: Shape = record(&[
    ("action", one_of(&["rebuild", "sync", "restart", "sync+restart", "sync+exec"]).required()),
    ("exec", HOOK.or(|| Value::EMPTY_MAP)),
    ("ignore", ONE_OR_MORE),
    ("include", ONE_OR_MORE),
    ("initial_sync", BOOL),
    ("path", TEXT.required()),
    ("target", TEXT),
]);

/// The options of one logging driver mean nothing to another.
fn drivers_differ(earlier: &Node, later: &Node) -> bool {
    earlier.get("driver").zip(later.get("driver")).is_some_and(|(earlier, later)| earlier != later)
}

/// Identifies a secret or config by its target, which by default is in `directory`.
fn by_file(directory: &str, reference: &Node) -> String {
    reference.get("target").map_or_else(|| format!("{directory}/{}", by_key("source", reference)), by_text)
}

fn by_binding(port: &Node) -> String {
    let address = port.str_of("host_ip").unwrap_or("0.0.0.0");
    let target = port.get("target").and_then(Node::as_i64).unwrap_or_default();
    format!("{address}:{}:{target}/{}", by_key("published", port), by_key("protocol", port))
}
