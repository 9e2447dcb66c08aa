//! `warren-agent shutdown`: an orderly shutdown for a node whose agent does not run.

use anyhow::{Context as _, ensure};

use super::AgentArguments;
use crate::{agent, membership, node, runtime, tasks::Cache};

pub(super) async fn run(arguments: &AgentArguments) -> anyhow::Result<()> {
    ensure!(rustix::process::geteuid().is_root(), agent::Error::NotRoot);
    let options = arguments.options();
    if membership::known_id(&options.data_dir).is_none() {
        println!("no agent has run with the data directory {}", options.data_dir.display());
        return Ok(());
    }
    drop(node::lock(&options.data_dir).await.context("stop the agent first")?);

    // Under systemd, the agent has usually stopped them already. A node without containers must still be taken out of
    // service.
    let containerd = runtime::connect(&options.containerd_socket, &options.containerd_namespace).await?;
    let has_suspended = Cache::open(&options.data_dir.join("containers"))?.load().iter().any(|it| it.is_suspended);
    if has_suspended && containerd.containers().await?.iter().all(|container| container.task.is_none()) {
        println!("the containers are stopped already");
        return Ok(());
    }
    let signals = arguments.telemetry.start(&agent::identity(&options.data_dir))?;
    let outcome = agent::shut_down(options).await;
    signals.shutdown().await;
    Ok(outcome?)
}
