//! Decides how many replicas a service with `autoscale` has, and when it sleeps and wakes. See ADR 71.
//!
//! ```text
//! Awake <-> FallingAsleep -> Asleep -> Waking -> Awake    when it is idle, and then needed
//! Awake -> Asleep                                         when its containers have completed
//! Awake -> Waking                                         when they have failed, and a client comes
//! ```
//!
//! Unknown is not idle: without reports, nothing is scaled down or put to sleep. Times are the leader's uptime, which no
//! step of its clock disturbs. A new leader begins all waits again.

mod demand;
#[cfg(test)]
mod tests;
mod usage;
mod waking;

use std::{collections::BTreeMap, time::Duration};

use warren_manager_state::{
    ClientRefusal, Container, Desired, Mode, Scaling, ScalingStep, Service, State,
    clock::Timestamp,
    duration,
    ids::{NodeId, ServiceId},
};
use warren_proto::v1::{self, ScalingPhase};
use warren_spec::coarse;

pub use self::demand::unreachable_target;
use self::{demand::Demands, usage::Served};

/// Interval at which the load is sampled, and at which the planner must run.
pub const TICK: Duration = Duration::from_secs(1);
/// A report is used for this long.
pub const REPORT_LASTS: Duration = Duration::from_secs(10);
/// Time in which the last connection arrives at a container, and shows in a report.
const TRANSIT: Duration = Duration::from_secs(1);
/// A service that has not fallen asleep in this time takes clients again, so that they do not depend on the leader.
const PROOF_TIMEOUT: Duration = Duration::from_secs(15);

/// A node's latest report.
#[derive(Clone, Debug)]
pub struct NodeLoad {
    /// The uptime at which it arrived.
    pub at: Duration,
    /// By the ids of the containers.
    pub containers: BTreeMap<String, v1::ContainerLoad>,
}

/// Somebody needs a service now.
#[derive(Clone, Debug)]
pub struct Call {
    /// Who, like "a connection on node a".
    pub why: String,
    /// For how long they have waited already.
    pub waited: Duration,
}

/// What the leader knows beyond the state.
#[derive(Debug)]
pub struct Observed<'a> {
    /// The time for events.
    pub now: Timestamp,
    /// The time for all waits.
    pub uptime: Duration,
    /// What the nodes have reported.
    pub loads: &'a BTreeMap<NodeId, NodeLoad>,
    /// The services that are needed now.
    pub calls: &'a BTreeMap<ServiceId, Call>,
    /// Why no service may sleep, if a node could not wake it.
    pub obstacle: Option<&'a str>,
    /// The latest revision of the state that all nodes follow.
    pub confirmed: u64,
}

/// The autoscaler's decisions.
#[derive(Debug, Default)]
pub struct ScalingPlan {
    /// The changes to write.
    pub steps: Vec<ScalingStep>,
    /// What it sees of each service that is awake, for people.
    pub remarks: BTreeMap<ServiceId, String>,
}

/// The recent past of the services with `autoscale`.
#[derive(Debug, Default)]
pub struct Autoscaler(BTreeMap<ServiceId, Track>);

#[derive(Debug)]
struct Track {
    /// When this changes, the track begins again.
    stage: (ScalingPhase, Option<ClientRefusal>),
    stage_since: Duration,
    /// Since when all nodes have known this phase.
    confirmed_at: Option<Duration>,
    /// Until when anything but its containers' own clients keeps the service awake. This outlasts the stages.
    needed_until: Duration,
    /// The longest wait of a client, or of another call, for a container. This outlasts the stages.
    longest_wait: Option<Wait>,
    /// Since when a container has been due, but not ready. After `CLIENT_WAIT`, clients are refused.
    unready_since: Duration,
    /// When it was last awake, and so about when its containers were told to stop. This outlasts the stages.
    awake_at: Duration,
    demands: Demands,
    served: Served,
}

/// A wait that goes on. It may have begun before this manager's uptime.
#[derive(Clone, Copy, Debug)]
struct Wait {
    noted_at: Duration,
    length_then: Duration,
}

/// One service in one round.
struct ServiceRound<'a> {
    state: &'a State,
    service: &'a Service,
    scaling: &'a Scaling,
    observed: &'a Observed<'a>,
}

