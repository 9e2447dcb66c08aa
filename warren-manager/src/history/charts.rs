//! Answers `GetHistory`: rates and histograms, step by step.

use std::{cmp::Reverse, collections::BTreeMap, ops::Range, time::Duration};

use warren_measurements::Distribution;
use warren_proto::v1;

use super::{
    archive::{Entity, Millis, Tier},
    coverage::Spans,
    excerpt::{Excerpt, includes},
    tally::{Count, Tally, Topic},
};
use crate::{clock::Timestamp, state::Service};

/// The points of an incident's chart, and the milliseconds by which its beginning and its end may be off.
const MAX_POINTS: usize = 60;
const ONSET_ERROR: Millis = 4000;
/// Heatmaps have `2^HEATMAP_SCALE` buckets for each power of two. Quantiles come from the finer ones.
const HEATMAP_SCALE: i32 = 1;
const MAX_FAILING_NAMES: usize = 20;
/// Reported seconds of a step below which its rates are unknown.
const MIN_SECONDS: f64 = 1.0;
/// The same for usage. Nodes begin to report at different times, which would show as a dip in a flat line of memory.
const MIN_USAGE_SECONDS: f64 = 10.0;

/// The tallies of one topic, by step.
#[derive(Debug)]
struct Chart {
    all: Vec<Tally>,
    /// Without the latest time, which only some nodes have reported.
    settled: Vec<Tally>,
    /// The reported time of `settled`; NaN if there is too little.
    seconds: Vec<f64>,
}

