//! The `warren` command: a client and, with the feature `node`, manager and agent in one process.
//!
//! Lists are tables for people and JSON for programs; errors are one sentence on stderr. Exit codes are in [`error`].
//!
//! A module uses only modules below it in this list, and no command uses another:
//!
//! | module | what it is |
//! |---|---|
//! | [`commands`] | one module per command, with its subcommands |
//! | [`remote`] | installs Warren on other machines, through SSH |
//! | [`waiting`] | waits for rollouts, removals and the end of containers |
//! | [`views`] | what several commands fetch and show: containers, logs, resource usage |
//! | [`exec`] | runs commands in containers, and copies files with them |
//! | [`content`] | what is read on this machine for the cluster: manifests, files, images |
//! | [`options`] | options that several commands take, and their completion |
//! | [`objects`] | fetches, follows and updates objects, one file per kind |
//! | [`client`] | connections to managers, and the operator's login |
//! | [`browser`] | opens links |
//! | [`output`] | tables, JSON and YAML, plans, progress, the terminal |
//! | [`help`] | the groups of commands in the help |
//! | [`signals`] | Ctrl-C and SIGTERM |
//! | [`error`] | errors, with their messages and exit codes |

mod browser;
mod client;
mod commands;
mod content;
mod error;
mod exec;
mod help;
mod objects;
mod options;
mod output;
mod remote;
mod signals;
mod views;
mod waiting;

use std::process::ExitCode;

use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use warren_proto::v1::SecretKind;
use warren_telemetry::build::LONG_VERSION;

#[cfg(feature = "node")]
use crate::commands::{man, up};
use crate::{
    client::ClientArguments,
    commands::{
        apply, backup, certificate, cluster, completion, compose, container, delete, events, export, image, incident,
        ingress, job, login, logout, node, notifier, operator, problems, schema, secret, service, session, sso, stack,
        top, ui, version, volume, why,
    },
    error::Error,
    options::complete,
    output::FormatArguments,
};

/// Exit codes, for scripts; docs/guides/command-line.md has the same table.
const EXIT_CODES: &str = "\
Exit codes:
  0  done
  1  failed
  2  usage error, or invalid field
  3  object not found
  4  manager or containerd unavailable
  5  object already exists, or was changed concurrently
  6  permission denied
  7  address in use
  8  data directory unusable";

