//! The table of services in `warren top`: requests, errors, latency, DNS, and what is wrong now.

use std::cmp::Reverse;

use warren_findings::text;
use warren_proto::v1;

use super::{WINDOW, latency};
use crate::{
    client::ClientArguments,
    output,
    views::{
        routes,
        stats::{self, WatchArguments, percentage},
    },
};

/// Number of services on a live screen, which must leave room for the containers.
const SHOWN_LIVE: usize = 10;

/// Fetches and renders the table. It is empty without traffic.
pub(super) async fn lines(client: &ClientArguments, watch: &WatchArguments) -> Vec<String> {
    let request = v1::GetFindingsRequest {
        service: client.qualify(watch.service.as_deref().unwrap_or_default()),
        node: watch.node.clone().unwrap_or_default(),
        window: Some(WINDOW.into()),
        stack: client.stack().to_proto(),
        all_stacks: watch.stacks.all_stacks,
        all_kinds: true,
        ..Default::default()
    };
    let lines = match stats::findings(client, request).await {
        Ok(report) => table(report, watch),
        Err(error) => vec![format!("the rates of services are missing: {error}")],
    };
    lines.iter().map(|line| output::printable(line).into_owned()).collect()
}

/// Renders the services with traffic: those with a fault first, by severity, then those with the most failures, then
/// the busiest.
fn table(mut report: v1::GetFindingsResponse, watch: &WatchArguments) -> Vec<String> {
    let shown = if watch.once { usize::MAX } else { SHOWN_LIVE };
    for service in &mut report.services {
        service.requests = service.requests.or(service.served_requests);
    }
    report
        .services
        .retain(|service| service.requests.or(service.dns_queries).is_some() || text::notable_fault(service).is_some());
    if report.services.is_empty() {
        return Vec::new();
    }
    report.services.sort_by_key(|service| {
        let [requests, queries] = [service.requests, service.dns_queries].map(Option::unwrap_or_default);
        let severity = text::notable_fault(service).map(v1::Fault::severity);
        Reverse((severity, requests.failures, queries.failures, requests.count, queries.count))
    });
    let requests = format!("REQUESTS (LAST {})", text::window(&report));
    let header = ["SERVICE", &requests, "ERRORS", "LATENCY", "DNS", "DNS FAILED", "DNS LATENCY", "NOW"];
    let rows = report.services.iter().take(shown).map(|service| {
        let [[requests, errors, latency], [queries, failed, dns_latency]] =
            [service.requests, service.dns_queries].map(cells);
        let now = text::notable_fault(service).map_or_else(|| "-".to_owned(), text::fault);
        (service.stack.as_str(), [service.name.clone(), requests, errors, latency, queries, failed, dns_latency, now])
    });
    let mut lines = output::render_by_stack(watch.stacks.all_stacks, header, rows);
    lines.extend((report.services.len() > shown).then(|| format!("and {} more", report.services.len() - shown)));
    for routes in report.services.iter().map(routes::table) {
        // Not an empty line: scripts find the containers after the only one.
        lines.extend(routes.first().map(|header| header.replace(|c| c != ' ', "-")));
        lines.extend(routes);
    }
    report.gaps.retain(|gap| gap.window.is_none());
    lines.extend(text::gaps(&report.gaps));
    lines
}

/// Formats the count with its rate, the failures with their share, and the latency.
fn cells(rates: Option<v1::Rates>) -> [String; 3] {
    let Some(rates) = rates else { return ["-"; 3].map(String::from) };
    [
        format!("{}  {:.1}/s", rates.count, rates.per_second),
        format!("{}  {}", rates.failures, percentage(Some(rates.failures as f64 / rates.count as f64 * 100.0))),
        latency(rates.p50_seconds, rates.p99_seconds).unwrap_or_else(|| "-".to_owned()),
    ]
}
