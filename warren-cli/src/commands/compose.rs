//! `warren compose ...`: runs a Compose project as one stack.
//!
//! `warren-compose-file` reads the project and `warren-compose` translates it. These commands do the I/O between them
//! and the manager, which knows nothing of Compose.

mod config;
mod deployed;
mod down;
mod facts;
mod project;
mod request;
mod up;

use clap::{Args, Subcommand};
use futures::future::try_join_all;

use crate::{
    client::ClientArguments,
    error::Error,
    options::filter::ListArguments,
    views::{
        container,
        logs::{self, LogArguments, Of},
    },
};
use config::ConfigArguments;
use deployed::Deployed;
use project::ProjectArguments;

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    project: ProjectArguments,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Build the project's images, and create or update its services.
    Up(WithProject<up::Arguments>),
    /// Remove the project's services, and wait until their containers are gone.
    Down(WithProject<down::Arguments>),
    /// Print the project with its files merged and its variables replaced.
    Config(WithProject<ConfigArguments>),
    /// List the project's containers.
    Ps(WithProject<PsArguments>),
    /// Show logs of the project's containers.
    // Here, -f is --follow.
    #[command(mut_arg("files", |files| files.short(None)))]
    Logs(WithProject<LogsArguments>),
}

/// A subcommand's own options, and those of the project once more. Of a global option that is given before and after
/// the subcommand, clap would keep only the later values.
#[derive(Args, Debug)]
struct WithProject<T: Args> {
    #[command(flatten)]
    own: T,
    #[command(flatten, next_help_heading = "Project options")]
    project: ProjectArguments,
}

#[derive(Args, Debug)]
struct PsArguments {
    /// Service [default: all]
    service: Option<String>,
    /// Include replaced containers from the history, up to two per slot.
    #[arg(long, short)]
    all: bool,
    #[command(flatten)]
    list: ListArguments,
}

#[derive(Args, Debug)]
struct LogsArguments {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    #[command(flatten)]
    logs: LogArguments,
}

pub(crate) async fn run(Arguments { command, project }: Arguments, client: &ClientArguments) -> Result<(), Error> {
    match command {
        Command::Up(it) => up::run(&project.followed_by(it.project), &it.own, client).await,
        Command::Down(it) => down::run(&project.followed_by(it.project), &it.own, client).await,
        Command::Config(it) => config::run(&project.followed_by(it.project), &it.own),
        Command::Ps(it) => ps(&project.followed_by(it.project), &it.own, client).await,
        Command::Logs(it) => show_logs(&project.followed_by(it.project), &it.own, client).await,
    }
}

async fn ps(project: &ProjectArguments, arguments: &PsArguments, client: &ClientArguments) -> Result<(), Error> {
    let (client, services) = find(project, arguments.service.as_slice(), client).await?;
    let service = services.into_iter().next().unwrap_or_default();
    container::ls(&client, (service, String::new()), arguments.all, container::leave_out_replaced, &arguments.list)
        .await
}

async fn show_logs(
    project: &ProjectArguments,
    arguments: &LogsArguments,
    client: &ClientArguments,
) -> Result<(), Error> {
    let (client, services) = find(project, &arguments.services, client).await?;
    let sources = if services.is_empty() { vec![Of::Stack] } else { services.into_iter().map(Of::Service).collect() };
    try_join_all(sources.into_iter().map(|of| logs::show(&client, of, arguments.logs.clone()))).await.map(drop)
}

/// Returns a client for the project's stack, and the names that these of its services have there.
async fn find(
    project: &ProjectArguments,
    services: &[String],
    client: &ClientArguments,
) -> Result<(ClientArguments, Vec<String>), Error> {
    let name = match &project.project_name {
        Some(name) => name.clone(),
        None => project.load(&[])?.name,
    };
    let deployed = Deployed::fetch(client, &name).await?;
    let services = services.iter().map(|service| Ok(deployed.service(service)?.name.name.clone()));
    Ok((client.in_stack(deployed.stack.clone()), services.collect::<Result<_, Error>>()?))
}
