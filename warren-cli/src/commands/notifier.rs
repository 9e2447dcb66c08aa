//! `warren notifier ...`

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand, ValueEnum};
use warren_manifest::parse;
use warren_proto::v1;

use crate::{
    client::ClientArguments,
    content::input::{self, text_of},
    error::Error,
    objects::request_id,
    options::{filter::ListArguments, stack::TypedStacks},
    output::{self, say},
};

/// Maximum size of a file with a URL, in bytes.
const MAX_URL_FILE: usize = 16 << 10;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a notifier.
    #[command(mut_arg("stack", |stack| stack.help("Send only what concerns this stack; may be repeated [default: all stacks, nodes and managers]")))]
    Create(CreateNotifier),
    /// List notifiers, and how their last message fared.
    #[command(alias = "list")]
    Ls(ListArguments),
    /// Send a test message.
    Test {
        /// Name, ID or unique ID prefix.
        notifier: String,
    },
    /// Remove notifiers.
    Rm {
        /// Names, IDs or unique ID prefixes.
        #[arg(required = true)]
        notifiers: Vec<String>,
    },
}

#[derive(Args, Debug)]
pub(crate) struct CreateNotifier {
    /// Unique name of the notifier.
    name: String,
    /// URL to send to. It is stored encrypted, and never shown again.
    #[arg(long, required_unless_present = "url_file")]
    url: Option<String>,
    /// File with the URL, or - for standard input; keeps it out of the shell's history.
    #[arg(long, value_name = "FILE", conflicts_with = "url")]
    url_file: Option<PathBuf>,
    /// What is sent.
    #[arg(long = "type", value_name = "TYPE", default_value = "webhook")]
    kind: ReceiverType,
    #[command(flatten)]
    stacks: TypedStacks,
    /// Lowest severity that is sent [default: warning]
    #[arg(long)]
    severity: Option<LowestSeverity>,
    /// Quote no lines of containers' logs.
    #[arg(long)]
    no_log_lines: bool,
    /// Time between heartbeats, like 5m [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    interval: Option<pbjson_types::Duration>,
    /// PEM file with the receiver's CA, or its self-signed certificate [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum ReceiverType {
    /// JSON.
    Webhook = v1::NotifierType::Webhook as isize,
    /// Messages for an incoming webhook of Slack.
    Slack = v1::NotifierType::Slack as isize,
    /// Text for a topic of ntfy.
    Ntfy = v1::NotifierType::Ntfy as isize,
    /// Only a GET request at each interval, for a service that notices silence.
    Heartbeat = v1::NotifierType::Heartbeat as isize,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum LowestSeverity {
    Info = v1::Severity::Info as isize,
    Warning = v1::Severity::Warning as isize,
    Critical = v1::Severity::Critical as isize,
}

pub(crate) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    let mut api = client.notifiers().await?;
    match command {
        Command::Create(arguments) => {
            let name = arguments.name.clone();
            api.create_notifier(arguments.request()?).await?;
            say!("{name} created; try it with `warren notifier test {name}`");
        }
        Command::Ls(list) => {
            let listed = api.list_notifiers(v1::ListNotifiersRequest {}).await?;
            let notifiers = list.apply(listed.into_inner().notifiers)?;
            if !output::print_structured(list.format(), &notifiers)? {
                output::table(["NAME", "TYPE", "HOST", "SENDS", "STATUS"], notifiers.into_iter().map(row));
            }
        }
        Command::Test { notifier } => {
            api.test_notifier(v1::TestNotifierRequest { notifier: notifier.clone() }).await?;
            say!("{notifier} has accepted the test message");
        }
        Command::Rm { notifiers } => {
            let mut outcomes = Vec::new();
            for notifier in notifiers {
                let request = v1::DeleteNotifierRequest { notifier: notifier.clone(), request_id: request_id() };
                outcomes
                    .push(api.delete_notifier(request).await.map(|_| say!("{notifier} removed")).map_err(Error::from));
            }
            return Error::all(outcomes);
        }
    }
    Ok(())
}

impl CreateNotifier {
    fn request(self) -> Result<v1::CreateNotifierRequest, Error> {
        let url = self.url_file.map(|path| text_of(path, |path| input::read(path, MAX_URL_FILE))).transpose()?;
        let ca_certificates = self.ca_file.map(|path| text_of(path, warren_input::read_pem)).transpose()?;
        Ok(v1::CreateNotifierRequest {
            name: self.name,
            r#type: self.kind as i32,
            url: url.or(self.url).unwrap_or_default(),
            stacks: self.stacks.0,
            severity: self.severity.map_or(0, |severity| severity as i32),
            interval: self.interval,
            ca_certificates: ca_certificates.unwrap_or_default(),
            request_id: request_id(),
            no_log_lines: self.no_log_lines,
        })
    }
}

fn row(notifier: v1::Notifier) -> [String; 5] {
    let kind = notifier.r#type().as_str_name().trim_start_matches("NOTIFIER_TYPE_").to_lowercase();
    let mut sends = match notifier.interval.and_then(|interval| Duration::try_from(interval).ok()) {
        Some(interval) => format!("every {}", warren_spec::coarse(interval)),
        None if notifier.stacks.is_empty() => format!("from {}", notifier.severity().word()),
        None => format!("from {}, of {}", notifier.severity().word(), notifier.stacks.join(",")),
    };
    if notifier.no_log_lines {
        sends += ", without log lines";
    }
    let ago = output::ago(notifier.last_attempt_at.as_ref());
    let mut status = match notifier.last_error.as_str() {
        _ if notifier.last_attempt_at.is_none() => "idle".to_owned(),
        "" => format!("delivered {ago}"),
        error => format!("failed {ago}: {error}"),
    };
    if notifier.pending > 0 {
        status += &format!("; {} pending", notifier.pending);
    }
    [notifier.name, kind, notifier.host, sends, status]
}
