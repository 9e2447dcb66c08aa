//! The ways in which a service comes to have no container, with the real reconciler.

use super::*;
use crate::autoscaler::waking::PAUSE_AFTER_FAILURE;

/// A leader whose node does with new containers what the test says.
struct Host {
    leader: Leader,
    created: u32,
    /// The state that new containers reach; `None` if no node has room for them.
    outcome: Option<ContainerState>,
    stops: bool,
}

impl Host {
    fn new(change: impl FnOnce(&mut Service)) -> Self {
        let mut web = named("web", sleeping());
        web.spec.restart.set_condition(v1::RestartCondition::Never);
        change(&mut web);
        let leader = Leader { has_own_node: false, ..Leader::with([web]) };
        let mut host = Self { leader, created: 0, outcome: Some(ContainerState::Running), stops: true };
        host.wait(2);
        host
    }

    fn now(&self) -> u64 {
        self.leader.seconds * 1000
    }

    fn wait(&mut self, seconds: u64) {
        for _ in 0..seconds {
            let (now, state) = (self.now(), &mut self.leader.state);
            let new_id = |_: &_| {
                self.created += 1;
                format!("c{}", self.created).into()
            };
            let plan = reconciler::plan(state, |_| Health::Ready, Timestamp(now));
            let changes = plan.into_changes(state, new_id, Timestamp(now));
            apply(state, changes);

            for container in Vec::from_iter(state.containers().filter(|it| !it.status.state.is_terminal()).cloned()) {
                let id = container.id.as_str();
                let changes = match (container.desired, self.outcome) {
                    (Desired::Running, Some(outcome)) if container.node.is_none() => {
                        let assign = Change::Assign { id: id.into(), node: "n".into(), at: Timestamp(now) };
                        vec![assign, observe(id, "n", outcome, now)]
                    }
                    (Desired::Draining, _) => vec![Change::Remove { id: id.into() }],
                    (Desired::Removed, _) if self.stops => vec![observe(id, "n", ContainerState::Shutdown, now)],
                    _ => Vec::new(),
                };
                apply(state, changes);
            }
            self.leader.idle(1);
        }
    }

    fn end_container(&mut self, how: ContainerState) {
        let mut status = Box::new(Status::new(how, "", Timestamp(self.now())));
        status.runtime.ready_ns = 1;
        let change = Change::Observe { id: format!("c{}", self.created).into(), node: "n".into(), status };
        apply(&mut self.leader.state, [change]);
    }

    /// Returns for how many seconds a client waits until it is answered, or why it is refused.
    fn visit(&mut self) -> Result<u64, Option<ClientRefusal>> {
        for waited in 0..=CLIENT_WAIT.as_secs() + 2 {
            let state = &self.leader.state;
            let serves = state.containers_of(&"web".into()).any(|it| it.is_live() && it.status.serves());
            if serves && self.leader.phase("web") == Awake {
                return Ok(waited);
            }
            if !state.holds_clients(state.service(&"web".into()).unwrap()) {
                return Err(state.scaling(&"web".into()).unwrap().refusal);
            }
            self.leader.calls.insert("web".into(), client());
            self.wait(1);
        }
        panic!("the client is neither answered nor refused");
    }

    fn fall_asleep(&mut self) {
        while self.leader.phase("web") != Asleep {
            assert!(self.leader.seconds < 1000, "it stays awake");
            self.wait(1);
        }
    }
}

#[test]
fn the_next_client_is_answered_whatever_has_ended_the_last_container() {
    use v1::RestartCondition::{Any, Never, OnFailure};
    for how in [ContainerState::Complete, ContainerState::Failed, ContainerState::Rejected] {
        for (condition, max_attempts) in [(Never, 0), (OnFailure, 1), (Any, 0)] {
            for later in [0, 1000] {
                let mut host = Host::new(|web| {
                    let delay = Some(Duration::from_secs(3000).into());
                    web.spec.restart = v1::RestartPolicy { condition: condition.into(), max_attempts, delay };
                });
                host.end_container(how);
                host.wait(later);
                assert!(matches!(host.visit(), Ok(..=4)), "{how:?} {condition:?} {later}");
            }
        }
    }
}

#[test]
fn a_service_that_has_completed_sleeps_and_one_that_has_failed_does_not() {
    for (how, expected) in [(ContainerState::Complete, Asleep), (ContainerState::Failed, Awake)] {
        let mut host = Host::new(|_| {});
        host.end_container(how);
        host.wait(100);
        assert_eq!((host.leader.phase("web"), host.created), (expected, 1));
    }
}

