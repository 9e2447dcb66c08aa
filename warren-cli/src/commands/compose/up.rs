//! `warren compose up`. What can be refused is refused before anything is built or pushed.

use std::{
    collections::{BTreeMap, HashSet},
    path::Path,
};

use clap::{Args, ValueEnum};
use warren_compose::{Build, Facts, Translation};
use warren_compose_file::Project;
use warren_proto::v1::{self, object::Spec};

use super::{
    deployed::{Deployed, ORPHAN},
    facts,
    project::ProjectArguments,
    request::{ProjectRequest, Scope},
};
use crate::{
    client::ClientArguments,
    content::{
        build::{self, BuildArguments},
        files::Packed,
        manifests::sources::refusal,
        push::{self, Blob},
    },
    error::Error,
    objects::request_id,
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
    /// Build all services with `build` [default: except those with an `image` whose build context is missing]
    #[arg(long, conflicts_with = "no_build")]
    build: bool,
    /// Build nothing: keep the images that were built earlier, or else use `image`.
    #[arg(long)]
    no_build: bool,
    #[command(flatten)]
    builder: BuildArguments,
    /// When to pull images from registries [default: each service's pull_policy]
    #[arg(long, value_name = "WHEN")]
    pull: Option<PullOverride>,
    #[command(flatten)]
    plan: PlanArguments,
    #[command(flatten)]
    wait: WaitArguments,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum PullOverride {
    /// Resolve all tags again, and update the services whose image has changed
    Always,
    /// Keep the digests that are deployed
    Missing,
    /// Use only images that the nodes have
    Never,
}

/// One run of the command.
struct Up<'a> {
    arguments: &'a Arguments,
    client: ClientArguments,
    project: Project,
    deployed: Deployed,
    facts: Facts,
    /// The warnings that were printed. The project is translated again after its builds.
    warned: HashSet<String>,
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
    let deployed = Deployed::fetch(client, &project.name).await?;
    deployed.check_available(client.given_stack().is_some())?;
    let needs = warren_compose::needs(&project);
    let (mut facts, packed) = facts::read_files(&project.directory, &needs);
    facts.is_default_stack = deployed.stack.is_default();
    facts.resolves_tags = arguments.pull.map(|pull| matches!(pull, PullOverride::Always));
    let client = client.in_stack(deployed.stack.clone());
    let mut up = Up { arguments, client, project, deployed, facts, warned: HashSet::new() };

    let mut images = needs.images;
    let builds = up.choose_builds(needs.builds, &mut images)?;
    up.facts.images.extend(facts::inspect(&up.client, images).await?);
    let mut request = up.translate()?;
    let files: Vec<_> = request.translation.blobs.iter().filter_map(|digest| packed.get(digest)).collect();
    files.iter().flat_map(|it| &it.warnings).for_each(|warning| output::warn(warning));

    let dry_run = arguments.plan.dry_run;
    let has_content = !builds.is_empty() || !files.is_empty();
    if has_content && !dry_run {
        up.apply(&request, true).await?;
        up.build(builds).await?;
        // A build takes long enough for the stack to change.
        up.deployed = Deployed::fetch(&up.client, &up.project.name).await?;
        request = up.translate()?;
        up.push_files(&request.translation, &packed).await?;
    }
    let plan = request.explain(up.apply(&request, dry_run).await?);
    arguments.plan.show_with_notes(&plan, |object| match object.action() {
        // What has ended starts again, although it is unchanged.
        v1::PlanAction::Unchanged => object.effects.clone(),
        _ => request.notes(object),
    })?;
    if dry_run { Ok(()) } else { waiting::planned(&up.client, &plan, arguments.wait).await }
}

