//! The number of replicas of services with `autoscale`, and whether they sleep (ADR 71).
//!
//! It is kept beside the service, so that no `apply` or rollback resets it, and no operator's write conflicts with it.

#[cfg(test)]
mod tests;

use std::{fmt, ops::RangeInclusive};

use serde::{Deserialize, Serialize};
use warren_proto::v1::ScalingPhase;
use warren_spec::Stack;

use super::{
    Availability, Container, Mode, Record as _, Rejection, SCHEMA_20, Service, ServiceSpec, State, events::EventDraft,
    needed_volumes,
};
use crate::{clock::Timestamp, ids::ServiceId};

/// What the autoscaler has made of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scaling {
    /// The revision of its last write.
    pub version: u64,
    /// Whether the service sleeps.
    pub phase: ScalingPhase,
    /// The number of slots, at least 1. While the service is asleep, they keep their last containers.
    pub replicas: u32,
    /// When [`Self::desired`] last changed, or the service last woke.
    pub changed_at: Timestamp,
    /// How and why it did, for people.
    pub last_change: String,
    /// Set while clients that find no ready container are refused. Otherwise they wait for one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<ClientRefusal>,
}

/// Why the clients of a service that may sleep would wait in vain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientRefusal {
    /// No container has become ready in the time that a client waits.
    NotReady,
    /// The next container needs the data of one that may take longer than that to stop.
    Stopping,
}

/// A change of a [`Scaling`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScalingStep {
    /// The service.
    pub service: ServiceId,
    /// The version that the writer saw. The step is rejected if there is another.
    pub version: u64,
    /// The new phase.
    pub phase: ScalingPhase,
    /// The new number of slots.
    pub replicas: u32,
    /// The new refusal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<ClientRefusal>,
    /// The reason, for the event.
    pub why: String,
    /// When it was decided.
    pub at: Timestamp,
}

impl Scaling {
    /// Returns the number of containers that should run.
    pub fn desired(&self) -> u32 {
        if self.phase == ScalingPhase::Asleep { 0 } else { self.replicas }
    }

    /// Returns the phase that follows if the service is needed.
    pub fn woken(&self) -> ScalingPhase {
        match self.phase {
            ScalingPhase::Asleep | ScalingPhase::Waking => ScalingPhase::Waking,
            _ => ScalingPhase::Awake,
        }
    }
}

impl fmt::Display for ClientRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotReady => "no container has become ready in time",
            Self::Stopping => "a container is still stopping, and the next one needs its volumes or files",
        })
    }
}

impl ServiceSpec {
    /// Whether it sleeps when it is idle.
    pub fn may_sleep(&self) -> bool {
        self.autoscale.is_some_and(|autoscale| autoscale.min_replicas == Some(0))
    }

    /// Returns the number of slots that it states or, with `autoscale`, may get; 0 unless it is replicated.
    pub fn max_slots(&self) -> u32 {
        self.autoscale.map_or(self.stated_replicas(), |autoscale| autoscale.max_replicas())
    }

    fn stated_replicas(&self) -> u32 {
        if let Mode::Replicated(replicas) = self.mode { replicas } else { 0 }
    }
}

impl State {
    /// Returns the scaling of a service with `autoscale`.
    pub fn scaling(&self, service: &ServiceId) -> Option<&Scaling> {
        self.scalings.get(service)
    }

    /// The services with `autoscale`, by id.
    pub fn autoscaled(&self) -> impl Iterator<Item = (&Service, &Scaling)> {
        self.scalings.iter().filter_map(|(id, scaling)| Some((&**self.service(id)?, scaling)))
    }

    /// Returns a service's mode, with the number of slots that it has now.
    pub fn mode_of(&self, service: &Service) -> Mode {
        match self.scaling(&service.id) {
            Some(scaling) if service.spec.stated_replicas() > 0 => Mode::Replicated(scaling.replicas),
            _ => service.spec.mode,
        }
    }

