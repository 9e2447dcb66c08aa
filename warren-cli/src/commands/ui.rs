//! `warren ui`: serves the web UI on this machine, with the caller's identity. Its subcommands share it with a team.

mod sharing;

use std::{
    io::{self, BufRead as _},
    path::PathBuf,
    thread,
    time::Duration,
};

use clap::Args;
use rustix::{io::ioctl_fionread, process, termios::tcgetpgrp};
use tonic::Status;
use warren_manifest::parse;
use warren_proto::v1;
use warren_ui::{Assets, Gateway, Links, Options, Upstream};

use crate::{
    browser::Desktop,
    client::ClientArguments,
    error::Error,
    output::{say, terminal},
};

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Option<sharing::Command>,
    /// Print the link without opening a browser.
    #[arg(long)]
    no_browser: bool,
    /// Port on 127.0.0.1, or 0 for a free one [default: 7480, or a free one if that is in use]
    #[arg(long)]
    port: Option<u16>,
    /// Time after which a browser needs a new link.
    #[arg(long, default_value = "12h", value_name = "DURATION", value_parser = session_ttl)]
    session_ttl: Duration,
    /// Serve the pages from a directory, for development [default: the built-in pages]
    #[arg(long, value_name = "DIRECTORY")]
    assets: Option<PathBuf>,
}

const DEFAULT_PORT: u16 = 7480;
/// Long enough to set up an SSH tunnel.
const LINK_TTL: Duration = Duration::from_mins(10);

fn session_ttl(text: &str) -> Result<Duration, String> {
    let ttl = Duration::try_from(parse::duration(text)?).unwrap_or_default();
    let is_valid = (Duration::from_secs(1)..=Duration::from_hours(30 * 24)).contains(&ttl);
    is_valid.then_some(ttl).ok_or_else(|| "must be between 1s and 30d".to_owned())
}

pub(crate) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    if let Some(command) = arguments.command {
        return sharing::run(command, client).await;
    }
    if let Some(path) = arguments.assets.as_ref().filter(|path| !path.is_dir()) {
        return Err(Error::Usage(format!("--assets: {} is not a directory", path.display())));
    }
    let caller = client.operators().await?.get_caller(v1::GetCallerRequest {}).await?.into_inner();

    let port = arguments.port.unwrap_or(DEFAULT_PORT);
    let options = Options {
        port,
        falls_back: arguments.port.is_none(),
        assets: arguments.assets.map_or(Assets::Embedded, Assets::Directory),
        link_ttl: LINK_TTL,
        session_ttl: arguments.session_ttl,
    };
    let gateway =
        Gateway::bind(options, upstream(client.clone())).await.map_err(|source| Error::Listen { port, source })?;
    let links = gateway.links();
    say!("{}", links.issue());
    introduce(&caller);
    if !arguments.no_browser {
        open(&links, gateway.address().port());
    }
    // Not on the runtime, whose shutdown would wait for the read.
    thread::spawn(move || print_link_for_each_line(&links));
    tokio::select! {
        served = gateway.run() => Ok(served?),
        interrupted = tokio::signal::ctrl_c() => Ok(interrupted?),
    }
}

/// Opens a link of its own, so that the printed one never is in the process list; or says how to open that.
fn open(links: &Links, port: u16) {
    let desktop = Desktop::current();
    if desktop.open(&links.issue_for(process::geteuid().as_raw())) {
        return;
    }
    if desktop.has_display {
        eprintln!("Open the link yourself: a browser should not run as root.");
    } else {
        let system = rustix::system::uname();
        let host = system.nodename().to_string_lossy();
        eprintln!("To open it on another machine, first run there: ssh -N -L {port}:127.0.0.1:{port} {host}");
    }
}

fn introduce(caller: &v1::GetCallerResponse) {
    let role = caller.role().as_str_name().trim_start_matches("OPERATOR_ROLE_").to_lowercase();
    let minutes = LINK_TTL.as_secs() / 60;
    eprintln!("The link opens the web UI with the role {role}. It works once, within {minutes} minutes.");
    if terminal::is_input() {
        eprintln!("Press Enter for another link, or Ctrl-C to stop.");
    }
}

/// Connects as every command does, but only with the present login: after `warren login` or `warren logout`, open pages
/// would act on another cluster, or as root.
fn upstream(client: ClientArguments) -> Upstream {
    let operator = client.operator();
    Upstream::new(move || {
        let (client, is_unchanged) = (client.clone(), client.operator() == operator);
        async move {
            if !is_unchanged {
                return Err(Status::permission_denied("the login has changed: run `warren ui` again"));
            }
            client.channel().await.map_err(|error| match error.is_transient() {
                true => Status::unavailable(error.to_string()),
                false => Status::permission_denied(error.to_string()),
            })
        }
    })
}

/// Returns when standard input is closed.
fn print_link_for_each_line(links: &Links) {
    let mut input = io::stdin().lock();
    loop {
        // A background job that reads its terminal is stopped, also if the read began in the foreground.
        while tcgetpgrp(&input).is_ok_and(|group| group != process::getpgrp() || ioctl_fionread(&input) == Ok(0)) {
            thread::sleep(Duration::from_millis(100));
        }
        match input.skip_until(b'\n') {
            Ok(0) | Err(_) => return,
            Ok(_) => say!("{}", links.issue()),
        }
    }
}
