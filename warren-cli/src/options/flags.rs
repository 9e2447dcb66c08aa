//! Translates field names in errors of managers to the options of `create` and `update` commands.

use tonic::{Code, Status};
use warren_proto::details::{Details, Violation};

use crate::error::Error;

/// The beginnings of fields' names, with their options; a longer one precedes a shorter one.
const OPTIONS: &[(&str, &str)] = &[
    ("spec.name", "NAME"),
    ("spec.labels", "--label"),
    ("spec.replicated", "--replicas"),
    ("spec.autoscale.min_replicas", "--autoscale-min"),
    ("spec.autoscale.max_replicas", "--autoscale-max"),
    ("spec.autoscale.cpu_millis", "--autoscale-cpu"),
    ("spec.autoscale.requests_per_second", "--autoscale-requests"),
    ("spec.autoscale.idle_after", "--idle-after"),
    ("spec.autoscale", "autoscaling"),
    ("spec.follow_image.min_age", "--follow-image-min-age"),
    ("spec.follow_image", "--follow-image"),
    ("spec.ports", "--publish"),
    ("spec.allow_from", "--allow-from"),
    ("spec.constraints", "--constraint"),
    ("spec.endpoint_mode", "--endpoint-mode"),
    ("spec.lost_after", "--lost-after"),
    ("spec.drain_delay", "--drain-delay"),
    ("spec.update_config.order", "--update-order"),
    ("spec.update_config.monitor", "--update-monitor"),
    ("spec.update_config.strategy", "--strategy"),
    ("spec.update_config.max_surge", "--max-surge"),
    ("spec.update_config.max_unavailable", "--max-unavailable"),
    ("spec.update_config.parallelism", "--update-parallelism"),
    ("spec.update_config.delay", "--update-delay"),
    ("spec.update_config.progress_deadline", "--progress-deadline"),
    ("spec.update_config.on_failure", "--on-failure"),
    ("spec.update_config.failure_threshold_percent", "--failure-threshold"),
    ("spec.update_config.canary_steps", "--canary-steps"),
    ("spec.update_config.canary_stability_window", "--canary-window"),
    ("spec.update_config.blue_green_grace_period", "--blue-green-grace"),
    ("spec.update_config.probation", "--probation"),
    ("spec.update_config.promotion", "--promotion"),
    ("spec.depends_on", "--depends-on"),
    ("spec.placement.spread", "--spread"),
    ("spec.placement.max_per_node", "--max-per-node"),
    ("spec.job.retries", "--retries"),
    ("spec.job.deadline", "--deadline"),
    ("spec.job.schedule", "--schedule"),
    ("spec.job.time_zone", "--time-zone"),
    ("spec.job.overlap", "--overlap"),
    ("spec.job.missed", "--missed"),
    ("spec.job.keep", "--keep"),
    ("spec.restart.delay", "--restart-delay"),
    ("spec.restart.max_attempts", "--restart-max-attempts"),
    ("spec.restart", "--restart"),
    ("spec.resources.limits.cpu_millis", "--limit-cpu"),
    ("spec.resources.limits.memory_bytes", "--limit-memory"),
    ("spec.resources.reservations.cpu_millis", "--reserve-cpu"),
    ("spec.resources.reservations.memory_bytes", "--reserve-memory"),
    ("spec.container.image", "--image"),
    ("spec.container.command", "--command"),
    ("spec.container.args", "ARGS"),
    ("spec.container.env", "--env"),
    ("spec.container.labels", "--container-label"),
    ("spec.container.stop_signal", "--stop-signal"),
    ("spec.container.stop_timeout", "--stop-timeout"),
    ("spec.container.working_dir", "--workdir"),
    ("spec.container.user", "--user"),
    ("spec.container.hostname", "--hostname"),
    ("spec.container.pids_limit", "--limit-pids"),
    ("spec.container.ulimits", "--ulimit"),
    ("spec.container.sysctls", "--sysctl"),
    ("spec.container.devices", "--device"),
    ("spec.container.mounts", "--mount"),
    ("spec.container.secrets", "--secret"),
    ("spec.container.configs", "--config"),
    ("spec.container.capabilities_add", "--cap-add"),
    ("spec.container.capabilities_drop", "--cap-drop"),
    ("spec.container.privileged", "--privileged"),
    ("spec.container.network", "--network"),
    ("spec.container.registry_secret", "--registry-secret"),
    ("spec.container.pull_policy", "--pull"),
    ("spec.container.readiness", "--readiness"),
    ("spec.container.ready_timeout", "--ready-timeout"),
    ("spec.container.lease", "--lease"),
    ("spec.container.health_check.interval", "--health-interval"),
    ("spec.container.health_check.timeout", "--health-timeout"),
    ("spec.container.health_check.retries", "--health-retries"),
    ("spec.container.health_check.start_period", "--health-start-period"),
    ("spec.container.health_check", "--health"),
    ("spec.rules[0].host", "--host"),
    ("spec.rules[0].paths[0].path", "--path"),
    ("spec.rules[0].paths[0].backend.service_name", "--service"),
    ("spec.rules[0].paths[0].backend.port", "--port"),
    ("spec.tcp.port", "--tcp-port"),
    ("spec.tcp.backends[0].service_name", "--service"),
    ("spec.tcp.backends[0].port", "--port"),
    ("spec.tls.secret_name", "--tls-secret"),
    ("spec.tls.auto_issue", "--auto-issue"),
    ("spec.tls.allow_http", "--allow-http"),
    ("spec.tls.email", "--email"),
    ("spec.pause", "--for"),
    ("spec.certificate", "--cert"),
    ("spec.private_key", "--key"),
    ("spec.hosts", "--host"),
    ("spec.email", "--email"),
    ("driver_options", "--opt"),
    ("driver", "--driver"),
    ("exclusive", "--exclusive"),
    ("lease", "--lease"),
    ("labels", "--label"),
    ("node", "--node"),
    ("name", "NAME"),
];

