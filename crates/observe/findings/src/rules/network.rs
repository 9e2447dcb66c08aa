//! Findings about names, connections and packets.
//!
//! These events are often too rare for a fault, and still say what is misconfigured: a name that is looked up once a
//! minute and never found, or a single connection that the isolation of stacks refuses.

use warren_measurements::topic::{REFUSED, Topic};
use warren_proto::v1::{ActivitySignal as Signal, Finding, FindingKind as Kind};
use warren_spec::Stack;

use super::threshold::Threshold;
use crate::{
    tally::{Tallies, Tally},
    text::{percent, seconds},
};

/// Says whether the isolation of stacks keeps a client from a target. Both are qualified names of services.
pub(crate) type IsIsolated<'a> = &'a dyn Fn(&str, &str) -> bool;

/// The peer of connections within a container.
pub const LOCALHOST: &str = "localhost";

/// Failed or delayed connects and queries: several, and one in a hundred. A busy network loses a packet now and then.
const OPERATIONS: Threshold = Threshold { share: 0.01, ..Threshold::SEVERAL };

/// Connects to localhost. Clients try ::1 and then 127.0.0.1, so half of their attempts fail although all is well.
const LOCAL_CONNECTS: Threshold = Threshold { share: 0.6, ..Threshold::SEVERAL };

/// Retransmitted segments: 2 %, at which TCP slows down markedly, and more than the tail of one transfer.
const RETRANSMITS: Threshold = Threshold { amount: 50.0, share: 0.02, ..Threshold::ANY };

/// Lost pings: the same share, and two seconds' worth. A restart of the other node's agent loses fewer.
const LOST_PINGS: Threshold = Threshold { amount: 10.0, share: 0.02, ..Threshold::ANY };

/// The payload of a TCP segment on Ethernet, in bytes: 1500, less the headers with timestamps.
const SEGMENT: f64 = 1448.0;

pub(super) fn findings(workload: &str, tallies: &Tallies, is_isolated: IsIsolated<'_>) -> Vec<Finding> {
    let mut findings = Vec::from_iter(dns_failures(tallies));
    findings.extend(connect_failures(workload, tallies, is_isolated));
    findings.extend(delays(tallies, Kind::SlowDns, Signal::QueryDurations));
    findings.extend(delays(tallies, Kind::SlowConnects, Signal::ConnectDurations));
    findings.extend(packet_loss(tallies));
    findings.extend(retransmits(tallies));
    findings.extend(overdue_calls(tallies));
    findings.extend(open_connections(tallies));
    findings.extend(refused_clients(workload, tallies, is_isolated));
    findings
}

fn dns_failures(tallies: &Tallies) -> impl Iterator<Item = Finding> {
    let queries = tallies.total(Signal::Queries).amount;
    tallies.of(Signal::NameFailures).filter_map(move |(topic, failed)| {
        if topic.is_of_nameless_address() {
            return None;
        }
        // One look-up makes two queries, for A and AAAA. It does not matter how well other names resolve.
        let finding = Threshold::SEVERAL.check(Kind::DnsFailures, &topic.subject, failed, queries)?;
        let name = if topic.subject == "other" { "DNS names that are not recorded" } else { &topic.subject };
        let message = format!("{name}: {} {}", failed.amount, dns_fault(&topic.fault));
        Some(Finding { message, fault: topic.fault.clone(), ..finding })
    })
}

fn connect_failures(workload: &str, tallies: &Tallies, is_isolated: IsIsolated<'_>) -> impl Iterator<Item = Finding> {
    tallies.faults(Signal::Connects).filter_map(move |(topic, failed)| {
        let Topic { subject, fault, .. } = topic;
        let all = tallies.total_about(Signal::Connects, subject).amount;

        // One is enough, because a retry would be refused too.
        if fault == REFUSED && is_isolated(workload, &qualified_subject(workload, topic)) {
            let finding = Threshold::ANY.check(Kind::NotAllowed, subject, failed, all)?;
            let message = format!("{} to {subject} refused: {}", connections(failed), advice(workload, "its"));
            return Some(Finding { message, fault: fault.clone(), ..finding });
        }

        let threshold = if subject == LOCALHOST { LOCAL_CONNECTS } else { OPERATIONS };
        let finding = threshold.check(Kind::ConnectFailures, subject, failed, all)?;
        let message = format!("{} of {all} connections to {} {}", failed.amount, peer(subject), connect_fault(fault));
        Some(Finding { message, fault: fault.clone(), ..finding })
    })
}

