//! Cron schedules in time zones. The state machine never evaluates them: managers may have different time zone rules.

use croner::{
    Cron, CronError,
    parser::{CronParser, FixedTimeRule},
};
use jiff::{ZonedDateTime, tz::TimeZone};
use warren_manager_state::clock::Timestamp;
use warren_proto::v1;

const NAMES: [&str; 7] = ["@hourly", "@daily", "@midnight", "@weekly", "@monthly", "@yearly", "@annually"];

/// The times at which a job runs.
#[derive(Debug)]
pub struct Schedule {
    cron: Cron,
    zone: TimeZone,
}

/// Finds a time zone by its IANA name; no name is UTC. Without the machine's rules for it, the built-in ones apply.
pub fn time_zone(name: &str) -> Option<TimeZone> {
    if name.is_empty() {
        return Some(TimeZone::UTC);
    }
    // Only built-in names mean the same to every manager, unlike `localtime`.
    let built_in = jiff::tz::TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !zone.is_unknown())?;
    Some(TimeZone::get(name).unwrap_or(built_in))
}

/// Rewrites a name like `@DAILY` in lower case, and removes white space around it and around the time zone. This must
/// happen before they are stored: a leader of an earlier version reads no other spelling, and would start no runs.
pub fn normalize(expression: &mut String, zone: &mut String) {
    // Other expressions stay as written, so that they still equal those that are stored.
    let name = expression.trim().to_ascii_lowercase();
    if NAMES.contains(&name.as_str()) {
        *expression = name;
    }
    // A blank zone is a mistake, and must not become UTC.
    let trimmed = zone.trim().to_owned();
    if !trimmed.is_empty() {
        *zone = trimmed;
    }
}

impl Schedule {
    /// Parses a cron expression. The error says what is wrong with it.
    pub fn new(expression: &str, zone: TimeZone) -> Result<Self, String> {
        if !NAMES.contains(&expression) && !(5..=6).contains(&expression.split_whitespace().count()) {
            return Err(
                "use minute, hour, day, month and weekday, like \"30 2 * * *\", or a name like @daily".to_owned()
            );
        }
        // With this rule, `30 2,14 * * *` too runs twice on the days when the clocks change.
        let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard).build();
        let cron = parser.parse(expression).map_err(|error| match error {
            CronError::InvalidPattern(why) | CronError::ComponentError(why) => why.trim_end_matches('.').to_lowercase(),
            _ => "a field has an unknown name or character".to_owned(),
        })?;
        Ok(Self { cron, zone })
    }

    /// Returns a job's schedule, unless it has none or is suspended.
    pub fn of(config: &v1::JobConfig) -> Option<Self> {
        if config.suspended || config.schedule.is_empty() {
            return None;
        }
        Self::new(&config.schedule, time_zone(&config.time_zone)?).ok()
    }

    /// Returns the schedule of backups.
    pub fn of_backups(settings: &v1::BackupSettings) -> Option<Self> {
        Self::new(&settings.schedule, time_zone(&settings.time_zone)?).ok()
    }

    /// Whether it has any times, unlike 30 February.
    pub fn ever_matches(&self) -> bool {
        /// A day in 4960. The library searches up to the year 5000, and the calendar repeats after 28 years.
        const LATE: Timestamp = Timestamp(94_360_000_000_000);
        self.after(LATE).is_some()
    }

    /// Returns its first time after `time`.
    pub fn after(&self, time: Timestamp) -> Option<Timestamp> {
        instant(&self.cron.find_next_occurrence(&self.local(time)?, false).ok()?)
    }

    /// Returns its last time up to and including `time`.
    pub(crate) fn latest(&self, time: Timestamp) -> Option<Timestamp> {
        instant(&self.cron.find_previous_occurrence(&self.local(time)?, true).ok()?)
    }

    fn local(&self, time: Timestamp) -> Option<ZonedDateTime> {
        let second = jiff::Timestamp::from_second(i64::try_from(time.0 / 1000).ok()?).ok()?;
        Some(second.to_zoned_datetime(self.zone.clone()))
    }
}

fn instant(local: &ZonedDateTime) -> Option<Timestamp> {
    local.timestamp().as_millisecond().try_into().ok().map(Timestamp)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the next three times in Berlin, in minutes after a midnight in UTC.
    fn times(expression: &str, day: &str) -> [u64; 3] {
        let schedule = Schedule::new(expression, time_zone("Europe/Berlin").expect("a zone")).expect("valid");
        let midnight = format!("{day}T00:00:00Z").parse::<jiff::Timestamp>().expect("a time").as_millisecond() as u64;
        let mut time = Timestamp(midnight);
        [(); 3].map(|()| {
            time = schedule.after(time).expect("a next time");
            assert_eq!([0, 999, 1000].map(|late| schedule.latest(time.shifted(late))), [Some(time); 3]);
            (time.0 - midnight) / 60_000
        })
    }

    #[test]
    fn a_time_of_day_comes_once_when_the_clocks_change() {
        // At 01:00 UTC, the clocks go from 02:00 to 03:00 in March, and from 03:00 to 02:00 in October.
        assert_eq!(times("30 2 * * *", "2026-03-29"), [60, 1470, 2910]);
        assert_eq!(times("30 2 * * *", "2026-10-25"), [30, 1530, 2970]);
        assert_eq!(times("30 2,14 * * *", "2026-03-29"), [60, 750, 1470]);
        assert_eq!(times("30 2,14 * * *", "2026-10-25"), [30, 810, 1530]);
    }

    #[test]
    fn an_interval_goes_on_when_the_clocks_change() {
        for day in ["2026-03-29", "2026-10-25"] {
            assert_eq!(times("@hourly", day), [60, 120, 180]);
            assert_eq!(times("0 */30 * * * *", day), [30, 60, 90]);
        }
    }
}
