//! Validation of a service's `autoscale`.

use std::time::Duration;

use warren_proto::v1::{self, NetworkMode, ReadinessCondition, health_check::Check};

use super::{Invalid, MAX_REPLICAS, invalid, limited};
use crate::state::protocol_name;

const MIN: &str = "spec.autoscale.min_replicas";
const MAX: &str = "spec.autoscale.max_replicas";
const IDLE_AFTER: &str = "spec.autoscale.idle_after";

const DEFAULT_IDLE_AFTER: Duration = Duration::from_secs(15 * 60);
/// A waiting client repeats its first packet within seconds, and must find the service still awake.
const MIN_IDLE_AFTER: Duration = Duration::from_secs(5);
/// A higher target, in thousandths of a core, is taken for a percentage, which is how Kubernetes states it.
const MAX_CPU_TARGET: i64 = 16_000;

/// Validates it, and fills in its defaults.
pub(super) fn check(spec: &mut v1::ServiceSpec) -> Result<(), Invalid> {
    let Some(mut autoscale) = spec.autoscale.filter(|_| spec.job.is_none()) else { return Ok(()) };
    if matches!(spec.mode, Some(v1::service_spec::Mode::Global(_))) {
        return invalid("spec.autoscale", "is not for a global service: it has one container on every node");
    }
    targets(&autoscale, spec.resources.and_then(|resources| resources.limits).unwrap_or_default())?;
    if autoscale.min_replicas() > 0 && autoscale.idle_after.is_some() {
        return invalid(IDLE_AFTER, "needs a minimum of 0 replicas");
    }
    bounds(&mut autoscale)?;
    if autoscale.min_replicas() == 0 {
        let stated = autoscale.idle_after.map_or(Ok(DEFAULT_IDLE_AFTER), |wire| limited(IDLE_AFTER, &wire));
        let Some(idle_after) = stated.ok().filter(|stated| *stated >= MIN_IDLE_AFTER) else {
            return invalid(IDLE_AFTER, format!("is not between {} s and 24 h", MIN_IDLE_AFTER.as_secs()));
        };
        autoscale.idle_after = Some(idle_after.into());
        if let Some(why) = obstacle_to_sleep(spec) {
            return invalid("spec.autoscale", format!("the service cannot sleep: {why}"));
        }
    }
    spec.autoscale = Some(autoscale);
    Ok(())
}

fn targets(autoscale: &v1::Autoscale, limits: v1::ResourceAmounts) -> Result<(), Invalid> {
    const CPU: &str = "spec.autoscale.cpu_millis";
    match autoscale.cpu_millis {
        Some(..=0) => invalid(CPU, "must be more than 0"),
        Some(target) if target > MAX_CPU_TARGET => {
            invalid(CPU, "is in cores for each replica, like 0.5, not in percent")
        }
        Some(target) if (1..=target).contains(&limits.cpu_millis) => {
            invalid(CPU, "must be below the CPU limit, or no replica would ever exceed it")
        }
        _ if autoscale.requests_per_second == Some(0) => {
            invalid("spec.autoscale.requests_per_second", "must be more than 0")
        }
        _ => Ok(()),
    }
}

fn bounds(autoscale: &mut v1::Autoscale) -> Result<(), Invalid> {
    let has_target = autoscale.cpu_millis.is_some() || autoscale.requests_per_second.is_some();
    if has_target && autoscale.max_replicas.is_none() {
        return invalid(MAX, "is missing: a target needs a maximum of replicas");
    }
    let min = *autoscale.min_replicas.get_or_insert(autoscale.idle_after.is_none().into());
    let max = *autoscale.max_replicas.get_or_insert(1);
    if !(1..=MAX_REPLICAS).contains(&max.into()) {
        invalid(MAX, format!("{max} is not between 1 and {MAX_REPLICAS}"))
    } else if min > max {
        invalid(MIN, format!("{min} is above the maximum of {max}"))
    } else if !has_target && (min, max) != (0, 1) {
        invalid(
            "spec.autoscale",
            "needs a target for CPU or requests per second; only a sleeping single replica has none",
        )
    } else {
        Ok(())
    }
}