/// Options whose values have keys, like `--mount target=/data`.
const KEYED: [&str; 4] = ["--mount", "--secret", "--config", "--opt"];

/// Converts a manager's error about a request of a `create` or `update` command.
pub(crate) fn named(status: Status) -> Error {
    if status.code() != Code::InvalidArgument {
        return status.into();
    }
    let Details { violations, omitted, .. } = Details::of(&status);
    if violations.is_empty() {
        return Error::Usage(status.message().to_owned());
    }
    let shown = violations.iter().map(|Violation { field, why, cause }| {
        // `--secret NAME` is the usual form, which has no key.
        let whole = field.strip_suffix(".source").filter(|_| *cause == warren_proto::v1::Cause::UnknownReference);
        format!("{}: {why}", option(whole.unwrap_or(field)))
    });
    let more = (omitted > 0).then(|| format!("and {omitted} more"));
    Error::Usage(shown.chain(more).collect::<Vec<_>>().join("; "))
}

/// Returns the option that sets a field, or else the field.
fn option(field: &str) -> String {
    let known = OPTIONS.iter().find_map(|(prefix, option)| Some((*option, field.strip_prefix(prefix)?)));
    let Some((option, rest)) = known else { return field.to_owned() };
    match rest.rsplit_once('.') {
        Some((_, key)) if KEYED.contains(&option) => format!("{option} {}", key.replace('_', "-")),
        _ => option.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_flags_instead_of_api_fields() {
        let violation = |field: &str, why: &str| Violation {
            field: field.to_owned(),
            why: why.to_owned(),
            cause: Default::default(),
        };
        let violations = vec![
            violation("spec.container.stop_signal", "\"a; name: b\" is not a signal"),
            violation("spec.ports[1].host_port", "0 is wrong"),
        ];
        let status = Details { violations, ..Default::default() }.status(Code::InvalidArgument, "invalid");
        assert_eq!(named(status).to_string(), "--stop-signal: \"a; name: b\" is not a signal; --publish: 0 is wrong");
        assert_eq!(option("spec.container.mounts[0].target"), "--mount target");
        assert_eq!(option("driver_options.type"), "--opt type");
        assert_eq!(option("something"), "something");
        // The first one that fits is used.
        for (i, (field, _)) in OPTIONS.iter().enumerate() {
            assert!(!OPTIONS[..i].iter().any(|(earlier, _)| field.starts_with(earlier)), "{field} is never found");
        }
    }
}
