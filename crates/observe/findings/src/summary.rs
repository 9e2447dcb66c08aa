//! Adds up the windows of nodes, and reports on each service: its findings, and its rates over the window.
//!
//! A summary knows nothing of what is usual. So the caller has a [`Diagnosis`](crate::Diagnosis) add faults and causes
//! to its report. Nodes that have not answered, or whose windows are short, are named as gaps.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use warren_measurements::limits::SEVERAL;
use warren_proto::v1::{self, ActivitySignal as Signal};
use warren_spec::Stack;

use crate::{
    rules::{self, IsIsolated},
    tally::Tallies,
    window::{INTERVAL, LENGTH},
};

/// The activity of one or more nodes.
#[derive(Debug)]
pub struct Summary {
    /// A node with a shorter window leaves a gap.
    expected: Duration,
    /// The longest window of a node.
    window: Duration,
    services: BTreeMap<String, Tallies>,
    gaps: Vec<v1::MeasurementGap>,
}

impl Summary {
    /// Begins a summary of these services, whose measurements should go back for `expected`.
    #[must_use]
    pub fn new(services: impl IntoIterator<Item = String>, expected: Duration) -> Self {
        let services = services.into_iter().map(|name| (name, Tallies::default())).collect();
        Self { expected, window: Duration::ZERO, services, gaps: Vec::new() }
    }

    /// Adds the activity of a node.
    pub fn add(&mut self, hostname: &str, activity: v1::Activity) {
        // A node can report any number.
        let window = Duration::from_secs(activity.window_seconds.ceil() as u64).min(2 * LENGTH);
        self.window = self.window.max(window);
        if activity.lacks_probes {
            self.add_gap(hostname, "runs without the kernel probes", Some(window));
        }
        if window + INTERVAL < self.expected {
            self.add_gap(hostname, &format!("has only the last {}", warren_spec::coarse(window)), Some(window));
        }
        let pings = pings_of_senders(hostname, &activity);
        for increase in activity.increases.into_iter().chain(pings) {
            if let Some(tallies) = self.services.get_mut(&increase.workload) {
                tallies.add_increase(increase, activity.window_seconds);
            }
        }
    }

    /// Records why a node's activity is unknown.
    pub fn add_missing(&mut self, hostname: &str, cause: &str) {
        self.add_gap(hostname, cause, None);
    }

    fn add_gap(&mut self, hostname: &str, message: &str, window: Option<Duration>) {
        let (hostname, message) = (hostname.to_owned(), message.to_owned());
        self.gaps.push(v1::MeasurementGap { hostname, message, window: window.map(Into::into) });
    }

    /// Returns the findings and rates of each workload, under its whole name.
    #[must_use]
    pub fn report(self) -> v1::GetFindingsResponse {
        self.into_report(&|_, _| false)
    }

    /// Returns the findings and rates of a cluster's services, by stack and name. `is_isolated` gets the qualified names
    /// of a client and a target, and says whether the isolation of stacks refuses their connections.
    #[must_use]
    pub fn report_by_stack(self, is_isolated: impl Fn(&str, &str) -> bool) -> v1::GetFindingsResponse {
        let mut report = self.into_report(&is_isolated);
        for service in &mut report.services {
            let (stack, name) = Stack::split(&service.name);
            service.stack = stack.to_proto();
            service.name = name.to_owned();
        }
        report.services.sort_by(|a, b| (&a.stack, &a.name).cmp(&(&b.stack, &b.name)));
        report
    }

    fn into_report(mut self, is_isolated: IsIsolated<'_>) -> v1::GetFindingsResponse {
        let services = self.services.into_iter().map(|(name, tallies)| v1::ServiceFindings {
            findings: rules::findings(&name, &tallies, is_isolated),
            requests: rates(
                &tallies,
                Signal::Requests,
                &[Signal::Requests, Signal::AbandonedRequests],
                Signal::RequestDurations,
            ),
            dns_queries: rates(&tallies, Signal::Queries, &[Signal::NameFailures], Signal::QueryDurations),
            connections: rates(&tallies, Signal::Connects, &[Signal::Connects], Signal::ConnectDurations),
            served_requests: rates(&tallies, Signal::Served, &[Signal::Served], Signal::ServedDurations),
            creates: rates(&tallies, Signal::CreateDurations, &[], Signal::CreateDurations),
            starts: rates(&tallies, Signal::StartDurations, &[], Signal::StartDurations),
            stops: rates(&tallies, Signal::StopDurations, &[], Signal::StopDurations),
            peers: peers(&tallies),
            name,
            ..Default::default()
        });
        let services = Vec::from_iter(services);
        self.gaps.sort_by(|a, b| a.hostname.cmp(&b.hostname));
        v1::GetFindingsResponse { window: Some(self.window.into()), services, gaps: self.gaps, evidence: String::new() }
    }
}

/// Returns a node's pings once for each workload that their loss may explain: its segments are retransmitted, or the
/// ingress's requests to it fail or are slow.
fn pings_of_senders(hostname: &str, activity: &v1::Activity) -> Vec<v1::Increase> {
    let suffers = |increase: &&v1::Increase| match increase.signal() {
        // Healthy connections have one now and then.
        Signal::Retransmits => increase.amount >= f64::from(SEVERAL),
        Signal::Requests | Signal::RequestDurations => !increase.fault.is_empty(),
        _ => false,
    };
    let senders = BTreeSet::from_iter(activity.increases.iter().filter(suffers).map(|increase| &increase.workload));
    let mut copies = Vec::new();
    for pings in activity.increases.iter().filter(|increase| increase.signal() == Signal::Pings) {
        let mut ends = [hostname, &pings.subject];
        ends.sort_unstable();
        let pings = v1::Increase { subject: ends.join(" and "), ..pings.clone() };
        copies.extend(senders.iter().map(|sender| v1::Increase { workload: String::clone(sender), ..pings.clone() }));
    }
    copies
}

/// Returns the peers to which a workload has opened connections or sent anything.
fn peers(tallies: &Tallies) -> Vec<String> {
    // Only its bytes show a channel of gRPC that is older than the window.
    let topics = [Signal::Connects, Signal::Calls, Signal::Bytes].into_iter().flat_map(|signal| tallies.of(signal));
    BTreeSet::from_iter(topics.map(|(topic, _)| topic.subject.clone())).into_iter().collect()
}

/// Returns the figures of one kind of operation over the window, from the signals that count and time it.
fn rates(tallies: &Tallies, all: Signal, failures: &[Signal], durations: Signal) -> Option<v1::Rates> {
    let all = tallies.total(all);
    let durations = tallies.total(durations).durations;
    let failed: f64 = failures.iter().map(|signal| tallies.total_faults(*signal).amount).sum();
    (all.amount > 0.0).then(|| v1::Rates {
        count: all.amount as u64,
        failures: failed.min(all.amount) as u64,
        per_second: all.per_second,
        p50_seconds: durations.quantile(0.5),
        p99_seconds: durations.quantile(0.99),
    })
}
