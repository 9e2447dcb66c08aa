//! The commands and options of Docker Compose that Warren lacks. Each is ignored, or refused with what to do instead.

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, error::ErrorKind};

use self::Handling::{Ignored, Refused, Warned};
use crate::{error::Error, output};

#[derive(Clone, Copy)]
enum Handling {
    /// It asks for what happens anyway, or only changes how progress looks.
    Ignored,
    Warned(&'static str),
    Refused(&'static str),
}

const ALL: &str = "up down config ps logs exec run cp stop start restart build pull ls";
const GRACE: Handling = Warned("containers get their stop_grace_period");

/// Subcommands, where `compose` is the place before them; options like `long/s=`, with a short form and a value; and
/// what becomes of them.
const OPTIONS: &[(&str, &str, Handling)] = &[
    ("compose", "ansi= progress= parallel= compatibility all-resources", Ignored),
    (ALL, "ansi= progress=", Ignored),
    ("compose exec run cp stop start restart build pull", "dry-run", Refused("use `up --dry-run` or `down --dry-run`")),
    ("config ps logs ls", "dry-run", Ignored),
    ("up", "menu no-attach= no-color no-log-prefix quiet-build quiet-pull timestamps yes/y", Ignored),
    ("up", "attach= attach-dependencies", Refused("use `warren compose logs -f` afterwards")),
    (
        "up",
        "abort-on-container-exit abort-on-container-failure exit-code-from=",
        Refused("use `warren compose run SERVICE`, which has its exit code, and then `down`"),
    ),
    ("up", "no-start", Refused("use `--scale SERVICE=0`, or `--import-volumes` to bring data before the start")),
    ("up", "watch/w", Refused("run `up` again after a change")),
    ("up down", "/t=", GRACE),
    ("stop restart", "timeout/t=", GRACE),
    ("down", "rmi=", Warned("nodes and managers remove unused images themselves")),
    ("restart", "no-deps", Ignored),
    ("ps", "no-trunc orphans", Ignored),
    ("logs", "no-color", Ignored),
    ("logs", "index=", Refused("use `warren container logs STACK/SERVICE-INDEX`")),
    ("logs", "until=", Refused("filter the output of --timestamps")),
    ("config", "output/o=", Refused("redirect the output")),
    (
        "config",
        "hash= lock-image-digests resolve-image-digests",
        Refused("`up` pins digests, and `up --dry-run` shows changes"),
    ),
    ("config", "models variables", Refused("see the whole project, or --environment")),
    (
        "config",
        "no-consistency no-env-resolution no-interpolate no-normalize no-path-resolution",
        Refused("leave it out to see the project as `up` reads it"),
    ),
    ("exec run", "tty/t", Ignored),
    ("exec", "privileged", Refused("use `--user root`, or `warren compose run --cap-add`")),
    ("run", "quiet/q quiet-build quiet-pull", Ignored),
    ("run", "remove-orphans", Warned("only `up` and `down` remove them")),
    ("run", "publish/p= service-ports/P use-aliases", Refused("only services have ports and names; use `up SERVICE`")),
    ("run", "volume/v=", Refused("add the mount to the service, or pass files through standard input and output")),
    ("run", "env-from-file=", Refused("use -e, or the service's env_file")),
    ("cp", "all", Refused("use `warren container cp` for the containers of `run`")),
    ("cp", "archive/a follow-link/L", Refused("use `warren compose exec -T SERVICE tar ...`")),
    ("build", "quiet/q parallel force-rm", Ignored),
    ("build", "memory/m= provenance= sbom=", Warned("the builder's defaults apply")),
    ("build", "check print", Refused("run your builder itself")),
    ("build", "push", Refused("`up` sends images to the cluster; for a registry, use your builder's push")),
    ("pull", "ignore-buildable", Ignored),
    ("pull", "policy=", Refused("leave it out for `always`; nodes pull missing images themselves")),
    ("ls", "filter=", Refused("filter the output of `--format json`")),
];

const COMMANDS: &[(&str, &str)] = &[
    ("attach", "use `warren compose logs -f` or `exec`"),
    ("bridge", "`warren export` writes a deployed project as manifests"),
    ("commit export", "use `warren compose cp` for a container's files"),
    ("create", "use `warren compose up`"),
    ("events", "use `warren events -f`"),
    ("images port", "`warren compose ps` shows images and ports"),
    ("kill", "use `warren compose stop`, or `warren container kill STACK/SERVICE` for a signal"),
    ("pause unpause", "use `warren compose stop` and `start`"),
    ("publish push", "`warren compose up` sends images and files to the cluster"),
    ("rm", "use `warren compose down SERVICE`"),
    ("scale", "use `warren compose up --scale SERVICE=N`"),
    ("stats", "use `warren container stats --stack STACK`"),
    ("top", "use `warren compose exec SERVICE ps`, or `warren top`"),
    ("version", "use `warren version`"),
    ("volumes", "use `warren volume ls --stack STACK`"),
    ("wait", "use `warren container wait STACK/SERVICE`"),
    ("watch", "run `warren compose up` again after a change"),
];

/// Returns the error for a subcommand that Warren does not have.
pub(super) fn command(words: &[String]) -> Error {
    let name = words.first().map_or("", String::as_str);
    Error::Usage(match COMMANDS.iter().find(|(names, _)| names.split(' ').any(|known| known == name)) {
        Some((_, instead)) => format!("`compose {name}` is not supported: {instead}"),
        None => format!("there is no command `compose {name}`: use one of {}", ALL.replace(' ', ", ")),
    })
}

/// Adds the options to `compose` and its subcommands, hidden, and handles those that are given.
#[derive(Debug)]
pub(crate) struct WithDockerOptions<T>(pub(super) T);

fn options_of(command: &str) -> impl Iterator<Item = (&'static str, Handling)> {
    let rows = OPTIONS.iter().filter(move |(commands, ..)| commands.split(' ').any(|known| known == command));
    rows.flat_map(|&(_, options, handling)| options.split(' ').map(move |option| (option, handling)))
}

/// Returns the long and the short form of an option in the table. Either may be empty.
fn forms(option: &str) -> (&str, &str) {
    let names = option.trim_end_matches('=');
    names.split_once('/').unwrap_or((names, ""))
}

fn add_options(command: Command, name: &str) -> Command {
    command.args(options_of(name).map(|(option, _)| {
        let (long, short) = forms(option);
        let argument = Arg::new(option).short(short.chars().next()).hide(true).action(ArgAction::Append);
        let argument = if long.is_empty() { argument } else { argument.long(long) };
        if option.ends_with('=') { argument } else { argument.num_args(0..=1).require_equals(true) }
    }))
}

fn handle(name: &str, matches: &ArgMatches) -> Result<(), clap::Error> {
    for (option, handling) in options_of(name).filter(|(option, _)| matches.try_contains_id(option).unwrap_or(false)) {
        let shown = match forms(option) {
            ("", short) => format!("-{short}"),
            (long, _) => format!("--{long}"),
        };
        match handling {
            Ignored => {}
            Warned(why) => output::warn(&format!("{shown} is ignored: {why}")),
            Refused(instead) => {
                return Err(clap::Error::raw(
                    ErrorKind::ArgumentConflict,
                    format!("{shown} is not supported: {instead}\n"),
                ));
            }
        }
    }
    Ok(())
}

impl<T: Args> Args for WithDockerOptions<T> {
    fn augment_args(command: Command) -> Command {
        add_options(T::augment_args(command), "compose").mut_subcommands(|inner| {
            let name = inner.get_name().to_owned();
            add_options(inner, &name)
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<T: FromArgMatches> FromArgMatches for WithDockerOptions<T> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        handle("compose", matches)?;
        matches.subcommand().map_or(Ok(()), |(name, inner)| handle(name, inner))?;
        T::from_arg_matches(matches).map(Self)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.update_from_arg_matches(matches)
    }
}
