//! A service with a controller, agents and a clock, for tests of deployments.

use warren_manager_state::{Baseline, Deployment, Readiness};
use warren_proto::v1::{DeploymentAction, DeploymentPhase, VerdictOutcome, VerdictReason};

use super::*;
use crate::verdict::Doubts;

/// Milliseconds between two rounds. Starting, draining and stopping a container take one round each.
const TICK: u64 = 250;

pub(super) struct Rig {
    pub(super) world: World,
    pub(super) leads_since: Timestamp,
    /// Whether the leader has heard from no node yet.
    pub(super) is_unheard: bool,
    pub(super) verdict: VerdictOutcome,
    pub(super) baseline: Option<Baseline>,
    pub(super) doubts: Doubts,
    /// The most containers that have had a node at a time, and the fewest slots that have served, since the update.
    pub(super) extremes: (usize, usize),
}

impl Rig {
    /// Runs revision 1 on three nodes. `config` is the content of an `UpdateConfig` in JSON.
    pub(super) fn new(replicas: u32, config: &str) -> Self {
        Self::shaped(SCHEMA, replicas, config, |_| {})
    }

    pub(super) fn shaped(schema: u32, replicas: u32, config: &str, shape: impl FnOnce(&mut Service)) -> Self {
        let (mut world, mut web) = (World::of_schema(schema, &["a", "b", "c"]), service("s", "web", replicas));
        web.spec.update_config = Some(serde_json::from_str(&format!("{{{config}}}")).expect("an UpdateConfig"));
        shape(&mut web);
        apply(&mut world.state, [put(web)]);
        let verdict = VerdictOutcome::Inconclusive;
        let mut rig = Self {
            world,
            leads_since: Timestamp(0),
            is_unheard: false,
            verdict,
            baseline: None,
            doubts: Doubts::default(),
            extremes: (0, 0),
        };
        rig.run(10);
        rig
    }

    pub(super) fn service(&self) -> Service {
        Service::clone(self.world.state.service(&"s".into()).expect("it exists"))
    }

    pub(super) fn edit(&mut self, change: impl FnOnce(&mut Service)) {
        let mut web = self.service();
        change(&mut web);
        apply(&mut self.world.state, [put(web)]).remove(0).expect("accepted");
    }

    /// Changes the image. `huge` fits on no node, `slow` is pulled for ever, and `brief` fails once it is ready.
    /// `sick` is unhealthy, `done` exits with 0 before it is ready, and `migrating` is starting until a test ends that.
    pub(super) fn update(&mut self, image: &str) {
        self.extremes = (0, usize::MAX);
        self.edit(|web| {
            web.generation += 1;
            Arc::make_mut(&mut web.spec.container).image = image.to_owned();
            if image == "huge" {
                web.spec.resources.reservations.cpu_millis = 1_000_000;
            }
        });
    }

    pub(super) fn deployment(&self) -> &Deployment {
        self.world.state.deployment(&"s".into()).expect("a deployment")
    }

    pub(super) fn message_of(&self, revision: u64) -> String {
        self.world.state.deployment_to(&"s".into(), revision).expect("a deployment").message()
    }

    pub(super) fn steer(&mut self, action: DeploymentAction) -> Result<(), String> {
        let change = self.deployment().steer(action, &self.service(), Timestamp(self.world.now))?;
        apply(&mut self.world.state, [change]).remove(0).map(drop).map_err(|rejection| rejection.to_string())
    }

    pub(super) fn events(&self) -> Vec<&str> {
        self.world.state.events().filter_map(|event| event.kind.strip_prefix("deployment.")).collect()
    }

    /// Counts the containers of each of these revisions that serve.
    pub(super) fn serving<const N: usize>(&self, revisions: [u64; N]) -> [usize; N] {
        let live = self.world.live();
        revisions.map(|number| live.iter().filter(|it| it.revision.number == number && it.status.serves()).count())
    }

    pub(super) fn crash_all_of(&mut self, revision: u64) {
        for container in self.world.live().iter().filter(|it| it.revision.number == revision && it.node.is_some()) {
            self.world.fail(&container.id);
        }
    }

    /// Lets a manager lead that has restored the state from a snapshot.
    pub(super) fn change_leader(&mut self) {
        self.world.state = State::from_bytes(&self.world.state.to_bytes().expect("bytes")).expect("a state");
        (self.leads_since, self.verdict) = (Timestamp(self.world.now), VerdictOutcome::Inconclusive);
        self.baseline = None;
    }

    fn health(&self, node: &NodeId) -> Health {
        if self.is_unheard { Health::Unknown } else { self.world.health(node) }
    }

