//! Pushes images and other blobs to the managers.

mod blob;
mod engine;
mod plan;
mod retry;
mod store;
mod transfer;

use std::collections::BTreeSet;

use warren_proto::v1;
use warren_spec::{ImageName, Reference};

use crate::{client::ClientArguments, error::Error, objects, output};
pub(crate) use blob::Blob;
pub(crate) use engine::Engine;
pub(crate) use plan::PlannedImage;
#[cfg(feature = "node")]
pub(crate) use store::ImageStore;
pub(crate) use transfer::upload;

/// Pushes what the managers lack of an image, and names it. A digest in `name` is replaced by that of the pushed image.
pub(crate) async fn publish(
    client: &ClientArguments,
    name: &ImageName,
    image: &PlannedImage,
) -> Result<v1::PushedImage, Error> {
    let (digest, blobs) = image.content();
    let (name, shown) = match name.reference() {
        Reference::Tag(_) => (name.to_string(), name.to_string()),
        Reference::Digest(_) => (name.at(&digest).to_string(), format!("{}/{}", name.registry(), name.repository())),
    };
    let (uploaded, nodes) = tokio::join!(upload(client, &shown, &blobs), architectures(client));
    uploaded?;
    if let Ok(nodes) = nodes
        && !nodes.is_empty()
        && !image.platforms().any(|platform| nodes.iter().any(|node| platform.runs_on(node)))
    {
        let own: Vec<_> = image.platforms().map(|platform| platform.architecture.as_str()).collect();
        let (own, nodes) = (own.join(", "), Vec::from_iter(nodes).join(", "));
        output::warn(&format!("no node can run {shown}: it is for {own}, and the nodes are {nodes}"));
    }
    let request = v1::PutImageRequest { name, digest };
    let mut retries = retry::RETRIES;
    loop {
        let put = async { Ok::<_, Error>(client.images().await?.put_image(request.clone()).await?) };
        match put.await {
            Ok(response) => return Ok(response.into_inner().image.unwrap_or_default()),
            Err(error) => retry::wait(&mut retries, error).await?,
        }
    }
}

/// Returns the architectures of the nodes that are not drained, as images name them.
pub(crate) async fn architectures(client: &ClientArguments) -> Result<BTreeSet<String>, Error> {
    let nodes = objects::node::list(client).await?.into_iter();
    let nodes = nodes.filter(|node| node.availability() != v1::Availability::Drained);
    let names = nodes.filter_map(|node| Some(warren_spec::architecture(&node.description?.architecture).to_owned()));
    Ok(names.filter(|name| !name.is_empty()).collect())
}