    /// Returns whether a service sleeps. One without `autoscale` is awake.
    pub fn phase_of(&self, service: &ServiceId) -> ScalingPhase {
        self.scaling(service).map_or(ScalingPhase::Awake, |scaling| scaling.phase)
    }

    /// Whether the clients of a service wait while it has no ready container, and wake it.
    pub fn holds_clients(&self, service: &Service) -> bool {
        let Some(scaling) = self.scaling(&service.id).filter(|scaling| scaling.refusal.is_none()) else { return false };
        // A container can end at any time, and its node sees that before the leader does.
        let has_begun = || self.containers_of(&service.id).next().is_some();
        let is_on_call = self.schema() >= SCHEMA_20 && service.spec.may_sleep() && !service.spec.is_idle();
        scaling.phase != ScalingPhase::Awake || (is_on_call && has_begun())
    }

    /// Whether a container is the last one of a service that is asleep.
    pub fn sleeps(&self, container: &Container) -> bool {
        self.phase_of(&container.service) == ScalingPhase::Asleep
            && self.containers_of(&container.service).all(|other| other.creation_order() <= container.creation_order())
    }

    /// Whether a service's slots are empty for now, and keep their last containers.
    pub fn is_stopped(&self, service: &Service) -> bool {
        service.spec.stopped || self.phase_of(&service.id) == ScalingPhase::Asleep
    }

    /// Whether a service should have no containers at all.
    pub fn is_idle(&self, service: &Service) -> bool {
        service.spec.is_idle() || self.is_stopped(service)
    }

    /// Returns the revision at which a service or its scaling last changed.
    pub fn version_of(&self, service: &Service) -> u64 {
        self.scaling(&service.id).map_or(service.version, |scaling| scaling.version.max(service.version))
    }

    /// Returns the numbers of replicas that a service with `autoscale` can have while it is awake.
    pub fn replica_bounds(&self, service: &Service) -> Option<RangeInclusive<u32>> {
        let autoscale = service.spec.autoscale?;
        // Admission refuses that, but a rollback can bring a volume back.
        let is_single = self.single_writer_of(&service.stack, &service.spec).is_some();
        let max = if is_single { 1 } else { autoscale.max_replicas().max(1) };
        Some(autoscale.min_replicas().clamp(1, max)..=max)
    }

    /// Names a volume or host path that replicas cannot be assumed to share.
    pub fn single_writer_of(&self, stack: &Stack, spec: &ServiceSpec) -> Option<String> {
        let is_exclusive = |name: &&str| self.volume_named(stack, name).is_some_and(|volume| volume.exclusive);
        let exclusive = needed_volumes(&spec.container).find(is_exclusive);
        let written = self.written_storage(stack, &spec.container).next().filter(|_| !spec.asks_to_start_first());
        exclusive.map(|name| format!("exclusive volume {name}")).or(written.map(|storage| storage.to_string()))
    }

    /// Says why no node could start a container of a service with a volume.
    pub fn obstacle_to_waking(&self, service: &Service) -> Option<String> {
        self.volumes_of(&service.stack, &service.spec.container).find_map(|volume| {
            let node = self.node(volume.node.as_ref()?).filter(|node| !self.is_down(&node.id));
            let why = match node.map(|node| node.availability) {
                Some(Availability::Active) => return None,
                Some(Availability::Cordoned) => "cordoned",
                Some(Availability::Drained) => "drained",
                None => "down or removed",
            };
            Some(format!("the node of its volume {} is {why}", volume.name))
        })
    }

