//! Restarts of ended containers by the node itself, according to their restart policy, while no manager is reachable.
//! Pure: no clock, no I/O.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use warren_proto::v1::{self, ContainerState};
use warren_rollout::restart::Exit;

/// A container's consecutive failures and its next restart.
#[derive(Clone, Copy, Debug, Default)]
struct Ends {
    /// Failures in a row.
    failures: u32,
    /// When to restart the container after its latest end; `None` for never.
    due: Option<Instant>,
    /// Whether the latest end is taken into account in the other fields.
    is_known: bool,
}

/// Containers that the node may have to restart by itself.
#[derive(Debug, Default)]
pub(super) struct Alone(BTreeMap<String, Ends>);

/// Returns the number of failures in a row, including this end, and the delay before the restart; `None` for no
/// restart.
fn next(policy: &v1::RestartPolicy, ended: &v1::ContainerStatus, before: u32) -> (u32, Option<Duration>) {
    if !matches!(ended.state(), ContainerState::Complete | ContainerState::Failed | ContainerState::Rejected) {
        // It was stopped on request, or has not ended.
        return (0, None);
    }
    let exit = Exit::new(ended, before);
    (exit.failures(), exit.restart_after(policy))
}

impl Alone {
    /// Whether an ended container must be restarted now. If so, it counts as restarted, and its number of failures in a
    /// row is returned. `before` is the number that a manager or an earlier agent process has counted.
    pub(super) fn due(
        &mut self,
        id: &str,
        (policy, before): (&v1::RestartPolicy, u32),
        ended: &v1::ContainerStatus,
        now: Instant,
    ) -> Option<u32> {
        let ends = self.0.entry(id.to_owned()).or_insert(Ends { failures: before, ..Ends::default() });
        if !ends.is_known {
            let (failures, wait) = next(policy, ended, ends.failures);
            *ends = Ends { failures, due: wait.map(|wait| now + wait), is_known: true };
        }
        let is_due = ends.due.is_some_and(|due| due <= now);
        ends.is_known = !is_due;
        is_due.then_some(ends.failures)
    }

    pub(super) fn forget(&mut self, id: &str) {
        self.0.remove(id);
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::v1::RestartCondition;

    use super::*;

    fn ended(state: ContainerState, ran: i64) -> v1::ContainerStatus {
        let at = |seconds| Some(pbjson_types::Timestamp { seconds, nanos: 0 });
        v1::ContainerStatus {
            state: state.into(),
            started_at: at(100),
            finished_at: at(100 + ran),
            ..Default::default()
        }
    }

    #[test]
    fn the_restart_policy_holds_without_managers() {
        use ContainerState::{Complete, Failed, Rejected, Shutdown};
        use RestartCondition::{Any, Never, OnFailure};
        let second = Duration::from_secs(1);
        for (condition, max_attempts, state, ran, before, expected) in [
            (Any, 0, Complete, 1, 0, (0, Some(second))),
            (Any, 0, Failed, 1, 0, (1, Some(second))),
            (Any, 0, Failed, 1, 2, (3, Some(second * 4))),
            (Any, 0, Failed, 60, 5, (1, Some(second))),
            (Any, 0, Rejected, 1, 20, (21, Some(second * 300))),
            (Any, 3, Failed, 1, 2, (3, None)),
            (OnFailure, 0, Complete, 1, 0, (0, None)),
            (OnFailure, 0, Failed, 1, 0, (1, Some(second))),
            (Never, 0, Failed, 1, 0, (1, None)),
            (Any, 0, Shutdown, 1, 0, (0, None)),
        ] {
            let policy = v1::RestartPolicy { condition: condition.into(), delay: None, max_attempts };
            assert_eq!(next(&policy, &ended(state, ran), before), expected, "{condition:?} {state:?} {ran} {before}");
        }
    }

    #[test]
    fn each_exit_is_followed_by_one_restart() {
        let (mut alone, policy, now) = (Alone::default(), v1::RestartPolicy::default(), Instant::now());
        let failed = ended(ContainerState::Failed, 1);
        let mut due = |after: u64| alone.due("a", (&policy, 0), &failed, now + Duration::from_secs(after)).is_some();
        assert_eq!([due(0), due(1), due(2), due(3), due(4)], [false, true, false, false, true]);
        assert_eq!([due(5), due(8), due(9)], [false, false, true]);
        alone.forget("a");
        assert_eq!(alone.due("a", (&policy, 4), &failed, now), None);
        assert_eq!(alone.due("a", (&policy, 4), &failed, now + Duration::from_secs(16)), Some(5));
        let few = v1::RestartPolicy { max_attempts: 3, ..policy };
        assert_eq!(alone.due("b", (&few, 2), &failed, now), None);
        assert_eq!(
            alone.due("b", (&few, 2), &failed, now + Duration::from_secs(1000)),
            None,
            "that was the last attempt"
        );
    }
}
