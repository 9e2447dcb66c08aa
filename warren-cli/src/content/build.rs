//! Builds the images of Compose services with the user's Docker, Podman or Buildah, and pushes them. The builder's
//! output goes to stderr.

mod command;

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs, io,
    path::Path,
};

use clap::{Args, ValueEnum as _};
use warren_compose::Build;
use warren_spec::ImageName;

use crate::{
    client::ClientArguments,
    content::push::{self, Engine, PlannedImage},
    error::Error,
    objects::image::parse_name,
    output::{printable, warn},
};
use command::build_command;

#[derive(Args, Clone, Debug, Default)]
pub(crate) struct BuildArguments {
    /// Program that builds images [default: the first that works]
    #[arg(long, env = "WARREN_BUILDER", value_enum)]
    builder: Option<Engine>,
    /// Build without the layer cache.
    #[arg(long)]
    no_cache: bool,
    /// Set a build argument; without a value, it is read from the environment. May be repeated.
    #[arg(long = "build-arg", value_name = "NAME[=VALUE]")]
    build_args: Vec<String>,
}

/// Builds, by the repository of their image.
pub(crate) type Builds = BTreeMap<String, Build>;

/// An engine that works.
pub(crate) struct ImageBuilder<'a> {
    arguments: &'a BuildArguments,
    engine: Engine,
    is_buildx: bool,
    default_platforms: Vec<String>,
}

impl BuildArguments {
    pub(crate) fn has_build_args(&self) -> bool {
        !self.build_args.is_empty()
    }
}

impl<'a> ImageBuilder<'a> {
    /// `architectures` are those of the nodes. Without any, it builds for this machine.
    pub(crate) async fn find(
        arguments: &'a BuildArguments,
        mut architectures: BTreeSet<String>,
    ) -> Result<Self, Error> {
        let engine = working_engine(arguments.builder).await?;
        let is_buildx = engine == Engine::Docker && uses_buildx().await;
        if architectures.is_empty() {
            architectures.insert(warren_spec::architecture(env::consts::ARCH).to_owned());
        }
        let default_platforms = architectures.iter().map(|architecture| format!("linux/{architecture}")).collect();
        Ok(Self { arguments, engine, is_buildx, default_platforms })
    }

    /// Builds and pushes images. Returns `repository@DIGEST` for each repository.
    pub(crate) async fn build_and_push(
        &self,
        client: &ClientArguments,
        builds: &Builds,
    ) -> Result<BTreeMap<String, String>, Error> {
        let mut unfinished = BTreeMap::<&str, PlannedImage>::new();
        let mut pushed = BTreeMap::new();
        for (repository, build, platform) in self.steps(builds) {
            // A concurrent build of another checkout may move the lasting tags.
            let own_tag = format!("{repository}:build-{:016x}", rand::random::<u64>());
            self.build(repository, build, platform, &own_tag).await?;
            let exported = self.export(repository, build, platform, &own_tag).await;
            // What was built ahead is outdated now. Mostly there is no such tag.
            let _ = self.engine.run(&["rmi", &own_tag, &ahead_tag(repository, platform)]).await;

            let mut image = unfinished.remove(repository).unwrap_or_default();
            image.merge(exported?);
            if self.platforms(build).iter().any(|later| later.as_str() > platform) {
                unfinished.insert(repository, image);
            } else {
                pushed.insert(repository.to_owned(), publish(client, repository, &image).await?);
            }
        }
        Ok(pushed)
    }

    /// Builds images, and leaves them with the engine for [`Self::push_built_ahead`].
    pub(crate) async fn build_ahead(&self, builds: &Builds) -> Result<(), Error> {
        for (repository, build, platform) in self.steps(builds) {
            self.build(repository, build, platform, &ahead_tag(repository, platform)).await?;
        }
        Ok(())
    }

