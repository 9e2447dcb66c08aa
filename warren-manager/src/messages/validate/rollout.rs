//! Validation of how, after what and where a service's containers are rolled out.

use warren_proto::v1;

use super::{Faults, Invalid, MAX_REPLICAS, invalid, known, label, label_name, timeout};
use crate::state::{Allowance, duration};

const MAX_DEPENDENCIES: usize = 128;
const MAX_SPREAD_LABELS: usize = 4;

pub(super) fn update_config(config: &mut v1::UpdateConfig) -> Result<(), Invalid> {
    let mut faults = Faults::default();
    faults.take(known::<v1::UpdateOrder>(field("order"), config.order));
    faults.take(known::<v1::DeploymentStrategy>(field("strategy"), config.strategy));
    faults.take(known::<v1::FailureAction>(field("on_failure"), config.on_failure));
    faults.take(known::<v1::Promotion>(field("promotion"), config.promotion));
    for (path, wire) in [
        ("spec.update_config.monitor", &mut config.monitor),
        ("spec.update_config.delay", &mut config.delay),
        ("spec.update_config.progress_deadline", &mut config.progress_deadline),
        ("spec.update_config.canary_stability_window", &mut config.canary_stability_window),
        ("spec.update_config.blue_green_grace_period", &mut config.blue_green_grace_period),
        ("spec.update_config.probation", &mut config.probation),
    ] {
        faults.take(timeout(path, wire));
    }
    let bounds =
        [("max_surge", &config.max_surge), ("max_unavailable", &config.max_unavailable)].map(|(name, text)| {
            let parsed = (!text.is_empty()).then(|| text.parse::<Allowance>()).transpose();
            faults.take(parsed.map_err(|why| Invalid::new(field(name), why)))
        });
    let steps = &config.canary_steps;
    for (name, is_invalid, why) in [
        (
            "max_unavailable",
            bounds.iter().all(|bound| bound.is_some_and(Allowance::is_zero)),
            "cannot be 0 if the surge is 0 too: no container could be replaced",
        ),
        ("parallelism", i64::from(config.parallelism) > MAX_REPLICAS, "is more than a service can have replicas"),
        (
            "progress_deadline",
            config.progress_deadline.is_some_and(|it| duration(&it).as_secs() < 1),
            "is less than 1 s",
        ),
        ("failure_threshold_percent", config.failure_threshold_percent > 99, "is not between 1 and 99"),
        (
            "canary_steps",
            !steps.is_sorted_by(|a, b| a < b) || steps.iter().any(|step| !(1..=100).contains(step)),
            "must be percentages from 1 to 100, in ascending order",
        ),
    ] {
        if is_invalid {
            faults.take(invalid(field(name), why))
        }
    }
    faults.end()
}

fn field(name: &str) -> String {
    format!("spec.update_config.{name}")
}

pub(super) fn depends_on(dependencies: &[v1::Dependency]) -> Result<(), Invalid> {
    if dependencies.len() > MAX_DEPENDENCIES {
        return invalid("spec.depends_on", format!("are more than {MAX_DEPENDENCIES}"));
    }
    for (i, v1::Dependency { name, condition, .. }) in dependencies.iter().enumerate() {
        let field = format!("spec.depends_on[{i}]");
        label(field.clone(), name)?;
        known::<v1::DependencyCondition>(format!("{field}.condition"), *condition)?;
        if dependencies[..i].iter().any(|earlier| earlier.name == *name) {
            return invalid(field, format!("{name:?} is given twice"));
        }
    }
    Ok(())
}

pub(super) fn placement(placement: &v1::Placement) -> Result<(), Invalid> {
    if placement.spread.len() > MAX_SPREAD_LABELS {
        return invalid("spec.placement.spread", format!("has more than {MAX_SPREAD_LABELS} labels"));
    }
    placement.spread.iter().enumerate().try_for_each(|(i, text)| {
        let field = format!("spec.placement.spread[{i}]");
        match text.strip_prefix("node.labels.") {
            Some(name) => label_name(field, name),
            None => invalid(field, format!("{text:?} is not a label of nodes, like node.labels.zone")),
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_update_that_could_not_work_is_refused_by_field() {
        for (config, name) in [
            (json!({"maxSurge": "100 %", "maxUnavailable": "0", "canarySteps": [1, 100]}), None),
            (json!({"maxSurge": "-1"}), Some("max_surge")),
            (json!({"maxUnavailable": "101%"}), Some("max_unavailable")),
            (json!({"maxSurge": "0%", "maxUnavailable": "0"}), Some("max_unavailable")),
            (json!({"canarySteps": [50, 50]}), Some("canary_steps")),
            (json!({"canarySteps": [0]}), Some("canary_steps")),
            (json!({"progressDeadline": "0s"}), Some("progress_deadline")),
        ] {
            let refusal = update_config(&mut serde_json::from_value(config.clone()).expect("a message")).err();
            assert_eq!(refusal.map(|invalid| invalid.field.into_owned()), name.map(field), "{config}");
        }
    }
}
