//! Prints findings and their causes.

use warren_findings::text::{self, Detail};
use warren_proto::v1;

use crate::{
    client::ClientArguments,
    error::Error,
    output::{self, Format, say},
    views::{routes, stats},
};

pub(super) async fn show(
    client: &ClientArguments,
    request: v1::GetFindingsRequest,
    format: Format,
    detail: Detail,
) -> Result<(), Error> {
    let with_evidence = request.with_evidence;
    let report = stats::findings(client, request).await?;
    if with_evidence {
        output::document(&report.evidence);
    } else if !output::print_structured(format, &report)? {
        let mut paragraphs = causes(&report);
        paragraphs.extend([findings(&report, detail), routes(&report, detail), incidents(&report, detail)]);
        print(&paragraphs);
    }
    Ok(())
}

/// Prints paragraphs with an empty line between them, and skips those without lines.
pub(super) fn print(paragraphs: &[Vec<String>]) {
    for (i, paragraph) in paragraphs.iter().filter(|paragraph| !paragraph.is_empty()).enumerate() {
        if i > 0 {
            say!("");
        }
        paragraph.iter().for_each(|line| say!("{line}"));
    }
}

pub(super) fn has_cause(report: &v1::GetFindingsResponse) -> bool {
    report.services.iter().any(|service| service.cause.is_some())
}

/// Returns a paragraph for each cause.
pub(super) fn causes(report: &v1::GetFindingsResponse) -> Vec<Vec<String>> {
    text::distinct_causes(report).into_iter().map(|cause| printable(&text::explanation(cause))).collect()
}

pub(super) fn findings(report: &v1::GetFindingsResponse, detail: Detail) -> Vec<String> {
    printable(&text::findings(report, detail))
}

/// Lists the routes of the service that was asked for, if all is asked for.
pub(super) fn routes(report: &v1::GetFindingsResponse, detail: Detail) -> Vec<String> {
    if detail == Detail::All { report.services.iter().flat_map(routes::table).collect() } else { Vec::new() }
}

/// Names the last incident of each service. Beside a cause, an incident that has ended is left out unless all is asked
/// for.
pub(super) fn incidents(report: &v1::GetFindingsResponse, detail: Detail) -> Vec<String> {
    let shows_ended = matches!(detail, Detail::All) || !has_cause(report);
    let mut lines = Vec::new();
    for incident in report.services.iter().filter_map(|service| service.last_incident.as_ref()) {
        let command = format!("`warren incident inspect {}`", output::short(&incident.id));
        match &incident.ended_at {
            None => lines.push(format!("an incident is open: {command}")),
            Some(end) if shows_ended => {
                lines.push(format!("its last incident ended {} ({command}):", output::ago(Some(end))));
                lines.push(format!("  {}", incident.message));
            }
            Some(_) => {}
        }
    }
    printable(&lines)
}

fn printable(lines: &[String]) -> Vec<String> {
    lines.iter().map(|line| output::printable(line).into_owned()).collect()
}
