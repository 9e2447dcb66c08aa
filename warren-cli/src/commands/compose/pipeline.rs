//! The way from a project to its objects in the cluster, for `up`, `run` and `follow`: facts, builds, translation and files.

use std::{
    collections::{BTreeMap, HashSet},
    path::Path,
};

use clap::ValueEnum;
use warren_compose::{Build, Facts, Translation};
use warren_compose_file::Project;
use warren_proto::v1::{self, object::Spec};

use super::{
    deployed::{Deployed, ORPHAN},
    facts::{self, registry_secret},
    request::{ProjectRequest, Scope},
};
use crate::{
    client::ClientArguments,
    content::{
        build::{BuildArguments, Builds, ImageBuilder},
        files::Packed,
        manifests::sources::refusal,
        push::{self, Blob},
    },
    error::Error,
    objects::{request_id, volume},
    output,
};

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum PullOverride {
    /// Resolve all tags again, and update the services whose image has changed
    Always,
    /// Keep the digests that are deployed
    Missing,
    /// Use only images that the nodes have
    Never,
}

/// When a service with `build` is built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BuildPolicy {
    Always,
    /// Unless its context is missing, and it has an `image`.
    IfPossible,
    /// The same, unless it was built ahead or is deployed.
    IfMissing,
    /// Like `IfPossible`, unless it is deployed.
    Keep,
    Never,
}

/// Where images come from.
#[derive(Clone, Copy)]
pub(super) struct ImageOptions<'a> {
    pub(super) policy: BuildPolicy,
    pub(super) builder: &'a BuildArguments,
    pub(super) pull: Option<PullOverride>,
}

/// A project on its way.
pub(super) struct Pipeline<'a> {
    /// For the project's stack.
    pub(super) client: ClientArguments,
    pub(super) project: Project,
    pub(super) deployed: Deployed,
    pub(super) facts: Facts,
    /// What its requests record as the stack's origin.
    pub(super) origin: Option<v1::StackOrigin>,
    options: ImageOptions<'a>,
    packed: BTreeMap<String, Packed>,
    to_build: Builds,
    /// What `compose build` has left with the engine.
    built_ahead: Builds,
    /// The warnings that were printed. The project is translated again after its builds.
    warned: HashSet<String>,
}

/// What a service with `build` runs.
enum ImageChoice {
    Build,
    BuiltAhead,
    Existing(String),
    /// Nothing, and why.
    Missing(String),
}

impl<'a> Pipeline<'a> {
    /// Gathers the facts. Deployed services outside the scope keep their images.
    pub(super) async fn start(
        project: Project,
        client: &ClientArguments,
        options: ImageOptions<'a>,
        scope: Scope<'_>,
    ) -> Result<Self, Error> {
        let deployed = Deployed::fetch(client, &project.name).await?;
        deployed.check_available(client.given_stack().is_some())?;
        let needs = warren_compose::needs(&project);
        let (mut facts, packed) = facts::read_files(&project.directory, &needs);
        facts.is_default_stack = deployed.stack.is_default();
        facts.resolves_tags = options.pull.map(|pull| matches!(pull, PullOverride::Always));
        let client = client.in_stack(deployed.stack.clone());
        let volumes = volume::list(&client).await?.into_iter();
        facts.attached = volumes.filter_map(|volume| Some((volume.name, volume.attached?))).collect();
        let (to_build, built_ahead, warned) = Default::default();
        let mut pipeline =
            Self { client, project, deployed, facts, origin: None, options, packed, to_build, built_ahead, warned };

        let mut images = needs.images;
        pipeline.choose_builds(needs.builds, scope, &mut images).await?;
        pipeline.facts.images.extend(facts::inspect(&pipeline.client, images).await?);
        Ok(pipeline)
    }

