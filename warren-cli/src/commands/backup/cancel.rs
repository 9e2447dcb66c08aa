//! `warren backup cancel`.

use clap::Args;
use warren_proto::v1;

use super::{await_backup, await_restore, given_stack};
use crate::{client::ClientArguments, error::Error, output::say};

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// Cancel the restores that have not replaced any data yet, instead of the backup.
    #[arg(long)]
    restore: bool,
    /// Also give up interrupted restores; their services start on volumes that may be of different times, or empty.
    #[arg(long, requires = "restore")]
    force: bool,
}

pub(super) async fn run(Arguments { restore, force }: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let request = v1::CancelBackupRequest { stack: given_stack(client), restore, force };
    let response = client.backups().await?.cancel_backup(request).await;
    let response = response?.into_inner();

    let kind = if restore { "restore" } else { "backup" };
    if response.ids.is_empty() && response.abandoned.is_empty() {
        say!("no {kind} is running");
    }
    for id in &response.ids {
        let error = if restore {
            await_restore(client, id).await?.error
        } else {
            await_backup(client, "the backup", id).await?.error
        };
        say!("{kind} {id} has ended: {}", if error.is_empty() { "it was too late to cancel it" } else { &error });
    }
    for volume in &response.abandoned {
        say!("the restore of {volume} was given up");
    }
    Ok(())
}