    /// Brings the scaling of a service that is being stored in line with its spec.
    pub(super) fn fit_scaling(&mut self, known: Option<&Service>, service: &Service) {
        let Some(bounds) = self.replica_bounds(service) else {
            self.scalings.remove(&service.id);
            return;
        };
        let stated = service.spec.stated_replicas();
        let stated_before = known.map_or(stated, |known| known.spec.stated_replicas());
        let within_bounds = |replicas: u32| replicas.clamp(*bounds.start(), *bounds.end());
        let Some(scaling) = self.scaling(&service.id) else {
            // A file that gains `autoscale` often loses its `replicas`, which must not stop containers under load.
            let first = Scaling {
                version: self.revision,
                phase: ScalingPhase::Awake,
                replicas: within_bounds(stated.max(stated_before)),
                changed_at: self.at,
                last_change: String::new(),
                refusal: None,
            };
            self.scalings.insert(service.id.clone(), first);
            return;
        };

        let is_raised = stated > stated_before;
        let kept = if stated_before == 0 { 0 } else { scaling.replicas };
        let replicas = within_bounds(if is_raised { kept.max(stated) } else { kept });
        let phase = if service.spec.is_idle() {
            // No client may start it, and `compose start` must.
            ScalingPhase::Awake
        } else if is_raised || !service.spec.may_sleep() {
            scaling.woken()
        } else {
            scaling.phase
        };
        let refusal = scaling.refusal.filter(|_| service.spec.may_sleep() && !service.spec.is_idle());
        self.set_scaling(service, Scaling { phase, replicas, refusal, ..scaling.clone() }, "its spec has changed");
    }

    /// Wakes a service whose new revision must be tried. Returns whether it was not awake.
    pub(crate) fn wake_for_update(&mut self, service: &Service) -> bool {
        let Some(scaling) = self.scaling(&service.id).filter(|scaling| scaling.phase != ScalingPhase::Awake) else {
            return false;
        };
        self.set_scaling(service, Scaling { phase: scaling.woken(), ..scaling.clone() }, "it was updated");
        true
    }

    pub(super) fn scale(&mut self, step: &ScalingStep) -> Result<(), Rejection> {
        let service = self.services.find(&step.service)?.clone();
        let Some(scaling) = self.scaling(&service.id).filter(|scaling| scaling.version == step.version).cloned() else {
            return Err(Rejection::Conflict(service.label()));
        };
        let ScalingStep { phase, replicas, refusal, at, .. } = *step;
        self.at = at;
        self.set_scaling(&service, Scaling { phase, replicas, refusal, ..scaling }, &step.why);
        Ok(())
    }

    fn set_scaling(&mut self, service: &Service, mut after: Scaling, why: &str) {
        let Some(before) = self.scaling(&service.id) else { return };
        after.version = self.revision;
        // A service that is awake wakes if all its containers have ended.
        let has_ended = (before.phase, after.phase) == (ScalingPhase::Awake, ScalingPhase::Waking);
        let (from, to) = (if has_ended { 0 } else { before.desired() }, after.desired());
        if from != to && !service.spec.is_idle() {
            let (kind, what) = match (from, to) {
                (0, _) => ("service.woke", "woke".to_owned()),
                (_, 0) => ("service.slept", "fell asleep".to_owned()),
                _ => ("service.scaled", format!("scaled from {from} to {to}")),
            };
            after.changed_at = self.at;
            after.last_change = format!("{what}: {why}");
            let event = EventDraft::new(kind, &service.id, &service.spec.name, &after.last_change);
            self.emit(event.in_stack(&service.stack));
            if from == 0 {
                self.await_sleeping_dependencies(service);
            }
        }
        self.scalings.insert(service.id.clone(), after);
    }

    /// Has a waking service start after those that wake with it. It waits for no others, as after a crash.
    fn await_sleeping_dependencies(&mut self, service: &Service) {
        let mut sleeping = service.spec.depends_on.clone();
        sleeping.retain(|dependency| {
            let other = self.service_named(&service.stack, &dependency.name);
            other.is_some_and(|other| self.phase_of(&other.id) != ScalingPhase::Awake)
        });
        if !sleeping.is_empty() {
            self.catalogue.start_order.entry(service.id.clone()).or_insert(sleeping);
        }
    }
}