    /// Finds a program that builds images.
    pub(super) async fn builder(&self) -> Result<ImageBuilder<'a>, Error> {
        ImageBuilder::find(self.options.builder, push::architectures(&self.client).await?).await
    }

    /// Decides which builds run, and settles the images of the others. Adds what stands in for a build to `images`.
    async fn choose_builds(
        &mut self,
        builds: Builds,
        scope: Scope<'_>,
        images: &mut BTreeMap<String, String>,
    ) -> Result<(), Error> {
        let avoids_builds = matches!(self.options.policy, BuildPolicy::Never | BuildPolicy::IfMissing);
        // Without a builder, nothing was built ahead.
        let builder = if avoids_builds && !builds.is_empty() { self.builder().await.ok() } else { None };
        let mut errors = Vec::new();
        for (repository, build) in builds {
            let deployed = self.deployed.service(&build.service).ok().and_then(|service| service.image());
            let built = deployed.filter(|image| image.split('@').next() == Some(&repository));
            let choice = match (deployed, &builder) {
                (Some(image), _) if scope.excludes(&build.service) => ImageChoice::Existing(image.to_owned()),
                (_, Some(builder)) if builder.has_built_ahead(&repository, &build).await => ImageChoice::BuiltAhead,
                _ => self.options.policy.choose(&build, built),
            };
            images.extend(built.map(|image| (image.to_owned(), String::new())));
            match choice {
                ImageChoice::Build => _ = self.to_build.insert(repository, build),
                ImageChoice::BuiltAhead => _ = self.built_ahead.insert(repository, build),
                ImageChoice::Existing(image) => {
                    let secret = self.project.declared(&build.service).map(registry_secret);
                    images.insert(image.clone(), secret.unwrap_or_default().to_owned());
                    self.facts.builds.insert(repository, image);
                }
                ImageChoice::Missing(why) => {
                    let node =
                        self.project.root.at(&["services", &build.service, "build"]).unwrap_or(&self.project.root);
                    errors.push(format!("{}: services.{}.build: {why}", node.location, build.service));
                }
            }
        }
        if errors.is_empty() { Ok(()) } else { Err(refusal(errors, 0)) }
    }

    /// Whether images are to be built or pushed.
    pub(super) fn has_images(&self) -> bool {
        !self.to_build.is_empty() || !self.built_ahead.is_empty()
    }

    /// Whether anything is to be built or pushed.
    pub(super) fn has_content(&self, request: &ProjectRequest) -> bool {
        self.has_images() || !request.translation.blobs.is_empty()
    }

    /// Builds and pushes the images. The project must then be translated again.
    pub(super) async fn build(&mut self) -> Result<(), Error> {
        if !self.has_images() {
            return Ok(());
        }
        let builder = self.builder().await?;
        let mut pushed = builder.build_and_push(&self.client, &self.to_build).await?;
        for (repository, build) in &self.built_ahead {
            pushed.insert(repository.clone(), builder.push_built_ahead(&self.client, repository, build).await?);
        }
        let images = pushed.values().map(|image| (image.clone(), String::new()));
        self.facts.images.extend(facts::inspect(&self.client, images).await?);
        self.facts.builds.extend(pushed);
        // A build takes long enough for the stack to change.
        self.deployed = Deployed::fetch(&self.client, &self.project.name).await?;
        Ok(())
    }

    pub(super) async fn push_files(&self, request: &ProjectRequest) -> Result<(), Error> {
        let files = request.translation.blobs.iter().filter_map(|digest| self.packed.get(digest));
        let blobs: Vec<_> = files.map(|files| Blob::new(files.digest.clone(), files.blob.clone())).collect();
        push::upload(&self.client, "project files", &blobs).await
    }

    /// Translates the project with the facts so far.
    pub(super) fn translate(&mut self) -> Translation {
        self.facts.deployed =
            self.deployed.objects.iter().map(|it| v1::Object { spec: Some(it.spec.clone()) }).collect();
        let mut translation = warren_compose::translate(&self.project, &self.facts);
        if matches!(self.options.pull, Some(PullOverride::Never)) {
            self.forbid_pulls(&mut translation);
        }
        translation
    }

    /// Prints the warnings about a translation and its files that have not been printed yet.
    pub(super) fn warn(&mut self, translation: &Translation) {
        let files = translation.blobs.iter().filter_map(|digest| self.packed.get(digest));
        let of_files = files.flat_map(|files| files.warnings.clone());
        for warning in translation.warnings.iter().map(ToString::to_string).chain(of_files) {
            if self.warned.insert(warning.clone()) {
                output::warn(&warning);
            }
        }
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

    /// Sends what a command has made of a request. Its objects must have kept their positions.
    pub(super) async fn apply(&self, request: &ProjectRequest, proto: v1::ApplyRequest) -> Result<v1::Plan, Error> {
        match self
            .client
            .stacks()
            .await?
            .apply(v1::ApplyRequest { request_id: request_id(), origin: self.origin.clone(), ..proto })
            .await
        {
            Ok(plan) => Ok(plan.into_inner()),
            Err(status) => {
                // A service that was renamed conflicts with its former self.
                request.orphans().for_each(|orphan| output::warn(&format!("{orphan} stays: {ORPHAN}")));
                Err(request.refused(status))
            }
        }
    }
}

impl BuildPolicy {
    /// `built` is the image of an earlier build that the service is deployed with.
    fn choose(self, build: &Build, built: Option<&str>) -> ImageChoice {
        let declared = |why: String| build.image.clone().map_or(ImageChoice::Missing(why), ImageChoice::Existing);
        match (self, built, missing_context(build)) {
            (Self::Never | Self::IfMissing | Self::Keep, Some(image), _) => ImageChoice::Existing(image.to_owned()),
            (Self::Never, None, _) => {
                declared("has not been built, and the service has no `image`: run without --no-build".to_owned())
            }
            (_, _, None) => ImageChoice::Build,
            (Self::Always, _, Some(why)) | (_, Some(_), Some(why)) => ImageChoice::Missing(why),
            (_, None, Some(why)) => declared(why),
        }
    }
}

/// Says so if the context of a build is neither a URL nor a directory.
fn missing_context(build: &Build) -> Option<String> {
    let context = Path::new(&build.context);
    (context.is_absolute() && !context.is_dir()).then(|| format!("the context {} is not a directory", build.context))
}
