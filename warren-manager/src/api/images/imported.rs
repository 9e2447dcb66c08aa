//! Asks the nodes about an image that no registry has.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use tokio::time::timeout;
use warren_proto::v1;
use warren_spec::ImageName;

use crate::{api::Context, ids::NodeId, state::State};

/// Time for all nodes together. The client has waited for the registry already.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Number of nodes that are asked at a time.
const PARALLEL: usize = 16;

/// Returns the answer of the first node on which the image was imported.
pub(super) async fn inspect(context: &Context, state: &State, image: &ImageName) -> Option<v1::InspectImageResponse> {
    let nodes = Vec::from_iter(state.nodes().map(|node| node.id.clone()));
    let mut answers = stream::iter(nodes).map(|node| ask(context, node, image)).buffer_unordered(PARALLEL);
    let first = async {
        loop {
            if let Some(found) = answers.next().await? {
                return Some(found);
            }
        }
    };
    timeout(TIMEOUT, first).await.ok()?
}

async fn ask(context: &Context, node: NodeId, image: &ImageName) -> Option<v1::InspectImageResponse> {
    let id = format!("{:032x}", context.environment.random());
    let request = v1::AgentStatsRequest { id, imported_image: image.to_string(), ..Default::default() };
    context.findings.relay.ask(&node, request).await?.imported_image
}