#[test]
fn it_stays_awake_for_as_long_as_its_client_has_waited() {
    let fail = |host: &mut Host| host.end_container(ContainerState::Failed);
    let sleep: fn(&mut Host) = Host::fall_asleep;
    // After a minute new clients are refused, but the earlier ones go on waiting.
    for (end, waited, held) in [(sleep, 3, 3), (sleep, 40, 40), (fail, 40, 40), (sleep, 70, 60), (fail, 70, 60)] {
        for condition in [v1::RestartCondition::Never, v1::RestartCondition::Any] {
            let mut host = Host::new(|web| web.spec.restart.set_condition(condition));
            end(&mut host);
            host.outcome = None;
            for _ in 0..waited {
                host.leader.calls.insert("web".into(), client());
                host.wait(1);
            }
            host.outcome = Some(ContainerState::Running);

            let ready_at = host.leader.seconds;
            host.fall_asleep();
            let beyond_idle_after = host.leader.seconds - ready_at - 30;
            assert!((held..held + 8).contains(&beyond_idle_after), "{condition:?} {waited}: {beyond_idle_after}");
        }
    }
}

#[test]
fn a_start_that_fails_once_is_repeated_for_the_same_client() {
    let mut host = Host::new(|_| {});
    host.fall_asleep();
    host.outcome = Some(ContainerState::Failed);
    host.leader.calls.insert("web".into(), client());
    host.wait(3);
    host.outcome = Some(ContainerState::Running);
    assert!(host.created > 1 && matches!(host.visit(), Ok(..=4)));
}

#[test]
fn clients_are_refused_while_it_cannot_start_but_not_for_good() {
    // It fails; it exits before it listens; there is no free slot, or no memory.
    for outcome in [Some(ContainerState::Failed), Some(ContainerState::Complete), None] {
        let mut host = Host::new(|_| {});
        host.fall_asleep();
        host.outcome = outcome;
        assert_eq!(host.visit(), Err(Some(ClientRefusal::NotReady)), "{outcome:?}");
        host.outcome = Some(ContainerState::Running);
        host.wait(PAUSE_AFTER_FAILURE.as_secs() + 2);
        assert_ne!(host.leader.phase("web"), Asleep, "monitors would be told that all is well");
        assert!(host.visit().is_ok(), "{outcome:?}");
    }
}

#[test]
fn a_dependency_that_has_failed_to_wake_gets_another_try_with_its_dependant() {
    let mut host = Host::new(|_| {});
    let mut db = named("db", sleeping());
    db.spec.restart.set_condition(v1::RestartCondition::Never);
    let mut web = Service::clone(host.leader.state.service(&"web".into()).unwrap());
    web.spec.depends_on = vec![v1::Dependency { name: "db".to_owned(), ..Default::default() }];
    apply(&mut host.leader.state, [put(db), put(web)]);
    host.wait(100);
    assert_eq!([host.leader.phase("web"), host.leader.phase("db")], [Asleep; 2]);

    host.outcome = Some(ContainerState::Failed);
    assert_eq!(host.visit(), Err(Some(ClientRefusal::NotReady)));
    host.outcome = Some(ContainerState::Running);
    host.wait(1000);
    assert!(host.visit().is_ok());
}

#[test]
fn a_client_does_not_wait_in_vain_for_a_container_that_stops_slowly() {
    let stopping = |order: v1::UpdateOrder| {
        let mut host = Host::new(|web| {
            Arc::make_mut(&mut web.spec.container).stop_timeout = Some(Duration::from_secs(90).into());
            web.spec.update_config.get_or_insert_default().set_order(order);
        });
        host.stops = false;
        host.fall_asleep();
        host.wait(6);
        host
    };
    assert!(matches!(stopping(v1::UpdateOrder::StartFirst).visit(), Ok(..=3)));

    let mut host = stopping(v1::UpdateOrder::StopFirst);
    let began = host.leader.seconds;
    assert_eq!(host.visit(), Err(Some(ClientRefusal::Stopping)));
    assert!(host.leader.seconds - began <= 2, "at once");
    host.wait(79);
    host.stops = true;
    assert!(host.visit().is_ok(), "the end is near enough");
}

#[test]
fn only_an_operator_keeps_it_down() {
    let changes: [fn(&mut Service); 2] = [|web| web.spec.stopped = true, |web| web.spec.mode = Mode::Replicated(0)];
    for change in changes {
        let mut host = Host::new(|_| {});
        let mut web = Service::clone(host.leader.state.service(&"web".into()).unwrap());
        change(&mut web);
        apply(&mut host.leader.state, [put(web)]);
        host.wait(3);
        assert_eq!(host.visit(), Err(None));
    }
}
