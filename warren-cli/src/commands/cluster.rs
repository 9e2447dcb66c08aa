//! `warren cluster ...`

mod init;
#[cfg(feature = "node")]
mod machine;

use std::{
    io,
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand, ValueEnum};
use serde::Deserialize;
use warren_durable::Damage;
use warren_manifest::parse;
use warren_proto::v1;
use warren_spec::Overlay;

use crate::{
    client::{ClientArguments, all_pages},
    error::Error,
    objects::{manager::numbered, request_id},
    options::filter::ListArguments,
    output::{self, Format, FormatArguments, say},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Initialize a cluster with this machine as its first manager or, with --ssh, another one.
    ///
    /// Prints a join token for managers and one for workers. They expire after a day and cannot be shown again: the
    /// cluster stores only their hashes. If the manager is running, the command returns once it is ready; otherwise the
    /// manager creates the cluster when it is started.
    ///
    /// With --ssh, it checks the other machine, installs Warren there, creates the cluster, and logs this computer in as an
    /// admin. It prints no tokens, and can be repeated after an interruption.
    Init(init::Arguments),
    #[cfg(feature = "node")]
    #[command(flatten)]
    Machine(machine::Command),
    /// Show the cluster and its managers.
    Info {
        #[command(flatten)]
        format: FormatArguments,
    },
    /// Change the cluster's settings.
    ///
    /// Before a change of the overlay, the nodes try its port between each other. Nothing changes unless it passes.
    Update {
        /// What carries containers' traffic between nodes.
        #[arg(long, value_enum)]
        overlay: Overlay,
    },
    /// Check the health of managers, nodes and services; exits 1 when one is degraded. For failing requests, see `warren problems`.
    Health {
        #[command(flatten)]
        format: FormatArguments,
    },
    /// Remove a manager from the cluster permanently. If it is the leader, it transfers leadership first. To remove a
    /// node, use `warren node rm`.
    Rm {
        /// Manager number from `warren cluster info`, or hostname.
        #[arg(value_name = "MANAGER")]
        named: String,
    },
    /// Manage join tokens.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Back up the cluster's state to a file for `warren cluster restore`.
    ///
    /// The file contains the key that decrypts the cluster's secrets. With autolock on (`warren cluster autolock`) that
    /// key is encrypted with the unlock key.
    Backup {
        /// Backup file; overwritten if it exists.
        file: PathBuf,
    },
    /// Enable or disable autolock for the whole cluster: a manager then needs the unlock key when it starts.
    Autolock {
        /// Whether managers require the unlock key at start.
        #[arg(value_enum, value_name = "on|off")]
        state: Switch,
    },
    /// Show the unlock key.
    UnlockKey {
        /// Replace the key and show the new one. Earlier backups, and managers that are not running, still need the old
        /// key.
        #[arg(long)]
        rotate: bool,
    },
    /// Unlock this machine's manager with the unlock key from standard input or WARREN_UNLOCK_KEY.
    Unlock,
    /// Manage the cluster's certificate authority.
    #[command(subcommand)]
    Ca(CaCommand),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    /// Require the unlock key.
    On,
    /// Do not require it.
    Off,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CaCommand {
    /// Replace the CA and reissue all members' certificates, without downtime.
    ///
    /// The rotation is complete when every manager, node and operator has a new certificate; `warren cluster info`
    /// lists those still pending. It invalidates existing join tokens.
    Rotate,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a join token and print it; it cannot be shown again.
    Create {
        #[command(flatten)]
        wanted: Wanted,
    },
    /// List valid join tokens, without their secrets.
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        list: ListArguments,
    },
    /// Revoke all join tokens of a role and create a new one.
    Rotate {
        #[command(flatten)]
        wanted: Wanted,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Wanted {
    /// Role of machines that join with the token.
    #[arg(long, value_enum)]
    role: Role,
    /// Validity of the token, like 2h [default: a day]
    #[arg(long, value_parser = parse::duration)]
    lifetime: Option<pbjson_types::Duration>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Role {
    Manager,
    Worker,
}

impl From<Role> for v1::Role {
    fn from(role: Role) -> Self {
        match role {
            Role::Manager => Self::Manager,
            Role::Worker => Self::Worker,
        }
    }
}

pub(crate) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    match command {
        Command::Init(arguments) => init::run(arguments, client).await,
        #[cfg(feature = "node")]
        Command::Machine(command) => machine::run(command, client).await,
        Command::Info { format } => info(client, format.format).await,
        Command::Update { overlay } => {
            let request = v1::UpdateClusterRequest { overlay: v1::Overlay::from(overlay).into() };
            client.cluster().await?.update_cluster(request).await?;
            say!("the overlay is {overlay}");
            Ok(())
        }
        Command::Health { format } => health(client, format.format).await,
        Command::Rm { named } => remove(client, &named).await,
        Command::Backup { file } => backup(client, &file).await,
        Command::Autolock { state } => {
            let request = v1::SetLockRequest { locked: state == Switch::On, rotate: false, request_id: request_id() };
            let key = client.cluster().await?.set_lock(request).await?.into_inner().unlock_key;
            if key.is_empty() {
                say!("autolock is off");
            } else {
                say!("autolock is on; after a restart, unlock each manager with `warren cluster unlock` and this key:");
                say!("");
                say!("  {key}");
                say!("");
                say!(
                    "store this key safely: after all managers have stopped, the cluster cannot be started without it"
                );
            }
            Ok(())
        }
        Command::UnlockKey { rotate } => unlock_key(client, rotate).await,
        Command::Unlock => unlock(client).await,
        Command::Ca(CaCommand::Rotate) => {
            client.cluster().await?.rotate_authority(v1::RotateAuthorityRequest { request_id: request_id() }).await?;
            say!(
                "CA rotation started: managers, nodes and operators get new certificates; `warren cluster info` lists those still pending"
            );
            Ok(())
        }
        Command::Token(TokenCommand::Create { wanted }) => create(client, &wanted).await,
        Command::Token(TokenCommand::Ls { list: wanted }) => list(client, &wanted).await,
        Command::Token(TokenCommand::Rotate { wanted }) => {
            let role = v1::Role::from(wanted.role).into();
            client
                .cluster()
                .await?
                .revoke_join_tokens(v1::RevokeJoinTokensRequest { role, request_id: request_id() })
                .await?;
            create(client, &wanted).await
        }
    }
}

async fn info(client: &ClientArguments, format: Format) -> Result<(), Error> {
    let info = client.cluster().await?.get_cluster_info(v1::GetClusterInfoRequest {}).await?.into_inner();
    if output::print_structured(format, &info)? {
        return Ok(());
    }
    let leader = if info.leader_id == 0 { "none is known".to_owned() } else { format!("manager {}", info.leader_id) };
    let overlay = info.overlay().chosen().map_or("as set on each agent".to_owned(), |overlay| overlay.to_string());
    output::fields(&[
        ("cluster", info.cluster_id.clone()),
        ("answered by", format!("manager {}", info.manager_id)),
        ("leader", leader),
        ("term", info.term.to_string()),
        ("log entries applied", format!("{} of {}", info.applied_index, info.last_log_index)),
        ("schema", info.schema.to_string()),
        ("autolock", if info.locked { "on" } else { "off" }.to_owned()),
        ("overlay", overlay),
    ]);
    if let Some(rotation) = &info.rotation {
        let phase = match rotation.phase() {
            v1::RotationPhase::Renewing => "CA rotation, step 2 of 2: issuing certificates signed by the new CA",
            _ => "CA rotation, step 1 of 2: distributing the new CA certificate",
        };
        match rotation.waits_for.as_slice() {
            [] => say!("{phase}"),
            waits_for => say!("{phase}; waiting for {}", waits_for.join(", ")),
        }
    }
    say!("");
    let rows = info.managers.iter().map(|manager| {
        let role = match (manager.leader, manager.voter) {
            (true, _) => "leader",
            (_, true) => "voter",
            _ => "learner",
        };
        // Only the leader has these values.
        let (heard, behind) = match &manager.silent_for {
            _ if info.leader_id != info.manager_id => ("-".to_owned(), "-".to_owned()),
            _ if manager.leader => ("now".to_owned(), "0".to_owned()),
            Some(silent) if silent.seconds < 1 => ("now".to_owned(), manager.lag.to_string()),
            Some(silent) => (format!("{} s ago", silent.seconds), manager.lag.to_string()),
            None => ("never".to_owned(), manager.lag.to_string()),
        };
        [manager.id.to_string(), manager.hostname.clone(), manager.address.clone(), role.to_owned(), heard, behind]
    });
    let awaited = info.awaited.iter().map(|manager| {
        let [none, role, heard, behind] = ["-", "pending", "never", "-"].map(str::to_owned);
        [manager.id.to_string(), manager.hostname.clone(), none, role, heard, behind]
    });
    output::table(["MANAGER", "HOSTNAME", "ADDRESS", "ROLE", "LAST CONTACT", "LAG"], rows.chain(awaited));
    Ok(())
}

async fn health(client: &ClientArguments, format: Format) -> Result<(), Error> {
    let request = v1::GetClusterHealthRequest {};
    let checks = client.cluster().await?.get_cluster_health(request).await?.into_inner().checks;
    if !output::print_structured(format, &checks)? {
        let status = |check: &v1::ClusterCheck| match (check.ok, check.unknown) {
            (true, _) => "ok",
            (false, true) => "unknown",
            (false, false) => "not ok",
        };
        let rows = checks.iter().map(|check| [check.name.clone(), status(check).to_owned(), check.message.clone()]);
        output::table(["CHECK", "STATUS", "MESSAGE"], rows);
    }
    if checks.iter().all(|check| check.ok) { Ok(()) } else { Err(Error::Unhealthy) }
}

async fn remove(client: &ClientArguments, named: &str) -> Result<(), Error> {
    let mut cluster = client.cluster().await?;
    let info = cluster.get_cluster_info(v1::GetClusterInfoRequest {}).await?.into_inner();
    let id = numbered(&info, named)?;
    cluster.remove_manager(v1::RemoveManagerRequest { id, request_id: request_id() }).await?;
    say!("manager {named} removed");
    Ok(())
}

/// What a backup says about itself.
#[derive(Deserialize)]
struct BackupHead {
    cluster_id: String,
    revision: u64,
}

impl BackupHead {
    /// Reads it from a backup of any format, and verifies the checksum.
    fn of(backup: &[u8]) -> io::Result<Self> {
        let format = backup.first_chunk().ok_or(Damage::Short);
        let unpacked = format.and_then(|format| warren_durable::unpack(format, backup));
        let (head, _) = unpacked.map_err(|damage| io::Error::other(format!("the backup is not written: {damage}")))?;
        Ok(serde_json::from_slice(head)?)
    }
}

async fn backup(client: &ClientArguments, file: &Path) -> Result<(), Error> {
    let mut parts = client.cluster().await?.backup(v1::BackupRequest {}).await?.into_inner();
    let mut bytes = Vec::new();
    while let Some(part) = parts.message().await? {
        bytes.extend(part.data);
    }
    let failed = |source| Error::File { path: file.to_owned(), source };
    let about = BackupHead::of(&bytes).map_err(failed)?;
    warren_durable::replace(file, &bytes).map_err(failed)?;
    // Reads it back, down to the state.
    #[cfg(feature = "node")]
    warren_manager::data::backup::check(file)?;
    say!("cluster {} backed up: {} bytes, state revision {}", about.cluster_id, bytes.len(), about.revision);
    Ok(())
}

async fn unlock_key(client: &ClientArguments, rotate: bool) -> Result<(), Error> {
    let mut cluster = client.cluster().await?;
    let mut key = cluster.get_unlock_key(v1::GetUnlockKeyRequest {}).await?.into_inner().unlock_key;
    if key.is_empty() {
        return Err(Error::NotLocked);
    }
    if rotate {
        key = cluster
            .set_lock(v1::SetLockRequest { locked: true, rotate, request_id: request_id() })
            .await?
            .into_inner()
            .unlock_key;
    }
    say!("{key}");
    Ok(())
}

async fn unlock(client: &ClientArguments) -> Result<(), Error> {
    let unlock_key = match std::env::var("WARREN_UNLOCK_KEY") {
        Ok(key) => key,
        Err(_) => warren_input::read_token(io::stdin().lock())?,
    };
    client.lock().await?.unlock(v1::UnlockRequest { unlock_key: unlock_key.trim().to_owned() }).await?;
    say!("the manager is unlocked");
    Ok(())
}

async fn create(client: &ClientArguments, wanted: &Wanted) -> Result<(), Error> {
    let request = v1::GenerateJoinTokenRequest { role: v1::Role::from(wanted.role).into(), lifetime: wanted.lifetime };
    let made = client.cluster().await?.generate_join_token(request).await?.into_inner();
    say!("{}", made.token);
    Ok(())
}

async fn list(client: &ClientArguments, wanted: &ListArguments) -> Result<(), Error> {
    let mut api = client.cluster().await?;
    let mut tokens = all_pages(async |page_token| {
        let page = api.list_join_tokens(v1::ListJoinTokensRequest { page_size: 0, page_token }).await?.into_inner();
        Ok((page.tokens, page.next_page_token))
    })
    .await?;
    tokens.sort_by_key(|token| (token.role, token.created_at.as_ref().map(|at| (at.seconds, at.nanos))));
    let tokens = wanted.apply(tokens)?;
    if output::print_structured(wanted.format(), &tokens)? {
        return Ok(());
    }
    let valid_for =
        |token: &v1::JoinToken| warren_spec::coarse(output::left(token.expires_at.as_ref()).unwrap_or_default());
    let rows = tokens.iter().map(|token| {
        let role = if token.role() == v1::Role::Manager { "manager" } else { "worker" };
        [token.id.clone(), role.to_owned(), output::ago(token.created_at.as_ref()), valid_for(token)]
    });
    output::table(["TOKEN", "ROLE", "AGE", "VALID FOR"], rows);
    Ok(())
}
