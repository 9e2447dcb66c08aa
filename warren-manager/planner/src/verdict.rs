//! Decides whether the new containers of a deployment do worse than the old ones; see ADR 40.
//!
//! A verdict is "worse", "no worse" or "inconclusive", with a sentence like "41 % of 212 requests failed, before 0 %".
//! docs/reference/deployments.md has the rules as users see them. Nothing here reads a clock or acts on a verdict.
//!
//! # Terms
//!
//! - A **cohort** is either the old or the new containers of a deployment.
//! - A **period** is the time in which each node reports once: a second, or more above 200 nodes. The cohorts are
//!   compared period by period, so that an outage that hits both cancels out.
//! - The **baseline** is what the old cohort has counted earlier. The new cohort is compared with it while the old one
//!   has no traffic. The [`Baseline`] is stored with the deployment; all other counts are only in the leader's memory.
//! - The **handover** is the moment at which clients that keep their connections must leave the old cohort, because it
//!   stops. Until then, the new cohort may have had hardly a request.
//! - A **complaint** is what the diagnosis says about a service that is in trouble now: since when, and which service
//!   is the culprit (ADR 69).
//! - **Probation** is the time after a deployment that has succeeded without enough requests, in which it is still
//!   judged and can be rolled back (ADR 75).
//! - The **threshold** is the rise in the share of failures that a service tolerates: its `failureThresholdPercent`.
//!
//! # Method
//!
//! 1. [`Verdicts::follow`] keeps one `Evidence` for each deployment that is being judged.
//! 2. [`Verdicts::record`] turns the nodes' cumulative samples into operations and failures of each cohort, for each
//!    signal: requests, rejections, slow requests, DNS queries and connections.
//! 3. [`Verdicts::end_period`] adds these counts to a sequential test for each signal.
//! 4. [`Verdicts::set_complaints`] notes which complaints began with the deployment and have no other culprit.
//! 5. [`Verdicts::of`] returns "worse" if a test, the crashes, a hang or such a complaint says so. Missing data never
//!    makes a version worse.
//! 6. [`Verdicts::doubts`] tells the updater what is not proven yet, but worth a longer watch.
//!
//! # Modules
//!
//! | job | modules |
//! |---|---|
//! | statistics | `cohort`, `ratio`, `significance`, `comparison` |
//! | collecting counts | `routing`, `evidence`, `growth` |
//! | requests | `traffic`, `latency`, `rejections`, `silence`, `soundness` |
//! | other evidence | `crashes`, `callers`, `attribution`, `handover`, `company` |
//! | results | `decision`, `probation`, `confirmation`, `wording`, `figures` |

mod attribution;
mod callers;
mod cohort;
mod company;
mod comparison;
mod confirmation;
mod crashes;
mod decision;
mod evidence;
mod figures;
mod growth;
mod handover;
mod latency;
mod probation;
mod ratio;
mod rejections;
mod routing;
mod significance;
mod silence;
mod soundness;
#[cfg(test)]
mod tests;
mod traffic;
mod wording;

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use warren_manager_state::{
    Baseline, Container, Deployment, State,
    clock::Timestamp,
    ids::{ContainerId, NodeId, ServiceId},
};
use warren_measurements::Complaint;
use warren_proto::v1::{self, DeploymentStrategy::Rolling};
use warren_spec::Stack;

use self::{
    cohort::DeploymentKey,
    company::StackChanges,
    evidence::{Evidence, RequestHistory},
    routing::EvidenceByService,
    soundness::Soundness,
};

/// The evidence on the deployments that are being judged. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Verdicts(Arc<Mutex<EvidenceByService>>);

/// Why a verdict that is not "worse" may be premature.
#[derive(Clone, Copy, Debug, Default)]
pub struct Doubts {
    /// Whether the new containers look broken, or a backup has interrupted their watch.
    pub(super) is_suspect: bool,
    /// The time of the latest change of containers, if the new ones look broken. At the end of a deployment, they have
    /// served without the old ones since then.
    pub(super) suspect_alone_since: Option<Timestamp>,
    /// The time of the handover, if clients have stayed with the old containers.
    pub(super) handed_over_at: Option<Timestamp>,
    /// Whether the new containers have had ample requests since the handover, and no caller could still complain.
    pub(super) is_handover_complete: bool,
    /// When this leader got its first sample of a new container. It knows nothing about them before that time.
    pub(super) first_sample_at: Option<Timestamp>,
    /// On probation: whether the service has had trouble that its revision does not explain.
    pub(super) has_other_culprit: bool,
    /// On probation: whether it has worked for so long that a fault from now on would not be its revision's.
    pub(super) has_started_well: bool,
    /// Whether nearly all of the new containers' latest requests have failed; `None` if this leader has counted none.
    pub(super) is_failing: Option<bool>,
}

