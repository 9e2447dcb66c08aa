//! Deterministic simulation of the control plane: managers, agents and operators in one thread, with simulated
//! networks, disks and clocks, while machines crash, links fail, disks fill up and clocks jump. Invariants are checked
//! after every step. In the end the faults stop, and the cluster must converge. Each seed is one run, which is exactly
//! reproducible.

mod agent;
mod disk;
mod entropy;
mod history;
mod manager;
mod network;
mod operator;
mod shared;
mod stacks;
mod world;

use std::{
    env, panic,
    process::{Command, ExitCode, Output},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Instant,
};

use clap::Parser;

#[derive(Debug, Parser)]
#[command(name = "warren-sim")]
struct Arguments {
    /// Run only this seed, and print its events.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Number of seeds to run.
    #[arg(long, default_value_t = 20)]
    seeds: u64,
    /// First seed.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Print only the result.
    #[arg(long)]
    quiet: bool,
    /// Number of concurrent runs [default: number of processors].
    #[arg(long)]
    jobs: Option<usize>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match arguments.seed {
        Some(seed) => one(seed, arguments.quiet),
        None => many(&arguments),
    }
}

fn one(seed: u64, quiet: bool) -> ExitCode {
    entropy::seed(seed);
    if let Ok(filter) = env::var("WARREN_SIM_LOG") {
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).without_time().init();
    }
    // The simulation runs in a thread of its own: state created before seeding, such as this thread's hash map keys,
    // must not affect it.
    let default_hook = panic::take_hook();
    panic::set_hook(Box::new(move |what| {
        world::panicked(what);
        default_hook(what);
    }));
    let ran =
        thread::Builder::new().name("world".to_owned()).stack_size(16 << 20).spawn(move || world::run(seed, !quiet));
    match ran.map(thread::JoinHandle::join) {
        Ok(Ok(Ok(digest))) => {
            println!("seed {seed}: passed, {digest}");
            ExitCode::SUCCESS
        }
        Ok(Ok(Err(why))) => {
            println!("seed {seed}: FAILED, {why}");
            ExitCode::FAILURE
        }
        Ok(Err(_)) | Err(_) => {
            println!("seed {seed}: FAILED, the simulation panicked");
            ExitCode::FAILURE
        }
    }
}

/// Runs each seed in a process of its own, so that runs cannot affect each other.
fn many(arguments: &Arguments) -> ExitCode {
    let began = Instant::now();
    let next = AtomicU64::new(arguments.first);
    let end = arguments.first + arguments.seeds;
    let failed = Mutex::new(Vec::new());
    let jobs = arguments.jobs.unwrap_or_else(|| thread::available_parallelism().map_or(1, usize::from));
    thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end {
                        return;
                    }
                    let (passed, printed) = child(seed);
                    if !passed {
                        failed.lock().unwrap_or_else(PoisonError::into_inner).push(seed);
                    }
                    if !passed || !arguments.quiet {
                        print!("{printed}");
                    }
                }
            });
        }
    });
    let mut failed = failed.into_inner().unwrap_or_else(PoisonError::into_inner);
    failed.sort_unstable();
    println!(
        "{} of {} seeds passed in {:.0} s",
        arguments.seeds - failed.len() as u64,
        arguments.seeds,
        began.elapsed().as_secs_f64()
    );
    if failed.is_empty() {
        return ExitCode::SUCCESS;
    }
    println!("failed: {failed:?}; `cargo xtask sim --seed {}` shows how", failed[0]);
    ExitCode::FAILURE
}

fn child(seed: u64) -> (bool, String) {
    let ran =
        env::current_exe().and_then(|own| Command::new(own).args(["--quiet", "--seed", &seed.to_string()]).output());
    match ran {
        Ok(Output { status, stdout, stderr }) => {
            let mut printed = String::from_utf8_lossy(&stdout).into_owned();
            if !status.success() {
                printed.push_str(&String::from_utf8_lossy(&stderr));
            }
            (status.success(), printed)
        }
        Err(error) => (false, format!("seed {seed}: {error}\n")),
    }
}
