//! `warren image push`

use std::path::Path;

use clap::{Args, ValueEnum};
use warren_image::Archive;
use warren_proto::v1;
use warren_spec::ImageName;

use crate::{
    client::{ClientArguments, qualified},
    content::push::{self, Engine, PlannedImage},
    error::Error,
    objects::{self, image::parse_name},
    output::{self, FormatArguments, printable, say},
};

#[derive(Args, Debug)]
pub(crate) struct PushArguments {
    /// Name of an image on this machine, or path of an OCI or Docker archive (file or directory); - is standard input.
    source: String,
    /// Where the image is [default: archive for a path, else the first of the others that has the image]
    #[arg(long, value_enum)]
    from: Option<ImageOrigin>,
    /// Name of the image in the cluster [default: its name on this machine or in the archive]
    #[arg(long)]
    name: Option<String>,
    #[cfg(feature = "node")]
    #[command(flatten)]
    daemon: super::local::Daemon,
    #[command(flatten)]
    format: FormatArguments,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ImageOrigin {
    Archive,
    Docker,
    Podman,
    Buildah,
    #[cfg(feature = "node")]
    Containerd,
}

pub(super) async fn run(arguments: PushArguments, client: &ClientArguments) -> Result<(), Error> {
    let name = arguments.name.as_deref().map(parse_name).transpose()?;
    let source = &arguments.source;
    let images = if arguments.from.map_or_else(|| is_path(source), |from| from == ImageOrigin::Archive) {
        let archive = tokio::task::block_in_place(|| Archive::open(Path::new(source)))?;
        PlannedImage::all_in(archive, name.as_ref()).await?
    } else {
        let local = parse_name(source)?;
        // An export can take minutes, which are lost if there is no manager.
        client.channel().await?;
        let image = find(&arguments, &local).await?;
        vec![(name.unwrap_or(local), image)]
    };
    let mut pushed = Vec::new();
    for (name, image) in &images {
        pushed.push(push::publish(client, name, image).await?);
    }
    if !output::print_structured(arguments.format.format, &pushed)? {
        for image in &pushed {
            say!("{} {}", image.name, image.digest);
        }
    }
    // The push has succeeded, with or without these hints.
    for service in objects::service::list(&client.cluster_wide()).await.unwrap_or_default() {
        if let Some(v1::ServiceSpec { name, container: Some(container), .. }) = &service.spec
            && pushed.iter().any(|image| is_outdated(container, image))
        {
            let name = qualified(&service.stack, name);
            eprintln!("{0} still runs the previous image: `warren service restart {0}` updates it", printable(&name));
        }
    }
    Ok(())
}

/// Whether a source is an archive. That it exists does not suffice: `web` is often both an image and its directory.
fn is_path(source: &str) -> bool {
    let has_extension = [".tar", ".tgz", ".gz", ".zst", ".oci"].iter().any(|extension| source.ends_with(extension));
    source == "-" || source.starts_with(['/', '.']) || source.ends_with('/') || has_extension
}

async fn find(arguments: &PushArguments, name: &ImageName) -> Result<PlannedImage, Error> {
    let source = &arguments.source;
    let is_wanted = |origin| arguments.from.is_none_or(|from| from == origin);
    let mut reasons = Vec::new();
    for (origin, engine) in [
        (ImageOrigin::Docker, Engine::Docker),
        (ImageOrigin::Podman, Engine::Podman),
        (ImageOrigin::Buildah, Engine::Buildah),
    ] {
        if !is_wanted(origin) {
            continue;
        }
        let image = with_tag(source);
        match engine.look_up(&image).await {
            Ok(()) => {
                eprintln!("exporting {image} from {engine}");
                return engine.export(&image, name).await;
            }
            Err(why) => reasons.push(why),
        }
    }
    #[cfg(feature = "node")]
    if is_wanted(ImageOrigin::Containerd) {
        match arguments.daemon.plan(name).await {
            Err(error) if arguments.from.is_none() => reasons.push(format!("containerd: {error}")),
            outcome => return outcome,
        }
    }
    let hint = if Path::new(source).exists() { format!(" (for the archive, use ./{source})") } else { String::new() };
    Err(Error::NoLocalImage(format!("there is no image {source} on this machine{hint}: {}", reasons.join("; "))))
}

/// Adds the default tag to a name, without which `docker save` exports all tags. An image's ID stays as it is.
fn with_tag(image: &str) -> String {
    let is_id = image.len() >= 12 && image.bytes().all(|byte| byte.is_ascii_hexdigit());
    let has_tag = image.rsplit('/').next().is_some_and(|last| last.contains(':'));
    if is_id || has_tag { image.to_owned() } else { format!("{image}:latest") }
}

fn is_outdated(container: &v1::ContainerSpec, image: &v1::PushedImage) -> bool {
    container.image_digest != image.digest
        && parse_name(&container.image).is_ok_and(|name| name.to_string() == image.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_are_paths_names_or_ids() {
        assert_eq!(["-", "./web", "/web", "web/", "out/web.tar.gz"].map(is_path), [true; 5]);
        assert_eq!(["src", "shop/web:1.2", "ghcr.io/web"].map(is_path), [false; 3]);
        assert_eq!(
            ["db", "host:5000/web", "web:2", "0123456789ab"].map(with_tag),
            ["db:latest", "host:5000/web:latest", "web:2", "0123456789ab"]
        );
    }
}
