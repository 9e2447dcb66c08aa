//! Commands that users run in containers: connects containerd's named pipes with a manager.

mod attach;

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::unix::pipe,
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Streaming, transport::Channel};
use warren_proto::v1::{
    self, dispatcher_client::DispatcherClient, exec_request::Message as Request, exec_response::Message as Response,
};

use crate::{
    consoles::Consoles,
    runtime::{Containerd, Error, Execution, SIGKILL, Streams},
};

/// Maximum size of a chunk of output, in bytes.
const CHUNK: usize = 32 << 10;
/// Chunks that may be in flight; beyond that, the command blocks.
const QUEUE_LENGTH: usize = 16;
const SIGHUP: u32 = 1;
/// Begins the ids of calls that are attached to a container's first process.
const ATTACH: &str = "attach";
/// How long a command may take to end after SIGHUP.
const HANGUP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long after the end of a caller's requests the news that it has disconnected may arrive.
const CANCELLATION_DELAY: Duration = Duration::from_secs(2);
/// After a command has ended, how often to check whether its children still write output.
const OUTPUT_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// All running commands. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Execs {
    containerd: Containerd,
    consoles: Consoles,
    /// Holds a directory of pipes for each command, named `CONTAINER.EXEC_ID`.
    directory: PathBuf,
    running: Arc<Mutex<HashMap<String, CancellationToken>>>,
}

