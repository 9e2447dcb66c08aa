//! Puts a fault into words.

use warren_proto::v1::{self, CauseKind, FindingKind as Kind};

use super::{
    culprit,
    suspects::{Fault, Manner, Suspect},
    symptom::during,
    view::View,
};
use crate::{
    rules,
    signals::{Counts, Departure, Measure, Track},
    text::{number, percent, seconds, time_of_day},
};

/// A fault, as it is told to those who ask about the service `start`.
struct Telling<'a> {
    view: View<'a>,
    start: &'a str,
    fault: &'a Fault<'a>,
}

/// Explains a fault that shows at the end of a path to those who ask about its beginning.
pub(super) fn cause(view: View<'_>, path: &[&str], fault: &Fault<'_>) -> v1::RootCause {
    let telling = Telling { view, start: path[0], fault };
    let culprit = fault.culprit(view);
    let mut cause = v1::RootCause {
        chain: path.iter().chain(&fault.chain[1..]).map(|name| telling.name(name)).collect(),
        since: telling.since().map(|seconds| pbjson_types::Timestamp { seconds, nanos: 0 }),
        kind: fault.kind.into(),
        ..Default::default()
    };
    if let Some((last, suspect)) = cause.chain.last_mut().zip(fault.suspect).filter(|_| culprit.is_none()) {
        // Not the service of that name in the stack `default`.
        suspect.subject.clone_into(last);
    }
    if let Some(symptom) = fault.symptom.filter(|_| path.len() == 1) {
        let counts = during(symptom.track, fault.departure);
        cause.failed_share = symptom.fails.then(|| counts.failed_share().into());
        cause.mean_seconds = symptom.is_slow.then(|| counts.mean().into());
        cause.usual_seconds = view.usual(symptom.track).filter(|_| symptom.is_slow).map(|usual| usual.mean.into());
    }

    let mut reason = fault.suspect.map(|suspect| telling.suspect(suspect));
    let mut remark = fault.suspect.and_then(|suspect| telling.way(suspect));
    if let Some(culprit) = culprit.filter(|_| remark.is_none()) {
        let name = telling.name(culprit.name);
        let is_of_lookups = fault.suspect.is_some_and(|suspect| suspect.target(view).is_none());
        let replica = culprit::replica(culprit, fault.harm).filter(|_| !is_of_lookups);
        if let Some(((replica, counts), served)) = replica.zip(culprit.signals.get(Measure::Served, "")) {
            replica.clone_into(&mut cause.replica);
            reason = Some(if fault.harm.failed > 0.0 {
                format!("{replica} fails {} of its requests", percent(counts.failed_share().into()))
            } else {
                format!("{replica} takes {}", telling.time(served, counts))
            });
        }

        remark = culprit::condition(view, culprit, fault.harm).map(|condition| format!("{name}: {condition}"));
        if remark.is_none() && replica.is_none() && !is_of_lookups {
            let unreadable = culprit::unreadable_peers(culprit, fault.harm);
            cause.unreadable_peers = unreadable
                .map(|peer| view.peer(culprit, peer).map_or(peer.to_owned(), |peer| telling.name(peer.name)))
                .take(3)
                .collect();
            if !cause.unreadable_peers.is_empty() {
                remark = Some(format!("{name}'s calls to {} cannot be read", cause.unreadable_peers.join(" and ")));
            } else if telling.is_long_wait() && culprit::is_idle(view, culprit, fault.harm) {
                remark = Some(format!("{name} is idle meanwhile"));
            }
        }
    }
    if let Some(culprit) = culprit.filter(|_| cause.chain.len() > 1) {
        cause.findings = view.evidence.findings.get(culprit.name).cloned().unwrap_or_default();
    }
    cause.message = telling.opening(reason) + &remark.map(|remark| format!("; {remark}")).unwrap_or_default();
    cause
}

