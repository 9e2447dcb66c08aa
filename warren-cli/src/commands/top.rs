//! `warren top`.

mod counts;
mod services;

use std::{collections::BTreeMap, time::Duration};

use clap::Args;
use tokio::{sync::watch, time::Instant};
use warren_measurements::Distribution;
use warren_proto::v1;

use self::counts::{Counts, NodeWindow};
use crate::{
    client::ClientArguments,
    error::Error,
    output::{self, say, size::bytes},
    views::stats::{self, Nodes, Row, WatchArguments, percentage},
};

#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    #[command(flatten)]
    watch: WatchArguments,
}

/// Time window of the measurements that are shown.
const WINDOW: Duration = Duration::from_secs(60);
/// Minimum time between requests for the rates of services: for each, every node opens a connection.
const MIN_REFRESH: Duration = Duration::from_secs(5);

/// Formats the count, the median and the 99th percentile.
fn shown(distribution: &Distribution) -> String {
    let latency = latency(distribution.quantile(0.5), distribution.quantile(0.99));
    latency.map_or_else(|| "0".to_owned(), |latency| format!("{}  {latency}", distribution.count()))
}

/// Formats a median and a 99th percentile, given in seconds.
fn latency(median: Option<f64>, slow: Option<f64>) -> Option<String> {
    let [median, slow] = [median?, slow?].map(|seconds| format!("{:.3}", seconds * 1000.0));
    Some(format!("{} / {} ms", cut(&median), cut(&slow)))
}

/// Cuts a number to about three digits.
fn cut(number: &str) -> &str {
    let end = if number.find('.').is_some_and(|point| point >= 3) { number.find('.') } else { Some(4) };
    number[..end.unwrap_or(number.len()).min(number.len())].trim_end_matches('.')
}

/// Whether a node's agent measures DNS queries, for which it needs the kernel probes.
fn measures_dns(node: &v1::NodeStats) -> bool {
    node.series.iter().any(|series| series.metric.starts_with("warren_dns_"))
}

fn node_lines(nodes: &Nodes, counts: &mut impl FnMut(&v1::NodeStats) -> Counts, since: &str) -> Vec<String> {
    let starts = format!("STARTS {since}");
    let header = ["NODE", "CPU", "MEMORY", "CONTAINERS", &starts, "STOPS", "DNS", "DNS FAILED"];
    output::render(
        header,
        nodes.all().map(|seen| {
            let node = seen.node();
            let counts = counts(&node);
            let dns = |shown: String| if measures_dns(&node) { shown } else { "-".to_owned() };
            let memory = format!("{} / {}", bytes(node.memory_bytes), bytes(node.memory_total_bytes));
            [
                node.hostname.clone(),
                percentage(seen.cpu_percent()),
                memory,
                seen.latest.containers.len().to_string(),
                shown(&counts.start),
                shown(&counts.stop),
                dns(shown(&counts.dns)),
                dns(counts.dns_failures.to_string()),
            ]
        }),
    )
}

pub(crate) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let mut windows = BTreeMap::<String, NodeWindow>::new();
    let began = Instant::now();
    let once = arguments.watch.once;
    let services = watch::Sender::new(services::lines(client, &arguments.watch).await);
    let refreshing = async {
        loop {
            tokio::time::sleep(MIN_REFRESH.max(arguments.watch.interval.try_into().unwrap_or_default())).await;
            services.send_replace(services::lines(client, &arguments.watch).await);
        }
    };
    let watching = stats::watch(client, None, &arguments.watch, true, |nodes, screen| {
        // With --once there is no earlier sample, so the totals are shown.
        let mut counts = |node: &v1::NodeStats| {
            let new = if once { NodeWindow::from_zero } else { NodeWindow::default };
            windows.entry(node.node_id.clone()).or_insert_with(new).advance(&node.series, began.elapsed())
        };
        let mut lines = node_lines(nodes, &mut counts, if once { "(ALL)" } else { "(LAST MINUTE)" });
        lines.push(String::new());
        let mut rows: Vec<Row> = nodes.rows();
        // By CPU usage, highest first, then by name.
        rows.sort_by(|a, b| b.cpu_percent.unwrap_or(0.0).total_cmp(&a.cpu_percent.unwrap_or(0.0)));
        let (containers, services) = (stats::table(&rows, arguments.watch.stacks), services.borrow().clone());
        if let Some(screen) = screen {
            // A screen is cut off at the bottom, and there may be many containers.
            let space = services.first().map(|_| String::new());
            lines.extend(services.into_iter().chain(space).chain(containers));
            screen.show(&lines)?;
        } else {
            // Scripts find the containers after the only empty line.
            let rule = services.first().map(|header| header.replace(|c| c != ' ', "-"));
            lines.iter().chain(&containers).chain(&rule).chain(&services).for_each(|line| say!("{line}"));
        }
        Ok(())
    });
    tokio::select! {
        outcome = watching => outcome,
        never = refreshing => never,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_shown_with_three_digits() {
        assert_eq!(
            ["0.123", "1.234", "12.345", "123.456", "1234.567"].map(cut),
            ["0.12", "1.23", "12.3", "123", "1234"]
        );
    }
}
