//! What is unusual about the service at the end of a chain. That never decides which service is blamed.
//!
//! In this order, the first that applies is named:
//!
//! 1. A finding that breaks a service: OOM kills, a full disk, too many open files, crashes.
//! 2. The resource at which it spends the added time, and more work than usual.
//! 3. Connections that wait in its accept queue, or find it full. That follows from any of these, or from too few workers.
//!
//! Apart from that, the trouble may be that of one replica.

use warren_measurements::limits::{COINCIDENT, MOST, SEVERAL, UNUSUAL_FACTOR};
use warren_proto::v1::FindingKind as Kind;
use warren_spec::Stack;

use super::{
    harm::Harm,
    view::{Service, View},
};
use crate::{
    clock::{STEP, Seconds},
    rules,
    signals::{Counts, Measure, Track},
    text::{number, percent},
    window::FULL,
};

/// The factor by which a rate must have risen to be named. Traffic doubles in the course of any day.
const SURGE: f32 = 3.0;

/// The part of a delay for which a resource must account, or of all time: then requests queue behind it. A queue makes the
/// delay a multiple of the time at the resource, so this is well below a half.
const MIN_PORTION: f32 = 0.3;

/// The factor by which a wait must exceed one that may have led to it, to be named in its place.
const OVERRULING: f32 = 2.0;

/// The cores below which a service is idle. Timers and health checks take a few percent.
const IDLE: f32 = 0.05;

/// The factor by which one replica must be worse than the next. An uneven load makes replicas differ by less.
const OUTLIER: f32 = 5.0;

/// The number of bad operations that the other replicas would have had, if they were as bad. Chance leaves out 5 of 5 once
/// in 150 times.
const MIN_CHANCES: f32 = 5.0;

/// The seconds by which the mean time of a few calls varies on a busy machine.
const JITTER: f32 = 0.002;

/// The most services through which requests are traced back: two proxies, and their client.
const MAX_HOPS: usize = 3;

/// The requests of one container.
#[derive(Clone, Copy)]
pub(super) struct Replica<'a> {
    /// Like `stock-2 on node-1`.
    pub(super) name: &'a str,
    pub(super) counts: Counts,
}

/// How many calls a service makes for each of its requests.
pub(super) struct CallsPerRequest {
    current: f32,
    usual: f32,
}

/// A resource at which a service spends more time than usual.
struct Bottleneck<'a> {
    measure: Measure,
    subject: &'a str,
    /// Seconds per second, now and usually.
    load: f32,
    usual_load: Option<f32>,
}

