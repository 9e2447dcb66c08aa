//! Validation of what sets a job apart from a service.

use std::time::Duration;

use warren_proto::v1;

use super::{Faults, Invalid, invalid, known};
use crate::{
    control::schedule::{Schedule, time_zone},
    state::duration,
};

/// Maximum of `retries` and of `keep`. Each attempt of each kept run is a stored container.
const MAX_COUNT: u32 = 100;
const MAX_DEADLINE: Duration = Duration::from_secs(365 * 24 * 3600);
/// Maximum length of a schedule, in bytes.
const MAX_SCHEDULE: usize = 512;

/// Validates a spec if it is a job's.
pub(super) fn check(spec: &v1::ServiceSpec) -> Result<(), Invalid> {
    const CONSOLE: &str = "spec.container.console";
    let console = spec.container.as_ref().map_or(0, |container| container.console);
    let Some(config) = &spec.job else {
        return if console == 0 { Ok(()) } else { invalid(CONSOLE, "is for jobs, not for services") };
    };
    let mut faults = Faults::default();
    faults.take(known::<v1::Console>(CONSOLE, console));
    let of_services = [
        ("spec.replicated.replicas", matches!(spec.mode, Some(v1::service_spec::Mode::Replicated(_)))),
        ("spec.global", matches!(spec.mode, Some(v1::service_spec::Mode::Global(_)))),
        ("spec.restart", is_set(spec.restart.as_ref())),
        ("spec.update_config", is_set(spec.update_config.as_ref())),
        ("spec.drain_delay", spec.drain_delay.is_some()),
        ("spec.ports", !spec.ports.is_empty()),
        ("spec.stopped", spec.stopped),
        ("spec.backup", spec.backup.is_some()),
        ("spec.autoscale", spec.autoscale.is_some()),
        ("spec.follow_image", spec.follow_image.is_some()),
    ];
    for (field, _) in of_services.into_iter().filter(|(_, is_set)| *is_set) {
        faults.take(invalid(field, "is for services, not for jobs"))
    }
    for (field, count) in [("spec.job.retries", config.retries), ("spec.job.keep", config.keep)] {
        if count > MAX_COUNT {
            faults.take(invalid(field, format!("{count} is more than {MAX_COUNT}")))
        }
    }
    if config.deadline.is_some_and(|it| !(Duration::from_secs(1)..=MAX_DEADLINE).contains(&duration(&it))) {
        faults.take(invalid("spec.job.deadline", "is not between 1 s and 365 days"))
    }
    faults.take(known::<v1::OverlapPolicy>("spec.job.overlap", config.overlap));
    faults.take(known::<v1::MissedRunPolicy>("spec.job.missed", config.missed));
    faults.take(schedule(config));
    faults.end()
}

fn is_set<T: Default + PartialEq>(field: Option<&T>) -> bool {
    field.is_some_and(|value| *value != T::default())
}

fn schedule(config: &v1::JobConfig) -> Result<(), Invalid> {
    const FIELD: &str = "spec.job.schedule";
    let v1::JobConfig { schedule: text, time_zone: name, .. } = config;
    let Some(zone) = time_zone(name) else {
        return invalid("spec.job.time_zone", format!("{name:?} is not an IANA time zone, like Europe/Berlin"));
    };
    if text.is_empty() {
        return if name.is_empty() { Ok(()) } else { invalid("spec.job.time_zone", "needs a schedule") };
    }
    if text.len() > MAX_SCHEDULE {
        return invalid(FIELD, format!("is longer than {MAX_SCHEDULE} bytes"));
    }
    match Schedule::new(text, zone) {
        Ok(schedule) if schedule.ever_matches() => Ok(()),
        Ok(_) => invalid(FIELD, format!("{text:?} matches no date")),
        Err(why) => invalid(FIELD, format!("{text:?} is not a cron expression: {why}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedules_and_zones_are_refused_by_field() {
        let refused = |schedule: &str, zone: &str| {
            let job = v1::JobConfig { schedule: schedule.to_owned(), time_zone: zone.to_owned(), ..Default::default() };
            check(&v1::ServiceSpec { job: Some(job), ..Default::default() }).err().map(|invalid| invalid.field)
        };
        for valid in ["@daily", "0 0 29 2 *", "*/5 * * * * *", "0 9 * jan-mar mon-fri", "0 0 L * *"] {
            assert_eq!(refused(valid, "America/New_York"), None, "{valid}");
        }
        for text in [
            "0 0 30 2 *",
            "60 * * * *",
            "*/0 * * * *",
            "* * * *",
            "@reboot",
            " ",
            "0 0 0 1 1 * 2020",
            "0 0 * ä *",
            ", * * * *",
        ] {
            assert_eq!(refused(text, "").as_deref(), Some("spec.job.schedule"), "{text}");
        }
        for (text, zone) in [("@daily", "Berlin"), ("@daily", "localtime"), ("@daily", "Etc/Unknown"), ("", "UTC")] {
            assert_eq!(refused(text, zone).as_deref(), Some("spec.job.time_zone"), "{zone}");
        }
    }

    #[test]
    fn limits_and_fields_of_services_are_refused_together() {
        let spec = v1::ServiceSpec {
            job: Some(v1::JobConfig { retries: 101, deadline: Some(Duration::ZERO.into()), ..Default::default() }),
            restart: Some(v1::RestartPolicy { max_attempts: 1, ..Default::default() }),
            ports: vec![v1::Port::default()],
            ..Default::default()
        };
        let fields: Vec<_> = check(&spec).expect_err("invalid").all().map(|it| it.field.clone()).collect();
        assert_eq!(fields, ["spec.restart", "spec.ports", "spec.job.retries", "spec.job.deadline"]);
    }
}
