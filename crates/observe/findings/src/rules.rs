//! What counts as a problem, how it is worded, and which one is the worst. docs/guides/troubleshooting.md lists the
//! thresholds.

mod limits;
mod requests;

use std::time::Duration;

use warren_measurements::topic::{NXDOMAIN, REFUSED, Topic, UNANSWERED};
use warren_proto::v1::{ActivitySignal as Signal, Finding, FindingKind as Kind};
use warren_spec::Stack;

use crate::{
    tally::{Tallies, Tally},
    text::{percent, seconds},
};

/// Says whether the isolation of stacks keeps a client from a target. Both are qualified names of services.
pub(crate) type IsIsolated<'a> = &'a dyn Fn(&str, &str) -> bool;

/// The least that is worth a finding.
#[derive(Clone, Copy)]
struct Threshold {
    /// Events, or seconds of waiting.
    amount: f64,
    share: f64,
}

const KILLS: Threshold = Threshold { amount: 1.0, share: 0.0 };
/// A retry would be refused too.
const NOT_ALLOWED: Threshold = Threshold { amount: 1.0, share: 0.0 };
/// More than one look-up, which is a query for A and one for AAAA. It does not matter how well other names resolve.
const NAME_FAILURES: Threshold = Threshold { amount: 3.0, share: 0.0 };
const OPERATIONS: Threshold = Threshold { amount: 3.0, share: 0.01 };
const RETRANSMITS: Threshold = Threshold { amount: 50.0, share: 0.02 };
const LOST_PINGS: Threshold = Threshold { amount: 10.0, share: 0.02 };
const WAITING: Threshold = Threshold { amount: 1.0, share: 0.1 };
/// Healthy databases wait for their disks, too.
const PRESSURE: Threshold = Threshold { amount: 5.0, share: 0.25 };

pub(crate) const LOCALHOST: &str = "localhost";

/// Seconds without an increase after which a steady problem is over.
pub(crate) const QUIET: f64 = 15.0;
/// A share of failed operations is as bad as this multiple of it in delayed operations, or in lost time.
const FAILURE_WEIGHT: f64 = 10.0;
/// Payload of a TCP segment on Ethernet, in bytes.
const SEGMENT: f64 = 1448.0;

/// Returns the problems of a workload, worst first.
pub(crate) fn findings(workload: &str, tallies: &Tallies, is_isolated: IsIsolated<'_>) -> Vec<Finding> {
    let mut findings: Vec<_> = oom_kills(tallies)
        .into_iter()
        .chain(dns_failures(tallies))
        .chain(connect_failures(workload, tallies, is_isolated))
        .chain(limits::findings(tallies))
        .chain(throttling(tallies))
        .chain(contention(workload, tallies))
        .chain(pressure(tallies))
        .chain(slowness(tallies, Kind::SlowDns, Signal::QueryDurations))
        .chain(slowness(tallies, Kind::SlowConnects, Signal::ConnectDurations))
        .chain(packet_loss(tallies))
        .chain(retransmits(tallies))
        .chain(requests::findings(tallies))
        .chain(refused_clients(workload, tallies, is_isolated))
        .collect();
    // On a busy node every service waits behind the host, whatever else is wrong with it.
    let is_behind_host = leading(tallies.of(Signal::Preempted)).iter().all(|topic| topic.subject == "host");
    let is_background = |finding: &Finding| is_behind_host && finding.kind() == Kind::CpuContention;
    let class = |finding: &Finding| (finding.over_for.is_some(), is_background(finding), is_symptom(finding.kind()));
    findings.sort_by(|a, b| class(a).cmp(&class(b)).then(harm(b).total_cmp(&harm(a))));
    findings
}

/// Whether this says that the clients of a service wait for it, rather than get an error at once.
fn is_delay_of_clients(finding: &Finding) -> bool {
    finding.kind() == Kind::SlowRequests || (finding.kind() == Kind::RequestFailures && finding.subject == UNANSWERED)
}

fn is_symptom(kind: Kind) -> bool {
    matches!(kind, Kind::RequestFailures | Kind::SlowRequests | Kind::Retransmits | Kind::ClientNotAllowed)
}

fn harm(finding: &Finding) -> f64 {
    match finding.kind() {
        Kind::OomKills
        | Kind::DnsFailures
        | Kind::ConnectFailures
        | Kind::NotAllowed
        | Kind::PacketLoss
        | Kind::PeerFailures
        | Kind::RequestFailures => finding.share * FAILURE_WEIGHT,
        // These may last for ever without harm.
        Kind::BusyThread | Kind::MemoryLimit | Kind::HungPeer => finding.share * WAITING.share,
        // The harm is to the client.
        Kind::ClientNotAllowed => 0.0,
        _ => finding.share,
    }
}