/// Run containers on small and edge clusters, with timings measured in the kernel.
#[derive(Debug, Parser)]
#[command(name = "warren", version = LONG_VERSION, args_override_self = true, after_help = EXIT_CODES)]
struct Arguments {
    #[command(flatten)]
    client: ClientArguments,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a manager and an agent in one process.
    #[cfg(feature = "node")]
    Up(Box<up::Arguments>),
    /// Run a Compose project as a stack, which is named after the project.
    Compose(Box<compose::Arguments>),
    /// Apply YAML manifests: create missing objects and update those that differ.
    Apply(apply::Arguments),
    /// Delete the objects that YAML manifests describe.
    Delete(delete::Arguments),
    /// Print the objects of a stack as manifests, without the values of secrets.
    Export(export::Arguments),
    /// Print the JSON Schema of manifests, for editors.
    Schema,
    /// Manage stacks: applications with their own names, isolated from each other.
    #[command(subcommand)]
    Stack(stack::Command),
    /// Manage services.
    #[command(subcommand)]
    Service(service::Command),
    /// Manage jobs: containers that run to completion, once or on a schedule.
    #[command(subcommand)]
    Job(job::Command),
    /// Manage containers. To add or remove containers, use `warren service scale` and `warren service rm`.
    #[command(subcommand)]
    Container(container::Command),
    /// Manage secrets: encrypted values that containers get as files or environment variables.
    #[command(subcommand)]
    Secret(secret::Command),
    /// Manage configs: values, not secret, that containers get as files or environment variables.
    #[command(subcommand)]
    Config(secret::Command),
    /// Manage volumes: storage that outlives containers.
    #[command(subcommand)]
    Volume(volume::Command),
    /// Manage scheduled backups of the cluster and its volumes.
    #[command(subcommand)]
    Backup(backup::Command),
    /// Manage ingresses: rules by which every node forwards HTTP requests to services.
    #[command(subcommand)]
    Ingress(ingress::Command),
    /// Manage certificates for HTTPS, which several ingresses can share.
    #[command(subcommand)]
    Certificate(certificate::Command),
    /// List what is wrong now, worst first.
    ///
    /// Covers the cluster and all stacks, or with --stack only that one.
    Problems(options::filter::ListArguments),
    /// Show past and ongoing outages, each with its cause.
    #[command(subcommand)]
    Incident(incident::Command),
    /// Explain why an application fails: the cause, since when, the change before it, and the log lines.
    ///
    /// Also explains why containers are pending, not ready or failed, and how long each step took. The timelines of
    /// ready containers are shown if nothing is wrong, or with --all. The column TYPICAL is the median of the same step
    /// in the service's other containers.
    Why(why::Arguments),
    /// Show live resource usage and kernel timings of nodes and containers.
    ///
    /// For container starts, container stops and DNS queries it shows the count, the median and the 99th percentile.
    Top(top::Arguments),
    /// Open the web UI in a browser, or share it with a team.
    ///
    /// Without a subcommand, it serves the UI on 127.0.0.1 with your role until Ctrl-C, and prints a link that works once. Press Enter for another link.
    Ui(ui::Arguments),
    /// Manage the cluster: initialize, join, health, backup, managers.
    #[command(subcommand)]
    Cluster(cluster::Command),
    /// Manage nodes.
    #[command(subcommand)]
    Node(node::Command),
    /// Manage notifiers: webhooks, Slack and ntfy, which are told of problems and failures.
    #[command(subcommand)]
    Notifier(notifier::Command),
    /// Manage operators: people and programs with remote access to the cluster.
    #[command(subcommand)]
    Operator(operator::Command),
    /// Manage single sign-on with OpenID Connect, for people and CI systems.
    #[command(subcommand)]
    Sso(sso::Command),
    /// Manage the sessions of single sign-on and of the shared web UI.
    #[command(subcommand)]
    Session(session::Command),
    /// Log in to a cluster with an operator's token, or with single sign-on.
    ///
    /// Stores a certificate in the --identity directory. An operator's is valid for 90 days and is renewed automatically
    /// while in use. That of single sign-on ends with its session.
    Login(login::Arguments),
    /// Log out: delete this machine's certificate, and end its session. To revoke an operator's, use `warren operator rm`.
    Logout,
    /// List events: changes to the cluster and who made them, and state changes of containers and nodes.
    ///
    /// The cluster stores the latest 10,000 changes. Events of containers, and those of the health and conditions of
    /// nodes, are saved for a day; a crash of the leader loses at most the last five minutes of them.
    Events(events::Arguments),
    /// Manage images: those pushed to the cluster, and this node's.
    #[command(subcommand)]
    Image(image::Command),
    /// Show client and manager versions.
    Version {
        #[command(flatten)]
        format: FormatArguments,
    },
    /// Print a shell completion script: `source <(warren completion bash)`.
    Completion {
        /// Shell.
        shell: clap_complete::Shell,
    },
    /// Write the manual pages of all of Warren's programs to a directory; packages contain them.
    #[cfg(feature = "node")]
    #[command(hide = true)]
    Man {
        /// Directory.
        directory: std::path::PathBuf,
    },
}

/// Name of this command's configuration file.
const FILE: &str = "warren.toml";

/// Shown below the help of every command, in one line each.
const GLOBAL_OPTIONS: &str = "\
Global options:
  --stack NAME           Stack of the objects [env: WARREN_STACK] [default: default]
  --manager ADDRESS      Manager to connect to, unix:///PATH or HOST:PORT [env: WARREN_MANAGER] [default: from `warren login`, else this machine's manager]
  --identity DIRECTORY   Certificate from `warren login` [env: WARREN_IDENTITY] [default: ~/.config/warren]
  --show-values          Show values that may be secret, like those of variables, in plans and histories";

