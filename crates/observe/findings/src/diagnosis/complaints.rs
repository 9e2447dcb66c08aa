//! The faults of a single service, for the verdict on a deployment (ADR 69).
//!
//! A verdict wants to know whether a new version has broken something, or whether something else has. So a *complaint*
//! names a culprit only if that explains the fault. A slow peer or a lack of CPU explains a delay, and errors that come
//! after a timeout. It does not explain errors that come at once.

use warren_measurements::{Complaint, limits::ALWAYS_SLOW};

use super::{
    chain::{Chain, chains},
    culprit,
    suspects::Manner,
    view::{Service, View},
};
use crate::{
    evidence::Evidence,
    judge::figures::LATEST,
    signals::Measure,
    text::{percent, seconds},
};

/// Returns the trouble that a service's requests and calls have at present.
#[must_use]
pub fn complaints(evidence: &Evidence<'_>, service: &str) -> Vec<Complaint> {
    let view = View { evidence, stack: None, knows_past: true };
    let Some(service) = view.service(service) else { return Vec::new() };
    let mut chains = chains(view, service);
    // A worker is silent during any deployment.
    chains.retain(|chain| chain.is_noticeable && chain.queue.is_none() && view.is_recent(chain.departure.last));
    // Nor does one call that takes long say anything about it.
    chains
        .retain(|chain| chain.symptom.is_some() || chain.suspect.is_none_or(|suspect| suspect.manner != Manner::Hangs));
    chains.iter().filter_map(|chain| complaint(view, service, chain)).collect()
}

fn complaint(view: View<'_>, service: Service<'_>, chain: &Chain<'_>) -> Option<Complaint> {
    let track = chain.symptom.map(|symptom| symptom.track).or(chain.suspect.map(|suspect| suspect.edge.track))?;
    // A deployment may have begun with a gap that is over, so only the latest seconds count.
    let counts = track.since(chain.departure.last.saturating_sub(LATEST).max(chain.departure.onset));
    let usual = track.usual.unwrap_or_default();
    let fails = chain.symptom.is_none_or(|symptom| symptom.fault.fails());

    let has_waits = !fails || counts.is_mostly_unanswered();
    let may_come_from_delay = has_waits || counts.mean() >= ALWAYS_SLOW;
    let is_explained = match chain.suspect {
        Some(suspect) => {
            let is_own_delay = suspect.manner == Manner::IsSlow && chain.services.len() == 1;
            may_come_from_delay || !is_own_delay
        }
        None => may_come_from_delay && culprit::condition(view, service, chain.harm).is_some(),
    };

    let place = chain.route.map(|route| format!(" at {route}")).unwrap_or_default();
    let figures = if fails {
        format!(
            "{} failed{place}, usually {}",
            percent(counts.failed_share().into()),
            percent(usual.failed_share.into())
        )
    } else {
        format!("they took {}{place}, usually {}", seconds(counts.mean().into()), seconds(usual.mean.into()))
    };
    Some(Complaint {
        service: service.name.to_owned(),
        culprit: chain.services.last().filter(|_| is_explained).map(|name| (*name).to_owned()),
        sole_victim: only_failing_client(view, chain).map(str::to_owned),
        onset: view.evidence.unix_time(chain.departure.onset),
        last: view.evidence.unix_time(chain.departure.last),
        is_serious: chain.is_incident,
        failure_rise: fails.then(|| (counts.failed_share() - usual.failed_share).into()),
        is_of_route: fails && chain.route.is_some(),
        has_waits,
        figures,
    })
}

/// Returns the culprit's client, if the culprit answers no other with errors. Then its requests may be wrong, like bad SQL.
fn only_failing_client<'a>(view: View<'a>, chain: &Chain<'a>) -> Option<&'a str> {
    let edge = chain.suspect?.edge;
    let calls = edge.track.since(chain.harm.from);
    let gets_errors = edge.measure == Measure::Calls && calls.unanswered < calls.failed / 2.0;
    (gets_errors && edge.fails_alone(view, chain.harm)).then_some(edge.client.name)
}
