//! `warren cluster restore`.

use std::path::PathBuf;

use clap::Args;
use warren_manager::data::{
    backup,
    repository::{self, BackupSource},
};

use super::DataDirectories;
use crate::{
    content::repository::RepositoryArguments,
    error::Error,
    options::time,
    output::{self, say},
    signals::interruptible,
};

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// Backup file from `warren cluster backup`.
    #[arg(required_unless_present = "repository", conflicts_with_all = ["repository", "at", "backup"])]
    file: Option<PathBuf>,
    #[command(flatten)]
    repository: Box<RepositoryArguments>,
    /// Restore the repository's last backup up to a time, like 2026-11-22T10:00:00Z, or 48h for so long ago.
    #[arg(long, value_name = "TIME", value_parser = time::past)]
    at: Option<pbjson_types::Timestamp>,
    /// Restore the repository's backup with this ID.
    #[arg(long, value_name = "ID", conflicts_with = "at")]
    backup: Option<String>,
    /// Address at which other managers and agents reach this manager, as HOST:PORT [default: this machine's
    /// address]
    #[arg(long)]
    advertise_addr: Option<String>,
    /// Unlock key of the backup to restore, if autolock was on when the backup was made.
    #[arg(long, env = "WARREN_UNLOCK_KEY", hide_env_values = true)]
    unlock_key: Option<String>,
    #[command(flatten)]
    directories: DataDirectories,
}

pub(super) async fn run(arguments: Arguments) -> Result<(), Error> {
    let Arguments { file, repository, at, backup, advertise_addr, unlock_key, directories } = arguments;
    let address = match advertise_addr {
        Some(address) => address,
        None => {
            let own = warren_pki::own_address().unwrap_or(std::net::Ipv4Addr::LOCALHOST.into());
            std::net::SocketAddr::new(own, warren_spec::defaults::API_PORT).to_string()
        }
    };
    warren_pki::check_address(&address)?;
    let unlock = unlock_key.as_deref().map(str::parse).transpose()?;
    let hostname = warren_manager::hostname();
    let directory = directories.manager();
    let (about, id) = match &file {
        Some(file) => backup::restore(&directory, file, &hostname, &address, unlock.as_ref())?,
        None => {
            let source = BackupSource { repository: repository.read()?.unwrap_or_default(), at, id: backup };
            interruptible(async {
                Ok(repository::restore(&directory, source, &hostname, &address, unlock.as_ref()).await?)
            })
            .await?
        }
    };

    output::warn_all(&about.warnings);
    let age = warren_spec::coarse(about.age());
    say!("cluster {} is restored as it was {age} ago; its only manager is {id}, on this machine", about.cluster_id);
    say!(
        "next, start this manager. Never start the previous managers again. Containers created since the backup will be removed"
    );
    say!("the cluster does not know of migrations that ran since the backup: deploying their version runs them again");
    say!("earlier join tokens, operators and providers of single sign-on are gone: create them again");
    if file.is_none() {
        say!(
            "then join the other machines (`warren cluster token create`), and bring back the volumes: `warren backup restore --wait`"
        );
    }
    Ok(())
}
