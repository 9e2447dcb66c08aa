//! What becomes of a service that may sleep while it has no ready container, and of the clients that wait for one.
//!
//! A client waits for [`CLIENT_WAIT`] at most. When the next one would wait in vain, it is refused instead, but never
//! for good: whatever has ended the last container, a later client gets another try.

use std::time::Duration;

use warren_manager_state::{ClientRefusal, Container, Desired, ScalingStep, duration};
use warren_proto::v1::ScalingPhase;
use warren_spec::CLIENT_WAIT;

use super::{ScalingPlan, ServiceRound, Track, Wait};
use crate::dependencies::holding_up_return;

/// Time from a failed wake-up until a client may cause the next one.
pub(super) const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(30);
/// Most containers stop within this time, whatever their timeout.
const USUAL_STOP: Duration = Duration::from_secs(5);
/// The part of a client's wait that is left for the start of the next container.
const USUAL_START: Duration = Duration::from_secs(10);

impl<'a> ServiceRound<'a> {
    /// Keeps the service awake for the next SYN of a client that has waited. Its kernel doubles the pause between them, so
    /// that comes within as long again. The service is kept for [`CLIENT_WAIT`] at most.
    pub(super) fn postpone_sleep(&self, track: &mut Track) {
        let uptime = self.observed.uptime;
        let known = track.longest_wait.take().map(|wait| wait.length_then + (uptime - wait.noted_at));
        let reported = self.observed.calls.get(&self.service.id).map(|call| call.waited);
        let Some(waited) = known.max(reported) else { return };

        if self.scaling.phase == ScalingPhase::Awake && self.answers() {
            track.needed_until = track.needed_until.max(uptime + waited.min(CLIENT_WAIT));
        } else {
            track.longest_wait = Some(Wait { noted_at: uptime, length_then: waited });
        }
    }

    /// Plans for a service that is awake. `None` as long as all is well.
    pub(super) fn follow_outage(&self, track: &mut Track) -> Option<ScalingStep> {
        if !self.service.spec.may_sleep() {
            return None;
        }
        let uptime = self.observed.uptime;
        let is_served = self.reachable().next().is_some();
        let has_container = self.containers().any(Container::is_live);
        let needs_client = !has_container && self.stays_down();
        if is_served || needs_client {
            track.unready_since = uptime;
        }

        if self.scaling.refusal.is_some() {
            let may_try_again = !has_container && uptime - track.stage_since >= PAUSE_AFTER_FAILURE;
            (is_served || may_try_again).then(|| self.enter(ScalingPhase::Awake, None))
        } else if needs_client {
            self.while_down()
        } else {
            let is_overdue = uptime - track.unready_since >= CLIENT_WAIT && self.state.holds_clients(self.service);
            is_overdue.then(|| self.enter(ScalingPhase::Awake, Some(ClientRefusal::NotReady)))
        }
    }

    /// Whether a service without a container may get none by itself: the last one has ended without being told to, or a
    /// wake-up has given up on a dependency. Otherwise it is only between two containers, as in an update.
    fn stays_down(&self) -> bool {
        self.newest().is_some_and(|last| last.desired == Desired::Running)
            || holding_up_return(self.state, self.service).is_some()
    }

    /// A service that has answered and then completed sleeps. Any other is broken until a client wakes it.
    fn while_down(&self) -> Option<ScalingStep> {
        if let Some(why) = self.call() {
            return Some(self.step(ScalingPhase::Waking, self.scaling.replicas, why));
        }
        let last = &self.newest()?.status;
        // A server closes its port before it exits, so its last readiness says nothing.
        let has_answered = last.runtime.ready_ns > 0;
        let has_completed = self.has_ended(self.service) && !last.state.is_failure();
        let may_sleep = self.need().is_none() && self.state.active_deployment(&self.service.id).is_none();
        (has_answered && has_completed && may_sleep).then(|| self.step(ScalingPhase::Asleep, 1, "it has exited".into()))
    }

    fn newest(&self) -> Option<&'a Container> {
        self.containers().max_by_key(|container| container.creation_order())
    }

    /// Returns who waits for the service: a client, or a dependant that is waking.
    fn call(&self) -> Option<String> {
        let mut dependants = self.state.dependants_of(self.service);
        let waking = dependants.find(|dependant| self.state.phase_of(&dependant.id) == ScalingPhase::Waking);
        let client = self.observed.calls.get(&self.service.id).map(|call| call.why.clone());
        client.or_else(|| waking.map(|dependant| format!("{} depends on it", dependant.spec.name)))
    }

    pub(super) fn while_waking(&self, track: &mut Track, plan: &mut ScalingPlan) -> Option<ScalingStep> {
        let uptime = self.observed.uptime;
        if self.answers() {
            return Some(self.enter(ScalingPhase::Awake, None));
        }

        let stopping_for = uptime - track.awake_at;
        let stop_left = self.awaited_stop().map_or(Duration::ZERO, |timeout| timeout.saturating_sub(stopping_for));
        let is_slow = stopping_for >= USUAL_STOP && stop_left + USUAL_START > CLIENT_WAIT;
        let refusal = (is_slow || self.has_stopping_dependency()).then_some(ClientRefusal::Stopping);
        if !stop_left.is_zero() || refusal.is_some() {
            track.unready_since = uptime;
            plan.remarks.insert(self.service.id.clone(), ClientRefusal::Stopping.to_string());
        }

        // After the timeout it is a service without a ready container, and so a problem.
        if uptime - track.unready_since >= CLIENT_WAIT {
            return Some(self.enter(ScalingPhase::Awake, Some(ClientRefusal::NotReady)));
        }
        let step = self.enter(ScalingPhase::Waking, refusal);
        (step.refusal != self.scaling.refusal).then_some(step)
    }

    /// Returns the stop timeout of the container whose end the next one waits for.
    fn awaited_stop(&self) -> Option<Duration> {
        if self.containers().any(Container::is_live) {
            return None;
        }
        let stopping = self.containers().filter(|container| container.holds_resources());
        // The default is too short to matter.
        stopping.filter_map(|container| container.revision.spec.stop_timeout.as_ref().map(duration)).max()
    }

    fn has_stopping_dependency(&self) -> bool {
        let awaited = holding_up_return(self.state, self.service);
        let scaling = awaited.and_then(|unmet| self.state.scaling(&unmet.dependency.id));
        scaling.is_some_and(|scaling| scaling.refusal == Some(ClientRefusal::Stopping))
    }

    fn enter(&self, phase: ScalingPhase, refusal: Option<ClientRefusal>) -> ScalingStep {
        let refusal = refusal.filter(|_| self.service.spec.may_sleep());
        ScalingStep { refusal, ..self.step(phase, self.scaling.replicas, String::new()) }
    }

    fn answers(&self) -> bool {
        self.reachable().any(|container| container.status.answers())
    }

    /// The containers that serve, except on nodes that are down.
    fn reachable(&self) -> impl Iterator<Item = &'a Container> {
        self.serving().filter(|container| !container.node.as_ref().is_some_and(|node| self.state.is_down(node)))
    }
}
