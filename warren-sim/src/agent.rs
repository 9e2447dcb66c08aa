//! Simulated agents: containers take time to start and stop, and sessions reconnect automatically.

mod backups;
mod clients;
mod session;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use rand::{Rng as _, SeedableRng as _};
use rand_xoshiro::Xoshiro256PlusPlus;
use tokio::sync::Notify;
use warren_proto::v1::{self, ContainerState};
use warren_spec::Stack;

pub(crate) use self::{backups::DataEvent, clients::Route};
use crate::{program::Program, shared::Shared};

/// Qualified names of volumes, by id.
pub(crate) type Directories = BTreeMap<String, String>;

/// A container on a node.
#[derive(Clone, Debug)]
pub(crate) struct Container {
    /// Service id and slot.
    pub(crate) slot: (String, u32),
    /// The service's qualified name.
    name: String,
    pub(crate) image: String,
    pub(crate) state: ContainerState,
    stopping: bool,
    /// Id of the container that must end before it starts, or empty.
    predecessor: String,
    /// Whether it only waits for that.
    is_prepared: bool,
    /// The volumes that it writes to.
    volumes: Directories,
    /// Whether it has a volume with a lease.
    is_leased: bool,
    /// Whether it has an exclusive volume, which another node could be given.
    has_exclusive_volume: bool,
    /// When its process started.
    since: Duration,
    /// When its process ended.
    ended: Duration,
    /// Its address. Without one, no node would route connections to it.
    address: String,
    /// Its open connections, and when their number last changed.
    clients: u32,
    used_at: Duration,
}

impl Container {
    /// Whether its process is running.
    pub(crate) fn runs(&self) -> bool {
        self.state == ContainerState::Running
    }

    fn has_ended(&self) -> bool {
        self.state > ContainerState::Running
    }

    fn exit_code(&self) -> Option<i32> {
        match self.state {
            ContainerState::Complete => Some(0),
            ContainerState::Failed => Some(1),
            ContainerState::Shutdown => Some(143),
            _ => None,
        }
    }
}

/// A running container for which its node got a stop request.
#[derive(Clone, Debug)]
pub(crate) struct StopRequest {
    pub(crate) id: String,
    pub(crate) slot: (String, u32),
    /// When its process started.
    pub(crate) since: Duration,
}

/// The start of a container's process.
#[derive(Debug)]
pub(crate) struct ProcessStart {
    /// The service's qualified name.
    pub(crate) service: String,
    pub(crate) image: String,
    /// Its volumes that the node did not have.
    pub(crate) created: Directories,
}

#[derive(Debug, Default)]
struct AgentState {
    /// The volumes on the node's disk.
    directories: Directories,
    /// The starts since the last check.
    starts: Vec<ProcessStart>,
    data_events: Vec<DataEvent>,
    containers: BTreeMap<String, Container>,
    unsent: Vec<String>,
    /// Running containers for which the node got a stop request since the last check.
    stop_requests: Vec<StopRequest>,
    /// The manager of the current session, and when its complete assignments were received.
    settled: Option<(String, Duration)>,
    /// Since when the agent has been without a session; `None` while it has one.
    alone_since: Option<Duration>,
    /// When a manager last renewed the node's lease.
    renewed: Duration,
    /// The services of its network directory, by id.
    services: BTreeMap<String, v1::ServiceEntry>,
    /// Ids of the sleeping services whose clients the leader has not heard of.
    wanted: BTreeSet<String>,
    /// The node's subnet without its last part, like `10.128.3.`, and the number of containers that had an address.
    subnet: (String, u32),
}

/// A simulated node. Its containers keep running while its agent is down. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Agent {
    pub(crate) id: String,
    inner: Arc<Mutex<AgentState>>,
    wakeup: Arc<Notify>,
    shared: Shared,
    dice: Arc<Mutex<Xoshiro256PlusPlus>>,
    /// The node's clock at the start of the simulation: a random time within two years.
    clock: Duration,
    knows_leader: bool,
}

