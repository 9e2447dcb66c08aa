//! Validation of the settings of backups: the cluster's, and a service's.

use warren_proto::v1;
use warren_spec::Stack;

use super::{Invalid, entries, health, invalid, known, object_name, timeout};
use crate::{
    control::schedule::{Schedule, normalize, time_zone},
    state::duration,
};

const NIGHTLY: &str = "0 3 * * *";
/// Of all rules together. The state has a record of each backup.
const MAX_KEPT: u64 = 1000;

pub(super) fn config(config: &mut v1::BackupConfig) -> Result<(), Invalid> {
    known::<v1::BackupMode>("spec.backup.mode", config.mode)?;
    if !config.command.is_empty() {
        health::command("spec.backup.command".to_owned(), &config.command)?;
    }
    for (field, wire) in
        [("spec.backup.timeout", &mut config.timeout), ("spec.backup.max_pause", &mut config.max_pause)]
    {
        timeout(field, wire)?;
        if wire.is_some_and(|wire| duration(&wire).is_zero()) {
            return invalid(field, "must be more than 0");
        }
    }
    Ok(())
}

/// Returns the settings with their defaults.
pub(crate) fn backup_settings(mut settings: v1::BackupSettings) -> Result<v1::BackupSettings, Invalid> {
    if settings.schedule.is_empty() {
        NIGHTLY.clone_into(&mut settings.schedule);
    }
    normalize(&mut settings.schedule, &mut settings.time_zone);
    let Some(zone) = time_zone(&settings.time_zone) else {
        return invalid("time_zone", format!("{:?} is not a time zone like Europe/Berlin", settings.time_zone));
    };
    if !Schedule::new(&settings.schedule, zone).map_err(|why| Invalid::new("schedule", why))?.ever_matches() {
        return invalid("schedule", "never matches");
    }

    let v1::BackupRetention { last, hourly, daily, weekly, monthly } =
        *settings.retention.get_or_insert(v1::BackupRetention::USUAL);
    if !(1..=MAX_KEPT).contains(&[last, hourly, daily, weekly, monthly].map(u64::from).iter().sum()) {
        return invalid("retention", format!("must keep between 1 and {MAX_KEPT} backups"));
    }
    entries("excluded", &settings.excluded, |entry| {
        let (_, name) = Stack::split(entry);
        let is_mount = entry.split_once(':').is_some_and(|(stack, _)| stack.parse::<Stack>().is_ok());
        (!is_mount && name != "*" && object_name(name).is_err())
            .then_some("use STACK/VOLUME or STACK/*, or STACK:SOURCE for a mount")
    })?;
    Ok(settings)
}
