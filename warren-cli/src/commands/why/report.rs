//! Prints findings and their causes.

use tonic::Status;
use warren_findings::text;
use warren_proto::v1;

use crate::{
    client::ClientArguments,
    compat,
    error::Error,
    output::{self, Format, say},
    views::stats,
};

pub(super) async fn fetch(
    client: &ClientArguments,
    request: v1::GetFindingsRequest,
) -> Result<Option<v1::GetFindingsResponse>, Error> {
    let with_log_lines = request.with_log_lines;
    let mut report = stats::findings(client, request).await?;
    if let Some(report) = report.as_mut().filter(|_| with_log_lines) {
        compat::log_lines::add(client, report).await;
    }
    Ok(report)
}

pub(super) async fn show(
    client: &ClientArguments,
    request: v1::GetFindingsRequest,
    format: Format,
) -> Result<(), Error> {
    let with_evidence = request.with_evidence;
    let report = fetch(client, request).await?.filter(|report| !with_evidence || !report.evidence.is_empty());
    let report = report.ok_or_else(|| Status::unimplemented("the manager has no findings: upgrade it"))?;
    if with_evidence {
        output::document(&report.evidence);
    } else if !output::print_structured(format, &report)? {
        print_causes(&report);
        print_findings(&report);
        print_incident(&report);
    }
    Ok(())
}

pub(super) fn print_causes(report: &v1::GetFindingsResponse) {
    for cause in text::distinct_causes(report) {
        text::explanation(cause).iter().for_each(|line| say!("{}", output::printable(line)));
        say!("");
    }
}

pub(super) fn print_findings(report: &v1::GetFindingsResponse) {
    text::lines(report).iter().for_each(|line| say!("{}", output::printable(line)));
}

pub(super) fn print_incident(report: &v1::GetFindingsResponse) {
    for incident in report.services.iter().filter_map(|service| service.last_incident.as_ref()) {
        let command = format!("`warren incident inspect {}`", output::short(&incident.id));
        match &incident.ended_at {
            Some(end) => say!(
                "its last incident ended {} ({command}):\n  {}",
                output::ago(Some(end)),
                output::printable(&incident.message)
            ),
            None => say!("an incident is open: {command}"),
        }
    }
}
