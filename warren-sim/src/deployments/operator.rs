//! The operators: each deploys good and bad versions of one application, and steers and undoes its deployments.

use std::time::Duration;

use rand::{Rng as _, SeedableRng as _};
use rand_xoshiro::Xoshiro256PlusPlus;
use tonic::{Code, Status, transport::Channel};
use warren_proto::v1::{
    self, DeploymentAction, DeploymentPhase, FailureAction, deployments_client::DeploymentsClient,
    services_client::ServicesClient, stacks_client::StacksClient,
};

use super::apps::{APPS, App, SERVICE};
use crate::{command, program::Program, shared::Shared};

#[derive(Clone, Copy, Debug)]
enum Command {
    Deploy(Program),
    Steer(DeploymentAction),
    RollBack,
}

struct Operator {
    app: App,
    version: u32,
    dice: Xoshiro256PlusPlus,
    shared: Shared,
}

/// Runs the operators of all applications, for ever.
pub(super) async fn run(seed: u64, shared: Shared) -> turmoil::Result {
    let operators = APPS.into_iter().zip(1_u64..).map(|(app, number)| {
        let dice = Xoshiro256PlusPlus::seed_from_u64(seed ^ (number << 40));
        Operator { app, version: 0, dice, shared: shared.clone() }.run()
    });
    futures::future::join_all(operators).await;
    Ok(())
}

impl Operator {
    async fn run(mut self) {
        loop {
            tokio::time::sleep(Duration::from_millis(self.dice.random_range(200..3000))).await;
            let (shared, stack) = (self.shared.clone(), self.app.stack);
            command::give(&shared, stack, |channel| self.act(channel)).await;
        }
    }

    /// Looks at the service, and perhaps gives a command.
    async fn act(&mut self, channel: Channel) -> Result<(), Status> {
        let service = format!("{}/{SERVICE}", self.app.stack);
        let request = v1::GetServiceRequest { service: service.clone(), applied: false };
        let command = match ServicesClient::new(channel.clone()).get_service(request).await {
            Err(status) if status.code() == Code::NotFound => Some(Command::Deploy(Program::Steady)),
            found => self.choose(found?.into_inner().service.unwrap_or_default()),
        };
        let Some(command) = command else { return Ok(()) };
        self.shared.trace(format!("the operator of {}: {command:?}", self.app.stack));
        match command {
            Command::Deploy(program) => {
                self.version += 1;
                StacksClient::new(channel).apply(self.app.request(program, self.version)).await.map(drop)
            }
            Command::Steer(action) => {
                let request = v1::SteerDeploymentRequest { service, action: action.into(), ..Default::default() };
                DeploymentsClient::new(channel).steer_deployment(request).await.map(drop)
            }
            Command::RollBack => {
                let request = v1::RollbackServiceRequest { service, ..Default::default() };
                DeploymentsClient::new(channel).rollback_service(request).await.map(drop)
            }
        }
    }

    fn choose(&mut self, service: v1::Service) -> Option<Command> {
        let image = service.spec?.container?.image;
        let active = service.deployment.filter(|deployment| deployment.ended_at.is_none());
        let awaited = active.as_ref().and_then(|deployment| match deployment.phase() {
            _ if deployment.paused => Some(Command::Steer(DeploymentAction::Resume)),
            DeploymentPhase::AwaitingPromotion => Some(Command::Steer(DeploymentAction::Promote)),
            _ => None,
        });
        if self.shared.is_calm() {
            // Does only what the managers cannot, so that a deployment that is stuck remains so.
            let undoes_itself =
                self.app.on_failure == FailureAction::Rollback && active.is_some_and(|it| it.restores_revision == 0);
            let needs_fix = Program::of(&image) != Program::Steady && !undoes_itself;
            return needs_fix.then_some(Command::Deploy(Program::Steady)).or(awaited);
        }
        let deploy = Command::Deploy(match self.dice.random_range(0..5) {
            0 => Program::Crashing,
            1 => Program::Hanging,
            _ => Program::Steady,
        });
        match (active, self.dice.random_range(0..32)) {
            (None, 0..8) | (Some(_), 0) => Some(Command::RollBack),
            (None, _) | (Some(_), 1) => Some(deploy),
            (Some(_), 2) => Some(Command::Steer(DeploymentAction::Abort)),
            (Some(_), 3) => Some(Command::Steer(DeploymentAction::Promote)),
            (Some(_), 4) => Some(Command::Steer(DeploymentAction::PromoteFully)),
            (Some(_), 5..7) => Some(Command::Steer(DeploymentAction::Pause)),
            (Some(_), _) => awaited,
        }
    }
}
