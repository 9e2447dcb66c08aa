//! Runs additional processes in running containers.

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use containerd_client::{services::v1 as api, tonic::Code};
use oci_spec::runtime::{BoxBuilder, Capabilities, Process, Spec, UserBuilder};
use prost_types::Any;
use tokio_util::sync::CancellationToken;
use warren_agent_host::cgroup::processes_with;
use warren_proto::v1;

use super::{Containerd, Error, SIGKILL, users};

/// containerd's name for a process of an OCI runtime spec as JSON.
const PROCESS_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/Process";
/// Environment variable that marks an additional process of a container and all processes that it starts.
const MARK: &str = "WARREN_EXEC_ID";
/// Timeout for the exit of a killed process.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// Standard streams of a process: named pipes, or URIs that the shim supports. If there are none, the process cannot
/// write. With only one of stdout and stderr, the shim crashes and the container with it, unless the process has a
/// terminal, which needs no stderr.
#[derive(Clone, Debug, Default)]
pub struct Streams {
    /// The pipe of its standard input.
    pub stdin: Option<PathBuf>,
    /// The pipe of its standard output.
    pub stdout: Option<PathBuf>,
    /// The pipe of its standard error.
    pub stderr: Option<PathBuf>,
}

impl Streams {
    /// Both output streams to one named pipe or URI, and no input.
    pub fn output_to(target: impl Into<PathBuf>) -> Self {
        let target = Some(target.into());
        Self { stdin: None, stdout: target.clone(), stderr: target }
    }

    /// Returns stdin, stdout and stderr as containerd takes them.
    pub(super) fn paths(&self) -> [String; 3] {
        [&self.stdin, &self.stdout, &self.stderr]
            .map(|path| path.as_ref().map(|path| path.display().to_string()).unwrap_or_default())
    }

    /// Output to `/dev/null`, and no input. Without output streams, the process's writes would fail.
    pub fn discarded() -> Self {
        Self::output_to("file:///dev/null")
    }
}

/// An additional process of a container, from its creation to its deletion.
#[derive(Clone, Debug)]
pub struct Execution {
    containerd: Containerd,
    container: String,
    id: String,
}

impl Execution {
    /// Refers to a process that need not exist.
    pub fn new(containerd: Containerd, container: &str, id: &str) -> Self {
        Self { containerd, container: container.to_owned(), id: id.to_owned() }
    }

    /// Refers to a container's first process.
    pub fn first(containerd: Containerd, container: &str) -> Self {
        Self::new(containerd, container, "")
    }

    async fn add(&self, process: &Process, streams: &Streams) -> Result<(), Error> {
        let value = serde_json::to_vec(process).map_err(|error| Error::BadSpec(error.to_string()))?;
        let [stdin, stdout, stderr] = streams.paths();
        let exec = self.containerd.request(api::ExecProcessRequest {
            container_id: self.container.clone(),
            exec_id: self.id.clone(),
            spec: Some(Any { type_url: PROCESS_TYPE.to_owned(), value }),
            stdin,
            stdout,
            stderr,
            terminal: process.terminal().unwrap_or(false),
        });
        self.containerd.client().tasks().exec(exec).await.map_err(Error::call("adding a process"))?;
        Ok(())
    }

    /// Starts the process. Deletes it if that fails.
    pub async fn start(&self) -> Result<(), Error> {
        let request = api::StartRequest { container_id: self.container.clone(), exec_id: self.id.clone() };
        let request = self.containerd.request(request);
        match self.containerd.client().tasks().start(request).await {
            Ok(started) => {
                let process = started.into_inner().pid;
                tokio::task::spawn_blocking(move || crate::oom_score::unprotect(process));
                Ok(())
            }
            Err(status) => {
                self.delete().await;
                Err(Error::call("starting a process")(status))
            }
        }
    }

    /// Waits for the process to exit and returns its exit code.
    pub async fn wait(&self) -> Result<i32, Error> {
        let request = api::WaitRequest { container_id: self.container.clone(), exec_id: self.id.clone() };
        let request = self.containerd.unlimited_request(request);
        let answer = self.containerd.client().tasks().wait(request).await;
        Ok(answer.map_err(Error::call("waiting for a process"))?.into_inner().exit_status as i32)
    }

    /// Sends a signal to the process. Returns whether it existed; a process that has exited is not an error.
    pub async fn signal(&self, signal: u32) -> Result<bool, Error> {
        let request = self.containerd.request(api::KillRequest {
            container_id: self.container.clone(),
            exec_id: self.id.clone(),
            signal,
            all: false,
        });
        match self.containerd.client().tasks().kill(request).await {
            Err(status) if status.code() == Code::NotFound => Ok(false),
            Err(status) => Err(Error::call("killing a process")(status)),
            Ok(_) => Ok(true),
        }
    }

