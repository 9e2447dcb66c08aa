//! The input of a diagnosis, and the faults that it has.
//!
//! Whatever shows a share or a colour for a service or an edge asks here, so all views agree. Nothing is decided in this
//! file but which signal stands for a service: its requests are counted both at the ingress and at its containers, and
//! the worse of the two faults is that of the service.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use warren_proto::v1::{self, Severity};

use crate::{
    clock::{Moment, STEP, Seconds},
    fault::{Fault, FaultKind},
    judge::{Vantage, current_fault},
    signals::{Departure, Measure, ServiceSignals, Signals, Track},
};

/// All that a diagnosis reads. Names are qualified.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Evidence<'a> {
    /// The measurements over time.
    pub signals: Cow<'a, Signals>,
    /// The time on their clock.
    pub now: Seconds,
    /// The seconds from their clock to Unix time.
    pub clock_offset: i64,
    /// Each service's findings, for the limits and events that are no signals.
    pub findings: BTreeMap<String, Vec<v1::Finding>>,
    /// The services that are expected to run, and whose nodes report.
    pub running: BTreeSet<String>,
    /// For those of them that have a ready container: the Unix time since which the oldest has been ready.
    #[serde(default)]
    pub ready_since: BTreeMap<String, i64>,
    /// For the running services: the Unix time at which their latest deployment began.
    #[serde(default)]
    pub deployed_at: BTreeMap<String, i64>,
    /// For the services that were in trouble under an earlier leader: the Unix times from the onset until this one has
    /// had reports. An onset within them is that one.
    #[serde(default)]
    pub inherited: BTreeMap<String, Range<i64>>,
    /// Faults that have not shown within this time are left out.
    pub window: Option<Seconds>,
    /// Whether these are the services of a cluster, rather than the workloads of one machine.
    pub has_stacks: bool,
}

/// How the latest requests to a service have ended. That matters once its clients have given up: then it has no fault,
/// but is not known to work either.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastRequests {
    /// None has succeeded since a fault that was at least a warning.
    Failed {
        /// The time since the last one.
        age: Duration,
    },
    /// One has succeeded since any such fault.
    Succeeded,
    /// These signals have seen none succeed, and no such fault.
    Unknown,
}

/// The fault of one of the two signals of a service's own requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Symptom<'a> {
    pub(crate) track: &'a Track,
    pub(crate) vantage: Vantage,
    pub(crate) fault: Fault,
}

