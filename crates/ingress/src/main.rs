//! `warren-ingress`: started by the agent, with the sockets for HTTP and HTTPS as standard input and output.

use std::{io::IsTerminal as _, net::TcpListener, os::fd::AsFd as _, path::PathBuf, process::ExitCode};

use clap::Parser;
use rustix::{
    process::{Gid, Uid},
    thread::{set_no_new_privs, set_thread_groups, set_thread_res_gid, set_thread_res_uid},
};
use tracing_subscriber::EnvFilter;
use warren_ingress::{Control, Listeners, USER};
use warren_telemetry::{build::LONG_VERSION, logs};

/// Replaces glibc's allocator, which took a tenth of the CPU time in a profile. For HTTP/1.1, the gain is within the
/// benchmark's noise.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Forward HTTP requests to the containers of services. The agent starts this program.
#[derive(Debug, Parser)]
#[command(name = "warren-ingress", version = LONG_VERSION)]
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

fn main() -> ExitCode {
    let arguments = Arguments::parse();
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
        runtime.block_on(warren_ingress::run(listeners, control))
    };
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(%error, "the ingress cannot run");
            ExitCode::FAILURE
        }
    }
}
