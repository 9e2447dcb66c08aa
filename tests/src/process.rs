use std::{
    env,
    ffi::OsStr,
    fs::File,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};

/// A child process of a test, killed when dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
    name: String,
    log: PathBuf,
}

impl Process {
    /// Starts `command` with its output written to a file in `directory`.
    pub fn start(name: &str, command: &mut Command, directory: &Path) -> Self {
        Self::spawn(name, command.stdin(Stdio::null()), None, directory)
    }

    /// Like [`Self::start`], but with these sockets as standard input and output: only stderr is written to the file.
    pub fn start_with_sockets(
        name: &str,
        command: &mut Command,
        [input, output]: [OwnedFd; 2],
        directory: &Path,
    ) -> Self {
        Self::spawn(name, command.stdin(input), Some(output.into()), directory)
    }

    fn spawn(name: &str, command: &mut Command, output: Option<Stdio>, directory: &Path) -> Self {
        let log = directory.join(format!("{name}.log"));
        let file = File::options().create(true).append(true).open(&log).expect("a log file");
        let output = output.unwrap_or_else(|| file.try_clone().expect("a log file").into());
        let child = command
            .stdout(output)
            .stderr(file)
            .spawn()
            .unwrap_or_else(|error| panic!("{name} cannot be started: {error}"));
        Self { child, name: name.to_owned(), log }
    }

    /// Its process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Sends it a signal.
    pub fn signal(&self, signal: Signal) {
        if let Some(pid) = Pid::from_raw(self.child.id() as i32) {
            // Signalling a process that has exited fails.
            let _ = kill_process(pid, signal);
        }
    }

    /// Kills it with SIGKILL, as a crash would.
    pub fn kill(mut self) {
        self.signal(Signal::KILL);
        let _ = self.child.wait();
    }

    /// Sends SIGTERM and waits until it exits.
    pub fn terminate(self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait()
    }

    /// Waits until it exits.
    pub fn wait(mut self) -> ExitStatus {
        let what = format!("{} ends", self.name);
        until(&what, || self.child.try_wait().expect("a child"))
    }

    /// Whether it is still running.
    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().expect("a child").is_none()
    }

    /// Its output so far.
    #[must_use]
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }
}

/// How long a process of a failed test may take to exit after SIGTERM.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

impl Drop for Process {
    fn drop(&mut self) {
        // A process that has started others, such as `xtask up`, stops
        // them on SIGTERM. A successful test has already done this.
        if std::thread::panicking() {
            self.signal(Signal::TERM);
            let deadline = Instant::now() + CLEANUP_TIMEOUT;
            while self.is_running() && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(20));
            }
        }
        if self.is_running() {
            self.signal(Signal::KILL);
            let _ = self.child.wait();
        }
        if std::thread::panicking() {
            eprintln!("--- {} ---\n{}", self.name, self.log());
        }
    }
}

/// How long tests wait for what usually takes seconds. Other machines are several times slower, especially while other
/// tests run, and emulated processors even more.
fn time_limit() -> Duration {
    Duration::from_secs(if is_emulated() { 300 } else { 120 })
}

/// Whether this runs in a virtual machine of `cargo xtask kernels` or `cargo xtask bench overlays`.
#[must_use]
pub fn is_emulated() -> bool {
    env::var_os("EMULATED").is_some()
}

/// Waits until `check` returns a value, for at most two minutes, or five where processors are emulated.
pub fn until<T>(what: &str, check: impl FnMut() -> Option<T>) -> T {
    until_within(time_limit(), what, check)
}

/// Shortest and longest pause between two checks.
const PAUSES: [Duration; 2] = [Duration::from_millis(20), Duration::from_secs(1)];

/// Waits until `check` returns a value; panics after `time_limit`.
pub fn until_within<T>(time_limit: Duration, what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let waiting_since = Instant::now();
    loop {
        let began = Instant::now();
        if let Some(found) = check() {
            return found;
        }
        assert!(waiting_since.elapsed() < time_limit, "never within {time_limit:?}: {what}");
        // Most checks run a program. The pause leaves the processor to what is waited for, and grows with the
        // wait: one that has lasted for long is not harmed by a tenth more.
        let pause = (began.elapsed() * 2).max(waiting_since.elapsed() / 10);
        std::thread::sleep(pause.clamp(PAUSES[0], PAUSES[1]));
    }
}

/// Finds a program in `PATH` and in the sbin directories, which may be only in root's `PATH`.
#[must_use]
pub fn find(program: &str) -> PathBuf {
    find_program(program).unwrap_or_else(|| panic!("{program} is missing: run `cargo xtask setup --tests`"))
}

/// Like [`find`], but returns `None` if the program is not installed.
#[must_use]
pub fn find_program(program: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let directories = env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(PathBuf::from));
    directories.map(|directory| directory.join(program)).find(|candidate| candidate.is_file())
}

/// Returns a path among the tools that `cargo xtask setup --tests` unpacks.
#[must_use]
pub fn tool(path: &str) -> PathBuf {
    let path = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../target/tools")).join(path);
    assert!(path.exists(), "{} is missing: run `cargo xtask setup --tests`", path.display());
    path
}

/// Builds a command that is, or starts, one of Warren's programs. The caller's settings do not reach it.
#[must_use]
pub fn without_settings(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    let is_setting = |name: &OsStr| ["WARREN_", "OTEL_"].iter().any(|start| name.to_string_lossy().starts_with(start));
    for (variable, _) in env::vars_os().filter(|(name, _)| is_setting(name)) {
        command.env_remove(variable);
    }
    // Sets `--stable` to 0. By default, `--wait` waits until containers without a health check have run for a while;
    // only the tests of that option need this delay.
    command.env("WARREN_STABLE_S", "0").env("RUST_BACKTRACE", "0").env("WARREN_CONFIG_DIR", "/nonexistent");
    // `compose up` looks for the project's volumes in Docker, which must not be the machine's own.
    command.env("DOCKER_HOST", "unix:///nonexistent");
    command
}
