//! Compares the new containers of a deployment with the old ones; see ADR 40.
//!
//! The counts are in the leader's memory; only their [`Baseline`] is stored. Nothing here reads a clock or acts on a
//! verdict.

mod callers;
mod comparison;
mod confirmation;
mod crashes;
mod evidence;
mod figures;
mod growth;
mod handover;
mod judge;
mod probation;
mod rejections;
mod silence;
#[cfg(test)]
mod tests;
mod traffic;
mod witnesses;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use warren_manager_state::{
    Baseline, Container, Deployment, Desired, State,
    clock::Timestamp,
    ids::{ContainerId, NodeId, ServiceId},
};
use warren_measurements::Complaint;
use warren_proto::v1::{self, DeploymentStrategy::Rolling};
use warren_spec::Stack;

use self::{
    evidence::{Evidence, Subject},
    witnesses::Relation,
};

/// The evidence on the deployments that are being judged. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Verdicts(Arc<Mutex<BTreeMap<ServiceId, Evidence>>>);

/// Why a verdict that is not "worse" may be premature.
#[derive(Clone, Copy, Debug, Default)]
pub struct Doubts {
    /// The new containers look broken.
    pub(super) is_suspect: bool,
    /// They look so, and have served without the old ones since this time.
    pub(super) suspect_alone_since: Option<Timestamp>,
    /// Clients have stayed with the old containers until this time.
    pub(super) handed_over_at: Option<Timestamp>,
    /// Since then, they have sent the new ones ample requests, and no caller is to be heard.
    pub(super) is_handover_complete: bool,
    /// This leader knows nothing about the new containers before this time.
    pub(super) first_sample_at: Option<Timestamp>,
    /// On probation: the service has had trouble that its revision does not explain.
    pub(super) has_other_culprit: bool,
}

impl Verdicts {
    /// Judges a deployment by the state, and by the samples so far.
    pub fn of(&self, state: &State, deployment: &Deployment) -> v1::Verdict {
        let Some(service) = state.service(&deployment.service) else { return v1::Verdict::default() };
        let threshold = service.spec.update_policy().failure_threshold_percent;
        let judge = |evidence: &Evidence| {
            let containers = containers(state, &service.id, evidence);
            if deployment.is_on_probation() {
                evidence.probation.unwrap_or_default().confirm(probation::judge(evidence, &containers, threshold))
            } else {
                judge::judge(evidence, &containers, threshold, &deployment.accepted)
            }
        };
        self.read(deployment, judge)
            .unwrap_or_else(|| judge(&Evidence::new(subject(deployment), [], deployment.started_at)))
    }

