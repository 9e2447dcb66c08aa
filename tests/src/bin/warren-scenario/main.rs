//! Runs a script of ui/tests against a new cluster, as `cargo xtask screenshots` does.

use std::{env, num::NonZeroUsize, process::ExitCode, thread};

use tokio::signal::unix::{SignalKind, signal};
use warren_tests::run_scenario;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let mut arguments = env::args().skip(1);
    let nodes = arguments.next().and_then(|nodes| nodes.parse::<NonZeroUsize>().ok());
    let (Some(nodes), Some(script)) = (nodes, arguments.next()) else {
        eprintln!("usage: warren-scenario NODES SCRIPT [ARGUMENT]...");
        return ExitCode::from(2);
    };
    let arguments: Vec<String> = arguments.collect();
    // Ctrl-C ends the script. This process goes on to remove the cluster.
    let _interrupt = signal(SignalKind::interrupt()).expect("signals can be handled");
    // The main thread stays in the caller's network namespace, where the script can serve pages to the caller's browser.
    let status = thread::spawn(move || run_scenario(nodes.get(), &script, &arguments)).join();
    if status.is_ok_and(|status| status.success()) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