impl Excerpt<'_> {
    /// Returns the sum of the entities' histories. A node cannot be summed with others.
    pub(crate) fn charts(&self, entities: &[Entity]) -> v1::GetHistoryResponse {
        let (recording, now) = (self.recording, self.present.now);
        let is_node = matches!(entities, [Entity::Node(_)]);
        let settled = if is_node { 0 } else { recording.settled(now, |node| &node.telemetry) };
        let chart = |topic: Topic, reported| self.chart(entities, &topic, reported, settled, MIN_SECONDS);
        let requests = chart(Topic::Requests, &recording.with_telemetry);
        let served = chart(Topic::Served, &recording.with_probes);
        let is_service = matches!(entities, [Entity::Service(_)]);
        let queries = chart(Topic::Queries, &recording.with_probes);
        let connects = chart(Topic::Peer(Box::default()), &recording.with_probes);

        let settled = recording.settled(now, |node| &node.usage);
        let mut usage = self.chart(entities, &Topic::Usage, &recording.with_usage, settled, MIN_USAGE_SECONDS);
        if is_node {
            let seconds = usage.settled.iter().map(|tally| tally[Count::ReportedMillis] as f64 / 1e3);
            usage.seconds = seconds.map(|seconds| at_least(MIN_SECONDS, seconds)).collect();
        } else if self.lacks_usage(entities) {
            let empty = usage.seconds.iter_mut().zip(&usage.settled).filter(|(_, tally)| tally.is_empty());
            empty.for_each(|(seconds, _)| *seconds = f64::NAN);
        }
        let times = |topic| durations(&self.tallies(entities, &topic));
        v1::GetHistoryResponse {
            start: Some(self.present.wall_time(self.span().start).to_proto()),
            step: Some(Duration::from_millis(self.tier().step()).into()),
            steps: self.steps().count() as u32,
            cpu_cores: usage.rates(|tally| tally[Count::CpuMicros] as f64 / 1e6),
            memory_bytes: usage.rates(|tally| tally[Count::KibSeconds] as f64 * 1024.0),
            request_rate: requests.rates(Tally::attempts),
            request_failure_rate: requests.rates(Tally::failures),
            served_rate: if is_service { served.rates(Tally::attempts) } else { Vec::new() },
            served_failure_rate: if is_service { served.rates(Tally::failures) } else { Vec::new() },
            served_times: is_service.then(|| durations(&served.all)),
            dns_query_rate: queries.rates(Tally::attempts),
            dns_failure_rate: queries.rates(Tally::failures),
            connect_rate: connects.rates(Tally::attempts),
            connect_failure_rate: connects.rates(Tally::failures),
            create_times: Some(times(Topic::Creates)),
            start_times: Some(times(Topic::Starts)),
            ready_times: Some(times(Topic::Readiness)),
            stop_times: Some(times(Topic::Stops)),
            dns_times: Some(durations(&queries.all)),
            request_times: Some(durations(&requests.all)),
            connect_times: Some(durations(&connects.all)),
            failing_names: self.failing_names(entities),
            gaps: self.gaps(entities),
        }
    }

    /// Returns a chart of a service's requests, and how many have failed in a period.
    pub(crate) fn outage(
        &self,
        service: &Service,
        period: &Range<Timestamp>,
        kind: v1::CauseKind,
    ) -> (v1::IncidentChart, u64) {
        let entities = [Entity::Service(service.id.clone())];
        let length = self.tier().step();
        let settled = self.recording.settled(self.present.now, |node| &node.telemetry);
        let [begin, end] = [period.start, period.end].map(|time| self.present.own_time(time));
        let [first, last] = [self.recording.earliest_onset(begin).saturating_sub(ONSET_ERROR), end + ONSET_ERROR]
            .map(|time| (time / length).saturating_sub(self.steps().start) as usize);
        let during = |chart: &Chart| sum(chart.all.iter().take(last + 1).skip(first));

        // The ingress has the users' view, unless it has missed what other clients have seen.
        let [ingress, mut served, rejected] = [Topic::Requests, Topic::Served, Topic::Rejected]
            .map(|topic| self.chart(&entities, &topic, &self.recording.with_telemetry, settled, MIN_SECONDS));
        if kind == v1::CauseKind::Rejections {
            let steps =
                served.all.iter_mut().zip(&rejected.all).chain(served.settled.iter_mut().zip(&rejected.settled));
            steps.for_each(|(all, rejected)| all.add(Count::Failed as usize, rejected[Count::Attempts]));
        }
        let is_of_ingress =
            !during(&ingress).is_empty() && 1.1 * during(&ingress).failures() >= during(&served).failures();
        let chart = if is_of_ingress { &ingress } else { &served };

        let joined = chart.all.len().div_ceil(MAX_POINTS);
        let steps = chart.all.chunks(joined).zip(chart.settled.chunks(joined)).zip(chart.seconds.chunks(joined));
        let points = steps.zip(ingress.all.chunks(joined)).map(|(((all, settled), seconds), at_ingress)| {
            let seconds: f64 = seconds.iter().filter(|seconds| !seconds.is_nan()).sum();
            // While the ingress has times, those at the containers are not kept.
            let times = sum(all).durations.summary().or_else(|| sum(at_ingress).durations.summary());
            v1::IncidentPoint {
                requests: (seconds > 0.0).then(|| (sum(settled).attempts() / seconds) as f32),
                failures: (seconds > 0.0).then(|| (sum(settled).failures() / seconds) as f32),
                p50: times.map(|times| times.p50 as f32),
                p99: times.map(|times| times.p99 as f32),
            }
        });
        let start = Some(self.present.wall_time(self.span().start).to_proto());
        let step = Some(Duration::from_millis(length * joined as u64).into());
        (v1::IncidentChart { start, step, points: points.collect() }, during(chart).failures() as u64)
    }

    /// Whether the entities had containers on a node that reports no usage, as those with an earlier agent do.
    fn lacks_usage(&self, entities: &[Entity]) -> bool {
        let lacking = self.recording.nodes.iter().filter(|(_, reporter)| reporter.usage.last_at.is_none());
        let mut nodes = lacking.filter_map(|(node, _)| self.present.state.node(node));
        nodes.any(|node| self.matters_until(node, entities, self.present.now) > self.span().start)
    }

    /// Returns the sums of all topics of a kind, by step.
    fn tallies(&self, entities: &[Entity], kind: &Topic) -> Vec<Tally> {
        let (first, mut tallies) = (self.steps().start, vec![Tally::default(); self.steps().count()]);
        for entity in entities {
            for (step, (column, amount)) in self.recording.archive.read(entity, kind, self.tier(), first) {
                tallies[(step - first) as usize].add(column, amount);
            }
        }
        tallies
    }

    fn chart(
        &self,
        entities: &[Entity],
        kind: &Topic,
        reported: &Spans,
        settled_at: Millis,
        min_seconds: f64,
    ) -> Chart {
        let (length, fine, start) = (self.tier().step(), Tier::Fine.step(), self.span().start);
        let all = self.tallies(entities, kind);
        let mut settled = Vec::from_iter(all.iter().map(Tally::only_counters));
        for entity in entities {
            let unsettled = self.recording.archive.read(entity, kind, Tier::Fine, settled_at.max(start) / fine);
            for (step, (column, amount)) in unsettled {
                settled[((step * fine - start) / length) as usize].subtract(column, amount);
            }
        }
        let silences = self.silences(entities);
        let is_silent =
            |span: &Range<Millis>| silences.iter().any(|(it, _)| it.start < span.end && span.start < it.end);
        let seconds = self.steps().zip(&settled).map(|(step, tally)| {
            let span = self.kept().start.max(step * length)..settled_at.min((step + 1) * length);
            // All that happened may have happened on the silent node.
            let is_unknown = tally.is_empty() && is_silent(&span);
            if is_unknown { f64::NAN } else { at_least(min_seconds, reported.seconds_within(span)) }
        });
        let seconds = seconds.collect();
        Chart { all, settled, seconds }
    }

    fn failing_names(&self, entities: &[Entity]) -> Vec<v1::FailingName> {
        let mut names = Vec::new();
        for service in self.present.state.services().filter(|it| includes(entities, &it.stack, &it.id)) {
            for (topic, tally, at) in self.sums(service, |topic| matches!(topic, Topic::Name { .. })) {
                let Topic::Name { name, reason } = topic else { continue };
                names.push(v1::FailingName {
                    name: name.to_string(),
                    reason: reason.to_string(),
                    count: tally[Count::Failed],
                    stack: service.stack.to_string(),
                    service: service.spec.name.clone(),
                    last_failed_at: Some(self.present.wall_time(at - at % Tier::Fine.step()).to_proto()),
                });
            }
        }
        names.sort_by_key(|name| Reverse(name.count));
        names.truncate(MAX_FAILING_NAMES);
        names
    }
}

