//! One process of restic. A thread of its own starts it and waits for it: the kernel's signal for the death of a parent
//! comes when that thread ends.

use std::{
    env, fs, io,
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::process::CommandExt as _,
    },
    process::{Child, Command, ExitStatus, Stdio},
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process, kill_process_group, set_parent_process_death_signal, setsid};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader, Split},
    process::{ChildStderr, ChildStdout},
    sync::oneshot,
};

use crate::{
    access::Access,
    error::{Error, RetryMessages},
};

pub(crate) const POLL: Duration = Duration::from_millis(5);
/// How long an interrupted restic may take to remove its lock.
const GRACE: Duration = Duration::from_secs(10);
/// It has stalled if it reads and writes fewer bytes than this within its patience. Retries and lock renewals are less.
const MIN_PROGRESS: u64 = 256 << 10;
/// Most lines of stderr that are kept.
pub(crate) const MAX_LINES: usize = 10_000;

/// Prepares the thread that starts restic, which inherits its namespaces.
pub type ThreadSetup = Arc<dyn Fn() -> io::Result<()> + Send + Sync>;

/// A running restic. Dropping it interrupts it.
#[derive(Debug)]
pub(crate) struct Process {
    _interrupt: mpsc::Sender<()>,
    pid: u32,
    access: Arc<Access>,
    stdout: ChildStdout,
    stderr: Split<BufReader<ChildStderr>>,
    status: oneshot::Receiver<io::Result<ExitStatus>>,
    retries: RetryMessages,
    pub(crate) output: Vec<u8>,
    pub(crate) complaints: Vec<String>,
}

/// Whether a program `restic` is on the search path.
#[must_use]
pub fn is_installed() -> bool {
    env::split_paths(&env::var_os("PATH").unwrap_or_default()).any(|directory| directory.join("restic").is_file())
}

impl Process {
    pub(crate) async fn start(
        access: &Arc<Access>,
        command: Command,
        setup: Option<ThreadSetup>,
    ) -> Result<Self, Error> {
        if !is_installed() {
            return Err(Error::NotInstalled);
        }
        let (report_start, started) = oneshot::channel();
        let (report_status, status) = oneshot::channel();
        let (interrupt, interrupted) = mpsc::channel();
        let files = Arc::clone(access);
        thread::Builder::new().name("restic".to_owned()).spawn(move || {
            match spawn(command, setup) {
                Ok(child) => {
                    let _ = report_start.send(pipes(&child).map(|pipes| (child.id(), pipes)));
                    let _ = report_status.send(supervise(child, &interrupted));
                }
                Err(error) => drop(report_start.send(Err(error))),
            }
            drop(files);
        })?;

        let (pid, (stdout, stderr)) = started.await.map_err(io::Error::other)??;
        Ok(Self {
            _interrupt: interrupt,
            pid,
            access: Arc::clone(access),
            stdout: ChildStdout::from_std(stdout.into())?,
            stderr: BufReader::new(ChildStderr::from_std(stderr.into())?).split(b'\n'),
            status,
            retries: RetryMessages::default(),
            output: Vec::new(),
            complaints: Vec::new(),
        })
    }

    /// Collects its output until it ends with one of the `accepted` exit codes. Gives up if it makes no progress for the
    /// time of `patience`. Cancel safe.
    pub(crate) async fn wait(&mut self, accepted: &[i32], patience: Duration) -> Result<ExitStatus, Error> {
        let pid = self.pid;
        let status = tokio::select! {
            status = self.collect() => status?,
            () = stall(pid, patience) => {
                let silence = || Error::Unreachable(format!("no progress for {}", warren_spec::coarse(patience)));
                return Err(self.cause().unwrap_or_else(silence));
            }
        };
        if status.code().is_some_and(|code| accepted.contains(&code)) {
            return Ok(status);
        }
        Err(self.cause().unwrap_or_else(|| Error::Failed(format!("it ended with {status}"))))
    }

    fn cause(&self) -> Option<Error> {
        (!self.complaints.is_empty()).then(|| Error::of_output(&self.complaints))
    }

    async fn collect(&mut self) -> Result<ExitStatus, Error> {
        let output = async {
            while self.stdout.read_buf(&mut self.output).await? > 0 {}
            Ok(())
        };
        let complaints = async {
            while let Some(line) = self.stderr.next_segment().await? {
                let line = self.access.redact(&String::from_utf8_lossy(&line));
                self.retries.check(&line, Instant::now())?;
                self.complaints.truncate(MAX_LINES - 1);
                self.complaints.push(line);
            }
            Ok::<_, Error>(())
        };
        tokio::try_join!(output, complaints)?;
        Ok((&mut self.status).await.map_err(io::Error::other)??)
    }
}

fn spawn(mut command: Command, setup: Option<ThreadSetup>) -> io::Result<Child> {
    setup.iter().try_for_each(|setup| setup())?;
    // SAFETY: the closure only makes system calls, and neither allocates nor locks.
    unsafe {
        command.pre_exec(|| {
            setsid()?;
            Ok(set_parent_process_death_signal(Some(Signal::INT))?)
        });
    }
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
}

/// Returns copies of a child's stdout and stderr. If they were closed when it is interrupted, SIGPIPE would end it before it
/// has removed its lock.
fn pipes(child: &Child) -> io::Result<(OwnedFd, OwnedFd)> {
    let (stdout, stderr) = child.stdout.as_ref().zip(child.stderr.as_ref()).ok_or(io::ErrorKind::BrokenPipe)?;
    Ok((stdout.as_fd().try_clone_to_owned()?, stderr.as_fd().try_clone_to_owned()?))
}

/// Waits for the end of a child, and ends it once the sender of `interrupted` is gone.
fn supervise(mut child: Child, interrupted: &mpsc::Receiver<()>) -> io::Result<ExitStatus> {
    while interrupted.recv_timeout(POLL) == Err(mpsc::RecvTimeoutError::Timeout) {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
    }
    let pid = Pid::from_child(&child);
    let deadline = Instant::now() + GRACE;
    kill_process(pid, Signal::INT)?;
    while child.try_wait()?.is_none() {
        if Instant::now() > deadline {
            kill_process_group(pid, Signal::KILL)?;
            break;
        }
        thread::sleep(POLL);
    }
    child.wait()
}

/// Returns when a process has stalled. Not all commands report their progress, but the kernel counts their I/O.
async fn stall(pid: u32, patience: Duration) {
    let transferred = || {
        let counters = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
        // `rchar` and `wchar`.
        counters.lines().take(2).map(|line| line.split_once(": ")?.1.parse::<u64>().ok()).sum::<Option<u64>>()
    };
    loop {
        let before = transferred();
        tokio::time::sleep(patience).await;
        if transferred().zip(before).is_some_and(|(now, before)| now < before + MIN_PROGRESS) {
            return;
        }
    }
}
