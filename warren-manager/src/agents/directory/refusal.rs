//! Decides whether the clients of a service without a ready container wait for one, or are refused at once (ADR 82).
//!
//! No clock is needed here: each node refuses its clients once a container is overdue. Visitors read the reasons, so these
//! name nothing.

use std::collections::BTreeSet;

use warren_manager_planner::status;
use warren_proto::v1::FailureAction;
use warren_spec::CLIENT_WAIT;

use crate::{
    ids::NodeId,
    state::{Container, Desired, Service, State},
};

/// Clients wait through so many failures in a row.
const AWAITED_FAILURES: u32 = 1;

/// Returns why no container is on its way, if the service has none that is ready now or were to lose it.
pub(super) fn refusal(state: &State, service: &Service, down: &BTreeSet<NodeId>) -> Option<String> {
    if service.spec.is_idle() {
        return Some("it is stopped".to_owned());
    }
    if service.spec.may_sleep() {
        // A client starts it, whatever has ended its last container. The autoscaler knows when that has failed.
        return state.scaling(&service.id)?.refusal.map(|why| why.to_string());
    }
    if state.listened_ports(&service.id).is_none() {
        return Some("none of its containers has been ready yet".to_owned());
    }

    let mode = state.mode_of(service);
    let mut reason = None;
    for newest in status::newest(service, state).into_values().filter(|container| mode.has_slot(container.slot)) {
        reason = refusal_of_slot(state, service, newest, down);
        if reason.is_none() {
            // One slot whose container is on its way is enough.
            break;
        }
    }
    reason.map(str::to_owned)
}

fn refusal_of_slot(
    state: &State,
    service: &Service,
    newest: &Container,
    down: &BTreeSet<NodeId>,
) -> Option<&'static str> {
    if newest.node.as_ref().is_some_and(|node| down.contains(node)) {
        return Some("its node is down");
    }
    if !newest.holds_resources() && state.obstacle_to_waking(service).is_some() {
        return Some("the node with its data takes no containers");
    }
    if newest.status.serves() || gets_successor(state, service, newest) {
        return None;
    }
    if newest.stays_unhealthy() {
        return Some("its container is unhealthy");
    }

    let mut failures = newest.failures;
    if newest.status.state.is_terminal() {
        failures = newest.exit().failures();
        match newest.exit().restart_after(&service.spec.restart) {
            None => return Some("its container has ended, and is not restarted"),
            Some(delay) if delay >= CLIENT_WAIT && failures <= AWAITED_FAILURES => {
                return Some("its container has ended, and is restarted only later");
            }
            Some(_) => {}
        }
    }
    (failures > AWAITED_FAILURES).then_some("its containers fail again and again")
}

/// Whether a container gets a successor whatever its restart policy: it is told to stop, its revision is out of date, or its
/// failure brings the old revision back.
fn gets_successor(state: &State, service: &Service, container: &Container) -> bool {
    if container.desired != Desired::Running {
        return true;
    }
    match state.active_deployment(&service.id) {
        Some(deployment) if deployment.keeps_old() => false,
        _ if container.revision.number != service.generation => true,
        Some(deployment) => deployment.is_trial && service.spec.update_policy().on_failure == FailureAction::Rollback,
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::v1::RestartCondition::{self, Any, Never};

    use super::*;
    use crate::{
        clock::Timestamp,
        state::{
            Change, ContainerState, SCHEMA, Status,
            fixtures::{apply, container, founded, node, observe, put, service},
        },
    };

    /// Runs a ready container in each slot, the first after so many failures.
    fn running(replicas: u32, condition: RestartCondition, failures: u32) -> (State, Service) {
        let (mut state, mut web, at) = (founded(), service("w", "web", replicas), Timestamp(1));
        web.spec.restart.set_condition(condition);
        apply(&mut state, [Change::RaiseSchema(SCHEMA), Change::PutNode(Box::new(node("n", 1, 1))), put(web.clone())]);
        assert_eq!(why(&state, &[]), "none of its containers has been ready yet");
        for slot in 1..=replicas {
            let new = Container {
                failures: if slot == 1 { failures } else { 0 },
                ..container(&slot.to_string(), &web, slot, 1)
            };
            let status = Status { startup: Some(Default::default()), ..Status::new(ContainerState::Running, "", at) };
            let (id, node) = (new.id.clone(), NodeId::from("n"));
            let assign = Change::Assign { id: id.clone(), node: node.clone(), at };
            apply(
                &mut state,
                [
                    Change::CreateContainer(Box::new(new)),
                    assign,
                    Change::Observe { id, node, status: Box::new(status) },
                ],
            );
        }
        (state, web)
    }

    fn why(state: &State, down: &[&str]) -> String {
        let down = down.iter().map(|node| NodeId::from(*node)).collect();
        refusal(state, state.service(&"w".into()).expect("it exists"), &down).unwrap_or_default()
    }

    #[test]
    fn clients_wait_after_a_crash_only_if_a_first_restart_is_due_in_some_slot() {
        for (replicas, condition, failures, expected) in [
            (1, Any, 0, ""),
            (1, Any, 1, "its containers fail again and again"),
            (2, Any, 1, ""),
            (2, Never, 0, "its container has ended, and is not restarted"),
        ] {
            let (mut state, _) = running(replicas, condition, failures);
            assert_eq!([why(&state, &[]), why(&state, &["n"])], ["", "its node is down"]);
            apply(&mut state, (1..=replicas).map(|slot| observe(&slot.to_string(), "n", ContainerState::Failed, 2)));
            assert_eq!(why(&state, &[]), expected, "{replicas} {condition:?} {failures}");
        }
    }

    #[test]
    fn clients_wait_for_the_next_revision_of_a_service_that_has_ended_unless_it_is_stopped() {
        let (mut state, mut web) = running(1, Never, 0);
        apply(&mut state, [observe("1", "n", ContainerState::Failed, 2)]);
        web.generation += 1;
        std::sync::Arc::make_mut(&mut web.spec.container).image = "fix".to_owned();
        apply(&mut state, [put(web.clone())]);
        assert_eq!(why(&state, &[]), "");

        web.spec.stopped = true;
        apply(&mut state, [put(web)]);
        assert_eq!(why(&state, &[]), "it is stopped");
    }
}
