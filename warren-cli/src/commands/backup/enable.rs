//! `warren backup enable`.

use clap::Args;
use warren_proto::v1;

use super::{fetch, list, warn_of_uncovered};
use crate::{
    client::ClientArguments,
    content::repository::RepositoryArguments,
    error::Error,
    output::{self, say},
};

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    #[command(flatten)]
    repository: RepositoryArguments,
    /// When to back up, as a cron expression [default: "0 3 * * *"]
    #[arg(long, value_name = "CRON")]
    schedule: Option<String>,
    /// Time zone of the schedule, like Europe/Berlin [default: UTC]
    #[arg(long, value_name = "NAME")]
    time_zone: Option<String>,
    /// Also back up the host paths that services can write to [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    host_paths: Option<bool>,
    /// Leave out a volume as STACK/NAME, a mount as STACK:SOURCE, or all as STACK/*; may be repeated.
    #[arg(long, value_name = "VOLUME")]
    exclude: Vec<String>,
    /// Undo an --exclude; may be repeated.
    #[arg(long, value_name = "VOLUME")]
    exclude_rm: Vec<String>,
    /// Keep the last N backups [default: 7]
    #[arg(long, value_name = "N")]
    keep_last: Option<u32>,
    /// Keep the last backup of each of N hours [default: 0]
    #[arg(long, value_name = "N")]
    keep_hourly: Option<u32>,
    /// Keep the last backup of each of N days [default: 7]
    #[arg(long, value_name = "N")]
    keep_daily: Option<u32>,
    /// Keep the last backup of each of N weeks [default: 4]
    #[arg(long, value_name = "N")]
    keep_weekly: Option<u32>,
    /// Keep the last backup of each of N months [default: 6]
    #[arg(long, value_name = "N")]
    keep_monthly: Option<u32>,
}

pub(super) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let known = fetch(client, String::new()).await?;
    let mut settings = known.settings.or(known.former_settings).unwrap_or_default();
    arguments.change(&mut settings, client)?;
    let repository = arguments.repository.read()?;
    let has_credentials = repository.is_some();
    let request = v1::EnableBackupsRequest { repository, settings: Some(settings) };
    output::warn_all(&client.backups().await?.enable_backups(request).await?.into_inner().warnings);

    let enabled = fetch(client, String::new()).await?;
    warn_of_uncovered(&enabled);
    output::fields(&list::settings(&enabled));
    if has_credentials {
        say!("");
        say!(
            "Keep outside the cluster: the repository's address, its password, the credentials of its storage, and /etc/warren."
        );
        say!("Nothing can be restored without the password. To back up now, run `warren backup run --wait`.");
    }
    Ok(())
}

impl Arguments {
    fn change(&self, settings: &mut v1::BackupSettings, client: &ClientArguments) -> Result<(), Error> {
        self.schedule.iter().for_each(|schedule| settings.schedule.clone_from(schedule));
        self.time_zone.iter().for_each(|zone| settings.time_zone.clone_from(zone));
        settings.host_paths = self.host_paths;

        let known = settings.retention.unwrap_or(v1::BackupRetention::USUAL);
        settings.retention = Some(v1::BackupRetention {
            last: self.keep_last.unwrap_or(known.last),
            hourly: self.keep_hourly.unwrap_or(known.hourly),
            daily: self.keep_daily.unwrap_or(known.daily),
            weekly: self.keep_weekly.unwrap_or(known.weekly),
            monthly: self.keep_monthly.unwrap_or(known.monthly),
        });

        // A mount always has its stack.
        let qualify = |name: &String| if name.contains(':') { name.clone() } else { client.qualify(name) };
        for name in self.exclude_rm.iter().map(qualify) {
            let at = settings.excluded.iter().position(|excluded| *excluded == name);
            settings.excluded.remove(at.ok_or_else(|| Error::Usage(format!("--exclude-rm: {name} is not excluded")))?);
        }
        settings.excluded.extend(self.exclude.iter().map(qualify));
        settings.excluded.sort();
        settings.excluded.dedup();
        Ok(())
    }
}
