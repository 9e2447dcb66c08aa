//! Containers.

use warren_proto::v1;

use crate::{
    client::{ClientArguments, all_pages},
    error::Error,
    output,
};

pub(crate) async fn get(client: &ClientArguments, container: String) -> Result<v1::Container, Error> {
    let request = v1::GetContainerRequest { container: client.qualify(&container) };
    Ok(client.containers().await?.get_container(request).await?.into_inner().container.unwrap_or_default())
}

pub(crate) fn has_ended(container: &v1::Container) -> bool {
    status(container).state() >= v1::ContainerState::Complete
}

/// Returns whether a container has ended with a failure.
pub(crate) fn has_failed(container: &v1::Container) -> bool {
    status(container).state() >= v1::ContainerState::Failed
}

/// Returns whether a container runs, and should.
pub(crate) fn runs(container: &v1::Container) -> bool {
    status(container).state() == v1::ContainerState::Running && container.desired_state() == v1::ContainerState::Running
}

pub(crate) fn status(container: &v1::Container) -> v1::ContainerStatus {
    container.status.clone().unwrap_or_default()
}

/// Returns whether a container gets requests while it runs; `true` if its agent does not report readiness.
pub(crate) fn is_ready(container: &v1::Container) -> bool {
    status(container).readiness.is_none_or(|ready| ready.ipv4 || ready.ipv6)
}

/// Returns why a running container gets no requests, and since when; `None` if it gets requests or does not run.
pub(crate) fn why_not_ready(container: &v1::Container) -> Option<String> {
    let status = status(container);
    let readiness = status.readiness.clone().filter(|ready| !ready.ipv4 && !ready.ipv6)?;
    let since = readiness.since.as_ref().or(status.started_at.as_ref()).map(output::since);
    let is_it = status.state() == v1::ContainerState::Running && !readiness.message.is_empty();
    is_it.then(|| {
        since.map(|since| warren_spec::not_ready_after(&readiness.message, since)).unwrap_or(readiness.message)
    })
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

/// Returns a state's name in lower case, without the prefix `CONTAINER_STATE_`.
pub(crate) fn state_name(state: v1::ContainerState) -> String {
    state.as_str_name().trim_start_matches("CONTAINER_STATE_").to_ascii_lowercase()
}

/// A container's name in messages. Those of a global service have no slot, so their short ID is added.
pub(crate) fn name(container: &v1::Container) -> String {
    let name = name_of(&container.service_name, container.slot);
    if container.slot == 0 { format!("{name} ({})", output::short(&container.id)) } else { name }
}

/// A container's name in tables, next to its ID: its service and slot.
pub(crate) fn name_of(service: &str, slot: u32) -> String {
    if slot == 0 { service.to_owned() } else { format!("{service}-{slot}") }
}
