//! Scales and restarts a service, for callers that must not write its whole spec.

use warren_proto::v1::{self, service_spec::Mode};

use crate::{
    api::{Error, lookup, services::Services},
    messages::validate::Invalid,
    state::{Record as _, SCHEMA, Service},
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

/// Returns the request that writes a service's spec back, unless another caller has changed it by then.
fn unchanged(known: &Service, request_id: String) -> Result<v1::UpdateServiceRequest, Error> {
    if known.spec.job.is_some() {
        let (label, name) = (known.label(), known.qualified_name());
        return Err(Error::Precondition(format!("{label} has no replicas: `warren job start {name}` runs it")));
    }
    Ok(v1::UpdateServiceRequest {
        service: known.id.to_string(),
        spec: Some(known.spec.to_proto()),
        version: known.version,
        request_id,
        restart: false,
        schema: SCHEMA,
    })
}