/// Returns the one replica that is much worse than the others.
pub(super) fn replica(service: Service<'_>, harm: Harm) -> Option<Replica<'_>> {
    let do_requests_fail = harm.failed > 0.0;
    // A proxy that avoids the service for a while delays the onset, and leaves few requests after it.
    let since_first_failure = || replica_since(service, first_failure(service, harm.onset)?, do_requests_fail);
    replica_since(service, harm.onset + 1, do_requests_fail).or_else(|| do_requests_fail.then(since_first_failure)?)
}

fn replica_since(service: Service<'_>, from: Seconds, do_requests_fail: bool) -> Option<Replica<'_>> {
    let badness = |replica: &Replica<'_>| {
        if do_requests_fail { replica.counts.failed_share() } else { replica.counts.mean() }
    };
    let all = service.signals.all(Measure::Replica);
    let mut replicas = Vec::from_iter(all.map(|(name, track)| Replica { name, counts: track.since(from) }));
    replicas.retain(|replica| replica.counts.begun() > 0.0);
    replicas.sort_by(|left, right| badness(left).total_cmp(&badness(right)));
    let worst = replicas.pop()?;
    let is_outlier = badness(&worst) > OUTLIER * badness(replicas.last()?);

    // The others must have had the chance to be as bad.
    let others: Counts = replicas.iter().map(|replica| replica.counts).sum();
    let chances = if do_requests_fail { others.all * worst.counts.failed_share() } else { others.begun() };
    (is_outlier && chances >= MIN_CHANCES && worst.counts.begun() >= SEVERAL as f32).then_some(worst)
}

/// Returns when one of its replicas first failed, if that was shortly before an onset.
fn first_failure(service: Service<'_>, onset: Seconds) -> Option<Seconds> {
    let lead = onset.saturating_sub(COINCIDENT)..=onset;
    let steps = service.signals.all(Measure::Replica).flat_map(|(_, track)| track.steps(lead.clone()));
    steps.filter(|(_, counts)| counts.failed > 0.0).map(|(at, _)| at).min()
}

/// Says what else has happened to it since the onset.
pub(super) fn condition(view: View<'_>, service: Service<'_>, harm: Harm) -> Option<String> {
    let seen_since = |kind, time| {
        let mut findings = view.findings(service, time).filter(|finding| finding.kind() == kind);
        // A disk that is only nearly full fails no write.
        findings.find(|finding| kind != Kind::DiskFull || finding.share >= FULL).map(|finding| finding.message.clone())
    };
    let load = || {
        let parts = [bottleneck(view, service, harm).map(Bottleneck::describe), added_work(view, service, harm)];
        parts.into_iter().flatten().reduce(|resource, work| format!("{resource}, and {work}"))
    };
    // Each of these may lead to those after it. Events count from the onset, and levels only if they still hold.
    seen_since(Kind::OomKills, harm.onset)
        .or_else(|| seen_since(Kind::DiskFull, harm.from))
        .or_else(|| seen_since(Kind::OpenFiles, harm.from))
        .or_else(|| seen_since(Kind::CrashLoop, harm.onset))
        .or_else(load)
        .or_else(|| seen_since(Kind::AcceptQueue, harm.from))
}

/// Returns the client that holds the most connections to a server, on its average node.
pub(super) fn largest_client<'a>(view: View<'a>, server: Service<'a>, harm: Harm) -> Option<Service<'a>> {
    let held = view.services().filter_map(|client| {
        let mut findings = view.findings(client, harm.from).filter(|finding| finding.kind() == Kind::OpenConnections);
        let to_server = findings
            .find(|finding| view.peer(client, &finding.subject).is_some_and(|peer| peer.name == server.name))?;
        Some((client, to_server.amount))
    });
    held.max_by(|(_, left), (_, right)| left.total_cmp(right)).map(|(client, _)| client)
}

/// Returns the reason for which most of a client's calls to it fail. A server counts no reasons itself.
pub(super) fn reason_at_clients<'a>(view: View<'a>, server: Service<'a>, harm: Harm) -> Option<&'a str> {
    view.services().find_map(|client| {
        let mut subjects = client.signals.all(Measure::Calls).map(|(subject, _)| subject);
        let subject =
            subjects.find(|subject| view.peer(client, subject).is_some_and(|peer| peer.name == server.name))?;
        client.signals.reason(subject, harm.from)
    })
}

/// Whether it keeps its clients waiting without doing anything, as behind a lock.
pub(super) fn is_idle(view: View<'_>, service: Service<'_>, harm: Harm) -> bool {
    let cpu = service.signals.get(Measure::Cpu, "").map_or(0.0, |cpu| cpu.since(harm.from).seconds);
    view.evidence.running.contains(service.name) && cpu < IDLE * view.seconds_since(harm.from)
}

/// Returns the peers that it has called since the onset, in a protocol that would not show the harm.
pub(super) fn unreadable_peers(service: Service<'_>, harm: Harm) -> impl Iterator<Item = &str> {
    let calls = service.signals.all(Measure::Calls).filter(move |(_, track)| {
        let counts = track.since(harm.from.max(harm.onset + STEP));
        // A delay shows in any protocol, if the calls are timed.
        let would_hide_it = harm.failed > 0.0 || counts.timed == 0.0;
        counts.is_unreadable() && would_hide_it
    });
    calls.map(|(subject, _)| subject)
}

/// Whether a service's calls to a peer differ from the usual ones in what shows even under TLS: their number, their time,
/// or that they get no response. Without a past, they may.
pub(super) fn have_calls_changed(view: View<'_>, service: Service<'_>, peer: &str, harm: Harm) -> bool {
    let Some(calls) = service.signals.get(Measure::Calls, peer) else { return false };
    let Some(usual) = view.usual(calls) else { return true };
    let counts = calls.since(harm.from);
    let is_alike = |now: f32, usual: f32| (usual / UNUSUAL_FACTOR..=usual * UNUSUAL_FACTOR).contains(&now);
    let rate = counts.all / view.seconds_since(harm.from);
    let has_usual_time = is_alike(counts.mean(), usual.mean) || (counts.mean() - usual.mean).abs() < JITTER;
    counts.failed > 0.0 || !is_alike(rate, usual.rate) || !has_usual_time
}

/// Returns how many of these calls a service makes for each of its requests, if that has surged.
pub(super) fn surge_of_calls(
    view: View<'_>,
    service: Service<'_>,
    calls: &Track,
    harm: Harm,
) -> Option<CallsPerRequest> {
    let served = service.signals.get(Measure::Served, "")?;
    let usual_rate = view.usual(calls)?.rate;
    let usual = usual_rate / view.usual(served)?.rate;

    let made = calls.since(harm.from).all;
    let current = made / served.since(harm.from).begun().max(1.0);
    // The ratio also rises if the calls go on as ever while hardly a request ends.
    let are_calls_more = made > usual_rate * view.seconds_since(harm.from);
    (current > SURGE * usual.max(1.0) && are_calls_more).then_some(CallsPerRequest { current, usual })
}

/// Says that it is slow while it gets more requests than usual, or makes more calls for each.
fn added_work(view: View<'_>, service: Service<'_>, harm: Harm) -> Option<String> {
    if harm.seconds <= 0.0 {
        return None;
    }
    let served = service.signals.get(Measure::Served, "")?;
    let rate = served.since(harm.from).all / view.seconds_since(harm.from);
    let usual = view.usual(served)?.rate;
    if rate > SURGE * usual.max(1.0) {
        let source = source_of_requests(view, service, harm).map(|source| view.display(service.name, source.name));
        let from = source.map(|source| format!(", most from {source}")).unwrap_or_default();
        return Some(format!("gets {} requests a second, usually {}{from}", number(rate), number(usual)));
    }
    service.signals.all(Measure::Calls).find_map(|(peer, calls)| {
        let CallsPerRequest { current, usual } = surge_of_calls(view, service, calls, harm)?;
        Some(format!("makes {} requests to {peer} for each of its own, usually {}", number(current), number(usual)))
    })
}

/// Returns the service at which most requests to this one begin, through any that only pass them on. `None` if they come
/// from outside, or from no single service.
fn source_of_requests<'a>(view: View<'a>, service: Service<'a>, harm: Harm) -> Option<Service<'a>> {
    let served = |server: Service<'_>| server.signals.get(Measure::Served, "").map(|track| track.since(harm.from).all);
    let most = MOST * served(service)?;
    let sends_most = |client: Service<'a>, server: Service<'a>| {
        let mut busy = client.signals.all(Measure::Calls).filter(|(_, calls)| calls.since(harm.from).all >= most);
        busy.any(|(subject, _)| view.peer(client, subject).is_some_and(|peer| peer.name == server.name))
    };

    let mut server = service;
    for _ in 0..MAX_HOPS {
        let client = view.services().find(|client| sends_most(*client, server))?;
        // Readers of a stack see who calls it, but not who calls those.
        let is_foreign = Stack::split(client.name).0 != Stack::split(service.name).0;
        if is_foreign || served(client).is_none_or(|count| count < most) {
            return Some(client);
        }
        server = client;
    }
    None
}

/// Finds the resource at which it spends most of the added time.
fn bottleneck<'a>(view: View<'_>, service: Service<'a>, harm: Harm) -> Option<Bottleneck<'a>> {
    if harm.seconds <= 0.0 {
        return None;
    }
    let elapsed = view.seconds_since(harm.from);
    let mut least = MIN_PORTION * (harm.seconds / elapsed).min(1.0);
    let mut worst = None;
    // Each of these may lead to those after it, which must therefore be much larger.
    for measure in [Measure::Throttled, Measure::Pressure, Measure::Cpu, Measure::Preempted] {
        // Waits behind its own threads come from its own use of CPUs.
        let tracks = service.signals.all(measure).filter(|(subject, _)| *subject != service.name);
        let candidates = tracks.map(|(subject, track)| {
            let load = track.since(harm.from).seconds / elapsed;
            Bottleneck { measure, subject, load, usual_load: view.usual(track).map(|usual| usual.load) }
        });
        let doubled = candidates.filter(|candidate| candidate.added() > candidate.load / 2.0);
        let largest = doubled.max_by(|left, right| left.added().total_cmp(&right.added()));
        if let Some(largest) = largest.filter(|largest| largest.added() > least) {
            least = OVERRULING * largest.added();
            worst = Some(largest);
        }
    }
    worst
}

impl Bottleneck<'_> {
    fn added(&self) -> f32 {
        self.load - self.usual_load.unwrap_or_default()
    }

    fn describe(self) -> String {
        let Self { measure, subject, load, usual_load } = self;
        let share = percent(load.into());
        match (measure, usual_load) {
            (Measure::Throttled, _) => format!("throttled {share} of the time by its CPU limit"),
            (Measure::Preempted, _) => {
                format!("waits for CPU behind {}, {share} of the time", rules::neighbour(subject))
            }
            (Measure::Pressure, _) => format!("waits for {} {share} of the time", rules::resource(subject)),
            (_, Some(usual)) => format!("uses {load:.2} cores, usually {usual:.2}"),
            (_, None) => format!("uses {load:.2} cores"),
        }
    }
}
