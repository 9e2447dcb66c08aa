//! `warren compose run`: a job with the container of a service, attached to this process. What it needs is created or
//! started, but nothing that is deployed is updated.

mod one_off;

use std::time::{Duration, Instant};

use clap::Args;
use tokio::signal::unix::{SignalKind, signal};
use warren_manifest::parse;
use warren_proto::v1::{self, ContainerState};

use super::{
    exec::ProcessArguments,
    import, lifecycle,
    origin::{Effect, OriginArguments},
    pipeline::{BuildPolicy, ImageOptions, Pipeline, PullOverride},
    project::ProjectArguments,
    request::{ProjectRequest, Scope},
};
use crate::{
    client::ClientArguments,
    content::build::BuildArguments,
    error::Error,
    exec,
    objects::{container, job, request_id, service},
    output::{self, printable, say},
    signals::{INTERRUPTED, interruptible, interruption},
    waiting::containers,
};
use one_off::OneOff;

/// How long the end of a container may take to reach the manager.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a command may take to end after Ctrl-C, before it is stopped.
const INTERRUPT_GRACE: Duration = Duration::from_secs(5);
/// The exit code that a shell reports after SIGHUP.
const HUNG_UP: u8 = 129;

#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// Remove the container and its anonymous volumes when it has ended.
    #[arg(long)]
    rm: bool,
    #[command(flatten)]
    origin: OriginArguments,
    /// Replace the entrypoint; an empty one removes it.
    #[arg(long, value_name = "COMMAND")]
    entrypoint: Option<String>,
    /// Do not start the services that it depends on, nor wait for them.
    #[arg(long)]
    no_deps: bool,
    /// Name of its job [default: SERVICE-run- and six letters]
    #[arg(long, value_parser = job_name)]
    name: Option<String>,
    /// Add a label to the container; may be repeated.
    #[arg(long, short, value_name = "NAME=VALUE", value_parser = parse::pair)]
    label: Vec<(String, String)>,
    /// Add a capability; may be repeated.
    #[arg(long, value_name = "NAME")]
    cap_add: Vec<String>,
    /// Drop a capability; may be repeated.
    #[arg(long, value_name = "NAME")]
    cap_drop: Vec<String>,
    /// Build the image [default: only if it is neither deployed nor from `compose build`]
    #[arg(long)]
    build: bool,
    #[command(flatten)]
    builder: BuildArguments,
    /// When to pull images from registries [default: each service's pull_policy]
    #[arg(long, value_name = "WHEN")]
    pull: Option<PullOverride>,
    #[command(flatten)]
    process: ProcessArguments,
}

fn job_name(text: &str) -> Result<String, &'static str> {
    let name = text.to_ascii_lowercase().replace(['_', '.'], "-");
    if warren_spec::is_dns_label(&name) { Ok(name) } else { Err("use up to 63 letters, digits and '-'") }
}

pub(super) async fn run(
    source: &ProjectArguments,
    arguments: &Arguments,
    client: &ClientArguments,
) -> Result<(), Error> {
    let selected = std::slice::from_ref(arguments.process.service());
    let mut project = source.load(selected)?;
    project.select(selected, !arguments.no_deps)?;
    let policy = if arguments.build { BuildPolicy::Always } else { BuildPolicy::IfMissing };
    let images = ImageOptions { policy, builder: &arguments.builder, pull: arguments.pull };
    let mut pipeline = Pipeline::start(project, client, images, Scope::default()).await?;
    pipeline.origin = arguments.origin.check(&pipeline.project, &pipeline.deployed, Effect::KeepsData)?;
    let one_off = prepare(&mut pipeline, arguments).await?;

    let client = &pipeline.client;
    let name = &one_off.job.name;
    one_off.create(client).await?;
    if arguments.process.detach {
        if arguments.rm {
            output::warn(&format!("--rm is ignored with --detach: `down` removes job {}", client.qualify(name)));
        }
        say!("{}", await_container(client, name, ContainerState::Running).await?.id);
        return Ok(());
    }
    let outcome = attach(client, name, &arguments.process).await;
    if outcome.as_ref().is_err_and(|error| error.is_transient() || matches!(error, Error::NoAnswer)) {
        output::warn(&format!("it may still be running: see `warren job inspect {}`", client.qualify(name)));
    } else if let Err(error) = interruptible(finish(client, &one_off, arguments.rm)).await {
        output::warn(&format!("job {} was not cleaned up: {error}", client.qualify(name)));
    }
    outcome
}

/// Provides all that the job needs, and returns it.
async fn prepare(pipeline: &mut Pipeline<'_>, arguments: &Arguments) -> Result<OneOff, Error> {
    pipeline.facts.omits_ingresses = true;
    pipeline.facts.replicas.insert(arguments.process.service().clone(), 1);
    let (mut request, mut one_off) = translate(pipeline, arguments).await?;
    pipeline.apply(&request, v1::ApplyRequest { dry_run: true, prune: false, ..request.to_proto() }).await?;
    if pipeline.has_content(&request) {
        pipeline.build().await?;
        (request, one_off) = translate(pipeline, arguments).await?;
        pipeline.push_files(&request).await?;
    }
    import::point_out(pipeline, &request, false).await;

    let Pipeline { client, deployed, .. } = &*pipeline;
    let needed = lifecycle::with_dependencies(deployed, &Vec::from_iter(request.services()));
    let existing: Vec<_> = needed.into_iter().filter(|spec| deployed.workload(&spec.name).is_some()).collect();
    lifecycle::resume(client, deployed, &existing).await?;

    // The job is no part of the stack's history, so that a rollback never repeats it.
    let mut missing = v1::ApplyRequest { prune: false, request_id: request_id(), ..request.to_proto() };
    let own = one_off.names();
    missing.objects.retain(|object| object.spec.as_ref().is_some_and(|spec| !own.contains(&spec.name())));
    let plan = client.stacks().await?.apply(missing).await?.into_inner();
    for object in plan.objects.iter().filter(|object| object.action() == v1::PlanAction::Create) {
        eprintln!("{} created", v1::ObjectName::new(object.kind(), &object.name));
    }
    Ok(one_off)
}

