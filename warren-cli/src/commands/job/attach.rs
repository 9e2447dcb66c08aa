//! Follows a run: prints the output of its attempts, and turns its end into an exit code.

use std::time::{Duration, Instant};

use tokio::signal::unix::{SignalKind, signal};
use tonic::Code;
use warren_proto::v1::{self, ContainerState, JobRunState, LogStream};

use crate::{
    client::ClientArguments,
    error::Error,
    objects::{container, follower::retry_while_unavailable, job},
    output,
    signals::INTERRUPTED,
    views::logs,
};

/// Shown below the help.
pub(super) const EXIT_CODES: &str = "\
Exit codes, if the run has none of its own:
  124  its deadline has passed
  125  it could not be started, or its result is unknown
  130  it was stopped, for example by Ctrl-C";
const DEADLINE_EXCEEDED: u8 = 124;
const NO_RESULT: u8 = 125;

/// Interval between requests while there is no output to wait for.
const POLL: Duration = Duration::from_millis(100);
/// How long managers, or the node of an attempt that is over, may be unavailable.
const PATIENCE: Duration = Duration::from_secs(60);

/// Follows a run to its end. SIGINT or SIGTERM stops it; a second signal ends the wait for that.
pub(super) async fn run(client: &ClientArguments, job: &v1::Job, number: u32) -> Result<(), Error> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut signalled = async || tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} };
    let stopping = async {
        signalled().await;
        let stop = async {
            patiently(async || job::stop(client, &job.id, number).await).await?;
            std::future::pending().await
        };
        tokio::select! { failed = stop => failed, () = signalled() => Ok((INTERRUPTED, "it may still be running".to_owned())) }
    };
    let ended: Result<_, Error> = tokio::select! {
        run = follow(client, job, number) => run.map(|run| (exit_code(&run), run.message)),
        stopped = stopping => stopped,
    };
    match ended.unwrap_or_else(|error| (NO_RESULT, format!("its result is unknown: {error}"))) {
        (0, _) => Ok(()),
        (code, why) => {
            eprintln!("error: job {}: {}", job::name(job), output::printable(&why));
            Err(Error::Exited(code))
        }
    }
}

fn exit_code(run: &v1::JobRun) -> u8 {
    match run.state() {
        JobRunState::Succeeded => 0,
        JobRunState::Stopped => INTERRUPTED,
        _ if run.deadline_exceeded => DEADLINE_EXCEEDED,
        // A container that is stopped as unhealthy may exit with 0.
        _ => run.exit_code.and_then(|code| u8::try_from(code).ok()).filter(|code| *code != 0).unwrap_or(NO_RESULT),
    }
}

async fn patiently<T>(call: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    retry_while_unavailable(Some(Instant::now() + PATIENCE), call).await
}

async fn follow(client: &ClientArguments, job: &v1::Job, number: u32) -> Result<v1::JobRun, Error> {
    let mut shown = 0;
    loop {
        let run = next_attempt(client, job, number, shown).await?;
        let Some(id) = run.container_ids.get(shown) else { return Ok(run) };
        tokio::select! {
            printed = print_attempt(client, id) => printed?,
            lost = lost(client, id) => lost.map(|()| output::warn("output may be missing: its node is down"))?,
        }
        shown += 1;
    }
}

/// Fetches a container, unless it was deleted.
pub(super) async fn find(client: &ClientArguments, id: &str) -> Result<Option<v1::Container>, Error> {
    match patiently(async || container::get(client, id.to_owned()).await).await {
        Err(Error::Refused(status)) if status.code() == Code::NotFound => Ok(None),
        found => found.map(Some),
    }
}

