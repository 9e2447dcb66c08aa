//! `warren container ...`

mod exec;
mod stats;

use clap::Subcommand;
use warren_manifest::parse;
use warren_proto::v1;

use crate::{
    client::{AllStacks, ClientArguments, qualified},
    error::Error,
    exec::copy::{self, CopyPath},
    objects::{
        container::{get, has_ended, name_of, state_name, status, why_not_ready},
        node,
    },
    options::{complete, filter::ListArguments},
    output::{self, FormatArguments, say},
    views::{
        container::{health_name, ls},
        logs::{self, LogArguments},
    },
    waiting,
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
    Cp {
        /// Local path or CONTAINER:PATH; DIRECTORY/. copies the directory's contents
        #[arg(add = complete::places())]
        source: String,
        /// Local path or CONTAINER:PATH: an existing directory to copy into, or the name of the copy
        #[arg(add = complete::places())]
        destination: String,
    },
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
        Command::Cp { source, destination } => {
            copy::run(client, &[""], CopyPath::parse(&source), CopyPath::parse(&destination)).await
        }
        Command::Kill { containers, signal } => {
            let mut outcomes = Vec::new();
            for container in containers {
                let sent = crate::exec::signal(client, &container, &signal).await;
                outcomes.push(sent.map(|()| say!("signal {signal} sent to {container}")));
            }
            Error::all(outcomes)
        }
        Command::Wait { containers, timeout } => waiting::containers_end(client, containers, timeout).await,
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
