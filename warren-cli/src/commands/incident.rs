//! `warren incident ...`

use std::time::Duration;

use clap::Subcommand;
use warren_findings::{cause, text};
use warren_proto::v1;

use crate::{
    client::{ClientArguments, qualified},
    error::Error,
    objects::request_id,
    options::filter::ListArguments,
    output::{self, FormatArguments, say},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the incidents of the last 30 days, latest first.
    ///
    /// Covers all stacks, or with --stack only that one.
    #[command(alias = "list")]
    Ls(ListArguments),
    /// Show an incident with its cause, the changes before it, and log lines.
    Inspect {
        /// ID or unique ID prefix.
        incident: String,
        #[command(flatten)]
        format: FormatArguments,
    },
    /// Remove incidents that have ended.
    Rm {
        /// IDs or unique ID prefixes.
        #[arg(required = true)]
        incidents: Vec<String>,
    },
}

pub(crate) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    let mut api = client.incidents().await?;
    let stack = client.given_stack().map(ToString::to_string).unwrap_or_default();
    match command {
        Command::Ls(list) => {
            let listed = api.list_incidents(v1::ListIncidentsRequest { stack }).await?;
            let incidents = list.apply(listed.into_inner().incidents)?;
            if !output::print_structured(list.format(), &incidents)? {
                output::table(
                    ["ID", "STARTED", "LASTED", "SERVICES", "FAILED", "CAUSE"],
                    incidents.into_iter().map(row),
                );
            }
        }
        Command::Inspect { incident, format } => {
            let found = api.get_incident(v1::GetIncidentRequest { incident, stack }).await?;
            let incident = found.into_inner().incident.unwrap_or_default();
            if !output::print_structured(format.format, &incident)? {
                show(&incident);
            }
        }
        Command::Rm { incidents } => {
            let mut outcomes = Vec::new();
            for incident in incidents {
                let request = v1::DeleteIncidentRequest { incident: incident.clone(), request_id: request_id() };
                let outcome = api.delete_incident(request).await.map(|_| say!("{incident} removed"));
                outcomes.push(outcome.map_err(Error::from));
            }
            return Error::all(outcomes);
        }
    }
    Ok(())
}

fn row(incident: v1::Incident) -> [String; 6] {
    [
        output::short(&incident.id),
        output::ago(incident.started_at.as_ref()),
        lasted(&incident),
        services(&incident),
        incident.failed_requests.to_string(),
        incident.cause.unwrap_or_default().message,
    ]
}

fn show(incident: &v1::Incident) {
    let mut fields = vec![
        ("id", incident.id.clone()),
        ("services", services(incident)),
        ("started", output::time(&incident.started_at.unwrap_or_default())),
        ("lasted", lasted(incident)),
        ("failed requests", incident.failed_requests.to_string()),
    ];
    // Incidents of earlier releases have no severity.
    if let Some(cause) = &incident.cause
        && cause.severity() != v1::Severity::Unspecified
    {
        fields.push(("severity", cause.severity().word().to_owned()));
    }
    output::fields(&fields);
    for cause in incident.earlier_causes.iter().chain(&incident.cause).flat_map(cause::all) {
        say!("");
        text::explanation(cause).iter().for_each(|line| say!("{}", output::printable(line)));
    }
}

fn lasted(incident: &v1::Incident) -> String {
    let seconds = incident.ended_at.zip(incident.started_at).map(|(end, start)| end.seconds.abs_diff(start.seconds));
    seconds.map_or("ongoing".to_owned(), |seconds| warren_spec::coarse(Duration::from_secs(seconds.max(1))))
}

fn services(incident: &v1::Incident) -> String {
    Vec::from_iter(incident.services.iter().map(|name| qualified(&incident.stack, name))).join(", ")
}
