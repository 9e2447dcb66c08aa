//! `warren compose exec` and `cp`.

use std::{cmp::Reverse, collections::BTreeMap, time::Instant};

use clap::Args;
use warren_proto::v1;

use super::{deployed::Deployed, project::ProjectArguments};
use crate::{
    client::ClientArguments,
    error::Error,
    exec::{
        self,
        copy::{self, CopyPath},
    },
    objects::{container, scaling, service},
    output::terminal,
    signals::interruptible,
    waiting::containers,
};

/// The options that `exec` and `run` share.
#[derive(Args, Debug)]
pub(super) struct ProcessArguments {
    /// Leave the command running in the background.
    #[arg(long, short)]
    pub(super) detach: bool,
    /// Set an environment variable; without a value, it is read from the environment. May be repeated.
    #[arg(long, short, value_name = "NAME[=VALUE]")]
    env: Vec<String>,
    /// Allocate no pseudo-TTY [default: one if input and output are terminals]
    #[arg(long, short = 'T', alias = "no-TTY")]
    no_tty: bool,
    /// Forward standard input.
    #[arg(long, short, value_name = "BOOL", action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true)]
    #[arg(default_value = "true", default_missing_value = "true", hide_possible_values = true)]
    interactive: bool,
    /// User name or UID, optionally with :GROUP or :GID [default: the service's]
    #[arg(long, short, value_name = "USER")]
    pub(super) user: Option<String>,
    /// Working directory of the command [default: the service's]
    #[arg(long, short, value_name = "PATH")]
    pub(super) workdir: Option<String>,
    /// Service, followed by the command and its arguments. Options must come before it.
    #[arg(required = true, trailing_var_arg = true, num_args = 1.., value_names = ["SERVICE", "COMMAND"])]
    words: Vec<String>,
}

#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// Number of the replica [default: the first that runs]
    #[arg(long, value_name = "N")]
    index: Option<u32>,
    #[command(flatten)]
    process: ProcessArguments,
}

#[derive(Args, Debug)]
pub(super) struct CopyArguments {
    /// Local path or SERVICE:PATH; DIRECTORY/. copies the directory's contents
    source: String,
    /// Local path or SERVICE:PATH: an existing directory to copy into, or the name of the copy
    destination: String,
    /// Number of the replica [default: from the first, and to all]
    #[arg(long, value_name = "N")]
    index: Option<u32>,
}

impl ProcessArguments {
    pub(super) fn service(&self) -> &String {
        &self.words[0]
    }

    pub(super) fn command(&self) -> &[String] {
        match &self.words[1..] {
            [separator, command @ ..] if separator == "--" => command,
            command => command,
        }
    }

    pub(super) fn has_terminal(&self) -> bool {
        !self.no_tty && !self.detach && terminal::is_input() && terminal::is_output()
    }

    pub(super) fn env(&self) -> BTreeMap<String, String> {
        let given = self.env.iter().filter_map(|entry| match entry.split_once('=') {
            Some((name, value)) => Some((name.to_owned(), value.to_owned())),
            None => Some((entry.clone(), std::env::var(entry).ok()?)),
        });
        self.has_terminal().then(exec::terminal_variable).into_iter().chain(given).collect()
    }

    /// Returns a request that has only the container and the streams.
    pub(super) fn streams(&self, container: String) -> v1::ExecStart {
        v1::ExecStart {
            container,
            input: self.interactive && !self.detach,
            terminal: self.has_terminal().then(|| terminal::size().unwrap_or_default()),
            ..Default::default()
        }
    }
}

pub(super) async fn run(
    source: &ProjectArguments,
    arguments: &Arguments,
    client: &ClientArguments,
) -> Result<(), Error> {
    let Arguments { index, process } = arguments;
    if process.command().is_empty() {
        return Err(Error::Usage(format!(
            "the command is missing, as in `warren compose exec {} sh`",
            process.service()
        )));
    }
    let (client, deployed) = source.deployed(client).await?;
    let container = running(&client, &deployed, process.service(), *index).await?.remove(0);
    let start = v1::ExecStart {
        command: process.command().to_vec(),
        env: process.env(),
        working_dir: process.workdir.clone().unwrap_or_default(),
        user: process.user.clone().unwrap_or_default(),
        detached: process.detach,
        ..process.streams(container)
    };
    // Returning restores the terminal.
    interruptible(exec::run(&client, start)).await
}

pub(super) async fn copy(
    source: &ProjectArguments,
    arguments: &CopyArguments,
    client: &ClientArguments,
) -> Result<(), Error> {
    if arguments.source == "-" || arguments.destination == "-" {
        return Err(Error::Usage("`-` is not supported: use `warren compose exec -T SERVICE tar ...`".to_owned()));
    }
    let (client, deployed) = source.deployed(client).await?;
    let places = async |text: &str| -> Result<Vec<CopyPath>, Error> {
        let (service, path) = match CopyPath::parse(text) {
            CopyPath::Inside { container, path } => (container, format!("/{}", path.trim_start_matches('/'))),
            local => return Ok(vec![local]),
        };
        let containers = running(&client, &deployed, &service, arguments.index).await?;
        Ok(containers.into_iter().map(|container| CopyPath::Inside { container, path: path.clone() }).collect())
    };
    let from = places(&arguments.source).await?.remove(0);
    for to in places(&arguments.destination).await? {
        // Docker reaches every file. Root alone would not, if the service drops its capabilities.
        copy::run(&client, &["", "0"], from.clone(), to).await?;
    }
    Ok(())
}

/// Returns the ids of a service's running containers, by slot; at least one.
///
/// Docker's `up -d` returns when containers run, and scripts go straight on to `exec`. So this waits for a container
/// of the current revision while one is on its way, and lists that first.
async fn running(
    client: &ClientArguments,
    deployed: &Deployed,
    service: &str,
    index: Option<u32>,
) -> Result<Vec<String>, Error> {
    let name = &deployed.service(service)?.name.name;
    let list = async || -> Result<Vec<v1::Container>, Error> {
        let (mut containers, _) = container::list(client, name.clone(), String::new()).await?;
        containers
            .retain(|it| container::runs(it) && it.silent_node.is_none() && index.is_none_or(|slot| it.slot == slot));
        containers.sort_by_key(|container| (Reverse(container.revision), container.slot));
        Ok(containers)
    };
    let began = Instant::now();
    let containers = loop {
        let known = service::get(client, name).await?;
        if scaling::phase(&known) != v1::ScalingPhase::Awake {
            // The manager wakes it, and finds the container that the slot has then.
            return Ok(vec![container::name_of(name, index.unwrap_or(1))]);
        }
        let revision = known.revision;
        let found = list().await?;
        if found.first().is_some_and(|container| container.revision >= revision) {
            break found;
        }
        let rollout = containers::rollout(client, name).await?;
        let is_coming = rollout.state() == v1::RolloutState::Progressing && rollout.desired >= index.unwrap_or(1);
        if !is_coming || containers::check_progress(name, &rollout, began).is_err() {
            break list().await?;
        }
        tokio::time::sleep(containers::POLL).await;
    };
    if containers.is_empty() {
        let which = index.map(|slot| format!(" with the index {slot}")).unwrap_or_default();
        let why = format!("no container{which} is running: use `warren compose start`, or `run` to reach its volumes");
        return Err(Error::ServiceFailed { service: service.to_owned(), why });
    }
    Ok(containers.into_iter().map(|container| container.id).collect())
}
