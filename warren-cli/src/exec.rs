//! Runs commands in containers, signals them, and copies their files.

pub(crate) mod copy;

use std::{
    io::{self, Read as _},
    thread,
    time::Duration,
};

use tokio::{
    signal::unix::{self, SignalKind},
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use warren_proto::v1::{self, exec_request::Message as Request, exec_response::Message as Response};

use crate::{
    client::ClientArguments,
    error::Error,
    output::terminal::{self, Raw},
};

/// Maximum size of an input message, in bytes.
const CHUNK: usize = 32 << 10;
/// Maximum number of queued messages; reading input blocks when the queue is full.
const QUEUE_LENGTH: usize = 4;
/// Interval between reads of an input that does not block.
const INPUT_POLL: Duration = Duration::from_millis(10);

/// Returns the variable that tells a program which terminal it has.
pub(crate) fn terminal_variable() -> (String, String) {
    ("TERM".to_owned(), std::env::var("TERM").unwrap_or_else(|_| "xterm".to_owned()))
}

/// Connects this process's streams to a command in a container, and exits with its exit code.
pub(crate) async fn run(client: &ClientArguments, start: v1::ExecStart) -> Result<(), Error> {
    let has_terminal = start.terminal.is_some();
    let has_input = start.input;
    let (requests, mut responses) = begin(client, start).await?;
    match responses.message().await?.and_then(|response| response.message) {
        Some(Response::Started(_)) => {}
        Some(Response::Failed(failed)) => return Err(Error::NotStarted { failed }),
        _ => return Err(Error::NoAnswer),
    }

    let raw = if has_terminal && has_input { Some(Raw::enter()?) } else { None };
    let (report_failure, mut input_failures) = mpsc::channel(1);
    if has_input {
        let input = requests.clone();
        // Not joined: it may be in a read that never returns.
        thread::spawn(move || read_input(&input).or_else(|error| report_failure.blocking_send(error)));
    }
    let mut resized = unix::signal(SignalKind::window_change())?;
    let code = loop {
        let response = tokio::select! {
            response = responses.message() => response?.ok_or(Error::NoAnswer)?,
            Some(source) = input_failures.recv() => return Err(Error::File { path: "standard input".into(), source }),
            Some(()) = resized.recv(), if has_terminal => {
                let size = terminal::size().unwrap_or_default();
                let _ = requests.send(request(Request::Resize(size))).await;
                continue;
            }
        };
        let written = match response.message {
            Some(Response::Stdout(bytes)) => write(io::stdout(), bytes).await,
            Some(Response::Stderr(bytes)) => write(io::stderr(), bytes).await,
            Some(Response::ExitCode(code)) => break code,
            Some(Response::Failed(failed)) => return Err(Error::NotStarted { failed }),
            Some(Response::Started(_)) | None => Ok(()),
        };
        match written {
            // The command ends when the connection does, with its work unfinished.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Err(Error::OutputClosed),
            written => written?,
        }
    };
    drop(raw);
    if code == 0 { Ok(()) } else { Err(Error::Exited(u8::try_from(code).unwrap_or(u8::MAX))) }
}

/// Sends a signal to a container's first process.
pub(crate) async fn signal(client: &ClientArguments, container: &str, signal: &str) -> Result<(), Error> {
    if warren_spec::signal(signal).is_none() {
        return Err(Error::Usage(format!("{signal:?} is not a signal: use a name like TERM or SIGTERM, or a number")));
    }
    let start = v1::ExecStart { container: container.to_owned(), signal: signal.to_owned(), ..Default::default() };
    let (_requests, mut responses) = begin(client, start).await?;
    while let Some(response) = responses.message().await? {
        match response.message {
            Some(Response::ExitCode(_)) => return Ok(()),
            Some(Response::Failed(failed)) => {
                return Err(Error::NotSignalled { container: container.to_owned(), why: failed.message });
            }
            _ => {}
        }
    }
    Err(Error::NoAnswer)
}

/// Starts an exec call; returns the sender of requests and the stream of responses.
async fn begin(
    client: &ClientArguments,
    start: v1::ExecStart,
) -> Result<(mpsc::Sender<v1::ExecRequest>, Streaming<v1::ExecResponse>), Error> {
    let start = v1::ExecStart { container: client.qualify(&start.container), ..start };
    let (requests, receiver) = mpsc::channel(QUEUE_LENGTH);
    // Does not block: the queue is empty.
    let _ = requests.send(request(Request::Start(start))).await;
    let responses = client.exec().await?.exec(ReceiverStream::new(receiver)).await?.into_inner();
    Ok((requests, responses))
}

fn request(message: Request) -> v1::ExecRequest {
    v1::ExecRequest { message: Some(message) }
}

/// Writes in another thread, so that signals are handled while the reader does not read.
async fn write(mut to: impl io::Write + Send + 'static, bytes: Vec<u8>) -> io::Result<()> {
    tokio::task::spawn_blocking(move || to.write_all(&bytes).and_then(|()| to.flush())).await?
}

fn read_input(to: &mpsc::Sender<v1::ExecRequest>) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK];
    let is_terminal = terminal::is_input();
    loop {
        let message = match io::stdin().lock().read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                thread::sleep(INPUT_POLL);
                continue;
            }
            Err(error) if !is_terminal => return Err(error),
            // A terminal refuses a process that was left in the background, and has no input for it.
            Ok(0) | Err(_) => Request::InputEnd(v1::ExecInputEnd {}),
            Ok(read) => Request::Input(buffer[..read].to_vec()),
        };
        let over = matches!(message, Request::InputEnd(_));
        if to.blocking_send(request(message)).is_err() || over {
            return Ok(());
        }
    }
}
