//! The program `warren-ingress`: started by the agent, with the sockets for HTTP and HTTPS as standard input and output.

use std::{io::IsTerminal as _, net::TcpListener, os::fd::AsFd as _, path::PathBuf, process::ExitCode};

use clap::Parser;
use rustix::{
    process::{Gid, Uid},
    thread::{set_no_new_privs, set_thread_groups, set_thread_res_gid, set_thread_res_uid},
};
use tracing_subscriber::EnvFilter;
use warren_telemetry::{build::LONG_VERSION, logs};

use crate::{
    USER,
    server::{self, Control, Listeners},
};

/// Name of the program.
pub const NAME: &str = "warren-ingress";

/// Forward HTTP requests to the containers of services. The agent starts this program.
#[derive(Debug, Parser)]
#[command(name = NAME, version = LONG_VERSION)]
struct Arguments {
    /// Unix socket for requests of the agent.
    #[arg(long)]
    control: PathBuf,
}

/// Drops all privileges. Must be called before other threads are started, because it only affects this one.
fn drop_privileges() -> rustix::io::Result<()> {
    if rustix::process::geteuid().is_root() {
        let (user, group) = (Uid::from_raw(USER), Gid::from_raw(USER));
        set_thread_groups(&[])?;
        set_thread_res_gid(group, group, group)?;
        set_thread_res_uid(user, user, user)?;
    }
    set_no_new_privs(true)
}

/// Runs the ingress as this process, which must not have other threads yet.
#[must_use]
pub fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // For `ps` and `pkill`, if the executable is `warren`.
    let _ = rustix::thread::set_name(c"warren-ingress");
    let wanted = std::env::var("WARREN_LOG").unwrap_or_else(|_| "info".to_owned());
    let filter = EnvFilter::new(logs::quiet(&wanted));
    let is_terminal = std::io::stderr().is_terminal();
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(is_terminal).with_env_filter(filter).init();
    let run = || {
        let listeners = Listeners {
            http: TcpListener::from(std::io::stdin().as_fd().try_clone_to_owned()?),
            https: TcpListener::from(std::io::stdout().as_fd().try_clone_to_owned()?),
        };
        let control = Control::bind(&arguments.control)?;
        drop_privileges()?;
        // Must follow the change of user, which resets it.
        warren_telemetry::keep_memory_private();
        // Connections are served by other threads. This runtime has two, so that one can accept connections while the
        // other loads a configuration.
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        runtime.block_on(server::run(listeners, control))
    };
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(%error, "the ingress cannot run");
            ExitCode::FAILURE
        }
    }
}
