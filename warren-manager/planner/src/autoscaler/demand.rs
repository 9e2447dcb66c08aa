//! How many replicas a load calls for. The tolerance, the window for scaling down and the treatment of missing figures
//! follow Kubernetes (<https://kubernetes.io/docs/concepts/workloads/autoscaling/horizontal-pod-autoscale/>).

use std::{collections::VecDeque, fmt, ops::RangeInclusive, time::Duration};

use warren_manager_state::{Service, State};
use warren_proto::v1;
use warren_spec::coarse;

use super::TICK;

/// Number of samples whose mean is the load.
const SAMPLES: usize = 10;
/// A load within this share of the target changes nothing.
const TOLERANCE: f64 = 0.1;
/// A replica with this multiple of both the target and an equal share is pointed out.
const UNEVEN: f64 = 1.75;
/// Minimum time between two changes, so that a moving mean takes few steps. It ends before the fifth tick.
const PAUSE: Duration = Duration::from_millis(4500);
/// A service is scaled down to what the highest load of this time needed.
const FALL_WINDOW: Duration = Duration::from_secs(300);

/// The load of a service's containers at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) cpu_millis: Total,
    pub(super) requests: Total,
}

/// A sum over containers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Total {
    sum: f64,
    highest: f64,
    reported: u32,
    missing: u32,
}

/// The recent load of a service.
#[derive(Debug, Default)]
pub(super) struct Demands {
    replicas: u32,
    /// When `replicas` was first seen.
    changed_at: Duration,
    /// When it last grew.
    raised_at: Duration,
    /// When a figure that has a target was last missing.
    unknown_at: Duration,
    sampled_at: Option<Duration>,
    /// The newest first, in both.
    samples: VecDeque<Usage>,
    recent: VecDeque<(Duration, Demand)>,
}

/// A mean load, with its target for one replica.
#[derive(Clone, Copy, Debug)]
enum Demand {
    Cpu { millis: f64, target: f64 },
    Requests { rate: f64, target: f64 },
}

/// Returns a warning if no replica can use enough CPU for another one to be added.
pub fn unreachable_target(state: &State, service: &Service) -> Option<String> {
    let target = service.spec.autoscale?.cpu_millis? as f64;
    let limit = (service.spec.resources.limits.cpu_millis, "its limit is");
    let largest = state.nodes().map(|node| node.description.resources.cpu_millis).max();
    let ceilings = [limit, (largest.unwrap_or(0), "the largest node has")];
    let (ceiling, which) = ceilings.into_iter().filter(|(millis, _)| *millis > 0).min()?;
    let needed = target * (1.0 + TOLERANCE);
    (ceiling as f64 <= needed).then(|| {
        let [target, needed, ceiling] = [target, needed.round(), ceiling as f64].map(|millis| millis / 1e3);
        format!(
            "{} never scales up by CPU: the target of {target} cores needs a load above {needed} for each replica, and \
             {which} {ceiling}; lower the target",
            service.spec.name
        )
    })
}

// === impl Total ===

impl Total {
    /// Adds a container. One without a figure counts as idle for scaling up, and prevents scaling down.
    pub(super) fn add(&mut self, figure: Option<f64>) {
        match figure.filter(|figure| figure.is_finite() && *figure >= 0.0) {
            Some(figure) => {
                self.sum += figure;
                self.highest = self.highest.max(figure);
                self.reported += 1;
            }
            None => self.missing += 1,
        }
    }

    fn is_known(self) -> bool {
        self.reported > 0 && self.missing == 0
    }
}

// === impl Demands ===