    pub(crate) async fn has_built_ahead(&self, repository: &str, build: &Build) -> bool {
        for platform in self.platforms(build) {
            if self.engine.look_up(&ahead_tag(repository, platform)).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Returns `repository@DIGEST`.
    pub(crate) async fn push_built_ahead(
        &self,
        client: &ClientArguments,
        repository: &str,
        build: &Build,
    ) -> Result<String, Error> {
        let mut image = PlannedImage::default();
        for platform in self.platforms(build) {
            image.merge(self.export(repository, build, platform, &ahead_tag(repository, platform)).await?);
        }
        publish(client, repository, &image).await
    }

    fn platforms<'b>(&'b self, build: &'b Build) -> &'b [String] {
        if build.platforms.is_empty() { &self.default_platforms } else { &build.platforms }
    }

    /// Orders the builds platform by platform: in Docker's classic image store, the tag of a base has only one.
    fn steps<'b>(&'b self, builds: &'b Builds) -> Vec<(&'b str, &'b Build, &'b str)> {
        let mut steps = Vec::new();
        for (repository, build) in bases_first(builds) {
            steps.extend(self.platforms(build).iter().map(|platform| (repository.as_str(), build, platform.as_str())));
        }
        steps.sort_by_key(|&(.., platform)| platform);
        steps
    }

    fn describe(&self, build: &Build, platform: &str) -> String {
        printable(&format!("{} for {platform} with {}", build.service, self.engine)).into_owned()
    }

    async fn build(&self, repository: &str, build: &Build, platform: &str, tag: &str) -> Result<(), Error> {
        let what = self.describe(build, platform);
        eprintln!("building {what}");
        let scratch = tempfile::tempdir()?;
        let mut command = build_command(self.engine, self.arguments, build, scratch.path())?;
        let keeps_cache = format!("{repository}:{}", platform.replace('/', "-"));
        command.args(["--platform", platform, "--tag", tag, "--tag", &keeps_cache]);
        if takes_its_tag(build) {
            command.args(["--tag", &build.tag]);
        }
        // A builder that runs in a container would keep the image to itself.
        command.args(self.is_buildx.then_some("--load"));
        let status = command.args(["--", &build.context]).stdout(io::stderr()).status().await?;
        if status.success() {
            return Ok(());
        }
        let is_mixed = build.platforms.is_empty() && self.default_platforms.len() > 1;
        let hint = if is_mixed { "; to build for only some of the nodes, set `platform`" } else { "" };
        Err(Error::Builder(format!("building {what} failed ({status}){hint}")))
    }

    async fn export(&self, repository: &str, build: &Build, platform: &str, tag: &str) -> Result<PlannedImage, Error> {
        let built = self.engine.export(tag, &parse_name(repository)?).await?;
        // Some versions of Podman and Buildah answer with another platform's image from their cache.
        if let Some(wanted) = platform.split('/').nth(1).map(warren_spec::architecture)
            && let Some(other) = built.platforms().find(|built| !built.runs_on(wanted))
        {
            let what = self.describe(build, platform);
            warn(&format!("building {what} gave an image for {}: check FROM, or use --no-cache", other.architecture));
        }
        Ok(built)
    }
}

fn ahead_tag(repository: &str, platform: &str) -> String {
    format!("{repository}:ahead-{}", platform.replace('/', "-"))
}

async fn publish(client: &ClientArguments, repository: &str, image: &PlannedImage) -> Result<String, Error> {
    let (digest, _) = image.content();
    Ok(push::publish(client, &parse_name(repository)?.at(&digest), image).await?.name)
}

fn bases_first(builds: &Builds) -> Vec<(&String, &Build)> {
    let mut left: Vec<_> = builds.iter().collect();
    let mut sorted = Vec::new();
    while !left.is_empty() {
        let is_free = |build: &Build| left.iter().all(|(_, other)| !build.after.contains(&other.service));
        // In a circle, the builder says which image it lacks.
        let next = left.iter().position(|(_, build)| is_free(build)).unwrap_or(0);
        sorted.push(left.remove(next));
    }
    sorted
}

/// Whether an image can get the name that Docker would give it. If it starts from that name, each `up` would build on
/// top of the last.
fn takes_its_tag(build: &Build) -> bool {
    let Some(tag) = build.tag.parse::<ImageName>().ok().filter(|_| !build.tag.contains('@')) else { return false };
    let path = Path::new(&build.context).join(build.dockerfile.as_deref().unwrap_or("Dockerfile"));
    let dockerfile = build.dockerfile_inline.clone().or_else(|| fs::read_to_string(path).ok()).unwrap_or_default();
    !base_images(&dockerfile).any(|base| match base.split_once('$') {
        // With a variable, only the repository can be compared.
        Some((start, _)) if start.ends_with(':') => build.tag.starts_with(start),
        Some(_) => build.args.values().any(|value| *value == build.tag),
        None => base.parse().is_ok_and(|base: ImageName| base == tag),
    })
}

fn base_images(dockerfile: &str) -> impl Iterator<Item = &str> {
    dockerfile.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        words.next().filter(|instruction| instruction.eq_ignore_ascii_case("from"))?;
        words.find(|word| !word.starts_with("--"))
    })
}

async fn working_engine(chosen: Option<Engine>) -> Result<Engine, Error> {
    let mut reasons = Vec::new();
    for &engine in Engine::value_variants().iter().filter(|engine| chosen.is_none_or(|chosen| chosen == **engine)) {
        // Needs the daemon or the storage, and is faster than `info`.
        match engine.run(&["images", "--quiet", "--filter", "reference=localhost/none"]).await {
            Ok(()) if engine.is_podman_in_disguise().await => return Ok(Engine::Podman),
            Ok(()) => return Ok(engine),
            Err(why) => reasons.push(why),
        }
    }
    Err(Error::Builder(format!("`build` needs a working Docker, Podman or Buildah: {}", reasons.join("; "))))
}

async fn uses_buildx() -> bool {
    !matches!(env::var("DOCKER_BUILDKIT").as_deref(), Ok("0" | "false"))
        && Engine::Docker.run(&["buildx", "version"]).await.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_does_not_take_the_name_of_its_own_base() {
        for (dockerfile, takes) in [
            ("FROM debian", true),
            ("FROM nginx:2", true),
            ("from --platform=linux/amd64 docker.io/library/nginx:1 AS base", false),
            ("ARG V\nFROM nginx:${V}", false),
        ] {
            let build = Build { tag: "nginx:1".into(), dockerfile_inline: Some(dockerfile.into()), ..Build::default() };
            assert_eq!(takes_its_tag(&build), takes, "{dockerfile}");
        }
    }
}