    /// Returns what the controller would write now.
    pub(super) fn plan(&mut self) -> Vec<Change> {
        let moment = Moment { now: Timestamp(self.world.now), leads_since: self.leads_since };
        let (reason, message) = match self.verdict {
            VerdictOutcome::Worse => (VerdictReason::RequestFailures, "requests failed".to_owned()),
            _ => (VerdictReason::Unspecified, format!("{} requests", self.world.now)),
        };
        let verdict = v1::Verdict { outcome: self.verdict.into(), reason: reason.into(), message };
        let standing = |node: &NodeId| self.health(node).into();
        let insight = Insight {
            judge: &|_| Some(verdict.clone()),
            doubts: &|_| self.doubts,
            baseline: &|_| self.baseline,
            lost_blobs: &BTreeMap::new(),
        };
        let plan = plan_stale(&self.world.state, &Stale::All, &standing, insight, moment);
        let new_id = |_: &Creation| {
            self.world.made += 1;
            ContainerId::from(format!("c{:05}", self.world.made))
        };
        plan.into_changes(&self.world.state, new_id, moment.now)
    }

    pub(super) fn tick(&mut self) {
        let (changes, at) = (self.plan(), Timestamp(self.world.now));
        let replies = apply(&mut self.world.state, changes.clone());
        assert!(replies.iter().all(Result::is_ok), "{replies:?} to {changes:?}");
        let placed = scheduler::plan(&self.world.state, |node| self.health(node));
        let world = &mut self.world;
        apply(&mut world.state, placed.assignments.into_iter().map(|(id, node)| Change::Assign { id, node, at }));
        let refused = world.live().into_iter().filter(|it| it.status.state == ContainerState::New);
        apply(&mut world.state, refused.map(|it| Change::Refuse { id: it.id.clone(), message: "no room".into(), at }));

        let serving = world.live().into_iter().filter(|it| it.status.serves());
        let slots: BTreeSet<_> = serving.map(|it| (it.slot, it.pinned.clone())).collect();
        self.extremes = (self.extremes.0.max(world.reachable()), self.extremes.1.min(slots.len()));

        world.now += TICK;
        let reports = world.state.containers().filter(|it| it.holds_resources()).filter_map(|it| {
            let node = it.node.as_ref().filter(|node| world.health(node) == Health::Ready)?;
            let state = match it.revision.spec.image.as_str() {
                _ if it.desired == Desired::Removed => ContainerState::Shutdown,
                "slow" => ContainerState::Preparing,
                _ if world.state.awaited_predecessor(it).is_some() => return Some(prepared(it, world.now)),
                "done" => ContainerState::Complete,
                "brief" if it.status.serves() => ContainerState::Failed,
                _ => ContainerState::Running,
            };
            (state != it.status.state).then(|| match it.revision.spec.image.as_str() {
                "sick" | "done" => unhealthy(it, state, world.now),
                "migrating" if state == ContainerState::Running => not_listening(it, true, world.now),
                _ => observe(it.id.as_str(), node.as_str(), state, world.now),
            })
        });
        let reports: Vec<_> = reports.collect();
        apply(&mut world.state, reports);
        world.nodes_confirm();
    }

    pub(super) fn run(&mut self, seconds: u64) {
        (0..seconds * 1000 / TICK).for_each(|_| self.tick());
    }

    /// Runs until the latest deployment is in a phase. Returns the whole seconds that it took.
    pub(super) fn reach(&mut self, phase: DeploymentPhase) -> u64 {
        let began = self.world.now;
        while self.deployment().phase != phase {
            assert!(self.world.now - began < 500_000, "never {phase:?}: {:?}", self.deployment());
            self.tick();
        }
        (self.world.now - began) / 1000
    }
}

/// Returns the report that a container only waits for its predecessor.
fn prepared(container: &Container, now: u64) -> Change {
    let node = container.node.as_ref().expect("a node");
    let mut report = observe(container.id.as_str(), node.as_str(), ContainerState::Starting, now);
    let Change::Observe { status, .. } = &mut report else { unreachable!() };
    status.startup = Some(v1::Startup { is_prepared: true, ..Default::default() });
    report
}

/// Returns the report that a container is unhealthy and not ready.
pub(super) fn unhealthy(container: &Container, state: ContainerState, now: u64) -> Change {
    let mut report = observe(container.id.as_str(), container.node.as_ref().expect("a node").as_str(), state, now);
    let Change::Observe { status, .. } = &mut report else { unreachable!() };
    (status.health, status.health_message) = (v1::Health::Unhealthy, "no answer".to_owned());
    status.readiness = Some(Readiness { ipv4: false, ipv6: false, message: String::new(), since: Timestamp(now) });
    report
}

/// Returns the report that a container runs and does not listen.
pub(super) fn not_listening(container: &Container, is_starting: bool, now: u64) -> Change {
    let node = container.node.as_ref().expect("a node");
    let mut report = observe(container.id.as_str(), node.as_str(), ContainerState::Running, now);
    let Change::Observe { status, .. } = &mut report else { unreachable!() };
    let message = "not listening".to_owned();
    status.readiness = Some(Readiness { ipv4: false, ipv6: false, message, since: Timestamp(now) });
    status.startup = Some(v1::Startup { is_starting, ..Default::default() });
    report
}
