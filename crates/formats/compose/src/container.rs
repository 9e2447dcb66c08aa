//! A container's process, privileges and health check, with Docker's defaults.

use std::time::Duration;

use warren_proto::v1;

use crate::{context::Draft, field::Field, names::clean_path};

pub(crate) fn translate(draft: &mut Draft<'_>) {
    draft.container.docker_defaults = true;
    process(&draft.source, &mut draft.container);
    privileges(&draft.source, &mut draft.container);
    devices(draft);
    if !draft.is_job() {
        draft.container.health_check = health_check(&draft.source);
        draft.spec.update_config.get_or_insert_default().progress_deadline =
            draft.container.health_check.as_ref().and_then(progress_deadline).map(Into::into);
        draft.container.set_readiness(v1::ReadinessCondition::Settled);
        draft.spec.serve_unready = true;
    }
}

fn process(source: &Field<'_>, container: &mut v1::ContainerSpec) {
    container.command = source.texts("entrypoint");
    if container.command == [""] {
        container.command.clear();
    }
    container.no_entrypoint = container.command.is_empty() && source.get("entrypoint").is_some();
    container.args = source.texts("command");
    container.env = source.text_map("environment");
    container.labels = source.text_map("labels");
    container.working_dir = source.text("working_dir").map(|path| clean_path(&path)).unwrap_or_default();
    container.init = source.is_true("init");
    // A terminal keeps standard input open too, which is what most files want it for.
    container.stdin_open = source.is_true("stdin_open") || source.is_true("tty");
    container.stop_signal = source.text("stop_signal").unwrap_or_default();
    container.stop_timeout = source.duration("stop_grace_period");
    container.shm_size_bytes = source.integer("shm_size").unwrap_or(0);
    for (name, limit) in source.entries("ulimits") {
        let [soft, hard] = ["soft", "hard"].map(|key| limit.integer(key).or(limit.node.as_i64()).unwrap_or(0));
        container.ulimits.insert(name.to_owned(), v1::Ulimit { soft, hard });
    }
}

fn privileges(source: &Field<'_>, container: &mut v1::ContainerSpec) {
    // `${UID}:${GID}` often lacks a part, which Docker accepts.
    let user = source.text("user").unwrap_or_default();
    let user = if user.starts_with(':') { format!("0{user}") } else { user };
    container.user = user.trim_end_matches(':').to_owned();
    container.groups = source.texts("group_add");
    container.read_only = source.is_true("read_only");
    container.privileged = source.is_true("privileged");
    container.capabilities_add = source.texts("cap_add");
    container.capabilities_drop = source.texts("cap_drop");
    // Docker drops from ALL, whereas Warren adds last.
    if container.capabilities_add.iter().any(|name| name.eq_ignore_ascii_case("all")) {
        let dropped: Vec<_> = container.capabilities_drop.iter().filter_map(|it| warren_spec::capability(it)).collect();
        if !dropped.is_empty() {
            let left = warren_spec::CAPABILITIES.into_iter().filter(|name| !dropped.contains(name));
            container.capabilities_add = left.map(str::to_owned).collect();
        }
    }
    source.choice("runtime", &[("runc", ()), ("io.containerd.runc.v2", ())]);
    for (name, value) in source.entries("sysctls") {
        if warren_spec::sysctl(name).is_some() {
            container.sysctls.insert(name.to_owned(), value.to_text());
        } else {
            value.ignore("containers may not set this kernel parameter");
        }
    }
    container.no_new_privileges = Some(false);
    for option in source.items("security_opt") {
        let text = option.to_text();
        match text.split_once([':', '=']).unwrap_or((&text, "true")) {
            ("no-new-privileges", value) => container.no_new_privileges = Some(value != "false"),
            (_, "unconfined") | ("label", "disable") | ("apparmor", "docker-default") | ("seccomp", "builtin") => {
                option.ignore("the node's profiles apply to all containers that are not privileged");
            }
            _ => option.refuse("a service cannot have its own security profile: remove it to use the node's"),
        }
    }
}

fn devices(draft: &mut Draft<'_>) {
    for (i, device) in draft.source.items("devices").iter().enumerate() {
        let [source, target] = ["source", "target"].map(|key| device.text(key).unwrap_or_default());
        draft.trace(&format!("container.devices[{i}]"), device);
        draft.container.devices.push(v1::Device {
            source: source.trim_end_matches('/').to_owned(),
            target: target.trim_end_matches('/').to_owned(),
            permissions: device.text("permissions").unwrap_or_default(),
        });
    }
}

fn health_check(source: &Field<'_>) -> Option<v1::HealthCheck> {
    if source.is_true("healthcheck.disable") {
        return None;
    }
    let test = source.texts("healthcheck.test");
    let command = match test.split_first().map(|(kind, words)| (kind.as_str(), words)) {
        None => Vec::new(),
        Some(("NONE", _)) => return None,
        Some(("CMD-SHELL", words)) => [&["/bin/sh".to_owned(), "-c".to_owned()], words].concat(),
        Some((_, words)) => words.to_vec(),
    };
    Some(v1::HealthCheck {
        check: Some(v1::health_check::Check::Image(v1::ImageCheck { command })),
        interval: source.duration("healthcheck.interval"),
        timeout: source.duration("healthcheck.timeout"),
        retries: source.integer("healthcheck.retries").unwrap_or(0),
        start_period: source.duration("healthcheck.start_period"),
        keep_unhealthy: true,
    })
}

/// Returns a deadline for updates, if the default would pass before a starting container counts as unhealthy.
fn progress_deadline(check: &v1::HealthCheck) -> Option<Duration> {
    const DEFAULT: Duration = Duration::from_mins(10);
    const LONGEST: Duration = Duration::from_hours(24);
    let or = |wire: Option<pbjson_types::Duration>, seconds| {
        wire.and_then(|it| Duration::try_from(it).ok()).unwrap_or(Duration::from_secs(seconds)).min(LONGEST)
    };
    let retries = if check.retries == 0 { 3 } else { check.retries };
    let allowed = or(check.start_period, 0) + (or(check.interval, 30) + or(check.timeout, 30)) * retries;
    (allowed >= DEFAULT).then(|| (allowed + DEFAULT).min(LONGEST))
}
