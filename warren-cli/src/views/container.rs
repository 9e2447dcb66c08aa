//! The table of containers, for `container ls` and the `ps` of services, stacks and Compose projects.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use warren_proto::v1;

use crate::{
    client::ClientArguments,
    error::Error,
    objects::{
        container::{has_ended, image_cell, list_some, name_of, state_name, status, why_not_ready},
        node,
    },
    options::filter::ListArguments,
    output::{self, Format, say},
};

pub(crate) const HEADER: [&str; 11] =
    ["ID", "NAME", "IMAGE", "NODE", "STATE", "SINCE", "CREATE", "START", "STOP", "DIGEST", "MESSAGE"];
/// Number of pending containers in a table, unless all are asked for.
const PENDING_SHOWN: u32 = 1000;

/// Lists the containers of a service, a node or a stack: `all`, or those that `shorten` leaves.
pub(crate) async fn ls(
    client: &ClientArguments,
    (service, node): (String, String),
    all: bool,
    shorten: fn(&mut Vec<v1::Container>),
    wanted: &ListArguments,
) -> Result<(), Error> {
    let mut listed = list_some(client, service, node, (!all && wanted.is_plain()).then_some(PENDING_SHOWN)).await?;
    if !all {
        shorten(&mut listed.containers);
    }
    show(client, &wanted.apply(listed.containers)?, wanted.format()).await?;
    if listed.omitted > 0 {
        say!("and {} more that are pending: --all lists them", listed.omitted);
    }
    Ok(())
}

/// Removes containers from a list that have ended and have been replaced in their slot.
pub(crate) fn leave_out_replaced(containers: &mut Vec<v1::Container>) {
    let mut services = HashMap::<_, Vec<_>>::new();
    for container in containers.iter() {
        services.entry(&container.service_id).or_default().push(container);
    }
    let slots = services.into_values().flat_map(|own| warren_rollout::container::slots(own).into_values());
    let newest: HashSet<String> = slots.filter_map(|slot| Some(slot.last()?.id.clone())).collect();
    containers.retain(|it| !has_ended(it) || newest.contains(&it.id));
}

/// Name of a container's health; empty without a health check.
pub(crate) fn health_name(health: v1::Health) -> &'static str {
    match health {
        v1::Health::Unspecified => "",
        v1::Health::Starting => "starting",
        v1::Health::Healthy => "healthy",
        v1::Health::Unhealthy => "unhealthy",
    }
}

/// Shows containers with their kernel timings.
async fn show(client: &ClientArguments, containers: &[v1::Container], format: Format) -> Result<(), Error> {
    if output::print_structured(format, &containers)? {
        return Ok(());
    }
    let stacks = containers.iter().map(|container| container.stack.as_str());
    output::table_by_stack(client.all_stacks(), HEADER, stacks.zip(rows(client, containers).await?));
    Ok(())
}

/// Returns the cells of each container, for the columns of [`HEADER`].
pub(crate) async fn rows(client: &ClientArguments, containers: &[v1::Container]) -> Result<Vec<[String; 11]>, Error> {
    let nodes = node::list(client).await?;
    let nodes: HashMap<&str, &v1::Node> = nodes.iter().map(|node| (node.id.as_str(), node)).collect();
    let hostname = |node: &v1::Node| node.description.clone().unwrap_or_default().hostname;
    let row = |container: &v1::Container| {
        let status = status(container);
        let node = nodes.get(container.node_id.as_str());
        let kernel = status.kernel.unwrap_or_default();
        let mut state = state_name(status.state());
        let not_ready = why_not_ready(container);
        let (mut message, health) = (status.message.clone(), health_name(status.health()));
        let node_status = node.filter(|_| !has_ended(container)).map(|node| node.status());
        if node_status == Some(v1::NodeStatus::Down) {
            state.push_str(" (node down)");
            if container.desired_state() != v1::ContainerState::Running {
                "is removed when its node returns".clone_into(&mut message);
            }
        } else if node_status == Some(v1::NodeStatus::Unspecified) {
            state.push_str(" (node unknown)");
        } else if container.desired_state() == v1::ContainerState::Removed && !has_ended(container) {
            state.push_str(" (stopping)");
        } else if container.desired_state() == v1::ContainerState::Draining && !has_ended(container) {
            state.push_str(" (draining)");
        } else if let Some(why) = &not_ready {
            state.push_str(" (not ready)");
            message.clone_from(why);
        } else if status.state() == v1::ContainerState::Running && !health.is_empty() {
            state.push_str(&format!(" ({health})"));
        }
        if status.oom_killed && has_ended(container) {
            message.push_str(" (out of memory)");
        }
        if status.restarts > 0 {
            let times = if status.restarts == 1 { "once".to_owned() } else { format!("{} times", status.restarts) };
            let separator = if message.is_empty() { "" } else { "; " };
            message.push_str(&format!("{separator}restarted {times} while no manager answered"));
        }
        if message.is_empty() && matches!(status.health(), v1::Health::Starting | v1::Health::Unhealthy) {
            message.clone_from(&status.health_message);
        }
        if let Some(left) = output::left(container.next_try_at.as_ref()) {
            let words = if message.is_empty() { "" } else { "; " };
            // Rounded up, because `coarse` rounds down.
            message.push_str(&format!("{words}restarts in {}", warren_spec::coarse(left + Duration::from_millis(999))));
        }
        [
            output::short(&container.id),
            name_of(&container.service_name, container.slot),
            container.spec.as_ref().map(image_cell).unwrap_or_default(),
            node.map_or_else(|| "-".to_owned(), |node| hostname(node)),
            state,
            output::ago(status.changed_at.as_ref()),
            output::ms(kernel.create_nanos),
            output::ms(kernel.start_nanos),
            output::ms(kernel.stop_nanos),
            status.image_digest.split_once(':').map_or_else(|| "-".to_owned(), |(_, hex)| output::short(hex)),
            message,
        ]
    };
    Ok(containers.iter().map(row).collect())
}
