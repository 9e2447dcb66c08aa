//! Deterministic simulation of the control plane: managers, agents and operators in one thread, with simulated
//! networks, disks and clocks, while machines crash, links fail, disks fill up and clocks jump. Invariants are checked
//! after every step. In the end the faults stop, and the cluster must converge. A scenario and a seed make one run, which
//! is exactly reproducible.

mod agent;
mod command;
mod data;
mod deployments;
mod disk;
mod entropy;
mod history;
mod manager;
mod network;
mod operator;
mod program;
mod restores;
mod scaling;
mod shared;
mod simulator;
mod stacks;
mod world;

use std::{
    env, panic,
    process::{Command, ExitCode, Output},
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::Instant,
};

use clap::{Parser, ValueEnum};
use parking_lot::Mutex;

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Scenario {
    /// A large cluster with faults of every kind.
    Faults,
    /// Deployments and jobs, with a leader that is killed in every phase.
    Deployments,
    /// Volumes and migrations, with renames, rollbacks, lost agents and restored backups.
    Data,
    /// Backups and restores of a stack's data, which crashes interrupt.
    Restores,
    /// A stack that sleeps, wakes and follows its load, beside backups, canaries, drains and elections.
    Scaling,
}

impl Scenario {
    fn name(self) -> &'static str {
        match self {
            Self::Faults => "faults",
            Self::Deployments => "deployments",
            Self::Data => "data",
            Self::Restores => "restores",
            Self::Scaling => "scaling",
        }
    }

    fn run(self, seed: u64, is_verbose: bool) -> Result<String, String> {
        match self {
            Self::Faults => world::run(seed, is_verbose),
            Self::Deployments => deployments::run(seed, is_verbose),
            Self::Data => data::run(seed, is_verbose),
            Self::Restores => restores::run(seed, is_verbose),
            Self::Scaling => scaling::run(seed, is_verbose),
        }
    }
}

#[derive(Debug, Parser)]
#[command(name = "warren-sim")]
struct Arguments {
    /// Run only this seed, and print its events.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run only this scenario [default: all, or `faults` with --seed].
    #[arg(long)]
    scenario: Option<Scenario>,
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
        Some(seed) => one(arguments.scenario.unwrap_or(Scenario::Faults), seed, arguments.quiet),
        None => many(&arguments),
    }
}

fn one(scenario: Scenario, seed: u64, quiet: bool) -> ExitCode {
    entropy::seed(seed);
    if let Ok(filter) = env::var("WARREN_SIM_LOG") {
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).without_time().init();
    }
    // The simulation runs in a thread of its own: state created before seeding, such as this thread's hash map keys,
    // must not affect it.
    let default_hook = panic::take_hook();
    panic::set_hook(Box::new(move |what| {
        simulator::panicked(what);
        default_hook(what);
    }));
    let ran =
        thread::Builder::new().name("world".to_owned()).stack_size(16 << 20).spawn(move || scenario.run(seed, !quiet));
    let name = scenario.name();
    match ran.map(thread::JoinHandle::join) {
        Ok(Ok(Ok(digest))) => {
            println!("{name}, seed {seed}: passed, {digest}");
            ExitCode::SUCCESS
        }
        Ok(Ok(Err(why))) => {
            println!("{name}, seed {seed}: FAILED, {why}");
            ExitCode::FAILURE
        }
        Ok(Err(_)) | Err(_) => {
            println!("{name}, seed {seed}: FAILED, the simulation panicked");
            ExitCode::FAILURE
        }
    }
}

/// Runs each seed in a process of its own, so that runs cannot affect each other.
fn many(arguments: &Arguments) -> ExitCode {
    let began = Instant::now();
    let scenarios = arguments.scenario.as_ref().map_or(Scenario::value_variants(), std::slice::from_ref);
    let seeds = || arguments.first..arguments.first + arguments.seeds;
    let runs: Vec<_> = scenarios.iter().flat_map(|scenario| seeds().map(|seed| (scenario.name(), seed))).collect();
    let next = AtomicUsize::new(0);
    let failed = Mutex::new(Vec::new());
    let jobs = arguments.jobs.unwrap_or_else(|| thread::available_parallelism().map_or(1, usize::from));
    thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while let Some(&(scenario, seed)) = runs.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let (passed, printed) = child(scenario, seed);
                    if !passed {
                        failed.lock().push((scenario, seed));
                    }
                    if !passed || !arguments.quiet {
                        print!("{printed}");
                    }
                }
            });
        }
    });
    let mut failed = failed.into_inner();
    failed.sort_unstable();
    println!("{} of {} runs passed in {:.0} s", runs.len() - failed.len(), runs.len(), began.elapsed().as_secs_f64());
    let Some((scenario, seed)) = failed.first() else { return ExitCode::SUCCESS };
    println!("failed: {failed:?}; `cargo xtask sim --scenario {scenario} --seed {seed}` shows how");
    ExitCode::FAILURE
}

fn child(scenario: &str, seed: u64) -> (bool, String) {
    let arguments = ["--quiet", "--scenario", scenario, "--seed", &seed.to_string()];
    let ran = env::current_exe().and_then(|own| Command::new(own).args(arguments).output());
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
