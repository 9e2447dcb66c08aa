//! The applications that are deployed, each as a stack of its own, and the bounds that their settings promise.

use std::time::Duration;

use warren_proto::v1::{self, DeploymentStrategy, FailureAction, OverlapPolicy, Promotion, object::Spec};

use crate::program::Program;

pub(super) const NODES: usize = 4;
/// Name of each application's service.
pub(super) const SERVICE: &str = "web";
const MIGRATION: &str = "migrate";
/// Interval of the scheduled jobs, in seconds.
pub(super) const PERIOD: u64 = 5;
/// Further attempts of a job's run.
pub(super) const RETRIES: u32 = 1;

/// A service and its jobs.
#[derive(Clone, Copy)]
pub(super) struct App {
    pub(super) stack: &'static str,
    pub(super) replicas: usize,
    pub(super) strategy: DeploymentStrategy,
    pub(super) on_failure: FailureAction,
    promotion: Promotion,
    /// In seconds.
    monitor: Option<u64>,
    /// `max_surge` and `max_unavailable`.
    allowances: [&'static str; 2],
    /// The containers above `replicas` that these settings allow, worked out without the manager's code.
    pub(super) surge: usize,
    /// Likewise the slots without a ready container.
    pub(super) unavailable: usize,
    pub(super) max_per_node: Option<usize>,
    /// Whether each version waits for a migration.
    pub(super) migrates: bool,
    /// The policy of its scheduled job, if it has one.
    pub(super) report: Option<OverlapPolicy>,
}

const DEFAULTS: App = App {
    stack: "",
    replicas: 3,
    strategy: DeploymentStrategy::Rolling,
    on_failure: FailureAction::Rollback,
    promotion: Promotion::Auto,
    monitor: Some(1),
    allowances: ["", ""],
    surge: 1,
    unavailable: 0,
    max_per_node: None,
    migrates: false,
    report: None,
};

pub(super) const APPS: [App; 5] = [
    App { stack: "plain", on_failure: FailureAction::Continue, monitor: None, migrates: true, ..DEFAULTS },
    App {
        stack: "surging",
        replicas: 5,
        allowances: ["25%", "25%"],
        surge: 2,
        unavailable: 1,
        report: Some(OverlapPolicy::Allow),
        ..DEFAULTS
    },
    App {
        stack: "lean",
        on_failure: FailureAction::Pause,
        allowances: ["0", "1"],
        surge: 0,
        unavailable: 1,
        report: Some(OverlapPolicy::Replace),
        ..DEFAULTS
    },
    App {
        stack: "canary",
        strategy: DeploymentStrategy::Canary,
        promotion: Promotion::Manual,
        surge: 2,
        migrates: true,
        ..DEFAULTS
    },
    App {
        stack: "blue-green",
        replicas: NODES,
        strategy: DeploymentStrategy::BlueGreen,
        surge: NODES,
        max_per_node: Some(1),
        report: Some(OverlapPolicy::Skip),
        ..DEFAULTS
    },
];

impl App {
    /// Returns the request that deploys a version.
    pub(super) fn request(&self, program: Program, version: u32) -> v1::ApplyRequest {
        let dependency = v1::Dependency { name: MIGRATION.to_owned(), ..Default::default() };
        let service = v1::ServiceSpec {
            mode: Some(v1::service_spec::Mode::Replicated(v1::Replicated { replicas: self.replicas as i64 })),
            update_config: Some(self.update_config()),
            placement: self.max_per_node.map(|max| v1::Placement { max_per_node: max as u32, ..Default::default() }),
            depends_on: self.migrates.then_some(dependency).into_iter().collect(),
            ..spec(SERVICE, program.image(version), None)
        };
        let job = || v1::JobConfig { retries: RETRIES, keep: 1, ..Default::default() };
        let migration = self.migrates.then(|| spec(MIGRATION, Program::Migration.image(version), Some(job())));
        let report = self.report.map(|overlap| {
            let job = v1::JobConfig { schedule: format!("*/{PERIOD} * * * * *"), overlap: overlap.into(), ..job() };
            spec("report", Program::Report.image(version), Some(job))
        });
        let specs = [migration, report, Some(service)].into_iter().flatten();
        let objects = specs.map(|spec| v1::Object { spec: Some(Spec::Service(spec)) }).collect();
        v1::ApplyRequest { stack: self.stack.to_owned(), objects, ..Default::default() }
    }

    fn update_config(&self) -> v1::UpdateConfig {
        let seconds = |seconds| Duration::from_secs(seconds).into();
        let [max_surge, max_unavailable] = self.allowances.map(String::from);
        v1::UpdateConfig {
            strategy: self.strategy.into(),
            on_failure: self.on_failure.into(),
            promotion: self.promotion.into(),
            monitor: self.monitor.map(seconds),
            max_surge,
            max_unavailable,
            progress_deadline: Some(seconds(8)),
            blue_green_grace_period: Some(seconds(2)),
            ..Default::default()
        }
    }
}

fn spec(name: &str, image: String, job: Option<v1::JobConfig>) -> v1::ServiceSpec {
    let container = Some(v1::ContainerSpec { image, ..Default::default() });
    v1::ServiceSpec { name: name.to_owned(), container, job, ..Default::default() }
}