impl Agent {
    pub(crate) fn new(number: usize, seed: u64, shared: Shared) -> Self {
        let mut dice = Xoshiro256PlusPlus::seed_from_u64(seed ^ 0xa6e7 ^ ((number as u64) << 32));
        let clock = Duration::from_secs(1_700_000_000 + dice.random_range(0..63_000_000));
        Self {
            clock,
            knows_leader: false,
            id: format!("n{number:02}"),
            inner: Arc::default(),
            wakeup: Arc::default(),
            shared,
            dice: Arc::new(Mutex::new(dice)),
        }
    }

    /// Makes the agent reach the leader at the first try, as if followers forwarded its calls.
    pub(crate) fn knowing_the_leader(self) -> Self {
        Self { knows_leader: true, ..self }
    }

    fn inner(&self) -> MutexGuard<'_, AgentState> {
        self.inner.lock()
    }

    fn roll(&self, range: std::ops::Range<u64>) -> u64 {
        self.dice.lock().random_range(range)
    }

    /// Returns a time since the start of the simulation by the node's own clock, which differs from all others.
    fn by_own_clock(&self, at: Duration) -> pbjson_types::Timestamp {
        let at = self.clock + at;
        pbjson_types::Timestamp { seconds: at.as_secs() as i64, nanos: at.subsec_nanos() as i32 }
    }

    fn now(&self) -> pbjson_types::Timestamp {
        self.by_own_clock(turmoil::sim_elapsed().unwrap_or_default())
    }

    /// The running containers: slots and container ids.
    pub(crate) fn running(&self) -> Vec<((String, u32), String)> {
        let inner = self.inner();
        let running = inner.containers.iter().filter(|(_, container)| container.runs());
        running.map(|(id, container)| (container.slot.clone(), id.clone())).collect()
    }

    /// The running containers: ids, service names and images.
    pub(crate) fn images(&self) -> Vec<(String, String, String)> {
        let inner = self.inner();
        let running = inner.containers.iter().filter(|(_, container)| container.runs());
        running.map(|(id, container)| (id.clone(), container.name.clone(), container.image.clone())).collect()
    }

    /// The volumes on the node's disk.
    pub(crate) fn directories(&self) -> Directories {
        self.inner().directories.clone()
    }

    /// Returns the starts since the last call.
    pub(crate) fn starts(&self) -> Vec<ProcessStart> {
        std::mem::take(&mut self.inner().starts)
    }

    /// The volumes of the running containers: ids of volume and container.
    fn writers(&self) -> Vec<(String, String)> {
        let inner = self.inner();
        let running = inner.containers.iter().filter(|(_, container)| container.runs());
        running
            .flat_map(|(id, container)| container.volumes.keys().map(|volume| (volume.clone(), id.clone())))
            .collect()
    }

    /// The manager of the current session, and when its complete assignments were received.
    pub(crate) fn settled(&self) -> Option<(String, Duration)> {
        self.inner().settled.clone()
    }

    /// Whether the node routes connections to a container.
    pub(crate) fn routes_to(&self, container: &str) -> bool {
        let inner = self.inner();
        let mut endpoints = inner.services.values().flat_map(|service| &service.endpoints);
        endpoints.any(|endpoint| endpoint.healthy && endpoint.container_id == container)
    }

    /// Applies an update of the manager's network directory.
    fn follow(&self, part: v1::NetworkUpdate) {
        let mut inner = self.inner();
        if part.complete {
            inner.services.clear();
        }
        for id in &part.removed_services {
            inner.services.remove(id);
        }
        inner.services.extend(part.services.into_iter().map(|service| (service.id.clone(), service)));
    }

    /// Returns the running containers for which the node got a stop request since the last call.
    pub(crate) fn stop_requests(&self) -> Vec<StopRequest> {
        std::mem::take(&mut self.inner().stop_requests)
    }

    fn set(&self, id: &str, state: ContainerState) {
        let mut inner = self.inner();
        let Some(container) = inner.containers.get_mut(id) else { return };
        if container.has_ended() {
            return;
        }
        container.state = state;
        if container.has_ended() {
            container.ended = self.shared.now();
        }
        if state == ContainerState::Running {
            container.since = turmoil::sim_elapsed().unwrap_or_default();
            self.shared.container_started();
        }
        let slot = container.slot.clone();
        if state == ContainerState::Running {
            inner.note_start(id);
        }
        inner.unsent.push(id.to_owned());
        drop(inner);
        self.shared.trace(format!("{}: {id} of slot {} of {} is {state:?}", self.id, slot.1, slot.0));
        self.wakeup.notify_one();
    }

    fn assign(&self, manager: &str, message: v1::Assignments) {
        let complete = message.kind() == v1::AssignmentKind::Complete;
        self.inner().alone_since = None;
        if complete {
            // Remove containers that are not assigned.
            let assigned: Vec<&str> = message.changed.iter().map(|a| a.container_id.as_str()).collect();
            let strangers: Vec<String> =
                self.inner().containers.keys().filter(|id| !assigned.contains(&id.as_str())).cloned().collect();
            for id in strangers {
                self.forget(&id);
            }
            self.inner().settled = turmoil::sim_elapsed().map(|now| (manager.to_owned(), now));
            self.shared.trace(format!("{}: in session with {manager}, {} assigned", self.id, message.changed.len()));
        }
        for id in &message.removed {
            self.forget(id);
        }
        self.inner().directories.retain(|id, _| !message.deleted_volumes.contains(id));
        for assignment in message.changed {
            let id = assignment.container_id.clone();
            let runs = assignment.desired_state() == ContainerState::Running;
            let known = self.inner().containers.get(&id).cloned();
            let stack = Stack::split(&assignment.service_name).0;
            let new = |state, stopping| Container {
                slot: (assignment.service_id.clone(), assignment.slot),
                name: assignment.service_name.clone(),
                state,
                image: assignment.spec.as_ref().map(|spec| spec.image.clone()).unwrap_or_default(),
                stopping,
                predecessor: assignment.predecessor.clone(),
                is_prepared: false,
                volumes: assignment
                    .volumes
                    .iter()
                    .map(|volume| (volume.id.clone(), stack.qualify(&volume.name)))
                    .collect(),
                has_exclusive_volume: assignment.volumes.iter().any(|volume| volume.exclusive),
                is_leased: assignment.volumes.iter().any(|volume| volume.driver_options.contains_key("lease")),
                since: Duration::ZERO,
                ended: Duration::ZERO,
                address: self.next_address(),
                clients: 0,
                used_at: Duration::ZERO,
            };
            if runs && known.is_none() {
                self.confirmed(turmoil::sim_elapsed().unwrap_or_default());
            }
            match (runs, known) {
                (true, None) if !assignment.has_started() => self.start(id, new(ContainerState::Starting, false)),
                (_, None) => {
                    let container = new(if runs { ContainerState::Failed } else { ContainerState::Shutdown }, true);
                    let mut inner = self.inner();
                    inner.containers.insert(id.clone(), container);
                    inner.unsent.push(id);
                    drop(inner);
                    self.wakeup.notify_one();
                }
                (false, Some(container)) if !container.stopping => self.stop(id),
                _ => {}
            }
        }
    }

    fn next_address(&self) -> String {
        let mut inner = self.inner();
        inner.subnet.1 += 1;
        format!("{}{}", inner.subnet.0, 2 + inner.subnet.1 % 250)
    }

    /// Records a renewal of the node's lease. `at` is the time of the request.
    fn confirmed(&self, at: Duration) {
        let mut inner = self.inner();
        inner.renewed = inner.renewed.max(at);
    }

    /// Ends containers whose lease has expired, at the latest time a node may do so: if the agent is down, the process
    /// that writes their logs ends them.
    pub(crate) fn stop_expired(&self, now: Duration) {
        const LATEST: Duration = Duration::from_secs(10 + 6);
        let inner = self.inner();
        if now < inner.renewed + LATEST {
            return;
        }
        let expired = inner.containers.iter().filter(|(_, container)| container.is_leased && !container.has_ended());
        let expired: Vec<String> = expired.map(|(id, _)| id.clone()).collect();
        drop(inner);
        for id in expired {
            self.set(&id, ContainerState::Failed);
        }
    }

    /// Restarts containers that have exited by themselves, once the node has been without a session for a while.
    fn restart_ended(&self) {
        const ALONE_AFTER: Duration = Duration::from_secs(10);
        let now = turmoil::sim_elapsed().unwrap_or_default();
        let mut inner = self.inner();
        if inner.alone_since.is_none_or(|since| now < since + ALONE_AFTER) {
            return;
        }
        let present = inner.containers.values().filter(|container| !container.has_ended());
        let succeeded = BTreeSet::from_iter(present.map(|container| container.predecessor.clone()));
        let ended = inner.containers.iter_mut().filter(|(id, container)| {
            let has_ended = matches!(container.state, ContainerState::Complete | ContainerState::Failed);
            has_ended
                && !succeeded.contains(*id)
                && !container.has_exclusive_volume
                && !container.stopping
                && !Program::of(&container.image).is_job()
        });
        let ended: Vec<String> = ended
            .map(|(id, container)| {
                (container.state, container.since, container.ended) =
                    (ContainerState::Starting, Duration::ZERO, Duration::ZERO);
                id.clone()
            })
            .collect();
        drop(inner);
        for id in ended {
            self.shared.trace(format!("{}: alone, starts {id} again", self.id));
            self.go_on_starting(id);
        }
    }

    /// Returns the ids of containers that have ended by themselves.
    fn ended(&self) -> Vec<String> {
        let inner = self.inner();
        let ended = inner.containers.iter().filter(|(_, container)| {
            matches!(container.state, ContainerState::Complete | ContainerState::Failed) && !container.stopping
        });
        ended.map(|(id, _)| id.clone()).collect()
    }

    /// Removes a container that is no longer assigned.
    fn forget(&self, id: &str) {
        let mut inner = self.inner();
        if let Some(container) = inner.containers.remove(id) {
            inner.note_stop(id, &container);
        }
    }

    fn start(&self, id: String, container: Container) {
        self.inner().containers.insert(id.clone(), container);
        self.go_on_starting(id);
    }

    fn go_on_starting(&self, id: String) {
        let program = self.inner().containers.get(&id).map(|container| Program::of(&container.image));
        let Some(program) = program.filter(|program| *program != Program::Hanging) else { return };
        let (agent, takes) = (self.clone(), Duration::from_millis(self.roll(5..200)));
        let exit = program.exit(self.shared.is_calm(), |range| self.roll(range));
        tokio::spawn(async move {
            tokio::time::sleep(takes).await;
            while agent.awaits_predecessor(&id) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            if agent.inner().containers.get(&id).is_some_and(|container| !container.stopping) {
                agent.set(&id, ContainerState::Running);
            }
            if let Some((how, lives)) = exit {
                tokio::time::sleep(lives).await;
                agent.set(&id, how);
            }
        });
    }

    /// Whether a container must wait for its predecessor's end. It is reported as prepared when it begins to.
    fn awaits_predecessor(&self, id: &str) -> bool {
        let mut inner = self.inner();
        let Some(container) = inner.containers.get(id) else { return false };
        let is_in_the_way = inner.containers.get(&container.predecessor).is_some_and(|other| !other.has_ended());
        let waits = is_in_the_way && !container.stopping && !container.has_ended();
        if waits != container.is_prepared {
            inner.containers.entry(id.to_owned()).and_modify(|container| container.is_prepared = waits);
            inner.unsent.push(id.to_owned());
            self.wakeup.notify_one();
        }
        waits
    }

    fn stop(&self, id: String) {
        let mut inner = self.inner();
        if let Some(container) = inner.containers.get_mut(&id) {
            let before = container.clone();
            container.stopping = true;
            inner.note_stop(&id, &before);
        }
        drop(inner);
        self.go_on_stopping(id);
    }

    fn go_on_stopping(&self, id: String) {
        let program =
            self.inner().containers.get(&id).map_or(Program::Steady, |container| Program::of(&container.image));
        let (agent, takes) = (self.clone(), Duration::from_millis(self.roll(program.stop_time())));
        tokio::spawn(async move {
            tokio::time::sleep(takes).await;
            agent.set(&id, ContainerState::Shutdown);
        });
    }

    fn reports(&self, all: bool) -> Vec<v1::ReportedStatus> {
        let mut inner = self.inner();
        let mut ids = std::mem::take(&mut inner.unsent);
        if all {
            ids = inner.containers.keys().cloned().collect();
        }
        let found = ids.into_iter().filter_map(|id| inner.containers.get(&id).map(|container| (id, container)));
        let time = |at: Duration| (at > Duration::ZERO).then(|| self.by_own_clock(at));
        found
            .map(|(container_id, container)| v1::ReportedStatus {
                container_id,
                status: Some(v1::ContainerStatus {
                    state: container.state.into(),
                    exit_code: container.exit_code(),
                    changed_at: time(container.since.max(container.ended)),
                    started_at: time(container.since),
                    finished_at: time(container.ended),
                    addresses: vec![container.address.clone()],
                    startup: Some(v1::Startup { is_prepared: container.is_prepared, ..Default::default() }),
                    ..Default::default()
                }),
            })
            .collect()
    }

    /// Simulates a crash of a container.
    pub(crate) fn kill(&self, id: &str) {
        self.set(id, ContainerState::Failed);
    }

    /// Simulates a crash of the machine: all processes are gone, and pending work is lost.
    pub(crate) fn crash(&self) {
        let mut inner = self.inner();
        let ended: Vec<String> = inner
            .containers
            .iter_mut()
            .filter(|(_, container)| !container.has_ended())
            .map(|(id, container)| {
                container.state = ContainerState::Failed;
                id.clone()
            })
            .collect();
        inner.unsent.extend(ended);
        inner.settled = None;
    }

    /// Simulates the end of the agent's process. Containers keep running.
    pub(crate) fn stop_agent(&self) {
        self.inner().settled = None;
    }

    /// Continues the starts and stops that were in progress when the agent's process ended. Jobs have completed since.
    fn adopt(&self) {
        let containers = self.inner().containers.clone();
        for (id, container) in containers {
            match (container.state, container.stopping) {
                (ContainerState::Starting, false) => self.go_on_starting(id),
                (ContainerState::Starting | ContainerState::Running, true) => self.go_on_stopping(id),
                (ContainerState::Running, false) if Program::of(&container.image).is_job() => {
                    self.set(&id, ContainerState::Complete);
                }
                _ => {}
            }
        }
    }
}

