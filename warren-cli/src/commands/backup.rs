//! `warren backup ...`

mod cancel;
mod enable;
mod list;
mod restore;

use std::time::Instant;

use clap::Subcommand;
use warren_proto::v1::{self, BackupState};

use crate::{
    client::ClientArguments,
    error::Error,
    objects::follower::retry_while_unavailable,
    options::filter::ListArguments,
    output::{self, FormatArguments, say},
    waiting::{
        containers::{PATIENCE, POLL},
        display::Display,
    },
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Turn scheduled backups on, or change their settings.
    ///
    /// Creates the repository if there is none, and checks that each node can write to it. Settings that you leave out
    /// stay as they are.
    Enable(Box<enable::Arguments>),
    /// Turn backups off, and end a running one; the repository keeps its data.
    Disable,
    /// Start a backup now: of the cluster, or with --stack of that stack's volumes.
    Run {
        /// Wait for its end; exits 1 unless all of it has succeeded.
        #[arg(long)]
        wait: bool,
        /// Delete no expired backup afterwards, as before a restore.
        #[arg(long)]
        keep_all: bool,
    },
    /// Cancel the running backup, or restores.
    Cancel(cancel::Arguments),
    /// List backups.
    #[command(alias = "list")]
    Ls(ListArguments),
    /// Show the volumes and mounts of a backup, with their restic snapshots.
    Inspect {
        /// ID or unique ID prefix [default: the last backup]
        backup: Option<String>,
        #[command(flatten)]
        format: FormatArguments,
    },
    /// Restore volumes and mounts, and restart their services.
    ///
    /// By default, it restores those whose node is down or removed, on other nodes. If there are none, or with
    /// --from, it restores all of the stack.
    Restore(restore::Arguments),
    /// Read the repository back, and verify it.
    Check {
        /// Share of the data to read, chosen at random.
        #[arg(long, default_value = "100", value_parser = clap::value_parser!(u32).range(1..=100))]
        percent: u32,
    },
}

pub(crate) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    match command {
        Command::Enable(arguments) => enable::run(*arguments, client).await,
        Command::Disable => {
            client.backups().await?.disable_backups(v1::DisableBackupsRequest {}).await?;
            say!("backups are off; the repository keeps its data");
            Ok(())
        }
        Command::Run { wait, keep_all } => start(client, wait, keep_all).await,
        Command::Cancel(arguments) => cancel::run(arguments, client).await,
        Command::Ls(arguments) => list::ls(fetch(client, given_stack(client)).await?, &arguments),
        Command::Inspect { backup, format } => {
            list::inspect(&fetch(client, given_stack(client)).await?, backup.as_deref(), format.format)
        }
        Command::Restore(arguments) => restore::run(arguments, client).await,
        Command::Check { percent } => {
            let response = client.backups().await?.check_backups(v1::CheckBackupsRequest { percent }).await;
            let check = response?.into_inner().check.unwrap_or_default();
            if !check.error.is_empty() {
                return Err(Error::Backup(format!("the check has failed: {}", check.error)));
            }
            say!("no errors: all backups are in the repository, and {percent} % of the data was read back");
            if fetch(client, String::new()).await?.last_check.is_some_and(|last| !last.error.is_empty()) {
                output::warn("an earlier check has failed, which stays a problem until one of all the data passes");
            }
            Ok(())
        }
    }
}

async fn start(client: &ClientArguments, waits: bool, keep_all: bool) -> Result<(), Error> {
    let request = v1::StartBackupRequest { stack: given_stack(client), keep_all };
    let id = client.backups().await?.start_backup(request).await?.into_inner().id;
    let subject =
        client.given_stack().map_or_else(|| format!("backup {id}"), |stack| format!("backup {id} of stack {stack}"));
    if !waits {
        say!("{subject} started: see `warren backup ls`");
        return Ok(());
    }

    let backup = await_backup(client, &subject, &id).await?;
    if let Some(failure) = backup.failure() {
        let outcome = if backup.state() == BackupState::Partial { "is partial" } else { "has failed" };
        return Err(Error::Backup(format!("{subject} {outcome}: {failure}")));
    }
    for warning in backup.parts().filter_map(v1::VolumeBackup::dump_warning) {
        output::warn(&format!("{warning}; for a new dump, start it and back up again"));
    }
    if !backup.cleanup_error.is_empty() {
        output::warn(&format!("expired backups could not be deleted: {}", backup.cleanup_error));
    }
    warn_of_uncovered(&fetch(client, given_stack(client)).await?);
    say!("{subject} succeeded: {}", list::summary(&backup));
    Ok(())
}

async fn await_backup(client: &ClientArguments, subject: &str, id: &str) -> Result<v1::Backup, Error> {
    await_end(client, subject, |list| list.backups.into_iter().find(|backup| backup.id == id), v1::Backup::state).await
}

async fn await_restore(client: &ClientArguments, id: &str) -> Result<v1::BackupRestore, Error> {
    let find = |list: v1::ListBackupsResponse| list.restores.into_iter().find(|restore| restore.id == id);
    await_end(client, "the restore", find, v1::BackupRestore::state).await
}

/// Waits until the backup or restore that `find` returns has ended.
async fn await_end<T>(
    client: &ClientArguments,
    subject: &str,
    find: impl Fn(v1::ListBackupsResponse) -> Option<T>,
    state: fn(&T) -> BackupState,
) -> Result<T, Error> {
    let began = Instant::now();
    let display = Display::new();
    loop {
        let list =
            retry_while_unavailable(Some(Instant::now() + PATIENCE), async || fetch(client, String::new()).await);
        let found = find(list.await?).ok_or(Error::NoAnswer)?;
        if state(&found) != BackupState::Running {
            return Ok(found);
        }
        display.show(subject, "is running".to_owned());
        tokio::time::sleep((began.elapsed() / 100).clamp(POLL, POLL * 50)).await;
    }
}

async fn fetch(client: &ClientArguments, stack: String) -> Result<v1::ListBackupsResponse, Error> {
    Ok(client.backups().await?.list_backups(v1::ListBackupsRequest { stack }).await?.into_inner())
}

fn warn_of_uncovered(list: &v1::ListBackupsResponse) {
    list.uncovered.iter().for_each(|data| output::warn(&format!("backups do not include {data}")));
    if list.lacks_host_paths {
        output::warn("to add host paths, run `warren backup enable --host-paths`");
    }
}

/// Returns the stack that the user has selected, or nothing.
fn given_stack(client: &ClientArguments) -> String {
    client.given_stack().map(ToString::to_string).unwrap_or_default()
}