    /// Returns its process id and that of the container's first process, if it is running.
    pub async fn running(&self) -> Option<RunningCommand> {
        let request = api::GetRequest { container_id: self.container.clone(), exec_id: self.id.clone() };
        let answer = self.containerd.client().tasks().get(self.containerd.request(request)).await.ok()?;
        let command = answer.into_inner().process.map(|process| process.pid).filter(|pid| *pid != 0);
        let (_, first) = self.containerd.task(&self.container).await.ok()??;
        (first != 0).then_some(RunningCommand { command, first })
    }

    /// Kills the processes that this one started and left running.
    pub async fn kill_left(&self, running: Option<RunningCommand>) {
        if let Some(running) = running {
            // There may be many processes, so this runs on a thread for blocking work. A panic is logged.
            let mark = format!("{MARK}={}", self.id);
            let _ = tokio::task::spawn_blocking(move || running.kill_all(&mark)).await;
        }
    }

    /// Kills the process and all processes that it started, and waits for its exit, because only then can it be
    /// deleted.
    pub async fn kill(&self) -> Result<(), Error> {
        let running = self.running().await;
        self.kill_left(running).await;
        if let Err(error) = self.signal(SIGKILL).await {
            // If an agent died during the start, the shim has waited until now for a reader of the pipes, and answered
            // nothing above. It takes the start as failed, but the process runs, and has its mark.
            self.kill_left(self.running().await).await;
            return Err(error);
        }
        let _ = tokio::time::timeout(KILL_TIMEOUT, self.wait()).await;
        Ok(())
    }

    /// Resizes its terminal. The size is in characters.
    pub async fn resize(&self, size: &v1::TerminalSize) -> Result<(), Error> {
        let request = self.containerd.request(api::ResizePtyRequest {
            container_id: self.container.clone(),
            exec_id: self.id.clone(),
            width: size.columns,
            height: size.rows,
        });
        self.containerd.client().tasks().resize_pty(request).await.map_err(Error::call("resizing a terminal"))?;
        Ok(())
    }

    /// Closes its standard input, of which the shim has an end open too.
    pub async fn close_input(&self) -> Result<(), Error> {
        let request = self.containerd.request(api::CloseIoRequest {
            container_id: self.container.clone(),
            exec_id: self.id.clone(),
            stdin: true,
        });
        self.containerd.client().tasks().close_io(request).await.map_err(Error::call("ending a process's input"))?;
        Ok(())
    }

    /// Deletes the process after its exit, when all of its output has been forwarded. If this fails, it is deleted with
    /// its container.
    pub async fn delete(&self) {
        let request = api::DeleteProcessRequest { container_id: self.container.clone(), exec_id: self.id.clone() };
        let _ = self.containerd.client().tasks().delete_process(self.containerd.request(request)).await;
    }
}

impl Containerd {
    /// Returns the process spec with which a container was created: its user, environment and limits.
    async fn process_of(&self, id: &str) -> Result<Process, Error> {
        let request = self.request(api::GetContainerRequest { id: id.to_owned() });
        let answer = self.client().containers().get(request).await.map_err(Error::call("looking at a container"))?;
        let spec = answer.into_inner().container.and_then(|container| container.spec).unwrap_or_default();
        let spec: Spec = serde_json::from_slice(&spec.value)
            .map_err(|error| Error::BadSpec(format!("the container's spec cannot be read: {error}")))?;
        spec.process().clone().ok_or_else(|| Error::BadSpec("the container's spec has no process".to_owned()))
    }

    /// Creates a process in a container. It has the same settings as the container's first one, except for those in
    /// `start`, and is not started yet.
    pub async fn add_process(
        &self,
        exec_id: &str,
        start: &v1::ExecStart,
        streams: &Streams,
    ) -> Result<Execution, Error> {
        let id = &start.container;
        let mut process = self.process_of(id).await?;
        process.set_args(Some(super::spec::with_same_env(&process, &start.command)));
        process.set_terminal(Some(start.terminal.is_some()));
        if let Some(size) = start.terminal.as_ref().filter(|size| size.rows > 0 && size.columns > 0) {
            let size = BoxBuilder::default().height(size.rows).width(size.columns).build();
            process.set_console_size(Some(size.map_err(super::spec::cannot_be_built)?));
        }
        if !start.working_dir.is_empty() {
            process.set_cwd(PathBuf::from(&start.working_dir));
        }
        let mut env = process.env().clone().unwrap_or_default();
        if !start.user.is_empty() {
            let gone = || Error::BadSpec("the container does not run any more".to_owned());
            let (_, pid) = self.task(id).await?.ok_or_else(gone)?;
            let identity = users::resolve_inside(&start.user, pid).await?;
            env.push(format!("HOME={}", identity.home));
            become_user(&mut process, &identity)?;
        }
        env.extend(start.env.iter().map(|(name, value)| format!("{name}={value}")));
        env.push(format!("{MARK}={exec_id}"));
        process.set_env(Some(super::spec::last_of_each_name(env)));
        let execution = Execution::new(self.clone(), id, exec_id);
        execution.add(&process, streams).await?;
        Ok(execution)
    }

