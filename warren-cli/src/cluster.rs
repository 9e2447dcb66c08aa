//! `warren cluster ...`

mod join;

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use clap::{Args, Subcommand, ValueEnum};
use warren_manager::data::{backup, formation};
use warren_manifest::parse;
use warren_proto::v1;

use crate::{
    client::{ClientArguments, all_pages},
    error::Error,
    filter::ListArguments,
    output::{self, Format, FormatArguments, say},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Initialize a cluster with this machine as its first manager.
    ///
    /// Prints a join token for managers and one for workers. They expire after a day and cannot be shown again: the
    /// cluster stores only their hashes. If the manager is running, the command returns once it is ready; otherwise the
    /// manager creates the cluster when it is started.
    Init {
        #[command(flatten)]
        directories: DataDirectories,
        #[command(flatten)]
        settling: SettleOptions,
    },
    /// Join this machine to a cluster as a manager or a worker, depending on the token.
    ///
    /// If the manager or agent is running, it joins at once; otherwise it joins when started. For a running manager the
    /// command returns once it is ready.
    ///
    /// On a machine that is a member already, it tells manager and agent where the managers are after these have got
    /// other addresses. The machine keeps its identity, containers and volumes.
    Join {
        /// Join token from `warren cluster init` or `warren cluster token create`; a member needs none.
        #[arg(long, env = "WARREN_JOIN_TOKEN", hide_env_values = true)]
        token: Option<String>,
        /// Address of any manager of the cluster, as HOST:PORT.
        address: String,
        #[command(flatten)]
        directories: DataDirectories,
        #[command(flatten)]
        settling: SettleOptions,
    },
    /// Show the cluster and its managers.
    Info {
        #[command(flatten)]
        format: FormatArguments,
    },
    /// Check the health of managers, nodes and services; exits 1 when anything is degraded.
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
    /// Restore a cluster from a backup, with this machine as its first manager.
    ///
    /// The previous managers are no longer members and must not run again. Nodes remain members; they reconnect if this
    /// manager has the address of one of the previous managers, else after `warren cluster join HOST:PORT` on each.
    Restore {
        /// Backup file from `warren cluster backup`.
        file: PathBuf,
        /// Address at which other managers and agents reach this manager, as HOST:PORT [default: this machine's
        /// address]
        #[arg(long)]
        advertise_addr: Option<String>,
        /// Unlock key of the backup to restore, if autolock was on when the backup was made.
        #[arg(long, env = "WARREN_UNLOCK_KEY", hide_env_values = true)]
        unlock_key: Option<String>,
        #[command(flatten)]
        directories: DataDirectories,
    },
    /// Recover from permanent loss of quorum: continue with this machine's manager as the only manager.
    ///
    /// Without --force it only prints what it would do. Stop the manager first. Changes that were not replicated to
    /// this manager are lost.
    Recover {
        /// Recover; without it, only print what would be done.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        directories: DataDirectories,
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

#[derive(Args, Debug)]
pub(crate) struct DataDirectories {
    /// Parent of the manager's and the agent's data directories.
    #[arg(long, env = "WARREN_DATA_DIR", default_value = "/var/lib/warren")]
    data_dir: PathBuf,
}

impl DataDirectories {
    fn manager(&self) -> PathBuf {
        self.data_dir.join("manager")
    }

    fn agent(&self) -> PathBuf {
        self.data_dir.join("agent")
    }
}

/// Options of `init` and `join` for waiting, and the hostname.
#[derive(Args, Debug)]
pub(crate) struct SettleOptions {
    /// Wait until the manager is ready or the agent is connected, even if the process is not started yet.
    #[arg(long)]
    wait: bool,
    /// Timeout of --wait.
    #[arg(long, default_value = "60s", value_parser = parse::std_duration, value_name = "DURATION")]
    timeout: Duration,
    /// Hostname to register [default: the machine's]
    #[arg(long, env = "WARREN_HOSTNAME")]
    hostname: Option<String>,
}

impl SettleOptions {
    fn hostname(&self) -> String {
        self.hostname.clone().unwrap_or_else(warren_manager::hostname)
    }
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
        Command::Init { directories, settling } => init(client, &directories, &settling).await,
        Command::Join { token, address, directories, settling } => {
            join::run(client, token.as_deref(), &address, &directories, &settling).await
        }
        Command::Info { format } => info(client, format.format).await,
        Command::Health { format } => health(client, format.format).await,
        Command::Rm { named } => remove(client, &named).await,
        Command::Backup { file } => backup(client, &file).await,
        Command::Restore { file, advertise_addr, unlock_key, directories } => {
            restore(&file, advertise_addr.as_deref(), unlock_key.as_deref(), &directories)
        }
        Command::Recover { force, directories } => recover(&directories, force),
        Command::Autolock { state } => {
            let request = v1::SetLockRequest { locked: state == Switch::On, rotate: false };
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
            client.cluster().await?.rotate_authority(v1::RotateAuthorityRequest {}).await?;
            say!(
                "CA rotation started: managers, nodes and operators get new certificates; `warren cluster info` lists those still pending"
            );
            Ok(())
        }
        Command::Token(TokenCommand::Create { wanted }) => create(client, &wanted).await,
        Command::Token(TokenCommand::Ls { list: wanted }) => list(client, &wanted).await,
        Command::Token(TokenCommand::Rotate { wanted }) => {
            let role = v1::Role::from(wanted.role).into();
            client.cluster().await?.revoke_join_tokens(v1::RevokeJoinTokensRequest { role }).await?;
            create(client, &wanted).await
        }
    }
}

/// How long a running manager may take to become ready after `init` or `join`, without --wait.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits until this machine's manager is ready in the cluster. Without --wait, only if it runs already and waits to
/// become a member (`waits`).
async fn wait_for_manager(
    client: &ClientArguments,
    directories: &DataDirectories,
    cluster: &str,
    waits: bool,
    settling: &SettleOptions,
) -> Result<(), Error> {
    if !waits && !settling.wait {
        return Ok(());
    }
    let timeout = if settling.wait { settling.timeout } else { READY_TIMEOUT };
    let end = Instant::now() + timeout;
    loop {
        let info = async {
            let mut own = client.own_cluster(&directories.manager()).await?;
            Ok::<_, Error>(own.get_cluster_info(v1::GetClusterInfoRequest {}).await?.into_inner())
        };
        let why = match info.await {
            Ok(info) if info.cluster_id == cluster && info.leader_id != 0 => return Ok(()),
            Ok(info) if info.cluster_id == cluster || info.cluster_id.is_empty() => "it has no leader yet".to_owned(),
            Ok(_) => {
                "the manager that answers belongs to another cluster: select the right one with --manager unix:///PATH"
                    .to_owned()
            }
            Err(error) => error.to_string(),
        };
        if Instant::now() >= end {
            return Err(Error::NotSettled { what: "the manager", timeout, why });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns whether this machine's manager is running and not in a cluster yet.
async fn is_manager_unjoined(client: &ClientArguments, directories: &DataDirectories) -> bool {
    let Ok(mut own) = client.own_cluster(&directories.manager()).await else { return false };
    let answer = own.get_cluster_info(v1::GetClusterInfoRequest {}).await;
    answer.is_err_and(|status| status.message().contains(warren_manager::NOT_IN_CLUSTER))
}

async fn init(client: &ClientArguments, directories: &DataDirectories, settling: &SettleOptions) -> Result<(), Error> {
    let waits = is_manager_unjoined(client, directories).await;
    let founded = formation::init(&directories.manager(), &settling.hostname())?;
    let directory = directories.manager();
    say!(
        "cluster {} initialized: this machine is its first manager, with its data in {}",
        founded.cluster_id,
        directory.display()
    );
    say!("");
    say!("To add a manager, run this on its machine. HOST is this machine's address, 7443 the manager's default port:");
    say!("  warren cluster join --token {} HOST:7443", founded.manager_token);
    say!("To add a worker:");
    say!("  warren cluster join --token {} HOST:7443", founded.worker_token);
    say!("The tokens expire in 24 hours.");
    // The tokens cannot be shown again, so they are printed before anything else can fail.
    wait_for_manager(client, directories, &founded.cluster_id, waits, settling).await
}

async fn info(client: &ClientArguments, format: Format) -> Result<(), Error> {
    let info = client.cluster().await?.get_cluster_info(v1::GetClusterInfoRequest {}).await?.into_inner();
    if output::print_structured(format, &info)? {
        return Ok(());
    }
    let leader = if info.leader_id == 0 { "none is known".to_owned() } else { format!("manager {}", info.leader_id) };
    output::fields(&[
        ("cluster", info.cluster_id.clone()),
        ("answered by", format!("manager {}", info.manager_id)),
        ("leader", leader),
        ("term", info.term.to_string()),
        ("log entries applied", format!("{} of {}", info.applied_index, info.last_log_index)),
        ("schema", info.schema.to_string()),
        ("autolock", if info.locked { "on" } else { "off" }.to_owned()),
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

/// How long calls are retried during a leadership transfer: the old leader answers `Unavailable`, and the new one does
/// the work.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
const TRANSFER_RETRY: Duration = Duration::from_millis(500);

/// Retries a call while managers answer `Unavailable`, as during a leadership transfer.
async fn retry_unavailable<T>(mut call: impl AsyncFnMut() -> Result<T, tonic::Status>) -> Result<T, Error> {
    let end = Instant::now() + TRANSFER_TIMEOUT;
    loop {
        match call().await {
            Err(status) if status.code() == tonic::Code::Unavailable && Instant::now() < end => {
                tokio::time::sleep(TRANSFER_RETRY).await;
            }
            done => return Ok(done?),
        }
    }
}

/// Returns the number of a manager, given by its number or hostname.
fn numbered(info: &v1::GetClusterInfoResponse, named: &str) -> Result<u64, Error> {
    if let Ok(id) = named.parse() {
        return Ok(id);
    }
    let mut on_it = info.managers.iter().chain(&info.awaited).filter(|manager| manager.hostname == named);
    match (on_it.next(), on_it.next()) {
        (Some(only), None) => Ok(only.id),
        (None, _) => Err(Error::NoSuchManager(named.to_owned())),
        (Some(_), Some(_)) => Err(Error::SeveralManagers(named.to_owned())),
    }
}

async fn remove(client: &ClientArguments, named: &str) -> Result<(), Error> {
    let mut cluster = client.cluster().await?;
    let info = cluster.get_cluster_info(v1::GetClusterInfoRequest {}).await?.into_inner();
    let id = numbered(&info, named)?;
    retry_unavailable(async || cluster.clone().remove_manager(v1::RemoveManagerRequest { id }).await).await?;
    say!("manager {named} removed");
    Ok(())
}

/// Makes a manager, given by its number or hostname, a voter or a learner.
pub(crate) async fn set_voter(client: &ClientArguments, named: &str, voter: bool) -> Result<(), Error> {
    let mut cluster = client.cluster().await?;
    let info = cluster.get_cluster_info(v1::GetClusterInfoRequest {}).await?.into_inner();
    let id = numbered(&info, named)?;
    retry_unavailable(async || cluster.clone().update_manager(v1::UpdateManagerRequest { id, voter }).await).await?;
    say!("manager {named} {}", if voter { "promoted to voter" } else { "demoted to learner" });
    Ok(())
}

async fn backup(client: &ClientArguments, file: &Path) -> Result<(), Error> {
    let mut parts = client.cluster().await?.backup(v1::BackupRequest {}).await?.into_inner();
    let mut bytes = Vec::new();
    while let Some(part) = parts.message().await? {
        bytes.extend(part.data);
    }
    let failed = |source| Error::File { path: file.to_owned(), source };
    warren_durable::replace(file, &bytes).map_err(failed)?;
    // Verifies the backup by reading it back.
    let about = backup::check(file)?;
    say!("cluster {} backed up: {} bytes, state revision {}", about.cluster_id, bytes.len(), about.revision);
    Ok(())
}

fn restore(
    file: &Path,
    address: Option<&str>,
    unlock_key: Option<&str>,
    directories: &DataDirectories,
) -> Result<(), Error> {
    let address = match address {
        Some(address) => address.to_owned(),
        None => {
            let own = warren_pki::own_address().unwrap_or(std::net::Ipv4Addr::LOCALHOST.into());
            std::net::SocketAddr::new(own, 7443).to_string()
        }
    };
    warren_pki::check_address(&address)?;
    let unlock = unlock_key.map(str::parse).transpose()?;
    let hostname = warren_manager::hostname();
    let (about, id) = backup::restore(&directories.manager(), file, &hostname, &address, unlock.as_ref())?;
    let age = warren_spec::coarse(about.age());
    say!("cluster {} is restored as it was {age} ago; its only manager is {id}, on this machine", about.cluster_id);
    say!(
        "next, start this manager. Never start the previous managers again. Containers created since the backup will be removed"
    );
    Ok(())
}

fn recover(directories: &DataDirectories, force: bool) -> Result<(), Error> {
    let survivor = backup::read_stopped_manager(&directories.manager())?;
    let others = survivor.log_end.members.iter().filter(|member| member.id != survivor.id);
    let others: Vec<_> = others.map(|member| format!("{} ({})", member.id, member.address)).collect();
    let log_end = &survivor.log_end;
    output::fields(&[
        ("manager", survivor.id.to_string()),
        ("log ends at", format!("entry {} of term {}", log_end.last_index, log_end.last_term)),
        ("committed up to", format!("entry {}, as far as this manager knows", log_end.committed_index)),
        ("other managers' IDs", if others.is_empty() { "none".to_owned() } else { others.join(", ") }),
    ]);
    say!("");
    if survivor.is_alone() {
        say!("manager {} is already the only manager of the cluster: nothing to recover, just start it", survivor.id);
        return Ok(());
    }
    if !force {
        say!(
            "WARNING: this manager becomes the only manager of the cluster. Changes that only other managers have are lost."
        );
        say!(
            "Never start the other managers again with their present data. If several managers are left, recover the one"
        );
        say!(
            "whose log ends last (highest term, then highest entry), and join the others again with empty data directories."
        );
        say!("");
        say!("nothing was changed; to recover, run the command again with --force");
        return Ok(());
    }
    let id = survivor.id;
    let before = survivor.recover_alone(&directories.manager(), &warren_manager::hostname())?;
    say!("manager {id} is now the only manager of the cluster; its previous Raft data is in {}", before.display());
    say!("next, start it, and join other managers with empty data directories (`warren cluster join`)");
    Ok(())
}

async fn unlock_key(client: &ClientArguments, rotate: bool) -> Result<(), Error> {
    let mut cluster = client.cluster().await?;
    let mut key = cluster.get_unlock_key(v1::GetUnlockKeyRequest {}).await?.into_inner().unlock_key;
    if key.is_empty() {
        return Err(Error::NotLocked);
    }
    if rotate {
        key = cluster.set_lock(v1::SetLockRequest { locked: true, rotate }).await?.into_inner().unlock_key;
    }
    say!("{key}");
    Ok(())
}

async fn unlock(client: &ClientArguments) -> Result<(), Error> {
    let unlock_key = match std::env::var("WARREN_UNLOCK_KEY") {
        Ok(key) => key,
        Err(_) => warren_input::read_token(std::io::stdin().lock())?,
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
