//! `warren up`: a manager and an agent in one process.

use std::{net::SocketAddr, path::PathBuf, process::ExitCode};

use clap::Args;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use warren_agent::{
    agent,
    cli::{AgentArguments, NodeArguments, cancelled_by_signals},
};
use warren_manager::cli::{ControlArguments, ManagerArguments};
use warren_spec::defaults::AGENT_METRICS_PORT;
use warren_telemetry::cli::TelemetryArguments;

use crate::error::{Error, NodeError};

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// Parent of the manager's and the agent's data directories.
    #[arg(long, env = "WARREN_DATA_DIR", default_value = "/var/lib/warren")]
    data_dir: PathBuf,
    /// Address at which other managers and agents reach this manager, as HOST:PORT [default: this machine's address]
    #[arg(long, env = "WARREN_MANAGER_ADVERTISE_ADDR")]
    manager_advertise_addr: Option<String>,
    /// Unix socket of the API, for root.
    #[arg(long, env = "WARREN_SOCKET", default_value = "/run/warren/warren.sock")]
    socket: PathBuf,
    /// Address of the agent's HTTP endpoint for /metrics, /health, /ready and /live.
    #[arg(long, env = "WARREN_AGENT_METRICS_ADDR", default_value = format!("0.0.0.0:{AGENT_METRICS_PORT}"))]
    agent_metrics_addr: SocketAddr,
    /// Hostname of the node [default: the machine's]
    #[arg(long, env = "WARREN_HOSTNAME")]
    hostname: Option<String>,
    #[command(flatten)]
    control: ControlArguments,
    #[command(flatten)]
    node: NodeArguments,
    #[command(flatten)]
    telemetry: TelemetryArguments,
}

pub(crate) async fn run(arguments: Arguments) -> Result<(), Error> {
    let manager = ManagerArguments {
        data_dir: arguments.data_dir.join("manager"),
        advertise_addr: arguments.manager_advertise_addr,
        hostname: arguments.hostname.clone(),
        bootstrap: true,
        socket: arguments.socket.clone(),
        control: arguments.control,
        policy: arguments.node.policy.clone(),
        registries: arguments.node.registries.clone(),
        telemetry: arguments.telemetry.clone(),
    };
    let agent = AgentArguments {
        data_dir: arguments.data_dir.join("agent"),
        socket: arguments.socket,
        hostname: arguments.hostname,
        metrics_addr: arguments.agent_metrics_addr,
        node: arguments.node,
        telemetry: arguments.telemetry,
    };
    // One process has one tracing subscriber, which manager and agent share.
    let mut identity = agent::identity(&agent.data_dir);
    if agent.telemetry.otlp_resources {
        warren_telemetry::signals::name_manager(warren_manager::identity(&manager.data_dir));
    } else {
        identity.service = "warren";
    }
    let signals = agent.telemetry.start(&identity).map_err(agent::Error::from)?;
    warren_watchdog::start();
    let outcome = run_both(&manager, &agent).await;
    signals.shutdown().await;
    if matches!(outcome, Err(Error::Node(NodeError::Manager(warren_manager::Error::MustRestart(_))))) {
        let failure = warren_watchdog::restart();
        eprintln!("error: cannot restart: {failure}");
    }
    outcome
}

/// Runs one of the processes that `warren up` starts from its own executable, if this process was started as one.
pub(crate) fn run_helper() -> Option<ExitCode> {
    let program = PathBuf::from(std::env::args_os().next()?);
    if program.ends_with(warren_ingress::program::NAME) {
        return Some(warren_ingress::program::main());
    }
    warren_agent::cli::run_helper()
}

async fn run_both(manager: &ManagerArguments, agent: &AgentArguments) -> Result<(), Error> {
    let shutdown = cancelled_by_signals()?;
    let mut options = agent.options();
    // `cargo install` installs only this program, which contains the ingress.
    if !options.ingress.program.exists() {
        options.ingress.program = std::env::current_exe()?;
    }
    // The agent stops first, so that its session has ended when the manager stops.
    let manager_shutdown = CancellationToken::new();
    let (started, manager_started) = oneshot::channel();
    let manager_options =
        warren_manager::Options { overlay: agent.node.overlay.unwrap_or_default(), ..manager.options() };
    let manager_runs = warren_manager::run(manager_options, manager_shutdown.clone(), || {
        // Fails only if the agent's future was dropped.
        let _ = started.send(());
    });
    let manager_runs = async {
        // The agent does not outlive a manager that has failed.
        let _stop_agent = shutdown.drop_guard_ref();
        manager_runs.await
    };
    let agent_runs = async {
        let outcome = match manager_started.await {
            Ok(()) => warren_agent::agent::run(options, shutdown.clone(), || {
                tracing::info!("Warren is up");
            })
            .await
            .map_err(Error::from),
            // The manager could not start; its own error is returned below.
            Err(_) => Ok(()),
        };
        manager_shutdown.cancel();
        outcome
    };
    let (manager_outcome, agent_outcome) = tokio::join!(manager_runs, agent_runs);
    manager_outcome?;
    agent_outcome
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn variables<A: Args>() -> BTreeSet<String> {
        let command = A::augment_args(clap::Command::new("any"));
        command.get_arguments().filter_map(|argument| Some(argument.get_env()?.to_str()?.to_owned())).collect()
    }

    #[test]
    fn up_has_the_settings_of_manager_and_agent() {
        let both = &variables::<ManagerArguments>() | &variables::<AgentArguments>();
        let missing = Vec::from_iter(&both - &variables::<Arguments>());
        // It has one data directory for both, and always creates a cluster if there is none.
        assert_eq!(missing, ["WARREN_AGENT_DATA_DIR", "WARREN_BOOTSTRAP", "WARREN_MANAGER_DATA_DIR"]);
    }
}
