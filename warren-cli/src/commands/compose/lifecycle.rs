//! `warren compose stop`, `start` and `restart`. As with Docker, they report on stderr.

use std::{cell::LazyCell, collections::BTreeMap};

use clap::Args;
use futures::future::join_all;
use warren_compose::SERVICE_LABEL;
use warren_proto::v1::{self, JobRunState};
use warren_rollout::time::span;

use super::{deployed::Deployed, facts, project::ProjectArguments};
use crate::{
    client::ClientArguments,
    error::Error,
    objects::{container, job, request_id, service},
    output,
    waiting::{
        self, WaitArguments, containers,
        rollouts::{self, Limit},
    },
};

#[derive(Args, Debug)]
pub(super) struct StopArguments {
    /// Services [default: those of the active profiles]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

#[derive(Args, Debug)]
#[command(mut_arg("timeout", |timeout| timeout.alias("wait-timeout")))]
pub(super) struct StartArguments {
    /// Services [default: those of the active profiles]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    #[command(flatten)]
    wait: WaitArguments,
}

pub(super) async fn stop(
    source: &ProjectArguments,
    arguments: &StopArguments,
    client: &ClientArguments,
) -> Result<(), Error> {
    let (client, deployed) = source.deployed(client).await?;
    halt(&client, &deployed, &deployed.select(&arguments.services)?).await
}

pub(super) async fn start(
    source: &ProjectArguments,
    arguments: &StartArguments,
    client: &ClientArguments,
) -> Result<(), Error> {
    let (client, deployed) = source.deployed(client).await?;
    let selected = deployed.select(&arguments.services)?;
    if selected.is_empty() {
        let why = format!("project {} has no such deployed service: run `warren compose up`", deployed.project);
        return Err(tonic::Status::failed_precondition(why).into());
    }
    let needed = with_dependencies(&deployed, &selected);
    let starting = not_running(&client, &needed).await?;
    let mut services = resume(&client, &deployed, &needed).await?;
    if !arguments.services.is_empty() {
        run_jobs(&client, &selected).await?;
        for spec in selected.iter().filter(|spec| spec.job.is_some()) {
            services.push(service::get(&client, &spec.name).await?);
        }
    }
    // First, so that its timeout covers the start.
    waiting::ready(&client, services, arguments.wait).await?;
    for migration in needed.iter().filter(|spec| spec.job.is_some()) {
        await_needed(&client, migration, &needed).await?;
    }
    await_start(&client, &starting, "started").await
}

/// Returns the services among `specs` that have a container to start, and reports the others.
async fn not_running<'a>(
    client: &ClientArguments,
    specs: &[&'a v1::ServiceSpec],
) -> Result<Vec<&'a v1::ServiceSpec>, Error> {
    let mut found = Vec::new();
    for &spec in specs.iter().filter(|spec| spec.job.is_none()) {
        let current = containers::current(client, &spec.name).await?;
        if spec.stopped || current.is_empty() || !current.iter().all(container::runs) {
            found.push(spec);
        } else {
            eprintln!("service {} is running", spec.name);
        }
    }
    Ok(found)
}

pub(super) async fn restart(
    source: &ProjectArguments,
    arguments: &StopArguments,
    client: &ClientArguments,
) -> Result<(), Error> {
    let (client, deployed) = source.deployed(client).await?;
    let selected = deployed.select(&arguments.services)?;
    warn_of_changed_files(&deployed, &selected);
    let mut outcomes = Vec::new();
    let mut unhealthy = Vec::new();
    for mut layer in layers(&deployed, &selected) {
        layer.retain(|spec| spec.job.is_none());
        // It is better off running than restarted without a dependency.
        layer.retain(|spec| {
            let missing =
                with_dependencies(&deployed, &[spec]).into_iter().find(|needed| unhealthy.contains(&&needed.name));
            missing
                .inspect(|needed| output::warn(&format!("{} is not restarted without {}", spec.name, needed.name)))
                .is_none()
        });
        for spec in &layer {
            start_containers(&client, spec, false).await?;
        }
        outcomes.push(await_start(&client, &layer, "restarted").await);
        for spec in layer {
            outcomes.push(await_needed(&client, spec, &selected).await.inspect_err(|_| unhealthy.push(&spec.name)));
        }
    }
    if !arguments.services.is_empty() {
        outcomes.push(run_jobs(&client, &selected).await);
    }
    Error::all(outcomes)
}

