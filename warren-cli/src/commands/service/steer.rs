//! `warren service promote`, `pause`, `resume` and `abort`: steers a service's active deployment.

use clap::Subcommand;
use warren_proto::v1::{self, DeploymentAction};

use crate::{
    client::ClientArguments,
    error::Error,
    objects::request_id,
    options::complete,
    output::{self, say},
    waiting::{self, WaitArguments},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Promote a deployment: end its canary step, switch its traffic, or end its grace period.
    Promote {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::services())]
        service: String,
        /// Skip all remaining canary steps.
        #[arg(long)]
        full: bool,
        #[command(flatten)]
        wait: WaitArguments,
    },
    /// Pause a deployment: replace no further containers.
    Pause {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::services())]
        service: String,
    },
    /// Resume a paused deployment.
    Resume {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::services())]
        service: String,
        #[command(flatten)]
        wait: WaitArguments,
    },
    /// Abort a deployment: return to the previous revision.
    Abort {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::services())]
        service: String,
        #[command(flatten)]
        wait: WaitArguments,
    },
}

pub(super) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    let (service, action, done, wait) = match command {
        Command::Promote { service, full, wait } => {
            let action = if full { DeploymentAction::PromoteFully } else { DeploymentAction::Promote };
            (service, action, "promoted", Some(wait))
        }
        Command::Pause { service } => (service, DeploymentAction::Pause, "paused", None),
        Command::Resume { service, wait } => (service, DeploymentAction::Resume, "resumed", Some(wait)),
        Command::Abort { service, wait } => (service, DeploymentAction::Abort, "aborted", Some(wait)),
    };
    let request = v1::SteerDeploymentRequest {
        service: client.qualify(&service),
        action: action.into(),
        request_id: request_id(),
    };
    let response = client.deployments().await?.steer_deployment(request).await;
    let v1::SteerDeploymentResponse { service, unconfirmed_nodes } = response?.into_inner();
    let service = service.unwrap_or_default();
    say!("deployment of {} {done}", service.spec.clone().unwrap_or_default().name);
    if !unconfirmed_nodes.is_empty() {
        output::warn(&format!("these nodes may still divide the traffic as before: {}", unconfirmed_nodes.join(", ")));
    }
    match wait {
        Some(wait) => waiting::ready(client, vec![service], wait).await,
        None => Ok(()),
    }
}
