//! The operator, who backs up, restores, cancels and updates without waiting for any of it.

use std::time::Duration;

use rand::{Rng as _, SeedableRng as _, seq::IndexedRandom as _};
use rand_xoshiro::Xoshiro256PlusPlus;
use tonic::{Status, transport::Channel};
use warren_proto::v1::{self, backups_client::BackupsClient, object::Spec, stacks_client::StacksClient};

use crate::{command, program::Program, shared::Shared};

const STACK: &str = "shop";
/// Each is on a node of its own, and has a service.
pub(super) const DATA: [(v1::MountType, &str); 3] =
    [(v1::MountType::Volume, "db"), (v1::MountType::Volume, "index"), (v1::MountType::Bind, "/srv/media")];

/// Runs until the faults end.
pub(super) async fn run(seed: u64, shared: Shared) -> turmoil::Result {
    let mut dice = Xoshiro256PlusPlus::seed_from_u64(!seed);
    while !shared.is_calm() {
        command::give(&shared, STACK, |channel| act(channel, &mut dice)).await;
        tokio::time::sleep(Duration::from_millis(dice.random_range(100..6000))).await;
    }
    Ok(())
}

async fn act(channel: Channel, dice: &mut Xoshiro256PlusPlus) -> Result<(), Status> {
    let mut backups = BackupsClient::new(channel.clone());
    let mut list = backups.list_backups(v1::ListBackupsRequest::default()).await?.into_inner();
    if list.settings.is_none() {
        StacksClient::new(channel.clone()).apply(stack(0)).await?;
        return command::enable_backups(channel).await;
    }

    list.backups.retain(|backup| {
        backup.ended_at.is_some() && backup.parts().filter(|part| !part.snapshot.is_empty()).count() == DATA.len()
    });
    match (dice.random_range(0..10), list.backups.choose(dice)) {
        (0, _) => StacksClient::new(channel).apply(stack(dice.random())).await.map(drop),
        (1, _) => backups
            .cancel_backup(v1::CancelBackupRequest { restore: dice.random(), ..Default::default() })
            .await
            .map(drop),
        (2..6, Some(backup)) => {
            // By name, or a node that is down would limit it to what that has.
            let volumes = backup.parts().map(|part| part.name.clone()).collect();
            let request =
                v1::RestoreBackupRequest { volumes, backup_id: backup.id.clone(), force: true, ..Default::default() };
            backups.restore_backup(request).await.map(drop)
        }
        _ => backups.start_backup(v1::StartBackupRequest { keep_all: true, ..Default::default() }).await.map(drop),
    }
}

fn stack(version: u32) -> v1::ApplyRequest {
    let mut specs = Vec::new();
    for ((kind, source), number) in DATA.into_iter().zip(1..) {
        if kind == v1::MountType::Volume {
            specs.push(Spec::Volume(v1::CreateVolumeRequest { name: source.to_owned(), ..Default::default() }));
        }
        let mounts = vec![v1::Mount {
            r#type: kind.into(),
            source: source.to_owned(),
            target: "/data".to_owned(),
            ..Default::default()
        }];
        specs.push(Spec::Service(v1::ServiceSpec {
            name: format!("writer{number}"),
            container: Some(v1::ContainerSpec { image: Program::Steady.image(version), mounts, ..Default::default() }),
            constraints: vec![format!("node.hostname==n0{number}")],
            ..Default::default()
        }));
    }
    let objects = specs.into_iter().map(|spec| v1::Object { spec: Some(spec) }).collect();
    v1::ApplyRequest { stack: STACK.to_owned(), objects, ..Default::default() }
}