impl Execs {
    /// Keeps the commands' pipes in `directory`. Kills commands that are left from before the agent's restart: nothing
    /// reads their output.
    pub(crate) fn start(containerd: Containerd, consoles: Consoles, directory: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&directory)?;
        for entry in fs::read_dir(&directory)? {
            tokio::spawn(end_abandoned(containerd.clone(), entry?.path()));
        }
        Ok(Self { containerd, consoles, directory, running: Arc::default() })
    }

    fn running(&self) -> MutexGuard<'_, HashMap<String, CancellationToken>> {
        self.running.lock()
    }

    /// Ends a command whose caller has disconnected.
    pub(crate) fn cancel(&self, id: &str) {
        if let Some(token) = self.running().get(id) {
            token.cancel();
        }
    }

    /// Runs a command and streams its input and output through the manager, until it ends or its caller disconnects.
    pub(crate) async fn serve(self, mut dispatcher: DispatcherClient<Channel>, id: String, start: v1::ExecStart) {
        let cancelled = CancellationToken::new();
        self.running().insert(id.clone(), cancelled.clone());
        let (to_manager, receiver) = mpsc::channel(QUEUE_LENGTH);
        let first = v1::ServeExecRequest { id: id.clone(), response: None };
        // Does not block: the queue is empty.
        let _ = to_manager.send(first).await;
        match dispatcher.serve_exec(ReceiverStream::new(receiver)).await {
            Ok(requests) => {
                let mut requests = requests.into_inner();
                let caller = Caller { to_manager, cancelled };
                let kind = if start.attach { ATTACH } else { "exec" };
                let exec_id = format!("{kind}-{:016x}", rand::random::<u64>());
                let directory = self.directory.join(format!("{}.{exec_id}", start.container));
                if let Err(error) = self.run(&directory, &exec_id, start, &mut requests, &caller).await {
                    let failed = v1::ExecFailed::of_runtime(crate::probes::describe(&error));
                    let _ = caller.send(Response::Failed(failed)).await;
                }
                let _ = tokio::fs::remove_dir_all(&directory).await;
                let Caller { to_manager, cancelled } = caller;
                drop(to_manager);
                // Wait for the manager to close the call. Dropping it first would discard output that is still in
                // flight, and the reader may be slow.
                let taken = async { while let Ok(Some(_)) = requests.message().await {} };
                cancelled.run_until_cancelled(taken).await;
            }
            Err(status) => tracing::debug!(message = status.message(), "the caller of a command has disconnected"),
        }
        self.running().remove(&id);
    }

    async fn run(
        &self,
        directory: &Path,
        exec_id: &str,
        start: v1::ExecStart,
        requests: &mut Streaming<v1::ExecRequest>,
        caller: &Caller,
    ) -> Result<(), Error> {
        if !start.signal.is_empty() {
            let signal = warren_spec::signal(&start.signal);
            let signal = signal.ok_or_else(|| Error::BadSpec(format!("{:?} is not a signal", start.signal)))?;
            if !Execution::first(self.containerd.clone(), &start.container).signal(signal).await? {
                return Err(Error::BadSpec("the container does not run any more".to_owned()));
            }
            let _ = caller.send(Response::Started(v1::ExecStarted {})).await;
            let _ = caller.send(Response::ExitCode(0)).await;
            return Ok(());
        }
        if start.detached {
            let execution = self.containerd.add_process(exec_id, &start, &Streams::discarded()).await?;
            execution.start().await?;
            tokio::spawn(async move {
                // Ends with the container at the latest.
                let _ = execution.wait().await;
                execution.delete().await;
            });
            let _ = caller.send(Response::Started(v1::ExecStarted {})).await;
            let _ = caller.send(Response::ExitCode(0)).await;
            return Ok(());
        }
        let pipe_error = |source| Error::Io { action: "making pipes in", path: directory.to_owned(), source };
        let streams = tokio::task::block_in_place(|| pipes(directory, &start)).map_err(pipe_error)?;
        let stdin = streams.stdin.as_deref().map(open_stdin).transpose().map_err(pipe_error)?;
        let open = |path: &Option<PathBuf>| path.as_deref().map(|path| pipe::OpenOptions::new().open_receiver(path));
        let stdout = open(&streams.stdout).transpose().map_err(pipe_error)?;
        let stderr = open(&streams.stderr).transpose().map_err(pipe_error)?;
        if start.attach {
            let attached = self.consoles.attach(&start.container, streams, start.terminal).await;
            let task = attached.ok_or_else(|| Error::BadSpec("the container has not started".to_owned()))?;
            let process = Execution::first(self.containerd.clone(), &start.container);
            return attach::relay(&process, task, stdin, [stdout, stderr], requests, caller).await;
        }

        let execution = self.containerd.add_process(exec_id, &start, &streams).await?;
        execution.start().await?;
        let running = execution.running().await;
        let _ = caller.send(Response::Started(v1::ExecStarted {})).await;
        // Not before the start: a pipe that has no writer yet reads as closed.
        let sent = AtomicU64::new(0);
        let output = async {
            let stdout = copy(stdout, caller, &sent, Response::Stdout);
            let stderr = copy(stderr, caller, &sent, Response::Stderr);
            tokio::join!(stdout, stderr)
        };
        let input = feed(requests, stdin, &execution);
        let ended = execution.wait();
        tokio::pin!(output, input, ended);
        let (mut written, mut fed) = (false, false);
        let ended = loop {
            tokio::select! {
                ended = &mut ended => break Some(ended),
                _ = &mut output, if !written => written = true,
                () = &mut input, if !fed => fed = true,
                () = caller.left() => break None,
            }
        };
        let Some(ended) = ended else {
            hang_up(&execution).await;
            return Ok(());
        };
        // Wait for the remaining output before deleting the process: after that, the shim forwards it for only two
        // seconds.
        let mut in_time = 0;
        while !written {
            let before = sent.load(Ordering::Relaxed);
            tokio::select! {
                _ = &mut output => written = true,
                () = caller.left() => break,
                () = tokio::time::sleep(OUTPUT_CHECK_INTERVAL) => {
                    // The caller may read slowly. If it keeps up, further output is not the command's but comes from
                    // children that have inherited its pipes.
                    in_time = if caller.has_room() { in_time + 1 } else { 0 };
                    let is_silent = sent.load(Ordering::Relaxed) == before;
                    if in_time >= 3 || (is_silent && in_time > 0) {
                        break;
                    }
                }
            }
        }
        execution.kill_left(running).await;
        execution.delete().await;
        let _ = caller.send(Response::ExitCode(ended?)).await;
        Ok(())
    }
}

/// The client of a command, which is connected through a manager.
struct Caller {
    to_manager: mpsc::Sender<v1::ServeExecRequest>,
    cancelled: CancellationToken,
}

impl Caller {
    async fn send(&self, message: Response) -> Result<(), ()> {
        let response = Some(v1::ExecResponse { message: Some(message) });
        self.to_manager.send(v1::ServeExecRequest { id: String::new(), response }).await.map_err(|_| ())
    }

    /// Whether the caller reads fast enough to leave room in the queue.
    fn has_room(&self) -> bool {
        self.to_manager.capacity() > 0
    }

