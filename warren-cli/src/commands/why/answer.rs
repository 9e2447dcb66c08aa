//! What `warren why` tells people about a service or a container: the cause first, and details only where they help.

use warren_findings::text::{self, Detail};
use warren_proto::v1::{self, Severity};

use super::{Facts, Story, report, state::Condition, timeline};
use crate::{
    objects::{deployment, scaling},
    output,
};

/// Returns the paragraphs of the answer, each as its lines; some may be empty.
///
/// `name` is what the user has asked for. `losses` are the service's volumes on silent nodes.
pub(super) fn paragraphs(
    name: &str,
    facts: &Facts,
    stories: &[Story<'_>],
    losses: &[v1::Problem],
    detail: Detail,
) -> Vec<Vec<String>> {
    let is_complete = matches!(detail, Detail::All) || facts.container.is_some();
    let shows_ready = is_complete || !has_trouble(&facts.report, stories.iter().map(|story| story.condition));
    let (shown, left_out): (Vec<_>, Vec<_>) =
        stories.iter().partition(|story| shows_ready || story.condition != Condition::Ready);

    let mut paragraphs = report::causes(&facts.report);
    for loss in losses {
        paragraphs.push(sentence(&format!("{}: wait for the node, or {}", loss.message, loss.next_step)));
    }
    if let Some(service) = &facts.service {
        paragraphs.extend(remarks(service));
    }
    if let Some(service) = facts.named_service() {
        paragraphs.push(if stories.is_empty() { no_containers(name, service) } else { earlier_revisions(service) });
    }
    paragraphs.extend(shown.into_iter().map(story_lines));
    if facts.container.is_none() && facts.listed.omitted > 0 {
        paragraphs.push(vec![format!("and {} more that are pending", facts.listed.omitted)]);
    }
    if is_complete || !report::has_cause(&facts.report) {
        paragraphs.extend(facts.service.as_ref().and_then(latest_deployment));
    }
    if text::has_findings(&facts.report, detail) {
        paragraphs.push(report::findings(&facts.report, detail));
    }
    paragraphs.push(report::routes(&facts.report, detail));
    paragraphs.push(report::incidents(&facts.report, detail));
    match left_out.len() {
        0 => {}
        1 => paragraphs.push(sentence("`--all` also shows the timeline of 1 ready container")),
        count => paragraphs.push(sentence(&format!("`--all` also shows the timelines of {count} ready containers"))),
    }
    paragraphs
}

/// Whether there is something to say that the timelines of ready containers would distract from.
pub(super) fn has_trouble(report: &v1::GetFindingsResponse, conditions: impl IntoIterator<Item = Condition>) -> bool {
    let is_serious = |finding: &v1::Finding| finding.over_for.is_none() && finding.severity() >= Severity::Warning;
    report::has_cause(report)
        || conditions.into_iter().any(|condition| condition == Condition::Troubled)
        || report.services.iter().flat_map(|service| &service.findings).any(is_serious)
}

/// Makes a paragraph of one line, which may contain untrusted text.
pub(super) fn sentence(line: &str) -> Vec<String> {
    vec![output::printable(line).into_owned()]
}

/// Says what the service's deployment and its autoscaler are doing, in a paragraph each.
fn remarks(service: &v1::Service) -> Vec<Vec<String>> {
    let name = service.spec.as_ref().map_or("", |spec| &spec.name);
    let remarks = [deployment::remark(service), service.scaling.as_ref().and_then(scaling::summary)];
    remarks.into_iter().flatten().map(|remark| sentence(&format!("{name}: {remark}"))).collect()
}

fn no_containers(name: &str, service: &v1::Service) -> Vec<String> {
    let mode = service.spec.as_ref().and_then(|spec| spec.mode.as_ref());
    let is_global = matches!(mode, Some(v1::service_spec::Mode::Global(_)));
    let why = if is_global && deployment::remark(service).is_none() {
        ": no node meets its constraints, or those that do are drained"
    } else {
        ""
    };
    vec![format!("{name} has no containers{why}")]
}

fn earlier_revisions(service: &v1::Service) -> Vec<String> {
    let status = service.status.unwrap_or_default();
    if status.updated >= status.ready {
        return Vec::new();
    }
    let old = status.ready - status.updated;
    vec![format!("{old} of {} containers still run an earlier revision than {}", status.desired, service.revision)]
}

/// Describes the latest deployment, unless the service has a remark in its place.
fn latest_deployment(service: &v1::Service) -> Option<Vec<String>> {
    if deployment::remark(service).is_some() {
        return None;
    }
    let latest = service.deployment.as_ref()?;
    Some(sentence(&format!("latest deployment: {}", deployment::summary(latest))))
}

fn story_lines(story: &Story<'_>) -> Vec<String> {
    let mut lines =
        vec![format!("{}  {}  {}", story.name, output::short(&story.id), output::printable(&story.summary))];
    lines.extend(timeline::table(&story.steps));
    if !story.last_output.is_empty() {
        lines.push("   last output:".to_owned());
        lines.extend(story.last_output.iter().map(|line| format!("     {line}")));
    }
    lines
}
