//! `warren stack ...`

mod history;

use std::time::{Duration, Instant};

use clap::{Subcommand, value_parser};
use warren_proto::v1::{self, ObjectKind};
use warren_spec::Stack;

use crate::{
    client::{ClientArguments, stack_name},
    error::Error,
    objects::{
        follower::{Follower, retry_while_unavailable},
        request_id,
        service::uncounted,
        stack::{get, list},
    },
    options::{complete, filter::ListArguments, stack::StackArgument},
    output::{self, Format, FormatArguments, plan::PlanArguments},
    views::{
        container,
        logs::{self, LogArguments},
    },
    waiting::{self, RemovalArguments, WaitArguments},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List stacks.
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        list: ListArguments,
    },
    /// Show a stack and the names of its objects.
    Inspect {
        #[command(flatten)]
        stack: StackArgument,
        #[command(flatten)]
        format: FormatArguments,
    },
    /// List a stack's containers: the latest of each slot (replica), and older ones that are still running.
    Ps {
        #[command(flatten)]
        stack: StackArgument,
        /// Include replaced containers from the history, up to two per slot.
        #[arg(long, short)]
        all: bool,
        #[command(flatten)]
        list: ListArguments,
    },
    /// Show logs of a stack's containers.
    Logs {
        #[command(flatten)]
        stack: StackArgument,
        #[command(flatten)]
        logs: LogArguments,
    },
    /// List a stack's revisions, each with what it changed.
    History {
        #[command(flatten)]
        stack: StackArgument,
        #[command(flatten)]
        list: ListArguments,
    },
    /// Return a stack to an earlier revision, with its image digests, secrets and configs.
    ///
    /// Objects that later applies have created are removed, except volumes. Jobs that had succeeded do not run again.
    Rollback {
        /// Name of the stack.
        #[arg(value_parser = stack_name, add = complete::stacks())]
        name: Stack,
        /// Revision to restore [default: the last before the latest that was fully deployed]
        #[arg(long, value_name = "REVISION", value_parser = value_parser!(u64).range(1..))]
        to: Option<u64>,
        #[command(flatten)]
        plan: PlanArguments,
        #[command(flatten)]
        wait: WaitArguments,
    },
    /// Remove all objects of a stack, except its volumes.
    Rm {
        /// Name of the stack.
        #[arg(value_parser = stack_name, add = complete::stacks())]
        name: Stack,
        /// Remove volumes too, with their data.
        #[arg(long)]
        volumes: bool,
        #[command(flatten)]
        plan: PlanArguments,
        #[command(flatten)]
        wait: RemovalArguments,
    },
}

pub(crate) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    match command {
        Command::Ls { list } => ls(client, &list).await,
        Command::Inspect { stack, format } => inspect(&get(&stack.select(client)).await?, format.format),
        Command::Ps { stack, all, list } => {
            let client = &stack.select(client);
            // A misspelt name is an error, not an empty list.
            get(client).await?;
            container::ls(client, Default::default(), all, container::leave_out_replaced, &list).await
        }
        Command::Logs { stack, logs } => {
            let client = &stack.select(client);
            get(client).await?;
            logs::show(client, logs::Of::Stack, logs).await
        }
        Command::History { stack, list } => history::list(&stack.select(client), &list).await,
        Command::Rollback { name, to, plan, wait } => history::roll_back(&client.in_stack(name), to, plan, wait).await,
        Command::Rm { name, volumes, plan, wait } => remove(&client.in_stack(name), volumes, plan, wait).await,
    }
}

fn names(stack: &v1::Stack, kind: ObjectKind) -> Vec<&str> {
    stack.objects.iter().filter(|object| object.kind() == kind).map(|object| object.name.as_str()).collect()
}

async fn ls(client: &ClientArguments, wanted: &ListArguments) -> Result<(), Error> {
    let stacks = wanted.apply(list(client).await?)?;
    if output::print_structured(wanted.format(), &stacks)? {
        return Ok(());
    }
    let row = |stack: &v1::Stack| {
        let status = stack.status.unwrap_or_default();
        let count = |kind| names(stack, kind).len().to_string();
        [
            stack.name.clone(),
            count(ObjectKind::Service),
            format!("{}/{}{}", status.ready, status.desired, uncounted(&status)),
            count(ObjectKind::Ingress),
            count(ObjectKind::Volume),
            output::ago(stack.updated_at.as_ref()),
        ]
    };
    output::table(["NAME", "SERVICES", "READY", "INGRESSES", "VOLUMES", "UPDATED"], stacks.iter().map(row));
    Ok(())
}

fn inspect(stack: &v1::Stack, format: Format) -> Result<(), Error> {
    if output::print_structured(format, stack)? {
        return Ok(());
    }
    let status = stack.status.unwrap_or_default();
    let listed = |kind| output::joined(&names(stack, kind), ", ");
    let mut fields = vec![
        ("name", stack.name.clone()),
        ("ready", format!("{} of {}{}", status.ready, status.desired, uncounted(&status))),
        ("services", listed(ObjectKind::Service)),
        ("jobs", listed(ObjectKind::Job)),
        ("ingresses", listed(ObjectKind::Ingress)),
        ("certificates", listed(ObjectKind::Certificate)),
        ("secrets", listed(ObjectKind::Secret)),
        ("configs", listed(ObjectKind::Config)),
        ("volumes", listed(ObjectKind::Volume)),
        ("updated", output::ago(stack.updated_at.as_ref())),
    ];
    fields.extend(stack.source.as_ref().map(|source| ("follows", crate::objects::stack::following(source))));
    output::fields(&fields);
    Ok(())
}

async fn remove(
    client: &ClientArguments,
    volumes: bool,
    plan: PlanArguments,
    wait: RemovalArguments,
) -> Result<(), Error> {
    let (stack, dry_run) = (client.stack(), plan.dry_run);
    let request = v1::DeleteStackRequest { stack: stack.to_string(), dry_run, volumes, request_id: request_id() };
    plan.show(client.stacks().await?.delete_stack(request).await?.get_ref())?;
    if dry_run || !wait.wait {
        return Ok(());
    }
    let deadline = Instant::now() + Duration::from_secs(wait.timeout);
    let follower = retry_while_unavailable(Some(deadline), async || Follower::start(client, "").await).await?;
    waiting::gone(client, vec![(format!("stack {stack}"), follower)], wait).await
}
