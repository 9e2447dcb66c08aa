//! `warren backup ls` and `inspect`.

use std::time::Duration;

use tonic::Status;
use warren_proto::v1::{self, BackupState};
use warren_rollout::time::{span, unix};

use super::warn_of_uncovered;
use crate::{
    error::Error,
    options::filter::ListArguments,
    output::{self, Format, say, size},
};

pub(super) fn ls(mut list: v1::ListBackupsResponse, arguments: &ListArguments) -> Result<(), Error> {
    let backups = arguments.apply(std::mem::take(&mut list.backups))?;
    if output::print_structured(arguments.format(), &backups)? {
        return Ok(());
    }
    output::table(
        ["ID", "ENDED", "STATE", "VOLUMES", "SIZE", "ADDED", "DURATION", "PAUSE", "MESSAGE"],
        backups.iter().map(row),
    );
    if arguments.is_plain() {
        say!("");
        output::fields(&[settings(&list), last_operations(&list)].concat());
        warn_of_uncovered(&list);
    }
    Ok(())
}

pub(super) fn inspect(list: &v1::ListBackupsResponse, id: Option<&str>, format: Format) -> Result<(), Error> {
    let found: Vec<_> = list.backups.iter().filter(|backup| backup.id.starts_with(id.unwrap_or_default())).collect();
    let backup = match (found.as_slice(), id) {
        ([], _) => return Err(Status::not_found("there is no such backup: see `warren backup ls`").into()),
        ([only], _) | ([.., only], None) => only,
        (_, Some(id)) => {
            return Err(Error::Usage(format!("{id:?} is a prefix of several backup IDs: give more characters")));
        }
    };
    if output::print_structured(format, backup)? {
        return Ok(());
    }
    output::fields(&[
        ("id", backup.id.clone()),
        ("state", with_cause(backup.state(), &backup.error)),
        ("ended", time(backup.ended_at)),
        ("content", summary(backup)),
        ("state snapshot", snapshot(&backup.state_snapshot)),
    ]);
    say!("");
    let row = |volume: &v1::VolumeBackup| {
        let message = remark(volume).to_owned();
        let pause = volume.pause.map_or_else(|| "-".to_owned(), |pause| seconds(span(Some(pause))));
        [
            volume.name.clone(),
            volume.hostname.clone(),
            snapshot(&volume.snapshot),
            size::bytes(volume.bytes),
            pause,
            message,
        ]
    };
    output::table(["VOLUME", "NODE", "SNAPSHOT", "SIZE", "PAUSE", "MESSAGE"], backup.parts().map(row));
    backup.parts().filter_map(v1::VolumeBackup::dump_warning).for_each(|warning| output::warn(&warning));
    warn_of_uncovered(list);
    Ok(())
}

fn remark(part: &v1::VolumeBackup) -> &str {
    match part.error.as_str() {
        "" if part.snapshot.is_empty() => "its node was removed: an earlier backup has it",
        "" if part.live => "copied while it changed",
        "" if part.left_behind => "left behind: restored only by its name",
        error => error,
    }
}

pub(super) fn settings(list: &v1::ListBackupsResponse) -> Vec<(&'static str, String)> {
    let Some(settings) = &list.settings else {
        return vec![("backups", "off: see `warren backup enable --help`".to_owned())];
    };
    let v1::BackupRetention { last, hourly, daily, weekly, monthly } = settings.retention.unwrap_or_default();
    let rules = [(last, "last"), (hourly, "hourly"), (daily, "daily"), (weekly, "weekly"), (monthly, "monthly")];
    let rules = rules.iter().filter(|(count, _)| *count > 0).map(|(count, rule)| format!("{count} {rule}"));
    let zone = if settings.time_zone.is_empty() { "UTC" } else { &settings.time_zone };
    let mut fields = vec![
        ("repository", settings.repository.clone()),
        ("schedule", format!("{} ({zone}), next at {}", settings.schedule, time(list.next_at))),
        ("keeps", Vec::from_iter(rules).join(", ")),
    ];
    fields.extend(settings.host_paths().then(|| ("host paths", "included".to_owned())));
    fields.extend((!settings.excluded.is_empty()).then(|| ("excluded", settings.excluded.join(", "))));
    fields
}

