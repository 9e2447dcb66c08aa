//! `warren stack logs`, `warren service logs` and `warren container logs`.

use std::{
    collections::BTreeSet,
    io::{self, IsTerminal as _, Write as _},
    time::Duration,
};

use clap::Args;
use warren_findings::logs::{InvalidSearch, Search};
use warren_proto::v1::{self, LogStream};

use crate::{
    client::ClientArguments,
    error::Error,
    objects,
    options::time,
    output::{self, terminal},
};

#[derive(Args, Clone, Debug)]
pub(crate) struct LogArguments {
    /// Follow log output.
    #[arg(long, short)]
    pub(crate) follow: bool,
    /// Number of lines to show from the end of each container's log, or `all`.
    #[arg(long, short = 'n', value_name = "LINES", value_parser = tail)]
    tail: Option<Tail>,
    /// Only lines since a timestamp, like 2026-11-22T10:00:00Z, or a relative time, like 10m.
    #[arg(long, value_parser = time::past)]
    since: Option<pbjson_types::Timestamp>,
    /// Only lines before a timestamp, or a relative time.
    #[arg(long, value_parser = time::past, conflicts_with = "follow")]
    until: Option<pbjson_types::Timestamp>,
    /// Only lines that contain this plain text. The nodes search, and --tail counts the matches.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true, value_parser = searched_text)]
    grep: Option<String>,
    /// Let --grep match in upper and lower case.
    #[arg(long, requires = "grep")]
    ignore_case: bool,
    /// Show timestamps.
    #[arg(long, short)]
    timestamps: bool,
    /// Whether the lines of several containers do not name theirs.
    #[arg(skip)]
    pub(crate) omits_prefix: bool,
    /// Whether what containers wrote to stderr goes to stdout.
    #[arg(skip)]
    pub(crate) merges_streams: bool,
}

/// A number of lines, or all.
type Tail = Option<u32>;

fn tail(text: &str) -> Result<Tail, std::num::ParseIntError> {
    (text != "all").then(|| text.parse()).transpose()
}

fn searched_text(text: &str) -> Result<String, InvalidSearch> {
    let search = v1::LogSearch { text: text.to_owned(), ignore_case: false };
    Search::new(&search).map(|_| search.text)
}

/// The containers whose logs are shown.
pub(crate) enum Of {
    Container(String),
    Service(String),
    /// Those of the client's stack.
    Stack,
}

/// Writes the lines of containers.
pub(crate) async fn show(client: &ClientArguments, of: Of, arguments: LogArguments) -> Result<(), Error> {
    let of_several = !matches!(of, Of::Container(_));
    let LogArguments { follow, tail, since, until, ignore_case, .. } = arguments;
    if follow {
        warn_of_silent_nodes(client, &of).await?;
    }
    let search = arguments.grep.map(|text| v1::LogSearch { text, ignore_case });
    let mut request =
        v1::StreamLogsRequest { follow, tail: tail.flatten(), since, until, search, ..Default::default() };
    match of {
        Of::Container(name) => request.container = client.qualify(&name),
        Of::Service(name) => request.service = client.qualify(&name),
        Of::Stack => request.stack = client.stack().to_string(),
    }
    let mut lines = client.logs().await?.stream_logs(request).await?.into_inner();
    let mut failed = Ok(());
    let mut written = Written {
        of_several,
        omits_prefix: arguments.omits_prefix,
        merges_streams: arguments.merges_streams,
        timestamps: arguments.timestamps,
        unfinished: [None, None],
    };
    // Without --follow, the lines of several containers are sorted by time.
    let mut held = Vec::new();
    loop {
        match lines.message().await {
            Ok(Some(response)) if arguments.follow || !of_several => written.write(&response),
            Ok(Some(response)) => held.push(response),
            Ok(None) => break,
            Err(status) => {
                failed = Err(status.into());
                break;
            }
        }
    }
    let time = |response: &v1::StreamLogsResponse| {
        response.line.as_ref().and_then(|line| line.time.as_ref()).map(|time| (time.seconds, time.nanos))
    };
    held.sort_by_key(time);
    for response in &held {
        written.write(response);
    }
    written.end();
    failed
}