/// Returns why a client could not wake the service, or would be refused while it starts.
fn obstacle_to_sleep(spec: &v1::ServiceSpec) -> Option<String> {
    let container = spec.container.as_ref()?;
    if matches!(container.network(), NetworkMode::Host | NetworkMode::None) {
        return Some("its containers have no network of their own, so no connection would wake it".to_owned());
    }
    if let Some(port) = spec.ports.iter().find(|port| protocol_name(port) == "udp") {
        return Some(format!("it has the UDP port {}, and only TCP connections wake it", port.container_port));
    }
    if let Some(port) =
        spec.ports.iter().find(|port| port.host_port != 0 && port.publish_mode() == v1::PublishMode::Host)
    {
        return Some(format!("port {} is in host mode, and closed on nodes without a container", port.host_port));
    }
    // An image may have no health check of its own.
    let check = container.health_check.as_ref().and_then(|health| health.check.as_ref());
    let has_check = check.is_some_and(|check| !matches!(check, Check::Image(image) if image.command.is_empty()));
    let is_awaited = container.readiness() != ReadinessCondition::Running && (has_check || !spec.ports.is_empty());
    (!is_awaited).then(|| {
        "clients would be refused while it starts, unless it is ready by a declared port or a health check".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn checked(autoscale: Value, others: Value) -> Result<v1::Autoscale, String> {
        let mut spec = json!({"container": {}, "ports": [{"containerPort": 80}], "autoscale": autoscale});
        spec.as_object_mut().unwrap().extend(others.as_object().unwrap().clone());
        let mut spec: v1::ServiceSpec = from_value(spec).unwrap();
        check(&mut spec).map(|()| spec.autoscale.unwrap()).map_err(|invalid| invalid.to_string())
    }

    #[test]
    fn a_service_sleeps_only_if_it_says_so() {
        for (given, expected) in [
            (
                json!({"maxReplicas": 4, "cpuMillis": 500}),
                json!({"minReplicas": 1, "maxReplicas": 4, "cpuMillis": 500}),
            ),
            (json!({"idleAfter": "60s"}), json!({"minReplicas": 0, "maxReplicas": 1, "idleAfter": "60s"})),
            (json!({"minReplicas": 0}), json!({"minReplicas": 0, "maxReplicas": 1, "idleAfter": "900s"})),
        ] {
            assert_eq!(checked(given, json!({})), Ok(from_value(expected).unwrap()));
        }
    }

    #[test]
    fn what_cannot_work_is_refused_with_the_reason() {
        let (sleeps, follows) = (json!({"minReplicas": 0}), json!({"maxReplicas": 4, "cpuMillis": 500}));
        let host_mode = json!({"containerPort": 80, "hostPort": 81, "publishMode": "PUBLISH_MODE_HOST"});
        for (autoscale, others, expected) in [
            (json!({}), json!({}), "needs a target"),
            (json!({"minReplicas": 0, "maxReplicas": 3}), json!({}), "needs a target"),
            (json!({"cpuMillis": 500}), json!({}), "max_replicas: is missing"),
            (json!({"maxReplicas": 0, "minReplicas": 0}), json!({}), "0 is not between 1 and"),
            (json!({"minReplicas": 5, "maxReplicas": 4, "cpuMillis": 1}), json!({}), "5 is above the maximum of 4"),
            (json!({"maxReplicas": 4, "cpuMillis": 70_000}), json!({}), "not in percent"),
            (json!({"maxReplicas": 4, "requestsPerSecond": 0}), json!({}), "more than 0"),
            (json!({"minReplicas": 1, "idleAfter": "60s"}), json!({}), "minimum of 0"),
            (json!({"idleAfter": "1s"}), json!({}), "not between 5 s and 24 h"),
            (follows.clone(), json!({"resources": {"limits": {"cpuMillis": 500}}}), "below the CPU limit"),
            (follows, json!({"global": {}}), "global service"),
            (sleeps.clone(), json!({"container": {"network": "NETWORK_MODE_HOST"}}), "no network of their own"),
            (sleeps.clone(), json!({"ports": [{"containerPort": 53, "protocol": "PROTOCOL_UDP"}]}), "UDP port 53"),
            (sleeps.clone(), json!({"ports": [host_mode]}), "host mode"),
            (sleeps, json!({"ports": [], "container": {"healthCheck": {"image": {}}}}), "refused while it starts"),
        ] {
            let refusal = checked(autoscale, others).unwrap_err();
            assert!(refusal.contains(expected), "{refusal}");
        }
    }
}
