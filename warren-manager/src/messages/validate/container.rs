//! Validates the container spec of a service.

use std::collections::BTreeSet;

use warren_proto::v1;
use warren_spec::{ExtraHost, ImageName, Policy, User};

use super::{Faults, Invalid, MAX_LIST, MAX_TEXT, entries, health, invalid, limited, text};

/// Maximum length of a hostname, the same as that of a DNS label.
const MAX_HOSTNAME: usize = 63;
/// The kernel's largest number of processes (PID_MAX_LIMIT).
const MAX_PIDS: i64 = 4 << 20;
/// containerd's limit for a label's name and value together.
const MAX_LABEL: usize = 4096;
/// Size of a tmpfs in bytes: at least a page of memory. The maximum is more than any node has.
const TMPFS_SIZES: std::ops::RangeInclusive<i64> = 4096..=1 << 50;
/// The bits that chmod(1) sets.
const MAX_MODE: u32 = 0o7777;
/// The kernel's limit for a path (PATH_MAX).
const MAX_PATH: usize = 4096;
/// Maximum number of environment variables. Runtimes search all of them to set each one.
const MAX_VARIABLES: usize = 9_000;

/// Validates a container's spec.
pub(super) fn check(spec: Option<v1::ContainerSpec>, policy: &Policy) -> Result<v1::ContainerSpec, Invalid> {
    let mut spec = spec.unwrap_or_default();
    for mount in spec.secrets.iter_mut().chain(&mut spec.configs) {
        if mount.on_update == v1::OnUpdate::Unspecified as i32 {
            mount.set_on_update(v1::OnUpdate::Restart);
        }
    }
    for mount in &mut spec.mounts {
        // `/data/` is the same directory.
        let end = mount.target.trim_end_matches('/').len();
        mount.target.truncate(end.max(1));
    }
    let mut faults = Faults::default();
    for checked in [
        image(&spec.image),
        words(&spec),
        labels(&spec),
        process(&spec),
        hostname(&spec.hostname),
        ulimits(&spec),
        sysctls(&spec),
        devices(&spec),
        mounts(&spec),
        network(&spec),
        lists(&spec),
        secrets(&spec),
        allowed(&spec, policy),
        spec.health_check.as_ref().map_or(Ok(()), health::check),
    ] {
        faults.take(checked);
    }
    if v1::PullPolicy::try_from(spec.pull_policy).is_err() {
        faults.take(invalid("spec.container.pull_policy", format!("{} is not known", spec.pull_policy)))
    }
    faults.end().map(|()| spec)
}

/// Validates how the container's first process runs and is stopped.
fn process(spec: &v1::ContainerSpec) -> Result<(), Invalid> {
    let mut faults = Faults::default();
    faults.take(spec.stop_timeout.as_ref().map_or(Ok(()), |it| limited("spec.container.stop_timeout", it).map(drop)));
    let mut need = |is_valid: bool, field: &'static str, why: String| {
        faults.take(if is_valid { Ok(()) } else { invalid(field, why) });
    };
    let signal = &spec.stop_signal;
    let is_signal = signal.is_empty() || warren_spec::signal(signal).is_some();
    need(is_signal, "spec.container.stop_signal", format!("{signal:?} is not a signal"));
    let directory = &spec.working_dir;
    let is_absolute = directory.is_empty() || warren_spec::absolute(directory);
    need(is_absolute, "spec.container.working_dir", format!("{directory:?} is not an absolute path"));
    if let Some(error) = spec.user.parse::<User>().err().filter(|_| !spec.user.is_empty()) {
        need(false, "spec.container.user", error.to_string());
    }
    let is_size = spec.shm_size_bytes == 0 || TMPFS_SIZES.contains(&spec.shm_size_bytes);
    need(is_size, "spec.container.shm_size_bytes", "is not between 4096 bytes and 1 PiB".to_owned());
    let is_limit = (0..=MAX_PIDS).contains(&spec.pids_limit);
    need(is_limit, "spec.container.pids_limit", format!("{} is not between 0 and {MAX_PIDS}", spec.pids_limit));
    for (field, names) in [
        ("spec.container.capabilities_add", &spec.capabilities_add),
        ("spec.container.capabilities_drop", &spec.capabilities_drop),
    ] {
        for name in names.iter().filter(|name| warren_spec::capability(name).is_none()) {
            need(false, field, format!("{name:?} is not a capability"));
        }
    }
    faults.end()
}