impl Threshold {
    /// Returns a finding if `bad` is enough, by itself and as a part of `whole`. `word` gets the share as text.
    fn judge(
        self,
        kind: Kind,
        subject: &str,
        bad: &Tally,
        whole: f64,
        word: impl FnOnce(String) -> String,
    ) -> Option<Finding> {
        let share = bad.share_of(whole);
        // What happens once a minute is not over after half a minute.
        let spacing = (bad.first_age - bad.last_age) / bad.amount;
        let is_over = bad.last_age > QUIET + 2.0 * spacing;
        (bad.amount >= self.amount && share >= self.share).then(|| Finding {
            kind: kind.into(),
            message: word(percent(share)),
            subject: subject.to_owned(),
            amount: bad.amount,
            share,
            over_for: is_over.then(|| Duration::from_secs((bad.last_age as u32).into()).into()),
            fault: String::new(),
            tolerated: bad.is_tolerated,
            last_age_seconds: bad.last_age.round(),
        })
    }

    /// Like [`Self::judge`], for operations that fail in the topic's way.
    fn judge_fault(
        self,
        kind: Kind,
        topic: &Topic,
        failed: &Tally,
        whole: f64,
        word: impl FnOnce(String) -> String,
    ) -> Option<Finding> {
        Some(Finding { fault: topic.fault.clone(), ..self.judge(kind, &topic.subject, failed, whole, word)? })
    }
}

fn oom_kills(tallies: &Tallies) -> Option<Finding> {
    let kills = tallies.total(Signal::OomKills);
    let noun = if kills.amount > 1.0 { "processes" } else { "process" };
    KILLS.judge(Kind::OomKills, "", &kills, kills.amount, |_| format!("out of memory: {} {noun} killed", kills.amount))
}

fn dns_failures(tallies: &Tallies) -> impl Iterator<Item = Finding> {
    let queries = tallies.total(Signal::Queries).amount;
    // Servers look up the names of their clients, and many addresses have none.
    let is_normal = |topic: &Topic| topic.fault == NXDOMAIN && topic.subject.rsplit('.').next() == Some("arpa");
    tallies.of(Signal::NameFailures).filter(move |(topic, _)| !is_normal(topic)).filter_map(move |(topic, failed)| {
        let name = if topic.subject == "other" { "DNS names that are not recorded" } else { &topic.subject };
        let fault = dns_fault(&topic.fault);
        let word = |_| format!("{name}: {} {fault}", failed.amount);
        NAME_FAILURES.judge_fault(Kind::DnsFailures, topic, failed, queries, word)
    })
}

fn connect_failures(workload: &str, tallies: &Tallies, is_isolated: IsIsolated<'_>) -> impl Iterator<Item = Finding> {
    tallies.faults(Signal::Connects).filter_map(move |(topic, failed)| {
        let all = tallies.total_about(Signal::Connects, &topic.subject).amount;
        if topic.fault == REFUSED && is_isolated(workload, &qualified_subject(workload, topic)) {
            let word = |_| format!("{} to {} refused: {}", connections(failed), topic.subject, advice(workload, "its"));
            return NOT_ALLOWED.judge_fault(Kind::NotAllowed, topic, failed, all, word);
        }
        // Clients try ::1 and then 127.0.0.1, so up to half of their attempts fail although all is well.
        let threshold = if topic.subject == LOCALHOST { Threshold { share: 0.6, ..OPERATIONS } } else { OPERATIONS };
        let fault = connect_fault(&topic.fault);
        let word =
            |share| format!("{share} of connections to {} {fault} ({} of {all})", peer(&topic.subject), failed.amount);
        threshold.judge_fault(Kind::ConnectFailures, topic, failed, all, word)
    })
}

fn refused_clients(workload: &str, tallies: &Tallies, is_isolated: IsIsolated<'_>) -> impl Iterator<Item = Finding> {
    tallies.of(Signal::RefusedClients).filter_map(move |(topic, refused)| {
        let client = Some(qualified_subject(workload, topic)).filter(|client| is_isolated(client, workload))?;
        let advice = advice(&client, "this service's");
        let word = |_| format!("{} from {} refused: {advice}", connections(refused), topic.subject);
        NOT_ALLOWED.judge(Kind::ClientNotAllowed, &topic.subject, refused, refused.amount, word)
    })
}

/// Returns the qualified name of the other service that a topic of `workload` is about.
fn qualified_subject(workload: &str, topic: &Topic) -> String {
    let (stack, name) = Stack::split(workload).0.resolve(&topic.subject);
    stack.qualify(name)
}

fn connections(tally: &Tally) -> String {
    format!("{} connection{}", tally.amount, if tally.amount > 1.0 { "s" } else { "" })
}

/// Says why a client is refused, and how to allow it.
fn advice(client: &str, whose: &str) -> String {
    let (stack, name) = Stack::split(client);
    format!("stack {stack} is not in {whose} allowFrom; to allow it, add {stack} or {stack}/{name}")
}