impl AgentState {
    fn note_start(&mut self, id: &str) {
        let Container { name: service, image, volumes: mut created, .. } = self.containers[id].clone();
        created.retain(|id, name| self.directories.insert(id.clone(), name.clone()).is_none());
        self.starts.push(ProcessStart { service, image, created });
    }

    fn note_stop(&mut self, id: &str, container: &Container) {
        if container.runs() && !container.stopping {
            self.stop_requests.push(StopRequest {
                id: id.to_owned(),
                slot: container.slot.clone(),
                since: container.since,
            });
        }
    }
}

/// Checks that no two containers write to one volume. Operators never ask for that, but they rename services.
pub(crate) fn check_one_writer(agents: &[Agent]) -> Result<(), String> {
    let mut writers = BTreeMap::new();
    for (volume, container) in agents.iter().flat_map(Agent::writers) {
        if let Some(other) = writers.insert(volume.clone(), container.clone()) {
            return Err(format!("{other} and {container} both write to volume {volume}"));
        }
    }
    Ok(())
}

/// Runs the agents of one machine until it crashes or their processes end.
pub(crate) async fn run(agents: Vec<Agent>) -> turmoil::Result {
    let mut tasks = tokio::task::JoinSet::new();
    for agent in agents {
        agent.adopt();
        agent.inner().alone_since = turmoil::sim_elapsed();
        let alone = agent.clone();
        tasks.spawn(async move {
            loop {
                tokio::time::sleep(Duration::from_millis(500)).await;
                alone.restart_ended();
            }
        });
        tasks.spawn(session::keep(agent));
    }
    while tasks.join_next().await.is_some() {}
    Ok(())
}