/// Checks all items, and returns the errors of all of them.
fn each<T>(items: impl IntoIterator<Item = T>, mut check: impl FnMut(T) -> Result<(), Invalid>) -> Result<(), Invalid> {
    let mut faults = Faults::default();
    for item in items {
        faults.take(check(item));
    }
    faults.end()
}

/// Validates the groups, and the entries of /etc/hosts and /etc/resolv.conf.
fn lists(spec: &v1::ContainerSpec) -> Result<(), Invalid> {
    entries("spec.container.extra_hosts", &spec.extra_hosts, |it| it.parse::<ExtraHost>().err())?;
    entries("spec.container.groups", &spec.groups, not_a_principal)?;
    entries("spec.container.dns_search", &spec.dns_search, |it| {
        (!warren_spec::is_alias(&it.trim_end_matches('.').to_ascii_lowercase()))
            .then(|| format!("{it:?} is not a domain"))
    })
}

/// Returns why a text cannot name a user or group.
fn not_a_principal(text: &str) -> Option<String> {
    (text.contains(':') || text.parse::<User>().is_err()).then(|| format!("{text:?} is neither a name nor a number"))
}

fn sysctls(spec: &v1::ContainerSpec) -> Result<(), Invalid> {
    each(&spec.sysctls, |(name, value)| {
        if warren_spec::sysctl(name).is_none() {
            return invalid("spec.container.sysctls", format!("{name:?} is not one of those that a container may set"));
        }
        // The values of all allowed sysctls are numbers, or lists or ranges of numbers.
        let is_number = |word: &str| word.parse::<i64>().is_ok();
        let mut words = value.split([' ', '\t', ',', '-']);
        if value.is_empty() || value.len() > 256 || !words.all(is_number) {
            return invalid("spec.container.sysctls", format!("{value:?} is not a value of {name}"));
        }
        Ok(())
    })
}

/// Checks that the policy allows what the container uses of its node.
fn allowed(spec: &v1::ContainerSpec, policy: &Policy) -> Result<(), Invalid> {
    let refused = |field: String| move |not: warren_spec::NotAllowed| Invalid::forbidden(field, &not);
    if spec.privileged {
        policy.privileged().map_err(refused("spec.container.privileged".to_owned()))?;
    }
    if spec.network() == v1::NetworkMode::Host {
        policy.host_network().map_err(refused("spec.container.network".to_owned()))?;
    }
    for name in &spec.capabilities_add {
        policy.capability(name).map_err(refused("spec.container.capabilities_add".to_owned()))?;
    }
    for (i, device) in spec.devices.iter().enumerate() {
        policy.device(&device.source).map_err(refused(format!("spec.container.devices[{i}].source")))?;
    }
    for (i, mount) in spec.mounts.iter().enumerate().filter(|(_, mount)| mount.r#type() == v1::MountType::Bind) {
        policy.host_path(&mount.source).map_err(refused(format!("spec.container.mounts[{i}].source")))?;
    }
    Ok(())
}

fn image(image: &str) -> Result<(), Invalid> {
    const FIELD: &str = "spec.container.image";
    if image.is_empty() {
        return invalid(FIELD, "is missing");
    }
    if image.len() > 255 {
        return invalid(FIELD, "is longer than 255 bytes");
    }
    image.parse::<ImageName>().map(drop).map_err(|error| Invalid::new(FIELD, error.to_string()))
}

