//! Waits until services are ready, have ended or are removed, and until containers have ended.

pub(crate) mod certificates;
pub(crate) mod containers;
pub(crate) mod display;
mod listening;
pub(crate) mod rollouts;

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    time::{Duration, Instant},
};

use clap::{Arg, Args, Command, builder::TypedValueParser, parser::ValueSource};
use futures::{StreamExt as _, TryStreamExt as _, future::join_all, stream::FuturesOrdered};
use warren_manifest::parse;
use warren_proto::v1::{self, ObjectKind, PlanAction};
use warren_rollout::{End, STABLE};

use crate::{
    client::ClientArguments,
    error::Error,
    objects::{
        container,
        follower::{Follower, REFETCH_INTERVAL, RETRY, is_over, retry_while_unavailable},
        node, service,
    },
    output::say,
};
use display::Display;
use rollouts::Limit;

#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct WaitArguments {
    /// Wait until every container runs the current spec and is ready, or has completed and is not restarted; exits 1
    /// with the reason on timeout or failure
    #[arg(long)]
    pub(crate) wait: bool,
    /// Timeout of --wait, in total: a number of seconds, or 90s, 5m [default: 60s after the last progress]
    #[arg(long, default_value = "60", hide_default_value = true, value_name = "DURATION", requires = "wait", value_parser = SecondsParser)]
    timeout: Seconds,
    /// How long a container without a health check must run before waiting succeeds: a number of seconds, or 10s, 1m
    #[arg(long, default_value = "5", env = "WARREN_STABLE_S", value_name = "DURATION", value_parser = SecondsParser)]
    stable: Seconds,
}

/// A duration that is stricter if the user gives it than if it is the default.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seconds {
    value: Duration,
    is_default: bool,
}

impl Seconds {
    /// Returns `--stable` unless it is left to the manager. A configuration file sets it by changing its default.
    pub(crate) fn as_stable(self) -> Option<Duration> {
        (!self.is_default || self.value != STABLE).then_some(self.value)
    }
}

#[derive(Clone, Copy)]
pub(crate) struct SecondsParser;

impl TypedValueParser for SecondsParser {
    type Value = Seconds;

    fn parse_ref(&self, command: &Command, option: Option<&Arg>, text: &OsStr) -> Result<Seconds, clap::Error> {
        Ok(Seconds { value: Duration::from_secs(parse::seconds.parse_ref(command, option, text)?), is_default: false })
    }

    fn parse_ref_(
        &self,
        command: &Command,
        option: Option<&Arg>,
        text: &OsStr,
        source: ValueSource,
    ) -> Result<Seconds, clap::Error> {
        Ok(Seconds { is_default: source == ValueSource::DefaultValue, ..self.parse_ref(command, option, text)? })
    }
}

/// Like [`WaitArguments`], for removals.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct RemovalArguments {
    /// Wait until all containers are removed; exits 1 on timeout.
    #[arg(long)]
    pub(crate) wait: bool,
    /// Timeout of --wait, in total: a number of seconds, or 90s, 5m
    #[arg(long, default_value = "60", value_name = "DURATION", requires = "wait", value_parser = parse::seconds)]
    pub(crate) timeout: u64,
}

/// Grace period before a failure is reported as final: the container may be retried on another node.
const RETRY_GRACE: Duration = Duration::from_secs(1);

/// With `--wait`, waits for all of these services at once until they are ready. Each is as its change has returned it.
pub(crate) async fn ready(
    client: &ClientArguments,
    services: Vec<v1::Service>,
    wait: WaitArguments,
) -> Result<(), Error> {
    if !wait.wait {
        return Ok(());
    }
    let limit = if wait.timeout.is_default { Limit::SinceProgress } else { Limit::Total };
    ready_and_listening(client, services, Some(limit(wait.timeout.value)), wait.stable).await
}

/// Waits until services are ready, and fails unless they then listen where their visitors are sent.
pub(crate) async fn ready_and_listening(
    client: &ClientArguments,
    services: Vec<v1::Service>,
    limit: Option<Limit>,
    stable: Seconds,
) -> Result<(), Error> {
    let began = Instant::now();
    rollouts::all_ready(client, services.clone(), limit, stable.as_stable()).await?;
    let deadline = limit.and_then(|limit| limit.deadline(began, Instant::now()));
    retry_while_unavailable(deadline, async || listening::check(client, &services).await).await
}