fn throttling(tallies: &Tallies) -> Option<Finding> {
    let throttled = tallies.total(Signal::Throttled);
    let word = |share| format!("throttled {share} of the time by its CPU limit");
    WAITING.judge(Kind::CpuThrottling, "", &throttled, throttled.out_of, word)
}

fn contention(workload: &str, tallies: &Tallies) -> Option<Finding> {
    let waited = tallies.total(Signal::Preempted);
    let neighbours = leading(tallies.of(Signal::Preempted));
    let names = neighbours
        .iter()
        .map(|topic| if topic.subject == workload { "its own threads" } else { neighbour(&topic.subject) });
    let word = |share| format!("waits for CPU behind {}, {share} of the time", Vec::from_iter(names).join(" and "));
    WAITING.judge(Kind::CpuContention, &neighbours.first()?.subject, &waited, waited.out_of, word)
}

fn pressure(tallies: &Tallies) -> impl Iterator<Item = Finding> {
    // Both are parts of the pressure on CPUs, and say more.
    let is_cpu_explained = tallies.of(Signal::Throttled).chain(tallies.of(Signal::Preempted)).next().is_some();
    tallies.of(Signal::Pressure).filter_map(move |(topic, stalled)| {
        if topic.subject == "cpu" && is_cpu_explained {
            return None;
        }
        let word = |share| format!("waits for {} {share} of the time", resource(&topic.subject));
        PRESSURE.judge(Kind::Pressure, &topic.subject, stalled, stalled.out_of, word)
    })
}

fn slowness(tallies: &Tallies, kind: Kind, durations: Signal) -> impl Iterator<Item = Finding> {
    tallies.faults(durations).filter_map(move |(topic, slow)| {
        let all = tallies.total_about(durations, &topic.subject);
        let operations = match kind {
            Kind::SlowDns => "DNS queries".to_owned(),
            Kind::SlowConnects => format!("handshakes with {}", peer(&topic.subject)),
            _ => "requests".to_owned(),
        };
        let word = |share| format!("{share} of {operations} took over {}{}", seconds(topic.slow_from()), tail(&all));
        OPERATIONS.judge(kind, &topic.subject, slow, all.amount, word)
    })
}

fn packet_loss(tallies: &Tallies) -> impl Iterator<Item = Finding> {
    tallies.faults(Signal::Pings).filter_map(|(topic, lost)| {
        let all = tallies.total_about(Signal::Pings, &topic.subject).amount;
        let word = |share| format!("{share} packet loss between {}", topic.subject);
        LOST_PINGS.judge(Kind::PacketLoss, &topic.subject, lost, all, word)
    })
}

fn retransmits(tallies: &Tallies) -> impl Iterator<Item = Finding> {
    tallies.of(Signal::Retransmits).filter_map(|(topic, repeated)| {
        // Segments are not counted. Their estimate only serves to excuse a busy connection.
        let total = |signal| tallies.total_about(signal, &topic.subject).amount;
        let segments = total(Signal::Bytes) / SEGMENT + total(Signal::Connects);
        let word = |_| format!("{} segments to {} retransmitted", repeated.amount, peer(&topic.subject));
        RETRANSMITS.judge(Kind::Retransmits, &topic.subject, repeated, segments, word)
    })
}

/// Returns the topic with the largest amount, and up to two more that have at least a tenth of that.
fn leading<'a>(tallies: impl Iterator<Item = (&'a Topic, &'a Tally)>) -> Vec<&'a Topic> {
    let mut sorted = Vec::from_iter(tallies);
    sorted.sort_by(|(_, a), (_, b)| b.amount.total_cmp(&a.amount));
    let least = sorted.first().map_or(0.0, |(_, largest)| largest.amount / 10.0);
    sorted.into_iter().take(3).filter(|(_, tally)| tally.amount >= least).map(|(topic, _)| topic).collect()
}

pub(crate) fn dns_fault(fault: &str) -> String {
    match fault {
        "timeout" => "DNS timeouts".to_owned(),
        "other" => "DNS errors".to_owned(),
        code => code.to_uppercase(),
    }
}

pub(crate) fn connect_fault(fault: &str) -> &str {
    match fault {
        "timeout" => "timed out",
        "unreachable" => "found no route",
        fault => fault,
    }
}

pub(crate) fn neighbour(subject: &str) -> &str {
    match subject {
        "host" => "processes of the host",
        "other" => "other containers",
        "unknown" => "unnamed containers",
        name => name,
    }
}

pub(crate) fn resource(subject: &str) -> &str {
    match subject {
        "cpu" => "CPU",
        "io" => "disk I/O",
        resource => resource,
    }
}

pub(crate) fn peer(subject: &str) -> &str {
    match subject {
        "external" => "external addresses",
        "other" => "other peers",
        name => name,
    }
}

/// Returns the 99th percentile as the end of a sentence.
fn tail(tally: &Tally) -> String {
    tally.durations.quantile(0.99).map(|p99| format!(", p99 {}", seconds(p99))).unwrap_or_default()
}
