//! A service's `UpdateConfig`, parsed and with its defaults.

use std::{str::FromStr, time::Duration};

use warren_proto::v1::{self, DeploymentStrategy, FailureAction, Promotion};

use super::{ServiceSpec, duration};

const PROGRESS_DEADLINE: Duration = Duration::from_secs(600);
const PROBATION: Duration = Duration::from_secs(600);
const FAILURE_THRESHOLD_PERCENT: u32 = 5;
const CANARY_STEPS: [u32; 2] = [10, 50];
const CANARY_STABILITY_WINDOW: Duration = Duration::from_secs(60);
const BLUE_GREEN_GRACE_PERIOD: Duration = Duration::from_secs(60);

/// How a service's containers are replaced. No enum is unspecified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpdatePolicy {
    /// How containers are replaced.
    pub strategy: DeploymentStrategy,
    /// How long each new container is watched. `None` if only the first one is.
    pub monitor: Option<Duration>,
    /// The pause between one slot's update and the next.
    pub delay: Duration,
    /// How long it may go without progress.
    pub progress_deadline: Duration,
    /// What follows a failure.
    pub on_failure: FailureAction,
    /// By how many percentage points the new revision's share of failures must exceed the old one's to be worse.
    pub failure_threshold_percent: u32,
    /// For how long a deployment that has succeeded without evidence is still judged.
    pub probation: Duration,
    /// Never empty.
    pub canary_steps: Vec<u32>,
    /// How long each step lasts with automatic promotion.
    pub canary_stability_window: Duration,
    /// How long the old containers stay after the switch.
    pub blue_green_grace_period: Duration,
    /// Who decides that it goes on.
    pub promotion: Promotion,
    max_surge: Option<Allowance>,
    max_unavailable: Option<Allowance>,
    parallelism: Option<u32>,
}

/// The bounds of a rolling update. They always allow one slot to be updated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RollingBounds {
    /// Containers above the desired number.
    pub surge: u32,
    /// Slots without a ready container.
    pub unavailable: u32,
    /// Slots that are updated at a time.
    pub parallelism: u32,
}

impl UpdatePolicy {
    /// Returns the bounds for a number of slots, whose new containers can or cannot start beside the old ones.
    pub fn bounds(&self, slots: u32, starts_first: bool) -> RollingBounds {
        let default = self.parallelism.unwrap_or(1);
        let surge = self.max_surge.map_or(default, |it| it.hundredths_of(slots).div_ceil(100));
        let unavailable = self.max_unavailable.map(|it| it.hundredths_of(slots) / 100);
        let (surge, unavailable) = match surge {
            1.. if starts_first => (surge, unavailable.unwrap_or(0)),
            _ => (0, unavailable.unwrap_or(default).max(1)),
        };
        RollingBounds { surge, unavailable, parallelism: self.parallelism.unwrap_or(surge + unavailable) }
    }
}

impl ServiceSpec {
    /// Returns how its containers are replaced.
    pub fn update_policy(&self) -> UpdatePolicy {
        self.update_config.clone().unwrap_or_default().into()
    }
}

impl From<v1::UpdateConfig> for UpdatePolicy {
    fn from(config: v1::UpdateConfig) -> Self {
        let or = |wire: Option<pbjson_types::Duration>, default| wire.as_ref().map_or(default, duration);
        let strategy = if_set(config.strategy()).unwrap_or(DeploymentStrategy::Rolling);
        Self {
            strategy,
            monitor: config.monitor.as_ref().map(duration),
            delay: or(config.delay, Duration::ZERO),
            progress_deadline: or(config.progress_deadline, PROGRESS_DEADLINE),
            on_failure: warren_rollout::failure_action(&config, strategy),
            failure_threshold_percent: if_set(config.failure_threshold_percent).unwrap_or(FAILURE_THRESHOLD_PERCENT),
            probation: or(config.probation, PROBATION),
            canary_stability_window: or(config.canary_stability_window, CANARY_STABILITY_WINDOW),
            blue_green_grace_period: or(config.blue_green_grace_period, BLUE_GREEN_GRACE_PERIOD),
            promotion: if_set(config.promotion()).unwrap_or(Promotion::Auto),
            max_surge: config.max_surge.parse().ok(),
            max_unavailable: config.max_unavailable.parse().ok(),
            parallelism: if_set(config.parallelism),
            canary_steps: if_set(config.canary_steps).unwrap_or_else(|| CANARY_STEPS.to_vec()),
        }
    }
}

fn if_set<T: Default + PartialEq>(field: T) -> Option<T> {
    (field != T::default()).then_some(field)
}

/// A value of `max_surge` or `max_unavailable`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Allowance {
    /// A number of containers.
    Count(u32),
    /// A share of the replicas.
    Percent(u32),
}

impl Allowance {
    /// Whether it allows none.
    pub fn is_zero(self) -> bool {
        matches!(self, Self::Count(0) | Self::Percent(0))
    }

    /// Returns it in hundredths of a slot, for the caller to round.
    fn hundredths_of(self, slots: u32) -> u32 {
        match self {
            Self::Count(count) => count.saturating_mul(100),
            Self::Percent(percent) => slots.saturating_mul(percent),
        }
    }
}

impl FromStr for Allowance {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = match text.strip_suffix('%') {
            Some(percent) => percent.trim_end().parse().ok().filter(|percent| *percent <= 100).map(Self::Percent),
            None => text.parse().ok().map(Self::Count),
        };
        parsed.ok_or_else(|| format!("{text:?} is neither a whole number nor a percentage from 0% to 100%"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_never_leaves_an_update_without_room() {
        for (surge, unavailable, parallelism, starts_first, expected) in [
            ("", "", 0, true, (1, 0, 1)),
            ("", "", 0, false, (0, 1, 1)),
            ("25%", "25%", 0, true, (3, 2, 5)),
            ("0", "5%", 0, true, (0, 1, 1)),
            ("100%", "0", 0, false, (0, 1, 1)),
            ("", "", 3, true, (3, 0, 3)),
            ("", "", 3, false, (0, 3, 3)),
        ] {
            let (max_surge, max_unavailable) = (surge.to_owned(), unavailable.to_owned());
            let config = v1::UpdateConfig { max_surge, max_unavailable, parallelism, ..Default::default() };
            let bounds = UpdatePolicy::from(config).bounds(10, starts_first);
            assert_eq!((bounds.surge, bounds.unavailable, bounds.parallelism), expected, "{surge} {unavailable}");
        }
    }
}
