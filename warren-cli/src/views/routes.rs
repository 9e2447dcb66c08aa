//! The table of a service's routes, for `warren top` and `warren why`.

use warren_findings::text;
use warren_proto::v1;

use crate::output;

/// Renders the routes of a service. There are no lines if it has none.
pub(crate) fn table(service: &v1::ServiceFindings) -> Vec<String> {
    if service.routes.is_empty() {
        return Vec::new();
    }
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let rows = service.routes.iter().map(|route| {
        [
            route.route.clone(),
            route.count.to_string(),
            route.failures.to_string(),
            or_dash(route.mean_seconds.map(text::seconds)),
            or_dash(route.usual_seconds.map(text::seconds)),
            or_dash(route.fault.as_ref().filter(|fault| text::is_notable(fault)).map(text::fault)),
        ]
    });
    let lines = output::render(["ROUTE", "REQUESTS (LAST 1m)", "ERRORS", "MEAN", "USUALLY", "NOW"], rows);
    lines.iter().map(|line| output::printable(line).into_owned()).collect()
}