/// [`Arguments`], with a help that groups the commands, and lists the global options in one line each.
struct Program(Arguments);

impl CommandFactory for Program {
    fn command() -> clap::Command {
        // `warren secret` and `warren config` share their subcommands.
        let command = Arguments::command().mut_subcommands(|inner| match inner.get_name().to_owned().as_str() {
            kind @ ("secret" | "config") => about_one_kind(inner, kind),
            _ => inner,
        });
        help::with_groups(with_global_options(command))
    }

    fn command_for_update() -> clap::Command {
        Self::command()
    }
}

impl FromArgMatches for Program {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Arguments::from_arg_matches(matches).map(Self)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.update_from_arg_matches(matches)
    }
}

impl Parser for Program {}

/// Replaces "secret or config" by `kind` in the help of the subcommands, and "with or without" its value by what
/// applies to it.
fn about_one_kind(command: clap::Command, kind: &str) -> clap::Command {
    let shown = |help: Option<&clap::builder::StyledStr>| {
        let help = help.map(ToString::to_string).unwrap_or_default();
        let help = help.replace("with or without", if kind == "secret" { "without" } else { "with" });
        help.replace("secrets or configs", &format!("{kind}s")).replace("secret or config", kind)
    };
    command.mut_subcommands(|inner| {
        let about = shown(inner.get_about());
        inner.about(about).mut_args(|argument| {
            let help = shown(argument.get_help());
            argument.help(help)
        })
    })
}

fn with_global_options(command: clap::Command) -> clap::Command {
    let own = command.get_after_help().map(|own| format!("{own}\n\n")).unwrap_or_default();
    command.after_help(format!("{own}{GLOBAL_OPTIONS}")).mut_subcommands(with_global_options)
}

/// The command line of `warren-manager`, for documentation.
#[cfg(feature = "node")]
fn manager_command() -> clap::Command {
    use clap::Args as _;
    use warren_manager::cli::ManagerArguments;

    let command = ManagerArguments::augment_args(clap::Command::new("warren-manager").version(LONG_VERSION));
    command.about("Warren's manager: stores the cluster's state with Raft, and schedules containers on nodes")
}

fn main() -> ExitCode {
    #[cfg(feature = "node")]
    if let Some(code) = up::run_helper() {
        return code;
    }
    // Answers a shell that requests completions.
    let completed = || Arguments::command().mut_arg("stack", |stack| stack.add(complete::stacks()));
    clap_complete::CompleteEnv::with_factory(completed).var(complete::VARIABLE).complete();
    let Program(arguments) = warren_config::parse(FILE);
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => {
            complain(&error.to_string());
            return ExitCode::FAILURE;
        }
    };
    let outcome = runtime.block_on(run(arguments));
    // Lets threads finish writing, but does not wait for one that is blocked, for example by a file server that is
    // gone.
    #[cfg(feature = "node")]
    runtime.shutdown_timeout(warren_agent::cli::THREAD_SHUTDOWN_TIMEOUT);
    #[cfg(not(feature = "node"))]
    runtime.shutdown_background();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        // The command has printed its own errors.
        Err(Error::Exited(code)) => code.into(),
        Err(error @ Error::OutputClosed) => error.exit_code().into(),
        Err(error) => {
            complain(&error.to_string());
            error.exit_code().into()
        }
    }
}

/// Prints an error, which may contain untrusted text.
fn complain(why: &str) {
    eprintln!("error: {}", output::printable_lines(why));
}

async fn run(arguments: Arguments) -> Result<(), Error> {
    let client = arguments.client;
    match dispatch(arguments.command, client.clone()).await {
        Ok(()) => Ok(()),
        Err(error) => Err(views::elsewhere::with_hint(&client, error).await),
    }
}

