//! Containers.

use std::time::UNIX_EPOCH;

use warren_proto::v1;
pub(crate) use warren_rollout::container::{
    failure, has_ended, has_failed, is_final, is_ready, name, name_of, runs, slots, state_name, status,
};

use crate::{
    client::{ClientArguments, all_pages},
    error::Error,
};

/// Returns an image's name for a table. A digest in the name of a pushed image, as builds have, is shortened.
pub(crate) fn image_cell(spec: &v1::ContainerSpec) -> String {
    match spec.image.split_once("@sha256:").filter(|_| spec.image_pushed) {
        Some((repository, digest)) => format!("{repository}@{}", warren_spec::short_id(digest)),
        None => spec.image.clone(),
    }
}

pub(crate) async fn get(client: &ClientArguments, container: String) -> Result<v1::Container, Error> {
    let request = v1::GetContainerRequest { container: client.qualify(&container) };
    Ok(client.containers().await?.get_container(request).await?.into_inner().container.unwrap_or_default())
}

/// Lists containers, and returns the revision from which a watch misses none of their changes.
pub(crate) async fn list(
    client: &ClientArguments,
    service: String,
    node: String,
) -> Result<(Vec<v1::Container>, u64), Error> {
    let listed = list_some(client, service, node, None).await?;
    Ok((listed.containers, listed.revision))
}

/// Lists containers, but at most `max_pending` of those whose slots have never had a node.
pub(crate) async fn list_some(
    client: &ClientArguments,
    service: String,
    node: String,
    max_pending: Option<u32>,
) -> Result<v1::ListContainersResponse, Error> {
    let mut api = client.containers().await?;
    let mut first = None;
    let containers = all_pages(async |page_token| {
        let (service, node) = (client.qualify(&service), node.clone());
        let (stack, all_stacks) = (client.stack().to_proto(), client.all_stacks());
        // The manager looks at all containers for each page, so pages are as large as it allows.
        let request = v1::ListContainersRequest {
            service,
            node,
            page_size: u32::MAX,
            page_token,
            max_pending,
            stack,
            all_stacks,
        };
        let page = api.list_containers(request).await?.into_inner();
        // The first page's revision: the watch then includes changes made while the other pages were read.
        first.get_or_insert((page.revision, page.omitted));
        Ok((page.containers, page.next_page_token))
    })
    .await?;
    let (revision, omitted) = first.unwrap_or_default();
    Ok(v1::ListContainersResponse { containers, revision, omitted, next_page_token: String::new() })
}

/// Returns why a running container gets no requests, and since when; `None` if it gets requests or does not run.
pub(crate) fn why_not_ready(container: &v1::Container) -> Option<String> {
    warren_rollout::container::why_not_ready(container, UNIX_EPOCH.elapsed().unwrap_or_default())
}