// === impl Autoscaler ===

impl Autoscaler {
    /// Plans the next step of each service.
    pub fn plan(&mut self, state: &State, observed: &Observed<'_>) -> ScalingPlan {
        let mut plan = ScalingPlan::default();
        let mut earlier = std::mem::take(&mut self.0);
        for (service, scaling) in state.autoscaled().filter(|(service, _)| !service.spec.is_idle()) {
            let fresh = Track::new(scaling, observed.uptime);
            let mut track = match earlier.remove(&service.id) {
                Some(track) if track.stage == fresh.stage => track,
                Some(Track { needed_until, longest_wait, awake_at, .. }) => {
                    Track { needed_until: needed_until.max(observed.uptime), longest_wait, awake_at, ..fresh }
                }
                None => fresh,
            };
            ServiceRound { state, service, scaling, observed }.plan(&mut track, &mut plan);
            self.0.insert(service.id.clone(), track);
        }
        plan
    }
}

// === impl Track ===

impl Track {
    fn new(scaling: &Scaling, uptime: Duration) -> Self {
        Self {
            stage: (scaling.phase, scaling.refusal),
            stage_since: uptime,
            confirmed_at: None,
            needed_until: uptime,
            longest_wait: None,
            unready_since: uptime,
            awake_at: uptime,
            demands: Demands::default(),
            served: Served::default(),
        }
    }
}

// === impl ServiceRound ===

impl<'a> ServiceRound<'a> {
    fn plan(&self, track: &mut Track, plan: &mut ScalingPlan) {
        if matches!(self.scaling.phase, ScalingPhase::Awake | ScalingPhase::FallingAsleep) {
            track.awake_at = self.observed.uptime;
        }
        self.postpone_sleep(track);

        let step = match self.scaling.phase {
            ScalingPhase::Awake | ScalingPhase::Unspecified => {
                let by_load = self.while_awake(track, plan);
                self.follow_outage(track).or(by_load)
            }
            ScalingPhase::FallingAsleep => self.while_falling_asleep(track),
            ScalingPhase::Asleep => self.need().map(|why| self.step(ScalingPhase::Waking, self.scaling.replicas, why)),
            ScalingPhase::Waking => self.while_waking(track, plan),
        };
        plan.steps.extend(step);
    }

    fn while_awake(&self, track: &mut Track, plan: &mut ScalingPlan) -> Option<ScalingStep> {
        let (replicas, uptime) = (self.scaling.replicas, self.observed.uptime);
        let targets = self.service.spec.autoscale?;
        let usage = self.usage(&mut track.served);
        track.demands.record(uptime, replicas, &targets, usage);
        let mut remarks = Vec::from_iter(track.demands.describe());

        let mut is_idle = false;
        if self.service.spec.may_sleep() {
            match self.idle_for() {
                Ok(idle_for) => {
                    let idle_for = idle_for.min(uptime.saturating_sub(track.needed_until));
                    is_idle = idle_for >= self.idle_after();
                    remarks.push(if idle_for < TICK {
                        "in use".to_owned()
                    } else {
                        format!("idle for {}", coarse(idle_for))
                    });
                }
                Err(why) => {
                    track.needed_until = track.needed_until.max(uptime);
                    remarks.push(format!("does not sleep: {why}"));
                }
            }
        }
        remarks.extend(self.scaling.refusal.map(|why| format!("refuses clients: {why}")));
        plan.remarks.insert(self.service.id.clone(), remarks.join("; "));
        if is_idle {
            return Some(self.step(ScalingPhase::FallingAsleep, replicas, String::new()));
        }

        let (wanted, why) = track.demands.recommend(uptime, &self.state.replica_bounds(self.service)?)?;
        // A deployment's steps and bounds are shares of the slots, and its verdict needs the old containers.
        let is_allowed = wanted > replicas || self.state.active_deployment(&self.service.id).is_none();
        is_allowed.then(|| self.step(ScalingPhase::Awake, wanted, why))
    }

