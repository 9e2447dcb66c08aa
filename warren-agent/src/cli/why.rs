//! `warren-agent why`: prints the findings of the agent that runs on this machine.

use std::cmp::Reverse;

use anyhow::ensure;
use clap::{Args, ValueEnum};
use futures::future::join_all;
use warren_findings::text;

use super::{
    endpoint::{EndpointArguments, print},
    engine_logs::EngineLogs,
};

/// The number of workloads for whose causes logs are read.
const MAX_LOGGED: usize = 10;

#[derive(Args, Debug)]
pub(super) struct WhyArguments {
    /// Only this workload: NAMESPACE/WORKLOAD/CONTAINER or a part of that, like `web` or `shop/web`, or the name of one of
    /// its pods or containers [default: all]
    workload: Option<String>,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    format: ReportFormat,
    #[command(flatten)]
    endpoint: EndpointArguments,
    #[command(flatten)]
    logs: EngineLogs,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum ReportFormat {
    /// One sentence for each finding.
    #[default]
    #[value(alias = "table")]
    Text,
    /// JSON, with the rates of each workload.
    Json,
}

pub(super) async fn run(arguments: WhyArguments) -> anyhow::Result<()> {
    let mut report = arguments.endpoint.report().await?;
    let containers = report.services.iter().map(|service| (service.name.clone(), service.containers.clone())).collect();
    if let Some(wanted) = &arguments.workload {
        report.services.retain(|service| is_part(wanted, &service.name) || service.containers.contains(wanted));
        ensure!(
            !report.services.is_empty(),
            "there is no workload {wanted:?} on this node; `--format json` without a name lists all"
        );
    }

    let mut causes = Vec::from_iter(report.services.iter_mut().filter_map(|service| service.cause.as_mut()));
    causes.sort_by_key(|cause| Reverse(cause.chain.len()));
    let reading = causes.into_iter().take(MAX_LOGGED).map(async |cause| {
        arguments.logs.add_to(cause, &containers).await;
        join_all(cause.others.iter_mut().map(|other| arguments.logs.add_to(other, &containers))).await;
    });
    join_all(reading).await;

    let text = match arguments.format {
        ReportFormat::Json => serde_json::to_string_pretty(&report)?,
        ReportFormat::Text => {
            let causes = text::distinct_causes(&report).into_iter().flat_map(text::explanation);
            Vec::from_iter(causes.chain(text::lines(&report)).map(|line| line.replace(char::is_control, "?")))
                .join("\n")
        }
    };
    print(&text)
}

/// Whether `wanted` consists of whole, consecutive parts of a workload's name.
fn is_part(wanted: &str, name: &str) -> bool {
    format!("/{name}/").contains(&format!("/{wanted}/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workloads_are_selected_by_whole_parts_of_their_names() {
        let selects = |wanted| is_part(wanted, "shop/web/nginx");
        assert_eq!(["shop", "web", "shop/web", "shop/web/nginx"].map(selects), [true; 4]);
        assert_eq!(["", "we", "shop/nginx", "prod/web"].map(selects), [false; 4]);
    }
}