/// With `--wait`, waits for the services, jobs and certificates of a plan that has been carried out.
pub(crate) async fn planned(client: &ClientArguments, plan: &v1::Plan, wait: WaitArguments) -> Result<(), Error> {
    if !wait.wait {
        return Ok(());
    }
    let applied = plan.objects.iter().filter(|it| !matches!(it.action(), PlanAction::Delete | PlanAction::Keep));
    let objects = applied.clone().filter(|it| matches!(it.kind(), ObjectKind::Service | ObjectKind::Job));
    let mut services = fetch(client, objects.map(|object| object.id.as_str())).await?;
    // The change that is waited for is the plan, even if it has left a service as it was.
    services.iter_mut().for_each(|service| service.updated_at = plan.planned_at);
    let ingresses = applied.filter(|object| object.kind() == ObjectKind::Ingress);
    serving(client, services, &Vec::from_iter(ingresses.map(|object| object.id.clone())), wait).await
}

/// Waits until services are ready, and the ingresses with these ids have their certificates.
pub(crate) async fn serving(
    client: &ClientArguments,
    services: Vec<v1::Service>,
    ingresses: &[String],
    wait: WaitArguments,
) -> Result<(), Error> {
    ready(client, services, wait).await?;
    certificates::issued(client, ingresses, wait).await
}

/// Returns the services and jobs with these ids.
pub(crate) async fn fetch(
    client: &ClientArguments,
    ids: impl Iterator<Item = &str>,
) -> Result<Vec<v1::Service>, Error> {
    /// Number of services that are fetched at a time.
    const CONCURRENCY: usize = 16;
    futures::stream::iter(ids.map(|id| service::get(client, id))).buffered(CONCURRENCY).try_collect().await
}

