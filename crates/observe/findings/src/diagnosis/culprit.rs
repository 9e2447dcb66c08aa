//! What is unusual about the service at the end of a chain.

use warren_proto::v1::FindingKind as Kind;

use super::{
    symptom::Harm,
    view::{Service, View},
};
use crate::{
    rules,
    signals::{Counts, Measure, STEP, Track},
    text::{number, percent},
    window::FULL,
};

/// The factor by which a rate must have risen to be named.
const SURGE: f32 = 3.0;
/// A resource explains a delay if it accounts for this part of it, or of all time: then requests queue behind it.
const MIN_PORTION: f32 = 0.3;
/// The cores below which a service is idle.
const IDLE: f32 = 0.05;

/// Returns the one replica that is much worse than the others, with its requests.
pub(super) fn replica(service: Service<'_>, harm: Harm) -> Option<(&str, Counts)> {
    let badness: fn(Counts) -> f32 = if harm.failed > 0.0 { Counts::failed_share } else { Counts::mean };
    let replicas = service.signals.all(Measure::Replica).map(|(name, track)| (name, track.since(harm.onset + 1)));
    let mut replicas = Vec::from_iter(replicas.filter(|(_, counts)| counts.begun() > 0.0));
    replicas.sort_by(|(_, a), (_, b)| badness(*a).total_cmp(&badness(*b)));
    let (name, worst) = replicas.pop()?;
    let others: Counts = replicas.iter().map(|(_, counts)| *counts).sum();

    // The others must have had the chance to be as bad.
    let chances = if harm.failed > 0.0 { others.all * worst.failed_share() } else { others.begun() };
    let is_alone = badness(worst) > 5.0 * badness(replicas.last()?.1);
    (is_alone && chances >= 5.0 && worst.begun() >= 3.0).then_some((name, worst))
}

/// Says what else has happened to it since the onset.
pub(super) fn condition(view: View<'_>, service: Service<'_>, harm: Harm) -> Option<String> {
    let seen = |kind, time| {
        let mut findings = view.findings(service, time).filter(|finding| finding.kind() == kind);
        findings.find(|finding| kind != Kind::DiskFull || finding.share >= FULL).map(|finding| finding.message.clone())
    };
    // Each of these may lead to those after it.
    seen(Kind::OomKills, harm.onset)
        .or_else(|| seen(Kind::DiskFull, harm.from))
        .or_else(|| seen(Kind::OpenFiles, harm.from))
        .or_else(|| seen(Kind::CrashLoop, harm.onset))
        .or_else(|| {
            resource(view, service, harm)
                .into_iter()
                .chain(added_work(view, service, harm))
                .reduce(|a, b| format!("{a}, and {b}"))
        })
        .or_else(|| seen(Kind::AcceptQueue, harm.from))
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
        counts.is_unreadable() && (harm.failed > 0.0 || counts.timed == 0.0)
    });
    calls.map(|(subject, _)| subject)
}

/// Returns how many of these calls a service makes for each of its requests, and usually, if that has surged.
pub(super) fn calls_per_request(view: View<'_>, service: Service<'_>, calls: &Track, harm: Harm) -> Option<[f32; 2]> {
    let served = service.signals.get(Measure::Served, "")?;
    let usual_rate = view.usual(calls)?.rate;
    let usual = usual_rate / view.usual(served)?.rate;
    let made = calls.since(harm.from).all;
    let current = made / served.since(harm.from).begun().max(1.0);
    (current > SURGE * usual.max(1.0) && made > usual_rate * view.seconds_since(harm.from)).then_some([current, usual])
}

fn added_work(view: View<'_>, service: Service<'_>, harm: Harm) -> Option<String> {
    let served = service.signals.get(Measure::Served, "").filter(|_| harm.seconds > 0.0)?;
    let rate = served.since(harm.from).all / view.seconds_since(harm.from);
    let usual = view.usual(served)?.rate;
    if rate > SURGE * usual.max(1.0) {
        return Some(format!("gets {} requests a second, usually {}", number(rate), number(usual)));
    }
    service.signals.all(Measure::Calls).find_map(|(peer, calls)| {
        let [current, usual] = calls_per_request(view, service, calls, harm)?.map(number);
        Some(format!("makes {current} requests to {peer} for each of its own, usually {usual}"))
    })
}

/// Names the resource at which it spends most of the added time.
fn resource(view: View<'_>, service: Service<'_>, harm: Harm) -> Option<String> {
    let seconds = view.seconds_since(harm.from);
    let mut least = MIN_PORTION * (harm.seconds / seconds).min(1.0);
    let mut worst = None;
    for measure in [Measure::Throttled, Measure::Pressure, Measure::Cpu, Measure::Preempted] {
        // Waits behind its own threads come from its own use of CPUs.
        for (subject, track) in service.signals.all(measure).filter(|(subject, _)| *subject != service.name) {
            let load = track.since(harm.from).seconds / seconds;
            let usual = view.usual(track).map(|usual| usual.load);
            let added = load - usual.unwrap_or_default();
            if added > least && added > load / 2.0 && harm.seconds > 0.0 {
                // Each of these may lead to those after it, which must therefore be much larger.
                least = 2.0 * added;
                worst = Some((measure, subject, load, usual));
            }
        }
    }

    let (measure, subject, load, usual) = worst?;
    let share = percent(load.into());
    Some(match measure {
        Measure::Throttled => format!("throttled {share} of the time by its CPU limit"),
        Measure::Preempted => format!("waits for CPU behind {}, {share} of the time", rules::neighbour(subject)),
        Measure::Pressure => format!("waits for {} {share} of the time", rules::resource(subject)),
        _ => format!("uses {load:.2} cores{}", usual.map(|usual| format!(", usually {usual:.2}")).unwrap_or_default()),
    })
}