impl Demands {
    /// Takes a sample, if one is due.
    pub(super) fn record(&mut self, now: Duration, replicas: u32, targets: &v1::Autoscale, usage: Usage) {
        if replicas > self.replicas {
            self.raised_at = now;
        }
        if replicas != self.replicas {
            (self.replicas, self.changed_at) = (replicas, now);
        }
        // Timers are not exact, and a skipped sample would stretch the mean.
        if self.sampled_at.is_some_and(|at| now - at < TICK.mul_f64(0.9)) {
            return;
        }
        self.sampled_at = Some(now);
        self.samples.truncate(SAMPLES - 1);
        self.samples.push_front(usage);

        let lacks_cpu = targets.cpu_millis.is_some() && !usage.cpu_millis.is_known();
        if lacks_cpu || (targets.requests_per_second.is_some() && !usage.requests.is_known()) {
            self.unknown_at = now;
        }
        let millis = self.samples.iter().map(|usage| usage.cpu_millis.sum).sum::<f64>() / SAMPLES as f64;
        let rate = self.samples.iter().map(|usage| usage.requests.sum).sum::<f64>() / SAMPLES as f64;
        let cpu = targets.cpu_millis.map(|target| Demand::Cpu { millis, target: target as f64 });
        let requests = targets.requests_per_second.map(|target| Demand::Requests { rate, target: target.into() });
        match Demand::highest(cpu.into_iter().chain(requests)) {
            Some(demand) => self.recent.push_front((now, demand)),
            None => self.recent.clear(),
        }
        self.recent.retain(|(at, _)| now - *at <= FALL_WINDOW);
    }

    /// Returns another number of replicas, with the reason.
    pub(super) fn recommend(&self, now: Duration, bounds: &RangeInclusive<u32>) -> Option<(u32, String)> {
        let needed = |demand: Demand| {
            let is_tolerated = (demand.replicas() / f64::from(self.replicas) - 1.0).abs() <= TOLERANCE;
            let needed = if is_tolerated { self.replicas } else { demand.replicas().ceil() as u32 };
            needed.clamp(*bounds.start(), *bounds.end())
        };
        let (_, latest) = *self.recent.front().filter(|_| now - self.changed_at >= PAUSE)?;
        if needed(latest) > self.replicas {
            return Some((needed(latest), latest.to_string()));
        }
        let peak = Demand::highest(self.recent.iter().map(|(_, demand)| *demand))?;
        let has_seen_window = now - self.raised_at.max(self.unknown_at) >= FALL_WINDOW;
        (has_seen_window && needed(peak) < self.replicas)
            .then(|| (needed(peak), format!("for {} at most {peak}", coarse(FALL_WINDOW))))
    }

    /// Describes the present load, if there is a target.
    pub(super) fn describe(&self) -> Option<String> {
        let (at, latest) = self.recent.front()?;
        if self.unknown_at == *at {
            return Some("its load is not fully known".to_owned());
        }
        let totals = self.samples.iter().map(|usage| match latest {
            Demand::Cpu { .. } => usage.cpu_millis,
            Demand::Requests { .. } => usage.requests,
        });
        let share = totals.clone().map(|total| total.highest).sum::<f64>() / totals.map(|total| total.sum).sum::<f64>();
        let is_uneven = share * latest.replicas() >= UNEVEN && share * f64::from(self.replicas) >= UNEVEN;
        let hint = is_uneven
            .then(|| format!(", but one replica has {:.0} %: do its clients keep their connections?", 100.0 * share));
        Some(format!("{latest}{}", hint.unwrap_or_default()))
    }
}

// === impl Demand ===

impl Demand {
    fn replicas(self) -> f64 {
        match self {
            Self::Cpu { millis, target } => millis / target,
            Self::Requests { rate, target } => rate / target,
        }
    }

    fn highest(demands: impl Iterator<Item = Self>) -> Option<Self> {
        demands.max_by(|one, other| one.replicas().total_cmp(&other.replicas()))
    }
}

impl fmt::Display for Demand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Cpu { millis, target } => write!(f, "{:.2} cores, target {} for each", millis / 1e3, target / 1e3),
            Self::Requests { rate, target } => write!(f, "{rate:.1} requests/s, target {target} for each"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_that_stays_with_one_replica_is_pointed_out() {
        let targets = v1::Autoscale { requests_per_second: Some(10), ..Default::default() };
        for (rates, is_uneven) in [([30.0, 0.0, 0.0], true), ([40.0, 30.0, 30.0], false), ([9.0, 0.0, 0.0], false)] {
            let (mut demands, mut usage) = (Demands::default(), Usage::default());
            rates.into_iter().for_each(|rate| usage.requests.add(Some(rate)));
            (1..=10).for_each(|ticks| demands.record(TICK * ticks, 3, &targets, usage));
            assert_eq!(demands.describe().unwrap().contains("one replica has"), is_uneven, "{rates:?}");
        }
    }
}
