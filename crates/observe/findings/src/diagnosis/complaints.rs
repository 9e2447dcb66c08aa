//! The faults of a single service, for the verdict on a deployment.

use warren_measurements::Complaint;

use super::{
    culprit,
    suspects::{self, Fault, Manner},
    view::{Evidence, Service, View},
};
use crate::{
    signals::{Measure, Seconds},
    text::{percent, seconds},
};

/// The figures are those of this time: a deployment may have begun with a gap that is over.
const LATEST: Seconds = 10;
/// A service's own waits, as for CPU or for DNS, do not explain errors that come within these seconds.
const MIN_TIMEOUT: f32 = 1.0;

/// Returns the trouble that a service's requests and calls have at present.
#[must_use]
pub fn complaints(evidence: &Evidence<'_>, service: &str) -> Vec<Complaint> {
    let view = View { evidence, stack: None, knows_past: true };
    let Some(service) = view.service(service) else { return Vec::new() };
    let faults = suspects::faults(view, service);
    let current =
        faults.iter().filter(|fault| fault.is_marked && fault.queue.is_none() && view.is_recent(fault.departure.last));
    current.filter_map(|fault| complaint(view, service, fault)).collect()
}

fn complaint(view: View<'_>, service: Service<'_>, fault: &Fault<'_>) -> Option<Complaint> {
    let track = fault.symptom.map(|symptom| symptom.track).or(fault.suspect.map(|suspect| suspect.track))?;
    let counts = track.since(fault.departure.last.saturating_sub(LATEST).max(fault.departure.onset));
    let usual = track.usual.unwrap_or_default();
    let fails = fault.symptom.is_none_or(|symptom| symptom.fails);
    let has_waits = !fails || counts.unanswered > counts.failed / 2.0;
    let may_be_delay = has_waits || counts.mean() >= MIN_TIMEOUT;
    let is_explained = match fault.suspect {
        Some(suspect) => may_be_delay || suspect.manner != Manner::IsSlow || fault.chain.len() > 1,
        None => may_be_delay && culprit::condition(view, service, fault.harm).is_some(),
    };
    Some(Complaint {
        service: service.name.to_owned(),
        culprit: fault.chain.last().filter(|_| is_explained).map(|name| (*name).to_owned()),
        sole_victim: sole_victim(view, fault).map(str::to_owned),
        onset: view.unix_time(fault.departure.onset),
        last: view.unix_time(fault.departure.last),
        is_serious: fault.is_serious,
        failure_rise: fails.then(|| (counts.failed_share() - usual.failed_share).into()),
        has_waits,
        figures: if fails {
            format!("{} failed, usually {}", percent(counts.failed_share().into()), percent(usual.failed_share.into()))
        } else {
            format!("they took {}, usually {}", seconds(counts.mean().into()), seconds(usual.mean.into()))
        },
    })
}

fn sole_victim<'a>(view: View<'a>, fault: &Fault<'a>) -> Option<&'a str> {
    let suspect = fault.suspect.filter(|suspect| suspect.measure == Measure::Calls)?;
    let calls = suspect.track.since(fault.harm.from);
    let served = fault.culprit(view).and_then(|culprit| culprit.signals.get(Measure::Served, ""));
    let do_others_fail = served.is_some_and(|served| served.since(fault.harm.from).failed > 1.5 * calls.failed);
    (calls.unanswered < calls.failed / 2.0 && !do_others_fail).then_some(suspect.client.name)
}