impl Chart {
    fn rates(&self, amount: impl Fn(&Tally) -> f64) -> Vec<f32> {
        self.settled.iter().zip(&self.seconds).map(|(tally, seconds)| (amount(tally) / seconds) as f32).collect()
    }
}

fn sum<'a>(tallies: impl IntoIterator<Item = &'a Tally>) -> Tally {
    let mut sum = Tally::default();
    tallies.into_iter().for_each(|tally| sum.merge(tally));
    sum
}

fn at_least(min: f64, seconds: f64) -> f64 {
    if seconds >= min { seconds } else { f64::NAN }
}

fn durations(tallies: &[Tally]) -> v1::DurationHistory {
    let (mut history, mut whole) = (v1::DurationHistory::default(), Distribution::EMPTY);
    for (step, tally) in (0..).zip(tallies) {
        let mut cells = BTreeMap::<i32, u64>::new();
        for (bucket, count) in tally.durations.buckets() {
            let sum = cells.entry(bucket >> (Distribution::SCALE - HEATMAP_SCALE)).or_default();
            *sum = sum.saturating_add(count);
        }
        for (bucket, count) in cells {
            history.steps.push(step);
            history.buckets.push(bucket);
            history.counts.push(count.try_into().unwrap_or(u32::MAX));
        }
        let (p50, p99) = tally.durations.summary().map_or((f64::NAN, f64::NAN), |it| (it.p50, it.p99));
        history.p50.push(p50 as f32);
        history.p99.push(p99 as f32);
        whole.merge(&tally.durations);
    }
    whole.summary().map(|summary| v1::DurationHistory { summary: Some(summary), ..history }).unwrap_or_default()
}
