//! The commands of `warren image` that work on this node's containerd, not on the cluster.

use std::{io::IsTerminal as _, path::PathBuf};

use clap::{Args, Subcommand};
use warren_agent_runtime::{self as runtime, Containerd, ImageHome, ImageRequest, Images};
use warren_proto::v1::{PullPolicy, PushedImage};
use warren_registry::{Credentials, Registries, cli::RegistryArguments};
use warren_spec::ImageName;

use crate::{
    content::push::{ImageStore, PlannedImage},
    error::{Error, NodeError},
    objects::image::parse_name,
    options::filter::ListArguments,
    output::{self, say},
};

#[derive(Args, Debug)]
pub(crate) struct Daemon {
    /// containerd socket.
    #[arg(long, env = "WARREN_CONTAINERD_SOCKET", default_value = "/run/containerd/containerd.sock")]
    containerd_socket: PathBuf,
    /// containerd namespace.
    #[arg(long, env = "WARREN_CONTAINERD_NAMESPACE", default_value = "warren")]
    containerd_namespace: String,
}

impl Daemon {
    async fn connect(&self) -> Result<Containerd, Error> {
        Ok(runtime::connect(&self.containerd_socket, &self.containerd_namespace).await?)
    }

    async fn images(&self, registries: &RegistryArguments) -> Result<Images, Error> {
        let registries = Registries::new(registries.options()).map_err(runtime::Error::from)?;
        Ok(Images::new(self.connect().await?, registries))
    }

    /// Finds an image for a push.
    pub(super) async fn plan(&self, name: &ImageName) -> Result<PlannedImage, Error> {
        let containerd = self.connect().await?;
        let target = containerd.target(name).await?.ok_or_else(|| NodeError::NoImage(name.to_string()))?;
        PlannedImage::find(&ImageStore::Containerd(containerd.into()), &name.to_string(), &target).await
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum LocalCommand {
    /// Import images from an OCI or Docker archive to this node.
    Import {
        /// Tar file, optionally compressed with gzip or zstd, or directory; - is standard input.
        file: PathBuf,
        /// Name of the image, if the archive has only one [default: the name in the archive]
        #[arg(long)]
        name: Option<String>,
        #[command(flatten)]
        daemon: Daemon,
    },
    /// Pull an image from its registry to this node.
    Pull {
        /// Image name, with a tag or digest.
        image: String,
        /// File with registry credentials: user:password, or a Docker config.json.
        #[arg(long, value_name = "FILE")]
        credentials: Option<PathBuf>,
        #[command(flatten)]
        registries: RegistryArguments,
        #[command(flatten)]
        daemon: Daemon,
    },
}

pub(super) async fn run(command: LocalCommand) -> Result<(), Error> {
    match command {
        LocalCommand::Import { file, name, daemon } => {
            let name = name.as_deref().map(parse_name).transpose()?;
            // Checked before connecting to containerd: a misspelt path is the more likely error.
            if file.as_os_str() != "-" {
                std::fs::metadata(&file).map_err(|error| Error::File { path: file.clone(), source: error })?;
            }
            for image in runtime::import(&daemon.connect().await?, &file, name.as_ref()).await? {
                say!("{image}");
            }
            Ok(())
        }
        LocalCommand::Pull { image, credentials, registries, daemon } => {
            let name = parse_name(&image)?;
            let credentials = match credentials {
                Some(path) => {
                    let bytes = crate::content::input::read(&path, warren_input::MAX_FILE)
                        .map_err(|error| Error::File { path, source: error })?;
                    Credentials::parse(&bytes, &name).map_err(runtime::Error::from)?
                }
                None => Credentials::Anonymous,
            };
            let images = daemon.images(&registries).await?;
            let wanted = ImageRequest {
                name,
                digest: None,
                policy: PullPolicy::Always,
                home: ImageHome::Registry(credentials),
                is_restart: false,
            };
            let shown = std::io::stderr().is_terminal();
            let pulled = images
                .ensure(&wanted, |come, all| {
                    if shown && all > 0 {
                        eprint!("\r{:.1} of {:.1} MB ", come as f64 / 1e6, all as f64 / 1e6);
                    }
                })
                .await;
            if shown {
                eprint!("\r");
            }
            say!("{} {}", wanted.name, pulled?.target());
            Ok(())
        }
    }
}

pub(super) async fn list(daemon: &Daemon, list: &ListArguments) -> Result<(), Error> {
    let images = daemon.images(&RegistryArguments::default()).await?.all().await?;
    // Filters work on messages.
    let images = images.into_iter().map(|(name, digest)| PushedImage { name, digest, ..Default::default() });
    let images = list.apply(images.collect())?;
    let entry = |image: &PushedImage| serde_json::json!({"name": image.name, "digest": image.digest});
    if !output::print_structured(list.format(), &images.iter().map(entry).collect::<Vec<_>>())? {
        output::table(["NAME", "DIGEST"], images.into_iter().map(|image| [image.name, image.digest]));
    }
    Ok(())
}

pub(super) async fn remove(daemon: &Daemon, images: Vec<String>) -> Result<(), Error> {
    let here = daemon.images(&RegistryArguments::default()).await?;
    let mut outcome = Ok(());
    for image in images {
        // Tries the name as given, then the full name that it stands for.
        let mut removed = here.remove(&image).await;
        if let (Err(runtime::Error::NoSuchImage(_)), Ok(name)) = (&removed, parse_name(&image)) {
            let whole = here.remove(&name.to_string()).await;
            removed = whole.map_err(|_| runtime::Error::NoSuchImage(image.clone()));
        }
        if removed.is_ok() {
            say!("{image} removed");
        }
        outcome = outcome.and(removed.map_err(|error| match error {
            runtime::Error::NoSuchImage(name) => NodeError::NoImage(name),
            error => error.into(),
        }));
    }
    Ok(outcome?)
}