impl Verdicts {
    /// Judges a deployment by the state, and by the samples so far.
    pub fn of(&self, state: &State, deployment: &Deployment) -> v1::Verdict {
        let Some(service) = state.service(&deployment.service) else { return v1::Verdict::default() };
        let threshold_percent = service.spec.update_policy().failure_threshold_percent;
        let decide = |evidence: &Evidence| {
            let containers = containers(state, &service.id, evidence);
            if deployment.is_on_probation() {
                let assessment = probation::assess(evidence, &containers, threshold_percent);
                evidence.probation.unwrap_or_default().confirm(assessment)
            } else {
                decision::decide(evidence, &containers, threshold_percent, &deployment.accepted)
            }
        };
        // Crashes are in the state, so they can decide before there is any evidence.
        self.read(deployment, decide)
            .unwrap_or_else(|| decide(&Evidence::new(DeploymentKey::of(deployment), [], deployment.started_at)))
    }

    /// Returns the reasons to watch a deployment for longer.
    pub fn doubts(&self, deployment: &Deployment) -> Doubts {
        let doubts = self.read(deployment, |evidence| Doubts {
            is_suspect: evidence.is_suspect(),
            suspect_alone_since: if evidence.looks_broken() { evidence.attribution.last_change_at() } else { None },
            handed_over_at: evidence.handover.at,
            is_handover_complete: evidence.handover.is_complete && evidence.callers.services.is_empty(),
            first_sample_at: evidence.first_sample_at,
            has_other_culprit: evidence.probation.is_some_and(|probation| probation.has_other_culprit),
            has_started_well: evidence.has_started_well,
            is_failing: Some(&evidence.main_traffic().soundness)
                .filter(|it| it.has_new_counts())
                .map(Soundness::does_new_fail),
        });
        doubts.unwrap_or_default()
    }

    /// Returns the counts of a deployment's old containers, for the next leader.
    pub fn baseline(&self, deployment: &Deployment) -> Option<Baseline> {
        self.read(deployment, Evidence::baseline)
    }

    /// Returns the counts behind the verdict on a service's deployment, while it is being judged.
    pub fn figures(&self, state: &State, service: &ServiceId) -> Option<v1::CompareRevisionsResponse> {
        self.lock().get(service).map(|evidence| figures::figures(evidence, &containers(state, service, evidence)))
    }

    /// Keeps evidence on exactly these deployments. Returns whether one of them had none yet.
    pub fn follow(&self, state: &State, deployments: &[&Arc<Deployment>], now: Timestamp) -> bool {
        let mut all = self.lock();
        let mut previous = std::mem::take(&mut *all);
        let mut has_added = false;
        for deployment in deployments {
            let key = DeploymentKey::of(deployment);
            let mut evidence = match previous.remove(&deployment.service) {
                Some(evidence) if evidence.key == key => evidence,
                // Evidence on an earlier deployment of the service says nothing about this one.
                _ => {
                    has_added = true;
                    let stored_baseline = deployment.baseline.as_deref().copied();
                    Evidence::new(key, state.containers_of(&deployment.service), now).with_baseline(stored_baseline)
                }
            };
            if deployment.is_on_probation() {
                evidence.probation.get_or_insert_default();
                // Callers do not count on probation. Without this callee, they can count for another deployment.
                evidence.callers.services.clear();
            }
            all.insert(deployment.service.clone(), evidence);
        }
        has_added
    }

    /// Sets the services that call one whose deployment is being judged. Does nothing on probation.
    pub fn set_callers(&self, service: &ServiceId, callers: BTreeSet<ServiceId>) {
        let mut all = self.lock();
        let Some(evidence) = all.get_mut(service) else { return };
        if evidence.probation.is_none() {
            evidence.callers.services = callers;
        }
    }

    /// Sets the requests that a service has had lately: first those through the ingresses, then those from anywhere.
    /// Only the first call for a deployment has an effect.
    ///
    /// On probation, they stand in for those of old containers that have had too few, like one that has woken for the
    /// update.
    pub fn set_history(&self, service: &ServiceId, requests: [v1::Attempts; 2]) {
        let [forwarded, served] = requests;
        if let Some(evidence) = self.lock().get_mut(service) {
            evidence.history.get_or_insert(RequestHistory { forwarded, served });
        }
    }