    async fn left(&self) {
        tokio::select! {
            () = self.cancelled.cancelled() => {}
            () = self.to_manager.closed() => {}
        }
    }
}

/// Creates the named pipes that a command needs.
fn pipes(directory: &Path, start: &v1::ExecStart) -> io::Result<Streams> {
    fs::create_dir_all(directory)?;
    let make = |name: &str| {
        let path = directory.join(name);
        mknodat(CWD, &path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0)?;
        Ok::<_, io::Error>(Some(path))
    };
    Ok(Streams {
        stdin: if start.input { make("stdin")? } else { None },
        stdout: make("stdout")?,
        stderr: if start.terminal.is_some() { None } else { make("stderr")? },
    })
}

/// Opens a pipe for writing that has no reader yet.
fn open_stdin(path: &Path) -> io::Result<pipe::Sender> {
    pipe::OpenOptions::new().read_write(true).open_sender(path)
}

/// Sends a command's output until all writers have closed the pipe.
async fn copy(from: Option<pipe::Receiver>, to: &Caller, sent: &AtomicU64, message: impl Fn(Vec<u8>) -> Response) {
    let Some(mut from) = from else { return };
    loop {
        let mut chunk = Vec::with_capacity(CHUNK);
        match from.read_buf(&mut chunk).await {
            Ok(0) | Err(_) => return,
            Ok(_) => {
                if to.send(message(chunk)).await.is_err() {
                    return;
                }
                sent.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

/// Passes a caller's requests on to the command: input, end of input, and terminal sizes.
async fn feed(from: &mut Streaming<v1::ExecRequest>, mut stdin: Option<pipe::Sender>, execution: &Execution) {
    loop {
        let request = from.message().await.ok().flatten();
        let over = request.is_none();
        if over {
            // gRPC shows a cancelled stream as one that has ended. An interrupted command must not take a part of its
            // input for the whole, so the cancellation, which comes over the session, goes first.
            tokio::time::sleep(CANCELLATION_DELAY).await;
        }
        match request.map_or(Some(Request::InputEnd(v1::ExecInputEnd {})), |request| request.message) {
            Some(Request::Input(bytes)) => {
                if let Some(pipe) = &mut stdin
                    && pipe.write_all(&bytes).await.is_err()
                {
                    stdin = None;
                }
            }
            Some(Request::InputEnd(_)) => {
                if stdin.take().is_some()
                    && let Err(error) = execution.close_input().await
                {
                    tracing::debug!(%error, "a command's input cannot be ended");
                }
            }
            Some(Request::Resize(size)) => {
                if let Err(error) = execution.resize(&size).await {
                    tracing::debug!(%error, "a terminal cannot be resized");
                }
            }
            Some(Request::Start(_)) | None => {}
        }
        if over {
            return;
        }
    }
}

/// Ends a command whose caller has disconnected: with SIGHUP, as when a terminal closes, and with SIGKILL if that does
/// not help.
async fn hang_up(execution: &Execution) {
    let running = execution.running().await;
    let hung_up = execution.signal(SIGHUP).await.is_ok();
    let ended = hung_up && tokio::time::timeout(HANGUP_TIMEOUT, execution.wait()).await.is_ok();
    if !ended && let Err(error) = execution.kill().await {
        tracing::warn!(%error, "could not kill an abandoned exec process");
    }
    execution.kill_left(running).await;
    execution.delete().await;
}

/// Kills the command of an earlier agent that had its pipes in `directory`.
async fn end_abandoned(containerd: Containerd, directory: PathBuf) {
    match directory.file_name().and_then(|name| name.to_str()?.split_once('.')) {
        // Its worker deletes it.
        Some((container, id)) if id.starts_with(ATTACH) => {
            let _ = Execution::first(containerd.clone(), container).signal(SIGKILL).await;
        }
        Some((container, id)) => {
            let execution = Execution::new(containerd.clone(), container, id);
            // Fails if the shim has given up the start, but the shim's record is there even then.
            let _ = execution.kill().await;
            execution.delete().await;
        }
        None => {}
    }
    // Last: the shim may take 30 s to answer, and if this agent or containerd dies, the next agent must try again.
    if containerd.version().await.is_ok() {
        let _ = tokio::fs::remove_dir_all(&directory).await;
    }
}
