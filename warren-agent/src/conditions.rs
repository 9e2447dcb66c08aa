//! Node conditions that are reported to the manager by name. Some of them block scheduling.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use warren_proto::v1;

use crate::{
    disk::{MAX_WAIT, start_disk_check},
    runtime::Containerd,
};

/// Returns what is wrong as an error message.
type Check = Arc<dyn Fn() -> Result<(), String> + Send + Sync>;

/// A condition that the node may have.
#[derive(Clone)]
struct Condition {
    kind: &'static str,
    blocks_scheduling: bool,
    check: Check,
    /// Failures that are shorter than this are not reported.
    fails_after: Duration,
    /// When the check began to fail; `None` while it succeeds.
    fails_since: Arc<Mutex<Option<Instant>>>,
}

/// Value of `fails_after` for checks that fail while the agent sets up the network.
pub(crate) const SETUP_GRACE: Duration = Duration::from_secs(2);

/// All conditions that the node may have. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Conditions(Vec<Condition>);

impl std::fmt::Debug for Conditions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.iter().map(|condition| condition.kind)).finish()
    }
}

impl Conditions {
    /// Adds a condition, which holds while `check` fails. With `blocks_scheduling` the node then gets no new
    /// containers. Failures that are shorter than `fails_after` are not reported.
    pub(crate) fn add(
        &mut self,
        kind: &'static str,
        blocks_scheduling: bool,
        fails_after: Duration,
        check: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) {
        let check = Arc::new(check);
        self.0.push(Condition { kind, blocks_scheduling, check, fails_after, fails_since: Arc::default() });
    }

    /// Returns the conditions that hold at `now`.
    pub(crate) fn holding(&self, now: Instant) -> Vec<v1::NodeCondition> {
        let holds = |condition: &Condition| {
            let problem = (condition.check)().err();
            let mut fails_since = condition.fails_since.lock();
            let Some(message) = problem else {
                *fails_since = None;
                return None;
            };
            let since = *fails_since.get_or_insert(now);
            (now - since >= condition.fails_after).then(|| v1::NodeCondition {
                r#type: condition.kind.to_owned(),
                message,
                since: None,
                blocks_scheduling: condition.blocks_scheduling,
            })
        };
        self.0.iter().filter_map(holds).collect()
    }
}

/// Latest result of a check that runs periodically in the background. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Finding(Arc<Mutex<Option<String>>>);

impl Finding {
    fn set(&self, problem: Option<String>) {
        *self.0.lock() = problem;
    }

    /// Returns the latest result.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.0.lock().clone().map_or(Ok(()), Err)
    }
}

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Checks these directories once, within [`MAX_WAIT`].
pub(crate) async fn check_disks(finding: &Finding, directories: &[PathBuf]) {
    if let Ok(Ok(found)) = tokio::time::timeout(MAX_WAIT, start_disk_check(directories.to_vec())).await {
        finding.set(found);
    }
}

/// Checks periodically whether containerd answers, until `shutdown` is cancelled.
pub(crate) async fn watch_containerd(finding: Finding, containerd: Containerd, shutdown: CancellationToken) {
    let mut tick = tokio::time::interval(POLL_INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while shutdown.run_until_cancelled(tick.tick()).await.is_some() {
        let problem = match tokio::time::timeout(MAX_WAIT, containerd.version()).await {
            Ok(answer) => answer.err().map(|error| error.to_string()),
            Err(_) => Some(format!("containerd has not answered for {} s", MAX_WAIT.as_secs())),
        };
        finding.set(problem);
    }
}

/// Checks periodically whether the file systems of these directories respond and have free space, until `shutdown` is
/// cancelled.
pub(crate) async fn watch_disks(finding: Finding, directories: Vec<PathBuf>, shutdown: CancellationToken) {
    let mut tick = tokio::time::interval(POLL_INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while shutdown.run_until_cancelled(tick.tick()).await.is_some() {
        let mut disk_check = start_disk_check(directories.clone());
        match tokio::time::timeout(MAX_WAIT, &mut disk_check).await {
            Ok(found) => finding.set(found.unwrap_or_default()),
            Err(_) => {
                finding.set(Some(format!("a file system has not answered for {} s", MAX_WAIT.as_secs())));
                // Wait for this check instead of starting another one, so that no more than one thread is blocked.
                let Some(found) = shutdown.run_until_cancelled(disk_check).await else { return };
                finding.set(found.unwrap_or_default());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_failures_are_reported_as_conditions() {
        let finding = Finding::default();
        let mut conditions = Conditions::default();
        let found = finding.clone();
        conditions.add("disk_full", true, SETUP_GRACE, move || found.check());
        let now = Instant::now();
        assert!(conditions.holding(now).is_empty());
        finding.set(Some("1 MB left".to_owned()));
        assert!(conditions.holding(now).is_empty(), "it may be over at once");
        let [only] = conditions.holding(now + SETUP_GRACE).try_into().expect("one");
        finding.set(None);
        assert!(conditions.holding(now + SETUP_GRACE).is_empty());
        assert_eq!(
            (only.r#type.as_str(), only.message.as_str(), only.blocks_scheduling),
            ("disk_full", "1 MB left", true)
        );
    }
}