impl Evidence<'_> {
    /// Returns the fault of the requests that a service receives.
    #[must_use]
    pub fn fault_of_requests(&self, service: &str) -> Option<v1::Fault> {
        let symptom = self.symptom(self.signals.services.get(service)?)?;
        Some(self.to_proto(service, &symptom.fault))
    }

    /// Returns the fault of a service's requests, as far as it concerns those through the ingress.
    #[must_use]
    pub fn fault_at_ingress(&self, service: &str) -> Option<v1::Fault> {
        let signals = self.signals.services.get(service)?;
        // Only the containers' kernels count rejections.
        let rejecting = self.symptom(signals).filter(|symptom| symptom.fault.kind == FaultKind::Rejecting);
        let fault = match rejecting {
            Some(symptom) => symptom.fault,
            None => current_fault(signals.get(Measure::Ingress, "")?, Vantage::Ingress, self.moment())?,
        };
        Some(self.to_proto(service, &fault))
    }

    /// Whether the [fault of a service's requests](Self::fault_of_requests) is that of those through the ingress.
    #[must_use]
    pub fn is_fault_at_ingress(&self, service: &str) -> bool {
        let symptom = self.signals.services.get(service).and_then(|signals| self.symptom(signals));
        symptom.is_some_and(|symptom| symptom.vantage == Vantage::Ingress)
    }

    /// Returns the fault of a service's connections to a peer, or of its requests on them, whichever is worse.
    #[must_use]
    pub fn fault_of_calls(&self, client: &str, peer: &str) -> Option<v1::Fault> {
        let signals = self.signals.services.get(client)?;
        let of_calls =
            signals.get(Measure::Calls, peer).and_then(|calls| current_fault(calls, Vantage::Client, self.moment()));
        // The client may not have expected the responses that it has missed.
        let of_calls = of_calls.filter(|fault| !fault.fails() || !fault.counts.is_unreadable());
        let faults = [of_calls, self.fault_of_connects(signals, peer)].into_iter().flatten();
        let worst = faults.max_by_key(|fault| (fault.fails(), fault.severity))?;
        Some(self.to_proto(client, &worst))
    }

    /// Says how the latest requests to a service have ended.
    #[must_use]
    pub fn last_requests(&self, service: &str) -> LastRequests {
        let tracks = || self.signals.services.get(service).into_iter().flat_map(ServiceSignals::requests);
        for (vantage, track) in tracks() {
            let is_serious = |fault: &&Fault| fault.fails() && fault.severity >= Severity::Warning;
            let Some(fault) = track.last_fault.as_deref().filter(is_serious) else { continue };
            // Any client's success will do: the ingress may get no further request, or be gone. But the other signal
            // may be reported an interval later.
            let has_succeeded_since = tracks().any(|(other, track)| {
                let lag = if other == vantage { 0 } else { self.signals.interval + STEP };
                track.last_success().is_some_and(|success| success >= fault.departure.last + lag)
            });
            if !has_succeeded_since {
                return LastRequests::Failed { age: Duration::from_secs(self.now.saturating_sub(track.last).into()) };
            }
        }
        let has_succeeded = tracks().any(|(_, track)| track.last_success().is_some());
        if has_succeeded { LastRequests::Succeeded } else { LastRequests::Unknown }
    }

    pub(crate) fn moment(&self) -> Moment {
        Moment { now: self.now, interval: self.signals.interval }
    }

    /// Returns the fault that stands for a service.
    pub(crate) fn symptom<'a>(&self, service: &'a ServiceSignals) -> Option<Symptom<'a>> {
        Symptom::worst(service, |track, vantage| current_fault(track, vantage, self.moment()))
    }

    /// Returns the fault of a service's attempts to connect to a peer, unless a later call has got through.
    pub(crate) fn fault_of_connects(&self, client: &ServiceSignals, peer: &str) -> Option<Fault> {
        let fault = current_fault(client.get(Measure::Connects, peer)?, Vantage::Client, self.moment())?;
        self.still_misses(client, peer, fault.departure).then_some(fault)
    }

    /// Whether a client's failures to resolve, reach or call a peer go on.
    ///
    /// The judge takes a fault for over after a few successes. But one connection that succeeds may be kept for ever,
    /// and look-ups that succeed are not counted by name. So the calls to the peer must tell.
    pub(crate) fn still_misses(&self, client: &ServiceSignals, peer: &str, failures: Departure) -> bool {
        let after = failures.last + self.signals.interval + 1;
        let is_mended = client.get(Measure::Calls, peer).is_some_and(|calls| calls.since(after).has_success());
        !is_mended && self.moment().is_recent(failures.last)
    }

    /// Converts a time on the clock of the signals.
    #[must_use]
    pub fn unix_time(&self, time: Seconds) -> i64 {
        i64::from(time) + self.clock_offset
    }

    /// Returns the onset of a service's departure as a Unix time, which may be under an earlier leader.
    pub(crate) fn unix_onset(&self, service: &str, departure: Departure) -> i64 {
        let onset = self.unix_time(departure.onset);
        match self.inherited.get(service) {
            Some(times) if times.contains(&onset) => times.start,
            _ => onset,
        }
    }

    pub(crate) fn to_proto(&self, service: &str, fault: &Fault) -> v1::Fault {
        let onset = pbjson_types::Timestamp { seconds: self.unix_onset(service, fault.departure), nanos: 0 };
        v1::Fault {
            severity: fault.severity.into(),
            since: (!fault.is_chronic).then_some(onset),
            failed_share: fault.fails().then(|| fault.counts.failed_share().into()),
            mean_seconds: fault.is_slow.then(|| fault.counts.mean().into()),
            usual_seconds: fault.usual_mean.filter(|_| fault.is_slow).map(f64::from),
            is_rejecting: fault.kind == FaultKind::Rejecting,
        }
    }
}

impl<'a> Symptom<'a> {
    /// Returns the worse of the faults that `judge` finds in a service's requests. Of two alike, that at the ingress.
    pub(crate) fn worst(service: &'a ServiceSignals, judge: impl Fn(&Track, Vantage) -> Option<Fault>) -> Option<Self> {
        let symptoms = service
            .requests()
            .filter_map(|(vantage, track)| Some(Self { track, vantage, fault: judge(track, vantage)? }));
        symptoms.max_by_key(|Self { fault, vantage, .. }| {
            // What is new and noticeable comes before what has always been so.
            (fault.is_noticeable, fault.severity, fault.fails(), *vantage == Vantage::Ingress)
        })
    }
}