async fn dispatch(command: Command, client: ClientArguments) -> Result<(), Error> {
    match command {
        #[cfg(feature = "node")]
        Command::Up(up) => up::run(*up).await,
        Command::Compose(arguments) => compose::run(*arguments, &client).await,
        Command::Apply(arguments) => apply::run(arguments, &client).await,
        Command::Delete(arguments) => delete::run(arguments, &client).await,
        Command::Export(arguments) => export::run(arguments, &client).await,
        Command::Schema => schema::run(),
        Command::Stack(command) => stack::run(command, &client).await,
        Command::Service(command) => service::run(command, &client).await,
        Command::Job(command) => job::run(command, &client).await,
        Command::Container(command) => container::run(command, &client).await,
        Command::Secret(command) => secret::run(SecretKind::Secret, command, &client).await,
        Command::Config(command) => secret::run(SecretKind::Config, command, &client).await,
        Command::Backup(command) => backup::run(command, &client).await,
        Command::Volume(command) => volume::run(command, &client).await,
        Command::Ingress(command) => ingress::run(command, &client).await,
        Command::Certificate(command) => certificate::run(command, &client).await,
        Command::Problems(list) => problems::run(list, &client).await,
        Command::Why(arguments) => why::run(arguments, &client).await,
        Command::Top(arguments) => top::run(arguments, &client).await,
        Command::Ui(arguments) => ui::run(arguments, &client).await,
        Command::Cluster(command) => cluster::run(command, &client).await,
        Command::Node(command) => node::run(command, &client).await,
        Command::Incident(command) => incident::run(command, &client).await,
        Command::Notifier(command) => notifier::run(command, &client).await,
        Command::Operator(command) => operator::run(command, &client).await,
        Command::Sso(command) => sso::run(command, &client).await,
        Command::Session(command) => session::run(command, &client).await,
        Command::Login(arguments) => login::login(&arguments, &client.identity()?).await,
        Command::Logout => logout::logout(&client.identity()?).await,
        Command::Events(arguments) => events::run(arguments, &client).await,
        Command::Image(command) => image::run(command, &client).await,
        Command::Version { format } => version::run(&client, format.format).await,
        Command::Completion { shell } => completion::run(shell),
        #[cfg(feature = "node")]
        Command::Man { directory } => {
            let programs = [Program::command(), manager_command(), warren_agent::cli::Arguments::command()];
            man::run(&directory, programs)
        }
    }
}

#[cfg(feature = "node")]
#[cfg(test)]
mod tests {

    use super::*;

    const INTRODUCTION: &str = "# Configuration

Every setting can be a flag, an environment variable, or a key in a file. Flags override variables, and variables override files. The
files are in `/etc/warren` (`WARREN_CONFIG_DIR`) and are optional. Keys use `_` or `-`, or TOML tables: `otlp_endpoint = \"...\"` is the
same as

```toml
[otlp]
endpoint = \"http://127.0.0.1:4317\"
```

Lists are arrays: `ingress_trusted_proxies = [\"10.0.0.0/8\"]`. Unknown keys and invalid values are errors. Files are read at the start:
restart the service after a change.

Not every command uses every setting. In the table of `warren-agent`, the settings from `dns_cgroup` to the end are for
`warren-agent observe` alone; its default `metrics_addr` is `[::]:9465`. In the table of `warren`, most are for `warren up`,
which runs a manager and an agent in one process: the services `warren-manager` and
`warren-agent` do not read `warren.toml`. `token` is the login token for `warren login`, or the join token for `warren cluster join`
(`WARREN_JOIN_TOKEN`).

This page is generated from the commands' options: `WARREN_BLESS=1 cargo xtask test --unit cli` updates it.

";

    #[test]
    fn the_configuration_reference_is_up_to_date() {
        let sections = [
            warren_config::markdown(&manager_command(), warren_manager::cli::FILE),
            warren_config::markdown(&warren_agent::cli::Arguments::command(), warren_agent::cli::FILE),
            warren_config::markdown(&Arguments::command(), FILE),
        ];
        let text = INTRODUCTION.to_owned() + &sections.join("\n");
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/configuration.md");
        if std::env::var_os("WARREN_BLESS").is_some() {
            std::fs::write(path, &text).expect("docs/ is writable");
        }
        let documented = std::fs::read_to_string(path).expect("docs/reference/configuration.md exists");
        assert!(
            documented == text,
            "docs/reference/configuration.md is out of date: run `WARREN_BLESS=1 cargo xtask test --unit cli`"
        );
    }

