//! Scales and restarts a service, for callers that must not write its whole spec.

use warren_proto::v1::{self, service_spec::Mode};

use crate::{
    api::{Error, services::Services},
    lookup,
    messages::{
        convert,
        validate::{self, Invalid},
    },
    state::{Change, Container, Desired, Record as _, SCHEMA, Service, Transaction},
};

pub(super) async fn scale(
    services: &Services,
    request: v1::ScaleServiceRequest,
) -> Result<v1::UpdateServiceResponse, Error> {
    let replicas = request.replicas.ok_or_else(|| Invalid::new("replicas", "is missing"))?;
    let known = lookup::find::<Service>(&services.0.store.read().await?, &request.service)?;
    let mut update = unchanged(&known, request.request_id)?;
    let mode = &mut update.spec.get_or_insert_default().mode;
    if let Some(Mode::Global(_)) = mode {
        return Err(Error::Precondition(format!("{} is global: it has one container on every node", known.label())));
    }
    *mode = Some(Mode::Replicated(v1::Replicated { replicas: replicas.into() }));
    services.update(update).await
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
    let changes: Vec<_> = chosen.map(|container| Change::Remove { id: container.id.clone() }).collect();
    if !changes.is_empty() {
        store.transact(&Transaction { request_id, changes, ..Transaction::default() }).await?;
    }
    Ok(())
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
