//! `warren container exec`.

use clap::Args;
use warren_manifest::parse;
use warren_proto::v1;

use crate::{client::ClientArguments, error::Error, exec, options::complete, output::terminal};

#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// Keep stdin open and forward it to the command.
    #[arg(long, short)]
    interactive: bool,
    /// Allocate a pseudo-TTY.
    #[arg(long, short)]
    tty: bool,
    /// Leave the command running in the background, and discard its output.
    #[arg(long, short, conflicts_with_all = ["interactive", "tty"])]
    detach: bool,
    /// Additional environment variable, as NAME=VALUE; may be repeated.
    #[arg(long, short, value_name = "NAME=VALUE", value_parser = parse::pair)]
    env: Vec<(String, String)>,
    /// Working directory of the command [default: the container's]
    #[arg(long, short = 'w', value_name = "PATH")]
    workdir: Option<String>,
    /// User name or UID, optionally with :GROUP or :GID [default: the container's user]
    #[arg(long, short, value_name = "USER")]
    user: Option<String>,
    /// Name, like web-1, ID or unique ID prefix.
    #[arg(add = complete::containers())]
    container: String,
    /// Command and arguments; not run in a shell.
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// Runs a command in a container and exits with its exit code.
pub(super) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    if arguments.tty && arguments.interactive && !terminal::is_input() {
        return Err(Error::Usage(
            "--tty: the input is not a terminal; leave --tty out to pass the input on unchanged".to_owned(),
        ));
    }
    let env = arguments.tty.then(exec::terminal_variable).into_iter().chain(arguments.env).collect();
    let start = v1::ExecStart {
        container: arguments.container,
        command: arguments.command,
        env,
        working_dir: arguments.workdir.unwrap_or_default(),
        user: arguments.user.unwrap_or_default(),
        input: arguments.interactive,
        terminal: arguments.tty.then(|| terminal::size().unwrap_or_default()),
        signal: String::new(),
        detached: arguments.detach,
        attach: false,
    };
    match exec::run(client, start).await {
        // Released scripts pipe it to `head`. With input, a part of that would be lost unnoticed.
        Err(Error::OutputClosed) if !arguments.interactive => Ok(()),
        outcome => outcome,
    }
}