    #[test]
    fn unknown_commands_suggest_those_of_the_same_name() {
        let printed = |command: &str| {
            let arguments = ["warren", command].map(std::ffi::OsString::from);
            let parsed =
                warren_config::parse_from::<Program>(arguments, std::path::Path::new("/nonexistent/warren.toml"));
            parsed.err().expect("an unknown command").to_string()
        };
        for (command, suggested) in [
            ("logs", "'warren service logs', 'warren job logs', 'warren container logs'"),
            ("ps", "'warren service ps'"),
            ("run", "'warren service create'"),
        ] {
            let printed = printed(command);
            assert!(printed.contains(suggested), "{printed}");
        }
    }

    #[test]
    fn every_visible_command_is_in_exactly_one_group_of_the_help() {
        let mut program = Program::command();
        program.build();
        let visible = program.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<&str> = visible.map(clap::Command::get_name).collect();
        let mut grouped: Vec<&str> = help::GROUPS.into_iter().flat_map(|(_, names)| names).copied().collect();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn exit_codes_match_the_docs() {
        let readme = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/guides/command-line.md"))
            .expect("readable");
        let codes: Vec<_> =
            EXIT_CODES.lines().skip(1).map(|line| line.trim().split_once("  ").expect("a code")).collect();
        assert_eq!(codes.len(), 9);
        for (code, meaning) in codes {
            assert!(readme.contains(&format!("| {code} | {meaning} |")), "{code} {meaning}");
        }
    }

    /// The help of every command is kept in a file, so that changes are reviewed.
    #[test]
    fn help_matches_the_reviewed_snapshots() {
        let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("help");
        let programs = [
            ("warren", Program::command()),
            ("warren-agent", warren_agent::cli::Arguments::command()),
            ("warren-manager", manager_command()),
        ];
        let mut helps = std::collections::BTreeMap::new();
        let mut commands: Vec<_> = programs
            .into_iter()
            .map(|(name, mut command)| {
                command.build();
                (name.to_owned(), command)
            })
            .collect();
        while let Some((name, mut command)) = commands.pop() {
            let inner = command.get_subcommands().filter(|inner| inner.get_name() != "help");
            commands.extend(inner.map(|inner| (format!("{name}-{}", inner.get_name()), inner.clone())));
            // Without the values that the environment variables have here.
            let help = command.render_long_help().to_string();
            let lines = help.lines().map(|line| match line.trim_start().strip_prefix("[env: ") {
                Some(variable) => {
                    let indent = &line[..line.len() - line.trim_start().len()];
                    format!("{indent}[env: {}=]", variable.split(['=', ']']).next().unwrap_or_default())
                }
                None => line.to_owned(),
            });
            helps.insert(format!("{name}.txt"), lines.map(|line| line + "\n").collect::<String>());
        }
        if std::env::var_os("WARREN_BLESS").is_some() {
            let _ = std::fs::remove_dir_all(&directory);
            std::fs::create_dir_all(&directory).expect("writable");
            for (file, help) in &helps {
                std::fs::write(directory.join(file), help).expect("writable");
            }
        }
        let kept = std::fs::read_dir(&directory).expect("warren-cli/help exists");
        let mut kept: Vec<_> =
            kept.map(|entry| entry.expect("readable").file_name().into_string().expect("a name")).collect();
        kept.sort();
        assert_eq!(kept, helps.keys().cloned().collect::<Vec<_>>());
        for (file, help) in helps {
            let reviewed = std::fs::read_to_string(directory.join(&file)).expect("readable");
            assert!(
                reviewed == help,
                "warren-cli/help/{file} is out of date: run `WARREN_BLESS=1 cargo xtask test --unit cli` and read what changed"
            );
        }
    }
}