async fn warn_of_silent_nodes(client: &ClientArguments, of: &Of) -> Result<(), Error> {
    let services = match of {
        Of::Container(_) => Vec::new(),
        Of::Service(name) => vec![objects::service::get(client, name).await?],
        Of::Stack => objects::service::list(client).await?,
    };
    let nodes = services.iter().flat_map(|service| &service.silent_nodes);
    for node in nodes.map(objects::node::silent).collect::<BTreeSet<_>>() {
        output::warn(&format!("waiting for the logs on {node}"));
    }
    Ok(())
}

/// Returns the last lines that a container wrote, without secrets, to explain its failure; as many as its node
/// delivers in time.
pub(crate) async fn last_lines(client: &ClientArguments, container: &v1::Container) -> Vec<String> {
    const LINES: usize = 10;
    /// Maximum number of characters per line.
    const WIDTH: usize = 300;
    const TIMEOUT: Duration = Duration::from_secs(3);
    let status = objects::container::status(container);
    // The log of a container that never ran only repeats the runtime's error.
    if status.started_at.is_none() && status.exit_code.is_none() {
        return Vec::new();
    }
    let tail = Some(LINES as u32);
    let request = v1::StreamLogsRequest { container: container.id.clone(), tail, masked: true, ..Default::default() };
    let mut lines = Vec::new();
    let read = async {
        let mut responses = client.logs().await.ok()?.stream_logs(request).await.ok()?.into_inner();
        let mut is_continued = false;
        while lines.len() < LINES {
            let line = responses.message().await.ok()??.line?;
            if !is_continued {
                // A node of an earlier release has masked nothing.
                let text = warren_findings::logs::Mask::default().apply(&line.text);
                lines.push(String::from_utf8_lossy(&text).trim_end().chars().take(WIDTH).collect());
            }
            is_continued = line.partial;
        }
        Some(())
    };
    // The failure is reported even without them.
    let _ = tokio::time::timeout(TIMEOUT, read).await;
    lines
}

/// State and options of the output.
struct Written {
    of_several: bool,
    omits_prefix: bool,
    merges_streams: bool,
    timestamps: bool,
    /// Whose last lines on stdout and stderr are incomplete, by container and stream.
    unfinished: [Option<(String, LogStream)>; 2],
}

impl Written {
    fn write(&mut self, response: &v1::StreamLogsResponse) {
        let line = response.line.clone().unwrap_or_default();
        let to_stderr = line.stream() == LogStream::Stderr && !self.merges_streams;
        let unfinished = self.unfinished[usize::from(to_stderr)].take();
        let writer = (response.container_id.clone(), line.stream());
        let goes_on = unfinished.as_ref() == Some(&writer);
        let mut text = Vec::new();
        if unfinished.is_some() && !goes_on {
            text.push(b'\n');
        }
        if !goes_on {
            if self.timestamps
                && let Some(time) = &line.time
            {
                let time = prost_types::Timestamp { seconds: time.seconds, nanos: time.nanos };
                text.extend_from_slice(format!("{time} ").as_bytes());
            }
            if self.of_several && !self.omits_prefix {
                let name = &response.service_name;
                let slot = if response.slot == 0 { String::new() } else { format!("-{}", response.slot) };
                let prefix = format!("{name}{slot}@{} {} | ", response.hostname, output::short(&response.container_id));
                text.extend_from_slice(prefix.as_bytes());
            }
        }
        text.extend_from_slice(&line.text);
        if line.partial {
            self.unfinished[usize::from(to_stderr)] = Some(writer);
        } else {
            text.push(b'\n');
        }
        print(to_stderr, &text);
    }

    /// Ends incomplete lines, except in the log of a single container, which is printed unchanged.
    fn end(self) {
        for (to_stderr, unfinished) in [false, true].into_iter().zip(self.unfinished) {
            if unfinished.is_some() && self.of_several {
                print(to_stderr, b"\n");
            }
        }
    }
}

/// Prints text, unchanged if the output is a pipe or file, and escaped if it is a terminal.
pub(crate) fn print(to_stderr: bool, text: &[u8]) {
    let is_terminal = if to_stderr { io::stderr().is_terminal() } else { terminal::is_output() };
    let safe;
    let text = if is_terminal {
        safe = output::coloured(text);
        safe.as_bytes()
    } else {
        text
    };
    let written = if to_stderr {
        io::stderr().lock().write_all(text)
    } else {
        // Flushed, so that incomplete lines appear as well.
        let mut stdout = io::stdout().lock();
        stdout.write_all(text).and_then(|()| stdout.flush())
    };
    if let Err(error) = written {
        output::exit_unwritten(&error);
    }
}
