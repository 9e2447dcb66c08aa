//! `warren compose ...`: runs a Compose project as one stack.
//!
//! `warren-compose-file` reads the project and `warren-compose` translates it. These commands do the I/O between them
//! and the manager, which knows nothing of Compose.

mod config;
mod deployed;
mod down;
mod exec;
mod facts;
mod follow;
mod images;
mod import;
mod lifecycle;
mod list;
mod origin;
mod pipeline;
mod policy;
mod project;
mod request;
mod run;
mod unsupported;
mod up;

use clap::{Args, Subcommand};
use futures::future::try_join_all;

use crate::{
    client::ClientArguments,
    error::Error,
    signals::interruptible,
    views::logs::{self, LogArguments, Of},
};
use config::ConfigArguments;
use project::ProjectArguments;
use unsupported::WithDockerOptions;

pub(crate) type Arguments = WithDockerOptions<OwnArguments>;

#[derive(Args, Debug)]
pub(crate) struct OwnArguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    project: ProjectArguments,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Build the project's images, and create or update its services.
    Up(WithProject<up::Arguments>),
    /// Deploy a Git branch, and each commit that is pushed to it.
    ///
    /// Runs until it is stopped. A commit that is invalid or was rolled back is a problem of the stack, and is not tried
    /// again; the next one is. Changes to the stack that are not in the branch are undone.
    Follow(WithProject<follow::Arguments>),
    /// Remove the project's services, and wait until their containers are gone.
    Down(WithProject<down::Arguments>),
    /// Print the project with its files merged and its variables replaced.
    Config(WithProject<ConfigArguments>),
    /// List the project's containers.
    Ps(WithProject<list::PsArguments>),
    /// Show logs of the project's containers.
    // Here, -f is --follow.
    #[command(mut_arg("files", |files| files.short(None)))]
    Logs(WithProject<LogsArguments>),
    /// Run a command in a running container of a service; exits with the command's exit code.
    Exec(WithProject<exec::Arguments>),
    /// Run a command in a new container of a service; exits with the command's exit code.
    // Here, Docker's -p is --publish.
    #[command(mut_arg("project_name", |name| name.short(None)))]
    Run(WithProject<run::Arguments>),
    /// Copy files between this machine and a service's containers. The image must contain `tar`.
    Cp(WithProject<exec::CopyArguments>),
    /// Stop services, and keep their containers' files and logs.
    Stop(WithProject<lifecycle::StopArguments>),
    /// Start services that were stopped or have ended, with those that they depend on.
    Start(WithProject<lifecycle::StartArguments>),
    /// Stop and start services as they are deployed; `up` applies changes.
    Restart(WithProject<lifecycle::StopArguments>),
    /// Build the project's images on this machine, for `up --no-build` and `run`.
    Build(WithProject<images::BuildOptions>),
    /// Look for newer images in registries, which the next `up` then deploys.
    Pull(WithProject<images::PullOptions>),
    /// List the projects in the cluster.
    Ls(list::LsArguments),
    #[command(external_subcommand)]
    Other(Vec<String>),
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
struct LogsArguments {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    #[command(flatten)]
    logs: LogArguments,
    /// Do not begin lines with their container's name.
    #[arg(long)]
    no_log_prefix: bool,
}

pub(crate) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let OwnArguments { command, project } = arguments.0;
    match command {
        Command::Up(it) => up::run(&project.followed_by(it.project), &it.own, client).await,
        Command::Follow(it) => follow::run(&project.followed_by(it.project), &it.own, client).await,
        Command::Down(it) => down::run(&project.followed_by(it.project), &it.own, client).await,
        Command::Config(it) => config::run(&project.followed_by(it.project), &it.own),
        Command::Ps(it) => list::ps(&project.followed_by(it.project), it.own, client).await,
        Command::Logs(it) => show_logs(&project.followed_by(it.project), &it.own, client).await,
        Command::Exec(it) => exec::run(&project.followed_by(it.project), &it.own, client).await,
        Command::Run(it) => run::run(&project.followed_by(it.project), &it.own, client).await,
        Command::Cp(it) => exec::copy(&project.followed_by(it.project), &it.own, client).await,
        Command::Stop(it) => lifecycle::stop(&project.followed_by(it.project), &it.own, client).await,
        Command::Start(it) => interruptible(lifecycle::start(&project.followed_by(it.project), &it.own, client)).await,
        Command::Restart(it) => {
            interruptible(lifecycle::restart(&project.followed_by(it.project), &it.own, client)).await
        }
        Command::Build(it) => images::build(&project.followed_by(it.project), &it.own, client).await,
        Command::Pull(it) => images::pull(&project.followed_by(it.project), &it.own, client).await,
        Command::Ls(arguments) => list::ls(&arguments, client).await,
        Command::Other(words) => Err(unsupported::command(&words)),
    }
}

async fn show_logs(
    project: &ProjectArguments,
    arguments: &LogsArguments,
    client: &ClientArguments,
) -> Result<(), Error> {
    let (client, deployed) = project.deployed(client).await?;
    let services = deployed.names(&arguments.services)?;
    let mut options = arguments.logs.clone();
    options.omits_prefix = arguments.no_log_prefix;
    options.merges_streams = true;
    let sources = if services.is_empty() { vec![Of::Stack] } else { services.into_iter().map(Of::Service).collect() };
    try_join_all(sources.into_iter().map(|of| logs::show(&client, of, options.clone()))).await.map(drop)
}
