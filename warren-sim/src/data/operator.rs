//! The operators: each has a stack with a database on a volume, a migration and a scheduled job.

use std::time::Duration;

use rand::{Rng as _, SeedableRng as _};
use rand_xoshiro::Xoshiro256PlusPlus;
use tonic::{Code, Status, transport::Channel};
use warren_proto::v1::{self, object::Spec, stacks_client::StacksClient, volumes_client::VolumesClient};

use crate::{command, program::Program, shared::Shared};

/// The stacks, and the retries of their migrations.
pub(super) const STACKS: [(&str, u32); 3] = [("blog", 0), ("shop", 1), ("wiki", 1)];
const VOLUME: &str = "data";

#[derive(Clone, Copy, Debug)]
enum StackCommand {
    Update,
    Rename,
    RollBack,
    Remove { volumes: bool },
}

struct StackOwner {
    stack: &'static str,
    retries: u32,
    /// No version is applied twice.
    version: u32,
    /// The database has the first of these names.
    names: [&'static str; 2],
    /// Whether it has deployed a version since the faults ended.
    is_done: bool,
    dice: Xoshiro256PlusPlus,
    shared: Shared,
}

/// Runs the operators of all stacks, for ever.
pub(super) async fn run(seed: u64, shared: Shared) -> turmoil::Result {
    let owners = STACKS.into_iter().zip(1_u64..).map(|((stack, retries), number)| {
        let dice = Xoshiro256PlusPlus::seed_from_u64(seed ^ (number << 40));
        StackOwner { stack, retries, version: 0, names: ["db", "pg"], is_done: false, dice, shared: shared.clone() }
            .run()
    });
    futures::future::join_all(owners).await;
    Ok(())
}

/// Accepts that a stack or revision is missing: it may have been removed, or be later than a restored backup.
fn unless_missing(status: Status) -> Result<(), Status> {
    if status.code() == Code::NotFound { Ok(()) } else { Err(status) }
}

impl StackOwner {
    async fn run(mut self) {
        let (shared, stack) = (self.shared.clone(), self.stack);
        loop {
            tokio::time::sleep(Duration::from_millis(self.dice.random_range(200..9000))).await;
            if !self.is_done {
                command::give(&shared, stack, |channel| async { self.change(channel).await.or_else(unless_missing) })
                    .await;
            }
            // An operator may take a while to notice.
            if self.dice.random_bool(0.5) {
                command::give(&shared, stack, |channel| self.adopt(channel)).await;
            }
        }
    }

    async fn change(&mut self, channel: Channel) -> Result<(), Status> {
        let is_last = self.shared.is_calm();
        let command = match self.dice.random_range(0..if is_last { 1 } else { 12 }) {
            0..3 => StackCommand::Update,
            3..7 => StackCommand::Rename,
            7..9 => StackCommand::RollBack,
            other => StackCommand::Remove { volumes: other > 9 },
        };
        self.shared.trace(format!("the operator of {}: {command:?}", self.stack));

        let (mut stacks, stack) = (StacksClient::new(channel), self.stack.to_owned());
        let done = match command {
            StackCommand::Update => stacks.apply(self.next_version()).await.map(|_| "updates"),
            StackCommand::Rename => {
                self.names.reverse();
                stacks.apply(self.next_version()).await.map(|_| "renames")
            }
            StackCommand::RollBack => stacks
                .rollback_stack(v1::RollbackStackRequest { stack, ..Default::default() })
                .await
                .map(|_| "rollbacks"),
            StackCommand::Remove { volumes } => stacks
                .delete_stack(v1::DeleteStackRequest { stack, volumes, ..Default::default() })
                .await
                .map(|_| "removals"),
        };
        self.shared.count(done?);
        if is_last {
            self.is_done = true;
            self.shared.operator_is_done();
        }
        Ok(())
    }

    /// Adopts data of the stack's volume that a restore has left without a record.
    async fn adopt(&self, channel: Channel) -> Result<(), Status> {
        let (mut volumes, volume) = (VolumesClient::new(channel), format!("{}/{VOLUME}", self.stack));
        let unclaimed = volumes.list_volumes(v1::ListVolumesRequest::default()).await?.into_inner().unclaimed;
        let Some(found) = unclaimed.into_iter().find(|found| found.name == volume) else { return Ok(()) };
        self.shared.trace(format!("the operator of {} adopts {}", self.stack, found.id));
        let request = v1::AdoptVolumeRequest { volume, from: found.id, node: found.hostname, ..Default::default() };
        volumes.adopt_volume(request).await.map(|_| self.shared.count("adoptions"))
    }

    fn next_version(&mut self) -> v1::ApplyRequest {
        self.version += 1;
        let service = |name: &str, program: Program, job, mounts| {
            let container =
                Some(v1::ContainerSpec { image: program.image(self.version), mounts, ..Default::default() });
            Spec::Service(v1::ServiceSpec { name: name.to_owned(), container, job, ..Default::default() })
        };
        let r#type = v1::MountType::Volume.into();
        let mount = v1::Mount { r#type, source: VOLUME.to_owned(), target: "/data".to_owned(), ..Default::default() };
        let once = v1::JobConfig { retries: self.retries, ..Default::default() };
        let scheduled = v1::JobConfig { schedule: "*/10 * * * * *".to_owned(), ..Default::default() };

        let specs = [
            Spec::Volume(v1::CreateVolumeRequest { name: VOLUME.to_owned(), ..Default::default() }),
            service(self.names[0], Program::Database, None, vec![mount]),
            service("migrate", Program::Migration, Some(once), Vec::new()),
            service("report", Program::Report, Some(scheduled), Vec::new()),
        ];
        let objects = specs.map(|spec| v1::Object { spec: Some(spec) }).into();
        v1::ApplyRequest { stack: self.stack.to_owned(), objects, prune: true, ..Default::default() }
    }
}
