//! `warren compose up`. What can be refused is refused before anything is built or pushed.

use clap::Args;
use warren_compose::{DataSource, SERVICE_LABEL};
use warren_manifest::parse;
use warren_proto::v1;

use super::{
    deployed::{RUN_LABEL, declares},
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
    objects::{job, request_id},
    output::{self, plan::PlanArguments},
    waiting::{self, WaitArguments},
};

#[derive(Args, Debug)]
#[command(mut_arg("timeout", |timeout| timeout.alias("wait-timeout")))]
pub(super) struct Arguments {
    /// Services to create or update, with those that they depend on [default: those of the active profiles]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Accepted as for Docker: services always run in the background.
    #[arg(long = "detach", short = 'd')]
    _detach: bool,
    /// Do not update the services that SERVICE depends on.
    #[arg(long)]
    no_deps: bool,
    /// Remove services that are no longer in the project.
    #[arg(long)]
    remove_orphans: bool,
    /// Replace containers even if nothing has changed.
    #[arg(long)]
    force_recreate: bool,
    /// Also replace those of the services that SERVICE depends on.
    #[arg(long)]
    always_recreate_deps: bool,
    /// Create and start what is missing, and update nothing.
    #[arg(long, conflicts_with_all = ["force_recreate", "always_recreate_deps", "renew_anon_volumes"])]
    no_recreate: bool,
    /// Replace containers, with new anonymous volumes. The old volumes stay until `down -v`.
    #[arg(long, short = 'V')]
    renew_anon_volumes: bool,
    /// Number of containers of a service, until the next `up`; may be repeated.
    #[arg(long, value_name = "SERVICE=N", value_parser = scale)]
    scale: Vec<(String, u32)>,
    /// Copy the project's volumes from this machine's Docker or Podman, and its data directories, before it starts.
    #[arg(long)]
    import_volumes: bool,
    /// Import into these volumes although they have data, which is lost; their services are stopped meanwhile.
    #[arg(long, value_name = "VOLUME,...", value_delimiter = ',', requires = "import_volumes")]
    replace_volumes: Vec<String>,
    /// Build all services with `build` [default: except those with an `image` whose build context is missing]
    #[arg(long, conflicts_with = "no_build")]
    build: bool,
    /// Build nothing: use the images from `compose build`, or else the deployed builds, or else `image`.
    #[arg(long)]
    no_build: bool,
    #[command(flatten)]
    builder: BuildArguments,
    /// When to pull images from registries [default: each service's pull_policy]
    #[arg(long, value_name = "WHEN")]
    pull: Option<PullOverride>,
    #[command(flatten)]
    origin: OriginArguments,
    #[command(flatten)]
    plan: PlanArguments,
    #[command(flatten)]
    wait: WaitArguments,
}

fn scale(text: &str) -> Result<(String, u32), String> {
    let (service, replicas) = parse::pair(text)?;
    Ok((service, replicas.parse().map_err(|_| format!("{replicas:?} is not a number of containers"))?))
}

pub(super) async fn run(
    source: &ProjectArguments,
    arguments: &Arguments,
    client: &ClientArguments,
) -> Result<(), Error> {
    let mut project = source.load(&arguments.services)?;
    project.select(&arguments.services, true)?;
    if project.services().next().is_none() {
        return Err(Error::Usage(format!("project {} has no active service: add one, or use --profile", project.name)));
    }
    let mut pipeline = Pipeline::start(project, client, arguments.images(), arguments.scope()).await?;
    let effect = Effect::new(arguments.plan.dry_run, !arguments.replace_volumes.is_empty());
    pipeline.origin = arguments.origin.check(&pipeline.project, &pipeline.deployed, effect)?;
    arguments.add_facts(&mut pipeline)?;
    let mut request = arguments.request(&mut pipeline)?;

    let dry_run = arguments.plan.dry_run;
    if !dry_run && (pipeline.has_content(&request) || arguments.import_volumes) {
        arguments.apply(&pipeline, &request, true).await?;
        pipeline.build().await?;
        request = arguments.request(&mut pipeline)?;
        pipeline.push_files(&request).await?;
    }
    if arguments.import_volumes {
        import::run(&pipeline, &request, &arguments.replace_volumes, dry_run).await?;
    } else if !arguments.renew_anon_volumes {
        import::point_out(&pipeline, &request, dry_run).await;
    }
    if arguments.remove_orphans && !dry_run {
        remove_one_offs(&pipeline).await?;
    }

    let plan = request.explain(arguments.apply(&pipeline, &request, dry_run).await?);
    arguments.plan.show_with_notes(&plan, |object| match object.action() {
        // What has ended starts again, although it is unchanged.
        v1::PlanAction::Unchanged => object.effects.clone(),
        _ => request.notes(object),
    })?;
    if dry_run {
        return Ok(());
    }
    let kept = if arguments.no_recreate { arguments.start_kept(&pipeline).await? } else { Vec::new() };
    let waited = waiting::planned(&pipeline.client, &plan, arguments.wait).await;
    if let Err(error) = &waited {
        suggest_renewal(&pipeline, &request, error);
    }
    waited?;
    waiting::ready(&pipeline.client, kept, arguments.wait).await
}

