//! Scales and restarts a service, for callers that must not write its whole spec.

use warren_proto::v1::{self, service_spec::Mode};

use crate::{
    api::{Error, services::Services},
    clock::Timestamp,
    lookup,
    messages::{
        convert,
        validate::{self, Invalid},
    },
    state::{self, Change, Container, Desired, Record as _, SCHEMA, ScalingStep, Service, State, Transaction},
};

pub(super) async fn scale(
    services: &Services,
    request: v1::ScaleServiceRequest,
) -> Result<v1::UpdateServiceResponse, Error> {
    let replicas = request.replicas.ok_or_else(|| Invalid::new("replicas", "is missing"))?;
    let state = services.0.store.read().await?;
    let known = lookup::find::<Service>(&state, &request.service)?;
    if let Some(step) = scaling_step(&state, &known, replicas, services.0.store.now())? {
        services.0.commit_once(request.request_id, vec![Change::Scale(step)]).await?;
        let state = services.0.store.view();
        let service = services.0.show(&*lookup::find::<Service>(&state, known.id.as_str())?, &state);
        return Ok(v1::UpdateServiceResponse { service: Some(service), warnings: Vec::new() });
    }
    let mut update = unchanged(&known, request.request_id)?;
    let mode = &mut update.spec.get_or_insert_default().mode;
    if let Some(Mode::Global(_)) = mode {
        return Err(Error::Precondition(format!("{} is global: it has one container on every node", known.label())));
    }
    *mode = Some(Mode::Replicated(v1::Replicated { replicas: replicas.into() }));
    services.update(update).await
}

/// Returns the step that scales a service with `autoscale`. To and from 0 replicas, which stop it, its spec changes instead.
fn scaling_step(state: &State, known: &Service, replicas: u32, at: Timestamp) -> Result<Option<ScalingStep>, Error> {
    let both = state.scaling(&known.id).zip(state.replica_bounds(known));
    let Some((scaling, bounds)) = both.filter(|_| replicas > 0) else { return Ok(None) };
    if !bounds.contains(&replicas) {
        let (label, min, max) = (known.label(), bounds.start(), bounds.end());
        return Err(Error::Precondition(format!(
            "{label} is autoscaled between {min} and {max} replicas: change these bounds for {replicas}"
        )));
    }
    Ok((known.spec.mode != state::Mode::Replicated(0)).then(|| ScalingStep {
        service: known.id.clone(),
        version: scaling.version,
        phase: scaling.woken(),
        replicas,
        refusal: scaling.refusal,
        why: "on request".to_owned(),
        at,
    }))
}

pub(super) async fn restart(
    services: &Services,
    request: v1::RestartServiceRequest,
) -> Result<v1::UpdateServiceResponse, Error> {
    let known = lookup::find::<Service>(&services.0.store.read().await?, &request.service)?;
    let update = v1::UpdateServiceRequest { restart: true, ..unchanged(&known, request.request_id)? };
    services.update(update).await
}

/// Removes containers, whose slots the reconciler then fills whatever the restart policy says.
pub(super) async fn restart_containers(
    services: &Services,
    request: v1::RestartContainersRequest,
) -> Result<(), Error> {
    let v1::RestartContainersRequest { service, request_id, only_ended } = request;
    validate::request_id(&request_id)?;
    let store = &services.0.store;
    let state = store.read().await?;
    let service = lookup::find::<Service>(&state, &service)?;
    check_has_replicas(&service)?;

    let current = state.containers_of(&service.id).filter(|it| it.desired == Desired::Running);
    // Of those that have ended, the earlier ones of a slot are only history.
    let newest = convert::newest(&service, &state);
    let is_newest = |it: &Container| newest.get(&(it.slot, &it.pinned)).is_some_and(|newest| newest.id == it.id);
    let chosen = current.filter(|container| if container.is_live() { !only_ended } else { is_newest(container) });
    let changes: Vec<_> = chosen.map(|container| stop(container)).collect();
    if !changes.is_empty() {
        store.transact(&Transaction { request_id, changes, ..Transaction::default() }).await?;
    }
    // The rollout that the caller waits for next would be complete while the service sleeps.
    if state.phase_of(&service.id) == v1::ScalingPhase::Asleep {
        let step = scaling_step(&state, &service, 1, store.now())?;
        store.transact_each(step.into_iter().map(Change::Scale).collect()).await?;
    }
    Ok(())
}

/// A container that serves is drained, so that its clients wait before it gets its signal.
fn stop(container: &Container) -> Change {
    let id = container.id.clone();
    if container.status.serves() { Change::Drain { id } } else { Change::Remove { id } }
}

fn check_has_replicas(known: &Service) -> Result<(), Error> {
    if known.spec.job.is_some() {
        let (label, name) = (known.label(), known.qualified_name());
        return Err(Error::Precondition(format!("{label} has no replicas: `warren job start {name}` runs it")));
    }
    Ok(())
}

/// Returns the request that writes a service's spec back, unless another caller has changed it by then.
fn unchanged(known: &Service, request_id: String) -> Result<v1::UpdateServiceRequest, Error> {
    check_has_replicas(known)?;
    Ok(v1::UpdateServiceRequest {
        service: known.id.to_string(),
        spec: Some(known.spec.to_proto()),
        version: known.version,
        request_id,
        restart: false,
        schema: SCHEMA,
    })
}
