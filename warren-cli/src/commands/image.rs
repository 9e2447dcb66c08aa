//! `warren image ...`: the images that were pushed to the cluster, and those of this node.

#[cfg(feature = "node")]
mod local;
mod push;

use clap::{Args, Subcommand};
use warren_proto::v1;

use crate::{
    client::ClientArguments,
    error::Error,
    objects::{image, request_id},
    options::filter::ListArguments,
    output::{self, say, size::bytes},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Push an image to the cluster, whose nodes then need no registry for it.
    ///
    /// Only the layers that the managers lack are sent. An interrupted push resumes where it stopped.
    Push(push::PushArguments),
    #[cfg(feature = "node")]
    #[command(flatten)]
    Local(local::LocalCommand),
    /// List images.
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        scope: ImageScope,
        #[command(flatten)]
        list: ListArguments,
    },
    /// Remove images by name; layers that containers use stay.
    Rm {
        /// Image names from `warren image ls`.
        #[arg(required = true)]
        images: Vec<String>,
        #[command(flatten)]
        scope: ImageScope,
    },
}

#[derive(Args, Debug)]
pub(crate) struct ImageScope {
    /// Use the images that were pushed to the cluster, instead of this node's.
    #[arg(long, required = cfg!(not(feature = "node")))]
    cluster: bool,
    #[cfg(feature = "node")]
    #[command(flatten)]
    daemon: local::Daemon,
}

pub(crate) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    match command {
        Command::Push(arguments) => push::run(arguments, client).await,
        #[cfg(feature = "node")]
        Command::Local(command) => local::run(command).await,
        #[cfg(feature = "node")]
        Command::Ls { scope, list } if !scope.cluster => local::list(&scope.daemon, &list).await,
        #[cfg(feature = "node")]
        Command::Rm { images, scope } if !scope.cluster => local::remove(&scope.daemon, images).await,
        Command::Ls { list, .. } => list_pushed(client, &list).await,
        Command::Rm { images, .. } => remove_pushed(client, images).await,
    }
}

async fn list_pushed(client: &ClientArguments, list: &ListArguments) -> Result<(), Error> {
    let images = list.apply(image::list(client).await?)?;
    if output::print_structured(list.format(), &images)? {
        return Ok(());
    }
    let rows = images.into_iter().map(|image| {
        let digest = image.digest.trim_start_matches("sha256:").chars().take(12).collect();
        let architectures = output::joined(&image.architectures, ", ");
        [image.name, digest, architectures, bytes(image.size_bytes), output::ago(image.pushed_at.as_ref())]
    });
    output::table(["NAME", "DIGEST", "ARCHITECTURES", "SIZE", "PUSHED"], rows);
    Ok(())
}

async fn remove_pushed(client: &ClientArguments, names: Vec<String>) -> Result<(), Error> {
    let mut api = client.images().await?;
    let mut outcomes = Vec::new();
    for name in names {
        let removed = api.delete_image(v1::DeleteImageRequest { name: name.clone(), request_id: request_id() }).await;
        outcomes.push(removed.map(|_| say!("{name} removed")).map_err(Error::from));
    }
    Error::all(outcomes)
}