    /// Runs a command in a container, with the settings of its first process, and returns its exit code. Returns `None`
    /// if it took longer than `limit` after its start, or was cancelled, and was killed. Calls `started` once it runs.
    ///
    /// # Errors
    ///
    /// If the command cannot be started, for example because the image has no such program.
    pub async fn run_in(
        &self,
        id: &str,
        command: &[String],
        limit: Duration,
        streams: &Streams,
        started: impl FnOnce(),
        cancelled: &CancellationToken,
    ) -> Result<Option<i32>, Error> {
        let start = v1::ExecStart { container: id.to_owned(), command: command.to_vec(), ..Default::default() };
        let exec_id = format!("check-{:016x}", rand::random::<u64>());
        let execution = self.add_process(&exec_id, &start, streams).await?;
        execution.start().await?;
        started();
        let began = std::time::Instant::now();
        let running = execution.running().await;
        let ran = match tokio::time::timeout(
            limit.saturating_sub(began.elapsed()),
            cancelled.run_until_cancelled(execution.wait()),
        )
        .await
        {
            Ok(Some(code)) => {
                execution.kill_left(running).await;
                code.map(Some)
            }
            Ok(None) | Err(_) => execution.kill().await.map(|()| None),
        };
        execution.delete().await;
        ran
    }
}

/// Process ids of a running command and of its container's first process, in the host's namespace.
#[derive(Clone, Copy, Debug)]
pub struct RunningCommand {
    /// `None` if the shim has not learnt it.
    command: Option<u32>,
    first: u32,
}

impl RunningCommand {
    /// Kills the processes of the command's session, its descendants, and all processes with `mark` in their
    /// environment, such as a daemon that has left both. Repeats this, because new processes may start in the meantime.
    /// Only kills processes in the container's cgroup, even if process ids were reused.
    fn kill_all(self, mark: &str) {
        const ROUNDS: usize = 20;
        // Orphans become children of the first process. PostgreSQL takes any child that a signal ends for a crashed backend,
        // and drops all its clients to recover.
        if is_postgresql(self.first) {
            return;
        }
        for _ in 0..ROUNDS {
            let all = processes_with(self.first).into_iter().filter(|id| *id != self.first);
            let all: Vec<_> = all.filter_map(|id| Some((id, Lineage::of(id)?))).collect();
            let mut doomed: BTreeSet<u32> = all
                .iter()
                .filter(|(id, lineage)| Some(lineage.session) == self.command || has(*id, mark))
                .map(|(id, _)| *id)
                .collect();
            loop {
                let before = doomed.len();
                let is_child =
                    |lineage: &Lineage| Some(lineage.parent) == self.command || doomed.contains(&lineage.parent);
                let children: Vec<_> = all.iter().filter(|(_, lineage)| is_child(lineage)).map(|(id, _)| *id).collect();
                doomed.extend(children);
                if doomed.len() == before {
                    break;
                }
            }
            if kill_each(doomed) == 0 {
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

fn is_postgresql(pid: u32) -> bool {
    std::fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| matches!(&name[..], b"postgres\n" | b"postmaster\n"))
}

/// Whether a process was started with this environment variable.
fn has(pid: u32, variable: &str) -> bool {
    let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    environment.split(|byte| *byte == 0).any(|known| known == variable.as_bytes())
}

/// Kills processes. Returns how many of them existed.
fn kill_each(processes: impl IntoIterator<Item = u32>) -> usize {
    let pids = processes.into_iter().filter_map(|id| rustix::process::Pid::from_raw(i32::try_from(id).ok()?));
    pids.filter(|pid| rustix::process::kill_process(*pid, rustix::process::Signal::KILL).is_ok()).count()
}

/// Parent and session of a process, by process ids in the host's namespace.
struct Lineage {
    parent: u32,
    session: u32,
}

impl Lineage {
    /// Returns `None` if the process has exited.
    fn of(pid: u32) -> Option<Self> {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The process's name may contain any character, and ends at the last parenthesis.
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
        let (state, parent) = (fields.next()?, fields.next()?.parse().ok()?);
        let session = fields.nth(1)?.parse().ok()?;
        (state != "Z").then_some(Self { parent, session })
    }
}

/// Changes the user of a process. Another user than before gets new capabilities: root those of the bounding set,
/// others none.
fn become_user(process: &mut Process, identity: &users::Identity) -> Result<(), Error> {
    let user = UserBuilder::default()
        .uid(identity.uid)
        .gid(identity.gid)
        .additional_gids(identity.groups.clone())
        .build()
        .map_err(super::spec::cannot_be_built)?;
    let is_the_same = process.user().uid() == identity.uid;
    process.set_user(user);
    if !is_the_same && let Some(mut capabilities) = process.capabilities().clone() {
        let bounding = capabilities.bounding().clone().unwrap_or_default();
        let given = if identity.uid == 0 { bounding } else { Capabilities::new() };
        capabilities.set_effective(Some(given.clone())).set_permitted(Some(given));
        capabilities.set_inheritable(Some(Capabilities::new())).set_ambient(Some(Capabilities::new()));
        process.set_capabilities(Some(capabilities));
    }
    Ok(())
}
