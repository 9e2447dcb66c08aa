//! Waits until a service's containers have started or stopped, whether or not they are ready.

use std::time::{Duration, Instant};

use warren_proto::v1::{self, ContainerState, RolloutState};
use warren_rollout::time::span;

use crate::{
    client::ClientArguments,
    error::Error,
    objects::{container, follower::retry_while_unavailable, node},
    views::container::leave_out_replaced,
};

/// Interval between requests.
pub(crate) const POLL: Duration = Duration::from_millis(100);
/// Interval between requests for all containers of a stack, whose starts may take minutes.
const START_POLL: Duration = Duration::from_secs(1);
/// How long there may be no progress, or no manager.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// How long it may take from the end of a container until its successor has a node.
const SUCCESSOR_DELAY: Duration = Duration::from_secs(3);

/// Waits until each slot has a container that has run.
pub(crate) async fn started(client: &ClientArguments, service: &str) -> Result<(), Error> {
    let mut since = Instant::now();
    loop {
        let rollout = rollout(client, service).await?;
        let current = current(client, service).await?;
        let (wanted, leaving): (Vec<_>, Vec<_>) =
            current.iter().partition(|it| it.desired_state() == ContainerState::Running);
        let have_run = wanted.iter().filter(|container| container::status(container).started_at.is_some()).count();
        if have_run >= rollout.desired as usize {
            return Ok(());
        }
        // A container may take longer than that to stop.
        if leaving.iter().any(|container| !container::has_ended(container) && container.silent_node.is_none()) {
            since = Instant::now();
        }
        // A deployment may have failed while the old revision's containers start again.
        let is_coming =
            wanted.iter().any(|it| !it.node_id.is_empty() && container::status(it).state() < ContainerState::Running);
        let failure_counts = !is_coming && since.elapsed() > SUCCESSOR_DELAY;
        if rollout.state() != RolloutState::Failed || failure_counts || since.elapsed() > PATIENCE {
            check_progress(service, &rollout, since)?;
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Waits until all containers have ended. Their nodes kill those that take too long.
pub(crate) async fn stopped(client: &ClientArguments, service: &str) -> Result<(), Error> {
    loop {
        let current = current(client, service).await?;
        let Some(left) = current.iter().find(|it| !container::has_ended(it) && !it.node_id.is_empty()) else {
            return Ok(());
        };
        if let Some(silent) = left.silent_node.as_ref().filter(|node| node.down) {
            let why = format!("{} may still run on {}", container::name(left), node::silent(silent));
            return Err(Error::ServiceFailed { service: service.to_owned(), why });
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Waits until no container of the stack is starting, because a change could stop it in the middle of a migration. Nodes end
/// the starts that take too long.
pub(crate) async fn none_starting(client: &ClientArguments) -> Result<(), Error> {
    let mut has_announced = false;
    loop {
        let containers = current(client, "").await?;
        let Some(starting) = containers.iter().find(|it| warren_rollout::container::is_starting(it)) else {
            return Ok(());
        };
        if !has_announced {
            has_announced = true;
            eprintln!("waiting for {}, which is starting and may be migrating its data", container::name(starting));
        }
        tokio::time::sleep(START_POLL).await;
    }
}

/// Returns the containers of a service or job that have not been replaced.
pub(crate) async fn current(client: &ClientArguments, service: &str) -> Result<Vec<v1::Container>, Error> {
    let list = async || container::list(client, service.to_owned(), String::new()).await;
    let (mut containers, _) = retry_while_unavailable(Some(Instant::now() + PATIENCE), list).await?;
    leave_out_replaced(&mut containers);
    Ok(containers)
}

pub(crate) async fn rollout(client: &ClientArguments, service: &str) -> Result<v1::Rollout, Error> {
    let request = v1::GetRolloutRequest { service: client.qualify(service), ..Default::default() };
    let get = async || Ok(client.deployments().await?.get_rollout(request.clone()).await?.into_inner());
    retry_while_unavailable(Some(Instant::now() + PATIENCE), get).await
}

/// Fails if a rollout has failed, or has stalled for too long, not counting the time before `since`.
pub(crate) fn check_progress(service: &str, rollout: &v1::Rollout, since: Instant) -> Result<(), Error> {
    let has_stalled = span(rollout.stalled_for).min(since.elapsed()) > PATIENCE;
    if rollout.state() != RolloutState::Failed && !has_stalled {
        return Ok(());
    }
    let reasons = [&rollout.message].into_iter().chain(&rollout.reasons).filter(|reason| !reason.is_empty());
    Err(Error::ServiceFailed { service: service.to_owned(), why: Vec::from_iter(reasons.cloned()).join("; ") })
}
