//! What the sections share: clocks, medians, and the CPU time and memory of processes.

use std::{
    fs,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use warren_tests::World;

/// The command of a container that does next to nothing, and exits on SIGTERM.
pub(crate) const SCRIPT: &str = "trap 'exit 0' TERM; while :; do sleep 1 & wait $!; done";
/// The `accept` header with which Prometheus asks for protobuf.
pub(crate) const PROTOBUF: &str =
    "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited";

/// Sorts the samples, and returns the middle one.
pub(crate) fn median(samples: &mut [f64]) -> f64 {
    percentile(samples, 50)
}

/// Sorts the samples, and returns the one that follows this percentage of them.
pub(crate) fn percentile(samples: &mut [f64], percent: usize) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples.get(samples.len() * percent / 100).copied().unwrap_or(f64::NAN)
}

pub(crate) fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// Reads the name and CPU time of a thread or process from its directory in `/proc`.
pub(crate) fn stat(directory: &Path) -> Option<(String, Duration)> {
    let stat = fs::read_to_string(directory.join("stat")).ok()?;
    let (name, rest) = stat.split_once('(')?.1.rsplit_once(')')?;
    let mut fields = rest.split_whitespace().skip(11);
    let mut next = || fields.next()?.parse::<u64>().ok();
    let ticks = next()? + next()?;
    Some((name.to_owned(), Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second())))
}

/// Returns the CPU time that a process has used so far, in microseconds.
pub(crate) fn processor_time(pid: u32) -> f64 {
    let (_, time) = stat(Path::new(&format!("/proc/{pid}"))).expect("it runs");
    time.as_secs_f64() * 1e6
}

/// Reads CPU times in microseconds before and after a period. Returns their increases in percent of one core.
pub(crate) fn core_percent<const N: usize>(period: Duration, read: impl Fn() -> [f64; N]) -> [f64; N] {
    let before = read();
    let began = Instant::now();
    std::thread::sleep(period);
    let after = read();
    let elapsed = began.elapsed().as_secs_f64() * 1e6;
    std::array::from_fn(|at| (after[at] - before[at]) / elapsed * 100.0)
}

/// Requests metrics. Returns the response's body, and how long it took in milliseconds.
pub(crate) fn scrape(port: u16, accept: &str, encoding: &str) -> (Vec<u8>, f64) {
    let request = ureq::get(format!("http://127.0.0.1:{port}/metrics")).header("accept", accept);
    let began = Instant::now();
    let mut response = request.header("accept-encoding", encoding).call().expect("it responds");
    let body = response.body_mut().with_config().read_to_vec().expect("it is complete");
    (body, ms(began.elapsed()))
}

/// Runs a command, and returns how long it took in milliseconds.
pub(crate) fn timed(command: &mut Command) -> f64 {
    // Neither waits for the disk to write what was there before.
    rustix::fs::sync();
    let began = Instant::now();
    let _ = World::run(command).succeeded();
    ms(began.elapsed())
}

/// Returns the milliseconds from a process's start to its exit, which must be a success.
pub(crate) fn time_process(command: &mut Command) -> f64 {
    let (took, output) = timed_output(command);
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    took
}

/// Returns the milliseconds that a process takes, and its output. `World::run` would add those of its watchdog thread.
pub(crate) fn timed_output(command: &mut Command) -> (f64, std::process::Output) {
    let began = Instant::now();
    let output = command.output().expect("the command can be run");
    (ms(began.elapsed()), output)
}

pub(crate) fn peak_mib(process: &warren_tests::Process) -> Option<f64> {
    memory_mib(process.id(), "VmHWM:")
}

pub(crate) fn resident_mib(pid: u32) -> f64 {
    memory_mib(pid, "VmRSS:").unwrap_or(f64::NAN)
}

/// Reads a field of a running process's status.
fn memory_mib(pid: u32, field: &str) -> Option<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix(field)?.trim().strip_suffix("kB")?.trim().parse().ok());
    kib.map(|kib: f64| kib / 1024.0)
}
