//! The options that say how a service's containers are replaced.

use clap::{Args, ValueEnum};
use warren_manifest::parse;
use warren_proto::v1;

use super::merge::{replace, set};

#[derive(Clone, Copy, Debug, ValueEnum)]
enum UpdateOrder {
    /// Start the new container first.
    StartFirst,
    /// Stop the old container first.
    StopFirst,
}

impl From<UpdateOrder> for i32 {
    fn from(value: UpdateOrder) -> Self {
        Self::from(match value {
            UpdateOrder::StartFirst => v1::UpdateOrder::StartFirst,
            UpdateOrder::StopFirst => v1::UpdateOrder::StopFirst,
        })
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Strategy {
    /// Replace a few containers at a time.
    Rolling,
    /// Run new containers beside the old ones, with a growing share of the traffic.
    Canary,
    /// Start all new containers, then switch all traffic at once.
    BlueGreen,
}

impl From<Strategy> for i32 {
    fn from(value: Strategy) -> Self {
        Self::from(match value {
            Strategy::Rolling => v1::DeploymentStrategy::Rolling,
            Strategy::Canary => v1::DeploymentStrategy::Canary,
            Strategy::BlueGreen => v1::DeploymentStrategy::BlueGreen,
        })
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum OnFailure {
    /// Only show the failure.
    Continue,
    /// Pause the deployment.
    Pause,
    /// Return to the previous revision.
    Rollback,
}

impl From<OnFailure> for i32 {
    fn from(value: OnFailure) -> Self {
        Self::from(match value {
            OnFailure::Continue => v1::FailureAction::Continue,
            OnFailure::Pause => v1::FailureAction::Pause,
            OnFailure::Rollback => v1::FailureAction::Rollback,
        })
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Promotion {
    /// After the new containers have been watched.
    Auto,
    /// With `warren service promote`.
    Manual,
}

impl From<Promotion> for i32 {
    fn from(value: Promotion) -> Self {
        Self::from(match value {
            Promotion::Auto => v1::Promotion::Auto,
            Promotion::Manual => v1::Promotion::Manual,
        })
    }
}

#[derive(Args, Clone, Debug)]
pub(super) struct UpdateOptions {
    /// How containers are replaced [default: rolling]
    #[arg(long, value_name = "STRATEGY", value_enum, ignore_case = true, help_heading = "Updates")]
    strategy: Option<Strategy>,
    /// Whether the old container is stopped after or before the new one starts. With a lease, a port published with
    /// mode=host, the host network or an exclusive volume, the old one is always stopped first [default: start-first;
    /// stop-first if the service has a writable volume or bind mount]
    #[arg(long, value_enum, ignore_case = true, value_name = "ORDER", help_heading = "Updates")]
    update_order: Option<UpdateOrder>,
    /// How long a new container must stay ready before the rollout continues [default: 5s, for the first one only]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, help_heading = "Updates")]
    update_monitor: Option<pbjson_types::Duration>,
    /// Containers that may run above the desired number, like 2 or 25% [default: --update-parallelism, or 1]
    #[arg(long, value_name = "N|PERCENT%", help_heading = "Updates")]
    max_surge: Option<String>,
    /// Replicas that may be without a ready container, like 2 or 25% [default: 0, or 1 without a surge]
    #[arg(long, value_name = "N|PERCENT%", help_heading = "Updates")]
    max_unavailable: Option<String>,
    /// Maximum number of replicas that are updated at a time [default: as --max-surge and --max-unavailable allow]
    #[arg(long, value_name = "N", help_heading = "Updates")]
    update_parallelism: Option<u32>,
    /// Pause between the update of one replica and the next [default: none]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, help_heading = "Updates")]
    update_delay: Option<pbjson_types::Duration>,
    /// Time without progress after which a deployment has failed, and the time that a container gets to start
    /// [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, help_heading = "Updates")]
    progress_deadline: Option<pbjson_types::Duration>,
    /// What happens if the new revision is worse, or the progress deadline passes [default: continue for rolling
    /// updates, otherwise rollback]
    #[arg(long, value_name = "ACTION", value_enum, ignore_case = true, help_heading = "Updates")]
    on_failure: Option<OnFailure>,
    /// Percentage points by which the new revision's share of failures must exceed the old one's to be worse [default:
    /// 5]
    #[arg(long, value_name = "POINTS", help_heading = "Updates")]
    failure_threshold: Option<u32>,
    /// With --on-failure rollback: for how long a revision is still judged if its deployment has had too few requests;
    /// 0s turns that off [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, help_heading = "Updates")]
    probation: Option<pbjson_types::Duration>,
    /// Percentages of the traffic that canaries get, in ascending order [default: 10,50]
    #[arg(long, value_name = "PERCENT,...", value_delimiter = ',', help_heading = "Updates")]
    canary_steps: Vec<u32>,
    /// Length of each canary step with automatic promotion [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, help_heading = "Updates")]
    canary_window: Option<pbjson_types::Duration>,
    /// How long old containers are kept after a blue-green switch [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, help_heading = "Updates")]
    blue_green_grace: Option<pbjson_types::Duration>,
    /// When a canary step ends, or a blue-green deployment switches [default: auto]
    #[arg(long, value_name = "MODE", value_enum, ignore_case = true, help_heading = "Updates")]
    promotion: Option<Promotion>,
}

impl UpdateOptions {
    /// Sets the fields whose options are given. A strategy drops the settings that only other strategies have.
    pub(super) fn apply(self, spec: &mut v1::ServiceSpec) {
        let config = spec.update_config.get_or_insert_default();
        if matches!(self.strategy, Some(Strategy::Rolling | Strategy::BlueGreen)) {
            (config.canary_steps, config.canary_stability_window) = (Vec::new(), None);
        }
        if matches!(self.strategy, Some(Strategy::Rolling | Strategy::Canary)) {
            config.blue_green_grace_period = None;
        }
        if matches!(self.strategy, Some(Strategy::Rolling)) {
            config.set_promotion(v1::Promotion::Unspecified);
        }
        set(&mut config.strategy, self.strategy);
        set(&mut config.order, self.update_order);
        set(&mut config.monitor, self.update_monitor);
        set(&mut config.max_surge, self.max_surge);
        set(&mut config.max_unavailable, self.max_unavailable);
        set(&mut config.parallelism, self.update_parallelism);
        set(&mut config.delay, self.update_delay);
        set(&mut config.progress_deadline, self.progress_deadline);
        set(&mut config.on_failure, self.on_failure);
        set(&mut config.failure_threshold_percent, self.failure_threshold);
        set(&mut config.probation, self.probation);
        set(&mut config.canary_stability_window, self.canary_window);
        set(&mut config.blue_green_grace_period, self.blue_green_grace);
        set(&mut config.promotion, self.promotion);
        replace(&mut config.canary_steps, self.canary_steps);
        spec.update_config.take_if(|config| *config == v1::UpdateConfig::default());
    }
}