    /// Returns the reasons to watch a deployment for longer.
    pub fn doubts(&self, deployment: &Deployment) -> Doubts {
        let doubts = self.read(deployment, |evidence| Doubts {
            is_suspect: evidence.is_suspect(),
            suspect_alone_since: evidence.witnesses.changed_at().filter(|_| evidence.looks_broken()),
            handed_over_at: evidence.handover.at,
            is_handover_complete: evidence.handover.is_complete && evidence.callers.services.is_empty(),
            first_sample_at: evidence.first_sample_at,
            has_other_culprit: evidence.probation.is_some_and(|probation| probation.has_other_culprit),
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
        let (mut known, mut has_added) = (std::mem::take(&mut *all), false);
        for deployment in deployments {
            let kept = known.remove(&deployment.service).filter(|evidence| evidence.subject == subject(deployment));
            has_added |= kept.is_none();
            let begin = || {
                let baseline = deployment.baseline.as_deref().copied();
                Evidence::new(subject(deployment), state.containers_of(&deployment.service), now)
                    .with_baseline(baseline)
            };
            let mut evidence = kept.unwrap_or_else(begin);
            if deployment.is_on_probation() {
                evidence.probation.get_or_insert_default();
                // Its callers are free to testify on other deployments.
                evidence.callers.services.clear();
            }
            all.insert(deployment.service.clone(), evidence);
        }
        has_added
    }

    /// Sets the services that call one whose deployment is being judged.
    pub fn set_callers(&self, service: &ServiceId, callers: BTreeSet<ServiceId>) {
        if let Some(evidence) = self.lock().get_mut(service).filter(|evidence| evidence.probation.is_none()) {
            evidence.callers.services = callers;
        }
    }

    /// Sets the requests that a service has had lately, through the ingresses and from anywhere. On probation, they stand in
    /// for those of old containers that have had too few, like one that has woken for the update.
    pub fn set_history(&self, service: &ServiceId, requests: [v1::Attempts; 2]) {
        if let Some(evidence) = self.lock().get_mut(service) {
            evidence.history.get_or_insert(requests);
        }
    }

    /// Returns the qualified names of the services that are being judged, and of their callers.
    pub fn witnesses(&self, state: &State) -> BTreeSet<String> {
        let all = self.lock();
        let services = all.iter().flat_map(|(id, evidence)| evidence.callers.services.iter().chain([id]));
        services.filter_map(|id| Some(state.service(id)?.qualified_name())).collect()
    }

    /// Replaces the complaints of the [witnesses](Self::witnesses).
    pub fn hear(&self, state: &State, complaints: &[Complaint], now: Timestamp) {
        let mut all = self.lock();
        let witnesses = Vec::from_iter(complaints.iter().filter_map(|complaint| {
            let (stack, name) = Stack::split(&complaint.service);
            let witness = &state.service_named(&stack, name)?.id;
            Some((witness, sole_callee(&mut all, witness).is_some(), complaint))
        }));
        for (id, evidence) in all.iter_mut() {
            let Some(name) = state.service(id).map(|service| service.qualified_name()) else { continue };
            if let Some(mut probation) = evidence.probation {
                let mut own = complaints.iter().filter(|complaint| complaint.service == name);
                probation.has_other_culprit |= own.any(|it| probation::has_other_culprit(state, id, evidence, it));
                evidence.probation = Some(probation);
                continue;
            }
            let has_changed = |caller| {
                let mut ends = state.containers_of(caller).map(|container| container.status.finished_at);
                state.active_deployment(caller).is_some() || ends.any(|at| at > Some(evidence.subject.started_at))
            };
            let heard = Vec::from_iter(witnesses.iter().filter_map(|&(witness, has_sole_callee, complaint)| {
                let relation = if witness == id {
                    Relation::Deployed
                } else if !evidence.callers.services.contains(witness) {
                    return None;
                } else if has_sole_callee && !has_changed(witness) {
                    Relation::Caller
                } else {
                    Relation::DisturbedCaller
                };
                Some((relation, complaint))
            }));
            evidence.hear(&name, &heard, state.containers_of(id).map(Arc::as_ref), now);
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

    /// Adds a node's samples to the current period. Ignores those of other containers.
    pub fn record(&self, state: &State, node: &NodeId, samples: Vec<v1::ContainerSample>, now: Timestamp) {
        let mut all = self.lock();
        for sample in samples {
            let id = ContainerId::from(sample.container_id.as_str());
            let dropped = || {
                let last_seen = all.values().find_map(|it| it.originals.get(&id))?;
                Some(Arc::new(Container { desired: Desired::Removed, ..Container::clone(last_seen) }))
            };
            let Some(container) = state.container(&id).cloned().or_else(dropped) else { continue };
            // The failures of a caller that is being deployed itself may be its own.
            if all.get(&container.service).is_none_or(|own| own.probation.is_some())
                && container.node.as_ref() == Some(node)
                && let Some(served) = &sample.served
                && let Some((callee, evidence)) = sole_callee(&mut all, &container.service)
                && !evidence.is_suspended(now)
            {
                let cohort = evidence.called_cohort(state.containers_of(callee).map(Arc::as_ref), now);
                evidence.callers.record(&id, served.clone(), cohort);
            }
            if let Some(evidence) = all.get_mut(&container.service) {
                let rolling = state.active_deployment(&container.service).filter(|it| it.strategy == Rolling);
                evidence.handover.wave_weight = rolling.and_then(|deployment| deployment.weight);
                evidence.record(node, &container, sample, now);
            }
        }
    }

    /// Ends the current period, in which each node should have reported once.
    pub fn end_period(&self, state: &State) {
        for (id, evidence) in self.lock().iter_mut() {
            evidence.refresh(state);
            evidence.end_period();
            if let Some((probation, service)) = evidence.probation.zip(state.service(id)) {
                let threshold = service.spec.update_policy().failure_threshold_percent;
                let assessment = probation::judge(evidence, &containers(state, id, evidence), threshold);
                evidence.probation = Some(probation.after_period(&assessment));
            }
        }
    }

    fn read<T>(&self, deployment: &Deployment, read: impl FnOnce(&Evidence) -> T) -> Option<T> {
        self.lock().get(&deployment.service).filter(|evidence| evidence.subject == subject(deployment)).map(read)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ServiceId, Evidence>> {
        // A panic loses counts, and missing counts decide nothing.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the only judged service that a caller calls. Of several, any may be at fault.
fn sole_callee<'a>(
    all: &'a mut BTreeMap<ServiceId, Evidence>,
    caller: &ServiceId,
) -> Option<(&'a ServiceId, &'a mut Evidence)> {
    let mut callees = all.iter_mut().filter(|(_, evidence)| evidence.callers.services.contains(caller));
    callees.next().filter(|_| callees.next().is_none())
}

/// Returns a service's containers, and the original ones that the state has dropped.
fn containers<'a>(state: &'a State, service: &'a ServiceId, evidence: &'a Evidence) -> Vec<&'a Container> {
    let dropped = evidence.originals.values().filter(|original| state.container(&original.id).is_none());
    state.containers_of(service).chain(dropped).map(Arc::as_ref).collect()
}

fn subject(deployment: &Deployment) -> Subject {
    Subject { from: deployment.from, to: deployment.to, started_at: deployment.started_at }
}