impl Up<'_> {
    fn scope(&self) -> Scope<'_> {
        let Arguments { services, no_deps, remove_orphans, .. } = self.arguments;
        Scope { remove_orphans: *remove_orphans, only: if *no_deps { services } else { &[] } }
    }

    /// Returns the builds to run, and settles the images of the others. Adds what stands in for a build to `images`.
    fn choose_builds(
        &mut self,
        builds: BTreeMap<String, Build>,
        images: &mut BTreeMap<String, String>,
    ) -> Result<Vec<(String, Build)>, Error> {
        let (mut chosen, mut errors) = (Vec::new(), Vec::new());
        for (repository, build) in builds {
            let deployed = self.deployed.service(&build.service).ok().and_then(|it| it.image());
            let built = deployed.filter(|image| image.split('@').next() == Some(&repository));
            let instead = if deployed.is_some() && self.scope().excludes(&build.service) {
                Ok(deployed)
            } else if self.arguments.no_build {
                let why = || "has not been built, and the service has no `image`: run without --no-build".to_owned();
                built.or(build.image.as_deref()).ok_or_else(why).map(Some)
            } else if let Some(why) = missing_context(&build) {
                build.image.as_deref().filter(|_| !self.arguments.build && built.is_none()).ok_or(why).map(Some)
            } else {
                Ok(None)
            };
            match instead {
                Ok(Some(image)) => {
                    let secret = self.project.root.at(&["services", &build.service, "x-warren", "registry_secret"]);
                    images.insert(image.to_owned(), secret.and_then(|it| it.as_str()).unwrap_or_default().to_owned());
                    self.facts.builds.insert(repository, image.to_owned());
                }
                Ok(None) => {
                    images.extend(built.map(|image| (image.to_owned(), String::new())));
                    chosen.push((repository, build));
                }
                Err(why) => {
                    let node =
                        self.project.root.at(&["services", &build.service, "build"]).unwrap_or(&self.project.root);
                    errors.push(format!("{}: services.{}.build: {why}", node.location, build.service));
                }
            }
        }
        if errors.is_empty() { Ok(chosen) } else { Err(refusal(errors, 0)) }
    }

    async fn build(&mut self, builds: Vec<(String, Build)>) -> Result<(), Error> {
        for (repository, build) in builds {
            let image = build::build(&self.client, &self.arguments.builder, &repository, &build).await?;
            self.facts.images.extend(facts::inspect(&self.client, [(image.clone(), String::new())]).await?);
            self.facts.builds.insert(repository, image);
        }
        Ok(())
    }

    async fn push_files(&self, translation: &Translation, packed: &BTreeMap<String, Packed>) -> Result<(), Error> {
        let mut blobs = Vec::new();
        for files in translation.blobs.iter().filter_map(|digest| packed.get(digest)) {
            blobs.push(Blob::new(files.digest.clone(), files.blob.clone()));
        }
        push::upload(&self.client, "project files", &blobs).await
    }

    /// Translates the project with the facts so far, and prints new warnings.
    fn translate(&mut self) -> Result<ProjectRequest, Error> {
        self.facts.deployed =
            self.deployed.objects.iter().map(|it| v1::Object { spec: Some(it.spec.clone()) }).collect();
        let mut translation = warren_compose::translate(&self.project, &self.facts);
        for warning in translation.warnings.iter().map(ToString::to_string) {
            if self.warned.insert(warning.clone()) {
                output::warn(&warning);
            }
        }
        if matches!(self.arguments.pull, Some(PullOverride::Never)) {
            self.forbid_pulls(&mut translation);
        }
        ProjectRequest::new(translation, &self.project, &self.deployed, self.scope())
    }

    /// Applies `--pull never` to the services whose images are in registries.
    fn forbid_pulls(&self, translation: &mut Translation) {
        for object in &mut translation.objects {
            if let Some(Spec::Service(v1::ServiceSpec { container: Some(container), .. })) = &mut object.spec
                && self.facts.images.get(&container.image).is_some_and(|image| !image.pushed)
            {
                container.set_pull_policy(v1::PullPolicy::Never);
            }
        }
    }

    async fn apply(&self, request: &ProjectRequest, dry_run: bool) -> Result<v1::Plan, Error> {
        let proto = v1::ApplyRequest { dry_run, request_id: request_id(), ..request.to_proto() };
        match self.client.stacks().await?.apply(proto).await {
            Ok(plan) => Ok(plan.into_inner()),
            Err(status) => {
                // A service that was renamed conflicts with its former self.
                request.orphans().for_each(|orphan| output::warn(&format!("{orphan} stays: {ORPHAN}")));
                Err(request.refused(status))
            }
        }
    }
}

/// Says so if the context of a build is neither a URL nor a directory.
fn missing_context(build: &Build) -> Option<String> {
    let context = Path::new(&build.context);
    (context.is_absolute() && !context.is_dir()).then(|| format!("the context {} is not a directory", build.context))
}