fn refused_clients(workload: &str, tallies: &Tallies, is_isolated: IsIsolated<'_>) -> impl Iterator<Item = Finding> {
    tallies.of(Signal::RefusedClients).filter_map(move |(topic, refused)| {
        let client = qualified_subject(workload, topic);
        if !is_isolated(&client, workload) {
            return None;
        }
        let finding = Threshold::ANY.check(Kind::ClientNotAllowed, &topic.subject, refused, refused.amount)?;
        let advice = advice(&client, "this service's");
        Some(Finding {
            message: format!("{} from {} refused: {advice}", connections(refused), topic.subject),
            ..finding
        })
    })
}

/// Finds queries or handshakes that took so long that a packet must have been lost and sent again.
fn delays(tallies: &Tallies, kind: Kind, durations: Signal) -> impl Iterator<Item = Finding> {
    tallies.faults(durations).filter_map(move |(topic, slow)| {
        let all = tallies.total_about(durations, &topic.subject);
        let finding = OPERATIONS.check(kind, &topic.subject, slow, all.amount)?;
        let operations = match kind {
            Kind::SlowDns => "DNS queries".to_owned(),
            _ => format!("handshakes with {}", peer(&topic.subject)),
        };
        let limit = seconds(topic.slow_from());
        let p99 = seconds(all.durations.quantile(0.99)?);
        let message = format!("{} of {} {operations} took over {limit}, p99 {p99}", slow.amount, all.amount);
        Some(Finding { message, ..finding })
    })
}

fn packet_loss(tallies: &Tallies) -> impl Iterator<Item = Finding> {
    tallies.faults(Signal::Pings).filter_map(|(topic, lost)| {
        let all = tallies.total_about(Signal::Pings, &topic.subject).amount;
        let finding = LOST_PINGS.check(Kind::PacketLoss, &topic.subject, lost, all)?;
        Some(Finding {
            message: format!("{} packet loss between {}", percent(finding.share), topic.subject),
            ..finding
        })
    })
}

fn retransmits(tallies: &Tallies) -> impl Iterator<Item = Finding> {
    tallies.of(Signal::Retransmits).filter_map(|(topic, repeated)| {
        // Segments are not counted. Their estimate only serves to excuse a busy connection.
        let total = |signal| tallies.total_about(signal, &topic.subject).amount;
        let segments = total(Signal::Bytes) / SEGMENT + total(Signal::Connects);
        let finding = RETRANSMITS.check(Kind::Retransmits, &topic.subject, repeated, segments)?;
        let message = format!("{} segments to {} retransmitted", repeated.amount, peer(&topic.subject));
        Some(Finding { message, ..finding })
    })
}

/// Finds requests that are still awaited. They take up all workers of their client, so there are too few for a share.
/// A diagnosis drops those that no client feels.
fn overdue_calls(tallies: &Tallies) -> impl Iterator<Item = Finding> {
    tallies.of(Signal::OverdueCalls).filter(|(topic, _)| topic.subject != LOCALHOST).filter_map(|(topic, waited)| {
        let finding = Threshold::ANY.check(Kind::HungPeer, &topic.subject, waited, waited.amount)?;
        let count = (waited.amount / waited.out_of).round();
        let message = if count > 1.0 {
            format!("{count} requests to {} hang", peer(&topic.subject))
        } else {
            format!("a request to {} hangs", peer(&topic.subject))
        };
        Some(Finding { message, amount: count, fault: topic.fault.clone(), ..finding })
    })
}

/// Finds many connections to one peer. Only a diagnosis reads this, for a server that admits no more.
fn open_connections(tallies: &Tallies) -> impl Iterator<Item = Finding> {
    tallies.of(Signal::OpenConnections).filter_map(|(topic, held)| {
        let finding = Threshold::ANY.check(Kind::OpenConnections, &topic.subject, held, held.amount)?;
        let count = (held.amount / held.out_of).round();
        let message = format!("holds {count} connections to {}", peer(&topic.subject));
        Some(Finding { message, amount: count, ..finding })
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

/// Returns the words for a value of the label `reason` of DNS failures.
pub(crate) fn dns_fault(fault: &str) -> String {
    match fault {
        "timeout" => "DNS timeouts".to_owned(),
        "other" => "DNS errors".to_owned(),
        code => code.to_uppercase(),
    }
}

/// Returns the words for a value of the label `result` of connects.
pub(crate) fn connect_fault(fault: &str) -> &str {
    match fault {
        "timeout" => "timed out",
        "unreachable" => "found no route",
        fault => fault,
    }
}

/// Returns the words for a value of the label `peer`.
pub(crate) fn peer(subject: &str) -> &str {
    match subject {
        "external" => "external addresses",
        "other" => "other peers",
        name => name,
    }
}