fn variable(name: &str) -> bool {
    !name.is_empty() && !name.contains(['=', '\0'])
}

/// Validates the command, arguments and environment, which the kernel passes to the process.
fn words(spec: &v1::ContainerSpec) -> Result<(), Invalid> {
    const LONGEST: usize = warren_spec::MAX_STRING;
    if let Some((name, _)) = spec.env.iter().find(|(name, value)| name.len() + 1 + value.len() > LONGEST) {
        return invalid("spec.container.env", format!("{name:?} is longer than {LONGEST} bytes with its name"));
    }
    for (field, words) in [("spec.container.command", &spec.command), ("spec.container.args", &spec.args)] {
        if let Some(i) = words.iter().position(|word| word.len() > LONGEST) {
            return invalid(format!("{field}[{i}]"), format!("is longer than {LONGEST} bytes"));
        }
        if let Some(i) = words.iter().position(|word| word.contains('\0')) {
            return invalid(format!("{field}[{i}]"), "has a NUL byte, which is not allowed");
        }
    }
    if spec.env.len() > MAX_VARIABLES {
        return invalid("spec.container.env", format!("has more than {MAX_VARIABLES} variables"));
    }
    if let Some((name, _)) = spec.env.iter().find(|(_, value)| value.contains('\0')) {
        return invalid("spec.container.env", format!("the value of {name:?} has a NUL byte, which is not allowed"));
    }
    for key in spec.env.keys() {
        if !variable(key) {
            return invalid("spec.container.env", format!("{key:?} is not a variable's name"));
        }
    }
    let words = spec.command.iter().chain(&spec.args);
    if words.map(String::len).sum::<usize>() + text(&spec.env) > MAX_TEXT {
        let largest = if text(&spec.env) > MAX_TEXT / 2 { "env" } else { "args" };
        let why = format!("command, args and env are longer than {MAX_TEXT} bytes together");
        return invalid(format!("spec.container.{largest}"), why);
    }
    Ok(())
}

/// Prefixes of labels that the agent and containerd use themselves.
const RESERVED_LABELS: [&str; 2] = ["warren.", "containerd.io/"];

fn labels(spec: &v1::ContainerSpec) -> Result<(), Invalid> {
    const FIELD: &str = "spec.container.labels";
    for (name, value) in &spec.labels {
        if name.is_empty() || name.len() + value.len() > MAX_LABEL {
            return invalid(FIELD, format!("{name:?} is empty, or longer than {MAX_LABEL} bytes with its value"));
        }
        if RESERVED_LABELS.iter().any(|reserved| name.starts_with(reserved)) {
            return invalid(FIELD, format!("{name:?} is reserved"));
        }
    }
    if text(&spec.labels) > MAX_TEXT {
        return invalid(FIELD, format!("are longer than {MAX_TEXT} bytes together"));
    }
    Ok(())
}

fn hostname(hostname: &str) -> Result<(), Invalid> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'.';
    let ends_well = |name: &str| !name.starts_with(['-', '.']) && !name.ends_with(['-', '.']);
    if hostname.len() > MAX_HOSTNAME || !hostname.bytes().all(allowed) || !ends_well(hostname) {
        let why = format!("{hostname:?} is not a hostname: use at most {MAX_HOSTNAME} letters, digits, '-' and '.'");
        return invalid("spec.container.hostname", why);
    }
    Ok(())
}

fn ulimits(spec: &v1::ContainerSpec) -> Result<(), Invalid> {
    let mut seen = BTreeSet::new();
    for (name, limit) in &spec.ulimits {
        let field = format!("spec.container.ulimits[{name:?}]");
        let Some(known) = warren_spec::ulimit(name) else {
            return invalid(field, "unknown ulimit: use a name like nofile or nproc");
        };
        if !seen.insert(known) {
            return invalid(field, "is given twice");
        }
        let (soft, hard) = (limit.soft, limit.hard);
        if soft < -1 || hard < -1 {
            return invalid(field, "is negative; -1 is no limit");
        }
        if hard != -1 && (soft == -1 || soft > hard) {
            return invalid(field, format!("its soft limit {soft} is above its hard limit {hard}"));
        }
    }
    Ok(())
}