/// Waits until a run has ended, or has started more than `shown` attempts. Says on stderr what it waits for.
pub(super) async fn next_attempt(
    client: &ClientArguments,
    job: &v1::Job,
    number: u32,
    shown: usize,
) -> Result<v1::JobRun, Error> {
    let mut said = String::new();
    loop {
        let job = patiently(async || job::get(client, &job.id).await).await?;
        let run = job::run(&job, Some(number))?;
        let has_started = match run.container_ids.get(shown..) {
            Some([last]) => {
                find(client, last).await?.is_none_or(|it| container::status(&it).state() >= ContainerState::Running)
            }
            others => others.is_some_and(|others| !others.is_empty()),
        };
        if has_started || run.ended_at.is_some() {
            return Ok(run.clone());
        }
        if !run.message.is_empty() && run.message != said {
            said.clone_from(&run.message);
            eprintln!("job {}: {}", job::name(&job), output::printable(&said));
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Prints the output of an attempt until it has ended, across restarts of its agent and changes of the leader.
async fn print_attempt(client: &ClientArguments, id: &str) -> Result<(), Error> {
    let ended = find(client, id).await?.filter(container::has_ended).and_then(|attempt| attempt.status);
    // The log of a container that never ran only repeats the runtime's error.
    if ended.is_some_and(|status| status.started_at.is_none() && status.exit_code.is_none()) {
        return Ok(());
    }
    let (mut printed, mut over_since) = ([LogPosition::default(); 2], None);
    loop {
        let streamed = stream(client, id, &mut printed).await;
        tokio::time::sleep(POLL).await;
        let Some(attempt) = find(client, id).await? else { return Ok(()) };
        match streamed {
            _ if !container::has_ended(&attempt) => {}
            Ok(()) => return Ok(()),
            Err(error) if over_since.get_or_insert_with(Instant::now).elapsed() > PATIENCE => {
                output::warn(&format!("output may be missing: {error}"));
                return Ok(());
            }
            Err(_) => {}
        }
    }
}

async fn stream(client: &ClientArguments, id: &str, printed: &mut [LogPosition; 2]) -> Result<(), Error> {
    let request = v1::StreamLogsRequest { container: id.to_owned(), follow: true, ..Default::default() };
    let mut responses = client.logs().await?.stream_logs(request).await?.into_inner();
    let mut read = [LogPosition::default(); 2];
    while let Some(response) = responses.message().await? {
        let line = response.line.unwrap_or_default();
        let to_stderr = line.stream() == LogStream::Stderr;
        let which = usize::from(to_stderr);
        logs::print(to_stderr, &read[which].advance(line, &mut printed[which]));
    }
    Ok(())
}

/// A position in one stream of a log. It stays valid when older files are rotated away, and however long lines are split.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct LogPosition {
    /// The latest time at which a line has begun, in seconds and nanoseconds.
    time: (i64, i32),
    /// Bytes since the beginning of the first line with that time.
    bytes: usize,
    is_within_line: bool,
}

impl LogPosition {
    /// Moves past a line. Returns the part of it that is beyond `printed`, which moves too.
    fn advance(&mut self, line: v1::LogLine, printed: &mut Self) -> Vec<u8> {
        let time = line.time.map_or(self.time, |time| (time.seconds, time.nanos));
        if !self.is_within_line && time > self.time {
            (self.time, self.bytes) = (time, 0);
        }
        let mut text = line.text;
        text.extend((!line.partial).then_some(b'\n'));
        let known = if self.time == printed.time { printed.bytes.saturating_sub(self.bytes) } else { 0 };
        (self.bytes, self.is_within_line) = (self.bytes + text.len(), line.partial);
        if *self <= *printed {
            return Vec::new();
        }
        *printed = *self;
        text.split_off(known)
    }
}

/// Waits until the cluster has given up an attempt whose node is down.
async fn lost(client: &ClientArguments, id: &str) -> Result<(), Error> {
    let is_lost = |it: v1::Container| {
        it.desired_state() == ContainerState::Removed && it.silent_node.is_some_and(|node| node.down)
    };
    while !find(client, id).await?.is_some_and(is_lost) {
        tokio::time::sleep(20 * POLL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_is_read_again_is_printed_once() {
        let mut printed = LogPosition::default();
        let mut read = |lines: &[(i64, &str)]| {
            let mut position = LogPosition::default();
            let lines = lines.iter().map(|&(seconds, text)| v1::LogLine {
                time: Some(pbjson_types::Timestamp { seconds, nanos: 0 }),
                text: text.trim_end().into(),
                partial: !text.ends_with('\n'),
                ..Default::default()
            });
            lines.flat_map(|line| position.advance(line, &mut printed)).map(char::from).collect::<String>()
        };
        assert_eq!(read(&[(1, "a\n"), (2, "b\n"), (3, "c\n"), (3, "d"), (4, "e")]), "a\nb\nc\nde");
        // The first line was rotated away, the parts are joined, and then the node's clock goes back.
        assert_eq!(read(&[(2, "b\n"), (3, "c\n"), (3, "def\n"), (1, "g\n"), (5, "h")]), "f\ng\nh");
    }
}
