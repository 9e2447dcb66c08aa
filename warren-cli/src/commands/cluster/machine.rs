//! The commands of `warren cluster` that work on this machine's data directories.

mod join;
mod restore;

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use clap::{Args, Subcommand};
use tonic::transport::Channel;
use warren_manager::data::{backup, formation};
use warren_manifest::parse;
use warren_proto::{
    details::Details,
    v1::{self, cluster_client::ClusterClient},
};
use warren_spec::Overlay;

use crate::{
    client::{self, ClientArguments},
    error::{Error, NodeError},
    output::{self, say},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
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
    /// Restore a cluster from a backup, with this machine as its first manager.
    ///
    /// The previous managers are no longer members and must not run again. Nodes remain members; they reconnect if this
    /// manager has the address of one of the previous managers, else after `warren cluster join HOST:PORT` on each.
    Restore(restore::Arguments),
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
    pub(super) timeout: Duration,
    /// Hostname to register [default: the machine's]
    #[arg(long, env = "WARREN_HOSTNAME")]
    hostname: Option<String>,
}

impl SettleOptions {
    fn hostname(&self) -> String {
        self.hostname.clone().unwrap_or_else(warren_manager::hostname)
    }
}

pub(super) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    match command {
        Command::Join { token, address, directories, settling } => {
            join::run(client, token.as_deref(), &address, &directories, &settling).await
        }
        Command::Restore(arguments) => restore::run(arguments).await,
        Command::Recover { force, directories } => recover(&directories, force),
    }
}

/// Connects to the socket of the manager with these data directories.
async fn own_manager(client: &ClientArguments, directories: &DataDirectories) -> Result<ClusterClient<Channel>, Error> {
    let noted = warren_manager::socket_of(&directories.manager()).map(|path| format!("unix://{}", path.display()));
    let address = client.given_socket().or(noted.as_deref()).unwrap_or(client::SOCKET);
    Ok(ClusterClient::new(client::socket(address).await?))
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
            let mut own = own_manager(client, directories).await?;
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
            return Err(NodeError::NotSettled { what: "the manager", timeout, why }.into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns whether this machine's manager is running and not in a cluster yet.
async fn is_manager_unjoined(client: &ClientArguments, directories: &DataDirectories) -> bool {
    let Ok(mut own) = own_manager(client, directories).await else { return false };
    let answer = own.get_cluster_info(v1::GetClusterInfoRequest {}).await;
    answer.is_err_and(|status| Details::of(&status).cause == v1::Cause::NotInCluster)
}

pub(super) async fn init(
    client: &ClientArguments,
    directories: &DataDirectories,
    settling: &SettleOptions,
    overlay: Overlay,
) -> Result<(), Error> {
    let waits = is_manager_unjoined(client, directories).await;
    let founded = formation::init(&directories.manager(), &settling.hostname(), overlay)?;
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
