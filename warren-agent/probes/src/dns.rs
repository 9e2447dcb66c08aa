//! The probe that times DNS queries: their counts and durations, as metrics.

use std::collections::BTreeMap;

use aya::programs::CgroupSkbAttachType;
use warren_agent_ebpf::abi::{
    counter,
    dns::{self, names::Outcomes, qtype, rcode, transport},
    group,
};
use warren_histogram::Histogram;
use warren_telemetry::{Exemplars, Exponential, Measurement, Series, exponential};

use super::{
    Error, Groups, Maps,
    groups::Timed,
    names::{self, NameMaps, begins_at_zero},
    probe::{Hook, Probe, Program, lost, with},
};

pub(super) const PROBE: Probe = Probe {
    // Answers first: a query whose answer passed unseen would count as a timeout.
    programs: &[
        Program { name: "dns_ingress", hook: Hook::Skb(CgroupSkbAttachType::Ingress) },
        Program { name: "dns_egress", hook: Hook::Skb(CgroupSkbAttachType::Egress) },
    ],
    pins: NameMaps::pins,
    prepare: names::prepare,
    losses: &[
        ("ring_full", counter::DNS_RING_FULL),
        ("map_full", counter::DNS_PENDING_FULL),
        ("histogram_full", counter::DNS_HISTOGRAM_FULL),
        ("names_full", counter::DNS_NAMES_FULL),
        ("superseded", counter::DNS_SUPERSEDED),
        ("malformed", counter::DNS_MALFORMED),
        ("tcp_partial", counter::DNS_TCP_PARTIAL),
        ("nested", counter::DNS_NESTED),
        ("reload", counter::DNS_RELOAD),
        ("abandoned", counter::DNS_ABANDONED),
    ],
    series,
    ..Probe::required("dns")
};

fn series(maps: &Maps, groups: &Groups, series: &mut Vec<Series>) -> Result<(), Error> {
    // The pending queries first: one that ends in between is in this reading twice, rather than missing from it.
    let statistics = maps.dns_statistics()?;
    let mut durations = BTreeMap::<_, (Histogram, Exemplars)>::new();
    // Once a kind of query was seen, it has a series for every response code.
    let mut queries = BTreeMap::<_, Outcomes>::new();
    let known = groups.numbers().chain([group::HOST]).filter(|group| begins_at_zero(maps, *group));
    let mut failures: BTreeMap<_, _> = known.map(|group| (groups.labels(group), Outcomes::default())).collect();
    let mut count = |group: u32, key: &dns::HistogramKey, count: u64| {
        let labels = groups.labels(group);
        let kind = (name(&qtype::NAMES, key.qtype), name(&transport::NAMES, key.transport));
        let code = usize::from(if key.rcode > rcode::TIMEOUT { rcode::OTHER } else { key.rcode });
        queries.entry((labels.clone(), kind)).or_default()[code] += count;
        failures.entry(labels).or_default()[code] += count;
    };
    for (key, histogram) in maps.dns_durations().into_iter().filter(|(_, histogram)| histogram.count() > 0) {
        let Some(group) = groups.resolve(key.group) else { continue };
        count(group, &key, histogram.count());
        let kind = (name(&qtype::NAMES, key.qtype), name(&rcode::NAMES, key.rcode));
        let entry = durations.entry((groups.labels(group), kind));
        let (sum, exemplars) = entry.or_insert((Histogram::EMPTY, Exemplars::default()));
        sum.merge(&histogram);
        exemplars.extend(groups.exemplars(group, Timed::Query(key.qtype, key.rcode)));
    }
    for (key, timeouts) in maps.dns_timeouts().into_iter().filter(|(_, timeouts)| *timeouts > 0) {
        let Some(group) = groups.resolve(key.group) else { continue };
        count(group, &key, timeouts);
    }
    for ((labels, (qtype, rcode)), (histogram, exemplars)) in durations {
        series.push(Series::new(
            "warren_dns_query_duration_seconds",
            &with(&labels, &[("type", qtype), ("rcode", rcode)]),
            Measurement::from(Exponential { exemplars, ..exponential(&histogram) }),
        ));
    }
    for ((labels, (qtype, transport)), counts) in queries {
        for (rcode, count) in rcode::NAMES.into_iter().zip(counts) {
            let labels = with(&labels, &[("type", qtype), ("rcode", rcode), ("transport", transport)]);
            series.push(Series::new("warren_dns_queries_total", &labels, Measurement::Counter(count as f64)));
        }
    }
    for (labels, counts) in failures {
        for (reason, count) in names::by_reason(counts) {
            let labels = with(&labels, &[("reason", reason)]);
            series.push(Series::new("warren_dns_failures_total", &labels, Measurement::Counter(count as f64)));
        }
    }
    for (metric, index) in [
        ("warren_dns_sent_total", counter::DNS_QUERIES),
        ("warren_dns_retransmits_total", counter::DNS_RETRANSMITS),
        ("warren_dns_unmatched_responses_total", counter::DNS_UNMATCHED),
    ] {
        series.push(Series::new(metric, &[], Measurement::Counter(maps.counter(index)? as f64)));
    }
    series.push(Series::new("warren_dns_pending", &[], Measurement::Gauge(statistics.pending as f64)));
    series.push(lost("dns", "evicted", maps.evicted(&statistics)));
    names::series(maps, groups, series)
}

fn name(names: &'static [&'static str], index: u8) -> &'static str {
    names.get(usize::from(index)).copied().unwrap_or("other")
}