impl Arguments {
    fn scope(&self) -> Scope<'_> {
        Scope {
            remove_orphans: self.remove_orphans,
            only: if self.no_deps { &self.services } else { &[] },
            only_creates: self.no_recreate,
        }
    }

    fn images(&self) -> ImageOptions<'_> {
        let policy = match (self.build, self.no_build) {
            (true, _) => BuildPolicy::Always,
            (_, true) => BuildPolicy::Never,
            _ => BuildPolicy::IfPossible,
        };
        ImageOptions { policy, builder: &self.builder, pull: self.pull }
    }

    /// Whether a service is one of those that the command names, as opposed to their dependency.
    fn is_named(&self, service: &str) -> bool {
        self.services.is_empty() || self.services.iter().any(|named| named == service)
    }

    fn recreates(&self, service: &str) -> bool {
        if self.is_named(service) { self.force_recreate || self.renew_anon_volumes } else { self.always_recreate_deps }
    }

    fn add_facts(&self, pipeline: &mut Pipeline<'_>) -> Result<(), Error> {
        let Pipeline { project, facts, .. } = pipeline;
        for (name, replicas) in &self.scale {
            let service = project.declared(name);
            let service = service.ok_or_else(|| Error::Usage(format!("--scale: there is no service {name:?}")))?;
            if service.get("deploy").and_then(|deploy| deploy.str_of("mode")) == Some("global") {
                return Err(Error::Usage(format!("--scale: {name} is global: it has one container on every node")));
            }
            facts.replicas.insert(name.clone(), *replicas);
        }
        let names = || project.services().map(|(name, _)| name);
        if self.renew_anon_volumes {
            facts.renewed = names().filter(|name| self.is_named(name)).map(str::to_owned).collect();
        }
        facts.imports_data = self.import_volumes;
        Ok(())
    }

    fn request(&self, pipeline: &mut Pipeline<'_>) -> Result<ProjectRequest, Error> {
        let translation = pipeline.translate();
        pipeline.warn(&translation);
        ProjectRequest::new(translation, &pipeline.project, &pipeline.deployed, self.scope())
    }

    async fn apply(&self, pipeline: &Pipeline<'_>, request: &ProjectRequest, dry_run: bool) -> Result<v1::Plan, Error> {
        let recreated =
            request.services().filter(|spec| spec.labels.get(SERVICE_LABEL).is_some_and(|name| self.recreates(name)));
        let recreate = recreated.map(|spec| spec.name.clone()).collect();
        pipeline.apply(request, v1::ApplyRequest { dry_run, recreate, ..request.to_proto() }).await
    }

    /// Scales and starts the services that `--no-recreate` has kept out of the `Apply`, and returns them.
    async fn start_kept(&self, pipeline: &Pipeline<'_>) -> Result<Vec<v1::Service>, Error> {
        let Pipeline { client, project, deployed, facts, .. } = pipeline;
        let mut kept = Vec::new();
        for (name, _) in project.services().filter(|(name, _)| !self.no_deps || self.is_named(name)) {
            let Some(spec) = deployed.service(name).ok().and_then(|object| object.workload()) else { continue };
            if let Some(&replicas) = facts.replicas.get(name) {
                let request = v1::ScaleServiceRequest {
                    service: client.qualify(&spec.name),
                    replicas: Some(replicas),
                    request_id: request_id(),
                };
                output::warn_all(&client.deployments().await?.scale_service(request).await?.get_ref().warnings);
            }
            kept.push(spec);
        }
        lifecycle::resume(client, deployed, &kept).await
    }
}

/// Removes the jobs of `compose run` that have ended. An orphan that one depends on would stay, beside its successor.
async fn remove_one_offs(Pipeline { client, project, deployed, .. }: &Pipeline<'_>) -> Result<(), Error> {
    for spec in deployed.own().filter_map(|object| object.workload()).filter(|spec| spec.labels.contains_key(RUN_LABEL))
    {
        let mut dependencies =
            spec.depends_on.iter().filter_map(|it| deployed.workload(&it.name)?.labels.get(SERVICE_LABEL));
        let name = client.qualify(&spec.name);
        if !job::is_active(client, &spec.name).await? {
            job::delete(client, &spec.name).await?;
            eprintln!("job {} removed", spec.name);
        } else if let Some(orphan) = dependencies.find(|service| !declares(project, service)) {
            let why = format!("job {name} still runs and depends on {orphan}: wait, or run `warren job stop {name}`");
            return Err(tonic::Status::failed_precondition(why).into());
        }
    }
    Ok(())
}

/// After the failure of a service that is built, points to its anonymous volumes that an earlier image has filled.
fn suggest_renewal(pipeline: &Pipeline<'_>, request: &ProjectRequest, error: &Error) {
    let failed = match error {
        Error::Several(errors) => return errors.iter().for_each(|error| suggest_renewal(pipeline, request, error)),
        Error::NotReady { service, .. } | Error::ServiceFailed { service, .. } => service,
        Error::NotCompleted { job, .. } => job,
        _ => return,
    };
    let containers = request.services().filter(|spec| spec.name == *failed).flat_map(|spec| &spec.container);
    let built = containers.filter(|container| pipeline.facts.builds.values().any(|image| *image == container.image));
    for mount in built.flat_map(|container| &container.mounts) {
        if let Some(DataSource::Anonymous { service, target }) = request.translation.data_sources.get(&mount.source)
            && pipeline.deployed.get(&v1::ObjectName::new(v1::ObjectKind::Volume, &mount.source)).is_some()
        {
            output::warn(&format!(
                "{target} of {service} is a volume from an earlier deployment, which hides what the image has there: \
                 `warren compose up -V {service}` starts with a new one"
            ));
        }
    }
}