    /// A client may have got through before its node began to hold them, so only later reports prove that there is none.
    fn while_falling_asleep(&self, track: &mut Track) -> Option<ScalingStep> {
        let is_overdue = self.observed.uptime - track.stage_since >= PROOF_TIMEOUT;
        if is_overdue || !self.idle_for().is_ok_and(|idle_for| idle_for >= self.idle_after()) {
            return Some(self.step(ScalingPhase::Awake, self.scaling.replicas, String::new()));
        }
        if self.observed.confirmed < self.scaling.version {
            return None;
        }
        let quiet_at = *track.confirmed_at.get_or_insert(self.observed.uptime) + TRANSIT;
        let is_proven = self.serving().all(|container| self.load_of(container).is_some_and(|(at, _)| at >= quiet_at));
        is_proven.then(|| self.step(ScalingPhase::Asleep, 1, format!("idle for {}", coarse(self.idle_after()))))
    }

    fn step(&self, phase: ScalingPhase, replicas: u32, why: String) -> ScalingStep {
        let Scaling { version, refusal, .. } = *self.scaling;
        ScalingStep { service: self.service.id.clone(), version, phase, replicas, refusal, why, at: self.observed.now }
    }

    fn idle_after(&self) -> Duration {
        let stated = self.service.spec.autoscale.and_then(|autoscale| autoscale.idle_after);
        stated.as_ref().map_or(Duration::MAX, duration)
    }

    /// Returns why the service must run, whether or not it has clients.
    fn need(&self) -> Option<String> {
        let runs = |dependant: &Service| match dependant.spec.mode {
            Mode::Job => self.state.runs_of(&dependant.id).any(|run| run.is_active()),
            _ if self.state.phase_of(&dependant.id) == ScalingPhase::Waking => true,
            _ => !self.state.is_idle(dependant) && !self.has_ended(dependant),
        };
        let dependant = self.state.dependants_of(self.service).find(|dependant| runs(dependant));
        let call = self.observed.calls.get(&self.service.id).map(|call| call.why.clone());
        call.or_else(|| dependant.map(|dependant| format!("{} depends on it", dependant.spec.name)))
            .or_else(|| self.observed.obstacle.map(str::to_owned))
    }

    /// Whether all containers of a service have exited, and none is restarted.
    fn has_ended(&self, service: &Service) -> bool {
        let own = self.state.containers_of(&service.id);
        let mut current =
            own.filter(|it| it.desired == Desired::Running && it.revision.number == service.generation).peekable();
        current.peek().is_some()
            && current.all(|it| !it.is_live() && it.exit().restart_after(&service.spec.restart).is_none())
    }

    /// Returns for how long none of its containers has had a client, or why it must not sleep.
    fn idle_for(&self) -> Result<Duration, String> {
        if let Some(why) = self.need().or_else(|| self.state.obstacle_to_waking(self.service)) {
            return Err(why);
        }
        if self.state.active_deployment(&self.service.id).is_some() {
            return Err("it is being updated".to_owned());
        }
        if self.has_ended(self.service) {
            return Err("it has ended, and the next client starts it again".to_owned());
        }
        // Sleep must not hide a failure. A container that no node has room for is none.
        let mut placed = self.state.containers_of(&self.service.id).filter(|container| container.holds_resources());
        if self.serving().next().is_none() || placed.any(|container| container.is_live() && !container.status.answers())
        {
            return Err("not all its containers are ready".to_owned());
        }
        let times = self.serving().map(|container| self.load_of(container)?.1.idle_for.as_ref().map(duration));
        // `None` is the least.
        times.min().flatten().ok_or_else(|| "a node does not report its requests".to_owned())
    }

    fn containers(&self) -> impl Iterator<Item = &'a Container> + use<'a> {
        self.state.containers_of(&self.service.id).map(AsRef::as_ref)
    }

    fn serving(&self) -> impl Iterator<Item = &'a Container> + use<'a> {
        self.containers().filter(|container| container.is_live() && container.status.serves())
    }

    /// Returns a container's load and when it was reported, unless that is too long ago.
    fn load_of(&self, container: &Container) -> Option<(Duration, &'a v1::ContainerLoad)> {
        let report = self.observed.loads.get(container.node.as_ref()?)?;
        let is_current = self.observed.uptime.saturating_sub(report.at) <= REPORT_LASTS;
        Some((report.at, report.containers.get(container.id.as_str()).filter(|_| is_current)?))
    }
}
