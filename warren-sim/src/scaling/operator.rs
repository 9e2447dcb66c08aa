//! The operator, who backs up, deploys and drains whether or not the stack sleeps.

use std::time::Duration;

use rand::{Rng as _, SeedableRng as _};
use rand_xoshiro::Xoshiro256PlusPlus;
use tonic::{Status, transport::Channel};
use warren_proto::v1::{
    self, Availability, ScalingPhase, backups_client::BackupsClient, nodes_client::NodesClient, object::Spec,
    stacks_client::StacksClient,
};

use super::scaling_of;
use crate::{command, program::Program, shared::Shared};

pub(super) const STACK: &str = "shop";
pub(super) const WEB: &str = "web";
pub(super) const DATABASE: &str = "db";
pub(super) const MAX_REPLICAS: u32 = 3;
/// The first has the database, and is never drained.
pub(super) const NODES: usize = 3;

/// Runs until the faults end.
pub(super) async fn run(seed: u64, shared: Shared) -> turmoil::Result {
    let mut dice = Xoshiro256PlusPlus::seed_from_u64(!seed);
    while !shared.is_calm() {
        command::give(&shared, STACK, |channel| act(channel, &mut dice, &shared)).await;
        tokio::time::sleep(Duration::from_millis(dice.random_range(100..15_000))).await;
        let waits_for_sleep = dice.random();
        while waits_for_sleep && scaling_of(&shared, WEB).is_some_and(|web| web.phase != ScalingPhase::Asleep) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    Ok(())
}

async fn act(channel: Channel, dice: &mut Xoshiro256PlusPlus, shared: &Shared) -> Result<(), Status> {
    let Some(web) = scaling_of(shared, WEB) else {
        command::enable_backups(channel.clone()).await?;
        return StacksClient::new(channel).apply(stack(Program::Steady.image(0))).await.map(drop);
    };
    let counted_as = match dice.random_range(0..3) {
        0 => {
            let request = v1::StartBackupRequest { keep_all: true, ..Default::default() };
            BackupsClient::new(channel).start_backup(request).await?;
            "backups while asleep"
        }
        1 => {
            let node = format!("n0{}", dice.random_range(2..=NODES));
            let availability = if dice.random() { Availability::Drained } else { Availability::Active };
            let request = v1::UpdateNodeRequest { node, availability: availability.into(), ..Default::default() };
            NodesClient::new(channel).update_node(request).await?;
            if availability == Availability::Active {
                return Ok(());
            }
            "drains while asleep"
        }
        _ => {
            let program = if dice.random_ratio(1, 4) { Program::Hanging } else { Program::Steady };
            shared.trace(format!("the operator deploys {program:?}"));
            StacksClient::new(channel).apply(stack(program.image(dice.random()))).await?;
            if web.replicas > 1 {
                shared.count("canaries under load");
            }
            "updates while asleep"
        }
    };
    if web.phase == ScalingPhase::Asleep {
        shared.count(counted_as);
    }
    Ok(())
}

fn stack(image: String) -> v1::ApplyRequest {
    let seconds = |seconds| Some(Duration::from_secs(seconds).into());
    let sleeping = v1::Autoscale { idle_after: seconds(5), ..Default::default() };
    let ports = vec![v1::Port { container_port: 80, ..Default::default() }];
    let mounts = vec![v1::Mount {
        r#type: v1::MountType::Volume.into(),
        source: "data".to_owned(),
        target: "/data".to_owned(),
        ..Default::default()
    }];
    let database = v1::ServiceSpec {
        name: DATABASE.to_owned(),
        container: Some(v1::ContainerSpec { image: Program::Database.image(0), mounts, ..Default::default() }),
        constraints: vec!["node.hostname==n01".to_owned()],
        ports: ports.clone(),
        autoscale: Some(sleeping),
        ..Default::default()
    };
    let web = v1::ServiceSpec {
        name: WEB.to_owned(),
        container: Some(v1::ContainerSpec { image, ..Default::default() }),
        ports,
        depends_on: vec![v1::Dependency { name: DATABASE.to_owned(), ..Default::default() }],
        autoscale: Some(v1::Autoscale { max_replicas: Some(MAX_REPLICAS), requests_per_second: Some(10), ..sleeping }),
        update_config: Some(v1::UpdateConfig {
            strategy: v1::DeploymentStrategy::Canary.into(),
            promotion: v1::Promotion::Auto.into(),
            on_failure: v1::FailureAction::Rollback.into(),
            monitor: seconds(1),
            canary_stability_window: seconds(2),
            progress_deadline: seconds(10),
            ..Default::default()
        }),
        ..Default::default()
    };

    let volume = v1::CreateVolumeRequest { name: "data".to_owned(), ..Default::default() };
    let specs = [Spec::Volume(volume), Spec::Service(database), Spec::Service(web)];
    let objects = specs.map(|spec| v1::Object { spec: Some(spec) }).into();
    v1::ApplyRequest { stack: STACK.to_owned(), objects, ..Default::default() }
}
