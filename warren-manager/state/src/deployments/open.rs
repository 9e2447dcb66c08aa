//! What a new revision does to the deployments of its service.

use std::{collections::BTreeSet, sync::Arc};

use warren_proto::v1::{DeploymentPhase, DeploymentStrategy, ScalingPhase};

use super::{Baseline, Deployment, DeploymentProgress, Trigger};
use crate::{Container, Desired, Mode, SCHEMA_17, SCHEMA_21, Service, State, ids::ServiceId};

impl State {
    /// Ends the active deployment of a service that has a new revision, and opens another if there are containers to
    /// replace. The service must be stored, and the containers that stay must have the new revision.
    pub(crate) fn open_deployment(&mut self, id: &ServiceId, previous_generation: u64, trigger: Trigger) {
        let Some(service) = self.services.get(id).cloned() else { return };
        let to = service.generation;
        let is_new = to != previous_generation && self.deployment_to(id, to).is_none();
        if !is_new || self.schema() < SCHEMA_17 || service.spec.mode == Mode::Job {
            return;
        }
        self.end_probation(id, &trigger);
        let is_outdated = |it: &Arc<Container>| it.desired == Desired::Running && it.revision.number != to;
        let replaces_any = self.containers_of(id).any(is_outdated);
        let active = self.active_deployment(id).cloned().map(Arc::unwrap_or_clone);
        let is_return =
            matches!(trigger, Trigger::Rollback { .. }) || self.serving(id).any(|it| it.revision.number == to);
        let is_trial = !is_return
            && match trigger {
                Trigger::Change | Trigger::Value { is_renewal: false } => true,
                Trigger::Value { is_renewal: true } => active.as_ref().is_some_and(|it| it.is_trial),
                Trigger::InPlace | Trigger::Rebalance | Trigger::Rollback { .. } => false,
            };
        if is_trial {
            self.mark_unstarted(&service);
        } else if is_return {
            self.unstarted.remove(id);
        }
        // A broken revision must fail now, and not when the next client comes.
        let is_woken = (is_trial || matches!(trigger, Trigger::Rollback { .. })) && self.wake_for_update(&service);
        // A new value does not change the spec that was paused.
        let paused = matches!(trigger, Trigger::Value { .. }) && active.as_ref().is_some_and(|it| it.paused);
        let from = match (active, &trigger) {
            (None, Trigger::InPlace) => return,
            (None, _) => previous_generation,
            (Some(active), Trigger::InPlace | Trigger::Rebalance) => {
                self.deployments.remove(&(id.clone(), active.to));
                return self.put_deployment(Deployment { to, ..active });
            }
            (Some(active), _) => self.supersede(active, to, &trigger),
        };
        if matches!(trigger, Trigger::Rollback { .. }) || replaces_any || is_woken {
            self.put_deployment(Deployment { paused, ..self.new_deployment(&service, from, &trigger, is_trial) });
        }
    }

    /// Ends the probation of a service's previous revision. It has failed if a verdict is the reason for the new one.
    fn end_probation(&mut self, service: &ServiceId, trigger: &Trigger) {
        let Some(mut deployment) = self.probation(service).cloned().map(Arc::unwrap_or_clone) else { return };
        deployment.end_probation();
        if let Trigger::Rollback { verdict: Some(verdict), .. } = trigger {
            deployment.verdict = Some(verdict.clone());
            deployment.end(DeploymentPhase::RolledBack, self.at);
        }
        self.put_ended(deployment);
    }

    fn put_ended(&mut self, mut deployment: Deployment) {
        deployment.baseline.take_if(|_| self.schema() < SCHEMA_21);
        self.put_deployment(deployment);
    }

    /// Records that a service's new revision must wait for its dependencies, even if it replaces no containers.
    pub(crate) fn mark_unstarted(&mut self, service: &Service) {
        if !service.spec.depends_on.is_empty() {
            self.unstarted.insert(service.id.clone());
        }
    }

    /// Whether a service's current revision came with dependencies, and has never had a container.
    pub fn is_unstarted(&self, service: &ServiceId) -> bool {
        self.unstarted.contains(service)
    }

    fn new_deployment(&self, service: &Service, from: u64, trigger: &Trigger, is_trial: bool) -> Deployment {
        let (policy, to) = (service.spec.update_policy(), service.generation);
        // It wakes in the revision that it has slept in, and is then updated like any other.
        let wakes_first = is_trial && self.phase_of(&service.id) == ScalingPhase::Waking;
        let served = self.serving(&service.id).count().max(wakes_first.into());
        let can_divide_traffic = self.starts_first(&service.stack, &service.spec) && served > 0;
        let strategy = if is_trial && can_divide_traffic { policy.strategy } else { DeploymentStrategy::Rolling };
        let is_canary = strategy == DeploymentStrategy::Canary;
        let (phase, restores) = match trigger {
            Trigger::Rollback { restores, .. } => (DeploymentPhase::Rolling, Some(*restores)),
            _ if wakes_first || (is_trial && !service.spec.depends_on.is_empty()) => (DeploymentPhase::Waiting, None),
            _ => (DeploymentPhase::Starting, None),
        };
        Deployment {
            service: service.id.clone(),
            from,
            to,
            version: 0,
            strategy,
            phase,
            phase_since: self.at,
            paused: false,
            steps: if is_canary { policy.canary_steps } else { Vec::new() },
            step: is_canary.into(),
            weight: (strategy != DeploymentStrategy::Rolling).then_some(0),
            promoted_at: None,
            is_trial,
            baseline: if is_trial { self.kept_baseline(&service.id, from) } else { None },
            verdict: None,
            accepted: Vec::new(),
            obstacle: None,
            restores,
            served,
            progress: DeploymentProgress::default(),
            deadline: None,
            started_at: self.at,
            ended_at: None,
            probation_until: None,
            is_failing: false,
        }
    }