async fn translate(pipeline: &mut Pipeline<'_>, arguments: &Arguments) -> Result<(ProjectRequest, OneOff), Error> {
    let mut translation = pipeline.translate();
    // Otherwise `up` has printed them.
    if pipeline.deployed.service(arguments.process.service()).is_err() {
        pipeline.warn(&translation);
    }
    let Pipeline { client, project, deployed, .. } = &*pipeline;
    let running = match deployed.service(arguments.process.service()) {
        Ok(known) => service::get(client, &known.name.name).await?.spec.and_then(|spec| spec.container),
        Err(_) => None,
    };
    let one_off = OneOff::replace_service(&mut translation, arguments, running.as_ref())?;
    if deployed.workload(&one_off.job.name).is_some() {
        return Err(tonic::Status::already_exists(format!("--name: {:?} is taken", one_off.job.name)).into());
    }
    let request =
        ProjectRequest::new(translation, project, deployed, Scope { only_creates: true, ..Scope::default() })?;
    Ok((request, one_off))
}

async fn attach(client: &ClientArguments, job: &str, process: &ProcessArguments) -> Result<(), Error> {
    let container = interruptible(await_container(client, job, ContainerState::Starting)).await?;
    let start = v1::ExecStart { attach: true, ..process.streams(container.id.clone()) };
    let outcome = tokio::select! {
        outcome = exec::run(client, start) => outcome,
        Err(given_up) = pass_on_signals(client, job, &container.id) => return Err(given_up),
        // Without a terminal, `nohup` must keep working.
        Some(()) = async { signal(SignalKind::hangup()).ok()?.recv().await }, if process.has_terminal() => return Err(Error::Exited(HUNG_UP)),
    };
    match outcome {
        // The container's status has the cause.
        Err(error @ Error::NotStarted { .. }) => {
            interruptible(await_container(client, job, ContainerState::Running)).await.and(Err(error))
        }
        outcome => {
            // A command that has exited is reported by then, so that its run keeps its result instead of being stopped.
            let _ = tokio::time::timeout(REPORT_TIMEOUT, containers::stopped(client, job)).await;
            outcome
        }
    }
}

/// Passes Ctrl-C on, and stops the job if that does not end it, or at SIGTERM. Its last output still arrives. Returns at
/// a second signal.
async fn pass_on_signals(client: &ClientArguments, job: &str, container: &str) -> Result<(), Error> {
    let code = interruption().await?;
    interruptible(async {
        // It may not run yet, or not any more.
        if code == INTERRUPTED && exec::signal(client, container, "INT").await.is_ok() {
            // As PID 1, a program without a handler ignores it.
            tokio::time::sleep(INTERRUPT_GRACE).await;
        }
        job::stop(client, job, 0).await?;
        std::future::pending().await
    })
    .await
}

/// Waits until the job's container has reached a state. Says what it waits for, if that takes long.
async fn await_container(client: &ClientArguments, job: &str, state: ContainerState) -> Result<v1::Container, Error> {
    const SILENT_SECONDS: u64 = 3;
    let began = Instant::now();
    let mut said = None;
    loop {
        let rollout = containers::rollout(client, job).await?;
        if let Some(found) = containers::current(client, job).await?.pop() {
            let status = container::status(&found);
            if container::has_ended(&found) && status.exit_code.is_none() {
                return Err(Error::NotStarted { failed: v1::ExecFailed::of_runtime(status.message) });
            }
            if status.state() >= state {
                return Ok(found);
            }
        }
        containers::check_progress(job, &rollout, began)?;
        let reason = rollout.reasons.into_iter().next().filter(|_| began.elapsed().as_secs() >= SILENT_SECONDS);
        if let Some(reason) = reason.filter(|reason| said.as_ref() != Some(reason)) {
            eprintln!("job {job}: {}", printable(said.insert(reason)));
        }
        tokio::time::sleep(containers::POLL).await;
    }
}

/// Ends the job if the command was interrupted or never started, and optionally removes it.
async fn finish(client: &ClientArguments, one_off: &OneOff, removes: bool) -> Result<(), Error> {
    let name = &one_off.job.name;
    if !containers::current(client, name).await?.last().is_some_and(container::has_ended) {
        job::stop(client, name, 0).await?;
        containers::stopped(client, name).await?;
    }
    for copy in containers::current(client, name).await?.iter().flat_map(|it| container::status(it).written_copies) {
        output::warn(&format!("what it wrote to {} went to a copy on its node, not to the project here", copy.target));
    }
    if removes { one_off.remove(client).await } else { Ok(()) }
}