impl Telling<'_> {
    fn name(&self, service: &str) -> String {
        self.view.display(self.start, service)
    }

    /// Returns the onset as a Unix time.
    fn since(&self) -> Option<i64> {
        let onset = self.view.unix_time(self.fault.departure.onset);
        let inherited = self.view.evidence.inherited.get(self.fault.chain[0]).filter(|times| times.contains(&onset));
        self.view.knows_past.then(|| inherited.map_or(onset, |times| times.start))
    }

    /// Returns the symptom, its onset and the reason.
    fn opening(&self, reason: Option<String>) -> String {
        let fault = self.fault;
        let since = match self.since() {
            Some(time) => format!("since {}", time_of_day(time)),
            None if fault.symptom.is_some_and(|symptom| symptom.track.usual.is_some()) => "as usual".to_owned(),
            None => "at present".to_owned(),
        };
        let name = self.name(fault.chain[0]);
        if fault.kind == CauseKind::NoContainer {
            return format!("{since}, {name} has no ready container");
        }
        let Some(symptom) = fault.symptom else { return format!("{since}, {}", reason.unwrap_or_default()) };

        let counts = during(symptom.track, fault.departure);
        let share = percent(counts.failed_share().into());
        let because = reason.map(|reason| format!(" because {reason}")).unwrap_or_default();
        if !symptom.fails {
            format!("{name} is slow {since} ({}){because}", self.time(symptom.track, counts))
        } else if symptom.rejects() {
            format!("{name} rejects {share} of its requests {since}{because}")
        } else if counts.unanswered > counts.failed / 2.0 {
            format!("{name} leaves {share} of its requests unanswered {since}{because}")
        } else {
            format!("{name} fails {share} of its requests {since}{because}")
        }
    }

    fn suspect(&self, suspect: Suspect<'_>) -> String {
        let Self { view, fault, .. } = *self;
        let Suspect { track, subject, .. } = suspect;
        let client = self.name(suspect.client.name);
        let peer =
            view.peer(suspect.client, subject).map_or(rules::peer(subject).to_owned(), |peer| self.name(peer.name));
        let own = view.departure(track).unwrap_or(fault.departure);
        let counts = during(track, Departure { onset: own.onset.max(fault.departure.onset).min(own.last), ..own });
        let share = percent(counts.failed_share().into());
        match (suspect.manner, suspect.measure) {
            (Manner::Fails, Measure::Name) => {
                format!("{client} cannot resolve {subject} ({})", rules::dns_fault(&track.fault))
            }
            (Manner::Fails, Measure::Connects) => {
                format!(
                    "{share} of {client}'s connections to {peer} {}",
                    match track.fault.as_str() {
                        "refused" => "are refused",
                        fault => rules::connect_fault(fault),
                    }
                )
            }
            (Manner::Fails, _) if track.rejects(counts) => format!("{peer} rejects {share} of {client}'s requests"),
            (Manner::Fails, _) if counts.unanswered > counts.failed / 2.0 => {
                format!("{share} of {client}'s requests to {peer} get no answer")
            }
            (Manner::Fails, _) => format!("{share} of {client}'s requests to {peer} fail"),
            (Manner::IsSlow, Measure::Queries) => format!("{client}'s DNS queries take {}", self.time(track, counts)),
            (Manner::IsSlow, Measure::Connects) => {
                format!("{client}'s handshakes with {peer} take {}", self.time(track, counts))
            }
            (Manner::IsSlow, _) => format!("{peer} takes {}", self.time(track, counts)),
            (Manner::Rejects, _) => {
                format!("{peer} rejects {} of {client}'s requests", percent(counts.rejected_share().into()))
            }
            (Manner::Hangs, _) => format!("{client}'s requests to {peer} hang"),
            (Manner::IsAbandoned, _) => format!("{peer} does not answer before {client} gives up"),
            (Manner::IsSilent, _) => format!(
                "{client} has made no request to {peer} for {}, usually {} a second",
                seconds(view.seconds_since(track.last).into()),
                number(track.usual.unwrap_or_default().rate)
            ),
        }
    }

    /// Says what is wrong on the way to a peer, which clears the peer itself.
    fn way(&self, suspect: Suspect<'_>) -> Option<String> {
        let from = self.fault.harm.from;
        let peer = self.view.peer(suspect.client, suspect.subject).filter(|_| suspect.manner != Manner::IsSilent);
        let served = peer.and_then(|peer| peer.signals.get(Measure::Served, "")).map(|track| track.since(from));
        let is_peer_well =
            served.is_none_or(|served| served.failed == 0.0 && served.seconds < self.fault.harm.seconds / 4.0);
        let found = self.view.findings(suspect.client, from).find(|finding| match finding.kind() {
            Kind::NotAllowed => finding.subject == suspect.subject,
            Kind::PacketLoss => is_peer_well,
            _ => false,
        });
        found.map(|finding| finding.message.clone())
    }

    fn is_long_wait(&self) -> bool {
        self.fault.suspect.is_some_and(|suspect| {
            let counts = suspect.track.since(self.fault.harm.from);
            suspect.measure == Measure::Calls
                && (suspect.manner == Manner::Hangs || counts.unanswered > 0.0 || counts.mean() >= 1.0)
        })
    }

    fn time(&self, track: &Track, counts: Counts) -> String {
        let usual = self.view.usual(track).map(|usual| format!(", usually {}", seconds(usual.mean.into())));
        seconds(counts.mean().into()) + &usual.unwrap_or_default()
    }
}