    /// Returns the counts of a revision that an earlier deployment has kept. Its containers may be gone.
    fn kept_baseline(&self, service: &ServiceId, revision: u64) -> Option<Box<Baseline>> {
        let earlier = self.deployments_of(service).filter(|it| it.from == revision && self.schema() >= SCHEMA_21);
        earlier.rev().find_map(|it| it.baseline.clone())
    }

    /// Ends a deployment because of the later revision `by`. Returns the revision that is in service.
    fn supersede(&mut self, mut active: Deployment, by: u64, trigger: &Trigger) -> u64 {
        let serves = |revision| self.serving(&active.service).any(|it| it.revision.number == revision);
        let has_replaced_all = active.phase == DeploymentPhase::Rolling
            && serves(active.to)
            && self.serving(&active.service).all(|it| it.revision.number == active.to);
        let is_sound = active.failure().is_none() && !serves(by);
        let has_taken_over = !active.is_trial || (is_sound && (active.weight == Some(100) || has_replaced_all));
        let in_service = if has_taken_over { active.to } else { active.from };
        if serves(by) {
            self.withdraw(&active, |revision| revision != by);
        } else if active.weight.is_some() {
            self.withdraw(&active, |revision| revision != by && (revision == active.to) != has_taken_over);
        }
        if let Trigger::Rollback { verdict, .. } = trigger {
            if verdict.is_none() {
                self.end_starts(&active);
            }
            active.verdict = verdict.clone().or(active.verdict);
            active.end(DeploymentPhase::RolledBack, self.at);
        } else {
            active.end(DeploymentPhase::Superseded, self.at);
        }
        self.put_ended(active);
        in_service
    }

    /// Removes the new containers that are starting, for an operator's rollback. The reconciler would let them finish.
    fn end_starts(&mut self, ended: &Deployment) {
        let is_new_and_starting = |it: &&Arc<Container>| it.revision.number == ended.to && it.status.is_starting();
        for container in self.containers_of(&ended.service).filter(is_new_and_starting).cloned().collect::<Vec<_>>() {
            self.want_removed(&container.id);
        }
    }

    /// Takes the containers of the revisions that have lost out of service, as far as others do their work. This cannot
    /// be left to the reconciler: the weights end with the deployment, and they would get a full share meanwhile.
    fn withdraw(&mut self, ended: &Deployment, has_lost: impl Fn(u64) -> bool) {
        let winners = self.serving(&ended.service).filter(|it| !has_lost(it.revision.number));
        let covered: BTreeSet<_> = winners.map(|it| (it.slot, it.pinned.clone())).collect();
        let is_spare = |it: &Container| {
            let has_no_traffic = ended.weight == Some(if it.revision.number == ended.to { 0 } else { 100 });
            covered.contains(&(it.slot, it.pinned.clone())) || (has_no_traffic && !covered.is_empty())
        };
        let losers = self.containers_of(&ended.service).filter(|it| it.is_live() && has_lost(it.revision.number));
        for container in losers.filter(|it| is_spare(it)).cloned().collect::<Vec<_>>() {
            if container.status.serves() {
                self.want_drained(&container.id);
            } else if !container.status.is_starting() {
                // A container that is starting has no traffic, and the reconciler may let it finish.
                self.want_removed(&container.id);
            }
        }
    }

    /// A service's containers that are ready and stay, on nodes that are not recorded as down.
    fn serving<'a>(&'a self, service: &'a ServiceId) -> impl Iterator<Item = &'a Arc<Container>> {
        let ready = self.containers_of(service).filter(|it| it.is_live() && it.status.serves());
        ready.filter(|it| !it.node.as_ref().is_some_and(|node| self.is_down(node)))
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::v1;

    use super::*;
    use crate::{
        Change, ContainerState,
        clock::Timestamp,
        fixtures::{apply, container, founded, node, observe, put, service},
    };

    #[test]
    fn a_renewal_needs_no_promotion_and_no_new_value_ends_a_pause() {
        use DeploymentStrategy::{Canary, Rolling};

        let (mut state, mut web, at) = (founded(), service("w", "web", 1), Timestamp(1));
        web.spec.update_config.get_or_insert_default().set_strategy(Canary);
        let create = Change::CreateContainer(Box::new(container("c", &web, 1, 1)));
        let assign = Change::Assign { id: "c".into(), node: "n".into(), at };
        apply(&mut state, [Change::RaiseSchema(SCHEMA_17), Change::PutNode(Box::new(node("n", 1, 1)))]);
        apply(&mut state, [put(web.clone()), create, assign, observe("c", "n", ContainerState::Running, 2)]);
        for (trigger, expected) in [
            (Trigger::Value { is_renewal: true }, (Rolling, false)),
            (Trigger::Change, (Canary, false)),
            (Trigger::Value { is_renewal: false }, (Canary, true)),
            (Trigger::Value { is_renewal: true }, (Canary, true)),
        ] {
            web.generation += 1;
            state.services.put(web.clone(), state.revision);
            state.open_deployment(&web.id, web.generation - 1, trigger);
            let opened = state.deployment(&web.id).unwrap();
            assert_eq!((opened.strategy, opened.paused), expected, "revision {}", web.generation);
            let pause = opened.steer(v1::DeploymentAction::Pause, &web, at);
            apply(&mut state, pause);
        }
    }
}