    /// Returns the qualified names of the services that are being judged, and of their callers.
    pub fn observed_services(&self, state: &State) -> BTreeSet<String> {
        let all = self.lock();
        let services = all.iter().flat_map(|(id, evidence)| evidence.callers.services.iter().chain([id]));
        services.filter_map(|id| Some(state.service(id)?.qualified_name())).collect()
    }

    /// Replaces the complaints of the [observed services](Self::observed_services).
    pub fn set_complaints(&self, state: &State, complaints: &[Complaint], now: Timestamp) {
        let mut all = self.lock();
        let resolved = routing::resolve_complaints(&all, state, complaints);
        for (id, evidence) in all.iter_mut() {
            let Some(service) = state.service(id) else { continue };
            let name = service.qualified_name();
            if let Some(mut probation) = evidence.probation {
                // On probation, a complaint can only excuse the new revision.
                let mut own = complaints.iter().filter(|complaint| complaint.service == name);
                probation.has_other_culprit |=
                    own.any(|complaint| probation::has_other_culprit(state, id, evidence, complaint));
                evidence.probation = Some(probation);
            } else {
                let related = routing::related_complaints(state, id, evidence, &resolved);
                evidence.set_complaints(&name, &related, state.containers_of(id).map(Arc::as_ref), now);
            }
        }
    }

    /// Ignores the samples of a stack's deployments until a time, because a backup pauses one of its services.
    pub fn suspend(&self, state: &State, stack: &Stack, until: Timestamp) {
        for (id, evidence) in self.lock().iter_mut() {
            if state.service(id).is_some_and(|service| service.stack == *stack) {
                evidence.suspend(until);
            }
        }
    }

    /// Adds a node's samples to the current period. Ignores those of services that are not observed.
    pub fn record(&self, state: &State, node: &NodeId, samples: Vec<v1::ContainerSample>, now: Timestamp) {
        let mut all = self.lock();
        for sample in samples {
            let id = ContainerId::from(sample.container_id.as_str());
            let Some(container) = routing::find_container(&all, state, &id) else { continue };
            routing::record_for_callee(&mut all, state, node, &container, &sample, now);
            if let Some(evidence) = all.get_mut(&container.service) {
                evidence.handover.wave_weight = wave_weight(state, &container.service);
                evidence.record(node, &container, &sample, now);
            }
        }
    }

    /// Ends the current period, in which each node should have reported once.
    pub fn end_period(&self, state: &State) {
        let changes = StackChanges::new(state);
        for (id, evidence) in self.lock().iter_mut() {
            evidence.refresh(state);
            if let Some((deployment, service)) = state.deployment(id).zip(state.service(id)) {
                evidence.company = changes.company_of(deployment, &service.stack);
            }
            evidence.end_period();

            // On probation a verdict must last, so it is noted after every period.
            let Some(probation) = evidence.probation else { continue };
            let Some(service) = state.service(id) else { continue };
            let threshold_percent = service.spec.update_policy().failure_threshold_percent;
            let assessment = probation::assess(evidence, &containers(state, id, evidence), threshold_percent);
            evidence.has_started_well |= probation::has_started_well(evidence, threshold_percent);
            evidence.probation = Some(probation.after_period(&assessment));
        }
    }

    /// Reads the evidence on a deployment; `None` if there is none, or only on another deployment of its service.
    fn read<T>(&self, deployment: &Deployment, read: impl FnOnce(&Evidence) -> T) -> Option<T> {
        let key = DeploymentKey::of(deployment);
        self.lock().get(&deployment.service).filter(|evidence| evidence.key == key).map(read)
    }

    fn lock(&self) -> MutexGuard<'_, EvidenceByService> {
        self.0.lock()
    }
}

/// Returns a service's containers, and the original ones that the state has dropped.
fn containers<'a>(state: &'a State, service: &'a ServiceId, evidence: &'a Evidence) -> Vec<&'a Container> {
    let dropped = evidence.originals.values().filter(|original| state.container(&original.id).is_none());
    state.containers_of(service).chain(dropped).map(Arc::as_ref).collect()
}

/// Returns the percentage of the traffic to which a rolling update limits its new containers, if it does.
fn wave_weight(state: &State, service: &ServiceId) -> Option<u32> {
    let deployment = state.active_deployment(service)?;
    if deployment.strategy == Rolling { deployment.weight } else { None }
}