fn devices(spec: &v1::ContainerSpec) -> Result<(), Invalid> {
    if spec.devices.len() > MAX_LIST {
        return invalid("spec.container.devices", format!("are more than {MAX_LIST}"));
    }
    for (i, device) in spec.devices.iter().enumerate() {
        let field = |name: &str| format!("spec.container.devices[{i}].{name}");
        for (name, path) in [("source", &device.source), ("target", &device.target)] {
            let left_out = name == "target" && path.is_empty();
            if !left_out && (!warren_spec::absolute(path) || !warren_spec::inside(path, "/dev") || path == "/dev") {
                return invalid(field(name), format!("{path:?} is not a path below /dev"));
            }
        }
        let permissions: BTreeSet<char> = device.permissions.chars().collect();
        if permissions.len() != device.permissions.len() || !permissions.iter().all(|c| "rwm".contains(*c)) {
            return invalid(field("permissions"), format!("{:?} may have r, w and m, once each", device.permissions));
        }
    }
    Ok(())
}

/// Validates secrets, configs and the registry's credentials.
fn secrets(spec: &v1::ContainerSpec) -> Result<(), Invalid> {
    if !spec.registry_secret.is_empty() && !warren_spec::secret_name(&spec.registry_secret) {
        let why = format!("{:?} is not a secret's name", spec.registry_secret);
        return invalid("spec.container.registry_secret", why);
    }
    let mut variables: BTreeSet<&String> = spec.env.keys().collect();
    let mut faults = Faults::default();
    for (list, mounts) in [("secrets", &spec.secrets), ("configs", &spec.configs)] {
        if mounts.len() > MAX_LIST {
            return invalid(format!("spec.container.{list}"), format!("are more than {MAX_LIST}"));
        }
        let mut targets = BTreeSet::new();
        let checked = each(mounts.iter().enumerate(), |(i, mount)| {
            let field = |name: &str| format!("spec.container.{list}[{i}].{name}");
            if !warren_spec::secret_name(&mount.source) {
                return invalid(field("source"), format!("{:?} is not a valid name", mount.source));
            }
            if !mount.env.is_empty() {
                if !variable(&mount.env) {
                    return invalid(field("env"), format!("{:?} is not a variable's name", mount.env));
                }
                if !variables.insert(&mount.env) {
                    return invalid(field("env"), format!("{:?} is given twice", mount.env));
                }
                let plain = v1::SecretMount {
                    source: mount.source.clone(),
                    env: mount.env.clone(),
                    on_update: mount.on_update,
                    version: mount.version,
                    ..Default::default()
                };
                if *mount != plain {
                    return invalid(
                        field("env"),
                        "cannot be combined with target, mode, owner or signal, which are for files",
                    );
                }
                if mount.on_update() == v1::OnUpdate::Signal {
                    let why =
                        "signal is only for files, because a running process keeps its variables: use restart or none";
                    return invalid(field("on_update"), why);
                }
                return Ok(());
            }
            let target = if mount.target.is_empty() { &mount.source } else { &mount.target };
            let is_path = target != "/" && warren_spec::absolute(target);
            if !is_path && !warren_spec::secret_name(target) {
                let why = format!("{target:?} is neither a file's name nor an absolute path");
                return invalid(field("target"), why);
            }
            if is_path && NOT_TARGETS.iter().any(|own| warren_spec::inside(target, own)) {
                return invalid(field("target"), format!("{target:?} is reserved for the kernel's file systems"));
            }
            if !targets.insert(target) || spec.mounts.iter().any(|other| other.target == *target) {
                return invalid(field("target"), format!("{target:?} is given twice"));
            }
            // A secret must not reach the node's disk, and a copy cannot be updated.
            let can_be_copied = list == "configs" && is_path && mount.on_update() != v1::OnUpdate::Signal;
            if mount.copy && !can_be_copied {
                return invalid(field("copy"), "is only for a config with an absolute target and without a signal");
            }
            if mount.mode > 0o777 {
                return invalid(field("mode"), "is more than 0777");
            }
            for (name, principal) in [("user", &mount.user), ("group", &mount.group)] {
                if let Some(why) = not_a_principal(principal).filter(|_| !principal.is_empty()) {
                    return invalid(field(name), why);
                }
            }
            if v1::OnUpdate::try_from(mount.on_update).is_err() {
                return invalid(field("on_update"), format!("{} is not known", mount.on_update));
            }
            if !mount.signal.is_empty() && warren_spec::signal(&mount.signal).is_none() {
                return invalid(field("signal"), format!("{:?} is not a signal", mount.signal));
            }
            Ok(())
        });
        faults.take(checked);
    }
    faults.end()
}

