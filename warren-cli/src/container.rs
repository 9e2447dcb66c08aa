//! `warren container ...`

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use clap::Subcommand;
use warren_manifest::parse;
use warren_proto::v1;

use crate::{
    client::{AllStacks, ClientArguments, qualified},
    complete, copy,
    error::Error,
    exec,
    filter::ListArguments,
    logs::{self, LogArguments},
    objects::{
        container::{get, has_ended, image_cell, list_some, name_of, state_name, status, why_not_ready},
        node,
    },
    output::{self, Format, FormatArguments, say},
    stats, wait,
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List containers.
    #[command(alias = "list")]
    Ls {
        /// Only containers of this service: name, ID or unique ID prefix.
        #[arg(long)]
        service: Option<String>,
        /// Only containers of this node: hostname, ID or unique ID prefix.
        #[arg(long)]
        node: Option<String>,
        /// Include containers that have ended.
        #[arg(long, short)]
        all: bool,
        #[command(flatten)]
        list: ListArguments,
        #[command(flatten)]
        stacks: AllStacks,
    },
    /// Show logs of a container.
    Logs {
        /// Name, like web-1, ID or unique ID prefix.
        #[arg(add = complete::containers())]
        container: String,
        #[command(flatten)]
        logs: LogArguments,
    },
    /// Run a command in a running container; exits with the command's exit code.
    Exec(exec::Arguments),
    /// Copy files between this machine and a running container, like `cp web-1:/etc/hosts .` or `cp file web-1:/tmp`.
    /// The image must contain `tar`.
    Cp(copy::Arguments),
    /// Send a signal to the main process of containers. If a container exits, its restart policy applies.
    Kill {
        /// Names, like web-1, IDs or unique ID prefixes.
        #[arg(required = true, add = complete::containers())]
        containers: Vec<String>,
        /// Signal name, like TERM or SIGTERM, or number.
        #[arg(long, short, default_value = "KILL")]
        signal: String,
    },
    /// Wait until containers exit, and print their exit codes.
    Wait {
        /// Names, like web-1, IDs or unique ID prefixes.
        #[arg(required = true, add = complete::containers())]
        containers: Vec<String>,
        /// Timeout: a number of seconds, or 90s, 5m [default: no limit]
        #[arg(long, value_name = "DURATION", value_parser = parse::seconds)]
        timeout: Option<u64>,
    },
    /// Show resource usage of containers.
    Stats(stats::Arguments),
    /// Show a container.
    Inspect {
        /// Name, like web-1, ID or unique ID prefix.
        #[arg(add = complete::containers())]
        container: String,
        #[command(flatten)]
        format: FormatArguments,
    },
}

pub(crate) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    match command {
        Command::Ls { service, node, all, list: wanted, stacks } => {
            let client = &client.across(stacks);
            let leave_out_ended = |containers: &mut Vec<v1::Container>| containers.retain(|it| !has_ended(it));
            ls(client, (service.unwrap_or_default(), node.unwrap_or_default()), all, leave_out_ended, &wanted).await
        }
        Command::Logs { container, logs } => logs::show(client, logs::Of::Container(container), logs).await,
        Command::Exec(arguments) => exec::run(arguments, client).await,
        Command::Cp(arguments) => copy::run(arguments, client).await,
        Command::Kill { containers, signal } => {
            let mut outcomes = Vec::new();
            for container in containers {
                let sent = exec::signal(client, &container, &signal).await;
                outcomes.push(sent.map(|()| say!("signal {signal} sent to {container}")));
            }
            Error::all(outcomes)
        }
        Command::Wait { containers, timeout } => wait::containers_end(client, containers, timeout).await,
        Command::Stats(arguments) => stats::run(arguments, client).await,
        Command::Inspect { container, format } => {
            let container = get(client, container).await?;
            if !output::print_structured(format.format, &container)? {
                inspect(&container);
            }
            Ok(())
        }
    }
}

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
fn health_name(health: v1::Health) -> &'static str {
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
        if message.is_empty() && status.health() == v1::Health::Unhealthy {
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
    let header = ["ID", "NAME", "IMAGE", "NODE", "STATE", "SINCE", "CREATE", "START", "STOP", "DIGEST", "MESSAGE"];
    let rows = containers.iter().map(|container| (container.stack.as_str(), row(container)));
    output::table_by_stack(client.all_stacks(), header, rows);
    Ok(())
}

/// Describes over which address families a container gets requests, or why it gets none.
fn readiness(container: &v1::Container) -> String {
    match status(container).readiness {
        None => "-".to_owned(),
        Some(v1::Readiness { ipv4: true, ipv6: true, .. }) => "yes".to_owned(),
        Some(v1::Readiness { ipv4: true, .. }) => "over IPv4".to_owned(),
        Some(v1::Readiness { ipv6: true, .. }) => "over IPv6".to_owned(),
        Some(_) => format!("no {}", why_not_ready(container).unwrap_or_default()).trim().to_owned(),
    }
}

fn inspect(container: &v1::Container) {
    let status = status(container);
    let (kernel, runtime) = (status.kernel.unwrap_or_default(), status.runtime.unwrap_or_default());
    let spec = container.spec.clone().unwrap_or_default();
    let timing = |timing: &v1::Timing| {
        let v1::Timing { create_nanos, start_nanos, stop_nanos, ready_nanos, .. } = timing;
        let of_each = [("create", create_nanos), ("start", start_nanos), ("ready", ready_nanos), ("stop", stop_nanos)];
        of_each.map(|(what, nanos)| format!("{what} {}", output::ms(*nanos))).join(", ")
    };
    let next_try = output::left(container.next_try_at.as_ref());
    let next_try = next_try.map_or_else(|| "-".to_owned(), |left| format!("in {}", warren_spec::coarse(left)));
    let stale = container.silent_node.as_ref().map(|it| format!(" (last reported by {})", node::silent(it)));
    output::fields(&[
        ("id", container.id.clone()),
        ("name", qualified(&container.stack, &name_of(&container.service_name, container.slot))),
        ("node", container.node_id.clone()),
        ("image", spec.image),
        ("digest", status.image_digest.clone()),
        ("state", state_name(status.state()) + &stale.unwrap_or_default()),
        ("desired state", state_name(container.desired_state())),
        ("message", status.message.clone()),
        ("addresses", status.addresses.join(", ")),
        ("health", [health_name(status.health()), status.health_message.as_str()].join(" ").trim().to_owned()),
        ("ready", readiness(container)),
        ("created", output::ago(container.created_at.as_ref())),
        ("exit code", status.exit_code.map_or_else(|| "-".to_owned(), |code| code.to_string())),
        ("next restart", next_try),
        ("pid", if status.pid == 0 { "-".to_owned() } else { status.pid.to_string() }),
        ("oom killed", status.oom_killed.to_string()),
        ("stop signal ignored", status.signal_ignored.to_string()),
        ("timings (kernel)", timing(&kernel)),
        ("timings (runtime)", timing(&runtime)),
    ]);
}