/// Under Docker, a restart is how a service gets an edited file.
fn warn_of_changed_files(deployed: &Deployed, specs: &[&v1::ServiceSpec]) {
    let Some(project) = &deployed.files else { return };
    let packed = LazyCell::new(|| facts::read_files(&project.directory, &warren_compose::needs(project)).1);
    for spec in specs
        .iter()
        .filter(|spec| spec.labels.get(SERVICE_LABEL).is_some_and(|name| !project.disabled.contains_key(name)))
    {
        let mounts = spec.container.iter().flat_map(|container| &container.mounts);
        for mount in
            mounts.filter(|mount| mount.r#type() == v1::MountType::Files && !packed.contains_key(&mount.digest))
        {
            output::warn(&format!(
                "{} has changed, but {} keeps its deployed copy until `warren compose up`",
                mount.source, spec.name
            ));
        }
    }
}

/// Stops services and the runs of jobs, each before those that it depends on, and waits for their end.
pub(super) async fn halt(
    client: &ClientArguments,
    deployed: &Deployed,
    specs: &[&v1::ServiceSpec],
) -> Result<(), Error> {
    let mut outcomes = Vec::new();
    for layer in layers(deployed, specs).into_iter().rev() {
        outcomes.extend(join_all(layer.into_iter().map(|spec| halt_one(client, spec))).await);
    }
    Error::all(outcomes)
}

async fn halt_one(client: &ClientArguments, spec: &v1::ServiceSpec) -> Result<(), Error> {
    let name = &spec.name;
    if let Some(config) = &spec.job {
        if !config.schedule.is_empty() && !config.suspended {
            output::warn(&format!("job {name} keeps its schedule: `up --scale {name}=0` suspends it"));
        }
        if !job::is_active(client, name).await? {
            return Ok(());
        }
        job::stop(client, name, 0).await?;
    } else {
        service::edit(client, name, |spec| spec.stopped = true).await?;
    }
    containers::stopped(client, name).await?;
    eprintln!("{} {name} stopped", spec.kind().word());
    Ok(())
}

/// Starts the services among `specs` that are stopped or have ended, and returns all of them. Migrations that
/// did not succeed run again, since their dependants need that. It does not wait.
pub(super) async fn resume(
    client: &ClientArguments,
    deployed: &Deployed,
    specs: &[&v1::ServiceSpec],
) -> Result<Vec<v1::Service>, Error> {
    let mut services = Vec::new();
    // In order, because the manager does not wait for a dependency that is stopped.
    for spec in layers(deployed, specs).into_iter().flatten() {
        if let Some(config) = &spec.job {
            let last = job::get(client, &spec.name).await?.runs.last().map(v1::JobRun::state);
            if config.schedule.is_empty()
                && !config.suspended
                && matches!(last, Some(JobRunState::Failed | JobRunState::Stopped))
            {
                run_jobs(client, &[spec]).await?;
            }
            continue;
        }
        start_containers(client, spec, true).await?;
        services.push(service::get(client, &spec.name).await?);
    }
    Ok(services)
}

async fn start_containers(client: &ClientArguments, spec: &v1::ServiceSpec, only_ended: bool) -> Result<(), Error> {
    let request =
        v1::RestartContainersRequest { service: client.qualify(&spec.name), request_id: request_id(), only_ended };
    client.deployments().await?.restart_containers(request).await?;
    service::edit(client, &spec.name, |spec| spec.stopped = false).await
}

async fn await_start(client: &ClientArguments, specs: &[&v1::ServiceSpec], done: &str) -> Result<(), Error> {
    let mut outcomes = Vec::new();
    for v1::ServiceSpec { name, .. } in specs {
        outcomes.push(containers::started(client, name).await.map(|()| eprintln!("service {name} {done}")));
    }
    Error::all(outcomes)
}

/// Waits for a service or job, if one of `dependants` needs it healthy or completed.
async fn await_needed(
    client: &ClientArguments,
    spec: &v1::ServiceSpec,
    dependants: &[&v1::ServiceSpec],
) -> Result<(), Error> {
    let mut needs = dependants.iter().flat_map(|dependant| &dependant.depends_on);
    if !needs
        .any(|need| need.name == spec.name && need.condition() != v1::DependencyCondition::Started && !need.optional)
    {
        return Ok(());
    }
    let start_period = spec.container.as_ref().and_then(|container| container.health_check.as_ref()?.start_period);
    let limit = Limit::SinceProgress(containers::PATIENCE + span(start_period));
    rollouts::all_ready(client, vec![service::get(client, &spec.name).await?], Some(limit), None).await
}

async fn run_jobs(client: &ClientArguments, specs: &[&v1::ServiceSpec]) -> Result<(), Error> {
    for spec in specs.iter().filter(|spec| spec.job.is_some()) {
        if job::is_active(client, &spec.name).await? {
            continue;
        }
        let request = v1::StartJobRequest { job: client.qualify(&spec.name), request_id: request_id() };
        client.jobs().await?.start_job(request).await?;
        eprintln!("job {} started", spec.name);
    }
    Ok(())
}

/// Returns these specs and all that they depend on.
pub(super) fn with_dependencies<'a>(deployed: &'a Deployed, specs: &[&'a v1::ServiceSpec]) -> Vec<&'a v1::ServiceSpec> {
    let mut found = BTreeMap::new();
    let mut pending = specs.to_vec();
    while let Some(spec) = pending.pop() {
        if found.insert(&spec.name, spec).is_none() {
            pending.extend(spec.depends_on.iter().filter_map(|dependency| deployed.workload(&dependency.name)));
        }
    }
    found.into_values().collect()
}

/// Groups specs so that each comes after all that it depends on, which need fewer others than it does.
fn layers<'a>(deployed: &'a Deployed, specs: &[&'a v1::ServiceSpec]) -> Vec<Vec<&'a v1::ServiceSpec>> {
    let mut by_needs = BTreeMap::<usize, Vec<_>>::new();
    for &spec in specs {
        by_needs.entry(with_dependencies(deployed, &[spec]).len()).or_default().push(spec);
    }
    by_needs.into_values().collect()
}