pub(crate) async fn ended(
    client: &ClientArguments,
    mut service: v1::Service,
    deadline: Option<Instant>,
    timeout: u64,
) -> Result<(), Error> {
    let id = service.id.clone();
    let mut failed_since = None;
    loop {
        let mut follower = retry_while_unavailable(deadline, async || Follower::start(client, &id).await).await?;
        loop {
            service = match service::get(client, &id).await {
                Err(error) if error.is_transient() && !is_over(deadline) => break,
                other => other?,
            };
            let name = service.spec.clone().unwrap_or_default().name;
            match warren_rollout::end(&service, follower.containers.values()) {
                End::Exited(0) => return Ok(()),
                End::Exited(code) => return Err(Error::ServiceExited { service: name, code }),
                End::Failed(why) if failed_since.get_or_insert_with(Instant::now).elapsed() >= RETRY_GRACE => {
                    return Err(Error::ServiceFailed { service: name, why });
                }
                End::Failed(_) => {}
                End::NotYet(why) if is_over(deadline) => {
                    return Err(Error::NotEnded { service: name, timeout: Duration::from_secs(timeout), why });
                }
                End::NotYet(_) => failed_since = None,
            }
            let until = Instant::now() + REFETCH_INTERVAL;
            match follower.changed(deadline.map_or(until, |deadline| until.min(deadline))).await {
                Err(error) if error.is_transient() && !is_over(deadline) => break,
                other => other?,
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Waits until these containers have ended, and writes the exit code of each.
pub(crate) async fn containers_end(
    client: &ClientArguments,
    containers: Vec<String>,
    timeout: Option<u64>,
) -> Result<(), Error> {
    let timeout = timeout.map(Duration::from_secs);
    let deadline = timeout.map(|timeout| Instant::now() + timeout);
    // Resolved once: the name refers to another container after a replacement.
    let mut known = Vec::new();
    for container in containers {
        known.push(retry_while_unavailable(deadline, async || container::get(client, container.clone()).await).await?);
    }
    // Exit codes are printed in the given order, each as soon as possible.
    let mut ends: FuturesOrdered<_> = known.into_iter().map(|it| container_ends(client, it, deadline)).collect();
    let mut outcomes = Vec::new();
    while let Some(end) = ends.next().await {
        outcomes.push(end.and_then(|container| {
            let (status, name) = (container::status(&container), container::name(&container));
            match status.exit_code {
                Some(code) => say!("{code}"),
                None if container::has_ended(&container) => {
                    return Err(Error::NoExitCode { container: name, why: status.message });
                }
                None => {
                    let state = container::state_name(status.state());
                    return Err(Error::Running { container: name, state, timeout: timeout.unwrap_or_default() });
                }
            }
            Ok(())
        }));
    }
    Error::all(outcomes)
}

/// Waits until a container has ended, or until the deadline, and returns its last known state.
async fn container_ends(
    client: &ClientArguments,
    mut container: v1::Container,
    deadline: Option<Instant>,
) -> Result<v1::Container, Error> {
    let id = container.id.clone();
    // Records of ended containers are deleted with their service, or when there are enough newer ones.
    let forgotten = |container: &v1::Container| Error::NoExitCode {
        container: container::name(container),
        why: "its record has been deleted".to_owned(),
    };
    loop {
        if container::has_ended(&container) || is_over(deadline) {
            return Ok(container);
        }
        let started =
            retry_while_unavailable(deadline, async || Follower::start(client, &container.service_id).await).await;
        let mut follower = match started {
            Err(Error::Refused(status)) if status.code() == tonic::Code::NotFound => return Err(forgotten(&container)),
            other => other?,
        };
        loop {
            match follower.containers.get(&id) {
                Some(known) => container = known.clone(),
                None => return Err(forgotten(&container)),
            }
            if container::has_ended(&container) || is_over(deadline) {
                return Ok(container);
            }
            let until = Instant::now() + REFETCH_INTERVAL;
            match follower.changed(deadline.map_or(until, |deadline| until.min(deadline))).await {
                Err(error) if error.is_transient() && !is_over(deadline) => break,
                other => other?,
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Waits until the containers are removed of the services and jobs that a plan has deleted.
pub(crate) async fn removed(client: &ClientArguments, plan: &v1::Plan, wait: RemovalArguments) -> Result<(), Error> {
    let deadline = Instant::now() + Duration::from_secs(wait.timeout);
    let mut follower = retry_while_unavailable(Some(deadline), async || Follower::start(client, "").await).await?;
    let objects = plan.objects.iter().filter(|it| matches!(it.kind(), ObjectKind::Service | ObjectKind::Job));
    let deleted: BTreeSet<_> = objects.filter(|it| it.action() != PlanAction::Keep).map(|it| &it.name).collect();
    follower.containers.retain(|_, container| deleted.contains(&container.service_name));
    gone(client, vec![(format!("stack {}", client.stack()), follower)], wait).await
}

/// Waits for all of these services at once until their containers are removed.
pub(crate) async fn gone(
    client: &ClientArguments,
    services: Vec<(String, Follower)>,
    wait: RemovalArguments,
) -> Result<(), Error> {
    let deadline = Instant::now() + Duration::from_secs(wait.timeout);
    let display = Display::new();
    let waits = services.into_iter().map(|(name, follower)| one_gone(client, name, follower, deadline, wait, &display));
    let outcomes = join_all(waits).await;
    drop(display);
    Error::all(outcomes)
}

async fn one_gone(
    client: &ClientArguments,
    name: String,
    mut follower: Follower,
    deadline: Instant,
    wait: RemovalArguments,
    display: &Display,
) -> Result<(), Error> {
    // After a reconnect the watch reports the containers of all services, so this service's are remembered here. The
    // service is deleted and gets no new containers.
    let own: BTreeSet<String> = follower.containers.keys().cloned().collect();
    while !follower.containers.is_empty() {
        display.show(&name, format!("{} left", follower.containers.len()));
        if Instant::now() >= deadline {
            let nodes = node::list(client).await.unwrap_or_default();
            let left = follower.containers.values().map(|container| {
                let node = nodes.iter().find(|node| node.id == container.node_id);
                let hostname = node.and_then(|node| node.description.as_ref()).map(|it| it.hostname.clone());
                let down =
                    if node.is_some_and(|node| node.status() == v1::NodeStatus::Down) { ", which is down" } else { "" };
                match hostname {
                    Some(hostname) => format!("{} on {hostname}{down}", container::name(container)),
                    None => container::name(container),
                }
            });
            let mut left: Vec<_> = left.collect();
            left.sort();
            left.truncate(3);
            let left = left.join("; ");
            return Err(Error::NotGone { service: name, timeout: Duration::from_secs(wait.timeout), left });
        }
        match follower.changed(deadline.min(Instant::now() + REFETCH_INTERVAL)).await {
            Err(error) if error.is_transient() && Instant::now() < deadline => {
                tokio::time::sleep(RETRY).await;
                // The deleted service cannot be looked up, so all containers are listed and selected by ID.
                let all = client.cluster_wide();
                follower = retry_while_unavailable(Some(deadline), async || Follower::start(&all, "").await).await?;
            }
            other => other?,
        }
        follower.containers.retain(|id, _| own.contains(id));
    }
    display.finish(&name);
    Ok(())
}
