//! `warren compose build` and `pull`. Neither changes a container.

use clap::Args;
use warren_compose::PULLED_LABEL;

use super::{
    deployed::Deployed,
    facts::{self, registry_secret},
    project::ProjectArguments,
};
use crate::{
    client::ClientArguments,
    content::{
        build::{BuildArguments, ImageBuilder},
        push,
    },
    error::Error,
    objects::service,
    output::{self, printable},
};

#[derive(Args, Debug)]
pub(super) struct BuildOptions {
    /// Services to build [default: those of the active profiles]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Also build the services that these depend on.
    #[arg(long)]
    with_dependencies: bool,
    /// Pull newer versions of base images.
    #[arg(long)]
    pull: bool,
    /// SSH agent or key for the build: `default`, or ID=PATH.
    #[arg(long, value_name = "SSH")]
    ssh: Vec<String>,
    #[command(flatten)]
    builder: BuildArguments,
}

#[derive(Args, Debug)]
pub(super) struct PullOptions {
    /// Services whose images to look up [default: those of the active profiles]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Also look up those of the services that these depend on.
    #[arg(long)]
    include_deps: bool,
    /// Only warn about images that cannot be found.
    #[arg(long)]
    ignore_pull_failures: bool,
    /// Print only warnings and errors.
    #[arg(long, short)]
    quiet: bool,
}

pub(super) async fn build(
    source: &ProjectArguments,
    options: &BuildOptions,
    client: &ClientArguments,
) -> Result<(), Error> {
    let mut project = source.load(&options.services)?;
    project.select(&options.services, options.with_dependencies)?;
    let mut builds = warren_compose::needs(&project).builds;
    if builds.is_empty() {
        output::warn("there is nothing to build: no selected service has `build`");
        return Ok(());
    }
    for build in builds.values_mut() {
        build.pull |= options.pull;
        build.ssh.extend_from_slice(&options.ssh);
    }
    let architectures = push::architectures(client).await.unwrap_or_else(|error| {
        output::warn(&format!("building for this machine, since the nodes are not known: {error}"));
        Default::default()
    });
    ImageBuilder::find(&options.builder, architectures).await?.build_ahead(&builds).await?;
    if options.builder.has_build_args() {
        output::warn("deploy these images with `up --no-build`: a plain `up` builds again, without this --build-arg");
    }
    Ok(())
}

/// Nodes pull what they run. What remains of Docker's `pull` is that the next `up` deploys what the tags name.
pub(super) async fn pull(
    source: &ProjectArguments,
    options: &PullOptions,
    client: &ClientArguments,
) -> Result<(), Error> {
    let mut project = source.load(&options.services)?;
    project.select(&options.services, options.include_deps)?;
    let deployed = Deployed::fetch(client, &project.name).await?;
    let client = &client.in_stack(deployed.stack.clone());
    let needs = warren_compose::needs(&project);

    let mut outcomes = Vec::new();
    for (name, definition) in project.services().filter(|(_, service)| service.str_of("pull_policy") != Some("never")) {
        let Some(image) = definition.str_of("image") else { continue };
        let running = deployed.service(name).ok().filter(|known| known.image() == Some(image));
        // Otherwise it is built.
        if running.is_none() && !needs.images.contains_key(image) {
            continue;
        }
        let secret = registry_secret(definition);
        match look_up(client, image, secret, running.map(|known| known.name.name.as_str())).await {
            Ok(_) if options.quiet => {}
            Ok(outcome) => eprintln!("{}", printable(&format!("{name}: {image} {outcome}"))),
            Err(error) if options.ignore_pull_failures => output::warn(&error.to_string()),
            Err(error) => outcomes.push(Err(error)),
        }
    }
    Error::all(outcomes)
}

/// Resolves a tag, and marks the service that is `deployed` with it if that has another image. Says what it has found.
async fn look_up(
    client: &ClientArguments,
    image: &str,
    secret: &str,
    deployed: Option<&str>,
) -> Result<&'static str, Error> {
    let (_, found) = facts::inspect(client, [(image.to_owned(), secret.to_owned())]).await?.remove(0);
    if found.imported {
        return Err(Error::Builder(format!("cannot pull {image}: it was imported, and no registry has it")));
    }
    if !found.unavailable.is_empty() {
        return Err(Error::Builder(format!("cannot pull {image}: {}", found.unavailable)));
    }
    let Some(name) = deployed else { return Ok("is available") };
    let container = service::get(client, name).await?.spec.and_then(|spec| spec.container).unwrap_or_default();
    if container.image_digest == found.digest {
        return Ok("is up to date");
    }
    service::edit(client, name, |spec| _ = spec.labels.insert(PULLED_LABEL.to_owned(), found.digest.clone())).await?;
    Ok("has changed: `warren compose up` deploys it")
}
