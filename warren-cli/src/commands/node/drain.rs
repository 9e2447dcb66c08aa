//! `warren node drain`.

use std::time::{Duration, Instant};

use clap::Args;
use warren_manifest::parse;
use warren_proto::v1;

use crate::{
    client::{ClientArguments, qualified},
    error::Error,
    objects::{container, follower::retry_while_unavailable},
    options::complete,
    output::{self, say},
    waiting::display::Display,
};

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// Hostname, ID or unique ID prefix.
    #[arg(add = complete::nodes())]
    node: String,
    /// Wait until the node has no containers left.
    #[arg(long)]
    wait: bool,
    /// Timeout of --wait: a number of seconds, or 90s, 5m.
    #[arg(long, value_name = "DURATION", default_value = "300", requires = "wait", value_parser = parse::seconds)]
    timeout: u64,
    /// Only name the containers that cannot move.
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
}

/// Polling interval of `--wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let Arguments { node, wait, timeout, dry_run } = arguments;
    let client = &client.cluster_wide();
    let request = v1::ListUnmovableContainersRequest { node: node.clone() };
    let unmovable = client.containers().await?.list_unmovable_containers(request).await?.into_inner().containers;
    for v1::UnmovableContainer { stack, service_name, slot, reason, .. } in &unmovable {
        let name = qualified(stack, &container::name_of(service_name, *slot));
        output::warn(&format!("the drain stops {name}, which cannot move: {reason}"));
    }
    if dry_run {
        say!("{node} would be drained");
        return Ok(());
    }
    let drained = super::set(client, &node, v1::Availability::Drained).await?;
    if wait {
        until_empty(client, drained, &unmovable, Duration::from_secs(timeout)).await?;
    }
    say!("{node} {}", if wait { "drained" } else { "draining" });
    Ok(())
}

/// Waits until a node's containers have ended. If it is down and cannot report that, waits until those that can move
/// have been given up.
async fn until_empty(
    client: &ClientArguments,
    node: v1::Node,
    unmovable: &[v1::UnmovableContainer],
    timeout: Duration,
) -> Result<(), Error> {
    let hostname = node.description.unwrap_or_default().hostname;
    let is_left_behind = |it: &v1::Container| {
        it.silent_node.as_ref().is_some_and(|node| node.down)
            && (it.desired_state() != v1::ContainerState::Running || unmovable.iter().any(|other| other.id == it.id))
    };
    let end = Instant::now() + timeout;
    let display = Display::new();
    loop {
        let list = async || container::list(client, String::new(), node.id.clone()).await;
        let (mut left, _) = retry_while_unavailable(Some(end), list).await?;
        left.retain(|it| !container::has_ended(it));
        if left.is_empty() {
            return Ok(());
        }

        let names: Vec<_> = left.iter().map(|it| qualified(&it.stack, &container::name(it))).collect();
        if left.iter().all(is_left_behind) {
            drop(display);
            output::warn(&format!("{hostname} is down, and may still run {}", names.join(", ")));
            return Ok(());
        }
        if Instant::now() >= end {
            let containers = u32::try_from(left.len()).unwrap_or(u32::MAX);
            return Err(Error::NotEmpty { node: hostname, containers, timeout });
        }
        display.show(&hostname, format!("still runs {}", names.join(", ")));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