fn network(spec: &v1::ContainerSpec) -> Result<(), Invalid> {
    let Ok(mode) = v1::NetworkMode::try_from(spec.network) else {
        return invalid("spec.container.network", format!("{} is not known", spec.network));
    };
    let of_network = spec.sysctls.keys().find(|name| warren_spec::sysctl(name).is_some_and(|known| known.network));
    match of_network {
        Some(name) if mode == v1::NetworkMode::Host => invalid(
            "spec.container.sysctls",
            format!("{name} cannot be set in network mode host: it would change the node's own setting"),
        ),
        _ => Ok(()),
    }
}

/// The kernel's own file systems, which a mount would break.
const NOT_TARGETS: [&str; 2] = ["/proc", "/sys"];

fn mounts(spec: &v1::ContainerSpec) -> Result<(), Invalid> {
    if spec.mounts.len() > MAX_LIST {
        return invalid("spec.container.mounts", format!("are more than {MAX_LIST}"));
    }
    let mut targets = BTreeSet::new();
    each(spec.mounts.iter().enumerate(), |(i, mount)| {
        let field = |name: &str| format!("spec.container.mounts[{i}].{name}");
        let target = mount.target.as_str();
        if !warren_spec::absolute(target) || target == "/" {
            return invalid(field("target"), format!("{target:?} is not an absolute path other than /"));
        }
        // Monitoring agents mount the node's /sys. The policy decides whether they may.
        let is_nodes_sys = mount.r#type() == v1::MountType::Bind && warren_spec::inside(target, "/sys");
        if !is_nodes_sys && NOT_TARGETS.iter().any(|own| warren_spec::inside(target, own)) {
            return invalid(field("target"), format!("{target:?} is reserved for the kernel's file systems"));
        }
        // A bind mount at /dev is allowed, so that a container can get the node's devices.
        if target == "/dev" && mount.r#type() != v1::MountType::Bind {
            return invalid(field("target"), "\"/dev\" has the container's devices; mount something below it");
        }
        if !targets.insert(target) {
            return invalid(field("target"), format!("{target:?} is mounted twice"));
        }
        let kind = v1::MountType::try_from(mount.r#type).unwrap_or_default();
        match kind {
            v1::MountType::Unspecified => return invalid(field("type"), "is missing or not known"),
            v1::MountType::Bind if !warren_spec::absolute(&mount.source) => {
                return invalid(field("source"), format!("{:?} is not an absolute path", mount.source));
            }
            v1::MountType::Tmpfs if !mount.source.is_empty() => {
                return invalid(field("source"), "not allowed for a tmpfs mount");
            }
            v1::MountType::Volume if !warren_spec::secret_name(&mount.source) => {
                return invalid(field("source"), format!("{:?} is not a volume's name", mount.source));
            }
            v1::MountType::Files if !mount.digest.starts_with("sha256:") || !warren_spec::is_digest(&mount.digest) => {
                return invalid(field("digest"), format!("{:?} is not a SHA-256 digest", mount.digest));
            }
            v1::MountType::Files if mount.source.len() > MAX_PATH || mount.source.contains(char::is_control) => {
                return invalid(field("source"), format!("is longer than {MAX_PATH} bytes or unprintable"));
            }
            v1::MountType::Tmpfs | v1::MountType::Bind | v1::MountType::Volume | v1::MountType::Files => {}
        }
        if !mount.digest.is_empty() && kind != v1::MountType::Files {
            return invalid(field("digest"), "is only for pushed files");
        }
        if mount.create_source && kind != v1::MountType::Bind {
            return invalid(field("create_source"), "is only for a directory of the node");
        }
        let is_tmpfs = kind == v1::MountType::Tmpfs;
        if mount.executable && !is_tmpfs {
            return invalid(field("executable"), "is only for a tmpfs");
        }
        if mount.size_bytes != 0 && (!is_tmpfs || !TMPFS_SIZES.contains(&mount.size_bytes)) {
            return invalid(field("size_bytes"), "is only for a tmpfs, and at least 4096 bytes");
        }
        if mount.size_percent != 0 && (!is_tmpfs || mount.size_bytes != 0 || mount.size_percent > 100) {
            return invalid(field("size_percent"), "is only for a tmpfs without another size, and at most 100");
        }
        for (name, id) in [("uid", mount.uid), ("gid", mount.gid)] {
            if id != 0 && (!is_tmpfs || id > warren_spec::MAX_ID) {
                return invalid(field(name), format!("is only for a tmpfs, and at most {}", warren_spec::MAX_ID));
            }
        }
        if mount.no_copy && kind != v1::MountType::Volume {
            return invalid(field("no_copy"), "is only for a volume");
        }
        if mount.mode != 0 && (!is_tmpfs || mount.mode > MAX_MODE) {
            return invalid(field("mode"), "is only for a tmpfs, and at most 07777");
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> v1::ContainerSpec {
        v1::ContainerSpec { image: "nginx".to_owned(), ..Default::default() }
    }

    fn refused(change: impl FnOnce(&mut v1::ContainerSpec)) -> String {
        let mut spec = spec();
        change(&mut spec);
        check(Some(spec), &Policy::default()).expect_err("refused").field.into_owned()
    }

    fn tmpfs(target: &str) -> v1::Mount {
        v1::Mount { r#type: v1::MountType::Tmpfs.into(), target: target.to_owned(), ..Default::default() }
    }

    fn pair<V>(name: &str, value: V) -> std::collections::BTreeMap<String, V> {
        [(name.to_owned(), value)].into()
    }

    #[test]
    fn all_invalid_fields_are_reported_at_once() {
        let mut spec = spec();
        spec.mounts = vec![tmpfs("/dev"), tmpfs("/data/"), tmpfs("/data")];
        (spec.stop_signal, spec.working_dir) = ("NOPE".to_owned(), "relative".to_owned());
        let refused = check(Some(spec), &Policy::default()).expect_err("four faults");
        let fields: Vec<_> = refused.all().map(|fault| fault.field.to_string()).collect();
        let expected = ["stop_signal", "working_dir", "mounts[0].target", "mounts[2].target"];
        assert_eq!(fields, expected.map(|field| format!("spec.container.{field}")));
    }

    #[test]
    fn every_invalid_field_is_rejected_and_named() {
        assert!(check(None, &Policy::default()).is_err_and(|error| error.field == "spec.container.image"));
        for image in ["UPPER", "a b", "nginx:", &"a".repeat(256)] {
            assert_eq!(refused(|spec| spec.image = image.to_owned()), "spec.container.image", "{image}");
        }
        assert_eq!(refused(|spec| spec.env = pair("A=B", String::new())), "spec.container.env");
        assert_eq!(refused(|spec| spec.env = pair("A", "x".repeat(131_070))), "spec.container.env");
        assert_eq!(refused(|spec| spec.args = vec!["x".repeat(131_072)]), "spec.container.args[0]");
        assert_eq!(refused(|spec| spec.args = vec!["a\0".to_owned()]), "spec.container.args[0]");
        assert_eq!(refused(|spec| spec.env = pair("A", "a\0".to_owned())), "spec.container.env");
        assert_eq!(refused(|spec| spec.stop_signal = "NOPE".to_owned()), "spec.container.stop_signal");
        for directory in ["relative", "/a/../b"] {
            assert_eq!(refused(|spec| spec.working_dir = directory.to_owned()), "spec.container.working_dir");
        }
        assert_eq!(refused(|spec| spec.user = "a b".to_owned()), "spec.container.user");
        assert_eq!(refused(|spec| spec.labels = pair("warren.service", String::new())), "spec.container.labels");
        for hostname in ["-a", "a_b", &"a".repeat(64)] {
            assert_eq!(refused(|spec| spec.hostname = hostname.to_owned()), "spec.container.hostname");
        }
        assert_eq!(refused(|spec| spec.pids_limit = -1), "spec.container.pids_limit");
        assert_eq!(refused(|spec| spec.privileged = true), "spec.container.privileged");
        assert_eq!(refused(|spec| spec.capabilities_add = vec!["NOPE".to_owned()]), "spec.container.capabilities_add");
        assert_eq!(
            refused(|spec| spec.capabilities_drop = vec!["NOPE".to_owned()]),
            "spec.container.capabilities_drop"
        );
        for (name, soft, hard) in [("files", 1, 1), ("nofile", 2, 1), ("nofile", -2, 1), ("nofile", -1, 1)] {
            let field = refused(|spec| spec.ulimits = pair(name, v1::Ulimit { soft, hard }));
            assert_eq!(field, format!("spec.container.ulimits[{name:?}]"));
        }
        for (name, value) in [("kernel.panic", "1"), ("net.core.somaxconn", "many"), ("net.core.somaxconn", "")] {
            assert_eq!(refused(|spec| spec.sysctls = pair(name, value.to_owned())), "spec.container.sysctls");
        }
        for source in ["/etc/passwd", "/dev", "/dev/../etc", "null"] {
            let device = v1::Device { source: source.to_owned(), ..Default::default() };
            assert_eq!(refused(|spec| spec.devices = vec![device]), "spec.container.devices[0].source", "{source}");
        }
        let device = v1::Device { source: "/dev/null".to_owned(), permissions: "rx".to_owned(), ..Default::default() };
        assert_eq!(refused(|spec| spec.devices = vec![device]), "spec.container.devices[0].permissions");
        for target in ["", "relative", "/", "/proc/x", "/sys", "/a/../b"] {
            let field = refused(|spec| spec.mounts = vec![tmpfs(target)]);
            assert_eq!(field, "spec.container.mounts[0].target", "{target}");
        }
        assert_eq!(refused(|spec| spec.mounts = vec![tmpfs("/a"), tmpfs("/a")]), "spec.container.mounts[1].target");
        let mount = v1::Mount { r#type: v1::MountType::Bind.into(), ..tmpfs("/a") };
        assert_eq!(refused(|spec| spec.mounts = vec![mount]), "spec.container.mounts[0].source");
        let mount = v1::Mount { r#type: 0, ..tmpfs("/a") };
        assert_eq!(refused(|spec| spec.mounts = vec![mount]), "spec.container.mounts[0].type");
        let mount = v1::Mount { size_bytes: 1, ..tmpfs("/a") };
        assert_eq!(refused(|spec| spec.mounts = vec![mount]), "spec.container.mounts[0].size_bytes");
        for source in ["", "../../etc/shadow", "a/b", ".."] {
            let mount = v1::SecretMount { source: source.to_owned(), ..Default::default() };
            assert_eq!(refused(|spec| spec.secrets = vec![mount.clone()]), "spec.container.secrets[0].source");
            assert_eq!(refused(|spec| spec.configs = vec![mount]), "spec.container.configs[0].source");
        }
        for target in ["../x", "a/b", "/proc/x", "/a/../b", "/"] {
            let mount = v1::SecretMount { source: "s".to_owned(), target: target.to_owned(), ..Default::default() };
            assert_eq!(refused(|spec| spec.secrets = vec![mount]), "spec.container.secrets[0].target", "{target}");
        }
        let mount = v1::SecretMount { source: "s".to_owned(), ..Default::default() };
        assert_eq!(refused(|spec| spec.secrets = vec![mount.clone(), mount]), "spec.container.secrets[1].target");
        assert_eq!(refused(|spec| spec.registry_secret = "../x".to_owned()), "spec.container.registry_secret");
        let check = |check| Some(v1::HealthCheck { check, ..Default::default() });
        let http = |port, path: &str| {
            let http = v1::HttpCheck { port, path: path.to_owned(), ..Default::default() };
            check(Some(v1::health_check::Check::Http(http)))
        };
        for (wrong, field) in [
            (check(None), "check"),
            (http(0, ""), "http.port"),
            (http(80, "no slash"), "http.path"),
            (check(Some(v1::health_check::Check::Tcp(v1::TcpCheck { port: 65536 }))), "tcp.port"),
            (check(Some(v1::health_check::Check::Exec(v1::ExecCheck::default()))), "exec.command"),
            (
                check(Some(v1::health_check::Check::Exec(v1::ExecCheck { command: vec!["x".repeat(200_000)] }))),
                "exec.command",
            ),
            (http(80, "/").map(|check| v1::HealthCheck { retries: 101, ..check }), "retries"),
        ] {
            assert_eq!(refused(|spec| spec.health_check = wrong), format!("spec.container.health_check.{field}"));
        }
        let host = |spec: &mut v1::ContainerSpec| {
            spec.network = v1::NetworkMode::Host.into();
            spec.sysctls = pair("net.core.somaxconn", "1".to_owned());
        };
        assert_eq!(refused(host), "spec.container.sysctls");
        assert_eq!(refused(|spec| spec.network = 99), "spec.container.network");
        assert_eq!(refused(|spec| spec.network = v1::NetworkMode::Host.into()), "spec.container.network");
        assert_eq!(
            refused(|spec| spec.capabilities_add = vec!["chown".to_owned(), "ALL".to_owned()]),
            "spec.container.capabilities_add"
        );
        let device = v1::Device { source: "/dev/fuse".to_owned(), ..Default::default() };
        assert_eq!(refused(|spec| spec.devices = vec![device]), "spec.container.devices[0].source");
        let mount = v1::Mount { r#type: v1::MountType::Bind.into(), source: "/".to_owned(), ..tmpfs("/a") };
        assert_eq!(refused(|spec| spec.mounts = vec![mount]), "spec.container.mounts[0].source");
        let mount = v1::Mount { mode: 0o10000, ..tmpfs("/a") };
        assert_eq!(refused(|spec| spec.mounts = vec![mount]), "spec.container.mounts[0].mode");
    }

    #[test]
    fn a_valid_spec_is_accepted_unchanged() {
        let spec = v1::ContainerSpec {
            user: "www-data:33".to_owned(),
            working_dir: "/srv".to_owned(),
            capabilities_add: vec!["cap_net_admin".to_owned()],
            capabilities_drop: vec!["ALL".to_owned()],
            ulimits: pair("nofile", v1::Ulimit { soft: 100, hard: -1 }),
            sysctls: pair("net.ipv4.ip_local_reserved_ports", "8080,9000-9100".to_owned()),
            mounts: vec![tmpfs("/tmp")],
            privileged: true,
            ..spec()
        };
        assert_eq!(check(Some(spec.clone()), &Policy::everything()), Ok(spec));
    }
}
