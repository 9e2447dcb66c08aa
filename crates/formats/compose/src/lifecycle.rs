//! When containers run: service or job, replicas, restarts, updates and dependencies.

use warren_proto::v1::{self, DependencyCondition, FailureAction, RestartCondition, UpdateOrder, service_spec::Mode};

use crate::{
    context::{Context, Draft},
    field::Field,
    relations::COMPLETED,
};

/// Retries of a job whose restart policy has no limit. With their backoff, they take about a quarter of an hour.
const DEFAULT_RETRIES: u32 = 10;
/// The most retries that a job can have.
const MAX_RETRIES: u32 = 100;

pub(crate) fn translate(context: &Context<'_>, draft: &mut Draft<'_>) {
    let source = &draft.source;
    let (restart, replicas) = (restart(source), replicas(context, draft.name, source));
    let is_global = source.choice("deploy.mode", &[("replicated", false), ("global", true), ("replicated-job", false)]);
    let mode = match is_global {
        Some(true) => Mode::Global(v1::Global {}),
        _ => Mode::Replicated(v1::Replicated { replicas: replicas.into() }),
    };
    if is_job(context, draft.name, source) {
        if replicas > 1 || is_global == Some(true) || restart.condition() == RestartCondition::Any {
            source.warn("is a job: it runs one container, which is not restarted after it has succeeded");
        }
        let retries = match (restart.condition(), restart.max_attempts) {
            (RestartCondition::Never, _) => 0,
            (_, 0) => DEFAULT_RETRIES,
            (_, attempts) => attempts.min(MAX_RETRIES),
        };
        draft.spec.job = Some(v1::JobConfig {
            retries,
            schedule: source.text("x-warren.schedule").unwrap_or_default(),
            time_zone: source.text("x-warren.time_zone").unwrap_or_default(),
            suspended: replicas == 0,
            ..Default::default()
        });
    } else {
        draft.spec.mode = Some(mode);
        draft.spec.restart =
            Some(v1::RestartPolicy { delay: source.duration("deploy.restart_policy.delay"), ..restart });
        draft.spec.update_config = Some(update_config(source, replicas));
    }
    dependencies(context, draft);
}

fn replicas(context: &Context<'_>, name: &str, service: &Field<'_>) -> u32 {
    let declared = service.integer("deploy.replicas").or(service.integer("scale"));
    context.facts.replicas.get(name).copied().or(declared).unwrap_or(1)
}

fn is_job(context: &Context<'_>, name: &str, service: &Field<'_>) -> bool {
    if service.text("x-warren.schedule").is_some() || service.text("deploy.mode").as_deref() == Some("replicated-job") {
        return true;
    }
    match context.deployed.service(&context.service_name(name)) {
        // The kind of an object cannot change, and either kind can run to completion and be waited for.
        Some(deployed) if restart(service).condition() != RestartCondition::Any => deployed.job.is_some(),
        _ => context.relations.awaited.contains(name),
    }
}

fn restart(service: &Field<'_>) -> v1::RestartPolicy {
    use RestartCondition::{Any, Never, OnFailure};
    let conditions = [
        ("no", Never),
        ("none", Never),
        ("always", Any),
        ("any", Any),
        ("unless-stopped", Any),
        ("on-failure", OnFailure),
    ];
    let limit = service.text("restart").and_then(|text| text.strip_prefix("on-failure:")?.parse().ok());
    let (condition, attempts) = match service.get("deploy.restart_policy") {
        Some(policy) => (policy.choice("condition", &conditions).unwrap_or(Any), policy.integer("max_attempts")),
        None if limit.is_some() => (OnFailure, limit),
        None => (service.choice("restart", &conditions).unwrap_or(Never), None),
    };
    v1::RestartPolicy { condition: condition.into(), max_attempts: attempts.unwrap_or(0), delay: None }
}

fn update_config(service: &Field<'_>, replicas: u32) -> v1::UpdateConfig {
    use FailureAction::{Continue, Pause, Rollback};
    let Some(config) = service.get("deploy.update_config") else {
        return v1::UpdateConfig { on_failure: Rollback.into(), ..Default::default() };
    };
    let orders = [("start-first", UpdateOrder::StartFirst), ("stop-first", UpdateOrder::StopFirst)];
    let actions = [("rollback", Rollback), ("pause", Pause), ("continue", Continue)];
    v1::UpdateConfig {
        order: config.choice("order", &orders).unwrap_or_default().into(),
        on_failure: config.choice("failure_action", &actions).unwrap_or(Rollback).into(),
        // In Compose, 0 means all at once.
        parallelism: config.integer("parallelism").map_or(0, |it| if it == 0 { replicas } else { it }),
        delay: config.duration("delay"),
        monitor: config.duration("monitor"),
        ..Default::default()
    }
}

fn dependencies(context: &Context<'_>, draft: &mut Draft<'_>) {
    use DependencyCondition::{Completed, Ready, Started};
    let conditions = [("service_started", Started), ("service_healthy", Ready), (COMPLETED, Completed)];
    for (key, entry) in draft.source.entries("depends_on") {
        let name = context.service_name(key);
        let mut condition = entry.choice("condition", &conditions).unwrap_or(Started);
        if entry.is_true("restart") && !is_implied(&draft.source, key) {
            entry.warn(format!("restart is ignored: {} keeps running when {key} is updated", draft.name));
        }
        let exists = !context.project.disabled.contains_key(key) || context.deployed.service(&name).is_some();
        let Some(other) = context.service(key).filter(|other| exists && replicas(context, key, other) > 0) else {
            draft.notes.push(format!("does not wait for {key}, which does not run"));
            continue;
        };
        if other.text("x-warren.schedule").is_some() {
            entry.ignore(&format!("{key} runs only on its schedule"));
            continue;
        }
        if condition == Ready && is_job(context, key, &other) {
            entry.warn(format!("waits until {key} has completed: it is a job, which has no health"));
            condition = Completed;
        }
        draft.trace(&format!("depends_on[{}]", draft.spec.depends_on.len()), &entry);
        let optional = entry.boolean("required") == Some(false);
        draft.spec.depends_on.push(v1::Dependency { name, condition: condition.into(), optional });
    }
}

/// Whether Compose derives a dependency, with `restart`, from another key.
fn is_implied(service: &Field<'_>, dependency: &str) -> bool {
    let mut modes = ["network_mode", "ipc", "pid", "uts"].into_iter().filter_map(|key| service.node.str_of(key));
    modes.any(|mode| mode.strip_prefix("service:") == Some(dependency))
        || service.texts("links").iter().any(|link| link.split(':').next() == Some(dependency))
}