fn last_operations(list: &v1::ListBackupsResponse) -> Vec<(&'static str, String)> {
    let check = list.last_check.iter().map(|check| {
        let result = if check.error.is_empty() { "no errors" } else { &check.error };
        ("last check", format!("{}, {} % of the data: {result}", output::ago(check.ended_at.as_ref()), check.percent))
    });
    let restore = list.restores.last().map(|restore| {
        let began = output::ago(restore.started_at.as_ref());
        ("last restore", format!("{began}, {}", with_cause(restore.state(), &restore.error)))
    });
    check.chain(restore).collect()
}

pub(super) fn summary(backup: &v1::Backup) -> String {
    let count = stored(&backup.volumes);
    let volumes = if count == 1 { "volume" } else { "volumes" };
    let pause = longest_pause(backup).map_or_else(|| "no pause".to_owned(), |pause| format!("longest pause {pause}"));
    let mounts = match stored(&backup.mounts) {
        0 => String::new(),
        1 => "1 mount, ".to_owned(),
        several => format!("{several} mounts, "),
    };
    format!("{count} {volumes}, {mounts}{} in {}, {pause}", size::bytes(backup.bytes), duration(backup))
}

fn row(backup: &v1::Backup) -> [String; 9] {
    let scope = (!backup.only_stack.is_empty()).then(|| format!("only stack {}", backup.only_stack));
    let stale_dump = backup.parts().find_map(v1::VolumeBackup::dump_warning);
    let origin = backup.foreign.then(|| "of another cluster".to_owned());
    let cleanup_error = Some(backup.cleanup_error.clone()).filter(|error| !error.is_empty());
    let notes = [origin, scope, backup.failure().or(cleanup_error), stale_dump];
    let message = Vec::from_iter(notes.into_iter().flatten()).join("; ");
    [
        backup.id.clone(),
        time(backup.ended_at),
        backup.state().word().to_owned(),
        stored(&backup.volumes).to_string(),
        size::bytes(backup.bytes),
        if backup.added_bytes > 0 { size::bytes(backup.added_bytes) } else { "-".to_owned() },
        duration(backup),
        longest_pause(backup).unwrap_or_else(|| "-".to_owned()),
        message,
    ]
}

fn stored(parts: &[v1::VolumeBackup]) -> usize {
    parts.iter().filter(|part| !part.snapshot.is_empty()).count()
}

fn longest_pause(backup: &v1::Backup) -> Option<String> {
    backup.parts().filter(|volume| volume.pause.is_some()).map(|volume| span(volume.pause)).max().map(seconds)
}

fn duration(backup: &v1::Backup) -> String {
    let started = backup.started_at.unwrap_or_default();
    match backup.ended_at {
        Some(_) => seconds(unix(backup.ended_at).saturating_sub(unix(backup.started_at))),
        None => seconds(output::since(&started)),
    }
}

fn seconds(duration: Duration) -> String {
    match duration.as_secs() {
        0 => format!("{} ms", duration.as_millis()),
        1..120 => format!("{:.1} s", duration.as_secs_f64()),
        _ => warren_spec::coarse(duration),
    }
}

/// Formats a time as `--at` takes it.
pub(super) fn time(time: Option<pbjson_types::Timestamp>) -> String {
    time.map_or_else(|| "-".to_owned(), |time| prost_types::Timestamp { seconds: time.seconds, nanos: 0 }.to_string())
}

fn snapshot(id: &str) -> String {
    if id.is_empty() { "-".to_owned() } else { format!("{id:.8}") }
}

fn with_cause(state: BackupState, error: &str) -> String {
    if error.is_empty() { state.word().to_owned() } else { format!("{}: {error}", state.word()) }
}
