//! The leader's part in a pause: it stops the services that ask for that, and keeps health checks and verdicts from
//! counting what follows.

use std::{collections::BTreeSet, convert::Infallible, sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use warren_proto::v1::{self, BackupMode, backup_task::Work};
use warren_spec::Stack;

use super::{Backups, RunningOperation, groups::VolumeGroup};
use crate::{
    control::liveness::Health,
    ids::ContainerId,
    state::{Change, Container, Node},
    transfers::link::AgentLink,
};

/// How long the effects of a pause take to pass, and to be reported.
const AFTERMATH: Duration = Duration::from_secs(5);
/// How long stopped containers may take to stop, and to be ready again, before their callers' checks count.
const RESTART: Duration = Duration::from_secs(120);
/// How long a node may take to confirm that it ignores health checks.
const CONFIRMATION: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(50);

/// A group whose services may be paused or stopped.
pub(super) struct Quiescence<'a> {
    backups: &'a Backups,
    group: &'a VolumeGroup,
    node: &'a Node,
    /// When containers were stopped, and how many of them had served.
    stopped: Option<(Instant, usize)>,
    _excuses: Vec<AgentLink>,
}

impl<'a> Quiescence<'a> {
    pub(super) async fn begin(
        operation: &'a RunningOperation,
        group: &'a VolumeGroup,
        node: &'a Node,
    ) -> Result<Self, Status> {
        let backups = &operation.backups;
        let _excuses = excuse_checks(backups, &group.stack, group.max_pause() + RESTART).await;
        let mut quiescence = Self { backups, group, node, stopped: None, _excuses };
        let containers = quiescence.to_stop();
        if containers.is_empty() {
            return Ok(quiescence);
        }
        // The agent holds their successors back.
        quiescence.stopped = Some((Instant::now(), quiescence.serving()));
        operation.commit(containers.iter().map(|id| Change::Remove { id: id.clone() }).collect()).await?;
        await_end(backups, &containers).await;
        Ok(quiescence)
    }

    /// Waits for the node's `work`. Returns its output, and how long stopped services were out of service.
    pub(super) async fn during<T>(
        self,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<(T, Option<Duration>), Status> {
        tokio::try_join!(work, async { Ok(self.outage().await) })
    }

    async fn outage(&self) -> Option<Duration> {
        let (since, served) = self.stopped?;
        let deadline = Instant::now() + self.group.max_pause() + RESTART;
        while self.serving() < served && Instant::now() < deadline {
            sleep(POLL).await;
        }
        Some(since.elapsed())
    }

    fn to_stop(&self) -> BTreeSet<ContainerId> {
        let state = self.backups.context.store.view();
        let is_to_stop = |container: &&Arc<Container>| {
            let service = self.group.services.iter().find(|service| service.id == container.service);
            service.is_some_and(|service| self.group.mode_of(service) == BackupMode::Stop)
        };
        let all = state.containers_on(&self.node.id).filter(|container| container.holds_resources());
        all.filter(is_to_stop).map(|container| container.id.clone()).collect()
    }

    fn serving(&self) -> usize {
        let state = self.backups.context.store.view();
        self.to_stop().iter().filter_map(|id| state.container(id)).filter(|container| container.status.serves()).count()
    }
}

/// Keeps verdicts in a stack from counting, also those of deployments that begin meanwhile.
pub(super) async fn suspend_verdicts(backups: &Backups, stack: &Stack) -> Infallible {
    let context = &backups.context;
    loop {
        context.verdicts.suspend(&context.store.view(), stack, context.store.now().after(AFTERMATH));
        sleep(AFTERMATH / 10).await;
    }
}

/// Waits until containers have ended, or their nodes are down. Nodes kill those that take too long.
pub(super) async fn await_end(backups: &Backups, containers: &BTreeSet<ContainerId>) {
    let context = &backups.context;
    let runs = |container: &Arc<Container>| {
        container.holds_resources() && container.node.iter().all(|node| context.liveness.health(node) != Health::Down)
    };
    loop {
        let state = context.store.view();
        if !containers.iter().filter_map(|id| state.container(id)).any(runs) {
            return;
        }
        sleep(POLL).await;
    }
}

/// Has the nodes ignore the failed health checks of a stack, for as long as the result exists.
async fn excuse_checks(backups: &Backups, stack: &Stack, limit: Duration) -> Vec<AgentLink> {
    let state = backups.context.store.view();
    let is_checked = |container: &Arc<Container>| {
        container.stack() == stack && container.holds_resources() && container.revision.spec.health_check.is_some()
    };
    let nodes = state.nodes().filter(|node| state.containers_on(&node.id).any(is_checked));
    let asking: Vec<_> = nodes.map(|node| timeout(CONFIRMATION, excuse_on(backups, node, stack, limit))).collect();
    // A node that is down must not prevent the backup of another.
    join_all(asking).await.into_iter().flatten().flatten().collect()
}

async fn excuse_on(backups: &Backups, node: &Node, stack: &Stack, limit: Duration) -> Result<AgentLink, Status> {
    let work = Some(Work::Excuse(v1::ExcuseTask { stack: stack.to_string(), limit: Some(limit.into()) }));
    let mut link = AgentLink::assign(&backups.transfers, node, None, v1::BackupTask { repository: None, work }).await?;
    link.ready().await?;
    Ok(link)
}
